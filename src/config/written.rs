//! The first loading stage: raw values from the file, overridden by the environment
//! (docs/settings.md#reading).

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;

use super::keys::{self, Effect, Key, Kind};
use super::reader::says_default;
use super::secret::without_secrets;
use super::tree::Raw;
use super::warning::{ConfigWarning, Origin};
use super::{ConfigError, spelling};

/// The uninterpreted value of each key after merging the sources, and warnings about unused input.
#[derive(Debug, Default)]
pub struct Written {
    entries: BTreeMap<&'static str, Entry>,
    warnings: Vec<ConfigWarning>,
    /// Unknown names that resemble security settings.
    misspelt: Vec<Misspelt>,
}

/// A value configured under an unknown name.
#[derive(Clone, Debug)]
struct Misspelt {
    /// The unknown name and its source.
    written: String,
    /// The intended key; `suggestion` is its spelling for that source.
    key: &'static Key,
    meant: String,
    raw: Raw,
}

/// A raw value and its source.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) raw: Raw,
    pub(super) origin: Origin,
}

impl Written {
    /// Merges the sources. `file` is a parsed file and its path; only non-empty `WK_*` entries of
    /// `variables` are used; `mode` is the `--mode` flag, which overrides only the default.
    pub(super) fn join(
        file: Option<(&Path, Vec<(String, Raw)>)>,
        variables: impl IntoIterator<Item = (OsString, OsString)>,
        mode: Option<&str>,
    ) -> Written {
        let mut written = Written::default();
        if let Some(mode) = mode {
            let raw = Raw::Scalar { text: mode.to_owned(), bare: false };
            written.entries.insert(keys::MODE.name, Entry { raw, origin: Origin::Flag("--mode") });
        }
        let variables = written.wanted(variables);
        let hidden = written.hidden_groups(&variables);
        if let Some((path, pairs)) = file {
            let origin = Origin::File(path.to_owned());
            for (name, raw) in pairs {
                let lower = format!("{}.", name.to_lowercase());
                if !hidden.iter().any(|group| lower.starts_with(group.as_str())) {
                    written.file_key(name, raw, &origin);
                }
            }
        }
        for (name, text) in variables {
            written.variable(name, text);
        }
        written
    }

