//! The log thread, which owns the log database. Queued requests share one commit and one fsync
//! (group commit).

use std::{
    collections::BTreeMap,
    fs::File,
    mem,
    ops::Range,
    path::PathBuf,
    sync::{Arc, Mutex, atomic::Ordering},
    thread::{self, Builder, JoinHandle},
    time::{Duration, Instant},
};

use bytes::Bytes;
use jindou_core::util::histogram::LatencyHistogram;

use super::{
    LogFull, LogOptions, LogState, LogStorage, OnFatal,
    batch::Batch,
    request::{Request, RequestSender, Shared, Task, entries_size},
    store::{LogStore, SizeLimit},
    wal::{self, Sharing, Wal, WalShared},
    wal_backlog::{Selection, WalBacklog},
};
use crate::{
    completion::{Done, Outcome, Responses},
    disk::fatal_error::FatalAlarm,
    error::{OpenError, StorageError},
    idle::OnIdle,
    mutex::lock,
};

/// How often commit positions are saved. They may be stale, because the next leader commits the
/// remainder again.
const COMMITTED_SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// How often an otherwise idle log continues to release generations.
const RELEASE_INTERVAL: Duration = Duration::from_millis(50);

/// The on-disk [`LogStorage`]: a handle to the log thread.
pub struct DiskLog {
    pub(crate) path: PathBuf,
    pub(super) purge_targets: Mutex<BTreeMap<u16, u64>>,
    size_limit: Arc<SizeLimit>,
    pub(super) sender: RequestSender,
    pub(super) wal_states: Vec<Arc<WalShared>>,
    /// WALs not yet claimed by a shard.
    wals: Mutex<Vec<(Wal, File)>>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl DiskLog {
    /// Opens the database and starts the log thread. If a commit or WAL write fails, `on_fatal` is
    /// called once, from that thread or a shard.
    pub fn open(options: &LogOptions, on_fatal: OnFatal) -> Result<Self, OpenError> {
        Self::prepare(options, on_fatal)?()
    }

    /// Opens the database. The returned function does the rest of [`Self::open`], which resets the write-ahead logs.
    pub(crate) fn prepare(
        options: &LogOptions,
        on_fatal: OnFatal,
    ) -> Result<impl FnOnce() -> Result<Self, OpenError>, OpenError> {
        let store = LogStore::open(options)?;
        Ok(move || Self::start(store, options, on_fatal))
    }

    fn start(
        mut store: LogStore,
        options: &LogOptions,
        on_fatal: OnFatal,
    ) -> Result<Self, OpenError> {
        wal::recover(&mut store, &options.path)?;
        let (wals, records) = wal::initialize(&mut store, &options.path, options.wal_count)?;
        let wal_states: Vec<_> = wals.iter().map(|(_, wal_state)| wal_state.clone()).collect();
        let (queue, requests) = flume::unbounded();
        let sharing = Sharing::new(options.wal_count);
        let shared = Arc::new(Shared { sharing, ..Shared::default() });
        shared.write_count.store(store.last_commit() + records, Ordering::Release);
        let alarm = FatalAlarm::new("log", &options.path, on_fatal);
        let size_limit = store.size_limit();
        let writer = LogWriter {
            store,
            wals: wal_states.clone(),
            backlog: WalBacklog::default(),
            requests,
            shared: shared.clone(),
            alarm: alarm.clone(),
            deferred: None,
            save_committed_at: None,
            failure: None,
            stopped: false,
            responses: Responses::default(),
            batch_delay: options.batch_delay,
            is_behind: false,
            idle_timeout: options.idle_timeout,
            on_idle: options.on_idle.clone(),
            is_idle: true,
        };
        let thread = Builder::new()
            .name("log-lane".into())
            .spawn(move || writer.run())
            .map_err(|source| OpenError::Thread { source })?;
        let sender = RequestSender {
            queue,
            queue_size_max: options.queue_size_max,
            shared,
            thread: thread.thread().clone(),
        };
        let begin = |(file, wal_state)| (Wal::new(wal_state, sender.clone(), alarm.clone()), file);
        let wals = wals.into_iter().map(begin).collect();
        Ok(Self {
            path: options.path.clone(),
            purge_targets: Mutex::default(),
            size_limit,
            sender,
            wal_states,
            wals: Mutex::new(wals),
            thread: Mutex::new(Some(thread)),
        })
    }

    /// Claims an unused WAL and its file ([`LogOptions::wal_count`]).
    pub fn take_wal(&self) -> Option<(Wal, File)> {
        lock(&self.wals).pop()
    }

    /// Finishes the queued requests, stops the thread and closes the database. Later requests fail
    /// with [`StorageError::Closed`].
    pub fn stop(&self) {
        self.sender.send(Request::Stop);
        if let Some(thread) = lock(&self.thread).take() {
            let _ = thread.join();
        }
    }
}

impl LogStorage for DiskLog {
    fn append_with(
        &self,
        group: u16,
        entries: Vec<(u64, Bytes)>,
        vote: Option<Bytes>,
        done: Done,
    ) -> Result<(), LogFull> {
        let size = entries_size(&entries);
        let before = self.sender.shared.queue_size.fetch_add(size, Ordering::Relaxed);
        if before > 0 && before.saturating_add(size) > self.sender.queue_size_max {
            self.sender.shared.queue_size.fetch_sub(size, Ordering::Relaxed);
            return Err(LogFull { entries, done });
        }
        self.sender.send(Request::Append { group, entries, vote, size, done });
        Ok(())
    }

