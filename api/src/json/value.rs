//! Zero-copy traversal of JSON that the scanner has validated. On malformed input it stops early
//! and never panics.

use std::borrow::Cow;

use memchr::{memchr, memchr2};

/// A value in validated JSON.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Value<'a> {
    Null,
    Bool(bool),
    /// A number as written.
    Number(&'a str),
    /// A string.
    Text(Text<'a>),
    Array(Items<'a>),
    Object(Members<'a>),
}

/// A string as written, without its quotes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Text<'a>(&'a [u8]);

/// The elements of an array.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Items<'a> {
    rest: Cursor<'a>,
}

/// The members of an object.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Members<'a> {
    rest: Cursor<'a>,
}

impl<'a> Value<'a> {
    /// Wraps validated JSON.
    pub(crate) fn of(text: &'a [u8]) -> Self {
        Cursor(text).value().unwrap_or(Self::Null)
    }

    /// Go's name for the value's type.
    pub(crate) fn kind(&self) -> String {
        match self {
            Self::Null => "null".to_owned(),
            Self::Bool(_) => "bool".to_owned(),
            Self::Number(digits) => format!("number {digits}"),
            Self::Text(_) => "string".to_owned(),
            Self::Array(_) => "array".to_owned(),
            Self::Object(_) => "object".to_owned(),
        }
    }
}

impl Value<'_> {
    /// Writes the value as compact JSON.
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Null => out.extend_from_slice(b"null"),
            Self::Bool(true) => out.extend_from_slice(b"true"),
            Self::Bool(false) => out.extend_from_slice(b"false"),
            Self::Number(digits) => out.extend_from_slice(digits.as_bytes()),
            Self::Text(Text(text)) => {
                out.push(b'"');
                out.extend_from_slice(text);
                out.push(b'"');
            }
            Self::Array(items) => items.rest.write(out, b'[', b']'),
            Self::Object(members) => members.rest.write(out, b'{', b'}'),
        }
    }
}

impl<'a> Members<'a> {
    /// No members.
    pub(crate) const NONE: Members<'static> = Members { rest: Cursor(&[]) };
}

impl<'a> Iterator for Items<'a> {
    type Item = Value<'a>;

    fn next(&mut self) -> Option<Value<'a>> {
        let value = self.rest.value()?;
        self.rest.skip(b',');
        Some(value)
    }
}

impl<'a> Iterator for Members<'a> {
    type Item = (Text<'a>, Value<'a>);

    fn next(&mut self) -> Option<(Text<'a>, Value<'a>)> {
        let Value::Text(key) = self.rest.value()? else {
            return None;
        };
        self.rest.skip(b':');
        let value = self.rest.value()?;
        self.rest.skip(b',');
        Some((key, value))
    }
}

/// The unconsumed input.
#[derive(Clone, Copy, Debug)]
struct Cursor<'a>(&'a [u8]);

impl<'a> Cursor<'a> {
    fn skip_whitespace(&mut self) {
        while let [b' ' | b'\t' | b'\r' | b'\n', rest @ ..] = self.0 {
            self.0 = rest;
        }
    }

    /// Skips whitespace, then `byte` if present.
    fn skip(&mut self, byte: u8) {
        self.skip_whitespace();
        if let [first, rest @ ..] = self.0
            && *first == byte
        {
            self.0 = rest;
        }
    }

    /// Writes the remaining input between brackets, without whitespace.
    fn write(&self, out: &mut Vec<u8>, open: u8, close: u8) {
        out.push(open);
        let mut rest = self.0;
        while let Some(byte) = rest.first() {
            let size = if *byte == b'"' { string_size(rest) } else { 1 };
            let (head, tail) = rest.split_at_checked(size).unwrap_or((rest, &[]));
            if !matches!(byte, b' ' | b'\t' | b'\r' | b'\n') {
                out.extend_from_slice(head);
            }
            rest = tail;
        }
        out.push(close);
    }

    /// Consumes `size` bytes.
    fn take(&mut self, size: usize) -> &'a [u8] {
        let (head, tail) = self.0.split_at_checked(size).unwrap_or((self.0, &[]));
        self.0 = tail;
        head
    }

    fn value(&mut self) -> Option<Value<'a>> {
        self.skip_whitespace();
        Some(match self.0.first()? {
            b'n' => {
                self.take(4);
                Value::Null
            }
            b't' => {
                self.take(4);
                Value::Bool(true)
            }
            b'f' => {
                self.take(5);
                Value::Bool(false)
            }
            b'"' => Value::Text(Text(self.string())),
            b'[' => Value::Array(Items { rest: Cursor(self.nested()) }),
            b'{' => Value::Object(Members { rest: Cursor(self.nested()) }),
            _ => {
                let is_part = |b: &u8| matches!(b, b'0'..=b'9' | b'-' | b'+' | b'.' | b'e' | b'E');
                let size = self.0.iter().position(|byte| !is_part(byte)).unwrap_or(self.0.len());
                if size == 0 {
                    return None;
                }
                Value::Number(str::from_utf8(self.take(size)).unwrap_or_default())
            }
        })
    }

    /// Consumes a string and returns it without quotes.
    fn string(&mut self) -> &'a [u8] {
        let size = string_size(self.0);
        let whole = self.take(size);
        whole.get(1..size.saturating_sub(1)).unwrap_or_default()
    }

    /// Consumes an array or object and returns it without brackets.
    fn nested(&mut self) -> &'a [u8] {
        let mut depth = 0_usize;
        let mut offset = 0;
        while let Some(byte) = self.0.get(offset) {
            match byte {
                b'"' => {
                    offset += string_size(self.0.get(offset..).unwrap_or_default());
                    continue;
                }
                b'[' | b'{' => depth += 1,
                b']' | b'}' => {
                    depth = depth.saturating_sub(1);
                    if depth == 0 {
                        break;
                    }
                }
                _ => {}
            }
            offset += 1;
        }
        let whole = self.take(offset.saturating_add(1));
        whole.get(1..whole.len().saturating_sub(1)).unwrap_or_default()
    }
}

