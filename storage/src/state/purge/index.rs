//! Drops the index entries of deleted messages, by mark and sweep: an entry names no channel, so
//! its message cannot be looked up.

use std::{
    hash::{BuildHasher as _, RandomState},
    ops::Bound,
};

use fjall::{Readable as _, UserKey};
use jindou_core::model::id::RaftGroupId;
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::StatePurge;
use crate::{
    fjall_internals::rewrite::Rewriter,
    keyspace::{
        Table, commit,
        index::lookup::{self, IndexEntry},
        message,
    },
    purge::Result,
    state::{messages::expand_row, store::StateStore},
};

/// Limits the filter to 64 MiB by default. It is swept and reused when full, between Raft groups.
const WORDS_PER_BUFFERED_ENTRY: u64 = 64;
/// Limits it to a third of the partition's buffers on a small machine.
const BUFFER_SIZE_PER_WORD: u64 = 3 * 8;
const WORD_COUNT_MIN: u64 = 1 << 16;
const ENTRIES_PER_WORD: usize = 2;
/// Message bytes read from one snapshot, which keeps obsolete files on disk.
const SNAPSHOT_SIZE_MAX: usize = 16 << 20;

/// A Bloom filter of live entries. A false positive survives until a later sweep, whose seed differs.
struct LiveEntries {
    words: Vec<u64>,
    seed: u64,
    count: usize,
}

impl LiveEntries {
    fn new(word_count: usize) -> Self {
        Self { words: vec![0; word_count], seed: RandomState::new().hash_one(()), count: 0 }
    }

    /// An entry's word, and its bits in that word.
    #[expect(clippy::cast_possible_truncation, reason = "selects bits of a hash")]
    fn locate(&self, IndexEntry { digest, seq }: IndexEntry) -> (usize, u64) {
        let hash =
            xxh3_128_with_seed([digest, seq].map(u64::to_le_bytes).as_flattened(), self.seed);
        let bits = (hash as u64).to_le_bytes().iter().fold(0, |bits, byte| bits | 1 << (byte % 64));
        ((hash >> 64) as usize % self.words.len(), bits)
    }

    fn add(&mut self, entry: IndexEntry) {
        let (index, bits) = self.locate(entry);
        if let Some(word) = self.words.get_mut(index) {
            *word |= bits;
        }
        self.count += 1;
    }

    fn may_contain(&self, entry: IndexEntry) -> bool {
        let (index, bits) = self.locate(entry);
        self.words.get(index).is_none_or(|word| word & bits == bits)
    }
}

impl StatePurge<'_> {
    /// The rewriter examines only entries that precede the scan, so their messages do too.
    pub(super) fn prune_index(&self, rewriter: &Rewriter<'_>) -> Result<()> {
        let options = &self.state.options;
        let share = (WORDS_PER_BUFFERED_ENTRY * options.index_buffer_max as u64)
            .min(options.buffer_size_max / BUFFER_SIZE_PER_WORD);
        let word_count = (2 * self.message_count()).max(WORD_COUNT_MIN).min(share);
        let word_count = usize::try_from(word_count).unwrap_or(1);
        let mut first = Some(0);
        while let Some(from) = first {
            let mut live = LiveEntries::new(word_count);
            first = self.mark(RaftGroupId(from), &mut live, rewriter)?;
            // A crash must not bring back a message that the scan has missed.
            self.state.with_store(StateStore::write_back)?;
            rewriter.shrink(&|value| {
                let is_kept = |entry: &IndexEntry| {
                    let [high, low, ..] = entry.digest.to_be_bytes();
                    let raft_group = u16::from_be_bytes([high, low]);
                    let is_scanned = raft_group >= from && first.is_none_or(|to| raft_group < to);
                    !is_scanned || live.may_contain(*entry)
                };
                let kept: Vec<_> = lookup::decode(value).ok()?.filter(is_kept).collect();
                Some(lookup::encode(&kept)).filter(|kept| kept.len() < value.len())
            })?;
        }
        Ok(())
    }

    /// Adds the entries of whole Raft groups. Returns the next group if the filter is full.
    fn mark(
        &self,
        mut current: RaftGroupId,
        live: &mut LiveEntries,
        rewriter: &Rewriter<'_>,
    ) -> Result<Option<u16>> {
        let mut from = Bound::Included(UserKey::from(current.0.to_be_bytes()));
        loop {
            // Only the state thread can take a snapshot that has no partial commit.
            let (view, mut size) = (self.state.with_store(|store| Ok(store.snapshot()))?, 0);
            let messages = self.tables.get(Table::Message);
            let mut rows = view.range(messages, (from.clone(), Bound::Unbounded));
            while size < SNAPSHOT_SIZE_MAX {
                let Some(row) = rows.next() else { return Ok(None) };
                for row in expand_row(row) {
                    let (key, value) = row?;
                    if *key == commit::KEY {
                        continue;
                    }
                    let (raft_group, channel, seq) = message::parse_key(&key)?;
                    if raft_group != current && live.count >= ENTRIES_PER_WORD * live.words.len() {
                        return Ok(Some(raft_group.0));
                    }
                    let message = message::decode(&channel, seq, &value)?;
                    IndexEntry::for_message(raft_group, &message).for_each(|entry| live.add(entry));
                    (current, from, size) = (raft_group, Bound::Excluded(key), size + value.len());
                    rewriter.pacer.on_row(value.len())?;
                }
            }
        }
    }
}
