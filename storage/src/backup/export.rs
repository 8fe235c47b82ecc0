//! Reads a Raft group's rows at one applied index as pages of records, in ascending key order.

use std::{collections::VecDeque, thread};

use bytes::Bytes;

use super::record::RecordWriter;
use crate::{
    disk::fatal_error::FatalAlarm,
    error::{StorageError, read_error},
    fjall_internals::detached::DetachedRows,
    keyspace::Table,
};

/// A page ends with the row that reaches this size. Pages share peer links with Raft.
const PAGE_SIZE: usize = 256 << 10;
/// Bytes read between yields, so that a shard on the same CPU does not wait for a scheduler tick.
const YIELD_SIZE: usize = 32 << 10;

pub(crate) struct Export {
    pub(crate) index: u64,
    /// The unread rows, by table number. A finished table is dropped to release its files.
    pub(crate) tables: VecDeque<(Table, DetachedRows)>,
    pub(crate) alarm: FatalAlarm,
}

impl Export {
    /// Empty at the end. An error loses rows, so the export must not continue after one.
    pub(super) fn next_page(&mut self) -> Result<Bytes, StorageError> {
        let mut page = RecordWriter::with_capacity(PAGE_SIZE + PAGE_SIZE / 8);
        while page.bytes.len() < PAGE_SIZE
            && let Some((table, rows)) = self.tables.front_mut()
        {
            if let Some(row) = rows.next() {
                let (key, value) = self.alarm.check_read(row.map_err(read_error))?;
                let before = page.bytes.len();
                page.stored(*table, &key, &value)?;
                if page.bytes.len() / YIELD_SIZE > before / YIELD_SIZE {
                    thread::yield_now();
                }
            } else {
                self.tables.pop_front();
            }
        }
        Ok(page.bytes.into())
    }
}
