//! WAL crash recovery and corruption detection.

use std::{
    fs::{self, File},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use bytes::Bytes;
use proptest::prelude::*;

use super::{
    Client,
    log::{append, entries, load},
    no_failure, small_dir,
};
use crate::{DiskLog, LogOptions, LogState, LogStorage, MemoryLog, OpenError, Wal};

fn open_for(dir: &Path, batch_delay: Duration) -> Result<DiskLog, OpenError> {
    let options = LogOptions {
        generation_size_max: 20_000,
        memory_size_max: 60_000,
        wal_count: 1,
        batch_delay,
        ..LogOptions::new(dir.join("log"))
    };
    DiskLog::open(&options, no_failure())
}

/// Opens a log with a batch delay too long to expire.
pub(super) fn open(dir: &Path) -> DiskLog {
    open_for(dir, Duration::from_hours(1)).unwrap()
}

/// Writes pending appends and returns the last durable append number.
pub(super) fn write((wal, file): &mut (Wal, File)) -> u64 {
    let mut durable = 0;
    while let Some(write) = wal.next_write().unwrap() {
        let written = file.write_at(&write.buffer[write.range.clone()], write.offset);
        durable = wal.complete_write(write, written).unwrap();
    }
    durable
}

/// Copies an open log's files, simulating a crash.
fn crash_image(dir: &Path) -> tempfile::TempDir {
    fn copy(from: &Path, to: &Path) {
        fs::create_dir_all(to).unwrap();
        for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
            let to = to.join(entry.file_name());
            if entry.path().is_dir() {
                copy(&entry.path(), &to);
            } else {
                fs::copy(entry.path(), to).unwrap();
            }
        }
    }
    let image = small_dir();
    copy(dir, image.path());
    image
}

pub(super) fn file_of(dir: &Path) -> PathBuf {
    dir.join("log.0.wal")
}

/// A crash image with `count` entries only in the WAL, one per record.
fn crash_image_with(count: u64) -> tempfile::TempDir {
    let dir = small_dir();
    let log = open(dir.path());
    let mut wal = log.take_wal().unwrap();
    for index in 1..=count {
        assert_eq!(wal.0.append(1, entries(index..index + 1, 100)), index);
        assert_eq!(write(&mut wal), index);
    }
    crash_image(dir.path())
}

fn tail(dir: &Path) -> Vec<(u64, Bytes)> {
    load(&open(dir), &Client::new(), 1).tail
}

#[test]
fn durable_appends_survive_crash() {
    let image = crash_image_with(5);
    for _ in 0..3 {
        assert_eq!(tail(image.path()), entries(1..6, 100));
    }
}

#[test]
fn only_last_record_may_be_torn() {
    let image = crash_image_with(5);
    let file = file_of(image.path());
    let original = fs::read(&file).unwrap();
    let change = |record: usize| {
        let mut bytes = original.clone();
        bytes[record * 4096 + 99] ^= 1;
        fs::write(&file, &bytes).unwrap();
        crash_image(image.path())
    };
    assert_eq!(tail(change(5).path()), entries(1..5, 100));
    let corrupt = change(3);
    for _ in 0..2 {
        let error = open_for(corrupt.path(), Duration::ZERO).map(|_| ()).unwrap_err().to_string();
        let path = file_of(corrupt.path());
        assert!(error.contains(path.to_str().unwrap()), "{error}");
        assert!(error.contains("append 3 is missing before 4"), "{error}");
    }
    fs::remove_file(corrupt.path().join("log.synced")).unwrap();
    assert!(open_error(corrupt.path()).contains("append 3 is missing before 4"));

    // Only one record can have been in flight.
    let mut bytes = original.clone();
    for record in [4, 5] {
        bytes[record * 4096 + 99] ^= 1;
    }
    fs::write(&file, &bytes).unwrap();
    let error = open_for(image.path(), Duration::ZERO).map(|_| ()).unwrap_err().to_string();
    assert!(error.contains("records 5 to 6 are invalid"), "{error}");
}

