//! End-to-end tests of configuration loading from file and environment.

#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

use std::ffi::OsString;
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use jindou_api::Right;

use super::*;

fn machine() -> Machine {
    Machine {
        home: Some("/home/u".into()),
        directory: "/srv".into(),
        cores: 2,
        memory: Some(8 << 30),
        addresses: vec![("eth0".to_owned(), Ipv4Addr::new(10, 1, 2, 3))],
        external_ip: None,
    }
}

fn written(file: &str, env: &[(&str, &str)]) -> Written {
    let pairs = tree::yaml(file).unwrap();
    let env = env.iter().map(|(n, t)| (OsString::from(n), OsString::from(t)));
    Written::join(Some((Path::new("wk.yaml"), pairs)), env, None)
}

pub(crate) fn config(file: &str, env: &[(&str, &str)]) -> Config {
    Config::new(&written(file, env), &machine()).unwrap()
}

pub(crate) fn refused(file: &str, env: &[(&str, &str)]) -> String {
    Config::new(&written(file, env), &machine()).unwrap_err().to_string()
}

pub(crate) fn said(config: &Config) -> Vec<String> {
    config.warnings.iter().map(ToString::to_string).collect()
}

#[test]
fn nothing_written_gives_v2s_defaults() {
    let c = config("", &[]);
    assert_eq!(said(&c), Vec::<String>::new());
    assert_eq!(c.root_dir, Path::new("/home/u/wukongim"));
    assert_eq!(c.data_dir, Path::new("/home/u/wukongim/data"));
    let ports = [&c.listen.tcp, &c.listen.ws, &c.listen.http, &c.listen.cluster].map(|l| l.port);
    assert_eq!(ports, [5100, 5200, 5001, 11110]);
    assert_eq!(c.listen.manager.as_ref().unwrap().port, 5300);
    assert_eq!(c.listen.demo.as_ref().unwrap().port, 5172);
    assert_eq!(c.listen.wss, None);
    assert_eq!((c.cluster.node_id, c.cluster.slot_count), (1001, 64));
    assert_eq!(c.jwt.secret, None);
    assert_eq!(c.jwt.expire, Duration::from_secs(30 * 86_400));
    assert_eq!(c.manager_users[0].name, "guest");
    let reads = Right { resource: "*".to_owned(), actions: "r".to_owned() };
    assert_eq!(c.manager_users[0].rights, [reads]);
    let runtime = Runtime { driver: Driver::Auto, shards: 2, pinning: Pinning::Auto };
    assert_eq!(c.runtime, runtime);
    assert_eq!(c.logging.level, Level::Debug);
    assert!(!c.admission.token_auth && c.admission.encryption && !c.admission.person_allow_list);
}

#[test]
fn the_nine_variables_of_the_deployment_guide_work() {
    let c = config(
        "",
        &[
            ("WK_MODE", "release"),
            ("WK_CLUSTER_NODEID", "1"),
            ("WK_INTRANET_TCPADDR", "10.206.0.10:5100"),
            ("WK_CLUSTER_APIURL", "http://10.206.0.10:5001/"),
            ("WK_CLUSTER_SERVERADDR", "10.206.0.10:11110"),
            ("WK_EXTERNAL_WSADDR", "ws://1.2.3.4:15200"),
            ("WK_EXTERNAL_TCPADDR", "1.2.3.4:15100"),
            ("WK_TRACE_PROMETHEUSAPIURL", "http://10.206.0.2:9090"),
            ("WK_CLUSTER_INITNODES", "1@10.206.0.10  2@10.206.0.12\t3@10.206.0.5"),
        ],
    );
    assert_eq!(said(&c), Vec::<String>::new());
    assert_eq!((c.mode, c.logging.level), (Mode::Release, Level::Info));
    let nodes: Vec<_> = c.cluster.init_nodes.iter().map(|m| (m.id, m.addr.as_str())).collect();
    assert_eq!(
        nodes,
        [(1, "10.206.0.10:11110"), (2, "10.206.0.12:11110"), (3, "10.206.0.5:11110")]
    );
    assert_eq!(c.cluster.api_url.as_deref(), Some("http://10.206.0.10:5001"));
    assert_eq!(c.route.ws, "ws://1.2.3.4:15200");
    assert_eq!(c.route.tcp, "1.2.3.4:15100");
    assert_eq!(c.route.intranet_tcp, "10.206.0.10:5100");
    assert_eq!(c.outside.prometheus.as_deref(), Some("http://10.206.0.2:9090"));
}

