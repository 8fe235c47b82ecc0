//! Brings what recurs into step, on a shard and between nodes.
//!
//! Most of what an idle shard costs is waking up, for its own timers and the pings of others. If all of them come at
//! multiples of their periods by the wall clock, they share wake-ups.

/// How long to pause instead of `period_ms`, so that pauses soon end at its multiples. Never longer than `period_ms`, and
/// shorter by a tenth at most: a shard that was late must leave its peers time to answer before it judges them again.
pub fn pause_in_step_ms(period_ms: u64, unix_ms: i64) -> u64 {
    let passed_ms = unix_ms.unsigned_abs().checked_rem(period_ms).unwrap_or(0);
    period_ms - passed_ms.min(period_ms / 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timers_that_fire_a_little_late_come_into_step_from_any_start() {
        for start_ms in 1_800_000_000_000..1_800_000_000_150 {
            let fire = |at_ms, _| at_ms + pause_in_step_ms(150, at_ms).cast_signed() + 2;
            assert_eq!((0..12).fold(start_ms, fire) % 150, 2, "{start_ms}");
        }
    }

    #[test]
    fn whatever_the_clock_says_a_pause_is_nine_tenths_of_its_period_or_more_and_no_longer() {
        for unix_ms in (-300..300).chain([i64::MIN, i64::MAX]) {
            let pauses_ms = [0, 5, 150].map(|period_ms| pause_in_step_ms(period_ms, unix_ms));
            assert!(matches!(pauses_ms, [0, 5, 135..=150]), "{unix_ms}: {pauses_ms:?}");
        }
    }
}
