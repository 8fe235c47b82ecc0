//! The operations that the recorded v2.2.5 executed, and what its clients see afterwards.

use jindou_testkit::{api::Api, client::Channel, eventually};
use serde_json::{Value, json};

/// A group whose ID no path of v2.2.5 can address.
pub const ODD: &str = "a/b %2F?c";

fn post_to(api: &Api, path: &str, (id, kind): (&str, u8), mut body: Value) -> Value {
    body["channel_id"] = id.into();
    body["channel_type"] = kind.into();
    api.post(path, &body)
}

/// Sends a message from Ann and waits until it is stored.
fn send(api: &Api, to: (&str, u8), number: &str, extra: &[(&str, Value)]) {
    let mut body = Api::message("ann", &Channel::group(to.0), number, number.as_bytes());
    for (field, value) in extra {
        body[field] = value.clone();
    }
    let id = post_to(api, "/message/send", to, body)["data"]["message_id"].take();
    eventually("the message to be stored", || {
        api.get(&format!("/cluster/messages?message_id={id}"))["data"].get(0).map(drop)
    });
}

pub fn event(api: &Api, number: &str, kind: &str, payload: Value) {
    let body = json!({
        "from_uid": "ann", "client_msg_no": number, "event_id": format!("{kind} {payload}"),
        "event_type": format!("stream.{kind}"), "payload": payload,
    });
    post_to(api, "/message/event", ("ai", 2), body);
}

pub fn delta(api: &Api, number: &str, text: &str) {
    event(api, number, "delta", json!({"kind": "text", "delta": text}));
}

pub fn populate(api: &Api) {
    for uid in ["ann", "bob", "cat", "dan"] {
        api.token(uid, "old", 0, 1);
    }
    api.post("/user/systemuids_add", &json!({"uids": ["robot", "retired"]}));
    for group in ["g", ODD, "ai"] {
        api.group(group, &["ann", "bob", "cat"]);
    }
    post_to(api, "/channel/info", ("cat", 1), json!({"send_ban": 1}));
    post_to(api, "/channel/blacklist_add", ("no device", 1), json!({"uids": ["bob", "cat"]}));
    post_to(api, "/channel/whitelist_add", (ODD, 2), json!({"uids": ["ann", "bob"]}));
    send(api, ("g", 2), "g1", &[("expire", json!(60))]);
    send(api, ("g", 2), "g2", &[("from_uid", json!(""))]);
    send(api, ("g", 2), "g3", &[]);
    send(api, (ODD, 2), "odd1", &[]);
    post_to(api, "/conversations/clearUnread", ("g", 2), json!({"uid": "bob"}));
    post_to(api, "/conversations/delete", (ODD, 2), json!({"uid": "bob"}));
    // The history route cannot address the command channel of Eve and Bob.
    for (number, from, to) in
        [("c1", "ann", ("g", 2)), ("c2", "ann", ("bob", 1)), ("c3", "eve", ("bob", 1))]
    {
        send(api, to, number, &[("header", json!({"sync_once": 1})), ("from_uid", json!(from))]);
    }
    for number in ["closed", "open"] {
        send(api, ("ai", 2), number, &[("is_stream", json!(1))]);
        delta(api, number, "Hello");
    }
}

pub fn change(api: &Api) {
    api.token("bob", "new", 0, 0);
    api.post("/user/device_quit", &json!({"uid": "dan", "device_flag": 0}));
    api.post("/user/systemuids_remove", &json!({"uids": ["retired"]}));
    post_to(api, "/channel/subscriber_remove", (ODD, 2), json!({"subscribers": ["cat"]}));
    post_to(api, "/channel/subscriber_add", ("g", 2), json!({"subscribers": ["dan"]}));
    post_to(api, "/channel/info", ("cat", 1), json!({"send_ban": 0}));
    post_to(api, "/channel/info", ("bob", 1), json!({"send_ban": 1}));
    post_to(api, "/channel/blacklist_set", ("no device", 1), json!({"uids": ["dan"]}));
    post_to(api, "/channel/whitelist_remove_all", (ODD, 2), json!({}));
    send(api, ("bob", 1), "p1", &[]);
    eventually("the cached conversation", || api.conversation("bob", "ann"));
    send(api, ("g", 2), "g4", &[]);
    post_to(api, "/conversations/delete", ("g", 2), json!({"uid": "cat"}));
    send(api, ("g", 2), "g5", &[]);
    delta(api, "open", ",");
    delta(api, "closed", " <world>");
    event(api, "closed", "close", json!({"end_reason": 2}));
    event(api, "closed", "finish", json!({}));
}

pub fn history(api: &Api, channel: (&str, u8)) -> Value {
    let body = json!({"login_uid": "ann", "limit": 100});
    post_to(api, "/channel/messagesync", channel, body)["messages"].take()
}

/// Histories, stream events, conversations and pending command messages.
pub fn client_view(api: &Api) -> Vec<Value> {
    let mut view = Vec::new();
    for channel in [("g", 2), (ODD, 2), ("ai", 2), ("bob", 1)] {
        let mut messages = history(api, channel);
        // v2.2.5 zeroes it.
        messages[0]["header"].take();
        // It does not have this field, which the recording's open stream gets by its age.
        for message in messages.as_array_mut().unwrap() {
            message.as_object_mut().unwrap().remove("stalled");
        }
        view.push(messages);
    }
    view.push(post_to(api, "/message/eventsync", ("ai", 2), json!({"client_msg_no": "closed"})));
    for uid in ["ann", "bob", "cat", "dan"] {
        for path in ["/conversation/sync", "/message/sync"] {
            let items = api.post(path, &json!({"uid": uid, "msg_count": 9}));
            let summary = |item: &Value| match item["recents"].as_array() {
                Some(recents) => format!("{}: {} recent", item["channel_id"], recents.len()),
                None => item["client_msg_no"].to_string(),
            };
            let mut items: Vec<String> = items.as_array().unwrap().iter().map(summary).collect();
            items.sort();
            view.push(json!([uid, path, items]));
        }
    }
    view.extend(["g", "ann"].map(|id| api.conversation("bob", id).unwrap()["unread"].take()));
    view
}
