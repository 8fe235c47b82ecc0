//! A state thread, which owns one state database. It batches writes in order, without a per-batch
//! fsync. Reads run on other threads against a snapshot, so neither blocks the other. A read forces
//! a commit only if it depends on pending rows.
//!
//! While a snapshot is being installed, that Raft group's requests are deferred; other groups are
//! served between steps. The channel index also does its background work here, in short steps.

mod backup;
mod task;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    mem,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use flume::{RecvTimeoutError, TryRecvError};
use jindou_core::model::id::{LogId, RaftGroupId};

use super::{
    OnSynced, StateOptions,
    open_exports::OpenExports,
    pending::Pending,
    read::Reader,
    reader_pool::{ReadJob, ReaderPool},
    request::{Install, Query, Request},
    snapshot::{export, install::Installs},
    store::StateStore,
};
use crate::{
    backup::ChangeFeed,
    completion::{CompletionSender, Done, Outcome, Responses},
    disk::fatal_error::FatalAlarm,
    error::{OpenError, StorageError},
    idle::OnIdle,
    purge::Removals,
    raft_log::OnFatal,
};

/// Maximum row bytes per commit.
const BATCH_SIZE_MAX: u64 = 4 << 20;
/// Dirty bytes that trigger an early fsync. Log writes queue behind it, so flushing several
/// megabytes at once would stall all senders.
const DIRTY_SIZE_MAX: u64 = 768 << 10;
/// How long rows wait for a commit unless a read needs them. At 1,000 messages per second, 100
/// share each wake-up and commit.
const BATCH_DELAY: Duration = Duration::from_millis(100);
/// Queued bytes that trigger an immediate commit.
pub(super) const COMMIT_TRIGGER_SIZE: usize = 1 << 20;
/// State threads yield the CPU to shards and the log thread, which are on every message's critical
/// path.
const NICENESS: i32 = 5;

/// The receiving end of the request queue.
pub(super) struct Inbox {
    pub(super) requests: flume::Receiver<Request>,
    /// Queued row bytes.
    pub(super) size: Arc<AtomicUsize>,
    /// Whether a caller is waiting for a queued request.
    pub(super) is_urgent: Arc<AtomicBool>,
}

pub(super) struct StateWriter {
    // Dropped before the database.
    readers: ReaderPool,
    store: StateStore,
    installs: Installs,
    exports: OpenExports,
    removals: Arc<Removals>,
    feed: Arc<ChangeFeed>,
    /// Requests for Raft groups that are installing a snapshot.
    deferred: BTreeMap<RaftGroupId, Vec<Request>>,
    inbox: Inbox,
    alarm: FatalAlarm,
    on_synced: OnSynced,
    sync_interval: Duration,
    sync_size_max: u64,
    /// Uncommitted rows, their commit deadline and the shards to notify.
    pending: Pending,
    commit_at: Option<Instant>,
    reports: Vec<(CompletionSender, usize)>,
    /// This turn's stream rows. Most replace a pending row, so they leave the queue before the
    /// commit, and only [`BATCH_SIZE_MAX`] limits them.
    merged: Vec<(CompletionSender, usize)>,
    /// The snapshot shared by this turn's reads.
    view: Option<Arc<Reader>>,
    /// Committed but unsynced positions, and the sync deadline.
    unsynced: BTreeMap<RaftGroupId, LogId>,
    sync_at: Option<Instant>,
    failure: Option<StorageError>,
    responses: Responses,
    idle_after: Duration,
    on_idle: OnIdle,
    /// `on_idle` has been called for this idle period.
    is_idle: bool,
}

/// Lowers the priority of this thread and the threads it spawns.
pub(crate) fn lower_priority() {
    // Best effort.
    let _ = rustix::process::nice(NICENESS);
}

/// Opens the database on a low-priority thread, so that fjall's workers inherit that priority.
fn open_store(options: &StateOptions, alarm: FatalAlarm) -> Result<StateStore, OpenError> {
    let opened = thread::scope(|scope| {
        let opener = scope.spawn(|| {
            lower_priority();
            StateStore::open(options, alarm)
        });
        opener.join()
    });
    opened.map_err(|_| OpenError::Database {
        path: options.path.clone(),
        reason: "recovery panicked".into(),
    })?
}

