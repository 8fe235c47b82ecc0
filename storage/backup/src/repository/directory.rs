//! Stores each object as a file that only its owner can read.

use std::{
    fs::{self, DirBuilder, File, Metadata},
    io::{self, ErrorKind, Read as _, Write as _},
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
    time::UNIX_EPOCH,
};

use bytes::Bytes;

use super::{
    Control, DESCRIPTOR, Error, MAX_STORED_BYTES, ObjectInfo, Store, corrupt, is_valid_segment,
    random,
};

/// Files are written here and then renamed.
pub(super) const PARTIAL: &str = ".partial/";
/// Retries of a rename whose target directory was removed by a concurrent delete.
const RENAME_RETRIES: u32 = 100;
const STALE_RETRIES: u32 = 10;

pub(super) struct Directory {
    pub(super) root: PathBuf,
}

impl Directory {
    fn error(&self, verb: &str, name: &str, error: &io::Error) -> Error {
        let operation = format!("{verb} {}", self.root.join(name).display());
        let (kind, reason) = (error.kind(), error.to_string());
        if matches!(kind, ErrorKind::StorageFull | ErrorKind::QuotaExceeded) {
            Error::Full { operation, reason }
        } else if matches!(kind, ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem) {
            Error::Rejected { operation, reason }
        } else {
            Error::Unavailable { operation, reason }
        }
    }

    fn metadata(&self, name: &str) -> io::Result<Metadata> {
        retry_stale(|| fs::metadata(self.root.join(name)))
    }

    fn partial_name() -> Result<String, Error> {
        Ok(format!("{PARTIAL}{:032x}", u128::from_le_bytes(random()?)))
    }

    /// An unmounted volume must not look like an empty repository, or fill the disk below it.
    fn check_mounted(&self) -> Result<(), Error> {
        self.metadata(DESCRIPTOR)
            .map(drop)
            .map_err(|error| self.error("access", DESCRIPTOR, &error))
    }

