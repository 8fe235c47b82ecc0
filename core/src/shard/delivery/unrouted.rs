//! Deliveries to Raft groups whose leader has changed or is unknown. They are reclaimed, queued,
//! and sent to the next leader ahead of any later delivery.

use std::sync::Arc;

use super::{
    Delivery,
    batches::{RetainedBatch, exclude_newer_sessions, follows_leader},
};
use crate::{
    model::{
        id::{ChannelId, NodeId, RaftGroupId, ShardAddr},
        message::{Message, SharedMessage},
    },
    peer::envelope::{BatchContent, Envelope, Epoch, Except, Part, Receipt, Uids},
    settings::Settings,
    shard::{
        context::Context,
        invariants::Audit,
        memory::{BudgetQueue, Budgeted, Memory},
        routing::{RETENTION_MS, RETRY_MS, RETRY_MS_MAX},
        task::Completion,
    },
};

/// Queue limits per Raft group, in messages and in bytes.
const COUNT_MAX: usize = 8_192;
const SIZE_MAX: usize = 8 << 20;
/// A full queue applies backpressure for as long as a failover may take, before its sessions are
/// closed.
const FAILOVER_MS: u64 = 5_000;
/// Small chats have no window, so they can keep a full queue growing meanwhile.
const FAILOVER_COUNT_MAX: usize = 8 * COUNT_MAX;

/// A delivery whose presence owner is unknown, or a fan-out whose base channel has no leader.
#[derive(Debug)]
struct Unrouted {
    message: SharedMessage,
    to: DeliveryTarget,
    except: Except,
    completion: Completion,
    since_ms: u64,
    size: usize,
}

impl Budgeted for Unrouted {
    fn size(&self) -> usize {
        self.size
    }
}

#[derive(Debug)]
pub(super) enum DeliveryTarget {
    Uids(Uids),
    Base(ChannelId),
}

/// The deliveries waiting for one Raft group's leader, in order.
#[derive(Debug)]
pub(super) struct UnroutedQueue(BudgetQueue<Unrouted>);

impl DeliveryTarget {
    /// The size in bytes, excluding memory shared with the preceding target.
    fn size(&self, before: Option<&Self>) -> usize {
        match (self, before) {
            (Self::Uids(Uids::List(uids)), Some(Self::Uids(Uids::List(same))))
                if Arc::ptr_eq(uids, same) =>
            {
                0
            }
            // Shared with the channel.
            (Self::Uids(Uids::Set(_)), _) => 0,
            (Self::Uids(uids), _) => uids.size(),
            (Self::Base(base), _) => base.id.len(),
        }
    }
}

impl UnroutedQueue {
    fn new(memory: &Memory) -> Self {
        Self(BudgetQueue::new(&memory.unrouted))
    }

    /// Adds a delivery and sets its size.
    fn push(&mut self, unrouted: Unrouted) {
        let size = unrouted.message.size() + unrouted.to.size(self.0.back().map(|last| &last.to));
        self.0.push_back(Unrouted { size, ..unrouted });
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    fn is_full(&self, settings: &Settings) -> bool {
        self.0.len() > settings.capped(COUNT_MAX) || self.0.size() > SIZE_MAX
    }

    /// Whether the oldest delivery has timed out, or the queue exceeds its own limit by more than the
    /// budget.
    fn should_drop(&self, settings: &Settings, now_ms: u64) -> bool {
        let timeout_ms = if self.is_full(settings) { FAILOVER_MS } else { RETENTION_MS };
        // What replaced an earlier queue holds nothing back, and never expires.
        let mut expiring = self
            .0
            .iter()
            .filter(|one| !one.message.is_resync() || one.completion != Completion::None);
        self.0.size().saturating_sub(SIZE_MAX) > self.0.account().limit()
            || self.0.len() > FAILOVER_COUNT_MAX
            || expiring.next().is_some_and(|first| first.since_ms + timeout_ms <= now_ms)
    }

    /// Records its holds, and returns its bytes.
    pub(super) fn audit(&self, audit: &mut Audit) -> usize {
        audit.holds.extend(self.0.iter().map(|unrouted| unrouted.completion));
        self.0.audit()
    }
}

impl Delivery {
    /// Reroutes a delivery whose target Raft group this shard does not lead.
    pub(super) fn reroute(
        &mut self,
        ctx: &mut Context,
        raft_group: RaftGroupId,
        message: SharedMessage,
        to: DeliveryTarget,
        except: Except,
        completion: Completion,
    ) {
        match completion {
            Completion::Batch(receipt) => self.return_to_sender(ctx, receipt, vec![raft_group]),
            Completion::None
            | Completion::Entry(..)
            | Completion::Message(_)
            | Completion::Routed { .. }
            | Completion::Callers(..)
            | Completion::SessionsClosed(_) => {
                self.queue_unrouted(ctx, raft_group, message, to, except, completion);
            }
        }
    }

