//! Runs the coordinator's jobs. Each has a thread and its own connections, so that none delays
//! another, and a hung destination does not delay the status.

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
use jindou_api::BackupStatus;
use jindou_backup::{
    ARCHIVE_INTERVAL, BackupInfo, CreateOptions, Observer, Progress, Source as _,
    repository::Repository,
};

use super::{
    coordinator::{Coordinator, TICK, Term},
    integrity, schedule,
};
use crate::backup::ClusterSource;

/// The backoff after a failure is as long as the job has been failing, within these limits.
pub(super) const BACKOFF_MIN: Duration = Duration::from_secs(1);
pub(super) const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// The interval at which a lasting failure is logged.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
const ERROR_CHARS_MAX: usize = 500;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Job {
    Archive,
    Backup,
    Prune,
    Check,
    Verify,
}

pub(super) fn spawn(coordinator: &Arc<Coordinator>) -> anyhow::Result<()> {
    let spawn = |name: &str, work: fn(&Arc<Coordinator>)| {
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
    spawn("backup-schedule", |coordinator| Job::Backup.run(coordinator))?;
    spawn("backup-prune", |coordinator| Job::Prune.run(coordinator))?;
    spawn("backup-check", |coordinator| Job::Check.run(coordinator))?;
    spawn("backup-verify", |coordinator| Job::Verify.run(coordinator))?;
    spawn("backup-status", |coordinator| {
        loop {
            coordinator.keep_feed();
            coordinator.publish();
            thread::sleep(TICK);
        }
    })
}

/// Shortens an error for the published status.
pub(super) fn truncate(error: &str) -> String {
    error.chars().take(ERROR_CHARS_MAX).collect()
}

impl Job {
    fn error(self, status: &mut BackupStatus) -> &mut String {
        match self {
            Self::Archive => &mut status.archive_error,
            Self::Backup => &mut status.backup_error,
            Self::Prune => &mut status.prune_error,
            Self::Check => &mut status.check_error,
            Self::Verify => &mut status.verify_error,
        }
    }

    fn log(self, error: &str) {
        match self {
            Self::Archive => tracing::error!(error, "archiving failed"),
            Self::Backup => tracing::error!(error, "scheduled backup failed"),
            Self::Prune => tracing::error!(error, "backup pruning failed"),
            Self::Check => tracing::error!(error, "backup check failed"),
            Self::Verify => tracing::error!(error, "backup verification failed"),
        }
    }

    /// Runs the job whenever this node is the coordinator.
    fn run(self, coordinator: &Arc<Coordinator>) {
        loop {
            if let Some(term) = coordinator.term() {
                self.retry(coordinator, &term);
            }
            thread::sleep(TICK);
        }
    }

    /// Repeats the job until the term ends.
    fn retry(self, coordinator: &Arc<Coordinator>, term: &Arc<Term>) {
        let (mut failing_since, mut next_log) = (None, Instant::now());
        while coordinator.is_current(term) {
            let result = Attempt::run(coordinator, term, self);
            // A cancelled attempt has not failed.
            let Some(error) = result.err().filter(|_| coordinator.is_current(term)) else { return };
            let (message, now) = (truncate(&format!("{error:#}")), Instant::now());
            let mut state = term.state();
            if std::mem::replace(self.error(&mut state.status), message.clone()).is_empty() {
                (failing_since, next_log) = (None, now);
                state.wants_check |= self != Self::Check;
            }
            match self {
                // The destination may be full.
                Self::Archive | Self::Backup => state.wants_prune = true,
                Self::Check => integrity::on_failure(&mut state, &error, coordinator.now_ms()),
                Self::Prune | Self::Verify => {}
            }
            drop(state);
            if now >= next_log {
                next_log = now + LOG_INTERVAL;
                self.log(&message);
            }
            let backoff = (now - *failing_since.get_or_insert(now)).clamp(BACKOFF_MIN, BACKOFF_MAX);
            while coordinator.is_current(term) && now.elapsed() < backoff {
                thread::sleep(TICK);
            }
        }
    }
}

/// A run of a job, until it fails or the term ends.
pub(super) struct Attempt<'a> {
    pub(super) coordinator: &'a Coordinator,
    pub(super) term: &'a Arc<Term>,
    pub(super) repository: Repository,
    pub(super) cluster_id: String,
    job: Job,
    /// The job writes to the file system of the data directory.
    fills_data_disk: bool,
    /// Stays set, even if cancelling the backup frees space.
    is_out_of_space: AtomicBool,
    is_backing_up: AtomicBool,
    /// Describes the checkpoint that is reported next.
    is_inexact: AtomicBool,
}

