//! Backoff for purge work that fails.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    time::{Duration, Instant},
};

use super::{PurgeError, Result};

const BACKOFF_MIN: Duration = Duration::from_secs(10);

/// The time of the last failure and the delay after it, unless the work has succeeded since.
#[derive(Clone, Copy, Default)]
pub(super) struct Retry(Option<(Instant, Duration)>);

impl Retry {
    /// Runs the work unless it has failed too recently.
    pub(super) fn attempt(
        self,
        job: &str,
        backoff_max: Duration,
        work: impl FnOnce() -> Result<()>,
    ) -> Self {
        if self.0.is_some_and(|(failed_at, backoff)| failed_at.elapsed() < backoff) {
            return self;
        }
        match catch_unwind(AssertUnwindSafe(work)).unwrap_or(Err(PurgeError::Panicked)) {
            Ok(()) | Err(PurgeError::Stopped) => Self(None),
            Err(error) => {
                tracing::warn!(%error, "{job} failed; retrying");
                let backoff = self.0.map_or(BACKOFF_MIN, |(_, backoff)| 2 * backoff);
                Self(Some((Instant::now(), backoff.min(backoff_max))))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_or_panic_postpones_the_next_attempt() {
        let hour = Duration::from_hours(1);
        let overdue = Retry(Instant::now().checked_sub(hour).map(|failed_at| (failed_at, hour)));
        let failed = overdue.attempt("", 3 * hour, || panic!("in the engine"));
        assert_eq!(
            failed.attempt("", hour, || Ok(())).0.map(|(_, backoff)| backoff),
            Some(2 * hour)
        );
        assert!(overdue.attempt("", hour, || Ok(())).0.is_none());
    }
}
