//! A log-linear latency histogram with a relative error of at most 25%.

use rkyv::{Archive, Deserialize, Serialize};

/// Four buckets per power of two, up to about 30 seconds.
const PLACES: usize = 96;

/// Cumulative counts by duration. Subtract two snapshots to get the samples of an interval.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Durations([u64; PLACES]);

impl Default for Durations {
    fn default() -> Self {
        Self([0; PLACES])
    }
}

fn place(us: u64) -> usize {
    let top = usize::try_from(us.max(1).ilog2()).unwrap_or(0);
    let quarter = |shift: usize| usize::try_from((us >> shift) & 3).unwrap_or(0);
    let place = if top < 2 { quarter(0) } else { 4 * (top - 1) + quarter(top - 2) };
    place.min(PLACES - 1)
}

/// The inclusive upper bound of a bucket.
fn longest_us(place: usize) -> u64 {
    let of_place = u64::try_from(place).unwrap_or(0);
    if place < 4 { of_place } else { ((5 + of_place % 4) << (place / 4 - 1)) - 1 }
}

impl Durations {
    /// Records one sample, in microseconds.
    pub fn count(&mut self, us: u64) {
        if let Some(count) = self.0.get_mut(place(us)) {
            *count += 1;
        }
    }

    /// Returns the sum of both histograms.
    #[must_use]
    pub fn and(mut self, other: &Self) -> Self {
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
        let wanted = self.total().saturating_mul(percent).div_ceil(100).max(1);
        let mut seen = 0;
        let at = self.0.iter().position(|count| {
            seen += count;
            seen >= wanted
        });
        at.map(longest_us)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_is_counted_within_a_quarter_of_itself() {
        for us in (0..5_000).chain([1 << 20, (1 << 24) + 77, 30_000_000]) {
            let longest = longest_us(place(us));
            assert!(us <= longest && longest <= us + us / 4, "{us}: {longest}");
        }
        assert_eq!(place(u64::MAX), PLACES - 1);
    }

    #[test]
    fn percentiles_are_of_what_came_meanwhile() {
        let mut all = Durations::default();
        assert_eq!(all.percentile(50), None);
        (0..1_000).for_each(|_| all.count(1_000_000));
        let before = all;
        (0..99).for_each(|_| all.count(4));
        all.count(7);
        let lately = all.since(&before);
        assert_eq!([50, 99, 100].map(|p| lately.percentile(p)), [Some(4), Some(4), Some(7)]);
        assert_eq!(lately.total(), 100);
        assert_eq!(lately.and(&lately).percentile(100), Some(7));
        assert_eq!(before.percentile(1), all.percentile(99));
    }
}
