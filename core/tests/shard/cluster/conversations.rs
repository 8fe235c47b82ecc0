//! G10 in a cluster: compares conversations and unread counts with a reference model after every
//! operation, through leader changes and restarts.

use std::collections::BTreeMap;

use crate::{nodes::Nodes, world::api_message};
use jindou_core::{
    model::{
        channel_info::{List, ListChange},
        id::{ChannelId, Name, RaftGroupId, person_channel},
        row::{Conversation, Summary, SummaryQuery},
    },
    protocol::reason_code::Code,
    request::{Reply, Request, Target},
};
use jindou_model::conversations::Model;
use proptest::prelude::*;

const USERS: [&str; 4] = ["ann", "bob", "eve", "kim"];
/// Nodes that replicate every Raft group. The last node has no replicas.
const REPLICAS: usize = 3;

#[derive(Clone, Debug)]
enum Op {
    /// A user writes to the group.
    Group(usize),
    /// A user writes to another, or to itself.
    Person(usize, usize),
    /// Marks all but the last n messages as read (clearUnread, setUnread).
    Read(usize, usize, u64),
    /// A conversation is deleted.
    Delete(usize, usize),
    Remove(usize),
    Add(usize),
    /// A user becomes the only member.
    Reset(usize),
    /// A user is put on the group's deny list, or taken off it.
    Deny(usize, bool),
    /// A Raft group changes its leader.
    Lead(u16, usize),
    /// A node is killed and restarts after failover.
    Kill(usize),
}

fn op() -> impl Strategy<Value = Op> {
    let user = || 0..USERS.len();
    prop_oneof![
        6 => user().prop_map(Op::Group),
        4 => (user(), user()).prop_map(|(a, b)| Op::Person(a, b)),
        4 => (user(), 0..=USERS.len(), 0..4u64).prop_map(|(u, c, n)| Op::Read(u, c, n)),
        2 => (user(), 0..=USERS.len()).prop_map(|(u, c)| Op::Delete(u, c)),
        1 => user().prop_map(Op::Remove),
        2 => user().prop_map(Op::Add),
        1 => user().prop_map(Op::Reset),
        1 => (user(), any::<bool>()).prop_map(|(u, add)| Op::Deny(u, add)),
        2 => (0..8u16, 0..REPLICAS).prop_map(|(raft_group, node)| Op::Lead(raft_group, node)),
        1 => (0..REPLICAS).prop_map(Op::Kill),
    ]
}

fn group() -> ChannelId {
    ChannelId::new("g", 2)
}

/// The person channel with `other`, or the group channel if `other` is out of range.
fn channel_of(user: usize, other: usize) -> ChannelId {
    match USERS.get(other) {
        Some(peer) => ChannelId::new(person_channel(USERS[user], peer), 1),
        None => group(),
    }
}

fn number(index: usize, prefix: &str) -> Name {
    format!("{prefix}{index}").into()
}

fn write(nodes: &mut Nodes, node: usize, from: usize, channel: &ChannelId, index: usize) -> u64 {
    let request =
        Request::Send(Box::new(api_message(channel.clone(), USERS[from], number(index, "n"), "x")));
    match nodes.request_wait(node, &channel.id, request) {
        Reply::Sent { seq, code: Code::Success, .. } => seq,
        other => panic!("{other:?}"),
    }
}

fn change_list(nodes: &mut Nodes, node: usize, list: List, change: ListChange, user: usize) {
    let uids = vec![Name::from(USERS[user])];
    let request = Request::ChangeList { channel: group(), list, change, uids };
    assert_eq!(nodes.request_wait(node, "g", request), Reply::Done);
}

/// (read_to, deleted_to, unread count) of each visible conversation.
fn visible_conversations(
    nodes: &mut Nodes,
    node: usize,
    user: usize,
) -> BTreeMap<ChannelId, (u64, u64, u64)> {
    let uid: Name = USERS[user].into();
    let request = Request::Conversations { uid: uid.clone() };
    let rows: Vec<(ChannelId, Conversation)> = match nodes.request_wait(node, &uid, request) {
        Reply::Conversations(rows) => rows,
        other => panic!("{other:?}"),
    };
    let mut found = BTreeMap::new();
    for (channel, row) in rows.into_iter().filter(|(_, row)| !row.is_hidden()) {
        let raft_group = nodes.raft_group_of(&channel.id);
        let items =
            vec![SummaryQuery { channel: channel.clone(), after: 0, count_max: 1, read_to: 0 }];
        let request = Request::Summaries { uid: uid.clone(), items };
        let token = nodes.request(node, Target::RaftGroup(raft_group), request);
        nodes.run();
        let reply = nodes.take_reply(token).map(|reply| reply.unpack().0);
        let Some(Reply::Summaries(summaries)) = reply else { panic!("no summaries") };
        let [summary] = &summaries[..] else { panic!("{summaries:?}") };
        if let Some(known) = cached_summary(nodes, node, user, &channel) {
            assert_eq!(&known, summary, "the cached summary differs");
        }
        let newest = summary.recents.first().map_or(0, |message| message.seq);
        assert_eq!(newest, summary.last_seq);
        let unread =
            summary.last_seq - row.read_position().max(summary.own_seq).min(summary.last_seq);
        found.insert(channel, (row.read_to, row.deleted_to, unread));
    }
    found
}