    pub(super) fn return_to_sender(
        &mut self,
        ctx: &mut Context,
        receipt: Receipt,
        raft_groups: Vec<RaftGroupId>,
    ) {
        let Receipt { from, epoch, number, .. } = receipt;
        for raft_group in &raft_groups {
            self.returned.insert((*raft_group, from), epoch);
            ctx.send_leader_hint(*raft_group, from);
        }
        let by = ctx.me();
        ctx.send_to(from, Envelope::NotOwner { by, epoch, number, raft_groups });
    }

    /// Called before the pushes for a dead node are dropped. Where this shard has lost its lease
    /// since, another presence owner may reach those sessions, and must get their messages first.
    pub(crate) fn return_unleased(&mut self, ctx: &mut Context, dead: NodeId) {
        let streams = self.outgoing.iter().filter(|(to, _)| to.node == dead);
        let batches = streams.flat_map(|(_, outgoing)| outgoing.retained());
        let dropped = batches.filter(|retained| !follows_leader(&retained.content));
        let Some(oldest_ms) = dropped.map(|retained| retained.queued_ms).min() else { return };
        for raft_group in (0..ctx.settings.raft_group_count).map(RaftGroupId) {
            let has_led = ctx.leads(raft_group)
                || self.resigned_ms.get(&raft_group).is_some_and(|ms| *ms >= oldest_ms);
            if has_led && !(ctx.is_presence_owner(raft_group) && ctx.has_lease(raft_group)) {
                self.leave_raft_group(ctx, raft_group);
                for receipt in self.completions.oldest_incomplete() {
                    self.return_to_sender(ctx, receipt, vec![raft_group]);
                }
            }
        }
    }

    /// Handles a returned batch: reroutes it and all later deliveries to these Raft groups.
    pub(crate) fn on_not_owner(
        &mut self,
        ctx: &mut Context,
        by: ShardAddr,
        epoch: Epoch,
        raft_groups: &[RaftGroupId],
    ) {
        let incarnation = ctx.incarnation;
        let Some(outgoing) = self.outgoing.get_mut(&by) else {
            return;
        };
        if epoch != (Epoch { incarnation, count: outgoing.epoch }) {
            return;
        }
        let due_ms = ctx.now.mono_ms + RETRY_MS;
        outgoing.due_ms = Some(outgoing.due_ms.map_or(due_ms, |due| due.min(due_ms)));
        ctx.routing.schedule_retry(due_ms);
        for raft_group in raft_groups {
            self.reclaim(ctx, by, *raft_group);
            if ctx.routing.shard_of(*raft_group) != Some(by) {
                self.send_unrouted(ctx, *raft_group);
            }
        }
    }

    /// After a leader change, reclaims a Raft group's unacknowledged batches for the new leader.
    pub(crate) fn reclaim_batches(&mut self, ctx: &mut Context, raft_group: RaftGroupId) {
        let owner = ctx.routing.shard_of(raft_group);
        let targets: Vec<ShardAddr> = self.outgoing.keys().copied().collect();
        for target in targets {
            if owner != Some(target) {
                self.reclaim(ctx, target, raft_group);
            }
        }
    }

