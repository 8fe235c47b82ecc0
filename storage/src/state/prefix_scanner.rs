//! Reads many key prefixes with one iterator. Users added to a group channel together are often
//! adjacent in the store, and a seek costs as much as reading twenty rows.

use fjall::{Iter, Readable as _, Snapshot, UserKey, UserValue};

use super::store::Tables;
use crate::{
    error::{StorageError, read_error},
    keyspace::Table,
};

/// Unrelated rows to step over before seeking.
const SKIP_COUNT_MAX: usize = 8;

pub(super) struct PrefixScanner<'a> {
    snapshot: &'a Snapshot,
    tables: &'a Tables,
    table: Table,
    rows: Option<Iter>,
    /// The iterator's current row.
    next: Option<(UserKey, UserValue)>,
}

impl<'a> PrefixScanner<'a> {
    pub(super) fn new(snapshot: &'a Snapshot, tables: &'a Tables, table: Table) -> Self {
        Self { snapshot, tables, table, rows: None, next: None }
    }

    /// Visits the rows with this prefix. Prefixes must be passed in ascending order.
    pub(super) fn rows_of(
        &mut self,
        prefix: &[u8],
        mut take: impl FnMut(&[u8], &[u8]) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        if !self.tables.filter.may_contain(self.table, prefix) {
            return Ok(());
        }
        let is_before =
            |scanner: &Self| scanner.next.as_ref().is_some_and(|(key, _)| &**key < prefix);
        let mut skipped = 0;
        while skipped < SKIP_COUNT_MAX && is_before(self) {
            self.step()?;
            skipped += 1;
        }
        if self.rows.is_none() || is_before(self) {
            self.rows = Some(self.snapshot.range(self.tables.get(self.table), prefix..));
            self.step()?;
        }
        while let Some((key, value)) = self.next.take_if(|(key, _)| key.starts_with(prefix)) {
            take(&key, &value)?;
            self.step()?;
        }
        Ok(())
    }

    fn step(&mut self) -> Result<(), StorageError> {
        let row = self.rows.as_mut().and_then(Iterator::next);
        self.next = row.map(fjall::Guard::into_inner).transpose().map_err(read_error)?;
        Ok(())
    }
}
