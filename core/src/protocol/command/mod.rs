//! Recognizes the payloads that SDKs execute as commands (docs/operate/security.md#commands-from-clients).
//!
//! Every SDK looks for a `type` of 99, each with its platform's parser and conversions. A payload
//! counts as a command if any of them could read it as one.
//!
//! | SDK | Also accepts |
//! |---|---|
//! | JavaScript | Any spelling of the number, such as `9.9e1` |
//! | Android | Fractions, 32-bit overflow, `"99d"`, malformed JSON, and overlong UTF-8 before Android 9 |
//! | iOS | UTF-16, UTF-32, and strings that begin with the number |
//! | Flutter | Hexadecimal strings, with 64-bit overflow |
//! | HarmonyOS | Binary and octal strings, and `[99]` |

use std::{borrow::Cow, iter, sync::LazyLock};

use memchr::{memchr, memmem::Finder};
use serde_json::value::RawValue;

use super::jsonrpc::value::{Members, text};

/// The `type` of a command.
const COMMAND_TYPE: f64 = 99.0;
const BYTE_ORDER_MARK: char = '\u{feff}';
/// What an object can begin with. Lenient parsers skip leading comments.
const OBJECT_STARTS: [char; 3] = ['{', '/', '#'];

static TYPE_FINDER: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new("type"));

type Member<'a> = (Cow<'a, str>, &'a RawValue);

/// The commands that clients may send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientCommands {
    All,
    /// Those with one of these names as their `cmd`.
    Only(Vec<String>),
}

impl ClientCommands {
    /// Whether a client may send this payload.
    #[inline]
    pub fn allows(&self, payload: &[u8]) -> bool {
        let Self::Only(names) = self else { return true };
        match classify(payload) {
            Kind::Content => true,
            Kind::Command(name) => names.contains(&name),
            Kind::Ambiguous => false,
        }
    }
}

/// Whether an SDK could take a payload for a command.
pub fn is_command(payload: &[u8]) -> bool {
    classify(payload) != Kind::Content
}

#[derive(Debug, PartialEq, Eq)]
enum Kind {
    Content,
    /// Every SDK that executes it reads this name.
    Command(String),
    /// An SDK may execute it under an unknown name.
    Ambiguous,
}

/// Runs on every client send, so ordinary payloads are recognized without parsing: binary data by its
/// first character, and JSON by its `type`.
fn classify(payload: &[u8]) -> Kind {
    let first = narrow(payload).find(u8::is_ascii_graphic);
    if !first.is_some_and(|first| OBJECT_STARTS.contains(&first.into())) {
        return Kind::Content;
    }
    let (text, was_narrowed) = match str::from_utf8(payload) {
        Ok(text) if memchr(0, payload).is_none() => (Cow::Borrowed(text), false),
        _ => {
            let narrowed: Vec<u8> = narrow(payload).collect();
            (String::from_utf8_lossy(&narrowed).into_owned().into(), narrowed != payload)
        }
    };
    if !may_have_command_type(&text) {
        return Kind::Content;
    }
    match serde_json::from_str(&text) {
        Ok(Members(members)) if !was_narrowed => match has_command_type(&members) {
            true => name_of(&members).map_or(Kind::Ambiguous, Kind::Command),
            false => Kind::Content,
        },
        _ => Kind::Ambiguous,
    }
}

/// Reduces ASCII characters in UTF-16, UTF-32 or overlong UTF-8 to one byte each.
fn narrow(mut rest: &[u8]) -> impl Iterator<Item = u8> {
    let next = move || {
        let (&first, tail) = rest.split_first()?;
        let byte;
        (byte, rest) = split_overlong(first, tail).unwrap_or((first, tail));
        Some(byte)
    };
    iter::from_fn(next).filter(|byte| *byte != 0)
}

/// The ASCII character that a multi-byte sequence encodes, and the bytes after it.
fn split_overlong(first: u8, tail: &[u8]) -> Option<(u8, &[u8])> {
    let size = Some(first.leading_ones()).filter(|size| (2..=6).contains(size))?;
    let (continuation, rest) = tail.split_at_checked(usize::try_from(size - 1).ok()?)?;
    let append =
        |value: u32, byte: &u8| (byte >> 6 == 2).then(|| value << 6 | u32::from(byte & 63));
    let value = continuation.iter().try_fold(u32::from(first & (0x7f >> size)), append)?;
    Some((u8::try_from(value).ok().filter(u8::is_ascii)?, rest))
}

