//! The applied state of all Raft groups in memory: adds durability and snapshots to the typed rows
//! of `jindou-model`.

mod export;

use std::{collections::BTreeMap, sync::Mutex};

use bytes::Bytes;
use jindou_core::{
    effect::Outbox,
    model::{
        id::{LogId, RaftGroupId},
        row::{Persist, Read, Rows},
    },
};
use jindou_model::store::MemoryRows;

use crate::{
    completion::{CompletionSender, Done, Outcome, Responses},
    error::StorageError,
    keyspace::Stored,
    mutex::lock,
    state::{OpenedRaftGroup, SnapshotReader, StateStorage, snapshot::chunk},
};

/// An in-memory [`StateStorage`]. Writes are visible immediately, and survive
/// [`MemoryState::crash_after`] once synced.
#[derive(Default)]
pub struct MemoryState {
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    raft_groups: BTreeMap<RaftGroupId, MemoryRows>,
    durable: BTreeMap<RaftGroupId, MemoryRows>,
    unsynced: Vec<Persist>,
    /// The positions that a sync has reported.
    synced: BTreeMap<RaftGroupId, LogId>,
    installs: BTreeMap<RaftGroupId, Install>,
}

/// A snapshot that is being received.
#[derive(Default)]
struct Install {
    raft_group: MemoryRows,
    chunk_count: u32,
    complete: bool,
}

/// Applies rows and position together.
fn apply_batch(raft_groups: &mut BTreeMap<RaftGroupId, MemoryRows>, persist: Persist) {
    let raft_group = raft_groups.entry(persist.raft_group).or_default();
    for row in persist.rows {
        raft_group.apply(row);
    }
    raft_group.applied = Some(persist.applied);
}

fn opened(raft_group: &MemoryRows) -> OpenedRaftGroup {
    OpenedRaftGroup { rows: raft_group.opened(), membership: raft_group.membership.clone() }
}

impl Inner {
    /// Makes the pending batches durable.
    fn sync(&mut self) {
        for persist in self.unsynced.drain(..) {
            apply_batch(&mut self.durable, persist);
        }
    }

    /// A Raft group's rows; empty for an unknown group.
    fn raft_group(&mut self, raft_group: RaftGroupId) -> &MemoryRows {
        self.raft_groups.entry(raft_group).or_default()
    }

    fn add_chunk(&mut self, raft_group: RaftGroupId, bytes: &[u8]) -> Result<(), StorageError> {
        let rejected = |reason: &str| StorageError::Chunk(reason.into());
        let mut install = self
            .installs
            .remove(&raft_group)
            .ok_or_else(|| rejected("no snapshot install in progress"))?;
        if install.complete {
            return Err(rejected("chunk received after the final chunk"));
        }
        let parsed = chunk::parse(bytes, raft_group, install.chunk_count)?;
        for row in parsed.rows {
            match row.stored {
                Stored::Row(row) => install.raft_group.apply(row),
                Stored::Applied(applied) => install.raft_group.applied = Some(applied),
            }
        }
        install.chunk_count += 1;
        install.complete = parsed.last;
        self.installs.insert(raft_group, install);
        Ok(())
    }

