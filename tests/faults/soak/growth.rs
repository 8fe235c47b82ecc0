//! Decides whether a resource keeps growing, from one value per round.

/// The fewest rounds for which each median ignores an outlier.
pub const ROUND_COUNT_MIN: usize = 12;

/// The growth between two quarters of a run that is not a leak.
#[derive(Clone, Copy)]
pub struct Tolerance {
    pub noise: u64,
    /// For the live data that a round adds.
    pub per_round: u64,
}

/// The medians of the last three quarters. The first is warm-up.
pub fn medians(series: &[u64]) -> [u64; 3] {
    let size = series.len() / 4;
    [3, 2, 1].map(|from_end| {
        let mut quarter = series[series.len() - from_end * size..][..size].to_vec();
        *quarter.select_nth_unstable(size / 2).1
    })
}

/// The [`medians`], if each exceeds the one before.
pub fn find(series: &[u64], tolerance: Tolerance) -> Option<[u64; 3]> {
    let medians @ [early, middle, late] = medians(series);
    let allowed = tolerance.noise + tolerance.per_round * (series.len() / 4) as u64;
    (middle > early + allowed && late > middle + allowed).then_some(medians)
}

mod tests {
    use super::*;

    fn grows(per_round: u64, value: fn(u64) -> u64) -> bool {
        find(&Vec::from_iter((0..42).map(value)), Tolerance { noise: 3, per_round }).is_some()
    }

    #[test]
    fn leaks_are_found() {
        assert!(grows(0, |round| 1_000 + round / 2), "slow");
        assert!(grows(0, |round| round / 8 * 20), "in steps");
        assert!(grows(0, |round| round + round % 5 * 100), "below a sawtooth");
        assert!(grows(0, |round| if round % 10 == 1 { 0 } else { round }), "with dips");
        assert!(grows(0, |round| round.saturating_sub(21)), "in the second half");
        assert!(grows(10, |round| 11 * round), "beyond the live data");
    }

    #[test]
    fn bounded_use_is_not_growth() {
        assert!(!grows(0, |round| 100 * round.min(20)), "a cache that fills");
        assert!(!grows(0, |round| round / 30 * 100), "a single step");
        assert!(!grows(0, |round| round % 7 * 100), "a sawtooth");
        assert!(!grows(0, |round| if round % 10 == 1 { 100 * round } else { 5 }), "spikes");
        assert!(!grows(10, |round| 10 * round), "live data");
    }
}
