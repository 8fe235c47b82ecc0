//! A word filter that masks or rejects blocked words in client messages (docs/develop/hooks.md#word-filter).

use std::{fmt, ops::Range};

use aho_corasick::{AhoCorasick, BuildError};
use serde::de::IgnoredAny;

/// Maximum entries in a word list.
const COUNT_MAX: usize = 100_000;

/// A compiled word list.
pub(super) struct WordFilter {
    finder: AhoCorasick,
    /// By pattern.
    wildcards: Vec<Wildcards>,
}

/// Whether a pattern has a leading or trailing `*`, which lifts the word boundary requirement.
#[derive(Clone, Copy)]
struct Wildcards {
    has_leading: bool,
    has_trailing: bool,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum WordListError {
    #[error("the file is not valid UTF-8")]
    InvalidUtf8,
    #[error("the list has more than {COUNT_MAX} words")]
    TooMany,
    #[error("{0}")]
    Build(#[from] BuildError),
}

impl fmt::Debug for WordFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} words", self.wildcards.len())
    }
}

impl WordFilter {
    /// Parses a list with one word or phrase per line, skipping empty lines and `#` comments.
    pub(super) fn parse(file: &[u8]) -> Result<Self, WordListError> {
        let text = std::str::from_utf8(file).map_err(|_| WordListError::InvalidUtf8)?;
        let text = text.trim_start_matches('\u{feff}');
        let lines = text.lines().map(str::trim).filter(|line| !line.starts_with('#'));
        let (mut words, mut wildcards) = (Vec::new(), Vec::new());
        for line in lines {
            let word = Folded::new(line.trim_matches('*')).text;
            if word.trim().is_empty() {
                continue;
            }
            if words.len() == COUNT_MAX {
                return Err(WordListError::TooMany);
            }
            words.push(word);
            let (has_leading, has_trailing) = (line.starts_with('*'), line.ends_with('*'));
            wildcards.push(Wildcards { has_leading, has_trailing });
        }
        Ok(Self { finder: AhoCorasick::new(words)?, wildcards })
    }

    pub(super) fn count(&self) -> usize {
        self.wildcards.len()
    }

    /// Replaces each character of a blocked word with `*`; `None` if nothing matches. In JSON, only
    /// string values are checked, not keys.
    pub(super) fn mask(&self, payload: &[u8]) -> Option<Vec<u8>> {
        let text = std::str::from_utf8(payload).ok()?;
        if serde_json::from_str::<IgnoredAny>(text).is_err() {
            return self.mask_text(text).map(String::into_bytes);
        }
        let (mut masked, mut copied) = (Vec::new(), 0);
        for position in string_values(payload) {
            let literal = payload.get(position.clone())?;
            let text: String = serde_json::from_slice(literal).ok()?;
            if let Some(text) = self.mask_text(&text) {
                masked.extend_from_slice(payload.get(copied..position.start)?);
                serde_json::to_writer(&mut masked, &text).ok()?;
                copied = position.end;
            }
        }
        if copied == 0 {
            return None;
        }
        masked.extend_from_slice(payload.get(copied..)?);
        Some(masked)
    }

    fn mask_text(&self, text: &str) -> Option<String> {
        let folded = Folded::new(text);
        let found = self.finder.find_overlapping_iter(&folded.text);
        let found = found.filter(|found| {
            self.wildcards.get(found.pattern().as_usize()).is_some_and(|ends| {
                (ends.has_leading || folded.is_boundary(found.start()))
                    && (ends.has_trailing || folded.is_boundary(found.end()))
            })
        });
        let mut found: Vec<Range<usize>> =
            found.filter_map(|found| folded.origin(found.range())).collect();
        if found.is_empty() {
            return None;
        }
        found.sort_unstable_by_key(|range| range.start);
        let (mut found, mut end) = (found.into_iter().peekable(), 0);
        let masked = text.char_indices().map(|(position, c)| {
            while let Some(range) = found.next_if(|range| range.start <= position) {
                end = end.max(range.end);
            }
            if position < end { '*' } else { c }
        });
        Some(masked.collect())
    }
}

/// Text normalized for matching: lower case, without invisible characters.
struct Folded {
    text: String,
    /// For each byte, the range of its source character in the original text.
    origins: Vec<Range<usize>>,
}

impl Folded {
    fn new(text: &str) -> Self {
        let mut folded = Self { text: String::with_capacity(text.len()), origins: Vec::new() };
        for (position, c) in text.char_indices().filter(|(_, c)| !is_invisible(*c)) {
            folded.text.extend(c.to_lowercase());
            folded.origins.resize(folded.text.len(), position..position + c.len_utf8());
        }
        folded
    }

    /// Maps a byte range back to the original text.
    fn origin(&self, range: Range<usize>) -> Option<Range<usize>> {
        let last = range.end.checked_sub(1)?;
        Some(self.origins.get(range.start)?.start..self.origins.get(last)?.end)
    }

    /// Whether a position is a word boundary: not between two letters, unless their script is
    /// written without spaces.
    fn is_boundary(&self, position: usize) -> bool {
        let Some((before, after)) = self.text.split_at_checked(position) else {
            return false;
        };
        let is_letter = |c: Option<char>| c.is_some_and(|c| c.is_alphanumeric() && !is_unspaced(c));
        !(is_letter(before.chars().next_back()) && is_letter(after.chars().next()))
    }
}

