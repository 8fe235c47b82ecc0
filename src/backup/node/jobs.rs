//! Performs the tasks of the schedule, which block on the cluster and the destination.

use std::{
    fs,
    os::unix::fs::MetadataExt as _,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
};

use anyhow::{Context as _, ensure};
use jindou_backup::{
    ARCHIVE_INTERVAL, BackupInfo, CreateOptions, Observer, Progress, PruneReport, VerifyOptions,
    agreed_time,
    repository::Repository,
    schedule::{Access, Assignment, Job, Outcome, Report, Task, Term, prune_options},
};

use super::coordinator::{Coordinator, lock, schedule_settings};
use crate::backup::ClusterSource;

/// Verification reads at this fraction of `backup.rateMax`.
const VERIFY_RATE_DIVISOR: u64 = 4;

pub(super) fn run(
    coordinator: &Arc<Coordinator>,
    assignment: &Assignment,
) -> anyhow::Result<Outcome> {
    let repository = open(coordinator, assignment)?;
    let device = |path: &Path| fs::metadata(path).ok().map(|metadata| metadata.dev());
    let destination = coordinator.settings.directory().and_then(device);
    let attempt = Attempt {
        coordinator,
        assignment,
        fills_data_disk: matches!(assignment.job, Job::Archive | Job::Backup)
            && destination.is_some()
            && destination == device(&coordinator.data_dir),
        is_out_of_space: AtomicBool::default(),
        is_inexact: AtomicBool::default(),
    };
    let result = attempt.perform(&repository);
    ensure!(
        !attempt.needs_space(),
        "the destination shares its disk with the data directory, and less than twice storage.diskReserve is free"
    );
    result
}

fn open(coordinator: &Arc<Coordinator>, assignment: &Assignment) -> anyhow::Result<Repository> {
    let (&Assignment { term, job, access, .. }, settings) = (assignment, &coordinator.settings);
    let opened = lock(&coordinator.repositories).get(&term).cloned().unwrap_or_default();
    let repository = match (access, opened.get(&job)) {
        (Access::Reuse, Some(repository)) => return Ok(repository.clone()),
        (Access::Reuse | Access::Open, _) => Repository::open(&settings.repository).context(
            "failed to open the destination, which all nodes must share; if it was emptied, run \
             `jindou backup create`",
        )?,
        (Access::OpenOrCreate, _) => {
            let _opening = lock(&coordinator.opening);
            // The archiver writes some objects before it notices that the bucket was emptied.
            let earlier = opened.values().next().filter(|_| settings.directory().is_none());
            earlier.map_or(Ok(()), Repository::restore_descriptor)?;
            Repository::open_or_create(&settings.repository)?
        }
    };
    let owner = coordinator.clone();
    let repository = repository.with_cancellation(move || !owner.schedule().is_current(term));
    lock(&coordinator.repositories).entry(term).or_default().insert(job, repository.clone());
    Ok(repository)
}

/// A running task.
struct Attempt<'a> {
    coordinator: &'a Coordinator,
    assignment: &'a Assignment,
    /// The job writes to the file system of the data directory.
    fills_data_disk: bool,
    /// Stays set, even if cancelling the backup frees space.
    is_out_of_space: AtomicBool,
    /// Describes the checkpoint that is reported next.
    is_inexact: AtomicBool,
}

impl Attempt<'_> {
    fn perform(&self, repository: &Repository) -> anyhow::Result<Outcome> {
        let Coordinator { settings, transport, .. } = self.coordinator;
        let source = ClusterSource::new(transport);
        let options = CreateOptions { rate_limit: settings.rate_max, ..CreateOptions::default() };
        Ok(match &self.assignment.task {
            _ if self.is_cancelled() => Outcome::Cancelled,
            Task::Archive => {
                jindou_backup::archive(&source, repository, &options, ARCHIVE_INTERVAL, self)?;
                Outcome::Cancelled
            }
            Task::List => {
                repository.confirm()?;
                Outcome::Listed(jindou_backup::list(repository)?)
            }
            Task::Create => {
                jindou_backup::create(&source, repository, &options, self)?;
                Outcome::Created
            }
            Task::Prune => {
                let time = agreed_time(&source, repository);
                let options = prune_options(&schedule_settings(settings), time.trust)?;
                let PruneReport { removed, bytes, retained: objects, .. } =
                    jindou_backup::prune(repository, &options, time.ms, self)
                        .context("failed to prune backups")?;
                if objects > 0 {
                    tracing::warn!(objects, "the destination retains expired backup objects");
                }
                if !removed.is_empty() {
                    tracing::info!(count = removed.len(), bytes, "pruned backups");
                }
                Outcome::Pruned(removed.len())
            }
            Task::Check => Outcome::Checked(jindou_backup::check(repository, self)?),
            Task::Verify(cursor) => {
                repository.confirm()?;
                let rate_limit = settings.rate_max / VERIFY_RATE_DIVISOR;
                let options =
                    VerifyOptions { backup: None, rate_limit, resume_after: cursor.clone() };
                let report = jindou_backup::verify(repository, &options, self)?;
                let problems = report.problems.len();
                tracing::info!(bytes = report.bytes, problems, "backups verified");
                let listing = (problems > 0).then(|| jindou_backup::list(repository).ok());
                let recorded = listing.flatten().unwrap_or_default().problems;
                Outcome::Verified { report, recorded }
            }
        })
    }

    fn report(&self, report: Report) {
        self.coordinator.report(self.assignment.job, report);
    }
}

impl Observer for Attempt<'_> {
    fn is_cancelled(&self) -> bool {
        if self.fills_data_disk && self.coordinator.health.disk_space.is_near_reserve() {
            self.is_out_of_space.store(true, SeqCst);
        }
        self.needs_space() || self.coordinator.schedule().is_cancelled(self.assignment)
    }

    fn needs_space(&self) -> bool {
        self.is_out_of_space.load(SeqCst)
    }

    fn wants_flush(&self) -> bool {
        self.coordinator.schedule().term().is_some_and(Term::needs_flush)
    }

    fn progress(&self, _: Progress) {
        if matches!(self.assignment.job, Job::Archive | Job::Backup) {
            self.report(Report::BackingUp);
        }
    }

    fn backup_completed(&self, backup: &BackupInfo) {
        let BackupInfo { id, parent, stored_bytes, .. } = backup;
        tracing::info!(id, incremental = parent.is_some(), stored_bytes, "backup completed");
        self.report(Report::BackedUp { finished_ms: backup.finished_ms });
    }

    fn inexact(&self) {
        self.is_inexact.store(true, SeqCst);
    }

    fn archived(&self, time_ms: u64) {
        self.report(Report::Archived { time_ms, is_exact: !self.is_inexact.swap(false, SeqCst) });
    }

    fn verified(&self, cursor: &str) {
        self.report(Report::Verifying { cursor: cursor.to_owned() });
    }
}
