//! Decides when to take a backup and when to prune.

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, bail};
use jindou_backup::{Listing, Observer as _, PruneOptions, Source as _, Trust, agreed_time};

use super::{
    coordinator::{State, TICK},
    integrity::{check_interval, check_owner},
    jobs::Attempt,
};
use crate::backup::ClusterSource;

/// A backup from further in the future is replaced, so that it does not suspend the schedule.
const CLOCK_SKEW_MAX_MS: u64 = 60_000;
/// Backups expire and abandoned uploads age, even if no backup completes.
const PRUNE_INTERVAL: Duration = Duration::from_hours(1);
/// How long a backup waits for the prune before it. They may also run together.
const PRUNE_WAIT: Duration = Duration::from_secs(10);
/// A node that has just started needs this long to compare its clock with the others.
const AGREEMENT_WAIT: Duration = Duration::from_secs(15);

/// Whether an interval has passed since an event, or there was none.
pub(super) fn is_due(last_ms: Option<u64>, interval: Duration, now_ms: u64) -> bool {
    last_ms.is_none_or(|last_ms| {
        Duration::from_millis(now_ms.saturating_sub(last_ms)) >= interval
            || last_ms.saturating_sub(now_ms) > CLOCK_SKEW_MAX_MS
    })
}

/// Takes a backup whenever the newest is too old or damaged.
pub(super) fn back_up(attempt: &Attempt<'_>) -> anyhow::Result<()> {
    let Attempt { coordinator, term, repository, .. } = attempt;
    let (settings, source) = (&coordinator.settings, ClusterSource::new(&coordinator.transport));
    let events = || {
        let status = &term.state().status;
        (status.last_success_ms, status.checked_ms, coordinator.published.last_manual_ms())
    };
    let mut last_backup: Option<Instant> = None;
    let mut replacements = 0;
    while !attempt.is_cancelled() {
        let (seen, listed_at) = (events(), Instant::now());
        repository.confirm()?;
        let listing = jindou_backup::list(repository)?;
        check_owner(&listing, &attempt.cluster_id)?;
        let newest_ms = newest_intact_ms(&listing);
        // A destination that loses every backup must not cause an endless series of them.
        let pause = if replacements > 1 { check_interval(settings) } else { Duration::ZERO };
        while !attempt.is_cancelled()
            && events() == seen
            && listed_at.elapsed() < check_interval(settings)
        {
            let is_sound = {
                let state = term.state();
                state.status.integrity.restorable_ms_max.is_none() && !state.is_archive_stuck()
            };
            let newest_ms = newest_ms.filter(|_| is_sound);
            if !is_due(newest_ms, settings.interval, coordinator.now_ms()) {
                attempt.clear_error();
            } else if last_backup.is_none_or(|time| time.elapsed() >= pause)
                && !(settings.archive_on && is_left_to_archiver(&term.state(), &listing))
            {
                make_room(attempt);
                jindou_backup::create(&source, repository, &attempt.create_options(), attempt)?;
                attempt.clear_error();
                replacements = if newest_ms.is_some() { 0 } else { replacements + 1 };
                last_backup = Some(Instant::now());
                break;
            }
            thread::sleep(TICK);
        }
    }
    Ok(())
}

/// The time of the newest backup, unless it is damaged.
fn newest_intact_ms(listing: &Listing) -> Option<u64> {
    let newest = listing.backups.last()?;
    (!listing.unrestorable.contains(&newest.id)).then_some(newest.finished_ms)
}

/// The archiver takes the first backup, and one after each gap or loss.
fn is_left_to_archiver(state: &State, listing: &Listing) -> bool {
    let State { status, is_archiving, is_timeline_intact, .. } = state;
    let is_following = *is_archiving && (*is_timeline_intact || !status.check_error.is_empty());
    !is_following
        && !state.is_archive_stuck()
        && (listing.backups.is_empty() || status.archive_error.is_empty())
}

fn make_room(attempt: &Attempt<'_>) {
    let started = Instant::now();
    attempt.term.state().wants_prune = true;
    attempt.wait_until(|| {
        let State { status, wants_prune, is_pruning, .. } = &*attempt.term.state();
        !(*wants_prune || *is_pruning)
            || !status.prune_error.is_empty()
            || started.elapsed() >= PRUNE_WAIT
    });
}

/// Prunes when another job asks for it, and at an interval.
pub(super) fn prune(attempt: &Attempt<'_>) -> anyhow::Result<()> {
    let term = attempt.term;
    loop {
        let started = Instant::now();
        {
            let mut state = term.state();
            (state.wants_prune, state.is_pruning) = (false, true);
        }
        let result = prune_once(attempt);
        term.state().is_pruning = false;
        result?;
        attempt.clear_error();
        // A failing job asks again and again.
        let earliest = started.elapsed() * 2;
        if !attempt.wait_until(|| {
            let elapsed = started.elapsed();
            elapsed >= earliest && (term.state().wants_prune || elapsed >= PRUNE_INTERVAL)
        }) {
            return Ok(());
        }
    }
}

fn prune_once(attempt: &Attempt<'_>) -> anyhow::Result<()> {
    let Attempt { coordinator, term, repository, cluster_id, .. } = attempt;
    repository.confirm()?;
    // A restored cluster leaves its predecessor's backups alone. After a loss that the destination
    // has not recorded, a damaged backup would count as the one to keep.
    if jindou_backup::list(repository)?.owner.as_ref() != Some(cluster_id)
        || term.state().status.integrity.restorable_ms_max.is_some()
    {
        return Ok(());
    }
    let (source, started) = (ClusterSource::new(&coordinator.transport), Instant::now());
    attempt.wait_until(|| {
        source.time().trust != Trust::Disputed || started.elapsed() >= AGREEMENT_WAIT
    });
    let (settings, time) = (&coordinator.settings, agreed_time(&source, repository));
    let keep = match time.trust {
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
    let options = PruneOptions { keep, keep_for: settings.retention, dry_run: false };
    let report = jindou_backup::prune(repository, &options, time.ms, attempt)
        .context("failed to prune backups")?;
    if report.retained > 0 {
        tracing::warn!(objects = report.retained, "the destination retains expired backup objects");
    }
    if !report.removed.is_empty() {
        tracing::info!(count = report.removed.len(), bytes = report.bytes, "pruned backups");
        term.state().wants_check = true;
    }
    Ok(())
}
