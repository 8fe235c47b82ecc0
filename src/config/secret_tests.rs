//! Tests of secret files, trailing newlines and previous values.

#![expect(clippy::unwrap_used, reason = "tests")]

use std::{ffi::OsString, os::unix::ffi::OsStringExt as _};

use super::{
    Config, RawConfig, keys,
    tests::{config, config_error, warnings_of},
};

/// Calls `load` with a variable that names a file with these contents.
fn with_file<T>(
    load: fn(&str, &[(&str, &str)]) -> T,
    yaml: &str,
    name: &str,
    contents: &[u8],
) -> T {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, contents).unwrap();
    load(yaml, &[(name, file.path().to_str().unwrap())])
}

fn token(config: Config) -> String {
    config.admission.manager_token.unwrap().reveal_text()
}

#[test]
fn every_secret_is_read_from_a_file_and_never_shown() {
    let current = "managerToken: a\njwt: {secret: a}\nmetrics: {token: a}\ncluster: {secret: a}";
    for key in keys::ALL.iter().filter(|key| key.is_parsed() && (key.secret || key.is_url())) {
        let name = key.file_var().unwrap();
        let value = if key.is_url() {
            "https://localhost/hush\n"
        } else {
            "admin:hush-0123456789abcdef0123456789abcdef:*\n"
        };
        let shown = with_file(config, current, &name, value.as_bytes()).to_yaml();
        assert!(shown.contains(&format!("# {name}\n")) && !shown.contains("hush"), "{name}");
    }
}

#[test]
fn line_endings_and_byte_order_mark_are_removed() {
    for contents in ["#a b", "#a b\n", "#a b\r\n", "#a b\n\n", "\u{feff}#a b\r\n"] {
        assert_eq!(
            token(with_file(config, "", "WK_MANAGERTOKEN_FILE", contents.as_bytes())),
            "#a b"
        );
    }
    assert_eq!(token(config("", &[("WK_MANAGERTOKEN", "a\n")])), "a");
    assert_eq!(token(config("managerToken: |\n  a\n", &[])), "a");
}

#[test]
fn inline_signing_key_keeps_its_newline() {
    let inline = config("", &[("WK_JWT_SECRET", "a\n")]);
    assert!(warnings_of(&inline).concat().starts_with("jwt.secret: the trailing newline"));
    assert!(inline.jwt.secret.unwrap().matches("a\n"));
    assert!(with_file(config, "", "WK_JWT_SECRET_FILE", b"a\n").jwt.secret.unwrap().matches("a"));
}

#[test]
fn user_file_has_lines_and_comments() {
    let contents = b"a:x:*\r\n\r\n #b:y:*\r\nc:z:[*:r]\r\n";
    let users = with_file(config, "", "WK_AUTH_USERS_FILE", contents).manager_users;
    assert_eq!(users.iter().map(|user| &user.name).collect::<Vec<_>>(), ["a", "c"]);
}

#[test]
fn invalid_contents_prevent_startup() {
    for (name, contents, expected) in [
        ("WK_MANAGERTOKEN_FILE", &b""[..], "is empty"),
        ("WK_MANAGERTOKEN_FILE", b" \r\n", "is empty"),
        ("WK_MANAGERTOKEN_FILE", b"new\nold\n", "one line"),
        ("WK_METRICS_TOKEN_FILE", b"a \n", "one line"),
        ("WK_CLUSTER_SECRET_FILE", b"\xff", "not UTF-8"),
        ("WK_CLUSTER_SECRET_FILE", b"a\0b\0", "not UTF-8"),
        ("WK_CLUSTER_SECRET_FILE", &vec![b'a'; (1 << 20) + 1], "larger than"),
        ("WK_AUTH_USERS_FILE", b"#a:b:*\n", "is empty"),
        ("WK_CLIENTJWT_KEYS_FILE", b"-----BEGIN PUBLIC KEY-----", "URL"),
    ] {
        let error = with_file(config_error, "", name, contents);
        assert!(error.starts_with(name) && error.contains(expected), "{error}");
    }
}

#[test]
fn invalid_variables_prevent_startup() {
    for (env, expected) in [
        (&[("WK_MANAGERTOKEN_FILE", "hush")][..], "cannot read the file"),
        (&[("WK_MANAGERTOKEN_FILE", ".")], "cannot read the file"),
        (&[("WK_MANAGERTOKEN_FILE", "a"), ("WK_MANAGERTOKEN", "hush")], "use only one"),
        (&[("WK_MANAGERTOKEN", "\n")], "only whitespace"),
        (&[("WK_AUTH_USERS", " ")], "only whitespace"),
        (&[("WK_PREVIOUSMANAGERTOKEN", "hush")], "managerToken must also be set"),
        (&[("WK_CLUSTER_PREVIOUSSECRET", "hush")], "cluster.secret must also be set"),
    ] {
        let error = config_error("", env);
        assert!(error.contains(expected) && !error.contains("hush"), "{error}");
    }
    let binary = [("WK_MANAGERTOKEN".into(), OsString::from_vec(vec![0xff]))];
    assert!(RawConfig::merge(None, binary, None).check_secrets().is_err());
    assert_eq!(warnings_of(&config("", &[("WK_MANAGERTOKEN_FILE", "")])).len(), 1);
}

#[test]
fn misspelt_secret_prevents_startup() {
    for (name, expected) in [
        ("WK_MANAGER_TOKEN_FILE", "WK_MANAGERTOKEN_FILE"),
        ("WK_MANAGERTOKENFILE", "WK_MANAGERTOKEN_FILE"),
        ("WK_MANAGERTOKEN__FILE", "WK_MANAGERTOKEN_FILE"),
        ("WK_MANAGERTOKEN_FIEL", "WK_MANAGERTOKEN_FILE"),
        ("wk_managertoken_file", "WK_MANAGERTOKEN_FILE"),
        ("WK_CLUSTER_SECERT_PATH", "WK_CLUSTER_SECRET_FILE"),
        ("WK_PREVIOUS_MANAGER_TOKEN", "WK_PREVIOUSMANAGERTOKEN"),
        ("WK_AUTH_USER", "WK_AUTH_USERS"),
        ("WK_HOOKS_WORDS_FILE", "WK_HOOKS_WORDS"),
    ] {
        let error = config_error("managerToken: ''", &[(name, "/a")]);
        assert!(error.contains(&format!("did you mean {expected}?")), "{error}");
    }
    assert!(config_error("managerTokenFile: /a", &[]).contains("WK_MANAGERTOKEN_FILE"));
    // May belong to a plugin.
    assert!(config("", &[("WK_WORDS_FILE", "/a")]).hooks.words.is_none());
}