#[test]
fn zero_means_unset_for_numbers_texts_and_durations_but_not_for_booleans() {
    let c = config(
        "messageRetry: {maxCount: 0, interval: 0}\nmanagerUID: ''\nmanager: {on: false}\nwhitelistOffOfPerson: false",
        &[],
    );
    assert_eq!((c.messaging.retry_max, c.messaging.retry_interval), (5, Duration::from_secs(60)));
    assert_eq!(c.admission.manager_uid, "____manager");
    assert_eq!(c.listen.manager, None);
    assert!(c.admission.person_allow_list);
    assert_eq!(
        said(&c),
        [
            "messageRetry.interval = \"0\" from wk.yaml is invalid (0 means unset); using \"60s\"",
            "messageRetry.maxCount = \"0\" from wk.yaml is invalid (0 means unset); using \"5\"",
        ]
    );
}

#[test]
fn what_cannot_be_used_is_told_with_what_is_used() {
    let c = config(
        "conversation: {systemOn: maybe, on: maybe}\nconnIdleTime: 60\nlogger: {level: 9}\nlimits: {uidMax: 1MiB}\nmode: production\naddr: [a]",
        &[],
    );
    assert!(!c.messaging.system_conversations);
    assert_eq!(c.admission.idle_time, Duration::from_secs(180));
    assert_eq!(c.limits.uid_max, 4 << 10);
    let said = said(&c);
    assert_eq!(said.len(), 8, "{said:#?}");
    assert!(
        said.iter().any(|s| s.contains("connIdleTime") && s.contains("nanoseconds")),
        "{said:#?}"
    );
}

#[test]
fn days_and_bare_numbers_in_booleans_work() {
    let c = config(
        "jwt: {expire: 7d}\ntokenAuthOn: 2\nmessageIdstrOn: 0",
        &[("WK_CONNIDLETIME", "1d")],
    );
    assert_eq!(c.jwt.expire, Duration::from_secs(7 * 86_400));
    assert_eq!(c.admission.idle_time, Duration::from_secs(86_400));
    assert!(c.admission.token_auth && !c.messaging.id_strings);
    assert_eq!(said(&c), Vec::<String>::new());
}

#[test]
fn lists_are_split_at_blanks_or_taken_as_lists() {
    let a = config("webhook: {focusEvents: [msg.offline, msg.notify]}", &[]);
    let b = config("webhook: {focusEvents: msg.offline   msg.notify}", &[]);
    let c = config(
        "webhook: {focusEvents: [x]}",
        &[("WK_WEBHOOK_FOCUSEVENTS", " msg.offline\tmsg.notify ")],
    );
    for c in [a, b, c] {
        assert_eq!(c.outside.webhook_focus, ["msg.offline", "msg.notify"]);
    }
}

#[test]
fn webhook_events_may_have_commas_and_must_exist() {
    let c = config("", &[("WK_WEBHOOK_FOCUSEVENTS", "msg.offline,msg.notify, msg.online")]);
    assert_eq!(c.outside.webhook_focus, ["msg.offline", "msg.notify"]);
    let told = "webhook.focusEvents: item \"msg.online\" is skipped";
    assert!(said(&c)[0].starts_with(told), "{:?}", said(&c));
}

#[test]
fn log_levels_may_be_words() {
    for (word, level) in
        [("warn", Level::Warn), ("INFO", Level::Info), ("error", Level::Error), ("1", Level::Debug)]
    {
        let c = config("", &[("WK_LOGGER_LEVEL", word)]);
        assert_eq!((c.logging.level, said(&c).len()), (level, 0), "{word}");
    }
}

