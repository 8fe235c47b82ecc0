//! Short tasks that the purge and backups run on the state thread, between commits.

use jindou_core::model::id::{LogId, RaftGroupId};

use super::StateWriter;
use crate::{
    disk::fatal_error::FatalAlarm,
    error::StorageError,
    state::{DiskState, purge, request::Request, store::StateStore},
};

impl DiskState {
    /// Runs a task once all earlier rows are committed, and waits for it.
    pub(in crate::state) fn run<T: Send + 'static>(
        &self,
        task: impl FnOnce(&mut StateWriter) -> Result<T, StorageError> + Send + 'static,
    ) -> Result<T, StorageError> {
        self.run_uncommitted(|writer| {
            writer.commit();
            writer.failure.clone().map_or_else(|| task(writer), Err)
        })
    }

    /// Like [`Self::run`], but earlier rows may still be pending.
    pub(super) fn run_uncommitted<T: Send + 'static>(
        &self,
        task: impl FnOnce(&mut StateWriter) -> Result<T, StorageError> + Send + 'static,
    ) -> Result<T, StorageError> {
        let (sender, result) = flume::bounded(1);
        self.send(Request::Task(Box::new(move |writer| {
            let _ = sender.send(task(writer));
        })));
        result.recv().unwrap_or(Err(StorageError::Closed))
    }

    /// Like [`Self::run`], but an error is fatal.
    pub(in crate::state) fn with_store<T: Send + 'static>(
        &self,
        task: impl FnOnce(&mut StateStore) -> fjall::Result<T> + Send + 'static,
    ) -> Result<T, StorageError> {
        self.run(|writer| task(&mut writer.store).map_err(|e| writer.poison(&e.to_string())))
    }
}

impl StateWriter {
    pub(in crate::state) fn alarm(&self) -> FatalAlarm {
        self.alarm.clone()
    }

    /// Returns a check of whether all exports that are open now have ended.
    pub(in crate::state) fn watch_exports(&self) -> impl Fn() -> bool + Send + use<> {
        self.exports.watch()
    }

    /// Syncs as if every Raft group had moved, except those that are being replaced.
    pub(in crate::state) fn sync_positions(
        &mut self,
    ) -> Result<Vec<(RaftGroupId, LogId)>, StorageError> {
        self.installs.abort_timed_out();
        let mut positions = self.alarm.check_read(purge::positions(&self.store))?;
        positions.retain(|(raft_group, _)| !self.deferred.contains_key(raft_group));
        self.unsynced.extend(positions);
        self.sync()
    }

    /// Must precede the commit of a removal.
    pub(super) fn record_removal(
        &mut self,
        record: impl FnOnce(&super::Removals) -> std::io::Result<()>,
    ) {
        if let Err(e) = record(&self.removals) {
            self.poison(&format!("failed to record a pending purge: {e}"));
        }
    }
}
