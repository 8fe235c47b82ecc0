//! Decides when each job runs during a term, and when the status is published.

use std::{collections::BTreeMap, mem, time::Duration};

use super::{
    Access, BackupStatus, Job, Now, Outcome, Report, Settings, Task, Tick,
    integrity::{self, Claim, State, truncate},
};
use crate::{Error, Listing};

/// The backoff after a failure is as long as the job has been failing, within these limits.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// The interval at which a lasting failure is logged.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// If only the archive's progress changes, it is published at this interval.
const PUBLISH_INTERVAL_MS: u64 = 10_000;
/// A request that has been retried for this long shows in the status.
const RETRY_NOTICE: Duration = Duration::from_secs(10);
const CHECK_INTERVAL_MAX: Duration = Duration::from_mins(10);
/// A backup from further in the future is replaced, so that it does not suspend the schedule.
const CLOCK_SKEW_MAX_MS: u64 = 60_000;
/// Backups expire and abandoned uploads age, even if no backup completes.
const PRUNE_INTERVAL: Duration = Duration::from_hours(1);
/// How long a backup waits for the prune before it. They may also run together.
const PRUNE_WAIT: Duration = Duration::from_secs(10);
/// A node that has just started needs this long to compare its clock with the others.
const AGREEMENT_WAIT: Duration = Duration::from_secs(15);

/// The state of one term. Its `Duration`s are readings of [`Now::mono`], except for backoffs.
#[derive(Default)]
pub struct Term {
    state: State,
    cluster_id: String,
    manual_ms: u64,
    is_disk_low: bool,
    /// The time after which the shards acknowledged nothing.
    stopped_ms: Option<u64>,
    workers: BTreeMap<Job, Worker>,
    backup: BackupJob,
    prune: PruneJob,
    check: CheckJob,
}

#[derive(Default)]
struct Worker {
    is_open: bool,
    is_backing_up: bool,
    not_before: Duration,
    failing_since: Option<Duration>,
    next_log: Duration,
}

#[derive(Default)]
struct BackupJob {
    /// The last listing is valid until this time, or until one of the `inputs` changes.
    listed_until: Duration,
    inputs: [u64; 4],
    /// It has just arrived. It is used once however long it took, unless a backup has completed.
    is_fresh: bool,
    /// The time of the newest listed backup, unless it is damaged.
    newest_ms: Option<u64>,
    has_backups: bool,
    /// A backup is due, and waits for a prune until this time.
    waits_until: Option<Duration>,
    /// How many backups in a row have had no intact predecessor.
    replacements: u32,
    not_before: Duration,
}

#[derive(Default)]
struct PruneJob {
    /// Zero if another job has asked for a prune.
    due: Duration,
    /// The start of the prune in progress.
    started: Option<Duration>,
    /// It waits for the clocks to agree until this time.
    waits_until: Option<Duration>,
}

#[derive(Default)]
struct CheckJob {
    claim: Claim,
    ended: Option<Duration>,
    /// An unconfirmed archive is checked again soon, but less often if it stays so.
    backoff: Duration,
}

impl Term {
    /// Errors and findings are inherited, so that a failover does not resolve an alert.
    pub(super) fn inherit(settings: &Settings, node: u64, tick: &Tick<'_>) -> Self {
        let mut term = Self { cluster_id: tick.cluster_id.to_owned(), ..Self::default() };
        let status = &mut term.state.status;
        *status = BackupStatus { coordinator: node, running_since_ms: 0, ..tick.published.clone() };
        tracing::info!(destination = status.destination, "this node now coordinates backups");
        if !settings.archive_on {
            (status.archived_ms, status.archive_error) = (0, String::new());
        }
        term
    }

    /// The status, if it should replace the published one.
    pub fn status_update(&self, mut published: BackupStatus) -> Option<BackupStatus> {
        let status = &self.state.status;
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
        self.stopped_ms.is_some_and(|stopped_ms| self.state.status.archived_ms <= stopped_ms)
    }

