//! The log of all groups, in memory.

use std::{collections::BTreeMap, ops::Range, sync::Mutex};

use bytes::Bytes;

use crate::{
    completion::{Done, Outcome, Responses},
    error::StorageError,
    mutex::lock,
    raft_log::{LogFull, LogState, LogStorage},
};

/// An in-memory [`LogStorage`]. Writes are visible immediately, and durable either immediately
/// ([`MemoryLog::new`]) or on [`MemoryLog::fsync`] ([`MemoryLog::with_manual_fsync`]).
/// [`MemoryLog::fail`] simulates a failed fsync.
pub struct MemoryLog {
    manual_fsync: bool,
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    visible: BTreeMap<u16, Group>,
    durable: BTreeMap<u16, Group>,
    unsynced: Vec<(u16, Write, Option<Done>)>,
    /// Writes that became durable.
    written: u64,
    failure: Option<StorageError>,
    /// Applies to each group separately.
    size_max: Option<u64>,
}

#[derive(Clone)]
enum Write {
    Append(Vec<(u64, Bytes)>, Option<Bytes>),
    Vote(Bytes),
    Truncate(Option<u64>),
    Purge(u64, Bytes),
    Committed(Bytes),
}

#[derive(Clone, Default)]
struct Group {
    vote: Option<Bytes>,
    committed: Option<Bytes>,
    purged: Option<(u64, Bytes)>,
    entries: BTreeMap<u64, Bytes>,
}

impl Group {
    fn apply(&mut self, write: &Write) {
        match write {
            Write::Append(entries, vote) => {
                self.entries.extend(entries.iter().cloned());
                self.vote = vote.clone().or_else(|| self.vote.take());
            }
            Write::Vote(vote) => self.vote = Some(vote.clone()),
            Write::Truncate(None) => self.entries.clear(),
            Write::Truncate(Some(index)) => {
                self.entries.split_off(&index.saturating_add(1));
            }
            Write::Purge(index, mark) => {
                if self.purged.as_ref().is_none_or(|(old, _)| old < index) {
                    self.entries = self.entries.split_off(&index.saturating_add(1));
                    self.purged = Some((*index, mark.clone()));
                }
            }
            Write::Committed(committed) => self.committed = Some(committed.clone()),
        }
    }

    fn state(&self, tail_size_max: usize) -> LogState {
        let mut size = 0usize;
        let mut tail: Vec<_> = self
            .entries
            .iter()
            .rev()
            .take_while(|(_, entry)| {
                let first = size == 0;
                size = size.saturating_add(entry.len()).max(1);
                first || size <= tail_size_max
            })
            .map(|(index, entry)| (*index, entry.clone()))
            .collect();
        tail.reverse();
        LogState {
            vote: self.vote.clone(),
            committed: self.committed.clone(),
            purged: self.purged.clone(),
            first: self.entries.first_key_value().map(|(index, _)| *index),
            last: self.entries.last_key_value().map(|(index, _)| *index),
            tail,
        }
    }
}

impl MemoryLog {
    /// A log whose writes are durable when the call returns.
    pub fn new() -> Self {
        Self { manual_fsync: false, inner: Mutex::default() }
    }

    /// A log whose writes complete, and survive [`MemoryLog::crash`], only after
    /// [`MemoryLog::fsync`].
    pub fn with_manual_fsync() -> Self {
        Self { manual_fsync: true, inner: Mutex::default() }
    }

    /// Makes all pending writes durable and completes them in order.
    pub fn fsync(&self) {
        self.fsync_first(usize::MAX);
    }

    /// Makes the first `count` pending writes durable and completes them, since an fsync covers
    /// only earlier writes.
    pub fn fsync_first(&self, count: usize) {
        self.complete_first(count, true);
    }

    /// Acknowledges the first `count` pending writes but loses them, like a faulty disk.
    pub fn lose_first(&self, count: usize) {
        self.complete_first(count, false);
    }

    fn complete_first(&self, count: usize, is_durable: bool) {
        let inner = &mut *lock(&self.inner);
        let mut responses = Responses::default();
        for (group, write, done) in inner.unsynced.drain(..count.min(inner.unsynced.len())) {
            if is_durable {
                inner.written += 1;
                inner.durable.entry(group).or_default().apply(&write);
            }
            if let Some(done) = done {
                responses.push(done, Ok(Outcome::Done));
            }
        }
        responses.publish();
    }

    /// The number of writes awaiting an fsync.
    pub fn unsynced_count(&self) -> usize {
        lock(&self.inner).unsynced.len()
    }

    /// Simulates a power loss. Unsynced writes are lost and never complete.
    pub fn crash(&self) {
        self.crash_after(0);
    }

