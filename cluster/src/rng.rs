//! The seeded RNG behind election jitter and fencing terms. Simulator seeds depend on its output.

use std::{cell::Cell, time::Duration};

/// A deterministic, non-cryptographic RNG that desynchronizes elections.
pub(crate) struct SplitMix64(Cell<u64>);

impl SplitMix64 {
    pub(crate) fn new(seed: u64) -> Self {
        Self(Cell::new(seed))
    }

    pub(crate) fn next_u64(&self) -> u64 {
        let state = self.0.get().wrapping_add(0x9e37_79b9_7f4a_7c15);
        self.0.set(state);
        let mut z = state;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// A duration below `max`.
    pub(crate) fn below(&self, max: Duration) -> Duration {
        let micros = u64::try_from(max.as_micros()).unwrap_or(u64::MAX).max(1);
        Duration::from_micros(self.next_u64() % micros)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jitter_is_bounded_and_depends_on_seed() {
        let (one, two) = (SplitMix64::new(1), SplitMix64::new(2));
        let max = Duration::from_millis(40);
        let samples: Vec<_> = (0..100).map(|_| one.below(max)).collect();
        assert!(samples.iter().all(|sample| *sample < max));
        assert_ne!(samples, (0..100).map(|_| two.below(max)).collect::<Vec<_>>());
        assert_eq!(one.below(Duration::ZERO), Duration::ZERO);
    }
}
