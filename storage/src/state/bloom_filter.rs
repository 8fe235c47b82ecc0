//! The in-memory prefix Bloom filter (`keyspace/index/prefix_filter.rs`). It identifies new
//! channels and users without an LSM tree read. If it saturates, every range is read.

use std::{
    ops::Bound,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use fjall::{Keyspace, OwnedWriteBatch, Readable as _, Snapshot};

use crate::{
    error::{StorageError, read_error},
    keyspace::{
        Table,
        index::prefix_filter::{self, FilterWord},
    },
    scan::KeyRange,
};

/// Approximate memtable size of one filter row.
const WORD_SIZE: u64 = 44;
/// Rows of one prefix to step over before seeking to the next.
const SKIP_COUNT_MAX: usize = 16;

/// Cheap to clone. The state thread adds a prefix before committing its first row, so no snapshot
/// sees a false negative.
#[derive(Clone)]
pub(super) struct PrefixFilter {
    pub(super) keyspace: Keyspace,
    index_mask: u32,
    words: Arc<[AtomicU64]>,
}

/// Indexes of filter words with unwritten changes.
#[derive(Default)]
pub(super) struct DirtyWords(Vec<u32>);

impl PrefixFilter {
    /// Loads the stored filter. `word_count` is a power of two.
    pub(super) fn open(
        keyspace: Keyspace,
        view: &Snapshot,
        word_count: u32,
    ) -> Result<Self, StorageError> {
        let filter = Self {
            keyspace,
            index_mask: word_count - 1,
            words: (0..word_count).map(|_| AtomicU64::new(0)).collect(),
        };
        for row in view.iter(&filter.keyspace) {
            let (key, value) = row.into_inner().map_err(read_error)?;
            if *key != prefix_filter::COMPLETE {
                let FilterWord { index, bits } = FilterWord::decode(&key, &value)?;
                filter.word(index).inspect(|word| word.store(bits, Relaxed));
            }
        }
        Ok(filter)
    }

    fn locate(&self, table: Table, prefix: &[u8]) -> FilterWord {
        let word = FilterWord::for_prefix(table, prefix);
        FilterWord { index: word.index & self.index_mask, ..word }
    }

    fn word(&self, index: u32) -> Option<&AtomicU64> {
        self.words.get(usize::try_from(index).ok()?)
    }

    /// Returns `false` only if no key in the table has this channel or user prefix.
    pub(super) fn may_contain(&self, table: Table, prefix: &[u8]) -> bool {
        let FilterWord { index, bits } = self.locate(table, prefix);
        self.word(index).is_none_or(|word| word.load(Relaxed) & bits == bits)
    }

    /// Adds a key's prefix. Call it before writing the row.
    pub(super) fn add(&self, table: Table, key: &[u8], changed: &mut DirtyWords) {
        let Some(prefix) = prefix_filter::prefix_of(table, key) else { return };
        let FilterWord { index, bits } = self.locate(table, prefix);
        if let Some(word) = self.word(index).filter(|word| word.load(Relaxed) & bits != bits) {
            word.fetch_or(bits, Relaxed);
            changed.0.push(index);
        }
    }

    /// Adds the prefixes of all rows in a table.
    pub(super) fn add_all(
        &self,
        table: Table,
        keyspace: &Keyspace,
        view: &Snapshot,
        changed: &mut DirtyWords,
    ) -> Result<(), StorageError> {
        let (mut rows, mut last, mut skipped) = (view.iter(keyspace), Vec::new(), 0);
        while let Some(row) = rows.next() {
            let key = row.key().map_err(read_error)?;
            let Some(prefix) = prefix_filter::prefix_of(table, &key) else { continue };
            if prefix != last {
                self.add(table, &key, changed);
                (last, skipped) = (prefix.to_vec(), 0);
            }
            skipped += 1;
            if skipped > SKIP_COUNT_MAX {
                let KeyRange((_, Bound::Excluded(end))) = KeyRange::with_prefix(prefix) else {
                    break;
                };
                rows = view.range(keyspace, end..);
            }
        }
        Ok(())
    }

    /// Adds the dirty filter words to their rows' batch. Returns the approximate bytes written.
    pub(super) fn write(
        &self,
        DirtyWords(mut indexes): DirtyWords,
        batch: &mut OwnedWriteBatch,
    ) -> u64 {
        indexes.sort_unstable();
        indexes.dedup();
        for &index in &indexes {
            let bits = self.word(index).map_or(0, |word| word.load(Relaxed));
            let (key, value) = FilterWord { index, bits }.encode();
            batch.insert(&self.keyspace, key, value);
        }
        indexes.len() as u64 * WORD_SIZE
    }
}
