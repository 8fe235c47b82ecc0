//! Converts raw values to typed ones, applying defaults, ranges and the rule that zero means unset.
//! Records each effective value and its source for `jindou config`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::ConfigError;
use super::address::{self, Form};
use super::keys::{self, Effect, Key, Kind};
use super::machine::Machine;
use super::tree::Raw;
use super::value;
use super::warning::{ConfigWarning, Origin};
use super::written::{Entry, Written, items, shown, wants_scalar};

/// An effective value and its source.
#[derive(Clone, Debug)]
pub(super) struct InForce {
    /// A string or the items of a list.
    pub(super) value: Shown,
    pub(super) origin: Origin,
}

/// An effective value, formatted for display.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Shown {
    One(String),
    Many(Vec<String>),
}

/// The reason reported for a zero value.
const ZERO: &str = "0 means unset";

/// Reads typed values from a [`RawConfig`].
#[derive(Debug)]
pub(super) struct Reader<'a> {
    written: &'a Written,
    pub(super) warnings: Vec<ConfigWarning>,
    pub(super) in_force: BTreeMap<&'static str, InForce>,
    /// The first invalid security setting.
    pub(super) fatal: Option<ConfigError>,
    /// Whether the defaults of `profile: closed` apply.
    pub(super) is_closed: bool,
    home: Option<&'a Path>,
}

