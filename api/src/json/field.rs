//! Conversion of JSON values to field types.

use bytes::Bytes;
use jindou_core::{model::room::Credential, protocol::go_json::decode_base64};
use serde_json::{Value as Schema, json};

use super::{
    ParseError,
    value::{Members, Text, Value},
};

/// A type that a JSON value can be read into.
pub(crate) trait Field {
    /// The type's name in errors.
    const KIND: &'static str;

    /// The type's JSON schema.
    fn schema() -> Schema;

    /// Assigns a value. `null` and mismatched types change nothing; the latter record an error.
    fn read(&mut self, value: Value<'_>, errors: &mut FieldErrors);
}

/// Records the first parse error. Parsing continues after it, as in Go.
#[derive(Debug, Default)]
pub(crate) struct FieldErrors {
    first: Option<ParseError>,
    path: Vec<&'static str>,
}

impl FieldErrors {
    /// Runs `read` with `name` appended to the error path.
    pub(crate) fn within(&mut self, name: &'static str, read: impl FnOnce(&mut Self)) {
        self.path.push(name);
        read(self);
        self.path.pop();
    }

    /// The members of a value that must be an object.
    pub(crate) fn members<'a>(&mut self, value: Value<'a>, expected: &'static str) -> Members<'a> {
        if let Value::Object(members) = value {
            return members;
        }
        // PHP writes an empty object as an empty list.
        if let Value::Array(mut items) = value
            && !self.path.is_empty()
            && items.next().is_none()
        {
            return Members::NONE;
        }
        self.type_mismatch(value, expected);
        Members::NONE
    }

    /// The elements of a value that must be a list.
    pub(super) fn elements<'a>(
        &mut self,
        value: Value<'a>,
        expected: &'static str,
    ) -> Option<Vec<Value<'a>>> {
        match value {
            Value::Array(items) => return Some(items.collect()),
            Value::Null => return Some(Vec::new()),
            // PHP encodes a list with gaps, for example after array_unique, as an object keyed by
            // index.
            Value::Object(members) => {
                let is_listed =
                    |(name, value): (Text<'_>, Value<'a>)| name.is_number().then_some(value);
                let listed: Option<Vec<Value<'a>>> = members.map(is_listed).collect();
                if let Some(values) = listed.filter(|values| !values.is_empty()) {
                    return Some(values);
                }
            }
            Value::Text(_) | Value::Number(_) | Value::Bool(_) => {}
        }
        self.type_mismatch(value, expected);
        None
    }

    /// Records a type mismatch. `null` matches every type.
    fn type_mismatch(&mut self, value: Value<'_>, expected: &'static str) {
        if matches!(value, Value::Null) {
            return;
        }
        let path = &self.path;
        self.first.get_or_insert_with(|| ParseError::Kind {
            found: value.kind(),
            field: if path.is_empty() {
                "value".to_owned()
            } else {
                format!("field {}", path.join("."))
            },
            wanted: expected,
        });
    }

    /// Returns the first error, if any.
    pub(super) fn into_result(self) -> Result<(), ParseError> {
        self.first.map_or(Ok(()), Err)
    }
}

impl Field for String {
    const KIND: &'static str = "string";

    fn schema() -> Schema {
        json!({"type": "string"})
    }

    fn read(&mut self, value: Value<'_>, errors: &mut FieldErrors) {
        if let Value::Text(text) = value {
            *self = text.decode();
        } else {
            errors.type_mismatch(value, Self::KIND);
        }
    }
}

/// A secret string. Parse errors are logged, so they must not quote a secret sent as a number (G19).
impl Field for Credential {
    const KIND: &'static str = String::KIND;

    fn schema() -> Schema {
        json!({"type": "string", "format": "password"})
    }

    fn read(&mut self, value: Value<'_>, errors: &mut FieldErrors) {
        let is_number = matches!(value, Value::Number(_));
        self.0.read(if is_number { Value::Number("(redacted)") } else { value }, errors);
    }
}

/// Integers: digits with an optional sign, within the type's range.
macro_rules! integer {
    ($($type:ty: $kind:literal,)*) => {
        $(impl Field for $type {
            const KIND: &'static str = $kind;

            fn schema() -> Schema {
                let format = if <$type>::BITS < 32 { "int32" } else { "int64" };
                json!({"type": "integer", "format": format})
            }

            fn read(&mut self, value: Value<'_>, faults: &mut FieldErrors) {
                if let Value::Number(digits) = value
                    && let Ok(number) = digits.parse()
                    && (<$type>::MIN != 0 || !digits.starts_with('-'))
                {
                    *self = number;
                } else {
                    faults.type_mismatch(value, Self::KIND);
                }
            }
        })*
    };
}

