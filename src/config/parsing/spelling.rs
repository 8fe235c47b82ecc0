//! "Did you mean" suggestions for unknown setting names.

use crate::config::keys::{self, Key};

/// Returns the key that an unknown name was meant to set, and whether it was meant to name a file.
pub(super) fn intended(name: &str) -> Option<(&'static Key, bool)> {
    let name = name.to_lowercase();
    let as_file = || {
        let suffixes = ["file.path", "filepath", "filename", "file", "path"];
        let stem = suffixes.iter().find_map(|suffix| name.strip_suffix(suffix))?;
        nearest(stem.trim_end_matches(['.', '_', '-']))
    };
    // The name of a secret with any other suffix, such as a misspelt `_FILE`.
    let with_suffix = || {
        let compact = |name: &str| name.replace(['.', '_', '-'], "").to_lowercase();
        let mut secrets = parsed_keys().filter(|key| key.secret);
        secrets.find(|key| compact(&name).starts_with(&compact(key.name)))
    };
    suggest(&name).map(|key| (key, false)).or_else(|| Some((as_file().or_else(with_suffix)?, true)))
}

/// Returns the closest key within the edit distance limit, or else the only key with the same last
/// component (a key placed in the wrong section).
fn suggest(name: &str) -> Option<&'static Key> {
    nearest(name).or_else(|| {
        let last = |name: &str| name.rsplit('.').next().map(str::to_lowercase);
        let mut alike = parsed_keys().filter(|key| last(key.name) == last(name));
        alike.next().filter(|_| alike.next().is_none())
    })
}

fn nearest(name: &str) -> Option<&'static Key> {
    let name = name.to_lowercase();
    parsed_keys()
        .map(|key| (strsim::levenshtein(&name, &key.name.to_lowercase()), key))
        .filter(|(d, key)| *d <= 3 && d * 4 <= key.name.len())
        .min_by_key(|(d, _)| *d)
        .map(|(_, key)| key)
}

fn parsed_keys() -> impl Iterator<Item = &'static Key> {
    keys::ALL.iter().copied().filter(|key| key.is_parsed())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggests_only_for_typos_and_wrong_sections() {
        for (written, expected) in [
            ("tokenAuthOm", Some("tokenAuthOn")),
            ("token_auth_on", Some("tokenAuthOn")),
            ("MANAGER.TOKEN", Some("managerToken")),
            ("cluster.tokenAuthOn", Some("tokenAuthOn")),
            ("httpBodyMax", Some("limits.httpBodyMax")),
            ("somethingElse", None),
            ("abcd", None),
            // Ambiguous: many keys have this suffix.
            ("server.addr", None),
            // Variables that Kubernetes injects for a service named wk or wk-manager.
            ("service.host", None),
            ("manager.port", None),
        ] {
            assert_eq!(suggest(written).map(|key| key.name), expected, "{written}");
        }
    }
}
