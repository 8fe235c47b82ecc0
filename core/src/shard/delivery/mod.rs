//! Delivery: from a stored message to the connections of its recipients.
//!
//! ```text
//! channel's shard ──Deliver──► recipients' presence owners ──Push──► shards of their sessions
//!        ◄────────────Delivered────────────┘ ◄─────────────Delivered──────────┘
//! ```
//! Every hop preserves a channel's message order, so each connection receives messages in seq order
//! (G6). Work for another shard travels as a delivery batch (`batches`). The sender retains it
//! until it has reached the sessions, and retransmits or reroutes it after a link failure or leader
//! change. Each batch is acknowledged independently of earlier ones; otherwise two shards
//! exchanging deliveries and pushes would deadlock.
//!
//! A large group's messages bypass the presence owners (`multicast`, `routes`).
//!
//! On a node without peers, batches with small direct messages are not numbered.
//!
//! docs/internals/delivery.md explains why no session misses a message (G8).

mod batches;
mod clearance;
mod completion;
mod invariants;
mod jobs;
mod local_members;
mod lookup;
mod member_cache;
mod missed;
mod multicast;
mod online_index;
mod outgoing;
mod pacing;
mod pending_close;
mod pushes;
mod receipts;
mod routes;
mod stalled;
mod unrouted;

use std::{collections::VecDeque, sync::Arc};

use self::{
    batches::exclude_newer_sessions,
    clearance::Clearances,
    jobs::{Job, Jobs, Recipients},
    local_members::LocalMembers,
    missed::Missed,
    multicast::Arrival,
    online_index::OnlineIndexes,
    outgoing::Outgoing,
    pacing::Pacing,
    pushes::Push,
    unrouted::{DeliveryTarget, UnroutedQueue},
};
pub(crate) use self::{completion::Completions, missed::ShardIncarnation, pacing::ClientOutput};
use super::{
    cache::StateCache,
    context::Context,
    flow::{self, FairQueue},
    schedule::Status,
    task::{Completion, FanOut, PendingDelivery, RoomTask, Task},
};
use crate::{
    model::{
        channel_info::kind::{self, is_pair},
        id::{ChannelId, ConnId, RaftGroupId, ShardAddr, pair_of},
        message::SharedMessage,
    },
    peer::envelope::{
        BatchContent, Conns, DeliveryPlan, Epoch, Except, Multicast, Part, Parts, Receipt,
    },
    util::{map::Map, warning::Warning},
};

/// Direct messages that may be queued; with more, the shard stops proposing.
const JOBS_MAX: usize = 65_536;

/// All in-flight deliveries. Independent of how messages are stored.
#[derive(Debug, Default)]
pub(crate) struct Delivery {
    /// Messages for users that this shard leads.
    jobs: Jobs,
    online_indexes: OnlineIndexes,
    /// Multicasts for the sessions of this shard.
    arrivals: FairQueue<ChannelId, Arrival>,
    local_members: LocalMembers,
    /// Messages for many connections of this shard.
    pushes: FairQueue<ChannelId, Push>,
    pacing: Pacing,
    /// The number of queued pushes that no window waits for.
    untracked_pushes: usize,
    /// The remaining budget of direct-message recipients in this turn.
    recipients_left: usize,
    /// Jobs for Raft groups whose presence is not complete yet.
    held: Map<RaftGroupId, VecDeque<Job>>,
    /// Reusable buffers: local connections, remote connections, and recipients by presence owner.
    targets: Vec<ConnId>,
    remote_targets: Map<ShardAddr, Conns>,
    remote_parts: Vec<(ShardAddr, Parts)>,
    pub(crate) completions: Completions,
    /// Delivery batches by destination shard.
    outgoing: Map<ShardAddr, Outgoing>,
    /// Deliveries to Raft groups with no known leader.
    unrouted: Map<RaftGroupId, UnroutedQueue>,
    /// By Raft group and sender: the epoch up to which batches are returned.
    returned: Map<(RaftGroupId, ShardAddr), Epoch>,
    /// When this shard last stepped down in each Raft group (`Now::clock_ms`).
    pub(crate) resigned_ms: Map<RaftGroupId, i64>,
    /// Sessions on unreachable shards that have missed pushes.
    missed: Map<ShardIncarnation, Missed>,
    pub(crate) clearances: Clearances,
    /// The number of batches in `outgoing`.
    retained_count: usize,
}

