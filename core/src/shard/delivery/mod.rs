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
//! On a node without peers nothing is numbered: rings lose nothing, and what dies dies together.

mod completion;
mod jobs;
mod missed;
mod parcels;
mod receipts;
mod slices;
mod unrouted;
mod went_by;

use std::collections::VecDeque;

pub(crate) use self::completion::Completions;
use self::{
    jobs::{Job, Jobs, Recipients},
    missed::{Missed, Source},
    parcels::{Outgoing, again},
    unrouted::{Line, To},
};
use super::{
    context::Context,
    store::Store,
    task::{Completion, FanOut, Task},
};
use crate::{
    channel_info::kind::{self, is_pair},
    envelope::{Conns, Content, Epoch, Except, Part, Parts, Plan, Receipt},
    id::{ConnId, SessionAddr, ShardAddr, SlotId, pair_of},
    map::Map,
    message::SharedMessage,
};

/// Messages on their way to recipients that this shard leads; with more, sends are refused (15).
const JOBS_MAX: usize = 65_536;

/// Everything on its way to sessions. Never knows how it was stored.
#[derive(Debug, Default)]
pub(crate) struct Delivery {
    /// Messages for users that this shard leads.
    jobs: Jobs,
    /// How many more recipients of messages for a few users may be served in this step.
    recipients_left: usize,
    /// Of slots whose users' sessions are not all known yet.
    held: Map<SlotId, VecDeque<Job>>,
    /// Kept to be used again: sessions with the time when they began, connections of this shard and of others, and
    /// recipients by their homes.
    found: Vec<(SessionAddr, i64)>,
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
}

impl Delivery {
    pub(crate) fn begin_step(&mut self) {
        self.recipients_left = slices::RECIPIENTS_PER_STEP_MAX;
    }

    /// Whether so much is on its way that senders must wait.
    pub(crate) fn is_overloaded(&self) -> bool {
        self.jobs.len() + self.moving_count() > JOBS_MAX
    }

    /// Whether there is work that needs no event.
    pub(crate) fn has_jobs(&self) -> bool {
        self.jobs.len() > 0
    }

    /// Messages for users that this shard leads, and parcels.
    pub(crate) fn counts(&self) -> (usize, usize) {
        (self.jobs.len(), self.count)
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
        let slots = ctx.settings.slot_count;
        let plan = match recipients {
            Some(plan) => plan,
            None => match message.channel.command_base() {
                Some(base) => return self.deliver_to_base(ctx, message, base, except, completion),
                None => match store.loaded_channel(&message.channel) {
                    Some(channel) => channel.plan(slots),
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
                Some(channel) => channel.plan(slots),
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
        let mut job = Job { message, parts, part: 0, next: 0, except, completion };
        if job.is_large() {
            job.except = again(except, ctx.now.clock_ms());
        }
        self.jobs.push(job);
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
        let left = job.parts.iter().skip(job.part);
        if left.clone().next().is_some_and(|part| part.slot == slot) {
            job.next = 0;
        }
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
        ctx: &Context,
        receipt: Option<Receipt>,
        content: Content,
    ) -> Option<(Content, Completion)> {
        let content = content.turned(ctx.now.clock_ms());
        match receipt {
            None => Some((content, Completion::None)),
            Some(receipt) if self.completions.take_in(&receipt) => {
                self.hurry_receipt_of(&content);
                Some((content, Completion::Parcel(receipt)))
            }
            Some(_) => None,
        }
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
