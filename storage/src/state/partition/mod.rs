//! The state of a node as independent databases, each with its own threads
//! (docs/internals/decisions/0021-state-partitions.md). A Raft group is wholly in one partition.

mod copy;
pub(crate) mod layout;
mod parallel;
mod repartition;
mod sizing;

use std::{io, path::Path};

use bytes::Bytes;
use jindou_core::model::{
    id::RaftGroupId,
    row::{Persist, Read},
};

use self::sizing::{BUFFER_SIZE_MIN, PARTITION_COUNT_MAX};
pub use self::sizing::{Partition, Partitioning};
use super::{DiskState, OnSynced, StateOptions, StateStorage, sync_barrier::SyncBarrier};
use crate::{
    completion::{CompletionSender, Done},
    disk::free_space::Volume,
    error::OpenError,
    keyspace::Table,
    raft_log::OnFatal,
};

/// Queries the file system of the data directory.
pub(crate) type VolumeProbe<'a> = &'a (dyn Fn() -> io::Result<Volume> + Sync);

/// Routes each request to the partition of its Raft group.
pub struct PartitionedState {
    /// Never empty.
    partitions: Vec<DiskState>,
}

impl PartitionedState {
    /// Opens the state in the locked data directory `root`, after repartitioning it if that is due.
    /// `options` are the limits of the whole node; each partition gets a share, and its own path.
    pub fn open(
        root: &Path,
        partitioning: Partitioning,
        options: &StateOptions,
        on_fatal: &OnFatal,
        on_synced: &OnSynced,
    ) -> Result<Self, OpenError> {
        Self::open_on(&|| Volume::of(root), root, partitioning, options, on_fatal, on_synced)
    }

    pub(crate) fn open_on(
        volume: VolumeProbe<'_>,
        root: &Path,
        partitioning: Partitioning,
        options: &StateOptions,
        on_fatal: &OnFatal,
        on_synced: &OnSynced,
    ) -> Result<Self, OpenError> {
        let count = repartition::run_if_due(root, partitioning, options, volume, on_fatal)?;
        if u64::from(count) * BUFFER_SIZE_MIN > options.buffer_size_max {
            tracing::warn!(
                partitions = count,
                "too little memory for the state partitions; node may be killed under load"
            );
        }
        let partitions = parallel::map(Partition::all(count), |partition| {
            let options = partition.options(layout::database(root, partition), options);
            DiskState::open(&options, on_fatal.clone(), on_synced.clone())
        })?;
        Ok(Self { partitions })
    }

    /// The number of partitions.
    pub fn count(&self) -> u16 {
        u16::try_from(self.partitions.len()).unwrap_or(u16::MAX)
    }

    pub(crate) fn partitions(&self) -> &[DiskState] {
        &self.partitions
    }

    /// The replicated keyspaces of all partitions that have not failed.
    pub(crate) fn keyspaces(&self) -> Vec<fjall::Keyspace> {
        let of = |state: &DiskState| {
            state.with_store(|store| Ok(Table::ALL.map(|table| store.tables().get(table).clone())))
        };
        self.partitions.iter().flat_map(of).flatten().collect()
    }

    /// Stops all partitions concurrently ([`DiskState::stop`]).
    pub fn stop(&self) {
        self.partitions.iter().for_each(DiskState::begin_stop);
        self.partitions.iter().for_each(DiskState::stop);
    }

    #[expect(clippy::indexing_slicing, reason = "the index is a remainder of the length")]
    pub(crate) fn of(&self, raft_group: RaftGroupId) -> &DiskState {
        &self.partitions[usize::from(Partition::of(raft_group, self.count()).index)]
    }
}

impl Drop for PartitionedState {
    fn drop(&mut self) {
        self.stop();
    }
}

impl StateStorage for PartitionedState {
    fn persist(&self, persist: Persist, from: &CompletionSender) {
        self.of(persist.raft_group).persist(persist, from);
    }

    fn read(&self, raft_group: RaftGroupId, read: Read, done: Done) {
        self.of(raft_group).read(raft_group, read, done);
    }

    fn open_raft_group(&self, raft_group: RaftGroupId, done: Done) {
        self.of(raft_group).open_raft_group(raft_group, done);
    }

    fn snapshot(&self, raft_group: RaftGroupId, done: Done) {
        self.of(raft_group).snapshot(raft_group, done);
    }

    fn install_begin(&self, raft_group: RaftGroupId, done: Done) {
        self.of(raft_group).install_begin(raft_group, done);
    }

    fn install_chunk(&self, raft_group: RaftGroupId, chunk: Bytes, done: Done) {
        self.of(raft_group).install_chunk(raft_group, chunk, done);
    }

    fn install_end(&self, raft_group: RaftGroupId, done: Done) {
        self.of(raft_group).install_end(raft_group, done);
    }

    fn hash(&self, raft_group: RaftGroupId, done: Done) {
        self.of(raft_group).hash(raft_group, done);
    }

    fn sync(&self, done: Done) {
        let barrier = SyncBarrier::new(self.partitions.len(), done);
        self.partitions.iter().for_each(|partition| partition.sync_with(barrier.clone()));
    }

    fn queue_size(&self) -> usize {
        self.partitions.iter().map(DiskState::queue_size).sum()
    }

    fn is_congested(&self, raft_group: RaftGroupId) -> bool {
        let state = self.of(raft_group);
        state.queue_size() > state.options.partition.queue_size_max(state.options.buffer_size_max)
    }
}
