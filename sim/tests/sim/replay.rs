//! Determinism: a seed always produces the same trace, so failures can be replayed.

use jindou_sim::{Case, TraceLevel, run_case};

#[test]
fn same_seed_gives_identical_trace() {
    for (seed, detail) in
        [(3, TraceLevel::Effects), (28, TraceLevel::Events), (40, TraceLevel::Events)]
    {
        let [first, second] = [0, 1].map(|_| run_case(&Case::from_seed(seed), detail));
        assert!(first.lines.len() > 100, "the trace of seed {seed} is too short");
        let differs = first.lines.iter().zip(&second.lines).find(|(a, b)| a != b);
        assert_eq!(differs, None, "seed {seed}");
        assert_eq!(first.lines.len(), second.lines.len());
        assert_eq!(first.violations, second.violations);
    }
}

#[test]
fn different_seeds_give_different_traces() {
    let [first, second] = [3, 4].map(|seed| run_case(&Case::from_seed(seed), TraceLevel::Events));
    assert_ne!(first.lines, second.lines);
}
