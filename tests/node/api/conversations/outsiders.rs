//! Conversations and command cursors give an outsider no access, however they were created.

use jindou_testkit::{api::Api, client::Channel, node::Node};
use serde_json::{Value, json};

fn post_to(api: &Api, path: &str, channel: &Channel, mut body: Value) -> Value {
    body["channel_id"] = json!(channel.id);
    body["channel_type"] = json!(channel.kind);
    api.post(path, &body)
}

fn channel_ids(items: &Value) -> Vec<&str> {
    let items = items.as_array().unwrap().iter();
    let mut ids: Vec<&str> = items.map(|item| item["channel_id"].as_str().unwrap()).collect();
    ids.sort_unstable();
    ids
}

#[track_caller]
fn assert_listed(api: &Api, uid: &str, expected: &[&str]) {
    for path in ["/conversation/sync", "/conversation/channels"] {
        let items = api.post(path, &json!({"uid": uid, "msg_count": 5}));
        assert_eq!(channel_ids(&items), expected, "{path}");
    }
}

#[test]
fn outsider_reads_no_channel() {
    let node = Node::start();
    let api = &node.api();
    let channel = |id: &str, kind| Channel { id: id.to_owned(), kind };
    let (group, live, news) = (api.group("g", &["ann"]), channel("live", 9), channel("news", 6));
    post_to(api, "/channel", &live, json!({"subscribers": ["eve"]}));
    for to in [&group, &live, &news, &channel("ann", 10), &channel("bot", 11)] {
        api.send("ann", to, &to.id, b"secret");
    }
    let mut command = Api::message("bob", &group, "command", b"secret");
    command["header"]["sync_once"] = json!(1);
    api.post("/message/send", &command);

    let others = [channel("ann", 10), channel("ann@bot", 11), channel("g____cmd", 2)];
    for named in [&group, &live, &news].into_iter().chain(&others) {
        post_to(api, "/conversations/clearUnread", named, json!({"uid": "eve"}));
    }
    let stored = api.post("/migrate/conversations/read", &json!({"uids": ["eve"]}));
    assert_eq!(channel_ids(&stored), ["live"]);
    assert_listed(api, "eve", &["live"]);

    // Leaving a live channel keeps the row.
    post_to(api, "/channel/subscriber_remove", &live, json!({"subscribers": ["eve"]}));
    let rows =
        ["g", "g____cmd"].map(|id| json!({"uid": "eve", "channel_id": id, "channel_type": 2}));
    api.post("/migrate/conversations", &json!({"conversations": rows}));
    assert_listed(api, "eve", &[]);
    let commands = ["ann", "eve"].map(|uid| api.post("/message/sync", &json!({"uid": uid})));
    assert_eq!(commands.map(|list| list.as_array().unwrap().len()), [1, 0]);

    post_to(api, "/channel/subscriber_add", &group, json!({"subscribers": ["eve"]}));
    assert_listed(api, "eve", &["g"]);
}
