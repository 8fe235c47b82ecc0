//! Several state databases: routing, repartitioning and lost files.

use std::{
    fs,
    path::Path,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU32, Ordering},
    },
};

use jindou_core::{
    model::{
        id::RaftGroupId,
        row::{MessageSelector, Read, Row},
    },
    shard::METADATA_GROUP,
};

use super::{at, group, message, options, persist, rows, snapshots::hash};
use crate::{
    MemoryState, OnSynced, OpenError, Outcome, PartitionedState, Partitioning, StateOptions,
    StateStorage, Volume,
    state::partition::layout,
    tests::{Client, no_failure, small_dir},
};

/// The commit number row sorts between the third and the fourth.
const GROUPS: [RaftGroupId; 5] =
    [RaftGroupId(0), RaftGroupId(1), RaftGroupId(1279), RaftGroupId(1280), METADATA_GROUP];
const PLENTY: u64 = 1 << 40;

fn open_with(
    root: &Path,
    count: u16,
    free: impl Fn() -> u64 + Sync,
) -> Result<PartitionedState, OpenError> {
    let volume = || Ok(Volume { size: PLENTY, free: free() });
    let (partitioning, on_synced): (_, OnSynced) = (Partitioning::AtLeast(count), Arc::new(|_| {}));
    let options =
        StateOptions { sync_interval: std::time::Duration::from_hours(1), ..options(root) };
    PartitionedState::open_on(&volume, root, partitioning, &options, &no_failure(), &on_synced)
}

fn open(root: &Path, count: u16) -> Result<PartitionedState, OpenError> {
    open_with(root, count, || PLENTY)
}

/// Applies an entry to every group of both stores, syncs, and compares them.
fn advance(state: &PartitionedState, model: &MemoryState, index: u64) {
    let client = Client::new();
    let [found, expected] = [state as &dyn StateStorage, model].map(|store| {
        let reads = GROUPS.map(|raft_group| {
            let selectors =
                vec![MessageSelector::Id(2_000), MessageSelector::Newest("no-4".into())];
            let reads =
                [Read::Channel(group()), Read::Find { channel: group(), selectors }].map(|read| {
                    store.read(raft_group, read, client.done());
                    format!("{:?}", rows(&client))
                });
            let messages = (4 * index - 3..=4 * index).map(|seq| Row::Message(message(seq, 500)));
            let others = [
                Row::ClusterKey { key: index.to_string(), value: "value".into() },
                Row::DeleteClusterKey { key: (index - 1).to_string() },
            ];
            store.persist(
                persist(raft_group, index, messages.chain(others).collect()),
                &client.sender,
            );
            reads
        });
        store.sync(client.done());
        let Outcome::Synced(synced) = client.last().unwrap() else { panic!("not synced") };
        assert_eq!(synced, GROUPS.map(|raft_group| (raft_group, at(index))));
        (reads, GROUPS.map(|raft_group| hash(store, &client, raft_group)))
    });
    assert_eq!(found, expected);
}

fn state_files(root: &Path) -> Vec<String> {
    let names =
        fs::read_dir(root).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<_> = names.filter(|name| name.starts_with("state")).collect();
    names.sort();
    names
}

#[test]
fn partition_count_grows_and_never_shrinks() {
    let (dir, model) = (small_dir(), MemoryState::new());
    for (index, (requested, expected)) in (1..).zip([(1, 1), (2, 2), (3, 3), (1, 3)]) {
        let state = open(dir.path(), requested).unwrap();
        assert_eq!(state.count(), expected);
        advance(&state, &model, index);
    }
    assert_eq!(state_files(dir.path()), ["state-3", "state.layout"]);
}

