//! Replaced and deleted rows, and the reads of changes.

use bytes::Bytes;
use jindou_core::history::gaps_row;
use jindou_core::model::{
    change::{
        Change, ChangeBatch, ChangeTime, ChannelScan, Feed, HistoryState, Operation, Policy, Query,
    },
    channel_info::List,
    id::{ChannelId, RaftGroupId},
    message::Message,
    row::{MessageSelector, Read, Row, Rows},
    scan::{MessageFilter, Scan, ScanQuery, ScanRows},
    seq_gaps::SeqGaps,
    stream::{StreamKey, StreamPart},
};
use proptest::{collection::vec, prelude::*, sample::select};

use super::{
    RAFT_GROUP, find, group, message, messages,
    model::{Op, any_chat_read, check},
    on_both_in, persist, rows, small_state,
    snapshots::{chunks, hash, install},
};
use crate::{
    MemoryState, StateStorage,
    strategies::any_stream_part,
    tests::{Client, small_dir},
};

/// The Raft group of [`any_chat_read`].
pub(super) const CHAT_GROUP: RaftGroupId = RaftGroupId(0);
const TIME: ChangeTime = ChangeTime { now_ms: 1_800_000_000_000, quorum_ms: 1_800_000_000_000 };

fn trim(channel: ChannelId, floor: u64, after: u64, through: u64) -> Vec<Row> {
    let state = HistoryState { counter: 1, floor, swept: through, ..HistoryState::default() };
    vec![
        Row::HistoryState { channel: channel.clone(), state },
        Row::DeleteMessages { channel, after, through },
    ]
}

fn append(channel: &ChannelId, seq: u64, size: usize) -> Row {
    Row::Message(Message { channel: channel.clone(), ..Message::clone(&message(seq, size)) }.into())
}

#[test]
fn gaps_are_loaded_with_the_channel_and_split_its_runs() {
    on_both_in(small_dir().path(), |state, client| {
        let (seqs, gaps) = ([1, 2, 3, 904, 905, 906], SeqGaps::new(vec![(3, 903)]).unwrap());
        let (key, value) = gaps_row(&gaps);
        let history = HistoryState { has_gaps: true, ..HistoryState::default() };
        let mut new = seqs.map(|seq| append(&group(), seq, 5)).to_vec();
        new.push(Row::HistoryState { channel: group(), state: history });
        new.push(Row::Extra { channel: group(), key, value: Some(value) });
        state.persist(persist(RAFT_GROUP, 1, new), &client.sender);
        assert_eq!(messages(state, client, (2, 500), 99, true), [2, 3]);
        assert_eq!(messages(state, client, (500, u64::MAX), 2, true), [904, 905]);
        state.read(RAFT_GROUP, Read::Channel(group()), client.done());
        let Rows::Channel(channel) = rows(client) else { panic!("no channel") };
        assert_eq!((channel.last_seq, channel.history, channel.gaps), (906, history, gaps));
    });
}

#[test]
fn floor_hides_messages_and_keeps_the_last_seq() {
    on_both_in(small_dir().path(), |state, client| {
        let write = |rows| state.persist(persist(RAFT_GROUP, 1, rows), &client.sender);
        write((1..=9).map(|seq| append(&group(), seq, 5)).collect());
        for (floor, after, through) in [(4, 0, 0), (7, 0, 5), (9, 5, 9)] {
            write(trim(group(), floor, after, through));
            let visible = Vec::from_iter(floor + 1..=9);
            assert_eq!(messages(state, client, (0, u64::MAX), 99, false), visible);
            let ids = (1..=9).map(|seq| MessageSelector::Id(seq * 1000)).collect();
            assert!(find(state, client, group(), ids).into_iter().flatten().eq(visible));
            state.read(RAFT_GROUP, Read::Channel(group()), client.done());
            let Rows::Channel(channel) = rows(client) else { panic!("no channel") };
            assert_eq!((channel.last_seq, channel.history.floor), (9, floor));
        }
    });
}

#[test]
fn snapshot_removes_content_from_an_outdated_replica() {
    let (dir, client, leader) = (small_dir(), Client::new(), MemoryState::new());
    let replica = small_state(dir.path());
    let stream = StreamKey { channel: group(), client_msg_no: "no-9".into() };
    let part = StreamPart::Content { key: "main".into(), is_live: false, json: "secret".into() };
    let extra = |value| Row::Extra { channel: group(), key: "key".into(), value };
    let secret = |seq| Message { payload: "secret".into(), ..Message::clone(&message(seq, 0)) };
    let mut old: Vec<_> = (1..=9).map(|seq| Row::Message(secret(seq).into())).collect();
    old.extend([Row::Stream { stream: stream.clone(), part }, extra(Some("secret".into()))]);
    replica.persist(persist(RAFT_GROUP, 1, old.clone()), &client.sender);
    let removals = vec![
        Row::ReplaceMessage(secret(9).to_deleted().into()),
        Row::DeleteStream(stream),
        extra(None),
    ];
    leader.persist(
        persist(RAFT_GROUP, 2, [old, trim(group(), 8, 0, 8), removals].concat()),
        &client.sender,
    );
    let secret_count = || {
        chunks(&replica, &client, RAFT_GROUP)
            .concat()
            .windows(6)
            .filter(|bytes| bytes == b"secret")
            .count()
    };
    assert_eq!(secret_count(), 11);
    install(&replica, &client, RAFT_GROUP, &chunks(&leader, &client, RAFT_GROUP)).unwrap();
    assert_eq!(secret_count(), 0);
    assert_eq!(hash(&replica, &client, RAFT_GROUP), hash(&leader, &client, RAFT_GROUP));
}

