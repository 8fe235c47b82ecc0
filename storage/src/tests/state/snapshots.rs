//! Snapshot export and installation.

use bytes::Bytes;
use jindou_core::model::{id::RaftGroupId, row::Row};

use super::{RAFT_GROUP, at, group, message, messages, on_both, persist, small_state};
use crate::{
    MemoryState, Outcome, StateStorage, StorageError,
    tests::{Client, opened, small_dir, snapshot},
};

pub(super) fn chunks(
    state: &dyn StateStorage,
    client: &Client,
    raft_group: RaftGroupId,
) -> Vec<Bytes> {
    state.snapshot(raft_group, client.done());
    let mut reader = snapshot(client.last().unwrap());
    let mut chunks = Vec::new();
    loop {
        reader.next(client.done());
        match client.last().unwrap() {
            Outcome::Chunk(Some(chunk)) => chunks.push(chunk),
            Outcome::Chunk(None) => return chunks,
            other => panic!("{other:?}"),
        }
    }
}

pub(super) fn install(
    state: &dyn StateStorage,
    client: &Client,
    raft_group: RaftGroupId,
    chunks: &[Bytes],
) -> Result<Outcome, StorageError> {
    state.install_begin(raft_group, client.done());
    for chunk in chunks {
        state.install_chunk(raft_group, chunk.clone(), client.done());
    }
    state.install_end(raft_group, client.done());
    client.last()
}

pub(super) fn hash(state: &dyn StateStorage, client: &Client, raft_group: RaftGroupId) -> u128 {
    state.hash(raft_group, client.done());
    match client.last().unwrap() {
        Outcome::Hash(hash) => hash,
        other => panic!("{other:?}"),
    }
}

/// Writes several chunks of data to a Raft group and its two neighbours.
fn filled(state: &dyn StateStorage, client: &Client, seqs: std::ops::RangeInclusive<u64>) {
    for raft_group in [RaftGroupId(6), RAFT_GROUP, RaftGroupId(8)] {
        for seq in seqs.clone() {
            let rows = vec![
                Row::Message(message(seq, 60_000)),
                Row::Sent { channel: group(), uid: "ann".into(), seq },
            ];
            state.persist(persist(raft_group, seq, rows), &client.sender);
        }
    }
}

#[test]
fn snapshot_reproduces_point_in_time_state() {
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let source = small_state(dirs[0].path());
    let target = small_state(dirs[1].path());
    let client = Client::new();
    filled(&source, &client, 1..=60);
    source.snapshot(RAFT_GROUP, client.done());
    let mut reader = snapshot(client.last().unwrap());
    assert_eq!(reader.applied, Some(at(60)));
    let expected = hash(&source, &client, RAFT_GROUP);
    // Later writes are not in the snapshot.
    filled(&source, &client, 61..=70);
    filled(&target, &client, 1..=3);
    let neighbour = hash(&target, &client, RaftGroupId(8));
    target.install_begin(RAFT_GROUP, client.done());
    let mut count = 0;
    loop {
        reader.next(client.done());
        let Outcome::Chunk(Some(chunk)) = client.last().unwrap() else {
            break;
        };
        count += 1;
        target.install_chunk(RAFT_GROUP, chunk, client.done());
    }
    assert!(count > 2, "{count} chunks");
    target.install_end(RAFT_GROUP, client.done());
    let raft_group = opened(client.last().unwrap());
    assert_eq!(raft_group.rows.applied, Some(at(60)));
    assert_eq!(hash(&target, &client, RAFT_GROUP), expected);
    assert_eq!(hash(&target, &client, RaftGroupId(8)), neighbour);
    drop(target);
    let target = small_state(dirs[1].path());
    assert_eq!(hash(&target, &client, RAFT_GROUP), expected);
}

#[test]
fn requests_after_install_see_new_rows() {
    on_both(|state, client| {
        filled(state, client, 1..=60);
        let short = chunks(state, client, RAFT_GROUP);
        filled(state, client, 61..=70);
        state.install_begin(RAFT_GROUP, client.done());
        for chunk in short {
            state.install_chunk(RAFT_GROUP, chunk, client.done());
        }
        state.install_end(RAFT_GROUP, client.done());
        let rows = vec![Row::Message(message(61, 10)), Row::Message(message(62, 10))];
        state.persist(persist(RAFT_GROUP, 61, rows), &client.sender);
        assert_eq!(messages(state, client, (60, u64::MAX), usize::MAX, true), [60, 61, 62]);
    });
}

#[test]
fn corrupt_snapshot_leaves_old_rows() {
    on_both(|state, client| {
        filled(state, client, 1..=60);
        let good = chunks(state, client, RAFT_GROUP);
        let before = hash(state, client, RAFT_GROUP);
        let mut flipped = good.clone();
        let mut bytes = flipped[1].to_vec();
        bytes[5000] ^= 1;
        flipped[1] = bytes.into();
        let mut swapped = good.clone();
        swapped.swap(0, 1);
        let missing = &good[..good.len() - 1];
        for bad in [&flipped[..], &swapped[..], missing] {
            state.install_begin(RAFT_GROUP, client.done());
            for chunk in bad {
                state.install_chunk(RAFT_GROUP, chunk.clone(), client.done());
            }
            state.install_end(RAFT_GROUP, client.done());
            let mut responses = client.wait_all();
            assert!(responses.pop_last().unwrap().1.is_err());
            assert_eq!(hash(state, client, RAFT_GROUP), before);
        }
        state.install_chunk(RAFT_GROUP, good[0].clone(), client.done());
        assert!(client.last().is_err(), "chunk accepted without install_begin");
        assert!(install(state, client, RAFT_GROUP, &good).is_ok());
        assert_eq!(hash(state, client, RAFT_GROUP), before);
    });
}

#[test]
fn abandoned_snapshots_are_cleaned_up() {
    let dir = tempfile::tempdir().unwrap();
    let disk = small_state(dir.path());
    let client = Client::new();
    filled(&disk, &client, 1..=20);
    for _ in 0..20 {
        disk.snapshot(RAFT_GROUP, client.done());
        drop(snapshot(client.last().unwrap()));
    }
    disk.install_begin(RAFT_GROUP, client.done());
    client.last().unwrap();
    drop(disk);
    // Startup deletes the unfinished install.
    drop(small_state(dir.path()));
    let left = std::fs::read_dir(dir.path().join("install")).unwrap().count();
    assert_eq!(left, 0);
}

#[test]
fn chunks_and_hashes_do_not_depend_on_runs() {
    let (dir, client) = (small_dir(), Client::new());
    let export = |state: &dyn StateStorage| {
        // The first chunk ends within a run.
        let rows = (1..=1_500).map(|seq| Row::Message(message(seq, 1_000))).collect();
        state.persist(persist(RAFT_GROUP, 1, rows), &client.sender);
        (chunks(state, &client, RAFT_GROUP), hash(state, &client, RAFT_GROUP))
    };
    let (on_disk, in_memory) = (export(&small_state(dir.path())), export(&MemoryState::new()));
    assert_eq!(on_disk.0.len(), 2);
    assert!(on_disk == in_memory);
}
