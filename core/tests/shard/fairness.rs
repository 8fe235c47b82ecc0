//! Scheduling fairness: large jobs run in slices, and other clients are served between them.

use std::sync::Arc;

use crate::{
    chat::delete_visitor_conversation,
    world::{Client, World},
};
use jindou_core::{
    effect::{Effect, Event, Inbox, Now, Outbox},
    model::{
        channel_info::{List, ListChange},
        id::{ChannelId, RaftGroupId, ShardId},
        row::Read,
    },
    request::{Reply, Request, RequestToken, Target},
    settings::Settings,
    shard::Shard,
};
use serde_json::json;

/// A group whose members are all online.
fn large_group(world: &mut World, count: usize) -> Vec<Client> {
    let members: Vec<String> = (0..count).map(|n| format!("m{n}")).collect();
    world.create_group("g", &members.iter().map(String::as_str).collect::<Vec<&str>>());
    members.iter().map(|member| world.connect(member)).collect()
}

#[test]
fn large_fan_out_does_not_block_chat() {
    let mut world = World::new(1);
    let members = large_group(&mut world, 1_500);
    let (ann, bob) = (world.connect("ann"), world.connect("bob"));
    world.send_wait(ann, "bob", 1, "1");
    assert_eq!(world.received(bob), [1]);

    let (sender, others) = members.split_first().unwrap();
    world.send(*sender, "g", 2, "1");
    let mut served = 0;
    while served == 0 {
        assert!(world.turn(), "no member received the message");
        served += others.iter().map(|member| world.received(*member).len()).sum::<usize>();
    }
    world.send(ann, "bob", 1, "2");
    let mut received = Vec::new();
    while received.is_empty() {
        assert!(world.turn(), "bob got nothing");
        received = world.received(bob);
        served += others.iter().map(|member| world.received(*member).len()).sum::<usize>();
    }
    assert_eq!(received, [2]);
    assert_eq!(world.take_output(ann).len(), 1, "an acknowledgement");
    assert!(served < others.len(), "the chat waited for the whole fan-out");

    world.run();
    served += others.iter().map(|member| world.received(*member).len()).sum::<usize>();
    assert_eq!(served, others.len());
}

#[test]
fn loading_new_members_does_not_block_chat() {
    let mut world = World::new(1);
    world.create_group("g", &["owner"]);
    let (ann, bob) = (world.connect("ann"), world.connect("bob"));
    world.send_wait(ann, "bob", 1, "1");
    assert_eq!(world.received(bob), [1]);

    world.hold_reads = true;
    let uids = (0..500).map(|n| format!("m{n}").into()).collect();
    let added = world.request(
        "g",
        Request::ChangeList {
            channel: ChannelId::new("g", 2),
            list: List::Members,
            change: ListChange::Add,
            uids,
        },
    );
    world.run();
    world.send(ann, "bob", 1, "2");
    world.run();
    assert_eq!(world.received(bob), [2], "the chat waited for unrelated reads");
    assert!(world.take_reply(added).is_none());
    world.release_reads();
    world.run();
    assert!(matches!(world.take_reply(added), Some(Reply::Done)));
}

/// Sets up chatting pairs ("a0" with "b0" and so on), then adds thousands of members to a group
/// channel. On return, every Raft group has just committed an entry that updates its share of those
/// users.
fn chat_beside_new_members(
    raft_group_count: u16,
    pair_count: usize,
) -> (World, Vec<(Client, Client)>, RequestToken) {
    let mut world = World::with(Settings {
        shard_count: 1,
        raft_group_count,
        ..crate::settings_without_tokens()
    });
    world.create_group("g", &["owner"]);
    let mut pairs = Vec::new();
    for n in 0..pair_count {
        let (ann, bob) = (world.connect(&format!("a{n}")), world.connect(&format!("b{n}")));
        world.send_wait(ann, &format!("b{n}"), 1, "1");
        assert_eq!(world.received(bob), [1]);
        pairs.push((ann, bob));
    }
    let (channel, list) = (ChannelId::new("g", 2), List::Members);
    let uids = (0..6_400).map(|n| format!("m{n}").into()).collect();
    let request = Request::ChangeList { channel, list, change: ListChange::Add, uids };
    world.hold_commits = true;
    let added = world.request("g", request);
    world.run();
    world.commit_held();
    world.hold_commits = true;
    world.run();
    world.commit_held();
    (world, pairs, added)
}

