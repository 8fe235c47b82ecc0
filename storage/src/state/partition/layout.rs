//! The locations of the partitions, and the atomic switch to a new set of them.
//!
//! ```text
//! state/, state.synced          a single partition, as in formats 1 to 8; there is no record
//! state.layout                  the record: the partition count N, with a checksum
//! state-N/<i>/, <i>.synced      N partitions
//! state-N.tmp/                  N partitions being filled; complete once the record says N
//! state-N.tmp/source            the fingerprint of the state that is being copied
//! state.trash/                  an abandoned copy being deleted
//! ```
//!
//! Writing the record is the commit point. The old partitions are then deleted, and the new ones
//! renamed last. Two sets therefore never have final names, and the loss of either the record or
//! its directory is detected.

use std::{
    fs::{self, File},
    io::{self, ErrorKind, Write as _},
    os::{fd::AsRawFd as _, unix::fs::MetadataExt as _},
    path::{Path, PathBuf},
};

use super::{PARTITION_COUNT_MAX, Partition};
use crate::{
    data_dir::sync_dir,
    disk::{bad_blocks, finding::Finding, sync_marker},
    error::{OpenError, io_error_at},
};

const RECORD: &str = "state.layout";
const RECORD_TEMP: &str = "state.layout.new";
const SOURCE: &str = "source";
const TRASH: &str = "state.trash";
const RECORD_SIZE_MAX: u64 = 64;

/// The directory of a set of partitions.
pub(crate) fn directory(root: &Path, count: u16) -> PathBuf {
    if count == 1 { root.join("state") } else { root.join(format!("state-{count}")) }
}

/// The directory in which a new set is filled.
pub(super) fn staging(root: &Path, count: u16) -> PathBuf {
    directory(root, count).with_added_extension("tmp")
}

/// A partition's database.
pub(crate) fn database(root: &Path, partition: Partition) -> PathBuf {
    let set = directory(root, partition.count);
    if partition == Partition::SOLE { set } else { set.join(partition.index.to_string()) }
}

/// Whether an entry of the data directory is one of those listed above.
pub(crate) fn owns(name: &str) -> bool {
    let (root, path) = (Path::new(""), Path::new(name));
    ["state", "state.synced", RECORD, RECORD_TEMP, TRASH].contains(&name)
        || (2..=PARTITION_COUNT_MAX)
            .any(|count| path == directory(root, count) || path == staging(root, count))
}

fn encode(count: u16) -> String {
    format!("partitions: {count}\ncrc32: {:08x}\n", crc32fast::hash(&count.to_be_bytes()))
}

/// Returns `None` if the record is missing or corrupt.
fn read_record(root: &Path) -> io::Result<Option<u16>> {
    let bytes = bad_blocks::read(&root.join(RECORD), 0, RECORD_SIZE_MAX)?.bytes;
    Ok((2..=PARTITION_COUNT_MAX).find(|count| encode(*count).as_bytes() == bytes))
}

/// Atomically and durably records a count above one.
pub(crate) fn write_record(root: &Path, count: u16) -> io::Result<()> {
    let mut file = File::create(root.join(RECORD_TEMP))?;
    file.write_all(encode(count).as_bytes())?;
    file.sync_all()?;
    sync_dir(root)?;
    fs::rename(root.join(RECORD_TEMP), root.join(RECORD))?;
    sync_dir(root)
}

/// The counts of the sets that exist under their final names.
pub(crate) fn existing_counts(root: &Path) -> io::Result<Vec<u16>> {
    let mut counts = Vec::new();
    for count in 1..=PARTITION_COUNT_MAX {
        let set = directory(root, count);
        if set.try_exists()? || sync_marker::path_of(&set).try_exists()? {
            counts.push(count);
        }
    }
    Ok(counts)
}

/// Completes a committed switch. Returns the partition count, 0 in a new directory, and what is
/// wrong with the record.
pub(crate) fn recover(root: &Path) -> Result<(u16, Option<Finding>), OpenError> {
    let record = root.join(RECORD);
    let recorded = read_record(root).map_err(io_error_at(&record))?;
    if let Some(count) = recorded {
        complete_switch(root, count).map_err(io_error_at(root))?;
    }
    let mut counts = existing_counts(root).map_err(io_error_at(root))?;
    counts.extend(recorded.filter(|count| !counts.contains(count)));
    if counts.len() > 1 {
        let reason = format!(
            "found state files for different partition counts {counts:?}; files of two copies were mixed, so restore one backup into an empty directory"
        );
        return Err(OpenError::Database { path: root.to_owned(), reason });
    }
    let count = counts.pop().unwrap_or(0);
    let needs_record = count > 1 || record.try_exists().map_err(io_error_at(&record))?;
    let is_lost = needs_record && recorded.is_none();
    Ok((count, is_lost.then(|| Finding::new(&record, "file is missing or invalid"))))
}