impl Delivery {
    pub(crate) fn begin_step(&mut self, ctx: &Context) {
        self.recipients_left = ctx.settings.capped(lookup::RECIPIENTS_PER_STEP_MAX);
    }

    /// Whether messages wait for a session lookup.
    #[inline]
    pub(crate) fn has_jobs(&self) -> bool {
        self.jobs.len() > 0
    }

    #[inline]
    pub(crate) fn has_multicasts(&self) -> bool {
        !self.arrivals.is_empty()
    }

    /// Whether messages wait to be written in slices.
    #[inline]
    pub(crate) fn has_pushes(&self) -> bool {
        !self.pushes.is_empty()
    }

    /// Whether the backlog is large enough to apply backpressure to senders.
    pub(crate) fn is_overloaded(&self, ctx: &Context) -> bool {
        self.jobs.direct_count() + self.untracked_pushes > ctx.settings.capped(JOBS_MAX)
            || ctx.memory.direct.is_full()
    }

    #[inline]
    pub(crate) fn report(&self, ctx: &Context, status: &mut Status) {
        let Self {
            jobs,
            online_indexes: _,
            arrivals,
            local_members: _,
            pushes,
            pacing,
            untracked_pushes: _,
            recipients_left: _,
            held: _,
            targets: _,
            remote_targets: _,
            remote_parts: _,
            completions,
            outgoing: _,
            unrouted,
            returned: _,
            resigned_ms: _,
            missed: _,
            // Only events can clear a node, and housekeeping follows them.
            clearances: _,
            retained_count,
        } = self;
        status.has_work |= jobs.len() + arrivals.len() > 0 || completions.has_urgent_receipts();
        if pacing.resume_ms > ctx.now.mono_ms {
            status.wake_at(Some(pacing.resume_ms));
        } else {
            status.has_work |= !pushes.is_empty();
        }
        status.wake_at(self.receipts_due_ms());
        status.needs_housekeeping_if(|| *retained_count > 0 || !unrouted.is_empty());
        // Unrouted deliveries do not count, so that a leaderless Raft group does not affect the others.
        status.delays_shutdown_if(|| {
            jobs.len() + arrivals.len() + pushes.len() > 0
                || (*retained_count > 0 && !ctx.is_draining_in_minority())
        });
    }

    /// Bytes of the messages that wait to be written to many connections.
    pub(crate) fn pushes_size(&self) -> usize {
        self.pushes.iter().map(Push::size).sum()
    }

    /// The numbers of queued local deliveries, and of retained batches and unrouted deliveries.
    pub(crate) fn counts(&self) -> (usize, usize) {
        let unrouted: usize = self.unrouted.values().map(UnroutedQueue::len).sum();
        (self.jobs.len() + self.arrivals.len() + self.pushes.len(), self.retained_count + unrouted)
    }

    /// Whether deliveries to this Raft group are waiting for a leader. Later ones must not overtake
    /// them.
    fn has_unrouted(&self, raft_group: RaftGroupId) -> bool {
        !self.unrouted.is_empty() && self.unrouted.contains_key(&raft_group)
    }

    /// Delivers a stored or transient message to its `recipients`, or to its channel's recipients
    /// if that is `None`.
    pub(crate) fn deliver(
        &mut self,
        ctx: &mut Context,
        cache: &mut StateCache,
        pending: PendingDelivery,
        completion: Completion,
    ) {
        let message = &pending.message;
        let count = match &pending.recipients {
            Some(plan) => Part::count(plan),
            None if is_pair(message.channel.kind) => 2,
            None => cache
                .loaded_channel(&message.channel)
                .map_or(flow::UNKNOWN_RECIPIENTS, |channel| channel.recipient_estimate()),
        };
        if !flow::is_windowed(message, count) {
            return self.route(ctx, cache, pending, completion);
        }
        let completion = self.completions.enter_window(ctx, message, count, completion);
        self.route(ctx, cache, pending, completion);
        self.completions.release(ctx, completion);
    }

