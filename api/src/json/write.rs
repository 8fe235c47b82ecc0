//! A Go-compatible JSON serializer: it escapes `<`, `>`, `&`, U+2028 and U+2029, encodes bytes as
//! base64, and emits no whitespace or trailing newline. Keys follow field order.
//!
//! Values are written directly to the response buffer. Most strings need no escaping and are copied
//! whole.
//!
//! A `serde_json::ser::Formatter` can produce the same bytes, but makes the first read of a history
//! page too expensive. It escapes every field name, and accepts cached JSON only as a `RawValue`,
//! which it parses to validate.

use std::fmt;

use base64_simd::STANDARD;
use bytes::Bytes;
use serde::{
    Serialize, Serializer,
    ser::{
        Impossible, SerializeMap, SerializeSeq, SerializeStruct, SerializeTuple,
        SerializeTupleStruct,
    },
};

/// A value as JSON.
pub(crate) fn to_json<T: Serialize + ?Sized>(value: &T) -> Bytes {
    to_json_with_capacity(value, 128)
}

/// Serializes into a buffer preallocated with `size` bytes.
pub(crate) fn to_json_with_capacity<T: Serialize + ?Sized>(value: &T, size: usize) -> Bytes {
    let mut out = Vec::with_capacity(size);
    let written = value.serialize(Json::at(&mut out));
    debug_assert!(written.is_ok(), "responses must be representable as JSON");
    out.into()
}

/// Incrementally writes an object whose last field is a long list.
pub(crate) struct ListWriter {
    out: Vec<u8>,
}

impl ListWriter {
    const END: &'static [u8] = b"]}";

    /// Starts from the object with an empty list. `size` estimates the final size in bytes.
    pub(crate) fn of<T: Serialize>(object: &T, size: usize) -> Self {
        let mut out = Vec::with_capacity(size);
        let written = object.serialize(Json::at(&mut out));
        debug_assert!(written.is_ok() && out.ends_with(b"[]}"), "the last field is an empty list");
        out.truncate(out.len().saturating_sub(Self::END.len()));
        Self { out }
    }

    pub(crate) fn push<T: Serialize>(&mut self, item: &T) {
        let written = Compound { out: &mut self.out, end: Self::END }.item(item);
        debug_assert!(written.is_ok(), "responses must be representable as JSON");
    }

    pub(crate) fn finish(mut self) -> Bytes {
        self.out.extend_from_slice(Self::END);
        self.out.into()
    }
}

/// Bytes as a base64 string.
pub(crate) struct Base64<'a>(pub(crate) &'a [u8]);

impl Serialize for Base64<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.0)
    }
}

/// A number as a string.
pub(crate) struct Quoted(pub(crate) i64);

impl Serialize for Quoted {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(itoa::Buffer::new().format(self.0))
    }
}

/// Pre-serialized JSON.
pub(crate) struct Verbatim<'a>(pub(crate) &'a str);

/// The newtype name by which [`Json`] recognizes [`Verbatim`].
const VERBATIM: &str = "Verbatim";

impl Serialize for Verbatim<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_newtype_struct(VERBATIM, self.0)
    }
}

/// Writes one value at the end of the buffer.
struct Json<'a> {
    out: &'a mut Vec<u8>,
    /// Strings are copied without quoting or escaping.
    is_verbatim: bool,
}

/// Writes the elements and closing bracket of an array or object.
struct Compound<'a> {
    out: &'a mut Vec<u8>,
    end: &'static [u8],
}

type Written = Result<(), fmt::Error>;

/// Whether a byte may need escaping. 0xe2 starts U+2028 and U+2029, among others.
fn is_special(byte: u8) -> bool {
    byte < b' ' || matches!(byte, b'"' | b'\\' | b'<' | b'>' | b'&' | 0xe2)
}

impl<'a> Json<'a> {
    fn at(out: &'a mut Vec<u8>) -> Self {
        Self { out, is_verbatim: false }
    }

