//! A Raft group's deduplication window (G4). It is deterministic: time comes from the entries, and
//! eviction depends only on them.
//!
//! Wall clocks can jump, and a new leader's may be ahead of its predecessor's. The leader therefore
//! widens the window that it writes into each entry to cover the records that it knows are recent
//! ([`Dedupe::window`]).

use std::{collections::VecDeque, hash::Hasher, hint::black_box};

use hashbrown::HashTable;
use siphasher::sip128::{Hasher128, SipHasher13};
use smallvec::SmallVec;

use crate::{
    entry::DedupeWindow,
    model::{
        id::ChannelId,
        row::{DedupeRecord, Row},
    },
    shard::routing::Caller,
    util::prefetch,
};

/// The minimum interval between two marks.
const MARK_MS: u64 = 1_000;

/// Recent sends, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Dedupe {
    /// One allocation: records live for minutes, and separate small allocations would fragment the
    /// heap.
    records: VecDeque<Record>,
    /// The entries that added the records. Records after the last span belong to the entry being
    /// applied.
    entries: VecDeque<EntrySpan>,
    /// The number of the first record, which equals the number evicted so far.
    first: u64,
    /// Records before this number may have a digest that omits the payload.
    plain_until: u64,
    /// The records indexed by digest.
    by_digest: HashTable<RecordRef>,
    /// Checkpoints of when this replica had applied which records (`Now::mono_ms`). Not replicated.
    marks: VecDeque<(u64, u64)>,
    /// The entry time of the last record evicted before its expiry. Not replicated.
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
}

/// A send's deduplication digest. `content` is given if a different payload makes a different
/// message.
pub(crate) fn digest(
    channel: &ChannelId,
    sender: &str,
    client_msg_no: &str,
    content: Option<&[u8]>,
) -> u128 {
    let parts = [channel.id.as_bytes(), sender.as_bytes(), client_msg_no.as_bytes()];
    let parts = parts.into_iter().chain(content);
    let size = parts.clone().map(|part| size_of::<usize>() + part.len()).sum::<usize>();
    // Hash one buffer: many small writes take twice as long.
    let mut bytes = SmallVec::<[u8; 512]>::new();
    bytes.reserve_exact(1 + size);
    bytes.push(channel.kind);
    for part in parts {
        bytes.extend_from_slice(&part.len().to_le_bytes());
        bytes.extend_from_slice(part);
    }
    let mut hasher = SipHasher13::new();
    hasher.write(&bytes);
    hasher.finish128().as_u128()
}

/// The deduplication digest of a shard's write request.
pub(crate) fn digest_of_request(Caller { from, id }: Caller) -> u128 {
    let mut hasher = SipHasher13::new();
    // No channel ID has this length, so the input cannot match a send's.
    hasher.write_u8(0);
    hasher.write_usize(usize::MAX);
    hasher.write_u64(from.node.0);
    hasher.write_u16(from.shard.0);
    hasher.write_u64(id);
    hasher.finish128().as_u128()
}

/// The deduplication digest of a send without a client message number, based on its message ID. The
/// `usize::MAX` marker cannot be a string length.
pub(crate) fn digest_of_id(channel: &ChannelId, message_id: i64) -> u128 {
    let mut hasher = SipHasher13::new();
    hasher.write_u8(channel.kind);
    hasher.write_usize(channel.id.len());
    hasher.write(channel.id.as_bytes());
    hasher.write_usize(usize::MAX);
    hasher.write_i64(message_id);
    hasher.finish128().as_u128()
}

impl Dedupe {
    pub(crate) fn new(entries: Vec<(u64, Vec<DedupeRecord>)>) -> Self {
        let mut this = Self::default();
        for (index, records) in entries {
            records.iter().for_each(|record| this.insert(record.digest, (record.id, record.seq)));
            if let Some(DedupeRecord { time_ms, .. }) = records.first().copied() {
                this.entries.push_back(EntrySpan { index, time_ms, end: this.next() });
            }
        }
        // Stored records do not indicate whether their digest includes the payload.
        this.plain_until = this.next();
        this
    }

    /// The number of the next record.
    fn next(&self) -> u64 {
        self.first + self.records.len() as u64
    }

    /// Records a checkpoint after this replica has applied an entry.
    pub(crate) fn mark(&mut self, mono_ms: u64) {
        let is_due = self.marks.back().is_none_or(|(last_ms, _)| last_ms + MARK_MS <= mono_ms);
        if is_due && !self.records.is_empty() {
            // Only a leader calls `window`, so marks of evicted records are dropped here.
            while self.marks.front().is_some_and(|(_, next)| *next <= self.first) {
                self.marks.pop_front();
            }
            self.marks.push_back((mono_ms, self.next()));
        }
    }

