//! Iterates over a Raft group at a point in time, for snapshots, hashes and backups.
//!
//! That can take hours, so it holds no fjall snapshot: only the memtables and files that existed at
//! the start ([`detached`]).

use std::{collections::VecDeque, sync::Arc, thread};

use jindou_core::model::id::RaftGroupId;

use super::{Reader, Result};
use crate::{
    disk::fatal_error::FatalAlarm,
    error::read_error,
    fjall_internals::detached::{self, DetachedRows, Memtables},
    keyspace::{Table, message, run},
};

/// Bytes read between yields, so that a shard or a foreground read on the same CPU does not wait for
/// a scheduler tick.
const YIELD_SIZE: usize = 32 << 10;

/// The unread rows of a Raft group, ordered by [`Table::ALL`] and key.
pub(crate) struct GroupRows {
    /// A finished table is dropped to release its files.
    tables: VecDeque<(Table, DetachedRows)>,
    /// Dropped after the last table, which ends the export for the state thread and the purge.
    memtables: Option<Arc<Memtables>>,
    alarm: FatalAlarm,
    unyielded_size: usize,
}

impl Reader {
    /// The memtables that an export would retain.
    pub(in crate::state) fn memtables(&self) -> Memtables {
        Memtables::of(Table::ALL.map(|table| self.keyspace(table)))
    }

    /// Does no I/O.
    pub(in crate::state) fn into_group_rows(
        self,
        raft_group: RaftGroupId,
        memtables: Arc<Memtables>,
    ) -> GroupRows {
        let prefix = raft_group.0.to_be_bytes();
        let rows = |table| (table, detached::prefix(&self.snapshot, self.keyspace(table), &prefix));
        let tables = Table::ALL.map(rows).into();
        GroupRows { tables, memtables: Some(memtables), alarm: self.alarm, unyielded_size: 0 }
    }
}

impl GroupRows {
    /// Passes on the next row, or each message of the next run as a row. Returns `false` at the end.
    /// An error loses rows, so the export must not continue after one.
    pub(crate) fn visit_next(
        &mut self,
        mut visit: impl FnMut(Table, &[u8], &[u8]),
    ) -> Result<bool> {
        while let Some((table, rows)) = self.tables.front_mut() {
            let Some(row) = rows.next() else {
                self.tables.pop_front();
                continue;
            };
            let (key, value) = self.alarm.check_read(row.map_err(read_error))?;
            if *table == Table::Message
                && let Some(run) = run::decode(&key, &value)?
            {
                let (channel, _) = message::split_key(&key).unwrap_or_default();
                for (seq, value) in run.messages() {
                    visit(*table, &message::join_key(channel, seq), value);
                }
            } else {
                visit(*table, &key, &value);
            }
            self.unyielded_size += key.len() + value.len();
            if self.unyielded_size >= YIELD_SIZE {
                self.unyielded_size = 0;
                thread::yield_now();
            }
            return Ok(true);
        }
        drop(self.memtables.take());
        Ok(false)
    }
}
