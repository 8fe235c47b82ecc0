//! The types and constructors that [`super::keys`] declares settings with.

use std::time::Duration;

use jindou_core::settings::Settings;

use super::{
    keys,
    parsing::{
        secret_file,
        value::{format_duration, format_size},
    },
};

/// The definition of a setting.
#[derive(Debug)]
pub(super) struct Key {
    /// Dotted name, matched case-insensitively.
    pub(super) name: &'static str,
    /// Value type and range.
    pub(super) kind: Kind,
    /// Default value as a string; empty if derived.
    pub(super) default: String,
    /// Sets the field of the core's settings that this key is bound to.
    pub(super) store: Option<Store>,
    /// Default with `profile: closed`, if different.
    pub(super) closed_default: Option<&'static str>,
    /// Whether the setting is implemented.
    pub(super) support: Support,
    /// Whether the value is redacted: tokens, secrets and passwords.
    pub(super) secret: bool,
    /// Whether this is a security setting, for which an invalid value is fatal.
    pub(super) is_security: bool,
    /// Whether the setting decides when data is deleted. Zero and an ambiguous unit are then fatal too.
    pub(super) deletes_data: bool,
    /// Meaning, unit and behaviour when empty.
    pub(super) description: &'static str,
}

/// The value type of a setting.
#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    Text,
    /// One of these values, case-insensitive.
    Choice(&'static [&'static str]),
    /// A boolean in Go or YAML syntax.
    Bool,
    /// An integer in an inclusive range.
    Int(i64, i64),
    /// A size in bytes in an inclusive range.
    Bytes(i64, i64),
    /// A duration in an inclusive range.
    Time(Duration, Duration),
    /// A list of strings; a single string is split on whitespace.
    List,
}

impl Kind {
    fn format(self, number: u64) -> String {
        match self {
            Kind::Bytes(..) => format_size(number),
            Kind::Time(..) => format_duration(ms(number)),
            Kind::Int(..) | Kind::Text | Kind::Choice(_) | Kind::Bool | Kind::List => {
                number.to_string()
            }
        }
    }
}

/// Writes a configured number to a field of the core's settings.
pub(super) type Store = fn(&mut Settings, u64);

/// The default in a declaration.
pub(super) enum DefaultValue {
    /// In the syntax of the configuration file.
    Text(String),
    /// A count, bytes or milliseconds, and the field that it comes from, if bound to one.
    Number(u64, Option<Store>),
}

impl From<&str> for DefaultValue {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

impl From<bool> for DefaultValue {
    fn from(flag: bool) -> Self {
        Self::Text(flag.to_string())
    }
}

impl From<Duration> for DefaultValue {
    fn from(duration: Duration) -> Self {
        Self::Text(format_duration(duration))
    }
}

impl<T: Integer> From<T> for DefaultValue {
    fn from(number: T) -> Self {
        Self::Number(number.to_u64(), None)
    }
}

/// The type of a numeric field.
pub(super) trait Integer: TryFrom<u64> + TryInto<u64> {
    const MAX: Self;

    fn to_u64(self) -> u64 {
        self.try_into().unwrap_or(0)
    }

    fn saturating_from(number: u64) -> Self {
        Self::try_from(number).unwrap_or(Self::MAX)
    }
}

macro_rules! integers {
    ($($type:ty),*) => { $(impl Integer for $type { const MAX: Self = <$type>::MAX; })* };
}
integers!(u8, u16, u32, u64, usize, i64);

/// The support level of a setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Support {
    /// Takes effect.
    Implemented,
    /// Works in v2.2.5; here it is parsed and produces a warning.
    Unimplemented,
    /// Silently ignored, as in v2.2.5.
    Ignored,
    /// Tunes a v2.2.5 component that Jindou does not have; produces a warning.
    NotApplicable,
    /// Appears in WuKongIM's documentation but not in v2.2.5; produces a warning.
    DocsOnly,
}

impl Key {
    /// The environment variable: `WK_` plus the upper-case name with `_` for dots. Camel case is
    /// not split.
    pub(super) fn env_var(&self) -> String {
        env_var(self.name)
    }

    /// The variable that names a file with the value, if the value can contain a secret.
    pub(super) fn file_var(&self) -> Option<String> {
        (self.is_parsed() && (self.secret || self.is_url()))
            .then(|| self.env_var() + secret_file::SUFFIX)
    }

