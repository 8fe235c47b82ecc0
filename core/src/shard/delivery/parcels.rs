//! Delivery batches: ordered work for another shard, retained until it has reached the sessions.

use super::{
    Delivery,
    jobs::{Job, Recipients},
    outgoing::Outgoing,
    unrouted::To,
};
use crate::{
    budget::Queue,
    channel_info::kind::is_pair,
    envelope::{Content, Envelope, Except, Part, Parts},
    id::{ChannelId, NodeId, ShardAddr, SlotId},
    message::SharedMessage,
    shard::{
        context::Context,
        flow::has_large_payload,
        routing::WHEN_TOLD,
        task::{Completion, FanOut, Task},
    },
};

/// A batch that has not been acknowledged yet.
#[derive(Debug)]
pub(super) struct Kept {
    pub(super) content: Content,
    pub(super) completion: Completion,
    /// The recipients of a push that originates from this shard's own entry. If their presence
    /// owner changes before the push is acknowledged, the new owner must get the message ahead of
    /// later ones.
    pub(super) of: Option<(Parts, Except)>,
    /// The time of the first delivery attempt (`Now::clock_ms`).
    pub(super) kept_ms: i64,
    /// Its part of [`Delivery::direct_size`].
    size: usize,
    /// Its part of [`Delivery::stalled_size`].
    pub(super) stalled_size: usize,
}

/// Excludes newer sessions from a delayed, repeated or rerouted delivery, because they may already
/// have received later messages (G6).
pub(crate) fn again(except: Except, kept_ms: i64) -> Except {
    match except {
        Except::None => Except::Since { ms: kept_ms, sender: None },
        Except::Sender(session) => Except::Since { ms: kept_ms, sender: Some(session) },
        Except::Since { .. } => except,
    }
}

/// Whether a channel's window waits for this batch. Its completion is reported immediately, even
/// within a node.
pub(super) fn is_bulk(ctx: &Context, content: &Content) -> bool {
    match content {
        Content::Deliver { message, parts, .. } => {
            Part::is_bulk(parts, ctx.settings.direct_recipients_max) || has_large_payload(message)
        }
        Content::FanOut { message, base, .. } => !is_pair(base.kind) || has_large_payload(message),
        Content::BulkPush { .. }
        | Content::DeliverCached { .. }
        | Content::Members(_)
        | Content::ForgetMembers { .. }
        | Content::FindOnline { .. }
        | Content::FindOnlineCached { .. } => true,
        Content::Push { .. }
        | Content::Kick { .. }
        | Content::EndSessions { .. }
        | Content::SendBan { .. }
        | Content::DeviceNamed { .. }
        | Content::Systems { .. } => false,
    }
}

/// Whether a batch follows the leader of a Raft group. Other batches are for one shard, and are
/// dropped with its node.
fn follows_leader(content: &Content) -> bool {
    matches!(content, Content::Deliver { .. } | Content::FanOut { .. })
}

impl Delivery {
    /// Sends a message to the presence owners of its recipients, which are grouped by Raft group.
    pub(crate) fn deliver_parts(
        &mut self,
        ctx: &mut Context,
        message: &SharedMessage,
        parts: &[Part],
        except: Except,
        completion: Completion,
    ) {
        let (mut here, mut away) = (Parts::new(), std::mem::take(&mut self.parts_away));
        for part in parts {
            let waits = self.has_unrouted(part.slot);
            match ctx.routing.living_shard_of(part.slot).filter(|_| !waits) {
                Some(home) if home == ctx.me() => here.push(part.clone()),
                Some(home) => match away.iter_mut().find(|(to, _)| *to == home) {
                    Some((_, parts)) => parts.push(part.clone()),
                    None => away.push((home, [part.clone()].into())),
                },
                None => {
                    let to = To::Uids(part.uids.clone());
                    self.keep_unrouted(ctx, part.slot, message.clone(), to, except, completion);
                }
            }
        }
        if !here.is_empty() {
            self.add_job(ctx, (message.clone(), Recipients::Here(here)), (except, completion));
        }
        for (home, parts) in away.drain(..) {
            let message = message.clone();
            self.send_parcel(ctx, home, Content::Deliver { message, parts, except }, completion);
        }
        self.parts_away = away;
    }

