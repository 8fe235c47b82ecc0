//! A simulated disk: in-memory stores with latency, crashes and I/O errors.
//!
//! Writes become durable when an fsync completes. An fsync takes time and covers only writes issued
//! before it started. A crash keeps a random prefix of the unsynced writes.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU8, Ordering},
    },
};

use bytes::Bytes;
use jindou_cluster::repair::NODE_RECORD_GROUP;
use jindou_core::{
    entry::{Command, Entry, FORMAT},
    model::{
        id::{ChannelId, LogId, RaftGroupId, ShardId},
        row::{Persist, Read, Row, Rows},
    },
    release::PREVIOUS,
};
use jindou_storage::{
    CompletionSender, Done, LogFull, LogStorage, MemoryLog, MemoryState, OpenedRaftGroup, Outcome,
    StateStorage, StorageError, completions, wait,
};

use crate::{
    injected_bugs::InjectedBug,
    runtime::{Executor, ProcessId, SimRng},
};

const MICROSECOND: u64 = 1_000;
/// More Raft groups than any case has.
const RAFT_GROUP_COUNT_MAX: u16 = 8;
/// The version and kind of a log record with commands, and where they start (`cluster/src/codec/log_record.rs`).
const COMMAND_RECORD: [u8; 2] = [1, 1];
const RECORD_HEADER_SIZE: usize = 18;

/// A disk's current latency and error rate.
#[derive(Clone, Copy, Debug)]
pub struct DiskProfile {
    pub fsync_min_us: u64,
    pub fsync_max_us: u64,
    /// Per cent of the reads that fail.
    pub read_error_percent: u64,
}

impl DiskProfile {
    pub const HEALTHY: Self = Self { fsync_min_us: 80, fsync_max_us: 900, read_error_percent: 0 };
}

/// A node's persistent state.
pub struct Disk {
    log: Arc<MemoryLog>,
    state: Arc<MemoryState>,
    format: Arc<AtomicU8>,
    knobs: Arc<Knobs>,
}

struct Knobs {
    profile: Mutex<DiskProfile>,
    rng: Mutex<SimRng>,
    injected_bug: Option<InjectedBug>,
    /// The next fsync returns an error.
    is_failing: AtomicBool,
    /// Past applied positions per Raft group, for [`InjectedBug::AppliedTwice`].
    positions: Mutex<BTreeMap<(RaftGroupId, u64), LogId>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Knobs {
    fn fsync_ns(&self) -> u64 {
        let profile = *lock(&self.profile);
        lock(&self.rng).between(profile.fsync_min_us, profile.fsync_max_us) * MICROSECOND
    }

    fn read_ns(&self) -> u64 {
        lock(&self.rng).between(2, 120) * MICROSECOND
    }

    fn read_fails(&self) -> bool {
        let percent = lock(&self.profile).read_error_percent;
        percent > 0 && lock(&self.rng).chance(percent)
    }
}

impl Disk {
    /// Creates an empty disk.
    pub fn new(rng: SimRng, injected_bug: Option<InjectedBug>) -> Self {
        let knobs = Knobs {
            profile: Mutex::new(DiskProfile::HEALTHY),
            rng: Mutex::new(rng),
            injected_bug,
            is_failing: AtomicBool::new(false),
            positions: Mutex::default(),
        };
        let (log, state) = (Arc::new(MemoryLog::with_manual_fsync()), Arc::default());
        Self { log, state, format: Arc::new(PREVIOUS.entry_format.into()), knobs: Arc::new(knobs) }
    }

    pub fn set_profile(&self, profile: DiskProfile) {
        *lock(&self.knobs.profile) = profile;
    }

    /// The next fsync fails.
    pub fn fail(&self) {
        self.knobs.is_failing.store(true, Ordering::Relaxed);
    }

    /// Cancels a pending fsync failure.
    pub fn clear_failure(&self) {
        self.knobs.is_failing.store(false, Ordering::Relaxed);
    }

    /// Opens the stores for a new process.
    pub fn open(&self, process: ProcessId, on_fatal: Arc<dyn Fn() + Send + Sync>) -> Stores {
        let log = SimLog {
            memory: self.log.clone(),
            knobs: self.knobs.clone(),
            process,
            is_draining: Arc::default(),
            format: self.format.clone(),
            on_fatal,
        };
        let state = SimState {
            memory: self.state.clone(),
            knobs: self.knobs.clone(),
            process,
            free_ns: Mutex::new(0),
        };
        Stores { log: Arc::new(log), state: Arc::new(state), format: self.format.clone() }
    }

