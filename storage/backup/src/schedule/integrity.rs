//! Derives the newest restorable time from what the archiver, checks and verifications report.
//!
//! The archiver can keep writing after an object that it builds on is lost. A *timeline* is a
//! period in which it follows the feed without interruption. Its checkpoints count as restorable
//! only once a check has reached one of them from an intact backup.

use std::{collections::BTreeSet, ops::Range, time::Duration};

use super::{BackupStatus, BackupSummary};
use crate::{BackupInfo, Error, Listing, Problem, VerifyReport, repository};

/// After this many failed checks, restarting the archiver has not helped.
const FAILED_CHECKS_MAX: u32 = 3;
const INEXACT: &str = "clocks disagree; recent times cannot be restored with --at";
/// A finding is shown for the retention period, and at least this long.
const LOSS_SHOWN_MIN: Duration = Duration::from_hours(24);
/// Limits of the published status.
const LISTED_MAX: usize = 100;
const DAMAGED_MAX: usize = 256;
const ERROR_CHARS_MAX: usize = 500;

/// The status, and how far the archiver can be trusted to advance it.
#[derive(Default)]
pub(super) struct State {
    pub(super) status: BackupStatus,
    /// The archiver is following the feed, rather than starting, failing or taking a backup.
    pub(super) is_archiving: bool,
    /// Its newest checkpoint with an exact time since then.
    pub(super) checkpoint_ms: Option<u64>,
    /// Counts the times that the archiver has stopped following the feed.
    timeline: u64,
    /// A check has found that the archiver continues an intact backup.
    pub(super) is_timeline_intact: bool,
    /// A check has found that it does not.
    pub(super) restarts_archive: bool,
    /// How many checks in a row have found that, since the last backup.
    failed_checks: u32,
    pub(super) wants_check: bool,
    /// From the last intact time before an unrecorded loss to the backup after it. Checks and the
    /// archiver take these times for restorable.
    corrupt_ms: Range<u64>,
}

impl State {
    pub(super) fn on_archived(&mut self, time_ms: u64, is_exact: bool) {
        (self.status.archived_ms, self.is_archiving) = (time_ms, true);
        if !is_exact {
            INEXACT.clone_into(&mut self.status.archive_error);
            return;
        }
        self.status.archive_error.clear();
        self.checkpoint_ms = Some(time_ms);
        if self.is_timeline_intact {
            self.set_restorable(self.status.restorable_ms.max(time_ms));
        }
    }

    /// The archiver has stopped, or is taking a backup. What it continues next is unchecked.
    pub(super) fn leave_timeline(&mut self) {
        self.wants_check |= self.is_archiving;
        self.timeline += u64::from(self.checkpoint_ms.take().is_some());
        (self.is_archiving, self.is_timeline_intact, self.restarts_archive) = (false, false, false);
    }

    /// Whether the archiver keeps resuming from a point that is not restorable.
    pub(super) fn is_archive_stuck(&self) -> bool {
        self.failed_checks >= FAILED_CHECKS_MAX
    }

    pub(super) fn has_unrecorded_loss(&self) -> bool {
        self.status.integrity.restorable_ms_max.is_some()
    }

    /// The archiver takes the first backup, and one after each gap or loss.
    pub(super) fn leaves_backup_to_archiver(&self, has_backups: bool) -> bool {
        let is_trusted = self.is_timeline_intact || !self.status.check_error.is_empty();
        let is_following = self.is_archiving && is_trusted;
        let is_failing = has_backups && !self.status.archive_error.is_empty();
        !is_following && !is_failing && !self.is_archive_stuck()
    }

    pub(super) fn on_backup(&mut self, finished_ms: u64) {
        (self.status.last_success_ms, self.wants_check) = (finished_ms, true);
        self.failed_checks = 0;
        if let Some(intact_ms) = self.status.integrity.restorable_ms_max.take() {
            self.corrupt_ms = intact_ms..finished_ms;
        }
    }

    fn set_restorable(&mut self, time_ms: u64) {
        let time_ms =
            if self.corrupt_ms.contains(&time_ms) { self.corrupt_ms.start } else { time_ms };
        let limit_ms = self.status.integrity.restorable_ms_max;
        self.status.restorable_ms = time_ms.min(limit_ms.unwrap_or(u64::MAX));
    }
}

