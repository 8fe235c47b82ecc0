//! What viewers receive, and what that costs.

use jindou_core::{
    effect::{Event, Lag},
    model::{
        change::{Change, Operation},
        message::flag,
    },
};

use super::*;

fn viewers(nodes: &mut Nodes, node: usize, count: usize) -> Vec<Client> {
    let uids = (0..count).map(|n| format!("v{node}-{n}"));
    let clients: Vec<Client> = uids.map(|uid| nodes.begin_connect(node, &uid, "d")).collect();
    nodes.run();
    clients.iter().for_each(|client| nodes.write_sub(*client, "subscribe", ROOM, Value::Null));
    nodes.run();
    for client in &clients {
        assert_eq!(nodes.take_output(*client).iter().map(reason).collect::<Vec<_>>(), [1, 1]);
    }
    clients
}

fn gift(number: &str) -> ApiSend {
    ApiSend {
        channel: ChannelId::new(format!("{ROOM}____cmd"), kind::LIVE),
        display_channel_id: Some(ROOM.into()),
        flags: flag::SYNC_ONCE,
        payload: r#"{"type":99,"cmd":"gift"}"#.into(),
        ..post(number)
    }
}

#[test]
fn delayed_commands_reach_viewers_once() {
    let mut nodes = cluster(RoomUpdate::default());
    let ann = nodes.viewer(EDGE, "ann");
    let commands = gift("").channel.id;
    assert_ne!(nodes.raft_group_of(&commands), nodes.raft_group_of(ROOM));
    nodes.lead(nodes.raft_group_of(&commands), 1);
    nodes.cut(0, 1);
    for number in ["a", "b", "c"] {
        nodes.request(EDGE, Target::Id(commands.clone()), Request::Send(Box::new(gift(number))));
    }
    nodes.advance(2_000);
    nodes.heal_all();
    nodes.advance(2_000);
    nodes.lead(nodes.raft_group_of(&commands), 2);
    nodes.advance(2_000);
    assert_eq!(nodes.seen(ann), ["gift"; 3]);
}

#[test]
fn member_that_joins_receives_each_message_once() {
    let mut nodes = cluster(RoomUpdate::default());
    nodes.change_room_list(List::Members, ListChange::Add, "ann");
    let (ann, bob) = (nodes.viewer(1, "ann"), nodes.viewer(2, "bob"));
    let expect = |nodes: &mut Nodes, number, are_viewers: [bool; 2]| {
        nodes.post(post(number));
        for (client, is_viewer) in [ann, bob].into_iter().zip(are_viewers) {
            let [recv] = nodes.take_output(client).try_into().unwrap();
            assert_eq!(recv["params"]["header"]["noPersist"] == true, is_viewer, "{number}");
        }
    };
    expect(&mut nodes, "a", [false, true]);
    nodes.change_room_list(List::Members, ListChange::Set, "bob");
    expect(&mut nodes, "b", [true, false]);
    nodes.advance(500);
    assert_eq!(nodes.room_status().viewers, 2);
}

/// Ann watches on node 1 and changes roles between two messages, while her link to `slow` stalls.
/// Node 0 serves her as a viewer, and node 2 as a member.
fn change_role(change: ListChange, slow: usize) -> (Vec<String>, bool) {
    let mut nodes = cluster(RoomUpdate::default());
    nodes.lead(nodes.raft_group_of("ann"), 2);
    if change == ListChange::Remove {
        nodes.change_room_list(List::Members, ListChange::Add, "ann");
    }
    let ann = nodes.viewer(1, "ann");
    nodes.stall(slow, 1);
    nodes.post(post("a"));
    nodes.change_room_list(List::Members, change, "ann");
    nodes.post(post("b"));
    nodes.resume(slow, 1);
    nodes.advance(500);
    (nodes.seen(ann), nodes.is_closed(ann))
}

#[test]
fn g6_new_member_skips_a_late_message_for_viewers() {
    assert_eq!(change_role(ListChange::Add, 0), (vec!["2".into()], false));
    assert_eq!(change_role(ListChange::Add, 2), (vec!["1".into(), "2".into()], false));
}

#[test]
fn g6_former_member_is_closed_by_a_late_push() {
    assert_eq!(change_role(ListChange::Remove, 2), (vec!["2".into()], true));
    assert_eq!(change_role(ListChange::Remove, 0), (vec!["1".into(), "2".into()], false));
}

