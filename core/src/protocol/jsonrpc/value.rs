//! Members of an object, converted the way v2.2.5's decoder converts them.

use std::{borrow::Cow, fmt};

use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

use crate::protocol::{
    frame::{Flags, setting},
    go_json::decode_base64,
};

/// A member name; names match in any letter case.
struct Name<'a>(Cow<'a, str>);

impl<'de> Deserialize<'de> for Name<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_bytes(TextVisitor).map(Name)
    }
}

/// A string. Lone surrogates become replacement characters, they do not fail.
struct TextVisitor;

impl<'de> Visitor<'de> for TextVisitor {
    type Value = Cow<'de, str>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_borrowed_str<E>(self, text: &'de str) -> Result<Self::Value, E> {
        Ok(Cow::Borrowed(text))
    }

    fn visit_str<E>(self, text: &str) -> Result<Self::Value, E> {
        Ok(Cow::Owned(text.to_owned()))
    }

    fn visit_borrowed_bytes<E>(self, bytes: &'de [u8]) -> Result<Self::Value, E> {
        Ok(String::from_utf8_lossy(bytes))
    }

    fn visit_bytes<E>(self, bytes: &[u8]) -> Result<Self::Value, E> {
        Ok(Cow::Owned(String::from_utf8_lossy(bytes).into_owned()))
    }
}

/// An object's members in order, with unparsed values.
pub(in crate::protocol) struct Members<'a>(
    pub(in crate::protocol) Vec<(Cow<'a, str>, &'a RawValue)>,
);

impl<'de> Deserialize<'de> for Members<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct MembersVisitor;
        impl<'de> Visitor<'de> for MembersVisitor {
            type Value = Members<'de>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
                let mut members = Vec::new();
                while let Some((Name(name), value)) = map.next_entry::<Name<'de>, &RawValue>()? {
                    members.push((name, value));
                }
                Ok(Members(members))
            }
        }
        deserializer.deserialize_map(MembersVisitor)
    }
}

/// The JSON type of a value, from its first byte.
pub(super) fn kind(value: &str) -> &'static str {
    match value.as_bytes().first() {
        Some(b'"') => "string",
        Some(b'{') => "object",
        Some(b'[') => "array",
        Some(b't' | b'f') => "bool",
        _ => "number",
    }
}

/// One object being read into fields.
pub(super) struct Object<'a> {
    members: Vec<(Cow<'a, str>, &'a RawValue)>,
    /// The name of the Go type, for error messages.
    go: &'static str,
    /// The path to this object within the params, with a trailing dot.
    path: &'static str,
}

impl<'a> Object<'a> {
    /// Parses `value`, which must be valid JSON. `null` counts as an empty object.
    pub(super) fn read(value: &'a str, go: &'static str) -> Result<Self, String> {
        Self::read_at(value, go, "", || format!("value of type jsonrpc.{go}"))
    }

    fn read_at(
        value: &'a str,
        go: &'static str,
        path: &'static str,
        target: impl FnOnce() -> String,
    ) -> Result<Self, String> {
        let members = match value.as_bytes().first() {
            Some(b'n') => Vec::new(),
            Some(b'{') => match serde_json::from_str(value) {
                Ok(Members(members)) => members,
                Err(error) => return Err(error.to_string()),
            },
            _ => {
                return Err(format!("json: cannot unmarshal {} into Go {}", kind(value), target()));
            }
        };
        Ok(Self { members, go, path })
    }

