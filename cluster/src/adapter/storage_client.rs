//! Asynchronous requests to the storage threads. A token matches each completion to its waiter.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    future::Future,
    io,
    pin::Pin,
    rc::Rc,
    sync::Arc,
    task::{Context, Poll},
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures::channel::oneshot;
use jindou_storage::{
    CompletionSender, Done, LogStorage, Outcome, StateStorage, StorageError, WAL_APPEND_SIZE_MAX,
    entries_size,
};
use openraft::{AsyncRuntime, storage::IOFlushed};

use crate::{
    Runtime,
    adapter::{
        pacer::{Pacer, Timing},
        wal::WalWriter,
    },
    group::shared::GroupShared,
    multi_raft::snapshot_gate::SnapshotGate,
    types::{GroupId, TypeConfig},
};

/// Backoff for reads that fail from resource exhaustion.
const READ_BACKOFF_MS: [u64; 5] = [10, 50, 250, 1_000, 3_000];

/// Every token of this crate has this bit, so that others can share the completion queue.
pub(crate) const TOKEN_BIT: u64 = 1 << 63;

/// The durability callback for appends that bypass openraft.
pub(crate) trait OnDurable {
    /// Called when the log is durable up to `index`, or the write has failed.
    fn on_durable(self: Rc<Self>, index: u64, result: Result<(), StorageError>);
}

pub(crate) enum Waiter {
    /// openraft's append callback, which cannot leave this thread. A leader's appends are timed.
    Flushed(IOFlushed<TypeConfig>, Option<Timing>),
    /// A single-node group, and the last index that it appended.
    SingleNode(Rc<dyn OnDurable>, u64),
    /// A task.
    Task(oneshot::Sender<Result<Outcome, StorageError>>),
    /// The group's next append to the write-ahead log waits for this request.
    Barrier(GroupId, Box<Self>),
    /// No waiter: only a failure matters, and the next append reports it.
    Detached,
}

impl Waiter {
    pub(crate) fn complete(self, result: Result<Outcome, StorageError>) {
        match self {
            Self::Flushed(callback, timing) => {
                if let Some(timing) = timing.filter(|_| result.is_ok()) {
                    timing.finish();
                }
                callback.io_completed(result.map(|_| ()).map_err(io::Error::other));
            }
            Self::SingleNode(group, index) => group.on_durable(index, result.map(|_| ())),
            Self::Task(sender) => {
                let _ = sender.send(result);
            }
            Self::Barrier(_, waiter) => waiter.complete(result),
            Self::Detached => {
                if let Err(error) = result {
                    tracing::warn!(%error, "storage request failed");
                }
            }
        }
    }
}

/// Waiters by token. A snapshot installation can stay pending while thousands of later requests
/// complete.
struct WaiterTable {
    next: u64,
    waiting: BTreeMap<u64, Waiter>,
}

impl WaiterTable {
    fn add(&mut self, waiter: Waiter) -> u64 {
        let token = self.next | TOKEN_BIT;
        self.next += 1;
        self.waiting.insert(token, waiter);
        token
    }

    /// Returns `None` if the request has already completed.
    fn take(&mut self, token: u64) -> Option<Waiter> {
        self.waiting.remove(&token)
    }
}

/// A shard's client for the storage threads.
pub(crate) struct StorageClient {
    pub(crate) node: u64,
    pub(crate) log: Arc<dyn LogStorage>,
    pub(crate) state: Arc<dyn StateStorage>,
    completions: CompletionSender,
    table: RefCell<WaiterTable>,
    /// The shard's write-ahead log, if it has one: appends go there unless the disk queues.
    pub(crate) wal: Option<Rc<WalWriter>>,
    /// Per group, the number of requests that must complete before the next append.
    append_barriers: RefCell<BTreeMap<GroupId, usize>>,
    /// The token and start of the shared append that is being timed.
    timed_append: Cell<Option<(u64, Instant)>>,
    /// Tasks waiting for the next completion.
    completion_waiters: RefCell<Vec<oneshot::Sender<()>>>,
    /// Serializes incoming snapshots.
    pub(crate) snapshot_gate: SnapshotGate,
    /// Compares the latency of this shard's appends with that of its followers.
    pub(crate) pacer: Rc<Pacer>,
}

