//! Sends that wait for their channel's window: they proceed, return to their sender, or are rejected.
//!
//! A rejection can be lost with its link. The sender then retransmits that send, and it would be stored after later
//! ones (G6). So after rejecting, a channel admits nothing until a round trip has confirmed that the rejections arrived.

use std::sync::Arc;

use super::{Authorizer, SendGate};
use crate::{
    model::id::{RaftGroupId, ShardAddr},
    peer::envelope::{Epoch, SendOutcome, SendTask},
    protocol::reason_code::Code,
    shard::{context::Context, routing::Rejections},
    util::map::Set,
};

/// Whether a send may proceed now; otherwise it has been queued.
pub(super) fn admit(
    ctx: &mut Context,
    task: &Arc<SendTask>,
    epoch: Epoch,
    channel_recipients: usize,
) -> bool {
    let is_dry_run = task.recipients.as_ref().is_some_and(Vec::is_empty);
    let recipients = task.recipients.as_ref().map_or(channel_recipients, Vec::len);
    if is_dry_run || ctx.flow.admit(task, epoch, recipients, ctx.now.mono_ms) {
        return true;
    }
    ctx.metrics.flow.sends_delayed += 1;
    false
}

impl SendGate {
    /// Lets the next waiting send proceed, if its channel has room. Permissions are checked again.
    pub(crate) fn admit_next(
        &mut self,
        ctx: &mut Context,
        authorizer: &mut Authorizer<'_>,
    ) -> bool {
        let Some((task, epoch)) = ctx.flow.next_admitted(ctx.now.mono_ms) else {
            return false;
        };
        let channel = &task.message.channel;
        let raft_group = channel.raft_group(ctx.settings.raft_group_count);
        match authorizer.cache.loaded_channel(channel).map(|channel| channel.gated_count()) {
            Some(gated) if self.is_current(raft_group, task.from, epoch) => {
                let verdict = authorizer.authorize(ctx, &task);
                self.decide_or_queue(ctx, authorizer, (raft_group, task, epoch), (verdict, gated));
            }
            Some(_) | None => self.request_retry(ctx, raft_group, &task, epoch),
        }
        true
    }

    /// Whether sends of this epoch have been neither retransmitted nor returned.
    fn is_current(&self, raft_group: RaftGroupId, from: ShardAddr, epoch: Epoch) -> bool {
        let inflow = self.inflows.get(&(raft_group, from));
        inflow.is_some_and(|inflow| inflow.epoch == epoch && !inflow.rejects(epoch))
    }

    /// Rejects the sends that cannot wait any longer.
    pub(crate) fn shed(&mut self, ctx: &mut Context) {
        let mut notified = Set::default();
        for (task, epoch) in ctx.flow.shed(&ctx.settings, ctx.now.mono_ms) {
            let (channel, from) = (&task.message.channel, task.from);
            let raft_group = channel.raft_group(ctx.settings.raft_group_count);
            if !self.is_current(raft_group, from, epoch) || !ctx.routing.is_up(from.node) {
                self.request_retry(ctx, raft_group, &task, epoch);
                continue;
            }
            let code = Code::RateLimit;
            let outcome = SendOutcome::Done { message_id: task.message.id, seq: 0, code };
            self.respond(ctx, raft_group, &task, epoch, outcome);
            ctx.metrics.flow.rejected_by_channel += 1;
            notified.insert(Rejections { channel: channel.clone(), from, epoch, conn: None });
        }
        for rejections in notified {
            ctx.flow.await_confirmation(&rejections.channel);
            rejections.probe(ctx);
        }
    }

    /// Returns the waiting sends of a Raft group after leadership is lost, so that they go to the
    /// next leader.
    pub(crate) fn return_waiting(&mut self, ctx: &mut Context, raft_group: RaftGroupId) {
        let raft_group_count = ctx.settings.raft_group_count;
        for (task, epoch) in
            ctx.flow.resign(|channel| channel.raft_group(raft_group_count) == raft_group)
        {
            self.request_retry(ctx, raft_group, &task, epoch);
        }
    }
}
