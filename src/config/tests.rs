//! End-to-end tests of configuration loading from file and environment.

#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

use std::{ffi::OsString, net::Ipv4Addr, path::Path, time::Duration};

use jindou_api::Permission;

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

fn raw_config(file: &str, env: &[(&str, &str)]) -> RawConfig {
    let pairs = file_format::yaml(file).unwrap();
    let env = env.iter().map(|(n, t)| (OsString::from(n), OsString::from(t)));
    RawConfig::merge(Some((Path::new("wk.yaml"), pairs)), env, None)
}

pub(crate) fn config(file: &str, env: &[(&str, &str)]) -> Config {
    Config::new(&raw_config(file, env), &machine()).unwrap()
}

pub(crate) fn config_on(file: &str, cores: usize, memory: usize) -> Config {
    let machine = Machine { cores, memory: Some(memory), ..machine() };
    Config::new(&raw_config(file, &[]), &machine).unwrap()
}

pub(crate) fn config_error(file: &str, env: &[(&str, &str)]) -> String {
    Config::new(&raw_config(file, env), &machine()).unwrap_err().to_string()
}

pub(crate) fn warnings_of(config: &Config) -> Vec<String> {
    config.warnings.iter().map(ToString::to_string).collect()
}

#[test]
fn new_node_does_not_miss_wukongims_data_below_an_unexpanded_path() {
    for (setting, old, new) in [
        ("rootDir: ~/chat", "~/chat/data", "chat/data"),
        ("dataDir: $HOME/chat", "$HOME/chat", "chat"),
    ] {
        let [home, directory] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let (home, directory) = (home.path(), directory.path());
        let machine = Machine { home: Some(home.into()), directory: directory.into(), ..machine() };
        let config = Config::new(&raw_config(setting, &[]), &machine).unwrap();
        config.check_unexpanded_data(&machine).unwrap();
        std::fs::create_dir_all(directory.join(old).join("db/wukongimdb")).unwrap();
        let error = config.check_unexpanded_data(&machine).unwrap_err().to_string();
        assert!(error.contains(directory.join(old).to_str().unwrap()), "{error}");

        std::fs::create_dir_all(home.join(new)).unwrap();
        std::fs::write(home.join(new).join("FORMAT"), "").unwrap();
        config.check_unexpanded_data(&machine).unwrap();
    }
}

#[test]
fn defaults_match_v2() {
    let c = config("", &[]);
    assert_eq!(warnings_of(&c), Vec::<String>::new());
    assert_eq!(c.root_dir, Path::new("/home/u/wukongim"));
    assert_eq!(c.data_dir, Path::new("/home/u/wukongim/data"));
    let ports = [&c.listen.tcp, &c.listen.ws, &c.listen.http, &c.listen.cluster].map(|l| l.port);
    assert_eq!(ports, [5100, 5200, 5001, 11110]);
    assert_eq!(c.listen.manager.as_ref().unwrap().port, 5300);
    assert_eq!(c.listen.demo.as_ref().unwrap().port, 5172);
    assert_eq!(c.listen.wss, None);
    assert_eq!((c.cluster.node_id, c.cluster.slot_count), (1001, None));
    assert_eq!(c.jwt.secret, None);
    assert_eq!(c.jwt.expire, Duration::from_secs(30 * 86_400));
    assert_eq!(c.manager_users[0].name, "guest");
    let reads = Permission { resource: "*".to_owned(), actions: "r".to_owned() };
    assert_eq!(c.manager_users[0].permissions, [reads]);
    let runtime = Runtime { driver: Driver::Auto, shards: 2, pinning: Pinning::Auto };
    assert_eq!(c.runtime, runtime);
    assert_eq!(c.logging.level, Level::Debug);
    assert!(c.admission.token_auth && c.admission.encryption && !c.admission.person_allow_list);
}

