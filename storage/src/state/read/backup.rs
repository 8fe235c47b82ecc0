//! Turns a view into a backup's snapshot of one Raft group.

use jindou_core::model::id::RaftGroupId;

use super::{Reader, Result};
use crate::{
    backup::{export::Export, record},
    fjall_internals::detached,
    keyspace::Table,
};

impl Reader {
    /// `None` if the group has no state.
    pub(in crate::state) fn export(self, raft_group: RaftGroupId) -> Result<Option<Export>> {
        let (Some(applied), _) = self.alarm.check_read(self.applied(raft_group))? else {
            return Ok(None);
        };
        let prefix = raft_group.0.to_be_bytes();
        let tables = Table::ALL.into_iter().filter(|table| record::includes(*table));
        let tables = tables
            .map(|table| (table, detached::prefix(&self.snapshot, self.keyspace(table), &prefix)))
            .collect();
        Ok(Some(Export { index: applied.index, tables, alarm: self.alarm }))
    }
}
