//! The data directory: ownership, format version and exclusive locking.
//!
//! ```text
//! <root>/FORMAT     text: product, format version, node, slot layout, creation time
//!        LOCK       held with flock while a process uses the directory
//!        log/       fjall database: Raft log and votes
//!        log.*.wal  write-ahead logs: entries not yet in the log database
//!        state*     fjall databases: applied state (`state/partition/layout.rs`)
//!        *.synced   sync markers: the last fsynced commit of each database
//!        install/   incoming snapshots
//!        purge.pending   removed content may still be in a file (`purge/removals.rs`)
//!        purge.enabled   this node has removed content
//!        paused          what a restore has paused (`src/node/pauses.rs` of the server)
//!        removed         the cluster has removed this node (`src/node/cluster/host.rs`)
//!        restore.tmp/    an unfinished restore (`staging.rs`)
//!        scrub.progress, before-repair-*/     see `disk/scrub.rs`, `salvage/swap.rs`
//! ```
//!
//! A directory with data but no FORMAT file belongs to another application, and is rejected without
//! modification. FORMAT is written first, and atomically (temporary file, fsync, rename, directory
//! fsync).

pub(crate) mod staging;

use std::{
    fmt::Write as _,
    fs::{self, File, OpenOptions, Permissions, TryLockError},
    io::{self, Read as _, Write as _},
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    sync::atomic::{AtomicU32, Ordering},
    time::{SystemTime, UNIX_EPOCH},
};

use jindou_core::{
    model::id::{NodeId, SlotLayout},
    release::{CURRENT, PREVIOUS, Release},
};

use crate::salvage::swap;

/// The newest format that this build reads. Data migrations are in `state/migrate/`;
/// docs/internals/storage-formats.md lists the formats.
pub const FORMAT_VERSION: u32 = CURRENT.data_format;

const FORMAT_MAGIC: &str = "jindou";
pub(crate) const FORMAT_FILE: &str = "FORMAT";
/// Written beside [`FORMAT_FILE`] and renamed. A crash before the rename leaves it behind.
const FORMAT_TEMP_FILE: &str = "FORMAT.new";
const LOCK_FILE: &str = "LOCK";
const STAGING_DIR: &str = "restore.tmp";
const FORMAT_SIZE_MAX: u64 = 4096;
/// Appended to the listing of a directory that looks like WuKongIM's.
const V2_SUFFIX: &str = "; possibly WuKongIM v2";

/// Why a data directory cannot be used. The directory is left unchanged.
#[derive(Debug, thiserror::Error)]
pub enum DirError {
    /// The directory contains unrecognized files.
    #[error(
        "{path} contains another application's data ({found}) and was left untouched; use an empty directory as the data directory, or move the contents elsewhere{}",
        import_advice(.found)
    )]
    Foreign {
        /// The directory.
        path: PathBuf,
        /// Some of the file names, and their likely origin.
        found: String,
    },
    /// A restore found data in the directory.
    #[error(
        "{path} is not empty ({found}) and was left untouched; restore into an empty directory"
    )]
    NotEmpty { path: PathBuf, found: String },
    /// A restore is running, failed or was interrupted.
    #[error(
        "{path} holds an unfinished restore; wait for it, or run `jindou restore` again. To start without data instead, delete {path}/{STAGING_DIR}"
    )]
    UnfinishedRestore { path: PathBuf },
    /// A newer build wrote the directory.
    #[error(
        "{path} is in format {found} and this build reads up to {FORMAT_VERSION}; it was left untouched; run the newer build"
    )]
    NewerFormat {
        /// The directory.
        path: PathBuf,
        /// Its version.
        found: u32,
    },
    /// The FORMAT file is invalid.
    #[error(
        "{path}/FORMAT is corrupt ({reason}) and the directory was left untouched; restore the file or the whole directory from a backup"
    )]
    Corrupt {
        /// The directory.
        path: PathBuf,
        /// The parse error.
        reason: String,
    },
    /// The directory belongs to another node.
    #[error(
        "{path} belongs to node {found}, but node {configured} is configured; it was left untouched. Node IDs cannot change: set WK_CLUSTER_NODEID={found} here and list {found}@HOST in WK_CLUSTER_INITNODES on every node, or use another data directory"
    )]
    NodeIdMismatch {
        /// The directory.
        path: PathBuf,
        /// The stored node ID.
        found: u64,
        /// The configured node ID.
        configured: u64,
    },
    /// The directory was created with a different `cluster.slotCount`, which cannot change.
    #[error(
        "{path} was created with {found} slots, but {configured} are configured; it was left untouched; the slot count cannot change, so set cluster.slotCount to {found}"
    )]
    SlotCountMismatch {
        /// The directory.
        path: PathBuf,
        /// The stored slot count.
        found: u16,
        /// The configured slot count.
        configured: u16,
    },
    /// Another process uses the directory.
    #[error("{path} is in use by another process; stop that one first")]
    InUse {
        /// The directory.
        path: PathBuf,
    },
    /// A file system operation failed.
    #[error("{path}: {source}")]
    Io { path: PathBuf, source: io::Error },
}

