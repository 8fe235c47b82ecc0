//! Joining and leaving.

use jindou_core::model::{
    change::{Change, Operation},
    room::{Credential, TicketKey, WATCHED_COUNT_MAX},
};

use super::*;

const SECRET: &str = "0123456789abcdef";

#[test]
fn viewers_receive_between_joining_and_leaving_without_a_log_entry() {
    let mut nodes = cluster(RoomUpdate::default());
    nodes.post(post("before"));
    let clients = [0, 1, 2, EDGE].map(|node| nodes.connect(node, &format!("u{node}")));
    nodes.advance(1_000);
    let entries = nodes.log_len(nodes.raft_group_of(ROOM));
    clients.iter().for_each(|client| nodes.write_sub(*client, "subscribe", ROOM, json!("")));
    nodes.advance(1_000);
    assert_eq!(nodes.log_len(nodes.raft_group_of(ROOM)), entries);
    assert_eq!(nodes.room_status().viewers, 4);

    nodes.post(ApiSend { flags: 2, ..post("during") });
    for client in clients {
        let [reply, recv] = nodes.take_output(client).try_into().unwrap();
        let result = json!({"subNo": "s", "channelId": ROOM, "channelType": 9, "action": 0, "reasonCode": 1});
        assert_eq!(reply["result"], result);
        assert_eq!(recv["params"]["header"], json!({"noPersist": true}));
        assert_eq!(recv["params"]["messageSeq"], 2);
    }

    for _ in 0..2 {
        nodes.write_sub(clients[1], "unsubscribe", ROOM, Value::Null);
    }
    nodes.disconnect(clients[2]);
    nodes.post(post("after"));
    nodes.advance(1_000);
    assert_eq!(nodes.seen(clients[0]), ["3"]);
    assert_eq!(nodes.seen(clients[1]), ["=1", "=1"]);
    assert_eq!(nodes.room_status().viewers, 2);
}

#[test]
fn other_channels_are_not_rooms() {
    let mut nodes =
        cluster_with(RoomUpdate::default(), |all| all.client_commands = ClientCommands::All);
    let channel = ChannelId::new("plain", kind::LIVE);
    let members = vec!["ann".into(), "bob".into()];
    nodes.request_wait(
        0,
        "plain",
        Request::WriteChannel { channel, info: None, reset: false, members },
    );
    let (ann, bob) = (nodes.connect(1, "ann"), nodes.connect(2, "bob"));
    nodes.write_sub(ann, "subscribe", "plain", json!("not JSON"));
    nodes.write_sub(ann, "unsubscribe", "plain", Value::Null);
    let params = json!({"channelId": "plain", "channelType": 9, "header": {"noPersist": true},
                        "payload": {"type": 99, "cmd": "roomJoin"}});
    nodes.write(ann, &json!({"method": "send", "id": "a", "params": params}));
    nodes.send(ann, "plain", kind::LIVE, "b");
    assert_eq!(nodes.seen(ann), ["=5", "=5", "=1", "=1"]);
    assert_eq!(nodes.seen(bob), ["roomJoin", "1"]);
    let kick = change(ChannelId::new("plain", 9), RoomChange::Kick { uids: vec![], seconds: 1 });
    assert_eq!(nodes.request_wait(0, "plain", kick), Reply::Room(Box::new(RoomReply::NotFound)));
}

#[test]
fn pipelined_requests_take_effect_in_order() {
    let mut nodes = cluster(RoomUpdate::default());
    let (ann, bob) = (nodes.connect(EDGE, "ann"), nodes.viewer(1, "bob"));
    let command = |name: &str| json!({"type": 99, "cmd": name});
    nodes.send(ann, ROOM, kind::LIVE, "early");
    nodes.write_payload(ann, "join", command("roomJoin"), json!({"noPersist": true}));
    nodes.send(ann, ROOM, kind::LIVE, "joined");
    nodes.write_payload(ann, "leave", command("roomLeave"), json!({"noPersist": true}));
    nodes.send(ann, ROOM, kind::LIVE, "late");
    nodes.run();
    let mut acks: Vec<_> =
        nodes.receive(ann).0.into_iter().map(|(id, code, _)| (id, code)).collect();
    acks.sort();
    let expected = [("early", 3), ("join", 1), ("joined", 1), ("late", 3), ("leave", 1)];
    assert_eq!(acks, expected.map(|(id, code)| (id.to_owned(), code)));
    assert_eq!(nodes.seen(bob), ["1"]);
}

