//! The first loading stage: raw values from the file, overridden by the environment
//! (docs/operate/configuration.md#sources-and-precedence).

use std::{collections::BTreeMap, ffi::OsString, path::Path};

use super::{
    file_format::RawValue,
    reader::equals_default,
    secret_file::{self, Fault, SecretError},
    secret_value, spelling,
};
use crate::config::{
    ConfigError,
    keys::{self, Key, Kind, Support},
    redact_url,
    warning::{ConfigWarning, Origin},
};

/// The uninterpreted value of each key after merging the sources, and warnings about unused input.
#[derive(Debug, Default)]
pub struct RawConfig {
    entries: BTreeMap<&'static str, Entry>,
    warnings: Vec<ConfigWarning>,
    /// Unknown names that resemble security settings.
    misspelt: Vec<Misspelt>,
    /// A section whose settings were parsed as its value, and its source.
    malformed_section: Option<String>,
    /// Secrets that could not be read.
    unusable: Vec<SecretError>,
}

/// A value configured under an unknown name.
#[derive(Clone, Debug)]
struct Misspelt {
    /// The unknown name and its source.
    input: String,
    /// The intended key; `suggestion` is its spelling for that source.
    key: &'static Key,
    suggestion: String,
    raw: RawValue,
}

/// A raw value and its source.
#[derive(Clone, Debug)]
pub(in crate::config) struct Entry {
    pub(in crate::config) raw: RawValue,
    pub(in crate::config) origin: Origin,
}

impl RawConfig {
    /// Merges the sources. `file` is a parsed file and its path; only non-empty `WK_*` entries of
    /// `variables` are used; `mode` is the `--mode` flag, which overrides only the default. Reads
    /// the files that `*_FILE` variables name.
    pub(in crate::config) fn merge(
        file: Option<(&Path, Vec<(String, RawValue)>)>,
        variables: impl IntoIterator<Item = (OsString, OsString)>,
        mode: Option<&str>,
    ) -> RawConfig {
        let mut merged = RawConfig::default();
        if let Some(mode) = mode {
            let raw = RawValue::Scalar { text: mode.to_owned(), bare: false };
            merged.entries.insert(keys::MODE.name, Entry { raw, origin: Origin::Flag("--mode") });
        }
        let variables = merged.select_variables(variables);
        let hidden = merged.hidden_groups(&variables);
        if let Some((path, pairs)) = file {
            let origin = Origin::File(path.to_owned());
            for (name, raw) in pairs {
                let lower = format!("{}.", name.to_lowercase());
                if !hidden.iter().any(|group| lower.starts_with(group.as_str())) {
                    merged.file_key(name, raw, &origin);
                }
            }
        }
        for (name, text) in &variables {
            match key_of_file_var(name) {
                Some(key) if variables.contains_key(&key.env_var()) => {
                    merged.unusable.push(Fault::Conflict(key.env_var()).of(name));
                }
                Some(key) => merged.file_variable(key, name, text),
                None => merged.variable(name.clone(), text.clone()),
            }
        }
        merged
    }

    /// Returns whether the key was set.
    pub(in crate::config) fn remove(&mut self, key: &Key) -> bool {
        self.entries.remove(key.name).is_some()
    }