    fn save_vote(&self, group: u16, vote: Bytes, done: Done) {
        self.sender.send(Request::Vote { group, vote, done });
    }

    fn truncate_after(&self, group: u16, index: Option<u64>, done: Done) {
        self.sender.send(Request::Truncate { group, index, done });
    }

    fn purge_to(&self, group: u16, index: u64, mark: Bytes, done: Done) {
        self.sender.send(Request::Purge { group, index, mark, done });
    }

    fn purge_target(&self, group: u16) -> Option<u64> {
        lock(&self.purge_targets).get(&group).copied()
    }

    fn set_size_max(&self, size_max: u64) {
        if self.size_limit.set(size_max) {
            let update = |store: &mut LogStore| {
                store.update_excess();
                Ok(())
            };
            self.sender.send(Request::Task(Box::new(update), None));
        }
    }

    fn excess_index(&self, group: u16) -> Option<u64> {
        self.size_limit.excess_index(group)
    }

    fn save_committed(&self, group: u16, committed: Bytes) {
        let mut positions = lock(&self.sender.shared.committed);
        positions.insert(group, committed);
    }

    fn read(&self, group: u16, range: Range<u64>, size_max: usize, done: Done) {
        self.sender.send(Request::Read { group, range, size_max, done });
    }

    fn load(&self, group: u16, tail_size_max: usize, done: Done) {
        self.sender.send(Request::Load { group, tail_size_max, done });
    }

    fn queue_size(&self) -> usize {
        self.sender.shared.queue_size.load(Ordering::Relaxed)
    }

    fn write_count(&self) -> u64 {
        self.sender.shared.write_count.load(Ordering::Acquire)
    }

    fn shared_append_count(&self) -> u64 {
        self.sender.shared.shared_append_count.load(Ordering::Relaxed)
    }

    fn fsyncs(&self) -> LatencyHistogram {
        let commits = self.sender.shared.fsyncs.snapshot();
        self.wal_states.iter().fold(commits, |all, wal| all.merge(&wal.writes()))
    }
}

impl Drop for DiskLog {
    fn drop(&mut self) {
        self.stop();
    }
}

/// The state of the log thread.
struct LogWriter {
    store: LogStore,
    wals: Vec<Arc<WalShared>>,
    backlog: WalBacklog,
    requests: flume::Receiver<Request>,
    shared: Arc<Shared>,
    alarm: FatalAlarm,
    /// A request deferred until the previous batch has committed.
    deferred: Option<Request>,
    /// When commit positions are next due; `None` means immediately.
    save_committed_at: Option<Instant>,
    failure: Option<StorageError>,
    stopped: bool,
    responses: Responses,
    batch_delay: Duration,
    /// The last batch was full before the queue was empty.
    is_behind: bool,
    idle_timeout: Duration,
    on_idle: OnIdle,
    /// `on_idle` has been called for this idle period.
    is_idle: bool,
}

impl LogWriter {
    fn run(mut self) {
        while let Some(first) = self.next() {
            if self.failure.is_some() {
                self.fail(first);
            } else if let Request::Task(task, done) = first {
                self.run_task(task, done);
            } else {
                // Skip the delay after a full batch: the queue may hold urgent requests.
                if matches!(first, Request::WalAppend { .. }) && !self.is_behind {
                    self.wait_for_batch();
                }
                self.drain(first);
            }
            // A read may have detected corruption.
            self.failure = self.failure.take().or_else(|| self.alarm.raised().cloned());
            self.responses.publish();
            if self
                .backlog
                .oldest_arrival()
                .is_some_and(|since| since.elapsed() >= self.idle_timeout)
            {
                self.checkpoint_all();
            }
        }
        self.close();
    }

