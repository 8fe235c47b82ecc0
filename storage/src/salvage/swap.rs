//! Atomically replaces the databases of a data directory with rebuilt ones.
//!
//! ```text
//! repair.tmp/new/      being built; discarded after an interruption
//! repair.swap/new/     committed: the original files move into repair.swap/
//! repair.swap/ready/   the new files move into the data directory
//! before-repair-N/     was repair.swap/: the original files
//! ```
//!
//! The next process to lock the directory completes a committed swap.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use crate::{
    data_dir::{FORMAT_FILE, sync_dir},
    disk::scrub::PROGRESS_FILE,
    fjall_internals::data_files::numbered,
    state::partition::layout,
};

const STAGING: &str = "repair.tmp";
const COMMITTED: &str = "repair.swap";
const BACKUP_PREFIX: &str = "before-repair-";

/// Returns the empty directory in which to build.
pub(super) fn begin(root: &Path) -> io::Result<PathBuf> {
    let staging = root.join(STAGING);
    fs::create_dir_all(staging.join("new"))?;
    // This makes the backup a complete data directory.
    fs::copy(root.join(FORMAT_FILE), staging.join(FORMAT_FILE))?;
    fs::File::open(staging.join(FORMAT_FILE))?.sync_all()?;
    Ok(staging.join("new"))
}

/// Swaps the files, and returns where the originals are.
pub(super) fn commit(root: &Path) -> io::Result<PathBuf> {
    let staging = root.join(STAGING);
    sync_dir(&staging.join("new"))?;
    sync_dir(&staging)?;
    fs::rename(staging, root.join(COMMITTED))?;
    complete(root)
}

/// Cleans up after an interrupted repair.
pub(crate) fn recover(root: &Path) -> io::Result<()> {
    if root.join(STAGING).try_exists()? {
        fs::remove_dir_all(root.join(STAGING))?;
    }
    if root.join(COMMITTED).try_exists()? {
        let backup = complete(root)?;
        tracing::warn!(backup = %backup.display(), "completed an interrupted repair");
    }
    Ok(())
}

fn complete(root: &Path) -> io::Result<PathBuf> {
    let committed = root.join(COMMITTED);
    let (new, ready) = (committed.join("new"), committed.join("ready"));
    sync_dir(root)?;
    if new.try_exists()? {
        move_databases(root, &committed)?;
        fs::rename(new, &ready)?;
    }
    sync_dir(&committed)?;
    if ready.try_exists()? {
        move_databases(&ready, root)?;
        fs::remove_dir(ready)?;
    }
    let last = numbered(root, BACKUP_PREFIX)?.last().map_or(0, |(number, _)| *number);
    let backup = root.join(format!("{BACKUP_PREFIX}{}", last.saturating_add(1)));
    fs::rename(committed, &backup)?;
    sync_dir(root)?;
    Ok(backup)
}

fn move_databases(from: &Path, to: &Path) -> io::Result<()> {
    const NAMES: [&str; 4] = ["log", "install", "log.synced", PROGRESS_FILE];
    for entry in fs::read_dir(from)?.collect::<io::Result<Vec<_>>>()? {
        let name = entry.file_name().to_string_lossy().into_owned();
        if NAMES.contains(&&*name)
            || layout::owns(&name)
            || (name.starts_with("log.") && name.ends_with(".wal"))
        {
            fs::rename(entry.path(), to.join(name))?;
        }
    }
    sync_dir(to)?;
    sync_dir(from)
}