    /// Simulates a power loss in which the first `surviving` unsynced writes reach the disk. Clears
    /// any failure.
    pub fn crash_after(&self, surviving: usize) {
        let inner = &mut *lock(&self.inner);
        for (group, write, _) in inner.unsynced.drain(..).take(surviving) {
            inner.written += 1;
            inner.durable.entry(group).or_default().apply(&write);
        }
        inner.failure = None;
        inner.visible = inner.durable.clone();
    }

    /// Simulates restoring a backup: replaces everything with the durable contents of `backup`.
    pub fn restore(&self, backup: &Self) {
        let (durable, written) = {
            let backup = lock(&backup.inner);
            (backup.durable.clone(), backup.written)
        };
        let visible = durable.clone();
        *lock(&self.inner) = Inner { visible, durable, written, ..Inner::default() };
    }

    /// Simulates a failed fsync. All pending and future requests fail.
    pub fn fail(&self, reason: &str) {
        let inner = &mut *lock(&self.inner);
        let error = StorageError::Poisoned { database: "log", reason: reason.into() };
        let mut responses = Responses::default();
        // The next crash decides which of these writes reached the disk.
        for done in inner.unsynced.iter_mut().filter_map(|(_, _, done)| done.take()) {
            responses.push(done, Err(error.clone()));
        }
        inner.failure = Some(error);
        responses.publish();
    }

    /// Fails the request if the log is poisoned; otherwise returns the handle.
    fn reject_if_failed(&self, done: Done) -> Option<Done> {
        let failure = lock(&self.inner).failure.clone();
        match failure {
            Some(failure) => {
                done.respond(Err(failure));
                None
            }
            None => Some(done),
        }
    }

    fn write(&self, group: u16, write: Write, done: Option<Done>) {
        let done = match done {
            Some(done) => match self.reject_if_failed(done) {
                Some(done) => Some(done),
                None => return,
            },
            None => None,
        };
        {
            let inner = &mut *lock(&self.inner);
            inner.visible.entry(group).or_default().apply(&write);
            inner.unsynced.push((group, write, done));
        }
        if !self.manual_fsync {
            self.fsync();
        }
    }
}

impl Default for MemoryLog {
    fn default() -> Self {
        Self::new()
    }
}

impl LogStorage for MemoryLog {
    fn append_with(
        &self,
        group: u16,
        entries: Vec<(u64, Bytes)>,
        vote: Option<Bytes>,
        done: Done,
    ) -> Result<(), LogFull> {
        self.write(group, Write::Append(entries, vote), Some(done));
        Ok(())
    }

    fn save_vote(&self, group: u16, vote: Bytes, done: Done) {
        self.write(group, Write::Vote(vote), Some(done));
    }

    fn truncate_after(&self, group: u16, index: Option<u64>, done: Done) {
        self.write(group, Write::Truncate(index), Some(done));
    }

    fn purge_to(&self, group: u16, index: u64, mark: Bytes, done: Done) {
        self.write(group, Write::Purge(index, mark), Some(done));
    }

    fn set_size_max(&self, size_max: u64) {
        lock(&self.inner).size_max = Some(size_max);
    }

    fn excess_index(&self, group: u16) -> Option<u64> {
        let inner = lock(&self.inner);
        let (size_max, mut size) = (inner.size_max?, 0);
        inner.visible.get(&group)?.entries.iter().rev().find_map(|(index, entry)| {
            size += entry.len() as u64;
            (size > size_max).then_some(*index)
        })
    }

    fn save_committed(&self, group: u16, committed: Bytes) {
        self.write(group, Write::Committed(committed), None);
    }

    fn read(&self, group: u16, range: Range<u64>, size_max: usize, done: Done) {
        let Some(done) = self.reject_if_failed(done) else { return };
        let mut size = 0usize;
        let entries = match lock(&self.inner).visible.get(&group) {
            Some(group) if !range.is_empty() => group
                .entries
                .range(range)
                .take_while(|(_, entry)| {
                    let first = size == 0;
                    size = size.saturating_add(entry.len()).max(1);
                    first || size <= size_max
                })
                .map(|(index, entry)| (*index, entry.clone()))
                .collect(),
            _ => Vec::new(),
        };
        done.respond(Ok(Outcome::Entries(entries)));
    }

    fn load(&self, group: u16, tail_size_max: usize, done: Done) {
        let Some(done) = self.reject_if_failed(done) else { return };
        let state = lock(&self.inner)
            .visible
            .get(&group)
            .map(|group| group.state(tail_size_max))
            .unwrap_or_default();
        done.respond(Ok(Outcome::Log(Box::new(state))));
    }

    fn queue_size(&self) -> usize {
        0
    }

    fn write_count(&self) -> u64 {
        lock(&self.inner).written
    }
}
