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
//! On a node without peers only bulk batches are numbered, because channel windows wait for them.

mod audience;
mod completion;
mod jobs;
mod lookup;
mod member_cache;
mod missed;
mod outgoing;
mod parcels;
mod pushes;
mod receipts;
mod stalled;
mod unrouted;
mod went_by;

use std::collections::VecDeque;

pub(crate) use self::completion::Completions;
use self::{
    audience::Audiences,
    jobs::{Job, Jobs, Recipients},
    missed::{Missed, Source},
    outgoing::Outgoing,
    parcels::again,
    pushes::Push,
    unrouted::{Line, To},
};
use super::{
    context::Context,
    flow::{self, FairQueue},
    store::Store,
    task::{Completion, FanOut, Task},
};
use crate::{
    budget::Queue,
    channel_info::kind::{self, is_pair},
    envelope::{Conns, Content, Epoch, Except, Part, Parts, Plan, Receipt},
    id::{ChannelId, ConnId, ShardAddr, SlotId, pair_of},
    map::Map,
    message::SharedMessage,
};

/// Direct messages that may be queued; with more, the shard stops proposing.
const JOBS_MAX: usize = 65_536;

/// All in-flight deliveries. Independent of how messages are stored.
#[derive(Debug, Default)]
pub(crate) struct Delivery {
    /// Messages for users that this shard leads.
    jobs: Jobs,
    audiences: Audiences,
    /// Messages for many connections of this shard.
    pushes: FairQueue<ChannelId, Push>,
    /// The number of queued pushes that no window waits for.
    untracked_pushes: usize,
    /// The remaining budget of direct-message recipients in this turn.
    recipients_left: usize,
    /// Jobs for Raft groups whose presence is not complete yet.
    held: Map<SlotId, VecDeque<Job>>,
    /// Reusable buffers: local connections, remote connections, and recipients by presence owner.
    targets: Vec<ConnId>,
    targets_away: Map<ShardAddr, Conns>,
    parts_away: Vec<(ShardAddr, Parts)>,
    pub(crate) completions: Completions,
    /// The deadline for sending pending receipts.
    receipts_due_ms: Option<u64>,
    /// Delivery batches by destination shard.
    outgoing: Map<ShardAddr, Outgoing>,
    /// Deliveries to Raft groups with no known leader.
    unrouted: Map<SlotId, Line>,
    /// By Raft group and sender: the epoch up to which batches are returned.
    refused: Map<(SlotId, ShardAddr), Epoch>,
    /// Sessions on unreachable shards that have missed pushes.
    missed: Map<Source, Missed>,
    /// The number of unacknowledged batches plus unrouted deliveries.
    count: usize,
    unrouted_count: usize,
    /// Bytes of retained batches, except bulk ones, which channel windows limit.
    direct_size: usize,
    /// Bytes of batches that wait for an unreachable node outside their channel windows.
    stalled_size: usize,
}

impl Delivery {
    pub(crate) fn begin_step(&mut self) {
        self.recipients_left = lookup::RECIPIENTS_PER_STEP_MAX;
    }

    /// Whether the backlog is large enough to apply backpressure to senders.
    pub(crate) fn is_overloaded(&self, ctx: &Context) -> bool {
        self.jobs.direct_count() + self.untracked_pushes > JOBS_MAX
            || self.direct_size > ctx.settings.budget.limit(Queue::Delivery) / 2
    }

    /// Bytes queued here, apart from what channel windows account for.
    pub(crate) fn size(&self) -> usize {
        let unrouted: usize = self.unrouted.values().map(Line::size).sum();
        self.direct_size
            + self.stalled_size
            + unrouted
            + self.pushes.iter().map(Push::size).sum::<usize>()
    }

    pub(crate) fn has_pushes(&self) -> bool {
        !self.pushes.is_empty()
    }

    /// Whether there is work that needs no event.
    pub(crate) fn has_jobs(&self) -> bool {
        self.jobs.len() > 0
    }

    /// The numbers of queued local deliveries and of retained batches.
    pub(crate) fn counts(&self) -> (usize, usize) {
        (self.jobs.len() + self.pushes.len(), self.count)
    }

    /// The number of unacknowledged batches. Unrouted deliveries are excluded, so that a leaderless
    /// Raft group does not affect the others.
    pub(crate) fn moving_count(&self) -> usize {
        self.count - self.unrouted_count
    }

    /// Whether deliveries to this Raft group are waiting for a leader. Later ones must not overtake
    /// them.
    fn has_unrouted(&self, slot: SlotId) -> bool {
        !self.unrouted.is_empty() && self.unrouted.contains_key(&slot)
    }

