//! Undoes mistaken deletions from an encrypted archive, and rejects unusable sources and targets.

use std::{fs, path::Path};

use jindou_backup::now_ms;
use jindou_testkit::{
    TEST_TIMEOUT,
    api::Api,
    client::{Channel, Client, Login, Transport},
    eventually,
    http_receiver::Receiver,
    node::Node,
};
use serde_json::{Value, json};

use super::{cli, files, post, restore};

const KEY_SETTING: &str = "WK_BACKUP_ENCRYPTIONKEY";

fn prepare(webhooks: &Receiver, group_count: &str) -> Node {
    Node::prepare(&[
        (KEY_SETTING, "0123456789abcdef0123456789abcdef"),
        ("WK_CLUSTER_GROUPCOUNT", group_count),
        ("WK_TOKENAUTHON", "true"),
        ("WK_RETENTION_INTERVAL", "300ms"),
        ("WK_WEBHOOK_HTTPADDR", &webhooks.url()),
        ("WK_WEBHOOK_MSGNOTIFYEVENTPUSHINTERVAL", "50ms"),
    ])
}

/// Waits until the present moment can be restored, and returns it.
fn await_archive(node: &Node) -> String {
    let time_ms = now_ms();
    eventually("the archive", || {
        let output = cli(node, &["backup", "list", "--json"]).output().unwrap();
        let listing: Value = serde_json::from_slice(&output.stdout).ok()?;
        (listing["windows"][0]["to_ms"].as_u64()? > time_ms).then_some(())
    });
    jiff::Timestamp::from_millisecond(time_ms.cast_signed()).unwrap().to_string()
}

/// Calls a route as ann, for the channel `g`.
fn call(api: &Api, path: &str, mut body: Value) -> Value {
    for (field, value) in [("channel_id", "g"), ("login_uid", "ann"), ("from_uid", "ann")] {
        body[field] = value.into();
    }
    body["channel_type"] = 2.into();
    post(api, path, &body)
}

/// What clients and backends can see.
fn view(node: &Node) -> Value {
    let (api, login) = (node.api(), Login::new("cat", Transport::Tcp).token("secret"));
    json!({
        "history": call(&api, "/channel/messagesync", json!({"limit": 9})),
        "by_number": call(&api, "/messages", json!({"client_msg_nos": ["first"]})),
        "stream": call(&api, "/message/eventsync", json!({"client_msg_no": "stream"})),
        "conversation": api.conversation("bob", "g"),
        "policy": api.get("/cluster/retention"),
        "erasure": api.get("/user/erase?uid=cat")["state"],
        "can_log_in": Client::login(node, &login).is_ok(),
    })
}

/// The `msg.notify` events up to that of a new message.
fn notified(node: &Node, webhooks: &Receiver) -> Vec<Value> {
    node.api().send("ann", &Channel::group("g"), "new", b"new");
    let mut names = Vec::new();
    webhooks.requests().follow(TEST_TIMEOUT, |request| {
        let events = request.body.as_array().filter(|_| request.event == "msg.notify")?;
        names.extend(events.iter().map(|event| event["client_msg_no"].clone()));
        (names.last()? == "new").then_some(())
    });
    names
}

fn name_of(file: &Path) -> &str {
    file.file_name().unwrap().to_str().unwrap()
}

