//! Opens a fjall database after verifying that no synced commit was lost.

use std::{fs::File, path::Path, sync::PoisonError, thread, time::Duration};

use fjall::{AbstractTree as _, Database, Keyspace, KeyspaceCreateOptions, PersistMode, SeqNo};

use crate::{
    disk::sync_marker::{self, CommitTracker},
    error::OpenError,
    fjall_internals::{
        engine_log,
        journal::{self, Unsynced, replay},
        manifest,
    },
    keyspace::commit,
};

/// fjall worker threads. A single worker deadlocks, because it both fills and drains a bounded
/// channel. With several, the first only flushes, and spins re-queueing compactions while the
/// others are busy. Workers must therefore outnumber concurrent compactions. In the state database,
/// all levels of a large keyspace may compact at once.
pub(crate) const LOG_WORKER_COUNT: usize = 3;
pub(crate) const STATE_WORKER_COUNT: usize = 8;
/// Polling interval while waiting for flushes.
const FLUSH_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Opens the database and replays its journals. A corrupt database is left unchanged
/// ([`OpenError::Corrupt`]).
pub(crate) fn open(
    path: &Path,
    unsynced: Unsynced,
    open: impl FnOnce() -> fjall::Result<Database>,
) -> Result<(Database, CommitTracker), OpenError> {
    let failed = |e| OpenError::from_engine(path, e);
    let io_error = |source| OpenError::Io { path: path.to_owned(), source };
    engine_log::install().map_err(io_error)?;
    let synced = sync_marker::read(path)?;
    manifest::check(path, synced)?;
    if path.exists() {
        replay::clean_up(path).map_err(io_error)?;
        journal::check(path, synced, unsynced)?.repair_tails()?;
        // The lock file holds no data, but fjall does not open a database without it.
        if !path.join("lock").exists() {
            File::create(path.join("lock")).map_err(io_error)?;
        }
        replay::stage(path).map_err(io_error)?;
    }
    let database = open().map_err(failed)?;
    replay::apply(path, &database).map_err(failed)?;
    let commits = CommitTracker::open(path, last_commit(&database).map_err(failed)?)?;
    Ok((database, commits))
}

/// Flushes memtables unless they are tiny, so that the next startup has little to replay.
pub(crate) fn flush_for_shutdown(database: &Database) -> fjall::Result<()> {
    let keyspaces = keyspaces(database)?;
    let sizes = keyspaces.iter().map(memtable_size);
    if sizes.sum::<u64>() >= replay::TABLE_SIZE_MIN {
        for keyspace in &keyspaces {
            keyspace.rotate_memtable()?;
        }
    }
    wait_for_flushes(database)
}

/// The bytes in a keyspace's active memtable.
pub(crate) fn memtable_size(keyspace: &Keyspace) -> u64 {
    keyspace.tree.active_memtable().size()
}

/// Seals the active memtable, which fjall then flushes in the background.
pub(crate) fn start_flush(keyspace: &Keyspace) -> fjall::Result<()> {
    keyspace.rotate_memtable().map(drop)
}

/// Waits until all sealed memtables are flushed.
pub(crate) fn wait_for_flushes(database: &Database) -> fjall::Result<()> {
    let keyspaces = keyspaces(database)?;
    while keyspaces.iter().any(|keyspace| keyspace.tree.sealed_memtable_count() > 0) {
        // Fails when a table could not be written.
        database.persist(PersistMode::Buffer)?;
        thread::sleep(FLUSH_POLL_INTERVAL);
    }
    Ok(())
}

/// Empties a keyspace that is no longer read or written, and deletes its tables. `clear` alone would
/// leave them on disk, and a running compaction could bring rows back.
pub(crate) fn clear_keyspace(keyspace: &Keyspace) -> fjall::Result<()> {
    let tree = &keyspace.tree;
    let _no_flush = tree.get_flush_lock();
    tree.drop_range::<&[u8], _>(..)?;
    keyspace.clear()?;
    Ok(tree.get_version_history_lock().maintenance(keyspace.path(), SeqNo::MAX)?)
}

/// Deletes a keyspace that is no longer read and has no blob files. fjall alone would leave its
/// tables open in the descriptor cache, and so on disk.
pub(crate) fn delete_keyspace(database: &Database, keyspace: Keyspace) -> fjall::Result<()> {
    let tree = &keyspace.tree;
    if let Some(cache) = &tree.tree_config().descriptor_table {
        (0..tree.get_next_table_id())
            .for_each(|id| cache.remove_for_table(&(tree.id(), id).into()));
    }
    database.delete_keyspace(keyspace)
}

/// All keyspaces of an open database.
pub(crate) fn keyspaces(database: &Database) -> fjall::Result<Vec<Keyspace>> {
    let names = database.list_keyspace_names();
    names.iter().map(|name| database.keyspace(name, KeyspaceCreateOptions::default)).collect()
}

/// The numbers of the keyspace directories in use. 0 is fjall's catalog.
pub(crate) fn keyspace_ids(database: &Database) -> Vec<u64> {
    let keyspaces = database.supervisor.keyspaces.read().unwrap_or_else(PoisonError::into_inner);
    keyspaces.values().map(Keyspace::id).chain([0]).collect()
}

/// The highest commit number in any keyspace.
fn last_commit(database: &Database) -> fjall::Result<Option<u64>> {
    let mut last = None;
    for keyspace in keyspaces(database)? {
        let value = keyspace.get(commit::KEY)?;
        last = last.max(value.and_then(|value| commit::decode(&value).ok()));
    }
    Ok(last)
}
