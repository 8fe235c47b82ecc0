//! The environment of plugin processes: the node's own, without its secrets
//! (docs/operate/secrets.md#plugins).

use std::ffi::OsString;

/// The variables that a plugin inherits.
pub(super) fn inherited() -> impl Iterator<Item = (OsString, OsString)> {
    std::env::vars_os()
        .filter(|(name, value)| !is_secret(&name.to_string_lossy(), &value.to_string_lossy()))
}

/// Matches patterns instead of exact names, so that misspelt variables are withheld too.
fn is_secret(name: &str, value: &str) -> bool {
    const NAME_PARTS: [&str; 6] = ["TOKEN", "SECRET", "PASSWORD", "AUTH_USER", "KEY", "_FILE"];
    const URL_PARTS: [&str; 4] = ["http://", "https://", "@", "?"];

    let (name, value) = (name.to_ascii_uppercase(), value.to_ascii_lowercase());
    (name.starts_with("WK_") || name.starts_with("JINDOU_"))
        && (NAME_PARTS.iter().any(|part| name.contains(part))
            || URL_PARTS.iter().any(|part| value.contains(part)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_secrets_of_the_node_are_withheld() {
        for (name, value, expected) in [
            ("WK_MANAGERTOKEN", "x", true),
            ("wk_manager_token", "x", true),
            ("WK_CLUSTER_PREVIOUSSECRET", "x", true),
            ("WK_AUTH_USERS", "a:b:*", true),
            ("WK_WEBHOOK_HTTPADDR", "https://example.com/hush", true),
            ("WK_WEBHOOK_HTTPADDR_FILE", "/run/secrets/url", true),
            ("WK_DATASOURCE_ADDR", "me:hush@example.com", true),
            ("JINDOU_IMPORT_PASSWORD", "x", true),
            ("WK_CLUSTER_NODEID", "1", false),
            ("TRANSLATOR_TOKEN", "x", false),
            ("HTTPS_PROXY", "http://example.com", false),
        ] {
            assert_eq!(is_secret(name, value), expected, "{name}");
        }
    }
}