    /// Simulates a crash or power loss, keeping a random prefix of the unsynced writes.
    pub fn crash(&self) {
        let mut rng = lock(&self.knobs.rng);
        let mut some = |count: usize| rng.below(count + 1);
        let (log, state) = (some(self.log.unsynced_count()), some(self.state.unsynced_count()));
        self.log.crash_after(log);
        self.state.crash_after(state);
        if self.knobs.injected_bug == Some(InjectedBug::AppliedTwice) {
            self.rewind_applied();
        }
        self.knobs.is_failing.store(false, Ordering::Relaxed);
        *lock(&self.knobs.profile) = DiskProfile::HEALTHY;
    }

    /// The worst power loss: the log and the state of even Raft groups keep no unsynced write. The process must be
    /// killed next.
    pub fn lose_unsynced(&self) {
        self.log.crash_after(0);
        self.state.crash_after(0);
    }

    /// Makes the applied state durable.
    pub fn sync_state(&self) {
        wait(|done| self.state.sync(done)).expect("a memory store syncs");
    }

    /// Whether the applied state has outbox rows that their target has not acknowledged.
    pub fn has_outbox_rows(&self) -> bool {
        opened(&self.state).any(|(_, opened)| !opened.rows.outbox.is_empty())
    }

    /// Rewinds the applied position by one entry but keeps the rows.
    fn rewind_applied(&self) {
        for (raft_group, applied) in applied(&self.state) {
            let before = (raft_group, applied.index.saturating_sub(1));
            if let Some(before) = lock(&self.knobs.positions).get(&before) {
                put_at(&self.state, raft_group, *before, applied.index);
            }
        }
    }

    /// Snapshots the fsynced contents of a running node's disk.
    pub fn copy(&self, rng: SimRng) -> Self {
        let copy = Self::new(rng, self.knobs.injected_bug);
        copy.log.restore(&self.log);
        copy.state.restore(&self.state);
        copy.format.store(self.format.load(Ordering::Relaxed), Ordering::Relaxed);
        copy
    }

    /// The IDs of a channel's messages in the applied state and in the log, whether or not the
    /// node still has a role in the Raft group.
    pub fn message_ids(&self, raft_group: RaftGroupId, channel: &ChannelId) -> BTreeSet<i64> {
        let (first, last, count_max) = (1, u32::MAX.into(), usize::MAX);
        let read =
            Read::Messages { channel: channel.clone(), first, last, count_max, from_start: true };
        let state = wait(|done| self.state.read(raft_group, read, done));
        let log = wait(|done| self.log.load(raft_group.0, usize::MAX, done));
        let (Ok(Outcome::Rows(Rows::Messages(applied))), Ok(Outcome::Log(log))) = (state, log)
        else {
            panic!("{raft_group} is unreadable");
        };
        let mut ids: BTreeSet<i64> = applied.iter().map(|message| message.id).collect();
        for (_, record) in log.tail.iter().filter(|(_, one)| one.starts_with(&COMMAND_RECORD)) {
            let entry = Entry::decode(&record[RECORD_HEADER_SIZE..]).expect("a valid entry");
            ids.extend(entry.commands.iter().filter_map(|command| match command {
                Command::Message(message) if message.channel == *channel => Some(message.id),
                _ => None,
            }));
        }
        ids
    }

    /// The hash of a Raft group's rows ([`StateStorage::hash`]).
    pub fn hash(&self, raft_group: RaftGroupId) -> u128 {
        match wait(|done| self.state.hash(raft_group, done)) {
            Ok(Outcome::Hash(hash)) => hash,
            other => panic!("no hash of {raft_group}: {other:?}"),
        }
    }
}

/// A process's handles to its disk.
#[derive(Clone)]
pub struct Stores {
    /// The Raft log and votes.
    pub log: Arc<dyn LogStorage>,
    /// The applied state.
    pub state: Arc<dyn StateStorage>,
    /// The newest entry format that the FORMAT file allows.
    pub format: Arc<AtomicU8>,
}

struct SimLog {
    format: Arc<AtomicU8>,
    memory: Arc<MemoryLog>,
    knobs: Arc<Knobs>,
    process: ProcessId,
    is_draining: Arc<AtomicBool>,
    on_fatal: Arc<dyn Fn() + Send + Sync>,
}

impl SimLog {
    /// Returns the completion for a write, which an injected bug may complete early.
    fn completion(&self, done: Done) -> Done {
        if self.knobs.injected_bug != Some(InjectedBug::AckBeforeFsync) {
            return done;
        }
        done.respond(Ok(Outcome::Done));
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
        } else if knobs.injected_bug == Some(InjectedBug::FsyncIgnored) {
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
        let format = self.format.load(Ordering::Relaxed);
        for (_, record) in &entries {
            if format < FORMAT && record.starts_with(&COMMAND_RECORD) {
                let entry = Entry::decode(&record[RECORD_HEADER_SIZE..]).expect("a valid entry");
                let later = entry.commands.iter().find(|command| command.format() > format);
                assert!(
                    later.is_none(),
                    "a release that reads format {format} would find {later:?}"
                );
            }
        }
        self.memory.append_with(group, entries, vote, self.completion(done))?;
        self.drain();
        Ok(())
    }

