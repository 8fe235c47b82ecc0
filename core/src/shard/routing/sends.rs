//! Sends from this shard's sessions and API, retained until the leader responds.
//!
//! Sends are numbered and transmitted in order per Raft group. After a retry request, link failure
//! or leader change, all unanswered sends are retransmitted in order under the next epoch. Once the
//! leader has requested a retry, it accepts nothing more from that epoch. Pipelined sends therefore
//! keep their order, and those already stored are deduplicated by client message number or message
//! ID (G4, G6).

use std::{collections::VecDeque, sync::Arc};

use super::{Context, RETRY_MS, RETRY_MS_MAX, Routing, WHEN_TOLD};
use crate::{
    budget::Queue,
    code::Code,
    effect::Now,
    envelope::{Changed, Envelope, Epoch, Origin, SendOutcome, SendTask},
    id::{ConnId, Name, NodeId, SlotId},
    link,
    map::SlotMap,
    message::Message,
    request::{Failure, Reply},
    shard::flow::{Meter, has_large_payload},
};

/// The last quarter of the budget is reserved for clients' sends up to this size.
const SMALL_SEND: usize = 4 << 10;

/// A large payload that takes longer to be stored indicates congestion, which is assumed to last for [`CONGESTION_MS`].
/// It is above the longest wait for a channel's window, which concerns only that channel.
const SLOW_US: u64 = 2_200_000;
const CONGESTION_MS: u64 = 3_000;
/// Rejections prolong congestion only while large payloads still take this long.
const STILL_SLOW_US: u64 = 100_000;
/// During congestion, large payloads are limited to what was stored in this time, and at least to these bytes.
const LARGE_WINDOW_MS: u64 = 250;
const LARGE_WINDOW_MIN: usize = 1 << 20;

/// A send that awaits its response.
#[derive(Debug)]
struct Kept {
    task: Arc<SendTask>,
    deadline_ms: u64,
    /// The arrival time (`Now::mono_us`).
    since_us: u64,
    transmissions: u32,
}

/// The pending sends to one Raft group.
#[derive(Debug)]
struct ToSlot {
    /// The number of times the queue has been retransmitted.
    epoch: u32,
    /// The number of the first send in `queue`.
    first: u64,
    /// The number of the last send transmitted in this epoch.
    last: Option<u64>,
    /// `None` marks a send that was answered out of order.
    queue: VecDeque<Option<Kept>>,
    /// The next retransmission time. Nothing is transmitted until then.
    due_ms: Option<u64>,
    delay_ms: u64,
}

/// All pending sends of a shard.
#[derive(Debug, Default)]
pub(crate) struct Sends {
    slots: SlotMap<ToSlot>,
    count: usize,
    size: usize,
    /// Bytes of large payloads in flight, and recently stored.
    large_size: usize,
    large_stored: Meter<LARGE_WINDOW_MS>,
    /// The latency of the most recently stored large payload.
    large_latency_us: u64,
    congested_until_ms: u64,
}

fn large_size_of(message: &Message) -> usize {
    if has_large_payload(message) { message.payload.len() } else { 0 }
}

impl Sends {
    /// Whether a large payload must be rejected. Every sender may have one send in flight, so on a slow link connection
    /// windows alone would let many large ones delay all others by seconds.
    fn sheds_large(&mut self, now_ms: u64) -> bool {
        let window = self.large_stored.recent(now_ms).max(LARGE_WINDOW_MIN);
        let sheds = now_ms < self.congested_until_ms && self.large_size >= window;
        if sheds && self.large_latency_us > STILL_SLOW_US {
            self.congested_until_ms = now_ms + CONGESTION_MS;
        }
        sheds
    }

    fn on_stored(&mut self, kept: &Kept, now: Now) {
        if has_large_payload(&kept.task.message) {
            self.large_stored.add(kept.task.message.payload.len(), now.mono_ms);
            self.large_latency_us = now.mono_us.saturating_sub(kept.since_us);
            if self.large_latency_us > SLOW_US {
                self.congested_until_ms = now.mono_ms + CONGESTION_MS;
            }
        }
    }

    fn forget(&mut self, kept: &Kept) {
        self.count -= 1;
        self.large_size -= large_size_of(&kept.task.message);
        self.size -= kept.task.size();
    }
}

impl ToSlot {
    fn shrink(&mut self) {
        while matches!(self.queue.front(), Some(None)) {
            self.queue.pop_front();
            self.first = self.first.wrapping_add(1);
        }
        if self.queue.is_empty() && self.queue.capacity() > 1_024 {
            self.queue = VecDeque::new();
        }
    }
}

