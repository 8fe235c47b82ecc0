//! Property tests comparing the on-disk state with the in-memory model.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use jindou_core::model::{
    command_position::CommandPosition,
    id::{ChannelId, RaftGroupId},
    message::Message,
    row::{MessageSelector, Read, Row, SummaryQuery},
    scan::{MessageFilter, Scan, ScanQuery},
};
use proptest::{collection::vec, prelude::*, sample::select};

use super::{
    persist, small_state,
    snapshots::{chunks, hash, install},
};
use crate::{
    MemoryState, StateStorage,
    keyspace::message,
    strategies::{any_message, any_read, any_row},
    tests::{Client, small_dir},
};

#[derive(Clone, Debug)]
pub(super) enum Op {
    Persist(u16, Vec<Row>),
    Read(u16, Read),
    Open(u16),
    Hash(u16),
    /// Saves a Raft group's snapshot.
    Save(u16),
    /// Installs the last saved snapshot.
    Install,
    Sync,
    WaitAll,
    Reopen,
}

fn any_op() -> impl Strategy<Value = Op> {
    let raft_group = || 0u16..3;
    prop_oneof![
        20 => (raft_group(), vec(any_row(), 0..8))
            .prop_map(|(raft_group, rows)| Op::Persist(raft_group, rows)),
        12 => (raft_group(), any_read()).prop_map(|(raft_group, read)| Op::Read(raft_group, read)),
        2 => raft_group().prop_map(Op::Open),
        2 => raft_group().prop_map(Op::Hash),
        1 => raft_group().prop_map(Op::Save),
        1 => Just(Op::Install),
        1 => Just(Op::Sync),
        3 => Just(Op::WaitAll),
        1 => Just(Op::Reopen),
    ]
}

/// Sends the same requests to both implementations and compares all responses.
pub(super) fn check(ops: Vec<Op>) {
    let dir = small_dir();
    let mut disk = Some(small_state(dir.path()));
    let model = MemoryState::new();
    let clients = [Client::new(), Client::new()];
    let mut index = 0;
    let mut stored = BTreeSet::new();
    let mut saved: Option<(RaftGroupId, Vec<Bytes>)> = None;
    for op in ops {
        let states: [&dyn StateStorage; 2] = [disk.as_ref().unwrap(), &model];
        let wait_all = || {
            let [a, b] = clients.each_ref().map(Client::wait_all);
            assert_eq!(format!("{a:?}"), format!("{b:?}"));
        };
        let each = |request: &dyn Fn(&dyn StateStorage, &Client)| {
            for (state, client) in states.iter().zip(&clients) {
                request(*state, client);
            }
        };
        match op {
            Op::Persist(raft_group, mut rows) => {
                let raft_group = RaftGroupId(raft_group);
                // A seq is appended only once.
                rows.retain(|row| match row {
                    Row::Message(m) => stored.insert((raft_group, m.channel.clone(), m.seq)),
                    _ => true,
                });
                index += 1;
                let persist = persist(raft_group, index, rows);
                each(&|state, client| state.persist(persist.clone(), &client.sender));
            }
            Op::Read(raft_group, read) => {
                each(&|state, client| {
                    state.read(RaftGroupId(raft_group), read.clone(), client.done())
                });
            }
            Op::Open(raft_group) => {
                each(&|state, client| state.open_raft_group(RaftGroupId(raft_group), client.done()))
            }
            Op::Hash(raft_group) => {
                each(&|state, client| state.hash(RaftGroupId(raft_group), client.done()))
            }
            Op::Save(raft_group) => {
                wait_all();
                let raft_group = RaftGroupId(raft_group);
                let chunk_lists = [0, 1].map(|i| chunks(states[i], &clients[i], raft_group));
                assert_eq!(chunk_lists[0], chunk_lists[1]);
                saved = chunk_lists.into_iter().next().map(|chunks| (raft_group, chunks));
            }
            Op::Install => {
                wait_all();
                if let Some((raft_group, chunks)) = &saved {
                    each(&|state, client| {
                        install(state, client, *raft_group, chunks).unwrap();
                    });
                    let hashes = [0, 1].map(|i| hash(states[i], &clients[i], *raft_group));
                    assert_eq!(hashes[0], hashes[1]);
                }
            }
            Op::Sync => {
                wait_all();
                // The response depends on earlier automatic syncs, so it is not compared.
                each(&|state, client| state.sync(client.done()));
                let _ = clients.each_ref().map(Client::wait_all);
            }
            Op::WaitAll => wait_all(),
            Op::Reopen => {
                wait_all();
                disk = None;
                disk = disk.or_else(|| Some(small_state(dir.path())));
            }
        }
    }
    let disk = disk.unwrap();
    for raft_group in (0..3).map(RaftGroupId) {
        let _ = clients.each_ref().map(Client::wait_all);
        assert_eq!(hash(&disk, &clients[0], raft_group), hash(&model, &clients[1], raft_group));
    }
}

