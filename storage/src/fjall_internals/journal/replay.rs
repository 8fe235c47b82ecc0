//! Replays the journals of a closed database in bulk.
//!
//! ```text
//! <database>/3.jnl 4.jnl         left by the previous process
//!            aside/3.jnl 4.jnl   staged out of fjall's sight, newest first
//!            5.jnl               the empty journal that fjall opens
//!            done/               aside/ after the replay; then deleted
//! ```
//!
//! A keyspace with many unflushed rows gets a new table; the others share one batch. Nothing else
//! is written until `aside` becomes `done`, so an interrupted replay simply restarts.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, ErrorKind},
    path::Path,
};

use fjall::{
    AbstractTree as _, Database, Keyspace, OwnedWriteBatch, PersistMode, UserKey, UserValue,
};

use super::{
    batch::{self, Change},
    journals_in, number_of, reader,
};
use crate::{
    data_dir::sync_dir, fjall_internals::database, fjall_internals::database::delete_keyspace,
};

/// Directories for journals during and after the replay.
pub(super) const STAGING_DIR: &str = "aside";
const DONE_DIR: &str = "done";
/// Minimum unflushed bytes that justify a table, which costs about six fsyncs.
pub(crate) const TABLE_SIZE_MIN: u64 = 1 << 20;

/// Upper bound on the seqnos that fjall used internally (for keyspace names, for example) since the
/// last row. It does not recover those on open.
const SEQNO_GAP: u64 = 1 << 20;

/// A key that never exists, used to end the replay batch. That batch may contain old commit
/// numbers, and `check.rs` would misidentify it if it ended with one.
const NO_COMMIT: [u8; 1] = [6];

/// A key and its value, or `None` for a deletion.
type Row = (UserKey, Option<UserValue>);

/// Cleans up after an interrupted replay.
pub(crate) fn clean_up(database: &Path) -> io::Result<()> {
    match fs::remove_dir_all(database.join(DONE_DIR)) {
        Err(e) if e.kind() != ErrorKind::NotFound => return Err(e),
        _ => {}
    }
    let staged = journals_in(&database.join(STAGING_DIR))?;
    let Some(last) = staged.last().and_then(|path| number_of(path)) else {
        return Ok(());
    };
    // Newer journals contain only replayed rows.
    for path in journals_in(database)? {
        if number_of(&path) > Some(last) {
            fs::remove_file(path)?;
        }
    }
    sync_dir(database)
}

/// Hides the journals from fjall and creates an empty one. Without a journal, fjall would restart
/// its sequence numbers.
pub(crate) fn stage(database: &Path) -> io::Result<()> {
    let staged = database.join(STAGING_DIR);
    fs::create_dir_all(&staged)?;
    for path in journals_in(database)?.iter().rev() {
        if let Some(name) = path.file_name() {
            fs::rename(path, staged.join(name))?;
            sync_dir(&staged)?;
        }
    }
    let last = journals_in(&staged)?.last().and_then(|path| number_of(path));
    let next = last.map_or(0, |last| last + 1);
    File::create_new(database.join(format!("{next}.jnl")))?.sync_all()?;
    sync_dir(database)
}

/// Replays the staged journals into the open database, then deletes them.
pub(crate) fn apply(path: &Path, database: &Database) -> fjall::Result<()> {
    let (staged, done) = (path.join(STAGING_DIR), path.join(DONE_DIR));
    let mut replay = Replay::new(database)?;
    for journal in journals_in(&staged)? {
        replay.read(&journal)?;
    }
    // New writes must have higher seqnos than any earlier write.
    let last = replay.last_seqno.max(database.seqno());
    database.supervisor.seqno.fetch_max(last + SEQNO_GAP);
    let mut small_rows = database.batch().durability(Some(PersistMode::SyncAll));
    let mut last = None;
    for unflushed in replay.keyspaces.into_values() {
        if unflushed.is_partly_cleared {
            delete_keyspace(database, unflushed.keyspace)?;
        } else if unflushed.size >= TABLE_SIZE_MIN {
            unflushed.ingest()?;
        } else if !unflushed.rows.is_empty() {
            last = Some(unflushed.keyspace.clone());
            unflushed.add_to(&mut small_rows);
        }
    }
    if let Some(last) = last {
        small_rows.remove(&last, NO_COMMIT);
        small_rows.commit()?;
    }
    if staged.exists() {
        fs::rename(&staged, &done)?;
        sync_dir(path)?;
        fs::remove_dir_all(&done)?;
    }
    Ok(())
}