impl Routing {
    /// The number of pending sends.
    pub(crate) fn send_count(&self) -> usize {
        self.sends.count
    }

    pub(crate) fn sends_size(&self) -> usize {
        self.sends.size
    }

    /// Connections that have a pending send.
    pub(crate) fn sessions_that_wait(&self) -> impl Iterator<Item = ConnId> {
        let kept = self.sends.slots.values().flat_map(|to| to.queue.iter().flatten());
        kept.filter_map(|kept| kept.task.origin.session()).map(|session| session.conn)
    }

    /// Pauses sends to a Raft group until its route is re-established.
    pub(super) fn stop_sends_of(&mut self, slot: SlotId) {
        if let Some(state) = self.sends.slots.get_mut(&slot) {
            state.due_ms = Some(WHEN_TOLD);
        }
    }

    /// Pauses sends to the Raft groups led by an unreachable node.
    pub(super) fn stop_sends(&mut self, node: NodeId) {
        let slots: Vec<SlotId> = self.sends.slots.keys().copied().collect();
        for slot in slots {
            if self.leader_of(slot) == Some(node) {
                self.stop_sends_of(slot);
            }
        }
    }
}

impl Context {
    /// Queues a message for its channel's leader.
    pub(crate) fn keep_send(
        &mut self,
        message: Message,
        recipients: Option<Vec<Name>>,
        trusted: bool,
        origin: Origin,
    ) {
        if self.draining && !self.routing.has_peers() {
            return refuse(self, origin, message.id, Failure::Busy);
        }
        self.keep(message, None, (recipients, trusted), origin);
    }

    /// Queues a message that has passed moderation. If the hook changed the payload, `original` is
    /// the digest that a client retry would have.
    pub(crate) fn keep_judged(&mut self, message: Message, original: Option<u128>, origin: Origin) {
        self.keep(message, original, (None, false), origin);
    }

    fn keep(
        &mut self,
        message: Message,
        original: Option<u128>,
        (recipients, trusted): (Option<Vec<Name>>, bool),
        origin: Origin,
    ) {
        // API sends were already checked as requests.
        if self.disk.rejects_writes && message.is_stored() {
            self.vars.rejected_by_disk += 1;
            return self.answer_sender(origin, message.id, 0, Code::DiskFull);
        }
        let size = SendTask::size_of(&message, recipients.as_deref());
        let large_size = large_size_of(&message);
        let quarters = if size <= SMALL_SEND && origin.session().is_some() { 4 } else { 3 };
        if self.routing.sends.size >= self.settings.budget.limit(Queue::Sends) / 4 * quarters
            || (large_size > 0 && self.routing.sends.sheds_large(self.now.mono_ms))
        {
            self.vars.shed += 1;
            self.vars.flow.rejected_by_budget += 1;
            return match origin {
                Origin::Session { .. } => {
                    self.answer_sender(origin, message.id, 0, Code::RateLimit)
                }
                Origin::Api { token } => self.give_reply(token, Reply::Failed(Failure::Busy)),
            };
        }
        let slot = message.channel.slot(self.settings.slot_count);
        let (from, reachable) = (self.me(), self.routing.can_reach(slot));
        let begin = self.next_number();
        let deadline_ms = self.now.mono_ms + self.settings.request_ms;
        let state = self.routing.sends.slots.get_or_insert_with(slot, || ToSlot {
            epoch: 0,
            first: begin,
            last: None,
            queue: VecDeque::new(),
            due_ms: None,
            delay_ms: RETRY_MS,
        });
        let number = state.first.wrapping_add(u64::try_from(state.queue.len()).unwrap_or(0));
        let task = SendTask { message, recipients, trusted, origin, from, number, original };
        let task = Arc::new(task);
        state.queue.push_back(Some(Kept {
            task: task.clone(),
            deadline_ms,
            since_us: self.now.mono_us,
            transmissions: u32::from(reachable && state.due_ms.is_none()),
        }));
        self.routing.sends.count += 1;
        self.routing.sends.size += size;
        self.routing.sends.large_size += large_size;
        if state.due_ms.is_some() {
            return;
        }
        if reachable {
            let epoch = Epoch { incarnation: self.incarnation, count: state.epoch };
            let after = state.last.replace(number).unwrap_or(number);
            self.send_task(slot, task, epoch, after);
        } else {
            state.due_ms = Some(WHEN_TOLD);
        }
    }

