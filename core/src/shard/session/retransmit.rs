//! Retransmission of unacknowledged RECVs (docs/reference/client-protocol.md#recv): a periodic scan of all connections, in slices.

use super::{
    ConnState, Sessions,
    push::{LastPacket, write_recv},
};
use crate::{protocol::crypto::SealBatch, shard::context::Context};

/// The work of one turn, in bytes. A RECV counts its message, and visiting a connection
/// [`VISIT_COST`].
const SLICE_COST: usize = 64 << 10;
const VISIT_COST: usize = 32;

impl Sessions {
    /// Continues the scan, if one is in progress.
    pub(crate) fn retransmit_unacked(&mut self, ctx: &mut Context) {
        let mut left = SLICE_COST;
        while left > 0
            && let Some(index) = self.retry_cursor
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
}

impl ConnState {
    /// Retransmits overdue RECVs until none is left or `left` is used up.
    fn retransmit_unacked(&mut self, ctx: &mut Context, batch: &mut SealBatch, left: &mut usize) {
        let now = ctx.now.mono_ms;
        let due_ms =
            now.saturating_sub(ctx.settings.retry_ms.max(1)).min(self.retransmit_cutoff_ms(now));
        let Some(live) = self.session.live_mut() else {
            return;
        };
        live.expire_history(now);
        while *left > 0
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
            (waiting.pushed_ms, waiting.retries) = (now, waiting.retries + 1);
            let last = &mut LastPacket::default();
            let size = write_recv(&mut ctx.out, self.conn, live, &waiting.message, last, batch);
            if batch.is_full() {
                batch.seal(&mut ctx.out.bytes);
            }
            if let Some(size) = size {
                self.traffic.count_message_out(size);
                ctx.metrics.traffic.count_message_out(size);
            }
            live.unacked.push(waiting);
        }
    }
}
