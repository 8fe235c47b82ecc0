//! The log database, organized in generations. Used only by the log thread.
//!
//! ```text
//! log-4              log-5         log-6         log-7             log-8
//! [oldest, flushed]  [in memory]   [in memory]   [newest: active]  [spare]
//!     └─────────────────┴─────────────┴─► cleared and reused once purged
//! ```
//!
//! Entries normally live for seconds. In a single keyspace each would be flushed and compacted, and fjall
//! blocks that keyspace's writers for about six fsyncs per new table (86 ms at p99.9 with 1,024
//! entries in flight). So the log is a sequence of keyspaces. Writes go to the newest, which is
//! never flushed under load. A fully purged generation is dropped at no cost per entry. Old
//! generations are flushed only when purging lags, to bound memory and journals, and the few
//! entries that pin one are relocated to the newest.
//!
//! Creating or deleting a keyspace blocks all writers for about twenty fsyncs, and enlarges fjall's
//! catalog for good, so keyspaces are cleared and reused.

mod purge;
mod size_limit;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
};

use bytes::Bytes;
use fjall::{CompressionType, Database, Keyspace, PersistMode};

pub(super) use self::size_limit::SizeLimit;
use super::{
    LogOptions, LogState,
    batch::{Batch, ENTRY_OVERHEAD},
    index::{GroupIndex, Segment},
    maintenance::{Job, Maintenance},
    recover,
};
use crate::{
    disk::sync_marker::CommitTracker,
    error::{OpenError, StorageError, read_error},
    fjall_internals::{
        database::{self, LOG_WORKER_COUNT},
        journal::Unsynced,
    },
    keyspace::raft_log::{
        log_entry, log_generation,
        log_meta::{self, MetaKind, WalRow},
    },
};

/// The journal size at which fjall would flush the active generation. Generations are flushed or
/// deleted long before.
const JOURNAL_SIZE_MAX: u64 = 1 << 30;
/// Maximum unflushed bytes in an idle log.
const IDLE_SIZE_MAX: u64 = 1 << 20;
/// Maximum number of spare keyspaces. Only the log of an outage should leave more.
const SPARE_COUNT_MAX: usize = 64;
/// Above this many generations, sparse ones are relocated.
const RELOCATION_THRESHOLD: usize = 3;
/// Bytes of generations that are released at once. Spares are prepared behind their deletion, so
/// releasing the log of a long outage in one step would stall writes.
const RELEASE_SIZE_MAX: u64 = 128 << 20;

pub(super) struct LogStore {
    maintenance: Maintenance,
    /// Keyed by order; the last is active.
    generations: BTreeMap<u64, Generation>,
    /// Empty keyspaces for future generations.
    spares: Vec<Keyspace>,
    /// Spares being created or cleared.
    pending_spares: usize,
    groups: BTreeMap<u16, GroupIndex>,
    /// Metadata rows, copied into each new generation.
    meta: BTreeMap<(u16, MetaKind), Vec<u8>>,
    commits: CommitTracker,
    /// Bytes written since startup.
    size_written: u64,
    generation_size_max: u64,
    memory_size_max: u64,
    size_limit: Arc<SizeLimit>,
    /// Obsolete generations are waiting for the maintenance thread.
    has_release_backlog: bool,
    // Declared last so that it is dropped last.
    database: Database,
}

struct Generation {
    keyspace: Keyspace,
    size: u64,
    entry_count: u64,
    /// Entry count and bytes per group. Not recovered after a restart.
    usage: BTreeMap<u16, (u64, u64)>,
    /// The value of `size_written` at the first unflushed write.
    unflushed_since: Option<u64>,
    /// Whether it may hold removed content, so that the running purge must release it.
    is_stale: bool,
}

impl Generation {
    fn new(keyspace: Keyspace) -> Self {
        let in_memory = database::memtable_size(&keyspace);
        Self {
            size: keyspace.disk_space() + in_memory,
            entry_count: 0,
            usage: BTreeMap::new(),
            unflushed_since: (in_memory > 0).then_some(0),
            is_stale: false,
            keyspace,
        }
    }

