//! The time of checkpoints, which no single clock decides (docs/internals/backup-format.md#clocks).

use serde::{Deserialize, Serialize};

use crate::{Source, repository::Repository, time::MINUTE_MS};

/// Clocks that are this close count as equal.
pub(crate) const SKEW_MAX_MS: u64 = 1_000;
/// The same for the destination, whose clock is read coarsely.
const DESTINATION_SKEW_MAX_MS: u64 = 30_000;

/// A jump is accepted once it has lasted as long as it is large, within these limits.
const SETTLE_MIN_MS: u64 = MINUTE_MS;
const SETTLE_MAX_MS: u64 = 10 * MINUTE_MS;

/// A reading of a cluster's clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Time {
    /// In Unix ms.
    pub ms: u64,
    pub trust: Trust,
}

/// What supports a [`Time`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Trust {
    /// A majority of two or more nodes.
    Agreed,
    /// One node, whose clock runs steadily but may have been wrong from the start.
    Alone,
    /// The clocks disagree, or have just jumped. The time is an estimate that errs towards the past.
    Disputed,
}

/// Follows the median of the nodes' clocks, and bridges jumps and disputes with the monotonic clock.
#[derive(Debug, Default)]
pub struct Clock {
    /// The last undisputed time, and the monotonic clock at that time.
    steady: Option<(u64, u64)>,
}

impl Clock {
    /// `leads_ms` has how far the local wall clock is ahead of each other node's.
    pub fn read(&mut self, local_ms: u64, leads_ms: &[i64], monotonic_ms: u64) -> Time {
        let voted = vote(local_ms, leads_ms);
        if let Some((steady_ms, then_ms)) = self.steady {
            let age_ms = monotonic_ms.saturating_sub(then_ms);
            let ms = steady_ms.saturating_add(age_ms);
            let jump_ms = ms.abs_diff(voted.ms);
            if voted.trust == Trust::Disputed
                || (jump_ms > SKEW_MAX_MS && age_ms < jump_ms.clamp(SETTLE_MIN_MS, SETTLE_MAX_MS))
            {
                return Time { ms, trust: Trust::Disputed };
            }
        }
        if voted.trust != Trust::Disputed {
            self.steady = Some((voted.ms, monotonic_ms));
        }
        voted
    }
}

/// The median, or the earlier of two.
fn vote(local_ms: u64, leads_ms: &[i64]) -> Time {
    let mut leads_ms = [leads_ms, &[0]].concat();
    leads_ms.sort_unstable();
    let median_ms = leads_ms.get(leads_ms.len() / 2).copied().unwrap_or(0);
    let agreeing = leads_ms.iter().filter(|lead| lead.abs_diff(median_ms) <= SKEW_MAX_MS).count();
    let trust = match leads_ms.len() {
        1 => Trust::Alone,
        count if agreeing > count / 2 => Trust::Agreed,
        _ => Trust::Disputed,
    };
    Time { ms: local_ms.saturating_add_signed(median_ms.saturating_neg()), trust }
}

/// The cluster's time. The destination can dispute a single node's clock, but not confirm it,
/// because it may be the same clock.
pub fn agreed_time(source: &dyn Source, repository: &Repository) -> Time {
    let before = source.time();
    if before.trust != Trust::Alone {
        return before;
    }
    // An unavailable destination fails the next request.
    let destination_ms = repository.now_ms().ok().flatten();
    let time = source.time();
    let plausible = before.ms.saturating_sub(DESTINATION_SKEW_MAX_MS)
        ..=time.ms.saturating_add(DESTINATION_SKEW_MAX_MS);
    match destination_ms.filter(|ms| !plausible.contains(ms)) {
        Some(ms) if time.trust == Trust::Alone => {
            Time { ms: ms.min(time.ms), trust: Trust::Disputed }
        }
        _ => time,
    }
}

#[cfg(test)]
mod tests {
    use super::{
        Trust::{Agreed, Alone, Disputed},
        *,
    };

    const START_MS: u64 = 1_500_000_000_000;
    const DAY_MS: i64 = 86_400_000;
    const SKEWS_MS: [i64; 4] = [3_000, -3_000, 3 * DAY_MS, -3 * DAY_MS];

    /// The error and trust of the first node's reading, given the error of each node's clock.
    fn read(clock: &mut Clock, elapsed_ms: u64, skews_ms: &[i64]) -> (i64, Trust) {
        let (true_ms, (own, others)) = (START_MS + elapsed_ms, skews_ms.split_at(1));
        let own_ms: i64 = own.iter().sum();
        let leads_ms = Vec::from_iter(others.iter().map(|other_ms| own_ms - other_ms));
        let time = clock.read(true_ms.saturating_add_signed(own_ms), &leads_ms, elapsed_ms);
        (time.ms.wrapping_sub(true_ms).cast_signed(), time.trust)
    }

    #[test]
    fn majority_outvotes_a_wrong_clock_from_the_start() {
        for (skew_ms, count) in SKEWS_MS.into_iter().flat_map(|ms| [3, 4, 5].map(|n| (ms, n))) {
            for wrong in 0..count {
                let skews =
                    Vec::from_iter((0..count).map(|n| if n == wrong { skew_ms } else { 0 }));
                assert_eq!(read(&mut Clock::default(), 0, &skews), (0, Agreed));
            }
        }
    }

    #[test]
    fn two_nodes_that_disagree_never_run_ahead() {
        for skew_ms in SKEWS_MS {
            for skews in [[skew_ms, 0], [0, skew_ms]] {
                let mut clock = Clock::default();
                assert_eq!(read(&mut clock, 0, &skews), (skew_ms.min(0), Disputed));
                assert_eq!(read(&mut clock, 1, &[0, 0]), (0, Agreed));
                assert_eq!(read(&mut clock, 100 * SETTLE_MAX_MS, &skews), (0, Disputed));
            }
        }
    }

    #[test]
    fn jump_is_bridged_until_it_lasts() {
        for skew_ms in SKEWS_MS {
            let mut clock = Clock::default();
            assert_eq!(read(&mut clock, 0, &[0]), (0, Alone));
            assert_eq!(read(&mut clock, 8_000, &[skew_ms]), (0, Disputed));
            assert_eq!(read(&mut clock, 9_000, &[0]), (0, Alone));
            assert_eq!(read(&mut clock, 8_000 + SETTLE_MIN_MS, &[skew_ms]), (0, Disputed));
            assert_eq!(read(&mut clock, 9_000 + SETTLE_MAX_MS, &[skew_ms]), (skew_ms, Alone));
        }
    }
}
