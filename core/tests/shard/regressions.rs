//! Regression tests for leadership loss and entries from other proposers, found by the `shard` fuzz
//! target.

use crate::{old_formats, world::World};
use jindou_core::{
    entry::{Command, DedupeWindow, Entry, EntryHeader},
    model::{
        channel_info::{ChannelInfo, List, ListChange},
        id::{ChannelId, LogId, Name, RaftGroupId, ShardId, person_channel},
        row::{Persist, Row, Timestamps},
    },
    request::{Reply, Request},
    settings::Settings,
};
use jindou_model::store::Store;
use serde_json::json;

/// A user whose presence owner is on a different shard from their channel with Ann.
fn far_peer(world: &World) -> &'static str {
    let shard = |id: &str| {
        ShardId::of(
            RaftGroupId::of(id, world.settings.raft_group_count),
            world.settings.shard_count,
        )
    };
    ["bob", "eve", "kim", "lou", "max"]
        .into_iter()
        .find(|peer| shard(peer) != shard(&person_channel("ann", peer)))
        .expect("a peer")
}

#[test]
fn send_awaiting_authorization_moves_to_next_leader() {
    let mut world = World::new(3);
    let peer = far_peer(&world);
    let ann = world.connect("ann");
    let channel = ChannelId::new(person_channel("ann", peer), 1);
    let raft_group = channel.raft_group(world.settings.raft_group_count);
    let id = channel.id.clone();
    assert!(matches!(world.request_wait(&id, Request::LastSeq { channel }), Reply::LastSeq(0)));
    // The channel is loaded, but the recipient's rows, which authorization needs, are not.
    world.hold_reads = true;
    world.send(ann, peer, 1, "gated");
    world.run();
    assert!(world.take_output(ann).is_empty());
    world.lead(raft_group, false);
    world.run();
    assert!(world.take_output(ann).is_empty());
    // The late lookup result is ignored.
    world.release_reads();
    assert!(world.take_output(ann).is_empty());
    world.lead(raft_group, true);
    world.run();
    let output = world.take_output(ann);
    assert_eq!(
        (&output[0]["id"], &output[0]["result"]["messageSeq"]),
        (&"gated".into(), &1.into())
    );
    assert_eq!(world.send_wait(ann, peer, 1, "gated").1, 1);
}

#[test]
fn first_message_is_acknowledged_without_recipients_leader() {
    let mut world = World::new(1);
    let raft_group_of = |id: &str| RaftGroupId::of(id, 8);
    let others = ["bob", "eve", "kim", "lou", "max"];
    let peer = others
        .into_iter()
        .find(|peer| raft_group_of(peer) != raft_group_of(&person_channel("ann", peer)))
        .expect("a peer");
    let (ann, _) = (world.connect("ann"), world.connect(peer));
    world.hold_commits = true;
    world.send(ann, peer, 1, "first");
    world.run();
    world.lead(raft_group_of(peer), false);
    world.release_commits();
    assert!(world.take_output(ann).is_empty(), "the peer's conversation is not open yet");
    world.advance(6_000);
    assert_eq!(world.take_output(ann)[0]["result"]["reasonCode"], 1, "it is stored");
    world.lead(raft_group_of(peer), true);
    world.advance(6_000);
    assert!(world.take_output(ann).is_empty());
    assert_eq!(world.send_wait(ann, peer, 1, "first").1, 1, "the retry is deduplicated");
}

#[test]
fn send_during_login_is_deferred() {
    for shards in [1, 3] {
        let mut world = World::new(shards);
        world.hold_reads = true;
        let (ann, response) = world.try_connect("ann", "d", 0, "");
        assert!(response.is_null());
        world.send(ann, "bob", 1, "early");
        world.run();
        world.send(ann, "bob", 1, "next");
        world.run();
        world.release_reads();
        let output = world.take_output(ann);
        let ids: Vec<&str> = output.iter().filter_map(|response| response["id"].as_str()).collect();
        assert_eq!(ids, ["c", "early", "next"]);
    }
}

