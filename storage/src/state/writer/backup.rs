//! The state thread's part of a backup: it orders snapshots and the change feed with the writes.

use jindou_core::model::id::RaftGroupId;

use super::StateWriter;
use crate::{
    backup::export::Export,
    error::StorageError,
    state::{DiskState, pending::PreparedRows},
};

impl DiskState {
    /// Starts exporting all rows persisted so far. `None` if the group has no complete state.
    pub(crate) fn export(&self, raft_group: RaftGroupId) -> Result<Option<Export>, StorageError> {
        let view = self.run(move |writer| {
            Ok((!writer.deferred.contains_key(&raft_group)).then(|| writer.new_view()))
        })?;
        view.map_or(Ok(None), |view| view.export(raft_group))
    }

    /// Waits until an active feed reflects all rows persisted so far. Returns whether the group has
    /// a complete state. Commits nothing, so that frequent reads do not shorten batches.
    pub(crate) fn update_feed(&self, raft_group: RaftGroupId) -> Result<bool, StorageError> {
        self.run_uncommitted(move |writer| writer.start_feed(raft_group))
    }
}

impl StateWriter {
    fn start_feed(&self, raft_group: RaftGroupId) -> Result<bool, StorageError> {
        if self.deferred.contains_key(&raft_group) {
            return Ok(false);
        }
        if self.feed.is_started(raft_group) {
            return Ok(true);
        }
        let applied = match self.pending.applied().get(&raft_group) {
            Some(applied) => Some(*applied),
            None => self.alarm.check_read(self.new_view().applied(raft_group))?.0,
        };
        let Some(applied) = applied else { return Ok(false) };
        self.feed.start(raft_group, applied.index);
        Ok(true)
    }

    pub(super) fn add_to_feed(&self, rows: &PreparedRows) {
        if self.feed.is_active() {
            match rows.feed_entry() {
                Ok(entry) => self.feed.push(rows.raft_group, rows.applied.index, &entry),
                // Storing the row fails too, and reports the error.
                Err(_) => self.feed.reset(rows.raft_group),
            }
        }
    }
}
