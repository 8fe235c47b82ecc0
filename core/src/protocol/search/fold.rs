//! NFKC normalization and lower-casing that can be traced back to the original text.
//!
//! The word filter folds differently on purpose: it drops invisible characters and diacritics, and
//! keeps symbols such as ① and ㎏.

use std::{iter::once, ops::Range};

use unicode_normalization::{
    IsNormalized, UnicodeNormalization as _, char::canonical_combining_class, is_nfkc_quick,
};

pub(super) fn fold(text: &str) -> String {
    if text.is_ascii() { text.to_ascii_lowercase() } else { fold_segments(text, |_, _| ()) }
}

/// Folds the text in the segments that normalize independently, such as a letter with its accents.
/// Reports each one's range in the text and in the result.
pub(super) fn fold_segments(
    text: &str,
    mut report: impl FnMut(Range<usize>, Range<usize>),
) -> String {
    let mut folded = String::with_capacity(text.len());
    let mut chars = text.chars().map(|c| (c, is_stable(c))).peekable();
    let continues =
        |&(c, stable): &(char, bool)| !stable && !once(c).nfkd().next().is_some_and(is_stable);
    let mut start = 0;
    while let Some((first, mut is_normalized)) = chars.next() {
        let (mut end, folded_start) = (start + first.len_utf8(), folded.len());
        while let Some((c, _)) = chars.next_if(continues) {
            end += c.len_utf8();
            is_normalized = false;
        }
        if is_normalized {
            push_lowercase(&mut folded, first);
        } else {
            let segment = text.get(start..end).unwrap_or_default();
            segment.nfkc().for_each(|c| push_lowercase(&mut folded, c));
        }
        report(start..end, folded_start..folded.len());
        start = end;
    }
    folded
}

/// The start of the text that fits in `room` bytes both before and after normalization. Deducts it.
pub(super) fn take_prefix<'a>(text: &'a str, room: &mut usize) -> &'a str {
    for (index, c) in text.char_indices() {
        let normalized = if is_stable(c) { 0 } else { once(c).nfkc().map(char::len_utf8).sum() };
        let Some(rest) = room.checked_sub(c.len_utf8().max(normalized)) else {
            return text.get(..index).unwrap_or_default();
        };
        *room = rest;
    }
    text
}

/// The most frequent characters, which need no table lookup.
fn is_ascii_or_han(c: char) -> bool {
    matches!(c, '\0'..='\x7f' | '\u{4e00}'..='\u{9fff}')
}

/// Whether a character is normalized and never combines with those before it.
fn is_stable(c: char) -> bool {
    is_ascii_or_han(c)
        || (canonical_combining_class(c) == 0 && is_nfkc_quick(once(c)) == IsNormalized::Yes)
}

fn push_lowercase(text: &mut String, c: char) {
    match c {
        _ if is_ascii_or_han(c) => text.push(c.to_ascii_lowercase()),
        // Σ has two lower cases, depending on its position in a word.
        'ς' => text.push('σ'),
        _ => text.extend(c.to_lowercase()),
    }
}