    /// Estimates a segment's size in bytes.
    fn size_of(&self, group: u16, segment: &Segment) -> u64 {
        let (count, size) = match self.usage.get(&group) {
            Some((count, size)) => (*count, *size),
            None => (self.entry_count, self.size),
        };
        segment.count().saturating_mul(size / count.max(1))
    }
}

impl LogStore {
    pub(super) fn open(options: &LogOptions) -> Result<Self, OpenError> {
        let (database, commits) = database::open(&options.path, Unsynced::Last, || {
            Database::builder(&options.path)
                .worker_threads(LOG_WORKER_COUNT)
                .cache_size(options.cache_size)
                .max_cached_files(Some(options.open_count_max))
                .max_journaling_size(JOURNAL_SIZE_MAX)
                .journal_compression(CompressionType::None)
                .manual_journal_persist(true)
                .open()
        })?;
        let found = |e| OpenError::from_read(&options.path, e);
        let keyspaces = ExistingKeyspaces::scan(&database).map_err(found)?;
        let maintenance =
            Maintenance::start(database.clone(), options.path.clone(), keyspaces.next_number)
                .map_err(|source| OpenError::Thread { source })?;
        let mut store = Self {
            maintenance,
            generations: keyspaces.generations,
            spares: Vec::new(),
            pending_spares: 0,
            groups: BTreeMap::new(),
            meta: BTreeMap::new(),
            commits,
            size_written: 0,
            generation_size_max: options.generation_size_max,
            memory_size_max: options.memory_size_max,
            size_limit: Arc::new(SizeLimit::unlimited()),
            has_release_backlog: false,
            database,
        };
        keyspaces.unused.into_iter().for_each(|keyspace| store.recycle(keyspace));
        store.ensure_spare();
        store.recover().map_err(found)?;
        store.update_excess();
        Ok(store)
    }

    /// Loads the metadata rows and rebuilds the index.
    fn recover(&mut self) -> Result<(), StorageError> {
        if let Some((_, newest)) = self.generations.last_key_value() {
            for row in newest.keyspace.range(log_meta::ROWS) {
                let (key, value) = row.into_inner().map_err(read_error)?;
                let (group, kind) = log_meta::parse_key(&key)?;
                if kind == MetaKind::Purged {
                    let (index, _) = log_meta::decode_purged(&value)?;
                    self.groups.entry(group).or_default().purge(index);
                }
                self.meta.insert((group, kind), value.to_vec());
            }
        }
        for (order, generation) in &mut self.generations {
            generation.entry_count =
                recover::generation(&generation.keyspace, *order, &mut self.groups)?;
        }
        Ok(())
    }

    /// The state of every WAL ever used.
    pub(super) fn wals(&self) -> Result<BTreeMap<u16, WalRow>, StorageError> {
        let rows = self.meta.iter().filter(|((_, kind), _)| *kind == MetaKind::Wal);
        rows.map(|((number, _), value)| Ok((*number, log_meta::decode_wal(value)?))).collect()
    }

    /// Whether an entry is stored or already purged.
    pub(super) fn covers(&self, group: u16, index: u64) -> bool {
        self.groups.get(&group).and_then(|known| known.last().max(known.last_purged()))
            >= Some(index)
    }

    /// Starts a batch, in a new generation if the active one is full.
    pub(super) fn batch(&mut self) -> fjall::Result<Batch> {
        while let Some(keyspace) = self.maintenance.try_take_spare()? {
            self.spares.push(keyspace);
            self.pending_spares -= 1;
        }
        match self.generations.last_key_value() {
            Some((order, head)) if head.size < self.generation_size_max => {
                Ok(Batch::new(self.database.batch(), head.keyspace.clone(), *order))
            }
            Some(_) | None => self.begin_generation(Self::relocate_sparse),
        }
    }

    /// `relocate` adds older entries, and returns whether they make the generation stale.
    fn begin_generation(
        &mut self,
        relocate: impl FnOnce(&Self, &mut Batch) -> fjall::Result<bool>,
    ) -> fjall::Result<Batch> {
        let order = self.generations.last_key_value().map_or(0, |(order, _)| order + 1);
        let head = match self.spares.pop() {
            Some(keyspace) => keyspace,
            None => {
                let keyspace = self.maintenance.wait_for_spare()?;
                self.pending_spares -= 1;
                keyspace
            }
        };
        self.ensure_spare();
        let mut batch = Batch::new(self.database.batch(), head.clone(), order);
        let value = log_generation::encode(order);
        batch.rows.insert(&head, log_generation::HEAD_KEY, value);
        batch.meta = self.meta.clone();
        let is_stale = relocate(self, &mut batch)?;
        self.flush_beyond(self.memory_size_max.saturating_sub(self.generation_size_max));
        self.generations.insert(order, Generation { is_stale, ..Generation::new(head) });
        self.update_excess();
        Ok(batch)
    }