    /// Delivers a command message to the recipients of its base channel.
    pub(crate) fn deliver_to_base(
        &mut self,
        ctx: &mut Context,
        message: SharedMessage,
        base: ChannelId,
        except: Except,
        completion: Completion,
    ) {
        let slot = base.slot(ctx.settings.slot_count);
        let waits = self.has_unrouted(slot);
        match ctx.routing.living_shard_of(slot).filter(|_| !waits) {
            Some(home) if home == ctx.me() => {
                self.completions.hold(completion);
                let fan_out = FanOut { message, base, except, completion };
                ctx.local.push_back(Task::FanOut(Box::new(fan_out)));
            }
            Some(home) => {
                self.send_parcel(ctx, home, Content::FanOut { message, base, except }, completion);
            }
            None => self.keep_unrouted(ctx, slot, message, To::Base(base), except, completion),
        }
    }

    /// Sends a batch to another shard.
    pub(crate) fn send_parcel(
        &mut self,
        ctx: &mut Context,
        to: ShardAddr,
        content: Content,
        completion: Completion,
    ) {
        self.send_parcel_of(ctx, to, content, completion, None);
    }

    /// Sends the part of a message that concerns the sessions of one shard.
    pub(super) fn send_push(
        &mut self,
        ctx: &mut Context,
        to: ShardAddr,
        push: Content,
        (job, parts): (&Job, &[Part]),
    ) {
        let is_own = job.completion.is_own_message() && ctx.routing.has_peers();
        let of = is_own.then(|| (parts.into(), job.except));
        self.send_parcel_of(ctx, to, push, job.completion, of);
    }

    fn send_parcel_of(
        &mut self,
        ctx: &mut Context,
        to: ShardAddr,
        content: Content,
        completion: Completion,
        of: Option<(Parts, Except)>,
    ) {
        let of_session = !follows_leader(&content);
        let own = to.node == ctx.settings.node;
        let is_bulk = is_bulk(ctx, &content);
        // Rings are lossless, but after its reply a caller could reach that shard before the batch
        // is processed.
        let is_awaited =
            is_bulk || (matches!(completion, Completion::Callers(..)) && to != ctx.me());
        let would_overtake = || self.outgoing.get(&to).is_some_and(Outgoing::has_unsent);
        if !is_awaited && (!ctx.routing.has_peers() || (own && of_session)) && !would_overtake() {
            let content = content.turned(ctx.now.clock_ms());
            return ctx.send_to(to, Envelope::Parcel { receipt: None, content });
        }
        let peer = ctx.routing.peer(to.node);
        if of_session && !own && peer.is_none_or(|peer| peer.dead) {
            return self.miss_content(ctx, to, content);
        }
        self.completions.hold(completion);
        let size = if is_bulk { 0 } else { content.size() };
        self.count += 1;
        self.direct_size += size;
        let begin = ctx.next_number();
        let outgoing = self.outgoing.entry(to).or_insert_with(|| Outgoing::new(to, begin));
        let kept_ms = ctx.now.clock_ms();
        let mut kept = Kept { content, completion, of, kept_ms, size, stalled_size: 0 };
        if !own && !peer.is_some_and(|peer| peer.up) {
            outgoing.due_ms = Some(WHEN_TOLD);
            kept.stall(ctx, &mut self.completions, &mut self.stalled_size);
        }
        outgoing.push(ctx, kept);
    }

    /// Accounts for a batch that is no longer retained.
    pub(super) fn release_parcel(&mut self, ctx: &mut Context, kept: &Kept) {
        self.count -= 1;
        self.direct_size -= kept.size;
        self.stalled_size -= kept.stalled_size;
        self.completions.release(ctx, kept.completion);
    }

    /// Retransmits the batches whose retry is due.
    pub(crate) fn send_due_parcels(&mut self, ctx: &mut Context) {
        let now = ctx.now.mono_ms;
        let (mut due, mut next_ms) = (Vec::new(), WHEN_TOLD);
        for (to, outgoing) in &self.outgoing {
            match outgoing.due_ms {
                Some(due_ms) if due_ms <= now => due.push(*to),
                Some(due_ms) => next_ms = next_ms.min(due_ms),
                None => {}
            }
        }
        for to in due {
            self.repeat_parcels_to(ctx, to);
        }
        ctx.routing.due_at(next_ms);
        self.send_due_unrouted(ctx);
    }

    /// Retransmits all batches for a node after its links are re-established.
    pub(crate) fn repeat_parcels(&mut self, ctx: &mut Context, node: NodeId) {
        let targets: Vec<ShardAddr> = self.outgoing.keys().copied().collect();
        for target in targets.into_iter().filter(|target| target.node == node) {
            self.repeat_parcels_to(ctx, target);
        }
    }

