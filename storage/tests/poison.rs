//! A failed write poisons the database: nothing is acknowledged afterwards.

use std::{
    fs::File,
    path::Path,
    process::Command,
    sync::{Arc, atomic::Ordering},
};

use bytes::Bytes;
use jindou_core::model::{
    id::{LogId, RaftGroupId, ShardId},
    row::{Persist, Row},
};
use jindou_storage::{
    DiskLog, DiskState, LogOptions, LogStorage, Outcome, StateOptions, StateStorage, StorageError,
    completions, wait,
};

use crate::corruption::counter;

const CHILD: &str = "JINDOU_POISON_CHILD";
const ENTRY_SIZE: usize = 1 << 20;

/// Limits files to about 70 MB.
const FILE_SIZE_LIMIT: &str = "-f 140000";

/// Runs a test in a child process with the given `ulimit` arguments.
fn run_limited(limit: &str, test: &str, dir: &Path) -> String {
    let script = format!("trap '' XFSZ; ulimit {limit}; exec \"$0\" --exact \"$1\" --nocapture");
    let output = Command::new("sh")
        .args(["-c", &script])
        .arg(std::env::current_exe().unwrap())
        .arg(format!("poison::{test}"))
        .env(CHILD, dir)
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{text}\n{errors}");
    text
}

fn number_after(text: &str, label: &str) -> u64 {
    let (_, rest) = text.split_once(label).unwrap();
    rest.split_whitespace().next().unwrap().parse().unwrap()
}

fn log_options(dir: &Path) -> LogOptions {
    LogOptions {
        // Nothing is flushed, so the journal grows until it hits the limit.
        generation_size_max: 1 << 40,
        memory_size_max: 1 << 41,
        ..LogOptions::new(dir.to_owned())
    }
}

fn entry(index: u64) -> Bytes {
    vec![u8::try_from(index % 251).unwrap(); ENTRY_SIZE].into()
}

#[test]
fn child_log() {
    let Ok(dir) = std::env::var(CHILD) else {
        return;
    };
    let (on_fatal, count) = counter();
    let log = DiskLog::open(&log_options(Path::new(&dir)), on_fatal).unwrap();
    let mut acked = 0;
    for index in 1..1000 {
        let entries = vec![(index, entry(index))];
        match wait(|done| log.append(1, entries, done).unwrap()) {
            Ok(_) => acked = index,
            Err(e) => {
                assert!(matches!(e, StorageError::Poisoned { database: "log", .. }), "{e}");
                break;
            }
        }
        assert!(index < 999, "the limit was never met");
    }
    assert_eq!(count.load(Ordering::SeqCst), 1);
    // Reads and writes that would fit are rejected too.
    let vote = wait(|done| log.save_vote(1, Bytes::new(), done));
    let read = wait(|done| log.read(1, 0..10, 100, done));
    for result in [vote, read] {
        assert!(matches!(result, Err(StorageError::Poisoned { .. })));
    }
    assert_eq!(count.load(Ordering::SeqCst), 1, "fatal error reported twice");
    assert_eq!(log.queue_size(), 0);
    println!("acked {acked}");
}

#[test]
fn failed_write_poisons_log_without_loss() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let acked = number_after(&run_limited(FILE_SIZE_LIMIT, "child_log", dir.path()), "acked ");
    assert!(acked > 60, "{acked}");
    let log = DiskLog::open(&log_options(dir.path()), Arc::new(|e| panic!("{e}"))).unwrap();
    match wait(|done| log.load(1, usize::MAX, done)).unwrap() {
        Outcome::Log(state) => {
            assert!(state.last >= Some(acked));
            assert!(state.tail.iter().all(|(index, bytes)| *bytes == entry(*index)));
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn child_without_descriptors() {
    let Ok(dir) = std::env::var(CHILD) else {
        return;
    };
    let options = LogOptions { generation_size_max: 1, ..LogOptions::new(dir.into()) };
    let log = DiskLog::open(&options, Arc::new(|e| println!("end: {e}"))).unwrap();
    let files: Vec<_> = std::iter::from_fn(|| File::open("/dev/null").ok()).collect();
    let is_accepted =
        |index| wait(|done| log.append(1, vec![(index, entry(index))], done).unwrap()).is_ok();
    assert!(!(1..1000).all(is_accepted), "the log needs no more than {} files", files.len());
}

#[test]
fn descriptor_exhaustion_names_the_limit() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let text = run_limited("-n 100", "child_without_descriptors", dir.path());
    let (_, end) = text.split_once("end: ").unwrap();
    assert!(end.lines().next().unwrap().contains("raise the limit (ulimit -n"), "{end}");
}

fn state_options(dir: &Path) -> StateOptions {
    StateOptions {
        memtable_size_max: 1 << 40,
        ..StateOptions::new(dir.join("state"), dir.join("install"))
    }
}

#[test]
fn child_state() {
    let Ok(dir) = std::env::var(CHILD) else {
        return;
    };
    let (on_fatal, count) = counter();
    let options = state_options(Path::new(&dir));
    let state = DiskState::open(&options, on_fatal, Arc::new(|_| {})).unwrap();
    let (sender, _receiver) = completions(ShardId(0), Arc::new(|| {}));
    let mut synced = 0;
    for index in 1..1000 {
        let persist = Persist {
            raft_group: RaftGroupId(0),
            applied: LogId { term: 1, node: 1, index },
            time_ms: 0,
            rows: vec![Row::ClusterKey { key: index.to_string(), value: entry(index) }],
        };
        state.persist(persist, &sender);
        match wait(|done| state.sync(done)) {
            Ok(_) => synced = index,
            Err(e) => {
                assert!(matches!(e, StorageError::Poisoned { database: "state", .. }), "{e}");
                break;
            }
        }
        assert!(index < 999, "the limit was never met");
    }
    assert_eq!(count.load(Ordering::SeqCst), 1);
    let open = wait(|done| state.open_raft_group(RaftGroupId(0), done));
    assert!(matches!(open, Err(StorageError::Poisoned { .. })));
    println!("synced {synced}");
}

#[test]
fn failed_write_poisons_state_without_loss() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let synced = number_after(&run_limited(FILE_SIZE_LIMIT, "child_state", dir.path()), "synced ");
    let options = state_options(dir.path());
    let state = DiskState::open(&options, Arc::new(|e| panic!("{e}")), Arc::new(|_| {})).unwrap();
    match wait(|done| state.open_raft_group(RaftGroupId(0), done)).unwrap() {
        Outcome::RaftGroup(opened) => {
            let applied = opened.rows.applied.unwrap().index;
            assert!(applied >= synced);
            assert_eq!(opened.rows.cluster.len(), usize::try_from(applied).unwrap());
        }
        other => panic!("{other:?}"),
    }
}
