//! Converts raw values to typed ones, applying defaults, ranges and the rule that zero means unset.
//! Records each effective value and its source for `jindou config`.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::Duration,
};

use jindou_core::settings::Settings;

use super::{
    address::{self, AddressFormat},
    file_format::RawValue,
    raw_config::{Entry, RawConfig, display_redacted, is_scalar, items},
    value,
};
use crate::config::{
    ConfigError,
    keys::{self, Key, Kind, Support},
    machine::Machine,
    warning::{ConfigWarning, Origin},
};

/// An effective value and its source.
#[derive(Clone, Debug)]
pub(in crate::config) struct EffectiveValue {
    /// A string or the items of a list.
    pub(in crate::config) value: DisplayValue,
    pub(in crate::config) origin: Origin,
}

/// An effective value, formatted for display.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::config) enum DisplayValue {
    One(String),
    Many(Vec<String>),
}

/// The reason reported for a zero value.
const ZERO: &str = "0 means unset";

/// Reads typed values from a [`RawConfig`].
#[derive(Debug)]
pub(in crate::config) struct Reader<'a> {
    raw_config: &'a RawConfig,
    pub(in crate::config) warnings: Vec<ConfigWarning>,
    pub(in crate::config) effective: BTreeMap<&'static str, EffectiveValue>,
    /// The first invalid setting that concerns security or deletes data.
    pub(in crate::config) fatal: Option<ConfigError>,
    /// Whether the defaults of `profile: closed` apply.
    pub(in crate::config) is_closed: bool,
    home: Option<&'a Path>,
}

