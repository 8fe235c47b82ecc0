//! Parses word list files: one entry per line, or a JSON array of strings.

use std::collections::BTreeSet;

use jindou_core::util::text_file::{self, EncodingError};

use super::{
    decode::{Escapes, units},
    fold::Folded,
};

/// Maximum distinct entries in a word list.
pub(super) const COUNT_MAX: usize = 100_000;
/// Maximum characters in an entry.
const LENGTH_MAX: usize = 1_000;
/// Characters that published lists and spreadsheets put between entries or columns.
const SEPARATORS: [char; 7] = [',', ';', '|', '\t', '，', '；', '、'];

/// Whether a pattern has a leading or trailing `*`, which lifts the word boundary requirement.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Wildcards {
    pub(super) has_leading: bool,
    pub(super) has_trailing: bool,
}

#[derive(Debug, thiserror::Error)]
pub(in crate::hooks) enum WordListError {
    #[error("{0}")]
    Encoding(#[from] EncodingError),
    #[error("the file is not a valid JSON array of strings: {0}")]
    Json(#[from] serde_json::Error),
    #[error("line {0} has several columns; write one entry per line, or put a phrase in quotes")]
    Columns(usize),
    #[error("entry {0} is longer than {LENGTH_MAX} characters; write one entry per line")]
    TooLong(usize),
    #[error("the list has more than {COUNT_MAX} words")]
    TooMany,
    #[error("{0}")]
    Build(#[from] aho_corasick::BuildError),
}

/// Returns the distinct folded patterns.
pub(super) fn parse(file: &[u8]) -> Result<BTreeSet<(String, Wildcards)>, WordListError> {
    // Lists that were concatenated have mixed line endings, and byte order marks in the middle.
    let text = text_file::decode(file)?;
    let text = text.replace("\r\n", "\n").replace('\r', "\n").replace('\u{feff}', "");
    let rest = text.trim_start().strip_prefix(['[', '{']);
    let is_json = rest.is_some_and(|rest| rest.trim_start().starts_with(['"', '{', ']']));
    let entries = if is_json { serde_json::from_str(&text)? } else { lines(&text)? };
    let mut patterns = BTreeSet::new();
    for (number, entry) in (1..).zip(entries.iter().map(|entry| entry.trim())) {
        if entry.chars().count() > LENGTH_MAX {
            return Err(WordListError::TooLong(number));
        }
        let word = entry.trim_matches('*').as_bytes();
        let word = Folded::new(units(word, 0..word.len(), Escapes::None)).text;
        if !word.trim().is_empty() {
            let (has_leading, has_trailing) = (entry.starts_with('*'), entry.ends_with('*'));
            patterns.insert((word.trim().to_owned(), Wildcards { has_leading, has_trailing }));
        }
        if patterns.len() > COUNT_MAX {
            return Err(WordListError::TooMany);
        }
    }
    Ok(patterns)
}

fn lines(text: &str) -> Result<Vec<String>, WordListError> {
    let (mut entries, mut separated) = (Vec::new(), Vec::new());
    for (number, line) in (1..).zip(text.split(['\n', '\u{85}', '\u{2028}', '\u{2029}'])) {
        let trimmed = line.trim_matches(|c: char| c.is_whitespace() || SEPARATORS.contains(&c));
        // The separator in an emoticon such as `;)` is part of the entry.
        let is_emoticon = (1..=2).contains(&trimmed.len())
            && trimmed.bytes().all(|byte| byte.is_ascii_punctuation() && !b"\"'".contains(&byte));
        let line = if is_emoticon { line.trim().trim_end_matches(',') } else { trimmed };
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let quoted = unquote(line);
        if quoted.is_none() && trimmed.contains(SEPARATORS) {
            separated.push(number);
        }
        entries.push(quoted.unwrap_or_else(|| line.to_owned()));
    }
    // A few phrases contain commas. If most lines do, the file is a table or has several entries
    // per line, and would never match.
    match separated.first() {
        Some(number) if separated.len() * 2 > entries.len() => Err(WordListError::Columns(*number)),
        _ => Ok(entries),
    }
}

/// The content of a line that is one quoted CSV field.
fn unquote(line: &str) -> Option<String> {
    ["\"", "'"].into_iter().find_map(|quote| {
        let parts: Vec<_> =
            line.strip_prefix(quote)?.strip_suffix(quote)?.split(&quote.repeat(2)).collect();
        parts.iter().all(|part| !part.contains(quote)).then(|| parts.join(quote))
    })
}
