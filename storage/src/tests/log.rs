//! Raft log scenarios, and comparison with the in-memory model.

use std::{
    ops::Range,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use proptest::prelude::*;

use super::{Client, large_dir, log_state, no_failure, small_dir};
use crate::{
    DiskLog, LogOptions, LogState, LogStorage, MemoryLog, Outcome,
    fjall_internals::data_files::numbered,
};

/// Small limits, so that generations are filled, deleted, flushed and relocated.
fn small_log(path: &Path) -> DiskLog {
    let options = LogOptions {
        generation_size_max: 8_000,
        memory_size_max: 20_000,
        ..LogOptions::new(path.to_owned())
    };
    DiskLog::open(&options, no_failure()).unwrap()
}

/// Runs a scenario on disk and in memory.
fn on_both(scenario: impl Fn(&dyn LogStorage, &Client)) {
    scenario(&MemoryLog::new(), &Client::new());
    let dir = tempfile::tempdir().unwrap();
    scenario(&small_log(dir.path()), &Client::new());
}

pub(super) fn entries(range: Range<u64>, size: usize) -> Vec<(u64, Bytes)> {
    range.map(|index| (index, entry(index, size))).collect()
}

fn entry(index: u64, size: usize) -> Bytes {
    let mut bytes = index.to_be_bytes().to_vec();
    bytes.resize(size.max(8), 7);
    bytes.into()
}

pub(super) fn append(
    log: &dyn LogStorage,
    client: &Client,
    group: u16,
    range: Range<u64>,
    size: usize,
) {
    log.append(group, entries(range, size), client.done()).unwrap();
}

pub(super) fn load(log: &dyn LogStorage, client: &Client, group: u16) -> LogState {
    log.load(group, usize::MAX, client.done());
    log_state(client.last().unwrap())
}

#[test]
fn new_group_is_empty() {
    on_both(|log, client| assert_eq!(load(log, client, 3), LogState::default()));
}

#[test]
fn pipelined_requests_apply_in_order() {
    on_both(|log, client| {
        append(log, client, 1, 0..5, 100);
        log.truncate_after(1, Some(2), client.done());
        append(log, client, 1, 3..4, 50);
        log.save_vote(1, Bytes::from_static(b"vote"), client.done());
        log.save_committed(1, Bytes::from_static(b"committed"));
        log.purge_to(1, 0, Bytes::from_static(b"mark"), client.done());
        let state = load(log, client, 1);
        let mut tail = entries(1..3, 100);
        tail.extend(entries(3..4, 50));
        let expected = LogState {
            vote: Some(Bytes::from_static(b"vote")),
            committed: Some(Bytes::from_static(b"committed")),
            purged: Some((0, Bytes::from_static(b"mark"))),
            first: Some(1),
            last: Some(3),
            tail,
        };
        assert_eq!(state, expected);
    });
}

#[test]
fn groups_are_isolated() {
    on_both(|log, client| {
        for group in [0, 1, 255, 256, u16::MAX] {
            append(log, client, group, 1..4, 10);
        }
        log.truncate_after(256, None, client.done());
        log.purge_to(255, 3, Bytes::new(), client.done());
        client.wait_all();
        for (group, count) in [(0, 3), (1, 3), (255, 0), (256, 0), (u16::MAX, 3)] {
            assert_eq!(load(log, client, group).tail.len(), count, "group {group}");
        }
    });
}

#[test]
fn read_respects_size_limit_but_returns_one_entry() {
    on_both(|log, client| {
        append(log, client, 1, 0..50, 100);
        for (range, size_max, expected) in [
            (0..50, 350, 0..3),
            (10..50, 1, 10..11),
            (45..90, usize::MAX, 45..50),
            (60..90, 1, 0..0),
            (7..7, 1000, 0..0),
        ] {
            log.read(1, range, size_max, client.done());
            match client.last().unwrap() {
                Outcome::Entries(found) => assert_eq!(found, entries(expected, 100)),
                other => panic!("{other:?}"),
            }
        }
    });
}

#[test]
fn log_continues_after_snapshot() {
    on_both(|log, client| {
        append(log, client, 1, 0..3, 10);
        log.purge_to(1, 100, Bytes::from_static(b"snapshot"), client.done());
        append(log, client, 1, 101..103, 10);
        let state = load(log, client, 1);
        assert_eq!((state.first, state.last), (Some(101), Some(102)));
        assert_eq!(state.purged, Some((100, Bytes::from_static(b"snapshot"))));
        assert_eq!(state.tail, entries(101..103, 10));
    });
}

#[test]
fn an_older_purge_mark_changes_nothing() {
    on_both(|log, client| {
        append(log, client, 1, 0..10, 10);
        log.purge_to(1, 5, Bytes::from_static(b"five"), client.done());
        client.wait_all();
        log.purge_to(1, 3, Bytes::from_static(b"three"), client.done());
        assert_eq!(load(log, client, 1).purged, Some((5, Bytes::from_static(b"five"))));
    });
}

#[test]
fn log_survives_restart() {
    let dir = tempfile::tempdir().unwrap();
    let client = Client::new();
    let before = {
        let log = small_log(dir.path());
        for round in 0..20u64 {
            append(&log, &client, 1, round * 5..round * 5 + 5, 200);
            append(&log, &client, 2, round..round + 1, 30);
            if round > 3 {
                log.purge_to(1, round * 5 - 10, Bytes::from_static(b"m"), client.done());
            }
            client.wait_all();
        }
        log.save_vote(2, Bytes::from_static(b"vote"), client.done());
        log.save_committed(2, Bytes::from_static(b"hint"));
        [load(&log, &client, 1), load(&log, &client, 2)]
    };
    let log = small_log(dir.path());
    assert_eq!([load(&log, &client, 1), load(&log, &client, 2)], before);
    assert_eq!(before[1].committed, Some(Bytes::from_static(b"hint")));
    assert_eq!(before[1].tail.len(), 20);
}

/// Without deletion and relocation, an idle group would pin every journal.
#[test]
fn disk_usage_is_bounded() {
    let dir = large_dir();
    let client = Client::new();
    let options = LogOptions {
        generation_size_max: 4 << 20,
        memory_size_max: 16 << 20,
        ..LogOptions::new(dir.path().to_owned())
    };
    let log = DiskLog::open(&options, no_failure()).unwrap();
    append(&log, &client, 9, 0..3, 100);
    // Write 300 MB while retaining 20 entries.
    for round in 0..600u64 {
        append(&log, &client, 1, round * 10..round * 10 + 10, 50_000);
        if round > 2 {
            log.purge_to(1, (round - 2) * 10, Bytes::new(), client.done());
        }
        client.wait_all();
    }
    assert_eq!(load(&log, &client, 9).tail, entries(0..3, 100));
    drop(log);
    let size = disk_size(dir.path());
    assert!(size < 160 << 20, "{size} bytes");
    let log = DiskLog::open(&options, no_failure()).unwrap();
    assert_eq!(load(&log, &client, 9).tail, entries(0..3, 100));
    assert_eq!(load(&log, &client, 1).last, Some(5999));
}

/// A group with little traffic and a long tail has a few entries in every generation that a busy
/// one fills.
#[test]
fn slow_group_does_not_pin_generations() {
    let dir = large_dir();
    let client = Client::new();
    let options = LogOptions {
        generation_size_max: 2_000_000,
        memory_size_max: 8_000_000,
        ..LogOptions::new(dir.path().to_owned())
    };
    let log = DiskLog::open(&options, no_failure()).unwrap();
    for round in 0..1_500u64 {
        append(&log, &client, 1, round * 5..round * 5 + 5, 20_000);
        append(&log, &client, 2, round..round + 1, 50);
        log.purge_to(1, round * 5, Bytes::new(), client.done());
        client.wait_all();
    }
    assert_eq!(load(&log, &client, 2).tail, entries(0..1_500, 50));
    drop(log);
    let keyspaces = std::fs::read_dir(dir.path().join("keyspaces")).unwrap().count();
    assert!(keyspaces < 16, "{keyspaces} keyspaces");
    let log = DiskLog::open(&options, no_failure()).unwrap();
    assert_eq!(load(&log, &client, 2).tail, entries(0..1_500, 50));
    assert_eq!(load(&log, &client, 1).tail, entries(7_496..7_500, 20_000));
}

/// fjall's catalog keeps rows for every keyspace that ever existed, and all of its former tables.
#[test]
fn flushed_generations_leave_nothing_behind() {
    let (dir, client) = (small_dir(), Client::new());
    let log = small_log(dir.path());
    for index in 0..200u64 {
        append(&log, &client, 1, index..index + 1, 10_000);
        log.purge_to(1, index.saturating_sub(10), Bytes::new(), client.done());
        client.wait_all();
    }
    assert_eq!(load(&log, &client, 1).tail, entries(190..200, 10_000));
    let keyspaces = numbered(&dir.path().join("keyspaces"), "").unwrap();
    let created = keyspaces.last().unwrap().0;
    let size = disk_size(&dir.path().join("keyspaces/0/tables"));
    assert!(created < 40 && size < 160 << 10, "{created} keyspaces, a catalog of {size} bytes");
    let tables = keyspaces.iter().skip(1).flat_map(|(_, path)| numbered(&path.join("tables"), ""));
    assert!(tables.flatten().count() < 80);
}

#[test]
fn size_limit_evicts_the_oldest_entries_also_after_a_restart() {
    let (dir, client) = (tempfile::tempdir().unwrap(), Client::new());
    let log = small_log(dir.path());
    log.set_size_max(50_000);
    // Each round fills a generation.
    for index in 0..10 {
        let group = if index < 2 { 2 } else { 1 };
        append(&log, &client, group, index..index + 1, 10_000);
        client.wait_all();
    }
    // Four full generations fit beside the one that has just begun.
    assert_eq!([1, 2, 3].map(|group| log.excess_index(group)), [Some(4), Some(1), None]);
    drop(log);
    let log = small_log(dir.path());
    // The shutdown began an empty generation.
    for (size_max, expected) in [(0, Some(9)), (u64::MAX, None)] {
        log.set_size_max(size_max);
        load(&log, &client, 1);
        assert_eq!(log.excess_index(1), expected, "an idle log with a limit of {size_max}");
    }
}

/// A large purge is released in steps, which must continue without further requests.
#[test]
fn long_log_is_released_while_idle() {
    let (dir, client) = (large_dir(), Client::new());
    let log = DiskLog::open(&LogOptions::new(dir.path().to_owned()), no_failure()).unwrap();
    for index in 0..20 {
        append(&log, &client, 1, index..index + 1, 16 << 20);
        client.wait_all();
    }
    log.purge_to(1, 19, Bytes::new(), client.done());
    client.wait_all();
    // At most the active generation and a few that were being flushed may keep their tables.
    let end = Instant::now() + Duration::from_secs(30);
    while disk_size(&dir.path().join("keyspaces")) > 64 << 20 {
        assert!(Instant::now() < end, "generations were not released");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// An idle log is fully flushed, so startup has nothing to replay.
#[test]
fn idle_log_flushes_memtables() {
    let dir = tempfile::tempdir().unwrap();
    let client = Client::new();
    let options = LogOptions {
        idle_timeout: Duration::from_millis(50),
        ..LogOptions::new(dir.path().to_owned())
    };
    let log = DiskLog::open(&options, no_failure()).unwrap();
    append(&log, &client, 1, 0..100, 50_000);
    log.save_vote(1, Bytes::from_static(b"vote"), client.done());
    client.wait_all();
    let flushed = || {
        let tables = std::fs::read_dir(dir.path().join("keyspaces")).unwrap();
        tables.map(|keyspace| disk_size(&keyspace.unwrap().path())).sum::<u64>() > 4 << 20
    };
    let end = Instant::now() + Duration::from_secs(20);
    while !flushed() {
        assert!(Instant::now() < end, "nothing was flushed");
        std::thread::sleep(Duration::from_millis(20));
    }
    append(&log, &client, 1, 100..103, 100);
    log.truncate_after(1, Some(100), client.done());
    let before = load(&log, &client, 1);
    assert_eq!((before.first, before.last), (Some(0), Some(100)));
    drop(log);
    let log = DiskLog::open(&options, no_failure()).unwrap();
    assert_eq!(load(&log, &client, 1), before);
}

/// A directory's disk usage, ignoring concurrently deleted files.
pub(super) fn disk_size(path: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt as _;
    let Ok(entries) = std::fs::read_dir(path) else { return 0 };
    let size = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(meta) if meta.is_dir() => disk_size(&entry.path()),
        Ok(meta) => meta.blocks() * 512,
        Err(_) => 0,
    };
    entries.flatten().map(size).sum()
}

#[test]
fn full_queue_rejects_append() {
    let dir = tempfile::tempdir().unwrap();
    let options = LogOptions { queue_size_max: 10_000, ..LogOptions::new(dir.path().to_owned()) };
    let log = DiskLog::open(&options, no_failure()).unwrap();
    let client = Client::new();
    let mut index = 0;
    let full = loop {
        assert!(index < 100_000, "never full");
        match log.append(1, entries(index..index + 1, 5_000), client.done()) {
            Ok(()) => index += 1,
            Err(full) => break full,
        }
    };
    assert_eq!(full.entries, entries(index..index + 1, 5_000));
    client.in_flight.set(client.in_flight.get() - 1);
    client.wait_all();
    assert_eq!(log.queue_size(), 0);
    log.append(1, full.entries, client.done()).unwrap();
    assert_eq!(load(&log, &client, 1).last, Some(index));
}

#[test]
fn stopped_log_returns_closed() {
    let dir = tempfile::tempdir().unwrap();
    let log = small_log(dir.path());
    let client = Client::new();
    append(&log, &client, 1, 0..1, 10);
    log.stop();
    client.last().unwrap();
    log.save_vote(1, Bytes::new(), client.done());
    assert!(client.last().is_err());
    log.stop();
}

#[test]
fn memory_log_loses_unsynced_writes() {
    let log = MemoryLog::with_manual_fsync();
    let client = Client::new();
    append(&log, &client, 1, 0..2, 10);
    log.fsync();
    assert_eq!(client.wait_all().len(), 1);
    append(&log, &client, 1, 2..4, 10);
    assert_eq!(client.receiver.len(), 0, "acknowledged before the fsync");
    log.load(1, usize::MAX, client.done());
    client.in_flight.set(1);
    assert_eq!(log_state(client.last().unwrap()).last, Some(3));
    log.crash();
    log.load(1, usize::MAX, client.done());
    assert_eq!(log_state(client.last().unwrap()).last, Some(1));
}

#[derive(Clone, Debug)]
enum Op {
    Append { group: u16, count: u64, size: usize },
    Truncate { group: u16, back: u64 },
    Clear { group: u16 },
    Purge { group: u16, keep: u64 },
    Jump { group: u16, ahead: u64 },
    Vote { group: u16, vote: u8 },
    Committed { group: u16, committed: u8 },
    Read { group: u16, back: u64, count: u64, size_max: usize },
    Load { group: u16, tail: usize },
    WaitAll,
    Reopen,
}

fn any_op() -> impl Strategy<Value = Op> {
    let group = || 0u16..3;
    prop_oneof![
        12 => (group(), 1u64..6, 0usize..500)
            .prop_map(|(group, count, size)| Op::Append { group, count, size }),
        2 => (group(), 0u64..8).prop_map(|(group, back)| Op::Truncate { group, back }),
        1 => group().prop_map(|group| Op::Clear { group }),
        5 => (group(), 0u64..10).prop_map(|(group, keep)| Op::Purge { group, keep }),
        1 => (group(), 0u64..10).prop_map(|(group, ahead)| Op::Jump { group, ahead }),
        1 => (group(), any::<u8>()).prop_map(|(group, vote)| Op::Vote { group, vote }),
        2 => (group(), any::<u8>())
            .prop_map(|(group, committed)| Op::Committed { group, committed }),
        3 => (group(), 0u64..30, 0u64..30, 0usize..3000).prop_map(
            |(group, back, count, size_max)| Op::Read { group, back, count, size_max }
        ),
        3 => (group(), 0usize..3000).prop_map(|(group, tail)| Op::Load { group, tail }),
        2 => Just(Op::WaitAll),
        1 => Just(Op::Reopen),
    ]
}

/// Sends the same requests to both implementations and compares all responses.
fn check(ops: Vec<Op>) {
    let dir = small_dir();
    let mut store = Some(small_log(dir.path()));
    let model = MemoryLog::new();
    let clients = [Client::new(), Client::new()];
    let mut next = [1u64; 3];
    let mut purged = [0u64; 3];
    let wait_all = || {
        let [a, b] = clients.each_ref().map(Client::wait_all);
        assert_eq!(format!("{a:?}"), format!("{b:?}"));
    };
    for op in ops {
        let logs: [&dyn LogStorage; 2] = [store.as_ref().unwrap(), &model];
        let each = |request: &dyn Fn(&dyn LogStorage, &Client)| {
            for (log, client) in logs.iter().zip(&clients) {
                request(*log, client);
            }
        };
        match op {
            Op::Append { group, count, size } => {
                let next = &mut next[usize::from(group)];
                each(&|log, client| append(log, client, group, *next..*next + count, size));
                *next += count;
            }
            Op::Truncate { group, back } => {
                let position = usize::from(group);
                let after = (next[position] - 1).saturating_sub(back).max(purged[position]);
                each(&|log, client| log.truncate_after(group, Some(after), client.done()));
                next[position] = next[position].min(after + 1);
            }
            Op::Clear { group } => {
                let position = usize::from(group);
                each(&|log, client| log.truncate_after(group, None, client.done()));
                next[position] = purged[position] + 1;
            }
            Op::Purge { group, keep } => {
                let position = usize::from(group);
                let index = (next[position] - 1).saturating_sub(keep).max(purged[position]);
                let mark = Bytes::from(vec![u8::try_from(keep).unwrap()]);
                each(&|log, client| log.purge_to(group, index, mark.clone(), client.done()));
                purged[position] = index;
            }
            Op::Jump { group, ahead } => {
                let position = usize::from(group);
                let index = next[position] + ahead;
                each(&|log, client| log.purge_to(group, index, Bytes::new(), client.done()));
                purged[position] = index;
                next[position] = index + 1;
            }
            Op::Vote { group, vote } => {
                each(&|log, client| log.save_vote(group, vec![vote].into(), client.done()));
            }
            Op::Committed { group, committed } => {
                each(&|log, _| log.save_committed(group, vec![committed].into()));
            }
            Op::Read { group, back, count, size_max } => {
                let start = next[usize::from(group)].saturating_sub(back);
                each(&|log, client| log.read(group, start..start + count, size_max, client.done()));
            }
            Op::Load { group, tail } => {
                // `save_committed` is not ordered with queued requests.
                wait_all();
                each(&|log, client| log.load(group, tail, client.done()));
                wait_all();
            }
            Op::WaitAll => wait_all(),
            Op::Reopen => {
                wait_all();
                store = None;
                store = store.or_else(|| Some(small_log(dir.path())));
            }
        }
    }
    wait_all();
    let store: Arc<dyn LogStorage> = Arc::new(store.unwrap());
    for group in 0..3 {
        assert_eq!(load(&*store, &clients[0], group), load(&model, &clients[1], group));
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    #[test]
    fn disk_log_matches_model(ops in prop::collection::vec(any_op(), 1..120)) {
        check(ops);
    }
}