impl StateWriter {
    pub(super) fn open(
        options: &StateOptions,
        inbox: Inbox,
        on_fatal: OnFatal,
        on_synced: OnSynced,
    ) -> Result<Self, OpenError> {
        let alarm = FatalAlarm::new("state", &options.path, on_fatal);
        let store = open_store(options, alarm.clone())?;
        let installs = Installs::open(&options.install_path, &store)?;
        let readers =
            ReaderPool::start(options.partition).map_err(|source| OpenError::Thread { source })?;
        Ok(Self {
            readers,
            store,
            deferred: installs.replacing().map(|raft_group| (raft_group, Vec::new())).collect(),
            installs,
            exports: OpenExports::new(options.memtable_size_max),
            removals: options.removals.clone(),
            feed: options.feed.clone(),
            inbox,
            alarm,
            on_synced,
            sync_interval: options.sync_interval,
            sync_size_max: options.sync_size_max,
            pending: Pending::default(),
            commit_at: None,
            reports: Vec::new(),
            merged: Vec::new(),
            view: None,
            unsynced: BTreeMap::new(),
            sync_at: None,
            failure: None,
            responses: Responses::default(),
            idle_after: 2 * options.idle_timeout,
            on_idle: options.on_idle.clone(),
            is_idle: true,
        })
    }

    pub(super) fn run(mut self) {
        while self.turn() {}
        self.stop();
    }

    /// Processes queued requests and one install step. Returns `false` on shutdown.
    fn turn(&mut self) -> bool {
        let first = if self.commit_at.is_some() { Some(None) } else { self.next() };
        let Some(first) = first else { return false };
        let mut next = first.or_else(|| {
            self.wait_for_batch();
            self.inbox.requests.try_recv().ok()
        });
        while let Some(request) = next {
            if matches!(request, Request::Stop) {
                return false;
            }
            self.perform(request);
            if self.pending.size() >= BATCH_SIZE_MAX {
                self.commit();
                break;
            }
            next = self.inbox.requests.try_recv().ok();
        }
        let merged = mem::take(&mut self.merged);
        self.dequeue(&merged);
        self.report(merged);
        if self.remaining_batch_delay().is_none() {
            self.commit();
        }
        self.view = None;
        self.sync_if_due();
        self.responses.publish();
        self.step_index_if_due();
        self.write_back_if_due();
        if !self.deferred.is_empty() {
            self.step_install();
            self.responses.publish();
        }
        true
    }

    /// Lets rows accumulate until the batch delay expires, an urgent request arrives or an index
    /// step is due.
    fn wait_for_batch(&self) {
        let until_step = || match self.index_step_at() {
            Some(at) => at.checked_duration_since(Instant::now()),
            None => Some(Duration::MAX),
        };
        while !self.inbox.is_urgent.swap(false, Ordering::Acquire)
            && let Some((left, until_step)) = self.remaining_batch_delay().zip(until_step())
        {
            thread::park_timeout(left.min(until_step));
        }
    }

    /// Returns `None` if no rows are pending or a commit is due.
    fn remaining_batch_delay(&self) -> Option<Duration> {
        let has_capacity = self.inbox.size.load(Ordering::Relaxed) < COMMIT_TRIGGER_SIZE;
        let commit_at = self.commit_at.filter(|_| has_capacity && self.deferred.is_empty())?;
        commit_at.checked_duration_since(Instant::now())
    }

    /// Waits for a request. Returns `Some(None)` if other work is due, and `None` once all handles
    /// are dropped.
    fn next(&mut self) -> Option<Option<Request>> {
        let requests = &self.inbox.requests;
        let deadline = self.sync_at.into_iter().chain(self.index_step_at()).min();
        let request = match deadline {
            _ if !self.deferred.is_empty() => requests.try_recv().map_err(|e| match e {
                TryRecvError::Empty => RecvTimeoutError::Timeout,
                TryRecvError::Disconnected => RecvTimeoutError::Disconnected,
            }),
            Some(at) => requests.recv_deadline(at),
            None if !self.is_idle => requests.recv_timeout(self.idle_after),
            None => requests.recv().map_err(|_| RecvTimeoutError::Disconnected),
        };
        match request {
            Ok(request) => Some(Some(request)),
            Err(RecvTimeoutError::Timeout) => {
                if deadline.is_none() && self.deferred.is_empty() {
                    self.on_idle.call();
                    self.is_idle = true;
                }
                Some(None)
            }
            Err(RecvTimeoutError::Disconnected) => None,
        }
    }

