//! Disk usage and leftover files while running, after shutdown and after a crash.

use std::{
    fs,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use fjall::{Database, KeyspaceCreateOptions};
use jindou_core::model::{
    id::{LogId, RaftGroupId},
    row::{Persist, Row},
};

use super::{
    Client, large_dir,
    log::{append, disk_size, entries, load},
    no_failure, opened,
};
use crate::{
    DiskLog, DiskState, LogOptions, LogStorage, StateOptions, StateStorage,
    keyspace::raft_log::{log_entry, log_generation, log_meta},
};

const RAFT_GROUP: RaftGroupId = RaftGroupId(3);
const MIB: usize = 1 << 20;

fn eventually(what: &str, condition: impl Fn() -> bool) {
    let end = Instant::now() + Duration::from_secs(30);
    while !condition() {
        assert!(Instant::now() < end, "{what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Truncates all journals of a closed database and returns their count.
fn empty_journals(database: &Path) -> usize {
    let entries = fs::read_dir(database).unwrap().map(|entry| entry.unwrap().path());
    let journals = entries.filter(|path| path.extension().is_some_and(|kind| kind == "jnl"));
    journals.map(|path| fs::write(path, []).unwrap()).count()
}

/// In older builds, a crash while clearing a keyspace could leave entries without a header row.
#[test]
fn resurrected_rows_are_ignored() {
    let dir = tempfile::tempdir().unwrap();
    let mark = log_meta::encode_purged(1_000, b"mark");
    {
        let database = Database::builder(dir.path()).worker_threads(2).open().unwrap();
        let keyspaces: Vec<_> = (0..3)
            .map(|n| database.keyspace(&format!("log-{n}"), KeyspaceCreateOptions::default))
            .map(Result::unwrap)
            .collect();
        for index in 500..=1_000 {
            for keyspace in &keyspaces[1..] {
                keyspace.insert(log_entry::key(1, index).as_slice(), "old").unwrap();
            }
        }
        let head = log_generation::encode(7);
        keyspaces[0].insert(log_generation::HEAD_KEY, head).unwrap();
        let key = log_meta::key(1, log_meta::MetaKind::Purged);
        keyspaces[0].insert(key.as_slice(), mark).unwrap();
    }
    let options = LogOptions { generation_size_max: 50_000, ..LogOptions::new(dir.path().into()) };
    let client = Client::new();
    for start in [1_001, 1_501] {
        let log = DiskLog::open(&options, no_failure()).unwrap();
        append(&log, &client, 1, start..start + 500, 1_000);
        let tail = load(&log, &client, 1).tail;
        assert!(tail == entries(1_001..start + 500, 1_000), "{} entries", tail.len());
    }
    let log = DiskLog::open(&options, no_failure()).unwrap();
    let tail = load(&log, &client, 1).tail;
    assert!(tail == entries(1_001..2_001, 1_000), "{} entries", tail.len());
}

/// A cluster retains entries for lagging followers long enough that they are flushed.
#[test]
fn purging_flushed_entries_frees_disk_space() {
    let dir = large_dir();
    let client = Client::new();
    let options = LogOptions {
        generation_size_max: 4 << 20,
        memory_size_max: 8 << 20,
        ..LogOptions::new(dir.path().to_owned())
    };
    let log = DiskLog::open(&options, no_failure()).unwrap();
    for round in 0..100u64 {
        append(&log, &client, 1, round * 4..round * 4 + 4, MIB);
        client.wait_all();
        if round > 10 {
            log.purge_to(1, (round - 10) * 4, Bytes::new(), client.done());
        }
    }
    client.wait_all();
    // 40 of 400 MB are retained, and each journal is 64 MB.
    eventually("disk space was not freed", || disk_size(dir.path()) < 300 << 20);
}

#[test]
fn recovered_keyspaces_do_not_pin_journals() {
    let dir = large_dir();
    let client = Client::new();
    let mut index = 0;
    for count in [100, 400] {
        let log = DiskLog::open(&LogOptions::new(dir.path().to_owned()), no_failure()).unwrap();
        for _ in 0..count {
            append(&log, &client, 1, index..index + 1, MIB);
            index += 1;
            log.purge_to(1, index.saturating_sub(20), Bytes::new(), client.done());
            client.wait_all();
        }
        eventually("journals pile up", || disk_size(dir.path()) < 300 << 20);
    }
}

fn open_state(dir: &Path) -> DiskState {
    let options = StateOptions::new(dir.join("state"), dir.join("install"));
    DiskState::open(&options, no_failure(), Arc::new(|_| {})).unwrap()
}

fn persist(index: u64, rows: Vec<Row>) -> Persist {
    Persist { raft_group: RAFT_GROUP, applied: LogId { term: 1, node: 1, index }, time_ms: 0, rows }
}

/// A keyspace whose rows are all deleted has nothing in its tables.
#[test]
fn empty_keyspace_does_not_pin_journals() {
    let dir = large_dir();
    let client = Client::new();
    let state = open_state(dir.path());
    let outbox = |index, changes| Row::Outbox { target: RaftGroupId(2), index, changes };
    let mut highest = 0;
    for index in 1..=700u64 {
        let value = Bytes::from(vec![7; MIB]);
        let mut rows = vec![Row::ClusterKey { key: (index % 4).to_string(), value }];
        if index <= 100 {
            rows.push(outbox(index, Some(Bytes::from_static(b"changes"))));
        }
        if (2..=101).contains(&index) {
            rows.push(outbox(index - 1, None));
        }
        state.persist(persist(index, rows), &client.sender);
        if index.is_multiple_of(10) {
            state.sync(client.done());
            client.wait_all();
            highest = highest.max(disk_size(&dir.path().join("state")));
        }
    }
    assert!(highest < 400 << 20, "{highest} bytes for 4 MB");
}

#[test]
fn a_clean_stop_leaves_nothing_in_journals() {
    let dir = tempfile::tempdir().unwrap();
    let client = Client::new();
    let log = DiskLog::open(&LogOptions::new(dir.path().join("log")), no_failure()).unwrap();
    let state = open_state(dir.path());
    append(&log, &client, 1, 0..50, 50_000);
    log.save_vote(1, Bytes::from_static(b"vote"), client.done());
    let value = Bytes::from(vec![7; 50_000]);
    let key = |index: u64| Row::ClusterKey { key: index.to_string(), value: value.clone() };
    for index in 1..=50 {
        state.persist(persist(index, vec![key(index)]), &client.sender);
    }
    client.wait_all();
    drop((log, state));
    assert_eq!(empty_journals(&dir.path().join("log")), 1);
    assert_eq!(empty_journals(&dir.path().join("state")), 1);
    let log = DiskLog::open(&LogOptions::new(dir.path().join("log")), no_failure()).unwrap();
    let found = load(&log, &client, 1);
    assert_eq!((found.vote, found.tail.len()), (Some(Bytes::from_static(b"vote")), 50));
    let state = open_state(dir.path());
    state.open_raft_group(RAFT_GROUP, client.done());
    let rows = opened(client.last().unwrap()).rows;
    assert_eq!((rows.applied.unwrap().index, rows.cluster.len()), (50, 50));
}

/// Keyspaces hold different commit numbers, and replay writes them all in one batch.
#[test]
fn repeated_restarts_without_writes_succeed() {
    let dir = tempfile::tempdir().unwrap();
    let client = Client::new();
    let state = open_state(dir.path());
    state.persist(persist(1, vec![Row::Webhook { number: 1, row: None }]), &client.sender);
    state.sync(client.done());
    client.wait_all();
    for index in 2..=5 {
        state.persist(persist(index, Vec::new()), &client.sender);
        state.sync(client.done());
        client.wait_all();
    }
    drop(state);
    for _ in 0..3 {
        let state = open_state(dir.path());
        state.open_raft_group(RAFT_GROUP, client.done());
        assert_eq!(opened(client.last().unwrap()).rows.applied.unwrap().index, 5);
    }
}
