//! Takes a backup whenever the newest one is too old or damaged.
//!
//! The job cannot rely on its own memory of the last backup: the archiver, an operator or an earlier
//! coordinator may have taken one, and the destination may have lost it. So it decides from a
//! listing of the destination, which it repeats whenever something suggests that it is outdated.

use std::time::Duration;

use super::{Now, Settings, Task, integrity::Tracker, prune_job::PruneJob};
use crate::Listing;

/// How long a backup waits for the prune before it. They may also run together.
const PRUNE_WAIT: Duration = Duration::from_secs(10);

/// The `Duration`s are readings of [`Now::mono`].
#[derive(Default)]
pub(super) struct BackupJob {
    phase: Phase,
    /// `None` if there is no listing, or this job has taken a backup since.
    validity: Option<Validity>,
    newest: Newest,
    /// How many backups in a row have had no intact predecessor.
    replacements: u32,
    /// No backup starts before this time.
    not_before: Duration,
}

#[derive(Clone, Copy, Default)]
enum Phase {
    /// Decides from the last listing, as long as that is valid.
    #[default]
    Watching,
    /// A listing has arrived, and nothing has been decided from it yet.
    Listed,
    /// A backup is due, but a prune may have to make room for it.
    AwaitingPrune { deadline: Duration },
}

/// The newest backup in the last listing.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Newest {
    #[default]
    None,
    Damaged,
    Intact {
        finished_ms: u64,
    },
}

/// A listing is valid until a time, or until the signals change.
#[derive(Clone, Copy)]
struct Validity {
    until: Duration,
    /// As they were when the listing was requested.
    signals: Signals,
}

/// The values whose change suggests that a listing is outdated.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Signals {
    /// Changes when any job completes or finds a newer backup.
    pub(super) last_success_ms: u64,
    /// Changes with every check, which may have found a loss.
    pub(super) checked_ms: u64,
    /// Changes with every `jindou backup create`.
    pub(super) manual_ms: u64,
    /// A listing fails if the destination is on the low disk, which reports that early.
    pub(super) is_disk_low: bool,
}

impl BackupJob {
    pub(super) fn next_task(
        &mut self,
        settings: &Settings,
        signals: Signals,
        tracker: &mut Tracker,
        prune: &mut PruneJob,
        now: Now,
    ) -> Option<Task> {
        if let Phase::AwaitingPrune { deadline } = self.phase {
            let is_prune_failing = !tracker.status.prune_error.is_empty();
            if prune.is_done() || is_prune_failing || now.mono >= deadline {
                self.phase = Phase::Watching;
                return Some(Task::Create);
            }
            return None;
        }
        let has_listing = self.has_usable_listing(signals, now);
        self.phase = Phase::Watching;
        if !has_listing {
            self.validity = Some(Validity { until: now.mono + settings.check_interval(), signals });
            return Some(Task::List);
        }

        let intact_ms = match self.newest {
            Newest::Intact { finished_ms } if !tracker.needs_new_backup() => Some(finished_ms),
            Newest::Intact { .. } | Newest::Damaged | Newest::None => None,
        };
        if !now.is_due(intact_ms, settings.interval) {
            tracker.status.backup_error.clear();
            return None;
        }
        let is_left_to_archiver =
            settings.archive_on && tracker.leaves_backup_to_archiver(self.newest != Newest::None);
        if now.mono >= self.not_before && !is_left_to_archiver {
            self.replacements = if intact_ms.is_some() { 0 } else { self.replacements + 1 };
            self.phase = Phase::AwaitingPrune { deadline: now.mono + PRUNE_WAIT };
            prune.request();
        }
        None
    }

    /// A slow listing can be invalid by the time it arrives. It is still used once, or no backup
    /// would ever start, unless it may have missed a backup that has completed meanwhile.
    fn has_usable_listing(&self, signals: Signals, now: Now) -> bool {
        let Some(validity) = self.validity else { return false };
        let is_valid = signals == validity.signals && now.mono < validity.until;
        let is_unused = matches!(self.phase, Phase::Listed);
        is_valid || (is_unused && signals.last_success_ms == validity.signals.last_success_ms)
    }

    pub(super) fn on_listed(&mut self, listing: &Listing) {
        self.phase = Phase::Listed;
        self.newest = match listing.backups.last() {
            None => Newest::None,
            Some(backup) if listing.unrestorable.contains(&backup.id) => Newest::Damaged,
            Some(backup) => Newest::Intact { finished_ms: backup.finished_ms },
        };
    }

    pub(super) fn on_created(&mut self, settings: &Settings, now: Now) {
        self.validity = None;
        // A destination that loses every backup must not cause an endless series of them.
        if self.replacements > 1 {
            self.not_before = now.mono + settings.check_interval();
        }
    }
}
