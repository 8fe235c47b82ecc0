//! Reads a Raft group's rows at one applied index as pages of records, in ascending key order.

use bytes::Bytes;

use super::record::RecordWriter;
use crate::{error::StorageError, state::read::GroupRows};

/// A page ends with the row that reaches this size. Pages share peer links with Raft.
const PAGE_SIZE: usize = 256 << 10;

pub(crate) struct Export {
    pub(crate) index: u64,
    pub(crate) rows: GroupRows,
}

impl Export {
    /// Empty at the end. An error loses rows, so the export must not continue after one.
    pub(super) fn next_page(&mut self) -> Result<Bytes, StorageError> {
        let mut page = RecordWriter::with_capacity(PAGE_SIZE + PAGE_SIZE / 8);
        while page.bytes.len() < PAGE_SIZE
            && self.rows.visit_next(|table, key, value| page.stored(table, key, value))?
        {}
        Ok(page.bytes.into())
    }
}
