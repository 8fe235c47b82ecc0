//! A process's monotonic clock, with offset and drift.

/// Reads `offset_ns` at simulation time 0 and gains `drift_ppm` nanoseconds per millisecond.
#[derive(Clone, Copy, Debug, Default)]
pub struct Clock {
    pub offset_ns: u64,
    /// Parts per million; negative for a slow clock.
    pub drift_ppm: i32,
}

/// The rate of a clock without drift.
const MILLION: u64 = 1_000_000;

impl Clock {
    fn rate(self) -> u64 {
        MILLION.strict_add_signed(self.drift_ppm.into())
    }

    /// Converts simulation time to local time.
    pub(super) fn to_local(self, now_ns: u64) -> u64 {
        self.offset_ns + scale(now_ns, self.rate(), 0, MILLION)
    }

    /// The earliest simulation time at which the clock reads at least `local_ns`.
    pub(super) fn to_global(self, local_ns: u64) -> u64 {
        let rate = self.rate();
        scale(local_ns.saturating_sub(self.offset_ns), MILLION, rate - 1, rate)
    }
}

/// `(a * b + c) / d`, with a 64-bit fast path because it is hot.
fn scale(a: u64, b: u64, c: u64, d: u64) -> u64 {
    let sum = a.checked_mul(b).and_then(|product| product.checked_add(c));
    sum.map_or_else(
        || {
            let sum = u128::from(a) * u128::from(b) + u128::from(c);
            u64::try_from(sum / u128::from(d)).expect("centuries")
        },
        |sum| sum / d,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timer_is_never_early() {
        for drift_ppm in [-20_000, -1, 0, 7, 20_000] {
            let clock = Clock { offset_ns: 1_000, drift_ppm };
            for local_ns in [0, 999, 1_000, 1_001, 12_345_678_901, 1 << 60] {
                assert!(clock.to_local(clock.to_global(local_ns)) >= local_ns);
            }
        }
    }
}
