//! Measures the data directory and warns when the disk is nearly full.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, Weak, atomic::Ordering},
    thread,
    time::Duration,
};

use jindou_storage::{Storage, Volume, disk::ballast::BALLAST_FILE, disk_usage};

use crate::node::{health::NodeHealth, process_metrics};

/// Interval between measurements of the data directory.
const DISK_INTERVAL: Duration = Duration::from_secs(15);
/// The time that each may spend on the sizes of Raft groups.
const GROUP_SCAN_TIME: Duration = Duration::from_millis(100);

/// The usage at which the disk is reported as nearly full.
const FULL_PERCENT: u64 = 90;

/// Periodically measures the data directory, free space and, on older kernels, open files. Uses a
/// thread so that a hung disk cannot block a shard.
pub(in crate::node) fn start_usage_monitor(
    path: PathBuf,
    storage: Weak<Storage>,
    health: Arc<NodeHealth>,
) -> io::Result<()> {
    thread::Builder::new().name("disk-size".into()).spawn(move || {
        let mut has_warned = false;
        loop {
            process_metrics::scan_open_files(&health);
            if let Ok(volume) = Volume::of(&path) {
                has_warned = warn_if_nearly_full(volume, &path, has_warned);
            }
            health.disk_size.store(disk_size(&path), Ordering::Relaxed);
            if let Some(sizes) = storage.upgrade().and_then(|all| all.group_sizes(GROUP_SCAN_TIME))
            {
                *health.group_sizes() = sizes;
            }
            thread::sleep(DISK_INTERVAL);
        }
    })?;
    Ok(())
}

/// Warns once each time the disk becomes nearly full. Returns whether it is.
fn warn_if_nearly_full(volume: Volume, path: &Path, has_warned: bool) -> bool {
    let free_percent = volume.free.saturating_mul(100) / volume.size.max(1);
    let used_percent = 100 - free_percent.min(100);
    if used_percent >= FULL_PERCENT && !has_warned {
        let (path, free_mib) = (path.display(), volume.free >> 20);
        tracing::warn!(%path, used_percent, free_mib, "disk is nearly full");
    }
    used_percent >= FULL_PERCENT
}

/// The disk usage of a directory tree. Files deleted during the scan count as 0.
fn disk_size(path: &Path) -> u64 {
    let Ok(entries) = fs::read_dir(path) else { return 0 };
    entries
        .flatten()
        .filter(|entry| entry.file_name() != BALLAST_FILE)
        .map(|entry| disk_usage(&entry.path()))
        .sum()
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn disk_size_is_recursive() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(disk_size(dir.path()), 0);
        fs::create_dir(dir.path().join("sub")).unwrap();
        fs::write(dir.path().join("sub/file"), vec![1; 10_000]).unwrap();
        fs::File::open(dir.path().join("sub/file")).unwrap().sync_all().unwrap();
        assert!(disk_size(dir.path()) >= 10_000);
        assert_eq!(disk_size(&dir.path().join("none")), 0);
    }

    #[test]
    fn nearly_full_threshold_is_90_percent() {
        let is_full =
            |free| warn_if_nearly_full(Volume { size: 1_000, free }, Path::new("data"), true);
        assert_eq!([110, 99].map(is_full), [false, true]);
    }
}