#[test]
fn node_numbers_roles_and_users_are_strict() {
    for id in ["0", "1024", "-1", "x"] {
        let text = refused("", &[("WK_CLUSTER_NODEID", id)]);
        assert!(text.contains("1 to 1023"), "{text}");
    }
    assert_eq!(config("cluster: {nodeId: 1023}", &[]).cluster.node_id, 1023);
    assert_eq!(config("cluster: {role: Proxy}", &[]).cluster.role, Role::Proxy);
    assert!(refused("cluster: {role: boss}", &[]).contains("replica or proxy"));
    let text = refused("", &[("WK_AUTH_USERS", "admin:hunter2")]);
    assert!(text.contains("item 1") && !text.contains("hunter2"), "{text}");
    for name in ["____manager", "____system"] {
        let text = refused("", &[("WK_AUTH_USERS", &format!("{name}:x:*"))]);
        assert!(text.contains("the name is reserved"), "{text}");
    }
    let c = config("", &[("WK_AUTH_USERS", "admin:strong:* guest:guest:[*:r]")]);
    assert_eq!(c.manager_users.len(), 2);
    assert!(!c.show().contains("strong"));
}

#[test]
fn init_nodes_skip_what_v2_skips_and_say_so() {
    let c = config(
        "cluster:\n  nodeId: 2\n  initNodes: ['2@a', 'b', 'x@c', '3@tcp://d:1', '4@e:5@f', '2@g']",
        &[],
    );
    let nodes: Vec<_> = c.cluster.init_nodes.iter().map(|m| (m.id, m.addr.as_str())).collect();
    assert_eq!(nodes, [(2, "g:11110"), (3, "d:1"), (4, "e:5")]);
    assert_eq!(said(&c).len(), 3);
    for bad in ["1@a,2@b", "0@a", "1024@a", "10.0.0.1 10.0.0.2 10.0.0.3", "x@a"] {
        assert!(
            refused("", &[("WK_CLUSTER_INITNODES", bad)]).contains("cluster.initNodes"),
            "{bad}"
        );
    }
    assert_eq!(
        config("", &[("WK_CLUSTER_INITNODES", "1001@[::1]")]).cluster.init_nodes[0].addr,
        "[::1]:11110"
    );
    let c = config("", &[("WK_CLUSTER_INITNODES", "1@a"), ("WK_CLUSTER_SERVERADDR", "z:1")]);
    assert!(said(&c)[0].contains("does not list this node"));
    let c = config("", &[("WK_CLUSTER_INITNODES", "1001@a"), ("WK_CLUSTER_SERVERADDR", "z:1")]);
    assert!(said(&c)[0].contains("differs"));
}

#[test]
fn a_seed_is_one_text_or_the_first_of_a_list_and_anything_else_stops_the_start() {
    for file in [
        "cluster: {seed: '1@h:11110'}",
        "cluster:\n  seed:\n    - 1@h:11110",
        "cluster: {seed: '1@tcp://h:11110'}",
    ] {
        let seed = config(file, &[]).cluster.seed.unwrap();
        assert_eq!((seed.id, seed.addr.as_str()), (1, "h:11110"));
    }
    for file in [
        "cluster: {seed: 'h:1'}",
        "cluster: {seed: '1@h'}",
        "cluster: {seed: 'x@h:1'}",
        "cluster: {seed: [[1]]}",
        "cluster: {seed: '0@h:1'}",
    ] {
        assert!(refused(file, &[]).starts_with("cluster.seed"), "{file}");
    }
    assert_eq!(config("cluster: {seed: ''}", &[]).cluster.seed, None);
}

#[test]
fn nodes_speak_tls_with_all_three_files_or_none() {
    assert_eq!(config("", &[]).cluster.tls, None);
    let c = config(
        "cluster: {tls: {certFile: a.crt, keyFile: a.key}}",
        &[("WK_CLUSTER_TLS_CAFILE", "/ca.crt")],
    );
    let files = TlsFiles {
        cert: "a.crt".into(),
        key: "a.key".into(),
        ca: "/ca.crt".into(),
        node_id_on: false,
    };
    assert_eq!(c.cluster.tls, Some(files));
    assert_eq!(said(&c), said(&config("", &[])));
    let error = refused("cluster: {tls: {certFile: a, caFile: c}}", &[]);
    assert!(error.contains("cluster.tls.keyFile is not"), "{error}");
    let error = refused("", &[("WK_CLUSTER_TLS_KEYFILE", "a")]);
    assert!(error.contains("cluster.tls.certFile is not"), "{error}");
}

#[test]
fn replica_counts_follow_the_nodes_unless_fixed() {
    assert_eq!(config("", &[]).cluster.replica_count, None);
    let c = config("cluster: {slotReplicaCount: 3, channelReplicaCount: 1}", &[]);
    assert_eq!(c.cluster.replica_count, Some(3));
}