    /// Delivers a stored or transient message to `recipients`, or to its channel's recipients if
    /// that is `None`.
    pub(crate) fn deliver(
        &mut self,
        ctx: &mut Context,
        store: &mut Store,
        (message, recipients): (SharedMessage, Option<Plan>),
        (except, completion): (Except, Completion),
    ) {
        let count = match &recipients {
            Some(plan) => Part::count(plan),
            None if is_pair(message.channel.kind) => 2,
            None => store
                .loaded_channel(&message.channel)
                .map_or(flow::UNKNOWN_RECIPIENTS, |channel| channel.recipient_estimate()),
        };
        if !flow::is_windowed(&message, count) {
            return self.route(ctx, store, (message, recipients), (except, completion));
        }
        let completion = self.completions.enter_window(ctx, (&message, count), completion);
        self.route(ctx, store, (message, recipients), (except, completion));
        self.completions.release(ctx, completion);
    }

    fn route(
        &mut self,
        ctx: &mut Context,
        store: &mut Store,
        (message, recipients): (SharedMessage, Option<Plan>),
        (except, completion): (Except, Completion),
    ) {
        let group_count = ctx.settings.slot_count;
        let plan = match recipients {
            Some(plan) => plan,
            None => match message.channel.command_base() {
                Some(base) => return self.deliver_to_base(ctx, message, base, except, completion),
                None => match store.loaded_channel(&message.channel) {
                    Some(channel) => channel.plan(&ctx.settings),
                    None if is_pair(message.channel.kind) => {
                        Part::plan(pair_of(&message.channel.id), group_count)
                    }
                    // The message was applied as a follower, and its channel has since been
                    // evicted.
                    None => {
                        let base = message.channel.clone();
                        let fan_out = FanOut { message, base, except, completion };
                        return self.fan_out(ctx, store, fan_out);
                    }
                },
            },
        };
        if plan.is_empty() {
            hint_at_nobody(ctx, &message);
        }
        self.deliver_plan(ctx, &message, &plan, (except, completion));
    }

    /// Delivers to the recipients of a channel that may need loading: the message's own, or a
    /// command message's base channel.
    pub(crate) fn fan_out(&mut self, ctx: &mut Context, store: &mut Store, fan_out: FanOut) {
        let FanOut { message, base, except, completion } = fan_out;
        let group_count = ctx.settings.slot_count;
        let slot = base.slot(group_count);
        if !ctx.is_home(slot) {
            return self.not_here(ctx, slot, message, To::Base(base), except, completion);
        }
        let plan = if is_pair(base.kind) {
            Part::plan(pair_of(&base.id), group_count)
        } else {
            let again = || {
                let (message, base) = (message.clone(), base.clone());
                Task::FanOut(Box::new(FanOut { message, base, except, completion }))
            };
            match store.channel(ctx, &base, again) {
                Some(channel) => channel.plan(&ctx.settings),
                None => return self.completions.hold(completion),
            }
        };
        self.deliver_plan(ctx, &message, &plan, (except, completion));
        if message.is_stored() && message.channel != base {
            ctx.local.push_back(Task::CommandDelivered { base, seq: message.seq });
        }
    }

    /// Delivers to all recipients in a plan, with a fast path if this shard owns them all, as is
    /// common on a single node.
    fn deliver_plan(
        &mut self,
        ctx: &mut Context,
        message: &SharedMessage,
        plan: &Plan,
        (except, completion): (Except, Completion),
    ) {
        let is_here = |part: &Part| ctx.is_home(part.slot) && !self.has_unrouted(part.slot);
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
        let except = if is_bulk { again(except, ctx.now.clock_ms()) } else { except };
        self.jobs.push(Job { message, parts, part: 0, is_bulk, except, completion });
    }

    // ---- presence and leadership changes ----

    /// Resumes the jobs that waited for a Raft group's presence, ahead of all later jobs.
    pub(crate) fn release_held(&mut self, slot: SlotId) {
        if let Some(held) = self.held.swap_remove(&slot) {
            self.jobs.put_first(held);
        }
    }

    /// Reroutes a Raft group's queued deliveries, ahead of any later ones. Called when this shard
    /// steps down, or learns of a leader with a higher term before its replica does.
    pub(crate) fn leave_slot(&mut self, ctx: &mut Context, slot: SlotId) {
        self.audiences.forget_slot(slot);
        self.take_back_pushes(ctx, slot);
        for job in self.held.swap_remove(&slot).unwrap_or_default() {
            let job = self.turn_away(ctx, job, slot);
            self.completions.release(ctx, job.completion);
        }
        for mut job in self.jobs.take() {
            if job.has_part(slot) {
                job = self.turn_away(ctx, job, slot);
            }
            if job.is_done() {
                self.completions.release(ctx, job.completion);
            } else {
                self.jobs.push(job);
            }
        }
    }