    pub(super) fn reclaim(
        &mut self,
        ctx: &mut Context,
        target: ShardAddr,
        raft_group: RaftGroupId,
    ) {
        let raft_group_count = ctx.settings.raft_group_count;
        let Some(outgoing) = self.outgoing.get_mut(&target) else {
            return;
        };
        let mut taken = Vec::new();
        let empty = outgoing.extract(|retained| {
            let RetainedBatch { content, completion, queued_ms, .. } = retained;
            match content {
                BatchContent::Deliver { message, parts, except } => {
                    for part in parts.iter().filter(|part| part.raft_group == raft_group) {
                        let to = DeliveryTarget::Uids(part.uids.clone());
                        taken.push((
                            message.clone(),
                            to,
                            exclude_newer_sessions(*except, *queued_ms),
                            *completion,
                        ));
                    }
                    parts.retain(|part| part.raft_group != raft_group);
                    parts.is_empty()
                }
                BatchContent::FanOut { message, base, except }
                    if base.raft_group(raft_group_count) == raft_group =>
                {
                    let to = DeliveryTarget::Base(base.clone());
                    taken.push((
                        message.clone(),
                        to,
                        exclude_newer_sessions(*except, *queued_ms),
                        *completion,
                    ));
                    true
                }
                BatchContent::FanOut { .. }
                | BatchContent::Push { .. }
                | BatchContent::Kick { .. }
                | BatchContent::CloseSessions { .. }
                | BatchContent::SendBan { .. }
                | BatchContent::DeviceRegistered { .. }
                | BatchContent::SystemAccounts { .. }
                | BatchContent::BulkPush { .. }
                | BatchContent::Room(_)
                | BatchContent::Multicast { .. }
                | BatchContent::DeliverCached { .. }
                | BatchContent::Members(_)
                | BatchContent::EvictMembers { .. }
                | BatchContent::FindOnline { .. }
                | BatchContent::FindOnlineCached { .. } => false,
            }
        });
        for (message, to, except, completion) in taken {
            self.queue_unrouted(ctx, raft_group, message, to, except, completion);
        }
        for retained in empty {
            self.release_batch(ctx, &retained);
        }
    }

    /// Called when this shard loses presence ownership. Unacknowledged or missed pushes from its
    /// own entries also go to the next owner, ahead of any later delivery.
    pub(crate) fn reclaim_pushes(&mut self, ctx: &mut Context, raft_group: RaftGroupId) {
        let mut taken = Vec::new();
        for outgoing in self.outgoing.values_mut() {
            outgoing.extract(|retained| {
                if let BatchContent::Push { message, .. } | BatchContent::BulkPush { message, .. } =
                    &retained.content
                    && let Some((parts, except)) = &mut retained.recipients
                    && let Some(position) =
                        parts.iter().position(|part| part.raft_group == raft_group)
                {
                    let (uids, except) = (
                        parts.swap_remove(position).uids,
                        exclude_newer_sessions(*except, retained.queued_ms),
                    );
                    taken.push((message.clone(), uids, except, retained.completion));
                }
                false
            });
        }
        let missed = self.completions.pending_closes.take_entries(raft_group);
        taken.extend(
            missed.iter().map(|one| {
                (one.message.clone(), one.part.uids.clone(), one.except, one.completion)
            }),
        );
        // One message may have been pushed to several shards. Restore seq order within each
        // channel.
        taken.sort_by_key(|(message, ..)| (message.seq, message.id));
        taken.dedup_by(|a, b| Arc::ptr_eq(&a.0, &b.0) && a.1 == b.1 && a.2.node() == b.2.node());
        for (message, uids, except, completion) in taken {
            self.queue_unrouted(
                ctx,
                raft_group,
                message,
                DeliveryTarget::Uids(uids),
                except,
                completion,
            );
        }
        for one in missed {
            self.completions.release(ctx, one.completion);
        }
    }

    pub(super) fn queue_unrouted(
        &mut self,
        ctx: &mut Context,
        raft_group: RaftGroupId,
        message: SharedMessage,
        to: DeliveryTarget,
        except: Except,
        completion: Completion,
    ) {
        // A leaderless Raft group must not close the window of every channel that has a member in
        // it.
        let queue = self.unrouted.get(&raft_group);
        let completion = if queue.is_some_and(|queue| queue.is_full(&ctx.settings)) {
            completion
        } else {
            self.completions.outside_window(ctx, &message, completion)
        };
        self.completions.hold(completion);
        let except = exclude_newer_sessions(except, ctx.now.clock_ms());
        let unrouted =
            Unrouted { message, to, except, completion, since_ms: ctx.now.mono_ms, size: 0 };
        self.unrouted
            .entry(raft_group)
            .or_insert_with(|| UnroutedQueue::new(&ctx.memory))
            .push(unrouted);
        self.expire_unrouted(ctx, raft_group);
        ctx.routing.schedule_retry(ctx.now.mono_ms + RETRY_MS);
    }

