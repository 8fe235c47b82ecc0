//! Physical purge: removed content leaves every file of every node.

use std::{collections::BTreeSet, os::unix::fs::symlink, thread};

use jindou_testkit::{
    REBALANCE_TIMEOUT, api::Api, client::Channel, cluster::TestCluster, eventually,
    eventually_within, file_search::search, http, node::Node,
};
use nix::sys::statvfs::statvfs;
use serde_json::{Value, json};

/// Each is a channel, its only sender and the name of its markers.
const FATES: [&str; 6] = ["live", "edited", "recalled", "trimmed", "expired", "erased"];

/// Repetitive, so that it cannot be found in compressed data without decompressing that.
fn marker(fate: &str, shape: &str) -> String {
    format!("{fate}.{shape}.").repeat(4)
}

fn markers(fates: &[&str]) -> Vec<String> {
    let of = |fate: &&str| ["small", "run", "blob", "stream"].map(|shape| marker(fate, shape));
    // A stream cannot be edited, and an expiring one could close before its event.
    let unused = ["edited", "expired"].map(|fate| marker(fate, "stream"));
    fates.iter().flat_map(of).filter(|text| !unused.contains(text)).collect()
}

fn post(api: &Api, path: &str, fate: &str, mut body: Value) -> Value {
    (body["channel_id"], body["channel_type"]) = (fate.into(), 2.into());
    body["login_uid"] = fate.into();
    eventually(path, || api.try_post_json(path, &body).ok())
}

fn stream_event(fate: &str) -> Value {
    json!({
        "channel_id": fate, "channel_type": 2,
        "from_uid": fate, "client_msg_no": format!("{fate}-stream"), "event_id": "1",
        "event_type": "stream.delta", "payload": {"kind": "text", "delta": marker(fate, "stream")},
    })
}

/// Stores a channel's markers, and returns the message IDs.
fn write(api: &Api, fate: &str) -> Vec<String> {
    post(api, "/channel", fate, json!({"subscribers": [fate, "reader"]}));
    let send = |name: &str, payload: &str| {
        let number = format!("{fate}-{name}");
        let mut body = Api::message(fate, &Channel::group(fate), &number, payload.as_bytes());
        body["is_stream"] = u8::from(name == "stream").into();
        body["expire"] = u8::from(fate == "expired").into();
        post(api, "/message/send", fate, body)["data"]["message_id"].to_string()
    };
    // Together the blobs are large enough that a shutdown flushes them.
    let mut ids = vec![send("small", &marker(fate, "small"))];
    let blob = marker(fate, "blob") + &"x".repeat(30_000);
    ids.extend((0..7).map(|n| send(&format!("blob{n}"), &blob)));
    thread::scope(|scope| {
        let sends = ["a", "b", "c", "d", "e", "f"]
            .map(|name| scope.spawn(move || send(name, &marker(fate, "run"))));
        ids.extend(sends.map(|send| send.join().unwrap()));
    });
    if markers(&[fate]).contains(&marker(fate, "stream")) {
        ids.push(send("stream", "{}"));
        post(api, "/message/event", fate, stream_event(fate));
    }
    ids
}

fn found_in(node: &Node, directory: &str) -> BTreeSet<String> {
    let found = search(&node.data().join(directory), &markers(&FATES));
    found.into_iter().map(|(marker, _)| marker).collect()
}

fn is_purged(node: &Node) -> bool {
    let metrics = http::request(&node.manager(), "GET", "/metrics", b"").unwrap().text();
    metrics.lines().any(|line| line.starts_with("jindou_purge_lag_seconds") && line.ends_with(" 0"))
}

fn await_purge(node: &Node) {
    let live: BTreeSet<_> = markers(&["live"]).into_iter().collect();
    eventually_within(REBALANCE_TIMEOUT, "only live markers in the node's files", || {
        (is_purged(node) && found_in(node, "") == live).then_some(())
    });
    assert!(!node.log().contains("purge failed"), "{}", node.log());
}

