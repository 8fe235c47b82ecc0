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
//! space runs short, and the sender retries. All partitions share the directory.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Seek as _, Write as _},
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use jindou_core::model::id::RaftGroupId;

use super::{
    chunk,
    replacement::{Replaced, Replacement},
};
use crate::{
    data_dir::sync_dir,
    disk::free_space::Volume,
    error::{OpenError, StorageError, io_error_at},
    state::{Partition, migrate::install_markers, store::StateStore},
};

/// The file extension of a committed snapshot.
pub(crate) const COMMITTED_EXTENSION: &str = "whole";
/// Bytes between fsyncs, which keeps each one short.
const SYNC_SIZE: u64 = 8 << 20;
/// How long a snapshot that did not fit is rejected up front, unless space is freed.
const NO_SPACE_BACKOFF: Duration = Duration::from_secs(600);
/// A transfer without a chunk for this long is considered abandoned.
const RECEIVE_TIMEOUT: Duration = Duration::from_secs(600);

/// Queries the disk space at a path.
type VolumeProbe = dyn Fn(&Path) -> io::Result<Volume> + Send;

/// Snapshots being received or installed.
pub(in crate::state) struct Installs {
    path: PathBuf,
    partition: Partition,
    volume: Box<VolumeProbe>,
    open: BTreeMap<RaftGroupId, Receiving>,
    replacing: BTreeMap<RaftGroupId, Replacement>,
    /// Snapshots that did not fit: a lower bound on their size, and the time of rejection.
    too_large: BTreeMap<RaftGroupId, (u64, Instant)>,
}

struct Receiving {
    file: File,
    chunk_count: u32,
    size: u64,
    synced_size: u64,
    complete: bool,
    last_chunk_at: Instant,
}

impl Installs {
    /// Resumes committed installs and deletes incomplete transfers.
    pub(in crate::state) fn open(path: &Path, store: &StateStore) -> Result<Self, OpenError> {
        fs::create_dir_all(path).map_err(io_error_at(path))?;
        let mut installs = Self {
            path: path.to_owned(),
            partition: store.partition,
            volume: Box::new(Volume::of),
            open: BTreeMap::new(),
            replacing: BTreeMap::new(),
            too_large: BTreeMap::new(),
        };
        let commit = |raft_group| {
            if installs.committed_path(raft_group).exists() {
                return Ok(());
            }
            installs.commit_file(raft_group).map_err(file_error)
        };
        install_markers::convert(store, commit).map_err(|e| OpenError::from_read(path, e))?;
        for entry in fs::read_dir(path).map_err(io_error_at(path))? {
            let file = entry.map_err(io_error_at(path))?.path();
            if !installs.owns(&file) {
                continue;
            }
            match raft_group_of(&file).filter(|_| is_committed(&file)) {
                Some(raft_group) => {
                    let snapshot = File::open(&file).map_err(io_error_at(&file))?;
                    let size = snapshot.metadata().map_err(io_error_at(&file))?.len();
                    tracing::warn!(
                        raft_group = raft_group.0,
                        remaining_mib = size >> 20,
                        "resuming interrupted snapshot install; startup waits for it"
                    );
                    installs
                        .replacing
                        .insert(raft_group, Replacement::new(raft_group, snapshot, size));
                }
                None => fs::remove_file(&file).map_err(io_error_at(&file))?,
            }
        }
        Ok(installs)
    }

    /// Files of no Raft group belong to the first partition.
    fn owns(&self, file: &Path) -> bool {
        self.partition.holds(raft_group_of(file).unwrap_or(RaftGroupId(0)))
    }

    /// An upper bound on the rows that other partitions have yet to write.
    fn pending_size_elsewhere(&self) -> u64 {
        let files = fs::read_dir(&self.path).into_iter().flatten().flatten();
        let others = files.filter(|file| !self.owns(&file.path()));
        others.filter_map(|file| Some(file.metadata().ok()?.len())).sum()
    }

    fn partial_path(&self, raft_group: RaftGroupId) -> PathBuf {
        self.path.join(raft_group.0.to_string())
    }

    fn committed_path(&self, raft_group: RaftGroupId) -> PathBuf {
        self.partial_path(raft_group).with_extension(COMMITTED_EXTENSION)
    }

    /// The commit point: from here on, the install completes even after a crash.
    fn commit_file(&self, raft_group: RaftGroupId) -> io::Result<()> {
        fs::rename(self.partial_path(raft_group), self.committed_path(raft_group))?;
        sync_dir(&self.path)
    }

