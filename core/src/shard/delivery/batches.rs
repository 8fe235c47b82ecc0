//! Delivery batches: ordered work for another shard, retained until it has reached the sessions.

use super::{
    Delivery,
    jobs::{Job, Recipients},
    outgoing::Outgoing,
    routes::is_routed,
    unrouted::DeliveryTarget,
};
use crate::{
    memory_budget::Queue,
    model::{
        channel_info::kind::is_pair,
        id::{ChannelId, NodeId, RaftGroupId, ShardAddr},
        message::SharedMessage,
    },
    peer::envelope::{BatchContent, Envelope, Except, Part, Parts},
    shard::{
        context::Context,
        flow::{has_large_payload, is_windowed},
        memory::Charge,
        presence::Presence,
        routing::ON_ROUTE_CHANGE,
        task::{Completion, FanOut, Task},
    },
};

/// A batch that has not been acknowledged yet.
#[derive(Debug)]
pub(super) struct RetainedBatch {
    pub(super) content: BatchContent,
    pub(super) completion: Completion,
    /// The recipients of a push that originates from this shard's own entry. If their presence
    /// owner changes before the push is acknowledged, the new owner must get the message ahead of
    /// later ones.
    pub(super) recipients: Option<(Parts, Except)>,
    /// The time of the first delivery attempt (`Now::clock_ms`).
    pub(super) queued_ms: i64,
    /// `None` for a bulk batch that a channel's window limits.
    pub(super) direct: Option<Charge>,
    /// Set once it has left its channel's window.
    pub(super) stalled: Option<Charge>,
}

/// Excludes newer sessions from a delayed, repeated or rerouted delivery, because they may already
/// have received later messages (G6).
pub(crate) fn exclude_newer_sessions(except: Except, queued_ms: i64) -> Except {
    match except {
        Except::None => Except::Since { ms: queued_ms, sender: None },
        Except::Sender(session) => Except::Since { ms: queued_ms, sender: Some(session) },
        Except::Since { .. } | Except::Outside { .. } => except,
    }
}

/// Whether a channel's window waits for this batch. Its completion is reported immediately, even
/// within a node.
pub(super) fn is_bulk(ctx: &Context, content: &BatchContent) -> bool {
    match content {
        BatchContent::Deliver { message, parts, .. } => {
            Part::is_bulk(parts, ctx.settings.direct_recipients_max) || has_large_payload(message)
        }
        BatchContent::FanOut { message, base, .. } => {
            !is_pair(base.kind) || has_large_payload(message)
        }
        BatchContent::BulkPush { .. }
        | BatchContent::Room(_)
        | BatchContent::Multicast { .. }
        | BatchContent::DeliverCached { .. }
        | BatchContent::Members(_)
        | BatchContent::EvictMembers { .. }
        | BatchContent::FindOnline { .. }
        | BatchContent::FindOnlineCached { .. } => true,
        BatchContent::Push { .. }
        | BatchContent::Kick { .. }
        | BatchContent::CloseSessions { .. }
        | BatchContent::SendBan { .. }
        | BatchContent::DeviceRegistered { .. }
        | BatchContent::SystemAccounts { .. } => false,
    }
}

