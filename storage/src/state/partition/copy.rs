//! Copies the rows of Raft groups between state databases.
//!
//! Rows are copied unchanged and in key order, in ordinary commits that also maintain the message
//! index and the Bloom filter. A crash loses only the newest commits, so the last key in the
//! destination is where to resume.

use std::{ops::Bound, path::Path};

use fjall::{Guard, Iter, Keyspace};
use jindou_core::model::id::RaftGroupId;
use xxhash_rust::xxh3::Xxh3;

use super::Partition;
use crate::{
    error::{OpenError, StorageError, read_error},
    fjall_internals::database,
    keyspace::{Table, commit, index::lookup::IndexEntry, message, run},
    scan::KeyRange,
    state::{bloom_filter::DirtyWords, pending::ROW_OVERHEAD, store::StateStore},
};

/// Row bytes per commit.
const BATCH_SIZE: usize = 256 << 10;

/// The non-empty key ranges of databases that are not being written.
pub(super) struct Source<'a>(Vec<(Table, RaftGroupId, &'a Keyspace)>);

/// The copy of one Raft group's rows in one table.
pub(super) struct RangeCopy<'a> {
    table: Table,
    raft_group: RaftGroupId,
    from: &'a Keyspace,
    /// The remaining rows; `None` before the first batch.
    rows: Option<Iter>,
}

impl<'a> Source<'a> {
    pub(super) fn new(stores: &'a [StateStore]) -> Result<Self, StorageError> {
        let mut ranges = Vec::new();
        for (store, table) in stores.iter().flat_map(|store| Table::ALL.map(|table| (store, table)))
        {
            let keyspace = store.tables().get(table);
            let mut next = Some(0);
            while let Some(first) = next
                && let Some(raft_group) = first_group_from(first, table, keyspace)?
            {
                ranges.push((table, raft_group, keyspace));
                next = raft_group.0.checked_add(1);
            }
        }
        // A repair distrusts a position that is older than its Raft group's rows.
        ranges
            .sort_by_key(|(table, raft_group, _)| (*table == Table::Applied, *table, *raft_group));
        Ok(Self(ranges))
    }

    /// A hash of every Raft group's applied position, which changes whenever its rows do.
    pub(super) fn fingerprint(&self) -> Result<u128, StorageError> {
        let mut hasher = Xxh3::new();
        for (_, raft_group, keyspace) in self.0.iter().filter(|range| range.0 == Table::Applied) {
            let KeyRange(bounds) = KeyRange::with_prefix(&raft_group.0.to_be_bytes());
            for row in keyspace.range(bounds) {
                let (key, value) = row.into_inner().map_err(read_error)?;
                hasher.update(&key);
                hasher.update(&value);
            }
        }
        Ok(hasher.digest128())
    }

    pub(super) fn ranges_of(&self, partition: Partition) -> impl Iterator<Item = RangeCopy<'a>> {
        let ranges = self.0.iter().filter(move |(_, raft_group, _)| partition.holds(*raft_group));
        ranges.map(|&(table, raft_group, from)| RangeCopy { table, raft_group, from, rows: None })
    }
}

fn first_group_from(
    first: u16,
    table: Table,
    keyspace: &Keyspace,
) -> Result<Option<RaftGroupId>, StorageError> {
    for row in keyspace.range(first.to_be_bytes()..) {
        let key = row.key().map_err(read_error)?;
        if *key != commit::KEY {
            let prefix =
                key.first_chunk().ok_or_else(|| StorageError::corrupt(table.name(), "key"))?;
            return Ok(Some(RaftGroupId(u16::from_be_bytes(*prefix))));
        }
    }
    Ok(None)
}

impl RangeCopy<'_> {
    /// Commits the next rows to the database at `path`. Returns `false` if none were left.
    pub(super) fn copy_batch(
        &mut self,
        to: &mut StateStore,
        path: &Path,
    ) -> Result<bool, OpenError> {
        let failed = |e| OpenError::from_engine(path, e);
        let (keyspace, filter) = (to.tables().get(self.table), &to.tables().filter);
        let rows = self.rows.take().map_or_else(|| self.rows_missing_in(keyspace), Ok);
        let rows = self.rows.insert(rows.map_err(failed)?);
        let (mut batch, mut size) = (to.batch(), 0);
        let (mut changed, mut index_entries) = (DirtyWords::default(), Vec::new());
        while size < BATCH_SIZE
            && let Some(row) = rows.next()
        {
            let (key, value) = row.into_inner().map_err(read_error).map_err(OpenError::Storage)?;
            if self.table == Table::Message {
                index(&key, &value, &mut index_entries).map_err(OpenError::Storage)?;
            }
            size += key.len() + value.len() + ROW_OVERHEAD;
            filter.add(self.table, &key, &mut changed);
            batch.insert(keyspace, key, value);
        }
        if size == 0 {
            return Ok(false);
        }
        let size = size as u64 + filter.write(changed, &mut batch);
        to.commit_raw(batch, size, &index_entries).map_err(failed)?;
        // Nothing else limits the memtables if reading is faster than flushing.
        database::wait_for_flushes(to.database()).map_err(failed)?;
        Ok(true)
    }

    fn rows_missing_in(&self, to: &Keyspace) -> fjall::Result<Iter> {
        let KeyRange((start, end)) = KeyRange::with_prefix(&self.raft_group.0.to_be_bytes());
        let last =
            to.range((start.clone(), end.clone())).next_back().map(Guard::key).transpose()?;
        Ok(self.from.range((last.map_or(start, |key| Bound::Excluded(key.to_vec())), end)))
    }
}

/// Adds the index entries of a message or a run.
fn index(key: &[u8], value: &[u8], entries: &mut Vec<IndexEntry>) -> Result<(), StorageError> {
    let (raft_group, channel, seq) = message::parse_key(key)?;
    let mut add = |seq, value: &[u8]| {
        let message = message::decode(&channel, seq, value)?;
        entries.extend(IndexEntry::for_message(raft_group, &message));
        Ok(())
    };
    match run::decode(key, value)? {
        Some(run) => run.seqs().try_for_each(|seq| add(seq, run.get(seq).unwrap_or_default())),
        None => add(seq, value),
    }
}