impl<'a> Reader<'a> {
    pub(in crate::config) fn new(raw_config: &'a RawConfig, home: Option<&'a Path>) -> Reader<'a> {
        let warnings = raw_config.warnings().to_vec();
        Reader {
            raw_config,
            warnings,
            effective: BTreeMap::new(),
            fatal: None,
            is_closed: false,
            home,
        }
    }

    /// The key's default and its source.
    fn default_of(&self, key: &'static Key) -> (&'static str, Origin) {
        match key.closed_default.filter(|_| self.is_closed) {
            Some(default) => (default, Origin::Profile),
            None => (&key.default, Origin::Default),
        }
    }

    /// Reads a string; empty means unset.
    pub(in crate::config) fn string(&mut self, key: &'static Key) -> String {
        self.parse_or_default(
            key,
            |text, _| Ok((!text.is_empty()).then(|| text.to_owned())),
            str::to_owned,
        )
    }

    /// Reads a string; `None` if it is unset and has no default.
    pub(in crate::config) fn optional_string(&mut self, key: &'static Key) -> Option<String> {
        Some(self.string(key)).filter(|text| !text.is_empty())
    }

    /// Reads a string that an empty value in the file disables. An empty environment variable
    /// counts as unset.
    pub(in crate::config) fn string_or_disabled(&mut self, key: &'static Key) -> Option<String> {
        if let Some(Entry { raw: RawValue::Scalar { text, .. }, origin }) =
            self.raw_config.entry(key)
            && text.trim().is_empty()
        {
            self.record(key, String::new(), origin.clone());
            return None;
        }
        self.optional_string(key)
    }

    /// Reads a path, expanding `~/` to the home directory.
    pub(in crate::config) fn path(&mut self, key: &'static Key) -> Option<PathBuf> {
        self.optional_string(key).map(|text| expand_home(&text, self.home))
    }

    /// Reads an address advertised to clients; `None` if unset or unusable.
    pub(in crate::config) fn advertised_addr(
        &mut self,
        key: &'static Key,
        form: AddressFormat,
    ) -> Option<String> {
        let text = self.optional_string(key)?;
        match address::normalize(&text, form) {
            Ok(normalized) => Some(self.record_normalized(key, normalized)),
            Err(error) => {
                let (name, host, reason) = (key.name, error.host, error.reason);
                let warning = format!("{name}: ignoring unusable address {host:?}: {reason}");
                self.warnings.push(ConfigWarning::Ignored(warning));
                None
            }
        }
    }

    /// Reads an address that the node connects to. An unusable one is kept, with a warning, so that
    /// events for it stay queued.
    pub(in crate::config) fn outbound_addr(
        &mut self,
        key: &'static Key,
        form: AddressFormat,
    ) -> Option<String> {
        let text = self.optional_string(key)?;
        match address::normalize(&text, form) {
            Ok(normalized) => Some(self.record_normalized(key, normalized)),
            Err(error) => {
                let (name, host, reason) = (key.name, error.host, error.reason);
                let warning = format!("{name}: unusable address {host:?}: {reason}");
                self.warnings.push(ConfigWarning::Ignored(warning));
                Some(text)
            }
        }
    }

    fn record_normalized(&mut self, key: &'static Key, normalized: address::Normalized) -> String {
        for correction in normalized.corrections {
            self.warnings.push(ConfigWarning::Conflict(format!("{}: {correction}", key.name)));
        }
        if let Some(effective) = self.effective.get_mut(key.name) {
            effective.value = DisplayValue::One(normalized.text.clone());
        }
        normalized.text
    }

    /// Reads the value of a `Choice`, in lower case.
    pub(in crate::config) fn choice(&mut self, key: &'static Key) -> String {
        self.parse_or_default(
            key,
            |text, _| {
                let word = text.trim().to_lowercase();
                let Kind::Choice(words) = key.kind else {
                    return Ok(Some(word));
                };
                match words.contains(&word.as_str()) || word.is_empty() {
                    true => Ok((!word.is_empty()).then_some(word)),
                    false => Err(format!("expected one of {}", words.join(", "))),
                }
            },
            str::to_owned,
        )
    }

    /// Reads a boolean; only an absent value is unset. An invalid value is false, as in v2.2.5,
    /// with a warning.
    pub(in crate::config) fn flag(&mut self, key: &'static Key) -> bool {
        let (default, default_origin) = self.default_of(key);
        let default = value::boolean(default).unwrap_or(false);
        let Some(Entry { raw, origin }) = self.raw_config.entry(key) else {
            self.record(key, default.to_string(), default_origin);
            return default;
        };
        let parsed = match raw {
            RawValue::Scalar { text, bare } => value::boolean(text)
                .or_else(|| value::integer(text).filter(|_| *bare).map(|n| n != 0)),
            RawValue::List(_) | RawValue::Nested => None,
        };
        if parsed.is_none() {
            self.report_invalid(
                key,
                raw,
                origin,
                "expected true or false".to_owned(),
                "false".to_owned(),
            );
        }
        let value = parsed.unwrap_or(false);
        self.record(key, value.to_string(), origin.clone());
        value
    }

    /// Reads an integer or size within the key's range. Outside the range, zero means unset.
    pub(in crate::config) fn number(&mut self, key: &'static Key) -> u64 {
        self.number_or_name(key, &[])
    }

    /// Like [`Reader::number`], but also accepts names for some values.
    pub(in crate::config) fn number_or_name(
        &mut self,
        key: &'static Key,
        words: &[(&str, i64)],
    ) -> u64 {
        let word =
            |text: &str| words.iter().find(|(word, _)| word.eq_ignore_ascii_case(text.trim()));
        let parse = |text: &str| match key.kind {
            _ if word(text).is_some() => word(text).map(|(_, number)| *number),
            Kind::Bytes(..) => value::size(text),
            Kind::Int(..)
            | Kind::Text
            | Kind::Choice(_)
            | Kind::Bool
            | Kind::Time(..)
            | Kind::List => value::integer(text),
        };
        let fits = |n: i64| match key.kind {
            Kind::Int(min, max) | Kind::Bytes(min, max) => (min..=max).contains(&n),
            Kind::Text | Kind::Choice(_) | Kind::Bool | Kind::Time(..) | Kind::List => true,
        };
        self.parse_or_default(
            key,
            |text, _| match parse(text) {
                None if text.trim().is_empty() => Ok(None),
                None if matches!(key.kind, Kind::Bytes(..)) => {
                    Err("expected a size such as 4096, 512KiB or 1.5GiB".to_owned())
                }
                None => Err("expected an integer".to_owned()),
                Some(0) if parse(&key.default) == Some(0) => Ok(None),
                Some(n) if fits(n) => Ok(u64::try_from(n).ok()),
                Some(0) => Err(ZERO.to_owned()),
                Some(_) => Err(bounds(key)),
            },
            |text| parse(text).and_then(|n| u64::try_from(n).ok()).unwrap_or(0),
        )
    }

    /// Like [`Reader::number`], as a `usize`.
    pub(in crate::config) fn count(&mut self, key: &'static Key) -> usize {
        usize::try_from(self.number(key)).unwrap_or(usize::MAX)
    }

    /// Like [`Reader::number`], saturating to a `u32`.
    pub(in crate::config) fn number_u32(&mut self, key: &'static Key) -> u32 {
        u32::try_from(self.number(key)).unwrap_or(u32::MAX)
    }

    /// Reads a duration within the key's range; zero means unset.
    pub(in crate::config) fn duration(&mut self, key: &'static Key) -> Duration {
        self.parse_or_default(
            key,
            |text, _| {
                let Kind::Time(min, max) = key.kind else {
                    return Ok(value::duration(text));
                };
                match value::duration(text) {
                    None if text.trim().is_empty() => Ok(None),
                    None => Err("expected a duration such as 500ms, 60s, 2h, 30d".to_owned()),
                    Some(Duration::ZERO) => Err(ZERO.to_owned()),
                    // Someone may have meant milliseconds.
                    Some(d)
                        if key.deletes_data
                            && !text.contains(char::is_alphabetic)
                            && d.as_nanos() <= max.as_millis() =>
                    {
                        Err("expected a unit, such as 36h or 30d".to_owned())
                    }
                    Some(d) if (min..=max).contains(&d) => Ok(Some(d)),
                    Some(_) if !text.contains(char::is_alphabetic) => Err(format!(
                        "a number without a unit is nanoseconds; expected {}",
                        bounds(key)
                    )),
                    Some(_) => Err(bounds(key)),
                }
            },
            |text| value::duration(text).unwrap_or_default(),
        )
    }

    /// A list; an empty one counts as unset.
    pub(in crate::config) fn list(&mut self, key: &'static Key) -> Vec<String> {
        let (text, default_origin) = self.default_of(key);
        let default: Vec<String> = text.split_whitespace().map(str::to_owned).collect();
        let (list, origin) = match self.raw_config.entry(key) {
            None => (default, default_origin),
            Some(Entry { raw, origin }) => match items(raw) {
                Some(list) if list.is_empty() => (default, default_origin),
                Some(list) => (list, origin.clone()),
                None => {
                    self.report_invalid(
                        key,
                        raw,
                        origin,
                        "expected a list".to_owned(),
                        text.to_owned(),
                    );
                    (default, default_origin)
                }
            },
        };
        // Redact the whole list; a caller that knows its format may record a more precise value.
        let shown = if key.secret { vec!["***".to_owned()] } else { list.clone() };
        self.effective
            .insert(key.name, EffectiveValue { value: DisplayValue::Many(shown), origin });
        list
    }

    /// The raw value, for keys with custom parsing.
    pub(in crate::config) fn raw(&self, key: &Key) -> Option<&'a Entry> {
        self.raw_config.entry(key)
    }

    /// Records a derived value as the key's effective value.
    pub(in crate::config) fn derive(&mut self, key: &'static Key, text: String) {
        self.record(key, text, Origin::Derived);
    }

    /// Whether the effective value comes from a default.
    pub(in crate::config) fn is_default(&self, key: &Key) -> bool {
        let is_default = |effective: &EffectiveValue| {
            matches!(effective.origin, Origin::Default | Origin::Profile)
        };
        self.effective.get(key.name).is_none_or(is_default)
    }

    /// Whether the configured value differs from the default.
    pub(in crate::config) fn differs(&self, key: &Key) -> bool {
        self.raw_config
            .entry(key)
            .is_some_and(|entry| !equals_default(key, &entry.raw, self.is_closed))
    }

    /// Reads every key that is declared with `core_field!` into its field.
    pub(in crate::config) fn core_settings(&mut self) -> Settings {
        let mut settings = Settings::default();
        for key in keys::ALL.iter() {
            let Some(store) = key.store else { continue };
            let value = if matches!(key.kind, Kind::Time(..)) {
                u64::try_from(self.duration(key).as_millis()).unwrap_or(u64::MAX)
            } else {
                self.number(key)
            };
            store(&mut settings, value);
        }
        settings
    }

    /// Reads the keys that no component uses, so that they are still validated and shown.
    pub(in crate::config) fn read_remaining(&mut self) {
        for key in keys::ALL.iter().filter(|key| key.is_parsed()) {
            if self.effective.contains_key(key.name) {
                continue;
            }
            match key.kind {
                Kind::Text => drop(self.string(key)),
                Kind::Choice(_) => drop(self.choice(key)),
                Kind::List => drop(self.list(key)),
                Kind::Bool => _ = self.flag(key),
                Kind::Int(..) | Kind::Bytes(..) => _ = self.number(key),
                Kind::Time(..) => _ = self.duration(key),
            }
        }
    }

    /// Warns about each unimplemented key with a non-default value.
    pub(in crate::config) fn warn_unimplemented(&mut self) {
        for key in keys::ALL.iter().filter(|key| key.support == Support::Unimplemented) {
            if !self.is_default(key)
                && self.differs(key)
                && let Some(Entry { origin, .. }) = self.raw_config.entry(key)
            {
                self.warnings
                    .push(ConfigWarning::Unimplemented { key: key.name, origin: origin.clone() });
            }
        }
    }

    /// Warns about a relative directory and shows its absolute path.
    pub(in crate::config) fn warn_relative_path(
        &mut self,
        key: &Key,
        path: &Path,
        machine: &Machine,
    ) {
        if self.raw_config.entry(key).is_none() || path.is_absolute() {
            return;
        }
        let absolute: PathBuf = machine.directory.join(path).components().collect();
        self.warnings.push(ConfigWarning::Conflict(format!(
            "{} = {} resolves to {} from the working directory; use an absolute path. In a container, this is outside the volume",
            key.name,
            path.display(),
            absolute.display()
        )));
    }

    /// Records the effective value of `key`, redacted if secret.
    pub(in crate::config) fn record(&mut self, key: &'static Key, text: String, origin: Origin) {
        let text = if key.secret && !text.is_empty() { "***".to_owned() } else { text };
        self.effective.insert(key.name, EffectiveValue { value: DisplayValue::One(text), origin });
    }

    pub(in crate::config) fn report_invalid(
        &mut self,
        key: &'static Key,
        raw: &RawValue,
        origin: &Origin,
        reason: String,
        fallback: String,
    ) {
        if key.deletes_data {
            // Zero may have been meant as unlimited or disabled.
            let reason = if reason == ZERO { bounds(key) } else { reason.clone() };
            let (key, input) = (key.name, display_redacted(key, raw));
            self.fatal.get_or_insert(ConfigError::InvalidDeletionSetting { key, input, reason });
        } else if key.is_security && reason != ZERO && self.fatal.is_none() {
            // Zero selects the default, so it is not fatal.
            let input = display_redacted(key, raw);
            self.fatal = Some(ConfigError::InvalidSecuritySetting {
                key: key.name,
                input,
                reason: reason.clone(),
            });
        }
        self.warnings.push(ConfigWarning::InvalidValue {
            key: key.name,
            input: display_redacted(key, raw),
            origin: origin.clone(),
            reason,
            fallback,
        });
    }

    /// Parses the configured value, falling back to the default if it is unset or invalid.
    fn parse_or_default<T>(
        &mut self,
        key: &'static Key,
        parse: impl Fn(&str, bool) -> Result<Option<T>, String>,
        default: impl Fn(&str) -> T,
    ) -> T {
        let (text, default_origin) = self.default_of(key);
        let Some(Entry { raw, origin }) = self.raw(key) else {
            self.record(key, text.to_owned(), default_origin);
            return default(text);
        };
        let parsed = match raw {
            RawValue::Scalar { text, bare } => parse(text, *bare),
            RawValue::List(_) | RawValue::Nested if is_scalar(key.kind) => {
                Err("expected a single value, not a list".to_owned())
            }
            RawValue::List(_) | RawValue::Nested => Ok(None),
        };
        match parsed {
            Ok(Some(value)) => {
                self.record(key, display_unredacted(raw), origin.clone());
                return value;
            }
            Ok(None) => {}
            Err(reason) => self.report_invalid(key, raw, origin, reason, text.to_owned()),
        }
        self.record(key, text.to_owned(), default_origin);
        default(text)
    }
}

