//! POST /sync on real clusters.

mod device;

use jindou_testkit::{
    SeededRng, api::Api, client::Channel, cluster::TestCluster, env_number, eventually, node::Node,
};
use serde_json::{Value, json};

use self::device::{ChatId, Device, body, list, post};
use crate::{FEW_GROUPS, backup::cli};

const USERS: [&str; 3] = ["ann", "bob", "cat"];
const GROUPS: [&str; 2] = ["g", "a:b|c"];
const SETTINGS: &[(&str, &str)] = &[
    ("WK_CLUSTER_GROUPCOUNT", "4"),
    ("WK_CLUSTER_SLOTREPLICACOUNT", "3"),
    ("WK_PEERCHANNELIDON", "true"),
    ("WK_RETENTION_INTERVAL", "300ms"),
    // Each user has four chats.
    ("WK_CONVERSATION_USERMAXCOUNT", "3"),
];

fn pick<'a, T>(rng: &mut SeededRng, all: &'a [T]) -> &'a T {
    &all[usize::try_from(rng.between(0, all.len() as u64)).unwrap()]
}

/// Makes one random change.
fn change(rng: &mut SeededRng, api: &Api) {
    let (uid, number) = (*pick(rng, &USERS), rng.between(0, u64::MAX).to_string());
    let peers = USERS.into_iter().filter(|peer| *peer != uid).map(|peer| (peer.into(), 1));
    let chats: Vec<ChatId> = peers.chain(GROUPS.map(|id| (id.into(), 2))).collect();
    let chat = pick(rng, &chats);
    let request = body(uid, chat, json!({"limit": 6}));
    let page =
        eventually("a page", || match api.try_post("/channel/messagesync", &request).ok()? {
            // The user has left the group, and finds no message to change.
            reply if reply.status == 403 => Some(json!({"messages": []})),
            reply => (reply.status == 200).then(|| reply.json()),
        });
    let mut live = list(&page["messages"]);
    live.retain(|it| it["is_deleted"] != 1 && it["revoke"] != 1);
    live.push(Value::Null);
    let message = pick(rng, &live);
    let (id, seq, flag) = (&message["message_idstr"], &message["message_seq"], rng.between(0, 2));
    let is_stream = message["setting"].as_u64().is_some_and(|it| it & 2 != 0);
    let event = |kind: &str| {
        json!({"client_msg_no": message["client_msg_no"], "event_id": number,
        "event_type": kind, "payload": {"kind": "text", "delta": "字"}})
    };
    let (path, fields) = match if message.is_null() { u64::MAX } else { rng.between(0, 28) } {
        choice @ 0..8 if is_stream && message["event_meta"]["completed"] != true => {
            ("/message/event", event(if choice == 0 { "stream.finish" } else { "stream.delta" }))
        }
        0..3 if !is_stream => (
            "/message/update",
            json!({"message_id": id, "payload": "bmV3", "request_id": number,
            "expected_version": message["version"].as_str().unwrap_or("0"),
            "expected_content_epoch": api.content_epoch().to_string()}),
        ),
        6..10 => ("/reactions", json!({"message_id": id, "emoji": pick(rng, &["", "x", "y"])})),
        10..12 => ("/message/pinned", json!({"message_id": id, "is_pinned": u8::from(flag == 0)})),
        12 => ("/message/revoke", json!({"message_ids": [id]})),
        13 => ("/message/delete", json!({"message_ids": [id], "for_all": flag})),
        14 => ("/message/readed", json!({"message_ids": [id]})),
        15 if flag == 0 => ("/message/offset", json!({"message_seq": seq})),
        15 => ("/messages/retention", json!({"through_seq": seq})),
        16 => ("/conversations/setUnread", json!({"unread": flag})),
        17 => ("/conversations/delete", json!({})),
        18 if chat.1 == 2 => ("/channel/subscriber_remove", json!({"subscribers": [uid]})),
        19..22 if chat.1 == 2 => ("/channel/subscriber_add", json!({"subscribers": USERS})),
        _ => (
            "/message/send",
            json!({"payload": "eA==", "client_msg_no": number, "setting": 128, "is_stream": u8::from(rng.between(0, 4) == 0)}),
        ),
    };
    let mut body = body(uid, chat, fields);
    // Destructive routes reject unknown fields.
    body.as_object_mut().unwrap().retain(|name, _| match name.as_str() {
        "uid" => path.starts_with("/conversations"),
        "from_uid" => matches!(path, "/message/send" | "/message/event"),
        _ => true,
    });
    post(api, path, &body);
}

