//! Requests that must take effect as asked, or fail: flags, deleted channels, agent chats and
//! omitted fields.

use std::{
    io::{Read, Write},
    net::{Shutdown, TcpStream},
    thread,
};

use jindou_testkit::{
    api::Api,
    client::{Channel, Client, Login, LoginError, Transport},
    eventually,
    node::Node,
};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

const BANNED: u8 = 19;
const DISBANDED: u8 = 24;
const AGENT: u8 = 11;

fn about(channel: &Channel, mut fields: Value) -> Value {
    fields["channel_id"] = json!(channel.id);
    fields["channel_type"] = json!(channel.kind);
    fields
}

/// The reason code of a backend's send, if it is rejected.
fn rejection(api: &Api, channel: &Channel) -> Option<u8> {
    let reply = api.try_post("/message/send", &Api::message("ann", channel, "", b"x")).unwrap();
    if reply.status == 200 {
        return None;
    }
    assert_eq!((reply.status, &reply.json()["code"]), (400, &json!("send_rejected")));
    serde_json::from_value(reply.json()["reason"].clone()).unwrap()
}

#[test]
fn rejected_send_is_an_error() {
    let node = Node::start();
    let api = node.api();
    let [banned, deleted] = ["banned", "deleted"].map(|id| api.group(id, &["ann"]));
    api.post("/channel/info", &about(&banned, json!({"ban": 1})));
    api.post("/channel/delete", &about(&deleted, json!({})));
    assert_eq!([&banned, &deleted].map(|it| rejection(&api, it)), [BANNED, DISBANDED].map(Some));

    api.post("/channel/info", &about(&Channel::person("bob@ann"), json!({"ban": 1})));
    let batch = json!({"from_uid": "ann", "subscribers": ["cat", "bob"], "payload": "eA=="});
    assert_eq!(api.post("/message/sendbatch", &batch)["fail_uids"], json!(["bob"]));
}