#[test]
fn flood_during_login_closes_connection() {
    let mut world = World::new(1);
    world.hold_reads = true;
    let (ann, _) = world.try_connect("ann", "d", 0, "");
    let padding = serde_json::Value::from("x".repeat(1 << 20));
    for _ in 0..5 {
        world.write(ann, &padding);
        world.run();
    }
    assert!(world.is_closed(ann));
}

#[test]
fn entry_needing_many_rows_loads_them_once() {
    let mut world = World::new(1);
    let uids: Vec<String> = (0..2_000).map(|n| format!("u{n}")).collect();
    let members: Vec<&str> = uids.iter().map(String::as_str).collect();
    // Creates a few hundred conversations per Raft group, for users that are not cached.
    world.create_group("g", &members);
    world.advance(1_000);
    assert_eq!(world.store().conversations().len(), members.len());
}

#[test]
fn entry_with_rows_exceeding_cache_is_applied() {
    let settings =
        Settings { raft_group_count: 8, cache_size_max: 1_000, ..crate::settings_without_tokens() };
    let mut world = World::with(settings);
    let uids: Vec<String> = (0..200).map(|n| format!("u{n}")).collect();
    // Reads complete one by one, so the first rows must stay pinned until the last arrives.
    world.hold_reads = true;
    let members = uids.iter().map(|uid| Name::from(uid.as_str())).collect();
    let request = Request::WriteChannel {
        channel: ChannelId::new("g", 2),
        info: Some(ChannelInfo::default()),
        reset: false,
        members,
    };
    let token = world.request("g", request);
    world.run();
    let reads = (0..10_000).take_while(|_| world.release_read()).count();
    // Users are read before the proposal, and again if they were evicted in the meantime.
    assert!(reads < 500, "{reads} reads");
    assert!(matches!(world.take_reply(token), Some(Reply::Done)));
    assert_eq!(world.store().conversations().len(), uids.len());
    world.release_reads();
    // The entry's rows are unpinned.
    let Reply::Metrics(metrics) = world.request_wait("g", Request::Metrics) else {
        panic!("no metrics")
    };
    assert!(metrics.users_cached + metrics.channels_cached < 10, "{metrics:?}");
}

#[test]
fn reads_from_before_snapshot_are_discarded() {
    let mut world = World::new(1);
    let channel = ChannelId::new("g", 2);
    let raft_group = channel.raft_group(world.settings.raft_group_count);
    world.hold_reads = true;
    let early = world.request("g", Request::ReadInfo { channel: channel.clone() });
    world.run();
    let applied = LogId { term: 1, node: 1, index: 7 };
    let info = ChannelInfo { ban: true, ..ChannelInfo::default() };
    let rows = vec![Row::Info { channel: channel.clone(), info, times: Timestamps::default() }];
    world.store_of_mut(0).persist(Persist { raft_group, applied, time_ms: 0, rows });
    world.install_snapshot(raft_group);
    world.release_reads();
    // The request either failed with the leader change or saw the snapshot's state.
    match world.take_reply(early) {
        Some(Reply::Failed(_)) | Some(Reply::Info(Some(ChannelInfo { ban: true, .. }))) => {}
        other => panic!("{other:?}"),
    }
    let reply = world.request_wait("g", Request::ReadInfo { channel });
    assert!(matches!(reply, Reply::Info(Some(info)) if info.ban), "{reply:?}");
}

#[test]
fn proposals_are_not_confused_across_snapshot() {
    let mut world = World::new(1);
    let channel = ChannelId::new("g", 2);
    let raft_group = channel.raft_group(world.settings.raft_group_count);
    let write = |ban| Request::WriteChannel {
        channel: channel.clone(),
        info: Some(ChannelInfo { ban, ..ChannelInfo::default() }),
        reset: false,
        members: Vec::new(),
    };
    world.hold_reads = true;
    // Two entries are committed: the first waits for its row, and the second queues behind it. Each
    // snapshot notifies the pending callers that there is no leader.
    for _ in 0..2 {
        let early = world.request("g", write(true));
        world.run();
        world.install_snapshot(raft_group);
        assert!(matches!(world.take_reply(early), Some(Reply::Failed(_)) | None));
    }
    world.hold_commits = true;
    let second = world.request("g", write(false));
    world.run();
    world.release_reads();
    assert!(world.take_reply(second).is_none(), "it is not committed");
    world.release_commits();
    assert!(matches!(world.take_reply(second), Some(Reply::Done)));
}