/// A large checkpoint takes several commits, and a crash can interrupt it.
#[test]
fn replay_skips_stored_entries() {
    let dir = small_dir();
    let client = Client::new();
    let log = open(dir.path());
    let mut wal = log.take_wal().unwrap();
    for index in 1..=20 {
        for group in [1, 2] {
            wal.0.append(group, entries(index..index + 1, 100));
        }
    }
    write(&mut wal);
    // These entries reach the database but not the WAL.
    wal.0.append(1, entries(21..26, 100));
    log.read(1, 0..1, 1, client.done());
    client.wait_all();
    let image = crash_image(dir.path());
    {
        let log = open(image.path());
        assert_eq!(load(&log, &client, 1).tail, entries(1..26, 100));
        assert_eq!(load(&log, &client, 2).tail, entries(1..21, 100));
        log.truncate_after(1, Some(12), client.done());
        client.wait_all();
    }
    let log = open(image.path());
    assert_eq!(load(&log, &client, 1).tail, entries(1..13, 100));
    append(&log, &client, 1, 13..15, 50);
    client.wait_all();
    drop(log);
    let reopened = tail(image.path());
    assert_eq!(reopened, [entries(1..13, 100), entries(13..15, 50)].concat());
}

#[test]
fn missing_file_is_corruption() {
    let image = crash_image_with(2);
    fs::remove_file(file_of(image.path())).unwrap();
    for _ in 0..2 {
        let error = open_for(image.path(), Duration::ZERO).map(|_| ()).unwrap_err().to_string();
        assert!(error.contains("file is missing"), "{error}");
        fs::write(file_of(image.path()), [0; 1 << 20]).unwrap();
    }
    fs::remove_file(image.path().join("log.synced")).unwrap();
    assert!(open_error(image.path()).contains("file is missing"));
}

pub(super) fn open_error(dir: &Path) -> String {
    open_for(dir, Duration::ZERO).map(|_| ()).unwrap_err().to_string()
}

#[test]
fn a_truncated_or_zeroed_tail_is_corruption() {
    let image = crash_image_with(5);
    let path = file_of(image.path());
    let original = fs::read(&path).unwrap();
    for from in [4096, 3 * 4096, 3 * 4096 + 60, 5 * 4096] {
        fs::write(&path, &original[..from]).unwrap();
        assert!(open_error(image.path()).contains("truncated"), "{from}");
        let mut zeroed = original.clone();
        zeroed[from..6 * 4096].fill(0);
        fs::write(&path, zeroed).unwrap();
        assert!(open_error(image.path()).contains("zeroed"), "{from}");
    }
    fs::write(&path, original).unwrap();
    assert_eq!(tail(image.path()), entries(1..6, 100));
}

#[test]
fn cancelled_and_short_writes_are_retried_a_few_times() {
    use nix::errno::Errno;

    let dir = small_dir();
    let log = open(dir.path());
    let (mut wal, _) = log.take_wal().unwrap();
    let results = [(Err(Errno::ECANCELED), 8), (Ok(512), 8), (Err(Errno::EIO), 0), (Ok(4096), 0)];
    for (index, (result, retries)) in (1..).zip(results) {
        wal.append(1, entries(index..index + 1, 100));
        let (mut write, result) = (wal.next_write().unwrap().unwrap(), result.map_err(Into::into));
        assert_eq!((0..100).take_while(|_| write.should_retry(&result)).count(), retries);
    }
}

/// Happens when a node restarts with fewer shards or another I/O driver.
#[test]
fn unused_wal_is_replayed_and_removed() {
    let image = crash_image_with(3);
    let client = Client::new();
    for _ in 0..2 {
        let log = DiskLog::open(&LogOptions::new(image.path().join("log")), no_failure()).unwrap();
        assert_eq!(load(&log, &client, 1).tail, entries(1..4, 100));
        assert!(log.take_wal().is_none() && !file_of(image.path()).exists());
    }
}

