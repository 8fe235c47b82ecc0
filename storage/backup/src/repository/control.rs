//! How long requests are retried, and how their caller watches and cancels them.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, PoisonError},
    thread::{self, ThreadId},
    time::{Duration, Instant},
};

/// The policy for failed and slow S3 requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retry {
    /// No attempt starts later than this after the first.
    pub timeout: Duration,
    /// The delay before the first retry. It doubles each time, and has jitter.
    pub first_backoff: Duration,
    /// The longest delay, unless the server sends `Retry-After`.
    pub max_backoff: Duration,
    /// The shortest wait for a response before a request is sent again in parallel.
    pub hedge_after: Duration,
}

impl Default for Retry {
    fn default() -> Self {
        Self {
            timeout: Duration::from_secs(300),
            first_backoff: Duration::from_millis(50),
            max_backoff: Duration::from_secs(3),
            hedge_after: Duration::from_secs(1),
        }
    }
}

/// What a handle of a repository sets for its requests.
#[derive(Clone)]
pub(super) struct Control {
    pub(super) retry: Retry,
    pub(super) is_cancelled: Arc<dyn Fn() -> bool + Send + Sync>,
    /// The start and last error of each thread's request, while it is retried.
    failing: Arc<Mutex<HashMap<ThreadId, (Instant, String)>>>,
}

impl Default for Control {
    fn default() -> Self {
        Self { retry: Retry::default(), is_cancelled: Arc::new(|| false), failing: Arc::default() }
    }
}

impl Control {
    /// Opening cannot be cancelled, and no work is lost if it fails.
    pub(super) fn for_opening() -> Self {
        let retry = Retry { timeout: Duration::from_secs(8), ..Retry::default() };
        Self { retry, ..Self::default() }
    }

    /// Records or clears the failure of the calling thread's request.
    pub(super) fn set_failing(&self, failure: Option<(Instant, String)>) {
        let mut failing = self.failing.lock().unwrap_or_else(PoisonError::into_inner);
        match failure {
            Some(failure) => failing.insert(thread::current().id(), failure),
            None => failing.remove(&thread::current().id()),
        };
    }

    pub(super) fn longest_failing(&self) -> Option<(Duration, String)> {
        let failing = self.failing.lock().unwrap_or_else(PoisonError::into_inner);
        failing.values().min().map(|(started, error)| (started.elapsed(), error.clone()))
    }
}
