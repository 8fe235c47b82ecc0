//! Sends from this shard's sessions and API, retained until the leader responds.
//!
//! Sends are numbered and transmitted in order per Raft group. After a retry request, link failure
//! or leader change, all unanswered sends are retransmitted in order under the next epoch. Once the
//! leader has requested a retry, it accepts nothing more from that epoch. Pipelined sends therefore
//! keep their order, and those already stored are deduplicated by client message number or message
//! ID (G4, G6).

use std::sync::Arc;

use super::{Context, Destination, ON_ROUTE_CHANGE, RETRY_MS, RETRY_MS_MAX, Requester, Routing};
use crate::{
    effect::Now,
    model::{
        id::{ConnId, Name, NodeId, RaftGroupId, SYSTEM_UID},
        message::Message,
    },
    peer::envelope::{Envelope, Epoch, Origin, Rewrite, SendOutcome, SendTask, ShardRequest},
    protocol::reason_code::Code,
    request::{Failure, Reply, Request},
    shard::{
        context::Reason,
        flow::{Backoff, Meter, NumberedQueue, has_large_payload},
        memory::{Charge, Memory},
    },
    util::map::{RaftGroupMap, Set},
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

/// With this many pending requests, own messages are not reported, so that they displace no others.
const REPORTING_REQUESTS_MAX: usize = 8_192;

/// A send that awaits its response.
#[derive(Debug)]
struct PendingSend {
    task: Arc<SendTask>,
    deadline_ms: u64,
    /// The arrival time (`Now::mono_us`).
    since_us: u64,
    /// How long it had waited to be decoded by then.
    waited_us: u32,
    transmissions: u32,
    _charge: Charge,
}

impl PendingSend {
    fn latency_us(&self, now: Now) -> u64 {
        now.mono_us.saturating_sub(self.since_us) + u64::from(self.waited_us)
    }
}

/// What a send has beyond its message and origin.
#[derive(Default)]
struct SendDetails {
    recipients: Option<Vec<Name>>,
    trusted: bool,
    /// See [`Context::queue_moderated`].
    original: Option<u128>,
    /// How long it waited to be decoded.
    waited_us: u32,
}

/// The pending sends to one Raft group.
#[derive(Debug)]
struct SendQueue {
    /// The number of times the queue has been retransmitted.
    epoch: u32,
    /// The number of the last send transmitted in this epoch.
    last: Option<u64>,
    queue: NumberedQueue<PendingSend>,
    /// The next retransmission time. Nothing is transmitted until then.
    due_ms: Option<u64>,
    backoff: Backoff<RETRY_MS, RETRY_MS_MAX>,
}

/// All pending sends of a shard.
#[derive(Debug, Default)]
pub(crate) struct Sends {
    queues: RaftGroupMap<SendQueue>,
    pub(super) count: usize,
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

    fn on_stored(&mut self, pending: &PendingSend, now: Now) {
        if has_large_payload(&pending.task.message) {
            self.large_stored.add(pending.task.message.payload.len(), now.mono_ms);
            self.large_latency_us = now.mono_us.saturating_sub(pending.since_us);
            if self.large_latency_us > SLOW_US {
                self.congested_until_ms = now.mono_ms + CONGESTION_MS;
            }
        }
    }

    fn forget(&mut self, pending: &PendingSend) {
        self.count -= 1;
        self.large_size -= large_size_of(&pending.task.message);
    }

    pub(super) fn check_invariants(&self, memory: &Memory, retry_ms: u64) {
        let (mut count, mut size, mut large_size) = (0, 0, 0);
        for state in self.queues.values() {
            assert!(
                state.due_ms.is_none_or(|due_ms| retry_ms <= due_ms),
                "a send's retry is not scheduled"
            );
            for PendingSend { task, .. } in state.queue.iter() {
                count += 1;
                size += task.size();
                large_size += large_size_of(&task.message);
            }
        }
        assert_eq!(self.count, count, "pending sends");
        assert_eq!(memory.sends.used(), size, "bytes of pending sends");
        assert_eq!(self.large_size, large_size, "bytes of large payloads");
    }
}

impl Routing {
    /// The number of pending sends.
    pub(crate) fn send_count(&self) -> usize {
        self.sends.count
    }

    /// Connections that have a pending send.
    pub(crate) fn conns_with_pending_sends(&self) -> impl Iterator<Item = ConnId> {
        let pending = self.sends.queues.values().flat_map(|to| to.queue.iter());
        pending.filter_map(|pending| pending.task.origin.session()).map(|session| session.conn)
    }

    /// Pauses sends to a Raft group until its route is re-established.
    pub(super) fn pause_sends_to_group(&mut self, raft_group: RaftGroupId) {
        if let Some(state) = self.sends.queues.get_mut(&raft_group) {
            state.due_ms = Some(ON_ROUTE_CHANGE);
        }
    }

    /// Pauses sends to the Raft groups led by an unreachable node.
    pub(super) fn pause_sends_to_node(&mut self, node: NodeId) {
        let raft_groups: Vec<RaftGroupId> = self.sends.queues.keys().copied().collect();
        for raft_group in raft_groups {
            if self.leader_of(raft_group) == Some(node) {
                self.pause_sends_to_group(raft_group);
            }
        }
    }
}

impl Context {
    /// Queues a message for its channel's leader.
    pub(crate) fn queue_send(
        &mut self,
        message: Message,
        recipients: Option<Vec<Name>>,
        trusted: bool,
        origin: Origin,
    ) {
        self.admit(message, origin, SendDetails { recipients, trusted, ..SendDetails::default() });
    }

    /// Queues a client's message, which waited `waited_us` to be decoded.
    pub(crate) fn queue_client_send(&mut self, message: Message, origin: Origin, waited_us: u32) {
        self.admit(message, origin, SendDetails { waited_us, ..SendDetails::default() });
    }

    /// Queues a message that has passed moderation. If the hook changed the payload, `original` is
    /// the digest that a client retry would have.
    pub(crate) fn queue_moderated(
        &mut self,
        message: Message,
        original: Option<u128>,
        origin: Origin,
        waited_us: u32,
    ) {
        self.enqueue(
            message,
            origin,
            SendDetails { original, waited_us, ..SendDetails::default() },
        );
    }

    fn admit(&mut self, message: Message, origin: Origin, details: SendDetails) {
        if self.draining && !self.routing.has_peers() {
            return fail_send(self, origin, &message, Failure::Busy);
        }
        self.enqueue(message, origin, details);
    }

    fn enqueue(&mut self, message: Message, origin: Origin, details: SendDetails) {
        let SendDetails { recipients, trusted, original, waited_us } = details;
        // API sends were already checked as requests.
        if self.are_writes_paused {
            return reject(self, origin, &message, Code::WritesPaused);
        }
        if self.disk.rejects_writes && message.is_stored() {
            self.metrics.rejected_by_disk += 1;
            return reject(self, origin, &message, Code::DiskFull);
        }
        let size = SendTask::size_of(&message, recipients.as_deref());
        let large_size = large_size_of(&message);
        let quarters = if size <= SMALL_SEND && origin.session().is_some() { 4 } else { 3 };
        if self.memory.sends.used() >= self.memory.sends.limit() / 4 * quarters
            || (large_size > 0 && self.routing.sends.sheds_large(self.now.mono_ms))
        {
            self.metrics.shed += 1;
            self.metrics.flow.rejected_by_budget += 1;
            record(self, origin, &message, Code::RateLimit);
            return match origin {
                Origin::Session { .. } => {
                    self.reply_to_sender(origin, message.id, 0, Code::RateLimit)
                }
                Origin::Api { token } => self.reply_local(token, Reply::Failed(Failure::Busy)),
            };
        }
        let raft_group = message.channel.raft_group(self.settings.raft_group_count);
        let (from, reachable) = (self.me(), self.routing.can_reach(raft_group));
        let begin = self.next_number();
        let deadline_ms = self.now.mono_ms + self.settings.request_ms;
        let state = self.routing.sends.queues.get_or_insert_with(raft_group, || SendQueue {
            epoch: 0,
            last: None,
            queue: NumberedQueue::starting_at(begin),
            due_ms: None,
            backoff: Backoff::FIRST,
        });
        let number = state.queue.next_number();
        let task = SendTask { message, recipients, trusted, origin, from, number, original };
        let task = Arc::new(task);
        state.queue.push(Some(PendingSend {
            task: task.clone(),
            deadline_ms,
            since_us: self.now.mono_us,
            waited_us,
            transmissions: u32::from(reachable && state.due_ms.is_none()),
            _charge: self.memory.sends.charge(size),
        }));
        self.routing.sends.count += 1;
        self.routing.sends.large_size += large_size;
        if state.due_ms.is_some() {
            return;
        }
        if reachable {
            let epoch = Epoch { incarnation: self.incarnation, count: state.epoch };
            let after = state.last.replace(number).unwrap_or(number);
            self.send_task(raft_group, task, epoch, after);
        } else {
            state.due_ms = Some(ON_ROUTE_CHANGE);
        }
    }

    /// Handles the leader's response to a send.
    pub(crate) fn on_sent(
        &mut self,
        raft_group: RaftGroupId,
        number: u64,
        epoch: Epoch,
        outcome: SendOutcome,
    ) {
        let Some(state) = self.routing.sends.queues.get_mut(&raft_group) else {
            return;
        };
        let is_current = epoch.incarnation == self.incarnation && epoch.count == state.epoch;
        match outcome {
            // The send has been retransmitted, and may be permitted and stored this time (G5).
            SendOutcome::Done { code, .. }
                if !is_current && !matches!(code, Code::Success | Code::RateLimit) => {}
            SendOutcome::Done { message_id, seq, code } => {
                let Some(pending) = state.queue.take(number) else {
                    return;
                };
                state.backoff = Backoff::FIRST;
                state.queue.trim();
                self.routing.sends.forget(&pending);
                if code == Code::Success {
                    self.routing.sends.on_stored(&pending, self.now);
                    if self.settings.unread_webhook_on && seq > 0 {
                        self.report_own_message(&pending.task.message, seq);
                    }
                }
                self.metrics.acks.record(pending.latency_us(self.now));
                // A rejection must be definite (G5), but another transmission may have been stored.
                if code == Code::RateLimit && pending.transmissions > 1 {
                    return fail_send(
                        self,
                        pending.task.origin,
                        &pending.task.message,
                        Failure::Timeout,
                    );
                }
                if code != Code::Success {
                    record(self, pending.task.origin, &pending.task.message, code);
                }
                self.reply_to_sender(pending.task.origin, message_id, seq, code);
            }
            // Retry even if this send has timed out, because the leader accepts nothing more from
            // this epoch.
            SendOutcome::Retry => {
                if !is_current || state.due_ms.is_some() {
                    return;
                }
                let due_ms = self.now.mono_ms + state.backoff.delay_ms();
                state.due_ms = Some(due_ms);
                state.backoff.double();
                self.routing.schedule_retry(due_ms);
            }
        }
    }

    /// Updates the sender's cached unread total. The send does not wait for the sender's Raft group.
    fn report_own_message(&mut self, Message { from, channel, .. }: &Message, seq: u64) {
        if &**from != SYSTEM_UID
            && self.routing.request_count() < self.settings.capped(REPORTING_REQUESTS_MAX)
        {
            let request = Request::OwnMessage { uid: from.clone(), channel: channel.clone(), seq };
            let to = Destination::RaftGroup(self.raft_group_of(from));
            self.request(ShardRequest::Api(request), to, Requester::Detached);
        }
    }

    /// Retransmits all pending sends to a Raft group in a new epoch.
    pub(crate) fn retry_sends(&mut self, raft_group: RaftGroupId) {
        let (incarnation, reachable) = (self.incarnation, self.routing.can_reach(raft_group));
        let Some(state) = self.routing.sends.queues.get_mut(&raft_group) else {
            return;
        };
        if !reachable {
            state.due_ms = Some(ON_ROUTE_CHANGE);
            return;
        }
        state.due_ms = None;
        state.epoch += 1;
        let epoch = Epoch { incarnation, count: state.epoch };
        state.queue.slots_mut().flatten().for_each(|pending| pending.transmissions += 1);
        let tasks: Vec<Arc<SendTask>> =
            state.queue.iter().map(|pending| pending.task.clone()).collect();
        state.last = tasks.last().map(|task| task.number);
        let mut after = None;
        for task in tasks {
            let number = task.number;
            let after = after.replace(number).unwrap_or(number);
            self.send_task(raft_group, task, epoch, after);
        }
    }

    fn send_task(
        &mut self,
        raft_group: RaftGroupId,
        task: Arc<SendTask>,
        epoch: Epoch,
        after: u64,
    ) {
        let envelope = match task.original.filter(|_| !self.routing.is_leader_here(raft_group)) {
            Some(original) => {
                let changed = Rewrite { original: original.to_le_bytes(), epoch, after };
                Envelope::SendRewritten { task, rewrite: Box::new(changed) }
            }
            None => Envelope::Send { task, epoch, after },
        };
        self.send_to_leader(raft_group, envelope);
    }

    pub(crate) fn retry_due_sends(&mut self) {
        let now = self.now.mono_ms;
        let (mut due, mut next_ms) = (Vec::new(), ON_ROUTE_CHANGE);
        for (raft_group, state) in self.routing.sends.queues.iter() {
            match state.due_ms {
                Some(due_ms) if due_ms <= now => due.push(*raft_group),
                Some(due_ms) => next_ms = next_ms.min(due_ms),
                None => {}
            }
        }
        self.routing.schedule_retry(next_ms);
        for raft_group in due {
            self.retry_sends(raft_group);
        }
    }

    /// Fails the sends that have timed out, or whose Raft group this node is cut off from. They may or
    /// may not have been stored.
    pub(crate) fn expire_sends(&mut self) {
        if self.routing.sends.count == 0 {
            return;
        }
        let now = self.overdue_ms();
        let mut overdue = Vec::new();
        let raft_groups = self.routing.sends.queues.keys().copied();
        let failing: Set<RaftGroupId> =
            raft_groups.filter(|raft_group| self.routing.fails_fast(*raft_group)).collect();
        for (raft_group, state) in self.routing.sends.queues.iter_mut() {
            let now = if failing.contains(raft_group) { u64::MAX } else { now };
            for slot in state.queue.slots_mut() {
                if slot.as_ref().is_some_and(|pending| pending.deadline_ms > now) {
                    break;
                }
                overdue.extend(slot.take());
            }
            state.queue.trim();
        }
        for pending in overdue {
            self.routing.sends.forget(&pending);
            self.metrics.acks.record(pending.latency_us(self.now));
            fail_send(self, pending.task.origin, &pending.task.message, Failure::Timeout);
        }
    }
}

/// Keeps a rejection for the message trace, unless it is the result of the send check's dry run.
fn record(ctx: &mut Context, origin: Origin, message: &Message, code: Code) {
    // The API gives every real send a `client_msg_no`.
    let is_dry_run = origin.session().is_none() && message.client_msg_no.is_empty();
    if !is_dry_run {
        ctx.record_rejection(message, Reason::Code(code));
    }
}

fn reject(ctx: &mut Context, origin: Origin, message: &Message, code: Code) {
    record(ctx, origin, message, code);
    ctx.reply_to_sender(origin, message.id, 0, code);
}

fn fail_send(ctx: &mut Context, origin: Origin, message: &Message, failure: Failure) {
    record(ctx, origin, message, Code::SystemError);
    match origin {
        Origin::Session { .. } => ctx.reply_to_sender(origin, message.id, 0, Code::SystemError),
        Origin::Api { token } => ctx.reply_local(token, Reply::Failed(failure)),
    }
}
