//! Replaces a Raft group's rows with a received snapshot in small steps, between which other groups
//! are served.

use std::{
    fs::File,
    io::{self, BufReader, Read as _},
    mem,
    ops::Bound,
};

use fjall::{Keyspace, Readable as _, UserKey};
use jindou_core::{
    id::{LogId, SlotId},
    row::Row,
};

use super::{
    chunk::{self, CHUNK_SIZE_MAX},
    owners::Changed,
    store::StateStore,
};
use crate::{
    keyspace::{Stored, Table, lookup::Hint},
    scan::KeyRange,
};

/// Old rows deleted per step.
const REMOVE_COUNT: usize = 2_000;

/// A completed replacement.
pub(super) struct Replaced {
    pub(super) slot: SlotId,
    /// The snapshot's applied position.
    pub(super) applied: Option<LogId>,
}

/// A replacement in progress. Restarting it is idempotent.
pub(super) struct Replacement {
    slot: SlotId,
    chunks: BufReader<File>,
    /// Snapshot bytes not yet installed.
    left: u64,
    next: u32,
    /// Deletion progress; `None` once all old rows are deleted.
    removed: Option<Removed>,
    /// The position and membership rows, which are written last.
    last: Vec<(Vec<u8>, Vec<u8>)>,
    applied: Option<LogId>,
}

/// Progress in deleting the old rows.
#[derive(Default)]
struct Removed {
    /// The number of fully deleted key ranges.
    range_count: usize,
    /// The last deleted key in the current range.
    key: Option<UserKey>,
}

impl Replacement {
    /// `file` must be positioned at its start.
    pub(super) fn new(slot: SlotId, file: File, size: u64) -> Self {
        Self {
            slot,
            chunks: BufReader::new(file),
            left: size,
            next: 0,
            removed: Some(Removed::default()),
            last: Vec::new(),
            applied: None,
        }
    }

    pub(super) fn left(&self) -> u64 {
        self.left
    }

    /// Performs one step. Errors are fatal.
    pub(super) fn go_on(&mut self, store: &mut StateStore) -> Result<Option<Replaced>, String> {
        let text = |e: fjall::Error| e.to_string();
        if let Some(removed) = &mut self.removed {
            if removed.go_on(self.slot, store).map_err(text)? {
                self.removed = None;
            }
            return Ok(None);
        }
        if !self.add_chunk(store)? {
            return Ok(None);
        }
        let mut batch = store.batch();
        for (key, value) in mem::take(&mut self.last) {
            batch.insert(store.tables().get(Table::Applied), key, value);
        }
        store.commit_raw(batch, 256, &[]).and_then(|()| store.sync()).map_err(text)?;
        Ok(Some(Replaced { slot: self.slot, applied: self.applied }))
    }

    /// Writes the next chunk's rows. Returns whether it was the last.
    fn add_chunk(&mut self, store: &mut StateStore) -> Result<bool, String> {
        let bytes = read_chunk(&mut self.chunks).map_err(|e| e.to_string())?;
        let chunk = chunk::parse(&bytes, self.slot, self.next).map_err(|e| e.to_string())?;
        let (mut batch, mut hints) = (store.batch(), Vec::new());
        let (owners, mut changed) = (&store.tables().owners, Changed::default());
        for row in chunk.rows {
            if let Stored::Applied(position) = row.stored {
                self.applied = Some(position);
            }
            if row.table == Table::Applied {
                self.last.push((row.key.to_vec(), row.value.to_vec()));
                continue;
            }
            owners.add(row.table, row.key, &mut changed);
            batch.insert(store.tables().get(row.table), row.key, row.value);
            if let Stored::Row(Row::Message(message)) = &row.stored {
                hints.extend(Hint::of(self.slot, message));
            }
        }
        let size = bytes.len() as u64 + owners.write(changed, &mut batch);
        store.commit_raw(batch, size, &hints).map_err(|e| e.to_string())?;
        self.next += 1;
        self.left = self.left.saturating_sub(bytes.len() as u64);
        Ok(chunk.last)
    }
}

impl Removed {
    /// Deletes more rows and returns whether none remain. Unmerged index entries are left behind;
    /// they are harmless false positives.
    fn go_on(&mut self, slot: SlotId, store: &mut StateStore) -> fjall::Result<bool> {
        let mut count = REMOVE_COUNT;
        for (keyspace, prefix) in store.ranges_of(slot).into_iter().skip(self.range_count) {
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
        let KeyRange((start, end)) = KeyRange::of(prefix);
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
