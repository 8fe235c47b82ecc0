//! A simulated disk: in-memory stores with latency, crashes and I/O errors.
//!
//! Writes become durable when an fsync completes. An fsync takes time and covers only writes issued
//! before it started. A crash keeps a random prefix of the unsynced writes.

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};

use bytes::Bytes;
use jindou_core::{
    id::{LogId, ShardId, SlotId},
    row::{Persist, Read, Row},
};
use jindou_storage::{
    CompletionSender, Done, LogFull, LogStorage, MemoryLog, MemoryState, Outcome, StateStorage,
    StorageError, completions, wait,
};

use crate::{
    planted::Planted,
    runtime::{Dice, Executor, ProcessId},
};

const MICROSECOND: u64 = 1_000;

/// A disk's current latency and error rate.
#[derive(Clone, Copy, Debug)]
pub struct Pace {
    pub fsync_min_us: u64,
    pub fsync_max_us: u64,
    /// Per cent of the reads that fail.
    pub read_error_percent: u64,
}

impl Pace {
    pub const GOOD: Self = Self { fsync_min_us: 80, fsync_max_us: 900, read_error_percent: 0 };
}

/// A node's persistent state.
pub struct Disk {
    log: Arc<MemoryLog>,
    state: Arc<MemoryState>,
    knobs: Arc<Knobs>,
}

struct Knobs {
    pace: Mutex<Pace>,
    dice: Mutex<Dice>,
    planted: Option<Planted>,
    /// The next fsync returns an error.
    is_failing: AtomicBool,
    /// Past applied positions per Raft group, for [`InjectedBug::AppliedTwice`].
    positions: Mutex<BTreeMap<(SlotId, u64), LogId>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Knobs {
    fn fsync_ns(&self) -> u64 {
        let pace = *lock(&self.pace);
        lock(&self.dice).between(pace.fsync_min_us, pace.fsync_max_us) * MICROSECOND
    }

    fn read_ns(&self) -> u64 {
        lock(&self.dice).between(2, 120) * MICROSECOND
    }

    fn read_fails(&self) -> bool {
        let percent = lock(&self.pace).read_error_percent;
        percent > 0 && lock(&self.dice).chance(percent)
    }
}

impl Disk {
    /// Creates an empty disk.
    pub fn new(dice: Dice, planted: Option<Planted>) -> Self {
        let knobs = Knobs {
            pace: Mutex::new(Pace::GOOD),
            dice: Mutex::new(dice),
            planted,
            is_failing: AtomicBool::new(false),
            positions: Mutex::default(),
        };
        let (log, state) = (Arc::new(MemoryLog::held()), Arc::default());
        Self { log, state, knobs: Arc::new(knobs) }
    }

    pub fn set_pace(&self, pace: Pace) {
        *lock(&self.knobs.pace) = pace;
    }

    /// The next fsync fails.
    pub fn fail(&self) {
        self.knobs.is_failing.store(true, Ordering::Relaxed);
    }

    /// Cancels a pending fsync failure.
    pub fn spare(&self) {
        self.knobs.is_failing.store(false, Ordering::Relaxed);
    }

    /// Opens the stores for a new process.
    pub fn open(&self, process: ProcessId, on_fatal: Arc<dyn Fn() + Send + Sync>) -> Lanes {
        let log = SimLog {
            memory: self.log.clone(),
            knobs: self.knobs.clone(),
            process,
            is_draining: Arc::default(),
            on_fatal,
        };
        let state = SimState {
            memory: self.state.clone(),
            knobs: self.knobs.clone(),
            process,
            free_ns: Mutex::new(0),
        };
        Lanes { log: Arc::new(log), state: Arc::new(state) }
    }

    /// Simulates a crash or power loss, keeping a random prefix of the unsynced writes.
    pub fn crash(&self) {
        let mut dice = lock(&self.knobs.dice);
        let mut some = |count: usize| dice.below(count + 1);
        let (log, state) = (some(self.log.unsynced_count()), some(self.state.unsynced_count()));
        self.log.crash_after(log);
        self.state.crash_after(state);
        if self.knobs.planted == Some(Planted::AppliedTwice) {
            self.move_back();
        }
        self.knobs.is_failing.store(false, Ordering::Relaxed);
        *lock(&self.knobs.pace) = Pace::GOOD;
    }