    fn route(
        &mut self,
        ctx: &mut Context,
        cache: &mut StateCache,
        pending: PendingDelivery,
        completion: Completion,
    ) {
        let PendingDelivery { message, recipients, except } = pending;
        let group_count = ctx.settings.raft_group_count;
        let plan = match recipients {
            Some(plan) => plan,
            None => match message.channel.command_base() {
                Some(base) => return self.deliver_to_base(ctx, message, base, except, completion),
                None => match cache.loaded_channel(&message.channel) {
                    Some(channel) => channel.plan(&ctx.settings),
                    None if is_pair(message.channel.kind) => {
                        Part::plan(pair_of(&message.channel.id), group_count)
                    }
                    // The message was applied as a follower, and its channel has since been
                    // evicted.
                    None => {
                        let base = message.channel.clone();
                        let fan_out = FanOut { message, base, except, completion };
                        return self.fan_out(ctx, cache, fan_out);
                    }
                },
            },
        };
        if plan.is_empty() {
            warn_no_recipients(ctx, &message);
        }
        self.deliver_plan(ctx, &message, &plan, except, completion);
    }

    /// Delivers to the recipients of a channel that may need loading: the message's own, or a
    /// command message's base channel.
    pub(crate) fn fan_out(&mut self, ctx: &mut Context, cache: &mut StateCache, fan_out: FanOut) {
        let FanOut { message, base, except, completion } = fan_out;
        let group_count = ctx.settings.raft_group_count;
        let raft_group = base.raft_group(group_count);
        if !ctx.is_presence_owner(raft_group) {
            return self.reroute(
                ctx,
                raft_group,
                message,
                DeliveryTarget::Base(base),
                except,
                completion,
            );
        }
        let plan = if is_pair(base.kind) {
            Part::plan(pair_of(&base.id), group_count)
        } else {
            let again = || {
                let (message, base) = (message.clone(), base.clone());
                Task::FanOut(Box::new(FanOut { message, base, except, completion }))
            };
            match cache.channel(ctx, &base, again) {
                Some(channel) => channel.plan(&ctx.settings),
                None => return self.completions.hold(completion),
            }
        };
        self.deliver_plan(ctx, &message, &plan, except, completion);
        // A redelivery looks like a delayed first delivery, so the viewers' shards deduplicate.
        if base.kind == kind::LIVE && message.channel != base {
            self.completions.hold(completion);
            let (room, message, sender) = (base.clone(), message.clone(), except.sender());
            ctx.queue_room_task(RoomTask::Publish { room, message, sender, completion });
        }
        if message.is_stored() && message.channel != base {
            ctx.tasks.push_back(Task::CommandDelivered { base, seq: message.seq });
        }
    }

    /// Delivers through the presence owners, with a fast path if this shard is the only one.
    fn deliver_to_owners(
        &mut self,
        ctx: &mut Context,
        message: &SharedMessage,
        plan: &DeliveryPlan,
        (except, completion): (Except, Completion),
    ) {
        let is_here = |part: &Part| {
            ctx.is_presence_owner(part.raft_group) && !self.has_unrouted(part.raft_group)
        };
        if plan.iter().all(is_here) {
            self.add_job(
                ctx,
                (message.clone(), Recipients::Whole(plan.clone())),
                (except, completion),
            );
        } else {
            self.deliver_parts(ctx, message, plan, except, completion);
        }
    }

    /// Queues a message for users whose presence this shard should own. Sessions that start during
    /// a bulk delivery get the message by syncing.
    fn add_job(
        &mut self,
        ctx: &Context,
        (message, parts): (SharedMessage, Recipients),
        (except, completion): (Except, Completion),
    ) {
        self.completions.hold(completion);
        let is_bulk = Part::is_bulk(&parts, ctx.settings.direct_recipients_max)
            || flow::has_large_payload(&message);
        let except =
            if is_bulk { exclude_newer_sessions(except, ctx.now.clock_ms()) } else { except };
        self.jobs.push(Job { message, parts, part: 0, is_bulk, except, completion });
    }

    // ---- presence and leadership changes ----