integer! {
    u8: "uint8",
    u32: "uint32",
    u64: "uint64",
    i64: "int",
}

/// Bytes: base64 text, or an array of numbers.
impl Field for Bytes {
    const KIND: &'static str = "[]uint8";

    fn schema() -> Schema {
        json!({"type": "string", "format": "byte"})
    }

    fn read(&mut self, value: Value<'_>, errors: &mut FieldErrors) {
        if let Value::Text(text) = value {
            match decode_base64(text.unescape().as_bytes()) {
                Ok(bytes) => *self = bytes.into(),
                Err(offset) => {
                    errors.first.get_or_insert(ParseError::Base64(offset));
                }
            }
        } else if let Value::Array(items) = value {
            let mut bytes = Vec::new();
            for item in items {
                let mut byte = 0_u8;
                byte.read(item, errors);
                bytes.push(byte);
            }
            *self = bytes.into();
        } else if matches!(value, Value::Null) {
            *self = Bytes::new();
        } else {
            errors.type_mismatch(value, Self::KIND);
        }
    }
}

/// Arbitrary JSON with whitespace removed; empty if `null` or absent.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Raw(pub(crate) Bytes);

impl Field for Raw {
    const KIND: &'static str = "json.RawMessage";

    fn schema() -> Schema {
        json!({})
    }

    fn read(&mut self, value: Value<'_>, _: &mut FieldErrors) {
        let mut json = Vec::new();
        if !matches!(value, Value::Null) {
            value.write(&mut json);
        }
        // Strings may contain invalid UTF-8.
        self.0 = match String::from_utf8(json) {
            Ok(json) => json.into(),
            Err(error) => String::from_utf8_lossy(error.as_bytes()).into_owned().into(),
        };
    }
}

impl<T: Field + Default> Field for Vec<T> {
    const KIND: &'static str = "array";

    fn schema() -> Schema {
        json!({"type": "array", "items": T::schema()})
    }

    fn read(&mut self, value: Value<'_>, errors: &mut FieldErrors) {
        let Some(elements) = errors.elements(value, Self::KIND) else {
            return;
        };
        self.clear();
        for value in elements {
            let mut element = T::default();
            element.read(value, errors);
            self.push(element);
        }
    }
}

/// `None` if `null` or absent.
impl<T: Field + Default> Field for Option<T> {
    const KIND: &'static str = T::KIND;

    fn schema() -> Schema {
        T::schema()
    }

    fn read(&mut self, value: Value<'_>, errors: &mut FieldErrors) {
        if matches!(value, Value::Null) {
            *self = None;
        } else {
            self.get_or_insert_default().read(value, errors);
        }
    }
}

impl Field for bool {
    const KIND: &'static str = "bool";

    fn schema() -> Schema {
        json!({"type": "boolean"})
    }

    fn read(&mut self, value: Value<'_>, errors: &mut FieldErrors) {
        if let Value::Bool(value) = value {
            *self = value;
        } else {
            errors.type_mismatch(value, Self::KIND);
        }
    }
}

/// An unsigned integer, written as a number or as a string of digits.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Decimal(pub(crate) u64);

impl Decimal {
    pub(crate) fn parse(digits: &str) -> Option<Self> {
        digits.parse().ok().filter(|_| !digits.starts_with('+')).map(Self)
    }
}

impl Field for Decimal {
    const KIND: &'static str = "uint64";

    fn schema() -> Schema {
        let digits = json!({"type": "string", "pattern": "^[0-9]+$"});
        json!({"title": "IntegerOrString", "oneOf": [digits, u64::schema()]})
    }

    fn read(&mut self, value: Value<'_>, errors: &mut FieldErrors) {
        if let Value::Text(text) = value
            && let Some(number) = Self::parse(&text.unescape())
        {
            *self = number;
        } else {
            self.0.read(value, errors);
        }
    }
}

/// A message ID on a route of v2, which also accepts negative numbers. JavaScript needs the string
/// form.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct MessageId(pub(crate) i64);

impl Field for MessageId {
    const KIND: &'static str = i64::KIND;

    fn schema() -> Schema {
        Decimal::schema()
    }

    fn read(&mut self, value: Value<'_>, errors: &mut FieldErrors) {
        if let Value::Text(text) = value
            && let Some(Decimal(id)) = Decimal::parse(&text.unescape())
            && let Ok(id) = id.try_into()
        {
            self.0 = id;
        } else {
            self.0.read(value, errors);
        }
    }
}
