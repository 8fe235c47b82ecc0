//! Tests of common variations and mistakes in configuration input.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::path::Path;

use super::tests::{config, config_error, warnings_of};

#[test]
fn accepts_yaml_booleans() {
    for yes in ["yes", "on", "Yes", "TRUE", "y", "1"] {
        assert!(config(&format!("tokenAuthOn: {yes}"), &[]).admission.token_auth, "{yes}");
        assert!(config("", &[("WK_TOKENAUTHON", yes)]).admission.token_auth, "{yes}");
    }
    for no in ["no", "off", "No", "0"] {
        let c = config(&format!("tokenAuthOn: {no}\ndemo: {{on: {no}}}"), &[]);
        assert!(!c.admission.token_auth && c.listen.demo.is_none(), "{no}");
        assert_eq!(warnings_of(&c), Vec::<String>::new());
    }
}

#[test]
fn invalid_security_setting_is_fatal_and_redacted() {
    assert!(config_error("tokenAuthOn: ja", &[]).contains("tokenAuthOn = \"ja\""));
    assert!(config_error("", &[("WK_TOKENAUTHON", "2")]).contains("tokenAuthOn"));
    assert!(config_error("managerToken: [x]", &[]).contains("managerToken = \"***\""));
    assert!(config_error("trustedProxies: 10.0.0.0/8 gateway", &[]).contains("gateway"));
    assert!(config_error("limits: {connectionPerIpMax: many}", &[]).contains("connectionPerIpMax"));
    // Zero selects the default.
    assert_eq!(warnings_of(&config("limits: {connectionMax: 0}", &[])).len(), 1);
}

#[test]
fn misspelt_security_setting_is_fatal() {
    for (file, variable, expected) in [
        (
            "tokenAuthOm: false",
            None,
            "`tokenAuthOm` in wk.yaml is not a setting, did you mean tokenAuthOn?",
        ),
        ("cluster: {managerToken: hush}", None, "did you mean managerToken?"),
        ("limits: {connectionPerIPsMax: 9}", None, "did you mean limits.connectionPerIpMax?"),
        ("customerService: {visitorSuffix: ''}", None, "customerService.visitorsSuffix?"),
        (
            "",
            Some(("WK_MANAGER_TOKEN", "hush")),
            "the variable WK_MANAGER_TOKEN is not a setting, did you mean WK_MANAGERTOKEN?",
        ),
        ("", Some(("wk_tokenauthon", "false")), "did you mean WK_TOKENAUTHON?"),
    ] {
        let error = config_error(file, variable.as_slice());
        assert!(error.contains(expected) && !error.contains("hush"), "{error}");
    }
    for (file, variable) in [
        // The intended key is also set, or the value equals its default.
        ("tokenAuthOm: false\ntokenAuthOn: true", None),
        ("tokenAuthOm: true", None),
        ("managerToken: a", Some(("WK_MANAGER_TOKEN", "b"))),
        // Not a security setting.
        ("adr: ':1'", None),
    ] {
        assert_eq!(warnings_of(&config(file, variable.as_slice())).len(), 1, "{file}");
    }
}

#[test]
fn misspelt_setting_is_compared_with_profile_default() {
    let closed = [("WK_PROFILE", "closed"), ("WK_CLIENTTLS", "gateway")];
    assert_eq!(warnings_of(&config("demo: {onn: false}", &closed)).len(), 1);
    assert!(config("demo: {onn: true}", &closed).listen.demo.is_none());
}

#[test]
fn empty_suffix_in_file_disables_visitors() {
    let suffix = |file, variables: &[(&str, &str)]| {
        let variables = [variables, &[("WK_CUSTOMERSERVICE_VISITORSON", "true")]].concat();
        config(file, &variables).admission.visitors_suffix
    };
    let off = "customerService: {visitorsSuffix: ''}";
    assert_eq!(suffix(off, &[]), None);
    assert_eq!(suffix(off, &[("WK_CUSTOMERSERVICE_VISITORSSUFFIX", "_v")]).as_deref(), Some("_v"));
    for usual in ["", "customerService: {visitorsSuffix: }"] {
        let suffix = suffix(usual, &[("WK_CUSTOMERSERVICE_VISITORSSUFFIX", "")]);
        assert_eq!(suffix.as_deref(), Some("___vstr"), "{usual:?}");
    }
}

