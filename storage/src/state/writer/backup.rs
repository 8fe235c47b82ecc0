//! The state thread's part of a backup: it orders snapshots and the change feed with the writes.

use jindou_core::model::id::RaftGroupId;

use super::StateWriter;
use crate::{
    backup::export::Export,
    error::StorageError,
    state::{DiskState, open_exports::Purpose, pending::PreparedRows},
};

impl DiskState {
    /// Starts exporting all rows persisted so far. `None` if the group has no complete state.
    pub(crate) fn export(&self, raft_group: RaftGroupId) -> Result<Option<Export>, StorageError> {
        self.run(move |writer| writer.start_export(raft_group))
    }

    /// Waits until an active feed reflects all rows persisted so far. Returns whether the group has
    /// a complete state. Commits nothing, so that frequent reads do not shorten batches.
    pub(crate) fn update_feed(&self, raft_group: RaftGroupId) -> Result<bool, StorageError> {
        self.run_uncommitted(move |writer| writer.start_feed(raft_group))
    }
}

impl StateWriter {
    fn start_export(&mut self, raft_group: RaftGroupId) -> Result<Option<Export>, StorageError> {
        if self.deferred.contains_key(&raft_group) {
            return Ok(None);
        }
        let view = self.new_view();
        let (Some(applied), _) = self.alarm.check_read(view.applied(raft_group))? else {
            return Ok(None);
        };
        let rows = self.exports.open(Purpose::BackupOrHash, view, raft_group)?;
        Ok(Some(Export { index: applied.index, rows }))
    }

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
