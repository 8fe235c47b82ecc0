//! The phases of a node's startup: open the groups, finish loading, then start. Each is entered
//! once per process, in that order.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicBool, AtomicU16, Ordering},
    },
};

use jindou_core::model::id::NodeId;

use super::{OpenParams, StartMode};
use crate::control::bootstrap::negotiation::{PeerGroupCount, ProbeResult, disk_digest};

/// Startup state that the first shard publishes to the others.
#[derive(Debug, Default)]
pub(in crate::control) struct BootstrapState {
    /// Set once the disk has passed the checks for an outdated copy that are possible before
    /// opening it.
    may_open: OnceLock<OpenParams>,
    /// Shards that have opened their groups.
    opened: AtomicU16,
    /// Set once stored state is loaded, so that handshakes carry the cluster ID. Until then the
    /// node would look empty, and others might bootstrap a cluster with it.
    loaded: OnceLock<()>,
    start: OnceLock<StartMode>,
    /// Configured addresses that a restored node must not dial. Set before `loaded`.
    ignored_addrs: OnceLock<Vec<String>>,
    /// The node started on a copied data directory that may lack writes. Set before `loaded`.
    is_copy: AtomicBool,
    /// The node that dialled this empty node as a member since the last poll, and its cluster ID.
    claimed_by: Mutex<Option<(NodeId, u64)>>,
    /// Differing Raft group counts seen since the last poll.
    peer_group_counts: Mutex<BTreeSet<PeerGroupCount>>,
    /// The disk digests that the last poll read at the listed addresses.
    listed_disks: Mutex<BTreeMap<NodeId, [u8; 32]>>,
}

impl BootstrapState {
    pub(super) fn allow_open(&self, params: OpenParams) {
        let _ = self.may_open.set(params);
    }

    pub(super) fn open_params(&self) -> Option<OpenParams> {
        self.may_open.get().copied()
    }

    pub(super) fn on_shard_opened(&self) {
        assert!(self.open_params().is_some(), "groups opened before the disk was checked");
        self.opened.fetch_add(1, Ordering::AcqRel);
    }

    pub(super) fn opened_count(&self) -> u16 {
        self.opened.load(Ordering::Acquire)
    }

    pub(super) fn ignore(&self, addrs: Vec<String>) {
        let _ = self.ignored_addrs.set(addrs);
    }

    pub(in crate::control) fn ignores(&self, addr: &str) -> bool {
        self.ignored_addrs.get().into_iter().flatten().any(|ignored| ignored == addr)
    }

    pub(in crate::control) fn set_copy(&self, is_copy: bool) {
        self.is_copy.store(is_copy, Ordering::Release);
    }

    pub(super) fn is_copy(&self) -> bool {
        self.is_copy.load(Ordering::Acquire)
    }

    pub(super) fn finish_loading(&self, shard_count: u16) {
        assert!(self.opened_count() >= shard_count, "loaded before all shards opened their groups");
        let _ = self.loaded.set(());
    }

    pub(in crate::control) fn is_loaded(&self) -> bool {
        self.loaded.get().is_some()
    }

    pub(super) fn start(&self, mode: StartMode) {
        assert!(self.is_loaded(), "started before the stored state was loaded");
        let _ = self.start.set(mode);
    }

    pub(super) fn start_mode(&self) -> Option<&StartMode> {
        self.start.get()
    }

    pub(in crate::control) fn on_claimed(&self, node: NodeId, cluster_id: u64) {
        *lock(&self.claimed_by) = Some((node, cluster_id));
    }

    pub(super) fn take_claim(&self) -> Option<(NodeId, u64)> {
        lock(&self.claimed_by).take()
    }

    pub(in crate::control) fn on_group_count(&self, count: PeerGroupCount) {
        lock(&self.peer_group_counts).insert(count);
    }

    pub(super) fn take_group_counts(&self) -> BTreeSet<PeerGroupCount> {
        std::mem::take(&mut lock(&self.peer_group_counts))
    }

    pub(super) fn set_listed_disks(&self, probed: &BTreeMap<NodeId, ProbeResult>) {
        let digests = probed.iter().filter_map(|(node, it)| Some((*node, it.disk_digest()?)));
        *lock(&self.listed_disks) = digests.collect();
    }

    /// Whether this is the disk ID of the process at the node's listed address.
    pub(in crate::control) fn is_listed_disk(&self, node: NodeId, disk: &[u8; 32]) -> bool {
        lock(&self.listed_disks).get(&node) == Some(&disk_digest(disk))
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "before all shards")]
    fn loading_requires_every_shard() {
        let state = BootstrapState::default();
        state.allow_open(OpenParams { id_times: (0, 0), format: 1 });
        state.on_shard_opened();
        state.finish_loading(2);
    }
}
