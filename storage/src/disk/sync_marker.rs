//! Sync markers (`log.synced`, `state.synced`) record a database's last fsynced commit, to detect
//! lost writes.
//!
//! ```text
//! <root>/log.synced    0    "JSYN" | first u64 | last u64 | crc32 u32     big-endian
//!                      512  a second record; the two are written alternately
//! ```
//!
//! The marker is written after each fsync but not fsynced itself: a stale marker is still a valid
//! lower bound. A torn record is ignored. `first` is the first commit that the file tracks. The
//! file is durable before that commit, so a journal with commits but no marker is corruption.

use std::{
    fs::{File, OpenOptions},
    io::{self, ErrorKind},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    time::UNIX_EPOCH,
};

use fjall::{Keyspace, OwnedWriteBatch};

use crate::{
    codec::{Writer, parse_exact},
    data_dir::sync_dir,
    error::OpenError,
    keyspace::commit,
};

const MAGIC: u32 = u32::from_be_bytes(*b"JSYN");
const RECORD_SIZE: usize = 24;
/// Separate sectors, so that one write cannot tear both.
const RECORD_OFFSETS: [u64; 2] = [0, 512];

/// The contents of a marker file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SyncMarker {
    /// Commits from this number on must be consecutive.
    pub(crate) first: u64,
    /// All commits up to this number were fsynced.
    pub(crate) last: u64,
}

impl SyncMarker {
    /// The marker file does not exist.
    pub(crate) const MISSING: Self = Self { first: u64::MAX, last: 0 };
}

/// The path of a database's marker file.
pub(crate) fn path_of(database: &Path) -> PathBuf {
    database.with_added_extension("synced")
}

/// Reads a database's marker.
pub(crate) fn read(database: &Path) -> Result<SyncMarker, OpenError> {
    let path = path_of(database);
    read_records(&path).map_err(|source| OpenError::Io { path, source })
}

/// The wall-clock time of the last fsync, in Unix ms, if known.
pub(crate) fn written_ms(database: &Path) -> Option<i64> {
    let at = path_of(database).metadata().and_then(|file| file.modified()).ok()?;
    i64::try_from(at.duration_since(UNIX_EPOCH).ok()?.as_millis()).ok()
}

fn read_records(path: &Path) -> io::Result<SyncMarker> {
    let file = match File::open(path) {
        Ok(file) => file,
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(SyncMarker::MISSING),
        Err(e) => return Err(e),
    };
    let mut best = SyncMarker::default();
    for offset in RECORD_OFFSETS {
        let mut record = [0; RECORD_SIZE];
        match file.read_exact_at(&mut record, offset) {
            Ok(()) => {}
            Err(e) if e.kind() == ErrorKind::UnexpectedEof => continue,
            Err(e) => return Err(e),
        }
        if let Some(synced) = decode(&record).filter(|synced| synced.last >= best.last) {
            best = synced;
        }
    }
    Ok(best)
}

fn encode(synced: SyncMarker) -> Vec<u8> {
    let body = Writer::with_capacity(RECORD_SIZE).u32(MAGIC).u64(synced.first).u64(synced.last);
    let body = body.finish();
    let sum = crc32fast::hash(&body);
    Writer::from_vec(body).u32(sum).finish()
}

pub(crate) fn decode(record: &[u8]) -> Option<SyncMarker> {
    let (body, _) = record.split_last_chunk::<4>()?;
    let parsed = parse_exact(commit::NAME, "synced", record, |record| {
        let magic = record.u32().filter(|magic| *magic == MAGIC);
        let synced = magic.and(Some(SyncMarker { first: record.u64()?, last: record.u64()? }));
        synced.filter(|_| record.u32() == Some(crc32fast::hash(body)))
    });
    parsed.ok()
}

/// Numbers an open database's commits and maintains its marker.
pub(crate) struct CommitTracker {
    file: File,
    path: PathBuf,
    first: u64,
    last: u64,
    /// The offsets of the next two writes.
    offsets: [u64; 2],
    failed: bool,
}

