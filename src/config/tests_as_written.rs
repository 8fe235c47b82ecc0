//! Tests of common variations and mistakes in configuration input.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::path::Path;

use super::tests::{config, refused, said};

#[test]
fn the_words_of_yaml_for_true_and_false_mean_what_they_say() {
    for yes in ["yes", "on", "Yes", "TRUE", "y", "1"] {
        assert!(config(&format!("tokenAuthOn: {yes}"), &[]).admission.token_auth, "{yes}");
        assert!(config("", &[("WK_TOKENAUTHON", yes)]).admission.token_auth, "{yes}");
    }
    for no in ["no", "off", "No", "0"] {
        let c = config(&format!("tokenAuthOn: {no}\ndemo: {{on: {no}}}"), &[]);
        assert!(!c.admission.token_auth && c.listen.demo.is_none(), "{no}");
        assert_eq!(said(&c), Vec::<String>::new());
    }
}

#[test]
fn a_guard_that_cannot_be_understood_stops_the_start_and_shows_no_secret() {
    assert!(refused("tokenAuthOn: ja", &[]).contains("tokenAuthOn = \"ja\""));
    assert!(refused("", &[("WK_TOKENAUTHON", "2")]).contains("tokenAuthOn"));
    assert!(refused("managerToken: [x]", &[]).contains("managerToken = \"***\""));
    assert!(refused("trustedProxies: 10.0.0.0/8 gateway", &[]).contains("gateway"));
    assert!(refused("limits: {connectionPerIpMax: many}", &[]).contains("connectionPerIpMax"));
    // Zero selects the default.
    assert_eq!(said(&config("limits: {connectionMax: 0}", &[])).len(), 1);
}

#[test]
fn a_misspelt_name_that_would_leave_a_door_open_stops_the_start() {
    for (file, variable, wanted) in [
        (
            "tokenAuthOm: true",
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
        ("", Some(("wk_tokenauthon", "true")), "did you mean WK_TOKENAUTHON?"),
    ] {
        let error = refused(file, variable.as_slice());
        assert!(error.contains(wanted) && !error.contains("hush"), "{error}");
    }
    for (file, variable) in [
        // The intended key is also set, or the value equals its default.
        ("tokenAuthOm: true\ntokenAuthOn: true", None),
        ("tokenAuthOm: false", None),
        ("managerToken: a", Some(("WK_MANAGER_TOKEN", "b"))),
        // Not a security setting.
        ("adr: ':1'", None),
    ] {
        assert_eq!(said(&config(file, variable.as_slice())).len(), 1, "{file}");
    }
}

#[test]
fn visitors_are_switched_off_by_an_empty_ending_in_the_file() {
    let suffix =
        |file, variables: &[(&str, &str)]| config(file, variables).admission.visitors_suffix;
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
fn visitors_are_switched_off_in_plain_words() {
    let suffix = |file, variables: &[(&str, &str)]| {
        let config = config(file, variables);
        assert_eq!(said(&config), Vec::<String>::new());
        config.admission.visitors_suffix
    };
    assert_eq!(suffix("customerService: {visitorsOn: false}", &[]), None);
    assert_eq!(suffix("", &[("WK_CUSTOMERSERVICE_VISITORSON", "false")]), None);
    assert_eq!(suffix("customerService: {visitorsOn: true}", &[]).as_deref(), Some("___vstr"));
    assert!(refused("customerService: {visitorsOn: nope}", &[]).contains("visitorsOn"));
}

#[test]
fn quotes_that_docker_keeps_are_left_out_but_of_secrets() {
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
    assert!(c.admission.manager_token.as_ref().unwrap().is("\"secret\""));
    let said = said(&c);
    assert_eq!(said.iter().filter(|line| line.contains("quotes")).count(), 4, "{said:#?}");
    assert!(!said.iter().any(|line| line.contains("secret")), "{said:#?}");
}

#[test]
fn clients_are_sent_to_no_placeholder() {
    let file = "external: {ip: 9.9.9.9, tcpAddr: '<your-ip>:5100', wsAddr: 'im.example.com:5200'}";
    let c = config(file, &[("WK_WEBHOOK_HTTPADDR", "http://$BACK_END/hook?token=abc")]);
    assert_eq!(c.route.tcp, "9.9.9.9:5100");
    assert_eq!(c.route.ws, "ws://im.example.com:5200");
    let said = said(&c);
    let tells = |words: &str| said.iter().any(|line| line.contains(words));
    assert!(tells("<your-ip>") && tells("scheme") && tells("$BACK_END"), "{said:#?}");
    assert!(!tells("abc"), "{said:#?}");
}

#[test]
fn the_home_directory_is_meant_as_a_shell_means_it() {
    let c = config("rootDir: ~/im\nlogger: {dir: $HOME/logs}", &[("WK_DATADIR", "${HOME}/data")]);
    assert_eq!(c.root_dir, Path::new("/home/u/im"));
    assert_eq!(c.logging.dir, Path::new("/home/u/logs"));
    assert_eq!(c.data_dir, Path::new("/home/u/data"));
    assert_eq!(config("rootDir: /srv/~im", &[]).root_dir, Path::new("/srv/~im"));
}
