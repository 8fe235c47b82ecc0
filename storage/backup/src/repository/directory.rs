//! Stores each object as a file that only its owner can read.

use std::{
    fs::{self, DirBuilder, File},
    io::{self, ErrorKind, Read as _, Write as _},
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
    time::UNIX_EPOCH,
};

use super::{
    DESCRIPTOR, Error, MAX_STORED_BYTES, ObjectInfo, Store, corrupt, is_valid_segment, random,
    unavailable,
};

/// Files are written here and then renamed.
pub(super) const PARTIAL: &str = ".partial/";
/// Retries of a rename whose target directory was removed by a concurrent delete.
const RENAME_RETRIES: u32 = 100;

pub(super) struct Directory {
    pub(super) root: PathBuf,
}

impl Directory {
    fn error(&self, verb: &str, name: &str, error: &io::Error) -> Error {
        unavailable(verb, self.root.join(name).display(), error)
    }

    /// An unmounted volume must not look like an empty repository, or fill the disk below it.
    fn check_mounted(&self) -> Result<(), Error> {
        let found = fs::metadata(self.root.join(DESCRIPTOR));
        found.map(drop).map_err(|error| self.error("access", DESCRIPTOR, &error))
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
        let partial = self.root.join(format!("{PARTIAL}{:032x}", u128::from_le_bytes(random()?)));
        let written = write_new(&partial, bytes)
            .and_then(|()| publish(&partial, &self.root.join(name)))
            .and_then(|()| self.sync_parents(name));
        // It is already gone after a rename. Pruning removes it if this fails.
        let _ = fs::remove_file(&partial);
        written.map_err(|error| self.error("write", name, &error))
    }

    fn sync_parents(&self, name: &str) -> io::Result<()> {
        Path::new(name).ancestors().skip(1).try_for_each(|dir| sync_dir(&self.root.join(dir)))
    }

    fn walk(&self, dir: &str, objects: &mut Vec<ObjectInfo>) -> io::Result<()> {
        for entry in if_found(fs::read_dir(self.root.join(dir)))?.into_iter().flatten() {
            let Some(entry) = if_found(entry)? else { break };
            let segment = entry.file_name();
            let Some(segment) = segment.to_str().filter(|segment| is_valid_segment(segment)) else {
                continue;
            };
            let Some(metadata) = if_found(fs::metadata(entry.path()))? else { continue };
            if metadata.is_file() {
                let modified = metadata.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
                let modified_ms = u64::try_from(modified.as_millis()).unwrap_or(u64::MAX);
                let name = format!("{dir}{segment}");
                objects.push(ObjectInfo { name, size: metadata.len(), modified_ms });
            } else if if_found(entry.file_type())?.is_some_and(|kind| kind.is_dir()) {
                // Links to directories are skipped, so that pruning does not delete through them.
                self.walk(&format!("{dir}{segment}/"), objects)?;
            }
        }
        Ok(())
    }
}

impl Store for Directory {
    fn initialize(&self, descriptor: &[u8]) -> Result<(), Error> {
        let is_empty = create_root(&self.root).and_then(|()| self.is_empty());
        if !is_empty.map_err(|error| self.error("create", "", &error))? {
            return Ok(());
        }
        self.write(DESCRIPTOR, descriptor, |from, to| match fs::hard_link(from, to) {
            // SMB and FAT file systems may have no hard links.
            Err(error) if error.kind() != ErrorKind::AlreadyExists && !to.try_exists()? => {
                fs::rename(from, to)
            }
            Ok(()) | Err(_) => Ok(()),
        })
    }

    fn put(&self, name: &str, bytes: &[u8]) -> Result<(), Error> {
        self.check_mounted()?;
        self.write(name, bytes, rename)
    }

    fn get(&self, name: &str) -> Result<Option<Vec<u8>>, Error> {
        let failed = |error| self.error("read", name, &error);
        let Some(file) = if_found(File::open(self.root.join(name))).map_err(failed)? else {
            return if name == DESCRIPTOR { Ok(None) } else { self.check_mounted().map(|()| None) };
        };
        let size = file.metadata().map_err(failed)?.len();
        if size > MAX_STORED_BYTES {
            return Err(corrupt(name, "too large"));
        }
        let mut bytes = Vec::with_capacity(usize::try_from(size).unwrap_or_default());
        file.take(size).read_to_end(&mut bytes).map_err(failed)?;
        Ok(Some(bytes))
    }

    fn delete(&self, name: &str) -> Result<(), Error> {
        self.check_mounted()?;
        let failed = |error| self.error("delete", name, &error);
        if_found(fs::remove_file(self.root.join(name))).map_err(failed)?;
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

    fn list(&self, dir: &str) -> Result<Vec<ObjectInfo>, Error> {
        let mut objects = Vec::new();
        self.walk(dir, &mut objects).map_err(|error| self.error("list", dir, &error))?;
        self.check_mounted()?;
        Ok(objects)
    }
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

fn write_new(path: &Path, bytes: &[u8]) -> io::Result<()> {
    create_parent(path)?;
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
    file.write_all(bytes)?;
    file.sync_all()
}

fn rename(from: &Path, to: &Path) -> io::Result<()> {
    let attempt = || create_parent(to).and_then(|()| fs::rename(from, to));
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
    match if_found(File::open(dir).and_then(|dir| dir.sync_all())) {
        // Some network file systems do not implement it.
        Err(error) if matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported) => {
            Ok(())
        }
        result => result.map(drop),
    }
}
