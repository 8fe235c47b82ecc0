//! A read-only reader of Pebble databases (docs/internals/wukongim-directories.md).
//!
//! Corruption is no error. The reader returns all that it can verify, and records the keys that
//! may be affected, so that the caller can look for them in another replica.

mod block;
mod manifest;
mod memtable;
mod records;
mod scan;
mod table;
#[cfg(test)]
mod tests;
mod tombstones;

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::ErrorKind,
    path::{Path, PathBuf},
    sync::Mutex,
};

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use nix::{
    errno::Errno,
    fcntl::{FcntlArg, fcntl},
    libc,
};

pub(crate) use self::scan::Scan;
use self::{manifest::Manifest, memtable::Memtable, table::Table, tombstones::Tombstones};
use crate::parallel::lock;

const FORMAT: u64 = 14;
/// For logs and manifests, which are read whole. WuKongIM rotates both at 128 MiB or less.
const FILE_SIZE_MAX: u64 = 2 << 30;

/// The kinds of entries.
const DELETE: u64 = 0;
const SET: u64 = 1;
const DELETE_RANGE: u64 = 15;
const SET_WITH_DELETE: u64 = 18;

fn has_checksum(bytes: &[u8], stored: u64) -> bool {
    // A fuzzer cannot compute checksums.
    cfg!(fuzzing)
        || stored == u64::from(crc32c::crc32c(bytes).rotate_right(15).wrapping_add(0xa282_ead8))
}

/// An inclusive range of keys.
#[derive(Clone, Debug)]
pub(crate) struct Span {
    first: Vec<u8>,
    last: Vec<u8>,
}

impl Span {
    pub(crate) fn all() -> Self {
        Self::prefixes(&[], &[])
    }

    /// The keys that start with `first`, with `last`, or with anything between.
    pub(crate) fn prefixes(first: &[u8], last: &[u8]) -> Self {
        Self { first: first.to_vec(), last: [last, &[0xff; 32]].concat() }
    }

    fn overlaps(&self, other: &Self) -> bool {
        self.first <= other.last && other.first <= self.last
    }
}

#[derive(Default)]
pub(crate) struct Db {
    pub(crate) dir: PathBuf,
    /// Sorted by their first keys. Versions decide between tables, so levels do not matter.
    tables: Vec<Table>,
    memtable: Vec<(Vec<u8>, Bytes)>,
    tombstones: Tombstones,
    /// The corrupt or missing files found so far, and the keys that each may have lost.
    corruption: Mutex<BTreeMap<PathBuf, Span>>,
    /// Keeps a server from starting.
    _lock: Option<File>,
}

impl Db {
    /// Fails if the database is in use, has another format or may not be read.
    pub(crate) fn open(dir: &Path) -> anyhow::Result<Self> {
        let mut db = Self { dir: dir.to_owned(), _lock: lock_shared(dir)?, ..Self::default() };
        check_format(dir)?;
        let names = file_names(dir)?;
        let numbered = |suffix: &str| -> BTreeMap<u64, PathBuf> {
            let file =
                |name: &String| Some((name.strip_suffix(suffix)?.parse().ok()?, dir.join(name)));
            names.iter().filter_map(file).collect()
        };
        let (logs, tables) = (numbered(".log"), numbered(".sst"));
        let newest = names.iter().rfind(|name| name.starts_with("MANIFEST-")).map(String::as_str);
        let path = dir.join(marker(&names, "marker.manifest.").or(newest).unwrap_or("MANIFEST"));
        let mut manifest = Manifest::default();
        if db.read_records(&path, None, |record| manifest.apply(record))?
            && !logs.contains_key(&manifest.first_log)
        {
            db.record_corruption(&dir.join(format!("{:06}.log", manifest.first_log)), Span::all());
        }
        if !(db.is_intact(&Span::all()) && manifest.tables.keys().all(|n| tables.contains_key(n))) {
            // The manifest may have lost the records that added the other tables.
            tables
                .keys()
                .for_each(|number| _ = manifest.tables.entry(*number).or_insert(Span::all()));
        }
        let mut memtable = Memtable::default();
        for (number, path) in logs.range(manifest.first_log..) {
            db.read_records(path, Some(*number), |batch| memtable.apply(batch))?;
        }
        for (number, span) in manifest.tables {
            let path = dir.join(format!("{number:06}.sst"));
            open_if_present(&path)?;
            match Table::open(path.clone(), span.clone(), &mut memtable.tombstones) {
                Some(table) => db.tables.push(table),
                None => db.record_corruption(&path, span),
            }
        }
        db.tables.sort_by(|a, b| a.span.first.cmp(&b.span.first));
        (db.memtable, db.tombstones) = (memtable.blocks(), Tombstones::new(memtable.tombstones));
        Ok(db)
    }

