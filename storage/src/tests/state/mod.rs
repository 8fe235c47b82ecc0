//! State store scenarios, run on disk and in memory.

mod backup;
mod bloom_filter;
mod changes;
mod index_partitions;
mod model;
mod partitions;
mod purge;
mod snapshots;

use std::{path::Path, sync::Arc, time::Duration};

use bytes::Bytes;
use jindou_core::{
    effect::Outbox,
    model::{
        id::{ChannelId, LogId, RaftGroupId, ShardId},
        message::{Message, SharedMessage},
        row::{MessageSelector, Persist, Read, Row, Rows, SummaryQuery},
    },
};
use snapshots::{chunks, install};

use super::{Client, no_failure};
use crate::{
    Completion, DiskState, MemoryState, Outcome, StateOptions, StateStorage, StorageError,
    completions,
};

fn options(path: &Path) -> StateOptions {
    StateOptions {
        // Small enough to trigger flushes and compactions.
        memtable_size_max: 20_000,
        index_buffer_max: 200,
        sync_interval: Duration::from_millis(50),
        ..StateOptions::new(path.join("state"), path.join("install"))
    }
}

fn small_state(path: &Path) -> DiskState {
    DiskState::open(&options(path), no_failure(), Arc::new(|_| {})).unwrap()
}

/// Runs a scenario on disk and in memory.
pub(super) fn on_both(scenario: impl Fn(&dyn StateStorage, &Client)) {
    on_both_in(tempfile::tempdir().unwrap().path(), scenario);
}

/// Like `on_both`, using the given directory.
pub(super) fn on_both_in(path: &Path, scenario: impl Fn(&dyn StateStorage, &Client)) {
    scenario(&MemoryState::new(), &Client::new());
    scenario(&small_state(path), &Client::new());
}

const RAFT_GROUP: RaftGroupId = RaftGroupId(7);

fn at(index: u64) -> LogId {
    LogId { term: 1, node: 1, index }
}

fn persist(raft_group: RaftGroupId, index: u64, rows: Vec<Row>) -> Persist {
    Persist { raft_group, applied: at(index), time_ms: 0, rows }
}

fn group() -> ChannelId {
    ChannelId::new("g", 2)
}

fn message(seq: u64, size: usize) -> SharedMessage {
    Arc::new(Message {
        id: i64::try_from(seq).unwrap() * 1000,
        seq,
        flags: 2,
        timestamp: 1_700_000_000,
        payload: Bytes::from(vec![u8::try_from(seq % 251).unwrap(); size]),
        ..Message::new(group(), "ann", format!("no-{seq}"))
    })
}

fn rows(client: &Client) -> Rows {
    match client.last().unwrap() {
        Outcome::Rows(rows) => rows,
        other => panic!("{other:?}"),
    }
}

