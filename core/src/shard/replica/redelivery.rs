//! The redelivery buffer: followers retain the messages that the leader may not have delivered, so
//! that the next leader can deliver them (G8).

use super::Replicas;
use crate::{
    model::{
        id::{ChannelId, Name, NodeId, RaftGroupId, ShardAddr, ShardId},
        message::{Message, SharedMessage},
    },
    peer::envelope::{DeliveryPlan, Envelope, Part},
    shard::{
        context::Context,
        memory::{BudgetQueue, Budgeted, Memory},
        routing::RETENTION_MS,
    },
    util::map::Map,
};

/// Followers retain messages for as long as the leader does.
const RECENT_MS: i64 = RETENTION_MS.cast_signed();

/// The maximum bytes that a shard sends to a restarted node. A link buffers several times as much.
const SHARED_SIZE_MAX: usize = 8 << 20;

/// A message that may need redelivery.
#[derive(Clone, Debug)]
pub(crate) struct RetainedMessage {
    pub(crate) index: u64,
    /// The apply time, by this replica's [`Now::clock_ms`](crate::effect::Now::clock_ms). The
    /// commit was earlier.
    pub(crate) applied_ms: i64,
    pub(crate) message: SharedMessage,
    /// `None`: the channel's current members.
    pub(crate) recipients: Option<DeliveryPlan>,
}

/// A Raft group's recent messages that the leader has not reported as delivered.
#[derive(Debug)]
pub(crate) struct RedeliveryBuffer {
    queue: BudgetQueue<RetainedMessage>,
    delivered: u64,
    /// The index of the last message that was dropped for lack of memory.
    dropped: u64,
}

impl Budgeted for RetainedMessage {
    fn size(&self) -> usize {
        self.message.size()
    }
}

impl Replicas {
    pub(crate) fn check_invariants(&self, memory: &Memory) {
        let size: usize = self.by_id.values().map(|state| state.redelivery.queue.audit()).sum();
        assert_eq!(memory.redelivery.used(), size, "bytes retained for redelivery");
    }

    /// Drops a Raft group's oldest messages while the budget is exceeded and the group holds more
    /// than an equal share.
    pub(super) fn limit_undelivered(&mut self, ctx: &Context, raft_group: RaftGroupId) {
        let limit = ctx.memory.redelivery.limit();
        let share = limit / self.by_id.len().max(1);
        while self.by_id.get(&raft_group).is_some_and(|state| state.redelivery.queue.size() > share)
            && ctx.memory.redelivery.used() > limit
            && let Some(buffer) = self.by_id.get_mut(&raft_group).map(|state| &mut state.redelivery)
        {
            buffer.dropped =
                buffer.dropped.max(buffer.queue.front().map_or(0, |first| first.index));
            buffer.queue.pop_front();
        }
    }

    /// Records that another replica could not send the messages of these entries. Those not yet
    /// applied here will come from the log. Returns whether the gap is new.
    pub(crate) fn record_omitted(
        &mut self,
        raft_group: RaftGroupId,
        first: u64,
        last: u64,
    ) -> bool {
        let Some(state) = self.by_id.get_mut(&raft_group) else {
            return false;
        };
        let last = last.min(state.applied);
        let is_new = first <= last && last > state.redelivery.dropped;
        if is_new {
            state.redelivery.dropped = last;
        }
        is_new
    }

    /// Whether [`Self::undelivered`] is incomplete, so that sessions may miss messages.
    pub(crate) fn has_dropped_undelivered(&self, raft_group: RaftGroupId) -> bool {
        self.by_id
            .get(&raft_group)
            .is_some_and(|state| state.redelivery.dropped > state.redelivery.delivered)
    }

    /// The messages that a new leader must redeliver; `None` if this shard has no such replica.
    pub(crate) fn undelivered(
        &self,
        raft_group: RaftGroupId,
        clock_ms: i64,
    ) -> Option<Vec<RetainedMessage>> {
        let retained = self.by_id.get(&raft_group)?.redelivery.queue.iter();
        Some(
            retained
                .filter(|retained| retained.applied_ms >= clock_ms - RECENT_MS)
                .cloned()
                .collect(),
        )
    }