/// Reports a lost partition, which fjall would silently create again. The sync marker detects any
/// smaller loss.
pub(crate) fn check_exists(root: &Path, partition: Partition) -> Result<(), OpenError> {
    if partition == Partition::SOLE {
        // It is created in place, so an interrupted first start may have left either one out.
        return Ok(());
    }
    let database = database(root, partition);
    let marker = sync_marker::path_of(&database);
    for (path, reason) in [(database, "partition is missing"), (marker, "file is missing")] {
        if !path.try_exists().map_err(io_error_at(&path))? {
            return Err(OpenError::Corrupt { path, reason: reason.to_owned() });
        }
    }
    Ok(())
}

/// Whether a directory of the set is a symbolic link or a mount point, which a switch cannot delete.
pub(super) fn is_external(root: &Path, count: u16) -> bool {
    let home = mount_of(root);
    let databases = Partition::all(count).map(|partition| database(root, partition));
    databases
        .chain([directory(root, count)])
        .any(|path| path.is_symlink() || (path.exists() && mount_of(&path) != home))
}

/// A directory's device and mount ID. Only the latter reveals a bind mount within a file system.
/// It comes from /proc, because `statx` reports mounts only since Linux 5.8.
fn mount_of(path: &Path) -> Option<(u64, Option<String>)> {
    let dir = File::open(path).ok()?;
    let info =
        fs::read_to_string(format!("/proc/self/fdinfo/{}", dir.as_raw_fd())).unwrap_or_default();
    let id = info.lines().find_map(|line| line.strip_prefix("mnt_id:")).map(str::to_owned);
    Some((dir.metadata().ok()?.dev(), id))
}

/// Creates the staging directory. An unfinished copy is kept only if it has the same source.
pub(super) fn prepare_staging(root: &Path, count: u16, fingerprint: u128) -> io::Result<()> {
    let staged = staging(root, count);
    let (path, expected) = (staged.join(SOURCE), fingerprint.to_be_bytes());
    if bad_blocks::read(&path, 0, RECORD_SIZE_MAX)?.bytes == expected {
        return Ok(());
    }
    discard_staged(root, None)?;
    fs::create_dir_all(&staged)?;
    let mut file = File::create(path)?;
    file.write_all(&expected)?;
    file.sync_all()
}

/// Replaces the current partitions with the staged ones, which must be complete and durable.
pub(super) fn switch(root: &Path, count: u16) -> io::Result<()> {
    sync_dir(&staging(root, count))?;
    write_record(root, count)?;
    complete_switch(root, count)
}

fn complete_switch(root: &Path, count: u16) -> io::Result<()> {
    let (staged, target) = (staging(root, count), directory(root, count));
    if !staged.try_exists()? || target.try_exists()? {
        return Ok(());
    }
    // The process that wrote the record may have been killed before it was durable.
    sync_dir(root)?;
    for old in (1..count).map(|count| directory(root, count)) {
        ignore_not_found(fs::remove_dir_all(&old))?;
        ignore_not_found(fs::remove_file(sync_marker::path_of(&old)))?;
    }
    ignore_not_found(fs::remove_file(staged.join(SOURCE)))?;
    sync_dir(root)?;
    fs::rename(staged, target)?;
    sync_dir(root)
}

/// Deletes unfinished copies, except the one for `keep` partitions. This must precede any write to
/// the current partitions, which would make a copy stale.
pub(super) fn discard_staged(root: &Path, keep: Option<u16>) -> io::Result<()> {
    let trash = root.join(TRASH);
    let empty_trash = || sync_dir(root).and_then(|()| fs::remove_dir_all(&trash));
    if trash.try_exists()? {
        empty_trash()?;
    }
    for count in (2..=PARTITION_COUNT_MAX).filter(|count| Some(*count) != keep) {
        let staged = staging(root, count);
        if staged.try_exists()? {
            tracing::info!(partitions = count, "discarding unfinished state repartitioning");
            // A partly deleted copy must not be resumed.
            fs::rename(staged, &trash)?;
            empty_trash()?;
        }
    }
    Ok(())
}

fn ignore_not_found(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|e| if e.kind() == ErrorKind::NotFound { Ok(()) } else { Err(e) })
}