    /// Selects the `WK_*` variables; empty ones count as unset.
    fn wanted(
        &mut self,
        variables: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> BTreeMap<String, String> {
        let mut wanted = BTreeMap::new();
        for (name, text) in variables {
            let is_ours =
                |name: &&str| name.get(..3).is_some_and(|n| n.eq_ignore_ascii_case("WK_"));
            let Some(name) = name.to_str().filter(is_ours) else {
                continue;
            };
            match text.into_string() {
                Ok(text) if text.is_empty() => {}
                Ok(text) => {
                    wanted.insert(name.to_owned(), text);
                }
                Err(_) => self.warnings.push(ConfigWarning::Conflict(format!(
                    "environment variable {name} is ignored: it is not UTF-8"
                ))),
            }
        }
        wanted
    }

    /// The sections (lower case, with a trailing dot) hidden by a variable of the same name.
    fn hidden_groups(&mut self, variables: &BTreeMap<String, String>) -> Vec<String> {
        let mut hidden = Vec::new();
        for group in groups() {
            let variable = keys::variable(&group);
            if variables.contains_key(&variable) {
                hidden.push(format!("{}.", group.to_lowercase()));
                self.warnings.push(ConfigWarning::Hidden { variable, group });
            }
        }
        hidden
    }

    fn file_key(&mut self, name: String, raw: Raw, origin: &Origin) {
        if let Some(key) = keys::find(&name) {
            return self.enter(key, raw, origin.clone());
        }
        if below(&name, keys::DEAD_PREFIXES) {
            return;
        }
        if below(&name, keys::ELSEWHERE_PREFIXES) {
            return self.warnings.push(no_effect(name, origin.clone(), Effect::Elsewhere));
        }
        let written = format!("`{name}` in {origin}");
        let hint = self.hint(spelling::meant(&name), written, raw, |key| key.name.to_owned());
        self.warnings.push(ConfigWarning::UnknownKey { name, origin: origin.clone(), hint });
    }

    fn variable(&mut self, name: String, text: String) {
        if let Some(key) = keys::ALL.iter().find(|key| key.variable() == name) {
            let text = self.unquoted(key, &name, text);
            let raw = Raw::Scalar { text, bare: false };
            return self.enter(key, raw, Origin::Variable(name));
        }
        let dotted = name.get(3..).unwrap_or_default().replace('_', ".");
        if below(&dotted, keys::DEAD_PREFIXES)
            || groups().iter().any(|group| keys::variable(group) == name)
        {
            return;
        }
        if below(&dotted, keys::ELSEWHERE_PREFIXES) {
            let origin = Origin::Variable(name.clone());
            return self.warnings.push(no_effect(name, origin, Effect::Elsewhere));
        }
        let (written, raw) = (format!("the variable {name}"), Raw::Scalar { text, bare: false });
        let hint = self.hint(spelling::meant(&dotted), written, raw, Key::variable);
        self.warnings.push(ConfigWarning::UnknownVariable { name, hint });
    }

    /// Returns the suggestion for an unknown name, and records it if it resembles a security
    /// setting.
    fn hint(
        &mut self,
        key: Option<&'static Key>,
        written: String,
        raw: Raw,
        spell: impl Fn(&Key) -> String,
    ) -> String {
        let Some(key) = key else { return String::new() };
        let meant = spell(key);
        let hint = format!(", did you mean {meant}?");
        if key.guards && key.effect == Effect::Live {
            self.misspelt.push(Misspelt { written, key, meant, raw });
        }
        hint
    }

    /// Fails on a misspelt security setting, unless the correct key is also set or the value equals
    /// the default.
    pub(super) fn ensure_guards(&self) -> Result<(), ConfigError> {
        let opens = |m: &&Misspelt| self.entry(m.key).is_none() && !says_default(m.key, &m.raw);
        match self.misspelt.iter().find(opens) {
            None => Ok(()),
            Some(Misspelt { written, meant, .. }) => {
                Err(ConfigError::Misspelt { written: written.clone(), meant: meant.clone() })
            }
        }
    }

    /// Strips the quotes that `docker --env-file` and Compose lists preserve. Secrets keep them,
    /// because a client may read its copy from the same file.
    fn unquoted(&mut self, key: &'static Key, name: &str, text: String) -> String {
        let inner = ['"', '\'']
            .iter()
            .find_map(|quote| text.strip_prefix(*quote)?.strip_suffix(*quote).map(str::to_owned));
        let Some(inner) = inner else {
            return text;
        };
        let what = if key.secret { "are treated as part of it" } else { "are ignored" };
        self.warnings.push(ConfigWarning::Conflict(format!(
            "{name}: the quotes around the value {what}; remove them"
        )));
        if key.secret { text } else { inner }
    }

    fn enter(&mut self, key: &'static Key, raw: Raw, origin: Origin) {
        match key.effect {
            Effect::Live | Effect::Later => {
                self.entries.insert(key.name, Entry { raw, origin });
            }
            Effect::Dead => {}
            Effect::Engine | Effect::Elsewhere => {
                let default = matches!(&raw, Raw::Scalar { text, .. } if text == key.default);
                if !default {
                    self.warnings.push(no_effect(key.name.to_owned(), origin, key.effect));
                }
            }
        }
    }

    /// The raw value of `key`, if set.
    pub(super) fn entry(&self, key: &Key) -> Option<&Entry> {
        self.entries.get(key.name)
    }

    /// Warnings about unused keys.
    pub(super) fn warnings(&self) -> &[ConfigWarning] {
        &self.warnings
    }
}

fn no_effect(key: String, origin: Origin, effect: Effect) -> ConfigWarning {
    let why = match effect {
        Effect::Engine => "it tunes a v2.2.5 component that Jindou does not have",
        Effect::Live | Effect::Later | Effect::Dead | Effect::Elsewhere => {
            "v2.2.5 does not support it either"
        }
    };
    ConfigWarning::NoEffect { key, origin, why }
}

/// Whether `name` starts with one of the prefixes (each ending in a dot), ignoring case.
fn below(name: &str, prefixes: &[&str]) -> bool {
    let name = name.to_lowercase();
    prefixes.iter().any(|prefix| name.starts_with(&prefix.to_lowercase()))
}

/// All sections: `manager`, `logger`, `logger.loki`, …
fn groups() -> Vec<String> {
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
pub(super) fn shown(key: &Key, raw: &Raw) -> String {
    if key.secret {
        return "***".to_owned();
    }
    match raw {
        Raw::Scalar { text, .. } => without_secrets(text),
        Raw::List(items) => {
            items.iter().map(|item| without_secrets(item)).collect::<Vec<_>>().join(" ")
        }
        Raw::Nested => "a nested structure".to_owned(),
    }
}

/// The items of a list value; a string is split on whitespace.
pub(super) fn items(raw: &Raw) -> Option<Vec<String>> {
    match raw {
        Raw::Scalar { text, .. } => Some(text.split_whitespace().map(str::to_owned).collect()),
        Raw::List(items) => {
            Some(items.iter().map(|i| i.trim().to_owned()).filter(|i| !i.is_empty()).collect())
        }
        Raw::Nested => None,
    }
}

/// Whether the type requires a single value.
pub(super) fn wants_scalar(kind: Kind) -> bool {
    !matches!(kind, Kind::List)
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;
    use crate::config::tree;

    fn join(file: &str, env: &[(&str, &str)], mode: Option<&str>) -> Written {
        let pairs = tree::yaml(file).unwrap();
        let env = env.iter().map(|(n, t)| (OsString::from(n), OsString::from(t)));
        Written::join(Some((Path::new("wk.yaml"), pairs)), env, mode)
    }

    fn text(written: &Written, key: &Key) -> Option<String> {
        written.entry(key).map(|entry| shown(key, &entry.raw))
    }

    fn said(written: &Written) -> Vec<String> {
        written.warnings().iter().map(ToString::to_string).collect()
    }

    #[test]
    fn the_environment_wins_over_the_file_and_the_flag_is_only_a_default() {
        let w = join("mode: test\naddr: tcp://1.1.1.1:1", &[("WK_ADDR", ":2")], Some("bench"));
        assert_eq!(text(&w, &keys::ADDR).as_deref(), Some(":2"));
        assert_eq!(text(&w, &keys::MODE).as_deref(), Some("test"));
        let w = join("", &[], Some("bench"));
        assert_eq!(text(&w, &keys::MODE).as_deref(), Some("bench"));
        let w = join("", &[("WK_MODE", "release")], Some("bench"));
        assert_eq!(text(&w, &keys::MODE).as_deref(), Some("release"));
    }

    #[test]
    fn keys_are_read_in_any_case_and_an_empty_variable_is_unset() {
        let w = join("CLUSTER:\n  NODEID: 5\nWSADDR: x", &[("WK_CLUSTER_NODEID", "")], None);
        assert_eq!(text(&w, &keys::NODE_ID).as_deref(), Some("5"));
        assert_eq!(text(&w, &keys::WS_ADDR).as_deref(), Some("x"));
        assert_eq!(said(&w), Vec::<String>::new());
    }

    #[test]
    fn a_variable_with_a_groups_name_hides_the_files_group() {
        let file = "manager:\n  on: false\n  addr: :1\ndemo:\n  on: false";
        let w = join(file, &[("WK_MANAGER", "x"), ("WK_MANAGER_ADDR", ":2")], None);
        assert_eq!(text(&w, &keys::MANAGER_ON), None);
        assert_eq!(text(&w, &keys::MANAGER_ADDR).as_deref(), Some(":2"));
        assert_eq!(text(&w, &keys::DEMO_ON).as_deref(), Some("false"));
        assert!(said(&w).iter().any(|s| s.starts_with("WK_MANAGER hides")), "{:?}", said(&w));
        assert_eq!(said(&w).len(), 1);
    }

    #[test]
    fn unknown_names_are_told_with_a_hint() {
        let w = join(
            "tokenAuthOm: true\nmanager:\n  colour: 1",
            &[("WK_TRACE_PROMETHEUS_API_URL", "u"), ("wk_tokenauthon", "true")],
            None,
        );
        assert_eq!(
            said(&w),
            [
                "wk.yaml: unknown key `tokenAuthOm` is ignored, did you mean tokenAuthOn?",
                "wk.yaml: unknown key `manager.colour` is ignored",
                "unknown environment variable WK_TRACE_PROMETHEUS_API_URL is ignored, did you mean WK_TRACE_PROMETHEUSAPIURL?",
                "unknown environment variable wk_tokenauthon is ignored, did you mean WK_TOKENAUTHON?",
            ]
        );
    }

    #[test]
    fn dead_keys_are_silent_and_those_that_only_documents_know_are_told() {
        let w = join(
            "goPool:\n  userProcess: 1\nreactor:\n  channel:\n    x: 1\nconversation:\n  cacheExpire: 1d\ncluster:\n  on: true\nmonitor:\n  on: true\ndb:\n  shardNum: 8\nginMode: debug",
            &[("WK_DELIVER_MAXRETRY", "3"), ("WK_TRACE_ENDPOINT", "x"), ("WK_VIOLENT", "1")],
            None,
        );
        let told: Vec<String> = said(&w)
            .iter()
            .map(|line| line.split_whitespace().next().unwrap_or("").to_owned())
            .collect();
        assert_eq!(told, ["cluster.on", "monitor.on", "ginMode", "trace.endpoint"]);
    }
}
