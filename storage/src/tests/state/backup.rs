//! Snapshots and the change feed, as a backup reads them.

use std::{collections::BTreeSet, path::Path, sync::Arc, time::Duration};

use bytes::Bytes;
use jindou_backup::{Dependency, entries, records};
use jindou_core::model::{
    id::{ChannelId, RaftGroupId},
    row::{Persist, Row},
};
use proptest::{collection::vec, prelude::*, sample::Index};

use super::{
    RAFT_GROUP,
    changes::{CHAT_GROUP, any_step, requests},
    message,
    model::Op,
    options, persist,
    snapshots::{chunks, hash, install},
};
use crate::{
    MemoryState, OnSynced, PartitionedState, Partitioning, StateStorage,
    backup::{BackupReader, ExportError, Pinned, record},
    empty_snapshot,
    strategies::any_row,
    tests::{Client, no_failure, small_dir},
};

struct Node {
    reader: BackupReader,
    state: Arc<PartitionedState>,
    client: Client,
}

impl Node {
    fn open(root: &Path, partition_count: u16) -> Self {
        let (options, on_synced): (_, OnSynced) = (options(root), Arc::new(|_| {}));
        let partitioning = Partitioning::AtLeast(partition_count);
        let state = PartitionedState::open(root, partitioning, &options, &no_failure(), &on_synced);
        let state = Arc::new(state.unwrap());
        Self {
            reader: BackupReader::new(state.clone(), options.feed),
            state,
            client: Client::new(),
        }
    }

    fn renew(&self) {
        self.reader.renew(Duration::from_hours(1), usize::MAX).unwrap();
    }

    fn apply(&self, raft_group: RaftGroupId, index: u64, rows: Vec<Row>) {
        self.state.persist(persist(raft_group, index, rows), &self.client.sender);
    }

    /// Also checks the key order.
    fn pages(&self, pinned: Pinned) -> Vec<Bytes> {
        let pages = (0..).map(|number| self.reader.read_page(pinned.id, number).unwrap());
        let pages: Vec<_> = pages.take_while(|page| !page.is_empty()).collect();
        self.reader.close_snapshot(pinned.id);
        let keys = pages.iter().flat_map(|page| records(page)).map(|record| record.unwrap().key);
        assert!(keys.is_sorted_by(|a, b| a < b));
        pages
    }

    fn indexes(&self, after: u64) -> Result<Vec<u64>, ExportError> {
        let page = self.reader.read_feed(RAFT_GROUP, after, usize::MAX)?;
        Ok(entries(&page).map(|entry| entry.unwrap().index).collect())
    }
}

/// Also checks that copying an encoded row gave the same record as encoding it.
fn decode(page: &[u8]) -> Vec<Row> {
    let rows = records(page).map(Result::unwrap).map(|found| {
        let row = record::decode(found.key, found.value).unwrap();
        let (key, value) = record::encode(&row).unwrap().unwrap();
        assert_eq!((&*key, value.as_deref()), (found.key, found.value));
        row
    });
    rows.collect()
}

/// Takes a snapshot after one of the entries, reads it after the last, and replays the feed onto it.
fn check_replay(mut log: Vec<Vec<Row>>, cut: Index) {
    let dir = small_dir();
    let (node, copy) = (Node::open(dir.path(), 1), MemoryState::new());
    log.insert(0, Vec::new());
    let (cut, mut pinned) = (cut.index(log.len()) as u64, None);
    let original = MemoryState::new();
    for (index, rows) in (0..).zip(log) {
        if index <= cut {
            original.persist(persist(RAFT_GROUP, index, rows.clone()), &node.client.sender);
        }
        node.apply(RAFT_GROUP, index, rows);
        node.apply(RaftGroupId(8), index, vec![Row::Message(message(index + 1, 10))]);
        if index == cut {
            node.renew();
            pinned = node.reader.open_snapshot(RAFT_GROUP).ok();
        }
    }
    let hash = |state: &dyn StateStorage| hash(state, &node.client, RAFT_GROUP);
    let (expected, pinned) = (hash(&*node.state), pinned.unwrap());
    let replay = |index: u64, page: &[u8]| {
        copy.persist(persist(RAFT_GROUP, index, decode(page)), &node.client.sender);
    };
    replay(pinned.index, &node.pages(pinned).concat());
    assert_eq!(hash(&copy), hash(&original));
    let feed = node.reader.read_feed(RAFT_GROUP, pinned.index, usize::MAX).unwrap();
    entries(&feed).map(Result::unwrap).for_each(|entry| replay(entry.index, entry.records));
    assert_eq!(hash(&copy), expected);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(6))]

    #[test]
    fn snapshot_and_feed_reproduce_every_table(log in vec(vec(any_row(), 0..12), 0..60), cut: Index) {
        let mut stored = BTreeSet::new();
        let mut is_valid = |row: &Row| match row {
            Row::Message(new) => stored.insert((new.channel.clone(), new.seq)),
            Row::Membership(_) => false,
            _ => true,
        };
        let log = log.into_iter().map(|rows| rows.into_iter().filter(&mut is_valid).collect());
        check_replay(log.collect(), cut);
    }

    #[test]
    fn snapshot_and_feed_reproduce_changed_histories(
        steps in vec((any_step(), "[gh]"), 0..150),
        cut in any::<Index>(),
    ) {
        let (model, client, mut log) = (MemoryState::new(), Client::new(), Vec::new());
        for (step, id) in steps {
            let last = requests(step, ChannelId::new(id, 2), &model, &client).pop();
            if let Some(Op::Persist(_, rows)) = last {
                model.persist(persist(CHAT_GROUP, 1, rows.clone()), &client.sender);
                log.push(rows);
            }
        }
        check_replay(log, cut);
    }
}

