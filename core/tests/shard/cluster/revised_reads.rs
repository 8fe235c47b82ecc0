//! History reads after changes (G7): through the caches, across links and through leader changes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use jindou_core::{
    model::{
        change::{Change, Operation},
        id::ChannelId,
        message::{SharedMessage, TOMBSTONE_PAYLOAD},
        row::{MessageSelector, SummaryQuery, UnreadRange},
    },
    request::{ReadAs, Reply, Request, Selection},
};
use proptest::prelude::*;

use crate::{
    nodes::Nodes,
    world::{World, api_message},
};

const USERS: [&str; 2] = ["ann", "bob"];
const NEWEST: Selection =
    Selection::Range { first: 1, last: u64::MAX, count_max: 20, from_start: false };

fn group() -> ChannelId {
    ChannelId::new("g", 2)
}

fn send() -> Request {
    Request::Send(Box::new(api_message(group(), "ann", "", "v0")))
}

fn sent_id(reply: &Reply) -> i64 {
    let Reply::Sent { message_id, seq: 1.., .. } = reply else { panic!("{reply:?}") };
    *message_id
}

fn change(actor: &str, operation: Operation) -> Request {
    let change = Change { channel: group(), actor: actor.into(), notify: false, operation };
    Request::Change(Box::new(change))
}

fn edit(id: i64, expected_version: u64) -> Operation {
    let text = format!("v{}", expected_version + 1);
    Operation::Edit { id, payload: text.clone().into(), request_id: text, expected_version }
}

#[track_caller]
fn assert_changed(reply: &Reply) {
    assert!(matches!(reply, Reply::Changed(result) if result.is_ok()), "{reply:?}");
}

fn read_as(reader: &str, selection: Selection) -> Request {
    Request::ReadAs(Box::new(ReadAs { reader: reader.into(), channel: group(), selection }))
}

fn summary(reader: &str, after: u64, count_max: usize) -> Request {
    let items = vec![SummaryQuery { channel: group(), after, count_max, read_to: 0 }];
    Request::Summaries { uid: reader.into(), items }
}

/// A message's seq, version, `is_deleted` and payload.
type Shown = (u64, u64, bool, Bytes);

/// The floor and the messages of a reply.
fn shown(reply: Reply) -> (u64, Vec<Shown>) {
    let (floor, messages) = match reply.unpack() {
        (Reply::Messages(messages), view) => (view.floor, messages),
        (Reply::Found(found), view) => (view.floor, found.into_iter().flatten().collect()),
        (Reply::Summaries(all), _) => (all[0].floor, all[0].recents.clone()),
        other => panic!("{other:?}"),
    };
    let fields = |m: &SharedMessage| (m.seq, m.version(), m.is_deleted(), m.payload.clone());
    (floor, messages.iter().map(fields).collect())
}

/// A group with five messages, and their IDs.
fn world() -> (World, Vec<i64>) {
    let mut world = World::new(1);
    world.create_group("g", &USERS);
    let ids = (0..5).map(|_| sent_id(&world.request_wait("g", send()))).collect();
    (world, ids)
}

#[test]
fn changed_history_needs_one_storage_read_per_view() {
    let (mut world, ids) = world();
    for (operation, read_count) in [
        (edit(ids[4], 0), 1),
        (Operation::Trim { through: 1, dry_run: false }, 1),
        (Operation::React { id: ids[4], emoji: "+".into() }, 0),
        (Operation::Delete { ids: vec![ids[3]], for_all: false }, 2),
        (Operation::Clear { through: 2 }, 1),
        (Operation::React { id: ids[4], emoji: "-".into() }, 0),
        (Operation::Pin { id: ids[4], is_pinned: true }, 0),
        (Operation::MarkRead { ids: vec![ids[4]] }, 1),
    ] {
        assert_changed(&world.request_wait("g", change("bob", operation.clone())));
        let before = world.read_count;
        for reader in USERS.repeat(2) {
            assert!(!shown(world.request_wait("g", read_as(reader, NEWEST))).1.is_empty());
        }
        assert_eq!(shown(world.request_wait("g", summary("ann", 5, 1))).1.len(), 1);
        assert_eq!(world.read_count - before, read_count, "{operation:?}");
    }
}

