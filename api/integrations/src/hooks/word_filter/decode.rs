//! Reads characters from arbitrary bytes as clients do: anything invalid becomes U+FFFD.

use std::ops::Range;

use serde::de::IgnoredAny;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    Json,
    /// Plain text or malformed JSON.
    Text,
    /// Text within a binary format such as Protocol Buffers, whose lengths must not change.
    Framed,
    /// Encrypted or compressed data, which would match short entries by chance.
    Opaque,
}

impl Format {
    pub(super) fn of(payload: &[u8]) -> Self {
        // Skipping a value checks neither depth, surrogates nor number ranges.
        let text = String::from_utf8_lossy(payload);
        if serde_json::from_str::<IgnoredAny>(text.trim_start_matches('\u{feff}')).is_ok() {
            return Self::Json;
        }
        // About 43% of random bytes are invalid; a truncated character has at most three.
        let invalid: usize = payload.utf8_chunks().map(|chunk| chunk.invalid().len()).sum();
        // Every SDK message has this key, so padding cannot make one opaque.
        let has_type = || unescape(payload, 0..payload.len()).contains("type");
        if invalid > 3 && invalid > payload.len() / 5 && !has_type() {
            Self::Opaque
        } else if invalid > 0 || text.starts_with('\n') || text.contains(is_control) {
            Self::Framed
        } else {
            Self::Text
        }
    }
}

/// Control characters other than tabs and line breaks.
pub(super) fn is_control(c: char) -> bool {
    c.is_control() && !c.is_whitespace()
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Escapes {
    None,
    Json,
}

/// A character and the bytes that encode it.
pub(super) struct Unit {
    pub(super) char: char,
    pub(super) origin: Range<usize>,
}

pub(super) fn units(
    bytes: &[u8],
    mut range: Range<usize>,
    escapes: Escapes,
) -> impl Iterator<Item = Unit> {
    std::iter::from_fn(move || {
        let rest = bytes.get(range.clone())?;
        let escaped = if escapes == Escapes::Json { escape(rest) } else { None };
        let (char, size) = escaped.or_else(|| utf8(rest))?;
        range.start += size;
        Some(Unit { char, origin: range.start - size..range.start })
    })
}

/// The text of a JSON string, given its range without the quotes.
pub(super) fn unescape(bytes: &[u8], range: Range<usize>) -> String {
    units(bytes, range, Escapes::Json).map(|unit| unit.char).collect()
}

/// The first character and its size.
fn utf8(bytes: &[u8]) -> Option<(char, usize)> {
    if let Some(byte) = bytes.first().filter(|byte| byte.is_ascii()) {
        return Some((char::from(*byte), 1));
    }
    let chunk = bytes.get(..4).unwrap_or(bytes).utf8_chunks().next()?;
    let invalid = (char::REPLACEMENT_CHARACTER, chunk.invalid().len());
    Some(chunk.valid().chars().next().map_or(invalid, |c| (c, c.len_utf8())))
}

/// The character and size of a leading escape sequence.
fn escape(bytes: &[u8]) -> Option<(char, usize)> {
    let (name, size) = utf8(bytes.strip_prefix(b"\\")?)?;
    let char = match name {
        'b' => '\u{8}',
        'f' => '\u{c}',
        'n' => '\n',
        'r' => '\r',
        't' => '\t',
        'u' => {
            let decoded = char::decode_utf16(bytes.chunks(6).map_while(code_unit)).next()?;
            let char = decoded.unwrap_or(char::REPLACEMENT_CHARACTER);
            return Some((char, 6 * char.len_utf16()));
        }
        other => other,
    };
    Some((char, 1 + size))
}

fn code_unit(escape: &[u8]) -> Option<u16> {
    let digits: &[u8; 4] = escape.strip_prefix(b"\\u")?.first_chunk()?;
    u16::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()
}