#[test]
fn deployment_guide_variables_work() {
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
    assert_eq!(warnings_of(&c), Vec::<String>::new());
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
    assert_eq!(c.integrations.prometheus.as_deref(), Some("http://10.206.0.2:9090"));
}

#[test]
fn zero_means_unset_except_for_booleans() {
    let c = config(
        "messageRetry: {maxCount: 0, interval: 0}\nmanagerUID: ''\nmanager: {on: false}\nwhitelistOffOfPerson: false",
        &[],
    );
    assert_eq!((c.core.retry_count_max, c.core.retry_ms), (5, 60_000));
    assert_eq!(c.admission.manager_uid, "____manager");
    assert_eq!(c.listen.manager, None);
    assert!(c.admission.person_allow_list);
    assert_eq!(
        warnings_of(&c),
        [
            "messageRetry.interval = \"0\" from wk.yaml is invalid (0 means unset); using \"1m\"",
            "messageRetry.maxCount = \"0\" from wk.yaml is invalid (0 means unset); using \"5\"",
        ]
    );
}

#[test]
fn every_documented_zero_takes_effect() {
    let allows_zero = |key: &keys::Key| match key.kind {
        keys::Kind::Int(0, _) => true,
        keys::Kind::Int(..) | keys::Kind::Bytes(..) | keys::Kind::Time(..) => {
            key.description.split([' ', ':', ';', ',']).any(|word| word == "0")
        }
        keys::Kind::Text | keys::Kind::Choice(_) | keys::Kind::Bool | keys::Kind::List => false,
    };
    for key in keys::ALL.iter().filter(|key| allows_zero(key)) {
        // A zero that selects another default causes a warning.
        assert_eq!(warnings_of(&config("", &[(&key.env_var(), "0")])), [""; 0], "{}", key.name);
        assert_eq!(key.closed_default, None, "{}", key.name);
    }
    assert_eq!(config("search: {scanMax: 0}", &[]).messaging.search_scan_max, 0);
}

#[test]
fn client_channel_types_are_numbers_or_one_keyword() {
    let read = |list: &str| {
        let config = config(&format!("clientChannelTypes: {list}"), &[]);
        Vec::from_iter(
            (0..=255).filter(|kind| config.admission.client_channel_types.contains(*kind)),
        )
    };
    assert_eq!(["'*'", "none", "0"].map(|list| read(list).len()), [256, 0, 1]);
    for list in ["[1, 2]", "2 1", "'1,2'", "'1, 2'"] {
        assert_eq!(read(list), [1, 2]);
    }
    for invalid in ["[]", "256", "group", "[1, '*']", "[1, none]"] {
        let error = config_error(&format!("clientChannelTypes: {invalid}"), &[]);
        assert!(error.to_lowercase().contains("clientchanneltypes"), "{invalid}: {error}");
    }
}

#[test]
fn invalid_values_warn_and_fall_back() {
    let c = config(
        "conversation: {systemOn: maybe, on: maybe}\nconnIdleTime: 60\nlogger: {level: 9}\nlimits: {uidMax: 1MiB}\nmode: production\naddr: [a]",
        &[],
    );
    assert!(!c.messaging.system_conversations);
    assert_eq!(c.core.idle_ms, 180_000);
    assert_eq!(c.core.uid_size_max, 4 << 10);
    let messages = warnings_of(&c);
    assert_eq!(messages.len(), 8, "{messages:#?}");
    assert!(
        messages.iter().any(|s| s.contains("connIdleTime") && s.contains("nanoseconds")),
        "{messages:#?}"
    );
}

#[test]
fn sizes_and_durations_are_read_as_people_write_them() {
    let c = config(
        "connIdleTime: 10min\nbackup: {retention: 1w, interval: 1 hour}\nstorage: {cacheMax: 512Mi}",
        &[("WK_STORAGE_DISKRESERVE", "1.5GiB")],
    );
    assert_eq!(warnings_of(&c), Vec::<String>::new());
    assert_eq!(c.core.idle_ms, 600_000);
    assert_eq!([c.backup.retention, c.backup.interval].map(|d| d.as_secs()), [604_800, 3_600]);
    assert_eq!((c.memory.block_cache_max, c.storage.disk_reserve), (512 << 20, Some(3 << 29)));
}

