//! Receives snapshots and commits them for installation.
//!
//! ```text
//! chunks ──► install/<group>, synced ──► install/<group>.whole ──► rows replaced,
//!            (old rows remain)           (commit point)            file deleted
//! ```
//!
//! After a crash before the rename, startup discards the file. After a later crash, it restarts the
//! replacement (`replacement.rs`).
//!
//! An install needs twice the snapshot's size, for the file and the rows. It is aborted as soon as
//! space runs short, and the sender retries.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Seek as _, Write as _},
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use jindou_core::id::SlotId;

use super::{
    chunk,
    replacement::{Replaced, Replacement},
    store::StateStore,
};
use crate::{
    dir::sync_dir,
    error::{OpenError, StorageError, read_error},
    keyspace::install,
    volume::Volume,
};

/// The file extension of a committed snapshot.
const WHOLE: &str = "whole";
/// Bytes between fsyncs, which keeps each one short.
const SYNC_SIZE: u64 = 8 << 20;
/// How long a snapshot that did not fit is rejected up front, unless space is freed.
const REFUSAL: Duration = Duration::from_secs(600);
/// A transfer without a chunk for this long is considered abandoned.
const SILENCE_MAX: Duration = Duration::from_secs(600);

/// Queries the disk space at a path.
type Look = dyn Fn(&Path) -> io::Result<Volume> + Send;

/// Snapshots being received or installed.
pub(super) struct Installs {
    path: PathBuf,
    volume: Box<Look>,
    open: BTreeMap<SlotId, Receiving>,
    replacing: BTreeMap<SlotId, Replacement>,
    /// Snapshots that did not fit: a lower bound on their size, and the time of rejection.
    too_large: BTreeMap<SlotId, (u64, Instant)>,
}

struct Receiving {
    file: File,
    chunk_count: u32,
    size: u64,
    synced_size: u64,
    complete: bool,
    heard_at: Instant,
}

impl Installs {
    /// Resumes committed installs and deletes incomplete transfers.
    pub(super) fn open(path: &Path, store: &StateStore) -> Result<Self, OpenError> {
        let at = |path: &Path| {
            let path = path.to_owned();
            |source| OpenError::Io { path, source }
        };
        fs::create_dir_all(path).map_err(at(path))?;
        let mut installs = Self {
            path: path.to_owned(),
            volume: Box::new(Volume::of),
            open: BTreeMap::new(),
            replacing: BTreeMap::new(),
            too_large: BTreeMap::new(),
        };
        installs.heed_old_marks(store).map_err(|e| OpenError::found(path, e))?;
        for entry in fs::read_dir(path).map_err(at(path))? {
            let file = entry.map_err(at(path))?.path();
            match slot_of(&file) {
                Some(slot) => {
                    let snapshot = File::open(&file).map_err(at(&file))?;
                    let size = snapshot.metadata().map_err(at(&file))?.len();
                    tracing::warn!(raft_group = slot.0, remaining_mib = size >> 20, "resuming interrupted snapshot install; startup waits for it");
                    installs.replacing.insert(slot, Replacement::new(slot, snapshot, size));
                }
                None => fs::remove_file(&file).map_err(at(&file))?,
            }
        }
        Ok(installs)
    }

    fn file_of(&self, slot: SlotId) -> PathBuf {
        self.path.join(slot.0.to_string())
    }

    fn whole_file_of(&self, slot: SlotId) -> PathBuf {
        self.file_of(slot).with_extension(WHOLE)
    }

    /// Converts the install marker rows of older formats to file names.
    fn heed_old_marks(&self, store: &StateStore) -> Result<(), StorageError> {
        let Some(marks) = store.old_install_marks().map_err(read_error)? else {
            return Ok(());
        };
        for mark in marks.iter() {
            let (key, value) = mark.into_inner().map_err(read_error)?;
            let slot = install::parse_key(&key)?;
            install::decode(&value)?;
            if !self.whole_file_of(slot).exists() {
                self.name_whole(slot).map_err(file_error)?;
            }
        }
        store.delete(marks).map_err(read_error)
    }

