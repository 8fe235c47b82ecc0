//! The manifest, which lists a database's live files.

use std::collections::BTreeMap;

use super::{Span, block::split_key};
use crate::reader::Reader;

#[derive(Default)]
pub(super) struct Manifest {
    /// Older logs have been flushed.
    pub(super) first_log: u64,
    /// By file number.
    pub(super) tables: BTreeMap<u64, Span>,
}

impl Manifest {
    /// Applies one record. Its removals precede its additions, so a table can change its level.
    pub(super) fn apply(&mut self, record: &[u8]) -> Option<()> {
        let mut r = Reader(record);
        while !r.0.is_empty() {
            match r.varint()? {
                1 => (r.string()? == b"leveldb.BytewiseComparator").then_some(())?,
                2 => self.first_log = r.varint()?,
                3 | 4 | 9 => _ = r.varint()?,
                6 => _ = self.tables.remove(&r.varint().and_then(|_level| r.varint())?),
                tag @ (100 | 103) => {
                    let (_level, number, _size) = (r.varint()?, r.varint()?, r.varint()?);
                    let ((first, _), (last, _)) =
                        (split_key(r.string()?)?, split_key(r.string()?)?);
                    let _sequence_numbers = (r.varint()?, r.varint()?);
                    while tag == 103 && r.varint()? != 1 {
                        r.string()?;
                    }
                    self.tables.insert(number, Span { first: first.into(), last: last.into() });
                }
                _ => return None,
            }
        }
        Some(())
    }
}
