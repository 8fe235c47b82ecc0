//! Circuit breaker: after repeated failures, requests to the backend fail fast for a while.

use std::time::{Duration, Instant};

use crate::node::webhook::Backoff;

/// Consecutive failures that open the circuit.
const FAILURES_MAX: u32 = 5;

/// The circuit state of one backend.
#[derive(Debug, Default)]
pub(super) struct Breaker {
    failures: u32,
    backoff: Backoff,
    /// Requests are blocked until this time.
    rests_until: Option<Instant>,
    /// When the circuit opened. Failures of requests started earlier are ignored.
    rests_since: Option<Instant>,
}

impl Breaker {
    /// Whether a request may start. After the cooldown, one probe is allowed and the others are
    /// blocked until its result or timeout.
    pub(super) fn lets_call(&mut self, now: Instant, patience: Duration) -> bool {
        match self.rests_until {
            Some(until) if now < until => false,
            Some(_) => {
                self.rests_until = Some(now + patience);
                true
            }
            None => true,
        }
    }

    /// Records the result of a request. Returns the cooldown if this opens the circuit.
    pub(super) fn note(&mut self, is_done: bool, begun: Instant, now: Instant) -> Option<Duration> {
        if is_done {
            *self = Self::default();
            return None;
        }
        if self.rests_since.is_some_and(|since| begun < since) {
            return None;
        }
        self.failures = self.failures.saturating_add(1);
        if self.failures < FAILURES_MAX {
            return None;
        }
        let rest = self.backoff.next();
        self.rests_until = Some(now + rest);
        self.rests_since = Some(now);
        Some(rest)
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn after_failures_in_a_row_one_call_in_a_while_looks_whether_it_is_back() {
        let (mut breaker, start) = (Breaker::default(), Instant::now());
        let at = |ms| start + Duration::from_millis(ms);
        let patience = Duration::from_millis(500);
        let mut rests: Vec<_> = (0..4).filter_map(|_| breaker.note(false, start, start)).collect();
        breaker.note(true, start, start);
        let before = start.checked_sub(patience).unwrap();
        rests.extend((0..16).filter_map(|_| breaker.note(false, before, start)));
        assert_eq!(rests, [Duration::from_secs(1)], "only consecutive failures open the circuit, once");
        let mut lets = |ms| breaker.lets_call(at(ms), patience);
        assert_eq!([lets(999), lets(1_000), lets(1_499), lets(1_500)], [false, true, false, true]);
        assert_eq!(breaker.note(false, at(1_500), at(1_600)), Some(Duration::from_secs(2)));
        assert!(!breaker.lets_call(at(3_599), patience) && breaker.lets_call(at(3_600), patience));
        breaker.note(true, at(3_600), at(3_700));
        assert!(breaker.lets_call(at(3_700), patience) && breaker.lets_call(at(3_700), patience));
    }
}