/// An open data directory. Its lock is released on drop or process exit.
#[derive(Debug)]
pub struct DataDir {
    root: PathBuf,
    version: AtomicU32,
    created_ms: u64,
    _lock: Lock,
}

impl DataDir {
    /// Opens the directory, initializing it if it is missing or empty. A new or older directory gets
    /// the previous release's format before any other change, so that release can still open it.
    pub fn open(root: &Path, node: NodeId, layout: SlotLayout) -> Result<Self, DirError> {
        let format = match Format::read(root)? {
            Some(format) => format,
            None => {
                fs::create_dir_all(root).map_err(io_error_at(root))?;
                Format {
                    version: PREVIOUS.data_format,
                    node: node.0,
                    layout,
                    created_ms: unix_ms(),
                }
            }
        };
        format.check(root, node, layout)?;
        let lock = lock(root)?;
        restrict_permissions(root);
        // Another process may have initialized it before the lock was taken.
        let format = match Format::read(root)? {
            Some(found) => found.check(root, node, layout).map(|()| found)?,
            None => format.write(root).map(|()| format)?,
        };
        let dir = Self::new(root, &format, lock);
        dir.raise_format(PREVIOUS.entry_format)?;
        swap::recover(root).map_err(io_error_at(root))?;
        Ok(dir)
    }

    fn new(root: &Path, format: &Format, lock: Lock) -> Self {
        let (version, created_ms) = (format.version.into(), format.created_ms);
        Self { root: root.to_owned(), version, created_ms, _lock: lock }
    }

    /// Locks an existing directory without upgrading it. Returns its node ID and slot layout.
    pub(crate) fn open_existing(root: &Path) -> Result<(Self, NodeId, SlotLayout), DirError> {
        let format = Format::read_existing(root)?;
        let (node, layout) = (NodeId(format.node), format.layout);
        format.check(root, node, layout)?;
        let lock = lock(root)?;
        swap::recover(root).map_err(io_error_at(root))?;
        Ok((Self::new(root, &format, lock), node, layout))
    }

    /// The newest entry format that the directory may contain. Never waits for the disk.
    pub fn entry_format(&self) -> u8 {
        let is_raised = self.version.load(Ordering::Acquire) > PREVIOUS.data_format;
        if is_raised { CURRENT.entry_format } else { PREVIOUS.entry_format }
    }

    /// Durably locks out the releases that cannot read this entry format. Calls must not overlap.
    pub fn raise_format(&self, entry_format: u8) -> Result<(), DirError> {
        let from = self.version.load(Ordering::Acquire);
        let to = Release::storing(entry_format).data_format;
        if from < to {
            tracing::info!(path = %self.root.display(), from, to, "upgrading data directory format");
            Format { version: to, ..Format::read_existing(&self.root)? }.write(&self.root)?;
            self.version.store(to, Ordering::Release);
        }
        Ok(())
    }