#[test]
fn route_addresses_are_derived_from_ip_and_ports() {
    let c = config(
        "addr: tcp://0.0.0.0:6100\nwssAddr: wss://0.0.0.0:5210\nwssConfig: {certFile: c, keyFile: k}",
        &[],
    );
    assert_eq!(c.route.tcp, "10.1.2.3:6100");
    assert_eq!(c.route.ws, "ws://10.1.2.3:5200");
    assert_eq!(c.route.wss, "wss://10.1.2.3:5210");
    assert_eq!(c.route.api, "http://10.1.2.3:5001");
    assert_eq!(c.route.manager, "10.1.2.3:5300");
    assert_eq!(c.route.intranet_tcp, "");
    let c = config("external: {ip: 9.9.9.9, tcpAddr: 'ws://h:1'}", &[]);
    assert_eq!(
        (c.route.tcp.as_str(), c.route.ws.as_str(), c.route.wss.as_str()),
        ("h:1", "ws://9.9.9.9:5200", "")
    );
    let auto = Machine { external_ip: Some("7.7.7.7".to_owned()), ..machine() };
    let c = Config::new(&written("external: {autoGetExternalIP: true}", &[]), &auto).unwrap();
    assert_eq!(c.route.tcp, "7.7.7.7:5100");
}

#[test]
fn a_listener_on_one_address_is_named_by_it() {
    let file = "addr: 'tcp://[::1]:5100'\nwsAddr: ws://127.0.0.1:5200\nhttpAddr: 'localhost:5001'";
    let c = config(file, &[]);
    assert_eq!(
        (c.route.tcp.as_str(), c.route.ws.as_str(), c.route.api.as_str()),
        ("[::1]:5100", "ws://127.0.0.1:5200", "http://localhost:5001")
    );
    assert_eq!(c.route.manager, "10.1.2.3:5300");
    let c = config(file, &[("WK_EXTERNAL_IP", "9.9.9.9")]);
    assert_eq!(c.route.ws, "ws://9.9.9.9:5200", "external.ip overrides the listener address");
}

#[test]
fn addresses_and_tls_files_are_strict() {
    assert!(refused("addr: nonsense", &[]).contains("addr"));
    assert!(refused("httpAddr: 'h:99999'", &[]).contains("httpAddr"));
    assert!(refused("wssAddr: ':5210'\nwssConfig: {certFile: c}", &[]).contains("keyFile"));
    assert!(said(&config("wssConfig: {certFile: c}", &[]))[0].contains("wssAddr is not set"));
    let homeless = Machine { home: None, ..machine() };
    assert!(Config::new(&written("", &[]), &homeless).is_err());
    assert!(Config::new(&written("rootDir: /d", &[]), &homeless).is_ok());
}

#[test]
fn a_relative_root_is_told() {
    let c = config("rootDir: ./wukongimdata", &[]);
    let told = said(&c);
    assert_eq!(told.len(), 1, "{told:?}");
    assert!(told[0].starts_with("rootDir = ./wukongimdata resolves to /srv/wukongimdata from"), "{told:?}");
    assert!(said(&config("dataDir: data", &[]))[0].contains("resolves to /srv/data from"));
    assert_eq!(c.logging.dir, Path::new("./wukongimdata/logs"));
}

#[test]
fn shards_leave_a_core_to_the_lanes_from_four_on() {
    let shards = |cores| {
        let machine = Machine { cores, ..machine() };
        Config::new(&written("", &[]), &machine).unwrap().runtime.shards
    };
    assert_eq!([1, 2, 3, 4, 8].map(shards), [1, 2, 3, 3, 7]);
    assert_eq!(config("shards: 6", &[]).runtime.shards, 6);
}

