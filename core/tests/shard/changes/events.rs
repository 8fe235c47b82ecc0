//! Change events: their content, audience and merging.

use jindou_core::{
    model::{
        channel_info::{List, ListChange},
        id::person_channel,
    },
    release::format,
};
use serde_json::{Value, json};

use super::*;
use crate::nodes::Client;

fn opt_in() -> Value {
    let data = json!({"enabled": true, "changes": true});
    json!({"method": "event", "params": {"type": "message_updates.enable", "data": data}})
}

fn data_of(event: &Value) -> Value {
    serde_json::from_str(event["params"]["data"].as_str().unwrap()).unwrap()
}

fn subscribe(world: &mut World, uid: &str) -> Client {
    // Earlier changes of the members have events too.
    world.advance(1_000);
    let conn = world.connect(uid);
    world.write(conn, &opt_in());
    world.run();
    let [ready] = world.take_output(conn).try_into().unwrap();
    assert_eq!(data_of(&ready), json!({"enabled": true, "changes": true}));
    conn
}

/// The data of a connection's output, which must be change events. Those of members are omitted.
fn events(world: &mut World, conn: Client) -> Vec<Value> {
    world.advance(1_000);
    let mut output = world.take_output(conn);
    output.retain(|it| it["params"]["type"] != "members_changed");
    assert!(output.iter().all(|it| it["params"]["type"] == "message_changes"), "{output:?}");
    output.iter().map(data_of).collect()
}

/// The messages of a connection's events.
fn messages(world: &mut World, conn: Client) -> Vec<Value> {
    let events = events(world, conn);
    events.iter().flat_map(|it| it["messages"].as_array().cloned().unwrap_or_default()).collect()
}

fn act(world: &mut World, actor: &str, operation: Operation) {
    let change = Change { channel: group(), actor: actor.into(), notify: true, operation };
    result_of(world.call(Request::Change(Box::new(change)))).unwrap();
}

fn react(id: i64, emoji: &str) -> Operation {
    Operation::React { id, emoji: emoji.into() }
}

fn sync_request() -> Value {
    json!({"channel_id": "g", "channel_type": 2})
}

#[test]
fn event_has_the_current_state_and_replaces_all_other_notifications() {
    let mut world = world(|_| {});
    let id = world.store_message("1");
    let bob = subscribe(&mut world, "bob");
    let mut expected = json!({"message_idstr": id.to_string(), "message_seq": 1, "version": "0",
        "reactions": [{"emoji": "+", "count": 1}], "is_pinned": 0});
    world.apply(react(id, "+"));
    let first = json!({"channel_id": "g", "channel_type": 2, "change_counter": 1,
        "messages": [expected]});
    assert_eq!(events(&mut world, bob), [first]);
    world.apply(pin(id, true));
    expected["is_pinned"] = 1.into();
    assert_eq!(messages(&mut world, bob), [expected]);

    world.apply(edit(id, 0));
    let [edited] = messages(&mut world, bob).try_into().unwrap();
    assert!(edited["version"] == "1" && edited["payload"].is_string(), "{edited}");
    world.apply(revoke(id));
    let [recalled] = messages(&mut world, bob).try_into().unwrap();
    let fields = ["version", "revoke", "revoker", "reactions", "is_pinned"];
    assert_eq!(
        Value::from_iter(fields.map(|it| recalled[it].clone())),
        json!(["2", 1, "ann", [], 0])
    );
    assert_ne!(recalled["payload"], edited["payload"]);

    world.apply(trim(1));
    assert_eq!(events(&mut world, bob), [sync_request()]);
}

#[test]
fn g9_burst_is_merged_and_skips_a_removed_member() {
    let mut world = world(|_| {});
    world.create_group("g", &["cat"]);
    let id = world.store_message("1");
    let [bob, cat] = ["bob", "cat"].map(|uid| subscribe(&mut world, uid));
    for number in 0..200 {
        act(&mut world, &format!("user {number}"), react(id, "+"));
    }
    let (list, change, uids) = (List::Members, ListChange::Remove, vec!["cat".into()]);
    world.call(Request::ChangeList { channel: group(), list, change, uids });
    let mut counts = |conn| {
        Vec::from_iter(
            messages(&mut world, conn).iter().map(|it| it["reactions"][0]["count"].clone()),
        )
    };
    assert_eq!(counts(bob), [1, 200]);
    assert_eq!(counts(cat), [1]);
}