/// What the status claimed before a check began. The check must confirm it.
#[derive(Clone, Copy, Default)]
pub(super) struct Claim {
    restorable_ms: u64,
    pub(super) checkpoint_ms: Option<u64>,
    timeline: u64,
}

impl Claim {
    pub(super) fn of(&State { ref status, checkpoint_ms, timeline, .. }: &State) -> Self {
        Self { restorable_ms: status.restorable_ms, checkpoint_ms, timeline }
    }
}

pub(super) fn on_listing(state: &mut State, claim: Claim, listing: &Listing, now_ms: u64) {
    let latest_ms = listing.latest_ms.unwrap_or(0);
    let status = &mut state.status;
    let known = std::mem::replace(&mut status.integrity.damaged, damaged(&listing.problems));
    let is_new = |id: &&String| !known.contains(id);
    let new_id = status.integrity.damaged.iter().find(is_new);
    let new = new_id.and_then(|id| listing.problems.iter().find(|each| writer(each) == id));
    let is_behind = latest_ms < claim.restorable_ms;
    if let Some(problem) = new {
        report_loss(status, &describe(problem, &listing.problems), now_ms);
    } else if is_behind {
        report_loss(status, "the newest backup or archived changes have disappeared", now_ms);
    }
    status.backups = summarize(listing);
    let newest_ms = status.backups.first().map_or(0, |backup| backup.time_ms);
    status.last_success_ms = status.last_success_ms.max(newest_ms);
    status.checked_ms = now_ms;

    let checkpoint_ms = claim.checkpoint_ms.filter(|_| claim.timeline == state.timeline);
    let is_reached = checkpoint_ms.map(|checkpoint_ms| latest_ms >= checkpoint_ms);
    // A new problem may lie beyond that checkpoint.
    state.is_timeline_intact = is_reached == Some(true) && new.is_none() && !is_behind;
    if is_reached == Some(true) {
        state.failed_checks = 0;
    } else if is_reached == Some(false) && !state.restarts_archive {
        (state.restarts_archive, state.failed_checks) = (true, state.failed_checks + 1);
    }
    let archived_ms = state.checkpoint_ms.filter(|_| state.is_timeline_intact);
    state.set_restorable(latest_ms.max(archived_ms.unwrap_or(0)));
}

/// An outage stops the restorable time. Any other failure means that a restore would fail too.
pub(super) fn on_failure(state: &mut State, error: &anyhow::Error, now_ms: u64) {
    use repository::Error::{Cancelled, Full, NotARepository, Unavailable};

    state.is_timeline_intact = false;
    let (cause, is_foreign) = match error.downcast_ref() {
        Some(Error::Repository(cause)) => (Some(cause), false),
        Some(Error::OtherCluster { .. }) => (None, true),
        Some(_) | None => (error.downcast_ref(), false),
    };
    if !is_foreign && matches!(cause, None | Some(Unavailable { .. } | Full { .. } | Cancelled)) {
        return;
    }
    let status = &mut state.status;
    if status.restorable_ms > 0 && (is_foreign || matches!(cause, Some(NotARepository(_)))) {
        report_loss(status, &error.root_cause().to_string(), now_ms);
    }
    (status.restorable_ms, status.backups) = (0, Vec::new());
    state.restarts_archive = state.is_archiving;
}

/// The next check reports the problems that are `recorded`, but cannot see the others.
pub(super) fn on_verified(
    state: &mut State,
    report: &VerifyReport,
    recorded: &[Problem],
    now_ms: u64,
) {
    let (status, recorded) = (&mut state.status, damaged(recorded));
    let is_missed = |each: &&Problem| !recorded.iter().any(|id| id == writer(each));
    if let Some(problem) = report.problems.iter().find(is_missed) {
        let latest_ms = report.latest_ms.unwrap_or(0);
        report_loss(status, &describe(problem, &report.problems), now_ms);
        status.integrity.restorable_ms_max = Some(latest_ms);
        status.restorable_ms = status.restorable_ms.min(latest_ms);
        // A restore reads a run from its start, so the next backup needs a new one.
        (state.restarts_archive, state.is_timeline_intact) = (state.is_archiving, false);
    }
    (status.integrity.verified_ms, status.integrity.cursor) = (now_ms, String::new());
    state.wants_check |= !report.problems.is_empty();
}