/// Puts a node's data on tmpfs if there is room: a purge mostly waits for the disk.
fn use_memory(node: &Node) -> Option<tempfile::TempDir> {
    let has_room =
        statvfs("/dev/shm").is_ok_and(|fs| fs.blocks_available() * fs.fragment_size() > 4 << 30);
    let dir = has_room.then(|| tempfile::tempdir_in("/dev/shm").unwrap())?;
    symlink(dir.path(), node.data()).unwrap();
    Some(dir)
}

#[test]
fn removed_content_leaves_all_files_of_all_nodes() {
    // Declared first, so that they outlive the nodes.
    let mut dirs = Vec::new();
    let environment = [("WK_CLUSTER_GROUPCOUNT", "2")];
    let mut cluster = TestCluster::prepare(3, &environment);
    dirs.extend(cluster.iter().map(use_memory));
    cluster.bootstrap();
    let api = cluster[0].api();
    let [_, edited, recalled, trimmed, _] =
        ["live", "edited", "recalled", "trimmed", "erased"].map(|fate| write(&api, fate));
    assert!(cluster.iter().all(is_purged), "nothing has been removed yet");
    // A retention pass may remove these a second later.
    write(&api, "expired");
    let all: BTreeSet<_> = markers(&FATES).into_iter().collect();
    eventually("consistent replicas", || {
        cluster.run_cli(0, &["cluster", "verify"]).status.success().then_some(())
    });
    for node in cluster.iter_mut() {
        node.terminate();
        assert_eq!(found_in(node, ""), all);
        assert!(found_in(node, "data/state/keyspaces").contains(&marker("recalled", "blob")));
        node.set("WK_RETENTION_PURGETIME", "4s");
    }

    let (running, stopped) = cluster.split_at_mut(2);
    running.iter_mut().for_each(Node::launch);
    for node in &mut *running {
        node.wait_ready();
    }
    for id in edited {
        let edit = json!({
            "message_id": id, "payload": "bmV3", "request_id": "r",
            "expected_version": "0", "expected_content_epoch": "0",
        });
        post(&api, "/message/update", "edited", edit);
    }
    post(&api, "/message/revoke", "recalled", json!({"message_ids": recalled}));
    post(&api, "/messages/retention", "trimmed", json!({"through_seq": trimmed.len()}));
    eventually("erasure", || api.try_post_json("/user/erase", &json!({"uid": "erased"})).ok());
    running.iter().for_each(await_purge);

    // The logs are gone, so this node gets snapshots.
    stopped[0].launch();
    stopped[0].wait_ready();
    await_purge(&stopped[0]);
    eventually("consistent replicas", || {
        cluster.run_cli(0, &["cluster", "verify"]).status.success().then_some(())
    });
}

#[test]
fn single_node_purges_its_log_and_survives_a_crash() {
    let mut node = Node::start_with(&[("WK_RETENTION_PURGETIME", "1s"), ("WK_SHARDS", "1")]);
    let api = node.api();
    let [live, recalled] = ["live", "recalled"].map(|fate| write(&api, fate));
    assert_eq!(found_in(&node, ""), markers(&["live", "recalled"]).into_iter().collect());
    post(&api, "/message/revoke", "recalled", json!({"message_ids": recalled}));
    await_purge(&node);

    // Retries store nothing, but put the content into the log again.
    let payload = marker("recalled", "small");
    let id =
        api.send("recalled", &Channel::group("recalled"), "recalled-small", payload.as_bytes());
    assert_eq!(id.to_string(), recalled[0]);
    await_purge(&node);
    api.try_post_json("/message/event", &stream_event("recalled")).unwrap_err();
    await_purge(&node);

    let channel = Channel::group("live");
    api.send("live", &channel, "last", b"only in the write-ahead log");
    node.kill();
    node.launch();
    node.wait_ready();
    assert_eq!(api.history("reader", &channel).len(), live.len() + 1);
}
