//! Detects data and backups that are in memory or on a container's writable layer
//! (docs/operate/docker-compose.md#volumes).

use std::{
    fs::{self, File},
    os::{fd::AsRawFd as _, unix::fs::OpenOptionsExt as _},
    path::Path,
};

use nix::{
    libc,
    sys::statfs::{FsType, OVERLAYFS_SUPER_MAGIC, TMPFS_MAGIC, fstatfs},
};

use crate::config::{Config, is_image};

/// From linux/magic.h.
const RAMFS_MAGIC: FsType = FsType(0x8584_58f6);
const OUTSIDE_VOLUMES: &str =
    "it is outside every volume, and is lost when the container is recreated";

/// Which of `data` and `backups` are not on persistent storage.
pub(super) fn find(config: &Config) -> Vec<String> {
    let dirs = [("data", Some(&*config.data_dir)), ("backups", config.backup.directory())];
    let found = dirs.into_iter().filter(|(_, dir)| dir.and_then(volatility).is_some());
    found.map(|(what, _)| what.to_owned()).collect()
}

/// In our image, refuses to create a node that would vanish with its container. A tmpfs was mounted on purpose.
pub(super) fn check_new_node(config: &Config) -> anyhow::Result<()> {
    anyhow::ensure!(
        !is_image() || volatility(&config.data_dir) != Some(OUTSIDE_VOLUMES),
        "cannot create a node in {}: {OUTSIDE_VOLUMES}; mount a volume there, or remove rootDir and dataDir from the settings",
        config.data_dir.display()
    );
    Ok(())
}

pub(super) fn log(config: &Config) {
    if let Some(reason) = volatility(&config.data_dir) {
        let path = config.data_dir.display();
        tracing::warn!(%path, reason, "data is not on persistent storage");
    }
    if let Some(dir) = config.backup.directory()
        && let Some(reason) = volatility(dir)
    {
        tracing::warn!(path = %dir.display(), reason, "backups are not on persistent storage");
    }
}

/// Why a directory, which need not exist yet, will be lost.
pub(crate) fn volatility(dir: &Path) -> Option<&'static str> {
    let mount = std::path::absolute(dir).ok()?.ancestors().find_map(Mount::of)?;
    mount.volatility(&Mount::of("/".as_ref())?, is_image())
}

struct Mount {
    /// Unlike the device, it differs for a volume on the root's file system.
    id: u64,
    kind: FsType,
}

impl Mount {
    fn of(path: &Path) -> Option<Self> {
        let file = File::options().read(true).custom_flags(libc::O_PATH).open(path).ok()?;
        let info = fs::read_to_string(format!("/proc/self/fdinfo/{}", file.as_raw_fd())).ok()?;
        let id = info.lines().find_map(|line| line.strip_prefix("mnt_id:"))?.trim().parse().ok()?;
        Some(Self { id, kind: fstatfs(&file).ok()?.filesystem_type() })
    }

    /// In another image, only the usual storage driver reveals the container.
    fn volatility(&self, root: &Self, is_image: bool) -> Option<&'static str> {
        if [TMPFS_MAGIC, RAMFS_MAGIC].contains(&self.kind) {
            return Some("it is in memory, and is lost when the container or machine restarts");
        }
        (self.id == root.id && (is_image || self.kind == OVERLAYFS_SUPER_MAGIC))
            .then_some(OUTSIDE_VOLUMES)
    }
}

#[cfg(test)]
mod tests {
    use nix::sys::statfs::EXT4_SUPER_MAGIC;

    use super::*;

    #[test]
    fn only_memory_and_the_root_of_a_container_are_volatile() {
        let (disk, overlay) = (EXT4_SUPER_MAGIC, OVERLAYFS_SUPER_MAGIC);
        for (id, kind, is_image, expected) in [
            (1, disk, false, false),
            (1, disk, true, true),
            (1, overlay, false, true),
            (2, disk, true, false),
            (2, overlay, true, false),
            (2, TMPFS_MAGIC, false, true),
        ] {
            let reason = Mount { id, kind }.volatility(&Mount { id: 1, kind }, is_image);
            assert_eq!(reason.is_some(), expected, "{id} {kind:?} {is_image}");
        }
    }
}
