//! Normalizes entries and messages, so that text that reads the same compares equal.

use std::ops::Range;

use jindou_core::protocol::search::is_invisible;
use unicode_normalization::char::{
    canonical_combining_class, compose, decompose_canonical, decompose_compatible,
    is_combining_mark,
};

use super::decode::{Unit, is_control};

/// Composed lower-case text with single spaces and without invisible characters.
#[derive(Default)]
pub(super) struct Folded {
    pub(super) text: String,
    /// For each byte, the source range of its character.
    origins: Vec<Range<usize>>,
    /// Sorted positions of removed characters that may be displayed as a gap or as nothing.
    gaps: Vec<usize>,
}

impl Folded {
    pub(super) fn new(units: impl Iterator<Item = Unit>) -> Self {
        let (mut folded, mut marks) = (Self::default(), Vec::new());
        for Unit { char, origin } in units.filter(|unit| !is_invisible(unit.char)) {
            decompose(char, |char| {
                let unit = Unit { char, origin: origin.clone() };
                if char.is_ascii() || canonical_combining_class(char) == 0 {
                    folded.push_marks(&mut marks);
                    folded.push(unit);
                } else {
                    marks.push(unit);
                }
            });
        }
        folded.push_marks(&mut marks);
        folded
    }

    /// Appends a run of combining marks in canonical order.
    fn push_marks(&mut self, marks: &mut Vec<Unit>) {
        marks.sort_by_key(|mark| canonical_combining_class(mark.char));
        marks.drain(..).for_each(|mark| self.push(mark));
    }

    fn push(&mut self, Unit { mut char, mut origin }: Unit) {
        if is_gap(char) {
            return self.gaps.push(self.text.len());
        }
        if let Some((last, previous)) = self.text.chars().next_back().zip(self.origins.last())
            && self.gaps.last() != Some(&self.text.len())
            && let Some(combined) = combine(last, char)
        {
            char = combined;
            origin = origin.start.min(previous.start)..origin.end.max(previous.end);
            self.text.pop();
            self.origins.truncate(self.text.len());
        }
        self.text.push(char);
        self.origins.resize(self.text.len(), origin);
    }

    /// Maps a byte range back to the original text.
    pub(super) fn origin(&self, range: Range<usize>) -> Option<Range<usize>> {
        let last = range.end.checked_sub(1)?;
        Some(self.origins.get(range.start)?.start..self.origins.get(last)?.end)
    }

    /// Whether a position is a word boundary: not between two letters, unless their script is
    /// written without spaces.
    pub(super) fn is_boundary(&self, position: usize) -> bool {
        let Some((before, after)) = self.text.split_at_checked(position) else {
            return false;
        };
        let is_letter = |c: Option<char>| {
            c.is_some_and(|c| (c.is_alphanumeric() || is_combining_mark(c)) && !is_unspaced(c))
        };
        !(is_letter(before.chars().next_back()) && is_letter(after.chars().next()))
            || self.gaps.binary_search(&position).is_ok()
    }
}

/// Emits the lower-case decomposition of a character.
fn decompose(c: char, mut emit: impl FnMut(char)) {
    if c.is_whitespace() {
        return emit(' ');
    }
    if c.is_ascii() {
        return emit(c.to_ascii_lowercase());
    }
    // The detour through upper case unifies ß with ss and ς with σ. Turkish ı is a distinct letter.
    let fold_case = |c: char| match c {
        'ı' => emit(c),
        _ => c
            .to_lowercase()
            .flat_map(char::to_uppercase)
            .flat_map(char::to_lowercase)
            .for_each(&mut emit),
    };
    if has_plain_form(c) {
        decompose_compatible(c, fold_case);
    } else {
        decompose_canonical(c, fold_case);
    }
}

/// Letters, radicals, width variants and mathematical digits. Other symbols stay as they are: public
/// lists contain ㊣ and ㎏, which must not block 正 and kg.
fn has_plain_form(c: char) -> bool {
    match c {
        // Ligatures of whole phrases, and standalone Hangul letters, which would form syllables.
        '\u{fdfa}' | '\u{fdfb}' | '\u{3131}'..='\u{3163}' | '\u{3165}'..='\u{318e}' => false,
        '\u{2e80}'..='\u{2fdf}' | '\u{ff00}'..='\u{ffef}' | '\u{1d7ce}'..='\u{1d7ff}' => true,
        _ => c.is_alphabetic(),
    }
}

/// The single character that replaces two adjacent ones, if any.
fn combine(first: char, second: char) -> Option<char> {
    if second.is_ascii() {
        return (first == ' ' && second == ' ').then_some(' ');
    }
    // A diacritic that forms no letter is decoration, such as strikethrough.
    let is_diacritic = matches!(second, '\u{300}'..='\u{36f}' | '\u{483}'..='\u{489}' | '\u{1ab0}'..='\u{1aff}' | '\u{1dc0}'..='\u{1dff}' | '\u{20d0}'..='\u{20ff}' | '\u{fe20}'..='\u{fe2f}');
    compose(first, second).or(is_diacritic.then_some(first))
}

/// Controls, invalid input and Hangul fillers.
fn is_gap(c: char) -> bool {
    is_control(c) || matches!(c, char::REPLACEMENT_CHARACTER | '\u{115f}' | '\u{1160}')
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
