//! The terminal progress line: rate, latency, errors and remaining time.

use std::{
    io::IsTerminal as _,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use jindou_progress::ProgressDisplay;

use crate::{
    engine::schedule::Window,
    report::{thousands, thousands_f},
};

/// In ns.
const REFRESH_INTERVAL: u64 = 500_000_000;

/// Aggregates and displays the progress of all threads.
pub(crate) struct ProgressLine {
    /// Name of the counted unit.
    unit: &'static str,
    display: ProgressDisplay,
    threads: Vec<ThreadProgress>,
    phase: Mutex<Phase>,
    last: Mutex<(u64, Progress)>,
}

/// The progress line and the index of the reporting thread.
pub(crate) type ProgressHandle<'a> = Option<(&'a ProgressLine, usize)>;

#[derive(Default)]
struct ThreadProgress {
    /// Time of the thread's next update, in ns.
    next: AtomicU64,
    progress: Mutex<Progress>,
}

enum Phase {
    Dialling { connections: usize },
    Load(Window),
}

/// The progress of one thread.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    /// Completed connections or units of work.
    pub(crate) done: u64,
    pub(crate) errors: u64,
    /// Recent p50 in µs.
    pub(crate) p50: u64,
    /// Recent p99 in µs.
    pub(crate) p99: u64,
}

impl ProgressLine {
    /// Returns `None` unless stderr is a terminal, so that a scripted measurement does not spend
    /// time on percentiles that nobody watches.
    pub(crate) fn if_terminal(
        threads: usize,
        connections: usize,
        unit: &'static str,
    ) -> Option<ProgressLine> {
        std::io::stderr().is_terminal().then(|| ProgressLine::new(threads, connections, unit))
    }

    fn new(threads: usize, connections: usize, unit: &'static str) -> ProgressLine {
        ProgressLine {
            unit,
            display: ProgressDisplay::status(),
            threads: (0..threads).map(|_| ThreadProgress::default()).collect(),
            phase: Mutex::new(Phase::Dialling { connections }),
            last: Mutex::default(),
        }
    }

    /// Switches to the load phase.
    pub(crate) fn begin(&self, window: Window) {
        *lock(&self.phase) = Phase::Load(window);
    }

    /// Records a thread's progress at most twice per second. Thread 0 prints the line.
    pub(crate) fn update(&self, thread: usize, now: u64, progress: impl FnOnce() -> Progress) {
        if self.record(thread, now, progress) && thread == 0 {
            self.display.show_status(|| self.line(now));
        }
    }

    fn record(&self, thread: usize, now: u64, progress: impl FnOnce() -> Progress) -> bool {
        let state = self.threads.get(thread).filter(|state| now >= state.next.load(Relaxed));
        if let Some(state) = state {
            state.next.store(now + REFRESH_INTERVAL, Relaxed);
            *lock(&state.progress) = progress();
        }
        state.is_some()
    }

    /// Formats the current line.
    fn line(&self, now: u64) -> String {
        let mut all = Progress::default();
        for state in &self.threads {
            let progress = lock(&state.progress);
            all.done += progress.done;
            all.errors += progress.errors;
            all.p50 = all.p50.max(progress.p50);
            all.p99 = all.p99.max(progress.p99);
        }
        let (since, before) = std::mem::replace(&mut *lock(&self.last), (now, all));
        let seconds = Duration::from_nanos(now.saturating_sub(since)).as_secs_f64().max(1e-9);
        let rate = thousands_f(all.done.saturating_sub(before.done) as f64 / seconds);
        let window = match *lock(&self.phase) {
            Phase::Load(window) => window,
            Phase::Dialling { connections } => {
                let (done, all) = (thousands(all.done), thousands(connections as u64));
                return format!("connected {done} of {all}, {rate}/s");
            }
        };
        let left = window.end.saturating_sub(now).div_ceil(1_000_000_000);
        let [p50, p99] = [all.p50, all.p99].map(|us| us as f64 / 1e3);
        let phase = match now {
            now if now < window.begin => format!("warm-up, {left} s left"),
            now if now < window.end => format!("p50 {p50:.1} ms, p99 {p99:.1} ms, {left} s left"),
            _ => "draining".to_owned(),
        };
        format!("{rate} {}/s, {} errors, {phase}", self.unit, all.errors)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: u64 = 1_000_000_000;

    #[test]
    fn line_shows_rate_latency_and_remaining_time() {
        let live = ProgressLine::new(2, 2_000, "acked");
        let progress =
            |done, errors, p99: u64| move || Progress { done, errors, p50: p99 / 4, p99 };
        assert!(live.record(1, S / 2, progress(1_500, 0, 0)));
        assert_eq!(live.line(S / 2), "connected 1,500 of 2,000, 3,000/s");
        live.begin(Window { start: S, begin: 2 * S, end: 5 * S });
        assert!(live.record(1, S, progress(0, 0, 0)) && live.record(0, S, progress(500, 0, 0)));
        assert_eq!(live.line(S), "0 acked/s, 0 errors, warm-up, 4 s left");
        assert!(!live.record(1, S + 1, progress(9, 9, 9)), "updates are rate limited");
        assert!(live.record(1, 3 * S, progress(6_000, 2, 12_000)));
        assert_eq!(live.line(3 * S), "3,000 acked/s, 2 errors, p50 3.0 ms, p99 12.0 ms, 2 s left");
        assert!(live.line(5 * S).ends_with("draining"));
        assert!(!live.record(2, 6 * S, progress(0, 0, 0)));
    }
}