    /// Reads the stored slot layout without writing anything; `None` if the directory is empty.
    /// Fails on another application's data or an unreadable FORMAT file.
    pub fn read_layout(root: &Path) -> Result<Option<SlotLayout>, DirError> {
        match Format::read(root)? {
            Some(Format { version, .. }) if version > FORMAT_VERSION => {
                Err(DirError::NewerFormat { path: root.to_owned(), found: version })
            }
            format => Ok(format.map(|format| format.layout)),
        }
    }

    /// Sets the slot layout for the next open. No data group may have stored anything yet.
    pub fn reset_layout(&self, layout: SlotLayout) -> Result<(), DirError> {
        let Some(format) = Format::read(&self.root)? else { return Ok(()) };
        Format { layout, ..format }.write(&self.root)
    }

    /// The directory.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Creation time in Unix ms.
    pub fn created_ms(&self) -> u64 {
        self.created_ms
    }

    /// The log database.
    pub fn log(&self) -> PathBuf {
        self.root.join("log")
    }

    /// The state database of a node with one partition.
    pub fn state(&self) -> PathBuf {
        self.root.join("state")
    }

    /// The directory for incoming snapshots.
    pub fn install(&self) -> PathBuf {
        self.root.join("install")
    }
}

/// The contents of the FORMAT file.
#[derive(Debug, PartialEq, Eq)]
struct Format {
    version: u32,
    node: u64,
    layout: SlotLayout,
    created_ms: u64,
}

impl Format {
    /// Returns `None` if the directory is missing, empty, or holds only leftovers of an interrupted
    /// first startup.
    fn read(root: &Path) -> Result<Option<Self>, DirError> {
        let path = root.join(FORMAT_FILE);
        let mut text = String::new();
        match File::open(&path) {
            Ok(file) => {
                file.take(FORMAT_SIZE_MAX).read_to_string(&mut text).map_err(io_error_at(&path))?;
            }
            Err(e) if matches!(e.kind(), io::ErrorKind::NotFound) => {
                if root.join(STAGING_DIR).exists() {
                    return Err(DirError::UnfinishedRestore { path: root.to_owned() });
                }
                return match list_foreign_files(root)? {
                    Some(found) => Err(DirError::Foreign { path: root.to_owned(), found }),
                    None => Ok(None),
                };
            }
            Err(e) => return Err(io_error_at(&path)(e)),
        }
        Self::parse(&text)
            .map(Some)
            .map_err(|reason| DirError::Corrupt { path: root.to_owned(), reason })
    }

    fn read_existing(root: &Path) -> Result<Self, DirError> {
        let missing = || io::Error::new(io::ErrorKind::NotFound, "not a data directory");
        Self::read(root)?.ok_or_else(|| io_error_at(root)(missing()))
    }

    fn parse(text: &str) -> Result<Self, String> {
        let mut lines = text.lines();
        if lines.next() != Some(FORMAT_MAGIC) {
            return Err(format!("first line is not `{FORMAT_MAGIC}`"));
        }
        let fields: Vec<(&str, &str)> = lines.filter_map(|line| line.split_once(": ")).collect();
        let field = |name: &str| {
            fields
                .iter()
                .find(|(key, _)| *key == name)
                .and_then(|(_, value)| value.trim().parse::<u64>().ok())
                .ok_or_else(|| format!("missing or invalid field `{name}`"))
        };
        let version = u32::try_from(field("format")?).map_err(|e| e.to_string())?;
        if version > FORMAT_VERSION {
            // A newer format may define the other fields differently.
            return Ok(Self { version, node: 0, layout: SlotLayout::one_to_one(0), created_ms: 0 });
        }
        let group_count = u16::try_from(field("slots")?).map_err(|e| e.to_string())?;
        // Without `slot_numbers`, there is one Raft group per slot.
        let slot_count = match field("slot_numbers") {
            Ok(slot_count) => u16::try_from(slot_count).map_err(|e| e.to_string())?,
            Err(_) => group_count,
        };
        if group_count == 0 || !slot_count.is_multiple_of(group_count) {
            return Err(format!(
                "cannot divide {slot_count} slots among {group_count} Raft groups"
            ));
        }
        Ok(Self {
            version,
            node: field("node")?,
            layout: SlotLayout { group_count, slot_count },
            created_ms: field("created_unix_ms")?,
        })
    }

