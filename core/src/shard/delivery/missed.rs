//! Tracks pushes missed by sessions on unreachable shards. If such a shard returns in the same
//! incarnation, it is instructed to close those sessions, so that their clients reconnect and
//! resync (G8). It may be unaware of the loss: a link can fail in one direction, and presence
//! owners can change while it is unreachable.
//!
//! Each miss is reported immediately to all reachable nodes, because one of them may reach the
//! shard now or after this node has failed. A leader change therefore loses no record of a miss.

use crate::{
    model::id::{ConnId, NodeId, RaftGroupId, ShardAddr, ShardId},
    peer::envelope::{BatchContent, Envelope},
    shard::{context::Context, delivery::Delivery, task::Completion},
    util::map::Set,
};

/// A shard during one run of its node. Its sessions end with that run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ShardIncarnation {
    pub(crate) at: ShardAddr,
    pub(crate) incarnation: u64,
}

/// The sessions of one shard that missed pushes. Bounded by the numbers of its sessions and of Raft
/// groups.
#[derive(Debug, Default)]
pub(super) struct Missed {
    conns: Set<ConnId>,
    raft_groups: Set<RaftGroupId>,
}

impl Delivery {
    /// Records that a batch for sessions on an unreachable shard was dropped.
    pub(crate) fn miss_content(&mut self, ctx: &mut Context, at: ShardAddr, content: BatchContent) {
        match content {
            BatchContent::Push { conns, .. } => {
                self.mark_missed(ctx, at, conns.into_vec(), Vec::new())
            }
            BatchContent::BulkPush { conns, .. } => {
                self.mark_missed(ctx, at, conns.to_vec(), Vec::new())
            }
            BatchContent::Kick { conn, .. } | BatchContent::SendBan { conn, .. } => {
                self.mark_missed(ctx, at, vec![conn], Vec::new());
            }
            BatchContent::CloseSessions { conns, raft_groups } => {
                self.mark_missed(ctx, at, conns, raft_groups)
            }
            // Sent again when the node reconnects.
            BatchContent::SystemAccounts { .. } => {}
            // The shard catches up when it subscribes again.
            BatchContent::Room(_) => {}
            // It was repeated through the presence owners.
            BatchContent::Multicast { .. } => {}
            // At worst, the device receives acknowledged command messages again.
            BatchContent::DeviceRegistered { .. } => {}
            BatchContent::Deliver { .. }
            | BatchContent::FanOut { .. }
            | BatchContent::DeliverCached { .. }
            | BatchContent::Members(_)
            | BatchContent::EvictMembers { .. }
            | BatchContent::FindOnline { .. }
            | BatchContent::FindOnlineCached { .. } => {}
        }
    }

    /// Handles pushes missed by these connections and by the users of these Raft groups.
    pub(crate) fn mark_missed(
        &mut self,
        ctx: &mut Context,
        at: ShardAddr,
        conns: Vec<ConnId>,
        raft_groups: Vec<RaftGroupId>,
    ) {
        let peer = ctx.routing.peer(at.node);
        let source = ShardIncarnation { at, incarnation: peer.map_or(0, |peer| peer.incarnation) };
        if at.node == ctx.settings.node || peer.is_some_and(|peer| !peer.dead) {
            if peer.is_some_and(|peer| !peer.up) {
                self.report_to_peers(ctx, source, &conns, &raft_groups);
            }
            return self.close_sessions(ctx, at, conns, raft_groups);
        }
        let (conns, raft_groups) = self.record_missed(ctx, source, conns, raft_groups);
        self.report_to_peers(ctx, source, &conns, &raft_groups);
    }

    /// Instructs a shard to close sessions. Until it has, messages to users of these Raft groups
    /// remain retained, because the next leader may know the sessions.
    fn close_sessions(
        &mut self,
        ctx: &mut Context,
        at: ShardAddr,
        conns: Vec<ConnId>,
        raft_groups: Vec<RaftGroupId>,
    ) {
        self.clearances.revoke(ctx, at.node);
        let completion = if at == ctx.me() {
            Completion::None
        } else {
            let awaited = if at.node == ctx.settings.node { &[][..] } else { &raft_groups };
            self.completions.pending_closes.begin(at, awaited.to_vec())
        };
        self.send_batch(ctx, at, BatchContent::CloseSessions { conns, raft_groups }, completion);
    }

