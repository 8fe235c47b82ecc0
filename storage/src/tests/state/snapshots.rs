//! Snapshot export and installation.

use bytes::Bytes;
use jindou_core::{id::SlotId, row::Row};

use super::{SLOT, at, group, message, messages, on_both, persist, small_lane};
use crate::{
    Outcome, StateStorage, StorageError,
    tests::{Client, opened, snapshot},
};

pub(super) fn chunks(state: &dyn StateStorage, client: &Client, slot: SlotId) -> Vec<Bytes> {
    state.snapshot(slot, client.done());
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
    slot: SlotId,
    chunks: &[Bytes],
) -> Result<Outcome, StorageError> {
    state.install_begin(slot, client.done());
    for chunk in chunks {
        state.install_chunk(slot, chunk.clone(), client.done());
    }
    state.install_end(slot, client.done());
    client.last()
}

pub(super) fn hash(state: &dyn StateStorage, client: &Client, slot: SlotId) -> u128 {
    state.hash(slot, client.done());
    match client.last().unwrap() {
        Outcome::Hash(hash) => hash,
        other => panic!("{other:?}"),
    }
}

/// Writes several chunks of data to a Raft group and its two neighbours.
fn filled(state: &dyn StateStorage, client: &Client, seqs: std::ops::RangeInclusive<u64>) {
    for slot in [SlotId(6), SLOT, SlotId(8)] {
        for seq in seqs.clone() {
            let rows = vec![
                Row::Message(message(seq, 60_000)),
                Row::Sent { channel: group(), uid: "ann".into(), seq },
            ];
            state.persist(persist(slot, seq, rows), &client.sender);
        }
    }
}

#[test]
fn a_snapshot_is_one_moment_and_becomes_the_same_state_elsewhere() {
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let source = small_lane(dirs[0].path());
    let target = small_lane(dirs[1].path());
    let client = Client::new();
    filled(&source, &client, 1..=60);
    source.snapshot(SLOT, client.done());
    let mut reader = snapshot(client.last().unwrap());
    assert_eq!(reader.applied, Some(at(60)));
    let expected = hash(&source, &client, SLOT);
    // Later writes are not in the snapshot.
    filled(&source, &client, 61..=70);
    filled(&target, &client, 1..=3);
    let neighbour = hash(&target, &client, SlotId(8));
    target.install_begin(SLOT, client.done());
    let mut count = 0;
    loop {
        reader.next(client.done());
        let Outcome::Chunk(Some(chunk)) = client.last().unwrap() else {
            break;
        };
        count += 1;
        target.install_chunk(SLOT, chunk, client.done());
    }
    assert!(count > 2, "{count} chunks");
    target.install_end(SLOT, client.done());
    let slot = opened(client.last().unwrap());
    assert_eq!(slot.rows.applied, Some(at(60)));
    assert_eq!(hash(&target, &client, SLOT), expected);
    assert_eq!(hash(&target, &client, SlotId(8)), neighbour);
    drop(target);
    let target = small_lane(dirs[1].path());
    assert_eq!(hash(&target, &client, SLOT), expected);
}

#[test]
fn what_comes_behind_the_end_of_an_install_meets_the_new_rows() {
    on_both(|state, client| {
        filled(state, client, 1..=60);
        let short = chunks(state, client, SLOT);
        filled(state, client, 61..=70);
        state.install_begin(SLOT, client.done());
        for chunk in short {
            state.install_chunk(SLOT, chunk, client.done());
        }
        state.install_end(SLOT, client.done());
        let rows = vec![Row::Message(message(61, 10)), Row::Message(message(62, 10))];
        state.persist(persist(SLOT, 61, rows), &client.sender);
        assert_eq!(messages(state, client, (60, u64::MAX), usize::MAX, true), [60, 61, 62]);
    });
}

#[test]
fn a_damaged_snapshot_leaves_the_old_rows() {
    on_both(|state, client| {
        filled(state, client, 1..=60);
        let good = chunks(state, client, SLOT);
        let before = hash(state, client, SLOT);
        let mut flipped = good.clone();
        let mut bytes = flipped[1].to_vec();
        bytes[5000] ^= 1;
        flipped[1] = bytes.into();
        let mut swapped = good.clone();
        swapped.swap(0, 1);
        let missing = &good[..good.len() - 1];
        for bad in [&flipped[..], &swapped[..], missing] {
            state.install_begin(SLOT, client.done());
            for chunk in bad {
                state.install_chunk(SLOT, chunk.clone(), client.done());
            }
            state.install_end(SLOT, client.done());
            let mut answers = client.settle();
            assert!(answers.pop_last().unwrap().1.is_err());
            assert_eq!(hash(state, client, SLOT), before);
        }
        state.install_chunk(SLOT, good[0].clone(), client.done());
        assert!(client.last().is_err(), "chunk accepted without install_begin");
        assert!(install(state, client, SLOT, &good).is_ok());
        assert_eq!(hash(state, client, SLOT), before);
    });
}

#[test]
fn chunks_never_asked_for_cost_nothing_when_dropped() {
    let dir = tempfile::tempdir().unwrap();
    let lane = small_lane(dir.path());
    let client = Client::new();
    filled(&lane, &client, 1..=20);
    for _ in 0..20 {
        lane.snapshot(SLOT, client.done());
        drop(snapshot(client.last().unwrap()));
    }
    lane.install_begin(SLOT, client.done());
    client.last().unwrap();
    drop(lane);
    // Startup deletes the unfinished install.
    drop(small_lane(dir.path()));
    let left = std::fs::read_dir(dir.path().join("install")).unwrap().count();
    assert_eq!(left, 0);
}
