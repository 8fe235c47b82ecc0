//! Shows the progress of backup commands, and cancels them on a signal.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use jindou_backup::{Observer, Progress};
use jindou_progress::{ProgressDisplay, Start};
use signal_hook::{
    consts::{SIGINT, SIGTERM},
    flag,
};

use super::format_bytes;

/// Clears its line when dropped.
pub(crate) struct ProgressPrinter {
    display: ProgressDisplay,
    is_cancelled: Arc<AtomicBool>,
}

impl ProgressPrinter {
    pub(crate) fn new(unit: &'static str) -> Self {
        let display = ProgressDisplay::counter(unit, Start::AfterInterval, None);
        Self { display, is_cancelled: Arc::default() }
    }

    /// The first SIGINT or SIGTERM cancels the operation so that it can clean up. The second
    /// terminates the process.
    pub(crate) fn cancel_on_signal(&self) -> io::Result<()> {
        for signal in [SIGINT, SIGTERM] {
            flag::register_conditional_default(signal, self.is_cancelled.clone())?;
            flag::register(signal, self.is_cancelled.clone())?;
        }
        Ok(())
    }

    /// Tells other threads whether a signal has arrived.
    pub(crate) fn cancellation(&self) -> impl Fn() -> bool + Send + Sync + 'static {
        let is_cancelled = self.is_cancelled.clone();
        move || is_cancelled.load(Ordering::Relaxed)
    }
}

impl Observer for ProgressPrinter {
    fn is_cancelled(&self) -> bool {
        self.is_cancelled.load(Ordering::Relaxed)
    }

    fn progress(&self, progress: Progress) {
        let Progress { done, total, bytes } = progress;
        self.display.show_count(done, total, || Some(throughput(bytes, self.display.elapsed())));
    }
}

pub(super) fn throughput(bytes: u64, elapsed: Duration) -> String {
    let rate = u64::try_from(u128::from(bytes) * 1000 / elapsed.as_millis().max(1));
    format!("{}, {}/s", format_bytes(bytes), format_bytes(rate.unwrap_or(u64::MAX)))
}
