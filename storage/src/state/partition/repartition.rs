//! Creates a larger set of partitions at startup, and copies the current ones into it.
//!
//! The current partitions stay authoritative and unmodified until the switch (`layout.rs`), so a
//! copy that fails or does not fit is abandoned, and the node serves without it.

use std::{
    fs, io,
    path::Path,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use rustix::process::{Resource, getrlimit};

use super::{Partition, Partitioning, VolumeProbe, copy::Source, layout, parallel};
use crate::{
    data_dir::sync_dir,
    disk::{fatal_error::FatalAlarm, finding::Finding, free_space::disk_usage, sync_marker},
    error::{OpenError, io_error_at},
    fjall_internals::data_files,
    mutex::lock,
    raft_log::OnFatal,
    state::{StateOptions, snapshot::install::Installs, store::StateStore},
};

/// The journals of a busy partition.
const JOURNALS_SIZE: u64 = 128 << 20;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Validates the layout and grows it if that is due. Returns the partition count to open.
pub(super) fn run_if_due(
    root: &Path,
    partitioning: Partitioning,
    options: &StateOptions,
    volume: VolumeProbe<'_>,
    on_fatal: &OnFatal,
) -> Result<u16, OpenError> {
    let (from, finding) = layout::recover(root)?;
    if let Some(Finding { path, reason }) = finding {
        return Err(OpenError::Corrupt { path, reason });
    }
    Partition::all(from).try_for_each(|partition| layout::check_exists(root, partition))?;
    let fd_limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let to = partitioning.count(from, volume().map_or(u64::MAX, |volume| volume.size), fd_limit);
    if to > from.max(1) {
        layout::discard_staged(root, Some(to)).map_err(io_error_at(root))?;
        let job = Repartition {
            root,
            options,
            volume,
            from,
            to,
            source_size: disk_usage(&layout::directory(root, from)),
            reported_at: Mutex::new(Instant::now()),
            has_failed: AtomicBool::new(false),
        };
        if job.run(on_fatal)? {
            return Ok(to);
        }
    }
    layout::discard_staged(root, None).map_err(io_error_at(root))?;
    Ok(from.max(1))
}

struct Repartition<'a> {
    root: &'a Path,
    options: &'a StateOptions,
    volume: VolumeProbe<'a>,
    /// Partition counts. `from` is 0 in a new directory.
    from: u16,
    to: u16,
    source_size: u64,
    reported_at: Mutex<Instant>,
    /// Stops the other threads.
    has_failed: AtomicBool,
}

impl Repartition<'_> {
    /// Returns whether the new partitions are in place.
    fn run(&self, on_fatal: &OnFatal) -> Result<bool, OpenError> {
        let Self { root, from, to, .. } = *self;
        let switch = || layout::switch(root, to).map_err(io_error_at(root));
        if from == 0 {
            return self.fill_all(&[]).and_then(|()| switch()).map(|()| true);
        }
        if layout::is_external(root, from) {
            tracing::warn!(
                from,
                to,
                "state is a mount point or symbolic link; keeping current partitions"
            );
            return Ok(false);
        }
        let started = Instant::now();
        let stores = parallel::map(Partition::all(from), |partition| {
            let options = partition.options(layout::database(root, partition), self.options);
            let alarm = FatalAlarm::new("state", &options.path, on_fatal.clone());
            let store = StateStore::open(&options, alarm)?;
            // Converts format 2's markers of committed snapshots. The new partitions install them.
            Installs::open(&options.install_path, &store)?;
            Ok(store)
        })?;
        if !self.has_space() {
            return Ok(false);
        }
        let total_mib = self.source_size >> 20;
        tracing::warn!(from, to, total_mib, "repartitioning state; startup waits for it");
        if let Err(error) = self.fill_all(&stores) {
            tracing::error!(from, to, %error, "state repartitioning failed; keeping current partitions");
            return Ok(false);
        }
        drop(stores);
        switch()?;
        tracing::info!(
            partitions = to,
            seconds = started.elapsed().as_secs(),
            "state repartitioned"
        );
        Ok(true)
    }

    fn copied_size(&self) -> u64 {
        disk_usage(&layout::staging(self.root, self.to))
    }

    /// Passes if free space is unknown.
    fn has_space(&self) -> bool {
        let Ok(volume) = (self.volume)() else { return true };
        let Self { from, to, source_size, .. } = *self;
        // Journals are not compressed.
        let journals = (u64::from(to) * JOURNALS_SIZE).min(2 * source_size);
        let copy = source_size + source_size / 4 + journals;
        let needed = copy.saturating_sub(self.copied_size()) + volume.reserve();
        if volume.free < needed {
            let [free_mib, needed_mib] = [volume.free, needed].map(|size| size >> 20);
            tracing::warn!(
                from,
                to,
                free_mib,
                needed_mib,
                "not enough disk space to repartition state; keeping current partitions"
            );
        }
        volume.free >= needed
    }

    fn fill_all(&self, stores: &[StateStore]) -> Result<(), OpenError> {
        let staging = layout::staging(self.root, self.to);
        let source = Source::new(stores).map_err(OpenError::Storage)?;
        let fingerprint = source.fingerprint().map_err(OpenError::Storage)?;
        layout::prepare_staging(self.root, self.to, fingerprint).map_err(io_error_at(&staging))?;
        let fill = |partition: Partition| {
            let options =
                partition.options(staging.join(partition.index.to_string()), self.options);
            let filled = self.fill(&source, &options);
            filled.inspect_err(|_| self.has_failed.store(true, Ordering::Relaxed))
        };
        parallel::map(Partition::all(self.to), fill).map(drop)
    }

    /// Makes one new partition complete and durable, unless another one has failed.
    fn fill(&self, source: &Source<'_>, options: &StateOptions) -> Result<(), OpenError> {
        let path = &options.path;
        // A failure of the copy does not stop the node.
        let alarm = FatalAlarm::new("state", path, Arc::new(|_| {}));
        let mut store = StateStore::open(options, alarm.clone())?;
        for mut range in source.ranges_of(options.partition) {
            while range.copy_batch(&mut store, path)? {
                if self.has_failed.load(Ordering::Relaxed) {
                    return Ok(());
                }
                if (self.volume)().is_ok_and(|volume| volume.free < volume.reserve()) {
                    return Err(io_error_at(path)(io::ErrorKind::StorageFull.into()));
                }
                self.report_progress();
            }
        }
        store.sync().and_then(|()| store.close()).map_err(|e| OpenError::from_engine(path, e))?;
        drop(store);
        if let Some(failure) = alarm.raised() {
            return Err(OpenError::Storage(failure.clone()));
        }
        let marker = fs::File::open(sync_marker::path_of(path)).and_then(|file| file.sync_all());
        marker.and_then(|()| sync_dir(&data_files::keyspaces_dir(path))).map_err(io_error_at(path))
    }

    fn report_progress(&self) {
        let mut reported_at = lock(&self.reported_at);
        if reported_at.elapsed() >= PROGRESS_INTERVAL {
            *reported_at = Instant::now();
            drop(reported_at);
            let (written_mib, total_mib) = (self.copied_size() >> 20, self.source_size >> 20);
            tracing::info!(written_mib, total_mib, "state repartitioning in progress");
        }
    }
}