#[test]
fn failed_read_is_retried_with_backoff() {
    let mut world = World::new(1);
    let ann = world.connect("ann");
    // Storing the login needs a read too.
    world.advance(1_000);
    let before = world.read_count;
    world.failing_reads = usize::MAX;
    // An entry needs to read its channel.
    let members = vec!["bob".into()];
    let channel = ChannelId::new("g", 2);
    let request = Request::WriteChannel { channel, info: None, reset: false, members };
    let token = world.request("g", request);
    // So does a send.
    world.send(ann, "bob", 1, "1");
    world.run();
    world.advance(2_000);
    let read_count = world.read_count - before;
    assert!((4..=10).contains(&read_count), "{read_count} reads in two seconds");
    assert!(world.take_reply(token).is_none() && world.take_output(ann).is_empty());
    world.failing_reads = 0;
    world.advance(1_000);
    assert!(matches!(world.take_reply(token), Some(Reply::Done)));
    assert!(world.take_output(ann).iter().any(|response| response["result"]["messageSeq"] == 1));
}

#[test]
fn login_with_rows_exceeding_cache_completes() {
    let settings = Settings {
        raft_group_count: 8,
        cache_size_max: 2,
        token_auth: true,
        ..Settings::default()
    };
    let mut world = World::with(settings);
    let set_token = Request::SetToken {
        uid: "ann".into(),
        device_flag: 0,
        device_level: 1,
        token: "secret".to_owned(),
    };
    assert!(matches!(world.request_wait("ann", set_token), Reply::Done));
    let (_, response) = world.try_connect("ann", "d", 0, "secret");
    assert_eq!(response["result"]["reasonCode"], 1, "{response}");
    let (_, response) = world.try_connect("ann", "d", 0, "wrong");
    assert_eq!(response["error"]["code"], 2, "{response}");
}

#[test]
fn disconnect_during_login_leaves_no_presence() {
    for shards in [1, 3] {
        let mut world = World::new(shards);
        world.hold_reads = true;
        let (ann, response) = world.try_connect("ann", "d", 0, "");
        assert!(response.is_null());
        // The login times out while the presence owner is still reading.
        world.advance(5_000);
        assert!(world.is_closed(ann));
        world.release_reads();
        let reply = world.request_wait("ann", Request::Online { uids: vec!["ann".into()] });
        assert!(matches!(&reply, Reply::Online(items) if items.is_empty()), "{reply:?}");
    }
}

#[test]
fn g8_recipients_are_members_at_apply_time() {
    // Nothing stays in memory, so the first entry waits for the store while the second one is committed.
    let settings =
        Settings { cache_size_max: 0, raft_group_count: 1, ..crate::settings_without_tokens() };
    let mut world = World::with(settings);
    world.create_group("g", &["ann", "bob"]);
    let bob = world.connect("bob");
    let channel = ChannelId::new("g", 2);
    let message = old_formats::message(&channel, 1, "1", "hello");
    let (list, change) = (List::Members, ListChange::Remove);
    let removal = Command::ChangeList { channel, list, change, uids: vec!["bob".into()] };
    let head =
        EntryHeader { proposer: 1, proposal: 1, time_ms: 1, window: DedupeWindow::default() };
    world.hold_reads = true;
    for command in [message, removal] {
        let entry = Entry { head, commands: vec![command] };
        world.commit_foreign(RaftGroupId::of("g", 1), entry.encode().unwrap());
    }
    assert!(world.received(bob).is_empty());
    world.release_reads();
    assert_eq!(world.received(bob), [1]);
}