    /// The window for an entry proposed at `unix_ms`. It ensures that no record expires before this
    /// replica has held it for `wanted.ms`.
    pub(crate) fn window(
        &mut self,
        wanted: DedupeWindow,
        unix_ms: i64,
        mono_ms: u64,
    ) -> DedupeWindow {
        let is_old = |(ms, _): &(u64, u64)| ms.saturating_add(wanted.ms) <= mono_ms;
        // Keep the newest expired mark: it bounds eviction until the next one expires.
        while self.marks.get(1).is_some_and(is_old) {
            self.marks.pop_front();
        }
        let old = self.marks.front().filter(|mark| is_old(mark)).map_or(0, |(_, next)| *next);
        let young = match self.entries.front() {
            Some(oldest) if oldest.end > old => Some(oldest),
            _ => self.entries.get(self.entries.partition_point(|entry| entry.end <= old)),
        };
        let age_ms = young.map_or(0, |entry| unix_ms.saturating_sub(entry.time_ms));
        DedupeWindow { ms: wanted.ms.max(u64::try_from(age_ms).unwrap_or(0)), ..wanted }
    }

    /// Prefetches the table memory for these digests. The table has no prefetch API.
    pub(crate) fn prefetch(&self, digests: impl Iterator<Item = u128> + Clone) {
        let hashes = digests.map(|digest| RecordRef::hash(RecordRef::fingerprint_of(digest)));
        // Load the control bytes with dummy lookups, which the CPU overlaps.
        for hash in hashes.clone() {
            black_box(self.by_digest.find(hash, |_| black_box(true)));
        }
        // Prefetch the buckets. Only an occupied one has an address, and one in four consecutive
        // buckets usually is.
        let mask = self.by_digest.num_buckets().wrapping_sub(1);
        for hash in hashes {
            let first = usize::try_from(hash).unwrap_or(0) & mask;
            if let Some(index_entry) =
                (first..first + 4).find_map(|position| self.by_digest.get_bucket(position))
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
        self.by_digest.find(RecordRef::hash(fingerprint), is_match).copied()
    }

    fn at(&self, index_entry: RecordRef) -> Option<&Record> {
        let position = index_entry.number.wrapping_sub(RecordRef::low_bits(self.first));
        self.records.get(position as usize)
    }

    fn forget(&mut self, removed: RecordRef) {
        let is_match = |index_entry: &RecordRef| index_entry.number == removed.number;
        if let Ok(index_entry) =
            self.by_digest.find_entry(RecordRef::hash(removed.fingerprint), is_match)
        {
            index_entry.remove();
        }
    }

    /// Whether any record may have a digest that omits the payload.
    pub(crate) fn has_plain(&self) -> bool {
        self.first < self.plain_until
    }

    /// Marks the next record's digest as omitting the payload.
    pub(crate) fn expect_plain(&mut self) {
        self.plain_until = self.next() + 1;
    }

    /// Records a send immediately, so that a duplicate within the same entry is detected.
    pub(crate) fn insert(&mut self, digest: u128, (id, seq): (i64, u64)) {
        if let Some(older) = self.find_ref(digest) {
            self.forget(older);
        }
        let index_entry = RecordRef::new(digest, self.next());
        self.by_digest.insert_unique(
            RecordRef::hash(index_entry.fingerprint),
            index_entry,
            |index_entry| RecordRef::hash(index_entry.fingerprint),
        );
        self.records.push_back(Record { digest, id, seq });
    }

    /// Finishes an entry: writes its records as one row, and evicts by age and count. Returns the
    /// number of records evicted before their expiry.
    pub(crate) fn close_entry(
        &mut self,
        index: u64,
        time_ms: i64,
        window: DedupeWindow,
        rows: &mut Vec<Row>,
    ) -> u64 {
        let written = self.count_until(self.entries.back().map_or(self.first, |last| last.end));
        if written < self.records.len() {
            let stored = |&Record { digest, id, seq }| DedupeRecord { digest, id, seq, time_ms };
            let records = Some(self.records.range(written..).map(stored).collect());
            rows.push(Row::Dedupe { index, records });
            self.entries.push_back(EntrySpan { index, time_ms, end: self.next() });
        }
        let count_max = usize::try_from(window.count_max).unwrap_or(usize::MAX);
        let oldest_ms = time_ms.saturating_sub_unsigned(window.ms);
        let mut cut = 0;
        while let Some(oldest) = self.entries.front().copied() {
            let is_expired = oldest.time_ms < oldest_ms;
            if !is_expired && self.records.len() <= count_max {
                break;
            }
            if !is_expired {
                cut += oldest.end - self.first;
                self.last_cut_ms = Some(oldest.time_ms);
            }
            self.remove_until(oldest.end);
            self.entries.pop_front();
            rows.push(Row::Dedupe { index: oldest.index, records: None });
        }
        if cut > 0 {
            // A ring buffer touches all of its capacity, which has just doubled if it was full.
            let room = count_max.saturating_add(count_max / 8);
            self.records.shrink_to(room);
            self.entries.shrink_to(room);
        }
        cut
    }

    /// The age of the newest send that the count limit has evicted.
    pub(crate) fn cut_age_ms(&self, unix_ms: i64) -> Option<u64> {
        Some(u64::try_from(unix_ms.saturating_sub(self.last_cut_ms?)).unwrap_or(0))
    }

    /// The number of records before record `number`.
    fn count_until(&self, number: u64) -> usize {
        usize::try_from(number - self.first).unwrap_or(usize::MAX)
    }

    fn remove_until(&mut self, number: u64) {
        while self.first < number
            && let Some(record) = self.records.pop_front()
        {
            self.forget(RecordRef::new(record.digest, self.first));
            self.first += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn insert(dedupe: &mut Dedupe, n: u8) {
        dedupe.insert(n.into(), (n.into(), n.into()));
    }

    fn window(count_max: u64) -> DedupeWindow {
        DedupeWindow { count_max, ms: 100 }
    }

    /// Digests are stored and compared across releases, so they must not change.
    #[test]
    fn digest_is_stable() {
        let channel = ChannelId::new("a@b", 1);
        let mut hasher = SipHasher13::new();
        hasher.write_u8(1);
        for text in ["a@b", "sender", "number", "content"] {
            hasher.write_usize(text.len());
            hasher.write(text.as_bytes());
        }
        let expected = hasher.finish128().as_u128();
        assert_eq!(digest(&channel, "sender", "number", Some(b"content")), expected);
        assert_eq!(expected, 0x56a3_b3fd_9c54_c036_e407_b086_f8c9_08e2);
    }

    #[test]
    fn has_plain_until_plain_records_are_evicted() {
        let mut dedupe =
            Dedupe::new(vec![(1, vec![DedupeRecord { digest: 1, id: 1, seq: 1, time_ms: 1 }])]);
        assert!(dedupe.has_plain());
        let add = |dedupe: &mut Dedupe, n: u8| {
            insert(dedupe, n);
            dedupe.close_entry(n.into(), n.into(), window(2), &mut Vec::new());
            dedupe.has_plain()
        };
        assert_eq!([2, 3, 4].map(|n| add(&mut dedupe, n)), [true, false, false]);
        dedupe.expect_plain();
        assert_eq!([5, 6, 7].map(|n| add(&mut dedupe, n)), [true, true, false]);
    }

    #[test]
    fn window_is_bounded_by_age_and_count() {
        let mut dedupe = Dedupe::default();
        let mut rows = Vec::new();
        for n in 1..=4u8 {
            insert(&mut dedupe, n);
            let cut = dedupe.close_entry(n.into(), n.into(), window(3), &mut rows);
            assert_eq!(cut, u64::from(n == 4));
        }
        assert_eq!(dedupe.find(1), None);
        assert_eq!(dedupe.find(2), Some((2, 2)));
        assert_eq!(dedupe.close_entry(9, 104, window(3), &mut rows), 0);
        assert_eq!((dedupe.find(3), dedupe.find(4)), (None, Some((4, 4))));
    }

    #[test]
    fn full_window_has_little_spare_capacity() {
        let mut dedupe = Dedupe::default();
        for n in 0..=255 {
            insert(&mut dedupe, n);
            dedupe.close_entry(n.into(), 0, window(64), &mut Vec::new());
        }
        assert_eq!((dedupe.records.len(), dedupe.records.capacity()), (64, 72));
    }

    /// The sizing guide states this figure. One record per entry is the worst case.
    #[test]
    fn full_window_takes_100_bytes_per_record() {
        let (mut dedupe, channel) = (Dedupe::default(), ChannelId::new("g", 2));
        for id in 0..100_000 {
            dedupe.insert(digest_of_id(&channel, id), (id, 0));
            dedupe.close_entry(id.cast_unsigned(), 0, window(1_024), &mut Vec::new());
        }
        let size = dedupe.records.capacity() * size_of::<Record>()
            + dedupe.entries.capacity() * size_of::<EntrySpan>()
            + dedupe.by_digest.allocation_size();
        assert!(size <= 100 * 1_024, "{size}");
    }

    /// Record numbers grow without limit, but the index stores only their low 32 bits.
    #[test]
    fn newest_duplicate_is_found_until_evicted() {
        let mut dedupe = Dedupe { first: u64::from(u32::MAX) - 1, ..Dedupe::default() };
        for (index, id) in [(1, 7), (2, 8), (3, 8), (4, 9)] {
            let n = index != 4;
            dedupe.insert(n.into(), (id, n.into()));
            let window = DedupeWindow { count_max: 2, ms: 100 };
            dedupe.close_entry(index, 0, window, &mut Vec::new());
        }
        assert_eq!((dedupe.find(1), dedupe.find(0)), (Some((8, 1)), Some((9, 0))));
        dedupe.close_entry(5, 200, window(2), &mut Vec::new());
        assert_eq!((dedupe.find(1), dedupe.find(0), dedupe.by_digest.len()), (None, None, 0));
    }

    #[test]
    fn clock_jump_does_not_expire_records() {
        let mut dedupe = Dedupe::default();
        let mut rows = Vec::new();
        let mut step = |dedupe: &mut Dedupe, n: u8, unix_ms: i64, mono_ms: u64| {
            let wanted = DedupeWindow { count_max: 9, ms: 5_000 };
            let window = dedupe.window(wanted, unix_ms, mono_ms);
            insert(dedupe, n);
            dedupe.close_entry(n.into(), unix_ms, window, &mut rows);
            dedupe.mark(mono_ms);
            (1..=n).filter(|n| dedupe.find((*n).into()).is_some()).collect::<Vec<u8>>()
        };
        assert_eq!(step(&mut dedupe, 1, 0, 0), [1]);
        assert_eq!(step(&mut dedupe, 2, 2_000, 2_000), [1, 2]);
        // The clock jumps an hour ahead.
        assert_eq!(step(&mut dedupe, 3, 3_603_000, 3_000), [1, 2, 3]);
        assert_eq!(step(&mut dedupe, 4, 3_605_500, 5_500), [2, 3, 4]);
        assert_eq!(step(&mut dedupe, 5, 3_607_500, 7_500), [3, 4, 5]);
        // The clock jumps back.
        assert_eq!(step(&mut dedupe, 6, 9_000, 9_000), [3, 4, 5, 6]);
    }

    #[test]
    fn follower_drops_marks_of_evicted_records() {
        let mut dedupe = Dedupe::default();
        let wanted = DedupeWindow { count_max: 99, ms: 5_000 };
        for n in 0..=200u8 {
            insert(&mut dedupe, n);
            dedupe.close_entry(n.into(), i64::from(n) * 1_000, wanted, &mut Vec::new());
            dedupe.mark(u64::from(n) * 1_000);
        }
        assert_eq!(dedupe.marks.len(), 6);
        // Elected with a clock that is ahead, it still protects the records from second 196 on.
        assert_eq!(dedupe.window(wanted, 900_000, 200_000).ms, 900_000 - 196_000);
    }

    #[test]
    fn window_is_restored_from_rows() {
        let mut dedupe = Dedupe::default();
        let mut rows = Vec::new();
        for n in 1..=9u8 {
            insert(&mut dedupe, n);
            if n % 4 != 0 {
                dedupe.close_entry(n.into(), n.into(), window(4), &mut rows);
            }
        }
        let mut retained = std::collections::BTreeMap::new();
        for row in rows {
            if let Row::Dedupe { index, records } = row {
                match records {
                    Some(records) => retained.insert(index, records),
                    None => retained.remove(&index),
                };
            }
        }
        let restored = Dedupe::new(retained.into_iter().collect());
        assert_eq!(restored.records, dedupe.records);
        let entries = |dedupe: &Dedupe| -> Vec<_> {
            let entries = dedupe.entries.iter();
            entries.map(|entry| (entry.index, entry.time_ms, entry.end - dedupe.first)).collect()
        };
        assert_eq!(entries(&dedupe), [(6, 6, 1), (7, 7, 2), (9, 9, 4)]);
        assert_eq!(entries(&restored), entries(&dedupe));
    }
}