    /// The last member called `name`, falling back to the alias that some SDKs use
    /// (docs/reference/client-protocol.md#json-rpc). `null` counts as absent.
    pub(super) fn get(&self, name: &str, alias: &str) -> Option<&'a str> {
        let find = |name: &str| {
            let mut named = self.members.iter().rev();
            named.find(|(found, _)| found.eq_ignore_ascii_case(name)).map(|(_, value)| value.get())
        };
        find(name).or_else(|| find(alias)).filter(|value| *value != "null")
    }

    fn mismatch(&self, value: &str, name: &str, go: &str) -> String {
        let kind = kind(value);
        let (owner, path) = (self.go, self.path);
        format!(
            "json: cannot unmarshal {kind} into Go struct field {owner}.{path}{name} of type {go}"
        )
    }

    /// A string, empty when absent.
    pub(super) fn str(&self, name: &str, alias: &str) -> Result<Cow<'a, str>, String> {
        let Some(value) = self.get(name, alias) else {
            return Ok(Cow::Borrowed(""));
        };
        text(value).ok_or_else(|| self.mismatch(value, name, "string"))
    }

    /// A bool, false when absent.
    fn bool(&self, name: &str, alias: &str) -> Result<bool, String> {
        match self.get(name, alias) {
            None | Some("false") => Ok(false),
            Some("true") => Ok(true),
            Some(value) => Err(self.mismatch(value, name, "bool")),
        }
    }

    /// An integer that fits `T`, or the default if absent.
    pub(super) fn number<T: std::str::FromStr + Default>(
        &self,
        name: &str,
        alias: &str,
        go: &str,
    ) -> Result<T, String> {
        let Some(value) = self.get(name, alias) else {
            return Ok(T::default());
        };
        if kind(value) != "number" {
            return Err(self.mismatch(value, name, go));
        }
        value.parse().map_err(|_| {
            let (owner, path) = (self.go, self.path);
            format!(
                "json: cannot unmarshal number {value} into Go struct field {owner}.{path}{name} of type {go}"
            )
        })
    }

    /// The member `header` as flags.
    pub(super) fn header(&self) -> Result<Flags, String> {
        let Some(value) = self.get("header", "header") else {
            return Ok(Flags::default());
        };
        let owner = self.go;
        let header = Self::read_at(value, "Header", "header.", || {
            format!("struct field {owner}.header of type jsonrpc.Header")
        })?;
        Ok(Flags {
            no_persist: header.bool("noPersist", "no_persist")?,
            red_dot: header.bool("redDot", "red_dot")?,
            sync_once: header.bool("syncOnce", "sync_once")?,
            dup: header.bool("dup", "dup")?,
        })
    }

    /// The member `setting` as bits.
    pub(super) fn setting(&self) -> Result<u8, String> {
        let Some(value) = self.get("setting", "setting") else {
            return Ok(0);
        };
        let owner = self.go;
        let flags = Self::read_at(value, "SettingFlags", "setting.", || {
            format!("struct field {owner}.setting of type jsonrpc.SettingFlags")
        })?;
        let mut bits = 0;
        for (name, bit) in SETTING_NAMES {
            if flags.bool(name, name)? {
                bits |= bit;
            }
        }
        Ok(bits)
    }

    /// The member `payload`: a string of base64 or JSON text, or an object or array, which is
    /// compacted. A string that is both, such as `1234`, is base64, as in v2.2.5.
    pub(super) fn payload(&self) -> Result<Vec<u8>, String> {
        let Some(value) = self.get("payload", "payload") else {
            return Ok(Vec::new());
        };
        match kind(value) {
            "string" => {
                let text = text(value).unwrap_or_default();
                match decode_base64(text.as_bytes()) {
                    Ok(bytes) => Ok(bytes),
                    Err(_) if serde_json::from_str::<&RawValue>(&text).is_ok() => {
                        Ok(text.into_owned().into_bytes())
                    }
                    Err(offset) => Err(format!("illegal base64 data at input byte {offset}")),
                }
            }
            "object" | "array" => Ok(compact(value)),
            _ => Err(self.mismatch(value, "payload", "[]uint8")),
        }
    }
}

/// The settings that JSON-RPC has names for, in the order they are written.
pub(super) const SETTING_NAMES: [(&str, u8); 4] = [
    ("receipt", setting::RECEIPT),
    ("signal", setting::SIGNAL),
    ("stream", setting::STREAM),
    ("topic", setting::TOPIC),
];

/// The content of a JSON string; `None` if the value is something else.
pub(in crate::protocol) fn text(value: &str) -> Option<Cow<'_, str>> {
    if !value.starts_with('"') {
        return None;
    }
    serde_json::Deserializer::from_str(value).deserialize_bytes(TextVisitor).ok()
}

/// The text of a valid value without the white space between its parts.
fn compact(value: &str) -> Vec<u8> {
    let (mut string, mut escape) = (false, false);
    value
        .bytes()
        .filter(|&byte| {
            if string {
                match byte {
                    _ if escape => escape = false,
                    b'\\' => escape = true,
                    b'"' => string = false,
                    _ => {}
                }
                return true;
            }
            string = byte == b'"';
            !matches!(byte, b' ' | b'\t' | b'\r' | b'\n')
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compaction_preserves_strings() {
        let text = compact("{ \"a b\" : [ 1 , \"\\\" x\" ] }");
        assert_eq!(text, b"{\"a b\":[1,\"\\\" x\"]}");
    }
}
