//! Bit flips in a closed database must fail startup, or fail the read and raise a fatal error. Data
//! is never silently wrong or missing.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use jindou_core::model::{
    id::{ChannelId, LogId, RaftGroupId, ShardId},
    message::Message,
    row::{Persist, Read, Row, Rows},
};
use jindou_storage::{
    DiskLog, DiskState, LogOptions, LogStorage, OnFatal, OpenError, Outcome, StateOptions,
    StateStorage, completions, wait,
};

const RAFT_GROUP: RaftGroupId = RaftGroupId(3);
const COUNT: u64 = 120;

pub(crate) fn counter() -> (OnFatal, Arc<AtomicUsize>) {
    let count = Arc::new(AtomicUsize::new(0));
    let counted = count.clone();
    let on_fatal: OnFatal = Arc::new(move |_| {
        counted.fetch_add(1, Ordering::SeqCst);
    });
    (on_fatal, count)
}

/// Non-empty files under `root` whose path contains `part`.
fn files(root: &Path, part: &str) -> Vec<PathBuf> {
    let (mut found, mut open) = (Vec::new(), vec![root.to_owned()]);
    while let Some(path) = open.pop() {
        for entry in fs::read_dir(path).unwrap() {
            let entry = entry.unwrap();
            let path = entry.path();
            if path.is_dir() {
                open.push(path);
            } else if path.to_str().unwrap().contains(part) && entry.metadata().unwrap().len() > 0 {
                found.push(path);
            }
        }
    }
    found.sort();
    found
}

/// Flips one bit at each of several offsets in turn, then restores the file.
fn flip(path: &Path, mut check: impl FnMut(usize)) {
    let intact = fs::read(path).unwrap();
    for part in [1, 50, 100] {
        let offset = (intact.len() - 1) * part / 100;
        let mut bytes = intact.clone();
        bytes[offset] ^= 1 << (part % 8);
        fs::write(path, bytes).unwrap();
        check(offset);
    }
    fs::write(path, intact).unwrap();
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).unwrap();
        }
    }
}

fn channel() -> ChannelId {
    ChannelId::new("g", 2)
}

fn message(seq: u64) -> Arc<Message> {
    // Large payloads go to blob files.
    let size = if seq.is_multiple_of(3) { 2_000 } else { 60 };
    Arc::new(Message {
        id: i64::try_from(seq).unwrap(),
        seq,
        timestamp: 1,
        payload: Bytes::from(vec![u8::try_from(seq).unwrap(); size]),
        ..Message::new(channel(), "ann", "no")
    })
}

fn open_state(dir: &Path, on_fatal: OnFatal) -> Result<DiskState, OpenError> {
    let options = StateOptions {
        memtable_size_max: 20_000,
        idle_timeout: Duration::from_millis(100),
        ..StateOptions::new(dir.join("state"), dir.join("install"))
    };
    DiskState::open(&options, on_fatal, Arc::new(|_| {}))
}

fn make_state(dir: &Path) {
    let state = open_state(dir, Arc::new(|e| panic!("{e}"))).unwrap();
    let (sender, _receiver) = completions(ShardId(0), Arc::new(|| {}));
    for index in 1..=COUNT {
        let key = format!("key-{index}");
        let rows = vec![
            Row::Message(message(index)),
            Row::ClusterKey { key, value: vec![u8::try_from(index).unwrap(); 10_000].into() },
        ];
        let applied = LogId { term: 1, node: 1, index };
        state.persist(Persist { raft_group: RAFT_GROUP, applied, time_ms: 0, rows }, &sender);
        // Many commits, so that memtables are sealed in between.
        wait(|done| state.sync(done)).unwrap();
    }
    // Shutdown flushes everything to tables.
    drop(state);
    assert!(files(&dir.join("state"), "/tables/").len() >= 3 && !files(dir, "/blobs/").is_empty());
}

