//! A state database's options and handle. Requests go to its state thread (`writer`).

use std::{
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread::{Builder, JoinHandle, Thread},
    time::Duration,
};

use bytes::Bytes;
use jindou_core::{
    effect::Outbox,
    model::{
        id::RaftGroupId,
        row::{Persist, Read},
    },
};

use super::{
    IndexBackfill, OnSynced, Partition, StateStorage,
    pending::PreparedRows,
    request::{Install, Query, Request},
    sync_barrier::SyncBarrier,
    writer::{COMMIT_TRIGGER_SIZE, Inbox, StateWriter, lower_priority},
};
use crate::{
    backup::ChangeFeed,
    completion::{CompletionSender, Done},
    error::{OpenError, StorageError},
    idle::OnIdle,
    purge::{Removals, removed_by},
    raft_log::OnFatal,
};

/// The longest time between a state write and its fsync. The Raft log covers newer writes.
pub const STATE_SYNC_INTERVAL: Duration = Duration::from_secs(5);

/// State database options. The defaults suit a node with 2 cores and 4 GiB.
#[derive(Clone, Debug)]
pub struct StateOptions {
    /// The database directory; created if missing.
    pub path: PathBuf,
    /// The directory for incoming snapshots; created if missing.
    pub install_path: PathBuf,
    /// The Raft groups in this database. Default: all.
    pub partition: Partition,
    /// Block cache. Default 32 MiB.
    pub cache_size: u64,
    /// Memory for memtables and queued rows, to which [`PartitionedState`](super::PartitionedState)
    /// lowers their limits. Default: unlimited.
    pub buffer_size_max: u64,
    /// Maximum open table and blob files. Default 512.
    pub open_count_max: usize,
    /// The size at which the memtable of messages is sealed and flushed; a quarter of it for the
    /// other keyspaces. Default 32 MiB.
    pub memtable_size_max: u64,
    /// Message index entries (two per message, 16 bytes each) buffered before they are sorted into
    /// buckets. Default 131,072.
    pub index_buffer_max: usize,
    /// Maximum time between a write and its fsync. Default 5 s.
    pub sync_interval: Duration,
    /// Bytes written between syncs. Default 6 MiB, so that the log is purged before a WAL needs a
    /// checkpoint.
    pub sync_size_max: u64,
    /// After this long without writes, memtables that pin at least 1 MiB are flushed, and a
    /// channel is summarized. Default 10 s.
    pub idle_timeout: Duration,
    /// Called on the state thread after twice the idle timeout.
    pub on_idle: OnIdle,
    /// Where removals are recorded for the purge.
    pub removals: Arc<Removals>,
    /// Where applied entries are retained for backups.
    pub feed: Arc<ChangeFeed>,
    /// Limits and counts the backfills of the channel index.
    pub backfill: Arc<IndexBackfill>,
}

impl StateOptions {
    /// The defaults.
    pub fn new(path: PathBuf, install_path: PathBuf) -> Self {
        Self {
            path,
            install_path,
            partition: Partition::SOLE,
            cache_size: 32 << 20,
            buffer_size_max: u64::MAX,
            open_count_max: 512,
            memtable_size_max: 32 << 20,
            index_buffer_max: 128 << 10,
            sync_interval: STATE_SYNC_INTERVAL,
            sync_size_max: 6 << 20,
            idle_timeout: Duration::from_secs(10),
            on_idle: OnIdle::default(),
            removals: Arc::default(),
            feed: Arc::default(),
            backfill: Arc::default(),
        }
    }
}

/// The [`StateStorage`] of one partition: a handle to its state thread.
pub struct DiskState {
    pub(super) options: StateOptions,
    queue: flume::Sender<Request>,
    queue_size: Arc<AtomicUsize>,
    is_urgent: Arc<AtomicBool>,
    waker: Thread,
    thread: std::sync::Mutex<Option<JoinHandle<()>>>,
}