#[test]
fn only_ignored_values_fail_the_check() {
    let fails = |file, env| config(file, env).warnings.iter().any(ConfigWarning::ignores_value);
    for file in [
        "connIdleTime: soon",
        "storage: {cacheMax: 1Ki}",
        "shards: [1]",
        "shards: 1\nShards: 2",
        "mode: production",
        "conversation: {systemOn: maybe}",
        "messageRetry: {maxCount: 0}",
        "webhook: {focusEvents: [nothing]}",
        "external: {tcpAddr: '<your-ip>:5100'}",
        "cluster: {reqTimeout: 1m}",
        "limits: {queueMemoryMax: 2Mi}",
        "retention: {interval: 1h, purgeTime: 2h}",
        "wssConfig: {certFile: a}",
        "pprofOn: true",
        "unheardOf: 1",
    ] {
        assert!(fails(file, &[]), "{file}");
    }
    assert!(fails("", &[("WK_SHARDS", "many")]) && fails("", &[("WK_MANAGER", "x")]));
    assert!(!fails("rootDir: data\nretention: {purgeTime: 1m}", &[("WK_SHARDS", "'2'")]));
}

#[test]
fn parses_days_and_numeric_booleans() {
    let c = config(
        "jwt: {expire: 7d}\ntokenAuthOn: 2\nmessageIdstrOn: 0",
        &[("WK_CONNIDLETIME", "1d")],
    );
    assert_eq!(c.jwt.expire, Duration::from_secs(7 * 86_400));
    assert_eq!(c.core.idle_ms, 86_400_000);
    assert!(c.admission.token_auth && !c.messaging.id_strings);
    assert_eq!(warnings_of(&c), Vec::<String>::new());
}

#[test]
fn lists_accept_sequences_and_strings() {
    let a = config("webhook: {focusEvents: [msg.offline, msg.notify]}", &[]);
    let b = config("webhook: {focusEvents: msg.offline   msg.notify}", &[]);
    let c = config(
        "webhook: {focusEvents: [x]}",
        &[("WK_WEBHOOK_FOCUSEVENTS", " msg.offline\tmsg.notify ")],
    );
    for c in [a, b, c] {
        assert_eq!(c.integrations.webhook_focus, ["msg.offline", "msg.notify"]);
    }
}

#[test]
fn webhook_events_may_have_commas_and_must_exist() {
    let c = config("", &[("WK_WEBHOOK_FOCUSEVENTS", "msg.offline,msg.notify, msg.online")]);
    assert_eq!(c.integrations.webhook_focus, ["msg.offline", "msg.notify"]);
    let warnings = "webhook.focusEvents: item \"msg.online\" is skipped";
    assert!(warnings_of(&c)[0].starts_with(warnings), "{:?}", warnings_of(&c));
}

#[test]
fn log_levels_accept_names() {
    for (word, level) in
        [("warn", Level::Warn), ("INFO", Level::Info), ("error", Level::Error), ("1", Level::Debug)]
    {
        let c = config("", &[("WK_LOGGER_LEVEL", word)]);
        assert_eq!((c.logging.level, warnings_of(&c).len()), (level, 0), "{word}");
    }
}

