//! Decides which backups have expired, so that no single clock can expire them
//! (docs/internals/backup-format.md#expiry).

use crate::{
    PruneOptions,
    catalog::Catalog,
    manifest::{Document, Manifest},
    time::MINUTE_MS,
};

/// The current time, as far as several clocks confirm it.
pub(crate) struct Clocks {
    /// The caller's time, but at most a minute after the newest stored checkpoint.
    pub(crate) cluster_ms: u64,
    /// The earlier of the caller's and the destination's. It advances while nothing is stored.
    pub(crate) present_ms: u64,
    destination_ms: Option<u64>,
}

impl Clocks {
    pub(crate) fn new(catalog: &Catalog, caller_ms: u64, destination_ms: Option<u64>) -> Self {
        let stored_ms = catalog.times().max().unwrap_or(0);
        Self {
            cluster_ms: caller_ms.min(stored_ms.saturating_add(MINUTE_MS)),
            present_ms: caller_ms.min(destination_ms.unwrap_or(u64::MAX)),
            destination_ms,
        }
    }
}

/// The number of oldest backups that have expired.
pub(crate) fn first_kept(catalog: &Catalog, options: &PruneOptions, clocks: &Clocks) -> usize {
    let intact: Vec<&Manifest> =
        catalog.backups.iter().filter(|backup| catalog.is_intact(backup)).collect();
    let finished = ascending(intact.iter().map(|backup| backup.info.finished_ms));
    let count_by = |times: &[u64], time_ms: u64| times.partition_point(|old| *old <= time_ms);
    let mut first = intact.len().saturating_sub(options.keep.max(1));
    if !options.keep_for.is_zero() {
        let period_ms = u64::try_from(options.keep_for.as_millis()).unwrap_or(u64::MAX);
        let start_ms = period_start(catalog.times(), clocks.cluster_ms, period_ms);
        first = first.min(count_by(&finished, start_ms).saturating_sub(1));

        let written_ms = |backup: &&Manifest| catalog.written_ms.get(backup.id()).copied();
        let written = ascending(intact.iter().map(|backup| written_ms(backup).unwrap_or(u64::MAX)));
        // A directory that is full or read-only does not tell its time.
        let start_ms = clocks.destination_ms.unwrap_or(clocks.cluster_ms).saturating_sub(period_ms);
        first = first.min(count_by(&written, start_ms).saturating_sub(1));
    }
    let Some(oldest) = intact.get(first) else { return 0 };
    // Of two backups that ended together, the archive may continue only the earlier.
    let together = |earlier: &&&Manifest| {
        earlier.generation == oldest.generation
            && earlier.info.finished_ms > oldest.checkpoint.time_ms
    };
    let oldest = intact.iter().take(first).rev().take_while(together).last().unwrap_or(oldest);
    let latest = catalog.latest().map(|timeline| timeline.backup.id());
    let is_expired = |backup: &&Manifest| backup.id() != oldest.id() && Some(backup.id()) != latest;
    catalog.backups.iter().take_while(is_expired).count()
}

/// Lowers the times of consecutive backups so that none is after that of a later backup.
fn ascending(times: impl DoubleEndedIterator<Item = u64>) -> Vec<u64> {
    let earliest = |next_ms: &mut u64, time_ms: u64| {
        *next_ms = time_ms.min(*next_ms);
        Some(*next_ms)
    };
    let mut times: Vec<u64> = times.rev().scan(u64::MAX, earliest).collect();
    times.reverse();
    times
}

/// The start of the retention period. The longest silence in it counts only as long as a typical
/// one: it may be a jump of a clock that the cluster and the destination share.
fn period_start(stored: impl Iterator<Item = u64>, now_ms: u64, period_ms: u64) -> u64 {
    let mut times: Vec<u64> = stored.filter(|time_ms| *time_ms <= now_ms).collect();
    times.sort_unstable();
    let start_ms = now_ms.saturating_sub(period_ms);
    let gaps = || times.iter().zip(times.iter().skip(1));
    let longest = gaps().filter(|(_, to)| **to > start_ms).map(|(from, to)| to - from).max();
    let mut lengths: Vec<u64> = gaps().map(|(from, to)| to - from).collect();
    lengths.sort_unstable();
    let typical = lengths.get(lengths.len().saturating_sub(1) / 2).copied().unwrap_or(0);
    start_ms.saturating_sub(longest.unwrap_or(0).saturating_sub(typical.max(MINUTE_MS)))
}
