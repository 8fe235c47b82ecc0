//! The log thread's requests and request queue.

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    thread::Thread,
    time::Duration,
};

use bytes::Bytes;
use jindou_core::durations::Durations;

use crate::{completion::Done, error::StorageError};

/// Queued bytes at which WAL-backed entries wake the log thread.
const GATHER_SIZE_MAX: usize = 1 << 20;

pub(super) enum Request {
    Append {
        group: u16,
        entries: Vec<(u64, Bytes)>,
        vote: Option<Bytes>,
        size: usize,
        done: Done,
    },
    /// Entries that a write-ahead log makes durable.
    Hold {
        group: u16,
        entries: Vec<(u64, Bytes)>,
        size: usize,
        at: Place,
    },
    /// A WAL needs to reuse its space up to this append.
    Free(Place),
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
    Stop,
}

/// A WAL number and an append number within that WAL.
pub(super) type Place = (u16, u64);

#[derive(Default)]
pub(super) struct Shared {
    pub(super) queue_size: AtomicUsize,
    /// The lifetime count of commits and WAL records.
    pub(super) written: AtomicU64,
    /// Unsaved commit positions. The lock is held only for a swap.
    pub(super) committed: Mutex<BTreeMap<u16, Bytes>>,
    pub(super) fsyncs: Mutex<Durations>,
    /// A caller is waiting for a queued request.
    pub(super) hurry: AtomicBool,
}

impl Shared {
    /// Records the latency of a commit that a caller waited for.
    pub(super) fn count(&self, took: Duration) {
        let took_us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        lock(&self.fsyncs).count(took_us);
    }
}

/// The sending end of the request queue.
#[derive(Clone)]
pub(super) struct Inlet {
    pub(super) queue: flume::Sender<Request>,
    pub(super) queue_size_max: usize,
    pub(super) shared: Arc<Shared>,
    pub(super) thread: Thread,
}

impl Inlet {
    /// Submits an urgent request.
    pub(super) fn send(&self, request: Request) {
        if let Err(flume::SendError(request)) = self.queue.send(request) {
            request.refuse();
        }
        self.hurry();
    }

    /// Ends the log thread's batch delay.
    pub(super) fn hurry(&self) {
        self.shared.hurry.store(true, Ordering::Release);
        self.thread.unpark();
    }

    /// Submits WAL-backed entries.
    pub(super) fn hold(&self, group: u16, entries: Vec<(u64, Bytes)>, at: Place) {
        let size = entries_size(&entries);
        let before = self.shared.queue_size.fetch_add(size, Ordering::Relaxed);
        // The log thread may have stopped.
        let _ = self.queue.send(Request::Hold { group, entries, size, at });
        if before < GATHER_SIZE_MAX && before + size >= GATHER_SIZE_MAX {
            self.hurry();
        }
    }

    /// Whether the queue has reached its size limit.
    pub(super) fn is_full(&self) -> bool {
        self.shared.queue_size.load(Ordering::Relaxed) >= self.queue_size_max
    }
}

impl Request {
    pub(super) fn refuse(self) {
        if let Some(done) = self.into_done() {
            done.answer(Err(StorageError::Closed));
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
            Self::Hold { .. } | Self::Free(_) | Self::Stop => None,
        }
    }
}

/// How a request interacts with the uncommitted writes of a batch.
pub(super) enum Touch {
    /// Commutes with the rest of the batch.
    Nothing,
    /// Cannot share a batch with a truncation of the group.
    Append(u16),
    /// Requires the group's earlier appends to be committed.
    Look(u16),
}

impl Request {
    pub(super) fn touches(&self) -> Touch {
        match self {
            Self::Append { group, .. } => Touch::Append(*group),
            Self::Vote { .. }
            | Self::Purge { .. }
            | Self::Hold { .. }
            | Self::Free(_)
            | Self::Stop => Touch::Nothing,
            Self::Truncate { group, .. } | Self::Read { group, .. } | Self::Load { group, .. } => {
                Touch::Look(*group)
            }
        }
    }
}

/// The size of entries as counted against queue limits and
/// [`WAL_APPEND_SIZE_MAX`](super::WAL_APPEND_SIZE_MAX).
pub fn entries_size(entries: &[(u64, Bytes)]) -> usize {
    entries.iter().fold(0usize, |size, (_, entry)| size.saturating_add(entry.len() + 64))
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
