//! The coordinator's jobs. Each has a thread, so that a long backup does not delay archiving, and a
//! hung destination does not delay the status.

use std::{
    fs,
    os::unix::fs::MetadataExt as _,
    path::Path,
    sync::{
        Arc, PoisonError,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, ensure};
use jindou_api::{BackupStatus, BackupSummary};
use jindou_backup::{
    ARCHIVE_INTERVAL, BackupInfo, CreateOptions, Listing, Observer, Progress, PruneOptions,
    Source as _, now_ms, repository::Repository,
};

use super::coordinator::{Coordinator, TICK};
use crate::backup::ClusterSource;

/// The backoff after a failure is as long as the job has been failing, within these limits.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// The interval at which a lasting failure is logged.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// The interval at which the destination is listed, even if no backup is due.
const LIST_INTERVAL: Duration = Duration::from_mins(10);
/// A backup from further in the future is ignored, so that it does not suspend the schedule.
const CLOCK_SKEW_MAX_MS: u64 = 600_000;
/// Limits of the published status.
const LISTED_MAX: usize = 100;
const ERROR_CHARS_MAX: usize = 500;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Job {
    Schedule,
    Archive,
}

pub(super) fn spawn(coordinator: &Arc<Coordinator>) -> anyhow::Result<()> {
    let spawn = |name: &str, work: fn(&Coordinator)| {
        let coordinator = coordinator.clone();
        let spawned = thread::Builder::new().name(name.into()).spawn(move || {
            jindou_net::make_background_thread(&jindou_net::allowed_cpus().unwrap_or_default());
            work(&coordinator);
        });
        spawned.map(drop).with_context(|| format!("failed to spawn thread {name}"))
    };
    if coordinator.settings.archive_on {
        spawn("backup-archive", |coordinator| Job::Archive.run(coordinator))?;
    }
    spawn("backup-schedule", |coordinator| Job::Schedule.run(coordinator))?;
    spawn("backup-status", |coordinator| {
        loop {
            coordinator.keep_feed();
            coordinator.publish();
            thread::sleep(TICK);
        }
    })
}

impl Job {
    fn error(self, status: &mut BackupStatus) -> &mut String {
        match self {
            Self::Schedule => &mut status.backup_error,
            Self::Archive => &mut status.archive_error,
        }
    }

    /// Runs the job whenever this node is the coordinator, and retries it after failures.
    fn run(self, coordinator: &Coordinator) {
        let (mut failing_since, mut next_log) = (None, Instant::now());
        loop {
            while !coordinator.is_active() {
                failing_since = None;
                thread::sleep(TICK);
            }
            let result = Attempt::run(coordinator, self);
            // A cancelled attempt has not failed.
            let Some(error) = result.err().filter(|_| coordinator.is_active()) else { continue };
            let error: String = format!("{error:#}").chars().take(ERROR_CHARS_MAX).collect();
            let replace = |status: &mut _| std::mem::replace(self.error(status), error.clone());
            let now = Instant::now();
            if coordinator.with_status(replace).is_empty() {
                (failing_since, next_log) = (None, now);
            }
            if now >= next_log {
                next_log = now + LOG_INTERVAL;
                match self {
                    Self::Schedule => tracing::error!(error, "scheduled backup failed"),
                    Self::Archive => tracing::error!(error, "archiving failed"),
                }
            }
            let failing_for = now - *failing_since.get_or_insert(now);
            thread::sleep(failing_for.clamp(BACKOFF_MIN, BACKOFF_MAX));
        }
    }
}

/// A run of a job, until it fails or the node loses its role.
struct Attempt<'a> {
    coordinator: &'a Coordinator,
    job: Job,
    repository: Repository,
    options: CreateOptions,
    /// The destination is on the file system of the data directory.
    shares_disk: bool,
    /// Stays set, even if cancelling the backup frees space.
    is_out_of_space: AtomicBool,
    is_backing_up: AtomicBool,
}

