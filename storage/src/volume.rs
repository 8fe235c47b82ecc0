//! File system capacity and free space.

use std::{io, path::Path};

use nix::sys::statvfs::statvfs;

/// Upper limit on the space reserved for writes that cannot be deferred.
const SPARE_SIZE_MAX: u64 = 1 << 30;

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
        let figures = statvfs(path)?;
        let size = |blocks: u64| blocks.saturating_mul(figures.fragment_size());
        Ok(Self { size: size(figures.blocks()), free: size(figures.blocks_available()) })
    }

    /// Space that snapshots must leave for the log and applied rows: 10%, at most 1 GiB.
    pub(crate) fn spare(&self) -> u64 {
        (self.size / 10).min(SPARE_SIZE_MAX)
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn a_file_system_has_a_size_and_not_more_free_space() {
        let folder = tempfile::tempdir().unwrap();
        let volume = Volume::of(folder.path()).unwrap();
        assert!(volume.size > 0 && volume.free <= volume.size);
        assert!(Volume::of(&folder.path().join("none")).is_err());
    }

    #[test]
    fn a_tenth_is_spared_and_no_more_than_a_gibibyte() {
        let spare = |size| Volume { size, free: 0 }.spare();
        assert_eq!([5_000, 1 << 40].map(spare), [500, 1 << 30]);
    }
}
