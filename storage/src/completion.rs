//! Responses from storage threads to shards: one queue per shard, one wake-up per shard and batch.
//!
//! Each request carries a [`Done`]: the shard's queue and a token chosen by the shard. The storage
//! thread enqueues all responses of a batch, then calls each shard's wake function once. That
//! function writes to an eventfd, so the shard's I/O driver sees an ordinary completion.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use bytes::Bytes;
use jindou_core::model::{
    id::{LogId, RaftGroupId, ShardId},
    row::Rows,
};

use crate::{
    error::StorageError,
    raft_log::LogState,
    state::{OpenedRaftGroup, SnapshotReader},
};

/// Wakes a shard. Runs on a storage thread, so it must neither block nor panic.
pub type Wake = Arc<dyn Fn() + Send + Sync>;

/// The result of a successful request.
#[derive(Debug)]
pub enum Outcome {
    /// A log write is durable, or a state write was accepted.
    Done,
    /// From [`crate::LogStorage::read`]: consecutive entries with their indexes.
    Entries(Vec<(u64, Bytes)>),
    /// From [`crate::LogStorage::load`].
    Log(Box<LogState>),
    /// From [`crate::StateStorage::read`].
    Rows(Rows),
    /// From [`crate::StateStorage::open_raft_group`] and [`crate::StateStorage::install_end`].
    RaftGroup(Box<OpenedRaftGroup>),
    /// From [`crate::StateStorage::snapshot`].
    Snapshot(SnapshotReader),
    /// From [`SnapshotReader::next`]; `None` after the last chunk.
    Chunk(Option<Bytes>),
    /// From [`crate::StateStorage::hash`].
    Hash(u128),
    /// From [`crate::StateStorage::sync`]; see [`crate::state::OnSynced`].
    Synced(Vec<(RaftGroupId, LogId)>),
}

/// An entry of a shard's completion queue.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "a box would cost every read an allocation")]
pub enum Completion {
    /// The response to the request that was made with this token.
    Response {
        /// The token of [`CompletionSender::done`].
        token: u64,
        /// The request's result.
        result: Result<Outcome, StorageError>,
    },
    /// The state thread has written this many bytes of the shard's
    /// [`Persist`](jindou_core::model::row::Persist) batches (`Outbox::persist_size`).
    Persisted { size: usize },
}

struct ShardQueue {
    id: ShardId,
    queue: flume::Sender<Completion>,
    wake: Wake,
    /// Bytes reported as persisted, by all partitions. Wraps around.
    persisted_size: AtomicUsize,
}

/// The sending end of a shard's completion queue. It needs no limit of its own, because the request
/// queues bound the requests in flight.
#[derive(Clone)]
pub struct CompletionSender(Arc<ShardQueue>);

/// Creates a shard's completion queue. `wake` is called after each batch of responses.
pub fn completions(shard: ShardId, wake: Wake) -> (CompletionSender, flume::Receiver<Completion>) {
    let (queue, receiver) = flume::unbounded();
    let shard = ShardQueue { id: shard, queue, wake, persisted_size: AtomicUsize::new(0) };
    (CompletionSender(Arc::new(shard)), receiver)
}

impl CompletionSender {
    /// Creates a response handle. The token is returned in [`Completion::Response`].
    pub fn done(&self, token: u64) -> Done {
        Done { sender: self.clone(), token }
    }

    pub fn shard(&self) -> ShardId {
        self.0.id
    }

    /// Whether both lead to the same queue.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    fn push(&self, completion: Completion) {
        // A stopped shard needs no response.
        let _ = self.0.queue.send(completion);
    }
}

impl fmt::Debug for CompletionSender {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CompletionSender({:?})", self.0.id)
    }
}

/// The response handle of one request.
#[derive(Debug)]
pub struct Done {
    sender: CompletionSender,
    token: u64,
}

impl Done {
    /// Sends the response and wakes the shard immediately.
    pub fn respond(self, result: Result<Outcome, StorageError>) {
        let mut responses = Responses::default();
        responses.push(self, result);
        responses.publish();
    }
}

/// `Persisted` reports wake the shard once per this many bytes.
const REPORT_SIZE_MIN: usize = 64 << 10;

/// A storage thread's batch of responses. Publishing it wakes each shard once.
#[derive(Default)]
pub struct Responses {
    to_wake: Vec<CompletionSender>,
}

impl Responses {
    /// Queues a response; the shard may see it from now on.
    pub fn push(&mut self, done: Done, result: Result<Outcome, StorageError>) {
        let Done { sender, token } = done;
        sender.push(Completion::Response { token, result });
        self.schedule_wake(sender);
    }

    /// Reports written rows. Only a shard under backpressure waits for this, so small reports are
    /// left for its next wake-up.
    pub fn persisted(&mut self, sender: &CompletionSender, size: usize) {
        sender.push(Completion::Persisted { size });
        let before = sender.0.persisted_size.fetch_add(size, Ordering::Relaxed);
        if before % REPORT_SIZE_MIN + size >= REPORT_SIZE_MIN {
            self.schedule_wake(sender.clone());
        }
    }

    fn schedule_wake(&mut self, sender: CompletionSender) {
        if !self.to_wake.iter().any(|known| known.is_same(&sender)) {
            self.to_wake.push(sender);
        }
    }

    /// Wakes every shard with new responses.
    pub fn publish(&mut self) {
        for sender in self.to_wake.drain(..) {
            (sender.0.wake)();
        }
    }
}

/// Submits a request and blocks until it completes. For startup and tests; never call it on a shard
/// thread.
pub fn wait<T>(request: impl FnOnce(Done) -> T) -> Result<Outcome, StorageError> {
    let (sender, receiver) = completions(ShardId(0), Arc::new(|| {}));
    let _ = request(sender.done(0));
    drop(sender);
    match receiver.recv() {
        Ok(Completion::Response { result, .. }) => result,
        Ok(Completion::Persisted { .. }) | Err(_) => Err(StorageError::Closed),
    }
}
