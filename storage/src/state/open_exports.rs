//! Tracks a partition's exports, to limit the memory that they retain and for the purge to await them.
//!
//! An export retains the memtables of the moment at which it began, also after they are flushed.
//! Exports that begin at about the same time share them.

use std::sync::{Arc, Weak};

use jindou_core::model::id::RaftGroupId;

use super::read::{GroupRows, Reader};
use crate::{error::StorageError, fjall_internals::detached::Memtables};

/// The memory that snapshots may retain before another is refused, in memtables of messages.
const MEMTABLE_COUNT_MAX: u64 = 2;

/// Only snapshots are limited here, because many can wait for slow receivers at once.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Snapshot,
    /// Limited by number instead: backups in `backup/pins.rs`, and a verification to one hash.
    BackupOrHash,
}

pub(super) struct OpenExports {
    exports: Vec<(Purpose, Weak<Memtables>)>,
    size_max: u64,
}

impl OpenExports {
    pub(super) fn new(memtable_size_max: u64) -> Self {
        Self { exports: Vec::new(), size_max: memtable_size_max.saturating_mul(MEMTABLE_COUNT_MAX) }
    }

    /// Starts an export of `view`, which must be current. Fails if earlier ones retain too much.
    pub(super) fn open(
        &mut self,
        purpose: Purpose,
        view: Reader,
        raft_group: RaftGroupId,
    ) -> Result<GroupRows, StorageError> {
        self.exports.retain(|(_, memtables)| memtables.strong_count() > 0);
        let current = Arc::new(view.memtables());
        let earlier = self.exports.iter().filter(|(other, _)| *other == purpose);
        let earlier = earlier.filter_map(|(_, memtables)| memtables.upgrade());
        if purpose == Purpose::Snapshot && current.size_of_others(earlier) > self.size_max {
            return Err(StorageError::Read("too many snapshots are in progress".into()));
        }
        self.exports.push((purpose, Arc::downgrade(&current)));
        Ok(view.into_group_rows(raft_group, current))
    }

    /// Returns a check of whether all exports that are open now have ended.
    pub(super) fn watch(&self) -> impl Fn() -> bool + Send + use<> {
        let exports = self.exports.clone();
        move || exports.iter().all(|(_, memtables)| memtables.strong_count() == 0)
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use std::path::Path;

    use jindou_core::model::{
        id::{LogId, ShardId},
        row::{Persist, Row},
    };

    use super::*;
    use crate::{
        DiskState, Outcome, SnapshotReader, StateOptions, StateStorage as _, completions,
        keyspace::Table,
        state::purge::StatePurge,
        tests::{no_failure, small_dir},
        wait,
    };

    const GROUP: RaftGroupId = RaftGroupId(1);

    /// Exports may retain 20,000 bytes.
    fn open(path: &Path) -> DiskState {
        let defaults = StateOptions::new(path.join("state"), path.join("install"));
        let options = StateOptions { memtable_size_max: 10_000, ..defaults };
        DiskState::open(&options, no_failure(), Arc::new(|_| {})).unwrap()
    }

    /// Overwrites the only row.
    fn write(state: &DiskState, index: u64, size: usize) {
        let rows = vec![Row::ClusterKey { key: "key".into(), value: vec![7; size].into() }];
        let applied = LogId { term: 1, node: 1, index };
        let (sender, _) = completions(ShardId(0), Arc::new(|| {}));
        state.persist(Persist { raft_group: GROUP, applied, time_ms: 0, rows }, &sender);
    }

    fn snapshot(state: &DiskState) -> SnapshotReader {
        let Ok(Outcome::Snapshot(reader)) = wait(|done| state.snapshot(GROUP, done)) else {
            panic!("no snapshot");
        };
        reader
    }

    fn read_size(reader: &mut SnapshotReader) -> usize {
        let mut size = 0;
        while let Outcome::Chunk(Some(chunk)) = wait(|done| reader.next(done)).unwrap() {
            size += chunk.len();
        }
        size
    }

    #[test]
    fn stalled_exports_retain_bounded_memory() {
        let dir = small_dir();
        let state = open(dir.path());
        write(&state, 1, 100);
        let (mut first, _backup) = (snapshot(&state), state.export(GROUP).unwrap().unwrap());
        write(&state, 2, 30_000);
        let mut second = snapshot(&state);
        assert!(!second.is_refused, "it shares the memtables of the first");
        let open_count = state.with_store(|store| {
            let count = store.database().supervisor.snapshot_tracker.open_snapshots();
            assert!(store.sealer().try_seal(store.tables().get(Table::Cluster))?);
            Ok(count)
        });
        assert_eq!(open_count.unwrap(), 0, "a fjall snapshot retains all later memtables");

        let mut third = snapshot(&state);
        assert!(third.is_refused && wait(|done| third.next(done)).is_err());
        assert_eq!(third.applied, second.applied);
        wait(|done| state.hash(GROUP, done)).unwrap();
        state.export(GROUP).unwrap().unwrap();

        // A reader stays open while its snapshot is installed, but retains nothing.
        assert_eq!(read_size(&mut second) - read_size(&mut first), 30_000 - 100);
        assert!(!snapshot(&state).is_refused);
    }

    #[test]
    fn purge_sees_the_end_of_earlier_exports() {
        let dir = small_dir();
        let state = open(dir.path());
        write(&state, 1, 100);
        let (mut reader, backup) = (snapshot(&state), state.export(GROUP).unwrap());
        let have_ended = StatePurge::new(&state).unwrap().watch_exports().unwrap();
        let _later = snapshot(&state);
        read_size(&mut reader);
        assert!(!have_ended());
        drop(backup);
        assert!(have_ended());
    }
}
