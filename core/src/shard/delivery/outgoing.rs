//! The ordered stream of delivery batches to one shard, with its credit window.
//!
//! A batch is retained until the receiver has completed it, but occupies the window only until it
//! is received: two shards whose deliveries wait for each other's pushes would otherwise deadlock.
//! While the window is full, session control has priority and channels are served round-robin.
//! Retransmissions pass through the same queue and window.

use std::{collections::VecDeque, sync::Arc};

use super::{
    batches::{RetainedBatch, exclude_newer_sessions},
    member_cache::MemberCache,
};
use crate::{
    model::id::{ChannelId, ShardAddr},
    peer::envelope::{BatchContent, Envelope, Epoch, Multicast, Part, Receipt, SetVersion},
    settings::Settings,
    shard::{
        context::Context,
        flow::{Backoff, FairQueue, NumberedQueue},
    },
};

/// Retransmission timeout. It doubles each time it expires, so that a slow link is not flooded.
const TIMEOUT_MS: u64 = 3_000;
const TIMEOUT_MS_MAX: u64 = 48_000;

/// The credit window between two shards. The shards of a node share its bandwidth.
pub(super) fn window_of(settings: &Settings) -> usize {
    (settings.link_window / usize::from(settings.shard_count.clamp(1, 8))).max(1)
}

#[derive(Debug)]
pub(super) struct Outgoing {
    to: ShardAddr,
    pub(super) epoch: u32,
    /// The number of the first batch of this epoch.
    begin: u64,
    /// An empty slot: completed, rerouted, or never retransmitted.
    sent: NumberedQueue<RetainedBatch>,
    /// The sizes of the latest batches, which have not been credited yet, and their sum.
    in_flight: VecDeque<usize>,
    in_flight_size: usize,
    /// Not yet sent in this epoch.
    control: VecDeque<RetainedBatch>,
    messages: FairQueue<ChannelId, RetainedBatch>,
    members: MemberCache,
    /// Nothing is sent until the stream is restarted at this time.
    pub(super) due_ms: Option<u64>,
    progress_ms: u64,
    timeout: Backoff<TIMEOUT_MS, TIMEOUT_MS_MAX>,
}

impl Outgoing {
    pub(super) fn new(to: ShardAddr, begin: u64) -> Self {
        Self {
            to,
            epoch: 0,
            begin,
            sent: NumberedQueue::starting_at(begin),
            in_flight: VecDeque::new(),
            in_flight_size: 0,
            control: VecDeque::new(),
            messages: FairQueue::default(),
            members: MemberCache::default(),
            due_ms: None,
            progress_ms: 0,
            timeout: Backoff::FIRST,
        }
    }

    pub(super) fn has_unsent(&self) -> bool {
        !self.control.is_empty() || !self.messages.is_empty()
    }

    fn is_empty(&self) -> bool {
        self.sent.is_empty() && !self.has_unsent()
    }

    fn is_local(&self, ctx: &Context) -> bool {
        self.to.node == ctx.settings.node
    }

    fn has_credit(&self, ctx: &Context) -> bool {
        self.due_ms.is_none() && self.in_flight_size < window_of(&ctx.settings)
    }

    pub(super) fn push(&mut self, ctx: &mut Context, retained: RetainedBatch) {
        if self.is_empty() {
            self.progress_ms = ctx.now.mono_ms;
        }
        if self.has_credit(ctx) && !self.has_unsent() {
            return self.send(ctx, retained);
        }
        ctx.metrics.flow.credit_waits += u64::from(self.due_ms.is_none());
        match retained.content.channel().cloned() {
            Some(channel) => self.messages.push(channel, delayed(retained)),
            None => self.control.push_back(retained),
        }
    }

    fn requeue(&mut self, retained: RetainedBatch) {
        match retained.content.channel().cloned() {
            Some(channel) => self.messages.push_front(channel, delayed(retained)),
            None => self.control.push_front(retained),
        }
    }

