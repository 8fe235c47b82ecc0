//! A timestamped trace of a run. Lines are formatted only if tracing is enabled.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    io::{self, Write},
    rc::Rc,
};

use jindou_core::model::id::RaftGroupId;
use tracing::Level;
use tracing_subscriber::fmt::MakeWriter;

use crate::{history::LeaderChange, runner::marks::Marks, runtime::Executor};

/// The index of the first applied entry of each leader, by its term and node.
type TermStarts = BTreeMap<(u64, u64), u64>;

/// Trace verbosity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum TraceLevel {
    /// No trace.
    #[default]
    None,
    /// Events visible to clients and operators.
    Events,
    /// Also the core's events and effects, and node logs.
    Effects,
}

thread_local! {
    /// The trace of this thread's run.
    static CURRENT: RefCell<Option<Rc<Trace>>> = const { RefCell::new(None) };
}

#[derive(Debug, Default)]
pub struct Trace {
    detail: TraceLevel,
    lines: RefCell<Vec<String>>,
    pub marks: Marks,
    pub leader_changes: RefCell<Vec<LeaderChange>>,
    pub repeated_logins: RefCell<Vec<u64>>,
    pub reconnections: RefCell<Vec<u64>>,
    pub rerouted: RefCell<Vec<i64>>,
    pub revived: RefCell<BTreeSet<i64>>,
    pub term_starts: RefCell<BTreeMap<RaftGroupId, TermStarts>>,
}

impl Trace {
    /// Starts the trace of a new run on this thread.
    pub fn begin(detail: TraceLevel) -> Rc<Self> {
        let trace = Rc::new(Self { detail, ..Self::default() });
        CURRENT.with(|current| current.replace(Some(trace.clone())));
        trace
    }

    /// Records a line at the `Effects` level.
    pub fn detail(&self, line: impl FnOnce() -> String) {
        if self.detail == TraceLevel::Effects {
            self.record(line);
        }
    }

    /// Records a line if tracing is enabled.
    pub fn record(&self, line: impl FnOnce() -> String) {
        if self.detail > TraceLevel::None {
            let now_us = Executor::try_current().map_or(0, |executor| executor.now_ns() / 1_000);
            let (seconds, rest) = (now_us / 1_000_000, now_us % 1_000_000);
            self.lines.borrow_mut().push(format!("{seconds:>4}.{rest:06}  {}", line()));
        }
    }

    /// All lines so far.
    pub fn lines(&self) -> Vec<String> {
        self.lines.borrow().clone()
    }
}

/// Routes node logs into the current run's trace. Call once per process.
pub fn capture_logs() {
    let logs = tracing_subscriber::fmt()
        .with_max_level(Level::DEBUG)
        .with_ansi(false)
        .without_time()
        .with_writer(Logs);
    // Another subscriber may already be installed.
    let _ = logs.try_init();
}

struct Logs;

impl MakeWriter<'_> for Logs {
    type Writer = Self;

    fn make_writer(&self) -> Self {
        Self
    }
}

impl Write for Logs {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let trace = CURRENT.with(|current| current.borrow().clone());
        if let Some(trace) = trace {
            let process = Executor::try_current().map(|executor| executor.process());
            let text = String::from_utf8_lossy(line);
            trace.detail(|| format!("    {process:?} {}", text.trim_end()));
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