/// Shortens an error for the published status.
pub(super) fn truncate(error: &str) -> String {
    error.chars().take(ERROR_CHARS_MAX).collect()
}

fn report_loss(status: &mut BackupStatus, error: &str, now_ms: u64) {
    tracing::error!(error, "backup data lost");
    status.integrity.loss = truncate(error);
    status.integrity.loss_found_ms = now_ms;
}

pub(super) fn expire_loss(status: &mut BackupStatus, retention: Duration, now_ms: u64) {
    let integrity = &mut status.integrity;
    let age = Duration::from_millis(now_ms.saturating_sub(integrity.loss_found_ms));
    if age > retention.max(LOSS_SHOWN_MIN) {
        (integrity.loss, integrity.loss_found_ms) = (String::new(), 0);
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

/// The intact backups, newest first.
fn summarize(listing: &Listing) -> Vec<BackupSummary> {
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
    let intact = listing.backups.iter().filter(|backup| !listing.unrestorable.contains(&backup.id));
    intact.rev().take(LISTED_MAX).map(summary).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Applies a check that reaches `latest_ms` and misses an object of each of these runs.
    fn checked(state: &mut State, latest_ms: u64, damaged: &[&str]) {
        let problem =
            |id| Problem { object: format!("data/{id}/archive.000001"), reason: "missing".into() };
        let problems = damaged.iter().map(problem).collect();
        let listing = Listing { latest_ms: Some(latest_ms), problems, ..Listing::default() };
        on_listing(state, Claim::of(state), &listing, latest_ms + 1000);
    }

    /// An archive that has been confirmed, and has reached the time 20.
    fn archiving() -> State {
        let mut state = State::default();
        state.on_archived(10, true);
        assert_eq!(state.status.restorable_ms, 0, "nothing has been checked");
        checked(&mut state, 10, &[]);
        state.on_archived(20, true);
        assert_eq!(times(&state), (20, 0));
        state
    }

    fn times(state: &State) -> (u64, u64) {
        (state.status.restorable_ms, state.status.integrity.loss_found_ms)
    }

    #[test]
    fn archiving_past_a_loss_restores_nothing_until_a_check_confirms_it() {
        for damaged in [&["a"][..], &[]] {
            let mut state = archiving();
            checked(&mut state, 5, damaged);
            state.on_archived(30, true);
            assert_eq!((times(&state), state.restarts_archive), ((5, 1005), true));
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
        let claim = Claim::of(&state);
        state.leave_timeline();
        state.on_archived(30, true);
        on_listing(&mut state, claim, &Listing { latest_ms: Some(20), ..Listing::default() }, 0);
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
        assert_eq!((times(&state), state.restarts_archive), ((20, 0), false));
        assert!(state.status.error().is_some());
        state.on_archived(40, true);
        assert_eq!((times(&state), state.status.error()), ((40, 0), None));
    }

    #[test]
    fn unrecorded_finding_limits_the_restorable_time() {
        let mut state = archiving();
        let problems = vec![Problem { object: "data/a/feed.0".into(), reason: "corrupt".into() }];
        let report = VerifyReport { problems, latest_ms: Some(7), ..VerifyReport::default() };
        on_verified(&mut state, &report, &[], 99);
        checked(&mut state, 20, &[]);
        state.on_archived(30, true);
        assert_eq!(times(&state), (7, 99));

        // This checkpoint and this check predate the new backup.
        state.on_backup(40);
        state.on_archived(35, true);
        checked(&mut state, 35, &[]);
        assert_eq!(times(&state), (7, 99));
        assert!(state.restarts_archive, "the run may have a corrupt segment");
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
            on_failure(&mut state, &error, 99);
            state.on_archived(30, true);
            assert_eq!(times(&state), expected, "{error:?}");
        }
    }
}