impl Attempt<'_> {
    fn run(coordinator: &Arc<Coordinator>, term: &Arc<Term>, job: Job) -> anyhow::Result<()> {
        let (owner, owned_term) = (coordinator.clone(), Arc::downgrade(term));
        let is_over = move || owned_term.upgrade().is_none_or(|term| !owner.is_current(&term));
        let repository = open(coordinator, term)?.with_cancellation(is_over);
        term.state().repositories.insert(job, repository.clone());
        let device = |path: &Path| fs::metadata(path).ok().map(|metadata| metadata.dev());
        let destination = device(Path::new(&coordinator.settings.repository.destination));
        let attempt = Attempt {
            coordinator,
            term,
            repository,
            cluster_id: ClusterSource::new(&coordinator.transport).cluster()?.cluster_id,
            job,
            fills_data_disk: matches!(job, Job::Archive | Job::Backup)
                && destination.is_some()
                && destination == device(&coordinator.data_dir),
            is_out_of_space: AtomicBool::default(),
            is_backing_up: AtomicBool::default(),
            is_inexact: AtomicBool::default(),
        };
        let result = match job {
            Job::Archive => attempt.archive(),
            Job::Backup => schedule::back_up(&attempt),
            Job::Prune => schedule::prune(&attempt),
            Job::Check => integrity::check(&attempt),
            Job::Verify => integrity::verify(&attempt),
        };
        attempt.set_backing_up(false);
        ensure!(
            !attempt.needs_space(),
            "the destination shares its disk with the data directory, and less than twice storage.diskReserve is free"
        );
        result
    }

    fn archive(&self) -> anyhow::Result<()> {
        let source = ClusterSource::new(&self.coordinator.transport);
        let options = self.create_options();
        let result =
            jindou_backup::archive(&source, &self.repository, &options, ARCHIVE_INTERVAL, self);
        self.term.state().leave_timeline();
        Ok(result?)
    }

    pub(super) fn create_options(&self) -> CreateOptions {
        CreateOptions { rate_limit: self.coordinator.settings.rate_max, ..CreateOptions::default() }
    }

    /// Waits for a condition, and returns false if the attempt is cancelled first.
    pub(super) fn wait_until(&self, mut is_ready: impl FnMut() -> bool) -> bool {
        while !self.is_cancelled() {
            if is_ready() {
                return true;
            }
            thread::sleep(TICK);
        }
        false
    }

    pub(super) fn clear_error(&self) {
        self.job.error(&mut self.term.state().status).clear();
    }

    fn set_backing_up(&self, is_backing_up: bool) {
        if self.is_backing_up.swap(is_backing_up, SeqCst) != is_backing_up {
            let since_ms = if is_backing_up { self.coordinator.now_ms() } else { 0 };
            self.term.state().status.running_since_ms = since_ms;
        }
    }
}

impl Observer for Attempt<'_> {
    fn is_cancelled(&self) -> bool {
        if self.fills_data_disk && self.coordinator.health.disk_space.is_near_reserve() {
            self.is_out_of_space.store(true, SeqCst);
        }
        self.needs_space()
            || !self.coordinator.is_current(self.term)
            || (self.job == Job::Archive && self.term.state().restarts_archive)
    }

    fn needs_space(&self) -> bool {
        self.is_out_of_space.load(SeqCst)
    }

    fn wants_flush(&self) -> bool {
        self.term.state().needs_flush()
    }

    fn progress(&self, _: Progress) {
        if self.job == Job::Archive {
            self.term.state().leave_timeline();
        }
        self.set_backing_up(matches!(self.job, Job::Archive | Job::Backup));
    }

    fn backup_completed(&self, backup: &BackupInfo) {
        let BackupInfo { id, parent, stored_bytes, finished_ms, .. } = backup;
        tracing::info!(id, incremental = parent.is_some(), stored_bytes, "backup completed");
        self.set_backing_up(false);
        let mut state = self.term.state();
        state.status.last_success_ms = *finished_ms;
        (state.status.integrity.restorable_ms_max, state.failed_checks) = (None, 0);
        (state.wants_check, state.wants_prune) = (true, true);
    }

    fn inexact(&self) {
        self.is_inexact.store(true, SeqCst);
    }

    fn archived(&self, time_ms: u64) {
        self.term.state().on_archived(time_ms, !self.is_inexact.swap(false, SeqCst));
    }

    fn verified(&self, cursor: &str) {
        cursor.clone_into(&mut self.term.state().status.integrity.cursor);
        self.clear_error();
    }
}

/// A directory that has had a backup is never initialized again. If it is empty now, it may be an
/// unmounted volume, or not shared by the nodes. An emptied bucket is, once a check has reported it.
fn open(coordinator: &Coordinator, term: &Term) -> anyhow::Result<Repository> {
    let config = &coordinator.settings.repository;
    let is_bucket = config.destination.starts_with("s3://");
    let (may_initialize, earlier) = {
        let state = term.state();
        let BackupStatus { last_success_ms, restorable_ms, .. } = state.status;
        let earlier = state.repositories.values().next().filter(|_| is_bucket).cloned();
        (last_success_ms == 0 || (is_bucket && restorable_ms == 0), earlier)
    };
    if may_initialize {
        let _opening = coordinator.opening.lock().unwrap_or_else(PoisonError::into_inner);
        // The archiver writes some objects before it notices that the bucket was emptied.
        earlier.as_ref().map_or(Ok(()), Repository::restore_descriptor)?;
        return Ok(Repository::open_or_create(config)?);
    }
    Repository::open(config).context(
        "failed to open the destination, which all nodes must share; if it was emptied, run \
         `jindou backup create`",
    )
}
