//! Progress reporting and cancellation.

use crate::{BackupInfo, Error};

/// How far an operation is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Groups while creating a backup, otherwise objects.
    pub done: u64,
    pub total: u64,
    /// Uncompressed bytes read, or stored bytes deleted.
    pub bytes: u64,
}

/// Watches and controls an operation. Methods are called often and must not block.
pub trait Observer: Sync {
    /// Whether to stop after the requests in flight.
    fn is_cancelled(&self) -> bool {
        false
    }

    /// Whether to archive now instead of waiting for the interval.
    fn wants_flush(&self) -> bool {
        false
    }

    /// Whether a backup that fails or is cancelled should delete its uploads, instead of leaving
    /// them to the next attempt.
    fn needs_space(&self) -> bool {
        false
    }

    fn progress(&self, _progress: Progress) {}

    /// Also reports the backups that archiving creates.
    fn backup_completed(&self, _backup: &BackupInfo) {}

    /// Everything acknowledged before this time can be restored.
    fn archived(&self, _time_ms: u64) {}

    /// Precedes [`Self::archived`] if clocks disagree, so that only the latest point can be
    /// restored, and not that time.
    fn inexact(&self) {}

    /// A verification can be resumed after this point.
    fn verified(&self, _cursor: &str) {}
}

impl Observer for () {}

/// Accumulates the progress of one operation.
pub(crate) struct Meter<'a> {
    observer: &'a dyn Observer,
    pub(crate) progress: Progress,
}

impl<'a> Meter<'a> {
    pub(crate) fn new(observer: &'a dyn Observer, total: u64) -> Self {
        Self { observer, progress: Progress { done: 0, total, bytes: 0 } }
    }

    /// Fails if the operation is cancelled. Repeated work does not count beyond the total.
    pub(crate) fn add(&mut self, done: u64, bytes: u64) -> Result<(), Error> {
        self.progress.done = self.progress.total.min(self.progress.done + done);
        self.progress.bytes += bytes;
        self.observer.progress(self.progress);
        if self.observer.is_cancelled() { Err(Error::Cancelled) } else { Ok(()) }
    }
}
