//! Fills an empty data directory atomically. It may be a mount point, so the files are built in a
//! subdirectory and then moved up, FORMAT last. Until then, a node refuses to start on it.

use std::{
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use jindou_core::model::id::{NodeId, SlotLayout};

use super::{
    DataDir, DirError, FORMAT_FILE, LOCK_FILE, Lock, STAGING_DIR, io_error_at, list_foreign_files,
    lock, restrict_permissions, sync_dir,
};

/// A data directory under construction. Dropping it deletes whatever is not committed, but leaves
/// the empty subdirectory, so that a node does not start as an empty cluster after a failure.
pub(crate) struct Staging {
    root: PathBuf,
    dir: DataDir,
    _lock: Lock,
}

impl Staging {
    /// Discards what an interrupted restore has left, and rejects any other data.
    pub(crate) fn create(root: &Path, node: NodeId, layout: SlotLayout) -> Result<Self, DirError> {
        check_empty(root)?;
        fs::create_dir_all(root).map_err(io_error_at(root))?;
        let owner = root.metadata().map_err(io_error_at(root))?.uid();
        if owner != 0 && rustix::process::geteuid().is_root() {
            // The node could not write the files.
            let advice = format!("it belongs to user {owner}; run the restore as that user");
            return Err(io_error_at(root)(io::Error::other(advice)));
        }
        let lock = lock(root)?;
        // Another process may have initialized it before the lock was taken.
        check_empty(root)?;
        restrict_permissions(root);
        let path = root.join(STAGING_DIR);
        if path.exists() {
            clear(&path).map_err(io_error_at(&path))?;
        }
        Ok(Self { root: root.to_owned(), dir: DataDir::open(&path, node, layout)?, _lock: lock })
    }

    pub(crate) fn dir(&self) -> &DataDir {
        &self.dir
    }

    /// The databases must be durable and closed.
    pub(crate) fn commit(self) -> io::Result<()> {
        let staging = self.dir.root();
        for entry in fs::read_dir(staging)?.collect::<io::Result<Vec<_>>>()? {
            let name = entry.file_name();
            if name != FORMAT_FILE && name != LOCK_FILE {
                fs::rename(entry.path(), self.root.join(name))?;
            }
        }
        sync_dir(staging)?;
        sync_dir(&self.root)?;
        fs::rename(staging.join(FORMAT_FILE), self.root.join(FORMAT_FILE))?;
        sync_dir(&self.root)?;
        self.root.parent().filter(|path| !path.as_os_str().is_empty()).map_or(Ok(()), sync_dir)
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        // The next restore deletes what remains.
        let _ = clear(self.dir.root());
        if self.root.join(FORMAT_FILE).exists() {
            let _ = fs::remove_dir(self.dir.root());
        }
    }
}

/// Deletes the contents of a directory.
fn clear(path: &Path) -> io::Result<()> {
    fs::read_dir(path)?.try_for_each(|entry| {
        let entry = entry?;
        match entry.file_type()?.is_dir() {
            true => fs::remove_dir_all(entry.path()),
            false => fs::remove_file(entry.path()),
        }
    })
}

fn check_empty(root: &Path) -> Result<(), DirError> {
    let not_empty = |found| Err(DirError::NotEmpty { path: root.to_owned(), found });
    list_foreign_files(root)?.map_or(Ok(()), not_empty)
}
