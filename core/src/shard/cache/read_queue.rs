//! Flow control for the storage reads of API callers on any node
//! (docs/operate/flow-control.md#reads).
//!
//! Callers can request reads faster than storage serves them, and a read that waits in storage pins
//! a snapshot, can force a commit and cannot be dropped. So a shard passes only a window of them to
//! storage, and the rest wait here in order.
//!
//! Other loads for the cache never wait here, so a login or send that needs the same rows starts
//! its own.

use std::{collections::VecDeque, sync::Arc};

use super::{ReadPurpose, StateCache};
use crate::{
    effect::ReadId,
    model::{
        id::{ChannelId, Name, RaftGroupId},
        row::{MessageSelector, Read},
    },
    peer::envelope::ShardRequest,
    request::{Failure, Reply},
    shard::{
        context::Context,
        memory::Charge,
        routing::{Caller, Incoming},
        task::Task,
    },
    util::map::Set,
};

/// The reads in storage at a time: enough to keep the readers busy between two turns.
const WINDOW: usize = 64;
/// While this many reads wait, the client API's requests are rejected (G18).
const CLIENT_WAITING_MAX: usize = 1_024;

#[derive(Debug, Default)]
pub(super) struct ReadQueue {
    running: Set<ReadId>,
    /// Empty unless the window is full.
    waiting: VecDeque<Waiting>,
}

#[derive(Debug)]
struct Waiting {
    caller: Caller,
    raft_group: RaftGroupId,
    work: Work,
    deadline_ms: u64,
    charge: Charge,
}

#[derive(Debug)]
pub(super) enum Work {
    Read(Read, ReadPurpose),
    /// A user's conversations: the first request of a sync. It waits even if the user is cached,
    /// and expires sooner, so that overload rejects syncs before they fan out.
    Conversations(ConversationQuery),
    /// Loads a channel, then replays the request.
    Channel(ChannelId, Arc<ShardRequest>),
}

#[derive(Clone, Debug)]
pub(crate) struct ConversationQuery {
    pub(crate) uid: Name,
    /// The channels to return, or `None` for all.
    pub(crate) only: Option<Arc<[ChannelId]>>,
}

impl ConversationQuery {
    fn heap_size(&self) -> usize {
        let channels = self.only.as_deref().unwrap_or_default().iter();
        self.uid.len() + channels.map(|id| size_of_val(id) + id.id.len()).sum::<usize>()
    }
}

impl ReadQueue {
    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Returns the queued bytes.
    pub(super) fn check_invariants(&self) -> usize {
        assert!(self.running.len() <= WINDOW, "reads exceed their window");
        assert!(self.running.len() == WINDOW || !self.has_waiting(), "a read waits for nothing");
        self.waiting.iter().map(|waiting| waiting.charge.size()).sum()
    }
}

impl StateCache {
    /// Starts, queues or rejects a read.
    pub(super) fn submit(
        &mut self,
        ctx: &mut Context,
        caller: Caller,
        raft_group: RaftGroupId,
        work: Work,
    ) {
        if self.queue.running.len() < WINDOW {
            return self.start(ctx, caller, raft_group, work);
        }
        if ctx.memory.reads.is_full() {
            return reject(ctx, caller);
        }
        // All expire before the caller's timeout, which it could not tell from an outage.
        let (size, wait_ms) = match &work {
            Work::Read(read, _) => (heap_size(read), ctx.settings.request_ms * 4 / 5),
            Work::Channel(id, _) => (id.id.len(), ctx.settings.request_ms * 4 / 5),
            Work::Conversations(query) => (query.heap_size(), ctx.settings.request_ms * 2 / 5),
        };
        let charge = ctx.memory.reads.charge(size_of::<Waiting>() + size);
        let deadline_ms = ctx.now.mono_ms + wait_ms;
        self.queue.waiting.push_back(Waiting { caller, raft_group, work, deadline_ms, charge });
    }

    /// Whether the rest of the queue is reserved for backends.
    pub(crate) fn sheds_clients(&self) -> bool {
        self.queue.waiting.len() >= CLIENT_WAITING_MAX
    }

    /// Serves a request for a user's conversations.
    pub(crate) fn read_conversations(
        &mut self,
        ctx: &mut Context,
        caller: Caller,
        query: ConversationQuery,
    ) {
        let raft_group = ctx.raft_group_of(&query.uid);
        self.submit(ctx, caller, raft_group, Work::Conversations(query));
    }