#[test]
fn bulk_membership_change_does_not_block_chat() {
    let (mut world, pairs, added) = chat_beside_new_members(8, 1);
    let (ann, bob) = pairs[0];
    world.send(ann, "b0", 1, "2");
    let mut received = Vec::new();
    while received.is_empty() {
        assert!(world.turn(), "bob got nothing");
        received = world.received(bob);
    }
    assert_eq!(received, [2]);
    assert!(world.take_reply(added).is_none(), "the chat waited for all new members");
    world.run();
    assert!(matches!(world.take_reply(added), Some(Reply::Done)));
}

/// The senders' Raft groups also have large entries pending, some near the end of the queue.
#[test]
fn raft_groups_with_sends_apply_first() {
    let (mut world, pairs, added) = chat_beside_new_members(64, 5);
    assert!(world.turn(), "the first Raft groups applied their new members");
    for (n, (ann, _)) in pairs.iter().enumerate() {
        world.send(*ann, &format!("b{n}"), 1, "2");
    }
    let (mut waiting, mut turns) = (pairs, 0);
    while !waiting.is_empty() {
        assert!(world.turn(), "a recipient got nothing");
        waiting.retain(|(_, bob)| world.received(*bob).is_empty());
        turns += 1;
    }
    assert!(turns < 20, "{turns} of about 64 turns");
    assert!(world.take_reply(added).is_none());
}

#[test]
fn loading_visitor_does_not_block_sends() {
    let mut world = World::new(1);
    let (guest, channel) = (world.connect("guest"), ChannelId::new("guest", 10));
    world.send_wait(guest, "guest", 10, "1");
    delete_visitor_conversation(&mut world, &channel);
    // Finish any work that would load the visitor after the restart.
    world.advance(3_000);
    world.restart();
    world.request_wait("guest", Request::LastSeq { channel: channel.clone() });

    world.hold_reads = true;
    let reply = world.api_send("staff", channel.clone(), "2");
    assert!(matches!(reply, Reply::Sent { .. }), "{reply:?}");
    let row = ("guest".into(), channel);
    assert!(!world.store().conversations().contains_key(&row));
    world.release_reads();
    assert!(world.store().conversations().contains_key(&row));
}

#[test]
fn login_during_fan_out_gets_only_later_messages() {
    let mut world = World::new(1);
    let members = large_group(&mut world, 1_500);
    let last = *members.last().unwrap();
    world.disconnect(last);
    world.run();
    world.send(members[0], "g", 2, "1");
    while world.take_output(members[0]).is_empty() {
        assert!(world.turn(), "no acknowledgement");
    }
    let again = world.open();
    let params = json!({"uid": "m1499", "deviceId": "d", "deviceFlag": 0, "token": ""});
    world.write(again, &json!({"method": "connect", "id": "c", "params": params}));
    world.advance(100);
    assert_eq!(world.take_output(again).len(), 1, "only the CONNACK, and no earlier message");
    assert_eq!(world.received(members[1_498]), [1]);
    world.send_wait(members[0], "g", 2, "2");
    assert_eq!(world.received(again), [2]);
}