#[test]
fn g20_what_is_set_and_not_served_is_told_but_never_its_default() {
    let c = config(
        "webhook: {httpAddr: 'http://x', msgNotifyEventPushInterval: 500ms, focusEvents: []}\n\
         auth: {users: ['guest:guest:[*:r]']}\njwt: {secret: hush, expire: 720h, issuer: wukongim}\n\
         logger: {dir: logs, traceOn: false}\nplugin: {timeout: 1000ms}\ntag: {expire: 5m}\n\
         agent: {webhook: {maxPushCount: 0}}",
        &[("WK_DATASOURCE_ADDR", "http://y"), ("WK_PPROFON", "true"), ("WK_LOGGER_DIR", "")],
    );
    let told: Vec<String> = c
        .warnings
        .iter()
        .filter(|n| matches!(n, ConfigWarning::NotServed { .. }))
        .map(ToString::to_string)
        .collect();
    assert_eq!(
        told,
        ["pprofOn from WK_PPROFON", "tag.expire from wk.yaml",]
            .map(|what| format!("{what} is not implemented in this version and has no effect"))
    );
    assert!(!format!("{told:?}").contains("hush"));
}

#[test]
fn the_log_says_which_gateways_are_believed() {
    assert!(config("", &[]).believed().contains("any loopback, private or link-local"));
    let some = config("trustedProxies: [10.0.0.7, 10.1.0.0/16]", &[]);
    assert!(some.believed().ends_with("10.0.0.7, 10.1.0.0/16"), "{}", some.believed());
}

#[test]
fn open_doors_are_named() {
    let doors = config("", &[]).open_doors();
    assert!(doors.iter().any(|d| d.starts_with("managerToken is not set")));
    assert!(doors.iter().any(|d| d.starts_with("tokenAuthOn is false")));
    assert!(doors.iter().any(|d| d.starts_with("auth.users has guest with the password guest")));
    assert!(!doors.iter().any(|d| d.starts_with("jwt.secret")), "a random secret is generated");
    let known = config("jwt: {secret: secret_wukongim}\nmanager: {on: false}", &[]).open_doors();
    assert!(known.iter().any(|d| d.starts_with("jwt.secret is v2.2.5's published default")));
    assert!(!known.iter().any(|d| d.starts_with("auth.users")), "the manager is disabled");
    for words in ["corsOrigins is *", "metrics.token", "demo.on is true", "clientTls is none"] {
        assert!(doors.iter().any(|d| d.starts_with(words)), "{words}: {doors:?}");
    }
    let all = "managerToken: t\ntokenAuthOn: true\nauth: {users: ['a:b:*']}\ndemo: {on: false}\nclientTls: gateway\n\
               corsOrigins: https://a\nmetrics: {token: t}";
    let doors = config(all, &[]).open_doors();
    assert_eq!(doors.len(), 1, "{doors:?}");
    assert!(doors[0].starts_with("users whose uid ends in ___vstr connect without a token"));
    let all = format!("{all}\ncustomerService: {{visitorsOn: false}}");
    assert_eq!(config(&all, &[]).open_doors(), Vec::<String>::new());
    let stressed = config("stress: true\ntokenAuthOn: true", &[]);
    assert!(stressed.admission.token_auth, "stress must not disable authentication");
}

#[test]
fn one_word_closes_everything_and_single_settings_still_win() {
    let c = config("profile: closed\nclientTls: gateway", &[]);
    assert_eq!((said(&c), c.open_doors()), (Vec::new(), Vec::<String>::new()));
    assert!(c.admission.token_auth && c.admission.draws_manager_token);
    assert!(c.admission.visitors_suffix.is_none() && c.admission.origins.is_empty());
    assert!(c.manager_users.is_empty() && c.listen.demo.is_none());
    assert!(!c.metrics.is_open(&c.listen) && c.jwt.expire == Duration::from_secs(12 * 3_600));
    assert!(c.show().contains("tokenAuthOn: true  # profile: closed"), "{}", c.show());
    let c = config(
        "tokenAuthOn: false\nauth: {users: ['a:b:*']}\nmanagerToken: t\ndemo: {on: true}",
        &[("WK_PROFILE", "closed"), ("WK_CLIENTTLS", "none"), ("WK_CORSORIGINS", "https://A.b/")],
    );
    assert!(!c.admission.token_auth && !c.admission.draws_manager_token);
    assert_eq!(
        (c.manager_users.len(), c.admission.origins.as_slice()),
        (1, &["https://a.b".to_owned()][..])
    );
    assert_eq!(c.open_doors().len(), 3, "{:?}", c.open_doors());
}

