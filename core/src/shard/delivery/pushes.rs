//! The last hop of a large fan-out: messages for many connections of this shard are written in slices, and their
//! channels take turns. Consecutive messages advance through the connections together, so that each connection gets
//! them in one write even if their recipients differ.

use std::{collections::VecDeque, sync::Arc};

use super::{ClientOutput, Delivery, Pacing};
use crate::{
    model::{
        id::{ConnId, ONLINE_COMMAND_CHANNEL, ShardAddr},
        message::SharedMessage,
    },
    shard::{context::Context, flow::WRITE_BATCH, session::Sessions, task::Completion},
};

/// The work of one turn: a RECV counts 1 plus 1 per KiB, and a socket write [`WRITE_COST`]. It
/// stays well below a millisecond, because an unrelated send needs several turns.
const STEP_COST: usize = 256;
const WRITE_COST: usize = 4;
/// A batch takes no further message once it costs this much per connection.
const BATCH_COST_MAX: usize = 64;
/// How far a channel's queue is searched to form a batch.
const LOOKAHEAD: usize = 1_024;
/// In the middle of a batch, this many of the connections written last decide whether it waits.
const RECENT_COUNT_MAX: usize = 64;

/// A message for connections of this shard.
#[derive(Debug)]
pub(super) struct Push {
    message: SharedMessage,
    /// Ascending.
    conns: Arc<[ConnId]>,
    written: usize,
    /// Part of the batch at the front of its queue.
    is_batched: bool,
    pub(super) completion: Completion,
}

impl Push {
    fn remaining(&self) -> &[ConnId] {
        self.conns.get(self.written..).unwrap_or_default()
    }

    fn cost(&self) -> usize {
        1 + (self.message.payload.len() >> 10)
    }

    pub(super) fn size(&self) -> usize {
        self.message.size() + size_of_val(&*self.conns)
    }

    /// Whether the batch that starts with this push waits for its recipients.
    fn is_paced(&self, ctx: &Context, sessions: &Sessions, output: ClientOutput<'_>) -> bool {
        if output.is_congested {
            // One batch can exceed the memory, and only those written to show how fast it leaves.
            let recent =
                self.conns.get(self.written.saturating_sub(RECENT_COUNT_MAX)..self.written);
            let conns = recent.filter(|conns| !conns.is_empty()).unwrap_or(&self.conns);
            return output.are_most_behind(sessions, conns);
        }
        !self.is_batched
            && output.are_all_outpaced(sessions, &self.conns)
            && self.source().is_some()
            && !ctx.draining
            // Unrelated commands share this channel.
            && &*self.message.channel.id != ONLINE_COMMAND_CHANNEL
    }

    /// The shard that retains it until it is written.
    pub(super) fn source(&self) -> Option<ShardAddr> {
        if let Completion::Batch(receipt) = self.completion { Some(receipt.from) } else { None }
    }
}

impl Delivery {
    /// Writes a message to a few connections, unless earlier ones of its channel are still queued (G6).
    pub(crate) fn push(
        &mut self,
        ctx: &mut Context,
        sessions: &mut Sessions,
        message: &SharedMessage,
        conns: &[ConnId],
        completion: Completion,
    ) {
        if self.pushes.contains(&message.channel) {
            self.queue_push(message.clone(), conns.into(), completion);
        } else {
            sessions.push(ctx, message, conns, conns.len());
        }
    }

    pub(crate) fn queue_push(
        &mut self,
        message: SharedMessage,
        mut conns: Arc<[ConnId]>,
        completion: Completion,
    ) {
        if !conns.is_sorted() {
            Arc::make_mut(&mut conns).sort_unstable();
        }
        self.completions.hold(completion);
        self.untracked_pushes += usize::from(!matches!(completion, Completion::Batch(_)));
        self.end_pacing();
        let channel = message.channel.clone();
        self.pushes
            .push(channel, Push { message, conns, written: 0, is_batched: false, completion });
    }

