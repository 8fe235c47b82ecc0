//! Command cursors: the rows that hold each user's position in a command channel
//! (docs/concepts/messages.md#command-cursors). Every recipient of a stored command message has one, so
//! that it finds the message when it syncs.
//!
//! ```text
//! command channel's group ──remote lookup──► base channel's group ──outbox──► users' groups
//!         ◄────────────────response────────────────┘ ◄────────confirmation────────┘
//! ```
//! The base channel's leader tracks which recipients have a cursor, so most command messages cost
//! one lookup and no write. Cursors exist before the message is stored. The sender's cursor is
//! created by the message's own entry, which knows the seq up to which the sender needs nothing.
//!
//! A cursor lasts as long as the membership: joining or leaving deletes it, and the next command
//! message creates one that starts after the existing messages.
//!
//! Person and agent channels need no lookup: the entry of the first command message creates both
//! cursors.

use std::sync::Arc;

use super::permissions::{bypasses_lists, check_member};
use crate::{
    entry::Command,
    model::{
        channel_info::kind,
        id::{ChannelId, Name, command_channel},
    },
    peer::envelope::{ShardRequest, ShardResponse},
    protocol::reason_code::Code,
    request::Request,
    shard::{
        cache::{NeededCursors, StateCache},
        context::Context,
        replica::{Replicas, Waiter},
        routing::{Caller, Destination, Incoming, Requester},
    },
    util::map::Map,
};

/// Remote lookups waiting for cursors to be created.
type PendingLookups = Vec<(Caller, Arc<ShardRequest>)>;

/// Cursor creations in progress, by base channel, with the lookups waiting for them.
#[derive(Debug, Default)]
pub(crate) struct Cursors(Map<ChannelId, PendingLookups>);

impl Cursors {
    /// Authorizes a command message from `sender`, and responds once every recipient has a cursor.
    pub(crate) fn on_remote_lookup(
        &mut self,
        ctx: &mut Context,
        cache: &mut StateCache,
        incoming: Incoming<'_>,
        sender: &Name,
        trusted: bool,
        base: &ChannelId,
    ) {
        let Incoming { caller, request } = incoming;
        if !ctx.has_lease(base.raft_group(ctx.settings.raft_group_count)) {
            return ctx.respond(caller, ShardResponse::NotLeader);
        }
        let Some(channel) = cache.channel(ctx, base, || caller.replay(request)) else {
            return;
        };
        if !bypasses_lists(channel, sender, trusted) {
            let code = check_member(channel, sender);
            if code != Code::Success {
                return ctx.respond(caller, ShardResponse::Code(code));
            }
        }
        // An earlier lookup may already be creating cursors.
        if let Some(waiting) = self.0.get_mut(base) {
            waiting.push((caller, request.clone()));
            return;
        }
        let needed =
            cache.change_channel(base, |channel| channel.needed_cursors(&ctx.settings, sender));
        let Some(NeededCursors { uids, creates_sender_cursor }) = needed else {
            return;
        };
        if uids.is_empty() {
            let response = if creates_sender_cursor {
                ShardResponse::CreateSenderCursor
            } else {
                ShardResponse::Code(Code::Success)
            };
            return ctx.respond(caller, response);
        }
        // This lookup is replayed once the cursors exist, and must then defer the sender's cursor
        // to the entry again.
        if creates_sender_cursor
            && let Some(channel) = cache.loaded_channel(base)
            && let Some(cursors) = &mut channel.missing_cursors
        {
            cursors.reset_deferred(sender);
        }
        self.begin(cache, base, &uids, vec![(caller, request.clone())]);
        // The existing command messages are in another Raft group.
        let channel = command_channel(base);
        let to = Destination::RaftGroup(channel.raft_group(ctx.settings.raft_group_count));
        let requester = Requester::Cursors { base: base.clone(), uids };
        ctx.request(ShardRequest::Api(Request::LastSeq { channel }), to, requester);
    }

    /// Continues cursor creation with the command channel's last seq, or `None` if the request for
    /// it failed.
    pub(crate) fn on_command_count(
        &mut self,
        ctx: &mut Context,
        cache: &mut StateCache,
        replicas: &mut Replicas,
        base: &ChannelId,
        uids: Vec<Name>,
        seq: Option<u64>,
    ) {
        if let Some(seq) = seq {
            self.propose(ctx, (cache, replicas), base, uids, seq);
        } else {
            self.on_created(ctx, cache, base, false);
        }
    }

    /// Creates cursors for users who became recipients while a command message was in flight.
    pub(crate) fn on_delivered(
        &mut self,
        ctx: &mut Context,
        cache: &mut StateCache,
        replicas: &mut Replicas,
        base: &ChannelId,
        command_seq: u64,
    ) {
        if !kind::keeps_cursors(base.kind) || self.0.contains_key(base) {
            return;
        }
        // Cursors are not tracked before a channel's first lookup on this shard; the next command
        // message triggers one.
        let missing = cache.loaded_channel(base).and_then(|c| c.missing_cursors.as_ref());
        let uids = missing.map(|missing| missing.late(&ctx.settings)).unwrap_or_default();
        if uids.is_empty() {
            return;
        }
        let read_to = command_seq.saturating_sub(1);
        self.begin(cache, base, &uids, Vec::new());
        self.propose(ctx, (cache, replicas), base, uids, read_to);
    }

    fn begin(
        &mut self,
        cache: &mut StateCache,
        base: &ChannelId,
        uids: &[Name],
        waiting: PendingLookups,
    ) {
        cache.change_channel(base, |channel| channel.begin_cursors(uids));
        self.0.insert(base.clone(), waiting);
    }

    /// Proposes cursors that start after `read_to`.
    fn propose(
        &mut self,
        ctx: &mut Context,
        (cache, replicas): (&mut StateCache, &mut Replicas),
        base: &ChannelId,
        uids: Vec<Name>,
        read_to: u64,
    ) {
        let raft_group = base.raft_group(ctx.settings.raft_group_count);
        let command = Command::CreateCursorsAfter { base: base.clone(), uids, read_to };
        let waiter = Waiter::Cursors { base: base.clone() };
        if !replicas.offer(ctx, raft_group, [(command, waiter)]) {
            self.on_created(ctx, cache, base, false);
        }
    }

    /// Finishes cursor creation. Waiting lookups are replayed on success; on failure, their
    /// requesters retry.
    pub(crate) fn on_created(
        &mut self,
        ctx: &mut Context,
        cache: &mut StateCache,
        base: &ChannelId,
        is_done: bool,
    ) {
        cache.change_channel(base, |channel| channel.end_cursors(is_done));
        for (caller, request) in self.0.swap_remove(base).unwrap_or_default() {
            if is_done {
                ctx.tasks.push_back(caller.replay(&request));
            } else {
                ctx.respond(caller, ShardResponse::NotLeader);
            }
        }
    }
}
