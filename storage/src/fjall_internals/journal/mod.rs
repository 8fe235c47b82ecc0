//! Verification and replay of fjall's journals before a database is opened.
//!
//! fjall 3.1.13 treats the first invalid batch as the end of a journal and silently truncates the
//! rest. That is correct after a power loss, when the tail was never acknowledged. If synced data
//! is corrupt, however, the node would vote and lead without its earlier votes and entries. So
//! [`check`] reads the journals first, and on corruption the database stays closed and unchanged.
//!
//! [`replay`] then bulk-loads them into tables; fjall would replay row by row.

mod batch;
mod check;
mod reclaim;
pub(crate) mod replay;
pub(crate) mod retire;
pub(crate) mod salvage;

use std::{
    fs::{self, File},
    io::{self, BufReader},
    path::{Path, PathBuf},
};

pub(crate) use self::{batch::Change, check::check, reclaim::JournalReclaimer};

/// Which batches may be missing after a power cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unsynced {
    /// Only the last commit, because each is fsynced before the next is written.
    Last,
    /// Any number at the end.
    Tail,
}

/// All journals of a database, including those staged for replay, oldest first.
fn journals(database: &Path) -> io::Result<Vec<PathBuf>> {
    let mut journals = journals_in(&database.join(replay::STAGING_DIR))?;
    journals.extend(journals_in(database)?);
    journals.sort_by_key(|path| number_of(path));
    Ok(journals)
}

fn journals_in(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(directory) {
        Ok(entries) => entries,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(e) => return Err(e),
    };
    let mut journals = entries.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    journals.retain(|path| number_of(path).is_some());
    journals.sort_by_key(|path| number_of(path));
    Ok(journals)
}

/// The number of a journal, if the file is one.
fn number_of(path: &Path) -> Option<u64> {
    path.file_name()?.to_str()?.strip_suffix(".jnl")?.parse().ok()
}

/// The size of the next batch, if it is intact.
#[cfg(any(test, fuzzing))]
pub(crate) fn batch_size(reader: &mut &[u8]) -> io::Result<Option<u64>> {
    Ok(batch::read(reader)?.map(|batch| batch.size))
}

fn reader(journal: &Path) -> io::Result<BufReader<File>> {
    Ok(BufReader::with_capacity(1 << 20, File::open(journal)?))
}