    /// Retransmits all batches for a shard, in a new epoch and with new numbers.
    pub(crate) fn repeat_parcels_to(&mut self, ctx: &mut Context, to: ShardAddr) {
        match self.outgoing.get_mut(&to) {
            Some(outgoing) if ctx.routing.is_up(to.node) => outgoing.restart(ctx),
            Some(outgoing) => outgoing.due_ms = Some(WHEN_TOLD),
            None => {}
        }
    }

    /// Pauses the streams to a node whose links are down.
    pub(crate) fn stop_parcels(&mut self, ctx: &mut Context, node: NodeId) {
        for (to, outgoing) in &mut self.outgoing {
            if to.node == node {
                outgoing.extract(|kept| {
                    kept.stall(ctx, &mut self.completions, &mut self.stalled_size);
                    false
                });
                outgoing.due_ms = Some(WHEN_TOLD);
            }
        }
    }

    /// Removes and returns the batches addressed to the sessions of a lost node.
    pub(crate) fn drop_session_parcels(
        &mut self,
        ctx: &mut Context,
        node: NodeId,
    ) -> Vec<(ShardAddr, Content)> {
        let mut dropped = Vec::new();
        for (to, outgoing) in self.outgoing.iter_mut().filter(|(to, _)| to.node == node) {
            let of_sessions = outgoing.extract(|kept| !follows_leader(&kept.content));
            dropped.extend(of_sessions.into_iter().map(|kept| (*to, kept)));
        }
        let give_back = |(to, kept): (ShardAddr, Kept)| {
            self.release_parcel(ctx, &kept);
            (to, kept.content)
        };
        dropped.into_iter().map(give_back).collect()
    }

    /// Drops all state for a node that was removed from the cluster. Nothing may be in flight to
    /// it.
    pub(crate) fn forget_node(&mut self, node: NodeId) {
        self.outgoing.retain(|to, _| to.node != node);
        self.completions.forget_node(node);
        self.missed.retain(|(at, _), _| at.node != node);
    }

    /// Reroutes the batches for presence owners on a node that has died or restarted, possibly with
    /// a different shard count.
    pub(crate) fn redirect_parcels(&mut self, ctx: &mut Context, node: NodeId) {
        for slot in (0..ctx.settings.slot_count).map(SlotId) {
            let targets: Vec<ShardAddr> = self.outgoing.keys().copied().collect();
            for target in targets.into_iter().filter(|target| target.node == node) {
                self.take_back(ctx, target, slot);
            }
        }
    }

    /// Handles a receipt: the batches up to `number`, and the `later` ones, have reached their
    /// sessions.
    pub(crate) fn on_delivered(
        &mut self,
        ctx: &mut Context,
        by: ShardAddr,
        number: u64,
        later: &[u64],
    ) {
        if let Some(outgoing) = self.outgoing.get_mut(&by) {
            for kept in outgoing.complete(ctx, number, later) {
                self.release_parcel(ctx, &kept);
            }
        }
    }

    /// Handles credit: the batches up to `number` have been received.
    pub(crate) fn on_credit(&mut self, ctx: &mut Context, by: ShardAddr, number: u64) {
        if let Some(outgoing) = self.outgoing.get_mut(&by) {
            outgoing.on_credit(ctx, number);
        }
    }

    /// Periodic work: timeouts, keepalives and cache eviction.
    pub(crate) fn look_after_parcels(&mut self, ctx: &mut Context) {
        self.completions.send_keepalives(ctx);
        // Each cache frees the same fraction of itself.
        let used = self.membership_size();
        let excess = used.saturating_sub(ctx.settings.budget.limit(Queue::Membership));
        let share = |size: usize| used.checked_div(excess).map_or(0, |ratio| size / ratio);
        self.audiences.evict(share(self.audiences.size()), ctx.now.mono_ms);
        for outgoing in self.outgoing.values_mut() {
            outgoing.check_timeout(ctx);
            outgoing.evict_members(ctx, share(outgoing.members_size()));
        }
    }

    /// Bytes of online indexes, and of the member sets that other shards cache for this one.
    pub(crate) fn membership_size(&self) -> usize {
        self.audiences.size() + self.outgoing.values().map(Outgoing::members_size).sum::<usize>()
    }
}
