//! Routing: Raft group leaders, peer state, and the retransmission of unanswered sends and
//! requests.
//!
//! A Raft group's shard learns the leader from its replica
//! ([`Event::Leader`](crate::effect::Event)) or from the leader's node. It notifies the other
//! shards of its node and, if its own node leads, all other nodes. All pending work has a retry
//! time; a leader change makes it due immediately.

mod cut_off;
mod deadlines;
mod requests;
mod sends;

pub(crate) use self::requests::{
    Caller, Destination, FinishedRequest, Incoming, Rejections, Requester,
};
use self::{
    cut_off::Connectivity, deadlines::ClockReading, requests::PendingRequests, sends::Sends,
};
use super::{context::Context, invariants::Audit, memory::Memory, schedule::Status};
use crate::{
    effect::{Effect, RemoteTarget},
    model::id::{NodeId, RaftGroupId, ShardAddr, ShardId},
    peer::envelope::Envelope,
    settings::Settings,
    util::map::{Map, RaftGroupMap, Set},
};

/// The initial backoff after a rejection. It doubles with each retry.
pub(crate) const RETRY_MS: u64 = 50;
/// The maximum backoff.
pub(crate) const RETRY_MS_MAX: u64 = 400;
/// How long a message waits for its recipients' presence owner. Followers and sessions track it for
/// the same time.
pub(crate) const RETENTION_MS: u64 = 60_000;
/// A retry time that never arrives: the retry is triggered by a leader or link change instead.
pub(crate) const ON_ROUTE_CHANGE: u64 = u64::MAX;

/// The known leader of a Raft group.
#[derive(Debug, Clone, Copy)]
struct Leader {
    node: Option<NodeId>,
    term: u64,
}

/// This shard's leadership of a Raft group.
#[derive(Debug, Clone, Copy, Default)]
struct Leadership {
    /// Whether the first entry of its term is committed.
    leads: bool,
    /// The lease expiry (`Now::mono_ms`), before which no other leader can be elected.
    lease_ms: u64,
}

/// Another node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PeerNode {
    pub(crate) up: bool,
    /// Set when the node is declared dead, until it reconnects.
    pub(crate) dead: bool,
    pub(crate) incarnation: u64,
    /// When this incarnation was first seen (`Now::clock_ms`).
    pub(crate) since_ms: i64,
    pub(crate) shard_count: u16,
    clock: Option<ClockReading>,
}

/// A shard's routing state. It does not interpret the payloads that it carries.
#[derive(Debug)]
pub(crate) struct Routing {
    node: NodeId,
    shard_count: u16,
    leaders: RaftGroupMap<Leader>,
    /// The Raft groups that this shard leads or is about to lead.
    led: RaftGroupMap<Leadership>,
    peers: Map<NodeId, PeerNode>,
    connectivity: Connectivity,
    /// Raft groups whose leader changed or reconnected. They are processed at the end of the turn.
    moved: Set<RaftGroupId>,
    /// The earliest retry time of any pending work.
    due_ms: u64,
    requests: PendingRequests,
    sends: Sends,
}

impl Routing {
    pub(crate) fn new(settings: &Settings, memory: &Memory) -> Self {
        Self {
            node: settings.node,
            shard_count: settings.shard_count,
            leaders: RaftGroupMap::default(),
            led: RaftGroupMap::default(),
            peers: Map::default(),
            connectivity: Connectivity::default(),
            moved: Set::default(),
            due_ms: 0,
            requests: PendingRequests::new(memory),
            sends: Sends::default(),
        }
    }

    #[inline]
    pub(crate) fn report(&self, ctx: &Context, status: &mut Status) {
        let Self {
            node: _,
            shard_count: _,
            leaders: _,
            led: _,
            peers: _,
            // Uses the retry timer.
            connectivity: _,
            moved: _,
            due_ms,
            requests,
            sends,
        } = self;
        status.wake_at((*due_ms != ON_ROUTE_CHANGE).then_some(*due_ms));
        requests.report(ctx, status);
        status.needs_housekeeping_if(|| sends.count > 0);
        status.delays_shutdown_if(|| sends.count > 0);
    }