    /// Rewinds the applied position by one entry but keeps the rows.
    fn move_back(&self) {
        for (slot, applied) in applied(&self.state) {
            let before = (slot, applied.index.saturating_sub(1));
            if let Some(before) = lock(&self.knobs.positions).get(&before) {
                put_at(&self.state, slot, *before, applied.index);
            }
        }
    }

    /// Snapshots the fsynced contents of a running node's disk.
    pub fn copy(&self, dice: Dice) -> Self {
        let copy = Self::new(dice, self.knobs.planted);
        copy.log.restore(&self.log);
        copy.state.restore(&self.state);
        copy
    }

    /// How much was fsynced to it.
    pub fn written(&self) -> u64 {
        self.log.written()
    }

    /// The hash of a Raft group's rows ([`StateStorage::hash`]).
    pub fn hash(&self, slot: SlotId) -> u128 {
        match wait(|done| self.state.hash(slot, done)) {
            Ok(Outcome::Hash(hash)) => hash,
            other => panic!("no hash of {slot}: {other:?}"),
        }
    }
}

/// A process's handles to its disk.
#[derive(Clone)]
pub struct Lanes {
    /// The Raft log and votes.
    pub log: Arc<dyn LogStorage>,
    /// The applied state.
    pub state: Arc<dyn StateStorage>,
}

struct SimLog {
    memory: Arc<MemoryLog>,
    knobs: Arc<Knobs>,
    process: ProcessId,
    is_draining: Arc<AtomicBool>,
    on_fatal: Arc<dyn Fn() + Send + Sync>,
}

impl SimLog {
    /// Returns the completion for a write, which an injected bug may complete early.
    fn told(&self, done: Done) -> Done {
        if self.knobs.planted != Some(Planted::AckBeforeFsync) {
            return done;
        }
        done.answer(Ok(Outcome::Done));
        completions(ShardId(0), Arc::new(|| {})).0.done(0)
    }

    /// Starts an fsync unless one is in flight. Later writes wait for the next.
    fn drain(&self) {
        if !self.is_draining.swap(true, Ordering::Relaxed) {
            let (memory, knobs) = (self.memory.clone(), self.knobs.clone());
            let (is_draining, on_fatal) = (self.is_draining.clone(), self.on_fatal.clone());
            fsync(self.process, memory, knobs, is_draining, on_fatal);
        }
    }
}

fn fsync(
    process: ProcessId,
    memory: Arc<MemoryLog>,
    knobs: Arc<Knobs>,
    is_draining: Arc<AtomicBool>,
    on_fatal: Arc<dyn Fn() + Send + Sync>,
) {
    let (count, time_ns) = (memory.unsynced_count(), knobs.fsync_ns());
    Executor::current().after(process, time_ns, move || {
        if !knobs.is_failing.load(Ordering::Relaxed) {
            memory.fsync_first(count);
        } else if knobs.planted == Some(Planted::FsyncIgnored) {
            memory.lose_first(count);
        } else {
            memory.fail("input/output error");
            on_fatal();
            return;
        }
        if memory.unsynced_count() > 0 {
            fsync(process, memory, knobs, is_draining, on_fatal);
        } else {
            is_draining.store(false, Ordering::Relaxed);
        }
    });
}

impl LogStorage for SimLog {
    fn append_with(
        &self,
        group: u16,
        entries: Vec<(u64, Bytes)>,
        vote: Option<Bytes>,
        done: Done,
    ) -> Result<(), LogFull> {
        self.memory.append_with(group, entries, vote, self.told(done))?;
        self.drain();
        Ok(())
    }

    fn save_vote(&self, group: u16, vote: Bytes, done: Done) {
        if self.knobs.planted == Some(Planted::VoteNotSaved) {
            return done.answer(Ok(Outcome::Done));
        }
        self.memory.save_vote(group, vote, done);
        self.drain();
    }

    fn truncate_after(&self, group: u16, index: Option<u64>, done: Done) {
        self.memory.truncate_after(group, index, done);
        self.drain();
    }

    fn purge_to(&self, group: u16, index: u64, mark: Bytes, done: Done) {
        self.memory.purge_to(group, index, mark, done);
        self.drain();
    }

    fn save_committed(&self, group: u16, committed: Bytes) {
        self.memory.save_committed(group, committed);
    }

    fn read(&self, group: u16, range: Range<u64>, size_max: usize, done: Done) {
        let memory = self.memory.clone();
        Executor::current().after(self.process, self.knobs.read_ns(), move || {
            memory.read(group, range, size_max, done);
        });
    }

