//! A word filter that masks or rejects blocked words in client messages (docs/hooks.md#words).

use std::{fmt, ops::Range};

use aho_corasick::{AhoCorasick, BuildError};
use serde::de::IgnoredAny;

/// Maximum entries in a word list.
const COUNT_MAX: usize = 100_000;

/// A compiled word list.
pub(super) struct Words {
    finder: AhoCorasick,
    /// By pattern.
    ends: Vec<Ends>,
}

/// Whether a pattern has a leading or trailing `*`, which lifts the word boundary requirement.
#[derive(Clone, Copy)]
struct Ends {
    is_open_before: bool,
    is_open_after: bool,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum WordsError {
    #[error("the file is not valid UTF-8")]
    Text,
    #[error("the list has more than {COUNT_MAX} words")]
    TooMany,
    #[error("{0}")]
    Build(#[from] BuildError),
}

impl fmt::Debug for Words {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} words", self.ends.len())
    }
}

impl Words {
    /// Parses a list with one word or phrase per line, skipping empty lines and `#` comments.
    pub(super) fn read(file: &[u8]) -> Result<Self, WordsError> {
        let text = std::str::from_utf8(file).map_err(|_| WordsError::Text)?;
        let text = text.trim_start_matches('\u{feff}');
        let lines = text.lines().map(str::trim).filter(|line| !line.starts_with('#'));
        let (mut words, mut ends) = (Vec::new(), Vec::new());
        for line in lines {
            let word = Folded::new(line.trim_matches('*')).text;
            if word.trim().is_empty() {
                continue;
            }
            if words.len() == COUNT_MAX {
                return Err(WordsError::TooMany);
            }
            words.push(word);
            let (is_open_before, is_open_after) = (line.starts_with('*'), line.ends_with('*'));
            ends.push(Ends { is_open_before, is_open_after });
        }
        Ok(Self { finder: AhoCorasick::new(words)?, ends })
    }

    pub(super) fn count(&self) -> usize {
        self.ends.len()
    }

    /// Replaces each character of a blocked word with `*`; `None` if nothing matches. In JSON, only
    /// string values are checked, not keys.
    pub(super) fn mask(&self, payload: &[u8]) -> Option<Vec<u8>> {
        let text = std::str::from_utf8(payload).ok()?;
        if serde_json::from_str::<IgnoredAny>(text).is_err() {
            return self.mask_text(text).map(String::into_bytes);
        }
        let (mut masked, mut copied) = (Vec::new(), 0);
        for place in texts_of(payload) {
            let literal = payload.get(place.clone())?;
            let text: String = serde_json::from_slice(literal).ok()?;
            if let Some(text) = self.mask_text(&text) {
                masked.extend_from_slice(payload.get(copied..place.start)?);
                serde_json::to_writer(&mut masked, &text).ok()?;
                copied = place.end;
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
            self.ends.get(found.pattern().as_usize()).is_some_and(|ends| {
                (ends.is_open_before || folded.is_edge(found.start()))
                    && (ends.is_open_after || folded.is_edge(found.end()))
            })
        });
        let mut found: Vec<Range<usize>> =
            found.filter_map(|found| folded.origin(found.range())).collect();
        if found.is_empty() {
            return None;
        }
        found.sort_unstable_by_key(|range| range.start);
        let (mut found, mut end) = (found.into_iter().peekable(), 0);
        let masked = text.char_indices().map(|(place, c)| {
            while let Some(range) = found.next_if(|range| range.start <= place) {
                end = end.max(range.end);
            }
            if place < end { '*' } else { c }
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
        for (place, c) in text.char_indices().filter(|(_, c)| !is_invisible(*c)) {
            folded.text.extend(c.to_lowercase());
            folded.origins.resize(folded.text.len(), place..place + c.len_utf8());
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
    fn is_edge(&self, place: usize) -> bool {
        let Some((before, after)) = self.text.split_at_checked(place) else {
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
fn texts_of(json: &[u8]) -> Vec<Range<usize>> {
    let mut places = Vec::new();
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
            (_, None) => places.extend(last.take()),
        }
        at += 1;
    }
    places.extend(last);
    places
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]
    use proptest::prelude::*;

    use super::*;

    fn masked(words: &str, text: &str) -> String {
        let masked = Words::read(words.as_bytes()).unwrap().mask(text.as_bytes());
        masked.map_or_else(|| text.to_owned(), |masked| String::from_utf8(masked).unwrap())
    }

    #[test]
    fn words_are_found_whole_whatever_their_case() {
        let words = "# insults\nass\ndarn*\n*wit\n\nbad word";
        for (text, wanted) in [
            ("a classic pass", "a classic pass"),
            ("ASS! kick-ass", "***! kick-***"),
            ("darned, undarned", "****ed, undarned"),
            ("a nitwit's witty", "a nit***'s witty"),
            ("Bad Word badword", "******** badword"),
            ("a\u{200b}s\u{200b}s", "*****"),
        ] {
            assert_eq!(masked(words, text), wanted);
        }
    }

    #[test]
    fn scripts_without_blanks_have_no_edges() {
        assert_eq!(masked("笨蛋", "你是笨蛋吗"), "你是**吗");
        assert_eq!(masked("바보", "바보야"), "**야");
        assert_eq!(masked("дурак", "ДУРАК дураки"), "***** дураки");
    }

    #[test]
    fn of_json_the_texts_are_looked_at_and_all_else_stays_as_it_is() {
        let text = r#"{ "darn" : 1.50, "content":"d\u0061rn \"it\"", "a":["x","darn" ], "n":null}"#;
        let wanted = r#"{ "darn" : 1.50, "content":"**** \"it\"", "a":["x","****" ], "n":null}"#;
        assert_eq!(masked("darn", text), wanted);
        assert_eq!(masked("darn", r#""darn""#), r#""****""#);
        assert!(Words::read(b"darn").unwrap().mask(&[0xff, b'd', b'a', b'r', b'n']).is_none());
    }

    #[test]
    fn a_list_that_is_of_no_use_is_refused() {
        assert!(matches!(Words::read(&[0xff]), Err(WordsError::Text)));
        let many = (0..=COUNT_MAX).map(|n| format!("w{n}\n")).collect::<String>();
        assert!(matches!(Words::read(many.as_bytes()), Err(WordsError::TooMany)));
        assert_eq!(Words::read(b"\n# a\n*\n").unwrap().count(), 0);
    }

    proptest! {
        #[test]
        fn masking_is_complete_and_preserves_length(text in "[aAbB *\u{200b}é你]{0,30}") {
            let words = Words::read("ab\n*b*\n你b".as_bytes()).unwrap();
            if let Some(masked) = words.mask_text(&text) {
                prop_assert_eq!(masked.chars().count(), text.chars().count());
                prop_assert!(words.mask_text(&masked).is_none());
            }
        }

        #[test]
        fn any_json_stays_json(text in ".{0,20}", word in "[a-z]{1,2}") {
            let json = serde_json::json!({ "k": text, "l": [text, 1] });
            let words = Words::read(format!("*{word}*").as_bytes()).unwrap();
            if let Some(masked) = words.mask(json.to_string().as_bytes()) {
                let masked: serde_json::Value = serde_json::from_slice(&masked).unwrap();
                prop_assert_eq!(&masked["l"][0], &masked["k"]);
                prop_assert_eq!(&masked["l"][1], &json["l"][1]);
            }
        }
    }
}
