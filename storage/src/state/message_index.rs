//! Maintains and queries the index of messages by ID and client message number.
//!
//! ```text
//! commit ──► one lookup_new row, with entries in write order
//! buffer full ──► sort ──► one lookup row per Raft group and bucket, spread over
//!                          the following commits ──► lookup_new rows deleted
//! ```
//!
//! A row per entry would cost a tree insert and a pass through every compaction. A query reads all
//! of `lookup_new` (a few MiB at most) and one range per partition of `lookup`: 1/4,096 of the
//! index with 16 Raft groups.

use std::mem;

use fjall::{Keyspace, OwnedWriteBatch, Readable as _, Snapshot};

use crate::{
    error::{StorageError, read_error},
    keyspace::index::lookup::{self, IndexEntry, IndexPartition},
};

/// The read cost of a `lookup_new` row, in entries.
const COMMIT_WEIGHT: usize = 32;
/// Entries merged per new entry, so that a merge finishes before the buffer is half full again.
const MERGE_RATIO: usize = 2;
/// Partition size in full buffers: 64 MiB, or one table. Smaller partitions slow queries; larger
/// ones cost more compaction.
const BUFFERS_PER_PARTITION: u64 = 32;

/// The two keyspaces; cheap to clone.
#[derive(Clone)]
pub(super) struct MessageIndex {
    pub(super) new: Keyspace,
    pub(super) sorted: Keyspace,
}

/// The write side of the index.
pub(super) struct IndexWriter {
    tables: MessageIndex,
    /// Buffered entries that trigger a merge.
    buffer_max: usize,
    /// The next commit's row number.
    number: u64,
    /// Entries written since row `buffer_from`.
    buffer: Vec<IndexEntry>,
    buffer_from: u64,
    partition: IndexPartition,
    merge: Option<IndexMerge>,
}

/// An incremental move of buffered entries into `lookup`.
struct IndexMerge {
    /// Sorted.
    index_entries: Vec<IndexEntry>,
    merged: usize,
    /// The half-open range of their `lookup_new` rows.
    from: u64,
    to: u64,
}

impl MessageIndex {
    /// The first live row number in `lookup_new`.
    pub(super) fn first(&self, view: &Snapshot) -> Result<u64, StorageError> {
        let first = view.get(&self.new, lookup::FIRST).map_err(read_error)?;
        first.map_or(Ok(1), |number| lookup::parse_number(&number))
    }

    /// The active partition.
    pub(super) fn partition(&self, view: &Snapshot) -> Result<IndexPartition, StorageError> {
        let partition = view.get(&self.new, lookup::PARTITION).map_err(read_error)?;
        partition
            .map_or(Ok(IndexPartition::default()), |partition| IndexPartition::decode(&partition))
    }

    /// Visits all unmerged entries and returns the next row number.
    fn for_each_unmerged(
        &self,
        view: &Snapshot,
        mut f: impl FnMut(IndexEntry),
    ) -> Result<u64, StorageError> {
        let mut next = self.first(view)?;
        for row in view.range(&self.new, lookup::new_key(next)..=lookup::new_key(u64::MAX)) {
            let (key, value) = row.into_inner().map_err(read_error)?;
            lookup::decode(&value)?.for_each(&mut f);
            next = lookup::parse_number(&key)? + 1;
        }
        Ok(next)
    }

    /// All entries with one of these digests, sorted.
    pub(super) fn find(
        &self,
        view: &Snapshot,
        mut digests: Vec<u64>,
    ) -> Result<Vec<IndexEntry>, StorageError> {
        if digests.is_empty() {
            return Ok(Vec::new());
        }
        digests.sort_unstable();
        digests.dedup();
        let mut found = Vec::new();
        self.for_each_unmerged(view, |index_entry| {
            if digests.binary_search(&index_entry.digest).is_ok() {
                found.push(index_entry);
            }
        })?;
        let last_partition = self.partition(view)?.number;
        for bucket in digests.chunk_by(|a, b| lookup::bucket_of(*a) == lookup::bucket_of(*b)) {
            let Some(first) = bucket.first() else { continue };
            let rows_of = |partition| view.prefix(&self.sorted, lookup::prefix(partition, *first));
            for row in (0..=last_partition).flat_map(rows_of) {
                let (_, value) = row.into_inner().map_err(read_error)?;
                let index_entries = lookup::decode(&value)?;
                found.extend(
                    index_entries
                        .filter(|index_entry| bucket.binary_search(&index_entry.digest).is_ok()),
                );
            }
        }
        found.sort_unstable();
        // During a merge, some entries are in both keyspaces.
        found.dedup();
        Ok(found)
    }
}

impl IndexWriter {
    /// Restores the buffer from `lookup_new`.
    pub(super) fn open(
        tables: MessageIndex,
        view: &Snapshot,
        buffer_max: usize,
    ) -> Result<Self, StorageError> {
        let mut buffer = Vec::new();
        let buffer_from = tables.first(view)?;
        let number = tables.for_each_unmerged(view, |index_entry| buffer.push(index_entry))?;
        let partition = tables.partition(view)?;
        Ok(Self { tables, buffer_max, number, buffer, buffer_from, partition, merge: None })
    }

    /// The number of the active partition.
    pub(super) fn last_partition(&self) -> u32 {
        self.partition.number
    }

