//! Crash-safe file replacement.

use std::{fs, io, path::Path};

/// Syncs and closes `file`, renames it and syncs the directory. After a power failure, `to` is
/// either the complete old file or the complete new one.
pub(super) fn rename(file: fs::File, from: &Path, to: &Path) -> io::Result<()> {
    file.sync_all()?;
    // A file open for writing cannot be executed.
    drop(file);
    fs::rename(from, to)?;
    to.parent().map_or(Ok(()), |dir| fs::File::open(dir)?.sync_all())
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn file_is_replaced_only_after_successful_sync() {
        let dir = tempfile::tempdir().unwrap();
        let (from, to) = (dir.path().join("from"), dir.path().join("to"));
        fs::write(&from, "new").unwrap();
        fs::write(&to, "old").unwrap();
        // fsync fails on a pipe.
        let pipe = std::os::fd::OwnedFd::from(io::pipe().unwrap().1);
        assert!(rename(pipe.into(), &from, &to).is_err());
        assert_eq!(fs::read(&to).unwrap(), b"old");
        rename(fs::File::open(&from).unwrap(), &from, &to).unwrap();
        assert_eq!(fs::read(&to).unwrap(), b"new");
    }
}
