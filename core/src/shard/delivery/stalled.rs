//! Deliveries that wait for an unreachable node are retained, but leave their channel's window. Otherwise one node with
//! flapping links would stop every group that has a member on it (G12).

use super::{Completions, Delivery, batches::RetainedBatch};
use crate::{
    model::{channel_info::kind::is_pair, id::ShardAddr, message::Message},
    peer::envelope::Envelope,
    shard::{context::Context, flow::has_large_payload, task::Completion},
};

impl Completions {
    /// The completion to hold instead, so that no channel window waits for it. If the window is on another shard, that
    /// shard is notified.
    pub(super) fn outside_window(
        &self,
        ctx: &mut Context,
        message: &Message,
        completion: Completion,
    ) -> Completion {
        if let Completion::Batch(receipt) = self.routes.resolve(completion)
            && (!is_pair(message.channel.kind) || has_large_payload(message))
        {
            let (by, number) = (ctx.me(), receipt.number);
            ctx.send_to(receipt.from, Envelope::Stalled { by, number });
        }
        self.parent_of(completion)
    }
}

impl RetainedBatch {
    /// Takes a batch out of its channel's window, unless such batches have used up their budget.
    pub(super) fn stall(&mut self, ctx: &mut Context, completions: &mut Completions) {
        let can_stall = self.stalled.is_none() && !ctx.memory.stalled.is_full();
        let Some(message) = self.content.message().filter(|_| can_stall) else {
            return;
        };
        // Member sets are shared with the channel.
        let size =
            if self.content.has_member_sets() { message.size() } else { self.content.size() };
        self.stalled = Some(ctx.memory.stalled.charge(size));
        let completion = completions.outside_window(ctx, message, self.completion);
        completions.hold(completion);
        completions.release(ctx, std::mem::replace(&mut self.completion, completion));
    }
}

impl Delivery {
    /// Handles a report that the receiver of a batch is waiting for an unreachable node.
    pub(crate) fn on_stalled(&mut self, ctx: &mut Context, by: ShardAddr, number: u64) {
        if let Some(retained) =
            self.outgoing.get_mut(&by).and_then(|outgoing| outgoing.find(number))
        {
            retained.stall(ctx, &mut self.completions);
        }
    }
}
