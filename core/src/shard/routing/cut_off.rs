//! Detects that this node is cut off from the cluster, so that its clients and backends should move
//! to another node (G11, G12).

use super::{Context, Routing};
use crate::{
    effect::ProbeResult,
    model::id::{NodeId, RaftGroupId},
    util::map::Set,
};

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
    /// The Raft groups that fail the health probes. Links alone do not reveal a leader without a quorum.
    unavailable: Set<RaftGroupId>,
    /// Whether that includes every group with slots.
    serves_nothing: bool,
    /// See [`ProbeResult`].
    members: Vec<NodeId>,
    healed: Vec<NodeId>,
}

impl Routing {
    /// Call this after a peer's state has changed. A node that reaches at least half of the cluster
    /// is cut off only if it serves nothing, because any two other nodes may have the quorums.
    pub(crate) fn update_connectivity(&mut self, now_ms: u64) {
        let (up, down) = (self.up_count(), self.down_count());
        let reaches_half = down == 0 || (up > 0 && down <= up + 1);
        if reaches_half && (down < 2 || !self.connectivity.serves_nothing) {
            (self.connectivity.until_ms, self.connectivity.cut_off_with) = (None, None);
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

    #[inline]
    pub(super) fn is_cut_off(&self) -> bool {
        self.connectivity.cut_off_with.is_some()
    }

    /// Whether sends and API requests to the Raft group should fail instead of waiting for their
    /// timeout. They still wait for a leadership transfer or a reconnecting link, because a minority
    /// may serve groups indefinitely.
    pub(super) fn fails_fast(&self, raft_group: RaftGroupId) -> bool {
        let is_leader_lost = || {
            self.connectivity.until_ms.is_none()
                && self.leader_of(raft_group).is_some_and(|leader| !self.is_up(leader))
        };
        self.is_cut_off()
            && (self.connectivity.unavailable.contains(&raft_group) || is_leader_lost())
    }

    /// Whether this node cannot reach a majority of the cluster.
    pub(crate) fn is_in_minority(&self) -> bool {
        self.down_count() > self.up_count()
    }

    /// A member that was never reached may be joining, so it counts only while a group is unavailable.
    fn down_count(&self) -> usize {
        let Connectivity { unavailable, members, healed, .. } = &self.connectivity;
        let lost = self.peers().filter(|(node, peer)| !peer.up && !healed.contains(node));
        let unreached = members.iter().filter(|node| self.peer(**node).is_none());
        lost.count() + if unavailable.is_empty() { 0 } else { unreached.count() }
    }

    fn up_count(&self) -> usize {
        self.peers.values().filter(|peer| peer.up).count()
    }

    fn set_cut_off(&mut self) {
        self.connectivity.until_ms = None;
        self.connectivity.cut_off_with = Some(self.up_count());
    }

    fn await_reconnect(&mut self, until_ms: u64) {
        self.connectivity.until_ms = Some(until_ms);
        self.schedule_retry(until_ms);
    }
}

impl Context {
    pub(crate) fn on_probed(&mut self, result: ProbeResult) {
        let connectivity = &mut self.routing.connectivity;
        connectivity.unavailable = result.unavailable.into_iter().collect();
        (connectivity.members, connectivity.healed) = (result.members, result.healed);
        connectivity.serves_nothing = (0..self.settings.raft_group_count)
            .all(|id| connectivity.unavailable.contains(&RaftGroupId(id)));
        self.routing.update_connectivity(self.now.mono_ms);
    }

    /// Whether this node is cut off, and the Raft group is not among those that it still serves.
    pub(crate) fn is_cut_off_from(&self, raft_group: RaftGroupId) -> bool {
        let routing = &self.routing;
        routing.is_cut_off()
            && match routing.shard_of(raft_group) {
                _ if routing.connectivity.unavailable.contains(&raft_group) => true,
                Some(leader) if leader == self.me() => !self.has_lease(raft_group),
                // Another shard's lease is unknown here.
                Some(leader) => !routing.is_up(leader.node),
                None => true,
            }
    }
}
