//! Moderation of client messages before storage, by a backend hook or a word list (docs/develop/hooks.md).

use std::{
    fs,
    sync::{Arc, Condvar, Mutex},
};

use base64::{Engine, prelude::BASE64_STANDARD};
use jindou_testkit::{
    TEST_TIMEOUT,
    client::{Channel, Client, SUCCESS, Transport},
    eventually,
    http_receiver::Receiver,
    node::Node,
};
use serde_json::{Value, json};

use crate::integrations::webhooks::{metrics, signature};

/// The SENDACK reason for a temporary failure.
const BUSY: u8 = 15;

fn payload_text(message: &Value) -> String {
    let payload = BASE64_STANDARD.decode(message["payload"].as_str().unwrap()).unwrap();
    String::from_utf8(payload).unwrap()
}

/// Builds a hook response with a verdict for each message's payload.
fn moderate(body: &Value, verdict: impl Fn(&str) -> Value) -> String {
    let messages = body.as_array().unwrap().iter();
    Value::from(messages.map(|message| verdict(&payload_text(message))).collect::<Vec<Value>>())
        .to_string()
}

/// Sends a message and returns the SENDACK reason.
fn send(client: &mut Client, to: &Channel, text: &str) -> u8 {
    let client_seq = client.send(to, text, text.as_bytes()).unwrap();
    client.ack(client_seq).reason
}

#[test]
fn client_commands_are_restricted_on_every_transport() {
    let command = |name: &str| json!({"type": 99, "cmd": name}).to_string();
    let node = Node::start_with(&[("WK_CLIENTCOMMANDS", "typing")]);
    let group = node.api().group("g", &["ann", "bob"]);
    let mut bob = Client::connect(&node, "bob", Transport::Tcp);
    for transport in [Transport::Tcp, Transport::Ws, Transport::Json, Transport::JsonTcp] {
        let mut ann = Client::connect(&node, "ann", transport);
        for to in [&group, &Channel::person("bob")] {
            for (name, reason) in [("messageEerase", 11), ("typing", SUCCESS)] {
                let number = format!("{transport:?}");
                let client_seq = ann.send(to, &number, command(name).as_bytes()).unwrap();
                assert_eq!(ann.ack(client_seq).reason, reason, "{transport:?}");
            }
            assert_eq!(bob.receive().payload, command("typing").as_bytes());
        }
    }
    node.api().send("ann", &group, "backend", command("messageEerase").as_bytes());
    assert_eq!(bob.receive().payload, command("messageEerase").as_bytes());
}

#[test]
fn moderated_edit_publishes_only_what_its_user_could_send() {
    const COMMAND: &str = r#"{"type":99,"cmd":"typing"}"#;
    let receiver = Receiver::start();
    receiver.set_responder(|body| {
        moderate(body, |text| match text {
            "spam" => json!({"reason": 77}),
            "darn" => json!({"payload": BASE64_STANDARD.encode("****")}),
            "trick" => json!({"payload": BASE64_STANDARD.encode(COMMAND)}),
            "confuse" => json!({"allow": false}),
            _ => Value::Null,
        })
    });
    let environment = [("WK_HOOKS_BEFORESEND", &*receiver.url()), ("WK_HOOKS_TIMEOUT", "10s")];
    let node = Node::start_with(&environment);
    let api = node.api();
    let group = api.group("g", &["ann"]);
    let id = api.send("ann", &group, "n", b"hello");
    let update = |uid: &str, text: &str, version: u8, moderate: u8| {
        let body = json!({
            "login_uid": uid, "channel_id": "g", "channel_type": 2, "message_id": id,
            "payload": BASE64_STANDARD.encode(text), "request_id": format!("r{version}"),
            "expected_version": version.to_string(), "expected_content_epoch": "0",
            "moderate": moderate,
        });
        api.try_post("/message/update", &body).unwrap().json()
    };
    let reason = |uid: &str, text: &str, version: u8| {
        let response = update(uid, text, version, 1);
        assert_eq!(
            (&response["status"], &response["code"]),
            (&json!(403), &json!("send_rejected"))
        );
        response["reason"].as_u64().unwrap()
    };
    let stored = || api.history("ann", &group).remove(0).payload;
    let reasons = ["spam", "trick", COMMAND, "confuse"].map(|text| reason("ann", text, 0));
    assert_eq!(reasons, [77, 11, 11, 15]);
    assert_eq!(update("", "hi", 0, 1)["code"], "invalid_request");
    let seen = receiver.requests().follow(TEST_TIMEOUT, |call| Some(call.body[0].clone())).unwrap();
    assert_eq!((&seen["message_id"], &seen["from_uid"]), (&json!(id), &json!("ann")));
    assert_eq!(stored(), b"hello");

    let first = update("ann", "darn", 0, 1);
    assert_eq!((&first["data"]["version"], stored()), (&json!("1"), b"****".to_vec()));
    assert_eq!(update("ann", "darn", 0, 1), first, "a retry is not moderated again");
    assert_eq!(update("ann", "spam", 0, 1)["code"], "idempotency_conflict");
    assert_eq!(stored(), b"****");
    assert_eq!((&update("ann", "spam", 1, 0)["status"], stored()), (&json!(200), b"spam".to_vec()));

    // The backend authorizes: neither membership nor flags are checked.
    api.post("/channel", &json!({"channel_id": "g", "channel_type": 2, "ban": 1}));
    assert_eq!((&update("eve", "hi", 2, 1)["status"], stored()), (&json!(200), b"hi".to_vec()));
}