impl Attempt<'_> {
    fn run(coordinator: &Coordinator, job: Job) -> anyhow::Result<()> {
        let (settings, repository) = (&coordinator.settings, open(coordinator)?);
        let device = |path: &Path| fs::metadata(path).ok().map(|metadata| metadata.dev());
        let destination = device(Path::new(&settings.repository.destination));
        let attempt = Attempt {
            coordinator,
            job,
            repository,
            options: CreateOptions { rate_limit: settings.rate_max, ..CreateOptions::default() },
            shares_disk: destination.is_some() && destination == device(&coordinator.data_dir),
            is_out_of_space: AtomicBool::default(),
            is_backing_up: AtomicBool::default(),
        };
        let result = match job {
            Job::Schedule => attempt.follow_schedule(),
            Job::Archive => attempt.archive(),
        };
        attempt.set_backing_up(false);
        ensure!(
            !attempt.is_out_of_space.load(SeqCst),
            "the destination shares its disk with the data directory, and less than twice storage.diskReserve is free"
        );
        result
    }

    fn archive(&self) -> anyhow::Result<()> {
        let Self { coordinator, repository, options, .. } = self;
        let source = ClusterSource::new(&coordinator.transport);
        let result = jindou_backup::archive(&source, repository, options, ARCHIVE_INTERVAL, self);
        coordinator.is_archiving.store(false, SeqCst);
        Ok(result?)
    }

    fn follow_schedule(&self) -> anyhow::Result<()> {
        let Self { coordinator, repository, options, .. } = self;
        let source = ClusterSource::new(&coordinator.transport);
        let cluster_id = source.cluster()?.cluster_id;
        let last_success_ms = || coordinator.with_status(|status| status.last_success_ms);
        let last_backups = || (last_success_ms(), coordinator.published.last_manual_ms());
        let mut pruned_at = None;
        while !self.is_cancelled() {
            let (seen, listed_at) = (last_backups(), Instant::now());
            let newest_ms = self.list(&cluster_id)?;
            // Without a backup of its own, a restored cluster leaves its predecessor's alone.
            if newest_ms.is_some() && newest_ms != pruned_at && !self.is_due(newest_ms) {
                self.prune()?;
                pruned_at = newest_ms;
                continue;
            }
            while !self.is_cancelled()
                && last_backups() == seen
                && listed_at.elapsed() < LIST_INTERVAL
            {
                if !self.is_due(newest_ms) {
                    self.clear_error();
                } else if !self.is_left_to_archiver(newest_ms) {
                    let backup = jindou_backup::create(&source, repository, options, self)?;
                    self.prune()?;
                    self.clear_error();
                    pruned_at = Some(backup.finished_ms);
                    break;
                }
                thread::sleep(TICK);
            }
        }
        Ok(())
    }

    fn is_due(&self, newest_ms: Option<u64>) -> bool {
        let age = newest_ms.map(|time_ms| Duration::from_millis(now_ms().saturating_sub(time_ms)));
        age.is_none_or(|age| age >= self.coordinator.settings.interval)
    }

    /// The archiver takes the first backup, and one after each gap.
    fn is_left_to_archiver(&self, newest_ms: Option<u64>) -> bool {
        let coordinator = self.coordinator;
        let is_failing = coordinator.with_status(|status| !status.archive_error.is_empty());
        coordinator.settings.archive_on
            && !coordinator.is_archiving.load(SeqCst)
            && (newest_ms.is_none() || !is_failing)
    }

    /// Updates the list in the status, and returns the time of this cluster's newest backup.
    fn list(&self, cluster_id: &str) -> anyhow::Result<Option<u64>> {
        let backups = summarize(&jindou_backup::list(&self.repository)?, cluster_id);
        let mut times = backups.iter().map(|backup| backup.time_ms);
        let newest_ms = times.find(|time_ms| *time_ms <= now_ms() + CLOCK_SKEW_MAX_MS);
        self.coordinator.with_status(|status| {
            status.last_success_ms = status.last_success_ms.max(newest_ms.unwrap_or(0));
            status.backups = backups;
        });
        Ok(newest_ms)
    }

    fn prune(&self) -> anyhow::Result<()> {
        let keep_for = self.coordinator.settings.retention;
        let options = PruneOptions { keep: 1, keep_for, dry_run: false };
        let report = jindou_backup::prune(&self.repository, &options, now_ms(), &())
            .context("failed to prune backups")?;
        if !report.removed.is_empty() {
            tracing::info!(count = report.removed.len(), bytes = report.bytes, "pruned backups");
        }
        Ok(())
    }

    fn clear_error(&self) {
        self.coordinator.with_status(|status| self.job.error(status).clear());
    }

    fn set_backing_up(&self, is_backing_up: bool) {
        if self.is_backing_up.swap(is_backing_up, SeqCst) != is_backing_up {
            let since_ms = if is_backing_up { now_ms() } else { 0 };
            self.coordinator.with_status(|status| status.running_since_ms = since_ms);
        }
    }
}

impl Observer for Attempt<'_> {
    fn is_cancelled(&self) -> bool {
        if self.shares_disk && self.coordinator.health.disk_space.is_near_reserve() {
            self.is_out_of_space.store(true, SeqCst);
        }
        self.is_out_of_space.load(SeqCst) || !self.coordinator.is_active()
    }

    fn wants_flush(&self) -> bool {
        self.coordinator.needs_flush()
    }

    fn progress(&self, _: Progress) {
        if self.job == Job::Archive {
            self.coordinator.is_archiving.store(false, SeqCst);
        }
        self.set_backing_up(true);
    }

    fn backup_completed(&self, backup: &BackupInfo) {
        let BackupInfo { id, parent, stored_bytes, finished_ms, .. } = backup;
        tracing::info!(id, incremental = parent.is_some(), stored_bytes, "backup completed");
        self.coordinator.with_status(|status| status.last_success_ms = *finished_ms);
        self.set_backing_up(false);
    }

    fn archived(&self, time_ms: u64) {
        self.coordinator.with_status(|status| status.archived_ms = time_ms);
        self.coordinator.is_archiving.store(true, SeqCst);
        self.clear_error();
    }
}

/// A destination that has had a backup is never initialized again. If it is empty now, it is an
/// unmounted volume or a directory that the nodes do not share.
fn open(coordinator: &Coordinator) -> anyhow::Result<Repository> {
    let _opening = coordinator.opening.lock().unwrap_or_else(PoisonError::into_inner);
    let config = &coordinator.settings.repository;
    if coordinator.with_status(|status| status.last_success_ms == 0) {
        return Ok(Repository::open_or_create(config)?);
    }
    Repository::open(config).context("failed to open the destination, which all nodes must share")
}

/// A cluster's backups, newest first.
fn summarize(listing: &Listing, cluster_id: &str) -> Vec<BackupSummary> {
    let mut next_ms = u64::MAX;
    let summary = |backup: &BackupInfo| {
        let time_ms = backup.finished_ms;
        let started = listing.windows.iter().filter(|window| window.from_ms <= time_ms);
        let until_ms = started.map(|window| window.to_ms).max().unwrap_or(0);
        BackupSummary {
            id: backup.id.clone(),
            time_ms,
            incremental: backup.parent.is_some(),
            size: backup.stored_bytes,
            restorable_until_ms: until_ms
                .min(std::mem::replace(&mut next_ms, time_ms))
                .max(time_ms),
        }
    };
    let own = listing.backups.iter().filter(|backup| backup.cluster.cluster_id == cluster_id);
    own.rev().take(LISTED_MAX).map(summary).collect()
}