    fn load(&self, group: u16, tail_size_max: usize, done: Done) {
        let memory = self.memory.clone();
        Executor::current().after(self.process, self.knobs.read_ns(), move || {
            memory.load(group, tail_size_max, done);
        });
    }

    fn written(&self) -> u64 {
        self.memory.written()
    }

    fn queue_size(&self) -> usize {
        self.memory.queue_size()
    }
}

struct SimState {
    memory: Arc<MemoryState>,
    knobs: Arc<Knobs>,
    process: ProcessId,
    /// When the storage thread finishes its queued requests.
    free_ns: Mutex<u64>,
}

/// The applied position of each Raft group, durable or not.
fn applied(state: &MemoryState) -> Vec<(SlotId, LogId)> {
    let slots = (0..u16::from(u8::MAX)).map(SlotId);
    let of = |slot| match wait(|done| state.open_slot(slot, done)) {
        Ok(Outcome::Slot(opened)) => opened.rows.applied.map(|applied| (slot, applied)),
        _ => None,
    };
    slots.filter_map(of).collect()
}

/// Sets a group's applied position and deletes one entry's deduplication records.
fn put_at(state: &MemoryState, slot: SlotId, applied: LogId, index: u64) {
    let (nobody, _) = completions(ShardId(0), Arc::new(|| {}));
    let rows = vec![Row::Dedupe { index, records: None }];
    state.persist(Persist { slot, applied, rows }, &nobody);
}

impl SimState {
    /// Completes requests in order. Each sees the state at the time it was submitted.
    fn later(&self, result: Result<Outcome, StorageError>, done: Done) {
        let executor = Executor::current();
        let mut free_ns = lock(&self.free_ns);
        *free_ns = executor.now_ns().max(*free_ns) + self.knobs.read_ns();
        let delay_ns = *free_ns - executor.now_ns();
        executor.after(self.process, delay_ns, move || done.answer(result));
    }
}

impl StateStorage for SimState {
    fn persist(&self, persist: Persist, from: &CompletionSender) {
        if self.knobs.planted == Some(Planted::AppliedTwice) {
            let place = (persist.slot, persist.applied.index);
            lock(&self.knobs.positions).insert(place, persist.applied);
        }
        self.memory.persist(persist, from);
    }

    fn read(&self, slot: SlotId, read: Read, done: Done) {
        let result = if self.knobs.read_fails() {
            Err(StorageError::Read("input/output error".into()))
        } else {
            wait(|done| self.memory.read(slot, read, done))
        };
        self.later(result, done);
    }

    fn open_slot(&self, slot: SlotId, done: Done) {
        let mut result = wait(|done| self.memory.open_slot(slot, done));
        if let (Some(planted), Ok(Outcome::Slot(opened))) = (self.knobs.planted, &mut result) {
            planted.spoil_opened(opened);
        }
        self.later(result, done);
    }

    fn snapshot(&self, slot: SlotId, done: Done) {
        self.later(wait(|done| self.memory.snapshot(slot, done)), done);
    }

    fn install_begin(&self, slot: SlotId, done: Done) {
        self.later(wait(|done| self.memory.install_begin(slot, done)), done);
    }

    fn install_chunk(&self, slot: SlotId, chunk: Bytes, done: Done) {
        self.later(wait(|done| self.memory.install_chunk(slot, chunk, done)), done);
    }

    fn install_end(&self, slot: SlotId, done: Done) {
        let installed = wait(|done| self.memory.install_end(slot, done));
        if self.knobs.planted == Some(Planted::SnapshotLosesRow)
            && let Ok(Outcome::Slot(opened)) = &installed
            && let (Some(applied), Some((index, _))) =
                (opened.rows.applied, opened.rows.dedupe.last())
        {
            put_at(&self.memory, slot, applied, *index);
        }
        self.later(installed, done);
    }

    fn hash(&self, slot: SlotId, done: Done) {
        self.later(wait(|done| self.memory.hash(slot, done)), done);
    }

    fn sync(&self, done: Done) {
        let synced = match self.knobs.planted {
            Some(Planted::PurgeTooEarly) => Ok(Outcome::Synced(applied(&self.memory))),
            _ => wait(|done| self.memory.sync(done)),
        };
        self.later(synced, done);
    }

    fn queue_size(&self) -> usize {
        self.memory.queue_size()
    }
}