impl<'a> Reader<'a> {
    pub(super) fn new(written: &'a Written, home: Option<&'a Path>) -> Reader<'a> {
        let warnings = written.warnings().to_vec();
        Reader { written, warnings, in_force: BTreeMap::new(), fatal: None, is_closed: false, home }
    }

    /// The key's default and its source.
    fn default_of(&self, key: &Key) -> (&'static str, Origin) {
        match key.closed.filter(|_| self.is_closed) {
            Some(default) => (default, Origin::Profile),
            None => (key.default, Origin::Default),
        }
    }

    /// Reads a string; empty means unset.
    pub(super) fn text(&mut self, key: &'static Key) -> String {
        self.pick(key, |text, _| Ok((!text.is_empty()).then(|| text.to_owned())), str::to_owned)
    }

    /// Reads a string; `None` if it is unset and has no default.
    pub(super) fn text_if_any(&mut self, key: &'static Key) -> Option<String> {
        Some(self.text(key)).filter(|text| !text.is_empty())
    }

    /// Reads a string that an empty value in the file disables. An empty environment variable
    /// counts as unset.
    pub(super) fn text_or_off(&mut self, key: &'static Key) -> Option<String> {
        if let Some(Entry { raw: Raw::Scalar { text, .. }, origin }) = self.written.entry(key)
            && text.trim().is_empty()
        {
            self.keep(key, String::new(), origin.clone());
            return None;
        }
        self.text_if_any(key)
    }

    /// Reads a path, expanding `~/` to the home directory.
    pub(super) fn path(&mut self, key: &'static Key) -> Option<PathBuf> {
        self.text_if_any(key).map(|text| in_home(&text, self.home))
    }

    /// Reads an address advertised to clients; `None` if unset or unusable.
    pub(super) fn given(&mut self, key: &'static Key, form: Form) -> Option<String> {
        let text = self.text_if_any(key)?;
        match address::read(&text, form) {
            Ok(mended) => Some(self.mended(key, mended)),
            Err(fault) => {
                let (name, host, why) = (key.name, fault.host, fault.why);
                let warning =
                    format!("{name}: ignoring unusable address {host:?}: {why}");
                self.warnings.push(ConfigWarning::Conflict(warning));
                None
            }
        }
    }

    /// Reads an address that the node connects to. An unusable one is kept, with a warning, so that
    /// events for it stay queued.
    pub(super) fn called(&mut self, key: &'static Key, form: Form) -> Option<String> {
        let text = self.text_if_any(key)?;
        match address::read(&text, form) {
            Ok(mended) => Some(self.mended(key, mended)),
            Err(fault) => {
                let (name, host, why) = (key.name, fault.host, fault.why);
                let warning = format!("{name}: unusable address {host:?}: {why}");
                self.warnings.push(ConfigWarning::Conflict(warning));
                Some(text)
            }
        }
    }

    fn mended(&mut self, key: &'static Key, mended: address::Mended) -> String {
        for done in mended.done {
            self.warnings.push(ConfigWarning::Conflict(format!("{}: {done}", key.name)));
        }
        if let Some(in_force) = self.in_force.get_mut(key.name) {
            in_force.value = Shown::One(mended.text.clone());
        }
        mended.text
    }

    /// Reads the value of a `Choice`, in lower case.
    pub(super) fn choice(&mut self, key: &'static Key) -> String {
        self.pick(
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
    pub(super) fn flag(&mut self, key: &'static Key) -> bool {
        let (default, by) = self.default_of(key);
        let default = value::boolean(default).unwrap_or(false);
        let Some(Entry { raw, origin }) = self.written.entry(key) else {
            self.keep(key, default.to_string(), by);
            return default;
        };
        let parsed = match raw {
            Raw::Scalar { text, bare } => value::boolean(text)
                .or_else(|| value::integer(text).filter(|_| *bare).map(|n| n != 0)),
            Raw::List(_) | Raw::Nested => None,
        };
        if parsed.is_none() {
            self.unusable(key, raw, origin, "expected true or false".to_owned(), "false".to_owned());
        }
        let value = parsed.unwrap_or(false);
        self.keep(key, value.to_string(), origin.clone());
        value
    }

    /// Reads an integer or size within the key's range; zero means unset.
    pub(super) fn number(&mut self, key: &'static Key) -> u64 {
        self.number_or_word(key, &[])
    }

    /// Like [`Reader::number`], but also accepts names for some values.
    pub(super) fn number_or_word(&mut self, key: &'static Key, words: &[(&str, i64)]) -> u64 {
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
        self.pick(
            key,
            |text, _| match parse(text) {
                None if text.trim().is_empty() => Ok(None),
                None => Err("expected an integer".to_owned()),
                Some(0) if parse(key.default) == Some(0) => Ok(None),
                Some(0) => Err(ZERO.to_owned()),
                Some(n) if fits(n) => Ok(u64::try_from(n).ok()),
                Some(_) => Err(bounds(key)),
            },
            |text| parse(text).and_then(|n| u64::try_from(n).ok()).unwrap_or(0),
        )
    }

    /// Like [`Reader::number`], as a `usize`.
    pub(super) fn count(&mut self, key: &'static Key) -> usize {
        usize::try_from(self.number(key)).unwrap_or(usize::MAX)
    }

    /// Like [`Reader::number`], saturating to a `u32`.
    pub(super) fn small(&mut self, key: &'static Key) -> u32 {
        u32::try_from(self.number(key)).unwrap_or(u32::MAX)
    }

    /// Reads a duration within the key's range; zero means unset.
    pub(super) fn time(&mut self, key: &'static Key) -> Duration {
        self.pick(
            key,
            |text, _| {
                let Kind::Time(min, max) = key.kind else {
                    return Ok(value::duration(text));
                };
                match value::duration(text) {
                    None if text.trim().is_empty() => Ok(None),
                    None => Err("expected a duration such as 500ms, 60s, 2h, 30d".to_owned()),
                    Some(Duration::ZERO) => Err(ZERO.to_owned()),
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
    pub(super) fn list(&mut self, key: &'static Key) -> Vec<String> {
        let (text, by) = self.default_of(key);
        let default: Vec<String> = text.split_whitespace().map(str::to_owned).collect();
        let (list, origin) = match self.written.entry(key) {
            None => (default, by),
            Some(Entry { raw, origin }) => match items(raw) {
                Some(list) if list.is_empty() => (default, by),
                Some(list) => (list, origin.clone()),
                None => {
                    self.unusable(key, raw, origin, "expected a list".to_owned(), text.to_owned());
                    (default, by)
                }
            },
        };
        // Redact the whole list; a caller that knows its format may record a more precise value.
        let shown = if key.secret { vec!["***".to_owned()] } else { list.clone() };
        self.in_force.insert(key.name, InForce { value: Shown::Many(shown), origin });
        list
    }

    /// The raw value, for keys with custom parsing.
    pub(super) fn raw(&self, key: &Key) -> Option<&'a Entry> {
        self.written.entry(key)
    }

    /// Records a derived value as the key's effective value.
    pub(super) fn derive(&mut self, key: &'static Key, text: String) {
        self.keep(key, text, Origin::Derived);
    }

    /// Whether the effective value comes from a default.
    pub(super) fn is_default(&self, key: &Key) -> bool {
        let is_default =
            |in_force: &InForce| matches!(in_force.origin, Origin::Default | Origin::Profile);
        self.in_force.get(key.name).is_none_or(is_default)
    }

    /// Whether the configured value differs from the default.
    pub(super) fn differs(&self, key: &Key) -> bool {
        self.written.entry(key).is_some_and(|entry| !says_default(key, &entry.raw))
    }

    /// Reads the keys that no component uses, so that they are still validated and shown.
    pub(super) fn read_rest(&mut self) {
        for key in keys::ALL.iter().filter(|key| key.is_read()) {
            if self.in_force.contains_key(key.name) {
                continue;
            }
            match key.kind {
                Kind::Text => drop(self.text(key)),
                Kind::Choice(_) => drop(self.choice(key)),
                Kind::List => drop(self.list(key)),
                Kind::Bool => _ = self.flag(key),
                Kind::Int(..) | Kind::Bytes(..) => _ = self.number(key),
                Kind::Time(..) => _ = self.time(key),
            }
        }
    }

    /// Warns about each unimplemented key with a non-default value.
    pub(super) fn tell_not_served(&mut self) {
        for key in keys::ALL.iter().filter(|key| key.effect == Effect::Later) {
            if !self.is_default(key)
                && self.differs(key)
                && let Some(Entry { origin, .. }) = self.written.entry(key)
            {
                self.warnings
                    .push(ConfigWarning::NotServed { key: key.name, origin: origin.clone() });
            }
        }
    }

    /// Warns about a relative directory and shows its absolute path.
    pub(super) fn tell_relative(&mut self, key: &Key, path: &Path, machine: &Machine) {
        if self.written.entry(key).is_none() || path.is_absolute() {
            return;
        }
        let whole: PathBuf = machine.directory.join(path).components().collect();
        self.warnings.push(ConfigWarning::Conflict(format!(
            "{} = {} resolves to {} from the working directory; use an absolute path. In a container, this is outside the volume",
            key.name,
            path.display(),
            whole.display()
        )));
    }

    /// Records the effective value of `key`, redacted if secret.
    pub(super) fn keep(&mut self, key: &'static Key, text: String, origin: Origin) {
        let text = if key.secret && !text.is_empty() { "***".to_owned() } else { text };
        self.in_force.insert(key.name, InForce { value: Shown::One(text), origin });
    }

    pub(super) fn unusable(
        &mut self,
        key: &'static Key,
        raw: &Raw,
        origin: &Origin,
        why: String,
        used: String,
    ) {
        // Zero selects the default, so it is not fatal.
        if key.guards && why != ZERO && self.fatal.is_none() {
            let written = shown(key, raw);
            self.fatal = Some(ConfigError::Guard { key: key.name, written, why: why.clone() });
        }
        self.warnings.push(ConfigWarning::Unusable {
            key: key.name,
            written: shown(key, raw),
            origin: origin.clone(),
            why,
            used,
        });
    }

    /// Parses the configured value, falling back to the default if it is unset or invalid.
    fn pick<T>(
        &mut self,
        key: &'static Key,
        parse: impl Fn(&str, bool) -> Result<Option<T>, String>,
        default: impl Fn(&str) -> T,
    ) -> T {
        let written: &'a Written = self.written;
        let (text, by) = self.default_of(key);
        let Some(Entry { raw, origin }) = written.entry(key) else {
            self.keep(key, text.to_owned(), by);
            return default(text);
        };
        let parsed = match raw {
            Raw::Scalar { text, bare } => parse(text, *bare),
            Raw::List(_) | Raw::Nested if wants_scalar(key.kind) => {
                Err("expected a single value, not a list".to_owned())
            }
            Raw::List(_) | Raw::Nested => Ok(None),
        };
        match parsed {
            Ok(Some(value)) => {
                self.keep(key, shown_plain(raw), origin.clone());
                return value;
            }
            Ok(None) => {}
            Err(why) => self.unusable(key, raw, origin, why, text.to_owned()),
        }
        self.keep(key, text.to_owned(), by);
        default(text)
    }
}

/// Expands a leading `~` or `$HOME` to the home directory.
pub(super) fn in_home(text: &str, home: Option<&Path>) -> PathBuf {
    let rest = ["~", "$HOME", "${HOME}"]
        .iter()
        .filter_map(|word| text.strip_prefix(word))
        .find(|rest| rest.is_empty() || rest.starts_with('/'));
    match (rest, home) {
        (Some(rest), Some(home)) => home.join(rest.trim_start_matches('/')),
        _ => PathBuf::from(text),
    }
}

/// Whether the raw value equals the key's default.
pub(super) fn says_default(key: &Key, raw: &Raw) -> bool {
    let default = key.default;
    let text = match raw {
        Raw::Scalar { text, .. } => text.trim(),
        Raw::List(written) => return written.join(" ") == default,
        Raw::Nested => return false,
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

fn shown_plain(raw: &Raw) -> String {
    match raw {
        Raw::Scalar { text, .. } => text.clone(),
        Raw::List(items) => items.join(" "),
        Raw::Nested => String::new(),
    }
}
