//! WAL files, stored next to the log database: `log.0.wal`, `log.1.wal` …

use std::{
    collections::BTreeMap,
    fs::{self, File, OpenOptions},
    hash::{BuildHasher as _, RandomState},
    io::{self, ErrorKind},
    os::unix::fs::{FileExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};

use bytes::Bytes;
use nix::fcntl::OFlag;

use super::{
    record::{Append, BLOCK_SIZE, Record, RecordHeader, encode_aligned, records},
    zeroed_tail::{FILLER, ZeroBlocks, find_zeroed, starts_with_zeros},
};
use crate::{
    data_dir::sync_dir,
    disk::bad_blocks::{self, Contents},
    error::OpenError,
    keyspace::raft_log::log_meta::WalRow,
};

/// Large enough that a loaded single node purges most entries before the file fills.
pub(super) const FILE_SIZE: u64 = 16 << 20;
/// Bytes checked or filled per step.
const CHUNK_SIZE: usize = 256 << 10;

fn path_of(database: &Path, number: u16) -> PathBuf {
    database.with_added_extension(format!("{number}.wal"))
}

/// Creates or reuses a file and writes an empty first record. Returns `None` if the file system
/// lacks direct I/O.
pub(super) fn initialize(
    database: &Path,
    number: u16,
    head: RecordHeader,
) -> Result<Option<File>, OpenError> {
    let path = path_of(database, number);
    let begun = || -> io::Result<File> {
        preallocate(&path)?;
        let flags = OFlag::O_DIRECT | OFlag::O_DSYNC;
        let file = OpenOptions::new().write(true).custom_flags(flags.bits()).open(&path)?;
        let nonzero_count = ZeroBlocks::default().nonzero_after(0, BLOCK_SIZE as u64);
        let (buffer, range) = encode_aligned(head, &[], nonzero_count, Vec::new());
        file.write_all_at(buffer.get(range).unwrap_or_default(), 0)?;
        Ok(file)
    };
    match begun() {
        Ok(file) => Ok(Some(file)),
        Err(e) if e.kind() == ErrorKind::InvalidInput => remove(database, number).map(|()| None),
        Err(source) => Err(OpenError::Io { path: path.clone(), source }),
    }
}

/// Fills missing, unreadable or zeroed ranges so that later writes allocate nothing. The file must
/// hold no needed records.
fn preallocate(path: &Path) -> io::Result<()> {
    let file = OpenOptions::new().create(true).truncate(false).write(true).open(path)?;
    let filler = vec![FILLER; CHUNK_SIZE];
    for offset in (0..FILE_SIZE).step_by(CHUNK_SIZE) {
        let chunk = bad_blocks::read(path, offset, CHUNK_SIZE as u64)?.bytes;
        if chunk.len() < CHUNK_SIZE || chunk.chunks(BLOCK_SIZE).any(starts_with_zeros) {
            file.write_all_at(&filler, offset)?;
        }
    }
    file.sync_all()?;
    path.parent().map_or(Ok(()), sync_dir)
}

/// Removes an unused WAL file.
pub(super) fn remove(database: &Path, number: u16) -> Result<(), OpenError> {
    let path = path_of(database, number);
    match fs::remove_file(&path) {
        Err(e) if e.kind() != ErrorKind::NotFound => Err(OpenError::Io { path, source: e }),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// A non-zero value that clients cannot guess.
pub(super) fn salt() -> u64 {
    RandomState::new().hash_one(()) | 1
}

/// The contents recovered from a WAL file.
pub(crate) struct RecoveredWal {
    /// Appends after the checkpoint, by number.
    pub(super) appends: BTreeMap<u64, Append>,
    /// The lifetime record count.
    pub(super) records: u64,
}

/// Reads and verifies a file. Only the last, unacknowledged record may be torn; any other gap is
/// corruption. An unreadable block matters only where a needed record may be.
pub(crate) fn read(database: &Path, number: u16, row: WalRow) -> Result<RecoveredWal, OpenError> {
    if row.salt == 0 {
        return Ok(RecoveredWal { appends: BTreeMap::new(), records: row.records });
    }
    let path = path_of(database, number);
    let Contents { bytes, has_bad_blocks } = bad_blocks::read(&path, 0, FILE_SIZE)
        .map_err(|source| OpenError::Io { path: path.clone(), source })?;
    let bytes = Bytes::from(bytes);
    let (found, begun) = records(&bytes, row.salt);
    let newest = found.iter().max_by_key(|record| record.head.number);
    let zeroed = newest.and_then(|newest| {
        let nonzero_count = if has_bad_blocks { u32::MAX } else { newest.nonzero_count? };
        find_zeroed(&bytes, newest, nonzero_count)
    });
    let last_intact = newest.map(|record| record.head.number);
    let last = last_intact.unwrap_or(0).max(row.records);
    let mut appends = numbered(found).split_off(&(row.checkpoint + 1));
    let next = (row.checkpoint + 1..).find(|at| !appends.contains_key(at)).unwrap_or(u64::MAX);
    let after_gap = appends.split_off(&next);
    let corruption = if last_intact.is_none() && has_bad_blocks {
        Some("file is unreadable".to_owned())
    } else if last_intact.is_none() {
        Some("file is missing or belongs to another run".to_owned())
    } else if bytes.len() as u64 != FILE_SIZE {
        Some(format!("file is truncated to {} of {FILE_SIZE} bytes", bytes.len()))
    } else if let Some((found, _)) = after_gap.first_key_value() {
        Some(format!("append {next} is missing before {found}"))
    } else if begun > last + 1 || (begun > last && has_bad_blocks) {
        Some(format!("records {} to {begun} are invalid", last + 1))
    } else {
        zeroed.map(|at| {
            format!("the block at byte {at}, after the last intact record, is zeroed or unreadable")
        })
    };
    match corruption {
        Some(reason) => Err(OpenError::Corrupt { path, reason }),
        None => Ok(RecoveredWal { appends, records: last }),
    }
}

fn numbered(records: Vec<Record>) -> BTreeMap<u64, Append> {
    records.into_iter().flat_map(|record| (record.head.first..).zip(record.appends)).collect()
}

/// All intact appends of a file that may be corrupt, by number.
pub(crate) fn salvage(
    database: &Path,
    number: u16,
    salt: u64,
) -> io::Result<BTreeMap<u64, Append>> {
    let bytes = bad_blocks::read(&path_of(database, number), 0, FILE_SIZE)?.bytes;
    Ok(numbered(records(&bytes.into(), salt).0))
}

/// The salt in a file's first used block, provided that an intact record has it.
pub(crate) fn stored_salt(database: &Path, number: u16) -> io::Result<Option<u64>> {
    let bytes = Bytes::from(bad_blocks::read(&path_of(database, number), 0, FILE_SIZE)?.bytes);
    let mut starts = bytes.chunks(BLOCK_SIZE).filter_map(|block| block.first_chunk().copied());
    let salt = starts.find(|start| *start != [FILLER; 8]).map(u64::from_be_bytes);
    Ok(salt.filter(|salt| !records(&bytes, *salt).0.is_empty()))
}