#[test]
fn commands_and_notifications_reach_viewers_under_their_rules() {
    let mut nodes = cluster(RoomUpdate::default());
    let (ann, bob) = (nodes.viewer(1, "ann"), nodes.viewer(2, "bob"));
    let enable = json!({"type": "message_updates.enable", "data": {"enabled": true}});
    nodes.write(bob, &json!({"method": "event", "params": enable}));
    assert_eq!(nodes.seen(bob), ["message_updates.ready"]);

    let id = nodes.post(post("a"));
    nodes.post(ApiSend { flags: flag::NO_PERSIST, ..post("unstored") });
    nodes.post(gift("command"));
    let ids = vec![id];
    for operation in
        [Operation::Delete { ids: ids.clone(), for_all: false }, Operation::Revoke { ids }]
    {
        let change = Change { channel: room(), actor: "host".into(), notify: true, operation };
        nodes.call_room(Request::Change(Box::new(change)));
    }
    assert_eq!(nodes.seen(ann), ["1", "unstored", "gift", "messageRevoke"]);
    assert_eq!(nodes.seen(bob), ["1", "unstored", "gift", "message_updated", "messageRevoke"]);
}

#[test]
fn backlogged_connection_skips_only_viewers_messages() {
    let mut nodes = cluster(RoomUpdate::default());
    let [ann, bob, cat] = ["ann", "bob", "cat"].map(|uid| nodes.viewer(2, uid));
    for (lag, number) in [(Some(Lag::Slow), "a"), (None, "b")] {
        nodes.event(2, 0, Event::Backlogged { conn: bob.conn, lag });
        nodes.say(ann, number);
        nodes.post(post(number));
    }
    assert_eq!(nodes.seen(bob), ["2", "3", "4"]);
    assert_eq!(nodes.seen(cat), ["1", "2", "3", "4"]);
    assert_eq!(nodes.room_metrics(bob), RoomMetrics { viewers: 3, refused: 0, skipped: 1 });
}

#[test]
fn overloaded_node_skips_viewers_messages_and_slows_exempt_senders() {
    let mut nodes = cluster(RoomUpdate { rate: Some(1_000), ..RoomUpdate::default() });
    let (ann, bob) = (nodes.viewer(1, "ann"), nodes.viewer(2, "bob"));
    let wait = |nodes: &mut Nodes, ms: u64| {
        for _ in 0..ms / 10 {
            nodes.tick(10);
            (0..3).for_each(|_| _ = nodes.turn(usize::MAX));
        }
    };
    nodes.set_congested(Some(2));
    (0..200).for_each(|n| nodes.send(ann, ROOM, kind::LIVE, &format!("v{n}")));
    wait(&mut nodes, 500);
    assert_eq!(nodes.stored(&room()).len(), 200);
    wait(&mut nodes, 2_500);
    for n in 0..200 {
        nodes.request(EDGE, Target::Id(ROOM.into()), Request::Send(Box::new(post(&n.to_string()))));
    }
    wait(&mut nodes, 500);
    assert!(nodes.stored(&room()).len() < 300, "G18");
    nodes.set_congested(None);
    nodes.advance(500);
    assert_eq!(nodes.seen(bob), (201..=400).map(|seq| seq.to_string()).collect::<Vec<_>>());
    assert_eq!(nodes.room_metrics(bob).skipped, 200);
}

#[test]
fn only_a_busy_room_batches() {
    let mut nodes = cluster(RoomUpdate::default());
    let clients = viewers(&mut nodes, 2, 1_000);
    nodes.post(post("a"));
    nodes.post(post("b"));
    assert!(clients.iter().all(|client| nodes.seen(*client) == ["1"]));
    nodes.advance(50);
    assert!(clients.iter().all(|client| nodes.seen(*client) == ["2"]));
}

#[test]
fn message_crosses_the_network_once_per_node() {
    let delivery_bytes = |count| {
        let mut nodes = cluster(RoomUpdate::default());
        let clients = viewers(&mut nodes, 1, count);
        nodes.advance(1_000);
        nodes.delivery_bytes = 0;
        nodes.post(ApiSend { payload: vec![b'x'; 1_000].into(), ..post("a") });
        assert!(clients.iter().all(|client| nodes.seen(*client) == ["1"]));
        nodes.delivery_bytes
    };
    let (few, many) = (delivery_bytes(30), delivery_bytes(300));
    assert!(few == many && (1_000..2_000).contains(&few), "G18: {few} and {many}");
}

#[test]
fn large_room_does_not_delay_other_channels() {
    let mut nodes = cluster(RoomUpdate::default());
    let (ann, bob) = (nodes.connect(2, "ann"), nodes.connect(2, "bob"));
    assert_eq!(nodes.send_wait(ann, "bob", kind::PERSON, "warm").0, 1);
    nodes.take_output(bob);
    let clients = viewers(&mut nodes, 2, 2_000);
    nodes.request(EDGE, Target::Id(ROOM.into()), Request::Send(Box::new(post("a"))));
    nodes.send(ann, "bob", kind::PERSON, "direct");
    while nodes.take_output(bob).is_empty() {
        assert!(nodes.turn(usize::MAX));
    }
    let served = clients.iter().filter(|client| !nodes.take_output(**client).is_empty()).count();
    assert!((1..1_000).contains(&served), "G18: {served}");
}