/// Expands a leading `~` or `$HOME` to the home directory.
pub(in crate::config) fn expand_home(text: &str, home: Option<&Path>) -> PathBuf {
    let rest = ["~", "$HOME", "${HOME}"]
        .iter()
        .filter_map(|word| text.strip_prefix(word))
        .find(|rest| rest.is_empty() || rest.starts_with('/'));
    match (rest, home) {
        (Some(rest), Some(home)) => home.join(rest.trim_start_matches('/')),
        _ => PathBuf::from(text),
    }
}

/// Whether the raw value equals the key's default in the selected profile.
pub(in crate::config) fn equals_default(key: &Key, raw: &RawValue, is_closed: bool) -> bool {
    let default = key.closed_default.filter(|_| is_closed).unwrap_or(&key.default);
    let text = match raw {
        RawValue::Scalar { text, .. } => text.trim(),
        RawValue::List(items) => return items.join(" ") == default,
        RawValue::Nested => return false,
    };
    match key.kind {
        Kind::Text | Kind::List => text == default,
        Kind::Choice(_) => text.eq_ignore_ascii_case(default),
        Kind::Bool => value::boolean(text) == value::boolean(default),
        Kind::Int(..) => value::integer(text) == value::integer(default),
        Kind::Bytes(..) => value::size(text) == value::size(default),
        Kind::Time(..) => value::duration(text) == value::duration(default),
    }
}

fn bounds(key: &Key) -> String {
    key.bounds().unwrap_or_default()
}

fn display_unredacted(raw: &RawValue) -> String {
    match raw {
        RawValue::Scalar { text, .. } => text.clone(),
        RawValue::List(items) => items.join(" "),
        RawValue::Nested => String::new(),
    }
}
