//! Seqs, counters and versions skip ahead after a loss of history (G2).

use jindou_core::{
    effect::Event,
    model::{
        change::{Change, Changed, Feed, Operation, Page, Policy, Query},
        content_epoch::{
            SEQ_MAX, SEQ_OFFSET_MAX, counter_base, next_epoch, next_epoch_with_gap, seq_offset,
        },
        id::{ChannelId, person_channel},
        import::{Import, ImportedMessage, MessagesAfterGap},
        message::{Message, SharedMessage},
        row::{Persist, Row, SummaryQuery},
    },
    protocol::reason_code::Code,
    request::{Reply, Request},
};
use proptest::prelude::*;

use crate::{nodes::Nodes, world::World};

const USERS: [&str; 2] = ["ann", "bob"];

fn group() -> ChannelId {
    ChannelId::new("g", 2)
}

fn world() -> World {
    let mut world = World::new(1);
    world.create_group("g", &USERS);
    world
}

/// Returns the new offset.
fn lose(world: &mut World, epoch: u64) -> u64 {
    world.broadcast(0, || Event::ContentEpoch(epoch));
    seq_offset(epoch)
}

/// Returns the message's ID and seq.
fn send(world: &mut World, from: &str) -> (i64, u64) {
    let reply = world.api_send(from, group(), "");
    let Reply::Sent { message_id, seq, code: Code::Success } = reply else { panic!("{reply:?}") };
    (message_id, seq)
}

fn change(world: &mut World, operation: Operation) -> Changed {
    let change = Change { channel: group(), actor: "ann".into(), notify: false, operation };
    let reply = world.request_wait("g", Request::Change(Box::new(change)));
    let Reply::Changed(result) = reply else { panic!("{reply:?}") };
    (*result).unwrap()
}

fn query(world: &mut World, query: Query) -> Page {
    let reply = world.request_wait("g", Request::Query(Box::new(query)));
    let Reply::Page(page) = reply else { panic!("{reply:?}") };
    (*page).unwrap()
}

fn seqs_of(messages: &[SharedMessage]) -> Vec<u64> {
    messages.iter().map(|message| message.seq).collect()
}

fn page(
    world: &mut World,
    (first, last): (u64, u64),
    count_max: usize,
    from_start: bool,
) -> Vec<u64> {
    let request = Request::Messages { channel: group(), first, last, count_max, from_start };
    let (reply, _) = world.request_wait("g", request).unpack();
    let Reply::Messages(messages) = reply else { panic!("{reply:?}") };
    seqs_of(&messages)
}

#[test]
fn gap_survives_failover() {
    let epoch = next_epoch(0, 0);
    let mut nodes = Nodes::new(&[1, 1, 1], 3, 1);
    let raft_group = nodes.raft_group_of("g");
    nodes.lead(raft_group, 0);
    nodes.advance(1_000);
    nodes.create_group("g", &USERS);
    let [ann, bob] = USERS.map(|uid| nodes.connect(2, uid));
    let send = |nodes: &mut Nodes, number: &str| {
        nodes.send(ann, "g", 2, number);
        nodes.advance(1_000);
        nodes.store_of(2).last_seq(&group())
    };
    assert_eq!(send(&mut nodes, "1"), 1);
    // The other nodes know the offset only from the log.
    nodes.event(0, 0, Event::ContentEpoch(epoch));
    nodes.create_group("other", &USERS);
    nodes.open_raft_group(1, raft_group);
    nodes.lead(raft_group, 1);
    let offset = seq_offset(epoch);
    assert_eq!(["2", "2", "3"].map(|number| send(&mut nodes, number) - offset), [2, 2, 3]);
    assert_eq!(nodes.receive(bob).1.len(), 3);
    assert!(nodes.replicas_agree());

    let items = vec![SummaryQuery { channel: group(), after: 0, count_max: 1, read_to: 0 }];
    let reply = nodes.request_wait(2, "g", Request::Summaries { uid: "bob".into(), items });
    let Reply::Summaries(summaries) = reply.unpack().0 else { panic!("no summaries") };
    assert_eq!(summaries[0].gaps.count(0, summaries[0].last_seq), 3);
}

#[test]
fn first_message_after_a_loss_opens_conversations() {
    let mut world = World::new(1);
    let offset = lose(&mut world, next_epoch(0, 0));
    let channel = ChannelId::new(person_channel("ann", "bob"), 1);
    world.api_send("ann", channel.clone(), "1");
    let rows = world.store().conversations();
    assert_eq!(USERS.map(|uid| rows[&(uid.into(), channel.clone())].read_to), [offset + 1, 0]);
}

