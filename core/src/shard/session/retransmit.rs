//! Retransmission of unacknowledged RECVs (docs/reference/client-protocol.md#recv): a periodic scan of all connections, in slices.
//! An overdue RECV is written once `shard/revalidation` has confirmed its content.

use super::{
    ConnState, Sessions,
    push::{LastPacket, write_recv},
};
use crate::{
    model::{id::ConnId, message::SharedMessage},
    protocol::crypto::SealBatch,
    shard::{context::Context, revalidation::Recipient},
};

/// The work of one turn, in bytes. A RECV counts its message, and visiting a connection
/// [`VISIT_COST`].
const SLICE_COST: usize = 64 << 10;
const VISIT_COST: usize = 32;

impl Sessions {
    #[inline]
    pub(crate) fn is_scanning_unacked(&self) -> bool {
        self.retry_cursor.is_some()
    }

    /// Continues the scan, if one is in progress.
    pub(crate) fn retransmit_unacked(&mut self, ctx: &mut Context) {
        let mut left = SLICE_COST;
        while let Some(index) = self.retry_cursor
            && left > 0
            && ctx.revalidation.accepts_retransmissions()
        {
            if let Some(Some(entry)) = self.conns.get_mut(index) {
                entry.link.retransmit_unacked(ctx, &mut self.batch, &mut left);
            }
            if left > 0 {
                self.retry_cursor = Some(index + 1).filter(|next| *next < self.conns.len());
            }
            left = left.saturating_sub(VISIT_COST);
        }
    }

    /// Writes a revalidated RECV again, unless its connection has closed.
    pub(crate) fn retransmit(&mut self, ctx: &mut Context, conn: ConnId, message: &SharedMessage) {
        if let Some(link) = Self::find_mut(&mut self.conns, conn) {
            link.retransmit(ctx, &mut self.batch, message);
        }
    }

    /// Stops waiting for the RECVACK of a removed message.
    pub(crate) fn forget_push(&mut self, conn: ConnId, message_id: i64) {
        if let Some(live) = self.live_mut(conn) {
            live.unacked.acknowledge(message_id);
        }
    }
}

impl ConnState {
    /// Starts retransmitting overdue RECVs until none is left or `left` is used up.
    fn retransmit_unacked(&mut self, ctx: &mut Context, batch: &mut SealBatch, left: &mut usize) {
        let now = ctx.now.mono_ms;
        let due_ms =
            now.saturating_sub(ctx.settings.retry_ms.max(1)).min(self.retransmit_cutoff_ms(now));
        if let Some(live) = self.session.live_mut() {
            live.expire_history(ctx);
        }
        while *left > 0
            && let Some(live) = self.session.live_mut()
            && let Some(mut waiting) = live.unacked.pop_due(due_ms)
        {
            *left = left.saturating_sub(waiting.message.size());
            if waiting.retries >= ctx.settings.retry_count_max {
                ctx.metrics.retries_dropped += 1;
                if live.is_master() {
                    live.unacked.push_exhausted(waiting);
                }
                continue;
            }
            let message = waiting.message.clone();
            (waiting.pushed_ms, waiting.is_overdue) = (now, true);
            live.unacked.push(waiting);
            if ctx.revalidation.is_confirmed(&message, now) {
                self.retransmit(ctx, batch, &message);
            } else if ctx.routing.can_reach(ctx.raft_group_of(&message.channel.id)) {
                // A read that waits for a leader would hold up the scan of other channels.
                ctx.revalidate(&message, Recipient::Session(self.conn));
            }
        }
    }

    /// Writes an overdue RECV, unless it was acknowledged or written during the read.
    fn retransmit(&mut self, ctx: &mut Context, batch: &mut SealBatch, message: &SharedMessage) {
        let Some(live) = self.session.live_mut() else {
            return;
        };
        if !live.unacked.count_retry(message.id) {
            return;
        }
        let last = &mut LastPacket::default();
        let size = write_recv(&mut ctx.out, self.conn, live, message, last, batch);
        if batch.is_full() {
            batch.seal(&mut ctx.out.bytes);
        }
        if let Some(size) = size {
            self.traffic.count_message_out(size);
            ctx.metrics.traffic.count_message_out(size);
        }
    }
}
