//! Derives the newest restorable time from what the archiver, checks and verifications report.
//!
//! The archiver can keep writing after an object that it builds on is lost, so its progress alone
//! proves nothing. A *timeline* is a period in which it follows the feed without interruption. Its
//! checkpoints count as restorable only once a check has reached one of them from an intact backup.
//!
//! For example, the archiver stores a checkpoint at 10:00:00, and a check begins. If the check finds
//! 10:00:00 restorable, the timeline is confirmed, and each later checkpoint is published without
//! another check. If it reaches only 09:40, that time is published, and the archiver restarts.

use std::{collections::BTreeSet, mem, ops::Range, time::Duration};

use super::{
    BackupStatus,
    status::{summarize, truncate},
};
use crate::{Error, Listing, Problem, VerifyReport, repository};

/// After this many failed checks, restarting the archiver has not helped.
const FAILED_CHECKS_MAX: u32 = 3;
const INEXACT: &str = "clocks disagree; recent times cannot be restored with --at";
/// A finding is shown for the retention period, and at least this long.
const LOSS_SHOWN_MIN: Duration = Duration::from_hours(24);
/// Limits the size of the published status.
const DAMAGED_MAX: usize = 256;

/// Tracks the status, and how far the archiver can be trusted to advance it.
#[derive(Default)]
pub(super) struct Tracker {
    pub(super) status: BackupStatus,
    archiver: Archiver,
    /// Identifies the timeline, so that a slow check does not confirm a later one. It counts those
    /// that have ended after an exact checkpoint; no check can be about any other.
    timeline_number: u64,
    /// How many checks in a row have made the archiver restart, since the last backup.
    failed_checks: u32,
    /// The destination may have changed since the last check began.
    pub(super) wants_check: bool,
    /// From the last intact time before an unrecorded loss to the backup after it. Checks and the
    /// archiver take these times for restorable.
    corrupt_ms: Range<u64>,
}

#[derive(Default)]
enum Archiver {
    /// It is disabled, starting, failing or taking a backup.
    #[default]
    Interrupted,
    Following(Timeline),
}

#[derive(Clone, Copy, Default)]
struct Timeline {
    /// Its newest checkpoint with an exact time.
    checkpoint_ms: Option<u64>,
    /// The last check has found that it continues an intact backup.
    is_confirmed: bool,
    /// It builds on something that is lost. Stays set, even if a later check confirms it.
    needs_restart: bool,
}

/// What the status claimed before a check began. The check must confirm it.
#[derive(Clone, Copy, Default)]
pub(super) struct Claim {
    restorable_ms: u64,
    pub(super) checkpoint_ms: Option<u64>,
    timeline_number: u64,
}

/// What the failure of a check says about the backups.
#[derive(PartialEq, Eq)]
enum CheckFailure {
    /// Nothing: the destination is unreachable or full.
    Outage,
    /// They may still exist, but a restore would fail too, for example for want of the key.
    Unreadable,
    /// The destination is empty, or belongs to another cluster.
    Gone,
}

impl Tracker {
    pub(super) fn new(status: BackupStatus) -> Self {
        Self { status, ..Self::default() }
    }

    fn timeline(&self) -> Option<Timeline> {
        match self.archiver {
            Archiver::Interrupted => None,
            Archiver::Following(timeline) => Some(timeline),
        }
    }

    pub(super) fn is_archiving(&self) -> bool {
        self.timeline().is_some()
    }

    pub(super) fn is_confirmed(&self) -> bool {
        self.timeline().is_some_and(|timeline| timeline.is_confirmed)
    }

    /// Whether the archiver has a checkpoint that a check could confirm.
    pub(super) fn awaits_confirmation(&self) -> bool {
        self.checkpoint_ms().is_some() && !self.is_confirmed()
    }

    pub(super) fn restarts_archive(&self) -> bool {
        self.timeline().is_some_and(|timeline| timeline.needs_restart)
    }

    fn checkpoint_ms(&self) -> Option<u64> {
        self.timeline()?.checkpoint_ms
    }

    /// Whether the archiver keeps resuming from a point that is not restorable.
    fn is_archive_stuck(&self) -> bool {
        self.failed_checks >= FAILED_CHECKS_MAX
    }

    /// Whether a verification has found a loss that listings do not show.
    pub(super) fn has_unrecorded_loss(&self) -> bool {
        self.status.integrity.restorable_ms_max.is_some()
    }