    /// Replays an API request once its channel is loaded.
    pub(crate) fn queue_channel_load(
        &mut self,
        ctx: &mut Context,
        incoming: Incoming<'_>,
        channel: ChannelId,
    ) {
        let Incoming { caller, request } = incoming;
        let raft_group = ctx.raft_group_of(&channel.id);
        self.submit(ctx, caller, raft_group, Work::Channel(channel, request.clone()));
    }

    /// Replies to an admitted request for a user's conversations, once the user is loaded.
    pub(crate) fn reply_conversations(
        &mut self,
        ctx: &mut Context,
        caller: Caller,
        query: &ConversationQuery,
    ) {
        let raft_group = ctx.raft_group_of(&query.uid);
        if !ctx.has_lease(raft_group) {
            return ctx.reject_not_leader(caller, raft_group);
        }
        let waiting = || Task::Conversations { caller, query: query.clone() };
        if let Some(user) = self.user(ctx, &query.uid, waiting) {
            let rows = match &query.only {
                Some(channels) => user.conversations_with(channels),
                None => user.conversations(),
            };
            ctx.reply(caller, Reply::Conversations(rows));
        }
    }

    fn start(&mut self, ctx: &mut Context, caller: Caller, raft_group: RaftGroupId, work: Work) {
        let before = self.reads.last;
        match work {
            Work::Conversations(query) => self.reply_conversations(ctx, caller, &query),
            // While the read waited, the replica may have lost its lease, and then its rows.
            Work::Read(..) | Work::Channel(..) if !ctx.has_lease(raft_group) => {
                ctx.reject_not_leader(caller, raft_group);
            }
            Work::Read(read, purpose) => self.reads.begin(ctx, raft_group, read, purpose),
            Work::Channel(id, request) => {
                if self.channel(ctx, &id, || caller.replay(&request)).is_some() {
                    ctx.tasks.push_back(caller.replay(&request));
                }
            }
        }
        // Only work that has started a storage read takes a place in the window.
        if self.reads.last != before {
            self.queue.running.insert(ReadId(self.reads.last));
        }
    }

    /// Refills the window after any storage read has finished.
    pub(super) fn on_read_finished(&mut self, ctx: &mut Context, id: ReadId) {
        self.queue.running.swap_remove(&id);
        while self.queue.running.len() < WINDOW
            && let Some(next) = self.queue.waiting.pop_front()
        {
            if next.deadline_ms <= ctx.now.mono_ms {
                reject(ctx, next.caller);
            } else {
                self.start(ctx, next.caller, next.raft_group, next.work);
            }
        }
    }

    /// Rejects expired reads even if storage finishes none.
    pub(crate) fn expire_reads(&mut self, ctx: &mut Context) {
        self.queue.waiting.retain(|waiting| {
            let is_expired = waiting.deadline_ms <= ctx.now.mono_ms;
            if is_expired {
                reject(ctx, waiting.caller);
            }
            !is_expired
        });
        if !self.queue.has_waiting() {
            self.queue.waiting.shrink_to(WINDOW);
        }
    }
}

pub(super) fn reject(ctx: &mut Context, caller: Caller) {
    ctx.metrics.flow.reads_rejected += 1;
    ctx.reply(caller, Reply::Failed(Failure::Busy));
}

/// The approximate bytes that a queued read owns.
fn heap_size(read: &Read) -> usize {
    match read {
        Read::Viewed { reader, read } => reader.len() + size_of::<Read>() + heap_size(read),
        Read::Messages { channel, .. } => channel.id.len(),
        Read::Find { channel, selectors } => {
            channel.id.len() + selectors.iter().map(MessageSelector::size).sum::<usize>()
        }
        // Its purpose has a copy of each query.
        Read::Summaries { items, .. } => items.iter().map(|item| 128 + item.channel.id.len()).sum(),
        Read::Streams(keys) => {
            keys.iter().map(|key| 64 + key.channel.id.len() + key.client_msg_no.len()).sum()
        }
        Read::Scan(scan) => scan.size(),
        Read::Query(query, _) => {
            query.size() + query.channel().map_or(0, |channel| channel.id.len())
        }
        Read::Channel(_)
        | Read::User(_)
        | Read::Users(_)
        | Read::UserViews { .. }
        | Read::Stream(_)
        | Read::Webhooks { .. }
        | Read::Plan(_) => 0,
    }
}