    fn run_task(&mut self, task: Task, done: Option<Done>) {
        self.checkpoint_all();
        let before = self.store.last_commit();
        if self.failure.is_none()
            && let Err(e) = task(&mut self.store)
        {
            self.poison(&e, Vec::new());
        }
        self.shared.write_count.fetch_add(self.store.last_commit() - before, Ordering::AcqRel);
        if let Some(done) = done {
            self.responses.push(done, self.failure.clone().map_or(Ok(Outcome::Done), Err));
        }
    }

    /// Blocks for the next request. Returns `None` on shutdown.
    fn next(&mut self) -> Option<Request> {
        if self.stopped {
            return None;
        }
        if let Some(request) = self.deferred.take() {
            return Some(request);
        }
        while self.failure.is_none() && self.store.release_backlog() {
            if let Ok(request) = self.requests.recv_timeout(RELEASE_INTERVAL) {
                self.is_idle = false;
                return Some(request);
            }
        }
        while self.failure.is_none() && (!self.is_idle || self.store.needs_idle_flush()) {
            match self.requests.recv_timeout(self.idle_timeout) {
                Err(flume::RecvTimeoutError::Timeout) if !self.backlog.is_empty() => {
                    self.checkpoint_all()
                }
                Err(flume::RecvTimeoutError::Timeout) if self.store.needs_idle_flush() => {
                    self.store.flush_when_idle();
                }
                Err(flume::RecvTimeoutError::Timeout) => {
                    self.on_idle.call();
                    self.is_idle = true;
                }
                Err(flume::RecvTimeoutError::Disconnected) => return None,
                Ok(request) => {
                    self.is_idle = false;
                    return Some(request);
                }
            }
        }
        let request = self.requests.recv().ok();
        self.is_idle = false;
        request
    }

    /// Lets WAL-backed entries accumulate until the batch delay expires or an urgent request
    /// arrives.
    fn wait_for_batch(&self) {
        let until = Instant::now() + self.batch_delay;
        while !self.shared.is_urgent.swap(false, Ordering::Acquire) {
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                break;
            }
            thread::park_timeout(left);
        }
    }

    /// Commits the queued requests as one batch and completes them.
    fn drain(&mut self, first: Request) {
        let mut done = Vec::new();
        let mut size = 0;
        let mut batch = match self.store.batch() {
            Ok(batch) => batch,
            Err(e) => {
                self.poison(&e, done);
                self.fail(first);
                return;
            }
        };
        let now = Instant::now();
        let mut next = Some(first);
        while let Some(request) = next {
            if !self.prepare(&request, &mut batch) || !batch.admits(&request.access()) {
                // The request depends on, or conflicts with, uncommitted writes.
                self.deferred = Some(request);
                break;
            }
            size += self.perform(request, now, &mut batch, &mut done);
            self.is_behind = batch.is_full();
            if self.is_behind || self.stopped {
                break;
            }
            next = self.requests.try_recv().ok();
        }
        if !done.is_empty() || !batch.is_empty() {
            self.commit(batch, size, done);
        }
    }

    /// Adds the backlog entries that a request depends on to the batch. Returns `false` if they do
    /// not fit and the request must wait.
    fn prepare(&mut self, request: &Request, batch: &mut Batch) -> bool {
        let selection = match request {
            Request::Task(..) => return false,
            Request::Checkpoint(place) => Selection::UpTo(*place),
            // Recovery must not replay truncated entries from the WAL.
            Request::Truncate { group, .. } => self.backlog.select_wal_of(*group),
            Request::Append { group, .. }
            | Request::Read { group, .. }
            | Request::Load { group, .. } => Selection::Group(*group),
            Request::WalAppend { .. }
            | Request::Vote { .. }
            | Request::Purge { .. }
            | Request::Stop => {
                return true;
            }
        };
        // A batch does not append to a group that it truncates.
        !self.backlog.has(selection)
            || (batch.truncated.is_empty() && self.backlog.move_to(batch, selection))
    }