#[test]
fn invalid_node_id_role_or_user_is_fatal() {
    for id in ["0", "1024", "-1", "x"] {
        let text = config_error("", &[("WK_CLUSTER_NODEID", id)]);
        assert!(text.contains("1 to 1023"), "{text}");
    }
    assert_eq!(config("cluster: {nodeId: 1023}", &[]).cluster.node_id, 1023);
    assert_eq!(config("cluster: {role: Proxy}", &[]).cluster.role, Role::Proxy);
    assert!(config_error("cluster: {role: boss}", &[]).contains("replica or proxy"));
    let text = config_error("", &[("WK_AUTH_USERS", "admin:hunter2")]);
    assert!(text.contains("item 1") && !text.contains("hunter2"), "{text}");
    for name in ["____manager", "____system"] {
        let text = config_error("", &[("WK_AUTH_USERS", &format!("{name}:x:*"))]);
        assert!(text.contains("the name is reserved"), "{text}");
    }
    let c = config("", &[("WK_AUTH_USERS", "admin:strong:* guest:guest:[*:r]")]);
    assert_eq!(c.manager_users.len(), 2);
    assert!(!c.to_yaml().contains("strong"));
}

#[test]
fn invalid_init_nodes_are_skipped_with_warning() {
    let c = config(
        "cluster:\n  nodeId: 2\n  initNodes: ['2@a', 'b', 'x@c', '3@tcp://d:1', '4@e:5@f', '2@g']",
        &[],
    );
    let nodes: Vec<_> = c.cluster.init_nodes.iter().map(|m| (m.id, m.addr.as_str())).collect();
    assert_eq!(nodes, [(2, "g:11110"), (3, "d:1"), (4, "e:5")]);
    assert_eq!(warnings_of(&c).len(), 3);
    for bad in ["1@a,2@b", "0@a", "1024@a", "10.0.0.1 10.0.0.2 10.0.0.3", "x@a"] {
        assert!(
            config_error("", &[("WK_CLUSTER_INITNODES", bad)]).contains("cluster.initNodes"),
            "{bad}"
        );
    }
    assert_eq!(
        config("", &[("WK_CLUSTER_INITNODES", "1001@[::1]")]).cluster.init_nodes[0].addr,
        "[::1]:11110"
    );
    let c = config("", &[("WK_CLUSTER_INITNODES", "1@a"), ("WK_CLUSTER_SERVERADDR", "z:1")]);
    assert!(warnings_of(&c)[0].contains("does not list this node"));
    let c = config("", &[("WK_CLUSTER_INITNODES", "1@a"), ("WK_CLUSTER_SEED", "1@a:1")]);
    assert!(!warnings_of(&c).concat().contains("does not list this node"));
    let c = config("", &[("WK_CLUSTER_INITNODES", "1001@a"), ("WK_CLUSTER_SERVERADDR", "z:1")]);
    assert!(warnings_of(&c)[0].contains("differs"));
}

#[test]
fn seed_accepts_string_or_list() {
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
        assert!(config_error(file, &[]).starts_with("cluster.seed"), "{file}");
    }
    assert_eq!(config("cluster: {seed: ''}", &[]).cluster.seed, None);
}

#[test]
fn peer_tls_requires_all_three_files() {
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
    assert_eq!(warnings_of(&c), warnings_of(&config("", &[])));
    let error = config_error("cluster: {tls: {certFile: a, caFile: c}}", &[]);
    assert!(error.contains("cluster.tls.keyFile is not"), "{error}");
    let error = config_error("", &[("WK_CLUSTER_TLS_KEYFILE", "a")]);
    assert!(error.contains("cluster.tls.certFile is not"), "{error}");
}

#[test]
fn zone_is_a_label_or_absent() {
    let zone = |name: &str| config("", &[("WK_CLUSTER_ZONE", name)]).cluster.zone;
    assert_eq!(zone("eu-west-1a\n").as_deref(), Some("eu-west-1a"));
    for name in ["", "$(ZONE)", "zone a", &"a".repeat(64)] {
        assert_eq!(zone(name), None, "{name}");
    }
}

#[test]
fn replica_count_is_automatic_unless_set() {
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
    let c = Config::new(&raw_config("external: {autoGetExternalIP: true}", &[]), &auto).unwrap();
    assert_eq!(c.route.tcp, "7.7.7.7:5100");
}

