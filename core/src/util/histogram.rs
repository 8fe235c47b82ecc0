//! A log-linear latency histogram with a relative error of at most 25%.

use rkyv::{Archive, Deserialize, Serialize};

/// Four buckets per power of two, up to about 30 seconds.
const BUCKET_COUNT: usize = 96;

/// Cumulative counts by duration. Subtract two snapshots to get the samples of an interval.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct LatencyHistogram([u64; BUCKET_COUNT]);

impl Default for LatencyHistogram {
    fn default() -> Self {
        Self([0; BUCKET_COUNT])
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
        if let Some(count) = self.0.get_mut(bucket_of(us)) {
            *count += 1;
        }
    }

    /// Returns the sum of both histograms.
    #[must_use]
    pub fn merge(mut self, other: &Self) -> Self {
        self.0.iter_mut().zip(&other.0).for_each(|(own, other)| *own += other);
        self
    }

    /// Returns the samples recorded since an earlier snapshot.
    #[must_use]
    pub fn since(mut self, before: &Self) -> Self {
        self.0.iter_mut().zip(&before.0).for_each(|(now, old)| *now = now.saturating_sub(*old));
        self
    }

    /// The number of samples.
    pub fn total(&self) -> u64 {
        self.0.iter().sum()
    }

    /// An upper bound on the percentile in microseconds, or `None` if there are no samples.
    pub fn percentile(&self, percent: u64) -> Option<u64> {
        let rank = self.total().saturating_mul(percent).div_ceil(100).max(1);
        let mut seen = 0;
        let at = self.0.iter().position(|count| {
            seen += count;
            seen >= rank
        });
        at.map(upper_bound_us)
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
    fn percentiles_cover_interval_between_snapshots() {
        let mut all = LatencyHistogram::default();
        assert_eq!(all.percentile(50), None);
        (0..1_000).for_each(|_| all.record(1_000_000));
        let before = all;
        (0..99).for_each(|_| all.record(4));
        all.record(7);
        let recent = all.since(&before);
        assert_eq!([50, 99, 100].map(|p| recent.percentile(p)), [Some(4), Some(4), Some(7)]);
        assert_eq!(recent.total(), 100);
        assert_eq!(recent.merge(&recent).percentile(100), Some(7));
        assert_eq!(before.percentile(1), all.percentile(99));
    }
}
