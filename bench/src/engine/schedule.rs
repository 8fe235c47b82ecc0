//! The open loop's schedule. Send times are fixed in advance, so a stalled server cannot reduce its
//! own load (coordinated omission).

use std::time::Duration;

use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use serde::{Deserialize, Serialize};

use crate::args::Arrivals;

/// The interval of batched arrivals, ns.
const BATCH_INTERVAL: u64 = 20_000_000;

/// A phase sends from `start` and measures from `begin`, both until `end`. Times are in ns.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Window {
    pub(crate) start: u64,
    pub(crate) begin: u64,
    pub(crate) end: u64,
}

impl Window {
    /// Measures for `duration` after the warm-up.
    pub(crate) fn new(start: u64, warmup: Duration, duration: Duration) -> Window {
        let begin = start + crate::engine::nanos(warmup);
        Window { start, begin, end: begin + crate::engine::nanos(duration) }
    }

    /// Whether a time is within the measurement window.
    pub(crate) fn contains(&self, at: u64) -> bool {
        (self.begin..self.end).contains(&at)
    }
}

/// A sequence of send times in ns.
#[derive(Clone, Debug)]
pub(crate) struct Schedule {
    start: u64,
    end: u64,
    gap: f64,
    /// Offsets are rounded down to a multiple of this.
    step: u64,
    /// Offset of the next send from `start`.
    offset: f64,
    /// Index of the next send. Uniform offsets are multiples of it, so rounding errors do not
    /// accumulate.
    index: u64,
    rng: Option<Box<ChaCha8Rng>>,
}

impl Schedule {
    /// `rate` per second from `start` up to `end`.
    pub(crate) fn new(start: u64, end: u64, rate: f64, arrivals: Arrivals, seed: u64) -> Schedule {
        let rng =
            (arrivals == Arrivals::Poisson).then(|| Box::new(ChaCha8Rng::seed_from_u64(seed)));
        let end = if rate > 0.0 { end } else { start };
        let step = if arrivals == Arrivals::Batched { BATCH_INTERVAL } else { 1 };
        let mut schedule =
            Schedule { start, end, step, gap: 1e9 / rate, offset: 0.0, index: 0, rng };
        if schedule.rng.is_some() {
            schedule.advance();
        }
        schedule
    }

    /// Delays uniform schedule number `index` of `count`, so that together they are uniform too.
    pub(crate) fn interleaved(mut self, index: usize, count: usize) -> Schedule {
        if self.rng.is_none() && self.step == 1 {
            self.start = self.start.saturating_add(nanos(self.gap * index as f64 / count as f64));
        }
        self
    }

    /// The next send time, or `None` after the last.
    pub(crate) fn next(&self) -> Option<u64> {
        let at = self.start.saturating_add(nanos(self.offset) / self.step * self.step);
        (at < self.end).then_some(at)
    }

    /// Consumes the next send time if it is due.
    pub(crate) fn take(&mut self, now: u64) -> Option<u64> {
        let due = self.next().filter(|due| *due <= now)?;
        self.advance();
        Some(due)
    }

    fn advance(&mut self) {
        match &mut self.rng {
            None => {
                self.index += 1;
                self.offset = self.index as f64 * self.gap;
            }
            Some(rng) => {
                // Uniform in (0, 1], so that the logarithm is finite.
                let uniform = ((rng.next_u64() >> 11) + 1) as f64 / (1u64 << 53) as f64;
                self.offset -= uniform.ln() * self.gap;
            }
        }
    }
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "saturates; never negative"
)]
fn nanos(offset: f64) -> u64 {
    offset as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uniform_schedule_does_not_drift_or_skip() {
        let mut schedule = Schedule::new(1_000, 1_000 + 2_000_000_000, 3.0, Arrivals::Uniform, 1);
        assert_eq!(schedule.take(999), None);
        assert_eq!(schedule.take(1_000), Some(1_000));
        assert_eq!(schedule.take(1_000), None);
        // After a 1.5 s stall, overdue sends keep their original times.
        let late: Vec<u64> = std::iter::from_fn(|| schedule.take(1_500_001_000)).collect();
        assert_eq!(late, [333_334_333, 666_667_666, 1_000_001_000, 1_333_334_333]);
        let rest: Vec<u64> = std::iter::from_fn(|| schedule.take(u64::MAX)).collect();
        assert_eq!(rest, [1_666_667_666]);
        assert_eq!(schedule.next(), None);
    }

    #[test]
    fn uniform_schedules_of_several_parts_alternate() {
        let first = |index| {
            Schedule::new(0, 1_000_000_000, 0.5, Arrivals::Uniform, 1).interleaved(index, 4).next()
        };
        assert_eq!([0, 1, 2, 3].map(first), [Some(0), Some(500_000_000), None, None]);
    }

    #[test]
    fn poisson_schedule_keeps_rate_and_is_deterministic() {
        let count = |seed| {
            let mut schedule = Schedule::new(0, 10_000_000_000, 1000.0, Arrivals::Poisson, seed);
            std::iter::from_fn(|| schedule.take(u64::MAX)).collect::<Vec<_>>()
        };
        let times = count(7);
        assert!(times.len().abs_diff(10_000) < 400, "{}", times.len());
        assert!(times.is_sorted());
        assert_eq!(times, count(7));
        assert_ne!(times, count(8));
    }
}
