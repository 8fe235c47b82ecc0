//! Recent throughput, from which windows are sized.

/// The work completed in about the last `PERIOD_MS`. By Little's law, a window of that size keeps queueing delay near
/// the period on any hardware, and it grows exponentially while work completes faster.
#[derive(Debug, Default)]
pub(crate) struct Meter<const PERIOD_MS: u64> {
    period: u64,
    current: usize,
    previous: usize,
}

impl<const PERIOD_MS: u64> Meter<PERIOD_MS> {
    pub(crate) fn add(&mut self, amount: usize, now_ms: u64) {
        let period = now_ms / PERIOD_MS;
        if period != self.period {
            self.previous = if period == self.period + 1 { self.current } else { 0 };
            (self.period, self.current) = (period, 0);
        }
        self.current += amount;
    }

    pub(crate) fn recent(&self, now_ms: u64) -> usize {
        match (now_ms / PERIOD_MS).saturating_sub(self.period) {
            0 => self.current.max(self.previous),
            1 => self.current,
            _ => 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn throughput_is_remembered_for_one_period() {
        let mut meter = Meter::<100>::default();
        meter.add(30, 10);
        meter.add(5, 110);
        assert_eq!([150, 250, 300].map(|now_ms| meter.recent(now_ms)), [30, 5, 0]);
        meter.add(1, 300);
        assert_eq!(meter.recent(300), 1);
    }
}