    fn ensure_spare(&mut self) {
        if self.spares.is_empty() && self.pending_spares == 0 {
            self.pending_spares += 1;
            self.maintenance.submit(Job::Create);
        }
    }

    fn recycle(&mut self, keyspace: Keyspace) {
        if self.spares.len() + self.pending_spares < SPARE_COUNT_MAX {
            self.pending_spares += 1;
            self.maintenance.submit(Job::Clear(keyspace));
        } else {
            self.maintenance.submit(Job::Delete(keyspace));
        }
    }

    /// Continues a release that was too large for one step. Returns whether more remains.
    pub(super) fn release_backlog(&mut self) -> bool {
        if self.has_release_backlog {
            self.release_obsolete();
        }
        self.has_release_backlog
    }

    /// Releases generations without live entries, except the active one. The oldest go first:
    /// recovery needs a newer one to supersede the entries that were relocated into it.
    fn release_obsolete(&mut self) {
        if self.has_release_backlog && self.maintenance.has_queued_jobs() {
            return;
        }
        let newest = self.generations.last_key_value().map(|(order, _)| *order);
        let needed: BTreeSet<u64> = self
            .groups
            .values()
            .flat_map(GroupIndex::segments)
            .map(|segment| segment.generation)
            .chain(newest)
            .collect();
        let mut released_size = 0;
        while released_size < RELEASE_SIZE_MAX {
            let dead = self.generations.extract_if(.., |order, _| !needed.contains(order)).next();
            let Some((_, Generation { keyspace, size, .. })) = dead else { break };
            self.recycle(keyspace);
            released_size += size;
        }
        self.has_release_backlog = released_size >= RELEASE_SIZE_MAX;
    }

    /// Copies the live entries of the sparsest generation so that it can be released. Otherwise a
    /// quiet group with a long log would pin every generation that a busy group fills.
    fn relocate_sparse(&self, batch: &mut Batch) -> fjall::Result<bool> {
        if self.generations.len() <= RELOCATION_THRESHOLD {
            return Ok(false);
        }
        let mut live: BTreeMap<u64, u64> = BTreeMap::new();
        for (group, index) in &self.groups {
            for segment in index.segments() {
                let generation = self.generations.get(&segment.generation);
                let size = generation.map_or(0, |generation| generation.size_of(*group, segment));
                *live.entry(segment.generation).or_default() += size;
            }
        }
        let sparse = live.into_iter().filter_map(|(order, live)| {
            let generation = self.generations.get(&order)?;
            (live <= self.generation_size_max / 4).then_some((live, order, generation))
        });
        let Some((_, order, generation)) = sparse.min_by_key(|(live, ..)| *live) else {
            return Ok(false);
        };
        self.relocate(order, &generation.keyspace, batch).map(|()| generation.is_stale)
    }

    fn relocate(&self, order: u64, from: &Keyspace, batch: &mut Batch) -> fjall::Result<()> {
        for (group, index) in &self.groups {
            for segment in index.segments().iter().filter(|s| s.generation == order) {
                batch.relocate(*group, *segment, from)?;
            }
        }
        Ok(())
    }

    /// Whether [`Self::flush_when_idle`] would free memory.
    pub(super) fn needs_idle_flush(&self) -> bool {
        let since = self.generations.values().filter_map(|generation| generation.unflushed_since);
        since.min().is_some_and(|since| self.size_written - since > IDLE_SIZE_MAX)
    }

