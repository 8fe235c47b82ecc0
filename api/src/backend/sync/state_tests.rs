//! What a sync reports besides new messages: listing, settings, members and stalled streams.

#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde_json::{Value, json};

use crate::{search, test_node::Node};

const SETTINGS: &str = "/conversations/settings";

fn group(id: &str) -> Value {
    json!({"channel_id": id, "channel_type": 2})
}

fn bob() -> Value {
    json!({"uid": "bob"})
}

/// A node with groups of Ann and Bob.
fn with_groups(ids: &[&str]) -> Node {
    let node = Node::new();
    for id in ids {
        node.post("/channel", &[&group(id), &json!({"subscribers": ["ann", "bob"]})]);
    }
    node.wait(1);
    node
}

fn send(node: &Node, id: &str, number: &str, is_stream: u8) {
    let payload = BASE64_STANDARD.encode(r#"{"type":1,"content":""}"#);
    let message = json!({"from_uid": "ann", "client_msg_no": number, "payload": payload, "is_stream": is_stream});
    node.post("/message/send", &[&group(id), &message]);
}

fn append(node: &Node, number: &str, event_type: &str, text: &str, visibility: &str) {
    let event = json!({"client_msg_no": number, "event_id": text, "event_type": event_type,
        "visibility": visibility, "payload": {"kind": "text", "delta": text}});
    node.post("/message/event", &[&group("g"), &event]);
}

/// One of Bob's devices, which follows the group `g`.
#[derive(Default)]
struct Device {
    cursor: Value,
}

impl Device {
    /// The group's update; `null` if there is none. A second sync must find nothing.
    fn sync(&mut self, node: &Node) -> Value {
        let mut next = || {
            let chats =
                json!({"chats": [{"channel_id": "g", "channel_type": 2, "cursor": self.cursor}]});
            let update = node.post("/sync", &[&bob(), &chats])["chats"][0].clone();
            if !update.is_null() {
                self.cursor = update["cursor"].clone();
            }
            update
        };
        let update = next();
        assert!(update["state"] == "gone" || next().is_null(), "{update}");
        update
    }
}

fn numbers(update: &Value) -> Vec<&str> {
    let messages = update["messages"].as_array().unwrap();
    messages.iter().map(|message| message["client_msg_no"].as_str().unwrap()).collect()
}

fn listed(node: &Node) -> Vec<Value> {
    let response = node.post("/sync", &[&bob()]);
    response["chats"].as_array().unwrap().iter().map(|chat| chat["channel_id"].clone()).collect()
}

#[test]
fn each_setting_changes_alone_and_only_for_its_user() {
    let (node, mut device) = (with_groups(&["g"]), Device::default());
    device.sync(&node);
    let (unset, longest) = (Value::Null, "字".repeat(341) + "!");
    for (fields, expected) in [
        (json!({"muted": true}), json!([true, unset, unset])),
        (json!({"data": longest, "pinned": true}), json!([true, true, longest])),
        (json!({"muted": false}), json!([unset, true, longest])),
        (json!({"data": "", "pinned": false}), json!([unset, unset, unset])),
    ] {
        node.post(SETTINGS, &[&group("g"), &bob(), &fields]);
        let update = device.sync(&node);
        assert_eq!(update["reset"], false);
        assert_eq!(json!([update["muted"], update["pinned"], update["data"]]), expected);
    }
    node.post(SETTINGS, &[&group("g"), &json!({"uid": "ann", "muted": true})]);
    assert_eq!(device.sync(&node), Value::Null);

    for (uid, data, status) in
        [("bob", json!(longest + "!"), 400), ("bob", unset, 400), ("eve", json!("x"), 403)]
    {
        let body = json!({"uid": uid, "channel_id": "g", "channel_type": 2, "data": data});
        assert_eq!(node.api.post(SETTINGS, &body.to_string()).0, status, "{body}");
    }
}

#[test]
fn pinned_chat_is_not_displaced() {
    let mut node = with_groups(&["a", "b", "c"]);
    node.api.api.state.settings.conversation_count_max = 2;
    for id in ["a", "b", "c"] {
        send(&node, id, "1", 0);
        node.wait(1);
    }
    assert_eq!(listed(&node), ["c", "b"]);
    node.post(SETTINGS, &[&group("a"), &bob(), &json!({"pinned": true})]);
    assert_eq!(listed(&node), ["c", "b", "a"]);
}

#[test]
fn erased_group_leaves_no_settings_to_its_next_members() {
    let node = with_groups(&["g"]);
    node.post(SETTINGS, &[&group("g"), &bob(), &json!({"muted": true, "data": "draft"})]);
    node.post("/channel/delete", &[&group("g"), &json!({"erase": 1})]);
    node.post("/channel", &[&group("g"), &json!({"subscribers": ["bob"], "disband": 0})]);
    let update = Device::default().sync(&node);
    assert_eq!(
        json!([update["member_count"], update["muted"], update["data"]]),
        json!([1, null, null])
    );
}

#[test]
fn member_count_follows_every_change() {
    let (node, mut device) = (with_groups(&["g"]), Device::default());
    let mut version = device.sync(&node)["members_version"].as_u64().unwrap();
    for (path, fields, count) in [
        ("/channel/subscriber_add", json!({"subscribers": ["cat", "dan"]}), 4),
        ("/channel/subscriber_remove", json!({"subscribers": ["ann"]}), 3),
    ] {
        node.post(path, &[&group("g"), &fields]);
        let update = device.sync(&node);
        assert_eq!(update["member_count"], count);
        let old = std::mem::replace(&mut version, update["members_version"].as_u64().unwrap());
        assert!(old < version);
        node.post(path, &[&group("g"), &fields]);
        assert_eq!(device.sync(&node), Value::Null, "a repetition changes nothing");
    }
    // A patch must keep the count.
    node.post(SETTINGS, &[&group("g"), &bob(), &json!({"pinned": true})]);
    node.world.borrow_mut().restart();
    assert_eq!(device.sync(&node)["member_count"], 3);
}

#[test]
fn new_group_is_listed_until_it_is_deleted() {
    let (node, mut device) = (with_groups(&["g"]), Device::default());
    let update = device.sync(&node);
    let joined_at = node.world.borrow().now.unix_ms / 1000 - 1;
    assert_eq!((&update["state"], &update["timestamp"]), (&json!("listed"), &json!(joined_at)));
    node.post("/conversations/delete", &[&group("g"), &bob()]);
    assert_eq!(device.sync(&node)["state"], "hidden");
    send(&node, "g", "first", 0);
    assert_eq!(device.sync(&node)["state"], "listed");
}

#[test]
fn group_with_hidden_history_is_listed_to_a_new_member() {
    let node = Node::new();
    node.post("/channel", &[&group("g"), &json!({"subscribers": ["ann"]})]);
    send(&node, "g", "secret", 0);
    node.post("/message/offset", &[&group("g"), &json!({"login_uid": "bob", "message_seq": 9})]);
    node.post("/channel/subscriber_add", &[&group("g"), &json!({"subscribers": ["bob"]})]);
    let update = Device::default().sync(&node);
    assert_eq!((&update["state"], numbers(&update).len()), (&json!("listed"), 0));
}

#[test]
fn denied_member_keeps_the_chat() {
    let node = with_groups(&["g"]);
    node.post("/channel/blacklist_add", &[&group("g"), &json!({"uids": ["bob"]})]);
    assert_eq!(listed(&node), ["g"]);
    send(&node, "g", "first", 0);
    let update = Device::default().sync(&node);
    assert_eq!((&update["state"], &update["unread"]), (&json!("listed"), &json!(1)));
}

#[test]
fn deleted_chat_returns_without_its_old_messages() {
    let (node, mut device) = (with_groups(&["g"]), Device::default());
    send(&node, "g", "old", 0);
    node.post("/conversations/clearUnread", &[&group("g"), &bob()]);
    device.sync(&node);
    node.post("/conversations/delete", &[&group("g"), &bob()]);
    send(&node, "g", "new", 0);
    for (device, is_reset) in [(&mut device, false), (&mut Device::default(), true)] {
        let update = device.sync(&node);
        assert_eq!(numbers(&update), ["new"]);
        assert_eq!(json!([update["offset_msg_seq"], update["reset"]]), json!([1, is_reset]));
    }
    send(&node, "g", "newer", 0);
    let update = device.sync(&node);
    assert_eq!((numbers(&update), &update["reset"]), (vec!["newer"], &json!(false)));
}

#[test]
fn large_deleted_backlog_hides_no_new_message() {
    let (node, mut device) = (with_groups(&["g"]), Device::default());
    device.sync(&node);
    let payload = BASE64_STANDARD.encode(vec![b'x'; 700 << 10]);
    for _ in 0..10 {
        node.post("/message/send", &[&group("g"), &json!({"from_uid": "ann", "payload": payload})]);
    }
    node.post("/conversations/delete", &[&group("g"), &bob()]);
    send(&node, "g", "new", 0);
    assert_eq!(numbers(&device.sync(&node)), ["new"]);
}

#[test]
fn stream_stalls_ten_minutes_after_its_last_event() {
    let (node, mut device) = (with_groups(&["g"]), Device::default());
    let mut stalled = || {
        let history = node.post("/channel/messagesync", &[&group("g"), &json!({"limit": 1})]);
        let (update, flag) = (device.sync(&node), &history["messages"][0]["stalled"]);
        assert!(update.is_null() || update["messages"][0]["stalled"] == *flag, "{update}");
        (*flag == 1, !update.is_null())
    };
    send(&node, "g", "s", 1);
    node.wait(600);
    assert_eq!(stalled(), (true, true), "it has never had an event");
    for text in ["a", "b"] {
        append(&node, "s", "stream.delta", text, "");
        assert_eq!(stalled(), (false, true));
        node.wait(590);
        assert_eq!(stalled(), (false, false));
    }
    node.wait(10);
    assert_eq!(stalled(), (true, true));
    append(&node, "s", "stream.finish", "end", "");
    node.wait(600);
    assert_eq!(stalled(), (false, true));
}

#[test]
fn only_the_public_text_of_a_finished_stream_is_searchable() {
    let node = with_groups(&["g"]);
    let found = || {
        let query = json!({"payload": {"content": "hello WORLD"}, "payload_types": [1]});
        let hits = node.post(search::PATH, &[&bob(), &query])["messages"].take();
        let text =
            |hit: &Value| BASE64_STANDARD.decode(hit["stream_data"].as_str().unwrap()).unwrap();
        hits.as_array().unwrap().iter().map(text).collect::<Vec<_>>()
    };
    for (number, visibility) in [("public", ""), ("private", "private")] {
        send(&node, "g", number, 1);
        append(&node, number, "stream.delta", "Hello, wor", visibility);
        append(&node, number, "stream.delta", "ld", visibility);
    }
    assert!(found().is_empty());
    append(&node, "public", "stream.finish", "end", "");
    append(&node, "private", "stream.finish", "end", "");
    assert_eq!(found(), [b"Hello, world"]);
}