#[test]
fn node_serves_without_repartitioning_if_space_is_short() {
    let (dir, model) = (small_dir(), MemoryState::new());
    advance(&open(dir.path(), 1).unwrap(), &model, 1);
    // The disk is full from the start, or fills during the copy.
    for (index, probes_until_full) in [(2, 0), (3, 4)] {
        let probes = AtomicU32::new(0);
        let free =
            || if probes.fetch_add(1, Ordering::Relaxed) < probes_until_full { PLENTY } else { 0 };
        let state = open_with(dir.path(), 2, free).unwrap();
        assert_eq!(state_files(dir.path()), ["state", "state.synced"]);
        advance(&state, &model, index);
    }
}

#[test]
fn lost_partition_or_record_is_corruption() {
    let (dir, aside, model) = (small_dir(), small_dir(), MemoryState::new());
    let root = dir.path();
    advance(&open(root, 2).unwrap(), &model, 1);
    let is_corrupt = || {
        [1, 4].into_iter().all(|count| matches!(open(root, count), Err(OpenError::Corrupt { .. })))
    };
    for lost in [
        &["state.layout"][..],
        &["state-2"],
        &["state-2/1"],
        &["state-2/1.synced"],
        &["state-2/1", "state-2/1.synced"],
    ] {
        let paths =
            lost.iter().map(|name| (root.join(name), aside.path().join(name.replace('/', "_"))));
        paths.clone().for_each(|(path, aside)| fs::rename(path, aside).unwrap());
        assert!(is_corrupt(), "{lost:?}");
        paths.for_each(|(path, aside)| fs::rename(aside, path).unwrap());
    }
    let record = fs::read_to_string(root.join("state.layout")).unwrap();
    fs::write(root.join("state.layout"), record.replacen('2', "3", 1)).unwrap();
    assert!(is_corrupt());
    layout::write_record(root, 2).unwrap();

    // An older backup was unpacked into the directory.
    fs::create_dir(root.join("state")).unwrap();
    assert!(open(root, 2).is_err_and(|error| error.to_string().contains("mixed")));
    // The same files in the middle of a switch.
    fs::rename(root.join("state-2"), root.join("state-2.tmp")).unwrap();
    advance(&open(root, 1).unwrap(), &model, 2);
    assert_eq!(state_files(root), ["state-2", "state.layout"]);
}

#[test]
fn linked_state_is_not_repartitioned() {
    let (dir, model) = (small_dir(), MemoryState::new());
    let root = dir.path();
    advance(&open(root, 1).unwrap(), &model, 1);
    fs::rename(root.join("state"), root.join("moved")).unwrap();
    std::os::unix::fs::symlink("moved", root.join("state")).unwrap();
    advance(&open(root, 2).unwrap(), &model, 2);
    assert_eq!(state_files(root), ["state", "state.synced"]);
}

#[test]
fn copy_resumes_only_from_the_same_source() {
    for (last_index, is_resumed) in [(1, true), (2, false)] {
        let (other, fingerprint) = (small_dir(), OnceLock::new());
        advance(&open(other.path(), 1).unwrap(), &MemoryState::new(), 1);
        let free = || {
            if let Ok(bytes) = fs::read(other.path().join("state-2.tmp/source")) {
                let _ = fingerprint.set(bytes);
            }
            PLENTY
        };
        drop(open_with(other.path(), 2, free).unwrap());

        let (dir, model) = (small_dir(), MemoryState::new());
        let (root, staged) = (dir.path(), dir.path().join("state-2.tmp"));
        for index in 1..=last_index {
            advance(&open(root, 1).unwrap(), &model, index);
        }
        // A copy of the state at index 1, interrupted just before the switch.
        fs::rename(other.path().join("state-2"), &staged).unwrap();
        fs::write(staged.join("source"), fingerprint.into_inner().unwrap()).unwrap();
        fs::write(staged.join("witness"), "").unwrap();
        let state = open(root, 2).unwrap();
        assert_eq!((state.count(), root.join("state-2/witness").exists()), (2, is_resumed));
        advance(&state, &model, last_index + 1);
    }
}
