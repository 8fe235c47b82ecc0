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
const HURRY_MS: u16 = 10;
/// At most one in this many arrivals may come from a closed-loop client.
const COUNT_PER_HURRIED: u64 = 8;
/// This many consecutive short gaps on one connection disable pausing, which would otherwise keep
/// its share of arrivals small.
const STREAK_MAX: u8 = 16;

/// A connection's recent arrival pattern.
#[derive(Clone, Copy, Debug)]
pub(super) struct Beat {
    /// The last arrival time, on a wrapping clock.
    came_ms: u16,
    /// Short gaps in a row.
    streak: u8,
}

impl Beat {
    /// Treats the first bytes of a new connection as latency-sensitive.
    pub(super) fn new(now_ms: u64) -> Self {
        Self { came_ms: wrapped(now_ms), streak: 1 }
    }

    fn came(&mut self, now_ms: u64) {
        let is_soon = wrapped(now_ms).wrapping_sub(self.came_ms) < HURRY_MS;
        let streak = if is_soon { self.streak.saturating_add(1) } else { 0 };
        *self = Self { came_ms: wrapped(now_ms), streak };
    }

    fn is_hurried(self) -> bool {
        self.streak >= 2
    }
}

#[expect(clippy::cast_possible_truncation, reason = "only short gaps matter")]
fn wrapped(ms: u64) -> u16 {
    ms as u16
}

/// A shard's arrival statistics.
#[derive(Debug, Default)]
pub(super) struct Pace {
    begin_ms: u64,
    count: u64,
    hurried_count: u64,
    /// A connection has had a long streak in this window.
    has_streak: bool,
    may_pause: bool,
}

impl Pace {
    pub(super) fn came(&mut self, beat: &mut Beat, now_ms: u64) {
        let length_ms = now_ms.saturating_sub(self.begin_ms);
        if length_ms >= WINDOW_MS {
            let may_pause = (length_ms..=length_ms * COUNT_PER_MS_MAX).contains(&self.count)
                && self.hurried_count * COUNT_PER_HURRIED <= self.count
                && !self.has_streak;
            *self = Self { begin_ms: now_ms, may_pause, ..Self::default() };
        }
        beat.came(now_ms);
        self.count += 1;
        self.hurried_count += u64::from(beat.is_hurried());
        self.has_streak |= beat.streak >= STREAK_MAX;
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
    fn pauses(pace: &mut Pace, (conn_count, round_ms): (u64, u64), moments_ms: &[u64]) -> bool {
        let begin_ms = pace.begin_ms + WINDOW_MS;
        let mut beats: Vec<Beat> = (0..conn_count).map(|_| Beat::new(begin_ms)).collect();
        for now_ms in begin_ms..begin_ms + 1_000 {
            for (number, beat) in (0..).zip(&mut beats) {
                if moments_ms.contains(&((now_ms + number) % round_ms)) {
                    pace.came(beat, now_ms);
                }
            }
        }
        pace.may_pause()
    }

    #[test]
    fn many_who_each_send_a_little_are_left_alone() {
        assert!(pauses(&mut Pace::default(), (200, 100), &[0]));
        assert!(pauses(&mut Pace::default(), (200, 200), &[0, 1]), "a RECVACK, then a SEND");
    }

    #[test]
    fn a_trickle_and_a_flood_are_read_at_once() {
        assert!(!pauses(&mut Pace::default(), (200, 400), &[0]));
        assert!(!pauses(&mut Pace::default(), (1_000, 20), &[0]));
    }

    #[test]
    fn who_answers_each_answer_at_once_ends_the_pauses() {
        let mut pace = Pace::default();
        for round_ms in [1, 4, 9] {
            assert!(pauses(&mut pace, (200, 100), &[0]));
            assert!(!pauses(&mut pace, (16, round_ms), &[0]), "{round_ms}");
        }
    }

    #[test]
    fn who_has_just_connected_is_in_a_hurry_also_when_the_clock_wraps() {
        let now_ms = u64::from(u16::MAX);
        let is_hurried_after = |gap_ms| {
            let mut beat = Beat::new(now_ms);
            beat.came(now_ms + gap_ms);
            beat.is_hurried()
        };
        assert_eq!([1, 9, 10].map(is_hurried_after), [true, true, false]);
    }

    #[test]
    fn one_in_a_hurry_among_many_ends_the_pauses_while_it_lasts() {
        let (mut pace, mut bot) = (Pace::default(), Beat::new(0));
        let mut beats = [Beat::new(0); 800];
        let mut paused_ms = Vec::new();
        for now_ms in 0..3_000 {
            for (_, beat) in (0..).zip(&mut beats).filter(|(number, _)| number / 8 == now_ms % 100)
            {
                pace.came(beat, now_ms);
            }
            if (1_000..2_000).contains(&now_ms) && now_ms % 2 == 0 {
                pace.came(&mut bot, now_ms);
            }
            paused_ms.extend(pace.may_pause().then_some(now_ms));
        }
        assert!(paused_ms.contains(&1_000) && paused_ms.contains(&2_200));
        assert!(!paused_ms.iter().any(|ms| (1_040..2_000).contains(ms)));
    }

    #[test]
    fn after_a_silence_nobody_waits() {
        let mut pace = Pace::default();
        assert!(pauses(&mut pace, (200, 100), &[0]));
        pace.came(&mut Beat::new(0), 10_000);
        assert!(!pace.may_pause());
    }
}