    pub fn delays_shutdown(&self) -> bool {
        self.needs_flush() && self.state.status.retry_error.is_empty()
    }

    pub(super) fn restarts_archive(&self) -> bool {
        self.state.restarts_archive
    }

    pub(super) fn on_stopped(&mut self, now: Now) {
        self.stopped_ms = self.state.is_archiving.then_some(now.ms);
    }

    pub(super) fn on_tick(&mut self, tick: &Tick<'_>, now: Now) {
        self.state.wants_check |= self.manual_ms != tick.manual_ms;
        (self.manual_ms, self.is_disk_low) = (tick.manual_ms, tick.is_disk_low);
        let status = &mut self.state.status;
        let retrying = tick.retrying.as_ref().filter(|(age, _)| *age >= RETRY_NOTICE);
        status.retry_error = retrying.map(|(_, error)| truncate(error)).unwrap_or_default();
        if status.error().is_none() {
            status.failing_since_ms = 0;
        } else if status.failing_since_ms == 0 {
            status.failing_since_ms = now.ms;
        }
    }

    /// What an idle job does now, if anything.
    pub(super) fn next_task(
        &mut self,
        settings: &Settings,
        job: Job,
        now: Now,
    ) -> Option<(Task, Access)> {
        let task = match job {
            _ if now.mono < self.worker(job).not_before => None,
            Job::Archive => settings.archive_on.then_some(Task::Archive),
            Job::Backup => self.next_backup(settings, now),
            Job::Prune => self.next_prune(now),
            Job::Check => self.next_check(settings, now),
            Job::Verify => self.next_verification(settings, now),
        }?;
        if mem::replace(&mut self.worker(job).is_open, true) {
            return Some((task, Access::Reuse));
        }
        // A directory that has had a backup is never initialized again. If it is empty now, it may
        // be an unmounted volume, or not shared by the nodes. An emptied bucket is, once a check
        // has reported it.
        let BackupStatus { last_success_ms, restorable_ms, .. } = self.state.status;
        let is_new = last_success_ms == 0 || (!settings.is_directory && restorable_ms == 0);
        Some((task, if is_new { Access::OpenOrCreate } else { Access::Open }))
    }

    /// Takes a backup whenever the newest is too old or damaged.
    fn next_backup(&mut self, settings: &Settings, now: Now) -> Option<Task> {
        let Self { state, backup, prune, .. } = self;
        if let Some(deadline) = backup.waits_until {
            let is_pruned = prune.started.is_none() && !prune.due.is_zero();
            let is_ready =
                is_pruned || !state.status.prune_error.is_empty() || now.mono >= deadline;
            return backup.waits_until.take_if(|_| is_ready).map(|_| Task::Create);
        }
        // A listing fails if the destination is on the low disk, which reports that early.
        let BackupStatus { last_success_ms, checked_ms, .. } = state.status;
        let inputs = [last_success_ms, checked_ms, self.manual_ms, self.is_disk_low.into()];
        let is_fresh = mem::take(&mut backup.is_fresh) && last_success_ms == backup.inputs[0];
        if !is_fresh && (inputs != backup.inputs || now.mono >= backup.listed_until) {
            (backup.inputs, backup.listed_until) = (inputs, now.mono + check_interval(settings));
            return Some(Task::List);
        }
        let is_sound = !state.has_unrecorded_loss() && !state.is_archive_stuck();
        let newest_ms = backup.newest_ms.filter(|_| is_sound);
        if !is_due(newest_ms, settings.interval, now.ms) {
            state.status.backup_error.clear();
        } else if now.mono >= backup.not_before
            && !(settings.archive_on && state.leaves_backup_to_archiver(backup.has_backups))
        {
            backup.replacements = if newest_ms.is_some() { 0 } else { backup.replacements + 1 };
            (backup.waits_until, prune.due) = (Some(now.mono + PRUNE_WAIT), Duration::ZERO);
        }
        None
    }