    /// Writes a commit's entries and advances the current merge. Returns the approximate bytes
    /// written.
    pub(super) fn add(&mut self, batch: &mut OwnedWriteBatch, index_entries: &[IndexEntry]) -> u64 {
        if index_entries.is_empty() {
            return 0;
        }
        let value = lookup::encode(index_entries);
        let size = value.len();
        batch.insert(&self.tables.new, lookup::new_key(self.number), value);
        self.number += 1;
        self.buffer.extend_from_slice(index_entries);
        // A lightly loaded node commits each message separately, and a row costs more than an
        // entry.
        let commit_count = usize::try_from(self.number - self.buffer_from).unwrap_or(usize::MAX);
        let weight = self.buffer.len().max(commit_count.saturating_mul(COMMIT_WEIGHT));
        if weight >= self.buffer_max {
            self.begin_merge();
        }
        size as u64
            + self.advance_merge(batch, MERGE_RATIO * index_entries.len().max(COMMIT_WEIGHT))
    }

    /// Writes the rest of the current merge, or else the whole buffer. Returns the bytes written.
    pub(super) fn complete_merge(&mut self, batch: &mut OwnedWriteBatch) -> u64 {
        self.begin_merge();
        self.advance_merge(batch, usize::MAX)
    }

    fn begin_merge(&mut self) {
        if self.merge.is_none() && !self.buffer.is_empty() {
            let mut index_entries = mem::take(&mut self.buffer);
            index_entries.sort_unstable();
            let from = mem::replace(&mut self.buffer_from, self.number);
            self.merge = Some(IndexMerge { index_entries, merged: 0, from, to: self.number });
        }
    }

    fn advance_merge(&mut self, batch: &mut OwnedWriteBatch, count: usize) -> u64 {
        let Some(merge) = &mut self.merge else { return 0 };
        let size = merge.step(&self.tables, self.partition.number, batch, count);
        if let Some(merged) = self.merge.take_if(|merge| merge.remaining().is_empty()) {
            self.finish_merge(&merged, batch);
        }
        size as u64
    }

    /// Deletes the merged `lookup_new` rows. The partition may change only here; see
    /// [`IndexMerge::step`].
    fn finish_merge(&mut self, merged: &IndexMerge, batch: &mut OwnedWriteBatch) {
        for number in merged.from..merged.to {
            batch.remove(&self.tables.new, lookup::new_key(number));
        }
        batch.insert(&self.tables.new, lookup::FIRST, lookup::new_key(merged.to));
        self.partition.entry_count =
            self.partition.entry_count.saturating_add(merged.index_entries.len() as u64);
        if self.partition.entry_count / BUFFERS_PER_PARTITION >= self.buffer_max as u64 {
            self.partition =
                IndexPartition { number: self.partition.number.saturating_add(1), entry_count: 0 };
        }
        batch.insert(&self.tables.new, lookup::PARTITION, self.partition.encode());
    }
}

impl IndexMerge {
    fn remaining(&self) -> &[IndexEntry] {
        self.index_entries.get(self.merged..).unwrap_or_default()
    }

    /// Writes rows until they hold `count` entries. Restarting after a crash is safe: the rows get
    /// the same keys and a superset of the entries.
    fn step(
        &mut self,
        tables: &MessageIndex,
        partition: u32,
        batch: &mut OwnedWriteBatch,
        count: usize,
    ) -> usize {
        let (before, mut size) = (self.merged, 0);
        let buckets = self.remaining().chunk_by(|a, b| a.bucket() == b.bucket());
        let mut merged = before;
        for bucket in buckets {
            if merged - before >= count {
                break;
            }
            if let Some(first) = bucket.first() {
                let key = lookup::key(partition, first.digest, self.from);
                let value = lookup::encode(bucket);
                size += key.len() + value.len();
                batch.insert(&tables.sorted, key, value);
            }
            merged += bucket.len();
        }
        self.merged = merged;
        size
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use std::sync::Arc;

    use jindou_core::model::{
        id::{ChannelId, LogId, RaftGroupId},
        message::Message,
        row::{Persist, Row},
    };

    use super::*;
    use crate::{
        disk::fatal_error::FatalAlarm,
        state::{
            StateOptions,
            pending::{Pending, PreparedRows},
            store::StateStore,
        },
    };

    const RAFT_GROUP: RaftGroupId = RaftGroupId(3);
    /// Enough that building the index takes several commits.
    const MESSAGE_COUNT: u64 = 6_000;

    fn message(seq: u64) -> Row {
        Row::Message(Arc::new(Message {
            id: i64::try_from(seq).unwrap(),
            seq,
            timestamp: 1,
            payload: "hello".into(),
            ..Message::new(ChannelId::new("g", 2), "ann", format!("no-{seq}"))
        }))
    }

    fn entry_count(store: &StateStore) -> usize {
        let (tables, view, mut count) = (&store.tables().message_index, store.snapshot(), 0);
        tables.for_each_unmerged(&view, |_| count += 1).unwrap();
        for row in view.prefix(&tables.sorted, lookup::raft_group_prefix(0, RAFT_GROUP)) {
            count += lookup::decode(&row.value().unwrap()).unwrap().count();
        }
        count
    }

    #[test]
    fn interrupted_index_build_leaves_no_duplicates() {
        let dir = tempfile::tempdir().unwrap();
        let options = StateOptions {
            index_buffer_max: 1_000,
            ..StateOptions::new(dir.path().join("state"), dir.path().join("install"))
        };
        let mut store = StateStore::open(&options, FatalAlarm::panicking()).unwrap();
        let (applied, rows) = (LogId::default(), (1..=MESSAGE_COUNT).map(message).collect());
        let mut pending = Pending::default();
        pending
            .add(PreparedRows::new(Persist { raft_group: RAFT_GROUP, applied, time_ms: 0, rows }))
            .unwrap();
        store.commit(pending).unwrap();
        for _ in 0..2 {
            // The completion marker is written last.
            store.tables().message_index.new.remove(lookup::COMPLETE).unwrap();
            drop(store);
            store = StateStore::open(&options, FatalAlarm::panicking()).unwrap();
            assert_eq!(entry_count(&store) as u64, 2 * MESSAGE_COUNT);
        }
    }
}
