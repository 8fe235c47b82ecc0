//! Data written by a released build remains fully readable. To add the archives of a release, run
//! `JINDOU_MAKE_RELEASED=<its name> JINDOU_TEST_BINARY=<its jindou> cargo test --workspace --test node
//! released_data_is`. Never regenerate one.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, UNIX_EPOCH},
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use jindou_testkit::{
    TEST_TIMEOUT, api::Api, client::Channel, external_clients::run_checked,
    http_receiver::Receiver, node::Node,
};
use serde_json::{Value, json};

use crate::shim;

const MESSAGE_COUNT: u32 = 40;
const STREAM: &str = "answer";
const DELTAS: [&str; 3] = ["a ", "streamed ", "answer"];

fn archive(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("fixtures/{name}.tar.gz"))
}

fn pack(name: &str, from: &Path) {
    assert!(!archive(name).exists(), "a released fixture must not change");
    run_checked(Command::new("tar").arg("-czf").arg(archive(name)).arg(".").current_dir(from));
}

fn unpack(name: &str, to: &Path) {
    fs::create_dir_all(to).unwrap();
    run_checked(Command::new("tar").arg("-xmzf").arg(archive(name)).arg("-C").arg(to));
}

fn prepare(webhook: &str) -> Node {
    Node::prepare(&[
        ("WK_WEBHOOK_HTTPADDR", webhook),
        ("WK_WEBHOOK_MSGNOTIFYEVENTPUSHINTERVAL", "50ms"),
    ])
}

fn payload(n: u32) -> Vec<u8> {
    // Large payloads are stored in blob files.
    let size = if n.is_multiple_of(10) { 1_500 } else { 10 };
    format!("{n:0size$}").into_bytes()
}

fn event(api: &Api, id: &str, kind: &str, payload: &Value) {
    let body = json!({
        "channel_id": "ann", "channel_type": 1, "client_msg_no": STREAM, "from_uid": "bot",
        "event_id": id, "event_type": kind, "payload": payload,
    });
    api.post("/message/event", &body);
}

/// Populates a node whose webhook receiver is down and saves a backup and its data directory.
fn create_fixtures(release: &str) {
    let mut receiver = Receiver::start();
    receiver.kill();
    let mut node = prepare(&receiver.url());
    node.launch();
    node.wait_ready();
    let api = node.api();
    let group = api.group("club", &["ann", "bob"]);
    for n in 1..=MESSAGE_COUNT {
        let to = if n <= 20 { group.clone() } else { Channel::person("bob") };
        api.send("ann", &to, &format!("no-{n}"), &payload(n));
        if n == 30 {
            // Restart, so that some data is in tables and the rest in journals.
            node.terminate();
            node.launch();
            node.wait_ready();
        }
    }
    let list = json!({"channel_id": "club", "channel_type": 2, "uids": ["eve"]});
    api.post("/channel/whitelist_add", &list);
    let command = json!({"header": {"sync_once": 1}, "from_uid": "ann", "channel_id": "club",
        "channel_type": 2, "client_msg_no": "command", "payload": "Y29tbWFuZA=="});
    api.post("/message/send", &command);
    let stream = json!({"header": {}, "from_uid": "bot", "channel_id": "ann", "channel_type": 1,
        "client_msg_no": STREAM, "is_stream": 1, "payload": "e30="});
    api.post("/message/send", &stream);
    for (n, word) in DELTAS.iter().enumerate() {
        event(&api, &n.to_string(), "stream.delta", &json!({"kind": "text", "delta": word}));
    }
    let backups = tempfile::tempdir().unwrap();
    run_checked(node.command().args(["backup", "create", "--to"]).arg(backups.path()));
    pack(&format!("backup-{release}"), backups.path());
    node.kill();
    fs::remove_dir_all(node.data().join("logs")).unwrap();
    trim_journals(&node.data());
    pack(&format!("node-{release}"), &node.data());
}

/// Removes the zeros that fjall preallocates in journals.
fn trim_journals(path: &Path) {
    for entry in fs::read_dir(path).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            trim_journals(&path);
        } else if path.extension().is_some_and(|end| end == "jnl") {
            let bytes = fs::read(&path).unwrap();
            let end = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
            fs::write(path, &bytes[..end]).unwrap();
        }
    }
}

