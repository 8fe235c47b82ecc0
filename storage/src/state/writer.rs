//! The thread that owns the state database: writes in order, without fsync, many in one batch.
//! Reads are handed to other threads with a view of what is committed at that moment, so that
//! neither waits for the other. Rows gather on while reads ask for others.
//!
//! While a snapshot replaces a slot's rows, requests for that slot are held back; between two pieces of
//! the replacement the others are served.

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
use jindou_core::id::{LogId, SlotId};

use super::{
    OnSynced, StateOptions, export,
    install::Installs,
    pending::Pending,
    read::Reader,
    readers::{Order, Readers},
    request::{Install, Query, Request},
    store::StateStore,
};
use crate::{
    alarm::Alarm,
    completion::{CompletionSender, Done, Outcome, Responses},
    error::{OpenError, StorageError},
    idle::OnIdle,
    log::OnFatal,
};

/// How many bytes of rows go into one commit.
const BATCH_SIZE_MAX: u64 = 4 << 20;
/// So many committed bytes go to the disk ahead of their sync. Writes of the log wait while the disk takes them, so several
/// megabytes at once would hold all senders up.
const DIRTY_SIZE_MAX: u64 = 768 << 10;
/// How long rows may gather before they are committed, unless somebody asks for them. At 1,000 messages a second each wake-up and
/// commit is shared by 100 of them.
const GATHER_TIME: Duration = Duration::from_millis(100);
/// With so many bytes waiting rows are committed at once.
pub(super) const GATHER_SIZE_MAX: usize = 1 << 20;
/// How far the threads of the state stand back for shards and the log, which every message waits for.
const NICENESS: i32 = 5;

/// Where requests come from.
pub(super) struct Inbox {
    pub(super) requests: flume::Receiver<Request>,
    /// Bytes of rows in it.
    pub(super) size: Arc<AtomicUsize>,
    /// Whether somebody waits for more than rows to be taken over.
    pub(super) hurry: Arc<AtomicBool>,
}

pub(super) struct Writer {
    // They end before the database is closed.
    readers: Readers,
    store: StateStore,
    installs: Installs,
    /// What is asked of slots whose rows are being replaced.
    held: BTreeMap<SlotId, Vec<Request>>,
    inbox: Inbox,
    alarm: Alarm,
    on_synced: OnSynced,
    sync_interval: Duration,
    sync_size_max: u64,
    /// Taken over and not committed yet; when it is at the latest, and whom to tell.
    pending: Pending,
    commit_at: Option<Instant>,
    reports: Vec<(CompletionSender, usize)>,
    /// What is committed, for the reads of this turn.
    view: Option<Arc<Reader>>,
    /// Committed and not fsynced yet: the positions, and until when.
    unsynced: BTreeMap<SlotId, LogId>,
    sync_at: Option<Instant>,
    failure: Option<StorageError>,
    responses: Responses,
    idle_after: Duration,
    on_idle: OnIdle,
    /// It was told that the lane is idle.
    is_idle: bool,
}

/// Has this thread, and those that it starts, stand back.
pub(super) fn stand_back() {
    // A kernel that refuses loses nothing else.
    let _ = rustix::process::nice(NICENESS);
}

/// Opens the database on a thread of its own: the database's threads inherit that one's priority.
fn open_store(options: &StateOptions, alarm: Alarm) -> Result<StateStore, OpenError> {
    let opened = thread::scope(|scope| {
        let opener = scope.spawn(|| {
            stand_back();
            StateStore::open(options, alarm)
        });
        opener.join()
    });
    opened.map_err(|_| OpenError::Database {
        path: options.path.clone(),
        reason: "recovery panicked".into(),
    })?
}

