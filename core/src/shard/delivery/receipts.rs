//! Delayed receipts for completed batches. No client waits for a message's receipt, and sending it
//! separately would wake another shard, so it is piggybacked on another envelope to that shard.

use super::Delivery;
use crate::{
    effect::{Effect, RemoteTarget},
    model::id::ShardAddr,
    shard::context::Context,
};

/// A receipt is not piggybacked earlier than this, so that on a busy link it covers several batches.
const DELAY_MS_MIN: u64 = 20;
/// The longest delay of a receipt at each hop. Until it arrives, a new leader would redeliver the
/// message and the sending node cannot shut down.
const DELAY_MS_MAX: u64 = 100;
/// All receipts are flushed once more batches than this have completed: a session must still
/// recognize redeliveries, and tracks only 256 channels or messages without a seq. They are also
/// flushed when a turn has more effects than this, since they then add little cost.
const FLUSH_THRESHOLD: usize = 32;

impl Delivery {
    /// At the end of a turn, sends the receipts that are due or can be piggybacked.
    pub(crate) fn send_receipts(&mut self, ctx: &mut Context) {
        let Some(due_ms) = self.receipts_due_ms() else { return };
        let are_many = self.completions.owed_count().max(ctx.out.effects.len()) > FLUSH_THRESHOLD;
        let send_all = self.completions.take_urgency()
            || due_ms <= ctx.now.mono_ms
            || ctx.draining
            || are_many;
        self.completions.send_receipts(ctx, |ctx, to, age_ms| {
            send_all || to == ctx.me() || (age_ms >= DELAY_MS_MIN && gets_envelope(ctx, to))
        });
    }

    /// The deadline for sending the pending receipts.
    pub(super) fn receipts_due_ms(&self) -> Option<u64> {
        self.completions.owed_since_ms().map(|since_ms| since_ms + DELAY_MS_MAX)
    }
}

/// Whether this turn already sends an envelope to `shard`.
fn gets_envelope(ctx: &Context, shard: ShardAddr) -> bool {
    ctx.out.effects.iter().any(|effect| {
        if let Effect::Forward { to, target, .. } = effect {
            match target {
                RemoteTarget::Shard(id) => (*to, *id) == (shard.node, shard.shard),
                RemoteTarget::RaftGroup(raft_group) => {
                    ctx.routing.shard_of(*raft_group) == Some(shard)
                }
            }
        } else {
            let is_here = shard.node == ctx.settings.node;
            matches!(effect, Effect::Send { to, .. } if is_here && *to == shard.shard)
        }
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::{
        model::{
            id::{ConnId, NodeId, ShardId},
            message::Message,
        },
        peer::envelope::{BatchContent, Envelope, Epoch, Receipt},
        settings::Settings,
        shard::task::Completion,
    };

    const SENDER: ShardAddr = ShardAddr { node: NodeId(77), shard: ShardId(1) };

    /// A shard that has completed one batch.
    fn after(content: BatchContent) -> (Context, Delivery) {
        let mut ctx = Context::new(ShardId(0), Arc::new(Settings::default()), [0; 32]);
        let mut delivery = Delivery::default();
        complete_batch(&mut ctx, &mut delivery, 5, content);
        (ctx, delivery)
    }

    fn complete_batch(
        ctx: &mut Context,
        delivery: &mut Delivery,
        number: u64,
        content: BatchContent,
    ) {
        let epoch = Epoch { incarnation: 1, count: 0 };
        let receipt = Receipt { from: SENDER, epoch, begin: 5, number };
        if let Some((_, completion)) = delivery.accept_batch(ctx, Some(receipt), content) {
            delivery.completions.release(ctx, completion);
        }
    }

    fn push() -> BatchContent {
        BatchContent::Push {
            message: Arc::new(Message::example()),
            conns: [ConnId(1)].into_iter().collect(),
        }
    }

    /// Ends a turn and returns whether a receipt was sent.
    fn sends_receipt(ctx: &mut Context, delivery: &mut Delivery) -> bool {
        delivery.send_receipts(ctx);
        std::mem::take(&mut ctx.out.effects).iter().any(|effect| {
            matches!(effect, Effect::Forward { envelope: Envelope::Delivered { .. }, .. })
        })
    }

    #[test]
    fn receipt_is_piggybacked() {
        let (mut ctx, mut delivery) = after(push());
        for (now_ms, shard, is_sent) in [
            (DELAY_MS_MIN - 1, SENDER.shard, false),
            (DELAY_MS_MIN, ShardId(0), false),
            (DELAY_MS_MIN, SENDER.shard, true),
        ] {
            ctx.now.mono_ms = now_ms;
            ctx.send_to(ShardAddr { shard, ..SENDER }, Envelope::Resumed { from: ctx.me() });
            assert_eq!(sends_receipt(&mut ctx, &mut delivery), is_sent);
        }
        assert_eq!(delivery.receipts_due_ms(), None);
    }

    /// The receiver has returned the batch on a link that failed, and reconnects first.
    #[test]
    fn g8_receipt_after_resumed_completes_nothing() {
        let (mut ctx, mut delivery) = after(push());
        ctx.routing.set_up(SENDER.node, 1, 2, 0);
        delivery.send_batch(&mut ctx, SENDER, push(), Completion::None);
        let take_number = |ctx: &mut Context| {
            let Effect::Forward { envelope, .. } = ctx.out.effects.pop()? else { return None };
            let Envelope::DeliveryBatch { receipt, .. } = envelope else { return None };
            Some(receipt?.number)
        };
        let number = take_number(&mut ctx).unwrap_or_default();
        ctx.set_down(SENDER.node);
        delivery.pause_batches(&mut ctx, SENDER.node);
        delivery.retransmit_to_shard(&mut ctx, SENDER);
        delivery.on_delivered(&mut ctx, SENDER, number, &[]);
        ctx.routing.set_up(SENDER.node, 1, 2, 0);
        delivery.retransmit_to_node(&mut ctx, SENDER.node);
        assert_eq!(take_number(&mut ctx), Some(number.wrapping_add(1)));
    }

    #[test]
    fn receipt_is_sent_after_delay() {
        let (mut ctx, mut delivery) = after(push());
        for now_ms in [0, DELAY_MS_MAX - 1] {
            ctx.now.mono_ms = now_ms;
            assert!(!sends_receipt(&mut ctx, &mut delivery));
            assert_eq!(delivery.receipts_due_ms(), Some(DELAY_MS_MAX));
        }
        ctx.now.mono_ms = DELAY_MS_MAX;
        assert!(sends_receipt(&mut ctx, &mut delivery));
    }

    /// Each turn is small, and the clock does not advance. The batches total less than a credit
    /// step, since a credit would carry a receipt.
    #[test]
    fn receipts_flush_before_push_history_overflows() {
        let (mut ctx, mut delivery) = after(push());
        let sent = (6..105).filter(|number| {
            complete_batch(&mut ctx, &mut delivery, *number, push());
            // A receipt would be piggybacked on a credit.
            ctx.out.effects.clear();
            sends_receipt(&mut ctx, &mut delivery)
        });
        assert_eq!(sent.collect::<Vec<_>>(), [37, 70, 103]);
    }

    #[test]
    fn receipt_is_immediate_for_control_and_drain() {
        let (mut ctx, mut delivery) =
            after(BatchContent::SendBan { conn: ConnId(1), banned: true });
        assert!(sends_receipt(&mut ctx, &mut delivery));
        let (mut ctx, mut delivery) = after(push());
        ctx.draining = true;
        assert!(sends_receipt(&mut ctx, &mut delivery));
    }
}
