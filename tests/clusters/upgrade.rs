//! A rolling upgrade of three nodes to the current build, under writes to small group channels and
//! a large one.
//!
//! The nodes start on the current build by default. `JINDOU_FROM` selects the previous release, as a
//! commit or an absolute path: `JINDOU_FROM=1be96bbe`, `JINDOU_FROM=/usr/bin/jindou`.

use std::{
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

use jindou_testkit::{
    api::Api,
    chat_pairs::StopGuard,
    client::{Channel, Client, SUCCESS, Transport},
    cluster::TestCluster,
    eventually,
    external_clients::repository,
    node::Node,
    server_binary,
};
use serde_json::{Value, json};

use crate::{acked::AckedMessages, large_group::LargeGroup};

/// The channel prefix of each writer. Each uses a different node.
const WRITERS: [&str; 2] = ["a", "b"];

/// Builds the server at a commit, under cargo's target directory.
fn build(commit: &str) -> PathBuf {
    let root = repository("");
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("source-{commit}"));
    std::fs::create_dir_all(&dir).unwrap();
    let mut git = Command::new("git");
    git.args(["archive", commit]).current_dir(root).stdout(Stdio::piped());
    let mut archive = git.spawn().unwrap();
    let mut tar = Command::new("tar");
    tar.arg("-x").current_dir(&dir).stdin(archive.stdout.take().unwrap());
    assert!(tar.status().unwrap().success() && archive.wait().unwrap().success());
    let target = dir.join("target");
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["build", "--release", "--bin", "jindou", "--target-dir"]).arg(&target);
    assert!(cargo.current_dir(&dir).status().unwrap().success());
    target.join("release/jindou")
}

/// Routes that change a message, and read the change.
const CHANGE_ROUTES: [&str; 3] =
    ["/message/revoke", "/channel/messageupdates", "/message/extra/sync"];

/// Sends messages to several Raft groups, and returns the requests that recall them.
fn prepare_recalls(node: &Node) -> Vec<Value> {
    let prepare = |number| {
        let peer = Channel::person(&format!("peer{number}"));
        let id = node.api().send("ann", &peer, "recalled", b"recalled");
        json!({"login_uid": "ann", "channel_id": peer.id, "channel_type": 1, "message_ids": [id]})
    };
    (0..6).map(prepare).collect()
}

fn assert_room_works(nodes: &[Node]) {
    let api = nodes[0].api();
    let room = api.room("show", json!({"backlog": 1}));
    api.post_with_retries("/message/send", &Api::message("host", &room, "hello", b"hello"));
    for (index, node) in nodes.iter().enumerate() {
        let mut viewer = Client::connect(node, &format!("viewer{index}"), Transport::Tcp);
        assert_eq!(viewer.join(&room, &json!({})), SUCCESS);
        assert_eq!(viewer.receive().payload, b"hello");
    }
}

fn check_client_api(nodes: &[Node]) {
    let body = json!({"channel_id": "peer0", "channel_type": 1});
    for api in nodes.iter().map(|node| node.user_api("ann", "any", 0)) {
        for path in ["/channel/messagesync", "/conversation/sync"] {
            eventually(path, || api.try_post_json(path, &body).ok());
        }
    }
}

#[test]
fn rolling_upgrade_loses_nothing() {
    let earlier = match std::env::var("JINDOU_FROM") {
        Ok(path) if path.starts_with('/') => PathBuf::from(path),
        Ok(commit) => build(&commit),
        Err(_) => server_binary(),
    };
    let mut cluster = TestCluster::prepare(3, &[]);
    for node in cluster.iter_mut() {
        node.set_binary(&earlier);
        node.enable_client_api("0");
    }
    cluster.bootstrap();
    let mut written = WRITERS.map(AckedMessages::with_prefix);
    for writer in &mut written {
        writer.write_without_retries(&cluster[0], 24);
    }
    let addresses = cluster.endpoints();
    let mut large = LargeGroup::create(&cluster[0]);
    for uid in large.uids().chain(["ann", "viewer0", "viewer1", "viewer2"]) {
        cluster[0].api().post_with_retries("/user/token", &json!({"uid": uid, "token": "any"}));
    }
    let recalls = prepare_recalls(&cluster[0]);
    for index in 0..3 {
        cluster.await_replicas(index, 3);
        large.cycle(&addresses);
        let mut running = addresses.clone();
        running.remove(index);
        let is_done = AtomicBool::new(false);
        let (before, rest) = cluster.split_at_mut(index);
        let (upgraded, after) = rest.split_first_mut().unwrap();
        let others = before.iter().chain(after.iter());
        thread::scope(|scope| {
            let _stop = StopGuard(&is_done);
            for (writer, node) in written.iter_mut().zip(others) {
                let is_done = &is_done;
                scope.spawn(move || {
                    while !is_done.load(Ordering::Relaxed) {
                        writer.write_with_retries(node, 1);
                    }
                });
            }
            scope.spawn(|| {
                while !is_done.load(Ordering::Relaxed) {
                    large.round(&running);
                }
            });
            let (status, _) = upgraded.terminate();
            assert!(status.success(), "{status}");
            upgraded.set_binary(&server_binary());
            upgraded.restart();
        });
        check_client_api(&cluster);
    }
    cluster.await_replicas(0, 3);
    large.cycle(&addresses);
    println!("large group: {} messages, {} disconnects", large.count(), large.disconnects);
    let count: usize = written.iter().map(AckedMessages::count).sum();
    println!("{count} messages were acknowledged");
    for node in cluster.iter() {
        written.iter().for_each(|writer| writer.check(node));
        large.check(node);
        assert_eq!(node.api().content_epoch(), 0);
    }
    for (body, node) in recalls.iter().zip(cluster.iter().cycle()) {
        let payload = || {
            let peer = Channel::person(body["channel_id"].as_str().unwrap());
            node.api().history("ann", &peer).remove(0).payload
        };
        assert_eq!(payload(), b"recalled");
        CHANGE_ROUTES.iter().for_each(|path| node.api().post_with_retries(path, body));
        assert_eq!(payload(), br#"{"type":1006,"content":""}"#);
    }
    assert_room_works(&cluster);
}