    /// Prunes when another job asks for it, and at an interval. It first reads the owner.
    fn next_prune(&mut self, now: Now) -> Option<Task> {
        let prune = &mut self.prune;
        if let Some(deadline) = prune.waits_until {
            let is_ready = !now.is_disputed || now.mono >= deadline;
            return prune.waits_until.take_if(|_| is_ready).map(|_| Task::Prune);
        }
        (now.mono >= prune.due).then(|| {
            (prune.started, prune.due) = (Some(now.mono), now.mono + PRUNE_INTERVAL);
            Task::List
        })
    }

    /// Looks for missing objects at an interval, and after every event that changes the destination.
    fn next_check(&mut self, settings: &Settings, now: Now) -> Option<Task> {
        let Self { state, check, .. } = self;
        let is_unconfirmed = state.checkpoint_ms.is_some() && !state.is_timeline_intact;
        let has_waited = |delay| check.ended.is_none_or(|ended| now.mono >= ended + delay);
        let is_due = mem::take(&mut state.wants_check)
            || (is_unconfirmed && has_waited(check.backoff))
            || has_waited(check_interval(settings));
        is_due.then(|| {
            check.claim = Claim::of(state);
            Task::Check
        })
    }

    /// Reads the whole destination at an interval, and continues where another coordinator stopped.
    fn next_verification(&mut self, settings: &Settings, now: Now) -> Option<Task> {
        let status = &mut self.state.status;
        let last_ms = Some(status.integrity.verified_ms).filter(|time_ms| *time_ms > 0);
        if !status.backups.is_empty() && is_due(last_ms, settings.verify_interval, now.ms) {
            return Some(Task::Verify(status.integrity.cursor.clone()));
        }
        status.verify_error.clear();
        None
    }

    pub(super) fn on_report(&mut self, settings: &Settings, job: Job, report: Report, now: Now) {
        if job == Job::Archive && matches!(report, Report::BackingUp | Report::Finished(_)) {
            self.state.leave_timeline();
        }
        let is_backing_up = matches!(report, Report::BackingUp);
        if mem::replace(&mut self.worker(job).is_backing_up, is_backing_up) != is_backing_up {
            self.state.status.running_since_ms = if is_backing_up { now.ms } else { 0 };
        }
        match report {
            Report::BackingUp => {}
            Report::BackedUp { finished_ms } => {
                self.state.on_backup(finished_ms);
                self.prune.due = Duration::ZERO;
            }
            Report::Archived { time_ms, is_exact } => self.state.on_archived(time_ms, is_exact),
            Report::Verifying { cursor } => {
                self.state.status.integrity.cursor = cursor;
                self.state.status.verify_error.clear();
            }
            Report::Finished(result) => {
                if let Err(error) = result.and_then(|done| self.on_done(settings, job, done, now)) {
                    self.on_failure(job, &error, now);
                }
            }
        }
    }

    fn on_done(
        &mut self,
        settings: &Settings,
        job: Job,
        outcome: Outcome,
        now: Now,
    ) -> anyhow::Result<()> {
        let Self { state, backup, check, cluster_id, .. } = self;
        match outcome {
            Outcome::Cancelled => *self.worker(job) = Worker::default(),
            // A restored cluster leaves its predecessor's backups alone. After a loss that the
            // destination has not recorded, a damaged backup would count as the one to keep.
            Outcome::Listed(listing) if job == Job::Prune => {
                if listing.owner.as_ref() != Some(cluster_id) || state.has_unrecorded_loss() {
                    self.on_pruned(0, now);
                } else {
                    self.prune.waits_until = Some(now.mono + AGREEMENT_WAIT);
                }
            }
            Outcome::Pruned(removed) => self.on_pruned(removed, now),
            Outcome::Listed(listing) => {
                check_owner(&listing, cluster_id)?;
                let newest = listing.backups.last();
                let intact = newest.filter(|newest| !listing.unrestorable.contains(&newest.id));
                backup.newest_ms = intact.map(|intact| intact.finished_ms);
                (backup.has_backups, backup.is_fresh) = (newest.is_some(), true);
            }
            Outcome::Created => {
                state.status.backup_error.clear();
                backup.listed_until = Duration::ZERO;
                // A destination that loses every backup must not cause an endless series of them.
                if backup.replacements > 1 {
                    backup.not_before = now.mono + check_interval(settings);
                }
            }
            Outcome::Checked(listing) => {
                check_owner(&listing, cluster_id)?;
                integrity::on_listing(state, check.claim, &listing, now.ms);
                if listing.problems.is_empty() {
                    integrity::expire_loss(&mut state.status, settings.retention, now.ms);
                }
                state.status.check_error.clear();
                check.ended = Some(now.mono);
                check.backoff =
                    match check.claim.checkpoint_ms.is_some() && !state.is_timeline_intact {
                        true => (check.backoff * 2).clamp(BACKOFF_MIN, BACKOFF_MAX),
                        false => Duration::ZERO,
                    };
            }
            Outcome::Verified(report, recorded) => {
                integrity::on_verified(state, &report, &recorded, now.ms);
            }
        }
        Ok(())
    }

