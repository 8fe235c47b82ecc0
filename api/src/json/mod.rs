//! JSON request and response bodies (docs/reference/http-api.md#request-bodies), compatible with Go's `encoding/json`
//! because backends rely on its leniency.
//!
//! A body is declared with [`body!`] and parsed in two steps. [`Scanner`] validates the syntax of
//! the first JSON value and finds its end; [`value`] then walks it and passes each member to the
//! matching [`Field`]. Recursion is limited by the declaration, so no input can overflow the stack.

mod field;
mod row_id;
mod schema;
mod value;
mod write;

use jindou_core::protocol::go_json::{Scanner, SyntaxError, first_value};

pub(crate) use self::{
    field::{Decimal, Field, FieldErrors, MessageId, Raw},
    row_id::RowId,
    schema::Either,
    value::Value,
    write::{Base64, ListWriter, Quoted, Verbatim, to_json, to_json_with_capacity},
};

/// The bytes scanned, and the elements parsed, between yields in a long list.
const BYTES_PER_TURN: usize = 256 << 10;
const ELEMENTS_PER_TURN: usize = 4_096;

/// A body parse error. Messages match Go's where conformance scenarios or backends may compare
/// them.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ParseError {
    /// The input is not JSON or exceeds a limit.
    #[error(transparent)]
    Syntax(#[from] SyntaxError),
    /// A type mismatch, or a number out of the field's range.
    #[error("json: cannot unmarshal {found} into {field} of type {wanted}")]
    Kind {
        /// The actual JSON type.
        found: String,
        /// The path of the field.
        field: String,
        /// The expected type.
        wanted: &'static str,
    },
    /// Invalid base64 at this offset.
    #[error("illegal base64 data at input byte {0}")]
    Base64(usize),
}

/// Parses the first JSON value of a body, ignoring a byte-order mark and trailing data. Lists may
/// have at most `count_max` elements.
pub(crate) fn read<T: Field + Default>(body: &[u8], count_max: usize) -> Result<T, ParseError> {
    let text = first_value(strip_bom(body), count_max)?;
    let mut target = T::default();
    let mut errors = FieldErrors::default();
    target.read(Value::of(text), &mut errors);
    errors.into_result()?;
    Ok(target)
}

/// Parses a potentially long list, calling `pause` periodically to yield.
pub(crate) async fn read_list<T: Field + Default>(
    body: &[u8],
    count_max: usize,
    pause: impl AsyncFn(),
) -> Result<Vec<T>, ParseError> {
    let mut scanner = Scanner::new(strip_bom(body), count_max)?;
    while !scanner.advance(BYTES_PER_TURN)? {
        pause().await;
    }
    let mut errors = FieldErrors::default();
    let values = errors.elements(Value::of(scanner.text()?), <Vec<T>>::KIND).unwrap_or_default();
    let mut list = Vec::with_capacity(values.len());
    for part in values.chunks(ELEMENTS_PER_TURN) {
        if !list.is_empty() {
            pause().await;
        }
        for value in part {
            let mut element = T::default();
            element.read(*value, &mut errors);
            list.push(element);
        }
    }
    errors.into_result()?;
    Ok(list)
}

/// The first key of a valid body that `T` does not declare.
pub(crate) fn unknown_key<T: Field>(body: &[u8]) -> Option<String> {
    let schema = T::schema();
    let known = schema.get("properties")?.as_object()?;
    let text = first_value(strip_bom(body), usize::MAX).ok()?;
    let Value::Object(mut members) = Value::of(text) else { return None };
    let is_known = |key: &[u8]| known.keys().any(|name| key.eq_ignore_ascii_case(name.as_bytes()));
    members.find(|(key, _)| !is_known(&key.folded())).map(|(key, _)| key.decode())
}

fn strip_bom(body: &[u8]) -> &[u8] {
    body.strip_prefix(b"\xef\xbb\xbf").unwrap_or(body)
}

/// Declares a body struct and its parser.
///
/// ```text
/// body! {
///     /// POST /conn/kick.
///     EndBody { uid: String, conn_id: i64, node_id: u64, }
/// }
/// ```
///
/// Keys match field names case-insensitively. The last duplicate wins, unknown keys are skipped,
/// and `null` leaves a field unchanged.
macro_rules! body {
    ($(#[$meta:meta])* $name:ident { $($field:ident: $type:ty,)* }) => {
        $(#[$meta])*
        #[derive(Clone, Debug, Default, PartialEq)]
        pub(crate) struct $name {
            $(pub(crate) $field: $type,)*
        }

        impl $crate::json::Field for $name {
            const KIND: &'static str = stringify!($name);

            fn schema() -> serde_json::Value {
                let fields = [$((stringify!($field), <$type as $crate::json::Field>::schema()),)*];
                let fields: std::collections::BTreeMap<_, _> = fields.into();
                serde_json::json!({"type": "object", "properties": fields})
            }

            fn read(&mut self, value: $crate::json::Value<'_>, faults: &mut $crate::json::FieldErrors) {
                for (key, value) in faults.members(value, Self::KIND) {
                    let key = key.folded();
                    $(if key.eq_ignore_ascii_case(stringify!($field).as_bytes()) {
                        faults.within(stringify!($field), |faults| {
                            $crate::json::Field::read(&mut self.$field, value, faults);
                        });
                        continue;
                    })*
                }
            }
        }
    };
}

pub(crate) use body;

/// A type-erased body declaration.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AnyBody {
    /// Parses a body, only to validate it.
    pub(crate) check: fn(&[u8]) -> Result<(), ParseError>,
    /// Returns the JSON schema.
    pub(crate) schema: fn() -> serde_json::Value,
}

impl AnyBody {
    pub(crate) const fn of<T: Field + Default>() -> Self {
        Self { check: |bytes| read::<T>(bytes, 1_000).map(drop), schema: T::schema }
    }

    pub(crate) fn has_field(self, name: &str) -> bool {
        (self.schema)().get("properties").is_some_and(|fields| fields.get(name).is_some())
    }
}

/// For fields that v2 omits when zero.
pub(crate) fn is_zero<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

#[cfg(test)]
mod tests;
