//! Replaces a Raft group's rows with a received snapshot in small steps, between which other groups
//! are served.

use std::{
    fs::File,
    io::{self, BufReader, Read as _},
    mem,
    ops::Bound,
};

use fjall::{Keyspace, Readable as _, UserKey};
use jindou_core::model::{
    id::{LogId, RaftGroupId},
    row::Row,
};

use super::chunk::{self, CHUNK_SIZE_MAX};
use crate::{
    keyspace::{Stored, Table, index::lookup::IndexEntry},
    scan::KeyRange,
    state::{bloom_filter::DirtyWords, channel_index::Update, store::StateStore},
};

/// Old rows deleted per step.
const REMOVE_COUNT: usize = 2_000;

/// A completed replacement.
pub(in crate::state) struct Replaced {
    pub(in crate::state) raft_group: RaftGroupId,
    /// The snapshot's applied position.
    pub(in crate::state) applied: Option<LogId>,
}

/// A replacement in progress. Restarting it is idempotent.
pub(in crate::state) struct Replacement {
    raft_group: RaftGroupId,
    chunks: BufReader<File>,
    /// Snapshot bytes not yet installed.
    remaining_size: u64,
    next: u32,
    /// Deletion progress; `None` once all old rows are deleted.
    deletion: Option<DeletionCursor>,
    /// The position and membership rows, which are written last.
    last: Vec<(Vec<u8>, Vec<u8>)>,
    applied: Option<LogId>,
}

/// Progress in deleting the old rows.
#[derive(Default)]
struct DeletionCursor {
    /// The number of fully deleted key ranges.
    range_count: usize,
    /// The last deleted key in the current range.
    key: Option<UserKey>,
}

impl Replacement {
    /// `file` must be positioned at its start.
    pub(in crate::state) fn new(raft_group: RaftGroupId, file: File, size: u64) -> Self {
        Self {
            raft_group,
            chunks: BufReader::new(file),
            remaining_size: size,
            next: 0,
            deletion: Some(DeletionCursor::default()),
            last: Vec::new(),
            applied: None,
        }
    }

    pub(in crate::state) fn remaining_size(&self) -> u64 {
        self.remaining_size
    }

    /// Performs one step. Errors are fatal.
    pub(in crate::state) fn step(
        &mut self,
        store: &mut StateStore,
    ) -> Result<Option<Replaced>, String> {
        let text = |e: fjall::Error| e.to_string();
        if let Some(removed) = &mut self.deletion {
            store.channel_index.remove_group(self.raft_group);
            if removed.step(self.raft_group, store).map_err(text)? {
                self.deletion = None;
            }
            return Ok(None);
        }
        if !self.add_chunk(store)? {
            return Ok(None);
        }
        if self.applied.is_some() {
            let mut update = Update::default();
            store.index_group(self.raft_group, &mut update);
            store.commit_update(update).map_err(text)?;
        }
        let mut batch = store.batch();
        for (key, value) in mem::take(&mut self.last) {
            batch.insert(store.tables().get(Table::Applied), key, value);
        }
        store.commit_raw(batch, 256, &[]).and_then(|()| store.sync()).map_err(text)?;
        Ok(Some(Replaced { raft_group: self.raft_group, applied: self.applied }))
    }

    /// Writes the next chunk's rows. Returns whether it was the last.
    fn add_chunk(&mut self, store: &mut StateStore) -> Result<bool, String> {
        let bytes = read_chunk(&mut self.chunks).map_err(|e| e.to_string())?;
        let chunk = chunk::parse(&bytes, self.raft_group, self.next).map_err(|e| e.to_string())?;
        let (mut batch, mut index_entries) = (store.batch(), Vec::new());
        let (filter, mut changed) = (&store.tables().filter, DirtyWords::default());
        for row in chunk.rows {
            if let Stored::Applied(position) = row.stored {
                self.applied = Some(position);
            }
            if row.table == Table::Applied {
                self.last.push((row.key.to_vec(), row.value.to_vec()));
                continue;
            }
            filter.add(row.table, row.key, &mut changed);
            batch.insert(store.tables().get(row.table), row.key, row.value);
            if let Stored::Row(Row::Message(message)) = &row.stored {
                index_entries.extend(IndexEntry::for_message(self.raft_group, message));
            }
        }
        let size = bytes.len() as u64 + filter.write(changed, &mut batch);
        store.commit_raw(batch, size, &index_entries).map_err(|e| e.to_string())?;
        self.next += 1;
        self.remaining_size = self.remaining_size.saturating_sub(bytes.len() as u64);
        Ok(chunk.last)
    }
}

impl DeletionCursor {
    /// Deletes more rows and returns whether none remain. Unmerged index entries are left behind;
    /// they are harmless false positives.
    fn step(&mut self, raft_group: RaftGroupId, store: &mut StateStore) -> fjall::Result<bool> {
        let mut count = REMOVE_COUNT;
        for (keyspace, prefix) in store.ranges_of(raft_group).into_iter().skip(self.range_count) {
            let keys = self.next_keys(&prefix, &keyspace, store, count)?;
            count -= keys.len();
            self.key = keys.last().cloned();
            store.remove(&keyspace, keys)?;
            if count == 0 {
                return Ok(false);
            }
            (self.range_count, self.key) = (self.range_count + 1, None);
        }
        Ok(true)
    }

    fn next_keys(
        &self,
        prefix: &[u8],
        keyspace: &Keyspace,
        store: &StateStore,
        count: usize,
    ) -> fjall::Result<Vec<UserKey>> {
        let KeyRange((start, end)) = KeyRange::with_prefix(prefix);
        // Skip the tombstones already written.
        let from = self.key.as_ref().map_or(start, |key| Bound::Excluded(key.to_vec()));
        let rows = store.snapshot().range(keyspace, (from, end));
        rows.take(count).map(fjall::Guard::key).collect()
    }
}

fn read_chunk(file: &mut impl io::Read) -> io::Result<Vec<u8>> {
    let mut size = [0; 4];
    file.read_exact(&mut size)?;
    let size = u64::from(u32::from_be_bytes(size));
    if size > CHUNK_SIZE_MAX as u64 {
        return Err(io::Error::other("a chunk is too large"));
    }
    let mut bytes = Vec::new();
    file.take(size).read_to_end(&mut bytes)?;
    Ok(bytes)
}
