//! The progress of a pass, stage by stage.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use jindou_progress::{Log, ProgressDisplay, Start};

#[derive(Default)]
pub(super) struct Progress {
    /// Omits stages that finish quickly.
    pub(super) is_brief: bool,
    /// Takes the stage's name and each line, instead of stderr.
    pub(super) log: Option<Log>,
}

/// One stage of a pass, which ends when it is dropped.
pub(super) struct Stage {
    display: ProgressDisplay,
    done: AtomicU64,
    total: u64,
}

impl Progress {
    pub(super) fn stage(&self, name: &'static str, total: u64) -> Stage {
        let start = if self.is_brief { Start::IfSlow } else { Start::Immediately };
        let display = ProgressDisplay::counter(name, start, self.log);
        Stage { display, done: AtomicU64::new(0), total }
    }
}

impl Stage {
    pub(super) fn add(&self, count: u64) {
        let done = self.done.fetch_add(count, Relaxed).saturating_add(count);
        self.display.show_count(done, self.total, || None);
    }
}

impl Drop for Stage {
    fn drop(&mut self) {
        let seconds = self.display.elapsed().as_secs_f64();
        self.display.finish(&format!("{} in {seconds:.1} s", self.done.get_mut()));
    }
}
