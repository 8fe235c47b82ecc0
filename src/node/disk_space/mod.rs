//! The disk reserve (docs/operate/disk-space.md).
//!
//! The monitor measures this node's disk. The coordinator publishes in the metadata group whether it is low, and derives
//! a [`DiskStatus`] from what all nodes have published. Every shard follows that status.

mod coordinator;
mod monitor;
mod usage;

use std::{
    collections::BTreeSet,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
};

use jindou_api::Check;
use jindou_core::{disk_space::DiskStatus, model::id::NodeId};
use jindou_storage::disk::reserve::Space;

pub(super) use self::{coordinator::attach, monitor::Monitor, usage::start_usage_monitor};

/// The metadata group has a key with this prefix and the node ID for each low node.
const LOW_PREFIX: &str = "disk_low/";

/// The bytes that a node can write below `dir` before it rejects writes.
pub(super) fn usable(dir: &std::path::Path, reserve: Option<u64>) -> std::io::Result<u64> {
    let space = Space::default().next(jindou_storage::Volume::of(dir)?, reserve, 0);
    Ok(space.free.saturating_sub(space.reserve))
}

/// State shared by the monitor, the coordinator and the shards.
#[derive(Debug)]
pub(crate) struct DiskSpace {
    state: Mutex<State>,
    /// Counts changes of the status, so that shards take no lock while there are none.
    version: AtomicU64,
    /// Wakes the coordinator.
    notify: flume::Sender<()>,
    notified: flume::Receiver<()>,
}

#[derive(Clone, Debug, Default)]
struct State {
    space: Space,
    /// As published in the metadata group.
    low_nodes: BTreeSet<NodeId>,
    status: DiskStatus,
}

impl DiskSpace {
    pub(super) fn new() -> Self {
        let (notify, notified) = flume::bounded(1);
        Self { state: Mutex::default(), version: AtomicU64::new(0), notify, notified }
    }

    /// A key of the metadata group has a new value.
    pub(super) fn on_cluster_key(&self, key: &str, value: &[u8]) {
        let Some(node) = key.strip_prefix(LOW_PREFIX).and_then(|id| id.parse().ok()) else {
            return;
        };
        if value.is_empty() {
            self.state().low_nodes.remove(&NodeId(node));
        } else {
            self.state().low_nodes.insert(NodeId(node));
        }
        self.wake_coordinator();
    }

    /// Whether this node has reached its reserve.
    pub(super) fn is_low(&self) -> bool {
        self.state().space.is_low
    }

    /// The free space above the reserve; none until a low disk has recovered.
    pub(super) fn room(&self) -> u64 {
        let space = self.state().space;
        if space.is_low { 0 } else { space.free.saturating_sub(space.reserve) }
    }

    /// Whether less than twice the reserve is free.
    pub(crate) fn is_near_reserve(&self) -> bool {
        let space = self.state().space;
        space.free / 2 < space.reserve
    }

    /// The nodes that have reported reaching their reserve.
    pub(super) fn low_nodes(&self) -> Vec<NodeId> {
        self.state().low_nodes.iter().copied().collect()
    }

    /// The informational check of /readyz.
    pub(super) fn check(&self) -> Check {
        let State { space, status, .. } = *self.state();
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

    /// While any node is low, every poll wakes the coordinator, which thus notices lost peers and retries publishing.
    fn set_space(&self, space: Space) {
        let mut state = self.state();
        state.space = space;
        let normal = DiskStatus { reserve: space.reserve, ..DiskStatus::default() };
        if space.is_low || state.status != normal || !state.low_nodes.is_empty() {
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

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