    /// Adds a write to the batch or serves a read. Returns the size of the request's entries.
    fn perform(
        &mut self,
        request: Request,
        now: Instant,
        batch: &mut Batch,
        done: &mut Vec<Done>,
    ) -> usize {
        let mut size = 0;
        match request {
            Request::Stop => self.stopped = true,
            // `prepare` defers it.
            Request::Task(..) => {}
            Request::Append { group, entries, vote, size: bytes, done: to } => {
                size = bytes;
                self.shared.shared_append_count.fetch_add(1, Ordering::Relaxed);
                if let Some(vote) = vote {
                    batch.vote(group, &vote);
                }
                for (index, entry) in entries {
                    batch.append(group, index, &entry);
                }
                done.push(to);
            }
            Request::WalAppend { group, entries, size, at } => {
                self.backlog.push(at, group, entries, now);
                self.shared.queue_size.fetch_sub(size, Ordering::Relaxed);
            }
            Request::Checkpoint(_) => self.record_checkpoints(batch),
            Request::Vote { group, vote, done: to } => {
                batch.vote(group, &vote);
                done.push(to);
            }
            Request::Truncate { group, index, done: to } => {
                self.store.truncate(group, index, batch);
                done.push(to);
            }
            Request::Purge { group, index, mark, done: to } => {
                self.store.purge(group, index, &mark, batch);
                self.backlog.purge(group, index);
                done.push(to);
            }
            Request::Read { group, range, size_max, done: to } => {
                let entries = self.alarm.check_read(self.store.read(group, &range, size_max));
                self.responses.push(to, entries.map(Outcome::Entries));
            }
            Request::Load { group, tail_size_max, done: to } => {
                let state = self.alarm.check_read(self.load(group, tail_size_max));
                self.responses.push(to, state.map(|state| Outcome::Log(Box::new(state))));
            }
        }
        size
    }

    fn load(&self, group: u16, tail_size_max: usize) -> Result<LogState, StorageError> {
        let mut state = self.store.load(group, tail_size_max)?;
        if let Some(committed) = lock(&self.shared.committed).get(&group) {
            state.committed = Some(committed.clone());
        }
        Ok(state)
    }

    fn commit(&mut self, mut batch: Batch, size: usize, done: Vec<Done>) {
        let begin = Instant::now();
        if self.save_committed_at.is_none_or(|at| at <= begin) {
            self.save_committed_at = begin.checked_add(COMMITTED_SAVE_INTERVAL);
            for (group, committed) in mem::take(&mut *lock(&self.shared.committed)) {
                batch.committed(group, &committed);
            }
        }
        self.record_checkpoints(&mut batch);
        let before = self.store.last_commit();
        let result = self.store.commit(batch);
        if result.is_ok() {
            self.wals
                .iter()
                .for_each(|wal| wal.set_checkpoint(self.backlog.checkpoint(wal.number)));
        }
        if !done.is_empty() {
            self.shared.fsyncs.record(begin.elapsed());
        }
        self.shared.write_count.fetch_add(self.store.last_commit() - before, Ordering::AcqRel);
        // Release queue space first, so that callers can retry on completion.
        self.shared.queue_size.fetch_sub(size, Ordering::Relaxed);
        match result {
            Ok(()) => {
                for done in done {
                    self.responses.push(done, Ok(Outcome::Done));
                }
            }
            Err(e) => self.poison(&e, done),
        }
    }

    /// Adds advanced WAL checkpoints to the batch.
    fn record_checkpoints(&self, batch: &mut Batch) {
        for wal in &self.wals {
            let checkpoint = self.backlog.checkpoint(wal.number);
            if checkpoint > wal.checkpoint() {
                batch.wal(wal.number, wal.row(checkpoint));
            }
        }
    }

    fn poison(&mut self, e: &fjall::Error, done: Vec<Done>) {
        // Notify the node before any caller sees the error.
        let failure = self.alarm.raise(&e.to_string());
        for done in done {
            self.responses.push(done, Err(failure.clone()));
        }
        self.failure = Some(failure);
    }

    fn fail(&mut self, request: Request) {
        if let Request::Append { size, .. } | Request::WalAppend { size, .. } = &request {
            self.shared.queue_size.fetch_sub(*size, Ordering::Relaxed);
        }
        if matches!(request, Request::Stop) {
            self.stopped = true;
        }
        if let (Some(failure), Some(done)) = (self.failure.clone(), request.into_done()) {
            self.responses.push(done, Err(failure));
        }
    }

    /// Writes the entire WAL backlog to the database.
    fn checkpoint_all(&mut self) {
        let mut is_done = false;
        while self.failure.is_none() && !is_done {
            match self.store.batch() {
                Ok(mut batch) => {
                    is_done = self.backlog.move_to(&mut batch, Selection::All);
                    self.commit(batch, 0, Vec::new());
                }
                Err(e) => self.poison(&e, Vec::new()),
            }
        }
    }

    fn close(&mut self) {
        self.save_committed_at = None;
        self.checkpoint_all();
        if self.failure.is_none()
            && let Err(e) = self.store.close()
        {
            self.poison(&e, Vec::new());
        }
        for request in self.requests.drain() {
            request.reject();
        }
    }
}