/// The file is 16 MiB. One group is never purged, one late and one promptly.
#[test]
fn checkpoints_let_the_ring_wrap() {
    let dir = small_dir();
    let client = Client::new();
    let log = open_for(dir.path(), Duration::from_millis(1)).unwrap();
    let mut wal = log.take_wal().unwrap();
    for round in 0..4_000u64 {
        while wal.0.is_full() {
            write(&mut wal);
        }
        let first = round * 10 + 1;
        for group in 1..4 {
            wal.0.append(group, entries(first..first + 10, 300));
        }
        write(&mut wal);
        if round % 400 == 399 {
            log.purge_to(2, first / 2, Bytes::new(), client.done());
            log.purge_to(3, first - 100, Bytes::new(), client.done());
            client.wait_all();
        }
    }
    while !wal.0.is_empty() {
        write(&mut wal);
    }
    let image = crash_image(dir.path());
    let reopened = open(image.path());
    assert!(reopened.write_count() >= log.write_count());
    let (before, after) = (states(&log), states(&reopened));
    assert!(before == after, "{:?}", after.map(|state| (state.first, state.last)));
    assert_eq!(before.map(|state| state.first), [1, 19_996, 39_892].map(Some));
}

#[derive(Clone, Debug)]
enum Op {
    /// A WAL append: group, entry count, and whether to write immediately.
    Append(u16, u64, bool),
    /// An append through the log thread.
    Large(u16),
    Truncate(u16, u64),
    Purge(u16, u64),
    Vote(u16, u8),
    Read(u16),
}

fn any_op() -> impl Strategy<Value = Op> {
    let group = || 1u16..4;
    prop_oneof![
        8 => (group(), 1u64..5, any::<bool>()).prop_map(|(g, n, now)| Op::Append(g, n, now)),
        1 => group().prop_map(Op::Large),
        1 => (group(), 0u64..6).prop_map(|(g, n)| Op::Truncate(g, n)),
        2 => (group(), 0u64..6).prop_map(|(g, n)| Op::Purge(g, n)),
        2 => (group(), any::<u8>()).prop_map(|(g, vote)| Op::Vote(g, vote)),
        1 => group().prop_map(Op::Read),
    ]
}

fn states(log: &dyn LogStorage) -> [LogState; 3] {
    let client = Client::new();
    [1, 2, 3].map(|group| load(log, &client, group))
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    /// Acknowledged requests survive a crash, in submission order.
    #[test]
    fn acknowledged_requests_survive_crash(ops in prop::collection::vec(any_op(), 1..60)) {
        let (dir, client) = (small_dir(), Client::new());
        let (log, model) = (open(dir.path()), MemoryLog::new());
        let mut wal = log.take_wal().unwrap();
        let mut next = [1u64; 4];
        for (size, op) in (20..).zip(ops) {
            let mut on_both = |request: &dyn Fn(&dyn LogStorage)| {
                // openraft waits for these responses before appending more.
                write(&mut wal);
                request(&log);
                request(&model);
                client.wait_all();
            };
            match op {
                Op::Append(group, count, now) => {
                    let next = &mut next[usize::from(group)];
                    let new = entries(*next..*next + count, size);
                    *next += count;
                    model.append(group, new.clone(), client.done()).unwrap();
                    wal.0.append(group, new);
                    if now {
                        write(&mut wal);
                    }
                }
                Op::Large(group) => {
                    let next = &mut next[usize::from(group)];
                    let new = entries(*next..*next + 1, size);
                    *next += 1;
                    on_both(&|log| log.append(group, new.clone(), client.done()).unwrap());
                }
                Op::Truncate(group, back) => {
                    let next = &mut next[usize::from(group)];
                    let purged = load(&model, &client, group).purged.map_or(0, |(index, _)| index);
                    *next = next.saturating_sub(back).max(purged + 1);
                    let last = next.checked_sub(1);
                    on_both(&|log| log.truncate_after(group, last, client.done()));
                }
                Op::Purge(group, back) => {
                    let index = next[usize::from(group)].saturating_sub(back + 1);
                    let mark = Bytes::from_static(b"mark");
                    on_both(&|log| log.purge_to(group, index, mark.clone(), client.done()));
                }
                Op::Vote(group, vote) => {
                    let vote = Bytes::from(vec![vote]);
                    on_both(&|log| log.save_vote(group, vote.clone(), client.done()));
                }
                Op::Read(group) => on_both(&|log| log.read(group, 0..9, 99, client.done())),
            }
        }
        write(&mut wal);
        client.wait_all();
        let image = crash_image(dir.path());
        let reopened = open(image.path());
        prop_assert!(reopened.write_count() >= log.write_count());
        prop_assert_eq!(states(&reopened), states(&model));
        prop_assert_eq!(states(&log), states(&model));
    }
}
