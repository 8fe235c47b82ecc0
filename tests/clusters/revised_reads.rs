//! Every read route on every node reflects changes, floors and expiry (G7, G10).

use base64::prelude::*;
use jindou_testkit::{api::Api, client::Channel, cluster::TestCluster, eventually};
use serde_json::{Value, json};

/// Posts to a route of a group channel.
fn call(api: &Api, path: &str, (uid, id): (&str, &str), mut body: Value) -> Value {
    (body["login_uid"], body["channel_id"], body["channel_type"]) =
        (uid.into(), id.into(), 2.into());
    api.post(path, &body)
}

/// Sends from ann with `text` as payload and client message number, and returns the ID.
fn send(api: &Api, channel: &Channel, text: &str, fields: &Value) -> Value {
    let mut body = Api::message("ann", channel, text, text.as_bytes());
    body.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    api.post("/message/send", &body)["data"]["message_id"].take()
}

/// A message's content, followed by its version if it has one.
fn describe(message: &Value) -> String {
    let payload = BASE64_STANDARD.decode(message["payload"].as_str().unwrap()).unwrap();
    let mut text = String::from_utf8(payload).unwrap();
    if let Some(mark) = ["is_deleted", "revoke"].into_iter().find(|mark| message[mark] == 1) {
        assert_eq!(text, r#"{"type":1006,"content":""}"#);
        text = mark.to_owned();
    }
    assert_eq!(message["version"].is_string(), message["updated_at_ms"].is_i64(), "{message}");
    message["version"].as_str().map_or(text.clone(), |version| format!("{text} v{version}"))
}

/// Describes a list of messages in seq order. `null` is empty, and a 404 is skipped.
fn contents(messages: &Value) -> Vec<String> {
    let messages = messages.as_array().into_iter().flatten();
    let mut messages: Vec<&Value> = messages.filter(|message| message["status"] != 404).collect();
    messages.sort_by_key(|message| message["message_seq"].as_u64());
    messages.into_iter().map(describe).collect()
}

fn item_of(list: &Value, channel_id: &str) -> Value {
    let mut items = list.as_array().unwrap().iter();
    items.find(|item| item["channel_id"] == channel_id).cloned().unwrap_or_default()
}

/// Checks what a member sees of the five messages of `g`.
fn check_reader(api: &Api, uid: &str, expected: &[&str]) {
    let floor = 5 - expected.len();
    let read = |path, body| call(api, path, (uid, "g"), body);
    for (start, mode) in [(0, 0), (5, 0), (1, 1)] {
        let body = json!({"start_message_seq": start, "pull_mode": mode, "limit": 9});
        let page = read("/channel/messagesync", body);
        assert_eq!(contents(&page["messages"]), expected);
        assert_eq!(page["more"], 0);
        assert_eq!(page["min_available_seq"], json!((floor > 0).then_some(floor + 1)));
    }
    let found = read("/messages", json!({"message_seqs": [1, 2, 3, 4, 5]}));
    assert_eq!(contents(&found["messages"]), expected);
    let each = (1..=5).map(|seq| read("/message", json!({"client_msg_no": format!("m{seq}")})));
    assert_eq!(contents(&each.collect()), expected);
    let query = format!("channel_id=g&channel_type=2&login_uid={uid}");
    let last = api.get(&format!("/channel/last_message?{query}"));
    assert_eq!(contents(&json!([last])), expected.last().copied().as_slice());
    assert_eq!(api.get(&format!("/channel/max_message_seq?{query}"))["message_seq"], 5);

    let sync = |path, mut body: Value| {
        (body["uid"], body["msg_count"]) = (uid.into(), 9.into());
        body["channels"] = json!([{"channel_id": "g", "channel_type": 2}]);
        item_of(&api.post(path, &body), "g")
    };
    let item = sync("/conversation/syncByChannels", json!({}));
    assert_eq!(contents(&item["recents"]), expected);
    assert_eq!(item["unread"], expected.len());
    assert_eq!(item["offset_msg_seq"], floor);
    let changed_last = expected.last().copied().filter(|last| *last != "m5");
    for variant in [0, 1] {
        let listed = sync("/conversation/sync", json!({"page": variant}));
        assert_eq!(listed, json!((floor < 5).then_some(&item)));
        let known = sync("/conversation/sync", json!({"page": variant, "last_msg_seqs": "g:2:5"}));
        assert_eq!(contents(&known["recents"]), changed_last.as_slice());
        assert!(floor < 5 || known["offset_msg_seq"] == 5, "{known}");
        let many = sync("/conversation/syncMessages", json!({"order_by_last": variant}));
        assert_eq!(contents(&many["messages"]), expected);
    }
    let rows = api.get(&format!("/cluster/conversations?uid={uid}"));
    assert_eq!(item_of(&rows["data"], "g")["unread_count"], expected.len());
}

/// Checks the routes that name no reader.
fn check_anonymous(api: &Api, expected: &[&str]) {
    let read = |path: &str| api.get(&format!("{path}&channel_id=g&channel_type=2"));
    let each = (1..=5).map(|seq| read(&format!("/message/byclientmsgno?client_msg_no=m{seq}")));
    assert_eq!(contents(&each.collect()), expected);
    assert_eq!(contents(&read("/cluster/messages?limit=9")["data"]), expected);
    assert!(api.get("/cluster/channels/g/2/localReplica").is_object());
}

fn check_changes(apis: &[Api]) {
    // Each check also fills the caches that the next change must invalidate.
    let check = |everyone: &[&str], bob: &[&str]| {
        for api in apis {
            check_reader(api, "bob", bob);
            check_reader(api, "eve", everyone);
            check_anonymous(api, everyone);
        }
    };
    let change = |path, body| call(&apis[0], path, ("bob", "g"), body);
    let sent = ["m1", "m2", "m3", "m4", "m5"];
    let ids = sent.map(|text| send(&apis[1], &Channel::group("g"), text, &json!({})));
    check(&sent, &sent);

    let edit = json!({
        "message_id": ids[4], "payload": BASE64_STANDARD.encode("new"), "request_id": "r",
        "expected_version": "0", "expected_content_epoch": "0",
    });
    change("/message/update", edit);
    change("/message/revoke", json!({"message_ids": [ids[1]]}));
    change("/message/delete", json!({"message_ids": [ids[2]], "for_all": 1}));
    let changed = ["m1", "revoke v1", "is_deleted v1", "m4", "new v1"];
    check(&changed, &changed);

    change("/messages/retention", json!({"through_seq": 1}));
    change("/message/delete", json!({"message_ids": [ids[3]]}));
    change("/message/offset", json!({"message_seq": 3}));
    check(&changed[1..], &["is_deleted", "new v1"]);

    change("/messages/retention", json!({"through_seq": 9}));
    check(&[], &[]);
}

fn send_stream(api: &Api, id: &str, expire: u32) {
    send(api, &Channel::group(id), id, &json!({"is_stream": 1, "expire": expire}));
    let event = json!({
        "channel_id": id, "channel_type": 2, "client_msg_no": id, "event_id": "e",
        "event_type": "stream.snapshot", "payload": {"kind": "text", "text": "secret"},
    });
    eventually("a stream event", || {
        let reply = api.try_post("/message/event", &event).ok()?;
        (reply.status == 200 || reply.text().contains("stream closed")).then_some(())
    });
}

fn stream_events(api: &Api, id: &str) -> usize {
    let reply = call(api, "/message/eventsync", ("", id), json!({"client_msg_no": id}));
    reply["data"]["events"].as_array().unwrap().len()
}

fn check_expired(api: &Api) {
    let message = eventually("expiry", || {
        let mut page = call(api, "/channel/messagesync", ("bob", "expiring"), json!({"limit": 1}));
        Some(page["messages"][0].take()).filter(|message| describe(message) == "is_deleted")
    });
    assert!(message["event_meta"].is_null(), "{message}");
    assert_eq!(stream_events(api, "expiring"), 0);
    let search = "/cluster/messages?channel_id=expiring&channel_type=2";
    assert_eq!(contents(&api.get(search)["data"]), ["is_deleted"]);
    let by_content = format!("{search}&payload={}", BASE64_STANDARD.encode("exp"));
    assert_eq!(api.get(&by_content)["data"], json!([]));
    let list = api.post("/conversation/sync", &json!({"uid": "bob", "msg_count": 1}));
    assert_eq!(contents(&item_of(&list, "expiring")["recents"]), ["is_deleted"]);
    eventually("expiry of a command", || {
        let commands = api.post("/message/sync", &json!({"uid": "bob", "limit": 1}));
        (contents(&commands) == ["lasting"]).then_some(())
    });
}

#[test]
fn every_route_on_every_node_reads_the_latest_state() {
    let environment = [("WK_CLUSTER_SLOTCOUNT", "3")];
    let mut cluster = TestCluster::prepare(3, &environment);
    cluster[2].set("WK_PEERCHANNELIDON", "true");
    cluster.bootstrap();
    let apis: Vec<Api> = cluster.iter().map(|node| node.api()).collect();
    for id in ["g", "expiring", "trimmed"] {
        call(&apis[0], "/channel", ("", id), json!({"subscribers": ["ann", "bob", "eve"]}));
    }
    check_changes(&apis);

    for (text, expire) in [("brief", 1), ("lasting", 0)] {
        let fields = json!({"header": {"sync_once": 1}, "expire": expire});
        send(&apis[0], &Channel::group("expiring"), text, &fields);
    }
    send_stream(&apis[0], "expiring", 1);
    send_stream(&apis[0], "trimmed", 3_600);
    assert!(apis.iter().all(|api| stream_events(api, "trimmed") == 1));
    call(&apis[1], "/messages/retention", ("", "trimmed"), json!({"through_seq": 1}));
    assert!(apis.iter().all(|api| stream_events(api, "trimmed") == 0));
    apis.iter().for_each(check_expired);

    send(&apis[0], &Channel::person("kim"), "hi", &json!({}));
    let body = json!({
        "login_uid": "kim", "channel_id": "ann", "channel_type": 1, "limit": 1,
        "message_seqs": [1], "uid": "kim", "msg_count": 1,
    });
    for (api, shown) in apis.iter().zip(["kim", "kim", "ann"]) {
        for path in ["/channel/messagesync", "/messages"] {
            assert_eq!(api.post(path, &body)["messages"][0]["channel_id"], shown, "{path}");
        }
        assert_eq!(api.post("/conversation/sync", &body)[0]["recents"][0]["channel_id"], shown);
    }
}