/// Whether a batch follows the leader of a Raft group. Other batches are for one shard, and are
/// dropped with its node.
pub(super) fn follows_leader(content: &BatchContent) -> bool {
    matches!(content, BatchContent::Deliver { .. } | BatchContent::FanOut { .. })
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
        let (mut local, mut remote) = (Parts::new(), std::mem::take(&mut self.remote_parts));
        for part in parts {
            let waits = self.has_unrouted(part.raft_group);
            match ctx.routing.live_shard_of(part.raft_group).filter(|_| !waits) {
                Some(owner) if owner == ctx.me() => local.push(part.clone()),
                Some(owner) => match remote.iter_mut().find(|(to, _)| *to == owner) {
                    Some((_, parts)) => parts.push(part.clone()),
                    None => remote.push((owner, [part.clone()].into())),
                },
                None => {
                    let to = DeliveryTarget::Uids(part.uids.clone());
                    self.queue_unrouted(
                        ctx,
                        part.raft_group,
                        message.clone(),
                        to,
                        except,
                        completion,
                    );
                }
            }
        }
        if !local.is_empty() {
            self.add_job(ctx, (message.clone(), Recipients::Local(local)), (except, completion));
        }
        for (owner, parts) in remote.drain(..) {
            let message = message.clone();
            self.send_batch(
                ctx,
                owner,
                BatchContent::Deliver { message, parts, except },
                completion,
            );
        }
        self.remote_parts = remote;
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
        let raft_group = base.raft_group(ctx.settings.raft_group_count);
        let waits = self.has_unrouted(raft_group);
        match ctx.routing.live_shard_of(raft_group).filter(|_| !waits) {
            Some(owner) if owner == ctx.me() => {
                self.completions.hold(completion);
                let fan_out = FanOut { message, base, except, completion };
                ctx.tasks.push_back(Task::FanOut(Box::new(fan_out)));
            }
            Some(owner) => {
                self.send_batch(
                    ctx,
                    owner,
                    BatchContent::FanOut { message, base, except },
                    completion,
                );
            }
            None => self.queue_unrouted(
                ctx,
                raft_group,
                message,
                DeliveryTarget::Base(base),
                except,
                completion,
            ),
        }
    }

    /// Sends a batch to another shard.
    pub(crate) fn send_batch(
        &mut self,
        ctx: &mut Context,
        to: ShardAddr,
        content: BatchContent,
        completion: Completion,
    ) {
        self.send_batch_for(ctx, to, content, completion, None);
    }

    /// Sends the part of a message that concerns the sessions of one shard.
    pub(super) fn send_push(
        &mut self,
        ctx: &mut Context,
        to: ShardAddr,
        push: BatchContent,
        job: &Job,
        parts: &[Part],
    ) {
        let is_own = job.completion.is_own_message() && ctx.routing.has_peers();
        let recipients = is_own.then(|| (parts.into(), job.except));
        self.send_batch_for(ctx, to, push, job.completion, recipients);
    }

    fn send_batch_for(
        &mut self,
        ctx: &mut Context,
        to: ShardAddr,
        content: BatchContent,
        completion: Completion,
        recipients: Option<(Parts, Except)>,
    ) {
        let is_for_session = !follows_leader(&content);
        let own = to.node == ctx.settings.node;
        let is_bulk = is_bulk(ctx, &content);
        // Rings are lossless, but after its reply a caller could reach that shard before the batch
        // is processed. So could a multicast.
        let may_be_overtaken = || {
            matches!(completion, Completion::Callers(..) | Completion::SessionsClosed(_))
                || content.message().is_some_and(|message| is_routed(message))
        };
        let is_awaited = is_bulk || (to != ctx.me() && may_be_overtaken());
        let would_overtake = || self.outgoing.get(&to).is_some_and(Outgoing::has_unsent);
        if !is_awaited && (!ctx.routing.has_peers() || (own && is_for_session)) && !would_overtake()
        {
            let content = content.flip_time(ctx.now.clock_ms());
            return ctx.send_to(to, Envelope::DeliveryBatch { receipt: None, content });
        }
        let peer = ctx.routing.peer(to.node);
        if is_for_session && !own && peer.is_none_or(|peer| peer.dead) {
            return self.miss_content(ctx, to, content);
        }
        self.completions.hold(completion);
        let has_window = if let BatchContent::Multicast { multicast, .. } = &content {
            multicast.parts.len() > 2
                || is_windowed(&multicast.message, Part::count(&multicast.parts))
        } else {
            is_bulk
        };
        let direct = (!has_window).then(|| ctx.memory.direct.charge(content.size()));
        self.retained_count += 1;
        let begin = ctx.next_number();
        let outgoing = self.outgoing.entry(to).or_insert_with(|| Outgoing::new(to, begin));
        let queued_ms = ctx.now.clock_ms();
        let mut retained =
            RetainedBatch { content, completion, recipients, queued_ms, direct, stalled: None };
        if !own && !peer.is_some_and(|peer| peer.up) {
            outgoing.due_ms = Some(ON_ROUTE_CHANGE);
            retained.stall(ctx, &mut self.completions);
        }
        outgoing.push(ctx, retained);
    }

    /// Accounts for a batch that is no longer retained.
    pub(super) fn release_batch(&mut self, ctx: &mut Context, retained: &RetainedBatch) {
        self.retained_count -= 1;
        self.completions.release(ctx, retained.completion);
    }

    /// Retransmits the batches whose retry is due.
    pub(crate) fn send_due_batches(&mut self, ctx: &mut Context) {
        let now = ctx.now.mono_ms;
        let (mut due, mut next_ms) = (Vec::new(), ON_ROUTE_CHANGE);
        for (to, outgoing) in &self.outgoing {
            match outgoing.due_ms {
                Some(due_ms) if due_ms <= now => due.push(*to),
                Some(due_ms) => next_ms = next_ms.min(due_ms),
                None => {}
            }
        }
        for to in due {
            self.retransmit_to_shard(ctx, to);
        }
        ctx.routing.schedule_retry(next_ms);
        self.send_due_unrouted(ctx);
    }

    /// Retransmits all batches for a node after its links are re-established.
    pub(crate) fn retransmit_to_node(&mut self, ctx: &mut Context, node: NodeId) {
        let targets: Vec<ShardAddr> = self.outgoing.keys().copied().collect();
        for target in targets.into_iter().filter(|target| target.node == node) {
            self.retransmit_to_shard(ctx, target);
        }
    }

    /// Retransmits all batches for a shard, in a new epoch and with new numbers.
    pub(crate) fn retransmit_to_shard(&mut self, ctx: &mut Context, to: ShardAddr) {
        match self.outgoing.get_mut(&to) {
            Some(outgoing) if ctx.routing.is_up(to.node) => outgoing.restart(ctx),
            Some(outgoing) => {
                // The other direction may be up already, and a receipt could cover batches whose
                // `NotOwner` was lost.
                outgoing.end_epoch();
                outgoing.due_ms = Some(ON_ROUTE_CHANGE);
            }
            None => {}
        }
    }

    /// Pauses the streams to a node whose links are down.
    pub(crate) fn pause_batches(&mut self, ctx: &mut Context, node: NodeId) {
        for (to, outgoing) in &mut self.outgoing {
            if to.node == node {
                outgoing.extract(|retained| {
                    retained.stall(ctx, &mut self.completions);
                    false
                });
                outgoing.due_ms = Some(ON_ROUTE_CHANGE);
            }
        }
    }

    /// Removes and returns the batches addressed to the sessions of a lost node.
    pub(crate) fn drop_session_batches(
        &mut self,
        ctx: &mut Context,
        node: NodeId,
    ) -> Vec<(ShardAddr, BatchContent)> {
        let mut dropped = Vec::new();
        for (to, outgoing) in self.outgoing.iter_mut().filter(|(to, _)| to.node == node) {
            let for_sessions = outgoing.extract(|retained| !follows_leader(&retained.content));
            dropped.extend(for_sessions.into_iter().map(|retained| (*to, retained)));
        }
        let release = |(to, retained): (ShardAddr, RetainedBatch)| {
            self.release_batch(ctx, &retained);
            (to, retained.content)
        };
        dropped.into_iter().map(release).collect()
    }

    /// Drops all state for a node that was removed from the cluster. Nothing may be in flight to
    /// it.
    pub(crate) fn forget_node(&mut self, node: NodeId) {
        self.outgoing.retain(|to, _| to.node != node);
        self.completions.forget_node(node);
        self.clearances.forget_node(node);
        self.missed.retain(|source, _| source.at.node != node);
    }

    /// Reroutes the batches for presence owners on a node that has died or restarted, possibly with
    /// a different shard count.
    pub(crate) fn reroute_batches(&mut self, ctx: &mut Context, node: NodeId) {
        for raft_group in (0..ctx.settings.raft_group_count).map(RaftGroupId) {
            let targets: Vec<ShardAddr> = self.outgoing.keys().copied().collect();
            for target in targets.into_iter().filter(|target| target.node == node) {
                self.reclaim(ctx, target, raft_group);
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
            for retained in outgoing.complete(ctx, number, later) {
                self.release_batch(ctx, &retained);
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
    pub(crate) fn housekeeping(&mut self, ctx: &mut Context, presence: &Presence) {
        if self.clearances.is_watched() {
            self.update_clearance(ctx, presence);
        }
        self.completions.send_keepalives(ctx);
        // Each cache frees the same fraction of itself.
        let used = self.membership_size();
        let excess = used.saturating_sub(ctx.settings.budget.limit(Queue::Membership));
        let share = |size: usize| used.checked_div(excess).map_or(0, |ratio| size / ratio);
        self.online_indexes.evict(share(self.online_indexes.size()), ctx.now.mono_ms);
        self.local_members.evict(share(self.local_members.size()), ctx.now.mono_ms);
        self.completions.routes.expire(ctx.now.mono_ms);
        for outgoing in self.outgoing.values_mut() {
            outgoing.check_timeout(ctx);
            outgoing.evict_members(ctx, share(outgoing.members_size()));
        }
    }

    /// Bytes of online indexes, and of the member sets that other shards cache for this one.
    pub(crate) fn membership_size(&self) -> usize {
        self.online_indexes.size()
            + self.local_members.size()
            + self.outgoing.values().map(Outgoing::members_size).sum::<usize>()
    }
}
