//! A user's search, through the route that TangSengDaoDao calls.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use jindou_testkit::{api::Api, client::Channel, eventually, node::Node};
use serde_json::{Value, json};

const PATH: &str = "/plugins/wk.plugin.search/usersearch";

fn payload(text: &str) -> String {
    json!({"type": 1, "content": text}).to_string()
}

fn send(api: &Api, from: &str, to: &Channel, text: &str) -> i64 {
    api.send(from, to, "", payload(text).as_bytes())
}

/// Repeats a request that used up its 2 s on a busy machine. An error fails the test.
fn complete_page(api: &Api, body: &Value) -> Value {
    eventually("a complete page", || {
        Some(api.post(PATH, body)).filter(|page| page["partial"] == false)
    })
}

fn contents(page: &Value) -> Vec<String> {
    let content = |message: &Value| {
        let stored: Value =
            serde_json::from_str(message["payload_json"].as_str().unwrap()).unwrap();
        stored["content"].as_str().unwrap().to_owned()
    };
    page["messages"].as_array().unwrap().iter().map(content).collect()
}

fn find(api: &Api, uid: &str, query: &str) -> Vec<String> {
    contents(&complete_page(api, &json!({"uid": uid, "payload": {"content": query}})))
}

#[test]
fn tangsengdaodao_finds_chinese_text_in_its_users_chats() {
    let node = Node::start();
    let api = node.api();
    let (group, other) = (api.group("g", &["ann", "bob"]), api.group("other", &["ann"]));
    let id = send(&api, "ann", &Channel::person("bob"), "你是<b>北京</b>大学的吗");
    api.send("ann", &group, "file", br#"{"type":8,"name":"\u5317\u4eac.pdf","content":"<i>"}"#);
    api.send("ann", &group, "", "北京".as_bytes());
    api.send("ann", &group, "", r#"{"type":99,"cmd":"x","content":"北京"}"#.as_bytes());
    send(&api, "ann", &group, "上海");
    send(&api, "ann", &other, "北京");

    let mut body = json!({
        "uid": "bob", "payload": {"content": "北京", "name": "北京"}, "payload_types": null,
        "from_uid": "", "channel_id": "", "channel_type": 0, "topic": "", "limit": 0, "page": 0,
        "start_time": 0, "end_time": 0, "highlights": ["payload.content", "payload.name"],
    });
    let mut page = complete_page(&api, &body);
    // The two may have been sent in the same millisecond.
    page["messages"].as_array_mut().unwrap().sort_by_key(|message| message["channel_type"] == 1);
    let fields = ["total", "page", "limit", "next_cursor"].map(|name| &page[name]);
    assert_eq!(json!(fields), json!([2, 1, 20, ""]));
    let marked = |index: usize| -> Value {
        let text = page["messages"][index]["payload"].as_str().unwrap();
        serde_json::from_slice(&BASE64_STANDARD.decode(text).unwrap()).unwrap()
    };
    assert_eq!(
        marked(0),
        json!({"type": 8, "name": "<mark>北京</mark>.pdf", "content": "&lt;i&gt;"})
    );
    assert_eq!(marked(1)["content"], "你是&lt;b&gt;<mark>北京</mark>&lt;/b&gt;大学的吗");
    let names = ["message_id", "message_idstr", "message_seq", "from_uid", "channel_id"];
    let fields = names.map(|name| &page["messages"][1][name]);
    assert_eq!(json!(fields), json!([id, id.to_string(), 1, "ann", "ann"]));

    (body["channel_id"], body["channel_type"]) = (json!("ann"), json!(1));
    assert_eq!(contents(&complete_page(&api, &body)), ["你是<b>北京</b>大学的吗"]);
    (body["channel_id"], body["channel_type"]) = (json!("other"), json!(2));
    assert_eq!(complete_page(&api, &body)["messages"], json!([]));
    // The file tab has no keyword.
    let files = json!({"uid": "bob", "payload": {"content": "", "name": ""}, "payload_types": [8]});
    assert_eq!(contents(&complete_page(&api, &files)), ["<i>"]);

    let rejected = api.try_post(PATH, &json!({"payload": {"content": "北京"}})).unwrap();
    assert_eq!((rejected.status, &rejected.json()["code"]), (400, &json!("invalid_request")));
    assert_eq!(Api::new(node.manager()).try_post(PATH, &body).unwrap().status, 401);
    assert!(!node.log().contains("北京"));
}

#[test]
fn named_chat_is_searched_without_a_conversation() {
    let node = Node::start_with(&[("WK_WHITELISTOFFOFPERSON", "false")]);
    let api = node.api();
    api.post("/channel", &json!({"channel_id": "show", "channel_type": 9, "subscribers": ["bob"]}));
    for (to, named, kind) in [("show", "show", 9), ("bob", "ann", 1), ("bob", "ann@bob", 11)] {
        send(&api, "ann", &Channel { id: to.to_owned(), kind }, "invoice");
        for (uid, count) in [("bob", 1), ("eve", 0)] {
            let body = json!({"uid": uid, "channel_id": named, "channel_type": kind});
            assert_eq!(contents(&complete_page(&api, &body)).len(), count, "{body}");
        }
    }
}

#[test]
fn removed_content_and_lost_access_are_not_found() {
    let node = Node::start();
    let api = node.api();
    let group = api.group("g", &["ann", "bob", "eve"]);
    let texts =
        ["x trimmed", "x cleared", "x hidden", "x recalled", "x deleted", "x old", "x kept"];
    let ids = texts.map(|text| send(&api, "ann", &group, text));
    send(&api, "eve", &group, "x erased");
    let mut expected: Vec<&str> = texts.into_iter().chain(["x erased"]).rev().collect();
    assert_eq!(find(&api, "bob", "X"), expected);
    let change = |path: &str, mut body: Value| {
        (body["login_uid"], body["channel_id"]) = (json!("bob"), json!("g"));
        body["channel_type"] = json!(2);
        api.post(path, &body);
    };
    let edit = json!({
        "message_id": ids[5], "payload": BASE64_STANDARD.encode(payload("new")), "request_id": "r",
        "expected_version": "0", "expected_content_epoch": "0",
    });
    for (removed, path, body) in [
        ("x trimmed", "/messages/retention", json!({"through_seq": 1})),
        ("x cleared", "/message/offset", json!({"message_seq": 2})),
        ("x hidden", "/message/delete", json!({"message_ids": [ids[2]]})),
        ("x recalled", "/message/revoke", json!({"message_ids": [ids[3]]})),
        ("x deleted", "/message/delete", json!({"message_ids": [ids[4]], "for_all": 1})),
        ("x old", "/message/update", edit),
    ] {
        change(path, body);
        expected.retain(|text| *text != removed);
        assert_eq!(find(&api, "bob", "x"), expected, "{path}");
    }
    api.post("/user/erase", &json!({"uid": "eve"}));
    eventually("the erasure", || (api.get("/user/erase?uid=eve")["state"] == "done").then_some(()));
    assert_eq!(find(&api, "bob", ""), ["x kept", "new"]);
    assert_eq!(find(&api, "ann", ""), ["x kept", "new", "x hidden", "x cleared"]);

    let mut expiring = Api::message("ann", &group, "", payload("expiring").as_bytes());
    expiring["expire"] = json!(1);
    api.post("/message/send", &expiring);
    eventually("expiry", || find(&api, "bob", "expiring").is_empty().then_some(()));

    let mut body = json!({"uid": "bob", "limit": 1});
    body["cursor"] = complete_page(&api, &body)["next_cursor"].take();
    assert_eq!(contents(&complete_page(&api, &body)), ["new"]);
    change("/channel/subscriber_remove", json!({"subscribers": ["bob"]}));
    assert!(contents(&complete_page(&api, &body)).is_empty());
    assert!(find(&api, "bob", "").is_empty());
}

#[test]
fn cursors_reach_matches_beyond_the_budget_across_a_restart() {
    let mut node = Node::start_with(&[("WK_SEARCH_SCANMAX", "6")]);
    let api = node.api();
    let (busy, quiet) = (api.group("busy", &["ann"]), api.group("quiet", &["ann"]));
    send(&api, "ann", &quiet, "hit quiet");
    for number in 0..12 {
        let text = if number % 5 == 0 { format!("hit {number}") } else { "other".to_owned() };
        send(&api, "ann", &busy, &text);
    }
    let mut body = json!({"uid": "ann", "payload": {"content": "hit"}});
    let first = api.post(PATH, &body);
    assert_eq!(contents(&first), ["hit 10", "hit quiet"]);
    assert_eq!(first["partial"], true);
    assert_eq!(node.metric("jindou_search_partial_total"), 1);
    assert_eq!(first["cost"], node.metric("jindou_search_scanned_total"));

    send(&api, "ann", &busy, "hit later");
    node.terminate();
    node.restart();
    let mut rest = Vec::new();
    body["cursor"] = first["next_cursor"].clone();
    while body["cursor"] != "" {
        let mut page = api.post(PATH, &body);
        rest.extend(contents(&page));
        body["cursor"] = page["next_cursor"].take();
    }
    assert_eq!(rest, ["hit 5", "hit 0"]);
    let foreign = json!({"uid": "bob", "cursor": first["next_cursor"]});
    assert_eq!(api.try_post(PATH, &foreign).unwrap().status, 400);
}

#[test]
fn scope_is_the_listed_conversations() {
    let node = Node::start_with(&[("WK_CONVERSATION_USERMAXCOUNT", "2")]);
    let api = node.api();
    for id in ["a", "b", "c"] {
        send(&api, "ann", &api.group(id, &["ann"]), id);
    }
    let listed = api.post("/conversation/channels", &json!({"uid": "ann"}));
    let ids = [&listed[0]["channel_id"], &listed[1]["channel_id"]];
    assert_eq!(json!(find(&api, "ann", "")), json!(ids));
}
