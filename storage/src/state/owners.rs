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
        owner::{self, WORD_COUNT, Word},
    },
    scan::KeyRange,
};

/// Approximate memtable size of one filter row.
const WORD_SIZE: u64 = 44;
/// Rows of one prefix to step over before seeking to the next.
const PASSED_MAX: usize = 16;

/// Cheap to clone. The state thread adds a prefix before committing its first row, so no snapshot
/// sees a false negative.
#[derive(Clone)]
pub(super) struct Owners {
    pub(super) keyspace: Keyspace,
    words: Arc<[AtomicU64]>,
}

/// Indexes of filter words with unwritten changes.
#[derive(Default)]
pub(super) struct Changed(Vec<u32>);

impl Owners {
    /// Loads the stored filter.
    pub(super) fn open(keyspace: Keyspace, view: &Snapshot) -> Result<Self, StorageError> {
        let owners = Self { keyspace, words: (0..WORD_COUNT).map(|_| AtomicU64::new(0)).collect() };
        for row in view.iter(&owners.keyspace) {
            let (key, value) = row.into_inner().map_err(read_error)?;
            if *key != owner::COMPLETE {
                let Word { place, bits } = Word::decode(&key, &value)?;
                owners.word(place).inspect(|word| word.store(bits, Relaxed));
            }
        }
        Ok(owners)
    }

    fn word(&self, place: u32) -> Option<&AtomicU64> {
        self.words.get(usize::try_from(place).ok()?)
    }

    /// Returns `false` only if no key in the table has this channel or user prefix.
    pub(super) fn may_have(&self, table: Table, prefix: &[u8]) -> bool {
        let Word { place, bits } = Word::of(table, prefix);
        self.word(place).is_none_or(|word| word.load(Relaxed) & bits == bits)
    }

    /// Adds a key's prefix. Call it before writing the row.
    pub(super) fn add(&self, table: Table, key: &[u8], changed: &mut Changed) {
        let Some(prefix) = owner::prefix_of(table, key) else { return };
        let Word { place, bits } = Word::of(table, prefix);
        if let Some(word) = self.word(place).filter(|word| word.load(Relaxed) & bits != bits) {
            word.fetch_or(bits, Relaxed);
            changed.0.push(place);
        }
    }

    /// Adds the prefixes of all rows in a table.
    pub(super) fn add_all(
        &self,
        table: Table,
        keyspace: &Keyspace,
        view: &Snapshot,
        changed: &mut Changed,
    ) -> Result<(), StorageError> {
        let (mut rows, mut last, mut passed) = (view.iter(keyspace), Vec::new(), 0);
        while let Some(row) = rows.next() {
            let key = row.key().map_err(read_error)?;
            let Some(prefix) = owner::prefix_of(table, &key) else { continue };
            if prefix != last {
                self.add(table, &key, changed);
                (last, passed) = (prefix.to_vec(), 0);
            }
            passed += 1;
            if passed > PASSED_MAX {
                let KeyRange((_, Bound::Excluded(end))) = KeyRange::of(prefix) else { break };
                rows = view.range(keyspace, end..);
            }
        }
        Ok(())
    }

    /// Adds the dirty filter words to their rows' batch. Returns the approximate bytes written.
    pub(super) fn write(&self, Changed(mut places): Changed, batch: &mut OwnedWriteBatch) -> u64 {
        places.sort_unstable();
        places.dedup();
        for &place in &places {
            let bits = self.word(place).map_or(0, |word| word.load(Relaxed));
            let (key, value) = Word { place, bits }.encode();
            batch.insert(&self.keyspace, key, value);
        }
        places.len() as u64 * WORD_SIZE
    }
}
