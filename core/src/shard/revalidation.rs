//! Keeps removed content out of retransmissions and late `msg.offline` events
//! (docs/internals/delivery.md#removed-content).
//!
//! A shard's copy of a message is not updated when the message changes. Before such a copy leaves
//! the server, the shard reads the message from its channel's leader. Each Raft group has one read
//! in flight, for one channel, and all recipients of a message share it. A failed read is repeated.

use std::{collections::VecDeque, sync::Arc};

use super::{
    Shard,
    context::Context,
    memory::{BudgetQueue, Budgeted, Charge, Memory},
    routing::{Destination, Requester},
    schedule::Status,
    webhook::{self, OfflineEvent},
};
use crate::{
    model::{
        id::{ChannelId, ConnId, Name, RaftGroupId},
        message::{Message, SharedMessage},
        row::{MessageSelector, size_budget::SizeBudget},
    },
    peer::envelope::{ShardRequest, ShardResponse},
    request::{Reply, Request},
    util::{
        map::{Map, Set},
        warning::Warning,
    },
};

/// How long a copy counts as current. Half of the second in which a removal must take effect.
pub(crate) const FRESH_MS: u64 = 500;
/// The limits of one read, in messages and in bytes of the messages and their recipients.
const READ_COUNT_MAX: usize = 128;
const READ_SIZE_MAX: usize = 256 << 10;
/// The bytes of retransmissions that may wait. It limits the output that responses cause in a turn.
const RETRANSMISSIONS_SIZE_MAX: usize = 256 << 10;
/// The bytes charged for a [`Check`]'s place in its maps.
const CHECK_OVERHEAD: usize = 640;
/// The most messages in [`Confirmed`]: twice what one connection leaves unacknowledged.
const CONFIRMED_COUNT_MAX: usize = 8_192;

/// What waits for the current content of a message.
#[derive(Debug)]
pub(crate) enum Recipient {
    /// A retransmission to this connection.
    Session(ConnId),
    /// An offline event for a user whose master device did not acknowledge the message.
    User(Name),
    /// An offline event of a Raft group's webhook queue.
    Event(Box<OfflineEvent>),
}

impl Budgeted for Recipient {
    /// Includes spare capacity. An event's uids count against its webhook window.
    fn size(&self) -> usize {
        2 * size_of::<Self>()
    }
}

/// The messages that wait for a response from their channels' leaders.
#[derive(Debug, Default)]
pub(crate) struct Revalidation {
    queues: Map<RaftGroupId, GroupQueue>,
    /// Offline events whose read has failed. They wait for housekeeping.
    failed: Vec<Check>,
    /// The message bytes of all [`Recipient::Session`]s.
    retransmissions_size: usize,
    confirmed: Confirmed,
}

/// The message versions that recent reads have returned. Without them, the scan of a large group
/// would read the same messages again for every few connections.
#[derive(Debug, Default)]
struct Confirmed {
    /// (id, seq, version).
    versions: Set<(i64, u64, u64)>,
    /// When they all expire (`Now::mono_ms`).
    until_ms: u64,
}

#[derive(Debug, Default)]
struct GroupQueue {
    /// Each channel's checks, oldest first.
    checks: Map<ChannelId, Map<Key, Check>>,
    /// The channels in round-robin order. The read in flight is for the first.
    turns: VecDeque<ChannelId>,
    /// How many of its checks that read covers.
    requested_count: usize,
    /// When that read began (`Now::mono_ms`).
    requested_ms: u64,
}

/// Identifies the copies in a channel that are interchangeable.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Key {
    seq: u64,
    id: i64,
    /// A copy that was read from storage has none.
    has_display_channel: bool,
}

#[derive(Debug)]
struct Check {
    message: SharedMessage,
    recipients: BudgetQueue<Recipient>,
    charge: Charge,
}

#[derive(Debug)]
enum Verdict {
    /// The message with its latest content.
    Current(SharedMessage),
    /// It was recalled, deleted or trimmed, or has expired.
    Removed,
    /// The read failed.
    Unknown,
}

impl Confirmed {
    fn insert(&mut self, message: &Message, until_ms: u64, now_ms: u64) {
        if self.until_ms <= now_ms {
            *self = Self { versions: Set::default(), until_ms };
        }
        if self.until_ms <= until_ms && self.versions.len() < CONFIRMED_COUNT_MAX {
            self.versions.insert((message.id, message.seq, message.version()));
        }
    }
}

impl Check {
    fn new(memory: &Memory, message: &SharedMessage) -> Self {
        Self {
            message: message.clone(),
            recipients: BudgetQueue::new(&memory.revalidation),
            charge: memory.revalidation.charge(CHECK_OVERHEAD + message.size()),
        }
    }

