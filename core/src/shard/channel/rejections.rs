//! Keeps a connection's sends in order when a denial or a rate limit's rejection is lost (G6).
//!
//! Its node would retransmit that send, which may be permitted by then. So the channel accepts no
//! later send of the connection until a round trip has confirmed that the rejection arrived. A client
//! that waits for its SENDACK never notices, because the confirmation precedes its next send.

use std::sync::Arc;

use super::SendGate;
use crate::{
    peer::envelope::{Epoch, SendTask, ShardRequest},
    protocol::reason_code::Code,
    shard::{
        context::Context,
        routing::{Destination, Rejections, Requester},
    },
};

/// A connection's latest rejection.
#[derive(Debug)]
pub(super) struct Unconfirmed {
    code: Code,
    /// Whether it preceded the probe that is in flight.
    is_probed: bool,
}

impl Rejections {
    fn of_connection(task: &SendTask, epoch: Epoch) -> Option<Self> {
        let conn = Some(task.origin.session()?.conn);
        Some(Self { channel: task.message.channel.clone(), from: task.from, epoch, conn })
    }

    /// Starts the round trip: an empty lookup, which any shard answers immediately.
    pub(super) fn probe(self, ctx: &mut Context) {
        let probe = ShardRequest::Offline { uids: Arc::default() };
        ctx.request(probe, Destination::Shard(self.from), Requester::Rejections(self));
    }
}

impl SendGate {
    /// The code of an unconfirmed rejection that this send must not overtake.
    #[inline]
    pub(super) fn unconfirmed_code(&self, task: &SendTask, epoch: Epoch) -> Option<Code> {
        if self.unconfirmed.is_empty() {
            return None;
        }
        Some(self.unconfirmed.get(&Rejections::of_connection(task, epoch)?)?.code)
    }

    /// Call after responding with a rejection that might not be repeated.
    #[cold]
    pub(super) fn confirm_rejection(
        &mut self,
        ctx: &mut Context,
        task: &SendTask,
        epoch: Epoch,
        code: Code,
    ) {
        if ctx.routing.has_peers()
            && let Some(rejections) = Rejections::of_connection(task, epoch)
        {
            let is_probed = !self.unconfirmed.contains_key(&rejections);
            self.unconfirmed.insert(rejections.clone(), Unconfirmed { code, is_probed });
            if is_probed {
                rejections.probe(ctx);
            }
        }
    }

    /// The round trip is over. If it failed, or the sender has retransmitted meanwhile, nothing more
    /// of that epoch is accepted.
    pub(crate) fn on_confirmation(
        &mut self,
        ctx: &mut Context,
        rejections: Rejections,
        has_arrived: bool,
    ) {
        let Rejections { ref channel, from, epoch, conn } = rejections;
        let raft_group = channel.raft_group(ctx.settings.raft_group_count);
        if let Some(inflow) = self.inflows.get_mut(&(raft_group, from))
            && inflow.epoch.incarnation == epoch.incarnation
            && (!has_arrived || inflow.epoch != epoch)
            && !inflow.rejects(epoch)
        {
            inflow.rejected = Some(epoch);
        }
        if conn.is_none() {
            return ctx.flow.on_confirmed(channel);
        }
        match self.unconfirmed.get_mut(&rejections) {
            Some(latest) if has_arrived && !latest.is_probed => {
                latest.is_probed = true;
                rejections.probe(ctx);
            }
            Some(_) | None => _ = self.unconfirmed.swap_remove(&rejections),
        }
    }
}