    /// Sends the buffer to a restarted node, which has lost its own and may soon lead. Messages
    /// applied here after that restart are excluded: the node has seen them, and they may be very
    /// old if this replica was catching up.
    pub(crate) fn share_undelivered(&self, ctx: &mut Context, with: NodeId) {
        let Some(peer) = ctx.routing.peer(with) else {
            return;
        };
        let mut left = SHARED_SIZE_MAX;
        for (raft_group, state) in self.all() {
            let to = ShardAddr { node: with, shard: ShardId::of(raft_group, peer.shard_count) };
            let retained = state
                .redelivery
                .queue
                .iter()
                .filter(|retained| retained.applied_ms < peer.since_ms);
            for RetainedMessage { index, applied_ms, message, recipients } in retained.clone() {
                let parts = recipients.iter().flat_map(|plan| plan.iter());
                let size = message.size() + parts.map(|part| part.uids.size()).sum::<usize>();
                let Some(rest) = left.checked_sub(size) else {
                    let last = retained.map(|retained| retained.index).max().unwrap_or(*index);
                    ctx.send_to(
                        to,
                        Envelope::UndeliveredOmitted { raft_group, first: *index, last },
                    );
                    break;
                };
                left = rest;
                let age_ms = ctx.now.clock_ms().saturating_sub(*applied_ms);
                let (index, message) = (*index, message.clone());
                let recipients = recipients.as_deref().map(<[Part]>::to_vec);
                let envelope =
                    Envelope::Undelivered { raft_group, index, age_ms, message, recipients };
                ctx.send_to(to, envelope);
            }
        }
    }

    /// Restores a message, applied here before a restart, from another replica's buffer. Returns
    /// whether it was missing.
    pub(crate) fn restore_undelivered(
        &mut self,
        raft_group: RaftGroupId,
        retained: RetainedMessage,
    ) -> bool {
        let state = self.by_id.get_mut(&raft_group).filter(|state| retained.index <= state.applied);
        state.is_some_and(|state| state.redelivery.restore(retained))
    }
}

impl RedeliveryBuffer {
    pub(super) fn new(memory: &Memory) -> Self {
        Self { queue: BudgetQueue::new(&memory.redelivery), delivered: 0, dropped: 0 }
    }

    /// Retains a message applied as a follower.
    pub(crate) fn push(
        &mut self,
        (index, applied_ms): (u64, i64),
        message: SharedMessage,
        recipients: Option<DeliveryPlan>,
    ) {
        let retained = RetainedMessage { index, applied_ms, message, recipients };
        self.queue.push_back(retained);
        while self.queue.front().is_some_and(|first| first.applied_ms < applied_ms - RECENT_MS) {
            self.queue.pop_front();
        }
    }

    /// The index of the first message that was applied at or after a time.
    pub(super) fn first_since(&self, since_ms: i64) -> Option<u64> {
        let first = self.queue.iter().find(|retained| retained.applied_ms >= since_ms);
        first.map(|retained| retained.index)
    }

    /// Inserts an older message in log order, unless it is present or already delivered.
    fn restore(&mut self, retained: RetainedMessage) -> bool {
        let key = |retained: &RetainedMessage| (retained.message.id, retained.message.seq);
        let position = self.queue.partition_point(|other| other.index <= retained.index);
        let of_entry = self.queue.iter().take(position).rev();
        let mut of_entry = of_entry.take_while(|other| other.index == retained.index);
        let is_new =
            retained.index > self.delivered && of_entry.all(|other| key(other) != key(&retained));
        if is_new {
            self.queue.insert(position, retained);
        }
        is_new
    }

    /// Fixes the recipients of a channel's retained messages to its current members, before they
    /// change.
    pub(crate) fn freeze_recipients(
        &mut self,
        channel: &ChannelId,
        members: impl FnOnce() -> Option<DeliveryPlan>,
    ) {
        let is_open = |retained: &&mut RetainedMessage| {
            retained.recipients.is_none() && retained.message.channel == *channel
        };
        let mut open = self.queue.iter_mut().filter(is_open).peekable();
        if open.peek().is_some()
            && let Some(members) = members()
        {
            open.for_each(|retained| retained.recipients = Some(members.clone()));
        }
    }

    /// Replaces a channel's removed messages with their tombstones and drops their stream events, so
    /// that a failover does not push removed content.
    pub(crate) fn remove_content(
        &mut self,
        channel: &ChannelId,
        changed: &[SharedMessage],
        streams: &[(Name, i64)],
    ) {
        let tombstones = changed.iter().filter(|message| message.is_tombstone());
        let tombstones: Map<u64, &SharedMessage> =
            tombstones.map(|message| (message.seq, message)).collect();
        if tombstones.is_empty() {
            return;
        }
        self.queue.retain(|RetainedMessage { message, .. }| {
            if message.channel != *channel {
                return true;
            }
            if message.is_event() {
                return streams.iter().all(|(number, _)| *number != message.client_msg_no);
            }
            if let Some(&tombstone) = tombstones.get(&message.seq) {
                let display_channel_id = message.display_channel_id.clone();
                *message = Message { display_channel_id, ..Message::clone(tombstone) }.into();
            }
            true
        });
    }

    /// Drops the messages up to the delivered index reported by the leader.
    pub(crate) fn mark_delivered(&mut self, index: u64) {
        self.delivered = self.delivered.max(index);
        while self.queue.front().is_some_and(|first| first.index <= self.delivered) {
            self.queue.pop_front();
        }
    }
}
