//! Restarts a node to enter or leave a drill, or an empty one with the slot layout of the
//! cluster that it is joining.

use std::{
    process,
    sync::{Arc, OnceLock},
};

use jindou_core::model::id::SlotLayout;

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
    /// Set by a request, with the new layout if it changes.
    layout: Arc<OnceLock<Option<SlotLayout>>>,
    /// Whether a stop request preceded the restart; the first writer wins.
    is_stop_requested: Arc<OnceLock<bool>>,
    running: Arc<OnceLock<RunningShards>>,
    watchdog: ShutdownWatchdog,
}

impl RestartHandle {
    pub(super) fn new(running: Arc<OnceLock<RunningShards>>, watchdog: ShutdownWatchdog) -> Self {
        Self { layout: Arc::default(), is_stop_requested: Arc::default(), running, watchdog }
    }

    /// Shuts the node down for a restart, if it is running. Later calls have no effect.
    pub(super) fn request(&self, layout: Option<SlotLayout>) {
        let Some(running) = self.running.get() else { return };
        if self.layout.set(layout).is_ok() {
            if let Some(SlotLayout { slot_count: slots, group_count: raft_groups }) = layout {
                tracing::info!(
                    slots,
                    raft_groups,
                    "restarting to match the cluster's slots and Raft groups"
                );
            } else {
                tracing::info!("restarting to enter or leave a drill");
            }
            self.watchdog.arm(ShutdownCause::Requested);
            running.stop.drain();
        }
    }

    pub(super) fn wake_shards(&self) {
        self.running.get().into_iter().for_each(RunningShards::wake);
    }

    /// Records a stop request, which cancels a restart. Exits at once if the restart has already
    /// begun.
    pub(super) fn request_stop(&self) {
        if !self.is_stop_requested.get_or_init(|| true) {
            crate::logging::flush();
            process::exit(0);
        }
    }

    /// After shutdown, the argument of [`Self::request`]; `None`: do not restart.
    pub(super) fn requested(&self) -> Option<Option<SlotLayout>> {
        self.layout.get().copied().filter(|_| !self.is_stop_requested.get_or_init(|| false))
    }
}