/// Changes chats and syncs devices, through any of these nodes.
fn run(rng: &mut SeededRng, nodes: &[Node], devices: &mut [Device]) {
    for _ in 0..env_number("JINDOU_CASES").unwrap_or(100) {
        let api = pick(rng, nodes).api();
        change(rng, &api);
        // Each user has a device that syncs often, and one that syncs rarely.
        for (device, odds) in devices.iter_mut().zip([8, 50].repeat(3)) {
            if rng.between(0, odds) == 0 {
                device.sync(&pick(rng, nodes).api());
                device.check(&api);
            }
        }
    }
}

#[test]
fn devices_converge_across_failovers_erasure_and_a_restore() {
    let rng = &mut SeededRng::new("sync::devices_converge");
    let mut cluster = TestCluster::start(3, SETTINGS);
    let (api, backups) = (cluster[0].api(), cluster[0].dir().join("backups"));
    let join = || {
        for id in GROUPS {
            post(
                &api,
                "/channel",
                &json!({"channel_id": id, "channel_type": 2, "subscribers": USERS}),
            );
        }
    };
    join();
    let devices = USERS.into_iter().flat_map(|uid| [uid; 2]);
    let devices = &mut Vec::from_iter(devices.map(|uid| Device { uid, ..Device::default() }));
    run(rng, &cluster, devices);
    post(&api, "/user/erase", &json!({"uid": "cat", "keep_messages": rng.between(0, 2)}));
    eventually("the erasure", || {
        api.try_get_json("/user/erase?uid=cat").ok().filter(|it| it["state"] == "done")
    });
    join();
    let output = cli(&cluster[0], &["backup", "create", "--to"]).arg(&backups).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    for (victim, survivors) in [(0, 1..3), (2, 0..2)] {
        cluster[victim].kill();
        devices[0].sync_once(&cluster[1].api());
        run(rng, &cluster[survivors], devices);
        cluster[victim].restart();
    }
    cluster.kill_all();

    let mut restored = TestCluster::prepare(2, SETTINGS);
    let output = cli(&restored[0], &["restore", "--from"]).arg(&backups).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    restored[0].restart();
    restored.invite(1, 0);
    restored[1].restart();
    run(rng, &restored, devices);
    for device in &mut *devices {
        device.sync(&restored[1].api());
        device.check(&restored[0].api());
    }
    assert!(devices.iter().map(|device| device.update_count).sum::<usize>() > 20);
}

#[test]
fn unavailable_raft_group_affects_only_its_chats() {
    let mut cluster =
        TestCluster::prepare(3, &[FEW_GROUPS, &[("WK_CLUSTER_SLOTREPLICACOUNT", "1")]].concat());
    cluster.set_init_nodes();
    cluster.launch_all();
    cluster.await_replicas(0, 1);
    let slots = cluster.info(0)["slots"].clone();
    let node_of = |id: &str| {
        cluster.index_of(
            &slots[usize::from(jindou_core::model::id::RaftGroupId::of(id, 64).0)]["replicas"][0],
        )
    };
    let (api, victim) = (cluster[node_of("ann")].api(), (node_of("ann") + 1) % 3);
    let mut expected = Vec::new();
    for id in (0..9).map(|number| format!("g{number}")) {
        api.send("bob", &api.group(&id, &["ann", "bob"]), "m", b"text");
        expected.push(json!([id, if node_of(&id) == victim { "unavailable" } else { "listed" }]));
    }
    assert!(expected.iter().any(|chat| chat[1] != expected[0][1]));
    cluster[victim].kill();
    let mut chats = list(&post(&api, "/sync", &json!({"uid": "ann"}))["chats"]);
    chats.sort_by_key(|chat| chat["channel_id"].to_string());
    assert_eq!(
        Vec::from_iter(chats.iter().map(|it| json!([it["channel_id"], it["state"]]))),
        expected
    );
    let is_logged = |node: &Node| node.log().contains("sync omitted chats");
    eventually("a warning", || cluster.iter().any(is_logged).then_some(()));
}

