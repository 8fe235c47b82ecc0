//! Detects that this node is cut off from the cluster, so that its clients should move to another
//! node (G12).

use super::{Context, Routing};
use crate::model::id::RaftGroupId;

/// How long links may take to reconnect. With their timeout of at most 750 ms, clients wait less
/// than 1.5 s.
const RECONNECT_MS: u64 = 700;
/// A shard that is later than this has been starved, and has had no chance to reconnect.
const LATE_MS: u64 = 300;

/// This shard's connectivity to the other nodes.
#[derive(Debug, Default)]
pub(super) struct Connectivity {
    /// Too many links are down. Clients are disconnected unless they return by then (`Now::mono_ms`).
    until_ms: Option<u64>,
    /// While the node is cut off, the number of peers that it has reached since. Losing one of them
    /// disconnects the clients again.
    cut_off_with: Option<usize>,
}

impl Routing {
    /// Call this after a peer's state has changed. A node that reaches half of the cluster is not
    /// cut off, because no other side is larger.
    pub(crate) fn update_connectivity(&mut self, now_ms: u64) {
        let up = self.up_count();
        let down = self.peers.len() - up;
        if down == 0 || (up > 0 && down <= up + 1) {
            self.connectivity = Connectivity::default();
        } else if self.connectivity.cut_off_with.is_some_and(|before| up >= before) {
            self.set_cut_off();
        } else if self.connectivity.until_ms.is_none() {
            self.await_reconnect(now_ms + RECONNECT_MS);
        }
    }

    /// Call this when the retry timer fires. Returns whether clients must be disconnected.
    pub(crate) fn take_cut_off(&mut self, now_ms: u64) -> bool {
        let Some(until_ms) = self.connectivity.until_ms else { return false };
        match now_ms.checked_sub(until_ms) {
            None => self.await_reconnect(until_ms),
            Some(0..=LATE_MS) => self.set_cut_off(),
            Some(_) => self.await_reconnect(now_ms + RECONNECT_MS),
        }
        self.connectivity.until_ms.is_none()
    }

    fn up_count(&self) -> usize {
        self.peers.values().filter(|peer| peer.up).count()
    }

    fn set_cut_off(&mut self) {
        self.connectivity = Connectivity { until_ms: None, cut_off_with: Some(self.up_count()) };
    }

    fn await_reconnect(&mut self, until_ms: u64) {
        self.connectivity.until_ms = Some(until_ms);
        self.schedule_retry(until_ms);
    }
}

impl Context {
    /// Whether this node is cut off, and the Raft group is not among those that it still serves.
    pub(crate) fn is_cut_off_from(&self, raft_group: RaftGroupId) -> bool {
        let routing = &self.routing;
        routing.connectivity.cut_off_with.is_some()
            && match routing.shard_of(raft_group) {
                Some(leader) if leader == self.me() => !self.has_lease(raft_group),
                // Another shard's lease is unknown here.
                Some(leader) => !routing.is_up(leader.node),
                None => true,
            }
    }
}