    fn end_install(&mut self, raft_group: RaftGroupId) -> Result<OpenedRaftGroup, StorageError> {
        let install = self.installs.remove(&raft_group);
        let Some(install) = install.filter(|install| install.complete) else {
            return Err(StorageError::Chunk("final chunk is missing".into()));
        };
        let opened = opened(&install.raft_group);
        self.synced.remove(&raft_group);
        self.unsynced.retain(|persist| persist.raft_group != raft_group);
        self.durable.insert(raft_group, install.raft_group.clone());
        self.raft_groups.insert(raft_group, install.raft_group);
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

    /// Simulates a power loss on two partitions. Even Raft groups keep their writes among the first
    /// `surviving` unsynced batches; odd ones lose theirs among the last `surviving`.
    pub fn crash_after(&self, surviving: usize) {
        let inner = &mut *lock(&self.inner);
        let odd_end = inner.unsynced.len().saturating_sub(surviving);
        for (index, persist) in inner.unsynced.drain(..).enumerate() {
            let end = if persist.raft_group.0.is_multiple_of(2) { surviving } else { odd_end };
            if index < end {
                apply_batch(&mut inner.durable, persist);
            }
        }
        inner.installs.clear();
        inner.synced.clear();
        inner.raft_groups = inner.durable.clone();
    }

    /// Simulates restoring a backup: replaces everything with the durable contents of `backup`.
    pub fn restore(&self, backup: &Self) {
        let durable = lock(&backup.inner).durable.clone();
        *lock(&self.inner) = Inner { raft_groups: durable.clone(), durable, ..Inner::default() };
    }
}

impl StateStorage for MemoryState {
    fn persist(&self, persist: Persist, from: &CompletionSender) {
        let size = Outbox::persist_size(&persist);
        {
            let inner = &mut *lock(&self.inner);
            inner.unsynced.push(persist.clone());
            apply_batch(&mut inner.raft_groups, persist);
        }
        let mut responses = Responses::default();
        responses.persisted(from, size);
        responses.publish();
    }

    fn read(&self, raft_group: RaftGroupId, read: Read, done: Done) {
        let rows = if let Read::Scan(scan) = read {
            export::scan(lock(&self.inner).raft_group(raft_group), &scan)
                .unwrap_or_else(|error| Rows::Failed(error.to_string()))
        } else {
            lock(&self.inner).raft_group(raft_group).read(read)
        };
        done.respond(Ok(Outcome::Rows(rows)));
    }

    fn open_raft_group(&self, raft_group: RaftGroupId, done: Done) {
        let opened = opened(lock(&self.inner).raft_group(raft_group));
        done.respond(Ok(Outcome::RaftGroup(Box::new(opened))));
    }

    fn snapshot(&self, raft_group: RaftGroupId, done: Done) {
        let copy = lock(&self.inner).raft_group(raft_group).clone();
        let (applied, membership) = (copy.applied, copy.membership.clone());
        // Encode lazily: many callers need only the position.
        let mut started = None;
        let next = move |done: Done| {
            let chunks = match &mut started {
                Some(chunks) => Ok(chunks),
                None => export::chunks(&copy, raft_group)
                    .map(|chunks| started.insert(chunks.into_iter())),
            };
            done.respond(chunks.map(|chunks| Outcome::Chunk(chunks.next())));
        };
        let reader = SnapshotReader::new(raft_group, applied, membership, Box::new(next));
        done.respond(Ok(Outcome::Snapshot(reader)));
    }

    fn install_begin(&self, raft_group: RaftGroupId, done: Done) {
        lock(&self.inner).installs.insert(raft_group, Install::default());
        done.respond(Ok(Outcome::Done));
    }

    fn install_chunk(&self, raft_group: RaftGroupId, chunk: Bytes, done: Done) {
        let result = lock(&self.inner).add_chunk(raft_group, &chunk);
        done.respond(result.map(|()| Outcome::Done));
    }

    fn install_end(&self, raft_group: RaftGroupId, done: Done) {
        let result = lock(&self.inner).end_install(raft_group);
        done.respond(result.map(|opened| Outcome::RaftGroup(Box::new(opened))));
    }

    fn hash(&self, raft_group: RaftGroupId, done: Done) {
        let result = export::hash(lock(&self.inner).raft_group(raft_group), raft_group);
        done.respond(result.map(Outcome::Hash));
    }

    fn sync(&self, done: Done) {
        let mut advanced = Vec::new();
        let inner = &mut *lock(&self.inner);
        inner.sync();
        for (id, raft_group) in &inner.raft_groups {
            if let Some(applied) = raft_group.applied
                && inner.synced.insert(*id, applied) != Some(applied)
            {
                advanced.push((*id, applied));
            }
        }
        done.respond(Ok(Outcome::Synced(advanced)));
    }

    fn queue_size(&self) -> usize {
        0
    }
}
