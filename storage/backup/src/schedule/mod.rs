//! Decides when backups, archiving, pruning, checks and verifications run
//! (docs/internals/backup-format.md#the-schedule).
//!
//! These jobs block on a destination that can hang, fill up or lose objects, and the node that runs
//! them can lose its role at any time. Yet the published status must not call a time restorable
//! that is not. So that such histories can be tested in virtual time, the decisions are a state
//! machine that reads no clock and does no I/O except logging: [`Schedule::handle`] takes an event
//! and the time, and returns the tasks to start. Each [`Job`] runs one task at a time.
//!
//! A *term* is a period in which this node is the coordinator. Only the published status is handed
//! over, because the next coordinator resumes from the destination. A task that outlives its term
//! is cancelled, and its reports are ignored.

mod backup_job;
mod check_job;
mod integrity;
mod prune_job;
mod status;
mod term;
#[cfg(test)]
mod tests;
mod worker;

use std::{collections::BTreeMap, time::Duration};

use anyhow::bail;

pub use self::{
    status::{BackupIntegrity, BackupStatus, BackupSummary},
    term::Term,
};
use crate::{Listing, Problem, PruneOptions, Trust, VerifyReport};

const CHECK_INTERVAL_MAX: Duration = Duration::from_mins(10);
/// An event from further in the future is repeated, so that it does not suspend the schedule.
const CLOCK_SKEW_MAX_MS: u64 = 60_000;

/// The `backup.*` settings that the schedule depends on.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// The time from the end of a backup to the start of the next.
    pub interval: Duration,
    /// Changes are archived between backups.
    pub archive_on: bool,
    /// The period that stays restorable.
    pub retention: Duration,
    /// The time from the end of a verification to the start of the next.
    pub verify_interval: Duration,
    /// The destination is a directory rather than a bucket.
    pub is_directory: bool,
}

impl Settings {
    /// How long the destination may go unread.
    fn check_interval(&self) -> Duration {
        self.interval.min(CHECK_INTERVAL_MAX)
    }
}

#[derive(Clone, Copy)]
pub struct Now {
    /// The monotonic clock, for backoffs and timeouts.
    pub mono: Duration,
    /// The cluster's Unix time, which no single clock decides; 0 until it is known.
    pub ms: u64,
    pub is_disputed: bool,
}

impl Now {
    /// Whether an interval has passed since an event, or there was none.
    fn is_due(self, last_ms: Option<u64>, interval: Duration) -> bool {
        last_ms.is_none_or(|last_ms| {
            Duration::from_millis(self.ms.saturating_sub(last_ms)) >= interval
                || last_ms.saturating_sub(self.ms) > CLOCK_SKEW_MAX_MS
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Job {
    Archive,
    Backup,
    Prune,
    Check,
    Verify,
}

impl Job {
    const ALL: [Self; 5] = [Self::Archive, Self::Backup, Self::Prune, Self::Check, Self::Verify];
}

/// A blocking operation of this crate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Task {
    /// Runs until it fails or is cancelled.
    Archive,
    List,
    Create,
    Prune,
    Check,
    /// Resumes after this cursor.
    Verify(String),
}

/// How a task gets its handle of the destination.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// From the job's previous task.
    Reuse,
    Open,
    OpenOrCreate,
}

#[derive(Clone)]
pub struct Assignment {
    pub term: u64,
    pub job: Job,
    pub task: Task,
    pub access: Access,
}

pub enum Event<'a> {
    /// Time has passed, and this node has the coordinator's role.
    Tick(Tick<'a>),
    RoleLost,
    /// A single node acknowledges nothing more.
    ShardsStopped,
    Report(Job, Report),
}

/// The inputs that are sampled, because nothing announces their changes.
pub struct Tick<'a> {
    pub cluster_id: &'a str,
    pub published: &'a BackupStatus,
    /// The time of the last `jindou backup create`, to any destination.
    pub manual_ms: u64,
    pub is_disk_low: bool,
    pub retrying: Option<Retrying>,
}

/// The oldest request to the destination that is being retried.
#[derive(Clone)]
pub struct Retrying {
    pub age: Duration,
    pub last_error: String,
}

/// What a running task reports.
pub enum Report {
    BackingUp,
    BackedUp { finished_ms: u64 },
    Archived { time_ms: u64, is_exact: bool },
    Verifying { cursor: String },
    Finished(anyhow::Result<Outcome>),
}

pub enum Outcome {
    Cancelled,
    Listed(Listing),
    Created,
    /// The number of backups that were removed.
    Pruned(usize),
    Checked(Listing),
    Verified {
        report: VerifyReport,
        /// The problems that the destination has recorded, which later checks will see.
        recorded: Vec<Problem>,
    },
}

pub struct Schedule {
    settings: Settings,
    node: u64,
    term: Option<Term>,
    /// The number of the current term, or of the last one.
    term_count: u64,
    /// The term of each running task.
    running: BTreeMap<Job, u64>,
}

impl Schedule {
    pub fn new(settings: Settings, node: u64) -> Self {
        Self { settings, node, term: None, term_count: 0, running: BTreeMap::new() }
    }