#[test]
fn sync_keeps_its_limits_and_read_rules() {
    let mut node = Node::prepare(SETTINGS);
    node.enable_client_api("1");
    node.restart();
    let (api, client) = (node.api(), node.user_api("ann", "token", 1));
    api.token("ann", "token", 1, 0);
    api.send("bob", &api.group("private", &["bob"]), "m", b"secret");
    api.send("bob", &Channel::person("cat"), "m", b"secret");
    for id in ["g1", "g2", "g3"] {
        let group = api.group(id, &["ann", "bob"]);
        for number in ["1", "2", "3"] {
            api.send("bob", &group, number, &vec![b'x'; 30_000]);
        }
    }
    let (mut ann, mut bob) =
        (Device { uid: "ann", ..Device::default() }, Device { uid: "bob", ..Device::default() });
    ann.sync(&client);
    bob.sync(&api);
    let foreign = list(&client.post("/sync", &bob.request())["chats"]);
    assert_eq!(foreign.iter().filter(|chat| chat["reset"] == true).count(), 3);

    let hidden = &bob.chats[&("g1".into(), 2)].1[&1]["message_id"];
    api.post("/message/delete", &json!({"login_uid": "bob", "channel_id": "g1", "channel_type": 2, "message_ids": [hidden]}));
    assert_eq!(client.post("/sync", &ann.request()), json!({"chats": [], "more": false}));

    for (id, number) in (4..64).flat_map(|number| ["g1", "g2", "g3"].map(|id| (id, number))) {
        api.send("bob", &Channel::group(id), &number.to_string(), &vec![b'x'; 30_000]);
    }
    assert_eq!([(); 2].map(|()| ann.sync_once(&client)), [false, true]);
    assert!(ann.chats.values().all(|(_, messages)| messages.len() == 63));

    for api in [&api, &client] {
        let named = |chats: Value| json!({"uid": "ann", "named_only": true, "chats": chats});
        for (id, kind) in [
            ("private", 2),
            ("absent", 2),
            ("", 1),
            ("g1", 0),
            ("g1____cmd", 2),
            ("bob@cat", 1),
            (&"x".repeat(70_000), 2),
        ] {
            let response =
                api.post("/sync", &named(json!([{"channel_id": id, "channel_type": kind}])));
            assert_eq!(
                response["chats"],
                json!([{"channel_id": id, "channel_type": kind, "state": "gone"}])
            );
        }
        let many = |count| {
            named(json!(vec![
                json!({"channel_id": "g1", "channel_type": 2, "cursor": "x".repeat(100)});
                count
            ]))
        };
        assert_eq!(api.post("/sync", &many(10_000))["chats"][0]["reset"], true);
        for invalid in [many(10_001), named(json!([1])), json!({"uid": "ann", "msg_count": 201})] {
            assert_eq!(api.try_post("/sync", &invalid).unwrap().json()["code"], "invalid_request");
        }
    }
}

#[test]
fn named_sync_keeps_a_displaced_chat_hidden_until_its_next_message() {
    let node = Node::start_with(SETTINGS);
    let api = node.api();
    for id in ["g0", "g1", "g2", "g3"] {
        api.send("bob", &api.group(id, &["ann", "bob"]), "first", b"text");
    }
    let mut ann = Device { uid: "ann", ..Device::default() };
    ann.sync(&api);
    let is_displaced = |id: &&str| !ann.chats.contains_key(&((*id).into(), 2));
    let id = ["g0", "g1", "g2", "g3"].into_iter().find(is_displaced).unwrap();
    let sync = |named_only: bool, old: &Value| {
        let chat = json!({"channel_id": id, "channel_type": 2, "cursor": old["cursor"]});
        let request = json!({"uid": "ann", "named_only": named_only, "chats": [chat]});
        let chats = list(&api.post("/sync", &request)["chats"]);
        chats.into_iter().find(|it| it["channel_id"] == id).unwrap_or_default()
    };
    let opened = sync(true, &Value::Null);
    assert_eq!(opened["state"], "listed");
    let ranked = sync(false, &opened);
    assert_eq!(ranked["state"], "hidden");
    assert_eq!(sync(true, &ranked), Value::Null);

    let reaction = json!({"login_uid": "bob", "channel_id": id, "channel_type": 2, "emoji": "x",
        "message_id": opened["messages"][0]["message_idstr"]});
    api.post("/reactions", &reaction);
    let reacted = sync(true, &ranked);
    assert_eq!(reacted["state"], "hidden");
    assert_eq!(reacted["messages"][0]["reactions"][0]["count"], 1);

    api.send("bob", &Channel::group(id), "second", b"text");
    assert_eq!(sync(true, &reacted)["state"], "listed");
}