/// Changed and unchanged channels alternate, and some have more rows than a scan steps over.
#[test]
fn scans_list_channels_like_the_model() {
    let channel = |number: u64| ChannelId::new(number.to_string(), 2);
    let mut rows = Vec::new();
    for number in 0..200 {
        let (channel, count) = (channel(number), [0, 2, 12, 3][(number % 4) as usize]);
        // Gaps prevent runs.
        rows.extend((1..=count).map(|seq| append(&channel, 2 * seq, 5)));
        if number % 7 < 2 && number < 100 {
            rows.extend(trim(channel.clone(), 4, 0, 2 + 2 * (number % 7)));
        }
        if number % 3 == 0 {
            rows.push(Row::ListItem {
                channel,
                list: List::Members,
                uid: "ann".into(),
                added_ms: Some(1),
            });
        }
    }
    on_both_in(small_dir().path(), |state, client| {
        state.persist(persist(RAFT_GROUP, 1, rows.clone()), &client.sender);
        let query = ScanQuery::Messages {
            above: 0,
            below: i64::MAX,
            newest_first: true,
            filter: MessageFilter::default(),
        };
        let scan = Scan { raft_group: RAFT_GROUP, query, after: None, count_max: 1_000 };
        state.read(RAFT_GROUP, Read::Scan(scan.into()), client.done());
        let Rows::Scanned(page) = super::rows(client) else { panic!("no page") };
        let ScanRows::Messages(found) = page.rows else { panic!("no messages") };
        let trimmed = (0..100).filter(|number| number % 7 < 2 && number % 4 > 0).count();
        assert_eq!(found.len(), 50 * (2 + 12 + 3) - 2 * trimmed);
    });
    let mut ops = vec![Op::Persist(0, rows.clone()), Op::Persist(1, rows)];
    for after in [None, Some(7), Some(10), Some(99), Some(199)] {
        ops.extend(scans(after.map(channel)).map(read));
    }
    ops.push(Op::WaitAll);
    check(ops);
}

fn scans(after: Option<ChannelId>) -> [Query; 3] {
    let scan = ChannelScan { raft_group: CHAT_GROUP, after };
    [
        Query::Due { scan: scan.clone(), cluster: Policy::default() },
        Query::Due { scan: scan.clone(), cluster: Policy { max_age: 0, max_count: 1 } },
        Query::Traces { scan, uids: vec!["ann".into(), "bob".into()] },
    ]
}

fn read(query: Query) -> Op {
    Op::Read(0, Read::Query(query.into(), TIME))
}

