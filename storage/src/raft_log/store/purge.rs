//! The steps of a physical purge that run on the log thread.

use fjall::Database;

use super::LogStore;
use crate::{
    fjall_internals::journal::retire::Padding,
    keyspace::raft_log::{
        log_entry,
        log_meta::{self, MetaKind},
        log_relocated,
    },
    raft_log::{batch::ENTRY_OVERHEAD, maintenance::Job},
};

impl LogStore {
    pub(in crate::raft_log) fn database(&self) -> Database {
        self.database.clone()
    }

    /// The lowest unpurged index.
    pub(in crate::raft_log) fn first(&self, group: u16) -> Option<u64> {
        self.groups.get(&group)?.first()
    }

    /// Marks all generations for release. Later entries go to a new one, so that few have to move.
    pub(in crate::raft_log) fn mark_stale(&mut self) -> fjall::Result<()> {
        self.generations.values_mut().for_each(|generation| generation.is_stale = true);
        let batch = self.begin_generation(|_, _| Ok(false))?;
        self.commit(batch)
    }

    /// Moves some live entries out of stale generations. Returns whether none of those remains.
    pub(in crate::raft_log) fn release_stale(&mut self) -> fjall::Result<bool> {
        self.release_obsolete();
        if !self.generations.values().any(|generation| generation.is_stale) {
            return Ok(true);
        }
        if self.has_release_backlog {
            return Ok(false);
        }
        let batch = self.begin_generation(|store, batch| {
            for (order, generation) in &store.generations {
                if generation.is_stale && !batch.is_full() {
                    store.relocate(*order, &generation.keyspace, batch)?;
                }
            }
            Ok(false)
        })?;
        self.commit(batch).map(|()| false)
    }

    pub(in crate::raft_log) fn commit_padding(&mut self, padding: Padding) -> fjall::Result<()> {
        let mut batch = self.batch()?;
        padding.add_to(&mut batch.rows, &batch.head);
        batch.size += ENTRY_OVERHEAD;
        self.commit(batch)
    }

    pub(in crate::raft_log) fn flush_all(&mut self) {
        self.flush_beyond(0);
        self.maintenance.submit(Job::AwaitFlushes);
    }

    /// Returns a channel that disconnects when the maintenance jobs so far have run.
    pub(in crate::raft_log) fn maintenance_barrier(&self) -> flume::Receiver<()> {
        let (sender, receiver) = flume::bounded(0);
        self.maintenance.submit(Job::Notify(sender));
        receiver
    }

    /// Atomically deletes everything of a group except its vote. The WALs must be checkpointed.
    pub(in crate::raft_log) fn reset(&mut self, group: u16) -> fjall::Result<()> {
        // Without the purge mark, recovery would find the entries of a generation that is still
        // being released.
        let _ = self.maintenance_barrier().recv();
        self.groups.remove(&group);
        let kinds = [MetaKind::Committed, MetaKind::Purged];
        self.meta.retain(|(of, kind), _| *of != group || !kinds.contains(kind));
        let mut batch = self.batch()?;
        for kind in kinds {
            batch.rows.remove(&batch.head, log_meta::key(group, kind));
            batch.size += ENTRY_OVERHEAD;
        }
        for (order, generation) in &self.generations {
            let keyspace = &generation.keyspace;
            let entries = log_entry::key(group, 0)..=log_entry::key(group, u64::MAX);
            let relocations = log_relocated::key(group, 0)..=log_relocated::key(group, u64::MAX);
            for row in keyspace.range(entries).chain(keyspace.range(relocations)) {
                batch.rows.remove(keyspace, row.key()?);
                batch.size += ENTRY_OVERHEAD;
                batch.written.insert(*order);
            }
        }
        self.commit(batch)
    }
}