#[test]
fn released_data_is_fully_readable() {
    if let Ok(release) = std::env::var("JINDOU_MAKE_RELEASED") {
        create_fixtures(&release);
    }
    for name in ["node-6365441", "node-0.5.0"] {
        let receiver = Receiver::start();
        let mut node = prepare(&receiver.url());
        unpack(name, &node.data());
        start_and_check(&mut node, &receiver);
    }
}

#[test]
fn released_backup_is_fully_restored() {
    let (receiver, backups) = (Receiver::start(), tempfile::tempdir().unwrap());
    let mut node = prepare(&receiver.url());
    node.set("WK_CLUSTER_NODEID", "1");
    unpack("backup-0.5.0", backups.path());
    run_checked(node.command().args(["restore", "--send-webhooks", "--from"]).arg(backups.path()));
    start_and_check(&mut node, &receiver);
}

/// Checks everything that [`create_fixtures`] wrote.
fn start_and_check(node: &mut Node, receiver: &Receiver) {
    node.launch();
    node.wait_ready();
    let api = node.api();
    let payloads = |channel: &Channel, reader: &str| -> Vec<_> {
        api.history(reader, channel).into_iter().map(|message| message.payload).collect()
    };
    let expected =
        |numbers: std::ops::RangeInclusive<u32>| numbers.map(payload).collect::<Vec<_>>();
    assert_eq!(payloads(&Channel::group("club"), "bob"), expected(1..=20));
    assert_eq!(payloads(&Channel::person("ann"), "bob"), expected(21..=MESSAGE_COUNT));
    let unread = |channel| api.conversation("bob", channel).unwrap()["unread"].clone();
    assert_eq!((unread("club"), unread("ann")), (json!(20), json!(20)));
    let allowed = api.get("/channel/whitelist?channel_id=club&channel_type=2");
    assert!(allowed.to_string().contains("eve"), "{allowed}");
    let commands = api.post("/message/sync", &json!({"uid": "bob", "message_seq": 0, "limit": 50}));
    assert_eq!(commands[0]["client_msg_no"], "command", "{commands}");
    let read = json!({"login_uid": "ann", "channel_id": "bot", "channel_type": 1, "limit": 10});
    let page = api.post("/channel/messagesync", &read);
    let text = page["messages"][0]["stream_data"].as_str().unwrap_or_default();
    assert_eq!(BASE64_STANDARD.decode(text).unwrap(), DELTAS.concat().into_bytes(), "{page}");
    let delivered =
        receiver.requests().follow(TEST_TIMEOUT, |call| call.text.contains("no-1\"").then_some(()));
    assert!(delivered.is_some(), "the pending webhook event was lost");
    // New writes still work.
    api.send("ann", &Channel::group("club"), "after", b"after");
    assert_eq!(payloads(&Channel::group("club"), "bob").last().unwrap(), b"after");
}

/// Boards without a clock battery boot in 1970. The released build clamped such message IDs to one
/// timestamp and persisted no high-water mark.
#[test]
fn message_ids_increase_after_upgrade_without_clock() {
    const MESSAGE_EPOCH: Duration = Duration::from_millis(1_288_834_974_657);
    for clock_of_then in [Duration::from_hours(1), UNIX_EPOCH.elapsed().unwrap()] {
        let mut node = Node::prepare(&[("LD_PRELOAD", shim::library("clock").to_str().unwrap())]);
        unpack("node-6365441", &node.data());
        let file =
            fs::File::options().write(true).open(node.data().join("data/log.synced")).unwrap();
        file.set_modified(UNIX_EPOCH + clock_of_then).unwrap();
        node.launch();
        node.wait_ready();
        let id = node.api().send("ann", &Channel::person("bob"), "after", b"after");
        let id_time = MESSAGE_EPOCH + Duration::from_millis(u64::try_from(id >> 22).unwrap());
        assert!(id_time > clock_of_then.max(MESSAGE_EPOCH), "{id} has timestamp {id_time:?}");
    }
}
