//! Returns the redelivery buffer to a restarted node, in Raft groups that do not track delivery in
//! their state: those of a held or mixed cluster. Delete after 0.5.0, with `restart_gap`.

use super::{RedeliveryBuffer, Replica, Replicas, RetainedMessage};
use crate::{
    model::id::{NodeId, RaftGroupId, ShardAddr, ShardId},
    peer::envelope::{Envelope, Part},
    shard::context::Context,
};

/// The maximum bytes that a shard sends to a restarted node. A link buffers several times as much.
const SHARED_SIZE_MAX: usize = 8 << 20;

impl Replicas {
    pub(super) fn untracked(&self) -> impl Iterator<Item = (RaftGroupId, &Replica)> {
        self.all().filter(|(_, state)| !state.redelivery.is_tracked())
    }

    fn untracked_mut(&mut self, raft_group: RaftGroupId) -> Option<&mut Replica> {
        self.by_id.get_mut(&raft_group).filter(|state| !state.redelivery.is_tracked())
    }

    /// Records that another replica could not send the messages of these entries. Those after the
    /// buffer's start come from the log. Returns whether the gap is new.
    pub(crate) fn record_omitted(
        &mut self,
        raft_group: RaftGroupId,
        first: u64,
        last: u64,
    ) -> bool {
        let Some(state) = self.untracked_mut(raft_group) else {
            return false;
        };
        let last = last.min(state.redelivery.opened);
        let is_new = first <= last && last > state.redelivery.dropped;
        if is_new {
            state.redelivery.dropped = last;
        }
        is_new
    }

    /// Sends the buffer to a restarted node, which has lost its own and may soon lead. Messages
    /// applied here after that restart are excluded: the node has seen them, and they may be very
    /// old if this replica was catching up.
    pub(crate) fn share_undelivered(&self, ctx: &mut Context, with: NodeId) {
        let Some(peer) = ctx.routing.peer(with) else {
            return;
        };
        let mut left = SHARED_SIZE_MAX;
        for (raft_group, state) in self.untracked() {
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
        self.untracked_mut(raft_group).is_some_and(|state| state.redelivery.restore(retained))
    }
}

impl RedeliveryBuffer {
    /// The index of the first message that was applied at or after a time.
    pub(super) fn first_since(&self, since_ms: i64) -> Option<u64> {
        let first = self.queue.iter().find(|retained| retained.applied_ms >= since_ms);
        first.map(|retained| retained.index)
    }

    /// Inserts a message from before this buffer in log order, unless it is present or already delivered.
    fn restore(&mut self, retained: RetainedMessage) -> bool {
        let key = |retained: &RetainedMessage| (retained.message.id, retained.message.seq);
        let position = self.queue.partition_point(|other| other.index <= retained.index);
        let of_entry = self.queue.iter().take(position).rev();
        let mut of_entry = of_entry.take_while(|other| other.index == retained.index);
        let is_new = retained.index > self.delivered
            && retained.index <= self.opened
            && of_entry.all(|other| key(other) != key(&retained));
        if is_new {
            self.queue.insert(position, retained);
        }
        is_new
    }
}
