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
use crate::{database, dir::sync_dir};

/// Directories for journals during and after the replay.
pub(super) const ASIDE: &str = "aside";
const DONE: &str = "done";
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
pub(crate) fn begin(database: &Path) -> io::Result<()> {
    match fs::remove_dir_all(database.join(DONE)) {
        Err(e) if e.kind() != ErrorKind::NotFound => return Err(e),
        _ => {}
    }
    let aside = journals_in(&database.join(ASIDE))?;
    let Some(last) = aside.last().and_then(|path| number_of(path)) else {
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
pub(crate) fn set_aside(database: &Path) -> io::Result<()> {
    let aside = database.join(ASIDE);
    fs::create_dir_all(&aside)?;
    for path in journals_in(database)?.iter().rev() {
        if let Some(name) = path.file_name() {
            fs::rename(path, aside.join(name))?;
            sync_dir(&aside)?;
        }
    }
    let last = journals_in(&aside)?.last().and_then(|path| number_of(path));
    let next = last.map_or(0, |last| last + 1);
    File::create_new(database.join(format!("{next}.jnl")))?.sync_all()?;
    sync_dir(database)
}

/// Replays the staged journals into the open database, then deletes them.
pub(crate) fn bring_in(path: &Path, database: &Database) -> fjall::Result<()> {
    let (aside, done) = (path.join(ASIDE), path.join(DONE));
    let mut replay = Replay::new(database)?;
    for journal in journals_in(&aside)? {
        replay.read(&journal)?;
    }
    // New writes must have higher seqnos than any earlier write.
    let last = replay.last_seqno.max(database.seqno());
    database.supervisor.seqno.fetch_max(last + SEQNO_GAP);
    let mut few = database.batch().durability(Some(PersistMode::SyncAll));
    let mut last = None;
    for unsaved in replay.keyspaces.into_values() {
        if unsaved.is_void {
            database.delete_keyspace(unsaved.keyspace)?;
        } else if unsaved.size >= TABLE_SIZE_MIN {
            unsaved.save()?;
        } else if !unsaved.rows.is_empty() {
            last = Some(unsaved.keyspace.clone());
            unsaved.add_to(&mut few);
        }
    }
    if let Some(last) = last {
        few.remove(&last, NO_COMMIT);
        few.commit()?;
    }
    if aside.exists() {
        fs::rename(&aside, &done)?;
        sync_dir(path)?;
        fs::remove_dir_all(&done)?;
    }
    Ok(())
}

/// Replay state by keyspace ID.
struct Replay {
    keyspaces: BTreeMap<u64, Unsaved>,
    last_seqno: u64,
}

/// A keyspace's rows that are in journals but not in tables.
struct Unsaved {
    keyspace: Keyspace,
    /// Rows up to this sequence number are in tables.
    saved: Option<u64>,
    /// In write order.
    rows: Vec<Row>,
    size: u64,
    /// A clear was interrupted before the old tables were dropped.
    is_void: bool,
}

impl Replay {
    fn new(database: &Database) -> fjall::Result<Self> {
        let mut keyspaces = BTreeMap::new();
        for keyspace in database::keyspaces(database)? {
            let saved = keyspace.tree.get_highest_persisted_seqno();
            let (id, rows) = (keyspace.id(), Vec::new());
            keyspaces.insert(id, Unsaved { keyspace, saved, rows, size: 0, is_void: false });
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
                        if let Some(unsaved) = self.keyspaces.get_mut(&keyspace)
                            && unsaved.saved < Some(batch.seqno)
                        {
                            let size = key.len() + value.as_ref().map_or(0, |value| value.len());
                            unsaved.size += size as u64;
                            unsaved.rows.push((key, value));
                        }
                    }
                    Change::Clear { keyspace } => {
                        if let Some(unsaved) = self.keyspaces.get_mut(&keyspace) {
                            unsaved.rows.clear();
                            unsaved.size = 0;
                            // A clear drops the tables before any later write.
                            unsaved.is_void =
                                unsaved.saved.is_some_and(|saved| saved < batch.seqno);
                        }
                    }
                }
            }
        }
        Ok(())
    }
}

impl Unsaved {
    /// The latest version of each row, in key order.
    fn last_rows(rows: &mut [Row]) -> impl Iterator<Item = Row> {
        rows.sort_by(|(a, _), (b, _)| a.cmp(b));
        let same = rows.chunk_by_mut(|(a, _), (b, _)| a == b);
        same.filter_map(|same| same.last_mut().map(std::mem::take))
    }

    /// Writes the rows as a new table.
    fn save(mut self) -> fjall::Result<()> {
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