    /// Whether a backup is needed, however recent and intact the newest looks in a listing.
    pub(super) fn needs_new_backup(&self) -> bool {
        self.has_unrecorded_loss() || self.is_archive_stuck()
    }

    /// The archiver takes the first backup, and one after each gap or loss.
    pub(super) fn leaves_backup_to_archiver(&self, has_backups: bool) -> bool {
        let is_trusted = self.is_confirmed() || !self.status.check_error.is_empty();
        let is_following = self.is_archiving() && is_trusted;
        let is_failing = has_backups && !self.status.archive_error.is_empty();
        !is_following && !is_failing && !self.is_archive_stuck()
    }

    pub(super) fn claim(&self) -> Claim {
        Claim {
            restorable_ms: self.status.restorable_ms,
            checkpoint_ms: self.checkpoint_ms(),
            timeline_number: self.timeline_number,
        }
    }

    pub(super) fn on_archived(&mut self, time_ms: u64, is_exact: bool) {
        let mut timeline = self.timeline().unwrap_or_default();
        self.status.archived_ms = time_ms;
        if is_exact {
            self.status.archive_error.clear();
            timeline.checkpoint_ms = Some(time_ms);
            if timeline.is_confirmed {
                self.set_restorable(self.status.restorable_ms.max(time_ms));
            }
        } else {
            INEXACT.clone_into(&mut self.status.archive_error);
        }
        self.archiver = Archiver::Following(timeline);
    }

    /// The archiver has stopped, or is taking a backup. What it continues next is unchecked.
    pub(super) fn leave_timeline(&mut self) {
        self.wants_check |= self.is_archiving();
        if self.checkpoint_ms().is_some() {
            self.timeline_number += 1;
        }
        self.archiver = Archiver::Interrupted;
    }

    pub(super) fn on_backup(&mut self, finished_ms: u64) {
        self.status.last_success_ms = finished_ms;
        self.wants_check = true;
        self.failed_checks = 0;
        if let Some(intact_ms) = self.status.integrity.restorable_ms_max.take() {
            self.corrupt_ms = intact_ms..finished_ms;
        }
    }

    /// A check that began with `claim` has ended.
    pub(super) fn on_listing(&mut self, claim: Claim, listing: &Listing, now_ms: u64) {
        let latest_ms = listing.latest_ms.unwrap_or(0);
        let loss = self.find_new_loss(listing, claim);
        if let Some(loss) = &loss {
            self.report_loss(loss, now_ms);
        }
        self.status.backups = summarize(listing);
        let newest_ms = self.status.backups.first().map_or(0, |backup| backup.time_ms);
        self.status.last_success_ms = self.status.last_success_ms.max(newest_ms);
        self.status.checked_ms = now_ms;

        self.withdraw_confirmation();
        if let Archiver::Following(timeline) = &mut self.archiver
            && let Some(checkpoint_ms) = claim.checkpoint_ms
            && claim.timeline_number == self.timeline_number
        {
            if latest_ms >= checkpoint_ms {
                self.failed_checks = 0;
                // A new problem may lie beyond that checkpoint.
                timeline.is_confirmed = loss.is_none();
            } else if !timeline.needs_restart {
                timeline.needs_restart = true;
                self.failed_checks += 1;
            }
        }
        let archived_ms = self.checkpoint_ms().filter(|_| self.is_confirmed());
        self.set_restorable(latest_ms.max(archived_ms.unwrap_or(0)));
    }

    /// Records the damaged backups and runs, and describes a loss that was not known before.
    fn find_new_loss(&mut self, listing: &Listing, claim: Claim) -> Option<String> {
        let problems = &listing.problems;
        let known = mem::replace(&mut self.status.integrity.damaged, damaged(problems));
        let new_id = self.status.integrity.damaged.iter().find(|id| !known.contains(id));
        if let Some(problem) = new_id.and_then(|id| problems.iter().find(|it| writer(it) == id)) {
            return Some(describe(problem, problems));
        }
        let is_behind = listing.latest_ms.unwrap_or(0) < claim.restorable_ms;
        is_behind.then(|| "the newest backup or archived changes have disappeared".to_owned())
    }