#[test]
fn only_the_user_who_reacts_must_sync() {
    let mut world = world(|_| {});
    let id = world.store_message("1");
    let clients = ["ann", "bob"].map(|uid| subscribe(&mut world, uid));
    world.apply(react(id, "+"));
    let syncs = clients.map(|conn| events(&mut world, conn).contains(&sync_request()));
    assert_eq!(syncs, [true, false]);
}

#[test]
fn g9_receipt_goes_only_to_an_author_who_is_a_member() {
    let mut world = world(|_| {});
    world.create_group("g", &["cat"]);
    let id = id_of(&world.call(send(ApiSend { setting: 0x80, ..message("1") })));
    let [ann, bob, cat] = ["ann", "bob", "cat"].map(|uid| subscribe(&mut world, uid));
    act(&mut world, "bob", Operation::MarkRead { ids: vec![id] });
    let [read] = messages(&mut world, ann).try_into().unwrap();
    assert_eq!(read["readed_count"], 1);
    let (list, change, uids) = (List::Members, ListChange::Remove, vec!["ann".into()]);
    world.call(Request::ChangeList { channel: group(), list, change, uids });
    act(&mut world, "cat", Operation::MarkRead { ids: vec![id] });
    let events = [ann, bob, cat].map(|conn| events(&mut world, conn));
    assert_eq!(events, [vec![sync_request()], vec![], vec![]], "Ann learns only of her removal");
}

#[test]
fn event_omits_what_its_recipient_has_cleared_or_deleted() {
    let mut world = world(|_| {});
    let uids = ["bob", "c\"at\n", "dan"];
    world.create_group("g", &uids);
    let ids = ["1", "2", "3"].map(|number| world.store_message(number));
    let clients = uids.map(|uid| subscribe(&mut world, uid));
    act(&mut world, uids[0], Operation::Clear { through: 2 });
    act(&mut world, uids[1], Operation::Delete { ids: vec![ids[1]], for_all: false });
    assert_eq!(clients.map(|conn| events(&mut world, conn).len()), [1, 1, 0]);
    for id in ids {
        world.apply(edit(id, 0));
    }
    let seqs = clients.map(|conn| {
        let messages = messages(&mut world, conn);
        let mut seqs =
            Vec::from_iter(messages.iter().map(|it| it["message_seq"].as_u64().unwrap()));
        seqs.sort_unstable();
        seqs
    });
    assert_eq!(seqs, [vec![3], vec![1, 3], vec![1, 2, 3]]);
}

#[test]
fn members_sync_if_too_many_have_cleared_the_message() {
    let mut world = world(|_| {});
    let id = world.store_message("1");
    for number in 0..257 {
        act(&mut world, &format!("user {number}"), Operation::Clear { through: 1 });
    }
    let bob = subscribe(&mut world, "bob");
    world.apply(edit(id, 0));
    assert_eq!(events(&mut world, bob), [sync_request()]);
}

#[test]
fn members_sync_if_the_changes_cannot_be_read() {
    let mut world = world(|_| {});
    let id = world.store_message("1");
    let bob = subscribe(&mut world, "bob");
    world.apply(pin(id, true));
    world.apply(pin(id, false));
    (world.failing_reads, world.rejects_warnings) = (1, false);
    let [first, merged] = events(&mut world, bob).try_into().unwrap();
    assert_eq!((&first["messages"][0]["is_pinned"], merged), (&json!(1), sync_request()));
    assert!(world.warnings.concat().contains("state store read failed"));
}

#[test]
fn pair_with_an_ambiguous_id_gets_no_content() {
    let (mut world, channel) = (world(|_| {}), ChannelId::new("ann@bob@eve", 11));
    let id = id_of(&world.api_send("ann", channel.clone(), "1"));
    let clients = ["ann", "bob", "eve"].map(|uid| subscribe(&mut world, uid));
    let (actor, operation) = ("ann".into(), edit(id, 0));
    let change = Change { channel: channel.clone(), actor, notify: false, operation };
    result_of(world.request_wait(&channel.id, Request::Change(Box::new(change)))).unwrap();
    assert_eq!(clients.map(|conn| messages(&mut world, conn).len()), [0; 3]);
}

#[test]
fn large_edit_is_announced_without_its_payload() {
    let mut world = world(|_| {});
    let id = world.store_message("1");
    let bob = subscribe(&mut world, "bob");
    let (payload, request_id) = (vec![b'x'; 20_000].into(), "large".into());
    world.apply(Operation::Edit { id, payload, request_id, expected_version: 0 });
    let [edited] = messages(&mut world, bob).try_into().unwrap();
    assert!(edited["version"] == "1" && edited["payload"].is_null(), "{edited}");
}

