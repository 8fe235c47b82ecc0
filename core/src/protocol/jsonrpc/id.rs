//! JSON-RPC 2.0 request IDs, which are strings or numbers.

use std::{borrow::Cow, fmt, ops::Deref};

use serde::{Deserialize, Deserializer, de};

/// A request ID. The reply echoes it verbatim, or omits it if it is the empty string.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RpcId<'a> {
    /// An unescaped string.
    Text(Cow<'a, str>),
    /// A number as it was written.
    Number(Cow<'a, str>),
}

impl RpcId<'_> {
    /// Converts to an owned ID.
    #[must_use]
    pub fn into_owned(self) -> RpcId<'static> {
        match self {
            Self::Text(text) => RpcId::Text(text.into_owned().into()),
            Self::Number(digits) => RpcId::Number(digits.into_owned().into()),
        }
    }
}

impl Default for RpcId<'_> {
    fn default() -> Self {
        Self::Text(Cow::Borrowed(""))
    }
}

impl Deref for RpcId<'_> {
    type Target = str;

    fn deref(&self) -> &str {
        match self {
            Self::Text(text) | Self::Number(text) => text,
        }
    }
}

impl<'a> From<&'a str> for RpcId<'a> {
    fn from(text: &'a str) -> Self {
        Self::Text(text.into())
    }
}

impl<'a> From<&'a RpcId<'_>> for RpcId<'a> {
    fn from(id: &'a RpcId<'_>) -> Self {
        match id {
            RpcId::Text(text) => Self::Text(Cow::Borrowed(text)),
            RpcId::Number(digits) => Self::Number(Cow::Borrowed(digits)),
        }
    }
}

impl<'de: 'a, 'a> Deserialize<'de> for RpcId<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Visitor;

        impl<'de> de::Visitor<'de> for Visitor {
            type Value = RpcId<'de>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a string or a number")
            }

            fn visit_borrowed_str<E>(self, text: &'de str) -> Result<RpcId<'de>, E> {
                Ok(text.into())
            }

            fn visit_str<E>(self, text: &str) -> Result<RpcId<'de>, E> {
                Ok(RpcId::Text(text.to_owned().into()))
            }

            fn visit_i64<E>(self, number: i64) -> Result<RpcId<'de>, E> {
                Ok(RpcId::Number(number.to_string().into()))
            }

            fn visit_u64<E>(self, number: u64) -> Result<RpcId<'de>, E> {
                Ok(RpcId::Number(number.to_string().into()))
            }

            fn visit_f64<E>(self, number: f64) -> Result<RpcId<'de>, E> {
                Ok(RpcId::Number(number.to_string().into()))
            }
        }

        deserializer.deserialize_any(Visitor)
    }
}