    /// Flushes all generations, including the active one.
    pub(super) fn flush_when_idle(&mut self) {
        self.flush_beyond(0);
        // fjall frees flushed memtables only at a later rotation, which preparing a spare triggers.
        // Keep one spare so that writers need not wait for the flush.
        let spare = if self.spares.len() > 1 { self.spares.pop() } else { None };
        self.pending_spares += 1;
        self.maintenance.submit(Job::AwaitFlushes);
        self.maintenance.submit(spare.map_or(Job::Create, Job::Clear));
    }

    /// Flushes generations whose oldest unflushed row is more than `size_max` written bytes old.
    /// Such rows use memory and pin all later journals.
    fn flush_beyond(&mut self, size_max: u64) {
        for generation in self.generations.values_mut() {
            if generation.unflushed_since.is_some_and(|since| self.size_written - since > size_max)
            {
                generation.unflushed_since = None;
                self.maintenance.submit(Job::Flush(generation.keyspace.clone()));
            }
        }
    }

    /// Flushes so that the next startup has little to replay.
    pub(super) fn close(&mut self) -> fjall::Result<()> {
        self.maintenance.stop();
        database::flush_for_shutdown(&self.database)
    }

    /// Advances a group's purge mark. It never moves backwards.
    pub(super) fn purge(&self, group: u16, index: u64, mark: &[u8], batch: &mut Batch) {
        let stored = self.groups.get(&group).and_then(GroupIndex::last_purged);
        let known = batch.purged.get(&group).copied().or(stored);
        if known.is_none_or(|known| known < index) {
            batch.purged.insert(group, index);
            let value = log_meta::encode_purged(index, mark);
            batch.meta.insert((group, MetaKind::Purged), value);
        }
    }

    /// Deletes the group's stored entries after `index`.
    pub(super) fn truncate(&self, group: u16, index: Option<u64>, batch: &mut Batch) {
        batch.truncated.insert(group, index);
        let Some(known) = self.groups.get(&group) else {
            return;
        };
        let first = match index.map(|index| index.checked_add(1)) {
            Some(Some(first)) => first,
            Some(None) => return,
            None => 0,
        };
        for part in known.parts(&(first..u64::MAX)) {
            if let Some(generation) = self.generations.get(&part.generation) {
                for index in part.first..=part.last {
                    let key = log_entry::key(group, index);
                    batch.rows.remove(&generation.keyspace, key.as_slice());
                    batch.size += ENTRY_OVERHEAD;
                }
                batch.written.insert(part.generation);
            }
        }
    }

    pub(super) fn read(
        &self,
        group: u16,
        range: &Range<u64>,
        size_max: usize,
    ) -> Result<Vec<(u64, Bytes)>, StorageError> {
        let mut entries = Vec::new();
        let mut size = 0usize;
        let parts = self.groups.get(&group).map(|index| index.parts(range));
        for part in parts.unwrap_or_default() {
            let Some(generation) = self.generations.get(&part.generation) else {
                continue;
            };
            for row in generation.keyspace.range(key_range(group, &part)) {
                let (key, value) = row.into_inner().map_err(read_error)?;
                size = size.saturating_add(value.len()).max(1);
                if !entries.is_empty() && size > size_max {
                    return Ok(entries);
                }
                let (_, index) = log_entry::parse_key(&key)?;
                entries.push((index, Bytes::copy_from_slice(&value)));
            }
        }
        Ok(entries)
    }

    pub(super) fn load(&self, group: u16, tail_size_max: usize) -> Result<LogState, StorageError> {
        let meta = |kind| self.meta.get(&(group, kind));
        let bytes = |kind| meta(kind).map(|value| log_meta::decode(value)).transpose();
        let mut state = LogState {
            vote: bytes(MetaKind::Vote)?,
            committed: bytes(MetaKind::Committed)?,
            purged: meta(MetaKind::Purged)
                .map(|value| log_meta::decode_purged(value))
                .transpose()?,
            ..LogState::default()
        };
        if let Some(index) = self.groups.get(&group) {
            state.first = index.first();
            state.last = index.last();
            state.tail = self.tail(group, index, tail_size_max)?;
        }
        Ok(state)
    }

