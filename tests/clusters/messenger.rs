//! Chat settings, members, presence and typing, across the nodes of a cluster.

use std::time::{SystemTime, UNIX_EPOCH};

use jindou_testkit::{
    TEST_TIMEOUT,
    api::Api,
    client::{Channel, Client, Event, Login, Transport},
    cluster::TestCluster,
    eventually,
    http_receiver::Receiver,
    node::Node,
};
use serde_json::{Value, json};

use crate::{FEW_GROUPS, upgrade_hold::HOLD};

const WEB: u8 = 1;
const COMMITS: &str = "jindou_commit_seconds_count";
const SETTINGS: &str = "/conversations/settings";
const MEMBERS: &str = "/channel/members";
const TYPING: &str = "/channel/typing";

fn start(count: usize, environment: &[(&str, &str)]) -> TestCluster {
    let mut cluster = TestCluster::prepare(count, &[FEW_GROUPS, environment].concat());
    cluster.iter_mut().for_each(|node| node.enable_client_api("1"));
    cluster.bootstrap();
    for uid in ["ann", "bob", "cat", "eve"] {
        cluster[0].api().token(uid, uid, WEB, 0);
    }
    cluster
}

fn user(node: &Node, uid: &str) -> Api {
    node.user_api(uid, uid, WEB)
}

/// A session that has opted in to change events.
fn connect(node: &Node, uid: &str) -> Client {
    let login = Login::new(uid, Transport::Json).token(uid).device(uid, WEB);
    let mut client = Client::login(node, &login).unwrap();
    let opt_in =
        json!({"type": "message_updates.enable", "data": {"enabled": true, "changes": true}});
    client.write(&[json!({"method": "event", "params": opt_in}).to_string().into()]).unwrap();
    next_event(&mut client, "message_updates.ready");
    client
}

fn next_event(client: &mut Client, wanted: &str) -> Value {
    client.find(wanted, |event| match event {
        Event::Stream { kind, data, .. } if kind == wanted => Some(data.clone()),
        _ => None,
    })
}

fn in_group(mut fields: Value) -> Value {
    (fields["channel_id"], fields["channel_type"]) = ("g".into(), 2.into());
    fields
}

fn synced_group(api: &Api) -> Value {
    let body = json!({"named_only": true, "chats": [in_group(json!({}))]});
    api.post("/sync", &body)["chats"][0].take()
}

fn status(api: &Api, path: &str, body: &Value) -> u16 {
    api.try_post(path, body).unwrap().status
}

fn now_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs()
}

#[test]
fn members_and_typing_reach_sessions_on_other_nodes() {
    let cluster = start(3, &[]);
    let (mut ann, mut bob) = (connect(&cluster[0], "ann"), connect(&cluster[1], "bob"));
    let (backend, bare) = (cluster[2].api(), in_group(json!({})));
    backend.group("g", &["ann", "cat"]);
    assert_eq!(next_event(&mut ann, "message_changes"), bare);
    assert_eq!(next_event(&mut ann, "members_changed")["member_count"], 2);

    backend.post("/channel/subscriber_add", &in_group(json!({"subscribers": ["bob"]})));
    assert_eq!(next_event(&mut bob, "message_changes"), bare);
    let (as_bob, event) = (user(&cluster[1], "bob"), next_event(&mut ann, "members_changed"));
    let chat = synced_group(&as_bob);
    assert_eq!(json!([chat["state"], chat["member_count"]]), json!(["listed", 3]));
    let summary = json!({"member_count": 3, "members_version": chat["members_version"]});
    assert_eq!(event, in_group(summary));

    let member = |uid, online| json!({"uid": uid, "online": online});
    assert_eq!(
        as_bob.post(MEMBERS, &in_group(json!({"limit": 2}))),
        json!({"total": 3, "members": [member("ann", true), member("bob", true)], "more": true})
    );
    assert_eq!(
        backend.post(MEMBERS, &in_group(json!({"uid": "ann", "limit": 1, "after": "bob"}))),
        json!({"total": 3, "members": [member("cat", false)], "more": false})
    );
    let news = json!({"channel_id": "news", "channel_type": 6, "subscribers": ["cat"]});
    backend.post("/channel", &news);
    assert_eq!(status(&user(&cluster[0], "cat"), MEMBERS, &news), 403);
    for path in [MEMBERS, TYPING] {
        assert_eq!(status(&user(&cluster[0], "eve"), path, &bare), 403);
        assert_eq!(status(&backend, path, &in_group(json!({"uid": "eve"}))), 403);
        assert_eq!(status(&backend, path, &in_group(json!({"login_uid": "eve"}))), 400);
    }

    // Events are ordered, so Ann's first one shows that she did not get her own.
    user(&cluster[2], "ann").post(TYPING, &bare);
    assert_eq!(next_event(&mut bob, "typing"), in_group(json!({"uid": "ann"})));
    as_bob.post(TYPING, &bare);
    assert_eq!(next_event(&mut ann, "typing"), in_group(json!({"uid": "bob"})));
    as_bob.post(TYPING, &json!({"channel_id": "ann", "channel_type": 1}));
    assert_eq!(
        next_event(&mut ann, "typing"),
        json!({"channel_id": "bob", "channel_type": 1, "uid": "bob"})
    );
    backend.post("/channel/blacklist_add", &in_group(json!({"uids": ["bob"]})));
    assert_eq!(status(&as_bob, TYPING, &bare), 403);

    backend.post("/channel/subscriber_remove", &in_group(json!({"subscribers": ["bob"]})));
    assert_eq!(next_event(&mut bob, "message_changes"), bare);
    assert_eq!(synced_group(&as_bob)["state"], "gone");
    assert_eq!(next_event(&mut ann, "members_changed")["member_count"], 2);
}

