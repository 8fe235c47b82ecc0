//! Requests across nodes: finding the leader, retries, leases and the metadata group.

use super::failover::four_nodes;
use crate::nodes::{Nodes, node_id};
use jindou_core::{
    model::{
        channel_info::{Flag, List, ListChange},
        id::{ChannelId, ShardId},
    },
    request::{ClusterWrite, Failure, Reply, Request, Target},
    shard::METADATA_GROUP,
};

#[test]
fn second_leader_in_same_term_is_discovered() {
    let mut nodes = four_nodes();
    nodes.create_group("g", &["ann"]);
    let raft_group = nodes.raft_group_of("g");
    nodes.lead(raft_group, 0);
    nodes.run();
    nodes.lead_in_same_term(raft_group, 1);
    nodes.run();
    for node in 0..4 {
        let members = Request::ReadList { channel: ChannelId::new("g", 2), list: List::Members };
        let reply = nodes.request_wait(node, "g", members);
        assert!(matches!(&reply, Reply::List(items) if items.len() == 1), "{node}: {reply:?}");
    }
}

/// The reply to a removal is lost, another caller reverses the change, and the removal is then
/// retried on the next leader.
#[test]
fn write_retried_on_new_leader_applies_once() {
    let mut nodes = four_nodes();
    let channel = ChannelId::new("g", 2);
    nodes.create_group("g", &["ann", "kim"]);
    let raft_group = nodes.raft_group_of("g");
    nodes.lead(raft_group, 0);
    nodes.advance(1_000);
    let change = |change| Request::ChangeList {
        channel: channel.clone(),
        list: List::Members,
        change,
        uids: vec!["kim".into()],
    };
    let members = |nodes: &mut Nodes| {
        let request = Request::ReadList { channel: channel.clone(), list: List::Members };
        let reply = nodes.request_wait(1, "g", request);
        let Reply::List(items) = reply else { panic!("{reply:?}") };
        items.len()
    };
    nodes.hold_commits = true;
    let removal = nodes.request(3, Target::Id("g".into()), change(ListChange::Remove));
    nodes.run();
    nodes.cut(0, 3);
    nodes.release_commits();
    nodes.run();
    assert_eq!(members(&mut nodes), 1);
    assert!(nodes.take_reply(removal).is_none());
    assert!(matches!(nodes.request_wait(1, "g", change(ListChange::Add)), Reply::Done));
    nodes.lead(raft_group, 1);
    nodes.advance(1_000);
    assert!(matches!(nodes.take_reply(removal), Some(Reply::Done)));
    assert_eq!(members(&mut nodes), 2);
}

/// Other requests fill the reply cache while a ban waits for the user's session, and the ban is
/// then retransmitted.
#[test]
fn retransmitted_write_is_not_answered_before_the_original() {
    let mut nodes = Nodes::with(&[1; 4], 3, 1, |settings| settings.count_cap = 2);
    nodes.lead(nodes.raft_group_of("kim"), 0);
    nodes.advance(2_000);
    nodes.connect(3, "kim");
    nodes.stall(0, 3);
    let (channel, flag) = (ChannelId::new("kim", 1), Flag::SendBan);
    let ban =
        nodes.request(1, Target::Id("kim".into()), Request::SetFlag { channel, flag, value: true });
    nodes.run();
    for id in ["a", "b", "c", "d"] {
        nodes.create_group(id, &[]);
    }
    nodes.cut(0, 1);
    nodes.heal(0, 1);
    nodes.advance(100);
    assert_eq!(nodes.take_reply(ban), None);
    nodes.resume(0, 3);
    nodes.advance(100);
    assert_eq!(nodes.take_reply(ban), Some(Reply::Done));
}

#[test]
fn request_is_retried_until_leader_is_elected() {
    let mut nodes = four_nodes();
    nodes.create_group("g", &["ann"]);
    let raft_group = nodes.raft_group_of("g");
    nodes.lead(raft_group, 1);
    nodes.run();
    nodes.kill(1);
    let change = Request::ChangeList {
        channel: ChannelId::new("g", 2),
        list: List::Members,
        change: ListChange::Add,
        uids: vec!["bob".into()],
    };
    let writes = nodes.request(3, Target::Id("g".into()), change);
    let channel = ChannelId::new("g", 2);
    let reads = nodes.request(3, Target::RaftGroup(raft_group), Request::LastSeq { channel });
    let lost = nodes.request(3, Target::Node(node_id(1), ShardId(0)), Request::Metrics);
    let here = nodes.request(3, Target::Node(node_id(2), ShardId(2)), Request::Metrics);
    nodes.advance(500);
    assert!(nodes.take_reply(writes).is_none() && nodes.take_reply(reads).is_none());
    assert!(matches!(nodes.take_reply(lost), Some(Reply::Failed(Failure::NoLeader))));
    assert!(matches!(nodes.take_reply(here), Some(Reply::Metrics(_))));
    nodes.transfer_leadership_from(1);
    nodes.advance(500);
    assert!(matches!(nodes.take_reply(writes), Some(Reply::Done)));
    assert!(matches!(nodes.take_reply(reads), Some(Reply::LastSeq(0))));
}

