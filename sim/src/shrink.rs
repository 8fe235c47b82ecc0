//! Shrinks a failing case while it still violates the same rule.

use crate::{case::Case, run::play, story::Detail};

/// Maximum runs per shrink.
const PLAY_COUNT_MAX: usize = 200;

/// Returns the smallest case found that violates this case's first rule. A passing case is returned
/// unchanged.
pub fn shrink(case: &Case) -> Case {
    let Some(rule) = rule(case) else { return case.clone() };
    let (mut best, mut plays) = (case.clone(), 0);
    'again: loop {
        for smaller in best.smaller() {
            plays += 1;
            if plays > PLAY_COUNT_MAX {
                return best;
            }
            if rule_is(&smaller, rule) {
                best = smaller;
                continue 'again;
            }
        }
        return best;
    }
}

fn rule(case: &Case) -> Option<&'static str> {
    play(case, Detail::None).violations.first().map(|violation| violation.rule)
}

fn rule_is(case: &Case, rule: &str) -> bool {
    play(case, Detail::None).violations.iter().any(|violation| violation.rule == rule)
}
