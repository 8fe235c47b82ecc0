//! Rewrites an open keyspace one table at a time, to remove garbage
//! (docs/internals/decisions/0025-physical-purge.md) or to partition indexes and filters.

mod blob_files;
mod output;
mod swap;
#[cfg(test)]
mod tests;
mod verdict;

use std::{collections::BTreeSet, path::Path};

use fjall::{AbstractTree as _, Database, Keyspace, UserKey};
use lsm_tree::Table;

pub(crate) use self::blob_files::Extent;
use self::verdict::{Goal, Shrink};
use super::{data_files::numbered, flush_scheduler::Sealer};
use crate::{
    disk::fatal_error::FatalAlarm,
    purge::{Pacer, PurgeError, Result},
};

/// Without writes, fjall advances its watermark only after this many snapshots were closed.
const SNAPSHOTS_PER_GC: usize = 10_000;

/// The largest index or filter that may be a single block. lsm-tree splits its cache into four
/// parts per CPU, at most 256, and rejects a block above 80% of a part: 25 KiB of an 8 MiB cache.
const BLOCK_SIZE_MAX: u32 = 16 << 10;

/// Rewrites a keyspace. A database may have only one at a time.
#[derive(Clone, Copy)]
pub(crate) struct Rewriter<'a> {
    pub(crate) database: &'a Database,
    /// The database's directory.
    pub(crate) path: &'a Path,
    pub(crate) keyspace: &'a Keyspace,
    /// Rows below this sequence number are examined. They must all be in tables.
    pub(crate) seqno: u64,
    /// The space available for new files.
    pub(crate) spare_size: &'a dyn Fn() -> u64,
    pub(crate) sealer: &'a Sealer,
    pub(crate) pacer: &'a Pacer,
    pub(crate) alarm: &'a FatalAlarm,
}

fn tables(keyspace: &Keyspace) -> Vec<Table> {
    keyspace.tree.current_version().iter_tables().cloned().collect()
}

/// The IDs of the tables with an oversized index or filter block, which every cache miss reads in full.
pub(crate) fn unpartitioned_tables(keyspace: &Keyspace) -> Vec<u64> {
    let is_oversized = |table: &&Table| {
        let regions = &table.regions;
        (regions.index.is_none() && regions.tli.size() > BLOCK_SIZE_MAX)
            || (regions.filter_tli.is_none() && table.filter_size() > BLOCK_SIZE_MAX)
    };
    tables(keyspace).iter().filter(is_oversized).map(Table::id).collect()
}