#[test]
fn snapshot_is_independent_of_group_and_runs_and_outlives_its_replica() {
    let dir = small_dir();
    let (node, other) = (Node::open(dir.path(), 2), RaftGroupId(8));
    let rows: Vec<_> = (1..=900).map(|seq| Row::Message(message(seq, 1000))).collect();
    node.apply(RAFT_GROUP, 1, rows.clone());
    for (index, part) in (1..).zip(rows.chunks(449)) {
        node.apply(other, index, part.to_vec());
        hash(&*node.state, &node.client, other);
    }
    node.apply(other, 4, vec![Row::Membership("voters".into())]);
    let pinned = [RAFT_GROUP, other].map(|group| node.reader.open_snapshot(group).unwrap());
    assert_eq!(pinned.map(|pinned| pinned.index), [1, 4]);
    install(&*node.state, &node.client, other, &[empty_snapshot(other)]).unwrap();
    assert!(matches!(node.reader.open_snapshot(other), Err(ExportError::NoReplica)));

    let [first, second] = pinned.map(|pinned| node.pages(pinned));
    assert_eq!((first.len(), decode(&first.concat()).len()), (4, rows.len()));
    assert!(first.concat() == second.concat());
}

#[test]
fn feed_has_times_dependencies_and_entries_without_records() {
    let dir = small_dir();
    let (node, target) = (Node::open(dir.path(), 1), RaftGroupId(3));
    node.renew();
    node.apply(RAFT_GROUP, 1, vec![Row::Membership("voters".into())]);
    let rows = vec![
        Row::Received { source: RaftGroupId(2), index: 40 },
        Row::Outbox { target, index: 1, changes: None },
        Row::Outbox { target, index: 2, changes: Some("new".into()) },
    ];
    let timed = Persist { time_ms: 1234, ..persist(RAFT_GROUP, 2, rows) };
    node.state.persist(timed, &node.client.sender);
    node.apply(RAFT_GROUP, 3, Vec::new());

    let page = node.reader.read_feed(RAFT_GROUP, 0, usize::MAX).unwrap();
    let found: Vec<_> = entries(&page)
        .map(Result::unwrap)
        .map(|entry| (entry.index, entry.time_ms, decode(entry.records).len(), entry.dependencies))
        .collect();
    let dependencies = vec![
        Dependency::Received { source: 3, index: 40 },
        Dependency::Confirmed { target: 4, index: 1 },
    ];
    assert_eq!(found, [(1, 0, 0, vec![]), (2, 1234, 3, dependencies), (3, 0, 0, vec![])]);
}

#[test]
fn late_lease_install_and_restart_are_gaps() {
    let dir = small_dir();
    let starts_after = |node: &Node, index: u64| {
        assert!(matches!(node.indexes(index - 1), Err(ExportError::Gap)));
        assert!(node.indexes(index).unwrap().is_empty());
        node.apply(RAFT_GROUP, index + 1, Vec::new());
        assert!(matches!(node.indexes(index - 1), Err(ExportError::Gap)));
        assert_eq!(node.indexes(index).unwrap(), [index + 1]);
    };
    let node = Node::open(dir.path(), 1);
    assert!(matches!(node.indexes(0), Err(ExportError::NoReplica)));
    node.apply(RAFT_GROUP, 1, Vec::new());
    assert!(matches!(node.indexes(1), Err(ExportError::Gap)));
    node.renew();
    starts_after(&node, 1);

    let leader = MemoryState::new();
    leader.persist(persist(RAFT_GROUP, 9, vec![Row::Message(message(1, 5))]), &node.client.sender);
    let snapshot = chunks(&leader, &node.client, RAFT_GROUP);
    install(&*node.state, &node.client, RAFT_GROUP, &snapshot).unwrap();
    starts_after(&node, 9);

    drop(node);
    let node = Node::open(dir.path(), 1);
    node.renew();
    starts_after(&node, 10);

    install(&*node.state, &node.client, RAFT_GROUP, &[empty_snapshot(RAFT_GROUP)]).unwrap();
    assert!(matches!(node.indexes(11), Err(ExportError::NoReplica)));
    node.reader.close();
    assert!(matches!(node.indexes(11), Err(ExportError::Storage(_))));
}
