//! Stages plugin uploads, one at a time (docs/develop/plugins.md#installing). Chunks go to a temporary file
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

use jindou_api::{PLUGIN_CHUNK_SIZE, PLUGIN_SIZE_MAX, PLUGIN_TOO_LARGE, is_plugin_name};

/// The file name of an incomplete upload.
const TEMP_FILE: &str = ".upload";
/// An upload idle for this long may be replaced by another.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// Bytes between fsyncs; a single large fsync would stall other users of the disk.
const SYNC_SIZE: u64 = 1 << 20;
/// The ELF magic, and the header length that identifies the architecture.
const ELF: &[u8] = b"\x7fELF";
const ELF_HEAD_SIZE: usize = 20;

/// The upload in progress, if any.
pub(crate) struct Uploads {
    dir: PathBuf,
    current: Mutex<Option<ActiveUpload>>,
}

struct ActiveUpload {
    id: u64,
    name: String,
    file: fs::File,
    /// The sizes of the received chunks, by offset.
    chunks: BTreeMap<u64, u64>,
    /// Bytes written since the last fsync.
    unsynced: u64,
    touched: Instant,
    is_committed: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum UploadError {
    #[error("another plugin is being installed: try again when it is done")]
    Busy,
    #[error("invalid plugin file name")]
    InvalidName,
    #[error("{PLUGIN_TOO_LARGE}")]
    TooLarge,
    #[error("not an executable for this machine")]
    NotExecutable,
    #[error("incomplete upload: send the file again")]
    Incomplete,
    #[error("failed to write the file: {0}")]
    Io(#[from] io::Error),
}

impl Uploads {
    /// Removes any upload left by a crash. The directory need not exist yet.
    pub(crate) fn new(dir: PathBuf) -> Self {
        // Usually there is none.
        let _ = fs::remove_file(dir.join(TEMP_FILE));
        Self { dir, current: Mutex::new(None) }
    }

    fn current(&self) -> MutexGuard<'_, Option<ActiveUpload>> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Writes a chunk. Offset 0 starts the upload; the other chunks may arrive in any order.
    pub(crate) fn put(
        &self,
        id: u64,
        name: &str,
        offset: u64,
        chunk: &[u8],
    ) -> Result<(), UploadError> {
        let mut guard = self.current();
        if offset == 0 && guard.as_ref().is_none_or(|current| current.id != id) {
            if guard.as_ref().is_some_and(|current| current.touched.elapsed() < IDLE_MAX) {
                return Err(UploadError::Busy);
            }
            *guard = Some(self.begin(id, name, chunk)?);
        }
        let current = guard.as_mut().filter(|current| current.id == id && !current.is_committed);
        let current = current.ok_or(UploadError::Incomplete)?;
        let size = chunk.len() as u64;
        if offset.saturating_add(size) > PLUGIN_SIZE_MAX {
            return Err(UploadError::TooLarge);
        }
        current.file.write_all_at(chunk, offset)?;
        current.chunks.insert(offset, size);
        current.unsynced += size;
        if current.unsynced >= SYNC_SIZE {
            current.file.sync_data()?;
            current.unsynced = 0;
        }
        current.touched = Instant::now();
        Ok(())
    }

    fn begin(&self, id: u64, name: &str, first: &[u8]) -> Result<ActiveUpload, UploadError> {
        if !is_plugin_name(name) {
            return Err(UploadError::InvalidName);
        }
        if !is_executable(first)? {
            return Err(UploadError::NotExecutable);
        }
        let path = self.dir.join(TEMP_FILE);
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error.into()),
            _ => {}
        }
        let mut options = fs::OpenOptions::new();
        let file = options.read(true).write(true).create_new(true).mode(0o700).open(path)?;
        let (name, touched) = (name.to_owned(), Instant::now());
        let chunks = BTreeMap::new();
        Ok(ActiveUpload { id, name, file, chunks, unsynced: 0, touched, is_committed: false })
    }

    /// Renames a complete upload into place, after which it is supervised.
    pub(crate) fn commit(&self, id: u64, size: u64) -> Result<(), UploadError> {
        let mut guard = self.current();
        let current =
            guard.as_mut().filter(|current| current.id == id && current.size() == Some(size));
        let current = current.ok_or(UploadError::Incomplete)?;
        if !current.is_committed {
            current.file.sync_all()?;
            // Reopen read-only: a file open for writing cannot be executed.
            current.file = fs::File::open(self.dir.join(TEMP_FILE))?;
            fs::rename(self.dir.join(TEMP_FILE), self.dir.join(&current.name))?;
            fs::File::open(&self.dir)?.sync_all()?;
            current.is_committed = true;
            tracing::info!(plugin = current.name, size, "plugin installed");
        }
        current.touched = Instant::now();
        Ok(())
    }

