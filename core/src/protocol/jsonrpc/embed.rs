//! Decides whether a payload can be written into a `recv` verbatim.
//!
//! A sender controls the payload, and some SDKs close their connection on a frame that they cannot
//! parse. The check is therefore stricter than JSON's grammar: it also rejects invalid UTF-8, lone
//! surrogates, numbers that overflow a double, and deep nesting.

use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};

/// The C++ SDK accepts 64 levels, including those of the notification.
const DEPTH_MAX: u8 = 60;

/// Whether `payload` is exactly one JSON object that strict parsers accept.
pub(super) fn is_embeddable(payload: &[u8]) -> bool {
    let mut json = serde_json::Deserializer::from_slice(payload);
    payload.trim_ascii_start().starts_with(b"{")
        && json.deserialize_map(Validator { depth_left: DEPTH_MAX }).is_ok()
        && json.end().is_ok()
}

/// Discards a value. Unlike `IgnoredAny`, it makes the parser decode strings and numbers.
#[derive(Clone, Copy)]
struct Validator {
    depth_left: u8,
}

impl Validator {
    fn nested<E: Error>(self) -> Result<Self, E> {
        let depth_left = self.depth_left.checked_sub(1).ok_or_else(|| E::custom("too deep"))?;
        Ok(Self { depth_left })
    }
}

impl<'de> DeserializeSeed<'de> for Validator {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Validator {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_bool<E>(self, _: bool) -> Result<(), E> {
        Ok(())
    }

    fn visit_i64<E>(self, _: i64) -> Result<(), E> {
        Ok(())
    }

    fn visit_u64<E>(self, _: u64) -> Result<(), E> {
        Ok(())
    }

    fn visit_f64<E>(self, _: f64) -> Result<(), E> {
        Ok(())
    }

    fn visit_str<E>(self, _: &str) -> Result<(), E> {
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<(), A::Error> {
        let nested = self.nested()?;
        while seq.next_element_seed(nested)?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let nested = self.nested()?;
        while map.next_entry_seed(nested, nested)?.is_some() {}
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_strict_object_is_embeddable() {
        for text in ["{}", " {\"a\": [1, -2, 0.5, null, true]}\n", r#"{"你":"\ud83d\ude00\"}"}"#] {
            assert!(is_embeddable(text.as_bytes()), "{text}");
        }
        for bytes in [
            &b""[..],
            b"hello",
            b"[1]",
            b"null",
            b"{",
            b"{}{}",
            b"\x0c{}",
            b"\xef\xbb\xbf{}",
            br#"{},"fromUid":"boss""#,
            br#"{"a":"\ud83d"}"#,
            br#"{"\ude00":1}"#,
            br#"{"a":1e999}"#,
            b"{\"a\":\"\xff\"}",
            b"{\"a\":\"\n\"}",
        ] {
            assert!(!is_embeddable(bytes), "{}", bytes.escape_ascii());
        }
    }

    #[test]
    fn nesting_is_limited() {
        for (arrays, expected) in [(59, true), (60, false), (100_000, false)] {
            let text = format!("{{\"a\":{}{}}}", "[".repeat(arrays), "]".repeat(arrays));
            assert_eq!(is_embeddable(text.as_bytes()), expected, "{arrays}");
        }
    }
}