/// The size of the string at the start of the text, quotes included.
fn string_size(text: &[u8]) -> usize {
    let mut offset = 1;
    while let Some(plain) = text.get(offset..).and_then(|rest| memchr2(b'"', b'\\', rest)) {
        offset += plain;
        if text.get(offset) == Some(&b'"') {
            return offset + 1;
        }
        offset += 2;
    }
    text.len()
}

impl<'a> Text<'a> {
    /// Resolves escapes. Invalid UTF-8 and unpaired surrogates become U+FFFD.
    pub(crate) fn decode(&self) -> String {
        self.unescape().into_owned()
    }

    /// Like [`Self::decode`], but borrows if possible.
    pub(crate) fn unescape(&self) -> Cow<'a, str> {
        if memchr(b'\\', self.0).is_none()
            && let Ok(text) = str::from_utf8(self.0)
        {
            return text.into();
        }
        let mut text = String::with_capacity(self.0.len());
        let mut rest = self.0;
        while let Some(offset) = rest.iter().position(|byte| *byte == b'\\') {
            let (plain, escape) = rest.split_at_checked(offset).unwrap_or((rest, &[]));
            text.push_str(&String::from_utf8_lossy(plain));
            rest = push_escape(&mut text, escape);
        }
        text.push_str(&String::from_utf8_lossy(rest));
        text.into()
    }

    /// Splits off a low surrogate at the start, and a high one at the end.
    pub(crate) fn trim_surrogates(self) -> (Option<u16>, Self, Option<u16>) {
        let unit = |escape: &[u8], first: u16| {
            let unit = u16::try_from(code_unit(escape.strip_prefix(b"\\u")?).0).ok()?;
            (unit & 0xfc00 == first).then_some(unit)
        };
        let first = self.0.split_first_chunk::<6>();
        let first = first.and_then(|(escape, rest)| Some((Some(unit(escape, 0xdc00)?), rest)));
        let (low, text) = first.unwrap_or((None, self.0));
        let is_escaped =
            |before: &[u8]| before.iter().rev().take_while(|byte| **byte == b'\\').count() % 2 == 1;
        let last = text.split_last_chunk::<6>().filter(|(before, _)| !is_escaped(before));
        match last.and_then(|(before, escape)| Some((before, unit(escape, 0xd800)?))) {
            Some((before, high)) => (low, Self(before), Some(high)),
            None => (low, Self(text), None),
        }
    }

    /// Whether it has digits only.
    pub(crate) fn is_number(&self) -> bool {
        !self.0.is_empty() && self.0.iter().all(u8::is_ascii_digit)
    }

    /// This key in the form in which it matches a field's name, ignoring ASCII case. As in Go, the
    /// two characters that Unicode folds to `s` and `k` also match.
    pub(crate) fn folded(&self) -> Cow<'a, [u8]> {
        if self.0.iter().all(|byte| byte.is_ascii() && *byte != b'\\') {
            return self.0.into();
        }
        self.unescape().chars().map(fold).collect::<String>().into_bytes().into()
    }
}

fn fold(ch: char) -> char {
    match ch {
        '\u{17f}' => 's',
        '\u{212a}' => 'k',
        other => other.to_ascii_lowercase(),
    }
}

/// Decodes the leading escape and returns the remaining input.
fn push_escape<'a>(text: &mut String, escape: &'a [u8]) -> &'a [u8] {
    let [_, ch, rest @ ..] = escape else {
        return &[];
    };
    let plain = match ch {
        b'b' => '\u{8}',
        b'f' => '\u{c}',
        b'n' => '\n',
        b'r' => '\r',
        b't' => '\t',
        b'u' => {
            let (unit, rest) = code_unit(rest);
            let paired = match rest {
                [b'\\', b'u', low @ ..] if (0xd800..0xdc00).contains(&unit) => Some(code_unit(low)),
                _ => None,
            };
            if let Some((low, after)) = paired
                && (0xdc00..0xe000).contains(&low)
            {
                let both = 0x1_0000 + ((unit - 0xd800) << 10 | (low - 0xdc00));
                text.push(char::from_u32(both).unwrap_or(char::REPLACEMENT_CHARACTER));
                return after;
            }
            text.push(char::from_u32(unit).unwrap_or(char::REPLACEMENT_CHARACTER));
            return rest;
        }
        other => char::from(*other),
    };
    text.push(plain);
    rest
}

/// Parses four hex digits and also returns the remaining input.
fn code_unit(text: &[u8]) -> (u32, &[u8]) {
    let (digits, rest) = text.split_at_checked(4).unwrap_or((text, &[]));
    let digits = str::from_utf8(digits).unwrap_or_default();
    (u32::from_str_radix(digits, 16).unwrap_or(0xfffd), rest)
}
