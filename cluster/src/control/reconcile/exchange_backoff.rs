//! Keeps exchanges from moving leaders back and forth when a transfer always fails, or when its target
//! accepts the leadership and then loses it.

/// The delay doubles between these limits.
const DELAY_MIN_MS: u64 = 250;
const DELAY_MAX_MS: u64 = 3_600_000;
/// The limit after a successful round, which may have been real progress.
const SUCCESS_DELAY_MAX_MS: u64 = 60_000;
/// The backoff resets once rounds have been allowed, but not needed, for this long.
const SETTLED_MS: u64 = 60_000;
/// The transfers in a full round.
const ROUND_STEP_COUNT: u16 = 8;

#[derive(Default)]
pub(super) struct ExchangeBackoff {
    round_count: u16,
    delay_ms: u64,
    /// No round may start earlier.
    pub(super) until_ms: u64,
}

impl ExchangeBackoff {
    /// Successful rounds are not delayed until there have been enough to move every group.
    pub(super) fn record_round(&mut self, now_ms: u64, is_done: bool, group_count: u16) {
        if now_ms >= self.until_ms + SETTLED_MS {
            *self = Self::default();
        }
        self.round_count = self.round_count.saturating_add(1);
        self.until_ms = now_ms;
        if !is_done || self.round_count > group_count.div_ceil(ROUND_STEP_COUNT) {
            let max_ms = if is_done { SUCCESS_DELAY_MAX_MS } else { DELAY_MAX_MS };
            self.delay_ms = (2 * self.delay_ms).clamp(DELAY_MIN_MS, max_ms);
            self.until_ms += self.delay_ms;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_settled_cluster_resets_the_delay() {
        let mut backoff = ExchangeBackoff::default();
        let mut delay_after = |idle_ms: u64, is_done: bool| {
            let now_ms = backoff.until_ms + idle_ms;
            backoff.record_round(now_ms, is_done, 16);
            backoff.until_ms - now_ms
        };
        for expected in [0, 0, 250, 500, 1_000] {
            assert_eq!(delay_after(5_000, true), expected);
        }
        assert_eq!(delay_after(SETTLED_MS, false), 250);
        assert_eq!(delay_after(0, true), 0);
        assert_eq!(delay_after(0, false), 500);
        assert_eq!((0..20).map(|_| delay_after(0, true)).max(), Some(SUCCESS_DELAY_MAX_MS));
        assert_eq!((0..20).map(|_| delay_after(0, false)).max(), Some(DELAY_MAX_MS));
    }
}
