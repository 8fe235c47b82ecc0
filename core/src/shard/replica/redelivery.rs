//! The redelivery buffer: followers retain the messages that the leader may not have delivered, so
//! that the next leader can deliver them (G8).
//!
//! The buffer is in memory, but the Raft group's state records whether any message is undelivered. A
//! replica that restarts or installs a snapshot therefore knows if its buffer has a gap.

use bytes::Bytes;

use super::Replicas;
use crate::{
    effect::Effect,
    model::{
        id::{ChannelId, Name, RaftGroupId},
        message::{Message, SharedMessage},
        row::{RaftGroupRows, Row},
    },
    peer::envelope::DeliveryPlan,
    shard::{
        context::Context,
        memory::{BudgetQueue, Budgeted, Memory},
        routing::RETENTION_MS,
    },
    util::map::Map,
};

/// Followers retain messages for as long as the leader does.
const RECENT_MS: i64 = RETENTION_MS.cast_signed();

/// The cluster key of [`RedeliveryBuffer::is_pending`], as one byte.
const PENDING_KEY: &str = "undelivered";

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
    /// Messages up to this index may be missing from the queue.
    dropped: u64,
    /// A time by which those had committed (`Now::clock_ms`).
    dropped_ms: i64,
    /// The applied index when the buffer began to retain messages.
    opened: u64,
    /// The index of the last message applied since then.
    last: u64,
    /// Whether any message may be undelivered; `None` until the group's first entry from a leader
    /// with peers. Replicated. It changes only when a group becomes busy or idle, so a message under
    /// load writes no row.
    is_pending: Option<bool>,
    /// What [`Effect::CanRedeliver`] last said.
    reported: Option<bool>,
}

/// Undelivered messages that a replica does not have.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DeliveryGap {
    /// None is in an earlier entry.
    pub(crate) first: u64,
    /// A time by which they had committed (`Now::clock_ms`).
    pub(crate) committed_ms: i64,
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
            buffer.drop_first();
        }
    }

    /// What [`Self::undelivered`] lacks, so that sessions may miss it.
    pub(crate) fn delivery_gap(&self, raft_group: RaftGroupId) -> Option<DeliveryGap> {
        self.get(raft_group)?.redelivery.gap()
    }

    /// Whether a Raft group's state records if messages are undelivered.
    pub(crate) fn tracks_delivery(&self, raft_group: RaftGroupId) -> bool {
        self.get(raft_group).is_some_and(|state| state.redelivery.is_tracked())
    }

    /// The messages that a new leader must redeliver; `None` if this shard has no such replica.
    pub(crate) fn undelivered(
        &mut self,
        raft_group: RaftGroupId,
        clock_ms: i64,
    ) -> Option<Vec<RetainedMessage>> {
        let buffer = &mut self.by_id.get_mut(&raft_group)?.redelivery;
        buffer.expire(clock_ms);
        Some(buffer.queue.iter().cloned().collect())
    }
}

impl RedeliveryBuffer {
    pub(super) fn new(ctx: &Context, rows: &RaftGroupRows) -> Self {
        let opened = rows.applied.map_or(0, |id| id.index);
        let stored = rows.cluster.iter().find(|(key, _)| key == PENDING_KEY);
        let is_pending = stored.map(|(_, value)| **value != [0]);
        Self {
            queue: BudgetQueue::new(&ctx.memory.redelivery),
            delivered: 0,
            dropped: if is_pending == Some(true) { opened } else { 0 },
            dropped_ms: ctx.now.clock_ms(),
            opened,
            last: 0,
            is_pending,
            reported: None,
        }
    }

    pub(crate) fn is_tracked(&self) -> bool {
        self.is_pending.is_some()
    }

    /// Whether the leader has yet to report that everything is delivered.
    pub(super) fn is_pending(&self) -> bool {
        self.is_pending == Some(true)
    }

    fn gap(&self) -> Option<DeliveryGap> {
        (self.dropped > self.delivered)
            .then(|| DeliveryGap { first: self.delivered + 1, committed_ms: self.dropped_ms })
    }

    /// Tells Raft when this replica becomes a good or a bad choice of leader.
    #[inline]
    pub(super) fn report(&mut self, ctx: &mut Context, raft_group: RaftGroupId) {
        let can_redeliver = self.gap().is_none();
        if self.reported.replace(can_redeliver) != Some(can_redeliver) {
            ctx.out.effects.push(Effect::CanRedeliver { raft_group, can_redeliver });
        }
    }

    /// During apply, starts tracking. Nothing is known about the entries before this buffer.
    pub(crate) fn start_tracking(&mut self, rows: &mut Vec<Row>) {
        if !self.is_tracked() {
            self.dropped = self.dropped.max(self.opened);
            self.set_pending(true, rows);
        }
    }

    #[cold]
    fn set_pending(&mut self, is_pending: bool, rows: &mut Vec<Row>) {
        self.is_pending = Some(is_pending);
        let value = Bytes::from_static(if is_pending { &[1] } else { &[0] });
        rows.push(Row::ClusterKey { key: PENDING_KEY.into(), value });
    }

    /// During apply on any replica, records that an entry has a message to deliver.
    #[inline]
    pub(crate) fn on_message(&mut self, index: u64, rows: &mut Vec<Row>) {
        self.last = index;
        if self.is_pending == Some(false) {
            self.set_pending(true, rows);
        }
    }

    /// Records that a follower has applied an entry. Without peers it may not have retained it.
    pub(super) fn on_followed(&mut self, ctx: &Context, index: u64) {
        if !ctx.routing.has_peers() {
            self.opened = index;
        }
    }

    fn drop_first(&mut self) {
        if let Some(first) = self.queue.pop_front() {
            self.dropped = self.dropped.max(first.index);
            self.dropped_ms = self.dropped_ms.max(first.applied_ms);
        }
    }

    /// Drops the messages that sessions would no longer recognize as repeats.
    fn expire(&mut self, clock_ms: i64) {
        while self.queue.front().is_some_and(|first| first.applied_ms < clock_ms - RECENT_MS) {
            self.drop_first();
        }
    }

    /// Retains a message applied as a follower.
    pub(crate) fn push(
        &mut self,
        index: u64,
        applied_ms: i64,
        message: SharedMessage,
        recipients: Option<DeliveryPlan>,
    ) {
        let retained = RetainedMessage { index, applied_ms, message, recipients };
        self.queue.push_back(retained);
        self.expire(applied_ms);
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

    /// Drops the messages up to the delivered index that the leader has reported in `entry`.
    pub(crate) fn mark_delivered(&mut self, index: u64, entry: u64, rows: &mut Vec<Row>) {
        // Replicas differ in which earlier entries they have seen, so only this one may count.
        if self.is_pending() && index >= entry.saturating_sub(1) && self.last < entry {
            self.set_pending(false, rows);
        }
        self.delivered = self.delivered.max(index);
        while self.queue.front().is_some_and(|first| first.index <= self.delivered) {
            self.queue.pop_front();
        }
    }
}