#[test]
fn a_closed_node_says_what_it_lacks() {
    let lacks = refused("profile: closed\ncluster: {serverAddr: 'a:1'}", &[]);
    assert!(lacks.contains("clientTls: gateway") && lacks.contains("cluster.secret"), "{lacks}");
    let nodes = "profile: closed\nclientTls: gateway\ncluster: {nodeId: 1, initNodes: [1@a, 2@b]}";
    assert!(refused(nodes, &[]).contains("cluster.secret"));
    config(nodes, &[("WK_CLUSTER_SECRET", "hush")]);
    let certificate = "wssConfig: {certFile: c, keyFile: k}";
    let c = config(&format!("profile: closed\n{certificate}"), &[]);
    assert_eq!(c.listen.tls, Tls::Own);
    assert_eq!(
        (c.route.ws.as_str(), c.route.wss.as_str()),
        ("wss://10.1.2.3:5200", "wss://10.1.2.3:5200")
    );
    // A typo must not result in an open node.
    assert!(refused("profile: close", &[]).contains("profile"));
    assert!(refused("", &[("WK_PROFIL", "closed")]).contains("WK_PROFILE"));
    assert!(refused("corsOrigins: app.example.com", &[]).contains("https://app.example.com"));
}

#[test]
fn the_fingerprint_covers_what_a_cluster_must_agree_on() {
    let base = config("", &[]).fingerprint();
    assert_eq!(
        base,
        config("cluster: {nodeId: 7}\nlimits: {httpBodyMax: 64KiB}", &[]).fingerprint()
    );
    for file in ["cluster: {slotCount: 128}", "limits: {channelIdMax: 99}"] {
        assert_ne!(base, config(file, &[]).fingerprint(), "{file}");
    }
}

#[test]
fn secrets_are_never_shown_and_origins_are() {
    let c = config(
        "managerToken: hush1\njwt: {secret: hush2}\nauth: {users: ['a:hush3:*']}\nlogger: {loki: {password: hush4}}",
        &[("WK_ADDR", ":1")],
    );
    let shown = c.show();
    assert!(!shown.contains("hush"), "{shown}");
    assert!(!format!("{c:?}").contains("hush1"));
    for line in [
        "addr: \":1\"  # WK_ADDR",
        "managerToken: \"***\"  # wk.yaml",
        "  secret: \"***\"  # wk.yaml",
        "rootDir: /home/u/wukongim  # derived",
        "shards: 2  # derived",
        "  expire: 30d",
    ] {
        assert!(shown.lines().any(|l| l == line), "{line} is not in\n{shown}");
    }
    assert!(tree::yaml(&shown).is_ok());
}

#[test]
fn only_a_file_that_is_not_there_may_be_left_out() {
    let dir = tempfile::tempdir().unwrap();
    let sources = |name: &str, ignore_missing| Sources {
        file: Some(dir.path().join(name)),
        ignore_missing,
        mode: None,
    };
    let missing = load(&sources("none.yaml", true)).unwrap();
    assert!(missing.warnings[0].is_expected(), "{:?}", said(&missing));
    // Docker creates a directory when the file to mount does not exist.
    std::fs::create_dir(dir.path().join("wk.yaml")).unwrap();
    let directory = load(&sources("wk.yaml", true)).unwrap();
    assert!(said(&directory)[0].contains("is a directory"), "{:?}", said(&directory));
    assert!(!directory.warnings[0].is_expected());
    // Invalid files may contain security settings, so ignoring them could leave the node open.
    std::fs::write(dir.path().join("broken.yaml"), "tokenAuthOn: true\ncluster:\n\tnodeId: 7")
        .unwrap();
    std::fs::write(dir.path().join("wk.conf"), "tokenAuthOn: true").unwrap();
    for name in ["broken.yaml", "wk.conf"] {
        assert!(load(&sources(name, true)).is_err(), "{name}");
    }
    for name in ["none.yaml", "wk.yaml", "broken.yaml", "wk.conf"] {
        assert!(load(&sources(name, false)).is_err(), "{name}");
    }
}

#[test]
fn a_longer_time_than_anybody_waits_is_told() {
    let c = config("cluster: {reqTimeout: 8s}", &[]);
    assert_eq!(c.cluster.request_timeout, Duration::from_secs(5));
    let told = "cluster.reqTimeout = 8s exceeds the maximum; using 5s";
    assert_eq!(said(&c), [told]);
    assert!(c.show().lines().any(|line| line.starts_with("  reqTimeout: 5s")));
    let c = config("cluster: {reqTimeout: 10s}", &[]);
    assert_eq!(said(&c), Vec::<String>::new(), "v2.2.5's default must not warn");
}