    /// Selects the `WK_*` variables; empty ones count as unset.
    fn select_variables(
        &mut self,
        variables: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> BTreeMap<String, String> {
        let mut selected = BTreeMap::new();
        for (name, text) in variables {
            let is_ours =
                |name: &&str| name.get(..3).is_some_and(|n| n.eq_ignore_ascii_case("WK_"));
            let Some(name) = name.to_str().filter(is_ours) else {
                continue;
            };
            match text.into_string() {
                Ok(text) if text.is_empty() => {
                    if key_of_file_var(name).is_some() {
                        self.warnings.push(ConfigWarning::Conflict(format!(
                            "environment variable {name} is ignored: it is empty"
                        )));
                    }
                }
                Ok(text) => {
                    selected.insert(name.to_owned(), text);
                }
                Err(_)
                    if spelling::intended(&dotted(name))
                        .is_some_and(|(key, _)| key.protects_node()) =>
                {
                    self.unusable.push(Fault::NotText.of(name));
                }
                Err(_) => self.warnings.push(ConfigWarning::Ignored(format!(
                    "environment variable {name} is ignored: it is not UTF-8"
                ))),
            }
        }
        selected
    }

    /// The sections (lower case, with a trailing dot) hidden by a variable of the same name.
    fn hidden_groups(&mut self, variables: &BTreeMap<String, String>) -> Vec<String> {
        let mut hidden = Vec::new();
        for group in sections() {
            let variable = keys::env_var(&group);
            if variables.contains_key(&variable) {
                hidden.push(format!("{}.", group.to_lowercase()));
                self.warnings.push(ConfigWarning::Hidden { variable, group });
            }
        }
        hidden
    }

    fn file_key(&mut self, name: String, raw: RawValue, origin: &Origin) {
        if let Some(key) = keys::find(&name) {
            if self.entry(key).is_some_and(|earlier| earlier.origin == *origin) {
                let warning = format!("{origin}: {} is set twice; using the last value", key.name);
                self.warnings.push(ConfigWarning::Ignored(warning));
            }
            return self.insert(key, raw, origin.clone());
        }
        if has_prefix(&name, keys::IGNORED_PREFIXES) {
            return;
        }
        if has_prefix(&name, keys::DOCS_ONLY_PREFIXES) {
            return self.warnings.push(no_effect(name, origin.clone(), Support::DocsOnly));
        }
        let input = format!("`{name}` in {origin}");
        if holds_settings(&name, &raw) {
            self.malformed_section = Some(input);
            return;
        }
        let hint = self.hint(&name, input, raw, |key| key.name.to_owned());
        self.warnings.push(ConfigWarning::UnknownKey { name, origin: origin.clone(), hint });
    }

    fn file_variable(&mut self, key: &'static Key, name: &str, path: &str) {
        match secret_value::from_file(key, strip_quotes(path).unwrap_or(path).as_ref()) {
            Ok(text) => {
                let raw = RawValue::Scalar { text, bare: false };
                self.insert(key, raw, Origin::Variable(name.to_owned()));
            }
            Err(fault) => self.unusable.push(fault.of(name)),
        }
    }

    fn variable(&mut self, name: String, text: String) {
        if let Some(key) = keys::ALL.iter().find(|key| key.env_var() == name) {
            let text = self.unquoted(key, &name, text);
            let raw = RawValue::Scalar { text, bare: false };
            return self.insert(key, raw, Origin::Variable(name));
        }
        let dotted = dotted(&name);
        if has_prefix(&dotted, keys::IGNORED_PREFIXES)
            || sections().iter().any(|group| keys::env_var(group) == name)
        {
            return;
        }
        if has_prefix(&dotted, keys::DOCS_ONLY_PREFIXES) {
            let origin = Origin::Variable(name.clone());
            return self.warnings.push(no_effect(name, origin, Support::DocsOnly));
        }
        let (input, raw) = (format!("the variable {name}"), RawValue::Scalar { text, bare: false });
        let hint = self.hint(&dotted, input, raw, Key::env_var);
        self.warnings.push(ConfigWarning::UnknownVariable { name, hint });
    }

    /// Returns the suggestion for an unknown name, and records it if it resembles a security
    /// setting.
    fn hint(
        &mut self,
        name: &str,
        input: String,
        raw: RawValue,
        spell: impl Fn(&Key) -> String,
    ) -> String {
        let Some((key, is_file)) = spelling::intended(name) else { return String::new() };
        let suggestion = key.file_var().filter(|_| is_file).unwrap_or_else(|| spell(key));
        let hint = format!(", did you mean {suggestion}?");
        if key.protects_node() {
            self.misspelt.push(Misspelt { input, key, suggestion, raw });
        }
        hint
    }

    /// Fails on a secret that is unreadable or blank, since the node would run without it.
    pub(in crate::config) fn check_secrets(&self) -> Result<(), SecretError> {
        let is_blank = |entry: &Entry| matches!(&entry.raw, RawValue::Scalar { text, .. } if !text.is_empty() && text.trim().is_empty());
        let blank = keys::ALL
            .iter()
            .find(|key| key.secret && key.protects_node() && self.entry(key).is_some_and(is_blank));
        self.unusable
            .first()
            .cloned()
            .or(blank.map(|key| Fault::Blank.of(key.name)))
            .map_or(Ok(()), Err)
    }

    /// Fails on a section whose settings would all be ignored.
    pub(in crate::config) fn check_sections(&self) -> Result<(), ConfigError> {
        self.malformed_section.clone().map_or(Ok(()), |input| Err(ConfigError::Section { input }))
    }

    /// Fails on a misspelt security setting, unless the correct key is also set or the value equals
    /// the default, with or without the profile. Ignoring such a value cannot weaken security.
    pub(in crate::config) fn check_misspelt_security_keys(
        &self,
        is_closed: bool,
    ) -> Result<(), ConfigError> {
        let is_lost = |m: &&Misspelt| {
            // An empty value, such as a placeholder in the file, does not set the key.
            self.entry(m.key).is_none_or(|entry| {
                m.key.secret && items(&entry.raw).is_some_and(|items| items.is_empty())
            }) && !equals_default(m.key, &m.raw, is_closed)
                && !equals_default(m.key, &m.raw, false)
        };
        match self.misspelt.iter().find(is_lost) {
            None => Ok(()),
            Some(Misspelt { input, suggestion, .. }) => {
                Err(ConfigError::Misspelt { input: input.clone(), suggestion: suggestion.clone() })
            }
        }
    }

    /// Strips the quotes that `docker --env-file` and Compose lists preserve. Secrets keep them,
    /// because a client may read its copy from the same file.
    fn unquoted(&mut self, key: &'static Key, name: &str, text: String) -> String {
        let Some(inner) = strip_quotes(&text).map(str::to_owned) else {
            return text;
        };
        let what = if key.secret { "are treated as part of it" } else { "are ignored" };
        self.warnings.push(ConfigWarning::Conflict(format!(
            "{name}: the quotes around the value {what}; remove them"
        )));
        if key.secret { text } else { inner }
    }

    fn insert(&mut self, key: &'static Key, mut raw: RawValue, origin: Origin) {
        if let RawValue::Scalar { text, .. } = &mut raw
            && key.file_var().is_some()
            && !text.trim().is_empty()
        {
            self.warnings.extend(secret_value::trim(key, text));
        }
        match key.support {
            Support::Implemented | Support::Unimplemented => {
                self.entries.insert(key.name, Entry { raw, origin });
            }
            Support::Ignored => {}
            Support::NotApplicable | Support::DocsOnly => {
                let default = matches!(&raw, RawValue::Scalar { text, .. } if *text == key.default);
                if !default {
                    self.warnings.push(no_effect(key.name.to_owned(), origin, key.support));
                }
            }
        }
    }

    /// The raw value of `key`, if set.
    pub(in crate::config) fn entry(&self, key: &Key) -> Option<&Entry> {
        self.entries.get(key.name)
    }

    /// Warnings about unused keys.
    pub(in crate::config) fn warnings(&self) -> &[ConfigWarning] {
        &self.warnings
    }
}

/// Whether a section's value was meant as its settings. YAML reads `key:value` as text.
fn holds_settings(section: &str, raw: &RawValue) -> bool {
    let has_key_and_value = |text: &String| {
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '.');
        let mut keys = words.filter(|word| word.len() < text.len());
        keys.any(|word| keys::find(&format!("{section}.{word}")).is_some())
    };
    match raw {
        RawValue::Scalar { text, .. } => has_key_and_value(text),
        RawValue::List(items) => items.iter().any(has_key_and_value),
        RawValue::Nested => sections().iter().any(|known| known.eq_ignore_ascii_case(section)),
    }
}