    fn put(self, text: &str) -> Written {
        self.out.extend_from_slice(text.as_bytes());
        Ok(())
    }

    fn number(self, number: impl itoa::Integer) -> Written {
        self.put(itoa::Buffer::new().format(number))
    }

    fn text(self, text: &str) -> Written {
        if self.is_verbatim {
            return self.put(text);
        }
        let out = self.out;
        out.reserve(text.len() + 2);
        out.push(b'"');
        // No early exit, so that the loop vectorizes.
        if text.bytes().fold(false, |found, byte| found | is_special(byte)) {
            text.chars().for_each(|ch| escape(out, ch));
        } else {
            out.extend_from_slice(text.as_bytes());
        }
        out.push(b'"');
        Ok(())
    }

    fn begin(self, begin: &[u8], end: &'static [u8]) -> Compound<'a> {
        self.out.extend_from_slice(begin);
        Compound { out: self.out, end }
    }
}

fn escape(out: &mut Vec<u8>, ch: char) {
    let short = match ch {
        '"' | '\\' => ch,
        '\u{8}' => 'b',
        '\u{c}' => 'f',
        '\n' => 'n',
        '\r' => 'r',
        '\t' => 't',
        '\0'..' ' | '<' | '>' | '&' | '\u{2028}' | '\u{2029}' => {
            return out.extend_from_slice(format!("\\u{:04x}", u32::from(ch)).as_bytes());
        }
        _ => return out.extend_from_slice(ch.encode_utf8(&mut [0; 4]).as_bytes()),
    };
    out.push(b'\\');
    out.extend_from_slice(short.encode_utf8(&mut [0; 4]).as_bytes());
}

impl Compound<'_> {
    fn is_first(&self) -> bool {
        matches!(self.out.last(), Some(b'[' | b'{'))
    }

    /// Writes a comma, except before the first element.
    fn next(&mut self) {
        if !self.is_first() {
            self.out.push(b',');
        }
    }

    /// The name of a field, which is an identifier.
    fn name(&mut self, name: &'static str) {
        debug_assert!(!name.bytes().any(is_special), "{name:?} would need escapes");
        // Pushing single bytes costs less than copying short slices.
        self.next();
        self.out.push(b'"');
        self.out.extend_from_slice(name.as_bytes());
        self.out.push(b'"');
        self.out.push(b':');
    }

    fn item<T: Serialize + ?Sized>(&mut self, value: &T) -> Written {
        self.next();
        value.serialize(Json::at(self.out))
    }

    fn field<T: Serialize + ?Sized>(&mut self, name: &'static str, value: &T) -> Written {
        self.name(name);
        value.serialize(Json::at(self.out))
    }

    fn finish(self) -> Written {
        self.out.extend_from_slice(self.end);
        Ok(())
    }
}

/// Integers of any size.
macro_rules! integers {
    ($($method:ident: $type:ty,)*) => {
        $(fn $method(self, number: $type) -> Written {
            self.number(number)
        })*
    };
}

impl<'a> Serializer for Json<'a> {
    type Ok = ();
    type Error = fmt::Error;
    type SerializeSeq = Compound<'a>;
    type SerializeTuple = Compound<'a>;
    type SerializeTupleStruct = Compound<'a>;
    type SerializeTupleVariant = Impossible<(), fmt::Error>;
    type SerializeMap = Compound<'a>;
    type SerializeStruct = Compound<'a>;
    type SerializeStructVariant = Impossible<(), fmt::Error>;

    integers! {
        serialize_i8: i8,
        serialize_i16: i16,
        serialize_i32: i32,
        serialize_i64: i64,
        serialize_u8: u8,
        serialize_u16: u16,
        serialize_u32: u32,
        serialize_u64: u64,
    }

    fn serialize_bool(self, value: bool) -> Written {
        self.put(if value { "true" } else { "false" })
    }