    /// Returns the tasks to start. Each must end with [`Report::Finished`].
    pub fn handle(&mut self, event: Event<'_>, now: Now) -> Vec<Assignment> {
        match event {
            Event::Tick(tick) => {
                if self.term.is_none() && now.ms > 0 {
                    self.term_count += 1;
                    self.term = Some(Term::inherit(self.settings, self.node, &tick));
                }
                self.term.iter_mut().for_each(|term| term.on_tick(&tick, now));
            }
            Event::RoleLost => self.term = None,
            Event::ShardsStopped => self.term.iter_mut().for_each(|term| term.on_stopped(now)),
            Event::Report(job, report) => {
                let is_current = self.running.get(&job) == Some(&self.term_count);
                if matches!(report, Report::Finished(_)) {
                    self.running.remove(&job);
                }
                if is_current && let Some(term) = &mut self.term {
                    term.on_report(job, report, now);
                }
            }
        }
        Job::ALL.into_iter().filter_map(|job| self.start_if_idle(job, now)).collect()
    }

    /// A task of an earlier term occupies its job until it has ended.
    fn start_if_idle(&mut self, job: Job, now: Now) -> Option<Assignment> {
        if self.running.contains_key(&job) {
            return None;
        }
        let term = self.term.as_mut()?;
        let task = term.next_task(job, now)?;
        let access = term.next_access(job);
        self.running.insert(job, self.term_count);
        Some(Assignment { term: self.term_count, job, task, access })
    }

    pub fn term(&self) -> Option<&Term> {
        self.term.as_ref()
    }

    pub fn is_current(&self, term: u64) -> bool {
        self.term.is_some() && term == self.term_count
    }

    pub fn is_cancelled(&self, assignment: &Assignment) -> bool {
        !self.is_current(assignment.term)
            || (assignment.job == Job::Archive && self.term().is_some_and(Term::restarts_archive))
    }
}

/// What to keep, given how far the time of the nodes and the destination can be trusted.
pub fn prune_options(settings: &Settings, trust: Trust) -> anyhow::Result<PruneOptions> {
    let keep = match trust {
        Trust::Agreed => 1,
        // A single clock may have been wrong since boot, so the number of backups must agree.
        Trust::Alone => {
            let intervals = settings.retention.as_millis() / settings.interval.as_millis().max(1);
            usize::try_from(intervals + 1).unwrap_or(usize::MAX)
        }
        Trust::Disputed => {
            bail!("the clocks of the nodes or the destination disagree; not pruning")
        }
    };
    Ok(PruneOptions { keep, keep_for: settings.retention, keeps_manual: true, dry_run: false })
}
