//! A word filter that masks or rejects blocked words in client messages
//! (docs/develop/word-lists.md).
//!
//! Filtering cannot fail: every character keeps its position in the payload through decoding and
//! folding, and masking replaces those bytes and copies all others.

mod decode;
mod fields;
mod fold;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod list;
#[cfg(test)]
mod tests;

use std::{fmt, ops::Range};

use aho_corasick::AhoCorasick;

use self::{
    decode::{Escapes, Format, Unit},
    fold::Folded,
    list::{Wildcards, WordListError},
};

/// A compiled word list.
pub(super) struct WordFilter {
    finder: AhoCorasick,
    /// By pattern.
    wildcards: Vec<Wildcards>,
}

impl fmt::Debug for WordFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} words", self.wildcards.len())
    }
}

impl WordFilter {
    /// Compiles the content of a list file.
    pub(super) fn parse(file: &[u8]) -> Result<Self, WordListError> {
        let (words, wildcards): (Vec<_>, _) = list::parse(file)?.into_iter().unzip();
        Ok(Self { finder: AhoCorasick::new(words)?, wildcards })
    }

    pub(super) fn count(&self) -> usize {
        self.wildcards.len()
    }

    /// Whether a plain text contains a blocked word, even if it looks like JSON or binary data.
    pub(super) fn matches(&self, text: &str) -> bool {
        !self.find(text.as_bytes(), 0..text.len(), Escapes::None).is_empty()
    }

    /// Replaces each character of a blocked word with `*`; `None` if nothing matches.
    pub(super) fn mask(&self, payload: &[u8]) -> Option<Vec<u8>> {
        let find = |range, escapes| self.find(payload, range, escapes);
        let (format, whole) = (Format::of(payload), 0..payload.len());
        let mut blocked = match format {
            Format::Json => fields::text_ranges(payload)
                .into_iter()
                .flat_map(|range| find(range, Escapes::Json))
                .collect(),
            // Lenient parsers resolve escapes in malformed JSON, so both readings count.
            Format::Text | Format::Framed
                if payload.contains(&b'{') && payload.contains(&b'\\') =>
            {
                [find(whole.clone(), Escapes::Json), find(whole, Escapes::None)].concat()
            }
            Format::Text | Format::Framed => find(whole, Escapes::None),
            Format::Opaque => return None,
        };
        if blocked.is_empty() {
            return None;
        }
        blocked.sort_by_key(|range| range.start);
        let (mut masked, mut copied) = (Vec::with_capacity(payload.len()), 0);
        for range in blocked {
            if let Some(kept) = payload.get(copied..range.start) {
                let stars = if format == Format::Framed { range.len() } else { 1 };
                masked.extend_from_slice(kept);
                masked.resize(masked.len() + stars, b'*');
                copied = range.end;
            }
        }
        masked.extend_from_slice(payload.get(copied..).unwrap_or_default());
        Some(masked)
    }

    /// The position of each blocked character within a range of the payload, in order.
    fn find(&self, payload: &[u8], range: Range<usize>, escapes: Escapes) -> Vec<Range<usize>> {
        let folded = Folded::new(decode::units(payload, range, escapes));
        let matches = self.finder.find_overlapping_iter(&folded.text).filter(|found| {
            self.wildcards.get(found.pattern().as_usize()).is_some_and(|ends| {
                (ends.has_leading || folded.is_boundary(found.start()))
                    && (ends.has_trailing || folded.is_boundary(found.end()))
            })
        });
        // Matches arrive in the order of their ends.
        let mut merged: Vec<Range<usize>> = Vec::new();
        for mut range in matches.filter_map(|found| folded.origin(found.range())) {
            while let Some(last) = merged.pop_if(|last| last.end >= range.start) {
                range = range.start.min(last.start)..range.end.max(last.end);
            }
            merged.push(range);
        }
        let units = merged.into_iter().flat_map(|range| decode::units(payload, range, escapes));
        units.map(|Unit { origin, .. }| origin).collect()
    }
}