    /// Sends what the window allows.
    fn pump(&mut self, ctx: &mut Context) {
        while self.has_credit(ctx)
            && let Some(retained) = self.control.pop_front().or_else(|| self.messages.pop())
        {
            self.send(ctx, retained);
        }
    }

    fn send(&mut self, ctx: &mut Context, retained: RetainedBatch) {
        match self.encode(ctx, retained.content.clone()) {
            Some(content) => self.transmit(ctx, content, Some(retained)),
            None => self.requeue(retained),
        }
    }

    /// Converts a batch to the form that crosses a link. `None`: the member deltas it needs
    /// have filled the window.
    fn encode(&mut self, ctx: &mut Context, content: BatchContent) -> Option<BatchContent> {
        if self.is_local(ctx) {
            return Some(content);
        }
        if let BatchContent::Deliver { message, parts, except } = &content
            && content.has_member_sets()
        {
            let sets = parts.iter().map(|part| self.sync(ctx, &message.channel, part));
            let sets = sets.collect::<Option<_>>()?;
            Some(BatchContent::DeliverCached { message: message.clone(), sets, except: *except })
        } else if let BatchContent::Multicast { multicast, except } = &content
            && content.has_member_sets()
        {
            let Multicast { message, parts, .. } = &**multicast;
            let sets = parts.iter().map(|part| self.sync(ctx, &message.channel, part));
            let (parts, sets) = (Arc::default(), sets.collect::<Option<_>>()?);
            let multicast = Arc::new(Multicast { parts, sets, ..Multicast::clone(multicast) });
            Some(BatchContent::Multicast { multicast, except: *except })
        } else if let BatchContent::FindOnline { id, channel, part } = content {
            let set = self.sync(ctx, &channel, &part)?;
            Some(BatchContent::FindOnlineCached { id, channel, set })
        } else {
            Some(content)
        }
    }

    /// Brings the receiver's copy of a member set up to date. May overdraw the window by that one set.
    fn sync(&mut self, ctx: &mut Context, channel: &ChannelId, part: &Part) -> Option<SetVersion> {
        let members = part.uids.as_set().filter(|_| self.has_credit(ctx))?;
        let (deltas, set) =
            self.members.advance(channel, part.raft_group, members, ctx.now.mono_ms);
        for delta in deltas {
            self.transmit(ctx, BatchContent::Members(Box::new(delta)), None);
        }
        Some(set)
    }

    fn transmit(
        &mut self,
        ctx: &mut Context,
        content: BatchContent,
        retained: Option<RetainedBatch>,
    ) {
        let epoch = Epoch { incarnation: ctx.incarnation, count: self.epoch };
        let (begin, number) = (self.begin, self.sent.next_number());
        let receipt = Some(Receipt { from: ctx.me(), epoch, begin, number });
        self.sent.push(retained);
        if !self.is_local(ctx) {
            let size = content.size();
            self.in_flight.push_back(size);
            self.in_flight_size += size;
        }
        let content = content.flip_time(ctx.now.clock_ms());
        ctx.send_to(self.to, Envelope::DeliveryBatch { receipt, content });
    }

    /// Starts the next epoch: everything that is not completed is sent again, under new numbers.
    pub(super) fn restart(&mut self, ctx: &mut Context) {
        self.end_epoch();
        (self.due_ms, self.progress_ms) = (None, ctx.now.mono_ms);
        self.pump(ctx);
    }

    /// Takes the incomplete batches back, so that no receipt completes them until they are sent again.
    pub(super) fn end_epoch(&mut self) {
        self.begin = self.sent.next_number();
        self.epoch += 1;
        for retained in self.sent.take_all().rev() {
            self.requeue(retained);
        }
        self.in_flight.clear();
        self.in_flight_size = 0;
        self.members = MemberCache::default();
    }

