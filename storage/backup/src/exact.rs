//! Which times can be restored exactly despite wrong clocks
//! (docs/internals/backup-format.md#clocks).
//!
//! A restore to a time selects entries by their timestamps, so a wrong clock would make it select
//! the wrong ones. A *checkpoint* is a time and the log indexes that cover everything acknowledged
//! before it. A *run* is the archive that one coordinator wrote without interruption. A
//! *timeline* is a backup and the runs that continue it without a gap, and its *window* is the
//! period that they cover. Each run records the *inexact* periods in which it doubted the clocks,
//! and this module subtracts them from the windows. Release 0.3.0 recorded none, so for its runs
//! they are inferred from timestamps that contradict each other.
//!
//! For example, a backup ends at 10:00 and its runs reach 12:00, but one records 11:00 to 11:05 as
//! inexact. That leaves two windows: 10:30 and 11:30 can be restored, and 11:02 is rejected.

use std::ops::ControlFlow;

use crate::{
    Error, Window,
    catalog::Timeline,
    clock::SKEW_MAX_MS,
    cut::Cut,
    manifest::Run,
    observer::Meter,
    repository::Repository,
    segment::{Event, Replay},
    time::{MINUTE_MS, id_time_ms},
};

/// A run records at most this many periods. The last one absorbs the rest.
const PERIODS_MAX: usize = 64;

/// Release 0.3.0 recorded no periods. In its runs, an entry is presumed to commit within this time,
/// and a checkpoint to be read within twice as long.
const LEGACY_DELAY_MS: u64 = 5_000;
/// No checkpoint takes longer, even with retries.
const LEGACY_READ_MAX_MS: u64 = 2 * MINUTE_MS;

/// Adds a period that does not end before the others start.
pub(crate) fn add(periods: &mut Vec<Window>, period: Window) {
    let is_full = periods.len() >= PERIODS_MAX;
    match periods.last_mut() {
        Some(last) if is_full || period.from_ms <= last.to_ms.saturating_add(1) => {
            last.from_ms = last.from_ms.min(period.from_ms);
            last.to_ms = last.to_ms.max(period.to_ms);
        }
        _ => periods.push(period),
    }
}

pub(crate) fn is_exact(inexact: &[Window], time_ms: u64) -> bool {
    !inexact.iter().any(|period| (period.from_ms..=period.to_ms).contains(&time_ms))
}

/// The times for which a timeline's backup can be the base, unless it is misdated.
pub(crate) fn window(timeline: &Timeline<'_>) -> Option<Window> {
    let (checkpoint, window) = (&timeline.backup.checkpoint, timeline.window());
    // A run that starts at a disputed checkpoint records the period that follows it.
    let is_dated =
        !checkpoint.is_disputed || timeline.runs.iter().any(|run| run.start == *checkpoint);
    let is_backdated = timeline.runs.iter().any(|run| {
        run.end.time_ms > window.from_ms.saturating_add(SKEW_MAX_MS)
            && !run.end.cut.contains(&checkpoint.cut)
    });
    (is_dated && !is_backdated).then_some(window)
}

/// The times that restore exactly, as far as the documents show. Disjoint, oldest first.
pub(crate) fn windows<'a>(
    timelines: impl Iterator<Item = Timeline<'a>>,
    runs: &[Run],
) -> Vec<Window> {
    let (timelines, mut inexact) = (Vec::from_iter(timelines), recorded(runs));
    // Only the segments show where in such a run the misdated entries are.
    let is_ahead = |run: &&Run| {
        run.inexact.is_none()
            && run.newest_entry_ms > run.end.time_ms.saturating_add(LEGACY_READ_MAX_MS)
    };
    inexact.extend(runs.iter().filter(is_ahead).map(|run| {
        // A later backup has these entries, whatever their times.
        let later = timelines.iter().filter(|timeline| {
            timeline.backup.info.started_ms >= run.end.time_ms
                && timeline.backup.checkpoint.cut.contains(&run.end.cut)
        });
        let ends = later.filter_map(window).map(|next| next.from_ms.saturating_sub(1));
        let to_ms = ends.fold(run.newest_entry_ms, u64::min);
        Window { from_ms: run.start.time_ms.saturating_add(1), to_ms }
    }));
    subtract(covered(timelines.into_iter()), &inexact)
}

/// The union of the timelines' windows. Disjoint, oldest first.
pub(crate) fn covered<'a>(timelines: impl Iterator<Item = Timeline<'a>>) -> Vec<Window> {
    let mut windows: Vec<Window> = timelines.filter_map(|timeline| window(&timeline)).collect();
    windows.sort_by_key(|window| window.from_ms);
    windows.dedup_by(|next, last| {
        let overlaps = next.from_ms <= last.to_ms;
        if overlaps {
            last.to_ms = last.to_ms.max(next.to_ms);
        }
        overlaps
    });
    windows
}

pub(crate) fn subtract(mut windows: Vec<Window>, inexact: &[Window]) -> Vec<Window> {
    for period in inexact {
        let remainders = |window: Window| {
            let before = period.from_ms.checked_sub(1).map(|end_ms| end_ms.min(window.to_ms));
            let after = period.to_ms.checked_add(1).map(|start_ms| start_ms.max(window.from_ms));
            [
                before.map(|to_ms| Window { to_ms, ..window }),
                after.map(|from_ms| Window { from_ms, ..window }),
            ]
        };
        let parts = windows.into_iter().flat_map(remainders).flatten();
        windows = parts.filter(|part| part.from_ms <= part.to_ms).collect();
    }
    windows
}