impl DiskState {
    /// Opens the database and starts its threads. An interrupted install resumes in the background
    /// and blocks only its own Raft group. A starting node opens all groups before serving any,
    /// however, so one large install delays them all.
    ///
    /// The state thread calls `on_fatal` once if a write fails, and `on_synced` when log entries
    /// may be purged.
    pub fn open(
        options: &StateOptions,
        on_fatal: OnFatal,
        on_synced: OnSynced,
    ) -> Result<Self, OpenError> {
        let (queue, requests) = flume::unbounded();
        let queue_size = Arc::new(AtomicUsize::new(0));
        let is_urgent = Arc::new(AtomicBool::new(false));
        let inbox = Inbox { requests, size: queue_size.clone(), is_urgent: is_urgent.clone() };
        let writer = StateWriter::open(options, inbox, on_fatal, on_synced)?;
        let thread = Builder::new()
            .name(options.partition.thread_name("state-lane"))
            .spawn(move || {
                lower_priority();
                writer.run();
            })
            .map_err(|source| OpenError::Thread { source })?;
        let waker = thread.thread().clone();
        let thread = std::sync::Mutex::new(Some(thread));
        Ok(Self { options: options.clone(), queue, queue_size, is_urgent, waker, thread })
    }

    /// Finishes the queued requests, fsyncs, stops the thread and closes the database. Later
    /// requests fail with [`StorageError::Closed`].
    pub fn stop(&self) {
        self.begin_stop();
        let thread = match self.thread.lock() {
            Ok(mut thread) => thread.take(),
            Err(e) => e.into_inner().take(),
        };
        if let Some(thread) = thread {
            let _ = thread.join();
        }
    }

    /// Like [`Self::stop`], without waiting.
    pub(super) fn begin_stop(&self) {
        self.send(Request::Stop);
    }

    pub(super) fn sync_with(&self, barrier: SyncBarrier) {
        self.send(Request::Sync(barrier));
    }

    pub(super) fn send(&self, request: Request) {
        let rows = matches!(request, Request::Persist { .. });
        if let Err(flume::SendError(request)) = self.queue.send(request) {
            request.reject(&StorageError::Closed);
        }
        if !rows {
            self.wake();
        }
    }

    /// Ends the batch delay because a caller is waiting.
    fn wake(&self) {
        self.is_urgent.store(true, Ordering::Release);
        self.waker.unpark();
    }
}

impl Drop for DiskState {
    fn drop(&mut self) {
        self.stop();
    }
}

impl StateStorage for DiskState {
    fn persist(&self, persist: Persist, from: &CompletionSender) {
        let size = Outbox::persist_size(&persist);
        let removed = removed_by(&persist.rows);
        let rows = PreparedRows::new(persist);
        let before = self.queue_size.fetch_add(size, Ordering::Relaxed);
        self.send(Request::Persist { rows, removed, size, from: from.clone() });
        if before < COMMIT_TRIGGER_SIZE && before + size >= COMMIT_TRIGGER_SIZE {
            self.wake();
        }
    }

    fn read(&self, raft_group: RaftGroupId, read: Read, done: Done) {
        self.send(Request::Query(Query::Read(read), raft_group, done));
    }

    fn open_raft_group(&self, raft_group: RaftGroupId, done: Done) {
        self.send(Request::Query(Query::Open, raft_group, done));
    }

    fn snapshot(&self, raft_group: RaftGroupId, done: Done) {
        self.send(Request::Query(Query::Snapshot, raft_group, done));
    }

    fn install_begin(&self, raft_group: RaftGroupId, done: Done) {
        self.send(Request::Install(Install::Begin, raft_group, done));
    }

    fn install_chunk(&self, raft_group: RaftGroupId, chunk: Bytes, done: Done) {
        self.send(Request::Install(Install::Chunk(chunk), raft_group, done));
    }

    fn install_end(&self, raft_group: RaftGroupId, done: Done) {
        self.send(Request::Install(Install::End, raft_group, done));
    }

    fn hash(&self, raft_group: RaftGroupId, done: Done) {
        self.send(Request::Query(Query::Hash, raft_group, done));
    }

    fn sync(&self, done: Done) {
        self.sync_with(SyncBarrier::new(1, done));
    }

    fn queue_size(&self) -> usize {
        self.queue_size.load(Ordering::Relaxed)
    }
}
