//! Decides whether a shard may briefly defer client reads to batch them.
//!
//! This helps when data arrives every millisecond, but too slowly to batch naturally. It must not
//! affect closed-loop clients, whose throughput would drop with a pause in every round trip.

/// The sampling window for each decision.
const WINDOW_MS: u64 = 64;
/// With more arrivals in a millisecond a pause saves nothing.
const COUNT_PER_MS_MAX: u64 = 16;
/// Three arrivals with shorter gaps mark a closed-loop client. Two may be just a RECVACK and a
/// SEND.
const SHORT_GAP_MS: u16 = 10;
/// At most one in this many arrivals may come from a closed-loop client.
const CLOSED_LOOP_RATIO: u64 = 8;
/// This many consecutive short gaps on one connection disable pausing, which would otherwise keep
/// its share of arrivals small.
const STREAK_MAX: u8 = 16;

/// A connection's recent arrival pattern.
#[derive(Clone, Copy, Debug)]
pub(super) struct Activity {
    /// The last arrival time, on a wrapping clock.
    last_arrival_ms: u16,
    /// Short gaps in a row.
    streak: u8,
}

impl Activity {
    /// Treats the first bytes of a new connection as latency-sensitive.
    pub(super) fn new(now_ms: u64) -> Self {
        Self { last_arrival_ms: wrapped(now_ms), streak: 1 }
    }

    fn record_arrival(&mut self, now_ms: u64) {
        let is_soon = wrapped(now_ms).wrapping_sub(self.last_arrival_ms) < SHORT_GAP_MS;
        let streak = if is_soon { self.streak.saturating_add(1) } else { 0 };
        *self = Self { last_arrival_ms: wrapped(now_ms), streak };
    }

    fn is_closed_loop(self) -> bool {
        self.streak >= 2
    }
}

#[expect(clippy::cast_possible_truncation, reason = "only short gaps matter")]
fn wrapped(ms: u64) -> u16 {
    ms as u16
}

/// A shard's arrival statistics.
#[derive(Debug, Default)]
pub(super) struct ReadCoalescer {
    begin_ms: u64,
    count: u64,
    closed_loop_count: u64,
    /// A connection has had a long streak in this window.
    has_streak: bool,
    may_pause: bool,
}

impl ReadCoalescer {
    pub(super) fn record_arrival(&mut self, activity: &mut Activity, now_ms: u64) {
        let length_ms = now_ms.saturating_sub(self.begin_ms);
        if length_ms >= WINDOW_MS {
            let may_pause = (length_ms..=length_ms * COUNT_PER_MS_MAX).contains(&self.count)
                && self.closed_loop_count * CLOSED_LOOP_RATIO <= self.count
                && !self.has_streak;
            *self = Self { begin_ms: now_ms, may_pause, ..Self::default() };
        }
        activity.record_arrival(now_ms);
        self.count += 1;
        self.closed_loop_count += u64::from(activity.is_closed_loop());
        self.has_streak |= activity.streak >= STREAK_MAX;
    }

    pub(super) fn may_pause(&self) -> bool {
        self.may_pause && !self.has_streak
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates one second in which each connection sends at the given offsets of each round.
    /// Returns whether pausing ends up enabled.
    fn pauses(
        coalescer: &mut ReadCoalescer,
        (conn_count, round_ms): (u64, u64),
        moments_ms: &[u64],
    ) -> bool {
        let begin_ms = coalescer.begin_ms + WINDOW_MS;
        let mut activities: Vec<Activity> =
            (0..conn_count).map(|_| Activity::new(begin_ms)).collect();
        for now_ms in begin_ms..begin_ms + 1_000 {
            for (number, activity) in (0..).zip(&mut activities) {
                if moments_ms.contains(&((now_ms + number) % round_ms)) {
                    coalescer.record_arrival(activity, now_ms);
                }
            }
        }
        coalescer.may_pause()
    }

    #[test]
    fn many_low_rate_clients_are_coalesced() {
        assert!(pauses(&mut ReadCoalescer::default(), (200, 100), &[0]));
        assert!(
            pauses(&mut ReadCoalescer::default(), (200, 200), &[0, 1]),
            "a RECVACK, then a SEND"
        );
    }

    #[test]
    fn very_low_and_high_rates_are_not_coalesced() {
        assert!(!pauses(&mut ReadCoalescer::default(), (200, 400), &[0]));
        assert!(!pauses(&mut ReadCoalescer::default(), (1_000, 20), &[0]));
    }

    #[test]
    fn closed_loop_clients_disable_coalescing() {
        let mut coalescer = ReadCoalescer::default();
        for round_ms in [1, 4, 9] {
            assert!(pauses(&mut coalescer, (200, 100), &[0]));
            assert!(!pauses(&mut coalescer, (16, round_ms), &[0]), "{round_ms}");
        }
    }

    #[test]
    fn new_connection_is_closed_loop_across_clock_wrap() {
        let now_ms = u64::from(u16::MAX);
        let is_hurried_after = |gap_ms| {
            let mut activity = Activity::new(now_ms);
            activity.record_arrival(now_ms + gap_ms);
            activity.is_closed_loop()
        };
        assert_eq!([1, 9, 10].map(is_hurried_after), [true, true, false]);
    }

    #[test]
    fn single_closed_loop_client_suspends_coalescing() {
        let (mut coalescer, mut bot) = (ReadCoalescer::default(), Activity::new(0));
        let mut activities = [Activity::new(0); 800];
        let mut paused_ms = Vec::new();
        for now_ms in 0..3_000 {
            for (_, activity) in
                (0..).zip(&mut activities).filter(|(number, _)| number / 8 == now_ms % 100)
            {
                coalescer.record_arrival(activity, now_ms);
            }
            if (1_000..2_000).contains(&now_ms) && now_ms % 2 == 0 {
                coalescer.record_arrival(&mut bot, now_ms);
            }
            paused_ms.extend(coalescer.may_pause().then_some(now_ms));
        }
        assert!(paused_ms.contains(&1_000) && paused_ms.contains(&2_200));
        assert!(!paused_ms.iter().any(|ms| (1_040..2_000).contains(ms)));
    }

    #[test]
    fn idle_period_disables_coalescing() {
        let mut coalescer = ReadCoalescer::default();
        assert!(pauses(&mut coalescer, (200, 100), &[0]));
        coalescer.record_arrival(&mut Activity::new(0), 10_000);
        assert!(!coalescer.may_pause());
    }
}