    /// Compares the copy with the message that is stored at its seq.
    fn verdict(&self, stored: Option<&SharedMessage>) -> Verdict {
        let copy = &self.message;
        match stored.filter(|stored| stored.id == copy.id && !stored.is_tombstone()) {
            None => Verdict::Removed,
            Some(stored) if stored.version() == copy.version() => Verdict::Current(copy.clone()),
            Some(edited) => {
                let display_channel_id = copy.display_channel_id.clone();
                Verdict::Current(Arc::new(Message { display_channel_id, ..Message::clone(edited) }))
            }
        }
    }
}

impl GroupQueue {
    /// Reads the first messages of the channel whose turn it is. Returns `false` if none is left.
    fn start_read(&mut self, ctx: &mut Context, raft_group: RaftGroupId) -> bool {
        let Some((channel, checks)) = self.turns.front().and_then(|c| self.checks.get_key_value(c))
        else {
            return false;
        };
        let mut budget = SizeBudget::new(READ_SIZE_MAX);
        let fits = |check: &&Check| budget.take(check.message.size() + check.recipients.size());
        let batch = checks.values().take(ctx.settings.capped(READ_COUNT_MAX)).take_while(fits);
        let selectors: Vec<_> =
            batch.map(|check| MessageSelector::Seq(check.message.seq)).collect();
        (self.requested_count, self.requested_ms) = (selectors.len(), ctx.now.mono_ms);
        ctx.request(
            ShardRequest::Api(Request::Find { channel: channel.clone(), selectors }),
            Destination::RaftGroup(raft_group),
            Requester::Revalidation(raft_group),
        );
        true
    }

    /// Removes the checks that a response decides.
    fn settle(&mut self, response: ShardResponse) -> Vec<(Check, Verdict)> {
        let ShardResponse::Reply(reply) = response else {
            // The leader is unreachable, so every other channel would time out in turn.
            let checks = std::mem::take(self).checks.into_values().flat_map(Map::into_values);
            return checks.map(|check| (check, Verdict::Unknown)).collect();
        };
        let found = if let (Reply::Found(found), _) = reply.unpack() { found } else { Vec::new() };
        let Some(channel) = self.turns.pop_front() else {
            return Vec::new();
        };
        let mut checks = self.checks.swap_remove(&channel).unwrap_or_default();
        // A reply that reached its size limit omits the last messages, which are read again.
        let answered = if found.is_empty() { usize::MAX } else { found.len() };
        let count = answered.min(self.requested_count).min(checks.len());
        let decide = |(index, (_, check)): (usize, (Key, Check))| {
            let verdict = found.get(index).map(|stored| check.verdict(stored.as_ref()));
            (check, verdict.unwrap_or(Verdict::Unknown))
        };
        let settled = checks.drain(..count).enumerate().map(decide).collect();
        if !checks.is_empty() {
            self.turns.push_back(channel.clone());
            self.checks.insert(channel, checks);
        }
        settled
    }
}

impl Revalidation {
    /// Whether the retransmission scan may continue.
    pub(crate) fn accepts_retransmissions(&self) -> bool {
        self.retransmissions_size < RETRANSMISSIONS_SIZE_MAX
    }

    /// Whether a recent read has shown that this copy is current.
    pub(crate) fn is_confirmed(&self, copy: &Message, now_ms: u64) -> bool {
        let Confirmed { versions, until_ms } = &self.confirmed;
        now_ms < *until_ms && versions.contains(&(copy.id, copy.seq, copy.version()))
    }

    /// Each queue has a request in `routing`, which reports it.
    #[inline]
    pub(crate) fn report(&self, status: &mut Status) {
        status.needs_housekeeping_if(|| !self.failed.is_empty());
        status.delays_shutdown_if(|| !self.failed.is_empty());
    }

    pub(crate) fn check_invariants(&self, memory: &Memory) {
        for queue in self.queues.values() {
            assert!(queue.requested_count > 0, "messages await a read that was not requested");
            assert_eq!(queue.turns.len(), queue.checks.len(), "channels that await revalidation");
        }
        let (mut size, mut retransmissions_size) = (0, 0);
        let queued = self.queues.values().flat_map(|queue| queue.checks.values());
        for check in queued.flat_map(Map::values).chain(&self.failed) {
            size += check.charge.size() + check.recipients.audit();
            let is_session = |one: &&Recipient| matches!(one, Recipient::Session(_));
            let count = check.recipients.iter().filter(is_session).count();
            retransmissions_size += count * check.message.size();
        }
        assert_eq!(memory.revalidation.used(), size, "bytes that await revalidation");
        assert_eq!(self.retransmissions_size, retransmissions_size, "bytes of retransmissions");
    }
}