    pub(in crate::state) fn begin(&mut self, raft_group: RaftGroupId) -> Result<(), StorageError> {
        self.open.remove(&raft_group);
        self.abort_timed_out();
        if let Some((size, seen_at)) = self.too_large.get(&raft_group)
            && seen_at.elapsed() < NO_SPACE_BACKOFF
        {
            self.check_free_space(2 * size)?;
        }
        self.too_large.remove(&raft_group);
        let file = File::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(true)
            .open(self.partial_path(raft_group))
            .map_err(file_error)?;
        let receiving = Receiving {
            file,
            chunk_count: 0,
            size: 0,
            synced_size: 0,
            complete: false,
            last_chunk_at: Instant::now(),
        };
        self.open.insert(raft_group, receiving);
        Ok(())
    }

    /// Frees the disk space of transfers whose sender may have crashed.
    pub(in crate::state) fn abort_timed_out(&mut self) {
        let is_timed_out =
            |receiving: &Receiving| receiving.last_chunk_at.elapsed() > RECEIVE_TIMEOUT;
        let timed_out = self.open.iter().filter(|(_, receiving)| is_timed_out(receiving));
        let timed_out: Vec<RaftGroupId> = timed_out.map(|(raft_group, _)| *raft_group).collect();
        timed_out.into_iter().for_each(|raft_group| self.abort(raft_group));
    }

    /// Adds the next chunk. An error aborts the install.
    pub(in crate::state) fn chunk(
        &mut self,
        raft_group: RaftGroupId,
        bytes: &[u8],
    ) -> Result<(), StorageError> {
        let size =
            self.open.get(&raft_group).ok_or_else(no_install_error)?.size + bytes.len() as u64;
        let has_space = self.check_free_space(2 * bytes.len() as u64);
        if let Err(e) = &has_space {
            tracing::warn!(raft_group = raft_group.0, error = %e, "not enough disk space to receive snapshot");
            self.too_large.insert(raft_group, (size, Instant::now()));
        }
        let receiving = self.open.get_mut(&raft_group).ok_or_else(no_install_error)?;
        let result = has_space.and_then(|()| receiving.add_chunk(raft_group, bytes));
        if result.is_err() {
            self.abort(raft_group);
        }
        result
    }

    /// Checks for space for the rows of all pending snapshots plus `more` bytes. Passes if free
    /// space is unknown.
    fn check_free_space(&self, more: u64) -> Result<(), StorageError> {
        let Ok(volume) = (self.volume)(&self.path) else { return Ok(()) };
        let incoming = self.open.values().map(|receiving| receiving.size);
        let replacing = self.replacing.values().map(Replacement::remaining_size);
        let pending = incoming.chain(replacing).sum::<u64>() + self.pending_size_elsewhere();
        let needed = pending + more + volume.reserve();
        if volume.free >= needed {
            return Ok(());
        }
        let [free, needed] = [volume.free, needed].map(|size| size >> 20);
        let reason =
            format!("not enough disk space: {free} MiB free, at least {needed} MiB needed");
        Err(StorageError::Chunk(reason.into()))
    }

    fn abort(&mut self, raft_group: RaftGroupId) {
        if self.open.remove(&raft_group).is_some() {
            let _ = fs::remove_file(self.partial_path(raft_group));
        }
    }

    /// Commits a fully received snapshot. Its rows are readable once [`Installs::step`] reports
    /// completion.
    pub(in crate::state) fn end(&mut self, raft_group: RaftGroupId) -> Result<(), StorageError> {
        let Receiving { mut file, size, complete, .. } =
            self.open.remove(&raft_group).ok_or_else(no_install_error)?;
        let committed = if complete {
            file.rewind().and_then(|()| self.commit_file(raft_group)).map_err(file_error)
        } else {
            Err(StorageError::Chunk("final chunk is missing".into()))
        };
        if committed.is_err() {
            let _ = fs::remove_file(self.partial_path(raft_group));
            let _ = fs::remove_file(self.committed_path(raft_group));
        }
        committed?;
        self.replacing.insert(raft_group, Replacement::new(raft_group, file, size));
        Ok(())
    }

    /// Raft groups whose rows are being replaced and must not be read.
    pub(in crate::state) fn replacing(&self) -> impl Iterator<Item = RaftGroupId> {
        self.replacing.keys().copied()
    }

