//! The state of the schedule while this node is the coordinator. It passes each event to the job
//! that it concerns, and keeps the jobs' errors in the status.

use std::{collections::BTreeMap, mem, time::Duration};

use super::{
    Access, BackupStatus, Job, Now, Outcome, Report, Settings, Task, Tick,
    backup_job::{BackupJob, Signals},
    check_job::CheckJob,
    integrity::Tracker,
    prune_job::PruneJob,
    status::truncate,
    worker::Worker,
};
use crate::{Error, Listing};

/// If only the archive's progress changes, it is published at this interval.
const PUBLISH_INTERVAL_MS: u64 = 10_000;
/// A request that has been retried for this long shows in the status.
const RETRY_NOTICE: Duration = Duration::from_secs(10);

/// A period in which this node is the coordinator.
pub struct Term {
    settings: Settings,
    cluster_id: String,
    tracker: Tracker,
    /// These two are from the last [`Tick`].
    manual_ms: u64,
    is_disk_low: bool,
    /// The time after which the shards acknowledged nothing, if the archiver was following them.
    stopped_ms: Option<u64>,
    workers: BTreeMap<Job, Worker>,
    backup: BackupJob,
    prune: PruneJob,
    check: CheckJob,
}

impl Term {
    /// Errors and findings are inherited, so that a failover does not resolve an alert.
    pub(super) fn inherit(settings: Settings, node: u64, tick: &Tick<'_>) -> Self {
        let mut status =
            BackupStatus { coordinator: node, running_since_ms: 0, ..tick.published.clone() };
        tracing::info!(destination = status.destination, "this node now coordinates backups");
        if !settings.archive_on {
            status.archived_ms = 0;
            status.archive_error.clear();
        }
        Self {
            settings,
            cluster_id: tick.cluster_id.to_owned(),
            tracker: Tracker::new(status),
            manual_ms: 0,
            is_disk_low: false,
            stopped_ms: None,
            workers: BTreeMap::new(),
            backup: BackupJob::default(),
            prune: PruneJob::default(),
            check: CheckJob::default(),
        }
    }

    /// The status, if it should replace the published one.
    pub fn status_update(&self, mut published: BackupStatus) -> Option<BackupStatus> {
        let status = &self.tracker.status;
        for (old_ms, new_ms) in [
            (&mut published.archived_ms, status.archived_ms),
            (&mut published.restorable_ms, status.restorable_ms),
        ] {
            // A fall is published at once.
            if new_ms.checked_sub(*old_ms).is_some_and(|rise| rise < PUBLISH_INTERVAL_MS) {
                *old_ms = new_ms;
            }
        }
        (*status != published).then(|| status.clone())
    }

    /// Whether the shards have stopped, and their last changes are not archived yet.
    pub fn needs_flush(&self) -> bool {
        self.stopped_ms.is_some_and(|stopped_ms| self.tracker.status.archived_ms <= stopped_ms)
    }

    /// Whether a shutdown should wait for that flush. It does not wait out a failing destination.
    pub fn delays_shutdown(&self) -> bool {
        self.needs_flush() && self.tracker.status.retry_error.is_empty()
    }

    pub(super) fn restarts_archive(&self) -> bool {
        self.tracker.restarts_archive()
    }

    pub(super) fn on_stopped(&mut self, now: Now) {
        self.stopped_ms = self.tracker.is_archiving().then_some(now.ms);
    }

    pub(super) fn on_tick(&mut self, tick: &Tick<'_>, now: Now) {
        self.tracker.wants_check |= self.manual_ms != tick.manual_ms;
        self.manual_ms = tick.manual_ms;
        self.is_disk_low = tick.is_disk_low;
        let status = &mut self.tracker.status;
        status.retry_error = match &tick.retrying {
            Some(retrying) if retrying.age >= RETRY_NOTICE => truncate(&retrying.last_error),
            Some(_) | None => String::new(),
        };
        if status.error().is_none() {
            status.failing_since_ms = 0;
        } else if status.failing_since_ms == 0 {
            status.failing_since_ms = now.ms;
        }
    }

    /// What an idle job does now, if anything.
    pub(super) fn next_task(&mut self, job: Job, now: Now) -> Option<Task> {
        if now.mono < self.worker(job).not_before {
            return None;
        }
        match job {
            Job::Archive => self.settings.archive_on.then_some(Task::Archive),
            Job::Backup => self.next_backup(now),
            Job::Prune => self.prune.next_task(now),
            Job::Check => self.check.next_task(&self.settings, &mut self.tracker, now),
            Job::Verify => self.next_verification(now),
        }
    }

    /// How the task that a job is starting gets its handle of the destination.
    pub(super) fn next_access(&mut self, job: Job) -> Access {
        if mem::replace(&mut self.worker(job).is_open, true) {
            return Access::Reuse;
        }
        // A directory that has had a backup is never initialized again. If it is empty now, it may
        // be an unmounted volume, or not shared by the nodes. An emptied bucket is, once a check
        // has reported it.
        let status = &self.tracker.status;
        let is_unused = status.last_success_ms == 0;
        let is_emptied_bucket = !self.settings.is_directory && status.restorable_ms == 0;
        if is_unused || is_emptied_bucket { Access::OpenOrCreate } else { Access::Open }
    }