/// The summary that the channel's leader has cached for a user.
fn cached_summary(
    nodes: &mut Nodes,
    node: usize,
    user: usize,
    channel: &ChannelId,
) -> Option<Summary> {
    let Reply::Leaders(leaders) = nodes.request_wait(node, "", Request::Leaders) else {
        panic!("no leaders")
    };
    let owner = leaders[usize::from(nodes.raft_group_of(&channel.id).0)]?;
    let items = vec![SummaryQuery { channel: channel.clone(), after: 0, count_max: 1, read_to: 0 }];
    let request = Request::CachedSummaries { uid: USERS[user].into(), items };
    let token = nodes.request(node, Target::Node(owner.node, owner.shard), request);
    nodes.run();
    match nodes.take_reply(token).map(|reply| reply.unpack().0) {
        Some(Reply::CachedSummaries(known)) => known.into_iter().next()?,
        other => panic!("{other:?}"),
    }
}

fn check(ops: &[Op]) {
    let mut nodes = Nodes::new(&[2, 1, 2, 1], REPLICAS, 8);
    let mut model = Model::default();
    nodes.create_group("g", &USERS);
    USERS.iter().for_each(|uid| model.add(uid, &group()));
    for (index, op) in ops.iter().enumerate() {
        let node = index % 4;
        match *op {
            Op::Group(user) => {
                let seq = model.send(USERS[user], &group(), &number(index, "n"));
                assert_eq!(write(&mut nodes, node, user, &group(), index), seq);
            }
            Op::Person(from, to) => {
                let channel = channel_of(from, to);
                let seq = model.send(USERS[from], &channel, &number(index, "n"));
                assert_eq!(write(&mut nodes, node, from, &channel, index), seq);
            }
            Op::Read(user, other, back) => {
                let channel = channel_of(user, other);
                let seq = model.last(&channel).saturating_sub(back);
                let uid = Name::from(USERS[user]);
                let request = Request::ReadTo { uid: uid.clone(), channel: channel.clone(), seq };
                assert_eq!(nodes.request_wait(node, &uid, request), Reply::Done);
                model.read_to(USERS[user], &channel, seq);
            }
            Op::Delete(user, other) => {
                let channel = channel_of(user, other);
                let seq = model.last(&channel);
                let uid = Name::from(USERS[user]);
                let request =
                    Request::DeleteConversation { uid: uid.clone(), channel: channel.clone(), seq };
                assert_eq!(nodes.request_wait(node, &uid, request), Reply::Done);
                model.delete(USERS[user], &channel, seq);
            }
            Op::Remove(user) => {
                change_list(&mut nodes, node, List::Members, ListChange::Remove, user);
                model.remove(USERS[user], &group());
            }
            Op::Add(user) => {
                change_list(&mut nodes, node, List::Members, ListChange::Add, user);
                model.add(USERS[user], &group());
            }
            Op::Reset(user) => {
                change_list(&mut nodes, node, List::Members, ListChange::Set, user);
                model.reset(USERS[user], &group());
            }
            Op::Deny(user, add) => {
                let change = if add { ListChange::Add } else { ListChange::Remove };
                change_list(&mut nodes, node, List::Deny, change, user);
                if add {
                    model.deny(USERS[user], &group());
                } else {
                    model.undeny(USERS[user], &group());
                }
            }
            Op::Lead(raft_group, leader) => {
                nodes.lead(RaftGroupId(raft_group), leader);
                nodes.run();
            }
            Op::Kill(node) => {
                nodes.kill(node);
                nodes.transfer_leadership_from(node);
                nodes.run();
                nodes.start(node);
                nodes.advance(1_100);
            }
        }
        for (user, uid) in USERS.iter().enumerate() {
            let rows = model.conversations(uid).into_iter().map(|(channel, row)| {
                let unread = model.unread(uid, channel);
                (channel.clone(), (row.read_to, row.deleted_to, unread))
            });
            let expected: BTreeMap<ChannelId, (u64, u64, u64)> = rows.collect();
            let found = visible_conversations(&mut nodes, (index + user) % 4, user);
            assert_eq!(found, expected, "{uid} after {index}: {op:?}");
        }
    }
    nodes.advance(3_000);
    assert!(nodes.replicas_agree());
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    #[test]
    fn conversations_match_model_through_failures(
        ops in prop::collection::vec(op(), 1..40),
    ) {
        check(&ops);
    }
}
