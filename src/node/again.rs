//! Restarts an empty node with the Raft group count of the cluster that it is joining.

use std::{
    process,
    sync::{Arc, OnceLock},
};

use super::{
    Running,
    guard::{Cause, Guard},
};

/// Why a node exited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ended {
    /// Shutdown was requested.
    Stopped,
    /// The process must be re-executed with the same arguments.
    ToBeginAgain {
        /// Whether SIGHUP was ignored when the process started.
        ignores_hangup: bool,
    },
}

/// A handle with which shards request a restart. Cheap to clone.
#[derive(Clone)]
pub(super) struct Again {
    slot_count: Arc<OnceLock<u16>>,
    /// Whether a stop request preceded the restart; the first writer wins.
    is_told: Arc<OnceLock<bool>>,
    running: Arc<OnceLock<Running>>,
    guard: Guard,
}

impl Again {
    pub(super) fn new(running: Arc<OnceLock<Running>>, guard: Guard) -> Self {
        Self { slot_count: Arc::default(), is_told: Arc::default(), running, guard }
    }

    /// Shuts the node down for a restart, if it is running. Later calls have no effect.
    pub(super) fn ask(&self, slot_count: u16) {
        let Some(running) = self.running.get() else { return };
        if self.slot_count.set(slot_count).is_ok() {
            tracing::info!(raft_groups = slot_count, "restarting to match the cluster's Raft group count");
            self.guard.end(Cause::Told);
            running.stop.drain();
        }
    }

    /// Records a stop request, which cancels a restart. Exits at once if the restart has already
    /// begun.
    pub(super) fn tell_stop(&self) {
        if !self.is_told.get_or_init(|| true) {
            crate::log::flush();
            process::exit(0);
        }
    }

    /// After shutdown, the Raft group count to restart with; `None`: do not restart.
    pub(super) fn slot_count(&self) -> Option<u16> {
        self.slot_count.get().copied().filter(|_| !self.is_told.get_or_init(|| false))
    }
}