    /// Drops a queue that has overflowed or timed out. The affected sessions are closed, so that
    /// their clients resync.
    fn expire_unrouted(&mut self, ctx: &mut Context, raft_group: RaftGroupId) {
        if !self
            .unrouted
            .get(&raft_group)
            .is_some_and(|queue| queue.should_drop(&ctx.settings, ctx.now.mono_ms))
        {
            return;
        }
        // The rest is for the same sessions. Dropping it too closes them once rather than once per message.
        let lost = self.unrouted.swap_remove(&raft_group);
        for unrouted in lost.iter().flat_map(|lost| lost.0.iter()) {
            ctx.metrics.shed += 1;
            self.completions.release(ctx, unrouted.completion);
        }
        for shard in ctx.routing.shards_known() {
            self.mark_missed(ctx, shard, Vec::new(), vec![raft_group]);
        }
        // Later messages can overtake those requests, but not this one.
        let everyone = DeliveryTarget::Uids(Vec::new().into());
        self.queue_unrouted(
            ctx,
            raft_group,
            Message::resync(),
            everyone,
            Except::None,
            Completion::None,
        );
    }

    /// Retries all unrouted deliveries.
    pub(super) fn send_due_unrouted(&mut self, ctx: &mut Context) {
        let raft_groups: Vec<RaftGroupId> = self.unrouted.keys().copied().collect();
        for raft_group in raft_groups {
            self.send_unrouted(ctx, raft_group);
            self.expire_unrouted(ctx, raft_group);
        }
        if !self.unrouted.is_empty() {
            ctx.routing.schedule_retry(ctx.now.mono_ms + RETRY_MS_MAX);
        }
    }

    /// Sends a Raft group's unrouted deliveries, if its leader is now known.
    pub(crate) fn send_unrouted(&mut self, ctx: &mut Context, raft_group: RaftGroupId) {
        if ctx.routing.live_shard_of(raft_group).is_none() {
            return;
        }
        let Some(UnroutedQueue(mut waiting)) = self.unrouted.swap_remove(&raft_group) else {
            return;
        };
        while let Some(Unrouted { message, to, except, completion, .. }) = waiting.pop_front() {
            match to {
                DeliveryTarget::Uids(uids) => {
                    self.deliver_parts(
                        ctx,
                        &message,
                        &[Part { raft_group, uids }],
                        except,
                        completion,
                    );
                }
                DeliveryTarget::Base(base) => {
                    self.deliver_to_base(ctx, message, base, except, completion)
                }
            }
            self.completions.release(ctx, completion);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        memory_budget::Budget,
        model::{id::Name, message::Message},
    };

    #[test]
    fn queue_limit_counts_recipient_lists() {
        let uid: Name = "u".repeat(4_096).into();
        let list = || -> Arc<[Name]> { vec![uid.clone(); 256].into() };
        let waiting = |next: &dyn Fn() -> Arc<[Name]>| {
            let mut queue = UnroutedQueue::new(&Memory::new(Budget::default()));
            for _ in 0..100 {
                queue.push(Unrouted {
                    message: Arc::new(Message::example()),
                    to: DeliveryTarget::Uids(Uids::List(next())),
                    except: Except::None,
                    completion: Completion::None,
                    since_ms: 0,
                    size: 0,
                });
                if queue.should_drop(&Settings::default(), FAILOVER_MS) {
                    return queue.len() - 1;
                }
            }
            queue.len()
        };
        assert_eq!(waiting(&list), 7, "each list takes 1 MiB");
        let members = list();
        assert_eq!(waiting(&|| members.clone()), 100, "a shared list counts once");
    }
}
