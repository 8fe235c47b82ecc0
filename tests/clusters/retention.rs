//! Retention policies, expiry and user erasure on three nodes, one of which has a wrong clock.

use jindou_core::model::id::{RaftGroupId, person_channel};
use jindou_testkit::{
    api::Api,
    client::{Channel, Client, Login, LoginError, Transport},
    cluster::TestCluster,
    eventually,
    node::Node,
    shim,
};
use serde_json::{Value, json};

const TOMBSTONE: &str = r#"{"type":1006,"content":""}"#;

/// The first `slow_count` nodes live in 1970.
fn start(slow_count: usize) -> TestCluster {
    let environment = [
        ("WK_RETENTION_INTERVAL", "300ms"),
        ("WK_TOKENAUTHON", "true"),
        ("WK_CLUSTER_GROUPCOUNT", "4"),
    ];
    let mut cluster = TestCluster::prepare(3, &environment);
    for node in &mut cluster[..slow_count] {
        node.set("LD_PRELOAD", shim::library("clock").to_str().unwrap());
    }
    cluster.bootstrap();
    cluster
}

/// A write that is retried through leader changes.
fn post(api: &Api, path: &str, body: &Value) {
    eventually(&format!("{path} {body}"), || api.try_post_json(path, body).ok());
}

fn get(api: &Api, path: &str) -> Value {
    eventually(path, || api.try_get_json(path).ok())
}

pub fn get_manager(node: &Node, path: &str) -> Value {
    get(&node.manager_api(), path)
}

/// One channel in each Raft group.
fn rooms(api: &Api) -> [Channel; 4] {
    [0, 1, 2, 3].map(|group| {
        let mut ids = (0..).map(|n| format!("room{n}"));
        let id = ids.find(|id| RaftGroupId::of(id, 4).0 == group).unwrap();
        let body =
            json!({"channel_id": id, "channel_type": 2, "subscribers": ["ann", "bob", "cat"]});
        post(api, "/channel", &body);
        Channel::group(&id)
    })
}

fn send(api: &Api, from: &str, to: &Channel, text: &str, expire: u32) {
    let mut body = Api::message(from, to, text, text.as_bytes());
    body["expire"] = expire.into();
    post(api, "/message/send", &body);
}

fn texts(api: &Api, channel: &Channel) -> Vec<String> {
    // Only the backend reads a group's command channel.
    let reader = if channel.id.ends_with("____cmd") { "" } else { "bob" };
    let history = eventually("a read", || api.try_history(reader, channel, 1).ok());
    history.iter().map(|message| String::from_utf8_lossy(&message.payload).into()).collect()
}

fn await_texts(api: &Api, channel: &Channel, expected: &[&str]) {
    let what = format!("{expected:?} in {}", channel.id);
    eventually(&what, || (texts(api, channel) == expected).then_some(()));
}

/// Starts a stream without a message, and returns the request that reads it.
fn start_stream(api: &Api, from: &str, channel_id: &str) -> Value {
    let body = json!({
        "channel_id": channel_id, "channel_type": 2, "from_uid": from,
        "client_msg_no": format!("{from}-{channel_id}"), "event_id": "1",
        "event_type": "stream.snapshot", "payload": {"kind": "text", "text": "streamed"},
    });
    post(api, "/message/event", &body);
    assert!(has_stream(api, &body));
    body
}

fn has_stream(api: &Api, body: &Value) -> bool {
    let reply = eventually("a read", || api.try_post_json("/message/eventsync", body).ok());
    !reply["data"]["events"].as_array().unwrap().is_empty()
}

#[test]
fn policies_and_expiry_are_on_time_despite_a_slow_clock() {
    let cluster = start(1);
    let (api, other) = (cluster[1].api(), cluster[2].api());
    let rooms = rooms(&api);
    for room in &rooms {
        for (text, expire) in [("first", 0), ("brief", 1), ("lasting", 3_600)] {
            send(&api, "ann", room, text, expire);
        }
    }
    let streams = ["a", "b", "c", "d"].map(|channel_id| start_stream(&api, "ann", channel_id));
    let [exempt, aged, ..] = &rooms;
    let mut command = Api::message("ann", aged, "command", b"command");
    command["header"] = json!({"sync_once": 1});
    post(&api, "/message/send", &command);
    let commands = Channel::group(&format!("{}____cmd", aged.id));
    let set_policy = |room: &Channel, field: &str, value: u64| {
        let body = json!({"channel_id": room.id, "channel_type": 2, field: value});
        post(&api, "/channel/retention", &body);
        get(&other, &format!("/channel/retention?channel_id={}&channel_type=2", room.id))
    };
    let own = set_policy(exempt, "max_count", 0);
    assert_eq!(own, json!({"max_age": 0, "max_count": 0, "inherit": 0}));
    let preview = get_manager(&cluster[1], "/manager/retention/preview?max_age=3600&max_count=2");
    assert_eq!((&preview["message_count"], &preview["complete"]), (&json!(3), &json!(true)));

    let policy = json!({"max_age": 3_600, "max_count": 2});
    post(&api, "/cluster/retention", &policy);
    assert_eq!(get(&other, "/cluster/retention"), policy);
    rooms[1..].iter().for_each(|room| await_texts(&other, room, &[TOMBSTONE, "lasting"]));
    await_texts(&other, exempt, &["first", TOMBSTONE, "lasting"]);
    assert_eq!(texts(&other, &commands), ["command"]);

    let inherited = set_policy(exempt, "inherit", 1);
    assert_eq!(inherited, json!({"max_age": 3_600, "max_count": 2, "inherit": 1}));
    set_policy(aged, "max_age", 1);
    await_texts(&other, exempt, &[TOMBSTONE, "lasting"]);
    await_texts(&other, aged, &[]);
    await_texts(&other, &commands, &[]);

    assert!(streams.iter().all(|stream| has_stream(&other, stream)));
    post(&api, "/cluster/retention", &json!({"max_age": 1}));
    for stream in &streams {
        eventually("a deleted stream", || (!has_stream(&other, stream)).then_some(()));
    }
}

