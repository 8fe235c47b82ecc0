//! Requests for stream events, and for claims on client message numbers (docs/concepts/messages.md#streams).

use std::sync::Arc;

use super::check_lease;
use crate::{
    entry::{Command, StreamClaim},
    model::{
        id::Name,
        row::Read,
        stream::{STREAMS_PER_READ_MAX, StreamAppend, StreamError, StreamEvent, StreamKey},
    },
    peer::envelope::ShardRequest,
    request::{Failure, Reply},
    shard::{
        Shard,
        replica::{Waiter, digest_of_request},
        routing::Caller,
    },
};

impl Shard {
    /// Appends an event to a stream. The first event is rejected until the caller has claimed the
    /// client message number.
    pub(super) fn append_event(
        &mut self,
        (caller, request): (Caller, &Arc<ShardRequest>),
        event: Box<StreamEvent>,
    ) {
        let ctx = &mut self.ctx;
        let raft_group = event.stream.raft_group(ctx.settings.raft_group_count);
        if !ctx.leads(raft_group) {
            return ctx.reject_not_leader(caller, raft_group);
        }
        let Some(stream) = self.cache.stream(ctx, &event.stream, || caller.replay(request)) else {
            return;
        };
        if !(stream.head.claimed_ms != 0 || event.claimed) {
            return ctx.reply(caller, Reply::StreamRejected(StreamError::Unclaimed));
        }
        if !ctx.flow.admit_event(&event.stream.channel, ctx.now.mono_ms) {
            ctx.metrics.flow.rejected_by_channel += 1;
            return ctx.reply(caller, Reply::Failed(Failure::Busy));
        }
        let command = if ctx.format >= 3 {
            // Without peers, requests are never retransmitted.
            let number = if ctx.routing.has_peers() { number_of(caller) } else { 0 };
            Command::AppendEvent(Box::new(StreamAppend::new(*event, number)))
        } else {
            Command::StreamEvent(event)
        };
        if !self.replicas.offer(ctx, raft_group, [(command, Waiter::Api(caller))]) {
            ctx.reply(caller, Reply::Failed(Failure::Busy));
        }
    }

    /// Reads which channel has claimed a client message number.
    pub(super) fn read_claim(
        &mut self,
        (caller, request): (Caller, &Arc<ShardRequest>),
        client_msg_no: Name,
    ) {
        let (ctx, key) = (&mut self.ctx, StreamKey::claim(client_msg_no));
        if check_lease(ctx, caller, key.raft_group(ctx.settings.raft_group_count))
            && let Some(stream) = self.cache.stream(ctx, &key, || caller.replay(request))
        {
            let reply = Reply::StreamClaim(Box::new(stream.head.clone()));
            ctx.reply(caller, reply);
        }
    }

    /// Reads complete streams from storage, since their full text is not cached.
    pub(super) fn read_streams(&mut self, caller: Caller, mut streams: Vec<StreamKey>) {
        streams.truncate(STREAMS_PER_READ_MAX);
        let Some(first) = streams.first() else {
            return self.ctx.reply(caller, Reply::Streams(Vec::new()));
        };
        let raft_group = first.raft_group(self.ctx.settings.raft_group_count);
        self.read_for(caller, raft_group, Read::Streams(streams));
    }

    /// Claims a client message number for a channel.
    pub(super) fn claim_stream(&mut self, caller: Caller, claim: Box<StreamClaim>) {
        let ctx = &mut self.ctx;
        let raft_group = ctx.raft_group_of(&claim.client_msg_no);
        if !ctx.leads(raft_group) {
            return ctx.reject_not_leader(caller, raft_group);
        }
        let command = Command::ClaimStream(claim);
        if !self.replicas.offer(ctx, raft_group, [(command, Waiter::Api(caller))]) {
            ctx.reply(caller, Reply::Failed(Failure::Busy));
        }
    }
}

/// A non-zero 64-bit digest that identifies a caller's request.
fn number_of(caller: Caller) -> u64 {
    let digest = digest_of_request(caller) & u128::from(u64::MAX);
    u64::try_from(digest).unwrap_or(0).max(1)
}