#[test]
fn hook_allows_modifies_or_rejects() {
    let receiver = Receiver::start();
    receiver.set_responder(|body| {
        moderate(body, |text| match text {
            "spam" => json!({"reason": 77}),
            "darn" => json!({"payload": BASE64_STANDARD.encode("****")}),
            _ => Value::Null,
        })
    });
    let environment = [
        ("WK_HOOKS_BEFORESEND", &*receiver.url()),
        ("WK_HOOKS_SECRET", "hush"),
        ("WK_SHARDS", "5"),
    ];
    let node = Node::start_with(&environment);
    let group = node.api().group("g", &["ann", "bob", "eve"]);
    let mut eve = Client::connect(&node, "eve", Transport::Tcp);
    for (uid, transport) in [("ann", Transport::Tcp), ("bob", Transport::Json)] {
        let mut client = Client::connect(&node, uid, transport);
        let reasons = ["hello", "spam", "darn"].map(|text| send(&mut client, &group, text));
        assert_eq!(reasons, [SUCCESS, 77, SUCCESS]);
        assert_eq!(eve.receive().payload, b"hello");
        assert_eq!(eve.receive().payload, b"****");
    }
    node.api().send("ann", &group, "by a backend", b"spam");
    assert_eq!(eve.receive().payload, b"spam");
    let call = receiver.requests().follow(TEST_TIMEOUT, |call| Some(call.clone())).unwrap();
    assert_eq!((&*call.event, &*payload_text(&call.body[0])), ("msg.beforeSend", "hello"));
    assert_eq!(
        (&call.body[0]["from_uid"], &call.body[0]["channel_id"]),
        (&json!("ann"), &json!("g"))
    );
    assert_eq!(call.headers["x-jindou-signature"], signature("hush", &call));
}

#[test]
fn slow_verdict_blocks_no_other_channel() {
    let receiver = Receiver::start();
    let is_over = Arc::new((Mutex::new(false), Condvar::new()));
    let gate = is_over.clone();
    receiver.set_responder(move |body| {
        moderate(body, |text| {
            if text == "slow" {
                drop(gate.1.wait_while(gate.0.lock().unwrap(), |is_over| !*is_over).unwrap());
            }
            Value::Null
        })
    });
    let environment = [("WK_HOOKS_BEFORESEND", &*receiver.url()), ("WK_HOOKS_TIMEOUT", "10s")];
    let node = Node::start_with(&environment);
    let mut ann = Client::connect(&node, "ann", Transport::Tcp);
    let (bob, cid) = (Channel::person("bob"), Channel::person("cid"));
    let slow = ann.send(&bob, "1", b"slow").unwrap();
    let behind = ann.send(&bob, "2", b"behind it").unwrap();
    assert_eq!(ann.deliver(&cid, "3", b"elsewhere").seq, 1);
    *is_over.0.lock().unwrap() = true;
    is_over.1.notify_all();
    assert_eq!([ann.ack(slow).seq, ann.ack(behind).seq], [1, 2]);
}

#[test]
fn unreachable_hook_fails_open_by_channel_type() {
    let mut receiver = Receiver::start();
    let environment = [("WK_HOOKS_BEFORESEND", &*receiver.url()), ("WK_HOOKS_OPENFOR", "1")];
    let node = Node::start_with(&environment);
    let group = node.api().group("g", &["ann"]);
    let mut ann = Client::connect(&node, "ann", Transport::Tcp);
    assert_eq!(send(&mut ann, &group, "0"), SUCCESS);
    receiver.kill();
    for n in 1..9 {
        assert_eq!(send(&mut ann, &group, &n.to_string()), BUSY);
        assert_eq!(send(&mut ann, &Channel::person("bob"), &n.to_string()), SUCCESS);
    }
    let metrics = metrics(&node);
    for line in [
        "jindou_hook_verdicts_total{verdict=\"none_passed\"} 8",
        "jindou_hook_verdicts_total{verdict=\"none_refused\"} 8",
        // The circuit breaker then opens for one second.
        "jindou_hook_failures_total 5",
    ] {
        assert!(metrics.lines().any(|l| l == line), "{line} is missing");
    }
    receiver.restart();
    eventually("a verdict", || (send(&mut ann, &group, "again") == SUCCESS).then_some(()));
}

#[test]
fn word_list_masks_or_rejects() {
    let dir = tempfile::tempdir().unwrap();
    let list = dir.path().join("words.txt");
    fs::write(&list, "darn\n笨蛋\n").unwrap();
    let mut environment = vec![("WK_HOOKS_WORDS", list.to_str().unwrap())];
    let node = Node::start_with(&environment);
    let group = node.api().group("g", &["ann", "bob"]);
    let mut ann = Client::connect(&node, "ann", Transport::Tcp);
    let mut bob = Client::connect(&node, "bob", Transport::Ws);
    ann.deliver(&group, "1", r#"{"type":1,"content":"Darn, 你是笨蛋"}"#.as_bytes());
    assert_eq!(bob.receive().payload, r#"{"type":1,"content":"****, 你是**"}"#.as_bytes());
    fs::write(&list, "heck").unwrap();
    let mut number = 1;
    eventually("the new list", || {
        number += 1;
        ann.deliver(&group, &number.to_string(), b"heck");
        (bob.receive().payload == b"****").then_some(())
    });
    environment.push(("WK_HOOKS_WORDSACTION", "refuse"));
    let node = Node::start_with(&environment);
    let group = node.api().group("g", &["ann"]);
    let mut ann = Client::connect(&node, "ann", Transport::Tcp);
    assert_eq!((send(&mut ann, &group, "heck"), send(&mut ann, &group, "check")), (11, SUCCESS));
}