    /// Resumes the jobs that waited for a Raft group's presence, ahead of all later jobs.
    pub(crate) fn release_held(&mut self, raft_group: RaftGroupId) {
        if let Some(held) = self.held.swap_remove(&raft_group) {
            self.jobs.prepend(held);
        }
    }

    /// Reroutes a Raft group's queued deliveries, ahead of any later ones. Called when this shard
    /// steps down, or learns of a leader with a higher term before its replica does.
    pub(crate) fn leave_raft_group(&mut self, ctx: &mut Context, raft_group: RaftGroupId) {
        self.online_indexes.forget_raft_group(raft_group);
        self.reclaim_pushes(ctx, raft_group);
        for job in self.held.swap_remove(&raft_group).unwrap_or_default() {
            let job = self.reroute_job(ctx, job, raft_group);
            self.completions.release(ctx, job.completion);
        }
        for mut job in self.jobs.take() {
            if job.has_part(raft_group) {
                job = self.reroute_job(ctx, job, raft_group);
            }
            if job.is_done() {
                self.completions.release(ctx, job.completion);
            } else {
                self.jobs.push(job);
            }
        }
    }

    /// Reroutes a job's recipients in the given Raft group, and returns the rest of the job.
    fn reroute_job(&mut self, ctx: &mut Context, mut job: Job, raft_group: RaftGroupId) -> Job {
        let left = job.remaining().iter();
        let (rerouted, rest): (Parts, Parts) =
            left.cloned().partition(|part| part.raft_group == raft_group);
        (job.parts, job.part) = (Recipients::Local(rest), 0);
        for part in rerouted {
            let (message, to) = (job.message.clone(), DeliveryTarget::Uids(part.uids));
            self.reroute(ctx, part.raft_group, message, to, job.except, job.completion);
        }
        job
    }

    // ---- incoming batches ----

    /// Accepts a batch if it is next in sequence. The caller must process the content and then
    /// release the completion.
    pub(crate) fn accept_batch(
        &mut self,
        ctx: &mut Context,
        receipt: Option<Receipt>,
        content: BatchContent,
    ) -> Option<(BatchContent, Completion)> {
        let content = content.allow_for_drift().flip_time(ctx.now.clock_ms());
        match receipt {
            None => Some((content, Completion::None)),
            Some(receipt) if self.completions.accept(ctx, &receipt, &content) => {
                let completion = Completion::Batch(receipt);
                let content = self.resolve_members(ctx, receipt, content);
                if content.is_none() {
                    self.completions.release(ctx, completion);
                }
                Some((content?, completion))
            }
            Some(_) => None,
        }
    }

    /// Applies updates of the member cache, and replaces references to it. `None`: nothing is left to do. A reference
    /// to an unknown version is returned to its sender, which restarts the stream.
    fn resolve_members(
        &mut self,
        ctx: &mut Context,
        receipt: Receipt,
        content: BatchContent,
    ) -> Option<BatchContent> {
        match content {
            BatchContent::Members(delta) => {
                self.completions.members_from(receipt.from)?.apply(*delta)
            }
            BatchContent::EvictMembers { channels } => {
                let cache = self.completions.members_from(receipt.from)?;
                channels.iter().for_each(|channel| cache.forget(channel));
            }
            BatchContent::DeliverCached { message, sets, except } => {
                let cache = self.completions.members_from(receipt.from)?;
                match sets.iter().map(|set| cache.get(&message.channel, *set)).collect() {
                    Some(parts) => return Some(BatchContent::Deliver { message, parts, except }),
                    None => self.return_to_sender(
                        ctx,
                        receipt,
                        sets.iter().map(|set| set.raft_group).collect(),
                    ),
                }
            }
            BatchContent::Multicast { mut multicast, except } if !multicast.sets.is_empty() => {
                let cache = self.completions.members_from(receipt.from)?;
                let Multicast { message, parts, sets, .. } = Arc::make_mut(&mut multicast);
                let cached = sets.drain(..).map(|set| cache.get(&message.channel, set)).collect();
                if let Some(cached) = cached {
                    *parts = cached;
                    return Some(BatchContent::Multicast { multicast, except });
                }
                self.return_to_sender(ctx, receipt, Vec::new());
            }
            BatchContent::FindOnlineCached { id, channel, set } => {
                match self.completions.members_from(receipt.from)?.get(&channel, set) {
                    Some(part) => return Some(BatchContent::FindOnline { id, channel, part }),
                    None => self.return_to_sender(ctx, receipt, vec![set.raft_group]),
                }
            }
            BatchContent::Deliver { .. }
            | BatchContent::FanOut { .. }
            | BatchContent::Push { .. }
            | BatchContent::BulkPush { .. }
            | BatchContent::FindOnline { .. }
            | BatchContent::Kick { .. }
            | BatchContent::CloseSessions { .. }
            | BatchContent::SendBan { .. }
            | BatchContent::SystemAccounts { .. }
            | BatchContent::Room(_)
            | BatchContent::Multicast { .. }
            | BatchContent::DeviceRegistered { .. } => return Some(content),
        }
        None
    }

