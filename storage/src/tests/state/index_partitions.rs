//! Partitioning of the message index.

use std::{collections::BTreeSet, ops::RangeInclusive, path::Path, sync::Arc};

use jindou_core::model::{
    change::{Change, ChangeBatch, ChangeTime, Operation},
    id::RaftGroupId,
    message::Message,
    row::{MessageSelector, Read, Row, Rows},
};

use super::{
    RAFT_GROUP, find, group, message, options, persist, rows,
    snapshots::{chunks, install},
};
use crate::{
    DiskState, StateOptions, StateStorage,
    keyspace::index::lookup,
    tests::{Client, no_failure},
};

const NEIGHBOUR: RaftGroupId = RaftGroupId(RAFT_GROUP.0 + 1);

/// Uses 32 entries per partition.
fn open_state(path: &Path) -> DiskState {
    open_with_buffer(path, 1)
}

fn open_with_buffer(path: &Path, index_buffer_max: usize) -> DiskState {
    let options = StateOptions { index_buffer_max, ..options(path) };
    DiskState::open(&options, no_failure(), Arc::new(|_| {})).unwrap()
}

/// A commit for each message.
fn store(disk: &DiskState, client: &Client, raft_group: RaftGroupId, seqs: RangeInclusive<u64>) {
    for seq in seqs {
        disk.persist(persist(raft_group, seq, vec![Row::Message(message(seq, 5))]), &client.sender);
        disk.sync(client.done());
        client.last().unwrap();
    }
}

fn assert_all_found(disk: &DiskState, client: &Client, seqs: RangeInclusive<u64>) {
    for seq in seqs {
        let id = i64::try_from(seq).unwrap() * 1000;
        let selectors =
            vec![MessageSelector::Id(id), MessageSelector::Newest(format!("no-{seq}").into())];
        assert_eq!(find(disk, client, group(), selectors), [Some(seq), Some(seq)]);
    }
}

/// The partitions with entries for a Raft group, and those entries' sorted seqs.
fn merged_entries(path: &Path, raft_group: RaftGroupId) -> (BTreeSet<u32>, Vec<u64>) {
    let database = fjall::Database::builder(path.join("state")).open().unwrap();
    let keyspace = database.keyspace(lookup::NAME, Default::default).unwrap();
    let (mut partitions, mut seqs) = (BTreeSet::new(), Vec::new());
    for partition in 0..20 {
        for row in keyspace.prefix(lookup::raft_group_prefix(partition, raft_group)) {
            partitions.insert(partition);
            seqs.extend(lookup::decode(&row.value().unwrap()).unwrap().map(|entry| entry.seq));
        }
    }
    seqs.sort_unstable();
    (partitions, seqs)
}

/// Each message has two index entries.
fn twice(seqs: RangeInclusive<u64>) -> Vec<u64> {
    seqs.flat_map(|seq| [seq; 2]).collect()
}

#[test]
fn lookup_spans_partitions_across_restarts() {
    let (dir, client) = (tempfile::tempdir().unwrap(), Client::new());
    for last in [10, 20, 30, 40, 50] {
        let disk = open_state(dir.path());
        store(&disk, &client, RAFT_GROUP, last - 9..=last);
        assert_all_found(&disk, &client, 1..=last);
    }
    assert_eq!(merged_entries(dir.path(), RAFT_GROUP), ((0..=3).collect(), twice(1..=50)));
}

#[test]
fn interrupted_merge_creates_no_duplicates() {
    let (dir, client) = (tempfile::tempdir().unwrap(), Client::new());
    // The buffer holds 400 entries and a partition 12,800. Each single-message commit merges 64.
    let many = |disk: &DiskState, seqs: RangeInclusive<u64>| {
        let (last, rows) = (*seqs.end(), seqs.map(|seq| Row::Message(message(seq, 5))).collect());
        disk.persist(persist(RAFT_GROUP, last, rows), &client.sender);
        disk.sync(client.done());
        client.last().unwrap();
    };
    let disk = open_with_buffer(dir.path(), 400);
    many(&disk, 1..=12_610);
    many(&disk, 12_611..=18_900);
    // These would fill the second partition, but are only partly merged.
    many(&disk, 18_901..=19_099);
    store(&disk, &client, RAFT_GROUP, 19_100..=19_101);
    drop(disk);
    let (partitions, seqs) = merged_entries(dir.path(), RAFT_GROUP);
    assert_eq!(partitions, [0, 1].into());
    assert!((2 * 18_901..2 * 19_100).contains(&seqs.len()), "{}", seqs.len());
    let disk = open_with_buffer(dir.path(), 400);
    assert_all_found(&disk, &client, 18_890..=19_101);
    store(&disk, &client, RAFT_GROUP, 19_102..=19_140);
    assert_all_found(&disk, &client, 18_890..=19_140);
    drop(disk);
    let (partitions, seqs) = merged_entries(dir.path(), RAFT_GROUP);
    assert_eq!(partitions, [0, 1, 2].into());
    assert!(seqs.chunk_by(|a, b| a == b).all(|entries| entries.len() == 2));
}

#[test]
fn snapshot_replaces_entries_in_all_partitions() {
    let (dir, client) = (tempfile::tempdir().unwrap(), Client::new());
    let disk = open_state(dir.path());
    store(&disk, &client, RAFT_GROUP, 1..=3);
    let early = chunks(&disk, &client, RAFT_GROUP);
    for seq in 4..=35 {
        store(&disk, &client, RAFT_GROUP, seq..=seq);
        store(&disk, &client, NEIGHBOUR, seq..=seq);
    }
    install(&disk, &client, RAFT_GROUP, &early).unwrap();
    assert_all_found(&disk, &client, 1..=3);
    drop(disk);
    assert_eq!(merged_entries(dir.path(), RAFT_GROUP), ([4].into(), twice(1..=3)));
    assert_eq!(merged_entries(dir.path(), NEIGHBOUR), ((0..=4).collect(), twice(4..=35)));
}

#[test]
fn removal_finds_the_copies_of_an_id_in_every_partition() {
    let (dir, client) = (tempfile::tempdir().unwrap(), Client::new());
    let disk = open_state(dir.path());
    for seq in [20, 40, 60] {
        store(&disk, &client, RAFT_GROUP, seq - 19..=seq - 1);
        let copy = Row::Message(Message { seq, ..Message::clone(&message(1, 5)) }.into());
        disk.persist(persist(RAFT_GROUP, seq, vec![copy]), &client.sender);
    }
    let operation = Operation::Revoke { ids: vec![1000] };
    let batch = ChangeBatch {
        channel: group(),
        changes: vec![Change { channel: group(), actor: "ann".into(), notify: false, operation }],
        client_rules: Vec::new(),
        time: ChangeTime { now_ms: 1, quorum_ms: 1 },
        retry_window_ms: 1,
        counter_base: 0,
        allows_receipts: false,
        creates_reaction_counts: true,
    };
    disk.read(RAFT_GROUP, Read::Plan(batch.into()), client.done());
    let Rows::Plan(plan) = rows(&client) else { panic!("no plan") };
    let seqs = Vec::from_iter(plan.patch.unwrap().events.iter().map(|event| event.seq));
    assert_eq!(seqs, [1, 20, 40, 60]);
}