#[test]
fn changes_follow_every_lost_counter_and_version() {
    let mut world = world();
    let [(first, _), (second, _)] = USERS.map(|uid| send(&mut world, uid));
    let edit = |request_id: &str, expected_version| {
        let (payload, request_id) = ("new".into(), request_id.into());
        Operation::Edit { id: first, payload, request_id, expected_version }
    };
    let early = change(&mut world, edit("early", 0));
    let base = counter_base(lose(&mut world, next_epoch(0, 0)));
    assert_eq!(change(&mut world, edit("early", 0)), early);
    for _ in 0..2 {
        let edited = change(&mut world, edit("late", 1));
        assert!(matches!(edited, Changed::Edited { version, .. } if version == base + 1));
    }
    change(&mut world, Operation::React { id: first, emoji: "+".into() });
    change(&mut world, Operation::Pin { id: first, is_pinned: true });
    change(&mut world, Operation::Revoke { ids: vec![second] });

    let feed = Feed { channel: group(), reader: "bob".into(), after: base, limit: 9 };
    let queries = [Query::Updates, Query::Extras, Query::Reactions, Query::Pins];
    match queries.map(|to_query| query(&mut world, to_query(feed.clone()))) {
        [
            Page::Updates(updates),
            Page::Extras(extras),
            Page::Reactions(reactions),
            Page::Pins(pins),
        ] => {
            assert_eq!((updates.items.len(), reactions.items.len(), pins.items.len()), (2, 1, 1));
            let versions = extras.items.iter().map(|item| item.revision.version);
            assert_eq!(versions.collect::<Vec<_>>(), [base + 1; 2]);
        }
        pages => panic!("{pages:?}"),
    }
}

#[test]
fn history_across_a_gap_is_cached() {
    let mut world = world();
    send(&mut world, "ann");
    let offset = lose(&mut world, next_epoch(0, 0));
    send(&mut world, "ann");
    assert_eq!(page(&mut world, (1, u64::MAX), 20, false), [1, offset + 2]);
    let read_count = world.read_count;
    send(&mut world, "ann");
    assert_eq!(page(&mut world, (1, u64::MAX), 20, false), [1, offset + 2, offset + 3]);
    assert_eq!(page(&mut world, (26, u64::MAX), 1, true), [offset + 2]);
    assert_eq!(world.read_count, read_count);
}

fn imported(seq: u64) -> ImportedMessage {
    ImportedMessage {
        seq,
        id: seq.cast_signed(),
        timestamp: 1_600_000_000,
        from: "ann".into(),
        client_msg_no: "".into(),
        flags: 0,
        setting: 0,
        expire: 0,
        topic: "".into(),
        payload: "old".into(),
    }
}

#[test]
fn imported_gaps_stay_within_the_offset() {
    let mut world = world();
    let offset = lose(&mut world, next_epoch(0, 0));
    for (after, seq, last_seq) in [(0, 1, 1), (2, 9, 1), (1, 9, 9), (1, 9, 9), (9, offset + 4, 9)] {
        let batch = MessagesAfterGap { channel: group(), after, messages: vec![imported(seq)] };
        let import = Import::MessagesAfterGap(batch.into());
        assert_eq!(
            world.request_wait("g", Request::Import(import.into())),
            Reply::LastSeq(last_seq)
        );
    }
    assert_eq!(send(&mut world, "ann").1, offset + 3);
}

#[test]
fn channel_without_seqs_left_rejects_sends() {
    let mut world = world();
    send(&mut world, "ann");
    let count = SEQ_MAX - SEQ_OFFSET_MAX - 1;
    let rows = vec![Row::Message(Message::outline(&group(), count, 1, 1))];
    let raft_group = world.raft_group_of("g");
    let used = world.store().raft_groups().find(|rows| !rows.messages.is_empty());
    let applied = used.unwrap().applied.unwrap();
    world.store_of_mut(0).persist(Persist { raft_group, applied, time_ms: 0, rows });
    world.restart();
    lose(&mut world, next_epoch_with_gap(0, 0, u64::MAX));
    assert_eq!(send(&mut world, "ann").1, SEQ_MAX);
    let reply = world.api_send("ann", group(), "");
    assert!(matches!(reply, Reply::Sent { seq: 0, code: Code::SystemError, .. }), "{reply:?}");
    assert!(world.warnings.iter().any(|text| text.contains("no seqs left")));
}

/// A message by its index, and a distance from its seq, which may lead into a gap.
type Position = (prop::sample::Index, i64);