    /// Records misses and returns those that are new.
    fn record_missed(
        &mut self,
        ctx: &mut Context,
        source: ShardIncarnation,
        mut conns: Vec<ConnId>,
        mut raft_groups: Vec<RaftGroupId>,
    ) -> (Vec<ConnId>, Vec<RaftGroupId>) {
        self.clearances.revoke(ctx, source.at.node);
        let missed = self.missed.entry(source).or_default();
        conns.retain(|conn| missed.conns.insert(*conn));
        raft_groups.retain(|raft_group| missed.raft_groups.insert(*raft_group));
        (conns, raft_groups)
    }

    /// Reports misses to all peers, since one of them may reach the shard.
    fn report_to_peers(
        &mut self,
        ctx: &mut Context,
        source: ShardIncarnation,
        conns: &[ConnId],
        raft_groups: &[RaftGroupId],
    ) {
        if conns.is_empty() && raft_groups.is_empty() {
            return;
        }
        let others: Vec<NodeId> = ctx.routing.peers().map(|(node, _)| node).collect();
        for other in others {
            self.report_to_peer(ctx, other, source, conns, raft_groups);
        }
    }

    fn report_to_peer(
        &mut self,
        ctx: &mut Context,
        other: NodeId,
        source: ShardIncarnation,
        conns: &[ConnId],
        raft_groups: &[RaftGroupId],
    ) {
        let ShardIncarnation { at, incarnation } = source;
        let peer = ctx.routing.peer(other).filter(|peer| peer.up);
        if let Some(peer) = peer
            && other != at.node
        {
            let shard = ShardId(at.shard.0 % peer.shard_count.max(1));
            let (conns, raft_groups) = (conns.to_vec(), raft_groups.to_vec());
            let envelope = Envelope::Missed { at, incarnation, conns, raft_groups };
            ctx.send_to(ShardAddr { node: other, shard }, envelope);
        }
    }

    /// Sends all recorded misses to a peer, which may reach shards that this node cannot.
    pub(crate) fn share_missed(&mut self, ctx: &mut Context, with: NodeId) {
        let missed = std::mem::take(&mut self.missed);
        for (source, Missed { conns, raft_groups }) in &missed {
            let conns: Vec<ConnId> = conns.iter().copied().collect();
            let raft_groups: Vec<RaftGroupId> = raft_groups.iter().copied().collect();
            self.report_to_peer(ctx, with, *source, &conns, &raft_groups);
        }
        self.missed = missed;
    }

    /// Handles a peer's report of pushes missed by sessions that it cannot reach.
    pub(crate) fn on_missed(
        &mut self,
        ctx: &mut Context,
        source: ShardIncarnation,
        conns: Vec<ConnId>,
        raft_groups: Vec<RaftGroupId>,
    ) {
        let ShardIncarnation { at, incarnation } = source;
        match ctx.routing.peer(at.node) {
            Some(peer) if peer.up => {
                // A restarted node has none of its earlier sessions.
                if peer.incarnation == incarnation {
                    self.close_sessions(ctx, at, conns, raft_groups);
                }
            }
            Some(_) | None => {
                self.record_missed(ctx, source, conns, raft_groups);
            }
        }
    }

    /// Closes the sessions that missed pushes on a node that has reconnected in the same
    /// incarnation.
    pub(crate) fn close_missed(&mut self, ctx: &mut Context, node: NodeId, incarnation: u64) {
        let sources = self.missed.keys();
        let sources: Vec<ShardIncarnation> =
            sources.filter(|source| source.at.node == node).copied().collect();
        for source in sources {
            if let Some(Missed { conns, raft_groups }) = self.missed.swap_remove(&source)
                && source.incarnation == incarnation
            {
                self.mark_missed(
                    ctx,
                    source.at,
                    conns.into_iter().collect(),
                    raft_groups.into_iter().collect(),
                );
            }
        }
    }
}
