//! The log thread's requests and request queue.

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    thread::Thread,
};

use bytes::Bytes;
use jindou_core::util::histogram::AtomicHistogram;

use super::{Sharing, store::LogStore};
use crate::{completion::Done, error::StorageError};

/// Queued bytes at which WAL-backed entries wake the log thread.
const WAKE_SIZE: usize = 1 << 20;

pub(super) enum Request {
    Append {
        group: u16,
        entries: Vec<(u64, Bytes)>,
        vote: Option<Bytes>,
        size: usize,
        done: Done,
    },
    /// Entries that a write-ahead log makes durable.
    WalAppend {
        group: u16,
        entries: Vec<(u64, Bytes)>,
        size: usize,
        at: WalPosition,
    },
    /// A WAL needs to reuse its space up to this append.
    Checkpoint(WalPosition),
    Vote {
        group: u16,
        vote: Bytes,
        done: Done,
    },
    Truncate {
        group: u16,
        index: Option<u64>,
        done: Done,
    },
    Purge {
        group: u16,
        index: u64,
        mark: Bytes,
        done: Done,
    },
    Read {
        group: u16,
        range: Range<u64>,
        size_max: usize,
        done: Done,
    },
    Load {
        group: u16,
        tail_size_max: usize,
        done: Done,
    },
    /// Runs between commits, with the WALs checkpointed.
    Task(Task, Option<Done>),
    Stop,
}

/// Its errors are fatal.
pub(super) type Task = Box<dyn FnOnce(&mut LogStore) -> fjall::Result<()> + Send>;

/// A WAL number and an append number within that WAL.
pub(super) type WalPosition = (u16, u64);

#[derive(Default)]
pub(super) struct Shared {
    pub(super) queue_size: AtomicUsize,
    /// The lifetime count of commits and WAL records.
    pub(super) write_count: AtomicU64,
    /// Unsaved commit positions. The lock is held only for a swap.
    pub(super) committed: Mutex<BTreeMap<u16, Bytes>>,
    /// Latencies of the commits that a caller waited for.
    pub(super) fsyncs: AtomicHistogram,
    /// A caller is waiting for a queued request.
    pub(super) is_urgent: AtomicBool,
    pub(super) shared_append_count: AtomicU64,
    pub(super) sharing: Sharing,
}

/// The sending end of the request queue.
#[derive(Clone)]
pub(super) struct RequestSender {
    pub(super) queue: flume::Sender<Request>,
    pub(super) queue_size_max: usize,
    pub(super) shared: Arc<Shared>,
    pub(super) thread: Thread,
}

impl RequestSender {
    /// Submits an urgent request.
    pub(super) fn send(&self, request: Request) {
        if let Err(flume::SendError(request)) = self.queue.send(request) {
            request.reject();
        }
        self.wake();
    }

    /// Ends the log thread's batch delay.
    pub(super) fn wake(&self) {
        self.shared.is_urgent.store(true, Ordering::Release);
        self.thread.unpark();
    }

    /// Submits WAL-backed entries.
    pub(super) fn send_wal_append(&self, group: u16, entries: Vec<(u64, Bytes)>, at: WalPosition) {
        let size = entries_size(&entries);
        let before = self.shared.queue_size.fetch_add(size, Ordering::Relaxed);
        // The log thread may have stopped.
        let _ = self.queue.send(Request::WalAppend { group, entries, size, at });
        if before < WAKE_SIZE && before + size >= WAKE_SIZE {
            self.wake();
        }
    }

    /// Whether the queue has reached its size limit.
    pub(super) fn is_full(&self) -> bool {
        self.shared.queue_size.load(Ordering::Relaxed) >= self.queue_size_max
    }
}

impl Request {
    pub(super) fn reject(self) {
        if let Some(done) = self.into_done() {
            done.respond(Err(StorageError::Closed));
        }
    }

    pub(super) fn into_done(self) -> Option<Done> {
        match self {
            Self::Append { done, .. }
            | Self::Vote { done, .. }
            | Self::Truncate { done, .. }
            | Self::Purge { done, .. }
            | Self::Read { done, .. }
            | Self::Load { done, .. } => Some(done),
            Self::Task(_, done) => done,
            Self::WalAppend { .. } | Self::Checkpoint(_) | Self::Stop => None,
        }
    }
}

/// How a request interacts with the uncommitted writes of a batch.
pub(super) enum Access {
    /// Commutes with the rest of the batch.
    Independent,
    /// Cannot share a batch with a truncation of the group.
    Append(u16),
    /// Requires the group's earlier appends to be committed.
    ReadOrTruncate(u16),
}

impl Request {
    pub(super) fn access(&self) -> Access {
        match self {
            Self::Append { group, .. } => Access::Append(*group),
            Self::Vote { .. }
            | Self::Purge { .. }
            | Self::WalAppend { .. }
            | Self::Checkpoint(_)
            | Self::Task(..)
            | Self::Stop => Access::Independent,
            Self::Truncate { group, .. } | Self::Read { group, .. } | Self::Load { group, .. } => {
                Access::ReadOrTruncate(*group)
            }
        }
    }
}

/// The size of entries as counted against queue limits and
/// [`WAL_APPEND_SIZE_MAX`](super::WAL_APPEND_SIZE_MAX).
pub fn entries_size(entries: &[(u64, Bytes)]) -> usize {
    entries.iter().fold(0usize, |size, (_, entry)| size.saturating_add(entry.len() + 64))
}
