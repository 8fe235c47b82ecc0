//! The effective settings and the advice that the manager shows. Any manager user can read them,
//! so more is hidden than in `jindou config`.

use jindou_api::{Advice, AdviceKind, ConfigReport, Setting, SettingSource};

use super::{
    Config, ConfigWarning, Origin,
    keys::{self, Key},
    parsing::reader::{DisplayValue, EffectiveValue},
};

const HIDDEN: &str = "***";

impl Config {
    pub(crate) fn report(&self) -> ConfigReport {
        let settings =
            keys::ALL.iter().filter_map(|key| Some(setting(key, self.effective.get(key.name)?)));
        let warnings = self.warnings.iter().filter(|warning| !warning.is_expected());
        let mut advice: Vec<Advice> = warnings.map(advice).collect();
        let mut add = |kind, key: &str| advice.push(Advice { kind, subject: key.to_owned() });
        for text in self.insecure_settings() {
            // Each description starts with its key.
            add(AdviceKind::Insecure, text.split(' ').next().unwrap_or(text));
        }
        if self.backup.repository.destination.is_empty() {
            add(AdviceKind::NoBackups, "backup.destination");
        }
        ConfigReport { settings: settings.collect(), advice }
    }
}

fn setting(key: &Key, EffectiveValue { value, origin }: &EffectiveValue) -> Setting {
    let is_secret =
        key.secret || key.file_var().is_some_and(|name| *origin == Origin::Variable(name));
    let items = match value {
        DisplayValue::One(text) => std::slice::from_ref(text),
        DisplayValue::Many(items) => items.as_slice(),
    };
    let value = if is_secret && items.iter().any(|item| !item.is_empty()) {
        HIDDEN.to_owned()
    } else {
        items.iter().map(|item| redact(key, item)).collect::<Vec<_>>().join(", ")
    };
    let source = match origin {
        Origin::Default => SettingSource::Default,
        Origin::Profile => SettingSource::Profile,
        Origin::Derived => SettingSource::Derived,
        Origin::File(_) => SettingSource::File,
        Origin::Variable(_) => SettingSource::Environment,
        Origin::Flag(_) => SettingSource::Flag,
    };
    Setting { key: key.name.to_owned(), value, source }
}

/// Keeps at most the scheme and host of a URL, because a webhook's path is often its credential.
fn redact(key: &Key, text: &str) -> String {
    match text.split_once("://") {
        // An unescaped password can contain any delimiter.
        Some((scheme, rest)) if rest.contains('@') => format!("{scheme}://{HIDDEN}"),
        Some((scheme, rest)) => match rest.split_once(['/', '?', '#']) {
            Some((host, tail)) if !tail.is_empty() => format!("{scheme}://{host}/{HIDDEN}"),
            _ => text.to_owned(),
        },
        None if key.is_url() && !text.is_empty() && !text.starts_with('/') => HIDDEN.to_owned(),
        None => text.to_owned(),
    }
}

fn advice(warning: &ConfigWarning) -> Advice {
    let (kind, subject) = match warning {
        ConfigWarning::UnknownKey { name, .. } | ConfigWarning::UnknownVariable { name, .. } => {
            (AdviceKind::Unknown, name.clone())
        }
        ConfigWarning::InvalidValue { key, .. } | ConfigWarning::Skipped { key, .. } => {
            (AdviceKind::Invalid, (*key).to_owned())
        }
        ConfigWarning::NoEffect { key, .. } => (AdviceKind::NoEffect, key.clone()),
        ConfigWarning::Unimplemented { key, .. } => (AdviceKind::NoEffect, (*key).to_owned()),
        ConfigWarning::Hidden { .. }
        | ConfigWarning::NoFile(_)
        | ConfigWarning::Ignored(_)
        | ConfigWarning::Conflict(_) => {
            let text = warning.to_string();
            // A warning about a malformed URL may quote part of it.
            match keys::ALL.iter().find(|key| key.is_url() && text.starts_with(key.name)) {
                Some(key) => (AdviceKind::Invalid, key.name.to_owned()),
                None => (AdviceKind::Other, text),
            }
        }
    };
    Advice { kind, subject }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;
    use crate::config::tests::config;

    #[test]
    fn secrets_are_hidden() {
        let current =
            "managerToken: a\njwt: {secret: a}\nmetrics: {token: a}\ncluster: {secret: a}";
        let check = |name: &str, value: &str| {
            let report = format!("{:?}", config(current, &[(name, value)]).report());
            assert!(!report.contains("hush"), "{name}={value}");
        };
        for key in keys::ALL.iter().filter(|key| key.secret) {
            check(&key.env_var(), "hush:hush-0123456789abcdef0123456789abcdef:*");
        }
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "https://hush.localhost").unwrap();
        for key in keys::ALL.iter().filter(|key| key.is_parsed() && key.is_url()) {
            check(&key.env_var(), "https://localhost/hush");
            check(&key.file_var().unwrap(), file.path().to_str().unwrap());
        }
        for url in ["http://a?hush", "http://a#hush", "http://me:hush/x@a", "me:hush@a", "a/hush"] {
            check("WK_WEBHOOK_HTTPADDR", url);
        }
    }

    #[test]
    fn settings_have_values_and_sources() {
        let report = config("shards: 3", &[("WK_WEBHOOK_HTTPADDR", "http://a:1/b")]).report();
        let find = |key: &str| {
            let setting = report.settings.iter().find(|setting| setting.key == key).unwrap();
            (setting.value.as_str(), setting.source)
        };
        assert_eq!(find("shards"), ("3", SettingSource::File));
        assert_eq!(find("webhook.httpAddr"), ("http://a:1/***", SettingSource::Environment));
        assert_eq!(find("managerToken"), ("", SettingSource::Default));
    }

    #[test]
    fn advice_names_the_setting() {
        let report = config("shards: many\nunheardOf: 1", &[]).report();
        for (kind, key) in [
            (AdviceKind::Invalid, "shards"),
            (AdviceKind::Unknown, "unheardOf"),
            (AdviceKind::Insecure, "managerToken"),
            (AdviceKind::NoBackups, "backup.destination"),
        ] {
            let matches = |it: &Advice| it.kind == kind && it.subject.eq_ignore_ascii_case(key);
            assert!(report.advice.iter().any(matches), "{key}: {:?}", report.advice);
        }
    }
}