    fn serialize_f32(self, value: f32) -> Written {
        self.serialize_f64(value.into())
    }

    fn serialize_f64(self, value: f64) -> Written {
        serde_json::to_writer(self.out, &value).map_err(|_| fmt::Error)
    }

    fn serialize_char(self, value: char) -> Written {
        self.text(value.encode_utf8(&mut [0; 4]))
    }

    fn serialize_str(self, value: &str) -> Written {
        self.text(value)
    }

    fn serialize_bytes(self, value: &[u8]) -> Written {
        self.out.push(b'"');
        STANDARD.encode_append(value, self.out);
        self.out.push(b'"');
        Ok(())
    }

    fn serialize_none(self) -> Written {
        self.put("null")
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Written {
        value.serialize(self)
    }

    fn serialize_unit(self) -> Written {
        self.put("null")
    }

    fn serialize_unit_struct(self, _: &'static str) -> Written {
        self.put("null")
    }

    fn serialize_unit_variant(self, _: &'static str, _: u32, name: &'static str) -> Written {
        self.text(name)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        name: &'static str,
        value: &T,
    ) -> Written {
        value.serialize(Json { is_verbatim: name == VERBATIM, ..self })
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        name: &'static str,
        value: &T,
    ) -> Written {
        let mut object = self.begin(b"{", b"}");
        object.field(name, value)?;
        object.finish()
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Compound<'a>, fmt::Error> {
        Ok(self.begin(b"[", b"]"))
    }

    fn serialize_tuple(self, _: usize) -> Result<Compound<'a>, fmt::Error> {
        Ok(self.begin(b"[", b"]"))
    }

    fn serialize_tuple_struct(self, _: &'static str, _: usize) -> Result<Compound<'a>, fmt::Error> {
        Ok(self.begin(b"[", b"]"))
    }

    fn serialize_tuple_variant(
        self,
        _: &'static str,
        _: u32,
        _: &'static str,
        _: usize,
    ) -> Result<Impossible<(), fmt::Error>, fmt::Error> {
        Err(fmt::Error)
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Compound<'a>, fmt::Error> {
        Ok(self.begin(b"{", b"}"))
    }

    fn serialize_struct(self, _: &'static str, _: usize) -> Result<Compound<'a>, fmt::Error> {
        Ok(self.begin(b"{", b"}"))
    }

    fn serialize_struct_variant(
        self,
        _: &'static str,
        _: u32,
        _: &'static str,
        _: usize,
    ) -> Result<Impossible<(), fmt::Error>, fmt::Error> {
        Err(fmt::Error)
    }
}

impl SerializeSeq for Compound<'_> {
    type Ok = ();
    type Error = fmt::Error;

    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Written {
        self.item(value)
    }

    fn end(self) -> Written {
        self.finish()
    }
}

impl SerializeTuple for Compound<'_> {
    type Ok = ();
    type Error = fmt::Error;

    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Written {
        self.item(value)
    }

    fn end(self) -> Written {
        self.finish()
    }
}

impl SerializeTupleStruct for Compound<'_> {
    type Ok = ();
    type Error = fmt::Error;

    fn serialize_field<T: Serialize + ?Sized>(&mut self, value: &T) -> Written {
        self.item(value)
    }

    fn end(self) -> Written {
        self.finish()
    }
}

impl SerializeStruct for Compound<'_> {
    type Ok = ();
    type Error = fmt::Error;

    fn serialize_field<T: Serialize + ?Sized>(&mut self, name: &'static str, value: &T) -> Written {
        self.field(name, value)
    }

    fn end(self) -> Written {
        self.finish()
    }
}

/// Maps with string keys.
impl SerializeMap for Compound<'_> {
    type Ok = ();
    type Error = fmt::Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Written {
        self.item(key)
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Written {
        self.out.push(b':');
        value.serialize(Json::at(self.out))
    }

    fn end(self) -> Written {
        self.finish()
    }
}
