//! The redelivery buffer: followers retain the messages that the leader may not have delivered, so
//! that the next leader can deliver them (G8).

use std::collections::VecDeque;

use super::Slots;
use crate::{
    budget::Queue,
    envelope::{Envelope, Part, Plan},
    id::{ChannelId, NodeId, ShardAddr, ShardId, SlotId},
    link,
    message::SharedMessage,
    shard::{context::Context, routing::KEPT_MS},
};

/// Followers retain messages for as long as the leader does.
const RECENT_MS: i64 = KEPT_MS.cast_signed();

/// The maximum bytes that a shard sends to a restarted node. A link buffers several times as much.
const SHARED_SIZE_MAX: usize = 8 << 20;

/// A message that may need redelivery.
#[derive(Clone, Debug)]
pub(crate) struct Kept {
    pub(crate) index: u64,
    /// The apply time, by this replica's [`Now::clock_ms`](crate::effect::Now::clock_ms). The
    /// commit was earlier.
    pub(crate) applied_ms: i64,
    pub(crate) message: SharedMessage,
    /// `None`: the channel's current members.
    pub(crate) recipients: Option<Plan>,
}

/// A Raft group's recent messages that the leader has not reported as delivered.
#[derive(Debug, Default)]
pub(crate) struct Recent {
    queue: VecDeque<Kept>,
    size: usize,
    delivered: u64,
    /// The index of the last message that was dropped for lack of memory.
    dropped: u64,
}

fn size_of(kept: &Kept) -> usize {
    kept.message.size()
}

impl Slots {
    pub(crate) fn undelivered_size(&self) -> usize {
        self.by_id.values().map(|state| state.recent.size).sum()
    }

    /// Drops a Raft group's oldest messages while the budget is exceeded and the group holds more
    /// than an equal share.
    pub(super) fn limit_undelivered(&mut self, ctx: &Context, slot: SlotId) {
        let limit = ctx.settings.budget.limit(Queue::Redelivery);
        let share = limit / self.by_id.len().max(1);
        while self.by_id.get(&slot).is_some_and(|state| state.recent.size > share)
            && self.undelivered_size() > limit
            && let Some(recent) = self.by_id.get_mut(&slot).map(|state| &mut state.recent)
        {
            recent.dropped =
                recent.dropped.max(recent.queue.front().map_or(0, |first| first.index));
            recent.pop();
        }
    }

    /// Records that another replica could not send the messages of these entries. Those not yet
    /// applied here will come from the log. Returns whether the gap is new.
    pub(crate) fn note_omitted(&mut self, slot: SlotId, first: u64, last: u64) -> bool {
        let Some(state) = self.by_id.get_mut(&slot) else {
            return false;
        };
        let last = last.min(state.applied);
        let is_news = first <= last && last > state.recent.dropped;
        if is_news {
            state.recent.dropped = last;
        }
        is_news
    }

    /// Whether [`Self::undelivered`] is incomplete, so that sessions may miss messages.
    pub(crate) fn has_dropped_undelivered(&self, slot: SlotId) -> bool {
        self.by_id.get(&slot).is_some_and(|state| state.recent.dropped > state.recent.delivered)
    }

    /// The messages that a new leader must redeliver; `None` if this shard has no such replica.
    pub(crate) fn undelivered(&self, slot: SlotId, clock_ms: i64) -> Option<Vec<Kept>> {
        let kept = self.by_id.get(&slot)?.recent.queue.iter();
        Some(kept.filter(|kept| kept.applied_ms >= clock_ms - RECENT_MS).cloned().collect())
    }

    /// Sends the buffer to a restarted node, which has lost its own and may soon lead. Messages
    /// applied here after that restart are excluded: the node has seen them, and they may be very
    /// old if this replica was catching up.
    pub(crate) fn share_undelivered(&self, ctx: &mut Context, with: NodeId) {
        let Some(peer) = ctx.routing.peer(with).filter(|peer| peer.reads >= Some(2)) else {
            return;
        };
        let mut left = SHARED_SIZE_MAX;
        for (slot, state) in self.all() {
            let to = ShardAddr { node: with, shard: ShardId::of(slot, peer.shard_count) };
            let kept = state.recent.queue.iter().filter(|kept| kept.applied_ms < peer.since_ms);
            for Kept { index, applied_ms, message, recipients } in kept.clone() {
                let parts = recipients.iter().flat_map(|plan| plan.iter());
                let size = message.size() + parts.map(|part| part.uids.size()).sum::<usize>();
                let Some(rest) = left.checked_sub(size) else {
                    if ctx.routing.node_reads(with, link::FLOW_CONTROL) {
                        let last = kept.map(|kept| kept.index).max().unwrap_or(*index);
                        ctx.send_to(to, Envelope::UndeliveredOmitted { slot, first: *index, last });
                    }
                    break;
                };
                left = rest;
                let age_ms = ctx.now.clock_ms().saturating_sub(*applied_ms);
                let (index, message) = (*index, message.clone());
                let recipients = recipients.as_deref().map(<[Part]>::to_vec);
                let word = Envelope::Undelivered { slot, index, age_ms, message, recipients };
                ctx.send_to(to, word);
            }
        }
    }

    /// Restores a message, applied here before a restart, from another replica's buffer. Returns
    /// whether it was missing.
    pub(crate) fn recall(&mut self, slot: SlotId, kept: Kept) -> bool {
        let state = self.by_id.get_mut(&slot).filter(|state| kept.index <= state.applied);
        state.is_some_and(|state| state.recent.recall(kept))
    }
}

impl Recent {
    /// Retains a message applied as a follower.
    pub(crate) fn push(
        &mut self,
        (index, applied_ms): (u64, i64),
        message: SharedMessage,
        recipients: Option<Plan>,
    ) {
        let kept = Kept { index, applied_ms, message, recipients };
        self.size += size_of(&kept);
        self.queue.push_back(kept);
        while self.queue.front().is_some_and(|first| first.applied_ms < applied_ms - RECENT_MS) {
            self.pop();
        }
    }

    /// Inserts an older message in log order, unless it is present or already delivered.
    fn recall(&mut self, kept: Kept) -> bool {
        let key = |kept: &Kept| (kept.message.id, kept.message.seq);
        let place = self.queue.partition_point(|other| other.index <= kept.index);
        let of_entry = self.queue.iter().take(place).rev();
        let mut of_entry = of_entry.take_while(|other| other.index == kept.index);
        let is_new = kept.index > self.delivered && of_entry.all(|other| key(other) != key(&kept));
        if is_new {
            self.size += size_of(&kept);
            self.queue.insert(place, kept);
        }
        is_new
    }

    /// Fixes the recipients of a channel's retained messages to its current members, before they
    /// change.
    pub(crate) fn settle(&mut self, channel: &ChannelId, members: impl FnOnce() -> Option<Plan>) {
        let is_open =
            |kept: &&mut Kept| kept.recipients.is_none() && kept.message.channel == *channel;
        let mut open = self.queue.iter_mut().filter(is_open).peekable();
        if open.peek().is_some()
            && let Some(members) = members()
        {
            open.for_each(|kept| kept.recipients = Some(members.clone()));
        }
    }

    fn pop(&mut self) {
        if let Some(first) = self.queue.pop_front() {
            self.size -= size_of(&first);
        }
    }

    /// Drops the messages up to the delivered index reported by the leader.
    pub(crate) fn delivered(&mut self, index: u64) {
        self.delivered = self.delivered.max(index);
        while self.queue.front().is_some_and(|first| first.index <= self.delivered) {
            self.pop();
        }
    }
}