    /// Restarts a stream on which the receiver has reported nothing for too long. Rings lose nothing.
    pub(super) fn check_timeout(&mut self, ctx: &mut Context) {
        let is_waiting = !self.is_empty() && self.due_ms.is_none() && !self.is_local(ctx);
        if is_waiting && self.progress_ms + self.timeout.delay_ms() <= ctx.now.mono_ms {
            self.timeout.double();
            self.restart(ctx);
        }
    }

    /// The batches up to this number have been received. Numbers of earlier epochs have no effect.
    pub(super) fn on_credit(&mut self, ctx: &mut Context, number: u64) {
        let after = self.sent.next_number().wrapping_sub(number).wrapping_sub(1);
        let credited =
            usize::try_from(after).ok().and_then(|n| self.in_flight.len().checked_sub(n));
        if let Some(count) = credited.filter(|count| *count > 0 || after == 0) {
            self.in_flight_size -= self.in_flight.drain(..count).sum::<usize>();
            (self.progress_ms, self.timeout) = (ctx.now.mono_ms, Backoff::FIRST);
            self.pump(ctx);
        }
    }

    /// Removes the completed batches: all up to `number`, and the `later` ones.
    pub(super) fn complete(
        &mut self,
        ctx: &mut Context,
        number: u64,
        later: &[u64],
    ) -> Vec<RetainedBatch> {
        let mut completed: Vec<_> =
            later.iter().filter_map(|number| self.sent.take(*number)).collect();
        completed.extend(self.sent.take_through(number));
        self.sent.trim();
        if !completed.is_empty() {
            self.progress_ms = ctx.now.mono_ms;
        }
        // Completion implies receipt.
        for number in later.iter().chain([&number]) {
            self.on_credit(ctx, *number);
        }
        completed
    }

    /// Visits every retained batch, in order within each channel, and removes those for which
    /// `visit` is true.
    pub(super) fn extract(
        &mut self,
        mut visit: impl FnMut(&mut RetainedBatch) -> bool,
    ) -> Vec<RetainedBatch> {
        let sent = self.sent.slots_mut();
        let mut removed: Vec<RetainedBatch> =
            sent.filter_map(|retained| retained.take_if(&mut visit)).collect();
        let mut filter = |queue: &mut VecDeque<RetainedBatch>| {
            let mut unsent = Vec::from(std::mem::take(queue));
            removed.extend(unsent.extract_if(.., &mut visit));
            *queue = unsent.into();
        };
        filter(&mut self.control);
        self.messages.serve_all(filter);
        removed
    }

    pub(super) fn find(&mut self, number: u64) -> Option<&mut RetainedBatch> {
        self.sent.get_mut(number)
    }

    pub(super) fn retained(&self) -> impl Iterator<Item = &RetainedBatch> {
        self.sent.iter().chain(&self.control).chain(self.messages.iter())
    }

    pub(super) fn check_invariants(&self) {
        self.messages.check_invariants();
        let size: usize = self.in_flight.iter().sum();
        assert_eq!(self.in_flight_size, size, "bytes in a credit window");
        let will_be_sent = !self.has_unsent() || self.due_ms.is_some() || size > 0;
        assert!(will_be_sent, "batches wait for credit that is not owed");
    }

    pub(super) fn members_size(&self) -> usize {
        self.members.size()
    }

    pub(super) fn evict_members(&mut self, ctx: &mut Context, excess: usize) {
        let channels = self.members.evict(excess, ctx.now.mono_ms);
        // A stopped stream restarts with empty caches.
        if !channels.is_empty() && self.due_ms.is_none() {
            self.progress_ms = ctx.now.mono_ms;
            self.transmit(ctx, BatchContent::EvictMembers { channels }, None);
        }
    }
}

/// Makes a delayed batch skip the sessions that have started in the meantime.
fn delayed(mut retained: RetainedBatch) -> RetainedBatch {
    if let BatchContent::Deliver { except, .. }
    | BatchContent::FanOut { except, .. }
    | BatchContent::Multicast { except, .. } = &mut retained.content
    {
        *except = exclude_newer_sessions(*except, retained.queued_ms);
    }
    retained
}
