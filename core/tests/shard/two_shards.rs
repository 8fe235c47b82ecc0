//! A write is acknowledged only once the node's other shards have applied it, because a client's
//! next SEND may be read before an envelope that is queued in a ring.

use jindou_core::{
    channel_info::{ChannelInfo, List, ListChange},
    id::{ChannelId, ShardId, SlotId, person_channel},
    request::{Reply, Request, Target},
    shard::CLUSTER_SLOT,
};

use crate::nodes::Nodes;

/// A single node and a cluster. In both, the first node has two shards.
fn both() -> [Nodes; 2] {
    [Nodes::new(&[2], 1, 8), Nodes::new(&[2, 1, 1], 3, 8)]
}

/// The first node's shard that does not host this Raft group.
fn other_than(slot: SlotId) -> ShardId {
    ShardId(1 - ShardId::of(slot, 2).0)
}

/// Submits a write while the other shard is frozen, and checks that the reply arrives only after it
/// resumes.
fn is_answered_only_then(nodes: &mut Nodes, slot: SlotId, request: &Request) {
    nodes.lead(slot, 0);
    nodes.advance(1_000);
    nodes.standing = Some((0, other_than(slot)));
    let token = nodes.ask_at((0, ShardId::of(slot, 2)), Target::Slot(slot), request.clone());
    nodes.advance(200);
    assert_eq!(nodes.answer(token), None);
    nodes.standing = None;
    nodes.run();
    assert_eq!(nodes.answer(token), Some(Reply::Done));
}

#[test]
fn g7_a_send_ban_waits_for_the_shard_of_a_session() {
    for mut nodes in both() {
        let slot = nodes.slot_of("ann");
        let sessions = [nodes.connect_as(0, "ann", "one"), nodes.connect_as(0, "ann", "two")];
        let ann = sessions.into_iter().find(|ann| ann.conn.shard() == other_than(slot)).unwrap();
        for (send_ban, reason) in [(true, 25), (false, 1)] {
            let request = Request::WriteChannel {
                channel: ChannelId::new("ann", 1),
                info: Some(ChannelInfo { send_ban, ..ChannelInfo::default() }),
                reset: false,
                members: Vec::new(),
            };
            is_answered_only_then(&mut nodes, slot, &request);
            assert_eq!(nodes.send_wait(ann, "kim", 1, &reason.to_string()).0, reason);
        }
    }
}

#[test]
fn g7_a_system_account_waits_for_every_shard() {
    for mut nodes in both() {
        let request = Request::ChangeSystems { add: true, uids: vec!["boss".into()] };
        is_answered_only_then(&mut nodes, CLUSTER_SLOT, &request);
    }
}

/// Sends in the same step share a remote lookup of the recipient's deny list.
#[test]
fn g7_each_send_goes_by_the_deny_list_of_its_own_receiver_and_moment() {
    let mut nodes = Nodes::new(&[2], 1, 8);
    (0..8).for_each(|slot| nodes.lead(SlotId(slot), 0));
    nodes.advance(1_000);
    let shard_of = |id: &str| ShardId::of(SlotId::of(id, 8), 2);
    let is_apart = |uid: &String| {
        shard_of("ann") == shard_of(uid) && shard_of(uid) != shard_of(&person_channel("ann", uid))
    };
    let uid = (0..).map(|number| format!("bob{number}")).find(is_apart).unwrap();
    let channel_shard = other_than(nodes.slot_of(&uid));
    let [ann, bob] = ["ann", &uid].map(|uid| {
        let sessions = [nodes.connect_as(0, uid, "one"), nodes.connect_as(0, uid, "two")];
        sessions.into_iter().find(|session| session.conn.shard() == channel_shard).unwrap()
    });
    assert_eq!(nodes.send_wait(ann, &uid, 1, "0").0, 1);

    // The first lookup completes, and its response waits in a ring.
    nodes.standing = Some((0, ShardId(1 - channel_shard.0)));
    nodes.send(ann, &uid, 1, "1");
    nodes.run();
    nodes.standing = Some((0, channel_shard));
    let deny = Request::ChangeList {
        channel: ChannelId::new(uid.as_str(), 1),
        list: List::Deny,
        change: ListChange::Add,
        uids: vec!["ann".into()],
    };
    let token = nodes.ask_at((0, shard_of(&uid)), Target::Id(uid.as_str().into()), deny);
    nodes.run();
    assert_eq!(nodes.answer(token), Some(Reply::Done));

    nodes.send(ann, &uid, 1, "2");
    nodes.send(ann, &uid, 1, "3");
    nodes.send(bob, "ann", 1, "4");
    nodes.standing = None;
    nodes.run();
    let mut reasons = |client| {
        let mut acks: Vec<_> =
            nodes.listen(client).0.into_iter().map(|(id, reason, _)| (id, reason)).collect();
        acks.sort();
        acks
    };
    assert_eq!(reasons(ann), [("1".into(), 1), ("2".into(), 4), ("3".into(), 4)]);
    assert_eq!(reasons(bob), [("4".into(), 1)]);
}
