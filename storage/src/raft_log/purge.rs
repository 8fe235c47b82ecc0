//! The physical purge of the log database and the WALs, as seen from the purge thread.

use jindou_core::{
    model::id::{LogId, RaftGroupId},
    shard::METADATA_GROUP,
};

use super::{DiskLog, request::Request, store::LogStore};
use crate::{
    Done, StorageError,
    fjall_internals::{
        data_files, database,
        journal::retire::{self, Padding},
    },
    mutex::lock,
    purge::{Pacer, Result},
};

impl DiskLog {
    /// Runs a task on the log thread and waits for it.
    fn run<T: Send + 'static>(
        &self,
        task: impl FnOnce(&mut LogStore) -> fjall::Result<T> + Send + 'static,
    ) -> Result<T> {
        let (sender, result) = flume::bounded(1);
        let task = move |store: &mut LogStore| task(store).map(|value| drop(sender.send(value)));
        self.sender.send(Request::Task(Box::new(task), None));
        Ok(result.recv().or(Err(StorageError::Closed))?)
    }

    /// Runs a task on the log thread without waiting.
    pub(crate) fn spawn(&self, task: impl FnOnce() + Send + 'static) {
        let task = |_: &mut LogStore| {
            task();
            Ok(())
        };
        self.sender.send(Request::Task(Box::new(task), None));
    }

    /// Deletes a group's log, except for its vote.
    pub(crate) fn reset(&self, group: u16, done: Done) {
        lock(&self.sender.shared.committed).remove(&group);
        lock(&self.purge_targets).remove(&group);
        self.sender.send(Request::Task(Box::new(move |store| store.reset(group)), Some(done)));
    }

    /// Selects the generations that [`Self::delete_purged_entries`] deletes.
    pub(crate) fn mark_generations_stale(&self) -> Result<()> {
        self.run(LogStore::mark_stale)
    }

    /// Raft group n has log n + 1. The metadata group holds no content, and keeps its entries.
    pub(crate) fn set_purge_targets(&self, positions: &[(RaftGroupId, LogId)]) {
        let targets = positions.iter().filter(|(raft_group, _)| *raft_group != METADATA_GROUP);
        *lock(&self.purge_targets) = targets.map(|(group, at)| (group.0 + 1, at.index)).collect();
    }

    pub(crate) fn has_reached_purge_targets(&self) -> Result<bool> {
        let targets = lock(&self.purge_targets).clone();
        self.run(move |store| {
            let is_reached = |(group, index)| store.first(group).is_none_or(|first| first > index);
            Ok(targets.into_iter().all(is_reached))
        })
    }

    /// Returns once the entries that were purged from stale generations are in no file.
    pub(crate) fn delete_purged_entries(&self, padding: Padding, pacer: &Pacer) -> Result<()> {
        let await_wipes = || {
            let are_wiped = || Ok(!self.wal_states.iter().any(|wal| wal.needs_wipe()));
            pacer.wait_for("write-ahead logs to be overwritten", are_wiped)
        };
        // A wipe that a failed purge has started covers too little.
        await_wipes()?;
        self.wal_states.iter().for_each(|wal| wal.set_needs_wipe(true));
        pacer.wait_for("log entries to be relocated", || self.run(LogStore::release_stale))?;
        let await_maintenance = || {
            let barrier = self.run(|store| Ok(store.maintenance_barrier()))?;
            pacer.wait_for("log maintenance", || Ok(barrier.is_disconnected()))
        };
        await_maintenance()?;
        // A deleted keyspace keeps its directory while a journal refers to it.
        let mut directories = data_files::numbered(&data_files::keyspaces_dir(&self.path), "")?;
        let pad = |padding| self.run(move |store| store.commit_padding(padding));
        retire::delete_through(
            &self.path,
            retire::active(&self.path)?,
            padding,
            pacer,
            pad,
            || {
                self.run(|store| {
                    store.flush_all();
                    Ok(())
                })?;
                await_maintenance()
            },
        )?;
        let database = self.run(|store| Ok(store.database()))?;
        pacer.wait_for("log generations to be deleted", || {
            let live = database::keyspace_ids(&database);
            directories.retain(|(id, path)| !live.contains(id) && path.exists());
            Ok(directories.is_empty())
        })?;
        await_wipes()
    }
}
