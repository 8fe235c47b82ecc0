//! Raft log storage for all groups of a node: the [`LogStorage`] contract and its on-disk
//! implementation.

mod batch;
mod index;
mod maintenance;
mod options;
mod purge;
mod recover;
mod request;
mod store;
pub(crate) mod wal;
mod wal_backlog;
mod writer;

use std::{fmt, ops::Range, sync::Arc};

use bytes::Bytes;
use jindou_core::util::histogram::LatencyHistogram;

pub use self::{
    options::LogOptions,
    request::entries_size,
    wal::{Sharing, WAL_APPEND_SIZE_MAX, Wal, WalWrite},
    writer::DiskLog,
};
use crate::{completion::Done, error::StorageError};

/// Called once, from a storage thread or shard, when a database is poisoned
/// ([`StorageError::Poisoned`]). The process must stop acknowledging writes and exit.
pub type OnFatal = Arc<dyn Fn(&StorageError) + Send + Sync>;

/// A group's persistent log state, loaded when the group starts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogState {
    /// The last saved vote.
    pub vote: Option<Bytes>,
    /// The position from [`LogStorage::save_committed`]. May lag behind the last call.
    pub committed: Option<Bytes>,
    /// The last purged index and the caller's opaque mark.
    pub purged: Option<(u64, Bytes)>,
    /// The lowest index that can be read.
    pub first: Option<u64>,
    /// The highest index.
    pub last: Option<u64>,
    /// The newest consecutive entries, ending at `last`. Limited to the requested size, but
    /// includes at least one entry if any exist.
    pub tail: Vec<(u64, Bytes)>,
}

/// The log queue is full, and the request is returned unprocessed. Retry after a completion
/// arrives.
pub struct LogFull {
    /// The rejected entries.
    pub entries: Vec<(u64, Bytes)>,
    /// The unused response handle.
    pub done: Done,
}

impl fmt::Debug for LogFull {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "LogFull({} entries)", self.entries.len())
    }
}

/// The Raft logs and votes of all groups on a node. Every shard holds a handle.
///
/// A group's requests, including reads, take effect in submission order. Groups share fsyncs but
/// are not ordered relative to each other. No method blocks. After a failed fsync, that request and
/// all later ones fail with [`StorageError::Poisoned`].
pub trait LogStorage: Send + Sync {
    /// Appends entries in index order. `Done` means that they are fsynced.
    ///
    /// Only appends are rejected when the queue is full, since they make up most of it. An empty
    /// queue accepts one append of any size.
    fn append(&self, group: u16, entries: Vec<(u64, Bytes)>, done: Done) -> Result<(), LogFull> {
        self.append_with(group, entries, None, done)
    }

    /// Appends entries and saves a vote atomically.
    fn append_with(
        &self,
        group: u16,
        entries: Vec<(u64, Bytes)>,
        vote: Option<Bytes>,
        done: Done,
    ) -> Result<(), LogFull>;

    /// Saves the group's vote. `Done` means that it is fsynced.
    fn save_vote(&self, group: u16, vote: Bytes, done: Done);

    /// Removes all entries after `index`, or every entry if `None`. `Done` means that the
    /// truncation is fsynced.
    fn truncate_after(&self, group: u16, index: Option<u64>, done: Done);

    /// Purges entries up to `index`, whose effects must be durable elsewhere. `mark` describes the
    /// last purged entry and is returned by `load`. Space is reclaimed lazily.
    fn purge_to(&self, group: u16, index: u64, mark: Bytes, done: Done);

    /// The index up to which entries may hold removed content. The group must purge them as soon as
    /// its state is durable that far, even if a follower lacks them.
    fn purge_target(&self, _group: u16) -> Option<u64> {
        None
    }

    /// Limits the bytes of all groups' entries. They enforce it through [`Self::excess_index`].
    fn set_size_max(&self, _size_max: u64) {}

    /// The index up to which a group's entries exceed the size limit, which evicts the oldest
    /// entries first. The group treats it like [`Self::purge_target`].
    fn excess_index(&self, _group: u16) -> Option<u64> {
        None
    }

    /// Records the commit position, best effort. It piggybacks on another fsync at most once per
    /// second, and is saved at shutdown.
    fn save_committed(&self, group: u16, committed: Bytes);

    /// Reads the existing entries in `range`, in order: up to `size_max` bytes, but at least one.
    /// Responds with [`Outcome::Entries`](crate::Outcome::Entries).
    fn read(&self, group: u16, range: Range<u64>, size_max: usize, done: Done);

    /// Loads a group's state with about `tail_size_max` bytes of entries. Responds with
    /// [`Outcome::Log`](crate::Outcome::Log).
    fn load(&self, group: u16, tail_size_max: usize, done: Done);

    /// Queued bytes.
    fn queue_size(&self) -> usize;

    /// The number of durable writes since the directory was created. It increases across restarts,
    /// and decreases only if the disk is rolled back.
    fn write_count(&self) -> u64;

    /// The appends since startup that bypassed the write-ahead logs.
    fn shared_append_count(&self) -> u64 {
        0
    }

    /// Commit latencies since startup, including the fsync.
    fn fsyncs(&self) -> LatencyHistogram {
        LatencyHistogram::default()
    }
}
