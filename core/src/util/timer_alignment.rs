//! Aligns periodic timers within a shard and across nodes.
//!
//! An idle shard spends most of its CPU time waking for timers and pings. Timers that fire at
//! wall-clock multiples of their periods share wake-ups.

/// Returns a delay that converges on multiples of `period_ms`. It is between 90 % and 100 % of the
/// period, so that a late shard still gives peers time to respond before the next timeout check.
pub fn aligned_delay_ms(period_ms: u64, unix_ms: i64) -> u64 {
    let passed_ms = unix_ms.unsigned_abs().checked_rem(period_ms).unwrap_or(0);
    period_ms - passed_ms.min(period_ms / 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_timers_converge_from_any_start() {
        for start_ms in 1_800_000_000_000..1_800_000_000_150 {
            let fire = |at_ms, _| at_ms + aligned_delay_ms(150, at_ms).cast_signed() + 2;
            assert_eq!((0..12).fold(start_ms, fire) % 150, 2, "{start_ms}");
        }
    }

    #[test]
    fn polls_converge_on_whole_seconds_despite_their_duration() {
        for (period_ms, work_ms) in [(1_000, 1), (1_000, 40), (2_000, 40)] {
            let fire = |at_ms: i64, _| {
                let done_ms = at_ms + work_ms;
                done_ms + aligned_delay_ms(period_ms, done_ms).cast_signed()
            };
            for start_ms in 0..2_000 {
                assert_eq!((0..20).fold(start_ms, fire) % 1_000, 0, "{period_ms} {start_ms}");
            }
        }
    }

    #[test]
    fn delay_stays_within_a_tenth_of_period() {
        for unix_ms in (-300..300).chain([i64::MIN, i64::MAX]) {
            let pauses_ms = [0, 5, 150].map(|period_ms| aligned_delay_ms(period_ms, unix_ms));
            assert!(matches!(pauses_ms, [0, 5, 135..=150]), "{unix_ms}: {pauses_ms:?}");
        }
    }
}
