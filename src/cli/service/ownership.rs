//! Gives Jindou's files in a container's volumes to the node's user
//! (docs/operate/docker-compose.md#file-ownership).
//!
//! Other programs may share a volume, so a directory changes its owner only if it is empty or has
//! Jindou's contents. That user can plant links, so root follows none, even if one appears meanwhile.

use std::{
    ffi::{OsStr, OsString},
    fs::{self, File},
    io,
    os::{
        fd::AsRawFd as _,
        unix::fs::{MetadataExt as _, OpenOptionsExt as _, fchown, lchown},
    },
    path::{Path, PathBuf},
};

use jindou_storage::data_dir::{DataDir, DirError};
use nix::libc;

use crate::logging::FILE_NAMES;

/// The file that identifies a backup repository.
const REPOSITORY: &str = "repository.json";

/// The node's user. Its methods create missing directories, and fail with `NotADirectory` at a link.
#[derive(Clone, Copy)]
pub(super) struct Owner {
    pub(super) uid: u32,
    pub(super) gid: u32,
}

impl Owner {
    pub(super) fn owns(self, path: &Path) -> bool {
        path.metadata().is_ok_and(|found| found.uid() == self.uid)
    }

    /// Gives the root directory without its contents. Returns whether the user owns it.
    pub(super) fn give_root(self, path: &Path, is_dedicated: bool) -> io::Result<bool> {
        let dir = Dir::create(path)?;
        if is_dedicated || dir.is_unused()? {
            self.give(&dir.path())?;
        }
        Ok(self.owns(&dir.path()))
    }

    pub(super) fn give_data(self, path: &Path) -> io::Result<()> {
        let dir = Dir::create(path)?;
        match DataDir::read_layout(&dir.path()) {
            Ok(Some(_)) | Err(DirError::UnfinishedRestore { .. }) => self.give_tree(&dir),
            Ok(None) => self.give(&dir.path()),
            // The node rejects it.
            Err(_) => Ok(()),
        }
    }

    pub(super) fn give_backups(self, path: &Path) -> io::Result<()> {
        let dir = Dir::create(path)?;
        if dir.is_unused()? {
            return self.give(&dir.path());
        }
        // An archive has too many files to visit at every start.
        let is_due = dir.join(REPOSITORY).exists() && !self.owns(&dir.path());
        if is_due { self.give_tree(&dir) } else { Ok(()) }
    }

    /// In a shared directory it only creates the missing files: `error.log` may be another program's.
    pub(super) fn give_logs(self, path: &Path) -> io::Result<()> {
        let dir = Dir::create(path)?;
        if dir.is_unused()? {
            return self.give(&dir.path());
        }
        let is_log = |name: &OsString| {
            let stem = name.to_str().and_then(|name| name.split(['.', '-']).next());
            stem.is_some_and(|stem| FILE_NAMES.contains(&stem))
        };
        if dir.join("focus.log").exists() && dir.names()?.iter().all(is_log) {
            return self.give_tree(&dir);
        }
        for name in FILE_NAMES {
            let path = dir.join(format!("{name}.log"));
            match File::options().write(true).create_new(true).mode(0o640).open(path) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                file => fchown(file?, Some(self.uid), Some(self.gid))?,
            }
        }
        Ok(())
    }

    pub(super) fn give_all(self, path: &Path) -> io::Result<()> {
        self.give_tree(&Dir::create(path)?)
    }

    /// Gives a file that not everybody can read.
    pub(super) fn give_if_private(self, path: &Path) -> io::Result<()> {
        let Some((parent, name)) = path.parent().zip(path.file_name()) else { return Ok(()) };
        let dir = Dir::create(parent)?;
        let is_private = dir.join(name).symlink_metadata()?.mode() & libc::S_IROTH == 0;
        if is_private { self.give(&dir.join(name)) } else { Ok(()) }
    }

    /// The directory itself comes last, so that an interrupted run is repeated.
    fn give_tree(self, dir: &Dir) -> io::Result<()> {
        for name in dir.names()? {
            let path = dir.join(name);
            // It may be gone, or a read-only mount.
            let _ = Dir::open(&path).map_or_else(|_| self.give(&path), |dir| self.give_tree(&dir));
        }
        self.give(&dir.path())
    }

    fn give(self, path: &Path) -> io::Result<()> {
        if path.symlink_metadata()?.uid() == self.uid {
            return Ok(());
        }
        lchown(path, Some(self.uid), Some(self.gid))
    }
}

/// An open directory, which renames and links cannot replace.
struct Dir(File);

impl Dir {
    fn open(path: &Path) -> io::Result<Self> {
        let flags = libc::O_PATH | libc::O_DIRECTORY | libc::O_NOFOLLOW;
        File::options().read(true).custom_flags(flags).open(path).map(Self)
    }

    fn create(path: &Path) -> io::Result<Self> {
        let path = std::path::absolute(path)?;
        path.iter().skip(1).try_fold(Self::open("/".as_ref())?, |parent, name| {
            let path = parent.join(name);
            if path.symlink_metadata().is_err() {
                fs::create_dir(&path)?;
            }
            Self::open(&path)
        })
    }

    /// A path that is valid while the directory is open.
    fn path(&self) -> PathBuf {
        self.join(".")
    }

    fn join(&self, name: impl AsRef<OsStr>) -> PathBuf {
        Path::new("/proc/self/fd").join(self.0.as_raw_fd().to_string()).join(name.as_ref())
    }

    /// The entries, except that of a new file system.
    fn names(&self) -> io::Result<Vec<OsString>> {
        let names = fs::read_dir(self.path())?.map(|entry| Ok(entry?.file_name()));
        names.filter(|name| !matches!(name, Ok(name) if name == "lost+found")).collect()
    }

    /// Whether it has at most hidden files, and is not for all users like /tmp.
    fn is_unused(&self) -> io::Result<bool> {
        let is_hidden = |name: &OsString| name.as_encoded_bytes().starts_with(b".");
        Ok(self.0.metadata()?.mode() & libc::S_ISVTX == 0 && self.names()?.iter().all(is_hidden))
    }
}