    pub(crate) fn check_invariants(&self, memory: &Memory, audit: &mut Audit) {
        let mut retries = audit.retries_ms.iter();
        assert!(retries.all(|due_ms| self.due_ms <= *due_ms), "a deadline is not scheduled");
        self.requests.check_invariants(self.due_ms);
        self.sends.check_invariants(memory, self.due_ms);
        audit.sends.extend(self.conns_with_pending_sends());
    }

    // ---- lookups ----

    pub(crate) fn leader_of(&self, raft_group: RaftGroupId) -> Option<NodeId> {
        self.leaders.get(&raft_group)?.node
    }

    pub(crate) fn term_of(&self, raft_group: RaftGroupId) -> u64 {
        self.leaders.get(&raft_group).map_or(0, |leader| leader.term)
    }

    /// Whether this node is the Raft group's leader in the highest known term.
    pub(crate) fn is_leader_here(&self, raft_group: RaftGroupId) -> bool {
        self.leader_of(raft_group) == Some(self.node)
    }

    /// Whether this shard leads the Raft group, according to its replica.
    pub(crate) fn leads(&self, raft_group: RaftGroupId) -> bool {
        self.led.get(&raft_group).is_some_and(|lead| lead.leads)
    }

    /// The expiry of this shard's lease on the Raft group; 0 if it does not lead.
    pub(crate) fn lease_expiry_ms(&self, raft_group: RaftGroupId) -> u64 {
        self.led.get(&raft_group).filter(|lead| lead.leads).map_or(0, |lead| lead.lease_ms)
    }

    pub(crate) fn become_leader(&mut self, raft_group: RaftGroupId) {
        self.led.get_or_insert_with(raft_group, Leadership::default).leads = true;
    }

    pub(crate) fn resign(&mut self, raft_group: RaftGroupId) {
        self.led.swap_remove(&raft_group);
    }

    pub(crate) fn set_lease(&mut self, raft_group: RaftGroupId, until_ms: u64) {
        self.led.get_or_insert_with(raft_group, Leadership::default).lease_ms = until_ms;
    }

    /// Whether there are other nodes. Sequencing and acknowledgements are needed only then.
    pub(crate) fn has_peers(&self) -> bool {
        !self.peers.is_empty()
    }

    pub(crate) fn peer(&self, node: NodeId) -> Option<PeerNode> {
        self.peers.get(&node).copied()
    }

    pub(crate) fn peers(&self) -> impl Iterator<Item = (NodeId, PeerNode)> {
        self.peers.iter().map(|(node, peer)| (*node, *peer))
    }

    pub(crate) fn is_up(&self, node: NodeId) -> bool {
        node == self.node || self.peers.get(&node).is_some_and(|peer| peer.up)
    }

