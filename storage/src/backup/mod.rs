//! The part of backups that knows rows. It reads a node's replicas and their change feed as pages of
//! [`record`]s, and builds a data directory from such records ([`restore`]). `jindou_backup` stores
//! them without looking inside.

pub(crate) mod export;
pub(crate) mod feed;
mod pins;
pub mod record;
pub mod restore;

use std::{
    sync::{Arc, PoisonError, RwLock},
    time::Duration,
};

use bytes::Bytes;
use jindou_core::model::id::RaftGroupId;

pub use self::feed::ChangeFeed;
use self::pins::Pins;
use crate::{
    error::StorageError,
    state::{DiskState, PartitionedState},
};

/// How long a snapshot stays open without a read.
const PIN_TIMEOUT: Duration = Duration::from_secs(120);

/// Why a snapshot or the change feed could not be read.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ExportError {
    /// The entries were evicted, or precede the lease, a restart or a snapshot install.
    #[error("the entries are not in this replica's change feed")]
    Gap,
    #[error("this node has no replica of the Raft group, or is installing a snapshot of it")]
    NoReplica,
    #[error("the snapshot or its page is no longer available")]
    Expired,
    #[error("too many snapshots are open")]
    Busy,
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// An open snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pinned {
    /// Random, so that an ID from before a restart does not name another snapshot.
    pub id: u64,
    /// The last entry that it includes.
    pub index: u64,
}

/// Reads the local replicas. All methods block, so never call them on a shard thread.
pub struct BackupReader {
    // Dropped before the databases.
    pins: Pins,
    feed: Arc<ChangeFeed>,
    /// `None` once closed. A state thread that is stopping may never answer a request.
    state: RwLock<Option<Arc<PartitionedState>>>,
}

impl BackupReader {
    /// `feed` must be the one that `state` was opened with.
    pub(crate) fn new(state: Arc<PartitionedState>, feed: Arc<ChangeFeed>) -> Self {
        Self { pins: Pins::default(), feed, state: RwLock::new(Some(state)) }
    }

    /// Retains the newest `size_max` bytes of the change feed, for at least the duration of `lease`.
    /// The feed continues every snapshot that is opened afterwards.
    pub fn renew(&self, lease: Duration, size_max: usize) -> Result<(), StorageError> {
        self.feed.renew(lease, size_max)
    }

    /// Opens a snapshot of everything that the replica has applied.
    pub fn open_snapshot(&self, raft_group: RaftGroupId) -> Result<Pinned, ExportError> {
        self.with_partition(raft_group, |state| {
            let mut export = state.export(raft_group)?.ok_or(ExportError::NoReplica)?;
            let index = export.index;
            Ok(Pinned { id: self.pins.open(PIN_TIMEOUT, move || export.next_page())?, index })
        })
    }

    /// Reads the next page, counting from 0, or repeats the previous one. An empty page is the end.
    pub fn read_page(&self, id: u64, number: u64) -> Result<Bytes, ExportError> {
        self.pins.read(id, number)
    }

    /// Releases a snapshot, unless it has expired.
    pub fn close_snapshot(&self, id: u64) {
        self.pins.close(id);
    }

    /// Reads consecutive entries above the index `after`. Only the first may exceed `size_max`. The
    /// page is empty if the replica has not applied any.
    pub fn read_feed(
        &self,
        raft_group: RaftGroupId,
        after: u64,
        size_max: usize,
    ) -> Result<Bytes, ExportError> {
        if !self.with_partition(raft_group, |state| Ok(state.update_feed(raft_group)?))? {
            return Err(ExportError::NoReplica);
        }
        self.feed.read(raft_group, after, size_max).ok_or(ExportError::Gap)
    }

    fn with_partition<T>(
        &self,
        raft_group: RaftGroupId,
        request: impl FnOnce(&DiskState) -> Result<T, ExportError>,
    ) -> Result<T, ExportError> {
        let state = self.state.read().unwrap_or_else(PoisonError::into_inner);
        request(state.as_ref().ok_or(StorageError::Closed)?.of(raft_group))
    }

    /// Waits for the requests in flight, rejects later ones and releases all snapshots.
    pub(crate) fn close(&self) {
        *self.state.write().unwrap_or_else(PoisonError::into_inner) = None;
        self.pins.close_all();
    }
}

fn spawn_error(e: std::io::Error) -> StorageError {
    StorageError::Read(format!("failed to spawn thread: {e}").into())
}
