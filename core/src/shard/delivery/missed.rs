//! What went by at sessions of shards that are away. Such a shard, if it is still the same when it
//! comes back, hears which of its sessions missed something: they end, and their clients come again
//! and read (G8). It may know nothing of it itself: a link can fail in one direction, and homes can
//! move on while it is away.
//!
//! Whoever lets something go by tells all nodes that it reaches, at once: one of them may reach the
//! shard, or will, when this node is gone. So no change of leader makes anybody doubt.

use crate::{
    envelope::{Content, Envelope},
    id::{ConnId, NodeId, ShardAddr, ShardId, SlotId},
    map::Set,
    shard::{context::Context, delivery::Delivery, task::Completion},
};

/// A shard in one life of its node.
pub(super) type Source = (ShardAddr, u64);

/// What went by at one shard. Bounded by its sessions and the number of slots.
#[derive(Debug, Default)]
pub(super) struct Missed {
    conns: Set<ConnId>,
    slots: Set<SlotId>,
}

impl Delivery {
    /// Something for sessions of a shard that is away.
    pub(crate) fn miss_content(&mut self, ctx: &mut Context, at: ShardAddr, content: Content) {
        match content {
            Content::Push { conns, .. } => self.miss(ctx, at, conns.into_vec(), Vec::new()),
            Content::BulkPush { conns, .. } => self.miss(ctx, at, conns.to_vec(), Vec::new()),
            Content::Kick { conn, .. } | Content::SendBan { conn, .. } => {
                self.miss(ctx, at, vec![conn], Vec::new());
            }
            Content::EndSessions { conns, slots } => self.miss(ctx, at, conns, slots),
            // Told again when its node is back.
            Content::Systems { .. } => {}
            // What it acknowledges comes again.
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

    /// Pushes go by at these connections, and at the users of these slots.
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

    /// Until the shard has ended them, whoever has a message delivered to users of these slots keeps it: the
    /// next leader may know the sessions.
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

    /// Notes it, and gives back what was not known yet.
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

    /// Another node may reach the shard.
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

    /// A node can be told what went by elsewhere: it may reach those that this one does not.
    pub(crate) fn share_missed(&mut self, ctx: &mut Context, with: NodeId) {
        let missed = std::mem::take(&mut self.missed);
        for (source, Missed { conns, slots }) in &missed {
            let conns: Vec<ConnId> = conns.iter().copied().collect();
            let slots: Vec<SlotId> = slots.iter().copied().collect();
            self.tell_other(ctx, with, *source, &conns, &slots);
        }
        self.missed = missed;
    }

    /// Pushes went by at sessions that another node does not reach.
    pub(crate) fn on_missed(
        &mut self,
        ctx: &mut Context,
        (at, incarnation): Source,
        conns: Vec<ConnId>,
        slots: Vec<SlotId>,
    ) {
        match ctx.routing.peer(at.node) {
            Some(peer) if peer.up => {
                // One that runs anew has no session of before.
                if peer.incarnation == incarnation {
                    self.end_sessions(ctx, at, conns, slots);
                }
            }
            Some(_) | None => {
                self.note_missed((at, incarnation), conns, slots);
            }
        }
    }

    /// The node is there, in this life.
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
