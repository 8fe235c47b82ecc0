//! The writes in the write-ahead logs, which no table has yet.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{DELETE, DELETE_RANGE, SET, block::push_entry, tombstones::Tombstone};
use crate::reader::Reader;

const BLOCK_SIZE: usize = 32 << 10;

#[derive(Default)]
pub(super) struct Memtable {
    /// Each key's newest version and value.
    entries: BTreeMap<Vec<u8>, (u64, Vec<u8>)>,
    pub(super) tombstones: Vec<Tombstone>,
    next_sequence: Option<u64>,
}

impl Memtable {
    /// Applies a batch. `None`: it is malformed, or the one before it is lost.
    pub(super) fn apply(&mut self, batch: &[u8]) -> Option<()> {
        let mut r = Reader(batch);
        let first = r.le(8)?;
        let end = first.checked_add(r.le(4)?)?;
        for sequence in first..end {
            let (kind, key) = (u64::from(r.byte()?), r.string()?.to_vec());
            let version = sequence << 8 | kind;
            match kind {
                DELETE => _ = self.entries.insert(key, (version, Vec::new())),
                SET => _ = self.entries.insert(key, (version, r.string()?.to_vec())),
                DELETE_RANGE => self.tombstones.push((key, r.string()?.to_vec(), version)),
                _ => return None,
            }
        }
        self.next_sequence.replace(end).is_none_or(|next| next == first).then_some(())
    }

    /// The entries as blocks, each after its last key.
    pub(super) fn blocks(&self) -> Vec<(Vec<u8>, Bytes)> {
        let (mut blocks, mut block) = (Vec::new(), Vec::new());
        for (count, (key, (version, value))) in (1..).zip(&self.entries) {
            push_entry(&mut block, key, *version, value);
            if block.len() >= BLOCK_SIZE || count == self.entries.len() {
                blocks.push((key.clone(), Bytes::copy_from_slice(&block)));
                block.clear();
            }
        }
        blocks
    }
}