#[test]
fn erasure_survives_a_kill_and_a_fast_clock_removes_nothing() {
    let mut cluster = start(2);
    let api = cluster[0].api();
    let (rooms, chat) = (rooms(&api), Channel::person("ann"));
    post(&api, "/cluster/retention", &json!({"max_age": 3_600}));
    for room in &rooms {
        ["ann", "bob", "cat"].into_iter().for_each(|uid| send(&api, uid, room, uid, 3_600));
    }
    send(&api, "ann", &Channel::person("bob"), "hello", 0);
    let streams = ["al", "ann", "cat"].map(|uid| start_stream(&api, uid, "empty"));
    let register = json!({"uid": "ann", "token": "secret", "device_flag": 0, "device_level": 0});
    let leave = json!({"channel_id": rooms[0].id, "channel_type": 2, "subscribers": ["ann"]});
    let deny = |owner, uid| json!({"channel_id": owner, "channel_type": 1, "uids": [uid]});
    post(&api, "/user/token", &register);
    post(&api, "/channel/subscriber_remove", &leave);
    post(&api, "/channel/blacklist_add", &deny("ann", "eve"));
    post(&api, "/channel/blacklist_add", &deny("eve", "ann"));
    post(&api, "/user/update_plugin_no", &json!({"uid": "ann", "plugin_no": "bot"}));
    let members = format!("/cluster/channels/{}/2/subscribers", rooms[1].id);
    let traces = [
        ("/cluster/users", "ann"),
        ("/cluster/devices", "ann"),
        ("/cluster/conversations?uid=ann", "ann"),
        ("/cluster/channels/ann/1/denylist", "eve"),
        ("/plugin/bind", "ann"),
        (&members, "ann"),
    ];
    let lists = |api: &Api, (path, uid)| get(api, path).to_string().contains(&format!("\"{uid}\""));
    assert_eq!(traces.map(|trace| lists(&api, trace)), [true; 6]);
    assert_eq!(get(&api, "/user/erase?uid=ann")["state"], "none");

    let slot = usize::from(RaftGroupId::of("ann", 64).0);
    let leader = eventually("a leader", || cluster.info(0)["slots"][slot]["leader"].as_u64());
    let leader = usize::try_from(leader).unwrap() - 1;
    let survivor = (leader + 1) % 3;
    let login = Login::new("ann", Transport::Tcp).device("phone", 0).token("secret");
    let mut session = eventually("a login", || Client::login(&cluster[survivor], &login).ok());
    post(&api, "/user/erase", &json!({"uid": "cat", "keep_messages": 1}));
    post(&api, "/user/erase", &json!({"uid": "ann"}));
    cluster[leader].kill();
    session.closed();

    let (node, api) = (&cluster[survivor], cluster[survivor].api());
    for path in ["/user/erase?uid=ann", "/user/erase?uid=cat"] {
        eventually(path, || (get(&api, path)["state"] == "done").then_some(()));
    }
    assert_eq!(traces.map(|trace| lists(&api, trace)), [false; 6]);
    assert!(lists(&api, ("/cluster/channels/eve/1/denylist", "ann")));
    rooms.iter().for_each(|room| assert_eq!(texts(&api, room), [TOMBSTONE, "bob", "cat"]));
    assert_eq!(texts(&api, &chat), [TOMBSTONE]);
    // `keep_messages` keeps no stream that the next owner of the uid could take over.
    assert_eq!(streams.map(|stream| has_stream(&api, &stream)), [true, false, false]);
    let erasures = get_manager(node, "/manager/erasures");
    assert_eq!(erasures["done_count"], 2);
    assert_eq!(erasures["data"][0]["groups_done"], erasures["group_count"]);

    eventually("a rejected login", || {
        (Client::login(node, &login).err() == Some(LoginError::Reason(2))).then_some(())
    });
    post(&api, "/user/token", &register);
    eventually("a login", || Client::login(node, &login).ok());
    send(&api, "bob", &chat, "welcome", 0);
    assert_eq!(eventually("the conversation", || api.conversation("ann", "bob"))["unread"], 1);
}

