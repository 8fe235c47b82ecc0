//! Tracks pushes missed by sessions on unreachable shards. If such a shard returns in the same
//! incarnation, it is instructed to close those sessions, so that their clients reconnect and
//! resync (G8). It may be unaware of the loss: a link can fail in one direction, and presence
//! owners can change while it is unreachable.
//!
//! Each miss is reported immediately to all reachable nodes, because one of them may reach the
//! shard now or after this node has failed. A leader change therefore loses no record of a miss.

use crate::{
    envelope::{Content, Envelope},
    id::{ConnId, NodeId, ShardAddr, ShardId, SlotId},
    map::Set,
    shard::{context::Context, delivery::Delivery, task::Completion},
};

/// A shard and the incarnation of its node.
pub(super) type Source = (ShardAddr, u64);

/// The sessions of one shard that missed pushes. Bounded by the numbers of its sessions and of Raft
/// groups.
#[derive(Debug, Default)]
pub(super) struct Missed {
    conns: Set<ConnId>,
    slots: Set<SlotId>,
}

impl Delivery {
    /// Records that a batch for sessions on an unreachable shard was dropped.
    pub(crate) fn miss_content(&mut self, ctx: &mut Context, at: ShardAddr, content: Content) {
        match content {
            Content::Push { conns, .. } => self.miss(ctx, at, conns.into_vec(), Vec::new()),
            Content::BulkPush { conns, .. } => self.miss(ctx, at, conns.to_vec(), Vec::new()),
            Content::Kick { conn, .. } | Content::SendBan { conn, .. } => {
                self.miss(ctx, at, vec![conn], Vec::new());
            }
            Content::EndSessions { conns, slots } => self.miss(ctx, at, conns, slots),
            // Sent again when the node reconnects.
            Content::Systems { .. } => {}
            // At worst, the device receives acknowledged command messages again.
            Content::DeviceNamed { .. } => {}
            Content::Deliver { .. }
            | Content::FanOut { .. }
            | Content::DeliverCached { .. }
            | Content::Members(_)
            | Content::ForgetMembers { .. }
            | Content::FindOnline { .. }
            | Content::FindOnlineCached { .. } => {}
        }
    }

    /// Handles pushes missed by these connections and by the users of these Raft groups.
    pub(crate) fn miss(
        &mut self,
        ctx: &mut Context,
        at: ShardAddr,
        conns: Vec<ConnId>,
        slots: Vec<SlotId>,
    ) {
        let peer = ctx.routing.peer(at.node);
        let source = (at, peer.map_or(0, |peer| peer.incarnation));
        if at.node == ctx.settings.node || peer.is_some_and(|peer| !peer.dead) {
            if peer.is_some_and(|peer| !peer.up) {
                self.tell_others(ctx, source, &conns, &slots);
            }
            return self.end_sessions(ctx, at, conns, slots);
        }
        let (conns, slots) = self.note_missed(source, conns, slots);
        self.tell_others(ctx, source, &conns, &slots);
    }

    /// Instructs a shard to close sessions. Until it has, messages to users of these Raft groups
    /// remain retained, because the next leader may know the sessions.
    fn end_sessions(
        &mut self,
        ctx: &mut Context,
        at: ShardAddr,
        conns: Vec<ConnId>,
        slots: Vec<SlotId>,
    ) {
        let completion = if at.node == ctx.settings.node || slots.is_empty() {
            Completion::None
        } else {
            self.completions.endings.begin(at, slots.clone())
        };
        self.send_parcel(ctx, at, Content::EndSessions { conns, slots }, completion);
    }

    /// Records misses and returns those that are new.
    fn note_missed(
        &mut self,
        source: Source,
        mut conns: Vec<ConnId>,
        mut slots: Vec<SlotId>,
    ) -> (Vec<ConnId>, Vec<SlotId>) {
        let missed = self.missed.entry(source).or_default();
        conns.retain(|conn| missed.conns.insert(*conn));
        slots.retain(|slot| missed.slots.insert(*slot));
        (conns, slots)
    }

    /// Reports misses to all peers, since one of them may reach the shard.
    fn tell_others(
        &mut self,
        ctx: &mut Context,
        source: Source,
        conns: &[ConnId],
        slots: &[SlotId],
    ) {
        if conns.is_empty() && slots.is_empty() {
            return;
        }
        let others: Vec<NodeId> = ctx.routing.peers().map(|(node, _)| node).collect();
        for other in others {
            self.tell_other(ctx, other, source, conns, slots);
        }
    }

    fn tell_other(
        &mut self,
        ctx: &mut Context,
        other: NodeId,
        (at, incarnation): Source,
        conns: &[ConnId],
        slots: &[SlotId],
    ) {
        let peer = ctx.routing.peer(other).filter(|peer| peer.up && peer.reads >= Some(1));
        if let Some(peer) = peer
            && other != at.node
        {
            let shard = ShardId(at.shard.0 % peer.shard_count.max(1));
            let (conns, slots) = (conns.to_vec(), slots.to_vec());
            let word = Envelope::Missed { at, incarnation, conns, slots };
            ctx.send_to(ShardAddr { node: other, shard }, word);
        }
    }

    /// Sends all recorded misses to a peer, which may reach shards that this node cannot.
    pub(crate) fn share_missed(&mut self, ctx: &mut Context, with: NodeId) {
        let missed = std::mem::take(&mut self.missed);
        for (source, Missed { conns, slots }) in &missed {
            let conns: Vec<ConnId> = conns.iter().copied().collect();
            let slots: Vec<SlotId> = slots.iter().copied().collect();
            self.tell_other(ctx, with, *source, &conns, &slots);
        }
        self.missed = missed;
    }

    /// Handles a peer's report of pushes missed by sessions that it cannot reach.
    pub(crate) fn on_missed(
        &mut self,
        ctx: &mut Context,
        (at, incarnation): Source,
        conns: Vec<ConnId>,
        slots: Vec<SlotId>,
    ) {
        match ctx.routing.peer(at.node) {
            Some(peer) if peer.up => {
                // A restarted node has none of its earlier sessions.
                if peer.incarnation == incarnation {
                    self.end_sessions(ctx, at, conns, slots);
                }
            }
            Some(_) | None => {
                self.note_missed((at, incarnation), conns, slots);
            }
        }
    }

    /// Closes the sessions that missed pushes on a node that has reconnected in the same
    /// incarnation.
    pub(crate) fn tell_missed(&mut self, ctx: &mut Context, node: NodeId, incarnation: u64) {
        let sources = self.missed.keys();
        let sources: Vec<Source> = sources.filter(|(at, _)| at.node == node).copied().collect();
        for source in sources {
            if let Some(Missed { conns, slots }) = self.missed.swap_remove(&source)
                && source.1 == incarnation
            {
                self.miss(ctx, source.0, conns.into_iter().collect(), slots.into_iter().collect());
            }
        }
    }
}
