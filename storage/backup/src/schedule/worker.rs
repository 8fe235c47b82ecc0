//! What every job has in common: its handle of the destination, and its backoff after failures.

use std::time::Duration;

pub(super) const BACKOFF_MIN: Duration = Duration::from_secs(1);
pub(super) const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// The interval at which a lasting failure is logged.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The `Duration`s are readings of [`Now::mono`](super::Now::mono).
#[derive(Default)]
pub(super) struct Worker {
    /// The job's previous task has left a handle of the destination.
    pub(super) is_open: bool,
    /// The running task is taking a backup.
    pub(super) is_backing_up: bool,
    /// The job starts no task before this time.
    pub(super) not_before: Duration,
    failing_since: Option<Duration>,
    next_log: Duration,
}

impl Worker {
    /// Waits for as long as the job has been failing, and then opens the destination again.
    pub(super) fn back_off(&mut self, now: Duration) {
        let failing_since = *self.failing_since.get_or_insert(now);
        self.not_before = now + now.saturating_sub(failing_since).clamp(BACKOFF_MIN, BACKOFF_MAX);
        self.is_open = false;
    }

    /// Returns whether a failure may be logged now, and counts it as logged if so.
    pub(super) fn admit_log(&mut self, now: Duration) -> bool {
        let is_admitted = now >= self.next_log;
        if is_admitted {
            self.next_log = now + LOG_INTERVAL;
        }
        is_admitted
    }
}
