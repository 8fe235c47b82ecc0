//! Kills a process at its fsyncs until it has repartitioned the state, while a snapshot install is
//! pending and the requested count changes. Nothing may be lost, and no old file may remain.
//!
//! `JINDOU_KILL_ROUNDS` adds rounds with other seeds.

use std::{fs, os::unix::process::ExitStatusExt as _, path::Path, sync::Arc};

use jindou_core::model::{
    id::{RaftGroupId, ShardId},
    row::{MessageSelector, Read},
};
use jindou_storage::{
    MemoryState, OnSynced, Outcome, PartitionedState, Partitioning, StateOptions, StateStorage,
    completions, wait,
};

use crate::{
    disk::Disk,
    kill::{channel, fatal, persist},
    rng::Rng,
};

const DIR: &str = "JINDOU_REPARTITION_DIR";
const COUNT: &str = "JINDOU_REPARTITION_COUNT";
const GROUPS: [RaftGroupId; 3] = [RaftGroupId(0), RaftGroupId(1), RaftGroupId(5)];
/// Enough for several batches and flushes per group.
const ENTRY_COUNT: u64 = 300;

fn open(root: &Path, count: u16) -> PartitionedState {
    let options = StateOptions {
        memtable_size_max: 200_000,
        index_buffer_max: 2_000,
        ..StateOptions::new(root.join("state"), root.join("install"))
    };
    let on_synced: OnSynced = Arc::new(|_| {});
    PartitionedState::open(root, Partitioning::AtLeast(count), &options, &fatal(), &on_synced)
        .unwrap()
}

/// Applies an entry. Every other message is left out, so that none are compressed into runs.
fn apply(state: &dyn StateStorage, raft_group: RaftGroupId, index: u64) {
    let mut entry = persist(raft_group, index);
    entry.rows = entry.rows.into_iter().step_by(2).collect();
    state.persist(entry, &completions(ShardId(0), Arc::new(|| {})).0);
}

/// A group's hash, and reads that depend on the Bloom filter and the message index.
fn contents(state: &dyn StateStorage, raft_group: RaftGroupId) -> [String; 3] {
    let selectors = (1..1_500).step_by(35).map(MessageSelector::Id).collect();
    let reads = [Read::Channel(channel()), Read::Find { channel: channel(), selectors }];
    let [rows, found] = reads.map(|read| wait(|done| state.read(raft_group, read, done)).unwrap());
    let hash = wait(|done| state.hash(raft_group, done)).unwrap();
    [hash, rows, found].map(|outcome| format!("{outcome:?}"))
}

/// Leaves the model's snapshot committed but not installed.
fn leave_snapshot(root: &Path, model: &MemoryState, raft_group: RaftGroupId) {
    let Ok(Outcome::Snapshot(mut reader)) = wait(|done| model.snapshot(raft_group, done)) else {
        panic!("no snapshot");
    };
    let mut file = Vec::new();
    while let Outcome::Chunk(Some(chunk)) = wait(|done| reader.next(done)).unwrap() {
        file.extend(u32::try_from(chunk.len()).unwrap().to_be_bytes());
        file.extend(chunk);
    }
    fs::write(root.join(format!("install/{}.whole", raft_group.0)), file).unwrap();
}

/// Starts and kills children until `is_done`. They live longer and longer, so one finishes.
fn kill_until(root: &Path, count: u16, rng: &mut Rng, is_done: impl Fn() -> bool) {
    let mut runs = 0;
    while !is_done() {
        runs += 1;
        let output = Disk::KillAtSync(30 + rng.below(100 + 10 * runs))
            .command(&std::env::current_exe().unwrap())
            .args(["--exact", "repartition::child_opens", "--nocapture"])
            .env(DIR, root)
            .env(COUNT, count.to_string())
            .output()
            .unwrap();
        assert!(
            output.status.signal() == Some(9) || (output.status.success() && is_done()),
            "{output:?}"
        );
    }
    println!("{count} partitions: {runs} runs");
}

/// Child process.
#[test]
fn child_opens() {
    if let (Ok(root), Ok(count)) = (std::env::var(DIR), std::env::var(COUNT)) {
        let count = count.parse().unwrap();
        assert_eq!(open(Path::new(&root), count).count(), count);
    }
}

#[test]
fn repartitioning_survives_kills() {
    for round in 1..=std::env::var("JINDOU_KILL_ROUNDS").map_or(1, |text| text.parse().unwrap()) {
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let seed = 0x9e37_79b9_7f4a_7c15_u64.wrapping_mul(round);
        let (root, model, mut rng) = (dir.path(), MemoryState::new(), Rng::new(Some(seed)));
        let serve = |indexes: std::ops::RangeInclusive<u64>| {
            let state = open(root, 1);
            for raft_group in GROUPS {
                let pairs =
                    contents(&state, raft_group).into_iter().zip(contents(&model, raft_group));
                for (found, expected) in pairs {
                    assert_eq!(
                        found, expected,
                        "round {round}, {raft_group:?}, before {indexes:?}"
                    );
                }
                for index in indexes.clone() {
                    apply(&state, raft_group, index);
                    apply(&model, raft_group, index);
                }
            }
        };
        let exists = |name: &str| root.join(name).exists();
        serve(1..=ENTRY_COUNT);

        // Serving in between makes an unfinished copy stale.
        let has_rows = || exists("state-2.tmp/1/keyspaces/1/tables/0") || exists("state-2");
        kill_until(root, 2, &mut rng, has_rows);
        serve(ENTRY_COUNT + 1..=ENTRY_COUNT + 1);
        assert!(!exists("state-2.tmp"));

        apply(&model, GROUPS[2], ENTRY_COUNT + 2);
        leave_snapshot(root, &model, GROUPS[2]);
        kill_until(root, 4, &mut rng, || exists("state-4.tmp/0"));
        kill_until(root, 3, &mut rng, || exists("state-3"));
        serve(ENTRY_COUNT + 3..=ENTRY_COUNT + 3);
        let mut names: Vec<_> =
            fs::read_dir(root).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        names.sort();
        assert_eq!(names, ["install", "state-3", "state.layout"]);
    }
}