    /// The commit point: from here on, the install completes even after a crash.
    fn name_whole(&self, slot: SlotId) -> io::Result<()> {
        fs::rename(self.file_of(slot), self.whole_file_of(slot))?;
        sync_dir(&self.path)
    }

    pub(super) fn begin(&mut self, slot: SlotId) -> Result<(), StorageError> {
        self.open.remove(&slot);
        self.give_up_silent();
        if let Some((size, seen_at)) = self.too_large.get(&slot)
            && seen_at.elapsed() < REFUSAL
        {
            self.look_for_room(2 * size)?;
        }
        self.too_large.remove(&slot);
        let file = File::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(true)
            .open(self.file_of(slot))
            .map_err(file_error)?;
        let receiving = Receiving {
            file,
            chunk_count: 0,
            size: 0,
            synced_size: 0,
            complete: false,
            heard_at: Instant::now(),
        };
        self.open.insert(slot, receiving);
        Ok(())
    }

    /// Frees the disk space of transfers whose sender may have crashed.
    fn give_up_silent(&mut self) {
        let is_silent = |receiving: &Receiving| receiving.heard_at.elapsed() > SILENCE_MAX;
        let silent = self.open.iter().filter(|(_, receiving)| is_silent(receiving));
        let silent: Vec<SlotId> = silent.map(|(slot, _)| *slot).collect();
        silent.into_iter().for_each(|slot| self.give_up(slot));
    }

    /// Adds the next chunk. An error aborts the install.
    pub(super) fn chunk(&mut self, slot: SlotId, bytes: &[u8]) -> Result<(), StorageError> {
        let size = self.open.get(&slot).ok_or_else(not_begun)?.size + bytes.len() as u64;
        let has_room = self.look_for_room(2 * bytes.len() as u64);
        if let Err(e) = &has_room {
            tracing::warn!(raft_group = slot.0, error = %e, "not enough disk space to receive snapshot");
            self.too_large.insert(slot, (size, Instant::now()));
        }
        let receiving = self.open.get_mut(&slot).ok_or_else(not_begun)?;
        let result = has_room.and_then(|()| receiving.take(slot, bytes));
        if result.is_err() {
            self.give_up(slot);
        }
        result
    }

    /// Checks for space for the rows of all pending snapshots plus `more` bytes. Passes if free
    /// space is unknown.
    fn look_for_room(&self, more: u64) -> Result<(), StorageError> {
        let Ok(volume) = (self.volume)(&self.path) else { return Ok(()) };
        let coming = self.open.values().map(|receiving| receiving.size);
        let replacing = self.replacing.values().map(Replacement::left);
        let needed = coming.chain(replacing).sum::<u64>() + more + volume.spare();
        if volume.free >= needed {
            return Ok(());
        }
        let [free, needed] = [volume.free, needed].map(|size| size >> 20);
        let reason = format!("not enough disk space: {free} MiB free, at least {needed} MiB needed");
        Err(StorageError::Chunk(reason.into()))
    }

    fn give_up(&mut self, slot: SlotId) {
        if self.open.remove(&slot).is_some() {
            let _ = fs::remove_file(self.file_of(slot));
        }
    }

    /// Commits a fully received snapshot. Its rows are readable once [`Installs::step`] reports
    /// completion.
    pub(super) fn end(&mut self, slot: SlotId) -> Result<(), StorageError> {
        let Receiving { mut file, size, complete, .. } =
            self.open.remove(&slot).ok_or_else(not_begun)?;
        let named = if complete {
            file.rewind().and_then(|()| self.name_whole(slot)).map_err(file_error)
        } else {
            Err(StorageError::Chunk("final chunk is missing".into()))
        };
        if named.is_err() {
            let _ = fs::remove_file(self.file_of(slot));
            let _ = fs::remove_file(self.whole_file_of(slot));
        }
        named?;
        self.replacing.insert(slot, Replacement::new(slot, file, size));
        Ok(())
    }

    /// Raft groups whose rows are being replaced and must not be read.
    pub(super) fn replacing(&self) -> impl Iterator<Item = SlotId> {
        self.replacing.keys().copied()
    }

