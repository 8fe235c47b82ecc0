//! The catalog of a database: keyspace 0, with the names and options of all others.
//!
//! ```text
//! 'n' | keyspace ID u64           the name                                          big-endian
//! 'c' | keyspace ID u64 | option  a policy: level count u8 | one value per level; the last repeats
//! ```

use std::{collections::BTreeSet, fs::File, io, os::unix::fs::MetadataExt as _, path::Path};

use fjall::{AbstractTree as _, AnyTree, SeqNo};
use lsm_tree::{Config, Guard as _, SequenceNumberCounter};

use super::{data_files, manifest::CATALOG};

const PARTITIONING_OPTIONS: [&str; 2] =
    ["filter_block_partitioning_policy", "index_block_partitioning_policy"];
const AT_ALL_LEVELS: [u8; 2] = [1, 1];

/// After a failed compaction, fjall may still use tables that the manifest lacks.
const RECENT_TABLE_COUNT: usize = 6;

/// The database must be closed.
fn open(database: &Path) -> fjall::Result<AnyTree> {
    let path = data_files::keyspaces_dir(database).join(CATALOG.to_string());
    let seqno = SequenceNumberCounter::default();
    let catalog = Config::new(path, seqno.clone(), SequenceNumberCounter::default()).open()?;
    // New rows must win a merge with the existing ones, and lose one with those that fjall adds.
    seqno.set(catalog.get_highest_seqno().map_or(0, |last| last + 1));
    Ok(catalog)
}

fn ids(catalog: &AnyTree) -> fjall::Result<Vec<u64>> {
    let mut ids = Vec::new();
    for row in catalog.prefix("n", SeqNo::MAX, None) {
        ids.extend(row.key()?.last_chunk().map(|id| u64::from_be_bytes(*id)));
    }
    Ok(ids)
}

/// The IDs of the keyspaces that have a name. fjall deletes all others on open.
pub(super) fn named_keyspaces(database: &Path) -> fjall::Result<Vec<u64>> {
    ids(&open(database)?)
}

/// Makes all keyspaces partition the index and filter of every new table. fjall itself keeps the
/// options that a keyspace was created with. The change is one new table, so it is atomic.
pub(crate) fn partition_all_levels(database: &Path) -> fjall::Result<()> {
    if !data_files::is_live(&data_files::keyspaces_dir(database).join(CATALOG.to_string())) {
        return Ok(());
    }
    let (catalog, mut outdated) = (open(database)?, BTreeSet::new());
    for id in ids(&catalog)? {
        for option in PARTITIONING_OPTIONS {
            let key = [b"c".as_slice(), &id.to_be_bytes(), option.as_bytes()].concat();
            if catalog.get(&key, SeqNo::MAX)?.is_some_and(|policy| *policy != AT_ALL_LEVELS) {
                outdated.insert(key);
            }
        }
    }
    if outdated.is_empty() {
        return Ok(());
    }
    let mut table = catalog.ingestion()?;
    outdated.into_iter().try_for_each(|key| table.write(key, AT_ALL_LEVELS.as_slice()))?;
    Ok(table.finish()?)
}

/// Frees the space of an open catalog's former tables, while no keyspace is created or deleted.
/// fjall keeps them open, and each is a copy of all rows, so their size would grow quadratically.
pub(crate) fn truncate_former_tables(database: &Path) -> io::Result<()> {
    let catalog = data_files::keyspaces_dir(database).join(CATALOG.to_string());
    let Some(live) = data_files::list(&catalog)? else { return Ok(()) };
    let tables = data_files::numbered(&catalog.join("tables"), "")?;
    for (_, path) in tables.iter().rev().skip(RECENT_TABLE_COUNT) {
        let metadata = path.metadata()?;
        // A copy of the directory may share the file.
        if metadata.len() > 0 && metadata.nlink() == 1 && live.iter().all(|file| file.path != *path)
        {
            File::options().write(true).open(path)?.set_len(0)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use fjall::{Database, KeyspaceCreateOptions};
    use lsm_tree::compaction::PullDown;

    use super::*;
    use crate::tests::small_dir;

    /// Flushes a row. Returns whether the new table's index and filter are partitioned.
    fn flush(path: &Path) -> [bool; 2] {
        let database = Database::builder(path).worker_threads(2).open().unwrap();
        // The options of the first keyspace have sequence number 0.
        database.keyspace("first", KeyspaceCreateOptions::default).unwrap();
        let rows = database.keyspace("rows", KeyspaceCreateOptions::default).unwrap();
        rows.insert("a", "b").unwrap();
        rows.rotate_memtable_and_wait().unwrap();
        let version = rows.tree.current_version();
        let regions = version.iter_tables().max_by_key(|table| table.id()).unwrap().regions;
        [regions.index.is_some(), regions.filter_tli.is_some()]
    }

    #[test]
    fn existing_keyspace_adopts_partitioning() {
        let dir = small_dir();
        partition_all_levels(dir.path()).unwrap();
        assert_eq!(flush(dir.path()), [false; 2]);
        let table_count = || {
            partition_all_levels(dir.path()).unwrap();
            open(dir.path()).unwrap().table_count()
        };
        assert_eq!(table_count(), table_count(), "the change is written once");
        // Only a merge compares the sequence numbers of the old and the new option.
        open(dir.path()).unwrap().compact(std::sync::Arc::new(PullDown(0, 6)), 0).unwrap();
        assert_eq!(flush(dir.path()), [true; 2]);
    }
}