    fn is_dead(&self, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.dead)
    }

    /// The shard that leads a Raft group, if known.
    pub(crate) fn shard_of(&self, raft_group: RaftGroupId) -> Option<ShardAddr> {
        let node = self.leader_of(raft_group)?;
        let shard_count =
            if node == self.node { self.shard_count } else { self.peers.get(&node)?.shard_count };
        Some(ShardAddr { node, shard: ShardId::of(raft_group, shard_count) })
    }

    /// Like [`Self::shard_of`], but excludes dead nodes, whose deliveries wait for the next leader.
    pub(crate) fn live_shard_of(&self, raft_group: RaftGroupId) -> Option<ShardAddr> {
        self.shard_of(raft_group).filter(|shard| !self.is_dead(shard.node))
    }

    /// Whether the Raft group's leader is currently reachable.
    pub(crate) fn can_reach(&self, raft_group: RaftGroupId) -> bool {
        !self.moved.contains(&raft_group)
            && self.leader_of(raft_group).is_some_and(|node| self.is_up(node))
    }

    /// All shards that may have sessions: those of this node and of every peer not declared dead.
    pub(crate) fn shards_alive(&self) -> Vec<ShardAddr> {
        self.shards_of_nodes(|peer| !peer.dead)
    }

    /// All shards, including those of dead nodes.
    pub(crate) fn shards_known(&self) -> Vec<ShardAddr> {
        self.shards_of_nodes(|_| true)
    }

    fn shards_of_nodes(&self, filter: impl Fn(&PeerNode) -> bool) -> Vec<ShardAddr> {
        let peers = self.peers.iter().filter(|(_, peer)| filter(peer));
        std::iter::once((self.node, self.shard_count))
            .chain(peers.map(|(node, peer)| (*node, peer.shard_count)))
            .flat_map(|(node, count)| shards_of(node, count))
            .collect()
    }

    // ---- leader changes ----

    /// Whether a leader report supersedes the known one. A higher term wins, then a higher node ID,
    /// because a voter may switch to a higher ID within a term.
    pub(crate) fn is_newer(
        &self,
        raft_group: RaftGroupId,
        leader: Option<NodeId>,
        term: u64,
    ) -> bool {
        self.leaders.get(&raft_group).is_none_or(|known| (term, leader) > (known.term, known.node))
    }

    /// Records a Raft group's new leader, or that none is known.
    pub(crate) fn set_leader(
        &mut self,
        raft_group: RaftGroupId,
        leader: Option<NodeId>,
        term: u64,
    ) {
        self.leaders.insert(raft_group, Leader { node: leader, term });
        self.mark_moved(raft_group);
    }

    // ---- peer changes ----

    /// The links to a node are up.
    pub(crate) fn set_up(
        &mut self,
        node: NodeId,
        incarnation: u64,
        shard_count: u16,
        clock_ms: i64,
    ) {
        let known = self.peers.get(&node).filter(|known| known.incarnation == incarnation);
        let since_ms = known.map_or(clock_ms, |known| known.since_ms);
        let peer =
            PeerNode { up: true, dead: false, incarnation, since_ms, shard_count, clock: None };
        self.peers.insert(node, peer);
    }

    pub(crate) fn set_dead(&mut self, node: NodeId) {
        if let Some(peer) = self.peers.get_mut(&node) {
            (peer.up, peer.dead) = (false, true);
        }
    }

    /// Forgets a node that was removed from the cluster.
    pub(crate) fn forget(&mut self, node: NodeId) {
        self.peers.swap_remove(&node);
    }

    /// Handles a remote shard's reconnection. Its responses and receipts may have been lost, so
    /// pending work is retransmitted.
    pub(crate) fn resume(&mut self, from: ShardAddr) {
        let raft_groups: Vec<RaftGroupId> = self.leaders.keys().copied().collect();
        for raft_group in raft_groups {
            if self.shard_of(raft_group) == Some(from) {
                self.mark_moved(raft_group);
            }
        }
    }

    fn mark_moved(&mut self, raft_group: RaftGroupId) {
        self.moved.insert(raft_group);
        self.pause_sends_to_group(raft_group);
    }

    /// Whether a route has changed in this turn, or a retry is due.
    #[inline]
    pub(crate) fn needs_flush(&self, now_ms: u64) -> bool {
        !self.moved.is_empty() || self.due_ms <= now_ms
    }

    /// Takes the Raft groups whose route changed in this turn. Their pending work must be
    /// retransmitted.
    pub(crate) fn take_moved(&mut self) -> Set<RaftGroupId> {
        std::mem::take(&mut self.moved)
    }

    // ---- retry timer ----

    /// Schedules a retry no later than `due_ms`.
    pub(crate) fn schedule_retry(&mut self, due_ms: u64) {
        self.due_ms = self.due_ms.min(due_ms);
    }

    /// Returns whether a retry is due, and if so clears the timer. Each component must then
    /// reschedule its next retry.
    pub(crate) fn take_due(&mut self, now_ms: u64) -> bool {
        let is_due = self.due_ms <= now_ms;
        if is_due {
            self.due_ms = ON_ROUTE_CHANGE;
        }
        is_due
    }
}

impl Context {
    // ---- sending ----

    /// Sends to a shard of any node.
    pub(crate) fn send_to(&mut self, to: ShardAddr, envelope: Envelope) {
        if to.node == self.routing.node {
            self.send(to.shard, envelope);
        } else {
            let target = RemoteTarget::Shard(to.shard);
            self.out.effects.push(Effect::Forward { to: to.node, target, envelope });
        }
    }

