//! The last hop of a large fan-out: messages for many connections of this shard are written in slices, and their
//! channels take turns. Consecutive messages advance through the connections together, so that each connection gets
//! them in one write even if their recipients differ.
//!
//! A few backlogged recipients are slow consumers. If most are, the channel exceeds the capacity of the network or of
//! its audience. It is then *paced*, which slows its senders and no other channel.

use std::{collections::VecDeque, sync::Arc};

use super::Delivery;
use crate::{
    model::{
        id::{ConnId, ONLINE_COMMAND_CHANNEL, ShardAddr},
        message::SharedMessage,
    },
    shard::{context::Context, flow::WRITE_BATCH, session::Sessions, task::Completion},
    util::map::Set,
};

/// The work of one turn: a RECV counts 1 plus 1 per KiB, and a socket write [`WRITE_COST`]. It
/// stays well below a millisecond, because an unrelated send needs several turns.
const STEP_COST: usize = 256;
const WRITE_COST: usize = 4;
/// A batch takes no further message once it costs this much per connection.
const BATCH_COST_MAX: usize = 64;
/// How far a channel's queue is searched to form a batch.
const LOOKAHEAD: usize = 1_024;
/// A channel is paced if at least half of a sample of its recipients are backlogged, and at least this many.
const BACKLOGGED_COUNT_MIN: usize = 8;
const SAMPLE_COUNT_MAX: usize = 32;
/// The longest wait of a batch, so that recipients who never read cannot stop their channel.
const PACING_MS_MAX: u64 = 500;
const PACING_CHECK_MS: u64 = 10;

/// Lets the shard sleep while all channels are paced.
#[derive(Debug, Default)]
pub(super) struct Pacing {
    /// How many channels in a row have passed up their turn.
    count: usize,
    pub(super) resume_ms: u64,
}

/// A message for connections of this shard.
#[derive(Debug)]
pub(super) struct Push {
    message: SharedMessage,
    /// Ascending.
    conns: Arc<[ConnId]>,
    written: usize,
    /// Part of the batch at the front of its queue.
    is_batched: bool,
    paced_until_ms: Option<u64>,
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
    fn is_paced(&mut self, ctx: &Context, backlogged: &Set<ConnId>) -> bool {
        if 2 * backlogged.len() < self.conns.len()
            || self.is_batched
            || self.source().is_none()
            || ctx.draining
            // Unrelated commands share this channel.
            || &*self.message.channel.id == ONLINE_COMMAND_CHANNEL
        {
            return false;
        }
        let sample = self.conns.iter().step_by(self.conns.len().div_ceil(SAMPLE_COUNT_MAX).max(1));
        let count_min = BACKLOGGED_COUNT_MIN.max(sample.len().div_ceil(2));
        sample.filter(|conn| backlogged.contains(*conn)).count() >= count_min
            && ctx.now.mono_ms < *self.paced_until_ms.get_or_insert(ctx.now.mono_ms + PACING_MS_MAX)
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
        (message, conns): (&SharedMessage, &[ConnId]),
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
        self.pacing = Pacing::default();
        let channel = message.channel.clone();
        self.pushes.push(
            channel,
            Push {
                message,
                conns,
                written: 0,
                is_batched: false,
                paced_until_ms: None,
                completion,
            },
        );
    }

    /// Writes the next slices of the channels whose turn it is.
    pub(crate) fn write_slices(
        &mut self,
        ctx: &mut Context,
        sessions: &mut Sessions,
        backlogged: &Set<ConnId>,
    ) {
        let mut left = STEP_COST;
        while left >= WRITE_COST + WRITE_BATCH
            && self.pacing.resume_ms <= ctx.now.mono_ms
            && let Some(cost) = self.pushes.serve(|queue| {
                if queue.front_mut().is_some_and(|push| push.is_paced(ctx, backlogged)) {
                    self.pacing.count += 1;
                    return WRITE_COST;
                }
                self.pacing.count = 0;
                let (cost, finished) = write_slice(ctx, sessions, queue, left);
                for push in queue.drain(..finished) {
                    self.untracked_pushes -= usize::from(push.source().is_none());
                    self.completions.release(ctx, push.completion);
                }
                cost
            })
        {
            left = left.saturating_sub(cost);
            if self.pacing.count >= self.pushes.key_count().max(1) {
                self.pacing = Pacing { count: 0, resume_ms: ctx.now.mono_ms + PACING_CHECK_MS };
            }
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