#[test]
fn omitted_flags_are_kept_also_under_an_upgrade_hold() {
    for is_held in ["false", "true"] {
        let node = Node::start_with(&[("WK_CLUSTER_UPGRADEHOLD", is_held)]);
        let api = node.api();
        let group = api.group("g", &["ann"]);
        api.post("/channel/info", &about(&group, json!({"ban": 1})));
        api.post("/channel/info", &about(&group, json!({"large": 1})));
        api.post("/channel", &about(&group, json!({"subscribers": ["bob"]})));
        assert_eq!(rejection(&api, &group), Some(BANNED));
        api.post("/channel", &about(&group, json!({"ban": 0})));
        assert_eq!(rejection(&api, &group), None);
        let stored =
            api.post("/migrate/channels/read", &json!({"channels": [about(&group, json!({}))]}));
        assert!(stored.to_string().contains(r#""large":1"#), "{stored}");
    }
}

#[test]
fn concurrent_change_of_another_flag_lifts_no_ban() {
    let node = Node::start();
    for number in 0..30 {
        let group = node.api().group(&format!("g{number}"), &["ann"]);
        thread::scope(|scope| {
            for flags in [json!({"ban": 1}), json!({"large": 1}), json!({"send_ban": 1})] {
                let (api, body) = (node.api(), about(&group, flags));
                scope.spawn(move || api.post("/channel/info", &body));
            }
        });
        assert_eq!(rejection(&node.api(), &group), Some(BANNED), "{group:?}");
    }
}

#[test]
fn deleted_channel_is_restored_or_erased_only_on_request() {
    let node = Node::start();
    let api = node.api();
    let group = api.group("g", &["ann"]);
    api.send("ann", &group, "n", b"old");
    api.post("/channel/delete", &about(&group, json!({})));
    let create = about(&group, json!({"subscribers": ["bob"]}));
    for _ in 0..2 {
        let reply = api.try_post("/channel", &create).unwrap();
        assert_eq!(reply.status, 400);
        assert!(["disband", "erase"].iter().all(|remedy| reply.text().contains(remedy)));
        // The history alone could be inherited too.
        api.post("/channel/subscriber_remove_all", &about(&group, json!({})));
    }
    api.post("/channel", &about(&group, json!({"disband": 0, "subscribers": ["ann"]})));
    assert_eq!(api.history("ann", &group).len(), 1);

    api.post("/channel/delete", &about(&group, json!({"erase": 1})));
    api.post("/channel", &create);
    assert_eq!(rejection(&api, &group), None);
    let page = api.post("/channel/messagesync", &about(&group, json!({"login_uid": "bob"})));
    assert_eq!(page["messages"].as_array().unwrap().len(), 1, "{page}");

    let room = api.room("show", json!({}));
    api.post("/channel/delete", &about(&room, json!({})));
    assert_eq!(api.try_post("/channel", &about(&room, json!({}))).unwrap().status, 400);
}

#[test]
fn ban_closes_the_users_sessions() {
    let node = Node::start();
    let login = |uid| Client::login(&node, &Login::new(uid, Transport::Tcp));
    let mut bob = login("bob").unwrap();
    let all = json!({"ban": 1, "large": 0, "disband": 0, "send_ban": 0, "allow_stranger": 0});
    for (uid, flags) in [("ann", json!({"ban": 1})), ("cat", all)] {
        let mut client = login(uid).unwrap();
        node.api().post("/channel/info", &about(&Channel::person(uid), flags));
        client.closed();
        assert_eq!(login(uid).err(), Some(LoginError::Reason(BANNED)));
    }
    node.api().post("/channel/info", &about(&Channel::group("bob"), json!({"ban": 1})));
    bob.ping();
}

#[test]
fn agents_uid_names_the_users_chat_or_is_rejected() {
    let node = Node::start();
    let api = node.api();
    let [agent, stored] = ["bot", "ann@bot"].map(|id| Channel { id: id.to_owned(), kind: AGENT });
    api.send("ann", &agent, "n", b"question");
    for (path, fields) in [
        ("/channel/delete", json!({"erase": 1, "login_uid": "ann"})),
        ("/channel/delete", json!({})),
        ("/channel/info", json!({"ban": 1})),
        ("/conversation/syncMessages", json!({"channels": [about(&agent, json!({}))]})),
        ("/messages/retention", json!({"through_seq": 1})),
        ("/channel/retention", json!({"max_count": 1})),
        ("/channel/messagesync", json!({})),
    ] {
        let reply = api.try_post(path, &about(&agent, fields)).unwrap();
        assert!(reply.status == 400 && reply.text().contains("USER@AGENT"), "{path}: {reply:?}");
    }
    assert_eq!([&agent, &stored].map(|chat| api.history("ann", chat).len()), [1, 1]);
    api.post("/message/offset", &about(&agent, json!({"login_uid": "ann", "message_seq": 1})));
    assert_eq!(api.history("ann", &stored).len(), 0);
}

#[test]
fn omitted_counts_have_defaults() {
    let node = Node::start();
    let api = node.api();
    let group = api.group("g", &["ann"]);
    for number in 0..101 {
        api.send("bob", &group, &number.to_string(), b"x");
    }
    let count = |fields| {
        api.post("/channel/messagesync", &about(&group, fields))["messages"]
            .as_array()
            .unwrap()
            .len()
    };
    let forward = json!({"start_message_seq": 1, "pull_mode": 1});
    let pages = [json!({}), json!({"start_message_seq": 7}), forward, json!({"limit": 0})];
    assert_eq!(pages.map(count), [100, 7, 101, 0]);
    let list = api.post("/conversation/sync", &json!({"uid": "ann"}));
    assert_eq!(list[0]["recents"].as_array().unwrap().len(), 15);
}

#[test]
fn system_messages_are_listed_and_expire() {
    let node = Node::start();
    let api = node.api();
    let message = json!({"payload": "eA==", "expire": 3});
    api.post("/message/send", &about(&Channel::person("ann"), message));
    eventually("the conversation", || api.conversation("ann", "____system"));
    let read = about(&Channel::person("____system"), json!({"login_uid": "ann", "limit": 1}));
    let is_deleted = || api.post("/channel/messagesync", &read)["messages"][0]["is_deleted"] == 1;
    eventually("the expiry", || is_deleted().then_some(()));
}

#[test]
fn abandoned_addition_is_dropped() {
    let node = Node::start();
    let api = node.api();
    let group = api.group("g", &["ann"]);
    let body = about(&group, json!({"subscribers": ["eve"]})).to_string();
    node.signal(Signal::SIGSTOP);
    let mut caller = TcpStream::connect(node.api_address()).unwrap();
    caller.write_all(&api.encode("POST", "/channel/subscriber_add", body.as_bytes())).unwrap();
    caller.shutdown(Shutdown::Write).unwrap();
    node.signal(Signal::SIGCONT);
    let mut response = String::new();
    caller.read_to_string(&mut response).unwrap();
    assert!(!response.starts_with("HTTP/1.1 200"), "{response}");
    assert_eq!(["ann", "eve"].map(|uid| api.try_history(uid, &group, 1).is_ok()), [true, false]);
}

#[test]
fn peers_uid_names_the_person_channel_or_is_rejected() {
    let node = Node::start();
    let (api, bob) = (node.api(), Channel::person("bob"));
    api.send("ann", &bob, "n", b"hi");
    let sync = |uid| json!({"uid": uid, "channels": [about(&bob, json!({}))]});
    let synced = api.post("/conversation/syncMessages", &sync("ann"));
    assert_eq!(synced[0]["messages"][0]["client_msg_no"], "n", "{synced}");
    assert_eq!(api.try_post("/conversation/syncMessages", &sync("")).unwrap().status, 400);
}

#[test]
fn closed_channel_takes_no_stream_content_but_lets_the_stream_end() {
    let node = Node::start();
    let api = node.api();
    for (flag, reason) in [("ban", BANNED), ("disband", DISBANDED)] {
        let group = api.group(flag, &["ann"]);
        let event = |id: &str, kind: &str, payload: Value| {
            let fields = json!({"client_msg_no": flag, "event_id": id, "event_type": kind, "payload": payload});
            let reply = api.try_post("/message/event", &about(&group, fields)).unwrap();
            (reply.status, reply.json()["reason"].as_u64())
        };
        let delta = json!({"kind": "text", "delta": "x"});
        assert_eq!(event("1", "stream.delta", delta.clone()), (200, None));
        api.post("/channel/info", &about(&group, json!({flag: 1})));
        let rejected = (400, Some(reason.into()));
        assert_eq!(event("2", "stream.delta", delta), rejected);
        let snapshot = json!({"snapshot": {"kind": "text", "text": "y"}});
        assert_eq!(event("3", "stream.close", snapshot), rejected);
        assert_eq!(event("4", "stream.cancel", json!({})), (200, None));
    }
}

#[test]
fn omitted_type_names_a_group_or_is_an_error() {
    let node = Node::start();
    let api = node.api();
    let members = |uids: &[&str]| json!({"channel_id": "g", "subscribers": uids});
    api.post("/channel/subscriber_add", &members(&["ann", "bob"]));
    api.post("/channel/subscriber_remove", &members(&["bob"]));
    let read = |uid| {
        let body = json!({"login_uid": uid, "channel_id": "g", "channel_type": 2});
        api.try_post("/channel/messagesync", &body).unwrap().status
    };
    assert_eq!([read("ann"), read("bob")], [200, 403]);

    let body = json!({"channel_id": "g", "ban": 1, "payload": "eA==", "client_msg_no": "n",
                      "event_id": "1", "event_type": "stream.delta"});
    for path in ["/channel/info", "/message/send", "/message/event"] {
        let reply = api.try_post(path, &body).unwrap();
        assert_eq!((reply.status, &reply.json()["msg"]), (400, &json!("channel_type is required")));
    }
}

#[test]
fn added_member_inherits_no_disbanded_channel() {
    let node = Node::start();
    let api = node.api();
    let group = api.group("g", &["ann"]);
    let add = about(&group, json!({"subscribers": ["bob"]}));
    api.post("/channel/delete", &about(&group, json!({})));
    assert_eq!(api.try_post("/channel/subscriber_add", &add).unwrap().status, 400);
    api.post("/channel/delete", &about(&group, json!({"erase": 1})));
    api.post("/channel/subscriber_add", &add);
    assert_eq!(rejection(&api, &group), None);
}