    fn encode(&self) -> String {
        let mut text = format!("{FORMAT_MAGIC}\n");
        // Writing to a string can't fail.
        let _ = writeln!(text, "format: {}", self.version);
        let _ = writeln!(text, "node: {}", self.node);
        let _ = writeln!(text, "slots: {}", self.layout.group_count);
        if self.layout != SlotLayout::one_to_one(self.layout.group_count) {
            let _ = writeln!(text, "slot_numbers: {}", self.layout.slot_count);
        }
        let _ = writeln!(text, "created_unix_ms: {}", self.created_ms);
        text
    }

    fn check(&self, root: &Path, node: NodeId, layout: SlotLayout) -> Result<(), DirError> {
        let path = root.to_owned();
        if self.version > FORMAT_VERSION {
            let found = self.version;
            return Err(DirError::NewerFormat { path, found });
        }
        if self.node != node.0 {
            let (found, configured) = (self.node, node.0);
            return Err(DirError::NodeIdMismatch { path, found, configured });
        }
        if self.layout != layout {
            let (found, configured) = (self.layout.slot_count, layout.slot_count);
            return Err(DirError::SlotCountMismatch { path, found, configured });
        }
        Ok(())
    }

    fn write(&self, root: &Path) -> Result<(), DirError> {
        let temp_path = root.join(FORMAT_TEMP_FILE);
        let mut file = File::create(&temp_path).map_err(io_error_at(&temp_path))?;
        file.write_all(self.encode().as_bytes()).map_err(io_error_at(&temp_path))?;
        file.sync_all().map_err(io_error_at(&temp_path))?;
        let path = root.join(FORMAT_FILE);
        fs::rename(&temp_path, &path).map_err(io_error_at(&path))?;
        sync_dir(root).map_err(io_error_at(root))?;
        if let Some(parent) = root.parent().filter(|p| !p.as_os_str().is_empty()) {
            sync_dir(parent).map_err(io_error_at(parent))?;
        }
        Ok(())
    }
}

/// Revokes world access, because tokens and messages are stored unencrypted. A directory shared
/// only with its group is left alone.
fn restrict_permissions(root: &Path) {
    const OTHERS: u32 = 0o007;
    let changed = fs::metadata(root).and_then(|meta| match meta.mode() & OTHERS {
        0 => Ok(false),
        _ => fs::set_permissions(root, Permissions::from_mode(0o700)).map(|()| true),
    });
    match changed {
        Ok(false) => {}
        Ok(true) => {
            tracing::info!(path = %root.display(), "restricted data directory access to its owner")
        }
        // A mounted volume may belong to another user.
        Err(error) => {
            tracing::warn!(path = %root.display(), %error, "failed to restrict data directory permissions; all local users may read tokens and messages");
        }
    }
}

/// Fsyncs a directory, so that the names in it are durable.
pub(crate) fn sync_dir(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Migration advice if the directory looks like WuKongIM v2's.
fn import_advice(found: &str) -> &'static str {
    if found.ends_with(V2_SUFFIX) {
        "; to migrate its users and messages, set dataDir to v2's, or use `jindou import` (docs/migrate/import.md)"
    } else {
        ""
    }
}

