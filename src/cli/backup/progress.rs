//! Progress on stderr: one updated line on a terminal, otherwise a line every few seconds.

use std::{
    io::{self, IsTerminal as _, Write as _, stderr},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use jindou_backup::{Observer, Progress};
use signal_hook::{
    consts::{SIGINT, SIGTERM},
    flag,
};

use super::format_bytes;

const REDRAW_INTERVAL: Duration = Duration::from_millis(200);
const LINE_INTERVAL: Duration = Duration::from_secs(5);
const CLEAR_LINE: &str = "\r\x1b[K";

/// Clears its line when dropped.
pub(crate) struct ProgressPrinter {
    unit: &'static str,
    is_terminal: bool,
    started: Instant,
    printed: Mutex<Instant>,
    is_cancelled: Arc<AtomicBool>,
}

impl ProgressPrinter {
    pub(crate) fn new(unit: &'static str) -> Self {
        let (started, is_terminal) = (Instant::now(), stderr().is_terminal());
        Self { unit, is_terminal, started, printed: started.into(), is_cancelled: Arc::default() }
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
        let (interval, start, end) = match self.is_terminal {
            true => (REDRAW_INTERVAL, CLEAR_LINE, ""),
            false => (LINE_INTERVAL, "", "\n"),
        };
        let mut printed = self.printed.lock().unwrap_or_else(PoisonError::into_inner);
        if printed.elapsed() >= interval {
            *printed = Instant::now();
            // stderr may be closed.
            let _ = write!(
                stderr(),
                "{start}{}{end}",
                line(progress, self.unit, *printed - self.started)
            );
        }
    }
}

impl Drop for ProgressPrinter {
    fn drop(&mut self) {
        if self.is_terminal {
            let _ = write!(stderr(), "{CLEAR_LINE}");
        }
    }
}

pub(super) fn line(progress: Progress, unit: &str, elapsed: Duration) -> String {
    let Progress { done, total, bytes } = progress;
    let rate = u64::try_from(u128::from(bytes) * 1000 / elapsed.as_millis().max(1));
    let [bytes, rate] = [bytes, rate.unwrap_or(u64::MAX)].map(format_bytes);
    format!("{done}/{total} {unit}, {bytes}, {rate}/s")
}