impl Writer {
    pub(super) fn open(
        options: &StateOptions,
        inbox: Inbox,
        on_fatal: OnFatal,
        on_synced: OnSynced,
    ) -> Result<Self, OpenError> {
        let alarm = Alarm::new("state", &options.path, on_fatal);
        let store = open_store(options, alarm.clone())?;
        let installs = Installs::open(&options.install_path, &store)?;
        let readers = Readers::start().map_err(|source| OpenError::Thread { source })?;
        Ok(Self {
            readers,
            store,
            held: installs.replacing().map(|slot| (slot, Vec::new())).collect(),
            installs,
            inbox,
            alarm,
            on_synced,
            sync_interval: options.sync_interval,
            sync_size_max: options.sync_size_max,
            pending: Pending::default(),
            commit_at: None,
            reports: Vec::new(),
            view: None,
            unsynced: BTreeMap::new(),
            sync_at: None,
            failure: None,
            responses: Responses::default(),
            idle_after: 2 * options.rest,
            on_idle: options.on_idle.clone(),
            is_idle: true,
        })
    }

    pub(super) fn run(mut self) {
        while self.turn() {}
        self.stop();
    }

    /// Performs what waits, and a piece of a replacement. Whether there may be more to do.
    fn turn(&mut self) -> bool {
        let first = if self.commit_at.is_some() { Some(None) } else { self.next() };
        let Some(first) = first else { return false };
        let mut next = first.or_else(|| {
            self.gather();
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
        if self.gather_time_left().is_none() {
            self.commit();
        }
        self.view = None;
        self.sync_if_due();
        self.responses.publish();
        self.write_back_if_due();
        if !self.held.is_empty() {
            self.replace_more();
            self.responses.publish();
        }
        true
    }

    /// Lets rows gather in the queue. Nobody wakes this thread meanwhile but who is in a hurry.
    fn gather(&self) {
        while !self.inbox.hurry.swap(false, Ordering::Acquire)
            && let Some(left) = self.gather_time_left()
        {
            thread::park_timeout(left);
        }
    }

    /// `None`: there are no rows, or they are to be committed now.
    fn gather_time_left(&self) -> Option<Duration> {
        let has_room = self.inbox.size.load(Ordering::Relaxed) < GATHER_SIZE_MAX;
        let commit_at = self.commit_at.filter(|_| has_room && self.held.is_empty())?;
        commit_at.checked_duration_since(Instant::now())
    }

    /// Waits for a request, or until there is something else to do (`Some(None)`). `None`: all handles are
    /// gone.
    fn next(&mut self) -> Option<Option<Request>> {
        let requests = &self.inbox.requests;
        let request = match self.sync_at {
            _ if !self.held.is_empty() => requests.try_recv().map_err(|e| match e {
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
                if self.sync_at.is_none() && self.held.is_empty() {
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
            // Of a thread that reads.
            self.failure = self.alarm.raised().cloned();
        }
        if let Some(failure) = &self.failure {
            self.refuse(request, failure);
            return;
        }
        if let Some(held) = request.slot().and_then(|slot| self.held.get_mut(&slot)) {
            held.push(request);
            return;
        }
        match request {
            Request::Persist { rows, size, from } => {
                self.reports.push((from, size));
                self.commit_at.get_or_insert_with(|| Instant::now() + GATHER_TIME);
                if let Err(e) = self.pending.add(rows) {
                    // A row was applied that can't be stored: a broken invariant of ours.
                    self.poison(&e.to_string());
                }
            }
            Request::Query(query, slot, done) => {
                // What was handed over before must be in the view.
                let needs_rows = match &query {
                    Query::Read(read) => self.pending.changes(read),
                    Query::Open | Query::Snapshot | Query::Hash => true,
                };
                if needs_rows {
                    self.commit();
                }
                self.query(query, slot, done);
            }
            Request::Install(step, slot, done) => {
                self.commit();
                self.install(step, slot, done);
            }
            Request::Sync(done) => {
                self.commit();
                match self.sync() {
                    Ok(synced) => self.responses.push(done, Ok(Outcome::Synced(synced))),
                    Err(e) => self.responses.push(done, Err(e)),
                }
            }
            Request::Stop => {}
        }
    }

    fn refuse(&self, request: Request, error: &StorageError) {
        if let Request::Persist { size, .. } = &request {
            self.inbox.size.fetch_sub(*size, Ordering::Relaxed);
        }
        request.refuse(error);
    }

    fn query(&mut self, query: Query, slot: SlotId, done: Done) {
        if let Some(failure) = &self.failure {
            Request::Query(query, slot, done).refuse(failure);
            return;
        }
        match query {
            Query::Hash => export::hash(self.new_view(), slot, done),
            Query::Snapshot => {
                let reader = export::snapshot(self.new_view(), slot);
                self.responses.push(done, reader.map(Outcome::Snapshot));
            }
            Query::Read(read) => {
                let view = self.view.take().unwrap_or_else(|| Arc::new(self.new_view()));
                self.view = Some(view.clone());
                self.readers.read(Order { view, slot, read: Some(read), done });
            }
            Query::Open => {
                let view = Arc::new(self.new_view());
                self.readers.read(Order { view, slot, read: None, done });
            }
        }
    }

    fn new_view(&self) -> Reader {
        Reader::new(self.store.snapshot(), self.store.tables().clone(), self.alarm.clone())
    }

    fn install(&mut self, step: Install, slot: SlotId, done: Done) {
        if let Some(failure) = &self.failure {
            self.responses.push(done, Err(failure.clone()));
            return;
        }
        let result = match step {
            Install::Begin => self.installs.begin(slot),
            Install::Chunk(chunk) => self.installs.chunk(slot, &chunk),
            Install::End => match self.installs.end(slot) {
                Ok(()) => {
                    self.unsynced.remove(&slot);
                    // It is answered with the slot as it is then.
                    self.held.insert(slot, vec![Request::Query(Query::Open, slot, done)]);
                    return;
                }
                Err(e) => Err(e),
            },
        };
        self.responses.push(done, result.map(|()| Outcome::Done));
    }

    /// Goes on with the replacement of a slot's rows. When it is done, those who waited are served.
    fn replace_more(&mut self) {
        let failure = self.failure.clone().or_else(|| self.alarm.raised().cloned());
        let replaced = match failure {
            Some(failure) => Err(failure),
            None => self.installs.go_on(&mut self.store).map_err(|reason| self.poison(&reason)),
        };
        match replaced {
            Ok(None) => {}
            Ok(Some(replaced)) => {
                // The replacement was synced with everything before it.
                self.unsynced.extend(replaced.applied.map(|applied| (replaced.slot, applied)));
                self.sync_at = self.sync_at.or_else(|| Some(Instant::now()));
                for request in self.held.remove(&replaced.slot).unwrap_or_default() {
                    self.perform(request);
                }
                self.commit();
            }
            Err(failure) => self.refuse_held(&failure),
        }
    }

    fn refuse_held(&mut self, error: &StorageError) {
        for request in mem::take(&mut self.held).into_values().flatten() {
            self.refuse(request, error);
        }
    }

    fn commit(&mut self) {
        (self.commit_at, self.view) = (None, None);
        let pending = mem::take(&mut self.pending);
        let reports = mem::take(&mut self.reports);
        let size: usize = reports.iter().map(|(_, size)| size).sum();
        self.inbox.size.fetch_sub(size, Ordering::Relaxed);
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
            // An error is told to everyone who asks from now on.
            let _ = self.sync();
        }
    }

    /// A lane that is behind has no time for it.
    fn write_back_if_due(&mut self) {
        let is_behind = self.inbox.size.load(Ordering::Relaxed) >= GATHER_SIZE_MAX;
        let is_due = self.store.dirty_size() >= DIRTY_SIZE_MAX && !is_behind;
        if is_due
            && self.failure.is_none()
            && let Err(e) = self.store.write_back()
        {
            self.poison(&e.to_string());
        }
    }

    fn sync(&mut self) -> Result<Vec<(SlotId, LogId)>, StorageError> {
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

    /// A replacement that is under way is for the next start.
    fn stop(&mut self) {
        self.refuse_held(&StorageError::Closed);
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
            request.refuse(&StorageError::Closed);
        }
    }
}
