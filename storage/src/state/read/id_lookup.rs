//! Message index lookups for changes, which are frequent and mostly concern recent messages.
//! [`MessageIndex::find`] would read all unmerged entries and every index partition for each.

use std::sync::{Arc, Mutex};

use fjall::{Readable as _, Snapshot};

use super::Result;
use crate::{
    error::read_error,
    keyspace::index::lookup::{self, IndexEntry},
    mutex::lock,
    state::message_index::MessageIndex,
};

/// Cheap to clone. Readers fill it on demand, so sends pay nothing for it.
#[derive(Clone, Default)]
pub(in crate::state) struct IdLookup(Arc<Mutex<Unmerged>>);

/// The entries of the `lookup_new` rows `first..next`.
#[derive(Default)]
struct Unmerged {
    first: u64,
    next: u64,
    buckets: Vec<Vec<IndexEntry>>,
}

const BUCKET_COUNT: usize = 256;

fn bucket_of(digest: u64) -> usize {
    let [.., low] = digest.to_be_bytes();
    low.into()
}

impl IdLookup {
    /// Returns the first result of `verify` for a digest's candidate seqs, which may be missing
    /// from `view`.
    pub(super) fn find<T>(
        &self,
        index: &MessageIndex,
        view: &Snapshot,
        digest: u64,
        mut verify: impl FnMut(u64) -> Result<Option<T>>,
    ) -> Result<Option<T>> {
        let unmerged = lock(&self.0).seqs(index, view, digest)?;
        if let Some(found) = unmerged.into_iter().find_map(|seq| verify(seq).transpose()) {
            return found.map(Some);
        }
        for partition in (0..=index.partition(view)?.number).rev() {
            for row in view.prefix(&index.sorted, lookup::prefix(partition, digest)).rev() {
                let value = row.value().map_err(read_error)?;
                let mut entries = lookup::decode(&value)?.filter(|entry| entry.digest == digest);
                if let Some(found) = entries.find_map(|entry| verify(entry.seq).transpose()) {
                    return found.map(Some);
                }
            }
        }
        Ok(None)
    }
}

impl Unmerged {
    fn seqs(&mut self, index: &MessageIndex, view: &Snapshot, digest: u64) -> Result<Vec<u64>> {
        let first = index.first(view)?;
        if first != self.first {
            *self = Self { first, next: first, buckets: vec![Vec::new(); BUCKET_COUNT] };
        }
        for row in view.range(&index.new, lookup::new_key(self.next)..=lookup::new_key(u64::MAX)) {
            let (key, value) = row.into_inner().map_err(read_error)?;
            for entry in lookup::decode(&value)? {
                if let Some(bucket) = self.buckets.get_mut(bucket_of(entry.digest)) {
                    bucket.push(entry);
                }
            }
            self.next = lookup::parse_number(&key)?.saturating_add(1);
        }
        let bucket = self.buckets.get(bucket_of(digest)).into_iter().flatten();
        Ok(bucket.filter(|entry| entry.digest == digest).map(|entry| entry.seq).collect())
    }
}