/// v2.2.5 parses this setting but admits visitors regardless.
#[test]
fn visitors_on_false_disables_visitors() {
    let suffix = |file, variables: &[(&str, &str)]| {
        let config = config(file, variables);
        assert_eq!(warnings_of(&config), Vec::<String>::new());
        config.admission.visitors_suffix
    };
    assert_eq!(suffix("", &[]), None);
    assert_eq!(suffix("customerService: {visitorsSuffix: _v}", &[]), None);
    assert_eq!(suffix("customerService: {visitorsOn: false}", &[]), None);
    assert_eq!(suffix("", &[("WK_CUSTOMERSERVICE_VISITORSON", "false")]), None);
    assert_eq!(suffix("customerService: {visitorsOn: true}", &[]).as_deref(), Some("___vstr"));
    assert!(config_error("customerService: {visitorsOn: nope}", &[]).contains("visitorsOn"));
}

#[test]
fn env_quotes_are_stripped_except_from_secrets() {
    let c = config(
        "",
        &[
            ("WK_EXTERNAL_TCPADDR", "\"1.2.3.4:15100\""),
            ("WK_TOKENAUTHON", "'true'"),
            ("WK_CLUSTER_INITNODES", "\"1001@a 1002@b\""),
            ("WK_MANAGERTOKEN", "\"secret\""),
        ],
    );
    assert_eq!(c.route.tcp, "1.2.3.4:15100");
    assert!(c.admission.token_auth);
    assert_eq!(c.cluster.init_nodes.len(), 2);
    assert!(c.admission.manager_token.as_ref().unwrap().matches("\"secret\""));
    let messages = warnings_of(&c);
    assert_eq!(messages.iter().filter(|line| line.contains("quotes")).count(), 4, "{messages:#?}");
    assert!(!messages.iter().any(|line| line.contains("secret")), "{messages:#?}");
}

#[test]
fn placeholders_are_not_advertised() {
    let file = "external: {ip: 9.9.9.9, tcpAddr: '<your-ip>:5100', wsAddr: 'im.example.com:5200'}";
    let c = config(file, &[("WK_WEBHOOK_HTTPADDR", "http://$BACK_END/hook?token=abc")]);
    assert_eq!(c.route.tcp, "9.9.9.9:5100");
    assert_eq!(c.route.ws, "ws://im.example.com:5200");
    let messages = warnings_of(&c);
    let mentions = |words: &str| messages.iter().any(|line| line.contains(words));
    assert!(mentions("<your-ip>") && mentions("scheme") && mentions("$BACK_END"), "{messages:#?}");
    assert!(!mentions("abc"), "{messages:#?}");
}

#[test]
fn section_whose_settings_became_its_value_is_fatal() {
    for lines in [
        "upgradeHold:true",
        "upgradeHold\u{ff1a}true",
        "upgradeHold=true",
        "upgradeHold true",
        "nodeId:3\n  upgradeHold:true",
        "- upgradeHold: true",
        "- upgradeHold=true",
        "tls:\n    caFile:/ca.pem",
    ] {
        let error = config_error(&format!("cluster:\n  {lines}"), &[]);
        assert!(error.contains("is a section"), "{lines}: {error}");
    }
    assert_eq!(warnings_of(&config("demo: on", &[])).len(), 1);
}

#[test]
fn home_directory_is_expanded() {
    let c = config("rootDir: ~/im\nlogger: {dir: $HOME/logs}", &[("WK_DATADIR", "${HOME}/data")]);
    assert_eq!(c.root_dir, Path::new("/home/u/im"));
    assert_eq!(c.logging.dir, Path::new("/home/u/logs"));
    assert_eq!(c.data_dir, Path::new("/home/u/data"));
    assert_eq!(config("rootDir: /srv/~im", &[]).root_dir, Path::new("/srv/~im"));
}
