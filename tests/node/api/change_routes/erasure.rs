//! A channel that reuses an erased ID inherits only the seq counter.

use std::time::{Duration, Instant};

use jindou_testkit::{
    api::Api,
    client::{Channel, Client, Transport},
    cluster::Nodes,
    env_number,
    node::Node,
    room::CLOSED,
};
use serde_json::{Value, json};

use super::{Chat, base64, rows, with};

fn erasure_of(channel: &Channel) -> Value {
    json!({"channel_id": channel.id, "channel_type": channel.kind, "erase": 1})
}

fn erase(chat: &Chat<'_>, channel: &Channel) {
    let response = chat.post("", "/channel/delete", erasure_of(channel));
    assert_eq!(response, json!({"status": 200, "erased": 1}));
}

fn uids(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("user{number}")).collect()
}

pub fn group(chat: &Chat<'_>) {
    let (api, channel) = (chat.cluster.api(0), &chat.channel);
    chat.post("bob", "/reactions", json!({"message_id": chat.ids[0], "emoji": "+"}));
    chat.post("", "/message/pinned", json!({"message_id": chat.ids[0], "is_pinned": 1}));
    chat.post("", "/channel/retention", json!({"max_count": 50}));
    let message = |number| Api::message("ann", channel, number, b"old");
    chat.post("", "/message/send", with(message("stream0"), json!({"is_stream": 1})));
    chat.post("", "/message/send", with(message("c"), json!({"header": {"sync_once": 1}})));
    // Only the first has a message, and they take several steps.
    let streams = (0..300).map(|number| json!({"client_msg_no": format!("stream{number}")}));
    let event = json!({"event_id": "1", "event_type": "stream.snapshot", "payload": ["old"]});
    for stream in streams.clone() {
        chat.post("", "/message/event", with(stream, event.clone()));
    }
    chat.post("", "/channel/blacklist_add", json!({"uids": ["dan"]}));
    chat.post("", "/channel/whitelist_add", json!({"uids": ["ann"]}));
    let commands = || {
        let id = format!("{}____cmd", channel.id);
        chat.post("", "/channel/messagesync", json!({"channel_id": id, "limit": 9}))["messages"]
            .take()
    };
    assert_eq!(rows(&commands(), "payload"), json!([[base64("old")]]));
    assert_eq!(chat.post("", "/channel/delete", json!({})), json!({"status": 200}));
    assert_eq!(api.history("bob", channel).len(), 4);

    erase(chat, channel);
    erase(chat, channel);
    chat.post("", "/channel", json!({"subscribers": ["bob", "dan"]}));
    assert_eq!([chat.history("dan"), commands()], [json!([]), json!([])]);
    assert_eq!(chat.post("dan", "/reaction/sync", json!({})), json!([]));
    assert_eq!(chat.post("dan", "/message/pinned/sync", json!({}))["messages"], json!([]));
    for stream in streams {
        assert_eq!(chat.post("dan", "/message/eventsync", stream)["data"]["events"], json!([]));
    }
    let policy = api.get(&format!("/channel/retention?channel_id={}&channel_type=2", channel.id));
    assert_eq!(policy["inherit"], 1);
    let mut dan = Client::connect(&chat.cluster.node(1), "dan", Transport::Tcp);
    dan.deliver(channel, "new", b"new");
    assert_eq!(rows(&chat.history("bob"), "message_seq from_uid"), json!([[5, "dan"]]));
    assert_eq!(api.conversation("bob", &channel.id).unwrap()["unread"], 1);
    assert_eq!(api.conversation("cat", &channel.id), None);

    erase(chat, &Channel::group("absent"));
    for (id, kind) in [("", 2), ("g", 0), ("ann", 1)] {
        let body = erasure_of(&Channel { id: id.to_owned(), kind });
        assert_eq!(chat.request("", "/channel/delete", body).status, 400);
    }
}

pub fn room(chat: &Chat<'_>) {
    let api = chat.cluster.api(0);
    let room = api.room("stage", json!({"backlog": 5}));
    let mut viewer = Client::connect(&chat.cluster.node(2), "viewer", Transport::Tcp);
    assert_eq!(viewer.join(&room, &json!({})), 1);
    api.send("ann", &room, "old", b"old");
    assert_eq!(viewer.receive().payload, b"old");
    api.room("stage", json!({"secret": "0123456789abcdef"}));
    for uids in uids(3_000).chunks(1_000) {
        api.post("/room/kick", &json!({"channel_id": "stage", "uids": uids, "seconds": 600}));
    }
    erase(chat, &room);
    assert_eq!(viewer.removed_from(&room), CLOSED);
    assert_eq!(api.request("GET", "/room?channel_id=stage", b"").unwrap().status, 404);

    api.post("/channel", &json!({"channel_id": "stage", "channel_type": room.kind}));
    api.room("stage", json!({"backlog": 5}));
    let mut barred = Client::connect(&chat.cluster.node(2), "user2999", Transport::Tcp);
    assert_eq!(barred.join(&room, &json!({})), 1);
    api.send("ann", &room, "new", b"new");
    assert_eq!(barred.receive().payload, b"new");
}

#[test]
fn erasure_works_under_an_upgrade_hold() {
    let node = Node::start_with(&[("WK_CLUSTER_UPGRADEHOLD", "true")]);
    let channel = node.api().group("g", &["ann"]);
    let mut ann = Client::connect(&node, "ann", Transport::Tcp);
    ann.deliver(&channel, "1", b"hi");
    assert_eq!(node.api().post("/channel/delete", &erasure_of(&channel))["erased"], 1);
    assert!(node.api().history("", &channel).is_empty());
}

/// `JINDOU_MEMBERS` sets its size.
#[test]
fn large_group_is_erased() {
    let nodes = Nodes::start(3, &[]);
    let api = nodes.api(0).with_timeout(Duration::from_secs(240));
    let count = env_number("JINDOU_MEMBERS").unwrap_or(3_500);
    let (channel, members) = (Channel::group("large"), uids(count as usize));
    for uids in members.chunks(500) {
        let body = json!({"channel_id": channel.id, "channel_type": 2, "subscribers": uids});
        api.post_with_retries("/channel/subscriber_add", &body);
    }
    api.send("ann", &channel, "old", b"old");
    let started = Instant::now();
    api.post_with_retries("/channel/delete", &erasure_of(&channel));
    println!("erased in {:?}", started.elapsed());
    api.group(&channel.id, &["bob"]);
    api.send("ann", &channel, "new", b"new");
    assert_eq!(api.history("bob", &channel).len(), 1);
    for uid in members.iter().step_by(999) {
        assert_eq!(api.conversation(uid, &channel.id), None, "{uid}");
    }
}