#[test]
fn bound_listener_advertises_its_address() {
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
    assert!(config_error("addr: nonsense", &[]).contains("addr"));
    assert!(config_error("httpAddr: 'h:99999'", &[]).contains("httpAddr"));
    assert!(config_error("wssAddr: ':5210'\nwssConfig: {certFile: c}", &[]).contains("keyFile"));
    assert!(
        warnings_of(&config("wssConfig: {certFile: c}", &[]))[0].contains("wssAddr is not set")
    );
    let no_home = Machine { home: None, ..machine() };
    assert!(Config::new(&raw_config("", &[]), &no_home).is_err());
    assert!(Config::new(&raw_config("rootDir: /d", &[]), &no_home).is_ok());
}

#[test]
fn relative_root_dir_warns() {
    let c = config("rootDir: ./wukongimdata", &[]);
    let warnings = warnings_of(&c);
    assert_eq!(warnings.len(), 1, "{warnings:?}");
    assert!(
        warnings[0].starts_with("rootDir = ./wukongimdata resolves to /srv/wukongimdata from"),
        "{warnings:?}"
    );
    assert!(warnings_of(&config("dataDir: data", &[]))[0].contains("resolves to /srv/data from"));
    assert_eq!(c.logging.dir, Path::new("./wukongimdata/logs"));
}

#[test]
fn default_shard_count_reserves_storage_core() {
    let shards = |cores| {
        let machine = Machine { cores, ..machine() };
        Config::new(&raw_config("", &[]), &machine).unwrap().runtime.shards
    };
    assert_eq!([1, 2, 3, 4, 8].map(shards), [1, 2, 3, 3, 7]);
    assert_eq!(config("shards: 6", &[]).runtime.shards, 6);
}

#[test]
fn g20_unimplemented_settings_warn_unless_default() {
    let c = config(
        "webhook: {httpAddr: 'http://x', msgNotifyEventPushInterval: 500ms, focusEvents: []}\n\
         auth: {users: ['guest:guest:[*:r]']}\njwt: {secret: hush, expire: 720h, issuer: wukongim}\n\
         logger: {dir: logs, traceOn: false}\nplugin: {timeout: 1000ms}\ntag: {expire: 5m}\n\
         agent: {webhook: {maxPushCount: 0}}",
        &[("WK_DATASOURCE_ADDR", "http://y"), ("WK_PPROFON", "true"), ("WK_LOGGER_DIR", "")],
    );
    let warnings: Vec<String> = c
        .warnings
        .iter()
        .filter(|n| matches!(n, ConfigWarning::Unimplemented { .. }))
        .map(ToString::to_string)
        .collect();
    assert_eq!(
        warnings,
        ["tag.expire from wk.yaml", "pprofOn from WK_PPROFON"]
            .map(|what| format!("{what} is not implemented in this version and has no effect"))
    );
    assert!(!format!("{warnings:?}").contains("hush"));
}

#[test]
fn describes_trusted_proxies() {
    assert!(config("", &[]).describe_trusted_proxies().contains("link-local or 100.64.0.0/10"));
    let some = config("trustedProxies: [10.0.0.7, 10.1.0.0/16]", &[]);
    assert!(
        some.describe_trusted_proxies().ends_with("10.0.0.7, 10.1.0.0/16"),
        "{}",
        some.describe_trusted_proxies()
    );
}

#[test]
fn insecure_settings_warn() {
    let left_to_operator = ["managerToken is not set", "clientTls is none"];
    for defaults in ["", "cluster: {nodeId: 1, initNodes: [1@a, 2@b]}"] {
        assert_eq!(config(defaults, &[]).insecure_settings(), left_to_operator);
    }
    let done = [("WK_MANAGERTOKEN", "t"), ("WK_CLIENTTLS", "gateway")];
    assert_eq!(config("", &done).insecure_settings(), Vec::<String>::new());
    for (file, warning) in [
        ("tokenAuthOn: false", "tokenAuthOn is false"),
        ("customerService: {visitorsOn: true}", "customerService.visitorsOn is true"),
        ("clientCommands: '*'", "clientCommands is *"),
        ("corsOrigins: '*'", "corsOrigins is *"),
        ("jwt: {secret: secret_wukongim}", "jwt.secret is v2.2.5's published default"),
    ] {
        assert_eq!(config(file, &done).insecure_settings(), [warning]);
    }
    let stressed = config("stress: true\ntokenAuthOn: true", &[]);
    assert!(stressed.admission.token_auth, "stress must not disable authentication");
}

