//! End-to-end streams: a backend appends deltas while the node is killed. Each acknowledged delta
//! is stored exactly once, and late readers get the text so far.

use std::{sync::mpsc, thread};

use jindou_testkit::{
    api::Api,
    client::{Channel, Client, Event, Transport},
    eventually,
    node::Node,
};
use serde_json::{Value, json};

/// Deltas per restart, and how many may be unacknowledged at the kill.
const DELTAS: usize = 100;
const IN_FLIGHT: usize = 10;
const TRANSPORTS: [Transport; 3] = [Transport::Tcp, Transport::Json, Transport::Ws];
const NUMBER: &str = "answer";

fn delta_text(n: usize) -> String {
    format!("{n} ")
}

fn text(deltas: impl Iterator<Item = usize>) -> String {
    deltas.map(delta_text).collect()
}

/// Appends to the stream from `bot` to `ann`, retrying until it succeeds. Omits `from_uid`, like
/// backends that rely on the node to infer it.
fn append(api: &Api, id: &str, kind: &str, payload: &Value) -> Value {
    let body = json!({
        "channel_id": "ann", "channel_type": 1, "client_msg_no": NUMBER,
        "event_id": id, "event_type": kind, "payload": payload,
    });
    eventually("the event to be accepted", || {
        api.try_post("/message/event", &body).ok().filter(|reply| reply.status == 200)
    })
    .json()
}

/// The message as `ann` reads it.
fn read(api: &Api) -> Value {
    let body = json!({"login_uid": "ann", "channel_id": "bot", "channel_type": 1, "limit": 10});
    let page = api.post("/channel/messagesync", &body);
    page["messages"][0].clone()
}

fn stream_text(message: &Value) -> String {
    use base64::Engine as _;
    let data = message["stream_data"].as_str().unwrap_or_default();
    let data = base64::prelude::BASE64_STANDARD.decode(data).unwrap();
    String::from_utf8(data).unwrap()
}

/// Receives the client's next delta, with its offset.
fn delta(client: &mut Client) -> (Value, String) {
    client.find("EVENT", |event| match event {
        Event::Stream { kind, data, .. } if kind == "stream.delta" => {
            let delta = data["payload"]["delta"].as_str().unwrap();
            Some((data["text_offset"].clone(), delta.to_owned()))
        }
        _ => None,
    })
}

#[test]
fn stream_resumes_after_kill() {
    let mut node = Node::start();
    let api = node.api();
    let send = json!({
        "header": {"red_dot": 1}, "is_stream": 1, "client_msg_no": NUMBER, "from_uid": "bot",
        "channel_id": "ann", "channel_type": 1, "payload": "e30=",
    });
    api.post("/message/send", &send);
    let ((allow, allowed), (ack_tx, ack_rx)) = (mpsc::channel(), mpsc::channel());
    let backend = thread::spawn({
        let api = api.clone();
        move || {
            for n in allowed {
                let payload = json!({"kind": "text", "delta": delta_text(n)});
                let response = append(&api, &format!("e{n}"), "stream.delta", &payload);
                assert_eq!(response["data"]["from_uid"], "bot", "{response}");
                ack_tx.send(n).unwrap();
            }
        }
    });
    for (round, transport) in (0..).zip(TRANSPORTS) {
        let deltas = round * DELTAS..(round + 1) * DELTAS;
        let so_far = stream_text(&read(&api));
        assert_eq!(so_far, text(0..deltas.start), "a late reader must get the text so far");
        let mut ann = Client::connect(&node, "ann", transport);
        for n in deltas.clone() {
            allow.send(n).unwrap();
        }
        for n in deltas.clone().take(DELTAS - IN_FLIGHT) {
            assert_eq!(ack_rx.recv().unwrap(), n);
            assert_eq!(delta(&mut ann), (text(0..n).len().into(), delta_text(n)), "{transport:?}");
        }
        node.kill();
        node.restart();
        for n in deltas.clone().skip(DELTAS - IN_FLIGHT) {
            assert_eq!(ack_rx.recv().unwrap(), n);
        }
    }
    drop(allow);
    backend.join().unwrap();
    let all = text(0..TRANSPORTS.len() * DELTAS);
    let open = read(&api);
    assert_eq!(stream_text(&open), all);
    assert!(open["end"].is_null() && open["event_meta"]["completed"] == false, "{open}");
    let end = append(&api, "end", "stream.close", &json!({"end_reason": 5}));
    assert_eq!(end["data"]["stream_status"], "closed");
    append(&api, "finish", "stream.finish", &json!({}));
    node.kill();
    node.restart();
    let closed = read(&api);
    assert_eq!(stream_text(&closed), all);
    let (end, reason, meta) = (&closed["end"], &closed["end_reason"], &closed["event_meta"]);
    assert_eq!((end, reason, &meta["completed"]), (&json!(1), &json!(5), &json!(true)));
    assert_eq!(closed["from_uid"], "bot");
    let late = json!({
        "channel_id": "ann", "channel_type": 1, "client_msg_no": NUMBER, "event_id": "late",
        "event_type": "stream.delta", "payload": {"kind": "text", "delta": "!"},
    });
    let late = api.try_post("/message/event", &late).unwrap();
    assert_eq!((late.status, late.json()["msg"].as_str()), (400, Some("stream closed")));
}