#[test]
fn secret_requires_a_ticket_from_new_viewers_only() {
    let mut nodes = cluster(RoomUpdate::default());
    let (ann, bob) = (nodes.viewer(1, "ann"), nodes.connect(2, "bob"));
    nodes.update_room(RoomUpdate {
        secret: Some(Credential(SECRET.into())),
        ..RoomUpdate::default()
    });
    let key = TicketKey::new(SECRET).unwrap();
    let ticket = |uid, expiry| json!({"ticket": key.sign(ROOM, uid, expiry)});
    for param in [Value::Null, ticket("ann", 1_800_000_000), ticket("bob", 1_600_000_000)] {
        assert_eq!(nodes.join(bob, param), ["=2"]);
    }
    assert_eq!(nodes.join(bob, json!({"ticket": 7})), ["=9"]);
    assert_eq!(nodes.join(bob, ticket("bob", 1_800_000_000)), ["=1"]);
    nodes.post(post("a"));
    assert_eq!([nodes.seen(ann), nodes.seen(bob)], [["1"], ["1"]]);
}

#[test]
fn ticket_expiry_in_milliseconds_is_rejected_and_logged_once() {
    let secret = Some(Credential(SECRET.into()));
    let mut nodes = cluster(RoomUpdate { secret, ..RoomUpdate::default() });
    let (ann, key) = (nodes.connect(1, "ann"), TicketKey::new(SECRET).unwrap());
    for expiry in [1_600_000_000_000, 1_800_000_000_000_000] {
        assert_eq!(nodes.join(ann, json!({"ticket": key.sign(ROOM, "ann", expiry)})), ["=2"]);
    }
    let logged = nodes.warnings.iter().filter(|warning| warning.contains("Unix seconds"));
    assert_eq!(logged.count(), 1);
}

#[test]
fn joins_are_limited_per_connection() {
    let mut nodes = cluster(RoomUpdate::default());
    let [ann, bob] = ["ann", "bob"].map(|uid| nodes.connect(2, uid));
    let rejoin = |nodes: &mut Nodes, count| {
        for _ in 0..count {
            nodes.write_sub(ann, "subscribe", ROOM, Value::Null);
            nodes.write_sub(ann, "unsubscribe", ROOM, Value::Null);
        }
        let seen = nodes.seen(ann);
        assert!(seen.iter().skip(1).step_by(2).all(|leave| leave == "=1"), "{seen:?}");
        let count_of = |reply: &str| seen.iter().step_by(2).filter(|join| *join == reply).count();
        (count_of("=1"), count_of("=22"))
    };
    // The shard does not know yet that the channel is a room.
    assert_eq!(rejoin(&mut nodes, 100), (32, 68));
    assert_eq!(nodes.join(ann, Value::Null), ["=22"]);
    nodes.write_sub(ann, "subscribe", "plain", Value::Null);
    assert_eq!(nodes.seen(ann), ["=5"]);
    nodes.advance(1_000);
    assert_eq!(rejoin(&mut nodes, 10), (4, 6));
    for _ in 0..40 {
        assert_eq!(nodes.join(bob, Value::Null), ["=1"], "a redundant join is free");
    }
}

#[test]
fn connection_watches_a_limited_number_of_rooms() {
    let mut nodes = cluster(RoomUpdate::default());
    let ann = nodes.connect(1, "ann");
    for id in (0..WATCHED_COUNT_MAX).map(|n| n.to_string()) {
        let create = change(ChannelId::new(&*id, 9), RoomChange::Update(RoomUpdate::default()));
        nodes.request_wait(0, &id, create);
        nodes.write_sub(ann, "subscribe", &id, Value::Null);
        assert_eq!(nodes.seen(ann), ["=1"]);
    }
    assert_eq!(nodes.join(ann, Value::Null), ["=22"]);
    nodes.write_sub(ann, "unsubscribe", "3", Value::Null);
    assert_eq!(nodes.join(ann, Value::Null), ["=1", "=1"]);
}