    /// Sends to the Raft group's leader. The envelope is dropped if none is known.
    pub(crate) fn send_to_leader(&mut self, raft_group: RaftGroupId, envelope: Envelope) {
        match self.routing.leader_of(raft_group) {
            Some(node) if node == self.routing.node => {
                self.send(ShardId::of(raft_group, self.routing.shard_count), envelope);
            }
            Some(to) => {
                let target = RemoteTarget::RaftGroup(raft_group);
                self.out.effects.push(Effect::Forward { to, target, envelope });
            }
            None => {}
        }
    }

    /// Sends the current leader to a remote shard that wrongly addressed this one.
    pub(crate) fn send_leader_hint(&mut self, raft_group: RaftGroupId, to: ShardAddr) {
        if to.node != self.routing.node
            && let Some(Leader { node: Some(node), term, .. }) =
                self.routing.leaders.get(&raft_group).copied()
            && node != self.routing.node
        {
            self.send_to(to, Envelope::Leader { raft_group, leader: Some(node), term });
        }
    }

    /// Broadcasts a Raft group's leader, if the group belongs to this shard.
    pub(crate) fn broadcast_leader(&mut self, raft_group: RaftGroupId) {
        let Some(Leader { node: leader, term, .. }) =
            self.routing.leaders.get(&raft_group).copied()
        else {
            return;
        };
        let me = self.me().shard;
        if ShardId::of(raft_group, self.routing.shard_count) != me {
            return;
        }
        for shard in (0..self.routing.shard_count).map(ShardId).filter(|shard| *shard != me) {
            self.send(shard, Envelope::Leader { raft_group, leader, term });
        }
        if leader == Some(self.routing.node) {
            let up = self.routing.peers().filter(|(_, peer)| peer.up);
            for to in up.map(|(node, _)| node).collect::<Vec<NodeId>>() {
                self.report_leader(to, raft_group);
            }
        }
        self.out.effects.push(Effect::LeaderKnown { raft_group, leader });
    }

    /// Reports a Raft group's leader to another node.
    fn report_leader(&mut self, to: NodeId, raft_group: RaftGroupId) {
        if let Some(Leader { node: leader, term, .. }) =
            self.routing.leaders.get(&raft_group).copied()
        {
            let envelope = Envelope::Leader { raft_group, leader, term };
            self.out.effects.push(Effect::Forward {
                to,
                target: RemoteTarget::RaftGroup(raft_group),
                envelope,
            });
        }
    }

    /// When a node connects, schedules retransmission to the Raft groups it leads, and reports
    /// those that this shard leads.
    pub(crate) fn sync_leaders(&mut self, node: NodeId) {
        let leaders = self.routing.leaders.iter();
        let leaders: Vec<_> =
            leaders.map(|(raft_group, leader)| (*raft_group, leader.node)).collect();
        for (raft_group, leader) in leaders {
            if leader == Some(node) {
                self.routing.mark_moved(raft_group);
            } else if ShardId::of(raft_group, self.routing.shard_count) == self.me().shard
                && leader == Some(self.routing.node)
            {
                self.report_leader(node, raft_group);
            }
        }
    }

    /// Pauses pending work for a node whose links are down. Returns the requests addressed directly
    /// to its shards, which cannot be rerouted.
    pub(crate) fn set_down(&mut self, node: NodeId) -> Vec<u64> {
        if let Some(peer) = self.routing.peers.get_mut(&node) {
            peer.up = false;
        }
        self.routing.pause_sends_to_node(node);
        self.routing.requests_to(node)
    }

    /// The time against which deadlines are checked. On a node draining in a minority, nothing can
    /// commit, so every deadline counts as expired.
    pub(crate) fn overdue_ms(&self) -> u64 {
        self.now.mono_ms + if self.is_draining_in_minority() { self.settings.request_ms } else { 0 }
    }

    pub(crate) fn is_draining_in_minority(&self) -> bool {
        self.draining && self.routing.is_in_minority()
    }
}

/// The shards of a node.
pub(crate) fn shards_of(node: NodeId, count: u16) -> impl Iterator<Item = ShardAddr> {
    (0..count).map(move |shard| ShardAddr { node, shard: ShardId(shard) })
}

#[cfg(test)]
mod tests;