#[derive(Clone, Debug)]
enum Op {
    Send {
        is_own: bool,
    },
    /// A loss of some margins, or a second restore that adds only a few seqs.
    Lose {
        gap: u64,
    },
    Restart,
    Trim(Position),
    Retain {
        max_count: usize,
    },
    Page {
        bounds: [Position; 2],
        count_max: usize,
        from_start: bool,
    },
    Summary {
        after: Position,
        count_max: usize,
    },
}

fn op() -> impl Strategy<Value = Op> {
    let position = || (any::<prop::sample::Index>(), -3..4i64);
    prop_oneof![
        12 => any::<bool>().prop_map(|is_own| Op::Send { is_own }),
        4 => (0..2u64).prop_map(|gap| Op::Lose { gap }),
        1 => Just(Op::Restart),
        1 => position().prop_map(Op::Trim),
        1 => (1..9usize).prop_map(|max_count| Op::Retain { max_count }),
        6 => ([position(), position()], 1..6usize, any::<bool>())
            .prop_map(|(bounds, count_max, from_start)| Op::Page { bounds, count_max, from_start }),
        6 => (position(), 0..9usize).prop_map(|(after, count_max)| Op::Summary { after, count_max }),
    ]
}

fn play(ops: Vec<Op>) {
    let mut world = world();
    let mut seqs = vec![send(&mut world, "ann").1];
    let (mut epoch, mut now_ms, mut floor, mut own_seq) = (0, 1_800_000_000_000, 0, 0);
    for op in ops {
        let at = |(index, distance): Position| index.get(&seqs).saturating_add_signed(distance);
        let between = |after: u64, through: u64| -> Vec<u64> {
            seqs.iter().copied().filter(|seq| after < *seq && *seq <= through).collect()
        };
        let last_seq = seqs[seqs.len() - 1];
        match op {
            Op::Send { is_own } => {
                let (_, seq) = send(&mut world, USERS[usize::from(is_own)]);
                seqs.push(seq);
                assert_eq!(seq, seqs.len() as u64 + seq_offset(epoch));
                own_seq = if is_own { seq } else { own_seq };
            }
            Op::Lose { gap } => {
                now_ms += 500;
                epoch = next_epoch_with_gap(epoch, now_ms, gap);
                lose(&mut world, epoch);
            }
            Op::Restart => {
                world.restart();
                lose(&mut world, epoch);
            }
            Op::Trim(through) => {
                let through = at(through).max(1);
                change(&mut world, Operation::Trim { through, dry_run: false });
                floor = through.clamp(floor, last_seq);
            }
            Op::Retain { max_count } => {
                let policy = Policy { max_age: 0, max_count: max_count as u64 };
                let mut trimmed = between(floor, last_seq);
                let kept = trimmed.split_off(trimmed.len().saturating_sub(max_count));
                let page = query(&mut world, Query::Preview { channel: group(), policy });
                let Page::Preview(due) = page else { panic!("{page:?}") };
                assert_eq!(due.through - due.floor, trimmed.len() as u64);
                let step = Operation::Maintain { cluster: policy, through: due.through };
                assert_eq!(
                    change(&mut world, step),
                    Changed::Step { next: None },
                    "one step suffices"
                );
                floor = trimmed.last().copied().unwrap_or(floor);
                let stored = world.store().messages().into_keys().map(|(_, seq)| seq);
                assert_eq!(stored.collect::<Vec<_>>(), kept);
            }
            Op::Page { bounds, count_max, from_start } => {
                let [first, last] = bounds.map(at);
                let all = between(first.saturating_sub(1).max(floor), last);
                let count = all.len().min(count_max);
                let expected = if from_start { &all[..count] } else { &all[all.len() - count..] };
                assert_eq!(page(&mut world, (first, last), count_max, from_start), expected);
            }
            Op::Summary { after, count_max } => {
                let after = at(after);
                let items =
                    vec![SummaryQuery { channel: group(), after, count_max, read_to: after }];
                let reply =
                    world.request_wait("g", Request::Summaries { uid: "bob".into(), items });
                let Reply::Summaries(summaries) = reply.unpack().0 else { panic!("no summaries") };
                let summary = &summaries[0];
                let newest = between(after.max(floor), last_seq).into_iter().rev().take(count_max);
                assert_eq!(seqs_of(&summary.recents), newest.collect::<Vec<_>>());
                let read = after.max(summary.own_seq).max(summary.floor);
                let unread = between(after.max(own_seq).max(floor), last_seq).len();
                assert_eq!(summary.gaps.count(read, summary.last_seq), unread as u64);
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn reads_and_retention_match_a_list_of_seqs(ops in prop::collection::vec(op(), 1..80)) {
        play(ops);
    }
}