impl Context {
    /// Whether a copy itself shows that its message was removed or has expired.
    pub(crate) fn shows_removal(&self, copy: &Message) -> bool {
        copy.is_tombstone()
            || (copy.expires_at().is_some() && copy.is_expired(self.change_time().quorum_ms))
    }

    /// Serves a recipient once the current content of a stored message is known.
    pub(crate) fn revalidate(&mut self, message: &SharedMessage, recipient: Recipient) {
        let channel = &message.channel;
        let raft_group = self.raft_group_of(&channel.id);
        let queue = self.revalidation.queues.entry(raft_group).or_default();
        let is_idle = queue.turns.is_empty();
        let checks = queue.checks.entry(channel.clone()).or_insert_with(|| {
            queue.turns.push_back(channel.clone());
            Map::default()
        });
        let has_display_channel = message.display_channel_id.is_some();
        let check = checks.entry(Key { seq: message.seq, id: message.id, has_display_channel });
        let check = check.or_insert_with(|| Check::new(&self.memory, message));
        if let Recipient::Session(_) = recipient {
            self.revalidation.retransmissions_size += check.message.size();
        }
        check.recipients.push_back(recipient);
        if is_idle {
            self.continue_revalidation(raft_group);
        }
    }

    /// Queues the offline events again whose read has failed.
    pub(crate) fn retry_revalidation(&mut self) {
        for mut check in std::mem::take(&mut self.revalidation.failed) {
            while let Some(recipient) = check.recipients.pop_front() {
                self.revalidate(&check.message, recipient);
            }
        }
    }

    /// Handles a failed read. A retransmission waits for its next attempt. An offline event has
    /// none, so it is retained, unless the node is stopping and can expect no leader.
    fn postpone(&mut self, mut check: Check) {
        let count = check.recipients.len();
        check.recipients.retain(|recipient| !matches!(recipient, Recipient::Session(_)));
        let session_count = count - check.recipients.len();
        self.revalidation.retransmissions_size -= session_count * check.message.size();
        if check.recipients.is_empty() {
            return;
        }
        if !self.is_draining_in_minority() {
            return self.revalidation.failed.push(check);
        }
        // The next leader repeats those of the webhook queue.
        if check.recipients.iter().any(|recipient| matches!(recipient, Recipient::User(_))) {
            self.metrics.webhooks_dropped += 1;
            self.warn_throttled("unverified offline events", || {
                Warning::new("dropped webhook events").reason("stopping without a quorum")
            });
        }
    }

    /// Starts a Raft group's next read, or drops its empty queue.
    fn continue_revalidation(&mut self, raft_group: RaftGroupId) {
        if let Some(mut queue) = self.revalidation.queues.swap_remove(&raft_group)
            && queue.start_read(self, raft_group)
        {
            self.revalidation.queues.insert(raft_group, queue);
        }
    }
}

impl Shard {
    /// Handles the response to a Raft group's read.
    pub(super) fn on_revalidated(&mut self, raft_group: RaftGroupId, response: ShardResponse) {
        let Some(queue) = self.ctx.revalidation.queues.get_mut(&raft_group) else {
            return;
        };
        let (until_ms, now_ms) = (queue.requested_ms + FRESH_MS, self.ctx.now.mono_ms);
        let settled = queue.settle(response);
        self.ctx.continue_revalidation(raft_group);
        for (check, verdict) in settled {
            match verdict {
                Verdict::Current(message) => {
                    self.ctx.revalidation.confirmed.insert(&message, until_ms, now_ms);
                    self.serve_recipients(check, Some(&message));
                }
                Verdict::Removed => self.serve_recipients(check, None),
                Verdict::Unknown => self.ctx.postpone(check),
            }
        }
    }

    /// `current` is `None` if the message was removed.
    fn serve_recipients(&mut self, check: Check, current: Option<&SharedMessage>) {
        let Check { message: copy, mut recipients, charge: _ } = check;
        let ctx = &mut self.ctx;
        let mut uids = Set::default();
        while let Some(recipient) = recipients.pop_front() {
            match recipient {
                Recipient::Session(conn) => {
                    ctx.revalidation.retransmissions_size -= copy.size();
                    match current {
                        Some(message) => self.sessions.retransmit(ctx, conn, message),
                        None => self.sessions.forget_push(conn, copy.id),
                    }
                }
                Recipient::User(uid) => {
                    uids.insert(uid);
                }
                Recipient::Event(event) => self.webhook.finish_offline(ctx, *event, current),
            }
        }
        if let Some(message) = current {
            webhook::dispatch_unacked(ctx, message, &Vec::from_iter(uids));
        }
    }
}
