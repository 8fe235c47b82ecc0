//! Shutdown watchdog: forces the process to exit if a drain or the shutdown after a fatal error
//! exceeds its deadline, for example on a hung disk.

use std::{
    io, process,
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::{Duration, Instant},
};

/// Maximum time for leadership transfer during shutdown.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);
/// Time for closing Raft groups and databases after the drain.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);
/// Time from a fatal error to process exit.
const FATAL_ERROR_TIMEOUT: Duration = Duration::from_secs(3);
/// Time to exit after a storage failure. Pending requests cannot succeed, and peers do not elect
/// new leaders while this node still responds to pings.
const STORAGE_FAILURE_TIMEOUT: Duration = Duration::from_millis(100);

/// The division of `limits.drainTimeMax` among the shutdown phases.
#[derive(Clone, Copy, Debug)]
pub(super) struct ShutdownTimeouts {
    /// Time for transferring leadership.
    pub(super) transfer: Duration,
    /// Time for finishing in-flight work, after which it is aborted.
    pub(super) drain: Duration,
}

impl ShutdownTimeouts {
    /// Splits the total timeout.
    pub(super) fn within(total: Duration) -> Self {
        let transfer = (total / 4).min(TRANSFER_TIMEOUT);
        Self { transfer, drain: total - transfer }
    }
}

/// Enforces the shutdown deadline. Cheap to clone; dropping every handle stops the watchdog.
#[derive(Clone, Debug)]
pub(super) struct ShutdownWatchdog {
    sender: mpsc::Sender<ShutdownCause>,
}

/// The reason for a shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ShutdownCause {
    /// A graceful shutdown: transfer leadership, then drain.
    Requested,
    /// An unrecoverable error.
    FatalError,
    /// Storage no longer accepts writes.
    StorageFailure,
}

impl ShutdownWatchdog {
    /// Spawns the watchdog. `stop_max` is the graceful shutdown timeout.
    pub(super) fn start(stop_max: Duration) -> io::Result<Self> {
        let (sender, causes) = mpsc::channel();
        thread::Builder::new().name("guard".into()).spawn(move || {
            if let Some(time) =
                watch(&causes, stop_max.saturating_add(CLOSE_TIMEOUT), FATAL_ERROR_TIMEOUT)
            {
                tracing::error!(
                    timeout_ms = u64::try_from(time.as_millis()).unwrap_or(u64::MAX),
                    "shutdown timed out; exiting now, acknowledged writes are on disk"
                );
                crate::logging::flush();
                process::exit(1);
            }
        })?;
        Ok(Self { sender })
    }

    /// Starts the countdown to a forced exit.
    pub(super) fn arm(&self, cause: ShutdownCause) {
        // The watchdog is gone if the process is already exiting.
        let _ = self.sender.send(cause);
    }
}

/// Waits for a cause and for its timeout to expire, and returns that timeout. `None`: all handles
/// were dropped.
fn watch(
    causes: &mpsc::Receiver<ShutdownCause>,
    requested: Duration,
    fatal: Duration,
) -> Option<Duration> {
    let mut deadline: Option<(Instant, Duration)> = None;
    loop {
        let cause = match deadline {
            None => causes.recv().ok()?,
            Some((at, time)) => match causes.recv_timeout(at.duration_since(Instant::now())) {
                Ok(cause) => cause,
                Err(RecvTimeoutError::Timeout) => return Some(time),
                Err(RecvTimeoutError::Disconnected) => return None,
            },
        };
        let time = match cause {
            ShutdownCause::Requested => requested,
            ShutdownCause::FatalError => fatal,
            ShutdownCause::StorageFailure => STORAGE_FAILURE_TIMEOUT.min(fatal),
        };
        let at = Instant::now() + time;
        // A second signal does not extend the deadline; a fatal error can shorten it.
        if deadline.is_none_or(|(before, _)| at < before) {
            deadline = Some((at, time));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHORT: Duration = Duration::from_millis(30);
    const LONG: Duration = Duration::from_secs(3600);

    #[test]
    fn fatal_error_shortens_drain() {
        let (sender, causes) = mpsc::channel();
        let begin = Instant::now();
        sender.send(ShutdownCause::Requested).ok();
        sender.send(ShutdownCause::FatalError).ok();
        sender.send(ShutdownCause::Requested).ok();
        assert_eq!(watch(&causes, LONG, SHORT), Some(SHORT));
        assert!(begin.elapsed() >= SHORT);
    }

    /// Docker sends SIGKILL 10 s after SIGTERM.
    #[test]
    fn default_shutdown_fits_nine_seconds() {
        let total = crate::config::tests::config("", &[]).limits.drain_time_max;
        let ShutdownTimeouts { transfer, drain } = ShutdownTimeouts::within(total);
        assert_eq!(transfer + drain, total);
        assert!(total + CLOSE_TIMEOUT + crate::logging::FLUSH_TIMEOUT <= Duration::from_secs(9));
        assert_eq!(ShutdownTimeouts::within(Duration::from_secs(60)).transfer, TRANSFER_TIMEOUT);
    }

    #[test]
    fn second_signal_does_not_extend_deadline() {
        let (sender, causes) = mpsc::channel();
        // If these signals extended the deadline, `watch` would return `None` after ten seconds.
        let requested = thread::spawn(move || {
            for _ in 0..2_000 {
                thread::sleep(Duration::from_millis(5));
                if sender.send(ShutdownCause::Requested).is_err() {
                    break;
                }
            }
        });
        assert_eq!(watch(&causes, SHORT, LONG), Some(SHORT));
        drop(causes);
        requested.join().ok();
    }

    #[test]
    fn watchdog_stops_when_handles_drop() {
        let (sender, causes) = mpsc::channel();
        sender.send(ShutdownCause::Requested).ok();
        drop(sender);
        assert_eq!(watch(&causes, LONG, LONG), None);
    }
}