    /// An outage stops the restorable time. Any other failure means that a restore would fail too.
    pub(super) fn on_check_failure(&mut self, error: &anyhow::Error, now_ms: u64) {
        self.withdraw_confirmation();
        let failure = CheckFailure::of(error);
        if failure == CheckFailure::Outage {
            return;
        }
        if failure == CheckFailure::Gone && self.status.restorable_ms > 0 {
            self.report_loss(&error.root_cause().to_string(), now_ms);
        }
        self.status.restorable_ms = 0;
        self.status.backups.clear();
        self.restart_archive();
    }

    /// The next check reports the problems that are `recorded`, but cannot see the others.
    pub(super) fn on_verified(&mut self, report: &VerifyReport, recorded: &[Problem], now_ms: u64) {
        let recorded = damaged(recorded);
        let is_unrecorded = |each: &&Problem| !recorded.iter().any(|id| id == writer(each));
        if let Some(problem) = report.problems.iter().find(is_unrecorded) {
            let latest_ms = report.latest_ms.unwrap_or(0);
            self.report_loss(&describe(problem, &report.problems), now_ms);
            self.status.integrity.restorable_ms_max = Some(latest_ms);
            self.status.restorable_ms = self.status.restorable_ms.min(latest_ms);
            // A restore reads a run from its start, so the next backup needs a new one.
            self.withdraw_confirmation();
            self.restart_archive();
        }
        self.status.integrity.verified_ms = now_ms;
        self.status.integrity.cursor.clear();
        self.wants_check |= !report.problems.is_empty();
    }

    /// Stops showing the last finding once it is old.
    pub(super) fn expire_loss(&mut self, retention: Duration, now_ms: u64) {
        let integrity = &mut self.status.integrity;
        let age = Duration::from_millis(now_ms.saturating_sub(integrity.loss_found_ms));
        if age > retention.max(LOSS_SHOWN_MIN) {
            integrity.loss.clear();
            integrity.loss_found_ms = 0;
        }
    }

    fn report_loss(&mut self, error: &str, now_ms: u64) {
        tracing::error!(error, "backup data lost");
        self.status.integrity.loss = truncate(error);
        self.status.integrity.loss_found_ms = now_ms;
    }

    fn withdraw_confirmation(&mut self) {
        if let Archiver::Following(timeline) = &mut self.archiver {
            timeline.is_confirmed = false;
        }
    }

    fn restart_archive(&mut self) {
        if let Archiver::Following(timeline) = &mut self.archiver {
            timeline.needs_restart = true;
        }
    }

    fn set_restorable(&mut self, time_ms: u64) {
        let time_ms =
            if self.corrupt_ms.contains(&time_ms) { self.corrupt_ms.start } else { time_ms };
        let limit_ms = self.status.integrity.restorable_ms_max;
        self.status.restorable_ms = time_ms.min(limit_ms.unwrap_or(u64::MAX));
    }
}

impl CheckFailure {
    fn of(error: &anyhow::Error) -> Self {
        use repository::Error::{Cancelled, Full, NotARepository, Unavailable};

        let cause = match error.downcast_ref() {
            Some(Error::OtherCluster { .. }) => return Self::Gone,
            Some(Error::Repository(cause)) => Some(cause),
            Some(_) | None => error.downcast_ref(),
        };
        match cause {
            None | Some(Unavailable { .. } | Full { .. } | Cancelled) => Self::Outage,
            Some(NotARepository(_)) => Self::Gone,
            Some(_) => Self::Unreadable,
        }
    }
}

fn describe(problem: &Problem, all: &[Problem]) -> String {
    format!("{}: {} (problems in total: {})", problem.object, problem.reason, all.len())
}

/// The ID of the backup or run that wrote an object.
fn writer(problem: &Problem) -> &str {
    problem.object.split('/').nth(1).unwrap_or(&problem.object)
}