    /// Handles a message for users whose presence this shard should own.
    pub(crate) fn on_deliver(
        &mut self,
        ctx: &mut Context,
        message: SharedMessage,
        mut parts: Parts,
        except: Except,
        completion: Completion,
    ) {
        if let Completion::Batch(receipt) = completion {
            let raft_groups = parts.iter().map(|part| part.raft_group);
            let returned: Vec<RaftGroupId> =
                raft_groups.filter(|raft_group| self.is_returned(*raft_group, &receipt)).collect();
            if !returned.is_empty() {
                parts.retain(|part| !returned.contains(&part.raft_group));
                self.return_to_sender(ctx, receipt, returned);
            }
        }
        if !parts.is_empty() {
            self.add_job(ctx, (message, Recipients::Local(parts)), (except, completion));
        }
    }

    /// Handles a message for the members of a channel that this shard should lead.
    pub(crate) fn on_fan_out(
        &mut self,
        ctx: &mut Context,
        cache: &mut StateCache,
        fan_out: FanOut,
    ) {
        let raft_group = fan_out.base.raft_group(ctx.settings.raft_group_count);
        match fan_out.completion {
            Completion::Batch(receipt) if self.is_returned(raft_group, &receipt) => {
                self.return_to_sender(ctx, receipt, vec![raft_group]);
            }
            Completion::None
            | Completion::Entry(..)
            | Completion::Message(_)
            | Completion::Routed { .. }
            | Completion::Callers(..)
            | Completion::Batch(_)
            | Completion::SessionsClosed(_) => self.fan_out(ctx, cache, fan_out),
        }
    }

    fn is_returned(&self, raft_group: RaftGroupId, receipt: &Receipt) -> bool {
        let rejected = self.returned.get(&(raft_group, receipt.from));
        rejected.is_some_and(|epoch| receipt.epoch.is_at_or_before(*epoch))
    }
}

/// Logs the likely cause when a send was reported as successful but has no recipients.
fn warn_no_recipients(ctx: &mut Context, message: &SharedMessage) {
    let channel = &message.channel;
    if matches!(channel.kind, kind::LIVE | kind::TEMP)
        || message.is_event()
        || message.is_notification()
    {
        return;
    }
    ctx.warn_throttled(channel, || {
        let reason = match channel.kind {
            0 => "the request had no channel_type",
            _ => "the channel has no members; add them with /channel or /channel/subscriber_add",
        };
        Warning::new("message has no recipients").channel(channel).reason(reason)
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        model::{id::ShardId, message::Message},
        settings::Settings,
    };

    /// The message committed at 0, and has waited a minute on a node whose clock is 0.5% fast.
    #[test]
    fn cutoff_is_not_before_the_commit_despite_drift() {
        let mut ctx = Context::new(ShardId(0), Arc::new(Settings::default()), [0; 32]);
        ctx.now.mono_ms = 60_000;
        let (message, parts) = (Arc::new(Message::example()), Parts::new());
        let except = Except::Since { ms: 60_300, sender: None };
        let accepted = Delivery::default().accept_batch(
            &mut ctx,
            None,
            BatchContent::Deliver { message, parts, except },
        );
        assert!(matches!(
            accepted,
            Some((BatchContent::Deliver { except: Except::Since { ms: 0..500, .. }, .. }, _))
        ));
    }
}