    /// Replaces some more rows, and returns the group once all are durable. Errors are fatal,
    /// because the old rows are gone.
    pub(super) fn go_on(&mut self, store: &mut StateStore) -> Result<Option<Replaced>, String> {
        let Some(mut first) = self.replacing.first_entry() else {
            return Ok(None);
        };
        let replaced = first.get_mut().go_on(store)?;
        if let Some(replaced) = &replaced {
            first.remove();
            // Otherwise the next startup would reinstall it and roll the group back.
            let removed = fs::remove_file(self.whole_file_of(replaced.slot));
            removed.and_then(|()| sync_dir(&self.path)).map_err(|e| e.to_string())?;
        }
        Ok(replaced)
    }
}

impl Receiving {
    fn take(&mut self, slot: SlotId, bytes: &[u8]) -> Result<(), StorageError> {
        if self.complete {
            return Err(StorageError::Chunk("chunk received after the final chunk".into()));
        }
        self.complete = chunk::parse(bytes, slot, self.chunk_count)?.last;
        self.write(bytes).map_err(file_error)?;
        self.chunk_count += 1;
        self.heard_at = Instant::now();
        Ok(())
    }

    /// Syncs at the final chunk, so that write errors surface before the install is committed.
    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        let size = u32::try_from(bytes.len()).map_err(io::Error::other)?;
        self.file.write_all(&size.to_be_bytes())?;
        self.file.write_all(bytes)?;
        self.size += 4 + u64::from(size);
        if self.complete || self.size - self.synced_size >= SYNC_SIZE {
            self.file.sync_all()?;
            self.synced_size = self.size;
        }
        Ok(())
    }
}

/// Parses the Raft group from a committed snapshot's file name.
fn slot_of(file: &Path) -> Option<SlotId> {
    let is_whole = file.extension().is_some_and(|extension| extension == WHOLE);
    let slot = file.file_stem().filter(|_| is_whole)?.to_str()?.parse().ok()?;
    Some(SlotId(slot))
}

fn not_begun() -> StorageError {
    StorageError::Chunk("no snapshot install in progress".into())
}

