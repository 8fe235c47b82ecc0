//! Repeats an idempotent request after a transient failure, and in parallel when it is slow.
//!
//! Each attempt has its own thread. One that is abandoned runs until its response or its timeout,
//! so a write can take effect after its caller has moved on.

use std::{
    sync::{Arc, Mutex, PoisonError, mpsc},
    thread,
    time::{Duration, Instant},
};

use super::failure::{Class, Failure};
use crate::repository::{Control, Retry, random};

const MAX_IN_FLIGHT: u32 = 3;
/// How often a waiting caller checks for cancellation.
const WAKE_INTERVAL: Duration = Duration::from_millis(50);
/// A cancelled operation still waits this long for each request, so that it can clean up.
const CANCEL_GRACE: Duration = Duration::from_secs(2);
/// An endpoint that has never responded is probably mistyped. This allows one hedge.
const FIRST_CONTACT_TIMEOUT: Duration = Duration::from_millis(1500);
const WARN_AFTER: Duration = Duration::from_secs(10);

/// Sends the requests of one destination.
#[derive(Default)]
pub(super) struct Retrier {
    /// A decaying maximum of the attempts' durations, so that a slow link is not loaded with
    /// duplicates. `None` before the first response.
    latency: Mutex<Option<Duration>>,
}

impl Retrier {
    fn latency(&self) -> Option<Duration> {
        *self.latency.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn record(&self, duration: Duration) {
        let mut latency = self.latency.lock().unwrap_or_else(PoisonError::into_inner);
        *latency = Some(duration.max(latency.unwrap_or_default() * 31 / 32));
    }

    /// `operation` is a verb and its target.
    pub(super) fn run<T: Send + 'static>(
        &self,
        operation: &str,
        control: &Control,
        attempt: impl Fn() -> Result<T, Failure> + Send + Sync + 'static,
    ) -> Result<T, Failure> {
        let result = self.repeat(operation, control, attempt);
        control.set_failing(None);
        result
    }

    fn repeat<T: Send + 'static>(
        &self,
        operation: &str,
        control: &Control,
        attempt: impl Fn() -> Result<T, Failure> + Send + Sync + 'static,
    ) -> Result<T, Failure> {
        let (attempt, (sender, results)) = (Arc::new(attempt), mpsc::channel());
        let (retry, started) = (control.retry, Instant::now());
        let mut failure = Failure::new(Class::Transient, "no response");
        let (mut attempts, mut in_flight, mut has_warned) = (0, 0, false);
        let report = |Failure { reason, .. }: &Failure| {
            control.set_failing(Some((started, format!("failed to {operation}: {reason}"))));
        };
        // When the next attempt starts, counted from the first.
        let mut due = Duration::ZERO;
        loop {
            let (elapsed, is_cancelled) = (started.elapsed(), (control.is_cancelled)());
            let timeout = self.latency().map_or(FIRST_CONTACT_TIMEOUT, |_| retry.timeout);
            let may_start = attempts == 0 || (!is_cancelled && due <= timeout);
            if is_cancelled && attempts > 0 && (in_flight == 0 || elapsed > CANCEL_GRACE) {
                return Err(Failure::new(Class::Cancelled, ""));
            }
            if !may_start && in_flight == 0 {
                return Err(failure);
            }
            if may_start && elapsed >= due && in_flight < MAX_IN_FLIGHT {
                let (attempt, sender) = (attempt.clone(), sender.clone());
                let run = move || {
                    let started = Instant::now();
                    drop(sender.send((attempt(), started.elapsed())));
                };
                let spawned = thread::Builder::new().name("backup-s3".to_owned()).spawn(run);
                spawned.map_err(|error| Failure::new(Class::Transient, error))?;
                if attempts > 0 {
                    report(&failure);
                }
                if elapsed > WARN_AFTER && !std::mem::replace(&mut has_warned, true) {
                    let error = &failure.reason;
                    tracing::warn!(operation, error, "S3 request keeps failing; retrying");
                }
                (attempts, in_flight) = (attempts + 1, in_flight + 1);
                let hedge_after = retry.hedge_after.max(self.latency().unwrap_or_default() * 2);
                due = elapsed + hedge_after * in_flight;
            }
            let wait = due.checked_sub(elapsed).unwrap_or(WAKE_INTERVAL).min(WAKE_INTERVAL);
            let Ok((result, duration)) = results.recv_timeout(wait) else { continue };
            in_flight -= 1;
            match result {
                Err(transient) if transient.class == Class::Transient => failure = transient,
                result => {
                    self.record(duration);
                    return result;
                }
            }
            report(&failure);
            if failure.status != 0 {
                // A slow error says nothing about the link, but the endpoint exists.
                self.record(Duration::ZERO);
            }
            let delay = backoff(&retry, attempts).max(failure.retry_after);
            due = started.elapsed().saturating_add(delay);
        }
    }
}

/// Between half and all of the exponential delay.
pub(super) fn backoff(retry: &Retry, attempts: u32) -> Duration {
    let factor = 2_u32.saturating_pow(attempts.saturating_sub(1));
    let limit = retry.first_backoff.saturating_mul(factor).min(retry.max_backoff);
    let [jitter, ..] = random().unwrap_or_default();
    limit / 512 * (256 + u32::from(jitter))
}