    /// Replaces some more rows, and returns the group once all are durable. Errors are fatal,
    /// because the old rows are gone.
    pub(in crate::state) fn step(
        &mut self,
        store: &mut StateStore,
    ) -> Result<Option<Replaced>, String> {
        let Some(mut first) = self.replacing.first_entry() else {
            return Ok(None);
        };
        let replaced = first.get_mut().step(store)?;
        if let Some(replaced) = &replaced {
            first.remove();
            // Otherwise the next startup would reinstall it and roll the group back.
            let removed = fs::remove_file(self.committed_path(replaced.raft_group));
            removed.and_then(|()| sync_dir(&self.path)).map_err(|e| e.to_string())?;
        }
        Ok(replaced)
    }
}

impl Receiving {
    fn add_chunk(&mut self, raft_group: RaftGroupId, bytes: &[u8]) -> Result<(), StorageError> {
        if self.complete {
            return Err(StorageError::Chunk("chunk received after the final chunk".into()));
        }
        self.complete = chunk::parse(bytes, raft_group, self.chunk_count)?.last;
        self.write(bytes).map_err(file_error)?;
        self.chunk_count += 1;
        self.last_chunk_at = Instant::now();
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

/// Parses the Raft group from a snapshot's file name.
fn raft_group_of(file: &Path) -> Option<RaftGroupId> {
    file.file_stem()?.to_str()?.parse().ok().map(RaftGroupId)
}

fn is_committed(file: &Path) -> bool {
    file.extension().is_some_and(|extension| extension == COMMITTED_EXTENSION)
}

fn no_install_error() -> StorageError {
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
    use jindou_core::model::{id::LogId, row::Row};

    use super::*;
    use crate::{
        DiskState, MemoryState, Outcome, StateOptions, StateStorage, disk::fatal_error::FatalAlarm,
        state::snapshot::chunk::ChunkWriter, wait,
    };

    const RAFT_GROUP: RaftGroupId = RaftGroupId(2);

    fn at(index: u64) -> LogId {
        LogId { term: 1, node: 1, index }
    }

    /// A snapshot at `index`, with one row per chunk.
    fn chunks(index: u64) -> Vec<Bytes> {
        let rows = (0..index).map(|key| Row::ClusterKey {
            key: format!("{index}-{key}"),
            value: Bytes::from_static(b"value"),
        });
        let applied = crate::keyspace::encode_applied(RAFT_GROUP, at(index));
        let raw = rows.map(|row| crate::keyspace::encode(RAFT_GROUP, &row).unwrap());
        let mut writer = ChunkWriter::new(RAFT_GROUP);
        let mut chunks = Vec::new();
        for row in raw.chain([applied]) {
            assert!(writer.add(row.table, &row.key, &row.value.unwrap()).is_none());
            chunks.push(writer.close(false));
        }
        chunks.push(writer.finish());
        chunks
    }

    fn hash(state: &dyn StateStorage) -> u128 {
        match wait(|done| state.hash(RAFT_GROUP, done)).unwrap() {
            Outcome::Hash(hash) => hash,
            other => panic!("{other:?}"),
        }
    }

    fn installed(state: &dyn StateStorage, index: u64) -> u128 {
        wait(|done| state.install_begin(RAFT_GROUP, done)).unwrap();
        for chunk in chunks(index) {
            wait(|done| state.install_chunk(RAFT_GROUP, chunk, done)).unwrap();
        }
        wait(|done| state.install_end(RAFT_GROUP, done)).unwrap();
        hash(state)
    }

    fn options(path: &Path) -> StateOptions {
        StateOptions::new(path.join("state"), path.join("install"))
    }

    fn open_state(path: &Path) -> DiskState {
        let on_fatal: crate::OnFatal = Arc::new(|e| panic!("{e}"));
        DiskState::open(&options(path), on_fatal, Arc::new(|_| {})).unwrap()
    }

    /// Receives a snapshot and simulates a crash after `steps` steps. With 0 steps, all chunks have
    /// arrived but the install is not committed.
    fn interrupted(path: &Path, steps: usize) {
        let mut store = StateStore::open(&options(path), FatalAlarm::panicking()).unwrap();
        let mut installs = Installs::open(&path.join("install"), &store).unwrap();
        installs.begin(RAFT_GROUP).unwrap();
        for chunk in chunks(7) {
            installs.chunk(RAFT_GROUP, &chunk).unwrap();
        }
        if let Some(steps) = steps.checked_sub(1) {
            installs.end(RAFT_GROUP).unwrap();
            for _ in 0..steps {
                assert!(installs.step(&mut store).unwrap().is_none());
            }
        }
        store.sync().unwrap();
    }

    #[test]
    fn interrupted_install_is_atomic() {
        let model = MemoryState::new();
        let (old, new) = (installed(&model, 4), installed(&model, 7));
        assert_ne!(old, new);
        for (steps, expected) in [(0, old), (1, new), (2, new), (3, new), (8, new)] {
            let dir = tempfile::tempdir().unwrap();
            assert_eq!(installed(&open_state(dir.path()), 4), old);
            interrupted(dir.path(), steps);
            assert_eq!(hash(&open_state(dir.path())), expected, "after step {steps}");
            assert_eq!(hash(&open_state(dir.path())), expected, "after a second restart");
        }
    }

    /// Space is reserved for the log. A retry is rejected before the snapshot is sent again.
    #[test]
    fn snapshot_is_rejected_until_it_fits() {
        let dir = tempfile::tempdir().unwrap();
        let store = StateStore::open(&options(dir.path()), FatalAlarm::panicking()).unwrap();
        let path = dir.path().join("install");
        let mut installs = Installs::open(&path, &store).unwrap();
        let free = Arc::new(AtomicU64::new(0));
        let reported = free.clone();
        installs.volume = Box::new(move |_| {
            // Received files count as used, and 10% is reserved.
            let used = fs::read_dir(&path)?.map(|entry| Ok(entry?.metadata()?.len()));
            let used = used.sum::<io::Result<u64>>()?;
            Ok(Volume { size: 10_000, free: reported.load(Ordering::Relaxed).saturating_sub(used) })
        });
        let chunks = chunks(40);
        let size: u64 = chunks.iter().map(|chunk| 4 + chunk.len() as u64).sum();
        let mut send = || {
            installs.begin(RAFT_GROUP).map_err(|_| 0)?;
            for (ordinal, chunk) in (1..).zip(&chunks) {
                installs.chunk(RAFT_GROUP, chunk).map_err(|_| ordinal)?;
            }
            Ok(())
        };
        free.store(1_000 + size, Ordering::Relaxed);
        let rejected_at = send().unwrap_err();
        assert!((10..30).contains(&rejected_at), "at chunk {rejected_at} of {}", chunks.len());
        assert_eq!(send(), Err(0));
        free.store(1_000 + 2 * size, Ordering::Relaxed);
        assert_eq!(send(), Ok(()));
    }

    #[test]
    fn snapshots_of_other_partitions_are_kept_and_counted() {
        let dir = crate::tests::small_dir();
        let options =
            StateOptions { partition: Partition::of(RAFT_GROUP, 2), ..options(dir.path()) };
        let store = StateStore::open(&options, FatalAlarm::panicking()).unwrap();
        fs::create_dir(&options.install_path).unwrap();
        for name in ["1", "2", "3.whole"] {
            fs::write(options.install_path.join(name), [0; 100]).unwrap();
        }
        let mut installs = Installs::open(&options.install_path, &store).unwrap();
        installs.volume = Box::new(|_| Ok(Volume { size: 0, free: 250 }));
        assert_eq!(installs.replacing().count(), 0);
        assert_eq!([50, 51].map(|more| installs.check_free_space(more).is_ok()), [true, false]);
    }

    #[test]
    fn abandoned_transfer_frees_its_space() {
        let dir = tempfile::tempdir().unwrap();
        let store = StateStore::open(&options(dir.path()), FatalAlarm::panicking()).unwrap();
        let mut installs = Installs::open(&dir.path().join("install"), &store).unwrap();
        let in_progress = |installs: &Installs| {
            let files = fs::read_dir(&installs.path).unwrap().count();
            (installs.open.keys().copied().collect::<Vec<_>>(), files)
        };
        let (first, next) = (RaftGroupId(3), RaftGroupId(4));
        installs.begin(RAFT_GROUP).unwrap();
        installs.chunk(RAFT_GROUP, chunks(7).first().unwrap()).unwrap();
        installs.begin(first).unwrap();
        assert_eq!(in_progress(&installs), (vec![RAFT_GROUP, first], 2));
        installs.open.get_mut(&RAFT_GROUP).unwrap().last_chunk_at -= RECEIVE_TIMEOUT;
        installs.begin(next).unwrap();
        assert_eq!(in_progress(&installs), (vec![first, next], 2));
    }
}