fn file_error(e: io::Error) -> StorageError {
    StorageError::Chunk(format!("failed to write snapshot: {e}").into())
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, clippy::wildcard_enum_match_arm, reason = "tests")]
    use std::sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    };

    use bytes::Bytes;
    use jindou_core::{id::LogId, row::Row};

    use super::*;
    use crate::{
        MemoryState, Outcome, StateLane, StateOptions, StateStorage, alarm::Alarm,
        state::chunk::ChunkWriter, wait,
    };

    const SLOT: SlotId = SlotId(2);

    fn at(index: u64) -> LogId {
        LogId { term: 1, node: 1, index }
    }

    /// A snapshot at `index`, with one row per chunk.
    fn chunks(index: u64) -> Vec<Bytes> {
        let rows = (0..index).map(|key| Row::ClusterKey {
            key: format!("{index}-{key}"),
            value: Bytes::from_static(b"value"),
        });
        let applied = crate::keyspace::encode_applied(SLOT, at(index));
        let raw = rows.map(|row| crate::keyspace::encode(SLOT, &row).unwrap());
        let mut writer = ChunkWriter::new(SLOT);
        let mut chunks = Vec::new();
        for row in raw.chain([applied]) {
            assert!(writer.add(row.table, &row.key, &row.value.unwrap()).is_none());
            chunks.push(writer.close(false));
        }
        chunks.push(writer.finish());
        chunks
    }

    fn hash(state: &dyn StateStorage) -> u128 {
        match wait(|done| state.hash(SLOT, done)).unwrap() {
            Outcome::Hash(hash) => hash,
            other => panic!("{other:?}"),
        }
    }

    fn installed(state: &dyn StateStorage, index: u64) -> u128 {
        wait(|done| state.install_begin(SLOT, done)).unwrap();
        for chunk in chunks(index) {
            wait(|done| state.install_chunk(SLOT, chunk, done)).unwrap();
        }
        wait(|done| state.install_end(SLOT, done)).unwrap();
        hash(state)
    }

    fn options(path: &Path) -> StateOptions {
        StateOptions::new(path.join("state"), path.join("install"))
    }

    fn lane(path: &Path) -> StateLane {
        let on_fatal: crate::OnFatal = Arc::new(|e| panic!("{e}"));
        StateLane::open(&options(path), on_fatal, Arc::new(|_| {})).unwrap()
    }

    /// Receives a snapshot and simulates a crash after `steps` steps. With 0 steps, all chunks have
    /// arrived but the install is not committed.
    fn interrupted(path: &Path, steps: usize) {
        let mut store = StateStore::open(&options(path), Alarm::panicking()).unwrap();
        let mut installs = Installs::open(&path.join("install"), &store).unwrap();
        installs.begin(SLOT).unwrap();
        for chunk in chunks(7) {
            installs.chunk(SLOT, &chunk).unwrap();
        }
        if let Some(steps) = steps.checked_sub(1) {
            installs.end(SLOT).unwrap();
            for _ in 0..steps {
                assert!(installs.go_on(&mut store).unwrap().is_none());
            }
        }
        store.sync().unwrap();
    }

    #[test]
    fn an_interrupted_install_leaves_the_old_state_or_is_finished() {
        let twin = MemoryState::new();
        let (old, new) = (installed(&twin, 4), installed(&twin, 7));
        assert_ne!(old, new);
        for (steps, expected) in [(0, old), (1, new), (2, new), (3, new), (8, new)] {
            let dir = tempfile::tempdir().unwrap();
            assert_eq!(installed(&lane(dir.path()), 4), old);
            interrupted(dir.path(), steps);
            assert_eq!(hash(&lane(dir.path())), expected, "after step {steps}");
            assert_eq!(hash(&lane(dir.path())), expected, "after a second restart");
        }
    }

    /// Space is reserved for the log. A retry is rejected before the snapshot is sent again.
    #[test]
    fn a_snapshot_that_does_not_fit_is_refused_until_there_is_room() {
        let dir = tempfile::tempdir().unwrap();
        let store = StateStore::open(&options(dir.path()), Alarm::panicking()).unwrap();
        let path = dir.path().join("install");
        let mut installs = Installs::open(&path, &store).unwrap();
        let free = Arc::new(AtomicU64::new(0));
        let shown = free.clone();
        installs.volume = Box::new(move |_| {
            // Received files count as used, and 10% is reserved.
            let used = fs::read_dir(&path)?.map(|entry| Ok(entry?.metadata()?.len()));
            let used = used.sum::<io::Result<u64>>()?;
            Ok(Volume { size: 10_000, free: shown.load(Ordering::Relaxed).saturating_sub(used) })
        });
        let chunks = chunks(40);
        let size: u64 = chunks.iter().map(|chunk| 4 + chunk.len() as u64).sum();
        let mut send = || {
            installs.begin(SLOT).map_err(|_| 0)?;
            for (taken, chunk) in (1..).zip(&chunks) {
                installs.chunk(SLOT, chunk).map_err(|_| taken)?;
            }
            Ok(())
        };
        free.store(1_000 + size, Ordering::Relaxed);
        let refused_at = send().unwrap_err();
        assert!((10..30).contains(&refused_at), "at chunk {refused_at} of {}", chunks.len());
        assert_eq!(send(), Err(0));
        free.store(1_000 + 2 * size, Ordering::Relaxed);
        assert_eq!(send(), Ok(()));
    }

    #[test]
    fn a_snapshot_that_nobody_goes_on_sending_leaves_its_room_to_others() {
        let dir = tempfile::tempdir().unwrap();
        let store = StateStore::open(&options(dir.path()), Alarm::panicking()).unwrap();
        let mut installs = Installs::open(&dir.path().join("install"), &store).unwrap();
        let here = |installs: &Installs| {
            let files = fs::read_dir(&installs.path).unwrap().count();
            (installs.open.keys().copied().collect::<Vec<_>>(), files)
        };
        let (first, next) = (SlotId(3), SlotId(4));
        installs.begin(SLOT).unwrap();
        installs.chunk(SLOT, chunks(7).first().unwrap()).unwrap();
        installs.begin(first).unwrap();
        assert_eq!(here(&installs), (vec![SLOT, first], 2));
        installs.open.get_mut(&SLOT).unwrap().heard_at -= SILENCE_MAX;
        installs.begin(next).unwrap();
        assert_eq!(here(&installs), (vec![first, next], 2));
    }
}
