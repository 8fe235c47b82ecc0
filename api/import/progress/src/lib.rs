//! The progress display of `jindou import`, `backup`, `restore` and `bench`: one redrawn line if
//! stderr is a terminal, otherwise a plain line every few seconds, which suits a log.

use std::{
    io::{Write as _, stderr},
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use indicatif::{FormattedDuration, ProgressBar, ProgressStyle};

const REDRAW_INTERVAL: Duration = Duration::from_millis(200);
const LINE_INTERVAL: Duration = Duration::from_secs(5);
const COUNTER_TEMPLATE: &str = "{prefix:20} [{bar:20}] {msg}";
const STATUS_TEMPLATE: &str = "{msg}";

/// Receives the label and the text of each plain line, instead of stderr.
pub type Log = fn(&str, &str);

/// When progress is first shown.
#[derive(Clone, Copy, Debug)]
pub enum Start {
    /// With the first update.
    Immediately,
    /// After the usual time between updates, so that a quick operation adds no line to a log.
    AfterInterval,
    /// After a few seconds, even on a terminal.
    IfSlow,
}

/// The progress of one operation, which any thread may update. Dropping it clears the redrawn line.
#[derive(Debug)]
pub struct ProgressDisplay {
    label: &'static str,
    /// Hidden without a terminal, but still estimates the remaining time.
    bar: ProgressBar,
    log: Option<Log>,
    interval: Duration,
    updates: Mutex<Updates>,
}

#[derive(Debug)]
struct Updates {
    /// Earlier updates are skipped.
    next: Instant,
    is_any_shown: bool,
}

impl ProgressDisplay {
    /// A display for [`Self::show_count`].
    pub fn counter(label: &'static str, start: Start, log: Option<Log>) -> Self {
        Self::new(COUNTER_TEMPLATE, label, start, log)
    }

    /// A display without a bar, for [`Self::show_status`].
    pub fn status() -> Self {
        Self::new(STATUS_TEMPLATE, "", Start::Immediately, None)
    }

    fn new(template: &str, label: &'static str, start: Start, log: Option<Log>) -> Self {
        let style = ProgressStyle::with_template(template);
        debug_assert!(style.is_ok(), "invalid template {template}");
        let style = style.unwrap_or_else(|_| ProgressStyle::default_bar()).progress_chars("#-");
        let bar = if log.is_some() { ProgressBar::hidden() } else { ProgressBar::no_length() };
        let bar = bar.with_style(style).with_prefix(label);
        let interval = if bar.is_hidden() { LINE_INTERVAL } else { REDRAW_INTERVAL };
        let delay = match start {
            Start::Immediately => Duration::ZERO,
            Start::AfterInterval => interval,
            Start::IfSlow => LINE_INTERVAL,
        };
        let updates = Mutex::new(Updates { next: Instant::now() + delay, is_any_shown: false });
        Self { label, bar, log, interval, updates }
    }

    /// The time since the display was created.
    pub fn elapsed(&self) -> Duration {
        self.bar.elapsed()
    }

    /// If an update is due, shows the counts, the remaining time and the text from `detail`.
    pub fn show_count(&self, done: u64, total: u64, detail: impl FnOnce() -> Option<String>) {
        self.show_status(|| {
            // The total may be an estimate.
            let total = total.max(done).max(1);
            self.bar.update(|state| {
                state.set_len(total);
                state.set_pos(done);
            });
            let percent = u128::from(done) * 100 / u128::from(total);
            let remaining = FormattedDuration(self.bar.eta());
            let counts = format!("{percent:>3} % {done}/{total} ETA {remaining}");
            match detail() {
                Some(detail) => format!("{counts}, {detail}"),
                None => counts,
            }
        });
    }

    /// If an update is due, shows the text from `status`.
    pub fn show_status(&self, status: impl FnOnce() -> String) {
        let mut updates = self.updates();
        let now = Instant::now();
        if now < updates.next {
            return;
        }
        *updates = Updates { next: now + self.interval, is_any_shown: true };
        let text = status();
        if self.bar.is_hidden() { self.print_line(&text) } else { self.bar.set_message(text) }
    }

    /// Ends with a line that remains visible, unless no progress was shown.
    pub fn finish(&self, summary: &str) {
        if self.updates().is_any_shown {
            self.bar.finish_and_clear();
            self.print_line(summary);
        }
    }

    fn print_line(&self, text: &str) {
        if let Some(log) = self.log {
            return log(self.label, text);
        }
        let line = format!("{:<20} {text}", self.label);
        // stderr may be closed.
        let _ = writeln!(stderr(), "{}", line.trim_start());
    }

    fn updates(&self) -> MutexGuard<'_, Updates> {
        self.updates.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    thread_local! {
        static LINES: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
    }

    fn logged(start: Start) -> ProgressDisplay {
        let log = |label: &str, text: &str| {
            LINES.with_borrow_mut(|lines| lines.push(format!("{label}: {text}")));
        };
        ProgressDisplay::counter("rows", start, Some(log))
    }

    #[test]
    fn plain_lines_are_rate_limited_and_end_with_the_summary() {
        let display = logged(Start::Immediately);
        display.show_count(0, 4, || Some("1 KiB".to_owned()));
        display.show_count(2, 4, || None);
        display.finish("4 in 1.0 s");
        assert_eq!(LINES.take(), ["rows:   0 % 0/4 ETA 00:00:00, 1 KiB", "rows: 4 in 1.0 s"]);
    }

    #[test]
    fn low_estimate_of_the_total_is_raised() {
        logged(Start::Immediately).show_count(9, 4, || None);
        assert_eq!(LINES.take(), ["rows: 100 % 9/9 ETA 00:00:00"]);
    }

    #[test]
    fn quick_operation_shows_nothing() {
        for start in [Start::AfterInterval, Start::IfSlow] {
            let display = logged(start);
            display.show_count(1, 4, || None);
            display.finish("done");
        }
        assert_eq!(LINES.take(), Vec::<String>::new());
    }
}