    fn on_pruned(&mut self, removed: usize, now: Now) {
        self.state.wants_check |= removed > 0;
        self.state.status.prune_error.clear();
        // A failing job asks again and again, so pruning is idle for as long as it ran.
        let started = self.prune.started.take().unwrap_or(now.mono);
        self.worker(Job::Prune).not_before = now.mono + now.mono.saturating_sub(started);
    }

    /// The job starts over after a backoff.
    fn on_failure(&mut self, job: Job, error: &anyhow::Error, now: Now) {
        match job {
            // The destination may be full.
            Job::Archive => self.prune.due = Duration::ZERO,
            Job::Backup => (self.backup, self.prune.due) = (BackupJob::default(), Duration::ZERO),
            Job::Prune => self.prune = PruneJob::default(),
            Job::Check => {
                self.check = CheckJob::default();
                integrity::on_failure(&mut self.state, error, now.ms);
            }
            Job::Verify => {}
        }
        let (status, worker) = (&mut self.state.status, self.workers.entry(job).or_default());
        let (shown, message) = match job {
            Job::Archive => (&mut status.archive_error, "archiving failed"),
            Job::Backup => (&mut status.backup_error, "scheduled backup failed"),
            Job::Prune => (&mut status.prune_error, "backup pruning failed"),
            Job::Check => (&mut status.check_error, "backup check failed"),
            Job::Verify => (&mut status.verify_error, "backup verification failed"),
        };
        if mem::replace(shown, truncate(&format!("{error:#}"))).is_empty() {
            *worker = Worker::default();
            self.state.wants_check |= job != Job::Check;
        }
        if now.mono >= worker.next_log {
            worker.next_log = now.mono + LOG_INTERVAL;
            tracing::error!(error = shown.as_str(), "{message}");
        }
        let failing = now.mono.saturating_sub(*worker.failing_since.get_or_insert(now.mono));
        worker.not_before = now.mono + failing.clamp(BACKOFF_MIN, BACKOFF_MAX);
        worker.is_open = false;
    }

    fn worker(&mut self, job: Job) -> &mut Worker {
        self.workers.entry(job).or_default()
    }
}

/// Whether an interval has passed since an event, or there was none.
fn is_due(last_ms: Option<u64>, interval: Duration, now_ms: u64) -> bool {
    last_ms.is_none_or(|last_ms| {
        Duration::from_millis(now_ms.saturating_sub(last_ms)) >= interval
            || last_ms.saturating_sub(now_ms) > CLOCK_SKEW_MAX_MS
    })
}

fn check_interval(settings: &Settings) -> Duration {
    settings.interval.min(CHECK_INTERVAL_MAX)
}

fn check_owner(listing: &Listing, cluster_id: &str) -> Result<(), Error> {
    match listing.owner.clone().filter(|owner| owner != cluster_id) {
        Some(stored) => Err(Error::OtherCluster { stored, current: cluster_id.to_owned() }),
        None => Ok(()),
    }
}