    fn tail(
        &self,
        group: u16,
        index: &GroupIndex,
        size_max: usize,
    ) -> Result<Vec<(u64, Bytes)>, StorageError> {
        let mut tail = Vec::new();
        let mut size = 0usize;
        let mut expected = index.last();
        'all: for part in index.segments().iter().rev() {
            let Some(generation) = self.generations.get(&part.generation) else {
                continue;
            };
            for row in generation.keyspace.range(key_range(group, part)).rev() {
                let (key, value) = row.into_inner().map_err(read_error)?;
                size = size.saturating_add(value.len()).max(1);
                if !tail.is_empty() && size > size_max {
                    break 'all;
                }
                let (_, found) = log_entry::parse_key(&key)?;
                if expected != Some(found) {
                    return Err(StorageError::corrupt(
                        log_entry::NAME,
                        format!("group {group}: found index {found}, expected {expected:?}"),
                    ));
                }
                expected = found.checked_sub(1);
                tail.push((found, Bytes::copy_from_slice(&value)));
            }
        }
        tail.reverse();
        Ok(tail)
    }

    /// The number of the last commit.
    pub(super) fn last_commit(&self) -> u64 {
        self.commits.last()
    }

    /// Makes the batch durable. Errors are fatal.
    pub(super) fn commit(&mut self, batch: Batch) -> fjall::Result<()> {
        let mut rows = batch.rows;
        let mut size = batch.size;
        for ((group, kind), value) in batch.meta {
            size += value.len() as u64 + ENTRY_OVERHEAD;
            let key = log_meta::key(group, kind);
            rows.insert(&batch.head, key.as_slice(), value.as_slice());
            self.meta.insert((group, kind), value);
        }
        if rows.is_empty() {
            return Ok(());
        }
        self.commits.stamp(&mut rows, &batch.head);
        let _in_flight = crate::disk::stall::InFlight::begin();
        rows.durability(Some(PersistMode::SyncData)).commit()?;
        self.commits.committed();
        self.commits.synced();
        for order in batch.written {
            if let Some(generation) = self.generations.get_mut(&order) {
                generation.unflushed_since.get_or_insert(self.size_written);
            }
        }
        self.size_written += size;
        if let Some(head) = self.generations.get_mut(&batch.order) {
            head.size += size;
            for (group, (count, size)) in batch.usage {
                let usage = head.usage.entry(group).or_default();
                *usage = (usage.0 + count, usage.1 + size);
                head.entry_count += count;
            }
        }
        let relocated = !batch.relocated.is_empty();
        for (group, segment) in batch.relocated {
            let known = self.groups.entry(group).or_default();
            known.insert(segment.first, segment.last, batch.order);
        }
        for (group, index) in batch.truncated {
            self.groups.entry(group).or_default().truncate(index);
        }
        for (group, index) in batch.appended {
            let known = self.groups.entry(group).or_default();
            known.add(index, index, batch.order);
        }
        // Release purged entries only now that the purge mark is durable.
        let purged = !batch.purged.is_empty();
        for (group, index) in batch.purged {
            self.groups.entry(group).or_default().purge(index);
        }
        if purged || relocated {
            self.release_obsolete();
        }
        Ok(())
    }
}

/// The keys of consecutive entries.
fn key_range(group: u16, part: &Segment) -> std::ops::RangeInclusive<log_entry::Key> {
    log_entry::key(group, part.first)..=log_entry::key(group, part.last)
}

/// The keyspaces found at startup.
#[derive(Default)]
struct ExistingKeyspaces {
    generations: BTreeMap<u64, Generation>,
    /// Unused spares, possibly only partly created or cleared.
    unused: Vec<Keyspace>,
    next_number: u64,
}

impl ExistingKeyspaces {
    fn scan(database: &Database) -> Result<Self, StorageError> {
        let mut found = Self::default();
        for keyspace in database::keyspaces(database).map_err(read_error)? {
            let name = &**keyspace.name();
            let number = name
                .strip_prefix(log_generation::NAME_PREFIX)
                .and_then(|number| number.parse::<u64>().ok())
                .ok_or_else(|| StorageError::corrupt(log_generation::NAME, name))?;
            found.next_number = found.next_number.max(number + 1);
            match keyspace.get(log_generation::HEAD_KEY).map_err(read_error)? {
                Some(head) => {
                    let order = log_generation::decode(&head)?;
                    found.generations.insert(order, Generation::new(keyspace));
                }
                None => found.unused.push(keyspace),
            }
        }
        Ok(found)
    }
}