/// The settings reference lists every setting with its default.
#[test]
fn the_manual_is_the_table_of_keys() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/settings.md");
    let manual = std::fs::read_to_string(path).unwrap();
    let mut defaults = BTreeMap::new();
    let mut group = "";
    for line in manual.lines() {
        if let Some(title) = line.strip_prefix("## ") {
            group = if title == "Limits" { "limits." } else { "" };
        }
        let mut cells = line.trim_matches('|').split(" | ").map(str::trim);
        if let (Some(names), Some(default)) = (cells.next(), cells.next()) {
            let keys = names.split(", ").map(|name| format!("{group}{}", name.trim_matches('`')));
            defaults.extend(keys.filter_map(|name| Some((keys::find(&name)?.name, default))));
        }
    }
    let faults =
        manual.lines().find(|line| line.contains("a setting that keeps somebody out")).unwrap();
    for key in keys::ALL.iter().filter(|key| key.effect == keys::Effect::Live) {
        let wanted = format!("`{}`", key.default);
        match defaults.get(key.name) {
            Some(told) => {
                assert!(key.default.is_empty() || *told == wanted, "{}: {told}", key.name)
            }
            None => assert!(manual.contains(&format!("`{}`", key.name)), "{} is missing", key.name),
        }
        let name = key.name.strip_prefix("limits.").unwrap_or(key.name);
        assert_eq!(faults.contains(&format!("`{name}`")), key.guards, "{name} in: {faults}");
    }
}

/// The committed example file is up to date.
#[test]
fn the_example_file_is_the_table_of_keys() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("deploy/wk.yaml");
    let file = std::fs::read_to_string(path).unwrap();
    assert!(file == example(), "deploy/wk.yaml is stale: regenerate it with `jindou config --example`");
}

#[test]
fn the_example_file_says_the_defaults() {
    let example = example();
    assert_eq!(tree::yaml(&example), Ok(Vec::new()), "a copy of the example sets nothing");
    let uncommented: String = example
        .lines()
        .map(|line| {
            let bare = line.trim_start();
            match bare.strip_prefix('#') {
                Some(rest) if rest.starts_with(|c: char| c.is_ascii_alphabetic()) => {
                    format!("{}{rest}\n", " ".repeat(line.len() - bare.len()))
                }
                _ => format!("{line}\n"),
            }
        })
        .collect();
    let set = config(&uncommented, &[]);
    let unset = config("", &[]);
    assert_eq!(said(&set), Vec::<String>::new());
    let strip = |c: &Config| {
        let lines: Vec<String> =
            c.show().lines().map(|l| l.split("  # ").next().unwrap().to_owned()).collect();
        lines
    };
    assert_eq!(strip(&set), strip(&unset));
    let live =
        keys::ALL.iter().filter(|k| matches!(k.effect, keys::Effect::Live | keys::Effect::Later));
    let live = live.count();
    assert_eq!(set.in_force.len(), live, "every key that is not ignored is parsed");
}

#[test]
fn the_queue_budget_follows_memory_unless_configured() {
    let mib = |file: &str, memory_gib: usize| {
        let machine = Machine { memory: Some(memory_gib << 30), ..machine() };
        let limits = Config::new(&written(file, &[]), &machine).unwrap().limits;
        [limits.budget.0, limits.output_total_max, limits.state_queue_max].map(|size| size >> 20)
    };
    assert_eq!(mib("shards: 2", 1), [256, 128, 16]);
    assert_eq!(mib("shards: 2", 4), [512, 256, 32]);
    assert_eq!(mib("shards: 2", 64), [1_024, 512, 64]);
    let configured = "{shards: 2, limits: {queueMemoryMax: 4GiB, stateQueueMax: 3MiB}}";
    assert_eq!(mib(configured, 1), [2_048, 1_024, 3]);
    let small = "{shards: 2, limits: {queueMemoryMax: 1MiB}}";
    assert_eq!(mib(small, 64), [256, 128, 16]);
    assert_eq!(
        said(&config(small, &[])),
        ["limits.queueMemoryMax is too small for 2 shard(s); using 512MiB"]
    );
}