/// Lists the unrecognized entries of a directory without a FORMAT file, if any.
fn list_foreign_files(root: &Path) -> Result<Option<String>, DirError> {
    let entries = match fs::read_dir(root) {
        Ok(entries) => entries,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(e) => return Err(io_error_at(root)(e)),
    };
    let mut names = Vec::new();
    for entry in entries {
        let name = entry.map_err(io_error_at(root))?.file_name();
        let name = name.to_string_lossy();
        // Ignore leftovers of an interrupted first startup, mkfs's directory, and logs, which
        // deployments put next to the data.
        let is_ours =
            [LOCK_FILE, FORMAT_TEMP_FILE, STAGING_DIR, "lost+found", "logs"].contains(&&*name);
        if !is_ours && !is_ignorable(&name) {
            names.push(name.into_owned());
        }
    }
    names.sort();
    if names.is_empty() {
        return Ok(None);
    }
    let known = |name: &str| names.iter().any(|found| found == name);
    // v2's data directory holds `db` and `cluster`; its root directory `data` and `logs`.
    let guess = if (known("db") && known("cluster")) || known("data") { V2_SUFFIX } else { "" };
    let more = names.len().saturating_sub(5);
    names.truncate(5);
    let mut found = names.join(", ");
    if more > 0 {
        let _ = write!(found, " and {more} more");
    }
    Ok(Some(format!("{found}{guess}")))
}

/// Whether the name is that of a dotfile, log, PID file or configuration file.
fn is_ignorable(name: &str) -> bool {
    let ends = [".log", ".pid", ".yaml", ".yml"];
    name.starts_with('.') || ends.iter().any(|end| name.ends_with(end))
}

/// A held `flock`.
#[derive(Debug)]
struct Lock(File);

impl Drop for Lock {
    fn drop(&mut self) {
        // Closing is not enough: a child process shares the descriptor between fork and exec.
        let _ = self.0.unlock();
    }
}

fn lock(root: &Path) -> Result<Lock, DirError> {
    let path = root.join(LOCK_FILE);
    let file = OpenOptions::new()
        .create(true)
        .truncate(false)
        .write(true)
        .open(&path)
        // A file system that was remounted read-only can still be verified.
        .or_else(|e| {
            if e.kind() == io::ErrorKind::ReadOnlyFilesystem {
                File::open(&path).or(Err(e))
            } else {
                Err(e)
            }
        })
        .map_err(io_error_at(&path))?;
    match file.try_lock() {
        Ok(()) => Ok(Lock(file)),
        Err(TryLockError::WouldBlock) => Err(DirError::InUse { path: root.to_owned() }),
        Err(TryLockError::Error(e)) => Err(io_error_at(&path)(e)),
    }
}

fn io_error_at(path: &Path) -> impl FnOnce(io::Error) -> DirError {
    let path = path.to_owned();
    |source| {
        let users =
            (source.kind() == io::ErrorKind::PermissionDenied).then(|| describe_ownership(&path));
        let source = match users.flatten() {
            Some(users) => io::Error::new(source.kind(), format!("{source}: {users}")),
            None => source,
        };
        DirError::Io { path, source }
    }
}

/// Describes the process's user and the path's owner. Container volumes often belong to another
/// user.
fn describe_ownership(path: &Path) -> Option<String> {
    let (directory, owner) = path
        .ancestors()
        .find_map(|directory| Some((directory, fs::metadata(directory).ok()?.uid())))?;
    let process_uid = fs::metadata("/proc/self").ok()?.uid();
    Some(format!(
        "this process runs as user {process_uid}, but {} belongs to user {owner}",
        directory.display()
    ))
}

fn unix_ms() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |d| u64::try_from(d.as_millis()).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn lock_is_released_while_its_descriptor_is_shared() {
        let dir = tempfile::tempdir().unwrap();
        let held = lock(dir.path()).unwrap();
        let _inherited = held.0.try_clone().unwrap();
        assert!(matches!(lock(dir.path()), Err(DirError::InUse { .. })));
        drop(held);
        lock(dir.path()).unwrap();
    }
}