/// Replay state by keyspace ID.
struct Replay {
    keyspaces: BTreeMap<u64, Unflushed>,
    last_seqno: u64,
}

/// A keyspace's rows that are in journals but not in tables.
struct Unflushed {
    keyspace: Keyspace,
    /// Rows up to this sequence number are in tables.
    flushed_seqno: Option<u64>,
    /// In write order.
    rows: Vec<Row>,
    size: u64,
    /// A clear was interrupted before the old tables were dropped.
    is_partly_cleared: bool,
}

impl Replay {
    fn new(database: &Database) -> fjall::Result<Self> {
        let mut keyspaces = BTreeMap::new();
        for keyspace in database::keyspaces(database)? {
            let flushed_seqno = keyspace.tree.get_highest_persisted_seqno();
            let (id, rows) = (keyspace.id(), Vec::new());
            keyspaces.insert(
                id,
                Unflushed { keyspace, flushed_seqno, rows, size: 0, is_partly_cleared: false },
            );
        }
        Ok(Self { keyspaces, last_seqno: 0 })
    }

    fn read(&mut self, journal: &Path) -> io::Result<()> {
        let mut reader = reader(journal)?;
        let mut changes = Vec::new();
        while let Some(batch) = batch::read_changes(&mut reader, &mut changes)? {
            self.last_seqno = self.last_seqno.max(batch.seqno);
            for change in changes.drain(..) {
                match change {
                    Change::Row { keyspace, key, value } => {
                        // Skip rows of deleted keyspaces.
                        if let Some(unflushed) = self.keyspaces.get_mut(&keyspace)
                            && unflushed.flushed_seqno < Some(batch.seqno)
                        {
                            let size = key.len() + value.as_ref().map_or(0, |value| value.len());
                            unflushed.size += size as u64;
                            unflushed.rows.push((key, value));
                        }
                    }
                    Change::Clear { keyspace } => {
                        if let Some(unflushed) = self.keyspaces.get_mut(&keyspace) {
                            unflushed.rows.clear();
                            unflushed.size = 0;
                            // A clear drops the tables before any later write.
                            unflushed.is_partly_cleared = unflushed
                                .flushed_seqno
                                .is_some_and(|flushed_seqno| flushed_seqno < batch.seqno);
                        }
                    }
                }
            }
        }
        Ok(())
    }
}

impl Unflushed {
    /// The latest version of each row, in key order.
    fn last_rows(rows: &mut [Row]) -> impl Iterator<Item = Row> {
        rows.sort_by(|(a, _), (b, _)| a.cmp(b));
        let same = rows.chunk_by_mut(|(a, _), (b, _)| a == b);
        same.filter_map(|same| same.last_mut().map(std::mem::take))
    }

    /// Writes the rows as a new table.
    fn ingest(mut self) -> fjall::Result<()> {
        let mut table = self.keyspace.start_ingestion()?;
        for (key, value) in Self::last_rows(&mut self.rows) {
            match value {
                Some(value) => table.write(key, value)?,
                None => table.write_tombstone(key)?,
            }
        }
        table.finish()
    }

    fn add_to(mut self, batch: &mut OwnedWriteBatch) {
        for (key, value) in Self::last_rows(&mut self.rows) {
            match value {
                Some(value) => batch.insert(&self.keyspace, key, value),
                None => batch.remove(&self.keyspace, key),
            }
        }
    }
}