#[test]
fn device_cursor_order_matches_model() {
    let position = |device_id: &str, id: &str, kind| Row::CommandPosition {
        uid: "ann".into(),
        device_id: device_id.into(),
        channel: ChannelId::new(id, kind),
        position: Some(CommandPosition::default()),
    };
    let rows = vec![
        position("phone", "bob", 1),
        position("an old tablet", "bob", 1),
        position("web", "team", 2),
        position("web", "bob", 1),
        position("web", "ann", 1),
    ];
    check(vec![Op::Persist(0, rows), Op::Read(0, Read::User("ann".into())), Op::WaitAll]);
}

fn channel() -> impl Strategy<Value = ChannelId> {
    select(vec!["g", "h"]).prop_map(|id| ChannelId::new(id, 2))
}

pub(super) fn any_chat_read() -> impl Strategy<Value = Read> {
    let (seq, count) = (|| prop_oneof![9 => 0u64..70, 1 => Just(u64::MAX)], || 1usize..30);
    (channel(), seq(), seq(), count(), any::<bool>(), 0..5).prop_map(
        |(channel, first, last, count_max, from_start, how)| {
            let (newest_first, filter) = (!from_start, MessageFilter::default());
            let scan = |what, after| {
                Read::Scan(Box::new(Scan {
                    raft_group: RaftGroupId(0),
                    query: what,
                    after,
                    count_max,
                }))
            };
            match how {
                0 => Read::Messages { channel, first, last, count_max, from_start },
                1 => Read::Find {
                    channel,
                    selectors: vec![MessageSelector::Seq(first), MessageSelector::Seq(last)],
                },
                2 => {
                    let query = |(count_max, read_to)| SummaryQuery {
                        channel: channel.clone(),
                        after: first,
                        count_max,
                        read_to,
                    };
                    let kinds =
                        [(count_max, 0), (1, last), (0, 0), (1, SummaryQuery::METADATA_ONLY)];
                    Read::Summaries { uid: "ann".into(), items: kinds.map(query).into() }
                }
                3 => {
                    let after = message::key(RaftGroupId(0), &channel, last).ok().map(Bytes::from);
                    let (first, last) = (0, first);
                    scan(
                        ScanQuery::ChannelMessages { channel, first, last, newest_first, filter },
                        after,
                    )
                }
                _ => {
                    let (above, below) = (first.cast_signed(), i64::MAX);
                    scan(ScanQuery::Messages { above, below, newest_first, filter }, None)
                }
            }
        },
    )
}

/// Writes consecutive messages to two channels, so that runs and reads start and end at arbitrary
/// seqs.
fn any_chat() -> impl Strategy<Value = Vec<Op>> {
    let read = any_chat_read();
    let write = (channel(), vec(any_message(), 1..30)).prop_map(|(channel, messages)| {
        let row = |message| Row::Message(Arc::new(Message { channel: channel.clone(), ..message }));
        Op::Persist(0, messages.into_iter().map(row).collect())
    });
    let other = select(vec![Op::Sync, Op::Hash(0), Op::Save(0), Op::Reopen]);
    let op = prop_oneof![2 => write, 8 => read.prop_map(|read| Op::Read(0, read)), 1 => other];
    vec(op, 1..100).prop_map(|mut ops| {
        let mut last_seqs = BTreeMap::new();
        for op in &mut ops {
            let Op::Persist(_, rows) = op else { continue };
            for row in rows {
                let Row::Message(message) = row else { continue };
                let message = Arc::make_mut(message);
                let seq = last_seqs.entry(message.channel.clone()).or_insert(0u64);
                *seq += 1;
                (message.seq, message.id) = (*seq, seq.cast_signed());
            }
        }
        ops.extend([Op::Install, Op::Hash(0)]);
        ops
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 16, ..ProptestConfig::default() })]

    #[test]
    fn runs_read_as_individual_messages(ops in any_chat()) {
        check(ops);
    }

    #[test]
    fn disk_state_matches_model(ops in vec(any_op(), 1..100)) {
        check(ops);
    }
}