    /// Handles the leader's response to a send.
    pub(crate) fn on_sent(
        &mut self,
        slot: SlotId,
        number: u64,
        epoch: Epoch,
        outcome: SendOutcome,
    ) {
        let Some(state) = self.routing.sends.slots.get_mut(&slot) else {
            return;
        };
        match outcome {
            SendOutcome::Done { message_id, seq, code } => {
                let place = usize::try_from(number.wrapping_sub(state.first)).unwrap_or(usize::MAX);
                let Some(kept) = state.queue.get_mut(place).and_then(Option::take) else {
                    return;
                };
                state.delay_ms = RETRY_MS;
                state.shrink();
                self.routing.sends.forget(&kept);
                if code == Code::Success {
                    self.routing.sends.on_stored(&kept, self.now);
                }
                self.vars.acks.count(self.now.mono_us.saturating_sub(kept.since_us));
                // A rejection must be definite (G5), but another transmission may have been stored.
                if code == Code::RateLimit && kept.transmissions > 1 {
                    return refuse(self, kept.task.origin, message_id, Failure::Timeout);
                }
                self.answer_sender(kept.task.origin, message_id, seq, code);
            }
            // Retry even if this send has timed out, because the leader accepts nothing more from
            // this epoch.
            SendOutcome::Again => {
                let current = epoch.incarnation == self.incarnation && epoch.count == state.epoch;
                if !current || state.due_ms.is_some() {
                    return;
                }
                let due_ms = self.now.mono_ms + state.delay_ms;
                state.due_ms = Some(due_ms);
                state.delay_ms = (2 * state.delay_ms).min(RETRY_MS_MAX);
                self.routing.due_at(due_ms);
            }
        }
    }

    /// Retransmits all pending sends to a Raft group in a new epoch.
    pub(crate) fn repeat_sends(&mut self, slot: SlotId) {
        let (incarnation, reachable) = (self.incarnation, self.routing.can_reach(slot));
        let Some(state) = self.routing.sends.slots.get_mut(&slot) else {
            return;
        };
        if !reachable {
            state.due_ms = Some(WHEN_TOLD);
            return;
        }
        state.due_ms = None;
        state.epoch += 1;
        let epoch = Epoch { incarnation, count: state.epoch };
        state.queue.iter_mut().flatten().for_each(|kept| kept.transmissions += 1);
        let tasks: Vec<Arc<SendTask>> =
            state.queue.iter().flatten().map(|kept| kept.task.clone()).collect();
        state.last = tasks.last().map(|task| task.number);
        let mut after = None;
        for task in tasks {
            let number = task.number;
            let after = after.replace(number).unwrap_or(number);
            self.send_task(slot, task, epoch, after);
        }
    }

    fn send_task(&mut self, slot: SlotId, task: Arc<SendTask>, epoch: Epoch, after: u64) {
        let envelope =
            match task.original.filter(|_| self.routing.leader_reads(slot, link::CHANGED)) {
                Some(original) => {
                    let changed = Changed { original: original.to_le_bytes(), epoch, after };
                    Envelope::SendChanged { task, changed: Box::new(changed) }
                }
                None => Envelope::Send { task, epoch, after },
            };
        self.send_to_slot(slot, envelope);
    }

    pub(crate) fn repeat_due_sends(&mut self) {
        let now = self.now.mono_ms;
        let (mut due, mut next_ms) = (Vec::new(), WHEN_TOLD);
        for (slot, state) in self.routing.sends.slots.iter() {
            match state.due_ms {
                Some(due_ms) if due_ms <= now => due.push(*slot),
                Some(due_ms) => next_ms = next_ms.min(due_ms),
                None => {}
            }
        }
        self.routing.due_at(next_ms);
        for slot in due {
            self.repeat_sends(slot);
        }
    }

    /// Fails the sends that have timed out. They may or may not have been stored.
    pub(crate) fn answer_overdue_sends(&mut self) {
        if self.routing.sends.count == 0 {
            return;
        }
        let now = self.overdue_ms();
        let mut overdue = Vec::new();
        for (_, state) in self.routing.sends.slots.iter_mut() {
            for place in 0..state.queue.len() {
                match state.queue.get_mut(place) {
                    Some(Some(kept)) if kept.deadline_ms > now => break,
                    Some(kept) => overdue.extend(kept.take()),
                    None => break,
                }
            }
            state.shrink();
        }
        for kept in overdue {
            self.routing.sends.forget(&kept);
            refuse(self, kept.task.origin, kept.task.message.id, Failure::Timeout);
        }
    }
}

fn refuse(ctx: &mut Context, origin: Origin, message_id: i64, failure: Failure) {
    match origin {
        Origin::Session { .. } => ctx.answer_sender(origin, message_id, 0, Code::SystemError),
        Origin::Api { token } => ctx.give_reply(token, Reply::Failed(failure)),
    }
}