#[test]
fn mute_reaches_other_devices_and_offline_events() {
    let receiver = Receiver::start();
    let cluster =
        start(2, &[("WK_WEBHOOK_HTTPADDR", &receiver.url()), ("WK_WEBHOOK_UNREADON", "true")]);
    let (backend, as_bob) = (cluster[0].api(), user(&cluster[1], "bob"));
    let (group, direct) = (backend.group("g", &["ann", "bob", "cat"]), Channel::person("bob"));
    let mut desktop = connect(&cluster[0], "bob");
    let offline_event = |to: &Channel, number: &str| {
        backend.send("ann", to, number, b"hi");
        let event = receiver.requests().follow(TEST_TIMEOUT, |request| {
            let is_match =
                request.event == "msg.offline" && request.body["client_msg_no"] == number;
            is_match.then(|| request.body.clone())
        });
        let event = event.unwrap();
        assert!(event["to_uids"].as_array().unwrap().contains(&"bob".into()), "{event}");
        json!([event["muted_uids"], event["unread"]["bob"], event["muted_unknown"]])
    };
    assert_eq!(offline_event(&group, "1"), json!([null, 1, null]));

    as_bob.post(SETTINGS, &in_group(json!({"muted": true})));
    user(&cluster[0], "cat").post(SETTINGS, &in_group(json!({"pinned": true})));
    assert_eq!(next_event(&mut desktop, "message_changes"), in_group(json!({})));
    assert_eq!(synced_group(&user(&cluster[0], "bob"))["muted"], true);
    assert_eq!(offline_event(&group, "2"), json!([["bob"], 0, null]));
    assert_eq!(offline_event(&direct, "3"), json!([null, 1, null]));
    assert_eq!(offline_event(&group, "4"), json!([["bob"], 1, null]));

    as_bob.post(SETTINGS, &in_group(json!({"muted": false})));
    assert_eq!(offline_event(&group, "5"), json!([null, 5, null]));
}

#[test]
fn last_seen_survives_a_restart_and_is_unknown_after_a_crash() {
    let mut cluster = start(1, &[]);
    let presence = |node: &Node, reader: &str| {
        let body = json!({"uids": ["bob"]});
        eventually("presence", || user(node, reader).try_post_json("/user/presence", &body).ok())["users"].take()
    };
    let node = &mut cluster[0];
    let mut bob = connect(node, "bob");
    node.api().send("eve", &Channel::person("bob"), "1", b"hi");
    bob.deliver(&Channel::person("ann"), "2", b"hi");
    bob.deliver(&Channel::person("cat"), "3", b"hi");
    node.api().post(
        "/channel/blacklist_add",
        &json!({"channel_id": "bob", "channel_type": 1, "uids": ["cat"]}),
    );
    assert_eq!(presence(node, "ann"), json!([{"uid": "bob", "online": true}]));
    assert_eq!([presence(node, "cat"), presence(node, "eve")], [json!([]), json!([])]);

    let before_s = now_s();
    node.terminate();
    node.restart();
    let seen = presence(node, "ann")[0].take();
    assert!((before_s..=now_s()).contains(&seen["last_seen"].as_u64().unwrap()), "{seen}");

    // A crash before the login is stored leaves the earlier time.
    eventually("an unknown end", || {
        let commits = node.metric(COMMITS);
        let _bob = connect(node, "bob");
        eventually("a commit", || (node.metric(COMMITS) > commits).then_some(()));
        node.kill();
        node.restart();
        let after = presence(node, "ann")[0].take();
        (after != seen).then(|| assert_eq!(after, json!({"uid": "bob", "online": false})))
    });

    drop(connect(node, "bob"));
    eventually("the last-seen time", || presence(node, "ann")[0]["last_seen"].as_u64());
}

#[test]
fn members_of_a_held_upgrade_are_counted_and_then_tracked() {
    let mut cluster = start(1, &[(HOLD, "true")]);
    let node = &mut cluster[0];
    let group = node.api().group("g", &["ann", "bob"]);
    node.api().send("ann", &group, "1", b"hi");
    let crowd: Vec<String> = (0..300).map(|number| number.to_string()).collect();
    let crowd = json!({"channel_id": "crowd", "channel_type": 2, "subscribers": crowd});
    node.api().post("/channel", &crowd);
    assert_eq!(synced_group(&user(node, "bob"))["unread"], 1);
    assert_eq!(status(&user(node, "bob"), SETTINGS, &in_group(json!({"muted": true}))), 503);

    node.terminate();
    node.set(HOLD, "false");
    node.restart();
    let as_bob = user(node, "bob");
    let page =
        eventually("the upgrade", || as_bob.try_post_json(MEMBERS, &in_group(json!({}))).ok());
    let chat = synced_group(&as_bob);
    assert_eq!(
        json!([page["total"], chat["member_count"], chat["members_version"]]),
        json!([2, 2, null])
    );
    node.api().post("/channel/subscriber_remove", &in_group(json!({"subscribers": ["ann"]})));
    let chats = [in_group(json!({"cursor": chat["cursor"]}))];
    assert_eq!(as_bob.post("/sync", &json!({"chats": chats}))["chats"][0]["member_count"], 1);

    // A large group is counted only until a read has found that costly.
    eventually("a tracked group", || {
        let chat = node.api().post("/sync", &json!({"uid": "7"}))["chats"][0].take();
        assert_eq!(chat["member_count"], 300);
        chat["members_version"].as_u64()
    });
}