#[test]
fn offsets_and_seqs_agree_with_the_history() {
    let node = Node::start();
    let api = node.api();
    let mut send = Api::message("bot", &Channel::person("ann"), NUMBER, b"{}");
    send["is_stream"] = 1.into();
    api.post("/message/send", &send);
    let mut ann = Client::connect(&node, "ann", Transport::Tcp);
    let delta = |text: &str| json!({"kind": "text", "delta": text});
    let events = [
        ("main", "stream.delta", delta("价\n"), 0, "价\n"),
        ("tool", "stream.delta", delta("🙂"), 0, "🙂"),
        ("main", "stream.delta", delta("0"), 4, "价\n0"),
        ("main", "stream.delta", delta(""), 5, "价\n0"),
        ("main", "stream.snapshot", json!({"kind": "text", "text": "é"}), 0, "é"),
        ("main", "stream.delta", delta("0"), 2, "é0"),
        ("tool", "progress", json!({}), 4, "🙂"),
        ("tool", "stream.snapshot", json!({"kind": "card"}), 0, ""),
        ("tool", "stream.delta", delta("x"), 0, "x"),
        ("main", "stream.close", json!({}), 3, "é0"),
    ];
    for (id, (key, kind, payload, offset, text)) in events.into_iter().enumerate() {
        let body = json!({
            "channel_id": "ann", "channel_type": 1, "client_msg_no": NUMBER, "event_key": key,
            "event_id": id.to_string(), "event_type": kind, "payload": payload,
        });
        api.post("/message/event", &body);
        let pushed = ann.find("EVENT", |event| match event {
            Event::Stream { data, .. } => Some(data.clone()),
            _ => None,
        });
        assert_eq!(pushed["text_offset"], offset, "{body}");
        let stored = &read(&api)["event_meta"]["events"][usize::from(key == "tool")];
        assert_eq!(stored["snapshot"]["text"].as_str().unwrap_or(""), text, "{body}");
        assert_eq!(pushed["msg_event_seq"], stored["last_msg_event_seq"].as_u64().unwrap_or(0));
    }
}

#[test]
fn new_node_deduplicates_by_payload_immediately() {
    let node = Node::start();
    let api = node.api();
    let bob = Channel::person("bob");
    let [paid, sent, again] =
        [b"paid", b"sent", b"paid"].map(|deltas| api.send("shop", &bob, "order-1", deltas));
    assert!(paid != sent && paid == again, "{paid} {sent} {again}");
}

/// A node with a stream from `bot` to `ann`, who is online.
fn started_stream() -> (Node, Client) {
    let node = Node::start_with(&[]);
    let ann = Client::connect(&node, "ann", Transport::Tcp);
    let mut message = Api::message("bot", &Channel::person("ann"), NUMBER, b"{}");
    message["is_stream"] = 1.into();
    node.api().post("/message/send", &message);
    (node, ann)
}

#[test]
fn character_split_between_deltas_is_joined() {
    let (mut node, mut ann) = started_stream();
    let append = |node: &Node, id: u8, delta: &str| {
        let body = format!(
            r#"{{"channel_id":"ann","channel_type":1,"client_msg_no":"{NUMBER}","event_id":"{id}",
            "event_type":"stream.delta","payload":{{"kind":"text","delta":"{delta}"}}}}"#
        );
        let reply = node.api().request("POST", "/message/event", body.as_bytes()).unwrap();
        assert_eq!(reply.status, 200);
    };
    // The third is a retry.
    for (id, text) in [(1, r"a\ud83d"), (2, r"\ude00"), (2, r"\ude00"), (3, r"\\ud83d\ud83c")] {
        append(&node, id, text);
    }
    let pushed = [(); 3].map(|()| delta(&mut ann));
    let expected = [(0, "a"), (1, "😀"), (5, r"\ud83d")];
    assert_eq!(pushed, expected.map(|(offset, text)| (json!(offset), text.to_owned())));
    node.kill();
    node.restart();
    append(&node, 4, r"\udf89!");
    append(&node, 5, r"\udf89");
    assert_eq!(stream_text(&read(&node.api())), "a😀\\ud83d🎉!\u{fffd}");
}

#[test]
fn private_substream_is_only_returned_on_request() {
    let (node, mut ann) = started_stream();
    let api = node.api();
    let event = |key: &str, id: &str, kind: &str, visibility: &str| {
        let body = json!({
            "channel_id": "ann", "channel_type": 1, "client_msg_no": NUMBER, "event_key": key,
            "event_id": id, "event_type": kind, "visibility": visibility,
            "payload": {"kind": "text", "delta": id},
        });
        api.post("/message/event", &body);
    };
    event("thoughts", "secret-1", "stream.delta", "Private");
    event("thoughts", "secret-2", "stream.delta", "");
    event("thoughts", "secret-too", "stream.delta", "public");
    event("main", "hello", "stream.delta", "");
    assert_eq!(delta(&mut ann).1, "hello");
    assert!(!read(&api).to_string().contains("secret"));
    event("thoughts", "secret-3", "stream.close", "");
    let message = read(&api);
    assert!(!message.to_string().contains("secret"), "{message}");
    assert_eq!(stream_text(&message), "hello");
    let sync = |include_private: u8| {
        let body = json!({
            "channel_id": "ann", "channel_type": 1, "from_uid": "bot", "client_msg_no": NUMBER,
            "include_private": include_private,
        });
        api.post("/message/eventsync", &body).to_string()
    };
    assert!(!sync(0).contains("secret") && sync(1).contains("secret-1secret-2"));
}