/// The inexact periods that the runs' documents show.
pub(crate) fn recorded(runs: &[Run]) -> Vec<Window> {
    let mut inexact: Vec<Window> =
        runs.iter().filter_map(|run| run.inexact.clone()).flatten().collect();
    // An ID has the coordinator's clock at the start of its run, in whole seconds.
    let legacy = runs.iter().filter(|run| run.inexact.is_none());
    let legacy = Vec::from_iter(legacy.filter_map(|run| Some((run, id_time_ms(&run.id)?))));
    for (run, clock_ms) in &legacy {
        if clock_ms.saturating_add(1_000 + SKEW_MAX_MS) < run.start.time_ms {
            // The clock went back. It may have gone forward at the start of an earlier run.
            let jumps = legacy.iter().filter(|(_, started_ms)| started_ms > clock_ms);
            let starts = jumps.map(|(other, _)| other.start.time_ms.saturating_add(1));
            inexact
                .push(Window { from_ms: starts.fold(*clock_ms, u64::min), to_ms: run.end.time_ms });
        }
    }
    inexact
}

/// The periods in which entries contradict checkpoints, in those runs of release 0.3.0 that can
/// affect a restore to `time_ms`.
pub(crate) fn cross_check(
    repository: &Repository,
    timeline: &Timeline<'_>,
    time_ms: u64,
) -> Result<Vec<Window>, Error> {
    // The run after the one that covers the time has the entries that a wrong checkpoint missed.
    let covering = timeline.runs.iter().position(|run| run.end.time_ms >= time_ms);
    let runs = timeline.runs.iter().take(covering.map_or(usize::MAX, |index| index + 2));
    let mut inexact = Vec::new();
    for run in runs.filter(|run| run.inexact.is_none()) {
        if run.newest_entry_ms > time_ms || run.end.time_ms >= time_ms {
            let rounds = read_rounds(repository, run, &timeline.backup.checkpoint.cut)?;
            inexact.extend(contradictions(run.start.time_ms, &rounds));
        }
    }
    Ok(inexact)
}

/// A checkpoint, and the times of the entries that were read since the previous one.
#[derive(Clone, Copy)]
struct Round {
    time_ms: u64,
    oldest_ms: u64,
    /// Without the entries of the base backup, which are restored whatever their time.
    newest_ms: u64,
}

fn read_rounds(repository: &Repository, run: &Run, base: &Cut) -> Result<Vec<Round>, Error> {
    let empty = Round { time_ms: run.end.time_ms, oldest_ms: u64::MAX, newest_ms: 0 };
    let (mut rounds, mut round) = (Vec::new(), empty);
    let mut replay = Replay { repository, position: run.start.cut.clone() };
    replay.read((&run.feed, &run.end.cut), &mut Meter::new(&(), 0), |event| {
        match event {
            Event::Checkpoint(checkpoint) => {
                let round = std::mem::replace(&mut round, empty);
                rounds.push(Round { time_ms: checkpoint.time_ms, ..round });
            }
            Event::Entry(_, entry) if entry.time_ms == 0 => {}
            Event::Entry(group, entry) => {
                round.oldest_ms = round.oldest_ms.min(entry.time_ms);
                if entry.index > base.get(group) {
                    round.newest_ms = round.newest_ms.max(entry.time_ms);
                }
            }
        }
        Ok(ControlFlow::Continue(()))
    })?;
    if rounds.last().is_none_or(|last| last.time_ms < round.time_ms) {
        rounds.push(round);
    }
    Ok(rounds)
}

/// An entry was acknowledged after the checkpoint before its round, and proposed before the one
/// after it. If its time says otherwise, either may be wrong, so the period spans both.
fn contradictions(start_ms: u64, rounds: &[Round]) -> Vec<Window> {
    let times = || std::iter::once(start_ms).chain(rounds.iter().map(|round| round.time_ms));
    let next_times = times().skip(2).map(Some).chain([None]);
    let mut inexact = Vec::new();
    for ((round, previous_ms), next_ms) in rounds.iter().zip(times()).zip(next_times) {
        let is_near = |earlier_ms: u64, later_ms: u64| {
            later_ms <= earlier_ms.saturating_add(2 * LEGACY_DELAY_MS)
        };
        let is_early = round.oldest_ms.saturating_add(LEGACY_DELAY_MS) < previous_ms;
        // Checkpoints without entries are not stored, so the next one may be much later.
        let is_late = next_ms.is_some_and(|ms| round.newest_ms > ms.saturating_add(SKEW_MAX_MS))
            || !(is_near(round.time_ms, round.newest_ms)
                || next_ms.is_some_and(|ms| is_near(round.newest_ms, ms)));
        if is_early || is_late {
            let last_exact_ms = if is_early {
                times().take_while(|ms| *ms < round.oldest_ms).last().unwrap_or(round.oldest_ms)
            } else {
                previous_ms
            };
            let to_ms = next_ms.filter(|_| is_early).unwrap_or(round.time_ms).max(round.newest_ms);
            inexact.push(Window { from_ms: last_exact_ms.saturating_add(1), to_ms });
        }
    }
    inexact
}