    /// Returns whether the file is intact.
    fn read_records(
        &self,
        path: &Path,
        log_number: Option<u64>,
        visit: impl FnMut(&[u8]) -> Option<()>,
    ) -> anyhow::Result<bool> {
        let size = open_if_present(path)?.and_then(|file| Some(file.metadata().ok()?.len()));
        ensure!(size <= Some(FILE_SIZE_MAX), "{} exceeds the limit of 2 GiB", path.display());
        let is_intact = fs::read(path).is_ok_and(|file| records::read(&file, log_number, visit));
        if !is_intact {
            self.record_corruption(path, Span::all());
        }
        Ok(is_intact)
    }

    fn record_corruption(&self, path: &Path, span: Span) {
        let mut corruption = lock(&self.corruption);
        let known = corruption.remove(path).unwrap_or_else(|| span.clone());
        let (first, last) = (span.first.min(known.first), span.last.max(known.last));
        corruption.insert(path.to_owned(), Span { first, last });
    }

    /// Whether no key of a span is lost. Call it after scanning the span.
    pub(crate) fn is_intact(&self, span: &Span) -> bool {
        !lock(&self.corruption).values().any(|lost| lost.overlaps(span))
    }

    pub(crate) fn corrupt_files(&self) -> Vec<PathBuf> {
        lock(&self.corruption).keys().cloned().collect()
    }
}

/// The newest value of a marker, whose file is named `marker.NAME.COUNTER.VALUE`.
fn marker<'a>(names: &'a [String], prefix: &str) -> Option<&'a str> {
    names.iter().rev().find_map(|name| Some(name.strip_prefix(prefix)?.split_once('.')?.1))
}

pub(crate) fn check_format(dir: &Path) -> anyhow::Result<()> {
    let names = file_names(dir)?;
    let format =
        marker(&names, "marker.format-version.").and_then(|it| it.parse().ok()).unwrap_or(FORMAT);
    ensure!(
        format == FORMAT,
        "{} has Pebble format {format}; only format {FORMAT}, which WuKongIM v2.2.0 to v2.2.5 write, can be read",
        dir.display()
    );
    Ok(())
}

/// The sorted names in a directory, which may be missing.
pub(crate) fn file_names(dir: &Path) -> anyhow::Result<Vec<String>> {
    let name = |entry: fs::DirEntry| entry.file_name().to_string_lossy().into_owned();
    let mut names = match fs::read_dir(dir).and_then(|all| all.map(|it| it.map(name)).collect()) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        names => names.with_context(|| format!("cannot list {}", dir.display()))?,
    };
    names.sort();
    Ok(names)
}

/// Fails for a problem that is not corruption, such as a missing permission.
pub(crate) fn open_if_present(path: &Path) -> anyhow::Result<Option<File>> {
    // A pipe or a device would block, or never end.
    ensure!(path.is_file() || !path.exists(), "{} is not a regular file", path.display());
    match File::open(path) {
        Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::EIO)) => Ok(None),
        file => file.map(Some).with_context(|| format!("cannot read {}", path.display())),
    }
}

/// Takes a read lock, which conflicts with a server's lock and needs no write access.
pub(crate) fn lock_shared(dir: &Path) -> anyhow::Result<Option<File>> {
    let Some(file) = open_if_present(&dir.join("LOCK"))? else { return Ok(None) };
    let l_type = libc::F_RDLCK.try_into()?;
    let whole = libc::flock { l_type, l_whence: 0, l_start: 0, l_len: 0, l_pid: 0 };
    // Other errors mean that the file system has no locks, so no server can use it.
    if let Err(Errno::EAGAIN | Errno::EACCES) = fcntl(&file, FcntlArg::F_OFD_SETLK(&whole)) {
        bail!("{} is locked by a running WuKongIM; stop it first", dir.display());
    }
    Ok(Some(file))
}
