//! Stages plugin uploads, one at a time (docs/plugins.md#installing). Chunks go to a temporary file
//! in the plugin directory, which is renamed when complete.

use std::{
    collections::BTreeMap,
    fs,
    io::{self, Read as _},
    os::unix::fs::{FileExt as _, OpenOptionsExt as _},
    path::PathBuf,
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use jindou_api::{PLUGIN_PIECE_SIZE, PLUGIN_SIZE_MAX, PLUGIN_TOO_LARGE, is_plugin_name};

/// The file name of an incomplete upload.
const DRAFT: &str = ".upload";
/// An upload idle for this long may be replaced by another.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// Bytes between fsyncs; a single large fsync would stall other users of the disk.
const SYNC_SIZE: u64 = 1 << 20;
/// The ELF magic, and the header length that identifies the architecture.
const ELF: &[u8] = b"\x7fELF";
const ELF_HEAD_SIZE: usize = 20;

/// The upload in progress, if any.
pub struct Uploads {
    folder: PathBuf,
    current: Mutex<Option<Current>>,
}

struct Current {
    id: u64,
    name: String,
    file: fs::File,
    /// The sizes of the received chunks, by offset.
    pieces: BTreeMap<u64, u64>,
    /// Bytes written since the last fsync.
    unsynced: u64,
    touched: Instant,
    has_name: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum UploadError {
    #[error("another plugin is being installed: try again when it is done")]
    Busy,
    #[error("invalid plugin file name")]
    Name,
    #[error("{PLUGIN_TOO_LARGE}")]
    TooLarge,
    #[error("not an executable for this machine")]
    NoProgram,
    #[error("incomplete upload: send the file again")]
    Broken,
    #[error("failed to write the file: {0}")]
    Io(#[from] io::Error),
}

impl Uploads {
    /// Removes any upload left by a crash. The directory need not exist yet.
    pub fn new(folder: PathBuf) -> Self {
        // Usually there is none.
        let _ = fs::remove_file(folder.join(DRAFT));
        Self { folder, current: Mutex::new(None) }
    }

    fn current(&self) -> MutexGuard<'_, Option<Current>> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Writes a chunk. Offset 0 starts the upload; the other chunks may arrive in any order.
    pub fn put(&self, id: u64, name: &str, offset: u64, piece: &[u8]) -> Result<(), UploadError> {
        let mut slot = self.current();
        if offset == 0 && slot.as_ref().is_none_or(|current| current.id != id) {
            if slot.as_ref().is_some_and(|current| current.touched.elapsed() < IDLE_MAX) {
                return Err(UploadError::Busy);
            }
            *slot = Some(self.begin(id, name, piece)?);
        }
        let current = slot.as_mut().filter(|current| current.id == id && !current.has_name);
        let current = current.ok_or(UploadError::Broken)?;
        let size = piece.len() as u64;
        if offset.saturating_add(size) > PLUGIN_SIZE_MAX {
            return Err(UploadError::TooLarge);
        }
        current.file.write_all_at(piece, offset)?;
        current.pieces.insert(offset, size);
        current.unsynced += size;
        if current.unsynced >= SYNC_SIZE {
            current.file.sync_data()?;
            current.unsynced = 0;
        }
        current.touched = Instant::now();
        Ok(())
    }

    fn begin(&self, id: u64, name: &str, first: &[u8]) -> Result<Current, UploadError> {
        if !is_plugin_name(name) {
            return Err(UploadError::Name);
        }
        if !is_program(first)? {
            return Err(UploadError::NoProgram);
        }
        let path = self.folder.join(DRAFT);
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error.into()),
            _ => {}
        }
        let mut options = fs::OpenOptions::new();
        let file = options.read(true).write(true).create_new(true).mode(0o700).open(path)?;
        let (name, touched) = (name.to_owned(), Instant::now());
        let pieces = BTreeMap::new();
        Ok(Current { id, name, file, pieces, unsynced: 0, touched, has_name: false })
    }

    /// Renames a complete upload into place, after which it is supervised.
    pub fn place(&self, id: u64, size: u64) -> Result<(), UploadError> {
        let mut slot = self.current();
        let current =
            slot.as_mut().filter(|current| current.id == id && current.size() == Some(size));
        let current = current.ok_or(UploadError::Broken)?;
        if !current.has_name {
            current.file.sync_all()?;
            // Reopen read-only: a file open for writing cannot be executed.
            current.file = fs::File::open(self.folder.join(DRAFT))?;
            fs::rename(self.folder.join(DRAFT), self.folder.join(&current.name))?;
            fs::File::open(&self.folder)?.sync_all()?;
            current.has_name = true;
            tracing::info!(plugin = current.name, size, "plugin installed");
        }
        current.touched = Instant::now();
        Ok(())
    }

    /// Reads a chunk for another node.
    pub fn read(&self, id: u64, offset: u64) -> Result<Vec<u8>, UploadError> {
        let mut slot = self.current();
        let current = slot.as_mut().filter(|current| current.id == id);
        let current = current.ok_or(UploadError::Broken)?;
        current.touched = Instant::now();
        let rest = usize::try_from(current.size().unwrap_or(0).saturating_sub(offset))
            .unwrap_or(usize::MAX);
        let mut piece = vec![0; rest.min(PLUGIN_PIECE_SIZE)];
        current.file.read_exact_at(&mut piece, offset)?;
        Ok(piece)
    }

    /// Ends the upload, deleting the file unless it was committed.
    pub fn end(&self, id: u64) {
        let mut slot = self.current();
        if let Some(current) = slot.take_if(|current| current.id == id)
            && !current.has_name
        {
            // On failure, the next upload removes it.
            let _ = fs::remove_file(self.folder.join(DRAFT));
        }
    }
}

impl Current {
    /// The file size; `None` if there are gaps.
    fn size(&self) -> Option<u64> {
        let mut end = 0;
        self.pieces
            .iter()
            .all(|(offset, size)| *offset == std::mem::replace(&mut end, offset + size))
            .then_some(end)
    }
}

/// Whether the first bytes indicate a script, or an ELF binary for the server's architecture.
fn is_program(first: &[u8]) -> io::Result<bool> {
    if first.starts_with(b"#!") {
        return Ok(true);
    }
    let mut own = [0; ELF_HEAD_SIZE];
    fs::File::open("/proc/self/exe")?.read_exact(&mut own)?;
    // ELF class and byte order, then the machine type.
    let machine = |head: &[u8]| Some((head.get(4..6)?.to_vec(), head.get(18..20)?.to_vec()));
    Ok(first.starts_with(ELF) && machine(first) == machine(&own))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

    use super::*;

    fn files(folder: &tempfile::TempDir) -> Vec<String> {
        let files = fs::read_dir(folder.path()).unwrap();
        files.map(|file| file.unwrap().file_name().into_string().unwrap()).collect()
    }

    #[test]
    fn a_file_has_its_name_when_it_is_whole() {
        let folder = tempfile::tempdir().unwrap();
        let uploads = Uploads::new(folder.path().to_owned());
        uploads.put(1, "a.wkp", 0, b"#!/bin").unwrap();
        uploads.put(1, "a.wkp", 10, b"echo").unwrap();
        assert!(matches!(uploads.place(1, 14), Err(UploadError::Broken)));
        uploads.put(1, "a.wkp", 6, b"/sh\n").unwrap();
        // An unacknowledged chunk may be resent.
        uploads.put(1, "a.wkp", 10, b"echo").unwrap();
        assert!(matches!(uploads.put(2, "b.wkp", 0, b"#!"), Err(UploadError::Busy)));
        assert!(matches!(uploads.place(1, 15), Err(UploadError::Broken)));
        assert_eq!(files(&folder), [DRAFT]);
        uploads.place(1, 14).unwrap();
        uploads.place(1, 14).unwrap();
        assert_eq!(files(&folder), ["a.wkp"]);
        assert_eq!(uploads.read(1, 10).unwrap(), b"echo");
        uploads.end(1);
        uploads.put(2, "b.wkp", 0, b"#!").unwrap();
        uploads.end(2);
        assert_eq!(files(&folder), ["a.wkp"]);
        assert!(matches!(uploads.place(2, 2), Err(UploadError::Broken)));
    }

    #[test]
    fn what_cannot_run_here_is_refused_at_once() {
        let folder = tempfile::tempdir().unwrap();
        let uploads = Uploads::new(folder.path().to_owned());
        let own = fs::read("/proc/self/exe").unwrap();
        let mut other = own[..64].to_vec();
        other[18] ^= 0xff;
        for bad in [&other[..], &own[..19], b"MZ", b""] {
            assert!(matches!(uploads.put(1, "a.wkp", 0, bad), Err(UploadError::NoProgram)));
        }
        assert!(matches!(uploads.put(1, "../a.wkp", 0, b"#!"), Err(UploadError::Name)));
        assert_eq!(files(&folder), [""; 0]);
        uploads.put(1, "a.wkp", 0, &own[..64]).unwrap();
        let last = PLUGIN_SIZE_MAX - 1;
        assert!(matches!(uploads.put(1, "a.wkp", last, b"xy"), Err(UploadError::TooLarge)));
        uploads.end(1);
    }
}
