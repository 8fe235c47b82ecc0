//! File system capacity and free space.

use std::{fs, io, os::unix::fs::MetadataExt as _, path::Path};

use nix::sys::statvfs::statvfs;

/// Upper limit on the space reserved for writes that cannot be deferred.
const RESERVE_SIZE_MAX: u64 = 1 << 30;

/// A file system, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Volume {
    /// Total capacity.
    pub size: u64,
    /// Space available to this process.
    pub free: u64,
}

impl Volume {
    /// Queries the file system that contains `path`.
    ///
    /// # Errors
    /// `statvfs` failed.
    pub fn of(path: &Path) -> io::Result<Self> {
        let stats = statvfs(path)?;
        let size = |blocks: u64| blocks.saturating_mul(stats.fragment_size());
        Ok(Self { size: size(stats.blocks()), free: size(stats.blocks_available()) })
    }

    /// Space that snapshots must leave for the log and applied rows: 10%, at most 1 GiB.
    pub(crate) fn reserve(&self) -> u64 {
        (self.size / 10).min(RESERVE_SIZE_MAX)
    }
}

/// The space that a file or directory tree occupies. Files deleted during the scan count as 0.
pub fn disk_usage(path: &Path) -> u64 {
    match fs::symlink_metadata(path) {
        Ok(meta) if meta.is_dir() => {
            let entries = fs::read_dir(path).into_iter().flatten().flatten();
            entries.map(|entry| disk_usage(&entry.path())).sum()
        }
        Ok(meta) => meta.blocks().saturating_mul(512),
        Err(_) => 0,
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn free_space_does_not_exceed_capacity() {
        let dir = tempfile::tempdir().unwrap();
        let volume = Volume::of(dir.path()).unwrap();
        assert!(volume.size > 0 && volume.free <= volume.size);
        assert!(Volume::of(&dir.path().join("none")).is_err());
    }

    #[test]
    fn reserve_is_ten_percent_up_to_one_gib() {
        let spare = |size| Volume { size, free: 0 }.reserve();
        assert_eq!([5_000, 1 << 40].map(spare), [500, 1 << 30]);
    }
}