    fn perform(&mut self, request: Request) {
        self.is_idle = false;
        if self.failure.is_none() {
            // A reader thread may have raised the alarm.
            self.failure = self.alarm.raised().cloned();
        }
        if let Some(failure) = &self.failure {
            self.reject(request, failure);
            return;
        }
        if let Some(deferred) =
            request.raft_group().and_then(|raft_group| self.deferred.get_mut(&raft_group))
        {
            deferred.push(request);
            return;
        }
        match request {
            Request::Persist { rows, removed, size, from } => {
                if let Some(removal) = removed {
                    self.record_removal(|removals| removals.record(removal));
                }
                let stream_size = rows.stream_size().min(size);
                self.merged.extend((stream_size > 0).then(|| (from.clone(), stream_size)));
                self.reports.push((from, size - stream_size));
                self.commit_at.get_or_insert_with(|| Instant::now() + BATCH_DELAY);
                self.add_to_feed(&rows);
                if let Err(e) = self.pending.add(rows) {
                    // An applied row that cannot be encoded violates an internal invariant.
                    self.poison(&e.to_string());
                }
            }
            Request::Query(query, raft_group, done) => {
                // The snapshot must include earlier writes.
                let needs_rows = match &query {
                    Query::Read(read) => self.pending.affects(read),
                    Query::Open | Query::Snapshot | Query::Hash => true,
                };
                if needs_rows {
                    self.commit();
                }
                self.query(query, raft_group, done);
            }
            Request::Install(step, raft_group, done) => {
                self.commit();
                self.install(step, raft_group, done);
            }
            Request::Sync(barrier) => {
                self.commit();
                barrier.arrive(self.sync());
            }
            Request::Task(task) => task(self),
            Request::Stop => {}
        }
    }

    fn reject(&self, request: Request, error: &StorageError) {
        if let Request::Persist { size, .. } = &request {
            self.inbox.size.fetch_sub(*size, Ordering::Relaxed);
        }
        request.reject(error);
    }

    fn query(&mut self, query: Query, raft_group: RaftGroupId, done: Done) {
        if let Some(failure) = &self.failure {
            Request::Query(query, raft_group, done).reject(failure);
            return;
        }
        match query {
            Query::Hash => {
                let view = self.new_view();
                export::hash(&mut self.exports, view, raft_group, done);
            }
            Query::Snapshot => {
                let view = self.new_view();
                let reader = export::snapshot(&mut self.exports, view, raft_group);
                self.responses.push(done, reader.map(Outcome::Snapshot));
            }
            Query::Read(read) => {
                let view = self.view.take().unwrap_or_else(|| Arc::new(self.new_view()));
                self.view = Some(view.clone());
                let job = ReadJob { view, raft_group, read: Some(read), done };
                self.readers.read(Instant::now(), job);
            }
            Query::Open => {
                let view = Arc::new(self.new_view());
                self.readers.read(Instant::now(), ReadJob { view, raft_group, read: None, done });
            }
        }
    }

    fn new_view(&self) -> Reader {
        Reader::new(self.store.snapshot(), self.store.tables().clone(), self.alarm.clone())
    }

    fn install(&mut self, step: Install, raft_group: RaftGroupId, done: Done) {
        if let Some(failure) = &self.failure {
            self.responses.push(done, Err(failure.clone()));
            return;
        }
        let result = match step {
            Install::Begin => self.installs.begin(raft_group),
            Install::Chunk(chunk) => self.installs.chunk(raft_group, &chunk),
            Install::End => match self.installs.end(raft_group) {
                Ok(()) => {
                    self.unsynced.remove(&raft_group);
                    self.feed.reset(raft_group);
                    // Respond with the group's state once the install completes.
                    self.deferred
                        .insert(raft_group, vec![Request::Query(Query::Open, raft_group, done)]);
                    return;
                }
                Err(e) => Err(e),
            },
        };
        self.responses.push(done, result.map(|()| Outcome::Done));
    }

    /// Advances a snapshot install, and serves the deferred requests when it completes.
    fn step_install(&mut self) {
        self.record_removal(Removals::record_install);
        let failure = self.failure.clone().or_else(|| self.alarm.raised().cloned());
        let replaced = match failure {
            Some(failure) => Err(failure),
            None => self.installs.step(&mut self.store).map_err(|reason| self.poison(&reason)),
        };
        match replaced {
            Ok(None) => {}
            Ok(Some(replaced)) => {
                // The replacement was synced with everything before it.
                self.unsynced
                    .extend(replaced.applied.map(|applied| (replaced.raft_group, applied)));
                self.sync_at = self.sync_at.or_else(|| Some(Instant::now()));
                for request in self.deferred.remove(&replaced.raft_group).unwrap_or_default() {
                    self.perform(request);
                }
                self.commit();
            }
            Err(failure) => self.reject_deferred(&failure),
        }
    }