    fn save_vote(&self, group: u16, vote: Bytes, done: Done) {
        if group != NODE_RECORD_GROUP && self.knobs.injected_bug == Some(InjectedBug::VoteNotSaved)
        {
            return done.respond(Ok(Outcome::Done));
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

    fn write_count(&self) -> u64 {
        self.memory.write_count()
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

/// The resident rows of each Raft group, durable or not.
fn opened(state: &MemoryState) -> impl Iterator<Item = (RaftGroupId, Box<OpenedRaftGroup>)> {
    let of = |raft_group| match wait(|done| state.open_raft_group(raft_group, done)) {
        Ok(Outcome::RaftGroup(opened)) => Some((raft_group, opened)),
        _ => None,
    };
    (0..RAFT_GROUP_COUNT_MAX).map(RaftGroupId).filter_map(of)
}

/// The applied position of each Raft group, durable or not.
fn applied(state: &MemoryState) -> Vec<(RaftGroupId, LogId)> {
    opened(state).filter_map(|(raft_group, of)| Some((raft_group, of.rows.applied?))).collect()
}

/// Sets a group's applied position and deletes one entry's deduplication records.
fn put_at(state: &MemoryState, raft_group: RaftGroupId, applied: LogId, index: u64) {
    let (sender, _) = completions(ShardId(0), Arc::new(|| {}));
    let rows = vec![Row::Dedupe { index, records: None }];
    state.persist(Persist { raft_group, applied, time_ms: 0, rows }, &sender);
}

impl SimState {
    /// Completes requests in order. Each sees the state at the time it was submitted.
    fn complete_later(&self, result: Result<Outcome, StorageError>, done: Done) {
        let executor = Executor::current();
        let mut free_ns = lock(&self.free_ns);
        *free_ns = executor.now_ns().max(*free_ns) + self.knobs.read_ns();
        let delay_ns = *free_ns - executor.now_ns();
        executor.after(self.process, delay_ns, move || done.respond(result));
    }
}

impl StateStorage for SimState {
    fn persist(&self, mut persist: Persist, from: &CompletionSender) {
        if self.knobs.injected_bug == Some(InjectedBug::ReplacementLost) {
            persist.rows.retain(|row| !matches!(row, Row::ReplaceMessage(_)));
        }
        if self.knobs.injected_bug == Some(InjectedBug::AppliedTwice) {
            let place = (persist.raft_group, persist.applied.index);
            lock(&self.knobs.positions).insert(place, persist.applied);
        }
        self.memory.persist(persist, from);
    }

    fn read(&self, raft_group: RaftGroupId, read: Read, done: Done) {
        let result = if self.knobs.read_fails() {
            Err(StorageError::Read("input/output error".into()))
        } else {
            wait(|done| self.memory.read(raft_group, read, done))
        };
        self.complete_later(result, done);
    }

    fn open_raft_group(&self, raft_group: RaftGroupId, done: Done) {
        let mut result = wait(|done| self.memory.open_raft_group(raft_group, done));
        if let (Some(bug), Ok(Outcome::RaftGroup(opened))) = (self.knobs.injected_bug, &mut result)
        {
            bug.mutate_opened(opened);
        }
        self.complete_later(result, done);
    }

    fn snapshot(&self, raft_group: RaftGroupId, done: Done) {
        self.complete_later(wait(|done| self.memory.snapshot(raft_group, done)), done);
    }

    fn install_begin(&self, raft_group: RaftGroupId, done: Done) {
        self.complete_later(wait(|done| self.memory.install_begin(raft_group, done)), done);
    }

    fn install_chunk(&self, raft_group: RaftGroupId, chunk: Bytes, done: Done) {
        self.complete_later(wait(|done| self.memory.install_chunk(raft_group, chunk, done)), done);
    }

    fn install_end(&self, raft_group: RaftGroupId, done: Done) {
        let installed = wait(|done| self.memory.install_end(raft_group, done));
        if self.knobs.injected_bug == Some(InjectedBug::SnapshotLosesRow)
            && let Ok(Outcome::RaftGroup(opened)) = &installed
            && let (Some(applied), Some((index, _))) =
                (opened.rows.applied, opened.rows.dedupe.last())
        {
            put_at(&self.memory, raft_group, applied, *index);
        }
        self.complete_later(installed, done);
    }

    fn hash(&self, raft_group: RaftGroupId, done: Done) {
        self.complete_later(wait(|done| self.memory.hash(raft_group, done)), done);
    }

    fn sync(&self, done: Done) {
        let synced = match self.knobs.injected_bug {
            Some(InjectedBug::PurgeTooEarly) => Ok(Outcome::Synced(applied(&self.memory))),
            _ => wait(|done| self.memory.sync(done)),
        };
        self.complete_later(synced, done);
    }

    fn queue_size(&self) -> usize {
        self.memory.queue_size()
    }
}
