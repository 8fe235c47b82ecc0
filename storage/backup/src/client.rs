//! Requests to a [`Source`], with retries and cancellation, and the rate limit.

use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::{Error, MAX_PAGE_BYTES, Observer, Source, SourceError};

const BACKOFF_MIN: Duration = Duration::from_millis(4);
const BACKOFF_MAX: Duration = Duration::from_millis(500);

/// How often a waiting thread checks for cancellation.
const WAKE_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, Copy)]
pub(crate) struct Client<'a> {
    pub(crate) source: &'a dyn Source,
    pub(crate) observer: &'a dyn Observer,
    pub(crate) retry_timeout: Duration,
}

impl Client<'_> {
    /// Repeats a request while the cluster is unavailable.
    pub(crate) fn retry<T>(
        &self,
        mut request: impl FnMut() -> Result<T, SourceError>,
    ) -> Result<T, Error> {
        let started = Instant::now();
        let mut backoff = Duration::ZERO;
        loop {
            self.wait(backoff, || false)?;
            match request() {
                Err(SourceError::Unavailable(_)) if started.elapsed() < self.retry_timeout => {
                    backoff = (backoff * 2).clamp(BACKOFF_MIN, BACKOFF_MAX);
                }
                result => return Ok(result?),
            }
        }
    }

    /// Sleeps for `duration` or until `is_due`. Fails if the operation is cancelled.
    pub(crate) fn wait(&self, duration: Duration, is_due: impl Fn() -> bool) -> Result<(), Error> {
        let started = Instant::now();
        while !self.observer.is_cancelled() {
            let left = duration.saturating_sub(started.elapsed());
            if left.is_zero() || is_due() {
                return Ok(());
            }
            std::thread::sleep(left.min(WAKE_INTERVAL));
        }
        Err(Error::Cancelled)
    }
}

pub(crate) fn check_size(page: Bytes) -> Result<Bytes, Error> {
    if page.len() > MAX_PAGE_BYTES {
        return Err(Error::Interrupted("the cluster returned a page above the size limit"));
    }
    Ok(page)
}

/// A limit in bytes per second; 0 is unlimited.
pub(crate) struct RateLimit {
    rate: u64,
    /// When the bytes read so far are within the limit.
    due: Instant,
}

impl RateLimit {
    /// The most unused time that is made up for.
    const BURST: Duration = Duration::from_millis(100);

    pub(crate) fn new(rate: u64, now: Instant) -> Self {
        Self { rate, due: now }
    }

    /// How long to wait after reading a page.
    pub(crate) fn delay(&mut self, bytes: u64, now: Instant) -> Duration {
        let cost_ns = bytes.saturating_mul(1_000_000_000).checked_div(self.rate).unwrap_or(0);
        let earliest = now.checked_sub(Self::BURST).unwrap_or(now);
        self.due = self.due.max(earliest) + Duration::from_nanos(cost_ns);
        self.due.saturating_duration_since(now)
    }
}