/// Each failure leaves the node's directory empty.
fn check_errors(node: &Node, from: &Path) {
    let fails = |args: &[&str], key: Option<&str>, code, text: &str| {
        let mut command = cli(node, &["restore", "--from"]);
        let output = command.arg(from).args(args).envs(key.map(|key| (KEY_SETTING, key))).output();
        let output = output.unwrap();
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains(text), "{output:?}");
        assert!(files(&node.data()).iter().all(|file| file.ends_with("data/LOCK")));
    };
    fails(&[], Some("another key of sufficient length"), 4, "key");
    fails(&[], Some(""), 4, "key");
    fails(&["--at", "2001-01-01T00:00:00Z"], None, 1, "2001");
    fails(&["--at", "2101-01-01T00:00:00Z"], None, 1, "2101");
    fails(&["--dir", from.to_str().unwrap()], None, 1, "is not empty");
    for kind in ["group", "archive"] {
        let objects = files(&from.join("data")).into_iter();
        let objects = objects.filter(|file| name_of(file).starts_with(kind));
        let object = objects.max_by_key(|file| file.metadata().unwrap().len()).unwrap();
        let intact = fs::read(&object).unwrap();
        let mut corrupt = intact.clone();
        corrupt[intact.len() / 2] ^= 1;
        fs::write(&object, corrupt).unwrap();
        fails(&[], None, 3, name_of(&object));
        fs::remove_file(&object).unwrap();
        fails(&[], None, 3, name_of(&object));
        fs::write(&object, intact).unwrap();
    }
}

#[test]
fn archive_restores_the_moment_before_a_mistake_or_fails_cleanly() {
    let failing = Receiver::start();
    failing.set_status(503);
    let mut old = prepare(&failing, "4");
    let from = old.dir().join("backups");
    old.set("WK_BACKUP_DESTINATION", from.to_str().unwrap());
    old.restart();
    let api = old.api();
    let channel = api.group("g", &["ann", "bob", "cat"]);
    let first = api.send("ann", &channel, "first", b"first");
    await_archive(&old);

    api.token("cat", "secret", 0, 0);
    api.send("cat", &channel, "second", b"second");
    let edit = json!({
        "message_id": first, "payload": "ZWRpdGVk", "request_id": "r",
        "expected_version": "0", "expected_content_epoch": "0",
    });
    call(&api, "/message/update", edit);
    let event = json!({
        "client_msg_no": "stream", "event_id": "1", "event_type": "stream.snapshot",
        "payload": {"kind": "text", "text": "streamed"},
    });
    call(&api, "/message/event", event);
    api.post("/cluster/retention", &json!({"max_count": 1_000}));
    let (before, time) = (view(&old), await_archive(&old));

    let trim = json!({"channel_id": "g", "channel_type": 2, "through_seq": 1});
    api.post("/messages/retention", &trim);
    api.post("/user/erase", &json!({"uid": "cat"}));
    eventually("the erasure", || (api.get("/user/erase?uid=cat")["state"] == "done").then_some(()));
    api.send("ann", &channel, "third", b"third");
    let after = view(&old);
    assert!(before["can_log_in"] == true && after["can_log_in"] == false);
    assert_ne!(before["history"], after["history"]);
    await_archive(&old);
    old.kill();

    let webhooks = Receiver::start();
    let mut earlier = prepare(&webhooks, "8");
    check_errors(&earlier, &from);
    restore(&earlier, &from, &["--at", &time, "--send-webhooks", "--keep-erased-users"]);
    let again = |args: &[&str]| cli(&earlier, args).arg(&from).output().unwrap().status.code();
    assert_eq!(again(&["restore", "--from"]), Some(1));
    assert_eq!(again(&["restore", "--if-empty", "--from"]), Some(0));
    let verified = cli(&earlier, &["data", "verify"]).output().unwrap();
    assert!(verified.status.success(), "{verified:?}");
    earlier.restart();
    earlier.unpause_logins();
    assert_eq!(view(&earlier), before);
    assert_eq!(notified(&earlier, &webhooks), ["first", "second", "new"]);

    let webhooks = Receiver::start();
    let mut latest = prepare(&webhooks, "2");
    assert!(restore(&latest, &from, &[])["pending_webhooks"].as_u64() > Some(0));
    latest.restart();
    latest.unpause_logins();
    assert_eq!(view(&latest), after);
    assert_eq!(notified(&latest, &webhooks), ["new"]);
    assert!(latest.api().content_epoch() > earlier.api().content_epoch());
}