/// The key whose `*_FILE` variable has this name.
fn key_of_file_var(name: &str) -> Option<&'static Key> {
    let variable = name.strip_suffix(secret_file::SUFFIX)?;
    keys::ALL.iter().copied().find(|key| key.env_var() == variable && key.file_var().is_some())
}

/// The setting name that a `WK_` variable spells.
fn dotted(variable: &str) -> String {
    variable.get(3..).unwrap_or_default().replace('_', ".")
}

fn strip_quotes(text: &str) -> Option<&str> {
    ['"', '\''].iter().find_map(|quote| text.strip_prefix(*quote)?.strip_suffix(*quote))
}

fn no_effect(key: String, origin: Origin, support: Support) -> ConfigWarning {
    let reason = match support {
        Support::NotApplicable => "it tunes a v2.2.5 component that Jindou does not have",
        Support::Implemented | Support::Unimplemented | Support::Ignored | Support::DocsOnly => {
            "v2.2.5 does not support it either"
        }
    };
    ConfigWarning::NoEffect { key, origin, reason }
}

/// Whether `name` starts with one of the prefixes (each ending in a dot), ignoring case.
fn has_prefix(name: &str, prefixes: &[&str]) -> bool {
    let name = name.to_lowercase();
    prefixes.iter().any(|prefix| name.starts_with(&prefix.to_lowercase()))
}

/// All sections: `manager`, `logger`, `logger.loki`, …
fn sections() -> Vec<String> {
    let mut groups: Vec<String> = keys::ALL
        .iter()
        .flat_map(|key| key.name.match_indices('.').map(|(at, _)| key.name.split_at(at).0))
        .map(str::to_owned)
        .collect();
    groups.sort();
    groups.dedup();
    groups
}

/// Formats a raw value, joining lists with spaces and redacting secrets.
pub(in crate::config) fn display_redacted(key: &Key, raw: &RawValue) -> String {
    if key.secret {
        return "***".to_owned();
    }
    match raw {
        RawValue::Scalar { text, .. } => redact_url(text),
        RawValue::List(items) => {
            items.iter().map(|item| redact_url(item)).collect::<Vec<_>>().join(" ")
        }
        RawValue::Nested => "a nested structure".to_owned(),
    }
}