#[derive(Clone, Debug)]
pub(super) enum Step {
    /// Messages of these sizes.
    Append(Vec<usize>),
    /// These three read nothing, so they also meet rows that are still pending.
    Replace {
        age: u64,
        size: usize,
        is_same_id: bool,
    },
    Trim {
        count: u64,
        sweep_count: u64,
    },
    Stream(&'static str, Option<StreamPart>),
    /// The message's distance from the last one, and the operation for its seq and ID.
    Change(u64, fn(u64, i64) -> Operation),
    Query,
    Other(Op),
}

const OPERATIONS: &[fn(u64, i64) -> Operation] = &[
    |_, id| Operation::Edit {
        id,
        payload: "edited".into(),
        request_id: "r".into(),
        expected_version: 0,
    },
    |_, id| Operation::Revoke { ids: vec![id, id - 1000] },
    |seq, id| Operation::Delete { ids: vec![id], for_all: seq % 2 == 0 },
    |_, id| Operation::React { id, emoji: "+".into() },
    |_, id| Operation::Pin { id, is_pinned: true },
    |_, id| Operation::MarkRead { ids: vec![id] },
    |seq, _| Operation::Clear { through: seq / 2 },
    |through, _| Operation::Maintain { cluster: Policy { max_age: 0, max_count: 20 }, through },
    |after, _| Operation::Erase { keep_messages: false, after },
];

pub(super) fn any_step() -> impl Strategy<Value = Step> {
    let size = || prop_oneof![8 => 0..600_usize, 1 => 2_000..9_000_usize];
    let new_size = prop_oneof![9 => size(), 1 => Just(70_000)];
    let part = prop::option::weighted(0.7, any_stream_part());
    prop_oneof![
        5 => vec(size(), 1..30).prop_map(Step::Append),
        10 => (0..30_u64, new_size, prop::bool::weighted(0.9))
            .prop_map(|(age, size, is_same_id)| Step::Replace { age, size, is_same_id }),
        4 => (0..20_u64, 0..25_u64).prop_map(|(count, sweep_count)| Step::Trim { count, sweep_count }),
        8 => (select(&["n", "no"][..]), part).prop_map(|(name, part)| Step::Stream(name, part)),
        5 => (0..60_u64, select(OPERATIONS)).prop_map(|(age, make)| Step::Change(age, make)),
        1 => Just(Step::Query),
        5 => any_chat_read().prop_map(|read| Step::Other(Op::Read(0, read))),
        1 => select(vec![Op::Hash(0), Op::Save(0), Op::Reopen]).prop_map(Step::Other),
    ]
}

/// The requests that a shard with the rows of `model` would send.
pub(super) fn requests(
    step: Step,
    channel: ChannelId,
    model: &MemoryState,
    client: &Client,
) -> Vec<Op> {
    model.read(CHAT_GROUP, Read::Channel(channel.clone()), client.done());
    let Rows::Channel(loaded) = rows(client) else { panic!("no channel") };
    let (last, old) = (loaded.last_seq, loaded.history);
    let set_state = |state: HistoryState| {
        let deletion = Row::DeleteMessages {
            channel: channel.clone(),
            after: old.swept,
            through: state.swept,
        };
        vec![Row::HistoryState { channel: channel.clone(), state }, deletion]
    };
    let written = match step {
        Step::Append(sizes) => {
            let seq = last + sizes.len() as u64;
            let sent = Row::Sent { channel: channel.clone(), uid: "ann".into(), seq };
            (last + 1..)
                .zip(sizes)
                .map(|(seq, size)| append(&channel, seq, size))
                .chain([sent])
                .collect()
        }
        Step::Replace { age, size, is_same_id } => {
            let new = Message::clone(&message(last.saturating_sub(age), size));
            let (id, revision) = (new.id + i64::from(!is_same_id), Some(Box::default()));
            vec![Row::ReplaceMessage(Message { id, channel, revision, ..new }.into())]
        }
        Step::Trim { count, sweep_count } => {
            let floor = last.min(old.floor + count);
            set_state(HistoryState { floor, swept: floor.min(old.swept + sweep_count), ..old })
        }
        Step::Stream(name, part) => {
            let stream = StreamKey { channel, client_msg_no: name.into() };
            vec![
                part.map_or(Row::DeleteStream(stream.clone()), |part| Row::Stream { stream, part }),
            ]
        }
        Step::Change(age, make) => {
            let target = message(last.saturating_sub(age), 0);
            let operation = make(target.seq, target.id);
            let changes = vec![Change {
                channel: channel.clone(),
                actor: "ann".into(),
                notify: false,
                operation,
            }];
            let read = Read::Plan(
                ChangeBatch {
                    channel: channel.clone(),
                    changes,
                    client_rules: Vec::new(),
                    time: TIME,
                    retry_window_ms: 1,
                    counter_base: 0,
                    allows_receipts: false,
                    creates_reaction_counts: true,
                }
                .into(),
            );
            model.read(CHAT_GROUP, read.clone(), client.done());
            let Rows::Plan(plan) = rows(client) else { panic!("no plan") };
            let Some(patch) = plan.patch else { return vec![Op::Read(0, read)] };
            let mut written = set_state(patch.state);
            written.extend(
                patch
                    .messages
                    .into_iter()
                    .map(|new| Row::ReplaceMessage(Message::from(new).into())),
            );
            let extra =
                |(key, value): (Bytes, _)| Row::Extra { channel: channel.clone(), key, value };
            written.extend(patch.extras.into_iter().map(extra));
            return vec![Op::Read(0, read), Op::Persist(0, written)];
        }
        Step::Query => {
            let feed = Feed { channel, reader: "ann".into(), after: 0, limit: 100 };
            let feeds = [Query::Updates, Query::Extras, Query::Reactions, Query::Pins];
            return feeds
                .into_iter()
                .map(|query| query(feed.clone()))
                .chain(scans(None))
                .map(read)
                .collect();
        }
        Step::Other(op) => return vec![op],
    };
    vec![Op::Persist(0, written)]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 12, ..ProptestConfig::default() })]

    #[test]
    fn changed_histories_match_the_model(steps in vec((any_step(), "[gh]"), 1..200)) {
        let (model, client, mut ops) = (MemoryState::new(), Client::new(), Vec::new());
        for (step, id) in steps {
            ops.extend(requests(step, ChannelId::new(id, 2), &model, &client));
            if let Some(Op::Persist(_, rows)) = ops.last() {
                model.persist(persist(CHAT_GROUP, 1, rows.clone()), &client.sender);
            }
        }
        ops.extend([Op::Hash(0), Op::Install]);
        check(ops);
    }
}