#[test]
fn event_names_the_chat_as_a_sync_does() {
    for (channel, name) in [
        (ChannelId::new(person_channel("ann", "bob"), 1), "ann"),
        (ChannelId::new("ann@bob", 11), "ann@bob"),
    ] {
        let mut world = world(|_| {});
        let id = id_of(&world.api_send("ann", channel.clone(), "1"));
        let bob = subscribe(&mut world, "bob");
        let (actor, operation) = ("ann".into(), revoke(id));
        let change = Change { channel: channel.clone(), actor, notify: false, operation };
        world.request_wait(&channel.id, Request::Change(Box::new(change)));
        let [event] = events(&mut world, bob).try_into().unwrap();
        assert_eq!(event["channel_id"], name);
        assert_eq!(event["messages"][0]["revoke"], 1);
    }
}

#[test]
fn event_reaches_other_nodes_without_its_excluded_users() {
    let nodes = &mut cluster(|_| {});
    let id = nodes.store_message("1");
    nodes.apply(Operation::Delete { ids: vec![id], for_all: false });
    let clients = ["ann", "bob"].map(|uid| nodes.connect(EDGE, uid));
    for client in clients {
        nodes.write(client, &opt_in());
    }
    nodes.advance(1_000);
    clients.into_iter().for_each(|client| drop(nodes.take_output(client)));
    nodes.apply(pin(id, true));
    nodes.advance(1_000);
    let [for_ann, for_bob] = clients.map(|client| nodes.take_output(client));
    assert_eq!((for_ann.len(), for_bob.len()), (0, 1));
    assert_eq!(data_of(&for_bob[0])["messages"][0]["is_pinned"], 1);
}

/// Connects a user to the node without replicas.
fn subscribe_at_edge(nodes: &mut Nodes, uid: &str) -> Client {
    let client = nodes.connect(EDGE, uid);
    nodes.write(client, &opt_in());
    nodes.advance(1_000);
    nodes.take_output(client);
    client
}

/// Moves a Raft group to another replica, and returns the data of the events that follow.
fn events_after_failover(nodes: &mut Nodes, id: &str, client: Client) -> Vec<Value> {
    let raft_group = nodes.raft_group_of(id);
    nodes.take_output(client);
    nodes.lead(raft_group, (nodes.leaders[&raft_group] + 1) % EDGE);
    nodes.advance(2_000);
    nodes.take_output(client).iter().map(data_of).collect()
}

#[test]
fn next_leader_sends_the_events_that_were_being_merged() {
    let nodes = &mut cluster(|_| {});
    let id = nodes.store_message("1");
    nodes.advance(3_000);
    let bob = subscribe_at_edge(nodes, "bob");
    nodes.apply(pin(id, true));
    nodes.apply(revoke(id));
    let [event] = events_after_failover(nodes, "g", bob).try_into().unwrap();
    assert_eq!(event["messages"][0]["revoke"], 1, "{event}");

    nodes.advance(1_000);
    for uid in ["cat", "dan"] {
        nodes.create_group("g", &[uid]);
    }
    let events = events_after_failover(nodes, "g", bob);
    assert!(events.iter().any(|event| event["member_count"] == 4), "{events:?}");
    assert!(events.iter().all(|event| event["messages"].is_null()), "repeated an old change");

    nodes.advance(60_000);
    assert_eq!(events_after_failover(nodes, "g", bob), [Value::Null; 0]);
}

#[test]
fn next_leader_repeats_the_requests_to_sync() {
    let nodes = &mut cluster(|_| {});
    let id = nodes.store_message("1");
    nodes.advance(3_000);
    let [ann, cat] = ["ann", "cat"].map(|uid| subscribe_at_edge(nodes, uid));
    nodes.apply(Operation::Delete { ids: vec![id], for_all: false });
    assert_eq!(events_after_failover(nodes, "g", ann), [sync_request()]);

    nodes.create_group("g", &["cat"]);
    nodes.advance(1_000);
    assert!(events_after_failover(nodes, "cat", cat).contains(&sync_request()));
}

#[test]
fn session_keeps_the_older_notifications_until_the_upgrade_has_finished() {
    let mut world = world(|_| {});
    world.format = format::RELEASE_0_5;
    world.restart();
    let id = world.store_message("1");
    let bob = world.connect("bob");
    world.write(bob, &opt_in());
    world.run();
    world.apply(edit(id, 0));
    world.advance(1_000);
    let [ready, command, updated] = world.take_output(bob).try_into().unwrap();
    assert_eq!(data_of(&ready), json!({"enabled": true}));
    assert_eq!(updated["params"]["type"], "message_updated");
    assert_eq!(command["method"], "recv");
}
