//! Parcels: what another shard must take in order, kept until it has reached the sessions.

use std::collections::VecDeque;

use super::{Delivery, jobs::Recipients, unrouted::To};
use crate::{
    envelope::{Conns, Content, Envelope, Epoch, Except, Part, Parts, Receipt},
    id::{ChannelId, NodeId, ShardAddr, SlotId},
    message::SharedMessage,
    shard::{
        context::Context,
        routing::WHEN_TOLD,
        task::{Completion, FanOut, Task},
    },
};

/// A parcel without an answer for this long goes out again, with all behind it.
const SILENCE_MS: u64 = 3_000;

/// A parcel that is not taken yet.
#[derive(Debug)]
pub(super) struct Kept {
    pub(super) content: Content,
    pub(super) completion: Completion,
    /// For a push that this shard made of its own entry: for whom. If their home moves before it
    /// is taken, the next home must have it before anything that comes later.
    pub(super) of: Option<(Part, Except)>,
    /// When it was to be delivered first, by `Now::clock_ms`.
    pub(super) kept_ms: i64,
}

/// For whom something is that is delivered late, again, or by the next home: sessions that came
/// since may have got newer ones already (G6).
pub(crate) fn again(except: Except, kept_ms: i64) -> Except {
    match except {
        Except::None => Except::Since { ms: kept_ms, sender: None },
        Except::Sender(session) => Except::Since { ms: kept_ms, sender: Some(session) },
        Except::Since { .. } => except,
    }
}

/// Parcels to one shard.
#[derive(Debug)]
pub(super) struct Outgoing {
    pub(super) epoch: u32,
    /// The number of the first of this epoch.
    begin: u64,
    /// The number of the first in the queue.
    first: u64,
    /// `None`: it is done, or went another way.
    pub(super) queue: VecDeque<Option<Kept>>,
    pub(super) due_ms: Option<u64>,
    /// When something of it was taken last.
    moved_ms: u64,
}

impl Delivery {
    /// Delivers to the homes of uids, grouped by slot.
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

    /// Has a command message delivered to the recipients of its base channel.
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

    /// Sends a parcel to another shard.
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
    pub(crate) fn send_push(
        &mut self,
        ctx: &mut Context,
        to: ShardAddr,
        (message, conns): (SharedMessage, Conns),
        (part, except): (&Part, Except),
        completion: Completion,
    ) {
        let of = matches!(completion, Completion::Entry(..)).then(|| (part.clone(), except));
        self.send_parcel_of(ctx, to, Content::Push { message, conns }, completion, of);
    }

    fn send_parcel_of(
        &mut self,
        ctx: &mut Context,
        to: ShardAddr,
        content: Content,
        completion: Completion,
        of: Option<(Part, Except)>,
    ) {
        let of_session = matches!(
            content,
            Content::Push { .. }
                | Content::Kick { .. }
                | Content::EndSessions { .. }
                | Content::SendBan { .. }
                | Content::DeviceNamed { .. }
                | Content::Systems { .. }
        );
        let own = to.node == ctx.settings.node;
        // A ring loses nothing, but a caller who is answered may be back at that shard before the parcel is taken.
        let is_awaited = matches!(completion, Completion::Callers(..)) && to != ctx.me();
        if !is_awaited && (!ctx.routing.has_peers() || (own && of_session)) {
            return self.send_content(ctx, to, None, content);
        }
        let peer = ctx.routing.peer(to.node);
        if of_session && !own && peer.is_none_or(|peer| peer.dead) {
            return self.miss_content(ctx, to, content);
        }
        let up = own || peer.is_some_and(|peer| peer.up);
        self.completions.hold(completion);
        let (from, incarnation, begin, now) =
            (ctx.me(), ctx.incarnation, ctx.next_number(), ctx.now.mono_ms);
        let kept_ms = ctx.now.clock_ms();
        let outgoing = self.outgoing.entry(to).or_insert_with(|| Outgoing {
            epoch: 0,
            begin,
            first: begin,
            queue: VecDeque::new(),
            due_ms: None,
            moved_ms: now,
        });
        if outgoing.queue.is_empty() {
            outgoing.moved_ms = now;
        }
        let (number, begin) = (next_number(outgoing), outgoing.begin);
        let epoch = Epoch { incarnation, count: outgoing.epoch };
        if !up {
            outgoing.due_ms = Some(WHEN_TOLD);
        }
        let goes = outgoing.due_ms.is_none();
        let copy = goes.then(|| content.clone());
        outgoing.queue.push_back(Some(Kept { content, completion, of, kept_ms }));
        self.count += 1;
        if let Some(content) = copy {
            let receipt = Some(Receipt { from, epoch, begin, number });
            self.send_content(ctx, to, receipt, content);
        }
    }

    fn send_content(
        &mut self,
        ctx: &mut Context,
        to: ShardAddr,
        receipt: Option<Receipt>,
        content: Content,
    ) {
        let content = content.turned(ctx.now.clock_ms());
        ctx.send_to(to, Envelope::Parcel { receipt, content });
    }

    /// Sends what is due.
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

    /// The links to a node are new: everything for it goes out again.
    pub(crate) fn repeat_parcels(&mut self, ctx: &mut Context, node: NodeId) {
        let targets: Vec<ShardAddr> = self.outgoing.keys().copied().collect();
        for target in targets.into_iter().filter(|target| target.node == node) {
            self.repeat_parcels_to(ctx, target);
        }
    }