#[test]
fn client_commands_are_names_or_one_keyword() {
    use jindou_core::protocol::command::ClientCommands::{All, Only};
    let read = |text: &str| config(text, &[]).admission.client_commands;
    assert_eq!([read(""), read("clientCommands: '*'")], [Only(Vec::new()), All]);
    assert_eq!(read("clientCommands: none"), Only(Vec::new()));
    for list in ["[typing, Call]", "typing Call", "'typing, Call'"] {
        let names = vec!["typing".to_owned(), "Call".to_owned()];
        assert_eq!(read(&format!("clientCommands: {list}")), Only(names));
    }
    for invalid in ["[]", "[none, typing]", "[typing, '*']", "'call*'"] {
        let error = config_error(&format!("clientCommands: {invalid}"), &[]);
        assert!(error.to_lowercase().contains("clientcommands"), "{invalid}: {error}");
    }
}

#[test]
fn closed_profile_sets_overridable_defaults() {
    let c = config("profile: closed\nclientTls: gateway", &[]);
    assert_eq!((warnings_of(&c), c.insecure_settings()), (Vec::new(), Vec::new()));
    assert!(c.admission.token_auth && c.admission.generates_manager_token);
    assert!(c.admission.visitors_suffix.is_none() && c.admission.origins.is_empty());
    assert!(c.manager_users.is_empty() && c.listen.demo.is_none());
    assert!(!c.metrics.is_open(&c.listen) && c.jwt.expire == Duration::from_secs(12 * 3_600));
    assert!(c.to_yaml().contains("on: false  # profile: closed"), "{}", c.to_yaml());
    let c = config(
        "tokenAuthOn: false\nauth: {users: ['a:b:*']}\nmanagerToken: t\ndemo: {on: true}",
        &[("WK_PROFILE", "closed"), ("WK_CLIENTTLS", "none"), ("WK_CORSORIGINS", "https://A.b/")],
    );
    assert!(!c.admission.token_auth && !c.admission.generates_manager_token);
    assert_eq!(
        (c.manager_users.len(), c.admission.origins.as_slice()),
        (1, &["https://a.b".to_owned()][..])
    );
    assert!(c.listen.demo.is_some());
    assert_eq!(c.insecure_settings(), ["tokenAuthOn is false", "clientTls is none"]);
}

#[test]
fn closed_profile_reports_missing_requirements() {
    let error = config_error("profile: closed\ncluster: {serverAddr: 'a:1'}", &[]);
    assert!(error.contains("clientTls: gateway") && error.contains("cluster.secret"), "{error}");
    let nodes = "profile: closed\nclientTls: gateway\ncluster: {nodeId: 1, initNodes: [1@a, 2@b]}";
    assert!(config_error(nodes, &[]).contains("cluster.secret"));
    config(nodes, &[("WK_CLUSTER_SECRET", "hush")]);
    let certificate = "wssConfig: {certFile: c, keyFile: k}";
    let c = config(&format!("profile: closed\n{certificate}"), &[]);
    assert_eq!(c.listen.tls, Tls::Own);
    assert_eq!(
        (c.route.ws.as_str(), c.route.wss.as_str()),
        ("wss://10.1.2.3:5200", "wss://10.1.2.3:5200")
    );
    // A typo must not result in an open node.
    assert!(config_error("profile: close", &[]).contains("profile"));
    assert!(config_error("", &[("WK_PROFIL", "closed")]).contains("WK_PROFILE"));
    assert!(config_error("corsOrigins: app.example.com", &[]).contains("https://app.example.com"));
}