/// Whether any parser could find a member `type` of 99, even in text that is not valid JSON. Lenient
/// parsers skip unknown escapes.
fn may_have_command_type(text: &str) -> bool {
    // The byte order mark of UTF-16 or UTF-32 has been replaced.
    let text = text.trim_start_matches(|c| is_blank(c) || c == char::REPLACEMENT_CHARACTER);
    if !text.starts_with(OBJECT_STARTS) || !text.contains('{') {
        return false;
    }
    let unescaped = match memchr(b'\\', text.as_bytes()) {
        None => Cow::Borrowed(text),
        Some(_) if text.split("\\u").skip(1).any(may_escape_letter) => return true,
        Some(_) => Cow::Owned(text.replace('\\', "")),
    };
    let mut keys = TYPE_FINDER.find_iter(unescaped.as_bytes());
    keys.any(|start| unescaped.get(start + "type".len()..).is_some_and(may_assign_command_type))
}

/// Whether the text after `\u` could stand for a letter of `type`. Lenient parsers take a sign or any
/// script's digits.
fn may_escape_letter(escape: &str) -> bool {
    let mut digits = escape.chars();
    [['0', '+'], ['0', '0'], ['6', '7']].iter().all(|expected| {
        digits.next().is_some_and(|digit| expected.contains(&digit) || is_foreign_digit(digit))
    })
}

/// Whether the text after `type` could make it a key, with any value but a plain integer other than 99.
fn may_assign_command_type(rest: &str) -> bool {
    let rest = rest.trim_start_matches(|c| is_blank(c) || matches!(c, '"' | '\''));
    let Some(value) = rest.strip_prefix(':') else {
        // Another separator, or a comment before one.
        return rest.starts_with(['=', '/', '#']);
    };
    let value = value.trim_ascii_start();
    let after = value.trim_start_matches(|c: char| c.is_ascii_digit());
    let digits = value.strip_suffix(after).unwrap_or_default();
    let is_octal = digits.len() > 1 && digits.starts_with('0');
    let is_other = digits.parse::<u16>().is_ok_and(|number| f64::from(number) != COMMAND_TYPE);
    !is_other || is_octal || !after.trim_ascii_start().starts_with([',', '}'])
}

fn is_blank(c: char) -> bool {
    c.is_whitespace() || c.is_control() || c == BYTE_ORDER_MARK
}

fn is_foreign_digit(c: char) -> bool {
    !c.is_ascii() && c.is_numeric()
}

/// A member's name, as iOS reads it.
fn key_of<'a>((name, _): &'a Member<'_>) -> &'a str {
    name.trim_start_matches(BYTE_ORDER_MARK)
}

/// Parsers differ in which duplicate they keep, so any `type` counts.
pub(super) fn has_command_type(members: &[Member<'_>]) -> bool {
    members.iter().any(|member| key_of(member) == "type" && may_convert(member.1.get()))
}

/// Whether an SDK could convert a JSON value to [`COMMAND_TYPE`].
fn may_convert(value: &str) -> bool {
    match text(value) {
        Some(text) => may_convert_string(text.trim_matches(is_blank)),
        None if value.starts_with('[') => value.contains(char::is_numeric),
        None => may_convert_number(value),
    }
}

fn may_convert_number(text: &str) -> bool {
    text.parse::<f64>().is_ok_and(|number| {
        (COMMAND_TYPE..COMMAND_TYPE + 1.0).contains(&number)
            // A conversion to 32 bits may wrap.
            || (number.is_finite() && number.abs() > f64::from(u32::MAX - 99))
    })
}

fn may_convert_string(text: &str) -> bool {
    if text.parse::<i32>().is_ok() {
        return may_convert_number(text);
    }
    let unsigned = text.trim_start_matches(|c| matches!(c, '+' | '-') || is_blank(c));
    let digits = unsigned.trim_start_matches(['0', '.']);
    let has_radix = unsigned.starts_with('0') && digits.starts_with(['x', 'X', 'b', 'B', 'o', 'O']);
    let may_wrap = digits.bytes().take_while(u8::is_ascii_digit).count() >= 10;
    has_radix || may_wrap || digits.starts_with(|c| c == '9' || is_foreign_digit(c))
}

/// The string `cmd`, unless another member could be taken for it.
fn name_of(members: &[Member<'_>]) -> Option<String> {
    let mut candidates = members.iter().filter(|member| key_of(member).eq_ignore_ascii_case("cmd"));
    let (key, value) = candidates.next()?;
    let name = text(value.get()).filter(|_| key == "cmd" && candidates.next().is_none())?;
    Some(name.into_owned())
}

#[cfg(test)]
mod tests;
