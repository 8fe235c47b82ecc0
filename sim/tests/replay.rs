//! Determinism: a seed always produces the same trace, so failures can be replayed.

use jindou_sim::{Case, Detail, play};

#[test]
fn the_same_seed_twice_gives_the_same_story_byte_for_byte() {
    for (seed, detail) in [(3, Detail::Effects), (28, Detail::Story), (40, Detail::Story)] {
        let [first, second] = [0, 1].map(|_| play(&Case::of(seed), detail));
        assert!(first.lines.len() > 100, "the trace of seed {seed} is too short");
        let differs = first.lines.iter().zip(&second.lines).find(|(a, b)| a != b);
        assert_eq!(differs, None, "seed {seed}");
        assert_eq!(first.lines.len(), second.lines.len());
        assert_eq!(first.violations, second.violations);
    }
}

#[test]
fn another_seed_tells_another_story() {
    let [first, second] = [3, 4].map(|seed| play(&Case::of(seed), Detail::Story));
    assert_ne!(first.lines, second.lines);
}