#[test]
fn g8_message_reaches_member_removed_in_same_entry() {
    for shard_count in [1, 3] {
        let mut world = World::new(shard_count);
        world.create_group("g", &["ann", "bob"]);
        let (ann, bob) = (world.connect("ann"), world.connect("bob"));
        let removal = Request::ChangeList {
            channel: ChannelId::new("g", 2),
            list: List::Members,
            change: ListChange::Remove,
            uids: vec!["bob".into()],
        };
        // While the first entry is in flight, later commands are batched into the next.
        world.hold_commits = true;
        for number in ["1", "2"] {
            world.send(ann, "g", 2, number);
            world.run();
        }
        let removed = world.request("g", removal);
        world.run();
        world.send(ann, "g", 2, "3");
        world.run();
        world.release_commits();
        assert_eq!(world.take_reply(removed), Some(Reply::Done));
        assert_eq!(world.received(bob), [1, 2]);
    }
}

#[test]
fn sender_gets_no_echo_when_presence_owner_returns() {
    for shard_count in [1, 3] {
        let mut world = World::new(shard_count);
        let raft_group_of = |id: &str| RaftGroupId::of(id, 8);
        let groups = (0..).map(|n| format!("g{n}"));
        let group =
            groups.into_iter().find(|id| raft_group_of(id) != raft_group_of("ann")).unwrap();
        world.create_group(&group, &["ann"]);
        let (ann, (tablet, _)) = (world.connect("ann"), world.try_connect("ann", "t", 1, ""));
        world.take_output(tablet);
        world.lead(raft_group_of("ann"), false);
        assert_eq!(world.send_wait(ann, &group, 2, "1").1, 1);
        world.lead(raft_group_of("ann"), true);
        world.run();
        assert_eq!((world.received(ann), world.received(tablet)), (vec![], vec![1]));
    }
}

#[test]
fn maximum_outbox_index_is_harmless() {
    let mut world = World::new(1);
    let head =
        EntryHeader { proposer: 1, proposal: 1, time_ms: 1, window: DedupeWindow::default() };
    for target in [0, 1, u16::MAX] {
        let commands = vec![
            Command::OutboxDone { target, index: u64::MAX },
            Command::FromOutbox { source: target, index: u64::MAX, changes: Vec::new() },
        ];
        world.commit_foreign(RaftGroupId(1), Entry { head, commands }.encode().unwrap());
    }
    let ann = world.connect("ann");
    assert_eq!(world.send_wait(ann, "bob", 1, "1").1, 1);
}

/// An idle shard releases memory and reloads rows on demand. Metrics requests do not count as
/// activity.
#[test]
fn idle_shard_shrinks_cache() {
    let mut world = World::new(1);
    let ann = world.connect("ann");
    let count = 5_000;
    for n in 0..count {
        world.send(ann, &format!("p{n}"), 1, &n.to_string());
        if n % 500 == 0 {
            world.run();
        }
    }
    world.run();
    let cached = |world: &mut World| {
        let Reply::Metrics(metrics) = world.request_wait("g", Request::Metrics) else {
            panic!("no metrics")
        };
        metrics.channels_cached + metrics.users_cached
    };
    let before = cached(&mut world);
    assert!(before > count);
    for _ in 0..4 {
        world.advance(4_000);
        cached(&mut world);
    }
    let after = cached(&mut world);
    assert!(2 * after < before, "{after} of {before}");
    assert_eq!(world.send_wait(ann, "p1", 1, "again").1, 2);
}

/// Type 6 accepts an empty channel ID. As a stream, such a message would stall its Raft group
/// permanently, because its key is that of a claim in another group.
#[test]
fn empty_channel_id_is_not_a_stream() {
    for shard_count in [1, 3] {
        let mut world = World::new(shard_count);
        let ann = world.connect("ann");
        for kind in 0..=20 {
            let params = json!({"channelId": "", "channelType": kind, "setting": {"stream": true},
                                "clientMsgNo": format!("{kind}"), "payload": "aGk="});
            world.write(ann, &json!({"method": "send", "id": "a", "params": params}));
            world.run();
        }
        let stored =
            world.store().messages().into_keys().filter(|(channel, _)| channel.id.is_empty());
        assert_eq!(stored.count(), 1);
        let settings = (*world.settings).clone();
        let replica = World::replica(settings, Store::default(), world.logs.clone(), false);
        assert_eq!(replica.store(), world.store());
    }
}