    fn next_backup(&mut self, now: Now) -> Option<Task> {
        let signals = Signals {
            last_success_ms: self.tracker.status.last_success_ms,
            checked_ms: self.tracker.status.checked_ms,
            manual_ms: self.manual_ms,
            is_disk_low: self.is_disk_low,
        };
        self.backup.next_task(&self.settings, signals, &mut self.tracker, &mut self.prune, now)
    }

    /// Reads the whole destination at an interval, and continues where another coordinator stopped.
    fn next_verification(&mut self, now: Now) -> Option<Task> {
        let status = &mut self.tracker.status;
        let last_ms = Some(status.integrity.verified_ms).filter(|time_ms| *time_ms > 0);
        if !status.backups.is_empty() && now.is_due(last_ms, self.settings.verify_interval) {
            return Some(Task::Verify(status.integrity.cursor.clone()));
        }
        status.verify_error.clear();
        None
    }

    pub(super) fn on_report(&mut self, job: Job, report: Report, now: Now) {
        if job == Job::Archive && matches!(report, Report::BackingUp | Report::Finished(_)) {
            self.tracker.leave_timeline();
        }
        let is_backing_up = matches!(report, Report::BackingUp);
        let was_backing_up = mem::replace(&mut self.worker(job).is_backing_up, is_backing_up);
        if is_backing_up != was_backing_up {
            self.tracker.status.running_since_ms = if is_backing_up { now.ms } else { 0 };
        }
        match report {
            Report::BackingUp => {}
            Report::BackedUp { finished_ms } => {
                self.tracker.on_backup(finished_ms);
                self.prune.request();
            }
            Report::Archived { time_ms, is_exact } => self.tracker.on_archived(time_ms, is_exact),
            Report::Verifying { cursor } => {
                self.tracker.status.integrity.cursor = cursor;
                self.tracker.status.verify_error.clear();
            }
            Report::Finished(result) => {
                if let Err(error) = result.and_then(|outcome| self.on_done(job, outcome, now)) {
                    self.on_failure(job, &error, now);
                }
            }
        }
    }

    /// Fails if the destination belongs to another cluster.
    fn on_done(&mut self, job: Job, outcome: Outcome, now: Now) -> anyhow::Result<()> {
        match outcome {
            Outcome::Cancelled => *self.worker(job) = Worker::default(),
            Outcome::Listed(listing) if job == Job::Prune => match self.may_prune(&listing) {
                true => self.prune.on_allowed(now),
                false => self.on_pruned(0, now),
            },
            Outcome::Pruned(removed) => self.on_pruned(removed, now),
            Outcome::Listed(listing) => {
                self.check_owner(&listing)?;
                self.backup.on_listed(&listing);
            }
            Outcome::Created => {
                self.tracker.status.backup_error.clear();
                self.backup.on_created(&self.settings, now);
            }
            Outcome::Checked(listing) => {
                self.check_owner(&listing)?;
                self.check.on_checked(&self.settings, &mut self.tracker, &listing, now);
            }
            Outcome::Verified { report, recorded } => {
                self.tracker.on_verified(&report, &recorded, now.ms);
            }
        }
        Ok(())
    }

    fn check_owner(&self, listing: &Listing) -> Result<(), Error> {
        match listing.owner.clone().filter(|owner| *owner != self.cluster_id) {
            Some(stored) => Err(Error::OtherCluster { stored, current: self.cluster_id.clone() }),
            None => Ok(()),
        }
    }

    /// A restored cluster leaves its predecessor's backups alone. After a loss that the destination
    /// has not recorded, a damaged backup would count as the one to keep.
    fn may_prune(&self, listing: &Listing) -> bool {
        listing.owner.as_ref() == Some(&self.cluster_id) && !self.tracker.has_unrecorded_loss()
    }

    fn on_pruned(&mut self, removed: usize, now: Now) {
        self.tracker.wants_check |= removed > 0;
        self.tracker.status.prune_error.clear();
        // A failing job asks again and again, so pruning is idle for as long as it ran.
        let duration = self.prune.finish(now);
        self.worker(Job::Prune).not_before = now.mono + duration;
    }

    /// The job starts over after a backoff.
    fn on_failure(&mut self, job: Job, error: &anyhow::Error, now: Now) {
        match job {
            // These two may have failed because the destination is full.
            Job::Archive => self.prune.request(),
            Job::Backup => {
                self.backup = BackupJob::default();
                self.prune.request();
            }
            Job::Prune => self.prune = PruneJob::default(),
            Job::Check => {
                self.check = CheckJob::default();
                self.tracker.on_check_failure(error, now.ms);
            }
            Job::Verify => {}
        }
        let status = &mut self.tracker.status;
        let (shown, message) = match job {
            Job::Archive => (&mut status.archive_error, "archiving failed"),
            Job::Backup => (&mut status.backup_error, "scheduled backup failed"),
            Job::Prune => (&mut status.prune_error, "backup pruning failed"),
            Job::Check => (&mut status.check_error, "backup check failed"),
            Job::Verify => (&mut status.verify_error, "backup verification failed"),
        };
        let is_first_failure = shown.is_empty();
        *shown = truncate(&format!("{error:#}"));
        let worker = self.workers.entry(job).or_default();
        if is_first_failure {
            *worker = Worker::default();
            self.tracker.wants_check |= job != Job::Check;
        }
        if worker.admit_log(now.mono) {
            tracing::error!(error = shown.as_str(), "{message}");
        }
        worker.back_off(now.mono);
    }

    fn worker(&mut self, job: Job) -> &mut Worker {
        self.workers.entry(job).or_default()
    }
}
