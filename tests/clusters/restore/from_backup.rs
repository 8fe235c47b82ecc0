//! What `jindou restore` holds back or repeats: retention, later erasures, drills and outages.

use std::{
    fs,
    io::{BufRead as _, BufReader},
    net::TcpListener,
    process::Output,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use jindou_mock_s3::{BUCKET, Fault, MockS3, Provider};
use jindou_testkit::{
    api::Api,
    client::{Channel, Client, Login, Transport},
    cluster::TestCluster,
    eventually,
    node::Node,
};
use serde_json::{Value, json};

use crate::backup::cli;

const SETTINGS: [(&str, &str); 3] = [
    ("WK_CLUSTER_GROUPCOUNT", "2"),
    ("WK_RETENTION_INTERVAL", "300ms"),
    ("WK_TOKENAUTHON", "true"),
];

#[track_caller]
fn run(node: &Node, args: &[&str]) -> String {
    let output = cli(node, args).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[track_caller]
fn run_json(node: &Node, args: &[&str]) -> Value {
    serde_json::from_str(&run(node, &[args, &["--json"]].concat())).unwrap()
}

#[track_caller]
fn assert_fails(output: &Output, code: i32, text: &str) {
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains(text), "{output:?}");
}

/// A node with a message from each member of the group `g`, and a directory for its backups.
fn production() -> (Node, String) {
    let node = Node::start_with(&[&SETTINGS[..], &[("WK_CLUSTER_NODEID", "1")]].concat());
    let members = ["ann", "bob", "cat"];
    let channel = node.api().group("g", &members);
    for uid in members {
        node.api().token(uid, "secret", 0, 0);
        node.api().send(uid, &channel, uid, format!("from {uid}").as_bytes());
    }
    let destination = node.dir().join("backups").to_str().unwrap().to_owned();
    (node, destination)
}

fn back_up(node: &Node, to: &str) -> String {
    run_json(node, &["backup", "create", "--to", to])["id"].as_str().unwrap().to_owned()
}

/// The payloads in `g`.
fn read(api: &Api) -> Option<Vec<String>> {
    let history = api.try_history("ann", &Channel::group("g"), 1).ok()?;
    Some(history.iter().map(|one| String::from_utf8_lossy(&one.payload).into_owned()).collect())
}

fn erase(api: &Api, uid: &str) {
    api.post("/user/erase", &json!({"uid": uid}));
    let path = format!("/user/erase?uid={uid}");
    eventually("the erasure", || (api.get(&path)["state"] == "done").then_some(()));
}

fn can_log_in(node: &Node, uid: &str) -> bool {
    Client::login(node, &Login::new(uid, Transport::Tcp).token("secret")).is_ok()
}

#[test]
fn retention_stays_paused_through_joins_and_restarts_until_resumed() {
    let (old, from) = production();
    let policy = json!({"channel_id": "g", "channel_type": 2, "max_age": 3_600});
    old.api().post("/channel/retention", &policy);
    back_up(&old, &from);

    let mut cluster = TestCluster::prepare(2, &SETTINGS);
    assert_eq!(
        run_json(&cluster[0], &["restore", "--from", &from])["paused"],
        json!(["retention", "logins"])
    );
    cluster[0].restart();
    cluster[0].unpause_logins();
    let policy = json!({"channel_id": "g", "channel_type": 2, "max_count": 1});
    cluster[0].api().post("/channel/retention", &policy);
    cluster.invite(1, 0);
    cluster[1].restart();
    cluster.await_replicas(0, 2);
    cluster.kill_all();
    cluster.launch_all();
    cluster.wait_all();
    let scans =
        || cluster.iter().map(|node| node.metric("jindou_retention_scans_total")).sum::<u64>();
    eventually("several passes", || (scans() >= 8).then_some(()));
    assert_eq!(eventually("a read", || read(&cluster[1].api())).len(), 3);
    for node in cluster.iter() {
        assert_eq!(node.metric("jindou_paused"), 1);
        for text in [node.log(), run(node, &["cluster", "status"])] {
            assert!(text.contains("`jindou cluster unpause retention`"), "{text}");
        }
    }

    run(&cluster[1], &["cluster", "unpause", "retention"]);
    eventually("the trim", || (read(&cluster[0].api())? == ["from cat"]).then_some(()));
    let is_paused = |node: &Node| node.metric("jindou_paused") > 0;
    eventually("every node", || (!cluster.iter().any(is_paused)).then_some(()));
    cluster[0].kill();
    cluster[0].restart();
    assert!(!is_paused(&cluster[0]));
}

#[test]
fn logins_wait_until_lost_removals_are_repeated() {
    let (old, from) = production();
    back_up(&old, &from);
    let mut cluster = TestCluster::prepare(2, &SETTINGS);
    cluster[0].enable_client_api("0");
    assert!(run(&cluster[0], &["restore", "--from", &from]).contains("unpause logins"));
    cluster[0].restart();
    cluster.invite(1, 0);
    cluster[1].restart();
    assert!(!cluster.iter().any(|node| can_log_in(node, "ann")));
    let sync = cluster[0].user_api("ann", "secret", 0).try_post("/conversation/sync", &json!({}));
    assert_eq!(sync.unwrap().status, 503);

    let quit = json!({"uid": "bob", "device_flag": -1});
    cluster[0].api().post_with_retries("/user/device_quit", &quit);
    run(&cluster[0], &["cluster", "unpause", "logins"]);
    eventually("logins", || cluster.iter().all(|node| can_log_in(node, "ann")).then_some(()));
    assert!(!can_log_in(&cluster[1], "bob"));

    // The end of an earlier pause does not cover a forced recovery, nor does a restart.
    cluster.await_replicas(0, 2);
    cluster[1].kill();
    eventually("the recovery", || {
        cluster.run_cli(0, &["cluster", "recover", "1"]).status.success().then_some(())
    });
    assert!(!can_log_in(&cluster[0], "ann"));
    cluster[0].kill();
    cluster[0].restart();
    assert!(!can_log_in(&cluster[0], "ann"));
    cluster[0].unpause_logins();
    eventually("a login", || can_log_in(&cluster[0], "ann").then_some(()));
}

#[test]
fn later_erasures_are_repeated_before_anything_is_served() {
    let (old, from) = production();
    for uid in ["bob", "cat"] {
        old.api().send("ann", &Channel::person(uid), uid, b"private");
    }
    erase(&old.api(), "bob");
    old.api().token("bob", "secret", 0, 0);
    let first = back_up(&old, &from);
    erase(&old.api(), "cat");
    old.api().token("cat", "secret", 0, 0);
    let second = back_up(&old, &from);
    let args = ["restore", "--from", &from, "--backup", &first];

    let mut cluster = TestCluster::prepare(1, &SETTINGS);
    let node = &mut cluster[0];
    let report = run_json(node, &args);
    let later = report["later_erasures"].as_array().unwrap();
    assert!(later.iter().map(|erasure| &erasure["uid"]).eq(["cat"]), "{report}");
    assert_eq!(report["paused"], json!(["clients", "logins"]));
    // With the default interval, an erasure first waits for 5 s.
    node.launch_with(|command| {
        command.env_remove("WK_RETENTION_INTERVAL");
    });
    let body = json!({"login_uid": "ann", "channel_id": "g", "channel_type": 2});
    let reply = eventually("the API", || node.api().try_post("/channel/messagesync", &body).ok());
    assert!(reply.status == 503 && reply.text().contains("restored erasures"), "{}", reply.text());
    eventually("a failing status", || {
        let output = cli(node, &["cluster", "status"]).output().unwrap();
        String::from_utf8_lossy(&output.stderr).contains(" restored erasures").then_some(())
    });
    node.kill();
    node.launch();
    let first_read = eventually("the first read", || read(&node.api()));
    assert!(first_read.contains(&"from ann".into()) && !first_read.contains(&"from cat".into()));
    node.unpause_logins();
    assert_eq!(["bob", "cat"].map(|uid| can_log_in(node, uid)), [true, false]);
    assert_eq!(node.metric("jindou_paused"), 0);
    for uid in ["bob", "cat"] {
        let counts = [(uid, "ann"), ("ann", uid)].map(|(reader, peer)| {
            eventually(reader, || node.api().try_history(reader, &Channel::person(peer), 1).ok())
                .len()
        });
        assert_eq!(counts, [0, 1], "the chat of {uid}");
    }

    fs::remove_dir_all(format!("{from}/data/{second}")).unwrap();
    let mut cluster = TestCluster::prepare(2, &SETTINGS);
    assert_fails(&cli(&cluster[0], &args).output().unwrap(), 3, "--allow-missing-erasures");
    assert_fails(&cli(&cluster[0], &[]).output().unwrap(), 1, "unfinished restore");
    let report = run(&cluster[0], &[&args[..], &["--allow-missing-erasures"]].concat());
    assert!(report.contains(&format!("WARNING: erasures in data/{second}")), "{report}");
    run(&cluster[1], &[&args[..], &["--keep-erased-users"]].concat());
    cluster[1].restart();
    cluster[1].unpause_logins();
    assert!(can_log_in(&cluster[1], "cat"));
    assert!(read(&cluster[1].api()).unwrap().contains(&"from cat".into()));
}

#[test]
fn drill_with_production_settings_calls_nothing_until_enabled() {
    let (old, from) = production();
    back_up(&old, &from);
    // Stands in for all of production's services and peers.
    let services = TcpListener::bind("127.0.0.1:0").unwrap();
    services.set_nonblocking(true).unwrap();
    let addr = services.local_addr().unwrap().to_string();
    let (url, peers) = (format!("http://{addr}/x"), format!("1@{addr} 2@{addr}"));
    let destination = old.dir().join("scheduled");
    let urls = [
        "WK_WEBHOOK_HTTPADDR",
        "WK_AGENT_WEBHOOK_HTTPADDR",
        "WK_HOOKS_BEFORESEND",
        "WK_DATASOURCE_ADDR",
        "WK_PLUGIN_INSTALL",
    ];
    let others = [
        ("WK_WEBHOOK_GRPCADDR", &*addr),
        ("WK_EXTERNAL_TCPADDR", &addr),
        ("WK_CLUSTER_INITNODES", &peers),
        ("WK_MANAGERTOKEN", "production"),
        ("WK_BACKUP_DESTINATION", destination.to_str().unwrap()),
    ];
    let settings = [&SETTINGS[..], &urls.map(|name| (name, &*url)), &others].concat();
    let mut cluster = TestCluster::prepare(3, &settings);
    let report = run_json(&cluster[0], &["restore", "--drill", "--from", &from]);
    let token = report["manager_token"].as_str().unwrap();
    cluster[0].restart();
    run(&cluster[0], &["cluster", "unpause", "logins", "--token", token]);
    for index in [1, 2] {
        run(&cluster[0], &["cluster", "add", &cluster.member(index), "--token", token]);
    }
    cluster.set_seed(1, 0);
    cluster[1].restart();
    // The Helm chart adds nodes with a list instead of a seed.
    let members = cluster.members();
    cluster[2].set("WK_CLUSTER_INITNODES", &members);
    cluster[2].restart();
    cluster[0].kill();
    cluster[0].restart();
    for (node, text) in cluster.iter().zip(["one", "two", "three"]) {
        let api = node.api().with_token(token);
        let body = Api::message("ann", &Channel::group("g"), text, text.as_bytes());
        eventually("a send", || api.try_post_json("/message/send", &body).ok());
        assert!(can_log_in(node, "bob"));
        assert_eq!(api.get("/route")["tcp_addr"], node.tcp());
        assert!(node.api().with_token("production").try_get_json("/route").is_err());
        let status = run(node, &["cluster", "status", "--token", token]);
        assert!(status.contains("PAUSED: this is a drill"), "{status}");
    }
    assert!(services.accept().is_err() && !destination.exists());
    let prune = cli(&cluster[0], &["backup", "prune", "--keep", "1"]).output().unwrap();
    assert_fails(&prune, 1, "this node is a drill");

    run(&cluster[1], &["cluster", "unpause", "integrations", "--token", token]);
    for node in cluster.iter() {
        let api = node.api().with_token("production");
        assert_eq!(eventually("a restart", || api.try_get_json("/route").ok())["tcp_addr"], addr);
    }
    eventually("a call", || services.accept().ok());
}

#[test]
fn restore_waits_out_an_outage_and_can_be_repeated_after_a_kill() {
    let ((old, _), s3) = (production(), MockS3::start(Provider::MinIo, 1));
    let from = format!("s3://{BUCKET}/p");
    let created = cli(&old, &["backup", "create", "--to", &from]).envs(s3.settings()).output();
    assert!(created.as_ref().unwrap().status.success(), "{created:?}");
    let is_down = Arc::new(AtomicBool::new(true));
    let flag = is_down.clone();
    s3.intercept(move |request| {
        (flag.load(Ordering::Relaxed) && request.key.contains("/group")).then_some(Fault::Throttle)
    });
    let mut cluster = TestCluster::prepare(1, &SETTINGS);
    let start_waiting = || {
        let mut command = cli(&cluster[0], &["restore", "--from", &from]);
        let mut child = command.envs(s3.settings()).spawn().unwrap();
        let mut lines = BufReader::new(child.stderr.as_mut().unwrap()).lines().map(Result::unwrap);
        assert!(lines.any(|line| line.starts_with("waiting for the destination")));
        child
    };
    let mut killed = start_waiting();
    killed.kill().unwrap();
    killed.wait().unwrap();
    assert_fails(&cli(&cluster[0], &[]).output().unwrap(), 1, "unfinished restore");
    let patient = start_waiting();
    is_down.store(false, Ordering::Relaxed);
    let output = patient.wait_with_output().unwrap();
    assert!(output.status.success(), "{output:?}");
    cluster[0].restart();
    assert_eq!(read(&cluster[0].api()).unwrap().len(), 3);
    cluster[0].unpause_logins();
    assert_eq!(cluster[0].metric("jindou_paused"), 0, "there is no policy to pause");
}
