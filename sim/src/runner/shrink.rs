//! Shrinks a failing case while it still violates the same rule.

use crate::runner::{case::Case, run::run_case, trace::TraceLevel};

/// Maximum runs per shrink.
const RUN_COUNT_MAX: usize = 200;

/// Returns the smallest case found that violates this case's first rule. A passing case is returned
/// unchanged.
pub fn shrink(case: &Case) -> Case {
    let Some(rule) = rule(case) else { return case.clone() };
    let (mut best, mut runs) = (case.clone(), 0);
    'again: loop {
        for smaller in best.smaller() {
            runs += 1;
            if runs > RUN_COUNT_MAX {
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
    run_case(case, TraceLevel::None).violations.first().map(|violation| violation.rule)
}

fn rule_is(case: &Case, rule: &str) -> bool {
    run_case(case, TraceLevel::None).violations.iter().any(|violation| violation.rule == rule)
}
