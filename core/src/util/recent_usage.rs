//! How much a connection has used lately, for serving the lightest users first.

/// Usage decays to 1/e in this time.
const DECAY_US: f64 = 4_000_000.0;
/// Connections that have used more are served in turn. Otherwise the heaviest would wait until all others had caught up.
const RANKED_SIZE_MAX: usize = 4 << 10;

/// An exponentially decaying byte count, stored as the time at which it reaches one byte. Values from different times
/// therefore compare correctly, and a queue that is ordered by them never needs sorting again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct RecentUsage {
    fades_at_us: u64,
}

impl RecentUsage {
    /// `size` bytes, used at `now_us`.
    fn of(size: usize, now_us: u64) -> Self {
        Self::from_size(size as f64, now_us)
    }

    pub fn add(&mut self, size: usize, now_us: u64) {
        *self = Self::from_size(self.size(now_us) + size as f64, now_us);
    }

    /// The place in a queue of a connection that joins it now. The lowest goes first.
    #[must_use]
    pub fn rank(self, now_us: u64) -> Self {
        self.min(Self::of(RANKED_SIZE_MAX, now_us))
    }

    /// Whether at least `size` bytes remain.
    #[inline]
    #[must_use]
    pub fn reaches(self, size: usize, now_us: u64) -> bool {
        self.fades_at_us > now_us && self >= Self::of(size, now_us)
    }

    fn size(self, now_us: u64) -> f64 {
        (self.fades_at_us.saturating_sub(now_us) as f64 / DECAY_US).exp()
    }

    #[expect(clippy::cast_possible_truncation, reason = "at most a few minutes")]
    fn from_size(size: f64, now_us: u64) -> Self {
        Self { fades_at_us: now_us + (size.ln() * DECAY_US) as u64 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_adds_up_and_decays() {
        let mut usage = RecentUsage::default();
        assert!(!usage.reaches(2, 0));
        (0..10).for_each(|_| usage.add(100, 60_000_000));
        assert!(usage.reaches(990, 60_000_000) && !usage.reaches(1_010, 60_000_000));
        assert!(usage.reaches(360, 64_000_000) && !usage.reaches(380, 64_000_000));
        assert!(RecentUsage::of(300, 64_000_000) < usage);
    }

    #[test]
    fn heavy_users_are_ranked_by_arrival_and_behind_light_ones() {
        let rank = |size, now_us| RecentUsage::of(size, now_us).rank(now_us);
        assert!([rank(1_000, 2_000_000), rank(1 << 30, 0), rank(10_000, 1)].is_sorted());
        assert!(rank(1 << 30, 0) < rank(1_000, 6_000_000), "a place does not age");
    }
}