    /// Gives every channel another turn at once.
    pub(crate) fn end_pacing(&mut self) {
        self.pacing = Pacing::default();
    }

    /// Writes the next slices of the channels whose turn it is.
    pub(crate) fn write_slices(
        &mut self,
        ctx: &mut Context,
        sessions: &mut Sessions,
        output: ClientOutput<'_>,
    ) {
        let (mut left, mut is_paced) = (STEP_COST, false);
        while left >= WRITE_COST + WRITE_BATCH
            && self.pacing.resume_ms <= ctx.now.mono_ms
            && let Some(cost) = self.pushes.serve(|queue| {
                is_paced = queue.front().is_some_and(|push| push.is_paced(ctx, sessions, output));
                if is_paced {
                    return WRITE_COST;
                }
                let (cost, finished) = write_slice(ctx, sessions, queue, left);
                for push in queue.drain(..finished) {
                    self.untracked_pushes -= usize::from(push.source().is_none());
                    self.completions.release(ctx, push.completion);
                }
                cost
            })
        {
            left = left.saturating_sub(cost);
            self.pacing.on_turn(is_paced, self.pushes.key_count(), ctx.now.mono_ms);
        }
    }

    /// The stored messages that were still queued for a connection.
    pub(crate) fn unwritten(&self, conn: ConnId) -> impl Iterator<Item = &SharedMessage> {
        let pushes = self.pushes.iter();
        let pushes = pushes.filter(move |push| push.remaining().binary_search(&conn).is_ok());
        pushes
            .map(|push| &push.message)
            .filter(|message| message.is_stored() && !message.is_before_login())
    }
}

/// Writes a channel's current batch to its next connections. Returns the cost, and how many pushes are finished.
fn write_slice(
    ctx: &mut Context,
    sessions: &mut Sessions,
    queue: &mut VecDeque<Push>,
    allowance: usize,
) -> (usize, usize) {
    let len = match queue.iter().take_while(|push| push.is_batched).count() {
        0 => form_batch(queue),
        len => len,
    };
    let connection_cost = WRITE_COST + queue.range(..len).map(Push::cost).sum::<usize>();
    let reach = (allowance / connection_cost).saturating_sub(1);
    // All messages stop at the same connection, so none overtakes another anywhere.
    let last = queue.range(..len).filter_map(|push| push.remaining().get(reach)).min();
    let last = last.copied().unwrap_or(ConnId(u64::MAX));
    let (mut cost, mut writes) = (0, 1);
    for push in queue.range_mut(..len) {
        let count = push.remaining().iter().take_while(|conn| **conn <= last).count();
        let conns = push.remaining().get(..count).unwrap_or_default();
        sessions.push(ctx, &push.message, conns, push.conns.len());
        push.written += count;
        cost += count * push.cost();
        writes = writes.max(count);
    }
    let is_finished = queue.range(..len).all(|push| push.remaining().is_empty());
    (cost + writes * WRITE_COST, if is_finished { len } else { 0 })
}

/// Moves the next pushes of the first one's source to the front, and returns their number.
///
/// Passing another source's push is no different from that source's link being slower: its message counts as
/// undelivered, so a new presence owner sends it again before later ones. That does not hold for a push without a
/// source, which therefore keeps its place.
fn form_batch(queue: &mut VecDeque<Push>) -> usize {
    let source = queue.front().and_then(Push::source);
    let (mut len, mut cost) = (0, 0);
    for position in 0..queue.len().min(LOOKAHEAD) {
        let other = queue.get(position).and_then(Push::source);
        if len == WRITE_BATCH || cost >= BATCH_COST_MAX || other.is_some() != source.is_some() {
            break;
        }
        if other == source
            && let Some(push) = queue.remove(position)
        {
            cost += push.cost();
            queue.insert(len, Push { is_batched: true, ..push });
            len += 1;
        }
    }
    len
}
