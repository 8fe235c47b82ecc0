//! A Raft group's deduplication window (G4).
//!
//! A send whose acknowledgement was lost is repeated, possibly to a new leader, and must not be
//! stored twice. So every replica remembers the digests and results of recent sends.
//!
//! Replicas must agree on what is a duplicate, so the window is deterministic: time comes from the
//! entries, and eviction depends only on them. The leader decides what each entry evicts
//! (`eviction`), according to the memory of all replicas (`memory`).

mod chunks;
mod digest;
mod eviction;
mod memory;
#[cfg(test)]
mod tests;

use std::{hint::black_box, ops::Range};

use hashbrown::HashTable;

use self::{chunks::Chunks, eviction::Eviction};
pub(crate) use self::{
    digest::{digest, digest_of_id, digest_of_request},
    memory::DedupeMemory,
};
use crate::{
    entry::DedupeWindow,
    model::row::{DedupeRecord, Row},
    settings::DEDUPE_RECORD_SIZE,
    util::prefetch,
};

/// The index is divided, so that resizing one table delays a turn only briefly.
const TABLE_COUNT: usize = 16;

/// Recent sends, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Dedupe {
    records: Chunks<Record>,
    /// The entries that added the records. Records after the last span belong to the entry being
    /// applied.
    entries: Chunks<EntrySpan>,
    /// Records before this number may have a digest that omits the payload.
    plain_until: u64,
    /// The records indexed by digest.
    by_digest: [HashTable<RecordRef>; TABLE_COUNT],
    /// Not replicated.
    eviction: Eviction,
    /// The entry time of the last record that was evicted to save memory. Not replicated.
    last_cut_ms: Option<i64>,
}

/// A send's digest and result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Record {
    digest: u128,
    id: i64,
    seq: u64,
}

/// The records of one entry, which are stored as one row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct EntrySpan {
    index: u64,
    time_ms: i64,
    /// The number of the record after its last.
    end: u64,
}

/// A reference to a record. It is small because a lookup probes several.
#[derive(Clone, Copy, Debug)]
struct RecordRef {
    /// The low 32 bits of the digest.
    fingerprint: u32,
    /// The low 32 bits of the record number.
    number: u32,
}

impl RecordRef {
    fn new(digest: u128, number: u64) -> Self {
        Self { fingerprint: Self::fingerprint_of(digest), number: Self::low_bits(number) }
    }

    fn fingerprint_of(digest: u128) -> u32 {
        (digest & 0xffff_ffff) as u32
    }

    fn low_bits(number: u64) -> u32 {
        (number & 0xffff_ffff) as u32
    }

    /// The table selects a bucket by the low bits and compares the high bits.
    fn hash(fingerprint: u32) -> u64 {
        u64::from(fingerprint) << 32 | u64::from(fingerprint)
    }

    #[expect(clippy::trivially_copy_pass_by_ref, reason = "the table passes references")]
    fn table_hash(&self) -> u64 {
        Self::hash(self.fingerprint)
    }
}

fn table_of(digest: u128) -> usize {
    usize::from(digest.to_be_bytes()[0]) % TABLE_COUNT
}

impl Dedupe {
    pub(crate) fn new(entries: Vec<(u64, Vec<DedupeRecord>)>, mono_ms: u64) -> Self {
        let mut this = Self::default();
        let count: usize = entries.iter().map(|(_, records)| records.len()).sum();
        this.by_digest = std::array::from_fn(|_| HashTable::with_capacity(count / TABLE_COUNT));
        for (index, records) in entries {
            this.prefetch(records.iter().map(|record| record.digest));
            records.iter().for_each(|record| this.insert(record.digest, record.id, record.seq));
            if let Some(DedupeRecord { time_ms, .. }) = records.first().copied() {
                this.entries.push(EntrySpan { index, time_ms, end: this.records.next_number() });
            }
        }
        // Stored records do not indicate whether their digest includes the payload.
        this.plain_until = this.records.next_number();
        this.mark_loaded(mono_ms);
        this
    }

    /// The bytes that count against the memory budget.
    pub(crate) fn size(&self) -> usize {
        self.records.len() * DEDUPE_RECORD_SIZE + self.entries.len() * size_of::<EntrySpan>()
    }

    /// Prefetches the table memory for these digests. The table has no prefetch API.
    pub(crate) fn prefetch(&self, digests: impl Iterator<Item = u128> + Clone) {
        let lookups = digests.filter_map(|digest| {
            let hash = RecordRef::hash(RecordRef::fingerprint_of(digest));
            Some((self.by_digest.get(table_of(digest))?, hash))
        });
        // Load the control bytes with dummy lookups, which the CPU overlaps.
        for (table, hash) in lookups.clone() {
            black_box(table.find(hash, |_| black_box(true)));
        }
        // Prefetch the buckets. Only an occupied one has an address, and one in four consecutive
        // buckets usually is.
        for (table, hash) in lookups {
            let first = usize::try_from(hash).unwrap_or(0) & table.num_buckets().wrapping_sub(1);
            if let Some(index_entry) =
                (first..first + 4).find_map(|position| table.get_bucket(position))
            {
                prefetch::value(index_entry);
            }
        }
    }

