//! Restarts an empty node with the Raft group count of the cluster that it is joining.

use std::{
    process,
    sync::{Arc, OnceLock},
};

use super::{
    RunningShards,
    shutdown_watchdog::{ShutdownCause, ShutdownWatchdog},
};

/// Why a node exited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// Shutdown was requested.
    Stopped,
    /// The process must be re-executed with the same arguments.
    Restart {
        /// Whether SIGHUP was ignored when the process started.
        ignores_hangup: bool,
    },
}

/// A handle with which shards request a restart. Cheap to clone.
#[derive(Clone)]
pub(super) struct RestartHandle {
    raft_group_count: Arc<OnceLock<u16>>,
    /// Whether a stop request preceded the restart; the first writer wins.
    is_stop_requested: Arc<OnceLock<bool>>,
    running: Arc<OnceLock<RunningShards>>,
    watchdog: ShutdownWatchdog,
}

impl RestartHandle {
    pub(super) fn new(running: Arc<OnceLock<RunningShards>>, watchdog: ShutdownWatchdog) -> Self {
        Self {
            raft_group_count: Arc::default(),
            is_stop_requested: Arc::default(),
            running,
            watchdog,
        }
    }

    /// Shuts the node down for a restart, if it is running. Later calls have no effect.
    pub(super) fn request(&self, raft_group_count: u16) {
        let Some(running) = self.running.get() else { return };
        if self.raft_group_count.set(raft_group_count).is_ok() {
            tracing::info!(
                raft_groups = raft_group_count,
                "restarting to match the cluster's Raft group count"
            );
            self.watchdog.arm(ShutdownCause::Requested);
            running.stop.drain();
        }
    }

    /// Records a stop request, which cancels a restart. Exits at once if the restart has already
    /// begun.
    pub(super) fn request_stop(&self) {
        if !self.is_stop_requested.get_or_init(|| true) {
            crate::logging::flush();
            process::exit(0);
        }
    }

    /// After shutdown, the Raft group count to restart with; `None`: do not restart.
    pub(super) fn raft_group_count(&self) -> Option<u16> {
        self.raft_group_count
            .get()
            .copied()
            .filter(|_| !self.is_stop_requested.get_or_init(|| false))
    }
}