/// Reads everything and returns whether any read failed.
fn read_state(state: &DiskState) -> bool {
    let read = Read::Messages {
        channel: channel(),
        first: 1,
        last: COUNT,
        count_max: usize::MAX,
        from_start: true,
    };
    let messages = match wait(|done| state.read(RAFT_GROUP, read, done)) {
        Ok(Outcome::Rows(Rows::Messages(messages))) => {
            assert!(messages.iter().map(|m| m.seq).eq(1..=COUNT), "{} messages", messages.len());
            assert!(messages.iter().all(|found| **found == *message(found.seq)), "changed");
            true
        }
        Ok(Outcome::Rows(Rows::Failed(_))) | Err(_) => false,
        other => panic!("{other:?}"),
    };
    let raft_group = match wait(|done| state.open_raft_group(RAFT_GROUP, done)) {
        Ok(Outcome::RaftGroup(opened)) => {
            assert_eq!(opened.rows.applied.unwrap().index, COUNT);
            assert_eq!(opened.rows.cluster.len(), usize::try_from(COUNT).unwrap());
            let intact = |(key, value): &(_, Bytes)| {
                *key == format!("key-{}", value[0]) && value.iter().all(|byte| *byte == value[0])
            };
            assert!(opened.rows.cluster.iter().all(intact));
            true
        }
        Err(_) => false,
        other => panic!("{other:?}"),
    };
    !messages || !raft_group
}

#[test]
fn corrupt_state_tables_are_reported_and_never_served() {
    let original = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    make_state(original.path());
    let (mut rejected, mut reported, mut harmless) = (0, 0, 0);
    // The largest hold rows that are read; the smallest are manifests.
    let mut names = files(&original.path().join("state/keyspaces"), "");
    names.sort_by_key(|path| (fs::metadata(path).unwrap().len(), path.clone()));
    let names: Vec<_> =
        names.iter().map(|path| path.strip_prefix(original.path()).unwrap()).collect();
    for name in names.iter().take(6).chain(names.iter().rev().take(6)) {
        flip(&original.path().join(name), |offset| {
            let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
            copy(original.path(), dir.path());
            let (on_fatal, count) = counter();
            let what = format!("{} at {offset}", name.display());
            match open_state(dir.path(), on_fatal) {
                Err(e) => {
                    rejected += 1;
                    let text = e.to_string();
                    assert!(text.contains(dir.path().to_str().unwrap()), "{what}: {text}");
                }
                Ok(state) => {
                    let failed = read_state(&state);
                    assert_eq!(failed, count.load(Ordering::SeqCst) == 1, "{what}");
                    *(if failed { &mut reported } else { &mut harmless }) += 1;
                }
            }
        });
    }
    println!("{rejected} rejected, {reported} reported, {harmless} not read");
    assert!(rejected > 0 && reported > 0);
}

fn open_log(dir: &Path, on_fatal: OnFatal) -> Result<DiskLog, OpenError> {
    open_log_of(GENERATION_SIZE, dir, on_fatal)
}

fn open_log_of(
    generation_size_max: u64,
    dir: &Path,
    on_fatal: OnFatal,
) -> Result<DiskLog, OpenError> {
    let options = LogOptions {
        generation_size_max,
        memory_size_max: 2 * generation_size_max,
        ..LogOptions::new(dir.join("log"))
    };
    DiskLog::open(&options, on_fatal)
}

fn entry(index: u64) -> (u64, Bytes) {
    (index, vec![u8::try_from(index).unwrap(); 900].into())
}

const GENERATION_SIZE: u64 = 20_000;

/// Creates a log too small to be flushed at shutdown. Its journal ends with the last commit, unless
/// a generation was being created.
fn make_log(dir: &Path, generation_size_max: u64) {
    let on_fatal: OnFatal = Arc::new(|e| panic!("{e}"));
    let log = open_log_of(generation_size_max, dir, on_fatal).unwrap();
    for index in 1..=COUNT {
        wait(|done| log.append(1, vec![entry(index)], done).unwrap()).unwrap();
        wait(|done| log.save_vote(1, index.to_be_bytes().to_vec().into(), done)).unwrap();
    }
    drop(log);
    // Strip fjall's preallocated zeros.
    let journal = journal(dir);
    let bytes = fs::read(&journal).unwrap();
    let end = bytes.iter().rposition(|byte| *byte != 0).unwrap() + 1;
    fs::write(journal, &bytes[..end]).unwrap();
}

/// Whether the log is complete; `None` if the read fails.
fn read_log(log: &DiskLog) -> Option<bool> {
    match wait(|done| log.load(1, usize::MAX, done)) {
        Ok(Outcome::Log(state)) => {
            let votes = state.vote.as_deref() == Some(&COUNT.to_be_bytes());
            Some(votes && state.tail.into_iter().eq((1..=COUNT).map(entry)))
        }
        Err(_) => None,
        other => panic!("{other:?}"),
    }
}

