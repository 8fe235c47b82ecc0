//! Holds messages while a plugin starts, and releases them at a pace that it can handle.

use std::{
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use flume::{Receiver, Sender};

use super::{ChainRun, Pipeline, Step};

/// Interval between checks of the plugins while messages are held.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum released messages awaiting a verdict. A whole backlog would overflow a plugin's queue.
pub(super) const RELEASED_MAX: usize = 512;

/// The messages waiting for a plugin. The shards' limits bound their number.
pub(super) struct HoldQueue {
    runs: (Sender<ChainRun>, Receiver<ChainRun>),
    /// A semaphore with one item per [`Permit`].
    permits: (Sender<()>, Receiver<()>),
}

/// Counts a released message until dropped.
pub(super) struct Permit(Receiver<()>);

impl Drop for Permit {
    fn drop(&mut self) {
        let _ = self.0.try_recv();
    }
}

// The queue owns both ends of its channels, so sending cannot fail.
impl HoldQueue {
    pub(super) fn new() -> Self {
        Self { runs: flume::unbounded(), permits: flume::bounded(RELEASED_MAX) }
    }

    pub(super) fn push(&self, mut run: ChainRun) {
        drop(run.permit.take());
        let _ = self.runs.0.send(run);
    }

    /// Blocks for at most the plugin timeout.
    fn acquire(&self) -> Permit {
        let _ = self.permits.0.send(());
        Permit(self.permits.1.clone())
    }
}

impl Pipeline {
    /// Releases held messages until the process exits.
    pub(in crate::hooks) fn release_held(self: &Arc<Self>) {
        let chain = &self.chain;
        let mut held = Vec::new();
        loop {
            if held.is_empty() {
                held.extend(chain.held.runs.1.recv());
            }
            thread::sleep(POLL_INTERVAL);
            held.extend(chain.held.runs.1.drain());
            self.plugins_changed();
            let (stages, now) = (chain.stages(), Instant::now());
            for mut run in held.extract_if(.., |run| run.next_step(&stages, now) != Step::Hold) {
                run.permit = Some(chain.held.acquire());
                run.deadline = Instant::now().min(run.hold_until) + chain.timeout;
                self.advance(run);
            }
            held.shrink_to(2 * held.len());
        }
    }
}
