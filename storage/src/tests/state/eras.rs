//! Partitioning of the message index.

use std::{collections::BTreeSet, ops::RangeInclusive, path::Path, sync::Arc};

use jindou_core::{
    id::SlotId,
    row::{Row, Sought},
};

use super::{
    SLOT, find, group, message, options, persist,
    snapshots::{chunks, install},
};
use crate::{
    StateLane, StateOptions, StateStorage,
    keyspace::lookup,
    tests::{Client, no_failure},
};

const NEIGHBOUR: SlotId = SlotId(SLOT.0 + 1);

/// Uses 32 entries per partition.
fn lane(path: &Path) -> StateLane {
    gathering(path, 1)
}

fn gathering(path: &Path, new_hints_max: usize) -> StateLane {
    let options = StateOptions { new_hints_max, ..options(path) };
    StateLane::open(&options, no_failure(), Arc::new(|_| {})).unwrap()
}

/// A commit for each message.
fn store(lane: &StateLane, client: &Client, slot: SlotId, seqs: RangeInclusive<u64>) {
    for seq in seqs {
        lane.persist(persist(slot, seq, vec![Row::Message(message(seq, 5))]), &client.sender);
        lane.sync(client.done());
        client.last().unwrap();
    }
}

fn all_are_found(lane: &StateLane, client: &Client, seqs: RangeInclusive<u64>) {
    for seq in seqs {
        let id = i64::try_from(seq).unwrap() * 1000;
        let sought = vec![Sought::Id(id), Sought::Newest(format!("no-{seq}").into())];
        assert_eq!(find(lane, client, group(), sought), [Some(seq), Some(seq)]);
    }
}

/// The partitions with entries for a Raft group, and those entries' sorted seqs.
fn placed(path: &Path, slot: SlotId) -> (BTreeSet<u32>, Vec<u64>) {
    let database = fjall::Database::builder(path.join("state")).open().unwrap();
    let keyspace = database.keyspace(lookup::NAME, Default::default).unwrap();
    let (mut eras, mut seqs) = (BTreeSet::new(), Vec::new());
    for era in 0..20 {
        for row in keyspace.prefix(lookup::slot_prefix(era, slot)) {
            eras.insert(era);
            seqs.extend(lookup::decode(&row.value().unwrap()).unwrap().map(|hint| hint.seq));
        }
    }
    seqs.sort_unstable();
    (eras, seqs)
}

/// Each message has two index entries.
fn twice(seqs: RangeInclusive<u64>) -> Vec<u64> {
    seqs.flat_map(|seq| [seq; 2]).collect()
}

#[test]
fn messages_of_all_eras_are_found_and_a_start_goes_on_in_the_last() {
    let (dir, client) = (tempfile::tempdir().unwrap(), Client::new());
    for last in [10, 20, 30, 40, 50] {
        let lane = lane(dir.path());
        store(&lane, &client, SLOT, last - 9..=last);
        all_are_found(&lane, &client, 1..=last);
    }
    assert_eq!(placed(dir.path(), SLOT), ((0..=3).collect(), twice(1..=50)));
}

#[test]
fn hints_that_were_on_their_way_at_a_start_get_one_place_in_one_era() {
    let (dir, client) = (tempfile::tempdir().unwrap(), Client::new());
    // The buffer holds 400 entries and a partition 12,800. Each single-message commit merges 64.
    let many = |lane: &StateLane, seqs: RangeInclusive<u64>| {
        let (last, rows) = (*seqs.end(), seqs.map(|seq| Row::Message(message(seq, 5))).collect());
        lane.persist(persist(SLOT, last, rows), &client.sender);
        lane.sync(client.done());
        client.last().unwrap();
    };
    let lane = gathering(dir.path(), 400);
    many(&lane, 1..=12_610);
    many(&lane, 12_611..=18_900);
    // These would fill the second partition, but are only partly merged.
    many(&lane, 18_901..=19_099);
    store(&lane, &client, SLOT, 19_100..=19_101);
    drop(lane);
    let (eras, seqs) = placed(dir.path(), SLOT);
    assert_eq!(eras, [0, 1].into());
    assert!((2 * 18_901..2 * 19_100).contains(&seqs.len()), "{}", seqs.len());
    let lane = gathering(dir.path(), 400);
    all_are_found(&lane, &client, 18_890..=19_101);
    store(&lane, &client, SLOT, 19_102..=19_140);
    all_are_found(&lane, &client, 18_890..=19_140);
    drop(lane);
    let (eras, seqs) = placed(dir.path(), SLOT);
    assert_eq!(eras, [0, 1, 2].into());
    assert!(seqs.chunk_by(|a, b| a == b).all(|hints| hints.len() == 2));
}

#[test]
fn a_snapshot_replaces_the_hints_of_its_slot_in_every_era() {
    let (dir, client) = (tempfile::tempdir().unwrap(), Client::new());
    let lane = lane(dir.path());
    store(&lane, &client, SLOT, 1..=3);
    let early = chunks(&lane, &client, SLOT);
    for seq in 4..=35 {
        store(&lane, &client, SLOT, seq..=seq);
        store(&lane, &client, NEIGHBOUR, seq..=seq);
    }
    install(&lane, &client, SLOT, &early).unwrap();
    all_are_found(&lane, &client, 1..=3);
    drop(lane);
    assert_eq!(placed(dir.path(), SLOT), ([4].into(), twice(1..=3)));
    assert_eq!(placed(dir.path(), NEIGHBOUR), ((0..=4).collect(), twice(4..=35)));
}