    /// Reads a chunk for another node.
    pub(crate) fn read(&self, id: u64, offset: u64) -> Result<Vec<u8>, UploadError> {
        let mut guard = self.current();
        let current = guard.as_mut().filter(|current| current.id == id);
        let current = current.ok_or(UploadError::Incomplete)?;
        current.touched = Instant::now();
        let rest = usize::try_from(current.size().unwrap_or(0).saturating_sub(offset))
            .unwrap_or(usize::MAX);
        let mut chunk = vec![0; rest.min(PLUGIN_CHUNK_SIZE)];
        current.file.read_exact_at(&mut chunk, offset)?;
        Ok(chunk)
    }

    /// Ends the upload, deleting the file unless it was committed.
    pub(crate) fn finish(&self, id: u64) {
        let mut guard = self.current();
        if let Some(current) = guard.take_if(|current| current.id == id)
            && !current.is_committed
        {
            // On failure, the next upload removes it.
            let _ = fs::remove_file(self.dir.join(TEMP_FILE));
        }
    }
}

impl ActiveUpload {
    /// The file size; `None` if there are gaps.
    fn size(&self) -> Option<u64> {
        let mut end = 0;
        self.chunks
            .iter()
            .all(|(offset, size)| *offset == std::mem::replace(&mut end, offset + size))
            .then_some(end)
    }
}

/// Whether the first bytes indicate a script, or an ELF binary for the server's architecture.
fn is_executable(first: &[u8]) -> io::Result<bool> {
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

    fn files(dir: &tempfile::TempDir) -> Vec<String> {
        let files = fs::read_dir(dir.path()).unwrap();
        files.map(|file| file.unwrap().file_name().into_string().unwrap()).collect()
    }

    #[test]
    fn only_complete_upload_is_committed() {
        let dir = tempfile::tempdir().unwrap();
        let uploads = Uploads::new(dir.path().to_owned());
        uploads.put(1, "a.wkp", 0, b"#!/bin").unwrap();
        uploads.put(1, "a.wkp", 10, b"echo").unwrap();
        assert!(matches!(uploads.commit(1, 14), Err(UploadError::Incomplete)));
        uploads.put(1, "a.wkp", 6, b"/sh\n").unwrap();
        // An unacknowledged chunk may be resent.
        uploads.put(1, "a.wkp", 10, b"echo").unwrap();
        assert!(matches!(uploads.put(2, "b.wkp", 0, b"#!"), Err(UploadError::Busy)));
        assert!(matches!(uploads.commit(1, 15), Err(UploadError::Incomplete)));
        assert_eq!(files(&dir), [TEMP_FILE]);
        uploads.commit(1, 14).unwrap();
        uploads.commit(1, 14).unwrap();
        assert_eq!(files(&dir), ["a.wkp"]);
        assert_eq!(uploads.read(1, 10).unwrap(), b"echo");
        uploads.finish(1);
        uploads.put(2, "b.wkp", 0, b"#!").unwrap();
        uploads.finish(2);
        assert_eq!(files(&dir), ["a.wkp"]);
        assert!(matches!(uploads.commit(2, 2), Err(UploadError::Incomplete)));
    }

    #[test]
    fn rejects_invalid_uploads_early() {
        let dir = tempfile::tempdir().unwrap();
        let uploads = Uploads::new(dir.path().to_owned());
        let own = fs::read("/proc/self/exe").unwrap();
        let mut other = own[..64].to_vec();
        other[18] ^= 0xff;
        for bad in [&other[..], &own[..19], b"MZ", b""] {
            assert!(matches!(uploads.put(1, "a.wkp", 0, bad), Err(UploadError::NotExecutable)));
        }
        assert!(matches!(uploads.put(1, "../a.wkp", 0, b"#!"), Err(UploadError::InvalidName)));
        assert_eq!(files(&dir), [""; 0]);
        uploads.put(1, "a.wkp", 0, &own[..64]).unwrap();
        let last = PLUGIN_SIZE_MAX - 1;
        assert!(matches!(uploads.put(1, "a.wkp", last, b"xy"), Err(UploadError::TooLarge)));
        uploads.finish(1);
    }
}
