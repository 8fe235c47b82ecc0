//! Throttles and cancels purge work.

use std::{
    cell::Cell,
    time::{Duration, Instant},
};

use flume::RecvTimeoutError;

use super::{PurgeError, Result};

/// Work and sleep alternate in slices of this length.
const SLICE: Duration = Duration::from_millis(2);
/// Bytes between readings of the clock, and the cost of a row without its bytes.
const CHECK_SIZE: usize = 64 << 10;
const ROW_SIZE: usize = 256;
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(500);
/// A longer wait fails the purge, which logs the cause and starts again.
const WAIT_TIMEOUT: Duration = Duration::from_mins(10);

/// The pace of one thread. Sleeping fails once the purge is stopped.
#[derive(Clone)]
pub(crate) struct Pacer {
    stopped: flume::Receiver<()>,
    size: Cell<usize>,
    woke_at: Cell<Instant>,
}

impl Pacer {
    /// Dropping the sender stops the work.
    pub(crate) fn new() -> (flume::Sender<()>, Self) {
        let (stop, stopped) = flume::bounded(0);
        (stop, Self { stopped, size: Cell::new(0), woke_at: Cell::new(Instant::now()) })
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.stopped.is_disconnected()
    }

    pub(crate) fn sleep(&self, time: Duration) -> Result<()> {
        let result = self.stopped.recv_timeout(time);
        self.woke_at.set(Instant::now());
        if result == Err(RecvTimeoutError::Timeout) { Ok(()) } else { Err(PurgeError::Stopped) }
    }

    /// Leaves the CPU and the disk to other work for a moment.
    pub(crate) fn pause(&self) -> Result<()> {
        self.sleep(SLICE)
    }

    /// Accounts for a row that was read or written.
    pub(crate) fn on_row(&self, size: usize) -> Result<()> {
        self.size.update(|sum| sum + ROW_SIZE + size);
        if self.size.get() < CHECK_SIZE {
            return Ok(());
        }
        self.size.set(0);
        if self.woke_at.get().elapsed() < SLICE { Ok(()) } else { self.pause() }
    }

    /// Polls with backoff.
    pub(crate) fn wait_for(
        &self,
        what: &'static str,
        mut is_done: impl FnMut() -> Result<bool>,
    ) -> Result<()> {
        let (mut waited, mut interval) = (Duration::ZERO, SLICE);
        while !is_done()? {
            if waited > WAIT_TIMEOUT {
                return Err(PurgeError::TimedOut(what));
            }
            self.sleep(interval)?;
            waited += interval;
            interval = POLL_INTERVAL_MAX.min(interval * 2);
        }
        Ok(())
    }
}
