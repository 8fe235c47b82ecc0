//! Applied state for all Raft groups of a node: the [`StateStorage`] contract and its on-disk
//! implementation.

mod bloom_filter;
mod channel_index;
mod handle;
pub(crate) mod hash;
mod keyspace_options;
mod message_index;
mod messages;
mod migrate;
mod open_exports;
pub(crate) mod partition;
mod pending;
mod prefix_scanner;
pub(crate) mod purge;
pub(crate) mod read;
mod read_priority;
mod reader_pool;
mod request;
pub(crate) mod snapshot;
mod store;
mod sync_barrier;
mod writer;

use std::{fmt, sync::Arc};

use bytes::Bytes;
use jindou_core::model::{
    id::{LogId, RaftGroupId},
    row::{Persist, RaftGroupRows, Read},
};

pub use self::{
    channel_index::IndexBackfill,
    handle::{DiskState, STATE_SYNC_INTERVAL, StateOptions},
    partition::{Partition, PartitionedState, Partitioning},
};
pub(crate) use self::{keyspace_options::table_options, writer::lower_priority};
use crate::completion::{CompletionSender, Done};

/// Called on a state thread after an fsync, with the durable applied position of each Raft group
/// that advanced. Its log may be purged up to there.
pub type OnSynced = Arc<dyn Fn(&[(RaftGroupId, LogId)]) + Send + Sync>;

/// A Raft group's state when it is opened.
#[derive(Clone, Debug, Default)]
pub struct OpenedRaftGroup {
    /// The rows that a shard needs to start the group, including the applied position.
    pub rows: RaftGroupRows,
    /// The last Raft membership that was applied, as the caller wrote it.
    pub membership: Option<Bytes>,
}

/// A point-in-time view of a Raft group's rows, read in chunks of about 1 MiB. Pins that view until
/// dropped.
pub struct SnapshotReader {
    pub raft_group: RaftGroupId,
    /// The last applied entry in it.
    pub applied: Option<LogId>,
    /// The last membership in it.
    pub membership: Option<Bytes>,
    /// Earlier snapshots retain too much memory, so this one has no rows and [`Self::next`] fails.
    pub is_refused: bool,
    next: Box<dyn FnMut(Done) + Send>,
}

impl SnapshotReader {
    pub(crate) fn new(
        raft_group: RaftGroupId,
        applied: Option<LogId>,
        membership: Option<Bytes>,
        next: Box<dyn FnMut(Done) + Send>,
    ) -> Self {
        Self { raft_group, applied, membership, is_refused: false, next }
    }

    /// Requests the next chunk. Responds with [`Outcome::Chunk`](crate::Outcome::Chunk), which is
    /// `None` after the last. Chunks are opaque and checksummed, and must be installed in order.
    pub fn next(&mut self, done: Done) {
        (self.next)(done);
    }
}

impl fmt::Debug for SnapshotReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SnapshotReader")
            .field("slot", &self.raft_group)
            .field("applied", &self.applied)
            .finish_non_exhaustive()
    }
}

/// The only chunk of a snapshot without rows. Installing it deletes a Raft group's state.
pub fn empty_snapshot(raft_group: RaftGroupId) -> Bytes {
    snapshot::chunk::ChunkWriter::new(raft_group).finish()
}

/// The applied state of all Raft groups on a node. Every shard holds a handle.
///
/// A group's requests take effect in submission order, so a read sees every earlier [`Persist`].
/// Writes of different groups are not ordered, except by [`StateStorage::sync`]. No method
/// blocks. Writes are durable only after a sync; until then the Raft log is authoritative. After a
/// crash, each group is at or beyond its last synced position, with exactly that position's rows.
pub trait StateStorage: Send + Sync {
    /// Writes rows and the applied position atomically. Never rejects, so callers provide
    /// backpressure: a shard stops proposing until
    /// [`Completion::Persisted`](crate::Completion::Persisted) reports enough bytes to `from`, and
    /// log replay watches [`StateStorage::is_congested`].
    fn persist(&self, persist: Persist, from: &CompletionSender);

    /// Reads rows. Responds with [`Outcome::Rows`](crate::Outcome::Rows); errors arrive as
    /// [`Rows::Failed`](jindou_core::model::row::Rows::Failed), which can be passed straight to the shard.
    /// Reads may complete out of order, and an API caller's may expire.
    fn read(&self, raft_group: RaftGroupId, read: Read, done: Done);

    /// Loads the state needed to start a Raft group. Responds with
    /// [`Outcome::RaftGroup`](crate::Outcome::RaftGroup).
    fn open_raft_group(&self, raft_group: RaftGroupId, done: Done);

    /// Takes a snapshot, which may include unsynced rows. Responds with
    /// [`Outcome::Snapshot`](crate::Outcome::Snapshot).
    fn snapshot(&self, raft_group: RaftGroupId, done: Done);

    /// Starts receiving a snapshot, aborting any earlier install for the group. Its rows are
    /// unchanged until `install_end`.
    fn install_begin(&self, raft_group: RaftGroupId, done: Done);

    /// Adds the next chunk, in export order. Responds with `Done` once it is accepted.
    fn install_chunk(&self, raft_group: RaftGroupId, chunk: Bytes, done: Done);

    /// Atomically and durably replaces the group's rows with the received chunks. Responds with the
    /// new state as [`Outcome::RaftGroup`](crate::Outcome::RaftGroup). An error leaves the old
    /// rows.
    fn install_end(&self, raft_group: RaftGroupId, done: Done);

    /// Hashes the group's rows and applied position. Replicas that applied the same entries agree.
    /// Responds with [`Outcome::Hash`](crate::Outcome::Hash).
    fn hash(&self, raft_group: RaftGroupId, done: Done);

    /// Fsyncs all earlier writes. Responds with [`Outcome::Synced`](crate::Outcome::Synced). Syncs
    /// also happen automatically, by time and by size.
    fn sync(&self, done: Done);

    /// Queued bytes.
    fn queue_size(&self) -> usize;

    /// Whether a Raft group must pause applying, because the queue of its partition is full.
    fn is_congested(&self, _raft_group: RaftGroupId) -> bool {
        self.queue_size() > Partition::SOLE.queue_size_max(u64::MAX)
    }
}