impl CommitTracker {
    /// `stored` is the last commit number found in the opened database.
    pub(crate) fn open(database: &Path, stored: Option<u64>) -> Result<Self, OpenError> {
        let path = path_of(database);
        let synced = read(database)?;
        let last = stored.unwrap_or(synced.last);
        if last < synced.last {
            let reason = format!("last commit is {last}, but commit {} was synced", synced.last);
            return Err(OpenError::Corrupt { path: database.to_owned(), reason });
        }
        let is_new = synced == SyncMarker::MISSING;
        let first = if is_new { last + 1 } else { synced.first };
        let failed = |source| OpenError::Io { path: path.clone(), source };
        let file = OpenOptions::new().create(true).truncate(false).write(true).open(&path);
        let file = file.map_err(failed)?;
        let mut commits =
            Self { file, path: path.clone(), first, last, offsets: RECORD_OFFSETS, failed: false };
        if is_new {
            for _ in RECORD_OFFSETS {
                commits.write().map_err(failed)?;
            }
            commits.file.sync_all().map_err(failed)?;
            path.parent().map_or(Ok(()), sync_dir).map_err(failed)?;
        }
        Ok(commits)
    }

    /// The number of the last commit.
    pub(crate) fn last(&self) -> u64 {
        self.last
    }

    /// Adds the next commit number as the batch's last row.
    pub(crate) fn stamp(&self, batch: &mut OwnedWriteBatch, keyspace: &Keyspace) {
        batch.insert(keyspace, commit::KEY, commit::encode(self.last + 1));
    }

    /// Records that the last stamped batch is in the journal.
    pub(crate) fn committed(&mut self) {
        self.last += 1;
    }

    /// Records that all commits are fsynced.
    pub(crate) fn synced(&mut self) {
        if let Err(e) = self.write()
            && !self.failed
        {
            // This only weakens lost-write detection at the next startup.
            self.failed = true;
            tracing::warn!(path = %self.path.display(), error = %e, "failed to write sync marker");
        }
    }

    fn write(&mut self) -> io::Result<()> {
        let record = encode(SyncMarker { first: self.first, last: self.last });
        let [offset, next] = self.offsets;
        self.offsets = [next, offset];
        self.file.write_all_at(&record, offset)
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use std::fs;

    use super::*;

    #[test]
    fn marker_survives_either_torn_record() {
        let dir = tempfile::tempdir().unwrap();
        let database = dir.path().join("log");
        let mut commits = CommitTracker::open(&database, Some(6)).unwrap();
        for _ in 0..5 {
            commits.committed();
            commits.synced();
        }
        assert_eq!(read(&database).unwrap(), SyncMarker { first: 7, last: 11 });
        let path = path_of(&database);
        assert!(path.ends_with("log.synced"));
        let whole = fs::read(&path).unwrap();
        let mut seen = Vec::new();
        for offset in RECORD_OFFSETS {
            let mut torn = whole.clone();
            let start = usize::try_from(offset).unwrap();
            torn.splice(start + 12..start + RECORD_SIZE, [0; 12]);
            fs::write(&path, torn).unwrap();
            seen.push(read(&database).unwrap().last);
        }
        seen.sort_unstable();
        assert_eq!(seen, [10, 11]);
        for size in 0..whole.len() {
            fs::write(&path, whole.split_at(size).0).unwrap();
            assert!(read(&database).unwrap().last <= 11);
        }
    }

    #[test]
    fn database_behind_marker_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let database = dir.path().join("log");
        let mut commits = CommitTracker::open(&database, None).unwrap();
        commits.committed();
        commits.committed();
        commits.synced();
        assert_eq!(read(&database).unwrap(), SyncMarker { first: 1, last: 2 });
        let rejected = CommitTracker::open(&database, Some(1)).map(|_| ()).unwrap_err().to_string();
        assert!(rejected.contains("last commit is 1, but commit 2 was synced"), "{rejected}");
        fs::remove_file(path_of(&database)).unwrap();
        assert_eq!(CommitTracker::open(&database, Some(1)).unwrap().last, 1);
        assert_eq!(read(&database).unwrap(), SyncMarker { first: 2, last: 1 });
    }

    #[test]
    fn database_without_commit_numbers_is_accepted() {
        let dir = tempfile::tempdir().unwrap();
        let database = dir.path().join("log");
        let mut commits = CommitTracker::open(&database, None).unwrap();
        commits.committed();
        commits.synced();
        assert_eq!(CommitTracker::open(&database, None).unwrap().last, 1);
    }
}