#[test]
fn next_owner_of_an_erased_uid_inherits_nothing() {
    let cluster = start(0);
    let (api, other) = (cluster[0].api(), cluster[1].api());
    let read = |path: &str, body: Value| eventually(path, || other.try_post_json(path, &body).ok());
    let send = |from: &str, (id, kind): (&str, u8), options: Value| {
        let mut body = options;
        (body["from_uid"], body["payload"]) = (from.into(), "eA==".into());
        (body["channel_id"], body["channel_type"]) = (id.into(), kind.into());
        post(&api, "/message/send", &body);
    };
    let count = |uid: &str, (id, kind): (&str, u8)| {
        let body = json!({"login_uid": uid, "channel_id": id, "channel_type": kind, "limit": 9});
        read("/channel/messagesync", body)["messages"].as_array().unwrap().len()
    };
    let event_count = |uid: &str, peer: &str, number: &str| {
        let body = json!({"login_uid": uid, "channel_id": peer, "channel_type": 1, "client_msg_no": number});
        read("/message/eventsync", body)["data"]["events"].as_array().unwrap().len()
    };
    let send_stream = |to: &str, number: &str| {
        send("bob", (to, 1), json!({"client_msg_no": number, "is_stream": 1}));
        let event = json!({
            "channel_id": to, "channel_type": 1, "from_uid": "bob", "client_msg_no": number,
            "event_id": "1", "event_type": "stream.snapshot", "payload": {"kind": "text", "text": "x"},
        });
        post(&api, "/message/event", &event);
    };
    let users = [("ann", 0), ("cat", 1)];
    for (uid, _) in users {
        send_stream(uid, uid);
        send("bob", (uid, 1), json!({"client_msg_no": "c", "header": {"sync_once": 1}}));
        send(uid, ("bot", 11), json!({"client_msg_no": "1"}));
        send("", (uid, 10), json!({"client_msg_no": "1"}));
        send("bob", (&format!("{uid}|shop"), 3), json!({"client_msg_no": "1"}));
    }
    let counts = |reader: &str, uid: &str| {
        let (peer, commands) =
            (if reader == uid { "bob" } else { uid }, person_channel(uid, "bob"));
        let commands = format!("{commands}____cmd");
        // Of the user's other channels, Bob is an outsider.
        let or_backend = if reader == uid { uid } else { "" };
        let path = format!("/message/byclientmsgno?login_uid={reader}&channel_id={commands}");
        let command = other.try_get_json(&format!("{path}&channel_type=1&client_msg_no=c"));
        [
            count(reader, (peer, 1)),
            event_count(reader, peer, uid),
            usize::from(command.is_ok_and(|command| command["message_seq"] == 1)),
            count(or_backend, (&format!("{uid}@bot"), 11)),
            count(or_backend, (uid, 10)),
            count(or_backend, (&format!("{uid}|shop"), 3)),
        ]
    };
    let await_counts = |reader: &str, uid: &str, expected: [usize; 6]| {
        let what = format!("{expected:?} of {uid} for {reader}");
        eventually(&what, || (counts(reader, uid) == expected).then_some(()));
    };
    let allowed = json!({"channel_id": "news", "channel_type": 2, "uids": ["ann", "cat"]});
    post(&api, "/channel/whitelist_add", &allowed);
    post(&api, "/user/systemuids_add", &json!({"uids": ["ann", "anne"]}));
    for (uid, keep_messages) in users {
        await_counts(uid, uid, [1; 6]);
        post(&api, "/user/erase", &json!({"uid": uid, "keep_messages": keep_messages}));
    }

    for (uid, _) in users {
        let path = format!("/user/erase?uid={uid}");
        eventually(&path, || (get(&api, &path)["state"] == "done").then_some(()));
        assert_eq!(counts(uid, uid), [0; 6]);
        await_counts("bob", uid, [1; 6]);
        assert_eq!(read("/message/sync", json!({"uid": uid})), json!([]));
        let number = format!("new-{uid}");
        send_stream(uid, &number);
        assert_eq!((count(uid, ("bob", 1)), event_count(uid, "bob", &number)), (1, 1));
        let conversations = read("/conversation/sync", json!({"uid": uid, "msg_count": 9}));
        assert_eq!(conversations[0]["recents"].as_array().unwrap().len(), 1, "{conversations}");
        for (id, kind) in [(uid, 10), (&format!("{uid}|shop"), 3)] {
            send("", (id, kind), json!({"client_msg_no": "2"}));
            assert_eq!(eventually(id, || other.conversation(uid, id))["unread"], 1, "{id}");
        }
    }
    assert_eq!(get(&other, "/user/systemuids"), json!(["anne"]));
    let allowed = get(&other, "/channel/whitelist?channel_id=news&channel_type=2");
    assert_eq!((&allowed[0]["uid"], &allowed[1]), (&json!("____system"), &Value::Null));
}