#[test]
fn fingerprint_covers_cluster_wide_settings() {
    let base = config("", &[]).fingerprint(64);
    assert_eq!(
        base,
        config("cluster: {nodeId: 7}\nlimits: {httpBodyMax: 64KiB}", &[]).fingerprint(64)
    );
    assert_ne!(base, config("", &[]).fingerprint(128));
    assert_ne!(base, config("limits: {channelIdMax: 99}", &[]).fingerprint(64));
}

#[test]
fn output_redacts_secrets_and_shows_sources() {
    let c = config(
        "managerToken: hush1\njwt: {secret: hush2}\nauth: {users: ['a:hush3:*']}\nlogger: {loki: {password: hush4}}",
        &[("WK_ADDR", ":1")],
    );
    let shown = c.to_yaml();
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
    assert!(file_format::yaml(&shown).is_ok());
}

#[test]
fn ignore_missing_does_not_ignore_invalid_files() {
    let dir = tempfile::tempdir().unwrap();
    let sources = |name: &str, ignore_missing| Sources {
        file: Some(dir.path().join(name)),
        ignore_missing,
        ..Sources::default()
    };
    let missing = load(&sources("none.yaml", true)).unwrap();
    assert!(missing.warnings[0].is_expected(), "{:?}", warnings_of(&missing));
    // Docker creates a directory when the file to mount does not exist.
    std::fs::create_dir(dir.path().join("wk.yaml")).unwrap();
    let directory = load(&sources("wk.yaml", true)).unwrap();
    assert!(warnings_of(&directory)[0].contains("is a directory"), "{:?}", warnings_of(&directory));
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
fn request_timeout_is_capped_with_warning() {
    let c = config("cluster: {reqTimeout: 8s}", &[]);
    assert_eq!(c.cluster.request_timeout, Duration::from_secs(5));
    let warnings = "cluster.reqTimeout = 8s exceeds the maximum; using 5s";
    assert_eq!(warnings_of(&c), [warnings]);
    assert!(c.to_yaml().lines().any(|line| line.starts_with("  reqTimeout: 5s")));
    let c = config("cluster: {reqTimeout: 10s}", &[]);
    assert_eq!(warnings_of(&c), Vec::<String>::new(), "v2.2.5's default must not warn");
}

#[test]
fn healing_can_be_delayed_or_turned_off() {
    for (text, seconds) in
        [("''", Some(1_800)), ("2h", Some(7_200)), ("off", None), ("false", None)]
    {
        let c = config(&format!("cluster: {{healAfter: {text}}}"), &[]);
        assert_eq!(c.cluster.heal_after, seconds.map(Duration::from_secs));
        assert_eq!(warnings_of(&c), Vec::<String>::new());
        assert_eq!(config(&c.to_yaml(), &[]).cluster.heal_after, c.cluster.heal_after);
    }
}

#[test]
fn core_fields_saturate() {
    let core = config("limits: {sendRateMax: 5000000000}", &[]).core;
    assert_eq!(core.sends_per_second_max, u32::MAX);
}

#[test]
fn example_file_shows_defaults() {
    let example = example();
    assert_eq!(file_format::yaml(&example), Ok(Vec::new()), "a copy of the example sets nothing");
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
    assert_eq!(warnings_of(&set), Vec::<String>::new());
    let strip = |c: &Config| {
        let lines: Vec<String> =
            c.to_yaml().lines().map(|l| l.split("  # ").next().unwrap().to_owned()).collect();
        lines
    };
    assert_eq!(strip(&set), strip(&unset));
    let live = keys::ALL
        .iter()
        .filter(|k| matches!(k.support, keys::Support::Implemented | keys::Support::Unimplemented));
    let live = live.count();
    assert_eq!(set.effective.len(), live, "every key that is not ignored is parsed");
}
