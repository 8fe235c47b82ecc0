//! The applied state of all Raft groups, in memory as typed rows.

mod export;
mod read;
mod slot;

use std::{collections::BTreeMap, sync::Mutex};

use bytes::Bytes;
use jindou_core::{
    effect::Outbox,
    id::SlotId,
    row::{Persist, Read},
};

use self::slot::Slot;
use super::lock;
use crate::{
    completion::{CompletionSender, Done, Outcome, Responses},
    error::StorageError,
    keyspace::Stored,
    state::{OpenedSlot, SnapshotReader, StateStorage, chunk},
};

/// An in-memory [`StateStorage`]. Writes are visible immediately, and survive
/// [`MemoryState::crash_after`] once synced.
#[derive(Default)]
pub struct MemoryState {
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    slots: BTreeMap<SlotId, Slot>,
    durable: BTreeMap<SlotId, Slot>,
    unsynced: Vec<Persist>,
    installs: BTreeMap<SlotId, Install>,
}

/// A snapshot that is being received.
#[derive(Default)]
struct Install {
    slot: Slot,
    chunk_count: u32,
    complete: bool,
}

/// Applies rows and position together.
fn take_over(slots: &mut BTreeMap<SlotId, Slot>, persist: Persist) {
    let slot = slots.entry(persist.slot).or_default();
    for row in persist.rows {
        slot.perform(row);
    }
    slot.applied = Some(persist.applied);
}

impl Inner {
    /// Makes the first `count` pending batches durable.
    fn sync(&mut self, count: usize) {
        for persist in self.unsynced.drain(..count.min(self.unsynced.len())) {
            take_over(&mut self.durable, persist);
        }
    }

    /// A Raft group's rows; empty for an unknown group.
    fn slot(&mut self, slot: SlotId) -> &Slot {
        self.slots.entry(slot).or_default()
    }

    fn take_chunk(&mut self, slot: SlotId, bytes: &[u8]) -> Result<(), StorageError> {
        let refused = |reason: &str| StorageError::Chunk(reason.into());
        let mut install = self
            .installs
            .remove(&slot)
            .ok_or_else(|| refused("no snapshot install in progress"))?;
        if install.complete {
            return Err(refused("chunk received after the final chunk"));
        }
        let parsed = chunk::parse(bytes, slot, install.chunk_count)?;
        for row in parsed.rows {
            match row.stored {
                Stored::Row(row) => install.slot.perform(row),
                Stored::Applied(applied) => install.slot.applied = Some(applied),
            }
        }
        install.chunk_count += 1;
        install.complete = parsed.last;
        self.installs.insert(slot, install);
        Ok(())
    }

    fn end_install(&mut self, slot: SlotId) -> Result<OpenedSlot, StorageError> {
        let install = self.installs.remove(&slot);
        let Some(install) = install.filter(|install| install.complete) else {
            return Err(StorageError::Chunk("final chunk is missing".into()));
        };
        let opened = install.slot.opened();
        self.unsynced.retain(|persist| persist.slot != slot);
        self.durable.insert(slot, install.slot.clone());
        self.slots.insert(slot, install.slot);
        Ok(opened)
    }
}

impl MemoryState {
    /// An empty store.
    pub fn new() -> Self {
        Self::default()
    }

    /// The number of batches awaiting a sync.
    pub fn unsynced_count(&self) -> usize {
        lock(&self.inner).unsynced.len()
    }

    /// Simulates a power loss in which only the first `surviving` unsynced batches reach the disk.
    pub fn crash_after(&self, kept: usize) {
        let inner = &mut *lock(&self.inner);
        inner.sync(kept);
        inner.unsynced.clear();
        inner.installs.clear();
        inner.slots = inner.durable.clone();
    }

    /// Simulates restoring a backup: replaces everything with the durable contents of `backup`.
    pub fn restore(&self, copied: &Self) {
        let durable = lock(&copied.inner).durable.clone();
        *lock(&self.inner) = Inner { slots: durable.clone(), durable, ..Inner::default() };
    }
}

impl StateStorage for MemoryState {
    fn persist(&self, persist: Persist, from: &CompletionSender) {
        let size = Outbox::persist_size(&persist);
        {
            let inner = &mut *lock(&self.inner);
            inner.unsynced.push(persist.clone());
            take_over(&mut inner.slots, persist);
        }
        let mut responses = Responses::default();
        responses.persisted(from, size);
        responses.publish();
    }

    fn read(&self, slot: SlotId, read: Read, done: Done) {
        let rows = lock(&self.inner).slot(slot).read(read);
        done.answer(Ok(Outcome::Rows(rows)));
    }

    fn open_slot(&self, slot: SlotId, done: Done) {
        let opened = lock(&self.inner).slot(slot).opened();
        done.answer(Ok(Outcome::Slot(Box::new(opened))));
    }

    fn snapshot(&self, slot: SlotId, done: Done) {
        let copy = lock(&self.inner).slot(slot).clone();
        let (applied, membership) = (copy.applied, copy.membership.clone());
        // Encode lazily: many callers need only the position.
        let mut begun = None;
        let next = move |done: Done| {
            let chunks = match &mut begun {
                Some(chunks) => Ok(chunks),
                None => copy.chunks(slot).map(|chunks| begun.insert(chunks.into_iter())),
            };
            done.answer(chunks.map(|chunks| Outcome::Chunk(chunks.next())));
        };
        let reader = SnapshotReader::new(slot, applied, membership, Box::new(next));
        done.answer(Ok(Outcome::Snapshot(reader)));
    }

    fn install_begin(&self, slot: SlotId, done: Done) {
        lock(&self.inner).installs.insert(slot, Install::default());
        done.answer(Ok(Outcome::Done));
    }

    fn install_chunk(&self, slot: SlotId, chunk: Bytes, done: Done) {
        let result = lock(&self.inner).take_chunk(slot, &chunk);
        done.answer(result.map(|()| Outcome::Done));
    }

    fn install_end(&self, slot: SlotId, done: Done) {
        let result = lock(&self.inner).end_install(slot);
        done.answer(result.map(|opened| Outcome::Slot(Box::new(opened))));
    }

    fn hash(&self, slot: SlotId, done: Done) {
        let result = lock(&self.inner).slot(slot).hash(slot);
        done.answer(result.map(Outcome::Hash));
    }

    fn sync(&self, done: Done) {
        let mut moved = Vec::new();
        let inner = &mut *lock(&self.inner);
        inner.sync(usize::MAX);
        for (id, slot) in &mut inner.slots {
            if let Some(applied) = slot.applied.filter(|_| slot.synced != slot.applied) {
                slot.synced = Some(applied);
                moved.push((*id, applied));
            }
        }
        done.answer(Ok(Outcome::Synced(moved)));
    }

    fn queue_size(&self) -> usize {
        0
    }
}
