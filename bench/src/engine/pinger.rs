//! Spreads keep-alive pings evenly over the ping interval.

use std::time::{Duration, Instant};

/// Minimum time between two batches of pings.
const TICK: Duration = Duration::from_millis(100);

pub(super) struct Pinger {
    interval: Duration,
    last: Instant,
    /// Elapsed connection-nanoseconds that do not yet amount to a ping.
    remainder: u128,
    next: usize,
}

impl Pinger {
    pub(super) fn new(interval: Duration, now: Instant) -> Self {
        Self { interval, last: now, remainder: 0, next: 0 }
    }

    /// Returns the connections to ping now, out of `count`.
    pub(super) fn due(
        &mut self,
        now: Instant,
        count: usize,
    ) -> impl Iterator<Item = usize> + use<> {
        let (elapsed, first) = (now.duration_since(self.last), self.next);
        if elapsed >= TICK {
            let interval = self.interval.as_nanos().max(1);
            let total = self.remainder + elapsed.as_nanos() * count as u128;
            self.next += usize::try_from(total / interval).unwrap_or(count).min(count);
            self.remainder = total % interval;
            self.last = now;
        }
        (first..self.next).map(move |index| index % count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_connection_is_pinged_once_per_interval() {
        for count in [0, 2, 1_001] {
            let start = Instant::now();
            let mut pinger = Pinger::new(TICK * 600, start);
            let pinged = (1..=600).flat_map(|tick| pinger.due(start + TICK * tick, count));
            assert!(pinged.eq(0..count), "{count}");
        }
    }
}
