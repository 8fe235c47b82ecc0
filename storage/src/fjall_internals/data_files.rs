//! The immutable files of a database, tables and blob files, with the checksums that its manifests record. Read-only.
//!
//! ```text
//! manifest    sections | "TOC!" | count u32 | (offset u64 | size u64 | name size u16 | name) … | trailer
//! trailer     … | offset of "TOC!" u64 | size u64
//! tables      level count u8 | (run count u8 | (table count u32 | (file | base seqno u64) …) …) …
//! blob_files  count u32 | file …
//! file        id u64 | 0 u8 | xxh3 u128                                                       little-endian
//! ```

use std::{
    fs::{self, File},
    io::{self, ErrorKind, Read as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

use nix::fcntl::OFlag;
use xxhash_rust::xxh3::{Xxh3, xxh3_128};

use crate::{
    codec::Cursor,
    disk::bad_blocks::{self, is_data_loss},
    fjall_internals::manifest,
};

const READ_SIZE: usize = 256 << 10;
const ALIGNMENT: usize = 4096;

/// A table or a blob file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DataFile {
    pub(crate) path: PathBuf,
    checksum: u128,
    /// Added to the sequence numbers of a table's rows; `None` for a blob file.
    pub(crate) base_seqno: Option<u64>,
}

/// The entries of a directory that are named by a prefix and a number, ascending; none if it is missing.
pub(crate) fn numbered(directory: &Path, prefix: &str) -> io::Result<Vec<(u64, PathBuf)>> {
    let entries = match fs::read_dir(directory) {
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut found = Vec::new();
    for entry in entries {
        let entry = entry?;
        let name = entry.file_name();
        let number = name.to_str().and_then(|name| name.strip_prefix(prefix)?.parse().ok());
        found.extend(number.map(|number| (number, entry.path())));
    }
    found.sort();
    Ok(found)
}

/// The directory that holds one numbered directory per keyspace.
pub(crate) fn keyspaces_dir(database: &Path) -> PathBuf {
    database.join("keyspaces")
}

/// Whether a keyspace is neither being created nor being deleted.
pub(crate) fn is_live(keyspace: &Path) -> bool {
    keyspace.join("current").exists()
}

/// The files of a keyspace, which may be in use. `None`: its manifest is missing or corrupt.
pub(crate) fn list(keyspace: &Path) -> io::Result<Option<Vec<DataFile>>> {
    let read = |name: &str| bad_blocks::read(&keyspace.join(name), 0, u64::MAX).map(|r| r.bytes);
    loop {
        let current = read("current")?;
        let Some((id, checksum)) = manifest::parse(&current) else { return Ok(None) };
        let manifest = read(&format!("v{id}"))?;
        if xxh3_128(&manifest) == checksum {
            return Ok(parse(keyspace, &manifest));
        }
        if read("current")? == current {
            return Ok(None);
        }
    }
}

/// The files that a manifest names.
pub(crate) fn parse(keyspace: &Path, manifest: &[u8]) -> Option<Vec<DataFile>> {
    let file = |from: &mut Cursor<'_>, directory: &str| {
        let path = keyspace.join(directory).join(from.u64()?.swap_bytes().to_string());
        let checksum = from.version(0)?.u128()?.swap_bytes();
        Some(DataFile { path, checksum, base_seqno: None })
    };
    let mut files = Vec::new();
    let mut tables = section(manifest, b"tables")?;
    for _level in 0..tables.u8()? {
        for _run in 0..tables.u8()? {
            for _table in 0..tables.u32()?.swap_bytes() {
                let table = file(&mut tables, "tables")?;
                files.push(DataFile { base_seqno: Some(tables.u64()?.swap_bytes()), ..table });
            }
        }
    }
    let mut blobs = section(manifest, b"blob_files")?;
    for _ in 0..blobs.u32()?.swap_bytes() {
        files.push(file(&mut blobs, "blobs")?);
    }
    Some(files)
}

fn section<'a>(manifest: &'a [u8], name: &[u8]) -> Option<Cursor<'a>> {
    let number = |from: &mut Cursor<'_>| usize::try_from(from.u64()?.swap_bytes()).ok();
    let start = number(&mut Cursor::new(manifest.last_chunk::<16>()?))?;
    let mut contents = Cursor::new(manifest.get(start..)?.strip_prefix(b"TOC!")?);
    for _ in 0..contents.u32()?.swap_bytes() {
        let (offset, size) = (number(&mut contents)?, number(&mut contents)?);
        let name_size = contents.u16()?.swap_bytes();
        if contents.take(name_size.into())? == name {
            return Some(Cursor::new(manifest.get(offset..)?.get(..size)?));
        }
    }
    None
}

impl DataFile {
    /// Reads the file, past the page cache where possible, and returns what is wrong with it. `on_read` gets the size of
    /// each read, and may cancel.
    pub(crate) fn verify(
        &self,
        on_read: &mut dyn FnMut(u64) -> io::Result<()>,
    ) -> io::Result<Option<String>> {
        let checksum = match self.hash(OFlag::O_DIRECT, on_read) {
            Err(e) if e.kind() == ErrorKind::InvalidInput => self.hash(OFlag::empty(), on_read),
            checksum => checksum,
        };
        match checksum {
            Ok(checksum) => Ok((checksum != self.checksum).then(|| "checksum mismatch".to_owned())),
            Err(e) if is_data_loss(&e) => Ok(Some(e.to_string())),
            Err(e) => Err(e),
        }
    }

    fn hash(
        &self,
        flags: OFlag,
        on_read: &mut dyn FnMut(u64) -> io::Result<()>,
    ) -> io::Result<u128> {
        let mut file = File::options().read(true).custom_flags(flags.bits()).open(&self.path)?;
        let mut buffer = vec![0; READ_SIZE + ALIGNMENT];
        let start = buffer.as_ptr().align_offset(ALIGNMENT);
        let buffer = buffer.split_at_mut(start).1.split_at_mut(READ_SIZE).0;
        let (mut hash, mut left) = (Xxh3::new(), file.metadata()?.len());
        while left > 0 {
            let size = file.read(buffer)?;
            if size == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            hash.update(buffer.split_at(size).0);
            left = left.saturating_sub(size as u64);
            on_read(size as u64)?;
        }
        Ok(hash.digest128())
    }
}
