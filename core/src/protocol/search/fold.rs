//! Unicode's `NFKC_Casefold`, without accents and spelling variants, in a way that can be traced back
//! to the original text (docs/develop/search.md#matching).
//!
//! The word filter folds differently on purpose: a false match blocks a message there, so it keeps
//! accented letters and symbols such as ① and ㎏.

use std::{iter::once, mem, ops::Range};

use caseless::Caseless as _;
use unicode_normalization::{
    IsNormalized, UnicodeNormalization as _,
    char::{canonical_combining_class, decompose_compatible},
    is_nfkc_quick,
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
    let mut chars = text.chars().map(|c| (c, Role::of(c))).peekable();
    let mut start = 0;
    while let Some((first, mut role)) = chars.next() {
        let (mut end, folded_start) = (start + first.len_utf8(), folded.len());
        while let Some((c, _)) = chars.next_if(|(_, role)| matches!(role, Role::Continuation)) {
            end += c.len_utf8();
            role = Role::Composite;
        }
        match role {
            Role::Common => folded.push(first.to_ascii_lowercase()),
            Role::Simple => folded.extend(once(first).default_case_fold().map(plain_form)),
            Role::Composite | Role::Continuation => {
                folded.extend(fold_chars(text.get(start..end).unwrap_or_default()));
            }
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

/// The definition of folding. [`fold_segments`] gives the same result faster.
pub(super) fn fold_chars(text: &str) -> impl Iterator<Item = char> {
    let mut previous = '\0';
    // Й is a letter of its own.
    let is_kept = move |&c: &char| {
        matches!((mem::replace(&mut previous, c), c), ('и' | 'И', '\u{306}')) || !is_ignored(c)
    };
    // ´ is typed as an apostrophe, but decomposes to a space and an accent.
    let chars = text.chars().map(|c| if c == '´' { '\'' } else { c });
    let decomposed = chars.flat_map(|c| {
        let kept = is_hangul_letter(c).then_some(c);
        kept.into_iter().chain(Some(c).xor(kept).into_iter().nfkd())
    });
    decomposed.nfd().filter(is_kept).default_case_fold().map(plain_form).nfc()
}

/// What a character is to its segment.
#[derive(Clone, Copy)]
enum Role {
    /// Starts one, and needs no table lookup.
    Common,
    /// Starts one, and has no decomposition.
    Simple,
    /// Starts one.
    Composite,
    Continuation,
}

impl Role {
    fn of(c: char) -> Self {
        if is_common(c) {
            return Self::Common;
        }
        let mut first = None;
        decompose_compatible(c, |part| _ = first.get_or_insert(part));
        match first.unwrap_or(c) {
            first if is_ignored(first) || !is_stable(first) => Self::Continuation,
            first if first == c => Self::Simple,
            _ => Self::Composite,
        }
    }
}

/// ASCII, Han, kana and Hangul.
fn is_common(c: char) -> bool {
    matches!(c, '\0'..='\x7f' | '\u{4e00}'..='\u{9fff}' | 'ぁ'..='ゖ' | 'ァ'..='ヺ' | '가'..='힣')
        || is_hangul_letter(c)
}

/// A letter that stands alone, as in ㅋㅋㅠㅠ. Normalization would join such letters into syllables.
fn is_hangul_letter(c: char) -> bool {
    matches!(c, 'ㄱ'..='ㅣ')
}

/// Whether a character is normalized and never combines with those before it.
fn is_stable(c: char) -> bool {
    is_common(c)
        || (canonical_combining_class(c) == 0 && is_nfkc_quick(once(c)) == IsNormalized::Yes)
}

/// Unicode's default ignorable code points except the Hangul fillers, and the Arabic tatweel.
pub const fn is_invisible(c: char) -> bool {
    matches!(c, '\u{ad}' | '\u{34f}' | '\u{61c}' | '\u{640}' | '\u{17b4}'..='\u{17b5}' | '\u{180b}'..='\u{180f}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{fe00}'..='\u{fe0f}' | '\u{feff}' | '\u{fff0}'..='\u{fff8}' | '\u{1bca0}'..='\u{1bca3}' | '\u{1d173}'..='\u{1d17a}' | '\u{e0000}'..='\u{e0fff}')
}

/// Marks that are not listed distinguish letters, as in Japanese, Thai and Hindi.
fn is_ignored(c: char) -> bool {
    match c {
        // The accents of Latin, Greek and Cyrillic, but not the stroke of ≠.
        '\u{300}'..='\u{36f}' | '\u{1ab0}'..='\u{1aff}' | '\u{1dc0}'..='\u{1dff}' => c != '\u{338}',
        // Hebrew and Arabic vowel marks, and the hamza on a letter.
        '\u{591}'..='\u{6ff}' if canonical_combining_class(c) != 0 => true,
        // Hangul fillers and skin tones.
        '\u{115f}' | '\u{1160}' | '\u{1f3fb}'..='\u{1f3ff}' => true,
        _ => is_invisible(c),
    }
}

/// Unifies case-folded characters that people type for each other, but that Unicode keeps apart.
fn plain_form(c: char) -> char {
    match c {
        '‘' | '’' | 'ʻ' | 'ʼ' => '\'',
        '“' | '”' | '„' => '"',
        '\u{2010}' => '-',
        'ı' => 'i',
        'đ' => 'd',
        'ł' => 'l',
        'ø' => 'o',
        // The Arabic, Persian and Urdu forms of alef, kaf, heh and yeh, and their digits.
        '\u{671}' => '\u{627}',
        '\u{6a9}' => '\u{643}',
        '\u{629}' | '\u{6c1}' | '\u{6c3}' | '\u{6d5}' => '\u{647}',
        '\u{649}' | '\u{6cc}' => '\u{64a}',
        '\u{660}'..='\u{669}' | '\u{6f0}'..='\u{6f9}' => {
            char::from_digit(u32::from(c) % 16, 10).unwrap_or(c)
        }
        _ => c,
    }
}