/// Joiners, direction marks and zero-width spaces.
const fn is_invisible(c: char) -> bool {
    matches!(c, '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2060}'..='\u{2064}' | '\u{feff}')
}

/// Thai to Burmese, Khmer, Chinese and Japanese; also Korean, which attaches suffixes to words.
const fn is_unspaced(c: char) -> bool {
    matches!(
        c,
        '\u{e00}'..='\u{eff}'
            | '\u{1000}'..='\u{109f}'
            | '\u{1100}'..='\u{11ff}'
            | '\u{1780}'..='\u{17ff}'
            | '\u{2e80}'..='\u{a4cf}'
            | '\u{ac00}'..='\u{d7ff}'
            | '\u{f900}'..='\u{faff}'
            | '\u{20000}'..='\u{3ffff}'
    )
}

/// The ranges of string values in well-formed JSON, including quotes and excluding keys.
fn string_values(json: &[u8]) -> Vec<Range<usize>> {
    let mut ranges = Vec::new();
    let (mut at, mut begin, mut last) = (0, None, None);
    while let Some(byte) = json.get(at) {
        match (byte, begin) {
            (b'\\', Some(_)) => at += 1,
            (b'"', Some(start)) => {
                last = Some(start..at + 1);
                begin = None;
            }
            (_, Some(_)) => {}
            (b'"', None) => begin = Some(at),
            // The preceding string was a key.
            (b':', None) => last = None,
            (b' ' | b'\n' | b'\r' | b'\t', None) => {}
            (_, None) => ranges.extend(last.take()),
        }
        at += 1;
    }
    ranges.extend(last);
    ranges
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]
    use proptest::prelude::*;

    use super::*;

    fn masked(words: &str, text: &str) -> String {
        let masked = WordFilter::parse(words.as_bytes()).unwrap().mask(text.as_bytes());
        masked.map_or_else(|| text.to_owned(), |masked| String::from_utf8(masked).unwrap())
    }

    #[test]
    fn matches_whole_words_ignoring_case() {
        let words = "# insults\nass\ndarn*\n*wit\n\nbad word";
        for (text, expected) in [
            ("a classic pass", "a classic pass"),
            ("ASS! kick-ass", "***! kick-***"),
            ("darned, undarned", "****ed, undarned"),
            ("a nitwit's witty", "a nit***'s witty"),
            ("Bad Word badword", "******** badword"),
            ("a\u{200b}s\u{200b}s", "*****"),
        ] {
            assert_eq!(masked(words, text), expected);
        }
    }

    #[test]
    fn unspaced_scripts_need_no_boundary() {
        assert_eq!(masked("笨蛋", "你是笨蛋吗"), "你是**吗");
        assert_eq!(masked("바보", "바보야"), "**야");
        assert_eq!(masked("дурак", "ДУРАК дураки"), "***** дураки");
    }

    #[test]
    fn masks_only_json_string_values() {
        let text = r#"{ "darn" : 1.50, "content":"d\u0061rn \"it\"", "a":["x","darn" ], "n":null}"#;
        let expected = r#"{ "darn" : 1.50, "content":"**** \"it\"", "a":["x","****" ], "n":null}"#;
        assert_eq!(masked("darn", text), expected);
        assert_eq!(masked("darn", r#""darn""#), r#""****""#);
        assert!(
            WordFilter::parse(b"darn").unwrap().mask(&[0xff, b'd', b'a', b'r', b'n']).is_none()
        );
    }

    #[test]
    fn rejects_invalid_list() {
        assert!(matches!(WordFilter::parse(&[0xff]), Err(WordListError::InvalidUtf8)));
        let many = (0..=COUNT_MAX).map(|n| format!("w{n}\n")).collect::<String>();
        assert!(matches!(WordFilter::parse(many.as_bytes()), Err(WordListError::TooMany)));
        assert_eq!(WordFilter::parse(b"\n# a\n*\n").unwrap().count(), 0);
    }

    proptest! {
        #[test]
        fn masking_is_complete_and_preserves_length(text in "[aAbB *\u{200b}é你]{0,30}") {
            let words = WordFilter::parse("ab\n*b*\n你b".as_bytes()).unwrap();
            if let Some(masked) = words.mask_text(&text) {
                prop_assert_eq!(masked.chars().count(), text.chars().count());
                prop_assert!(words.mask_text(&masked).is_none());
            }
        }

        #[test]
        fn any_json_stays_json(text in ".{0,20}", word in "[a-z]{1,2}") {
            let json = serde_json::json!({ "k": text, "l": [text, 1] });
            let words = WordFilter::parse(format!("*{word}*").as_bytes()).unwrap();
            if let Some(masked) = words.mask(json.to_string().as_bytes()) {
                let masked: serde_json::Value = serde_json::from_slice(&masked).unwrap();
                prop_assert_eq!(&masked["l"][0], &masked["k"]);
                prop_assert_eq!(&masked["l"][1], &json["l"][1]);
            }
        }
    }
}
