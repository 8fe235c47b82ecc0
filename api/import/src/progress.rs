//! Progress on stderr: a bar on a terminal, otherwise a line every few seconds.

use std::{
    io::{IsTerminal as _, Write as _, stderr},
    sync::Mutex,
    time::{Duration, Instant},
};

use super::parallel::lock;

const REDRAW_INTERVAL: Duration = Duration::from_millis(100);
const LINE_INTERVAL: Duration = Duration::from_secs(5);
const BAR_WIDTH: usize = 30;

#[derive(Default)]
pub(super) struct Progress {
    /// Omits stages that finish quickly.
    pub(super) is_brief: bool,
    /// Takes the stage's name and each line, instead of stderr.
    pub(super) log: Option<fn(&str, &str)>,
}

/// One stage of a pass, which ends when it is dropped.
pub(super) struct Stage {
    name: &'static str,
    total: u64,
    is_terminal: bool,
    log: Option<fn(&str, &str)>,
    started: Instant,
    state: Mutex<StageState>,
}

struct StageState {
    done: u64,
    next_render: Instant,
    is_shown: bool,
}

impl Progress {
    pub(super) fn stage(&self, name: &'static str, total: u64) -> Stage {
        let started = Instant::now();
        let next_render = if self.is_brief { started + LINE_INTERVAL } else { started };
        let state = Mutex::new(StageState { done: 0, next_render, is_shown: false });
        let is_terminal = self.log.is_none() && stderr().is_terminal();
        Stage { name, total, is_terminal, log: self.log, started, state }
    }
}

impl Stage {
    pub(super) fn add(&self, count: u64) {
        let (mut state, now) = (lock(&self.state), Instant::now());
        state.done = state.done.saturating_add(count);
        if now >= state.next_render {
            let (interval, end) =
                if self.is_terminal { (REDRAW_INTERVAL, "") } else { (LINE_INTERVAL, "\n") };
            (state.next_render, state.is_shown) = (now + interval, true);
            self.print(&bar(state.done, self.total, now - self.started), end);
        }
    }

    fn print(&self, text: &str, end: &str) {
        if let Some(log) = self.log {
            return log(self.name, text);
        }
        let clear = if self.is_terminal { "\r\x1b[K" } else { "" };
        // stderr may be closed.
        let _ = write!(stderr(), "{clear}{:<20} {text}{end}", self.name);
    }
}

impl Drop for Stage {
    fn drop(&mut self) {
        let state = lock(&self.state);
        if state.is_shown {
            let seconds = self.started.elapsed().as_secs_f64();
            self.print(&format!("{} in {seconds:.1} s", state.done), "\n");
        }
    }
}

fn bar(done: u64, total: u64, elapsed: Duration) -> String {
    let total = total.max(done).max(1);
    let percent = usize::try_from(done.saturating_mul(100) / total).unwrap_or(100);
    let full = "#".repeat(percent * BAR_WIDTH / 100);
    let left = elapsed.as_millis() * u128::from(total - done) / u128::from(done.max(1)) / 1000;
    let (hours, minutes, seconds) = (left / 3600, left / 60 % 60, left % 60);
    format!(
        "[{full:-<BAR_WIDTH$}] {percent:>3} % {done}/{total} ETA {hours}:{minutes:02}:{seconds:02}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bar_shows_share_and_remaining_time() {
        let bar = |done, total| bar(done, total, Duration::from_secs(1300));
        assert_eq!(bar(1, 4), "[#######-----------------------]  25 % 1/4 ETA 1:05:00");
        assert_eq!(bar(9, 4), "[##############################] 100 % 9/9 ETA 0:00:00");
    }
}