    /// Ignores what a new volume may contain.
    fn is_empty(&self) -> io::Result<bool> {
        for entry in fs::read_dir(&self.root)? {
            let name = entry?.file_name();
            if name != "lost+found" && !name.as_encoded_bytes().starts_with(b".") {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Writes a temporary file and calls `publish` with its path and the final one.
    fn write(
        &self,
        name: &str,
        bytes: &[u8],
        publish: fn(&Path, &Path) -> io::Result<()>,
    ) -> Result<(), Error> {
        let partial = self.root.join(Self::partial_name()?);
        let written = write_new(&partial, bytes)
            .and_then(|()| retry_stale(|| publish(&partial, &self.root.join(name))))
            .and_then(|()| self.sync_parents(name));
        // It is already gone after a rename. Pruning removes it if this fails.
        let _ = fs::remove_file(&partial);
        written.map_err(|error| self.error("write", name, &error))
    }

    fn sync_parents(&self, name: &str) -> io::Result<()> {
        Path::new(name).ancestors().skip(1).try_for_each(|dir| sync_dir(&self.root.join(dir)))
    }

    /// The names in a directory, and whether each is a directory. Links are not, so that pruning
    /// does not delete through them.
    fn entries(&self, dir: &str) -> io::Result<Vec<(String, bool)>> {
        retry_stale(|| {
            let mut entries = Vec::new();
            for entry in if_found(fs::read_dir(self.root.join(dir)))?.into_iter().flatten() {
                let Some(entry) = if_found(entry)? else { break };
                let segment = entry.file_name();
                let Some(segment) = segment.to_str().filter(|name| is_valid_segment(name)) else {
                    continue;
                };
                let Some(kind) = if_found(entry.file_type())? else { continue };
                entries.push((format!("{dir}{segment}"), kind.is_dir()));
            }
            Ok(entries)
        })
    }

    fn walk(&self, dir: &str, objects: &mut Vec<ObjectInfo>) -> io::Result<()> {
        for (name, is_dir) in self.entries(dir)? {
            if is_dir {
                self.walk(&format!("{name}/"), objects)?;
            } else if let Some(file) = if_found(self.metadata(&name))?.filter(Metadata::is_file) {
                let modified_ms = modified_ms(&file)?;
                objects.push(ObjectInfo { name, size: file.len(), modified_ms });
            }
        }
        Ok(())
    }
}

impl Store for Directory {
    fn initialize(&self, descriptor: Bytes, _: &Control) -> Result<(), Error> {
        let is_empty = create_root(&self.root).and_then(|()| self.is_empty());
        if !is_empty.map_err(|error| self.error("create", "", &error))? {
            return Ok(());
        }
        self.write(DESCRIPTOR, &descriptor, link)
    }

    fn put(&self, name: &str, bytes: Bytes, _: &Control) -> Result<(), Error> {
        self.check_mounted()?;
        self.write(name, &bytes, |from, to| in_parent(to, || fs::rename(from, to)))
    }

    fn put_new(&self, name: &str, bytes: Bytes, _: &Control) -> Result<(), Error> {
        self.check_mounted()?;
        self.write(name, &bytes, link)
    }

    fn get(&self, name: &str, _: &Control) -> Result<Option<Vec<u8>>, Error> {
        let read = || {
            let file = File::open(self.root.join(name))?;
            let size = file.metadata()?.len();
            if size > MAX_STORED_BYTES {
                return Ok(Err(corrupt(name, "too large")));
            }
            let mut bytes = Vec::with_capacity(usize::try_from(size).unwrap_or_default());
            file.take(size).read_to_end(&mut bytes)?;
            Ok(Ok(bytes))
        };
        let bytes =
            if_found(retry_stale(read)).map_err(|error| self.error("read", name, &error))?;
        if bytes.is_none() && name != DESCRIPTOR {
            self.check_mounted()?;
        }
        bytes.transpose()
    }

    fn size(&self, name: &str, _: &Control) -> Result<Option<u64>, Error> {
        let file =
            if_found(self.metadata(name)).map_err(|error| self.error("read", name, &error))?;
        match file.filter(Metadata::is_file) {
            Some(file) => Ok(Some(file.len())),
            None => self.check_mounted().map(|()| None),
        }
    }

    fn delete(&self, name: &str, _: &Control) -> Result<(), Error> {
        self.check_mounted()?;
        let failed = |error| self.error("delete", name, &error);
        if_found(retry_stale(|| fs::remove_file(self.root.join(name)))).map_err(failed)?;
        let mut dir = Path::new(name);
        // Emptied directories are removed, except at the top level. The first that stays is synced.
        while let Some(parent) = dir.parent() {
            dir = parent;
            if dir.iter().count() < 2 || fs::remove_dir(self.root.join(dir)).is_err() {
                break;
            }
        }
        sync_dir(&self.root.join(dir)).map_err(failed)
    }

    fn list(&self, dir: &str, _: &Control) -> Result<Vec<ObjectInfo>, Error> {
        let mut objects = Vec::new();
        self.walk(dir, &mut objects).map_err(|error| self.error("list", dir, &error))?;
        self.check_mounted()?;
        Ok(objects)
    }

    fn children(&self, dir: &str, _: &Control) -> Result<Vec<String>, Error> {
        let entries = self.entries(dir).map_err(|error| self.error("list", dir, &error))?;
        self.check_mounted()?;
        Ok(entries
            .into_iter()
            .map(|(name, is_dir)| if is_dir { name + "/" } else { name })
            .collect())
    }

    fn now_ms(&self) -> Result<Option<u64>, Error> {
        self.check_mounted()?;
        let name = Self::partial_name()?;
        let probe = self.root.join(&name);
        let time = create_new(&probe).and_then(|file| modified_ms(&file.metadata()?));
        let _ = fs::remove_file(&probe);
        match time.map_err(|error| self.error("write", &name, &error)) {
            Err(Error::Full { .. } | Error::Rejected { .. }) => Ok(None),
            time => time.map(Some),
        }
    }
}

/// NFS reports a stale handle if another host has replaced or deleted a file. A new lookup of the
/// path then finds the new file, or none.
pub(super) fn retry_stale<T>(mut operation: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    for _ in 0..STALE_RETRIES {
        match operation() {
            Err(error) if error.kind() == ErrorKind::StaleNetworkFileHandle => {}
            result => return result,
        }
    }
    operation()
}

fn modified_ms(file: &Metadata) -> io::Result<u64> {
    let modified = file.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
    Ok(u64::try_from(modified.as_millis()).unwrap_or(u64::MAX))
}

fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

fn create_root(root: &Path) -> io::Result<()> {
    let root = std::path::absolute(root)?;
    let missing = root.ancestors().take_while(|dir| !dir.exists()).count();
    create_parent(&root.join(DESCRIPTOR))?;
    root.ancestors().skip(1).take(missing).try_for_each(sync_dir)
}

fn create_parent(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), |dir| DirBuilder::new().recursive(true).mode(0o700).create(dir))
}

fn create_new(path: &Path) -> io::Result<File> {
    create_parent(path)?;
    File::options().write(true).create_new(true).mode(0o600).open(path)
}

fn write_new(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = create_new(path)?;
    file.write_all(bytes)?;
    file.sync_all()
}

/// Publishes a file unless its name is taken.
fn link(from: &Path, to: &Path) -> io::Result<()> {
    in_parent(to, || match fs::hard_link(from, to) {
        Err(error) if error.kind() == ErrorKind::NotFound => Err(error),
        // SMB and FAT file systems may have no hard links.
        Err(error) if error.kind() != ErrorKind::AlreadyExists && !to.try_exists()? => {
            fs::rename(from, to)
        }
        Ok(()) | Err(_) => Ok(()),
    })
}

/// Calls `publish` once the parent of `path` exists.
fn in_parent(path: &Path, publish: impl Fn() -> io::Result<()>) -> io::Result<()> {
    let attempt = || create_parent(path).and_then(|()| publish());
    for _ in 0..RENAME_RETRIES {
        match attempt() {
            Err(error)
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::AlreadyExists) => {}
            result => return result,
        }
    }
    attempt()
}

fn sync_dir(dir: &Path) -> io::Result<()> {
    match if_found(retry_stale(|| File::open(dir)?.sync_all())) {
        // Some network file systems do not implement it.
        Err(error) if matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported) => {
            Ok(())
        }
        result => result.map(drop),
    }
}
