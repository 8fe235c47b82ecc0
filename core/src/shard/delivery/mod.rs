//! Delivery: from a stored message to the connections of its recipients.
//!
//! ```text
//! channel's shard ──Deliver──► shards that lead the recipients ──Push──► shards of their sessions
//!        ◄────────────Delivered────────────┘ ◄─────────────Delivered──────────┘
//! ```
//! Every hop keeps the order of a channel's messages, so that each connection gets them in seq
//! order (G6). What another shard must take is a parcel (`parcels`): kept until it has reached the
//! sessions, so that the loss of a leader or of a link loses nothing. Whoever keeps a parcel sends it again,
//! or to the next leader. Each parcel is answered for whatever stands before it: two shards that send each
//! other deliveries and pushes would else wait for each other for ever.
//!
//! On a node without peers only bulk parcels are numbered, because channel windows wait for them.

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

/// Everything on its way to sessions. Never knows how it was stored.
#[derive(Debug, Default)]
pub(crate) struct Delivery {
    /// Messages for users that this shard leads.
    jobs: Jobs,
    audiences: Audiences,
    /// Messages for many connections of this shard.
    pushes: FairQueue<ChannelId, Push>,
    /// Those of them that no window waits for.
    untracked_pushes: usize,
    /// How many more recipients of messages for a few users may be served in this step.
    recipients_left: usize,
    /// Of slots whose users' sessions are not all known yet.
    held: Map<SlotId, VecDeque<Job>>,
    /// Kept to be used again: connections of this shard and of others, and recipients by their homes.
    targets: Vec<ConnId>,
    targets_away: Map<ShardAddr, Conns>,
    parts_away: Vec<(ShardAddr, Parts)>,
    pub(crate) completions: Completions,
    /// When the receipts that this shard owes go at the latest.
    receipts_due_ms: Option<u64>,
    /// Parcels by the shard that is to take them.
    outgoing: Map<ShardAddr, Outgoing>,
    /// For users whose slot has no leader that is known.
    unrouted: Map<SlotId, Line>,
    /// Up to which epoch parcels for this slot are given back to whom.
    refused: Map<(SlotId, ShardAddr), Epoch>,
    /// What went by at shards that are away.
    missed: Map<Source, Missed>,
    /// Parcels that are not taken, and what is not routed.
    count: usize,
    unrouted_count: usize,
    /// Bytes of retained parcels, except bulk ones, which channel windows limit.
    direct_size: usize,
    /// Bytes of parcels that wait for an unreachable node outside their channel windows.
    stalled_size: usize,
}

impl Delivery {
    pub(crate) fn begin_step(&mut self) {
        self.recipients_left = lookup::RECIPIENTS_PER_STEP_MAX;
    }

    /// Whether so much is on its way that senders must wait.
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

    /// Messages for users that this shard leads, and parcels.
    pub(crate) fn counts(&self) -> (usize, usize) {
        (self.jobs.len() + self.pushes.len(), self.count)
    }

    /// Parcels that wait to be taken. What has no leader is not among them: a slot without one harms no
    /// other.
    pub(crate) fn moving_count(&self) -> usize {
        self.count - self.unrouted_count
    }

    /// Whether recipients of this slot wait for a leader: nothing overtakes them.
    fn has_unrouted(&self, slot: SlotId) -> bool {
        !self.unrouted.is_empty() && self.unrouted.contains_key(&slot)
    }

    /// A message was stored (or may go without): to its recipients; `None`: those that its channel has.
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
        let slots = ctx.settings.slot_count;
        let plan = match recipients {
            Some(plan) => plan,
            None => match message.channel.command_base() {
                Some(base) => return self.deliver_to_base(ctx, message, base, except, completion),
                None => match store.loaded_channel(&message.channel) {
                    Some(channel) => channel.plan(&ctx.settings),
                    None if is_pair(message.channel.kind) => {
                        Part::plan(pair_of(&message.channel.id), slots)
                    }
                    // Applied while another led, and out of memory since.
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

    /// To the recipients of a channel that may not be in memory: the base of a command's, or its own.
    pub(crate) fn fan_out(&mut self, ctx: &mut Context, store: &mut Store, fan_out: FanOut) {
        let FanOut { message, base, except, completion } = fan_out;
        let slots = ctx.settings.slot_count;
        let slot = base.slot(slots);
        if !ctx.is_home(slot) {
            return self.not_here(ctx, slot, message, To::Base(base), except, completion);
        }
        let plan = if is_pair(base.kind) {
            Part::plan(pair_of(&base.id), slots)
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

    /// Delivers to all of a plan; most often, on a node without peers, this shard leads all of them.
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

    /// A message for uids that this shard should lead. Whoever logs in while many are served reads it.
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

    // ---- a slot's sessions become known, or another leads it ----

    /// What waited for a slot's sessions goes on, before anything that came later.
    pub(crate) fn release_held(&mut self, slot: SlotId) {
        if let Some(held) = self.held.swap_remove(&slot) {
            self.jobs.put_first(held);
        }
    }

    /// This shard does not lead the slot, or another node does with a higher term, of which the
    /// replica here has not heard yet: what waited goes another way, before anything that comes
    /// later.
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

    /// Another shard leads the recipients of this slot: gives back the rest.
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

    // ---- parcels of other shards ----

    /// A parcel has come. Gives what is to be done with it, if it is the next one; then it is released.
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

    /// A message for users that this shard should lead.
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

    /// A message for the members of a channel that this shard should lead.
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

/// A back end was told a success, and the message has no receiver: the log says what may be missing.
fn hint_at_nobody(ctx: &mut Context, message: &SharedMessage) {
    let channel = &message.channel;
    if matches!(channel.kind, kind::LIVE | kind::TEMP) || message.is_event() {
        return;
    }
    ctx.hint(channel, || {
        let why = match channel.kind {
            0 => "the call had no channel_type",
            _ => "it has no members; /channel or /channel/subscriber_add make them",
        };
        let id: String = channel.id.chars().take(64).collect();
        format!("a message to channel {id:?} of type {} reaches nobody: {why}", channel.kind)
    });
}