    /// Whether the value can be a URL with credentials.
    pub(super) fn is_url(&self) -> bool {
        self.is_one_of(&[
            &keys::WEBHOOK_HTTP,
            &keys::AGENT_HTTP,
            &keys::DATASOURCE_ADDR,
            &keys::HOOK_BEFORE_SEND,
            &keys::PLUGIN_INSTALL,
            &keys::CLIENT_JWT_KEYS,
            &keys::PROMETHEUS_URL,
            &keys::LOKI_URL,
        ])
    }

    /// Whether ignoring a configured value could leave the node open.
    pub(super) fn protects_node(&self) -> bool {
        self.is_security && self.support == Support::Implemented
    }

    pub(super) fn is_one_of(&self, keys: &[&Key]) -> bool {
        keys.iter().any(|key| key.name == self.name)
    }

    /// Whether the setting is parsed and shown by `jindou config`.
    pub(super) fn is_parsed(&self) -> bool {
        matches!(self.support, Support::Implemented | Support::Unimplemented)
    }

    pub(super) fn secret(mut self) -> Key {
        self.secret = true;
        self
    }

    pub(super) fn security(mut self) -> Key {
        self.is_security = true;
        self
    }

    pub(super) fn deleting(mut self) -> Key {
        self.deletes_data = true;
        self.security()
    }

    pub(super) fn closed(mut self, default: &'static str) -> Key {
        self.closed_default = Some(default);
        self
    }

    pub(super) fn unimplemented(self) -> Key {
        self.support(Support::Unimplemented)
    }

    pub(super) fn support(mut self, support: Support) -> Key {
        self.support = support;
        self
    }

    /// Describes the allowed values, if restricted.
    pub(super) fn bounds(&self) -> Option<String> {
        match self.kind {
            Kind::Choice(words) => Some(words.join(", ")),
            Kind::Int(min, max) if max == i64::MAX => Some(format!("{min} or more")),
            Kind::Int(min, max) => Some(format!("{min} to {max}")),
            Kind::Bytes(min, max) => Some(format!(
                "{} to {}",
                format_size(min.cast_unsigned()),
                format_size(max.cast_unsigned())
            )),
            Kind::Time(min, max) => {
                Some(format!("{} to {}", format_duration(min), format_duration(max)))
            }
            Kind::Text | Kind::Bool | Kind::List => None,
        }
    }
}

/// The environment variable of a dotted name.
pub(super) fn env_var(name: &str) -> String {
    format!("WK_{}", name.replace('.', "_").to_ascii_uppercase())
}

pub(super) fn key(
    name: &'static str,
    kind: Kind,
    default: impl Into<DefaultValue>,
    description: &'static str,
) -> Key {
    let (default, store) = match default.into() {
        DefaultValue::Text(text) => (text, None),
        DefaultValue::Number(number, store) => (kind.format(number), store),
    };
    Key {
        name,
        kind,
        default,
        store,
        closed_default: None,
        support: Support::Implemented,
        secret: false,
        is_security: false,
        deletes_data: false,
        description,
    }
}

pub(super) fn text(
    name: &'static str,
    default: impl Into<DefaultValue>,
    description: &'static str,
) -> Key {
    key(name, Kind::Text, default, description)
}

pub(super) fn flag(
    name: &'static str,
    default: impl Into<DefaultValue>,
    description: &'static str,
) -> Key {
    key(name, Kind::Bool, default, description)
}

pub(super) fn int(
    name: &'static str,
    default: impl Into<DefaultValue>,
    min: i64,
    max: i64,
    description: &'static str,
) -> Key {
    key(name, Kind::Int(min, max), default, description)
}

pub(super) fn bytes(
    name: &'static str,
    default: impl Into<DefaultValue>,
    min: i64,
    max: i64,
    description: &'static str,
) -> Key {
    key(name, Kind::Bytes(min, max), default, description)
}

pub(super) fn time(
    name: &'static str,
    default: impl Into<DefaultValue>,
    min: Duration,
    max: Duration,
    description: &'static str,
) -> Key {
    key(name, Kind::Time(min, max), default, description)
}

pub(super) fn list(
    name: &'static str,
    default: impl Into<DefaultValue>,
    description: &'static str,
) -> Key {
    key(name, Kind::List, default, description)
}

pub(super) fn ignored(name: &'static str) -> Key {
    key(name, Kind::Text, "", "ignored, as in v2.2.5").support(Support::Ignored)
}

pub(super) fn docs_only(name: &'static str) -> Key {
    key(name, Kind::Text, "", "appears in WuKongIM's documentation; has no effect")
        .support(Support::DocsOnly)
}

pub(super) fn ms(n: u64) -> Duration {
    Duration::from_millis(n)
}

pub(super) fn s(n: u64) -> Duration {
    Duration::from_secs(n)
}