impl Rewriter<'_> {
    /// Replaces a table with a partitioned copy, unless it is replaced already. Returns whether its
    /// file is deleted, which readers can delay.
    pub(crate) fn partition_table(&self, id: u64) -> Result<bool> {
        self.rewrite_table(id, Goal::Copy, true)?;
        self.release_old_versions()?;
        Ok(!self.table_path(id).try_exists()?)
    }

    /// Returns once overwritten and deleted rows are in no table, nor in a blob file of `extent`.
    pub(crate) fn drop_garbage(&self, extent: Extent) -> Result<()> {
        // What fits is done first, because it may make room for a retry.
        let mut swept = Ok(());
        for goal in [Goal::Shadowed, Goal::Tombstones] {
            match self.sweep(goal) {
                Err(PurgeError::NoSpace) => swept = Err(PurgeError::NoSpace),
                result => result?,
            }
        }
        self.delete_dead_blob_files()?;
        self.rewrite_blob_files(extent)?;
        swept
    }

    /// Shortens or drops rows without writing a new version of them.
    pub(crate) fn shrink(&self, shrink: Shrink<'_>) -> Result<()> {
        self.sweep(Goal::Shrink(shrink))?;
        self.await_deletions()
    }

    /// Visits every row that is in a table now. Compactions only move rows down, so a sweep from the
    /// top level misses none. Tables that do not fit are skipped, and reported at the end.
    fn sweep(&self, goal: Goal<'_>) -> Result<()> {
        let mut swept = Ok(());
        for level in 0..self.keyspace.tree.tree_config().level_count {
            let (mut cursor, mut is_paced) = (None, true);
            let mut queue = self.tables_after(level, None).into_iter();
            while let Some((id, last_key)) = queue.next() {
                let is_done = match self.rewrite_table(id, goal, is_paced) {
                    Err(PurgeError::NoSpace) => {
                        swept = Err(PurgeError::NoSpace);
                        true
                    }
                    result => result?,
                };
                // The next attempt has to be faster than the compactions of a busy level.
                is_paced = is_done;
                if is_done {
                    cursor = last_key;
                } else {
                    self.pacer.pause()?;
                    queue = self.tables_after(level, cursor.as_ref()).into_iter();
                }
            }
        }
        swept
    }

    /// The IDs of a level's tables that reach beyond a key, with their last keys unless they overlap.
    fn tables_after(&self, level: u8, key: Option<&UserKey>) -> Vec<(u64, Option<UserKey>)> {
        let version = self.keyspace.tree.current_version();
        let Some(level) = version.level(level.into()) else { return Vec::new() };
        let tables = level.iter().flat_map(|run| run.iter());
        tables
            .map(|table| (table.id(), table.metadata.key_range.max()))
            .filter(|(_, last)| Some(*last) > key)
            .map(|(id, last)| (id, level.is_disjoint().then(|| last.clone())))
            .collect()
    }

    /// Returns `false` if a compaction consumed the table first.
    fn rewrite_table(&self, id: u64, goal: Goal<'_>, is_paced: bool) -> Result<bool> {
        let Some(input) = self.input(id, is_paced) else { return Ok(false) };
        let files;
        let goal = match goal {
            Goal::Tombstones if input.table.tombstone_count() == 0 => return Ok(true),
            Goal::Relocate(wanted) => {
                files = input.files_to_relocate(wanted)?;
                if files.is_empty() {
                    return Ok(true);
                }
                Goal::Relocate(&files)
            }
            Goal::Shadowed | Goal::Tombstones | Goal::Shrink(_) | Goal::Copy => goal,
        };
        let Some(size) = self.output_size(&input, goal)? else { return Ok(true) };
        if size > (self.spare_size)() {
            return Err(PurgeError::NoSpace);
        }
        let is_swapped = self.swap(&input.table, self.write(&input, goal)?)?;
        drop(input);
        // A long snapshot export would otherwise keep every replaced table.
        if !matches!(goal, Goal::Copy) {
            self.await_deletions()?;
        }
        Ok(is_swapped)
    }

    /// Waits until the files that are obsolete now have been deleted.
    fn await_deletions(&self) -> Result<()> {
        let (tree, path) = (&self.keyspace.tree, self.keyspace.path());
        let mut files = BTreeSet::new();
        for directory in ["tables", "blobs"] {
            files.extend(numbered(&path.join(directory), "")?.into_iter().map(|(_, file)| file));
        }
        let mut are_gone = || {
            let version = tree.current_version();
            let tables = version.iter_tables().map(|table| table.path.as_path());
            for live in tables.chain(version.blob_files.iter().map(|file| file.path())) {
                files.remove(live);
            }
            files.retain(|file| file.exists());
            files.is_empty()
        };
        if are_gone() {
            return Ok(());
        }
        self.pacer.wait_for("readers of old files", || {
            self.release_old_versions()?;
            Ok(are_gone())
        })
    }

    /// Old versions are released once the watermark has passed their successor.
    fn release_old_versions(&self) -> Result<()> {
        let supervisor = &self.database.supervisor;
        supervisor.snapshot_tracker.publish(supervisor.seqno.next());
        (0..SNAPSHOTS_PER_GC).for_each(|_| drop(self.database.snapshot()));
        let watermark = swap::watermark(self.database);
        let mut history = self.keyspace.tree.get_version_history_lock();
        Ok(history.maintenance(self.keyspace.path(), watermark)?)
    }

    /// For errors after which fjall would poison the database.
    fn fatal(&self, error: &lsm_tree::Error) -> PurgeError {
        self.alarm.raise(&format!("purge of {} failed: {error}", &**self.keyspace.name())).into()
    }
}