    /// The ID and seq of the original message, if this digest is a duplicate.
    pub(crate) fn find(&self, digest: u128) -> Option<(i64, u64)> {
        let record = self.at(self.find_ref(digest)?)?;
        Some((record.id, record.seq))
    }

    fn find_ref(&self, digest: u128) -> Option<RecordRef> {
        let fingerprint = RecordRef::fingerprint_of(digest);
        let is_match = |index_entry: &RecordRef| {
            index_entry.fingerprint == fingerprint
                && self.at(*index_entry).is_some_and(|record| record.digest == digest)
        };
        self.by_digest.get(table_of(digest))?.find(RecordRef::hash(fingerprint), is_match).copied()
    }

    fn at(&self, index_entry: RecordRef) -> Option<Record> {
        let first = self.records.first_number();
        let position = index_entry.number.wrapping_sub(RecordRef::low_bits(first));
        self.records.get(first + u64::from(position))
    }

    fn range(&self, numbers: Range<u64>) -> impl Iterator<Item = Record> + Clone {
        numbers.filter_map(|number| self.records.get(number))
    }

    /// Removes a record from the index.
    fn forget(&mut self, digest: u128, removed: RecordRef) {
        let Some(table) = self.by_digest.get_mut(table_of(digest)) else {
            return;
        };
        let is_match = |index_entry: &RecordRef| index_entry.number == removed.number;
        if let Ok(index_entry) = table.find_entry(RecordRef::hash(removed.fingerprint), is_match) {
            index_entry.remove();
        }
        if table.num_buckets() > 5 * table.len() + 64 {
            table.shrink_to(table.len() + table.len() / 8, RecordRef::table_hash);
        }
    }

    /// Whether any record may have a digest that omits the payload.
    pub(crate) fn has_plain(&self) -> bool {
        self.records.first_number() < self.plain_until
    }

    /// Marks the next record's digest as omitting the payload.
    pub(crate) fn expect_plain(&mut self) {
        self.plain_until = self.records.next_number() + 1;
    }

    /// Records a send immediately, so that a duplicate within the same entry is detected.
    pub(crate) fn insert(&mut self, digest: u128, id: i64, seq: u64) {
        if let Some(older) = self.find_ref(digest) {
            self.forget(digest, older);
        }
        let index_entry = RecordRef::new(digest, self.records.next_number());
        if let Some(table) = self.by_digest.get_mut(table_of(digest)) {
            table.insert_unique(index_entry.table_hash(), index_entry, RecordRef::table_hash);
        }
        self.records.push(Record { digest, id, seq });
    }

    /// Finishes an entry: writes its records as one row, and evicts by age and count. Returns the
    /// number of evicted records that were younger than `wanted_ms`.
    pub(crate) fn close_entry(
        &mut self,
        index: u64,
        time_ms: i64,
        window: DedupeWindow,
        wanted_ms: u64,
        rows: &mut Vec<Row>,
    ) -> u64 {
        let written = self.entries.back().map_or(self.records.first_number(), |last| last.end);
        let end = self.records.next_number();
        if written < end {
            let mut records = Vec::with_capacity(usize::try_from(end - written).unwrap_or(0));
            let stored = |Record { digest, id, seq }| DedupeRecord { digest, id, seq, time_ms };
            records.extend(self.range(written..end).map(stored));
            rows.push(Row::Dedupe { index, records: Some(records) });
            self.entries.push(EntrySpan { index, time_ms, end });
        }
        let oldest_ms = time_ms.saturating_sub_unsigned(window.ms);
        let mut cut = 0;
        while let Some(oldest) = self.entries.front() {
            let first = self.records.first_number();
            if oldest.time_ms >= oldest_ms && end - first <= window.count_max {
                break;
            }
            if oldest.time_ms >= time_ms.saturating_sub_unsigned(wanted_ms) {
                cut += oldest.end - first;
                self.last_cut_ms = Some(oldest.time_ms);
            }
            self.remove_until(oldest.end);
            self.entries.pop();
            rows.push(Row::Dedupe { index: oldest.index, records: None });
        }
        cut
    }

    /// The age of the newest send that was evicted to save memory.
    pub(crate) fn cut_age_ms(&self, unix_ms: i64) -> Option<u64> {
        Some(u64::try_from(unix_ms.saturating_sub(self.last_cut_ms?)).unwrap_or(0))
    }

    fn remove_until(&mut self, end: u64) {
        let numbers = self.records.first_number()..end;
        self.prefetch(self.range(numbers.clone()).map(|record| record.digest));
        for number in numbers {
            if let Some(Record { digest, .. }) = self.records.pop() {
                self.forget(digest, RecordRef::new(digest, number));
            }
        }
    }
}