#[test]
fn backlog_precedes_new_messages_and_follows_changes() {
    let mut nodes = cluster(RoomUpdate { backlog: Some(3), ..RoomUpdate::default() });
    let ids = ["a", "b", "c", "d"].map(|number| nodes.post(post(number)));
    let ann = nodes.connect(2, "ann");
    assert_eq!(nodes.join(ann, Value::Null), ["=1", "2", "3", "4"]);
    assert_eq!(nodes.join(ann, Value::Null), ["=1"]);
    nodes.post(post("e"));
    assert_eq!(nodes.seen(ann), ["5"]);

    let apply = |nodes: &mut Nodes, operation| {
        let change = Change { channel: room(), actor: "host".into(), notify: false, operation };
        nodes.call_room(Request::Change(Box::new(change)));
    };
    // Node 2 has one shard, which already has the backlog.
    let [bob, cat, dan] = ["bob", "cat", "dan"].map(|uid| nodes.connect(2, uid));
    assert_eq!(nodes.join(bob, Value::Null), ["=1", "3", "4", "5"]);
    apply(&mut nodes, Operation::Revoke { ids: vec![ids[3]] });
    assert_eq!(nodes.join(cat, Value::Null), ["=1", "2", "3", "5"]);
    apply(&mut nodes, Operation::Trim { through: 3, dry_run: false });
    assert_eq!(nodes.join(dan, Value::Null), ["=1", "5"]);
}

#[test]
fn kick_removes_viewers_before_its_reply_and_bars_them() {
    let mut nodes = cluster(RoomUpdate::default());
    let (ann, bob) = (nodes.viewer(2, "ann"), nodes.viewer(2, "bob"));
    nodes.frozen_shard = Some((2, ann.conn.shard()));
    let token = nodes.request(EDGE, Target::Id(ROOM.into()), kick("ann", 10));
    nodes.run();
    assert_eq!(nodes.take_reply(token), None, "G9");
    nodes.frozen_shard = None;
    nodes.run();
    assert_eq!(nodes.take_reply(token), Some(Reply::Done));
    nodes.post(post("a"));
    assert_eq!([nodes.seen(ann), nodes.seen(bob)], [["roomLeft 4"], ["1"]]);
    assert_eq!([nodes.join(ann, Value::Null), nodes.say(ann, "b")], [["=4"], ["=3"]]);
    nodes.advance(10_000);
    assert_eq!(nodes.join(ann, Value::Null), ["=1"]);

    nodes.call_room(kick("ann", 1_000));
    nodes.call_room(kick("ann", 0));
    assert_eq!(nodes.join(ann, Value::Null), ["roomLeft 4", "=1"]);
    assert!(nodes.replicas_agree());
}

#[test]
fn closing_delivers_earlier_messages_and_removes_viewers() {
    let mut nodes = cluster(RoomUpdate::default());
    let ann = nodes.viewer(1, "ann");
    nodes.set_congested(Some(1));
    nodes.request(EDGE, Target::Id(ROOM.into()), Request::Send(Box::new(post("last"))));
    let token = nodes.request(EDGE, Target::Id(ROOM.into()), Request::Disband { channel: room() });
    (0..20).for_each(|_| _ = nodes.turn(usize::MAX));
    assert_eq!(nodes.take_reply(token), None, "G9");
    nodes.set_congested(None);
    assert_eq!(nodes.seen(ann), ["1", "roomLeft 24"]);
    assert_eq!(nodes.take_reply(token), Some(Reply::Done));
    assert_eq!(nodes.join(ann, Value::Null), ["=24"]);
    nodes.advance(500);
    assert_eq!(nodes.room_status().viewers, 0);
}

#[test]
fn counts_follow_changes_at_most_every_two_seconds() {
    let mut nodes = cluster(RoomUpdate::default());
    let ann = nodes.connect(1, "ann");
    nodes.join(ann, json!({"count": "1"}));
    nodes.advance(1_000);
    assert_eq!(nodes.seen(ann), ["roomCount 1"]);
    let (bob, _) = (nodes.viewer(2, "bob"), nodes.viewer(EDGE, "cat"));
    nodes.advance(900);
    assert!(nodes.seen(ann).is_empty());
    nodes.advance(10_000);
    assert_eq!(nodes.seen(ann), ["roomCount 3"]);
    assert!(nodes.seen(bob).is_empty());
}

#[test]
fn visitors_cannot_join_or_send() {
    let mut nodes =
        cluster_with(RoomUpdate::default(), |all| all.visitor_suffix = VISITOR_SUFFIX.into());
    let (eve, bob) = (nodes.connect(EDGE, "eve___vstr"), nodes.viewer(1, "bob"));
    assert_eq!(nodes.join(eve, Value::Null), ["=11"]);
    let join = json!({"type": 99, "cmd": "roomJoin"});
    nodes.write_payload(eve, "join", join, json!({"noPersist": true}));
    assert_eq!(nodes.seen(eve), ["=11"]);
    assert_eq!(nodes.say(eve, "a"), ["=11"]);
    assert_eq!(nodes.say(bob, "b"), ["=1"]);
    assert_eq!(nodes.seen(eve), [""; 0]);
}