#[test]
fn corrupt_log_is_rejected_or_reported() {
    let original = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    make_log(original.path(), GENERATION_SIZE);
    let (mut rejected, mut reported, mut harmless) = (0, 0, 0);
    for name in files(&original.path().join("log"), "") {
        let name = name.strip_prefix(original.path()).unwrap().to_owned();
        if name.ends_with("lock") {
            continue;
        }
        flip(&original.path().join(&name), |offset| {
            let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
            copy(original.path(), dir.path());
            let (on_fatal, count) = counter();
            let what = format!("{} at {offset}", name.display());
            match open_log(dir.path(), on_fatal) {
                Err(e) => {
                    rejected += 1;
                    let text = e.to_string();
                    assert!(text.contains(dir.path().to_str().unwrap()), "{what}: {text}");
                }
                Ok(log) => {
                    let found = read_log(&log);
                    assert_ne!(found, Some(false), "{what}: entries or votes are gone");
                    assert_eq!(found.is_none(), count.load(Ordering::SeqCst) == 1, "{what}");
                    *(if found.is_none() { &mut reported } else { &mut harmless }) += 1;
                }
            }
        });
    }
    println!("{rejected} rejected, {reported} reported, {harmless} harmless");
    assert!(rejected > 0);
}

/// The active journal.
fn journal(dir: &Path) -> PathBuf {
    files(&dir.join("log"), ".jnl").pop().unwrap()
}

#[test]
fn lost_commits_are_detected_and_torn_tails_tolerated() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    make_log(dir.path(), 1 << 30);
    let path = journal(dir.path());
    let intact = fs::read(&path).unwrap();
    let end = intact.iter().rposition(|byte| *byte != 0).unwrap() + 1;
    // Corrupt acknowledged data, up to its last byte.
    for (change, label) in
        [(end - 1, "invalid batch"), (end - 40, "invalid batch"), (end / 2, "invalid batch")]
    {
        let mut bytes = intact.clone();
        bytes[change] ^= 1;
        fs::write(&path, &bytes).unwrap();
        for _ in 0..2 {
            let text = open_log(dir.path(), counter().0).map(|_| ()).unwrap_err().to_string();
            assert!(text.contains(path.to_str().unwrap()) && text.contains(label), "{text}");
            assert!(fs::read(&path).unwrap() == bytes, "the journal was changed");
        }
    }
    fs::write(&path, &intact[..end - 1]).unwrap();
    assert!(open_log(dir.path(), counter().0).is_err(), "too short");
    // Torn commits: only a prefix, or with a gap in the middle.
    let last = intact[..end].windows(4).rposition(|window| window == b"FJL\x03").unwrap();
    let before = intact[..last].windows(4).rposition(|window| window == b"FJL\x03").unwrap() + 4;
    let batch = &intact[before..end];
    fs::write(&path, &intact).unwrap();
    let half = batch[..batch.len() / 2].to_vec();
    let holed = [&batch[..20], &[0; 20], &batch[40..]].concat();
    for tail in [half.clone(), [&half[..], &[0; 100_000]].concat(), holed] {
        let copied = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        copy(dir.path(), copied.path());
        fs::write(journal(copied.path()), [&intact[..end], &tail].concat()).unwrap();
        let log = open_log(copied.path(), Arc::new(|e| panic!("{e}"))).unwrap();
        assert_eq!(read_log(&log), Some(true));
    }
    fs::remove_file(&path).unwrap();
    assert!(open_log(dir.path(), counter().0).is_err(), "missing journal was accepted");
    fs::remove_dir_all(dir.path().join("log")).unwrap();
    assert!(open_log(dir.path(), counter().0).is_err(), "missing database was accepted");
}

#[test]
fn removing_the_sync_mark_does_not_truncate_a_corrupt_journal() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    make_log(dir.path(), 1 << 30);
    let path = journal(dir.path());
    let mut bytes = fs::read(&path).unwrap();
    let end = bytes.iter().rposition(|byte| *byte != 0).unwrap();
    bytes[end] ^= 1;
    fs::write(&path, &bytes).unwrap();
    assert!(open_log(dir.path(), counter().0).is_err());
    fs::remove_file(dir.path().join("log.synced")).unwrap();
    assert!(open_log(dir.path(), counter().0).is_err());
    assert!(fs::read(&path).unwrap() == bytes, "the journal was changed");
}