#[test]
fn metadata_keys_reach_all_replicas() {
    let mut nodes = four_nodes();
    let write = |key: &str, value: &str, if_absent| ClusterWrite {
        key: key.into(),
        value: value.into(),
        if_absent,
    };
    let entries = vec![write("a/1", "x", true), write("a/1", "y", true), write("a/2", "z", false)];
    let request = Request::WriteClusterKeys { entries };
    let token = nodes.request(3, Target::RaftGroup(METADATA_GROUP), request);
    nodes.run();
    assert!(matches!(nodes.take_reply(token), Some(Reply::Done)));
    let entries = vec![write("a/2", "", false), write("b", "w", false)];
    nodes.request(2, Target::RaftGroup(METADATA_GROUP), Request::WriteClusterKeys { entries });
    nodes.run();
    let prefix = "a/".to_owned();
    let token =
        nodes.request(1, Target::RaftGroup(METADATA_GROUP), Request::ReadClusterKeys { prefix });
    nodes.run();
    let Some(Reply::ClusterKeys(keys)) = nodes.take_reply(token) else { panic!("no keys") };
    assert_eq!(keys, [("a/1".to_owned(), "x".as_bytes().into())]);
    for node in 0..3 {
        assert_eq!(nodes.keys[&(node, "a/1".to_owned())], "x");
        assert_eq!(nodes.keys[&(node, "a/2".to_owned())], "");
    }
}

#[test]
fn metadata_list_retains_newest_items() {
    let mut nodes = four_nodes();
    for value in ["a", "b", "c"] {
        let (list, value) = ("list/".to_owned(), value.into());
        let request = Request::AppendClusterKey { list, value, count_max: 2 };
        let token = nodes.request(3, Target::RaftGroup(METADATA_GROUP), request);
        nodes.run();
        assert!(matches!(nodes.take_reply(token), Some(Reply::Done)));
    }
    let numbered =
        |number: u64, value: &str| [number.to_le_bytes().as_slice(), value.as_bytes()].concat();
    for node in 0..3 {
        assert_eq!(nodes.keys[&(node, "list/0".to_owned())], numbered(2, "b"));
        assert_eq!(nodes.keys[&(node, "list/1".to_owned())], numbered(3, "c"));
    }
}

#[test]
fn reads_require_a_lease() {
    let mut nodes = four_nodes();
    nodes.create_group("g", &["ann"]);
    let raft_group = nodes.raft_group_of("g");
    nodes.lease(raft_group, 0);
    let reads = nodes.request(
        3,
        Target::Id("g".into()),
        Request::ReadInfo { channel: ChannelId::new("g", 2) },
    );
    let writes = nodes.request(
        3,
        Target::Id("g".into()),
        Request::Disband { channel: ChannelId::new("g", 2) },
    );
    nodes.advance(300);
    assert!(nodes.take_reply(reads).is_none());
    assert!(matches!(nodes.take_reply(writes), Some(Reply::Done)), "writes need no lease");
    nodes.lease(raft_group, u64::MAX);
    nodes.advance(100);
    assert!(matches!(nodes.take_reply(reads), Some(Reply::Info(Some(info))) if info.disband));
}

/// A deposed leader does not know that the sender has become a member.
#[test]
fn g5_g7_rejections_require_a_lease() {
    let mut nodes = four_nodes();
    nodes.create_group("g", &["ann"]);
    let (bob, raft_group) = (nodes.connect(3, "bob"), nodes.raft_group_of("g"));
    nodes.lease(raft_group, 0);
    nodes.send(bob, "g", 2, "1");
    nodes.advance(300);
    assert_eq!(nodes.receive(bob).0, []);
    nodes.lease(raft_group, u64::MAX);
    nodes.advance(1_000);
    assert_eq!(nodes.receive(bob).0, [("1".to_owned(), 3, 0)]);
}

#[test]
fn g6_send_whose_rejection_was_lost_is_not_stored_after_a_later_one() {
    let mut stored = Vec::new();
    for is_member in [false, true] {
        let mut nodes = four_nodes();
        nodes.restart_with(0, |settings| settings.sends_per_channel_max = 2);
        nodes.lead(nodes.raft_group_of("g"), 0);
        nodes.create_group("g", if is_member { &["bob"] } else { &["ann"] });
        let bob = nodes.connect(3, "bob");
        nodes.advance(1_000);
        for number in ["1", "2"] {
            nodes.send_wait(bob, "g", 2, number);
        }
        nodes.advance(200);
        for number in ["3", "4", "5"] {
            nodes.send(bob, "g", 2, number);
        }
        // The leader rejects 3 and 4. By the time that it gets 5, it would accept them.
        nodes.turn(2);
        nodes.stall(0, 3);
        nodes.run();
        nodes.create_group("g", &["bob"]);
        nodes.resume(0, 3);
        nodes.tick(1_000);
        // Only the first rejection arrives.
        nodes.turn(1);
        nodes.turn(0);
        nodes.cut(0, 3);
        nodes.advance(1_000);
        nodes.heal_all();
        nodes.advance(1_000);
        stored.push(nodes.stored(&ChannelId::new("g", 2)).concat());
    }
    assert_eq!(stored, ["45", "1245"]);
}

/// A person channel's first message is acknowledged once both conversations exist. Here one of them
/// is in a Raft group whose leader is elected but not yet serving.
#[test]
fn outbox_row_waits_for_leader_to_serve() {
    let mut nodes = Nodes::new(&[1, 1, 1], 3, 64);
    let ann = nodes.connect(0, "ann");
    let _kim = nodes.connect(1, "kim");
    let raft_group = nodes.raft_group_of("ann");
    assert_ne!(raft_group, nodes.raft_group_of("kim"));
    let next = (nodes.leaders[&raft_group] + 1) % 3;
    nodes.elect(raft_group, next);
    nodes.run();
    nodes.send(ann, "kim", 1, "hi");
    nodes.advance(50);
    assert!(nodes.receive(ann).0.is_empty(), "the outbox row is not applied yet");
    nodes.serve(raft_group);
    nodes.run();
    assert_eq!(nodes.receive(ann).0.len(), 1);
}
