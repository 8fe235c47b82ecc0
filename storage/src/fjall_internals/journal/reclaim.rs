//! Gradually reclaims the space of state journals that fjall has deleted.
//!
//! On a file system mounted with `discard`, freeing a whole journal stalls log writes for tens of
//! milliseconds. Blocks are freed on the last close, so journals are held open here and truncated
//! in steps.

use std::{
    collections::BTreeMap,
    fs::File,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use crate::mutex::lock;

/// Errors affect only latency: closing a deleted file frees it at once.
#[derive(Clone)]
pub(crate) struct JournalReclaimer {
    database: PathBuf,
    open_files: Arc<Mutex<BTreeMap<PathBuf, File>>>,
}

impl JournalReclaimer {
    pub(crate) fn new(database: &Path) -> Self {
        Self { database: database.to_owned(), open_files: Arc::default() }
    }

    /// Opens the current journals, and closes those that now exist only under another name.
    pub(crate) fn track_journals(&self) {
        let journals = super::journals_in(&self.database).unwrap_or_default();
        let mut open_files = lock(&self.open_files);
        open_files
            .retain(|path, file| journals.contains(path) || size_if_deleted(path, file).is_some());
        for path in journals {
            if !open_files.contains_key(&path)
                && let Ok(file) = File::options().write(true).open(&path)
            {
                open_files.insert(path, file);
            }
        }
    }

    /// Shrinks a deleted journal by `size` bytes, or closes it if no more remain. Returns `false`
    /// if there is none.
    pub(crate) fn reclaim(&self, size: u64) -> bool {
        let mut open_files = lock(&self.open_files);
        let deleted = open_files
            .iter()
            .find_map(|(path, file)| Some((path.clone(), file, size_if_deleted(path, file)?)));
        let Some((path, file, file_size)) = deleted else { return false };
        if file_size <= size || file.set_len(file_size - size).is_err() {
            open_files.remove(&path);
        }
        true
    }

    /// Closes all files before an idle period.
    pub(crate) fn close_all(&self) {
        lock(&self.open_files).clear();
    }
}

/// Returns `None` if the file is still linked. Some FUSE and NFS servers report a link count of 0
/// for live files.
fn size_if_deleted(path: &Path, file: &File) -> Option<u64> {
    let unlinked = file.metadata().ok().filter(|found| found.nlink() == 0)?;
    matches!(path.try_exists(), Ok(false)).then_some(unlinked.len())
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use std::fs;

    use super::*;

    #[test]
    fn a_link_count_of_zero_is_not_trusted_while_the_name_exists() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("1.jnl");
        fs::write(&path, [7; 100]).unwrap();
        let reclaimer = JournalReclaimer::new(dir.path());
        lock(&reclaimer.open_files).insert(path, tempfile::tempfile().unwrap());
        assert!(!reclaimer.reclaim(40));
    }

    #[test]
    fn only_unlinked_journals_are_truncated() {
        let dir = tempfile::tempdir().unwrap();
        let [deleted, linked, current, backup] =
            ["1.jnl", "2.jnl", "3.jnl", "backup"].map(|name| dir.path().join(name));
        for path in [&deleted, &linked, &current] {
            fs::write(path, [7; 100]).unwrap();
        }
        let reclaimer = JournalReclaimer::new(dir.path());
        reclaimer.track_journals();
        assert!(!reclaimer.reclaim(40));

        let seen = File::open(&deleted).unwrap();
        fs::hard_link(&linked, &backup).unwrap();
        [&deleted, &linked].into_iter().for_each(|path| fs::remove_file(path).unwrap());
        reclaimer.track_journals();
        assert_eq!(lock(&reclaimer.open_files).keys().collect::<Vec<_>>(), [&deleted, &current]);
        let cuts = [(); 4].map(|()| (reclaimer.reclaim(40), seen.metadata().unwrap().len()));
        assert_eq!(cuts, [(true, 60), (true, 20), (true, 20), (false, 20)]);
        assert_eq!(lock(&reclaimer.open_files).keys().collect::<Vec<_>>(), [&current]);
        assert_eq!([backup, current].map(|path| fs::read(path).unwrap()), [[7; 100]; 2]);
    }
}
