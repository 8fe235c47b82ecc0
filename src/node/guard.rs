//! Shutdown watchdog: forces the process to exit if a drain or the shutdown after a fatal error
//! exceeds its deadline, for example on a hung disk.

use std::{
    io, process,
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::{Duration, Instant},
};

/// Maximum time for leadership transfer during shutdown.
const HAND_OVER_MAX: Duration = Duration::from_secs(3);
/// Time for closing Raft groups and databases after the drain.
const CLOSE_MAX: Duration = Duration::from_millis(500);
/// Time from a fatal error to process exit.
const FAULT_MAX: Duration = Duration::from_secs(3);
/// Time to exit after a storage failure. Pending requests cannot succeed, and peers do not elect
/// new leaders while this node still responds to pings.
const STORAGE_MAX: Duration = Duration::from_millis(100);

/// The division of `limits.drainTimeMax` among the shutdown phases.
#[derive(Clone, Copy, Debug)]
pub(super) struct StopTimes {
    /// Time for transferring leadership.
    pub(super) hand_over: Duration,
    /// Time for finishing in-flight work, after which it is aborted.
    pub(super) drain: Duration,
}

impl StopTimes {
    /// Splits the total timeout.
    pub(super) fn within(all: Duration) -> Self {
        let hand_over = (all / 4).min(HAND_OVER_MAX);
        Self { hand_over, drain: all - hand_over }
    }
}

/// Enforces the shutdown deadline. Cheap to clone; dropping every handle stops the watchdog.
#[derive(Clone, Debug)]
pub(super) struct Guard {
    sender: mpsc::Sender<Cause>,
}

/// The reason for a shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    /// A graceful shutdown: transfer leadership, then drain.
    Told,
    /// An unrecoverable error.
    Fault,
    /// Storage no longer accepts writes.
    Storage,
}

impl Guard {
    /// Spawns the watchdog. `stop_max` is the graceful shutdown timeout.
    pub(super) fn start(stop_max: Duration) -> io::Result<Self> {
        let (sender, causes) = mpsc::channel();
        thread::Builder::new().name("guard".into()).spawn(move || {
            if let Some(time) = watch(&causes, stop_max.saturating_add(CLOSE_MAX), FAULT_MAX) {
                tracing::error!(timeout_ms = u64::try_from(time.as_millis()).unwrap_or(u64::MAX), "shutdown timed out; exiting now, acknowledged writes are on disk");
                crate::log::flush();
                process::exit(1);
            }
        })?;
        Ok(Self { sender })
    }

    /// Starts the countdown to a forced exit.
    pub(super) fn end(&self, cause: Cause) {
        // The watchdog is gone if the process is already exiting.
        let _ = self.sender.send(cause);
    }
}

/// Waits for a cause and for its timeout to expire, and returns that timeout. `None`: all handles
/// were dropped.
fn watch(causes: &mpsc::Receiver<Cause>, told: Duration, fault: Duration) -> Option<Duration> {
    let mut end: Option<(Instant, Duration)> = None;
    loop {
        let cause = match end {
            None => causes.recv().ok()?,
            Some((at, time)) => match causes.recv_timeout(at.duration_since(Instant::now())) {
                Ok(cause) => cause,
                Err(RecvTimeoutError::Timeout) => return Some(time),
                Err(RecvTimeoutError::Disconnected) => return None,
            },
        };
        let time = match cause {
            Cause::Told => told,
            Cause::Fault => fault,
            Cause::Storage => STORAGE_MAX.min(fault),
        };
        let at = Instant::now() + time;
        // A second signal does not extend the deadline; a fatal error can shorten it.
        if end.is_none_or(|(before, _)| at < before) {
            end = Some((at, time));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHORT: Duration = Duration::from_millis(30);
    const LONG: Duration = Duration::from_secs(3600);

    #[test]
    fn the_time_of_a_cause_passes_and_a_fault_shortens_a_drain() {
        let (sender, causes) = mpsc::channel();
        let begin = Instant::now();
        sender.send(Cause::Told).ok();
        sender.send(Cause::Fault).ok();
        sender.send(Cause::Told).ok();
        assert_eq!(watch(&causes, LONG, SHORT), Some(SHORT));
        assert!(begin.elapsed() >= SHORT);
    }

    /// Docker sends SIGKILL 10 s after SIGTERM.
    #[test]
    fn a_stop_ends_within_nine_seconds_whatever_hangs() {
        let all = crate::config::tests::config("", &[]).limits.drain_time_max;
        let StopTimes { hand_over, drain } = StopTimes::within(all);
        assert_eq!(hand_over + drain, all);
        assert!(all + CLOSE_MAX + crate::log::FLUSH_MAX <= Duration::from_secs(9));
        assert_eq!(StopTimes::within(Duration::from_secs(60)).hand_over, HAND_OVER_MAX);
    }

    #[test]
    fn a_second_signal_gains_no_time() {
        let (sender, causes) = mpsc::channel();
        // If these signals extended the deadline, `watch` would return `None` after ten seconds.
        let told = thread::spawn(move || {
            for _ in 0..2_000 {
                thread::sleep(Duration::from_millis(5));
                if sender.send(Cause::Told).is_err() {
                    break;
                }
            }
        });
        assert_eq!(watch(&causes, SHORT, LONG), Some(SHORT));
        drop(causes);
        told.join().ok();
    }

    #[test]
    fn the_watch_ends_with_the_node() {
        let (sender, causes) = mpsc::channel();
        sender.send(Cause::Told).ok();
        drop(sender);
        assert_eq!(watch(&causes, LONG, LONG), None);
    }
}
