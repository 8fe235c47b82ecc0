//! A log-linear latency histogram with a relative error of at most 25%.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

/// Four buckets per power of two, up to about 30 seconds. The last also holds longer samples.
const BUCKET_COUNT: usize = 96;

/// Cumulative counts by duration. Subtract two snapshots to get the samples of an interval.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LatencyHistogram {
    buckets: [u64; BUCKET_COUNT],
    /// Wraps around, which Prometheus treats as a counter reset.
    sum_us: u64,
}

impl Default for LatencyHistogram {
    fn default() -> Self {
        Self { buckets: [0; BUCKET_COUNT], sum_us: 0 }
    }
}

fn bucket_of(us: u64) -> usize {
    let top = usize::try_from(us.max(1).ilog2()).unwrap_or(0);
    let quarter = |shift: usize| usize::try_from((us >> shift) & 3).unwrap_or(0);
    let bucket = if top < 2 { quarter(0) } else { 4 * (top - 1) + quarter(top - 2) };
    bucket.min(BUCKET_COUNT - 1)
}

/// The inclusive upper bound of a bucket.
fn upper_bound_us(bucket: usize) -> u64 {
    let index = u64::try_from(bucket).unwrap_or(0);
    if bucket < 4 { index } else { ((5 + index % 4) << (bucket / 4 - 1)) - 1 }
}

impl LatencyHistogram {
    /// Records one sample, in microseconds.
    pub fn record(&mut self, us: u64) {
        self.record_many(us, 1);
    }

    /// Records `count` samples of the same duration.
    pub(crate) fn record_many(&mut self, us: u64, count: u64) {
        if let Some(bucket) = self.buckets.get_mut(bucket_of(us)) {
            *bucket += count;
        }
        self.sum_us = self.sum_us.wrapping_add(us.wrapping_mul(count));
    }

    /// Returns the sum of both histograms.
    #[must_use]
    pub fn merge(mut self, other: &Self) -> Self {
        self.buckets.iter_mut().zip(&other.buckets).for_each(|(own, other)| *own += other);
        self.sum_us = self.sum_us.wrapping_add(other.sum_us);
        self
    }

    /// Returns the samples recorded since an earlier snapshot.
    #[must_use]
    pub fn since(mut self, before: &Self) -> Self {
        for (now, old) in self.buckets.iter_mut().zip(&before.buckets) {
            *now = now.saturating_sub(*old);
        }
        self.sum_us = self.sum_us.saturating_sub(before.sum_us);
        self
    }

    /// The number of samples.
    pub fn total(&self) -> u64 {
        self.buckets.iter().sum()
    }

    pub fn sum_us(&self) -> u64 {
        self.sum_us
    }

    /// The number of samples shorter than `us`. Exact for powers of two up to 2^24.
    pub fn count_below(&self, us: u64) -> u64 {
        self.buckets.iter().take(bucket_of(us)).sum()
    }

    /// An upper bound on the percentile in microseconds, or `None` if there are no samples.
    pub fn percentile(&self, percent: u64) -> Option<u64> {
        let rank = self.total().saturating_mul(percent).div_ceil(100).max(1);
        let mut seen = 0;
        let at = self.buckets.iter().position(|count| {
            seen += count;
            seen >= rank
        });
        at.map(upper_bound_us)
    }
}

/// A [`LatencyHistogram`] that other threads can read without a lock.
#[derive(Debug)]
pub struct AtomicHistogram {
    buckets: [AtomicU64; BUCKET_COUNT],
    sum_us: AtomicU64,
}

impl Default for AtomicHistogram {
    fn default() -> Self {
        Self { buckets: [const { AtomicU64::new(0) }; BUCKET_COUNT], sum_us: AtomicU64::new(0) }
    }
}

impl AtomicHistogram {
    pub fn record(&self, duration: Duration) {
        let us = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        if let Some(bucket) = self.buckets.get(bucket_of(us)) {
            bucket.fetch_add(1, Relaxed);
        }
        self.sum_us.fetch_add(us, Relaxed);
    }

    /// The sum and the buckets may disagree about samples that are recorded concurrently.
    pub fn snapshot(&self) -> LatencyHistogram {
        LatencyHistogram {
            buckets: self.buckets.each_ref().map(|bucket| bucket.load(Relaxed)),
            sum_us: self.sum_us.load(Relaxed),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relative_error_is_at_most_25_percent() {
        for us in (0..5_000).chain([1 << 20, (1 << 24) + 77, 30_000_000]) {
            let longest = upper_bound_us(bucket_of(us));
            assert!(us <= longest && longest <= us + us / 4, "{us}: {longest}");
        }
        assert_eq!(bucket_of(u64::MAX), BUCKET_COUNT - 1);
    }

    #[test]
    fn counts_are_exact_at_powers_of_two() {
        for bound in (0..=24).map(|exponent| 1_u64 << exponent) {
            let shared = AtomicHistogram::default();
            for us in [0, bound - 1, bound, 1 << 40] {
                shared.record(Duration::from_micros(us));
            }
            let histogram = shared.snapshot();
            assert_eq!((histogram.count_below(bound), histogram.total()), (2, 4), "{bound}");
            assert_eq!(histogram.sum_us(), 2 * bound - 1 + (1 << 40));
        }
    }

    #[test]
    fn percentiles_cover_interval_between_snapshots() {
        let mut all = LatencyHistogram::default();
        assert_eq!(all.percentile(50), None);
        (0..1_000).for_each(|_| all.record(1_000_000));
        let before = all;
        (0..99).for_each(|_| all.record(4));
        all.record(7);
        let recent = all.since(&before);
        assert_eq!([50, 99, 100].map(|p| recent.percentile(p)), [Some(4), Some(4), Some(7)]);
        assert_eq!((recent.total(), recent.sum_us()), (100, 403));
        assert_eq!(recent.merge(&recent).percentile(100), Some(7));
        assert_eq!(before.percentile(1), all.percentile(99));
    }
}
