//! Wires up the disk reserve (docs/operate/disk-space.md).
//!
//! The monitor's thread measures this node's [`Space`]. The coordinator passes that to
//! [`jindou_cluster::control::disk_space`], and every shard follows the resulting [`DiskStatus`].

mod coordinator;
mod monitor;
mod usage;

use std::sync::{
    Mutex, MutexGuard, PoisonError,
    atomic::{AtomicU64, Ordering},
};

use jindou_api::Check;
use jindou_cluster::control::disk_space::Disks;
use jindou_core::{disk_space::DiskStatus, model::id::NodeId};
use jindou_storage::disk::reserve::Space;

pub(super) use self::{coordinator::attach, monitor::Monitor, usage::start_usage_monitor};

/// The bytes that a node can write below `dir` before it rejects writes.
pub(super) fn usable(dir: &std::path::Path, reserve: Option<u64>) -> std::io::Result<u64> {
    let space = Space::default().next(jindou_storage::Volume::of(dir)?, reserve, 0);
    Ok(space.above_reserve())
}

/// State shared by the monitor, the coordinator and the shards.
#[derive(Debug)]
pub(crate) struct DiskSpace {
    state: Mutex<Disks>,
    /// Counts changes of the status, so that shards take no lock while there are none.
    version: AtomicU64,
    /// Wakes the coordinator.
    notify: flume::Sender<()>,
    notified: flume::Receiver<()>,
}

impl DiskSpace {
    pub(super) fn new() -> Self {
        let (notify, notified) = flume::bounded(1);
        Self { state: Mutex::default(), version: AtomicU64::new(0), notify, notified }
    }

    /// A key of the metadata group has a new value.
    pub(super) fn on_cluster_key(&self, key: &str, value: &[u8]) {
        if self.state().on_cluster_key(key, value) {
            self.wake_coordinator();
        }
    }

    /// Whether this node has reached its reserve.
    pub(super) fn is_low(&self) -> bool {
        self.state().space.is_low
    }

    /// The free space above the reserve; none until a low disk has recovered.
    pub(super) fn room(&self) -> u64 {
        self.state().space.room()
    }

    /// Whether less than twice the reserve is free.
    pub(crate) fn is_near_reserve(&self) -> bool {
        self.state().space.is_near_reserve()
    }

    /// The nodes that have reported reaching their reserve.
    pub(super) fn low_nodes(&self) -> Vec<NodeId> {
        self.state().low_nodes.iter().copied().collect()
    }

    /// The informational check of /readyz.
    pub(super) fn check(&self) -> Check {
        let Disks { space, status, .. } = *self.state();
        let mut detail =
            format!("{} MiB free, reserve {} MiB", space.free >> 20, space.reserve >> 20);
        for (applies, text) in [
            (status.is_low, "; reserve reached"),
            (status.is_replication_paused, "; replication to this node is paused"),
            (status.rejects_writes, "; writes that add data are rejected"),
        ] {
            if applies {
                detail.push_str(text);
            }
        }
        Check { name: "disk_space", ok: !status.is_low && !status.rejects_writes, detail }
    }

    fn set_space(&self, space: Space) {
        let mut state = self.state();
        state.space = space;
        if !state.is_settled() {
            self.wake_coordinator();
        }
    }

    fn set_status(&self, status: DiskStatus) {
        self.state().status = status;
        self.version.fetch_add(1, Ordering::Release);
    }

    fn wake_coordinator(&self) {
        // A full queue already holds a notification.
        let _ = self.notify.try_send(());
    }

    fn state(&self) -> MutexGuard<'_, Disks> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