#[test]
fn read_overtaken_by_a_change_is_not_cached() {
    for read in [read_as("bob", NEWEST), summary("bob", 0, 20)] {
        let (mut world, ids) = world();
        world.hold_reads = true;
        let overtaken = world.request("g", read.clone());
        world.run();
        world.hold_reads = false;
        assert_changed(&world.request_wait("g", change("ann", edit(ids[2], 0))));
        world.release_reads();
        assert_eq!(shown(world.take_reply(overtaken).unwrap()).1[2].3, "v0");
        assert_eq!(shown(world.request_wait("g", read)).1[2].3, "v1");
    }
}

#[test]
fn cached_unread_total_can_be_invalidated() {
    let (mut world, _) = world();
    let ends = vec![UnreadRange { channel: group(), last_seq: 5, read_to: 0 }];
    world.request_wait("bob", Request::CacheUnread { uid: "bob".into(), ends });
    let total = Request::Unread { uid: "bob".into(), new: None };
    assert_eq!(world.request_wait("bob", total.clone()), Reply::Unread(Some(5)));
    world.request_wait("bob", Request::InvalidateUnread { uid: "bob".into() });
    assert_eq!(world.request_wait("bob", total), Reply::Unread(None));
}

#[test]
fn node_that_has_not_learned_the_format_reads_changes() {
    let mut nodes = Nodes::new(&[1, 1, 1], 3, 1);
    nodes.create_group("g", &USERS);
    let ids = [0, 1].map(|node| sent_id(&nodes.request_wait(node, "g", send())));
    for operation in [edit(ids[1], 0), Operation::Clear { through: 1 }] {
        assert_changed(&nodes.request_wait(0, "g", change("bob", operation)));
    }
    nodes.format = 6;
    nodes.restart_with(2, |_| {});
    for leader in [0, 2] {
        nodes.lead(nodes.raft_group_of("g"), leader);
        nodes.advance(1_000);
        for node in [1, 2] {
            let anonymous = nodes.request_wait(node, "g", NEWEST.into_request(group()));
            assert!(anonymous.unpack().1.needs_reader);
            let reply = nodes.request_wait(node, "g", read_as("bob", NEWEST));
            assert_eq!(shown(reply), (1, vec![(2, 1, false, "v1".into())]));
        }
    }
}

/// Each applies to a random user, node and message.
#[derive(Clone, Debug)]
enum Op {
    Send(usize),
    Edit,
    Delete { for_all: bool },
    Clear,
    Trim,
    Lead,
    Range { count_max: usize, from_start: bool },
    Find,
    Summary { count_max: usize },
}

fn op() -> impl Strategy<Value = Op> {
    let count = || prop_oneof![1..8_usize, 60..70_usize];
    prop_oneof![
        3 => count().prop_map(Op::Send),
        1 => Just(Op::Edit),
        3 => prop::bool::weighted(0.3).prop_map(|for_all| Op::Delete { for_all }),
        1 => Just(Op::Clear),
        1 => Just(Op::Trim),
        1 => Just(Op::Lead),
        12 => (count(), prop::bool::weighted(0.3))
            .prop_map(|(count_max, from_start)| Op::Range { count_max, from_start }),
        2 => Just(Op::Find),
        10 => count().prop_map(|count_max| Op::Summary { count_max }),
    ]
}

/// The empty uid stands for everyone.
#[derive(Default)]
struct Model {
    /// IDs and versions by seq.
    messages: BTreeMap<u64, (i64, u64)>,
    floors: BTreeMap<&'static str, u64>,
    deleted: BTreeSet<(&'static str, u64)>,
}

impl Model {
    fn floor(&self, user: &str) -> u64 {
        ["", user].iter().filter_map(|uid| self.floors.get(uid).copied()).max().unwrap_or(0)
    }