/// The IDs of the newest backups and runs with a problem.
fn damaged(problems: &[Problem]) -> Vec<String> {
    let ids: BTreeSet<&str> = problems.iter().map(writer).collect();
    ids.into_iter().rev().take(DAMAGED_MAX).map(String::from).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Applies a check that reaches `latest_ms` and misses an object of each of these runs.
    fn checked(state: &mut Tracker, latest_ms: u64, damaged: &[&str]) {
        let problem =
            |id| Problem { object: format!("data/{id}/archive.000001"), reason: "missing".into() };
        let problems = damaged.iter().map(problem).collect();
        let listing = Listing { latest_ms: Some(latest_ms), problems, ..Listing::default() };
        state.on_listing(state.claim(), &listing, latest_ms + 1000);
    }

    /// An archive that has been confirmed, and has reached the time 20.
    fn archiving() -> Tracker {
        let mut state = Tracker::default();
        state.on_archived(10, true);
        assert_eq!(state.status.restorable_ms, 0, "nothing has been checked");
        checked(&mut state, 10, &[]);
        state.on_archived(20, true);
        assert_eq!(times(&state), (20, 0));
        state
    }

    fn times(state: &Tracker) -> (u64, u64) {
        (state.status.restorable_ms, state.status.integrity.loss_found_ms)
    }

    #[test]
    fn archiving_past_a_loss_restores_nothing_until_a_check_confirms_it() {
        for damaged in [&["a"][..], &[]] {
            let mut state = archiving();
            checked(&mut state, 5, damaged);
            state.on_archived(30, true);
            assert_eq!((times(&state), state.restarts_archive()), ((5, 1005), true));
            state.leave_timeline();
            state.on_archived(40, true);
            assert_eq!(times(&state), (5, 1005));
            checked(&mut state, 40, damaged);
            state.on_archived(50, true);
            assert_eq!(times(&state), (50, 1005), "a known problem is not a new finding");
        }
    }

    #[test]
    fn archive_is_stuck_if_restarts_do_not_make_it_restorable() {
        let mut state = archiving();
        for time_ms in [30, 40, 50] {
            assert!(!state.is_archive_stuck());
            state.leave_timeline();
            state.on_archived(time_ms, true);
            checked(&mut state, 20, &[]);
            checked(&mut state, 20, &[]);
        }
        assert!(state.is_archive_stuck());
        checked(&mut state, 50, &[]);
        assert!(!state.is_archive_stuck());
    }

    #[test]
    fn check_confirms_neither_a_later_timeline_nor_one_with_a_new_problem() {
        let mut state = archiving();
        let claim = state.claim();
        state.leave_timeline();
        state.on_archived(30, true);
        state.on_listing(claim, &Listing { latest_ms: Some(20), ..Listing::default() }, 0);
        assert_eq!(times(&state), (20, 0));

        let mut state = archiving();
        checked(&mut state, 20, &["a"]);
        state.on_archived(30, true);
        assert_eq!(times(&state), (20, 1020));
    }

    #[test]
    fn inexact_checkpoint_is_an_error_and_not_restorable() {
        let mut state = archiving();
        state.on_archived(30, false);
        checked(&mut state, 20, &[]);
        assert_eq!((times(&state), state.restarts_archive()), ((20, 0), false));
        assert!(state.status.error().is_some());
        state.on_archived(40, true);
        assert_eq!((times(&state), state.status.error()), ((40, 0), None));
    }

    #[test]
    fn unrecorded_finding_limits_the_restorable_time() {
        let mut state = archiving();
        let problems = vec![Problem { object: "data/a/feed.0".into(), reason: "corrupt".into() }];
        let report = VerifyReport { problems, latest_ms: Some(7), ..VerifyReport::default() };
        state.on_verified(&report, &[], 99);
        checked(&mut state, 20, &[]);
        state.on_archived(30, true);
        assert_eq!(times(&state), (7, 99));

        // This checkpoint and this check predate the new backup.
        state.on_backup(40);
        state.on_archived(35, true);
        checked(&mut state, 35, &[]);
        assert_eq!(times(&state), (7, 99));
        assert!(state.restarts_archive(), "the run may have a corrupt segment");
        checked(&mut state, 40, &[]);
        assert_eq!(times(&state), (40, 99));
    }

    #[test]
    fn only_an_outage_keeps_the_restorable_time() {
        use repository::Error::{NotARepository, Rejected, Unavailable, WrongKey};

        let text = String::new;
        let outage = Unavailable { operation: text(), reason: text() };
        let cases: [(anyhow::Error, _); 6] = [
            (Error::from(outage).into(), (20, 0)),
            (WrongKey.into(), (0, 0)),
            (Rejected { operation: text(), reason: text() }.into(), (0, 0)),
            (anyhow::Error::from(NotARepository(text())).context("open"), (0, 99)),
            (Error::from(NotARepository(text())).into(), (0, 99)),
            (Error::OtherCluster { stored: text(), current: text() }.into(), (0, 99)),
        ];
        for (error, expected) in cases {
            let mut state = archiving();
            state.on_check_failure(&error, 99);
            state.on_archived(30, true);
            assert_eq!(times(&state), expected, "{error:?}");
        }
    }
}