impl StorageClient {
    pub(crate) fn new(
        node: u64,
        log: Arc<dyn LogStorage>,
        state: Arc<dyn StateStorage>,
        completions: CompletionSender,
        wal: Option<Rc<WalWriter>>,
    ) -> Rc<Self> {
        Rc::new(Self {
            node,
            log,
            state,
            completions,
            table: RefCell::new(WaiterTable { next: 0, waiting: BTreeMap::new() }),
            wal,
            append_barriers: RefCell::default(),
            timed_append: Cell::new(None),
            completion_waiters: RefCell::default(),
            snapshot_gate: SnapshotGate::default(),
            pacer: Pacer::new(node),
        })
    }

    fn add(&self, waiter: Waiter) -> u64 {
        self.table.borrow_mut().add(waiter)
    }

    /// Submits a request immediately, not on the first poll, and returns a future for its result.
    pub(crate) fn request(&self, request: impl FnOnce(&Self, Done)) -> PendingOutcome {
        let (sender, receiver) = oneshot::channel();
        let token = self.add(Waiter::Task(sender));
        request(self, self.completions.done(token));
        PendingOutcome(receiver)
    }

    /// Reads for openraft, where a failure stops the group and thus the node. Retries if memory or
    /// file descriptors are exhausted.
    pub(crate) async fn read(
        &self,
        request: impl Fn(&Self, Done),
    ) -> Result<Outcome, StorageError> {
        for backoff_ms in READ_BACKOFF_MS {
            match self.request(&request).await {
                Err(error @ StorageError::Read(_)) => {
                    tracing::warn!(%error, backoff_ms = backoff_ms, "storage read failed; retrying");
                    Runtime::sleep(Duration::from_millis(backoff_ms)).await;
                }
                result => return result,
            }
        }
        self.request(&request).await
    }

    /// Submits a request without waiting for its result.
    pub(crate) fn submit(&self, request: impl FnOnce(&Self, Done)) {
        let token = self.add(Waiter::Detached);
        request(self, self.completions.done(token));
    }

    /// Submits a log request that must be durable before any later append to the group.
    pub(crate) fn submit_before_appends(&self, group: GroupId, request: impl FnOnce(&Self, Done)) {
        *self.append_barriers.borrow_mut().entry(group).or_default() += 1;
        let token = self.add(Waiter::Barrier(group, Box::new(Waiter::Detached)));
        request(self, self.completions.done(token));
    }

    /// Waits until all earlier appends are durable. openraft tracks votes and appends with one
    /// watermark, so a durable vote makes it count every earlier append, and the log thread may be
    /// faster than the write-ahead log.
    pub(crate) async fn flush_wal(&self) {
        if let Some(wal) = &self.wal {
            let (sender, written) = oneshot::channel();
            wal.on_written(Waiter::Task(sender));
            let _ = written.await;
        }
    }