fn messages(
    state: &dyn StateStorage,
    client: &Client,
    range: (u64, u64),
    count_max: usize,
    from_start: bool,
) -> Vec<u64> {
    let read =
        Read::Messages { channel: group(), first: range.0, last: range.1, count_max, from_start };
    state.read(RAFT_GROUP, read, client.done());
    match rows(client) {
        Rows::Messages(found) => found.iter().map(|message| message.seq).collect(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_read_sees_every_persist_before_it() {
    on_both(|state, client| {
        for seq in 1..=200 {
            let stored = vec![Row::Message(message(seq, 10))];
            state.persist(persist(RAFT_GROUP, seq, stored), &client.sender);
            state.read(RAFT_GROUP, Read::Channel(group()), client.done());
            match rows(client) {
                Rows::Channel(rows) => assert_eq!(rows.last_seq, seq),
                other => panic!("{other:?}"),
            }
        }
    });
}

#[test]
fn history_pages_from_either_end() {
    on_both(|state, client| {
        let rows = (1..=30).map(|seq| Row::Message(message(seq, 400))).collect();
        state.persist(persist(RAFT_GROUP, 1, rows), &client.sender);
        let messages = |range, count, start| messages(state, client, range, count, start);
        assert_eq!(messages((0, u64::MAX), 3, true), [1, 2, 3]);
        assert_eq!(messages((0, u64::MAX), 3, false), [28, 29, 30]);
        assert_eq!(messages((10, 12), 10, false), [10, 11, 12]);
        assert_eq!(messages((12, 10), 10, true), [0; 0]);
        assert_eq!(messages((31, 90), 10, true), [0; 0]);
        assert_eq!(messages((5, 9), 0, true), [0; 0]);
    });
}

#[test]
fn history_is_limited_to_16_mib() {
    on_both(|state, client| {
        for seq in 1..=20 {
            let rows = vec![Row::Message(message(seq, 1_000_000))];
            state.persist(persist(RAFT_GROUP, seq, rows), &client.sender);
        }
        assert_eq!(messages(state, client, (1, 20), 100, true).len(), 16);
        assert_eq!(messages(state, client, (1, 20), 100, false).first(), Some(&5));
        let rows = vec![Row::Message(message(21, 17 << 20))];
        state.persist(persist(RAFT_GROUP, 21, rows), &client.sender);
        assert_eq!(messages(state, client, (1, 21), 100, false), [21]);
    });
}

#[test]
fn summaries_report_seqs_and_recent_messages() {
    on_both(|state, client| {
        let mut stored: Vec<Row> = (1..=9).map(|seq| Row::Message(message(seq, 5))).collect();
        stored.push(Row::Sent { channel: group(), uid: "ann".into(), seq: 9 });
        state.persist(persist(RAFT_GROUP, 1, stored), &client.sender);
        let query = |channel, after| SummaryQuery { channel, after, count_max: 2, read_to: 0 };
        let read = Read::Summaries {
            uid: "ann".into(),
            items: vec![
                query(group(), 3),
                query(group(), 8),
                query(group(), u64::MAX),
                query(ChannelId::new("h", 2), 0),
            ],
        };
        state.read(RAFT_GROUP, read, client.done());
        let Rows::Summaries(summaries) = rows(client) else {
            panic!("expected summaries");
        };
        let seen: Vec<_> = summaries
            .iter()
            .map(|d| {
                let recents: Vec<u64> = d.recents.iter().map(|m| m.seq).collect();
                (d.last_seq, d.own_seq, recents)
            })
            .collect();
        let expected = [(9, 9, vec![9, 8]), (9, 9, vec![9]), (9, 9, vec![]), (0, 0, vec![])];
        assert_eq!(seen, expected);
    });
}

#[test]
fn position_only_summary_ignores_size_limit() {
    on_both(|state, client| {
        let stored = vec![Row::Message(message(1, 1_000_000))];
        state.persist(persist(RAFT_GROUP, 1, stored), &client.sender);
        // Counts how many of ten summaries include the message, and its payload.
        let shown = |read_to| {
            let query = SummaryQuery { channel: group(), after: 0, count_max: 1, read_to };
            let read = Read::Summaries { uid: "ann".into(), items: vec![query; 10] };
            state.read(RAFT_GROUP, read, client.done());
            let Rows::Summaries(summaries) = rows(client) else { panic!("no summaries") };
            let recents = summaries.iter().flat_map(|summary| &summary.recents);
            let contents = recents.clone().filter(|message| !message.payload.is_empty());
            (recents.clone().count(), contents.count())
        };
        assert_eq!(shown(0), (8, 8));
        assert_eq!(shown(SummaryQuery::METADATA_ONLY), (10, 0));
    });
}

fn find(
    state: &dyn StateStorage,
    client: &Client,
    channel: ChannelId,
    selectors: Vec<MessageSelector>,
) -> Vec<Option<u64>> {
    state.read(RAFT_GROUP, Read::Find { channel, selectors }, client.done());
    let Rows::Found(found) = rows(client) else { panic!("nothing found") };
    found.into_iter().map(|message| message.map(|m| m.seq)).collect()
}

#[test]
fn lookup_is_scoped_to_channel() {
    on_both(|state, client| {
        let mut stored: Vec<Row> = (1..=9).map(|seq| Row::Message(message(seq, 5))).collect();
        let again = Message { client_msg_no: "no-3".into(), ..(*message(10, 5)).clone() };
        stored.push(Row::Message(again.into()));
        let silent = Message { client_msg_no: "".into(), ..(*message(11, 5)).clone() };
        stored.push(Row::Message(silent.into()));
        let other = ChannelId::new("h", 2);
        let elsewhere = Message { channel: other.clone(), id: 1, ..(*message(2, 5)).clone() };
        stored.push(Row::Message(elsewhere.into()));
        state.persist(persist(RAFT_GROUP, 1, stored), &client.sender);
        let selectors = || {
            vec![
                MessageSelector::Seq(4),
                MessageSelector::Seq(12),
                MessageSelector::Id(2_000),
                MessageSelector::Id(1),
                MessageSelector::Id(-5),
                MessageSelector::Newest("no-3".into()),
                MessageSelector::Oldest("no-3".into()),
                MessageSelector::Newest("no-99".into()),
            ]
        };
        let found = find(state, client, group(), selectors());
        let expected = [Some(4), None, Some(2), None, None, Some(10), Some(3), None];
        assert_eq!(found, expected);
        let found = find(state, client, other.clone(), selectors());
        assert_eq!(found, [None, None, None, Some(2), None, None, None, None]);
        // Installing a snapshot indexes its messages and drops the replaced ones.
        let chunks = chunks(state, client, RAFT_GROUP);
        state.persist(persist(RAFT_GROUP, 2, vec![Row::Message(message(12, 5))]), &client.sender);
        assert_eq!(find(state, client, group(), vec![MessageSelector::Id(12_000)]), [Some(12)]);
        install(state, client, RAFT_GROUP, &chunks).unwrap();
        assert_eq!(find(state, client, group(), vec![MessageSelector::Id(12_000)]), [None]);
        assert_eq!(find(state, client, group(), selectors()), expected);
    });
}

#[test]
fn lookup_covers_merged_and_unmerged_entries() {
    let dir = tempfile::tempdir().unwrap();
    let (mut disk, client) = (small_state(dir.path()), Client::new());
    let (mut last, counts) = (0, [1, 1, 90, 1, 30, 1, 1, 250, 1, 1, 3, 40, 40, 40]);
    for (commit, count) in counts.into_iter().enumerate() {
        let rows = (last + 1..=last + count).map(|seq| Row::Message(message(seq, 5))).collect();
        last += count;
        disk.persist(persist(RAFT_GROUP, last, rows), &client.sender);
        if commit % 3 == 2 {
            drop(disk);
            disk = small_state(dir.path());
        }
        for seq in 1..=last {
            let id = i64::try_from(seq).unwrap() * 1000;
            let selectors =
                vec![MessageSelector::Id(id), MessageSelector::Newest(format!("no-{seq}").into())];
            assert_eq!(find(&disk, &client, group(), selectors), [Some(seq), Some(seq)]);
        }
    }
}

#[test]
fn legacy_lookup_keyspaces_are_migrated() {
    let dir = tempfile::tempdir().unwrap();
    let client = Client::new();
    let rows = (1..=300).map(|seq| Row::Message(message(seq, 5))).collect();
    small_state(dir.path()).persist(persist(RAFT_GROUP, 1, rows), &client.sender);
    let (old, new) = (["message_id", "message_number"], ["lookup_new", "lookup"]);
    let database = || fjall::Database::builder(dir.path().join("state")).open().unwrap();
    {
        let database = database();
        for name in old {
            let keyspace = database.keyspace(name, Default::default).unwrap();
            keyspace.insert([0xff], []).unwrap();
        }
        for name in new {
            let keyspace = database.keyspace(name, Default::default).unwrap();
            database.delete_keyspace(keyspace).unwrap();
        }
    }
    let disk = small_state(dir.path());
    let selectors = vec![MessageSelector::Id(7_000), MessageSelector::Oldest("no-300".into())];
    assert_eq!(find(&disk, &client, group(), selectors), [Some(7), Some(300)]);
    drop(disk);
    assert!(old.iter().all(|name| !database().keyspace_exists(name)));
}

#[test]
fn lookup_is_limited_to_16_mib() {
    on_both(|state, client| {
        for seq in 1..=20 {
            let rows = vec![Row::Message(message(seq, 1_000_000))];
            state.persist(persist(RAFT_GROUP, seq, rows), &client.sender);
        }
        let selectors = (0..=20).map(MessageSelector::Seq).collect();
        assert_eq!(find(state, client, group(), selectors).len(), 17);
    });
}

#[test]
fn all_persisted_bytes_are_reported() {
    on_both(|state, client| {
        let mut size = 0;
        for index in 0..100 {
            let persist = persist(RAFT_GROUP, index, vec![Row::Message(message(index + 1, 50))]);
            size += Outbox::persist_size(&persist);
            state.persist(persist, &client.sender);
        }
        state.sync(client.done());
        let synced = client.last().unwrap();
        assert!(
            matches!(&synced, Outcome::Synced(advanced) if *advanced == [(RAFT_GROUP, at(99))])
        );
        assert_eq!(client.persisted.get(), size);
        assert_eq!(state.queue_size(), 0);
        state.sync(client.done());
        assert!(matches!(client.last().unwrap(), Outcome::Synced(advanced) if advanced.is_empty()));
    });
}

#[test]
fn rows_commit_without_a_read() {
    let dir = tempfile::tempdir().unwrap();
    let disk = small_state(dir.path());
    let (sender, receiver) = completions(ShardId(0), Arc::new(|| {}));
    let reported = || match receiver.recv_timeout(Duration::from_secs(20)).unwrap() {
        Completion::Persisted { size } => size,
        other => panic!("{other:?}"),
    };
    for index in 0..3 {
        let persist = persist(RAFT_GROUP, index, vec![Row::Message(message(index + 1, 50))]);
        let size = Outbox::persist_size(&persist);
        disk.persist(persist, &sender);
        assert_eq!(reported(), size);
    }
    // Enough bytes to commit before the batch delay expires.
    let mut left = 0;
    for index in 3..30 {
        let persist = persist(RAFT_GROUP, index, vec![Row::Message(message(index + 1, 100_000))]);
        left += Outbox::persist_size(&persist);
        disk.persist(persist, &sender);
    }
    while left > 0 {
        left -= reported();
    }
    assert_eq!(disk.queue_size(), 0);
}

#[test]
fn periodic_sync_reports_positions() {
    let dir = tempfile::tempdir().unwrap();
    let (sender, receiver) = flume::unbounded();
    let on_synced: crate::OnSynced = Arc::new(move |advanced| {
        let _ = sender.send(advanced.to_vec());
    });
    let disk = DiskState::open(&options(dir.path()), no_failure(), on_synced).unwrap();
    let client = Client::new();
    disk.persist(persist(RAFT_GROUP, 5, vec![]), &client.sender);
    let wait = Duration::from_secs(20);
    assert_eq!(receiver.recv_timeout(wait).unwrap(), [(RAFT_GROUP, at(5))]);
    disk.persist(persist(RaftGroupId(1), 6, vec![]), &client.sender);
    disk.stop();
    assert_eq!(receiver.recv_timeout(wait).unwrap(), [(RaftGroupId(1), at(6))]);
}

#[test]
fn stopped_state_returns_closed() {
    let dir = tempfile::tempdir().unwrap();
    let disk = small_state(dir.path());
    let client = Client::new();
    disk.stop();
    disk.open_raft_group(RAFT_GROUP, client.done());
    assert!(matches!(client.last(), Err(StorageError::Closed)));
    disk.read(RAFT_GROUP, Read::Channel(group()), client.done());
    assert!(matches!(client.last(), Ok(Outcome::Rows(Rows::Failed(_)))));
}
