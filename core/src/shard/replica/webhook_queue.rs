//! Trims a Raft group's webhook queue: the next entry deletes the events that the receiver has
//! acknowledged.

use super::{Replicas, Waiter};
use crate::{entry::Command, model::id::RaftGroupId, shard::context::Context};

impl Replicas {
    /// Records that the receiver has acknowledged all events up to this one.
    pub(crate) fn ack_webhooks(&mut self, raft_group: RaftGroupId, done: Option<(u64, u64)>) {
        if let Some(state) = self.by_id.get_mut(&raft_group).filter(|_| done.is_some()) {
            state.webhooks_acked = done;
        }
    }

    /// Proposes the deletion of acknowledged events, if no other entry has carried it.
    pub(crate) fn trim_webhook_queue(&mut self, ctx: &mut Context, raft_group: RaftGroupId) {
        let done = self.by_id.get_mut(&raft_group).and_then(|state| state.webhooks_acked.take());
        let Some((up_to, total)) = done else {
            return;
        };
        let command = Command::WebhooksDone { up_to, total };
        if !self.offer(ctx, raft_group, [(command, Waiter::Detached)]) {
            self.ack_webhooks(raft_group, done);
        }
    }
}