    /// Everything for a shard goes out again, under the next epoch and with new numbers.
    pub(crate) fn repeat_parcels_to(&mut self, ctx: &mut Context, to: ShardAddr) {
        let own = to.node == ctx.settings.node;
        let up = own || ctx.routing.peer(to.node).is_some_and(|peer| peer.up);
        let (from, incarnation, now) = (ctx.me(), ctx.incarnation, ctx.now.mono_ms);
        let Some(outgoing) = self.outgoing.get_mut(&to) else {
            return;
        };
        if !up {
            outgoing.due_ms = Some(WHEN_TOLD);
            return;
        }
        outgoing.first = next_number(outgoing);
        outgoing.begin = outgoing.first;
        outgoing.queue.retain(Option::is_some);
        outgoing.epoch += 1;
        (outgoing.due_ms, outgoing.moved_ms) = (None, now);
        let epoch = Epoch { incarnation, count: outgoing.epoch };
        let begin = outgoing.begin;
        let mut number = begin;
        let contents = outgoing.queue.iter_mut().flatten().map(|kept| {
            if let Content::Deliver { except, .. } | Content::FanOut { except, .. } =
                &mut kept.content
            {
                *except = again(*except, kept.kept_ms);
            }
            kept.content.clone()
        });
        let contents: Vec<Content> = contents.collect();
        for content in contents {
            let receipt = Some(Receipt { from, epoch, begin, number });
            self.send_content(ctx, to, receipt, content);
            number = number.wrapping_add(1);
        }
    }

    /// The links to a node are down.
    pub(crate) fn stop_parcels(&mut self, node: NodeId) {
        for (to, outgoing) in &mut self.outgoing {
            if to.node == node {
                outgoing.due_ms = Some(WHEN_TOLD);
            }
        }
    }

    /// A node is gone, and what was on its way to its sessions; it is given back.
    pub(crate) fn drop_session_parcels(
        &mut self,
        ctx: &mut Context,
        node: NodeId,
    ) -> Vec<(ShardAddr, Content)> {
        let mut dropped = Vec::new();
        for (to, outgoing) in self.outgoing.iter_mut().filter(|(to, _)| to.node == node) {
            for entry in &mut outgoing.queue {
                let of_homes = matches!(
                    entry,
                    Some(Kept { content: Content::Deliver { .. } | Content::FanOut { .. }, .. })
                );
                if !of_homes {
                    dropped.extend(entry.take().map(|kept| (*to, kept)));
                }
            }
        }
        self.count -= dropped.len();
        let give_back = |(to, kept): (ShardAddr, Kept)| {
            self.completions.release(ctx, kept.completion);
            (to, kept.content)
        };
        dropped.into_iter().map(give_back).collect()
    }

    /// A node belongs to the cluster no more, and nothing is on its way to it.
    pub(crate) fn forget_node(&mut self, node: NodeId) {
        self.outgoing.retain(|to, _| to.node != node);
        self.missed.retain(|(at, _), _| at.node != node);
    }

    /// A node has come back, maybe with other shards: what goes to homes finds its way anew.
    pub(crate) fn redirect_parcels(&mut self, ctx: &mut Context, node: NodeId) {
        for slot in (0..ctx.settings.slot_count).map(SlotId) {
            let targets: Vec<ShardAddr> = self.outgoing.keys().copied().collect();
            for target in targets.into_iter().filter(|target| target.node == node) {
                self.take_back(ctx, target, slot);
            }
        }
    }

    /// Parcels up to this one have reached their sessions.
    pub(crate) fn on_delivered(
        &mut self,
        ctx: &mut Context,
        by: ShardAddr,
        number: u64,
        later: &[u64],
    ) {
        let now = ctx.now.mono_ms;
        let Some(outgoing) = self.outgoing.get_mut(&by) else {
            return;
        };
        // What was said of an earlier epoch is outside.
        let place = |number: u64, first: u64, len: usize| {
            usize::try_from(number.wrapping_sub(first)).ok().filter(|place| *place < len)
        };
        let mut taken = Vec::new();
        for number in later {
            if let Some(place) = place(*number, outgoing.first, outgoing.queue.len()) {
                taken.extend(outgoing.queue.get_mut(place).and_then(Option::take));
                outgoing.moved_ms = now;
            }
        }
        if let Some(place) = place(number, outgoing.first, outgoing.queue.len()) {
            taken.extend(outgoing.queue.drain(..=place).flatten());
            outgoing.first = number.wrapping_add(1);
            outgoing.moved_ms = now;
        }
        while let Some(None) = outgoing.queue.front() {
            outgoing.queue.pop_front();
            outgoing.first = outgoing.first.wrapping_add(1);
        }
        if outgoing.queue.is_empty() && outgoing.queue.capacity() > 1_024 {
            outgoing.queue = VecDeque::new();
        }
        self.count -= taken.len();
        for kept in taken {
            self.completions.release(ctx, kept.completion);
        }
    }

    /// Looks for parcels that nobody has answered.
    pub(crate) fn look_after_parcels(&mut self, ctx: &mut Context) {
        let now = ctx.now.mono_ms;
        let mut silent = Vec::new();
        for (to, outgoing) in &self.outgoing {
            let waits = !outgoing.queue.is_empty() && outgoing.due_ms.is_none();
            if waits && outgoing.moved_ms + SILENCE_MS <= now {
                silent.push(*to);
            }
        }
        for to in silent {
            self.repeat_parcels_to(ctx, to);
        }
    }
}

fn next_number(outgoing: &Outgoing) -> u64 {
    outgoing.first.wrapping_add(u64::try_from(outgoing.queue.len()).unwrap_or(0))
}
