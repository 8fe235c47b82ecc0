//! Circuit breaker: after repeated failures, requests to the backend fail fast for a while.

use std::time::{Duration, Instant};

use crate::backoff::Backoff;

/// Consecutive failures that open the circuit.
const FAILURES_MAX: u32 = 5;

/// The circuit state of one backend.
#[derive(Debug, Default)]
pub(super) struct CircuitBreaker {
    failures: u32,
    backoff: Backoff,
    /// Requests are blocked until this time.
    open_until: Option<Instant>,
    /// When the circuit opened. Failures of requests started earlier are ignored.
    opened_at: Option<Instant>,
}

impl CircuitBreaker {
    /// Whether a request may start. After the cooldown, one probe is allowed and the others are
    /// blocked until its result or timeout.
    pub(super) fn allows_request(&mut self, now: Instant, timeout: Duration) -> bool {
        match self.open_until {
            Some(until) if now < until => false,
            Some(_) => {
                self.open_until = Some(now + timeout);
                true
            }
            None => true,
        }
    }

    /// Records the result of a request. Returns the cooldown if this opens the circuit.
    pub(super) fn record(
        &mut self,
        succeeded: bool,
        started: Instant,
        now: Instant,
    ) -> Option<Duration> {
        if succeeded {
            *self = Self::default();
            return None;
        }
        if self.opened_at.is_some_and(|since| started < since) {
            return None;
        }
        self.failures = self.failures.saturating_add(1);
        if self.failures < FAILURES_MAX {
            return None;
        }
        let cooldown = self.backoff.next_delay();
        self.open_until = Some(now + cooldown);
        self.opened_at = Some(now);
        Some(cooldown)
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn opens_after_consecutive_failures_and_probes() {
        let (mut breaker, start) = (CircuitBreaker::default(), Instant::now());
        let at = |ms| start + Duration::from_millis(ms);
        let timeout = Duration::from_millis(500);
        let mut cooldowns: Vec<_> =
            (0..4).filter_map(|_| breaker.record(false, start, start)).collect();
        breaker.record(true, start, start);
        let before = start.checked_sub(timeout).unwrap();
        cooldowns.extend((0..16).filter_map(|_| breaker.record(false, before, start)));
        assert_eq!(
            cooldowns,
            [Duration::from_secs(1)],
            "only consecutive failures open the circuit, once"
        );
        let mut allows = |ms| breaker.allows_request(at(ms), timeout);
        assert_eq!(
            [allows(999), allows(1_000), allows(1_499), allows(1_500)],
            [false, true, false, true]
        );
        assert_eq!(breaker.record(false, at(1_500), at(1_600)), Some(Duration::from_secs(2)));
        assert!(
            !breaker.allows_request(at(3_599), timeout)
                && breaker.allows_request(at(3_600), timeout)
        );
        breaker.record(true, at(3_600), at(3_700));
        assert!(
            breaker.allows_request(at(3_700), timeout)
                && breaker.allows_request(at(3_700), timeout)
        );
    }
}