    fn visible(&self, user: &'static str, first: u64) -> Vec<Shown> {
        let show = |(&seq, &(_, version)): (&u64, &(i64, u64))| {
            if ["", user].iter().any(|uid| self.deleted.contains(&(*uid, seq))) {
                (seq, version, true, TOMBSTONE_PAYLOAD.into())
            } else {
                (seq, version, false, format!("v{version}").into())
            }
        };
        self.messages.range(first.max(self.floor(user) + 1)..).map(show).collect()
    }

    fn step(&mut self, nodes: &mut Nodes, (op, user, node, age): (Op, &'static str, usize, u64)) {
        let last_seq = self.messages.len() as u64;
        let seq = last_seq.saturating_sub(age).max(1);
        let (id, version) = self.messages.get(&seq).copied().unwrap_or_default();
        let is_removed = seq <= self.floor(user) || self.deleted.contains(&("", seq));
        let (floor, mut expected) = (self.floor(user), self.visible(user, seq));
        let mut request = |request| nodes.request_wait(node, "g", request);
        match op {
            Op::Send(count) => {
                let sent = (0..count).map(|_| (sent_id(&request(send())), 0));
                self.messages.extend((last_seq + 1..).zip(sent));
            }
            Op::Edit | Op::Delete { .. } | Op::Clear | Op::Trim if is_removed => {}
            Op::Edit => {
                assert_changed(&request(change("", edit(id, version))));
                self.messages.insert(seq, (id, version + 1));
            }
            Op::Delete { for_all } => {
                let delete = Operation::Delete { ids: vec![id], for_all };
                assert_changed(&request(change(user, delete)));
                self.messages.insert(seq, (id, version + u64::from(for_all)));
                self.deleted.insert((if for_all { "" } else { user }, seq));
            }
            Op::Clear => {
                assert_changed(&request(change(user, Operation::Clear { through: seq })));
                self.floors.insert(user, seq);
            }
            Op::Trim => {
                let trim = Operation::Trim { through: seq, dry_run: false };
                assert_changed(&request(change("", trim)));
                self.floors.insert("", seq);
            }
            Op::Lead => {
                nodes.lead(nodes.raft_group_of("g"), node);
                nodes.advance(200);
            }
            Op::Range { count_max, from_start } => {
                if !from_start {
                    expected.drain(..expected.len().saturating_sub(count_max));
                }
                expected.truncate(count_max);
                let range = Selection::Range { first: seq, last: u64::MAX, count_max, from_start };
                assert_eq!(shown(request(read_as(user, range))), (floor, expected));
            }
            Op::Find => {
                expected.reverse();
                let find = (seq..=last_seq).rev().map(MessageSelector::Seq).collect();
                assert_eq!(shown(request(read_as(user, Selection::Find(find)))), (floor, expected));
            }
            Op::Summary { count_max } => {
                expected.retain(|(of, version, is_deleted, _)| {
                    *of > seq || (*of == last_seq && (*version > 0 || *is_deleted))
                });
                expected.reverse();
                expected.truncate(count_max);
                // A sort key has the same message, and leaves nothing in the cache that hides content.
                let read_to = SummaryQuery::METADATA_ONLY;
                let items =
                    vec![SummaryQuery { channel: group(), after: seq, count_max: 1, read_to }];
                let (_, key) = shown(request(Request::Summaries { uid: user.into(), items }));
                assert_eq!(key.first().map(|key| key.0), expected.first().map(|newest| newest.0));
                assert_eq!(shown(request(summary(user, seq, count_max))), (floor, expected));
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn reads_match_model(steps in prop::collection::vec(
        (op(), 0..USERS.len(), 0..3_usize, prop_oneof![0..2_u64, 0..8_u64, 0..100_u64]),
        1..120,
    )) {
        let (mut nodes, mut model) = (Nodes::new(&[1, 2, 1], 3, 2), Model::default());
        nodes.create_group("g", &USERS);
        for (op, user, node, age) in [(Op::Send(3), 0, 0, 0)].into_iter().chain(steps) {
            model.step(&mut nodes, (op, USERS[user], node, age));
        }
    }
}