    fn index_step_at(&self) -> Option<Instant> {
        let has_failed = self.failure.is_some() || self.alarm.raised().is_some();
        self.store.channel_index.step_at().filter(|_| !has_failed)
    }

    /// Pending rows need no commit first: theirs will queue their channels again.
    fn step_index_if_due(&mut self) {
        let now = Instant::now();
        if self.index_step_at().is_none_or(|at| at > now) {
            return;
        }
        self.is_idle = false;
        let view = self.new_view();
        let update = self.store.channel_index.step(&view, now);
        if let Err(e) = self.store.commit_update(update) {
            self.poison(&e.to_string());
        }
    }

    fn reject_deferred(&mut self, error: &StorageError) {
        for request in mem::take(&mut self.deferred).into_values().flatten() {
            self.reject(request, error);
        }
    }

    fn commit(&mut self) {
        (self.commit_at, self.view) = (None, None);
        let pending = mem::take(&mut self.pending);
        let mut reports = mem::take(&mut self.reports);
        reports.append(&mut self.merged);
        self.dequeue(&reports);
        if pending.is_empty() || self.failure.is_some() {
            return;
        }
        self.unsynced.extend(pending.applied());
        if let Err(e) = self.store.commit(pending) {
            self.poison(&e.to_string());
            return;
        }
        if self.sync_at.is_none() {
            self.sync_at = Instant::now().checked_add(self.sync_interval);
        }
        self.report(reports);
    }

    fn dequeue(&self, reports: &[(CompletionSender, usize)]) {
        let size: usize = reports.iter().map(|(_, size)| size).sum();
        self.inbox.size.fetch_sub(size, Ordering::Relaxed);
    }

    /// Tells each shard how many of its bytes have left the queue.
    fn report(&mut self, reports: Vec<(CompletionSender, usize)>) {
        let mut by_shard: Vec<(CompletionSender, usize)> = Vec::new();
        for (from, size) in reports {
            match by_shard.iter_mut().find(|(known, _)| known.is_same(&from)) {
                Some((_, sum)) => *sum += size,
                None => by_shard.push((from, size)),
            }
        }
        for (from, size) in by_shard {
            self.responses.persisted(&from, size);
        }
    }

    fn sync_if_due(&mut self) {
        let due = self.sync_at.is_some_and(|at| at <= Instant::now());
        if self.failure.is_none() && (due || self.store.unsynced_size() >= self.sync_size_max) {
            // A failure is reported to all later requests.
            let _ = self.sync();
            // Another partition may need the space.
            self.installs.abort_timed_out();
        }
    }

    /// Skipped while the state thread has a backlog.
    fn write_back_if_due(&mut self) {
        let is_behind = self.inbox.size.load(Ordering::Relaxed) >= COMMIT_TRIGGER_SIZE;
        let is_due = self.store.dirty_size() >= DIRTY_SIZE_MAX && !is_behind;
        if is_due
            && self.failure.is_none()
            && let Err(e) = self.store.write_back()
        {
            self.poison(&e.to_string());
        }
    }

    fn sync(&mut self) -> Result<Vec<(RaftGroupId, LogId)>, StorageError> {
        if let Some(failure) = &self.failure {
            return Err(failure.clone());
        }
        self.sync_at = None;
        if let Err(e) = self.store.sync() {
            return Err(self.poison(&e.to_string()));
        }
        let synced: Vec<_> = mem::take(&mut self.unsynced).into_iter().collect();
        if !synced.is_empty() {
            (self.on_synced)(&synced);
        }
        Ok(synced)
    }

    fn poison(&mut self, reason: &str) -> StorageError {
        let failure = self.alarm.raise(reason);
        self.sync_at = None;
        self.failure = Some(failure.clone());
        failure
    }

    /// An unfinished install resumes at the next startup.
    fn stop(&mut self) {
        self.reject_deferred(&StorageError::Closed);
        self.commit();
        if self.failure.is_none() && !self.unsynced.is_empty() {
            let _ = self.sync();
        }
        if self.failure.is_none()
            && let Err(e) = self.store.close()
        {
            self.poison(&e.to_string());
        }
        self.responses.publish();
        for request in self.inbox.requests.drain() {
            request.reject(&StorageError::Closed);
        }
    }
}