#[test]
fn g18_offline_member_lookups_are_sliced() {
    const GROUPS: usize = 200;
    const MEMBERS: usize = 300;
    const LOOKED_UP_PER_TURN: usize = 8_192;

    // Member sets have no cost per offline member; lists do.
    let mut world =
        World::with(Settings { inline_members_max: MEMBERS, ..crate::settings_without_tokens() });
    let members: Vec<String> = (0..MEMBERS).map(|n| format!("m{n}")).collect();
    let members: Vec<&str> = members.iter().map(String::as_str).collect();
    for group in 0..GROUPS {
        world.create_group(&format!("g{group}"), &members);
    }
    let sender = world.connect("m0");
    world.hold_commits = true;
    for group in 0..GROUPS {
        world.send(sender, &format!("g{group}"), 2, "1");
    }
    world.run();
    world.commit_held();
    let mut turns = 0;
    while world.turn() {
        turns += 1;
    }
    assert!(turns >= GROUPS * MEMBERS / LOOKED_UP_PER_TURN, "all in {turns} turns");
    assert_eq!(world.take_output(sender).len(), GROUPS);
}

#[test]
fn g6_large_group_delivery_is_ordered() {
    for shards in [1, 3] {
        let mut world = World::new(shards);
        let members = large_group(&mut world, 150);
        for number in 1..=40_usize {
            world.send(members[number % 2], "g", 2, &number.to_string());
            // Mix single sends, batches, and sends during a fan-out.
            if number % 3 == 0 {
                world.turn();
            }
        }
        world.run();
        for member in &members[2..] {
            assert_eq!(world.received(*member), (1..=40).collect::<Vec<u64>>());
        }
    }
}

#[test]
fn new_members_are_loaded_in_batches() {
    let mut world = World::new(1);
    world.create_group("g", &["owner"]);
    let members: Vec<String> = (0..500).map(|n| format!("m{n}")).collect();
    let before = world.read_count;
    world.create_group("g", &members.iter().map(String::as_str).collect::<Vec<&str>>());
    assert!(world.read_count - before <= 16, "{} reads", world.read_count - before);
}

/// Raft groups are polled for pending work periodically, not after every event.
#[test]
fn idle_shard_wakes_once_more_then_sleeps() {
    let mut shard = Shard::new(ShardId(0), Arc::new(Settings::default()), [7; 32]);
    let mut wake_at = |mono_ms, event: Option<Event>| {
        let now = Now { unix_ms: 0, mono_ms, mono_us: 1_000 * mono_ms };
        let mut inbox = Inbox { events: event.into_iter().collect(), ..Inbox::default() };
        shard.step(now, &mut inbox, &mut Outbox::default()).wake_at_ms
    };
    assert_eq!(wake_at(0, None), None);
    assert_eq!(wake_at(10, Some(Event::Persisted { size: 0 })), Some(500));
    assert_eq!(wake_at(500, None), None);
}

/// IDs must not repeat after a restart, and the API opens before the node knows which were used.
#[test]
fn api_send_waits_for_id_range() {
    let settings =
        Settings { raft_group_count: 1, shard_count: 1, ..crate::settings_without_tokens() };
    let leader = Some(settings.node);
    let mut shard = Shard::new(ShardId(0), Arc::new(settings), [7; 32]);
    let mut step = |events| {
        let mut outbox = Outbox::default();
        shard.step(Now::default(), &mut Inbox { events, ..Inbox::default() }, &mut outbox);
        let reads_channel =
            |effect: &Effect| matches!(effect, Effect::Read { read: Read::Channel(_), .. });
        outbox.effects.iter().any(reads_channel)
    };
    let (raft_group, rows) = (RaftGroupId(0), Box::default());
    step(vec![
        Event::RaftGroupOpened { raft_group, rows },
        Event::Leader { raft_group, leader, term: 1 },
        Event::Leading { raft_group, leading: true },
        Event::Leases(vec![(raft_group, u64::MAX)]),
    ]);
    let channel = ChannelId::new("g", 2);
    let request = Request::TrySend { channel, from: "ann".into() };
    let to = Target::RaftGroup(raft_group);
    assert!(!step(vec![Event::Request { token: RequestToken(1), to, request }]));
    assert!(step(vec![Event::IdRangeReserved { after_ms: 5_000, until_ms: 65_000 }]));
}