    /// Appends to a group's log and completes the waiter once the entries are durable. An
    /// accompanying vote is written atomically with them; its caller must have awaited
    /// [`Self::flush_wal`]. Returns once the entries are queued, which is immediate unless the
    /// queue is full.
    pub(crate) async fn append(
        &self,
        group: GroupId,
        entries: Vec<(u64, Bytes)>,
        vote: Option<Bytes>,
        waiter: Waiter,
    ) {
        match &self.wal {
            Some(wal) if vote.is_none() && wal.sharing().is_active() => {
                self.flush_wal().await;
                let token = self.add(Waiter::Barrier(group, Box::new(waiter)));
                self.append_via_log_thread(group, entries, None, token).await;
                *self.append_barriers.borrow_mut().entry(group).or_default() += 1;
                self.timed_append.update(|timed| timed.or_else(|| Some((token, Instant::now()))));
            }
            Some(wal) if vote.is_none() && entries_size(&entries) <= WAL_APPEND_SIZE_MAX => {
                while self.append_barriers.borrow().contains_key(&group) {
                    let _ = self.next_completion().await;
                }
                wal.append(group, entries, waiter).await;
            }
            Some(_) => {
                // Do not wait with a vote, which could become stale.
                if vote.is_none() {
                    self.flush_wal().await;
                }
                let (sender, appended) = oneshot::channel();
                let token = self.add(Waiter::Task(sender));
                self.append_via_log_thread(group, entries, vote, token).await;
                // Later appends must not overtake this one either.
                waiter.complete(appended.await.unwrap_or(Err(StorageError::Closed)));
            }
            None => self.append_via_log_thread(group, entries, vote, self.add(waiter)).await,
        }
    }

    /// Resolves at the next storage completion.
    fn next_completion(&self) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        self.completion_waiters.borrow_mut().push(sender);
        receiver
    }

    async fn append_via_log_thread(
        &self,
        group: GroupId,
        mut entries: Vec<(u64, Bytes)>,
        vote: Option<Bytes>,
        token: u64,
    ) {
        loop {
            let done = self.completions.done(token);
            match self.log.append_with(group.0, entries, vote.clone(), done) {
                Ok(()) => return,
                Err(full) => entries = full.entries,
            }
            // A completion may mean free queue space. Other shards' completions are not visible
            // here, so poll as well.
            Runtime::select2(self.next_completion(), Runtime::sleep(Duration::from_millis(1)))
                .await;
        }
    }

    /// Backpressure for apply: waits until the group's state partition has capacity.
    pub(crate) async fn wait_for_state(&self, group: &GroupShared) {
        while self.state.is_congested(group.raft_group) && !group.is_closed() {
            Runtime::sleep(Duration::from_millis(1)).await;
        }
    }

    /// Dispatches a completion to its waiter.
    pub(crate) fn on_completion(&self, token: u64, result: Result<Outcome, StorageError>) {
        let waiter = self.table.borrow_mut().take(token);
        if let Some((_, start)) = self.timed_append.get().filter(|(timed, _)| *timed == token)
            && let Some(wal) = &self.wal
        {
            self.timed_append.set(None);
            wal.sharing().on_shared_append(start.elapsed(), Instant::now());
        }
        if let Some(Waiter::Barrier(group, _)) = &waiter {
            let first = &mut *self.append_barriers.borrow_mut();
            if let Some(count) = first.get_mut(group) {
                *count -= 1;
            }
            first.retain(|_, count| *count > 0);
        }
        waiter.unwrap_or(Waiter::Detached).complete(result);
        for sender in self.completion_waiters.take() {
            let _ = sender.send(());
        }
    }
}

/// The future result of a storage request.
pub(crate) struct PendingOutcome(oneshot::Receiver<Result<Outcome, StorageError>>);

impl Future for PendingOutcome {
    type Output = Result<Outcome, StorageError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let received = Pin::new(&mut self.0).poll(cx);
        received.map(|outcome| outcome.unwrap_or(Err(StorageError::Closed)))
    }
}

/// The error for a completion of the wrong kind, which indicates a bug.
pub(crate) fn unexpected(outcome: &Outcome) -> io::Error {
    io::Error::other(format!("unexpected storage response: {outcome:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_request_does_not_retain_completed_ones() {
        let mut table = WaiterTable { next: 0, waiting: BTreeMap::new() };
        let first = table.add(Waiter::Detached);
        for _ in 0..1_000 {
            let token = table.add(Waiter::Detached);
            assert!(table.take(token).is_some() && table.take(token).is_none());
        }
        assert_eq!(table.waiting.len(), 1);
        assert!(table.take(first).is_some());
    }
}
