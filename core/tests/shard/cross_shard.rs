//! A write is acknowledged only once the node's other shards have applied it, because a client's
//! next SEND may be read before an envelope that is queued in a ring.

use jindou_core::{
    model::{
        channel_info::{ChannelInfo, List, ListChange},
        id::{ChannelId, RaftGroupId, ShardId, person_channel},
    },
    request::{Reply, Request, Target},
    shard::METADATA_GROUP,
};

use crate::nodes::Nodes;

/// A single node and a cluster. In both, the first node has two shards.
fn topologies() -> [Nodes; 2] {
    [Nodes::new(&[2], 1, 8), Nodes::new(&[2, 1, 1], 3, 8)]
}

/// The first node's shard that does not host this Raft group.
fn other_shard(raft_group: RaftGroupId) -> ShardId {
    ShardId(1 - ShardId::of(raft_group, 2).0)
}

/// Submits a write while the other shard is frozen, and checks that the reply arrives only after it
/// resumes.
fn assert_waits_for_other_shard(nodes: &mut Nodes, raft_group: RaftGroupId, request: &Request) {
    nodes.lead(raft_group, 0);
    nodes.advance(1_000);
    nodes.frozen_shard = Some((0, other_shard(raft_group)));
    let token = nodes.request_at(
        (0, ShardId::of(raft_group, 2)),
        Target::RaftGroup(raft_group),
        request.clone(),
    );
    nodes.advance(200);
    assert_eq!(nodes.take_reply(token), None);
    nodes.frozen_shard = None;
    nodes.run();
    assert_eq!(nodes.take_reply(token), Some(Reply::Done));
}

#[test]
fn g7_send_ban_waits_for_session_shard() {
    for mut nodes in topologies() {
        let raft_group = nodes.raft_group_of("ann");
        let sessions = [nodes.connect_as(0, "ann", "one"), nodes.connect_as(0, "ann", "two")];
        let ann =
            sessions.into_iter().find(|ann| ann.conn.shard() == other_shard(raft_group)).unwrap();
        for (send_ban, reason) in [(true, 25), (false, 1)] {
            let request = Request::WriteChannel {
                channel: ChannelId::new("ann", 1),
                info: Some(ChannelInfo { send_ban, ..ChannelInfo::default() }),
                reset: false,
                members: Vec::new(),
            };
            assert_waits_for_other_shard(&mut nodes, raft_group, &request);
            assert_eq!(nodes.send_wait(ann, "kim", 1, &reason.to_string()).0, reason);
        }
    }
}

#[test]
fn g7_system_account_waits_for_every_shard() {
    for mut nodes in topologies() {
        let request = Request::ChangeSystemAccounts { add: true, uids: vec!["boss".into()] };
        assert_waits_for_other_shard(&mut nodes, METADATA_GROUP, &request);
    }
}

/// Sends in the same step share a remote lookup of the recipient's deny list.
#[test]
fn g7_shared_lookup_is_per_recipient_and_never_stale() {
    let mut nodes = Nodes::new(&[2], 1, 8);
    let shard_of = |id: &str| ShardId::of(RaftGroupId::of(id, 8), 2);
    let is_apart = |uid: &String| {
        shard_of("ann") == shard_of(uid) && shard_of(uid) != shard_of(&person_channel("ann", uid))
    };
    let uid = (0..).map(|number| format!("bob{number}")).find(is_apart).unwrap();
    let channel_shard = other_shard(nodes.raft_group_of(&uid));
    let [ann, bob] = ["ann", &uid].map(|uid| {
        let sessions = [nodes.connect_as(0, uid, "one"), nodes.connect_as(0, uid, "two")];
        sessions.into_iter().find(|session| session.conn.shard() == channel_shard).unwrap()
    });
    let deny_list = |owner: &str, change, uid: &str| Request::ChangeList {
        channel: ChannelId::new(owner, 1),
        list: List::Deny,
        change,
        uids: vec![uid.into()],
    };
    for (owner, denied) in [("ann", uid.as_str()), (&uid, "ann")] {
        let deny = deny_list(owner, ListChange::Add, denied);
        assert_eq!(nodes.request_wait(0, owner, deny), Reply::Done);
    }
    assert_eq!(nodes.send_wait(ann, &uid, 1, "0").0, 4);

    // The first lookup completes, and its response waits in a ring.
    nodes.frozen_shard = Some((0, ShardId(1 - channel_shard.0)));
    nodes.send(ann, &uid, 1, "1");
    nodes.run();
    nodes.frozen_shard = Some((0, channel_shard));
    // This revokes no permit, so it does not wait for the frozen shard.
    let allow = deny_list(&uid, ListChange::Remove, "ann");
    let token = nodes.request_at((0, shard_of(&uid)), Target::Id(uid.as_str().into()), allow);
    nodes.run();
    assert_eq!(nodes.take_reply(token), Some(Reply::Done));

    nodes.send(ann, &uid, 1, "2");
    nodes.send(ann, &uid, 1, "3");
    nodes.send(bob, "ann", 1, "4");
    nodes.frozen_shard = None;
    nodes.run();
    let mut reasons = |client| {
        let mut acks: Vec<_> =
            nodes.receive(client).0.into_iter().map(|(id, reason, _)| (id, reason)).collect();
        acks.sort();
        acks
    };
    assert_eq!(reasons(ann), [("1".into(), 4), ("2".into(), 1), ("3".into(), 1)]);
    assert_eq!(reasons(bob), [("4".into(), 4)]);
}
