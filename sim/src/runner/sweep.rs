//! Runs many seeds on all cores.

use std::{
    ops::Range,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    thread,
};

use crate::{
    Case, TraceLevel, history::Violation, injected_bugs::InjectedBug, runner::run::run_case,
};

/// Calls `visit` with each of these seeds, in about their order.
pub fn sweep(seeds: Range<u64>, visit: impl Fn(u64) + Sync) {
    let next = AtomicU64::new(seeds.start);
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end {
                        return;
                    }
                    visit(seed);
                }
            });
        }
    });
}

/// The first seed that detects an injected bug, and its violation.
pub fn first_to_find(bug: InjectedBug, seeds: Range<u64>) -> Option<(u64, Violation)> {
    let first = AtomicU64::new(u64::MAX);
    let found: Mutex<Option<(u64, Violation)>> = Mutex::default();
    let lock = || found.lock().unwrap_or_else(PoisonError::into_inner);
    sweep(seeds, |seed| {
        if seed > first.load(Ordering::Relaxed) {
            return;
        }
        let violations = run_case(&Case::with_bug(seed, bug), TraceLevel::None).violations;
        if let Some(violation) = violations.into_iter().next()
            && first.fetch_min(seed, Ordering::Relaxed) > seed
        {
            let mut found = lock();
            if found.as_ref().is_none_or(|(other, _)| *other > seed) {
                *found = Some((seed, violation));
            }
        }
    });
    lock().take()
}