/// The items of a list value; a string is split on whitespace.
pub(in crate::config) fn items(raw: &RawValue) -> Option<Vec<String>> {
    match raw {
        RawValue::Scalar { text, .. } => Some(text.split_whitespace().map(str::to_owned).collect()),
        RawValue::List(items) => {
            Some(items.iter().map(|i| i.trim().to_owned()).filter(|i| !i.is_empty()).collect())
        }
        RawValue::Nested => None,
    }
}

/// Whether the type requires a single value.
pub(in crate::config) fn is_scalar(kind: Kind) -> bool {
    !matches!(kind, Kind::List)
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;
    use crate::config::parsing::file_format;

    fn join(file: &str, env: &[(&str, &str)], mode: Option<&str>) -> RawConfig {
        let pairs = file_format::yaml(file).unwrap();
        let env = env.iter().map(|(n, t)| (OsString::from(n), OsString::from(t)));
        RawConfig::merge(Some((Path::new("wk.yaml"), pairs)), env, mode)
    }

    fn text(merged: &RawConfig, key: &Key) -> Option<String> {
        merged.entry(key).map(|entry| display_redacted(key, &entry.raw))
    }

    fn warnings_of(merged: &RawConfig) -> Vec<String> {
        merged.warnings().iter().map(ToString::to_string).collect()
    }

    #[test]
    fn env_overrides_file_overrides_flag() {
        let w = join("mode: test\naddr: tcp://1.1.1.1:1", &[("WK_ADDR", ":2")], Some("bench"));
        assert_eq!(text(&w, &keys::ADDR).as_deref(), Some(":2"));
        assert_eq!(text(&w, &keys::MODE).as_deref(), Some("test"));
        let w = join("", &[], Some("bench"));
        assert_eq!(text(&w, &keys::MODE).as_deref(), Some("bench"));
        let w = join("", &[("WK_MODE", "release")], Some("bench"));
        assert_eq!(text(&w, &keys::MODE).as_deref(), Some("release"));
    }

    #[test]
    fn keys_ignore_case_and_empty_env_is_unset() {
        let w = join("CLUSTER:\n  NODEID: 5\nWSADDR: x", &[("WK_CLUSTER_NODEID", "")], None);
        assert_eq!(text(&w, &keys::NODE_ID).as_deref(), Some("5"));
        assert_eq!(text(&w, &keys::WS_ADDR).as_deref(), Some("x"));
        assert_eq!(warnings_of(&w), Vec::<String>::new());
    }

    #[test]
    fn section_variable_hides_file_section() {
        let file = "manager:\n  on: false\n  addr: :1\ndemo:\n  on: false";
        let w = join(file, &[("WK_MANAGER", "x"), ("WK_MANAGER_ADDR", ":2")], None);
        assert_eq!(text(&w, &keys::MANAGER_ON), None);
        assert_eq!(text(&w, &keys::MANAGER_ADDR).as_deref(), Some(":2"));
        assert_eq!(text(&w, &keys::DEMO_ON).as_deref(), Some("false"));
        assert!(
            warnings_of(&w).iter().any(|s| s.starts_with("WK_MANAGER hides")),
            "{:?}",
            warnings_of(&w)
        );
        assert_eq!(warnings_of(&w).len(), 1);
    }

    #[test]
    fn unknown_names_warn_with_suggestion() {
        let w = join(
            "tokenAuthOm: true\nmanager:\n  colour: 1",
            &[("WK_TRACE_PROMETHEUS_API_URL", "u"), ("wk_tokenauthon", "true")],
            None,
        );
        assert_eq!(
            warnings_of(&w),
            [
                "wk.yaml: unknown key `tokenAuthOm` is ignored, did you mean tokenAuthOn?",
                "wk.yaml: unknown key `manager.colour` is ignored",
                "unknown environment variable WK_TRACE_PROMETHEUS_API_URL is ignored, did you mean WK_TRACE_PROMETHEUSAPIURL?",
                "unknown environment variable wk_tokenauthon is ignored, did you mean WK_TOKENAUTHON?",
            ]
        );
    }

    #[test]
    fn ignored_keys_are_silent_and_docs_only_keys_warn() {
        let w = join(
            "goPool:\n  userProcess: 1\nreactor:\n  channel:\n    x: 1\nconversation:\n  cacheExpire: 1d\ncluster:\n  on: true\nmonitor:\n  on: true\ndb:\n  shardNum: 8\nginMode: debug",
            &[("WK_DELIVER_MAXRETRY", "3"), ("WK_TRACE_ENDPOINT", "x"), ("WK_VIOLENT", "1")],
            None,
        );
        let warned: Vec<String> = warnings_of(&w)
            .iter()
            .map(|line| line.split_whitespace().next().unwrap_or("").to_owned())
            .collect();
        assert_eq!(warned, ["cluster.on", "monitor.on", "ginMode", "trace.endpoint"]);
    }
}