    /// Reroutes a job's recipients in the given Raft group, and returns the rest of the job.
    fn turn_away(&mut self, ctx: &mut Context, mut job: Job, slot: SlotId) -> Job {
        let left = job.remaining().iter();
        let (away, rest): (Parts, Parts) = left.cloned().partition(|part| part.slot == slot);
        (job.parts, job.part) = (Recipients::Here(rest), 0);
        for part in away {
            let (message, to) = (job.message.clone(), To::Uids(part.uids));
            self.not_here(ctx, part.slot, message, to, job.except, job.completion);
        }
        job
    }

    // ---- incoming batches ----

    /// Accepts a batch if it is next in sequence. The caller must process the content and then
    /// release the completion.
    pub(crate) fn take_parcel(
        &mut self,
        ctx: &mut Context,
        receipt: Option<Receipt>,
        content: Content,
    ) -> Option<(Content, Completion)> {
        let content = content.turned(ctx.now.clock_ms());
        match receipt {
            None => Some((content, Completion::None)),
            Some(receipt) if self.completions.take_in(ctx, &receipt, &content) => {
                let completion = Completion::Parcel(receipt);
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
        content: Content,
    ) -> Option<Content> {
        match content {
            Content::Members(delta) => self.completions.members_from(receipt.from)?.apply(*delta),
            Content::ForgetMembers { channels } => {
                let cache = self.completions.members_from(receipt.from)?;
                channels.iter().for_each(|channel| cache.forget(channel));
            }
            Content::DeliverCached { message, sets, except } => {
                let cache = self.completions.members_from(receipt.from)?;
                match sets.iter().map(|set| cache.get(&message.channel, *set)).collect() {
                    Some(parts) => return Some(Content::Deliver { message, parts, except }),
                    None => self.give_back(ctx, receipt, sets.iter().map(|set| set.slot).collect()),
                }
            }
            Content::FindOnlineCached { id, channel, set } => {
                match self.completions.members_from(receipt.from)?.get(&channel, set) {
                    Some(part) => return Some(Content::FindOnline { id, channel, part }),
                    None => self.give_back(ctx, receipt, vec![set.slot]),
                }
            }
            Content::Deliver { .. }
            | Content::FanOut { .. }
            | Content::Push { .. }
            | Content::BulkPush { .. }
            | Content::FindOnline { .. }
            | Content::Kick { .. }
            | Content::EndSessions { .. }
            | Content::SendBan { .. }
            | Content::Systems { .. }
            | Content::DeviceNamed { .. } => return Some(content),
        }
        None
    }

    /// Handles a message for users whose presence this shard should own.
    pub(crate) fn on_deliver(
        &mut self,
        ctx: &mut Context,
        (message, mut parts): (SharedMessage, Parts),
        (except, completion): (Except, Completion),
    ) {
        if let Completion::Parcel(receipt) = completion {
            let slots = parts.iter().map(|part| part.slot);
            let back: Vec<SlotId> =
                slots.filter(|slot| self.is_given_back(*slot, &receipt)).collect();
            if !back.is_empty() {
                parts.retain(|part| !back.contains(&part.slot));
                self.give_back(ctx, receipt, back);
            }
        }
        if !parts.is_empty() {
            self.add_job(ctx, (message, Recipients::Here(parts)), (except, completion));
        }
    }

    /// Handles a message for the members of a channel that this shard should lead.
    pub(crate) fn on_fan_out(&mut self, ctx: &mut Context, store: &mut Store, fan_out: FanOut) {
        let slot = fan_out.base.slot(ctx.settings.slot_count);
        match fan_out.completion {
            Completion::Parcel(receipt) if self.is_given_back(slot, &receipt) => {
                self.give_back(ctx, receipt, vec![slot]);
            }
            Completion::None
            | Completion::Entry(..)
            | Completion::Message(_)
            | Completion::Callers(..)
            | Completion::Parcel(_)
            | Completion::Ended(_) => self.fan_out(ctx, store, fan_out),
        }
    }

    fn is_given_back(&self, slot: SlotId, receipt: &Receipt) -> bool {
        let refused = self.refused.get(&(slot, receipt.from));
        refused.is_some_and(|epoch| receipt.epoch.is_until(*epoch))
    }
}

/// Logs the likely cause when a send was reported as successful but has no recipients.
fn hint_at_nobody(ctx: &mut Context, message: &SharedMessage) {
    let channel = &message.channel;
    if matches!(channel.kind, kind::LIVE | kind::TEMP) || message.is_event() {
        return;
    }
    ctx.hint(channel, || {
        let why = match channel.kind {
            0 => "the request had no channel_type",
            _ => "the channel has no members; add them with /channel or /channel/subscriber_add",
        };
        let id: String = channel.id.chars().take(64).collect();
        format!("message has no recipients channel={id:?} channel_type={} reason={why:?}", channel.kind)
    });
}
