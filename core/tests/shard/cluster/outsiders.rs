//! Summaries say whether their reader is an outsider: exactly (G9), and without loading members.

use jindou_core::{
    model::{
        change::{Change, Operation},
        channel_info::{List, ListChange},
        id::ChannelId,
        row::{Summary, SummaryQuery},
    },
    request::{Reply, Request},
    settings::Settings,
};

use crate::{nodes::Nodes, world::World};

fn group() -> ChannelId {
    ChannelId::new("g", 2)
}

fn read(uid: &str) -> Request {
    let items = vec![SummaryQuery { channel: group(), after: 0, count_max: 1, read_to: 0 }];
    Request::Summaries { uid: uid.into(), items }
}

fn summary(reply: Reply) -> Summary {
    let Reply::Summaries(mut summaries) = reply.unpack().0 else { panic!("no summaries") };
    summaries.remove(0)
}

fn change_members(change: ListChange, uid: &str) -> Request {
    Request::ChangeList { channel: group(), list: List::Members, change, uids: vec![uid.into()] }
}

/// A group with one message, whose history fits in the cache while its members do not.
fn large_group() -> World {
    let settings =
        Settings { shard_count: 1, raft_group_count: 8, ..crate::settings_without_tokens() };
    let mut world = World::with(Settings { cache_size_max: 16 << 10, ..settings });
    let members: Vec<String> = (0..200).map(|n| format!("m{n}")).collect();
    world.create_group("g", &members.iter().map(String::as_str).collect::<Vec<_>>());
    world.api_send("m0", group(), "1");
    world.advance(100);
    world
}

/// Whether the user is an outsider, and the number of storage reads that this took.
fn check(world: &mut World, uid: &str) -> (bool, u64) {
    let before = world.read_count;
    let summary = summary(world.request_wait("g", read(uid)));
    assert_eq!((summary.last_seq, summary.recents.len()), (1, 1));
    (summary.is_outsider, world.read_count - before)
}

#[test]
fn membership_is_part_of_the_read_and_cached() {
    let mut world = large_group();
    for (uid, is_outsider) in [("m1", false), ("m2", false), ("eve", true)] {
        assert_eq!(check(&mut world, uid), (is_outsider, 1), "{uid}");
        assert_eq!(check(&mut world, uid), (is_outsider, 0), "{uid}");
    }
}

#[test]
fn loaded_members_need_no_read() {
    let mut world = World::new(1);
    world.create_group("g", &["ann", "bob"]);
    world.api_send("ann", group(), "1");
    let (before, items) = (world.read_count, vec![SummaryQuery::without_messages(group())]);
    let found = summary(world.request_wait("g", Request::Summaries { uid: "eve".into(), items }));
    assert_eq!((found.last_seq, found.is_outsider, world.read_count), (1, true, before));
    assert_eq!(check(&mut world, "ann"), (false, 1));
    assert_eq!(check(&mut world, "bob"), (false, 0));
    assert_eq!(check(&mut world, "eve"), (true, 0));
}

#[test]
fn cached_membership_follows_changes() {
    let mut world = large_group();
    assert!(!check(&mut world, "m1").0);
    for (change, is_outsider) in [(ListChange::Remove, true), (ListChange::Add, false)] {
        world.request_wait("g", change_members(change, "m1"));
        world.advance(100);
        assert_eq!(check(&mut world, "m1"), (is_outsider, 1));
    }
}

#[test]
fn lookup_overtaken_by_a_removal_is_not_cached() {
    let mut world = large_group();
    world.hold_reads = true;
    let overtaken = world.request("g", read("m1"));
    world.run();
    world.hold_reads = false;
    world.request_wait("g", change_members(ListChange::Remove, "m1"));
    world.advance(100);
    world.release_reads();
    assert!(!summary(world.take_reply(overtaken).unwrap()).is_outsider);
    assert!(check(&mut world, "m1").0);
}

#[test]
fn floor_applies_to_a_reader_who_is_not_cached() {
    let mut world = large_group();
    let operation = Operation::Clear { through: 1 };
    let clear = Change { channel: group(), actor: "m2".into(), notify: false, operation };
    world.request_wait("g", Request::Change(Box::new(clear)));
    check(&mut world, "m1");
    let found = summary(world.request_wait("g", read("m2")));
    assert_eq!((found.floor, found.recents.len(), found.is_outsider), (1, 0, false));
}

#[test]
fn every_node_and_leader_reports_a_removal() {
    let mut nodes = Nodes::new(&[1, 1, 1], 3, 4);
    nodes.create_group("g", &["ann", "bob"]);
    let raft_group = nodes.raft_group_of("g");
    let mut check_everywhere = |removed: Option<&str>| {
        if let Some(uid) = removed {
            nodes.request_wait(0, "g", change_members(ListChange::Remove, uid));
        }
        for (leader, node) in (0..9).map(|n| (n / 3, n % 3)) {
            nodes.lead(raft_group, leader);
            nodes.run();
            for uid in ["ann", "bob"] {
                let found = summary(nodes.request_wait(node, "g", read(uid)));
                assert_eq!(found.is_outsider, removed == Some(uid), "{uid} {leader} {node}");
            }
        }
    };
    check_everywhere(None);
    check_everywhere(Some("bob"));
}
