//! The time that the nodes agree on, so that one wrong clock neither misdates an entry nor removes a
//! message early (docs/operate/retention.md#clocks).
//!
//! A node's wall clock is represented by its offset from this node's monotonic clock. A jump of the
//! local wall clock therefore changes nothing.

use crate::effect::Now;

/// The metadata key that exists once any retention policy has had a `max_age`.
pub const AGE_LIMIT_KEY: &str = "retention/by_age";

/// Smaller backward corrections are sampling noise. The time stands still through them, so that an
/// expired message stays expired.
const JITTER_MAX_MS: i64 = 2_000;

/// What the control plane knows about the nodes' clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterTime {
    /// The node has just started, and has read no other clock yet.
    Unknown,
    /// The cluster has one node.
    Local,
    /// The lower and upper median of the offsets. With one wrong clock, the lower is not ahead of
    /// all correct clocks, and the upper is not behind all of them.
    Medians {
        lower_ms: i64,
        upper_ms: i64,
        /// `upper_ms` plus the sampling error, which no correct clock exceeds.
        limit_ms: i64,
        /// Whether [`AGE_LIMIT_KEY`] exists.
        has_age_limit: bool,
    },
}

/// A shard's view of the [`ClusterTime`]. Without a control plane, it is the local clock.
#[derive(Debug, Default)]
pub(crate) struct ClusterClock {
    time: Option<ClusterTime>,
    reached_ms: i64,
}

impl ClusterClock {
    pub(crate) fn set(&mut self, time: ClusterTime, now: Now) {
        // The first sample may overtake a shard's startup.
        if time == ClusterTime::Unknown && self.time.is_some() {
            return;
        }
        let before_ms = self.quorum_ms(now);
        *self = Self { time: Some(time), reached_ms: 0 };
        if before_ms.saturating_sub(self.quorum_ms(now)) <= JITTER_MAX_MS {
            self.reached_ms = before_ms;
        }
    }

    pub(crate) fn is_unknown(&self) -> bool {
        self.time == Some(ClusterTime::Unknown)
    }

    /// A Unix time in ms that a majority of the clocks has reached, or 0 if that is unknown.
    pub(crate) fn quorum_ms(&self, now: Now) -> i64 {
        match self.time {
            Some(ClusterTime::Unknown) => 0,
            None | Some(ClusterTime::Local) => now.unix_ms,
            Some(ClusterTime::Medians { lower_ms, .. }) => {
                now.clock_ms().saturating_add(lower_ms).max(self.reached_ms)
            }
        }
    }

    /// The Unix time in ms for new entries: the local clock, unless the others outvote it.
    /// Either of two clocks may be wrong, so the later wins only if backdating would lose messages.
    pub(crate) fn timestamp_ms(&self, now: Now, expire_on: bool) -> i64 {
        let Some(ClusterTime::Medians { lower_ms, upper_ms, limit_ms, has_age_limit }) = self.time
        else {
            return now.unix_ms;
        };
        let offset_ms = if has_age_limit || expire_on { upper_ms } else { lower_ms };
        let local_ms = now.unix_ms.min(now.clock_ms().saturating_add(limit_ms));
        now.clock_ms().saturating_add(offset_ms).max(local_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(unix_ms: i64, mono_ms: u64) -> Now {
        Now { unix_ms, mono_ms, mono_us: 0 }
    }

    fn agreed(offset_ms: i64) -> ClusterTime {
        ClusterTime::Medians {
            lower_ms: offset_ms,
            upper_ms: offset_ms,
            limit_ms: offset_ms + 3,
            has_age_limit: false,
        }
    }

    #[test]
    fn local_jump_neither_ages_nor_misdates() {
        let mut clock = ClusterClock::default();
        clock.set(ClusterTime::Unknown, at(50_000, 0));
        assert_eq!(clock.quorum_ms(at(50_000, 0)), 0);
        clock.set(agreed(50_000), at(50_000, 0));
        clock.set(ClusterTime::Unknown, at(50_000, 0));
        assert_eq!(clock.quorum_ms(at(i64::MAX, 7)), 50_007);
        let timestamps = [0, 50_009, i64::MAX].map(|ms| clock.timestamp_ms(at(ms, 7), false));
        assert_eq!(timestamps, [50_007, 50_009, 50_010]);
    }

    #[test]
    fn later_of_two_clocks_is_followed_only_if_age_matters() {
        for (has_age_limit, expire_on, expected_ms) in
            [(false, false, 5), (true, false, 90_000), (false, true, 90_000)]
        {
            let mut clock = ClusterClock::default();
            let (upper_ms, limit_ms) = (90_000, 90_003);
            let time = ClusterTime::Medians { lower_ms: 5, upper_ms, limit_ms, has_age_limit };
            clock.set(time, at(5, 0));
            assert_eq!(clock.timestamp_ms(at(5, 0), expire_on), expected_ms);
        }
    }

    #[test]
    fn only_large_corrections_move_time_back() {
        let mut clock = ClusterClock::default();
        clock.set(agreed(50_000), at(0, 0));
        clock.set(agreed(49_900), at(0, 0));
        assert_eq!([50, 150].map(|ms| clock.quorum_ms(at(0, ms))), [50_000, 50_050]);
        clock.set(agreed(10_000), at(0, 150));
        assert_eq!(clock.quorum_ms(at(0, 150)), 10_150);
    }
}
