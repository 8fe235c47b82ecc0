//! Stream events, and claims on client message numbers (docs/develop/streams.md).

use std::sync::Arc;

use smallvec::{SmallVec, smallvec};

use super::{
    change::schedule_purge,
    check_lease,
    table::{Incoming, commands, requests},
};
use crate::{
    entry::{Command, NewMessage, StreamClaim},
    model::{
        id::Name,
        message::{Message, SharedMessage, flag},
        row::Read,
        stream::{
            EventAction, STREAMS_PER_READ_MAX, StreamAppend, StreamDelta, StreamError, StreamEvent,
            StreamHead, StreamKey, Surrogates, is_private,
        },
    },
    peer::envelope::Except,
    protocol::{
        event::{EventData, encode_event_data},
        reason_code::Code,
    },
    release::format,
    request::{Failure, Reply},
    shard::{
        Shard,
        cache::{
            StateCache,
            stream::{Applied, PushMode, Stream},
        },
        channel::check_open,
        context::Context,
        replica::{
            ApplyContext, ApplyOutput, EntryPosition, Outcome, Replica, RowKey, Waiter,
            digest_of_request, event_of,
        },
        routing::Caller,
        task::{PendingDelivery, Task},
    },
};

requests! {
    StreamEvent(event) => {
        size: event.size(),
        adds_data: true,
        serve: |shard, incoming| shard.admit_event(incoming, *event, Surrogates::default()),
    }
    SplitDelta(delta) => {
        format: format::RELEASE_0_6,
        size: delta.append.size(),
        adds_data: true,
        serve: |shard, incoming| shard.admit_event(incoming, delta.append.event, delta.surrogates),
    }
    ClaimStream(claim) => {
        size: 0,
        adds_data: true,
        serve: |shard, Incoming { caller, .. }| shard.claim_stream(caller, claim),
    }
    ReadClaim { client_msg_no } => {
        size: 0,
        adds_data: false,
        serve: |shard, incoming| shard.read_claim(incoming, client_msg_no),
    }
    Streams { streams } => {
        size: streams.iter().map(|key| 32 + key.channel.id.len() + key.client_msg_no.len()).sum(),
        adds_data: false,
        serve: |shard, Incoming { caller, .. }| shard.read_streams(caller, streams),
    }
}

commands! {
    StreamEvent(event) => {
        size: event.size(),
        reads: |need| need_stream(&event.stream, need),
        apply: |state| {
            let time_ms = state.position.time_ms;
            apply_event(state, &event, |stream| stream.apply(&event, time_ms))
        },
    }
    AppendEvent(append) => {
        size: append.size(),
        reads: |need| need_stream(&append.event.stream, need),
        apply: |state| {
            let time_ms = state.position.time_ms;
            apply_event(state, &append.event, |stream| stream.append(&append, time_ms))
        },
    }
    AppendEventAfterGap(append) => {
        format: format::RELEASE_0_6,
        size: append.size(),
        reads: |need| need_stream(&append.event.stream, need),
        apply: |state| {
            let (offset, time_ms) = (state.replica.seq_offset, state.position.time_ms);
            apply_event(state, &append.event, |stream| stream.append_above(offset, &append, time_ms))
        },
    }
    AppendDelta(delta) => {
        format: format::RELEASE_0_6,
        size: delta.append.size(),
        reads: |need| need_stream(&delta.append.event.stream, need),
        apply: |state| apply_delta(state, &delta),
    }
    TimeStream(key) => {
        format: format::RELEASE_0_6,
        size: 96 + key.channel.id.len() + key.client_msg_no.len(),
        reads: |need| need(RowKey::Stream(StreamKey::clone(key))),
        apply: |state| {
            let time_ms = state.position.time_ms;
            if state.cache.loaded_stream(&key).is_some_and(|stream| stream.start_timing(time_ms)) {
                mark_changed(&key, state.output);
            }
        },
    }
    ClaimStream(claim) => {
        size: 96 + claim.client_msg_no.len() + claim.channel.id.len() + claim.from.len(),
        reads: |need| need(RowKey::Stream(StreamKey::claim(claim.client_msg_no.clone()))),
        apply: |state| apply_claim(state, &claim),
    }
}

impl Shard {
    /// Appends an event if its channel accepts it. A closed channel's open streams can still end.
    fn admit_event(&mut self, incoming: Incoming<'_>, event: StreamEvent, surrogates: Surrogates) {
        let Incoming { caller, request } = incoming;
        let (ctx, id) = (&mut self.ctx, &event.stream.channel);
        let raft_group = id.raft_group(ctx.settings.raft_group_count);
        if !ctx.leads(raft_group) {
            return ctx.reject_not_leader(caller, raft_group);
        }
        let Some(channel) = self.cache.channel(ctx, id, || caller.replay(request)) else { return };
        let code = check_open(channel);
        if code != Code::Success && !matches!(event.action, EventAction::End { snapshot: None, .. })
        {
            return ctx.reply(caller, Reply::Rejected(code));
        }
        self.append_event(caller, event, surrogates);
    }

    /// Appends an event to a stream. The first event is rejected until the caller has claimed the
    /// client message number.
    pub(in crate::shard) fn append_event(
        &mut self,
        caller: Caller,
        mut event: StreamEvent,
        surrogates: Surrogates,
    ) {
        let ctx = &mut self.ctx;
        let raft_group = event.stream.raft_group(ctx.settings.raft_group_count);
        if !ctx.leads(raft_group) {
            return ctx.reject_not_leader(caller, raft_group);
        }
        // Replaying the request would need both rows, which a full cache can evict in turn.
        let resume = || Task::AppendEvent { caller, event: Box::new(event.clone()), surrogates };
        let Some(stream) = self.cache.stream(ctx, &event.stream, resume) else { return };
        if !(stream.head.claimed_ms != 0 || event.claimed || stream.head.is_removed()) {
            return ctx.reply(caller, Reply::StreamRejected(StreamError::Unclaimed));
        }
        if !ctx.flow.admit_event(&event.stream.channel, ctx.now.mono_ms) {
            ctx.metrics.flow.rejected_by_channel += 1;
            return ctx.reply(caller, Reply::Failed(Failure::Busy));
        }
        // Without peers, requests are never retransmitted.
        let number = if ctx.routing.has_peers() { number_of(caller) } else { 0 };
        if event.visibility.is_empty() && !event.action.is_delta() {
            // It would reset the visibility that a pending event is about to set.
            let pending =
                self.replicas.get(raft_group).into_iter().flat_map(Replica::commands_in_flight);
            event.visibility = private_visibility(pending, &event).unwrap_or_default();
        }
        stream.inherit_visibility(&mut event);
        let (is_delta, has_format) = (event.action.is_delta(), ctx.format >= format::RELEASE_0_6);
        let makes_private = is_delta && has_format && is_private(&event.visibility);
        let offset = self.replicas.get(raft_group).map_or(0, |replica| replica.seq_offset);
        let skips_seqs = !is_delta && has_format && stream.head.seq < offset.max(ctx.seq_offset);
        let untimed = (has_format && stream.head.updated_ms == 0).then(|| event.stream.clone());
        let append = StreamAppend::new(event, number);
        let command = if makes_private || surrogates != Surrogates::default() {
            Command::AppendDelta(Box::new(StreamDelta { append, surrogates }))
        } else if skips_seqs {
            Command::AppendEventAfterGap(Box::new(append))
        } else {
            Command::AppendEvent(Box::new(append))
        };
        let mut commands: SmallVec<[_; 2]> = smallvec![(command, Waiter::Api(caller))];
        commands.extend(untimed.map(|key| (Command::TimeStream(Box::new(key)), Waiter::Detached)));
        if !self.replicas.offer(ctx, raft_group, commands) {
            ctx.reply(caller, Reply::Failed(Failure::Busy));
        }
    }

    /// Reads which channel has claimed a client message number.
    fn read_claim(&mut self, incoming: Incoming<'_>, client_msg_no: Name) {
        let Incoming { caller, request } = incoming;
        let (ctx, key) = (&mut self.ctx, StreamKey::claim(client_msg_no));
        if check_lease(ctx, caller, key.raft_group(ctx.settings.raft_group_count))
            && let Some(stream) = self.cache.stream(ctx, &key, || caller.replay(request))
        {
            let reply = Reply::StreamClaim(Box::new(stream.head.clone()));
            ctx.reply(caller, reply);
        }
    }

    /// Reads complete streams from storage, since their full text is not cached.
    fn read_streams(&mut self, caller: Caller, mut streams: Vec<StreamKey>) {
        streams.truncate(STREAMS_PER_READ_MAX);
        let Some(first) = streams.first() else {
            return self.ctx.reply(caller, Reply::Streams(Vec::new()));
        };
        let raft_group = first.raft_group(self.ctx.settings.raft_group_count);
        self.read_visible(caller, raft_group, Read::Streams(streams));
    }

    /// Claims a client message number for a channel.
    fn claim_stream(&mut self, caller: Caller, claim: Box<StreamClaim>) {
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

pub(super) fn need_stream<'a>(stream: &'a StreamKey, need: &mut impl FnMut(RowKey<'a>)) {
    need(RowKey::Channel(&stream.channel));
    need(RowKey::Stream(stream.clone()));
}

/// The visibility of a private event for the same substream, if there is one.
fn private_visibility<'a>(
    commands: impl Iterator<Item = &'a Command>,
    event: &StreamEvent,
) -> Option<Name> {
    let mut events = commands.filter_map(event_of);
    let is_match = |other: &&StreamEvent| {
        is_private(&other.visibility)
            && other.substream == event.substream
            && other.stream == event.stream
    };
    events.find(is_match).map(|other| other.visibility.clone())
}

fn apply_delta(state: &mut ApplyContext<'_>, delta: &StreamDelta) -> Outcome {
    let Some(stream) = state.cache.loaded_stream(&delta.append.event.stream) else {
        return Outcome::Done;
    };
    let (joined, time_ms) = (stream.join(delta), state.position.time_ms);
    apply_event(state, &joined.event, |stream| stream.append_delta(delta, &joined, time_ms))
}

/// Appends an event to its stream and queues its delivery.
fn apply_event(
    state: &mut ApplyContext<'_>,
    event: &StreamEvent,
    apply: impl FnOnce(&mut Stream) -> Result<Applied, StreamError>,
) -> Outcome {
    let EntryPosition { raft_group, index, .. } = state.position;
    let ApplyContext { ctx, cache, replica, output, .. } = state;
    let Some(stream) = cache.loaded_stream(&event.stream) else {
        return Outcome::Done;
    };
    let applied = match apply(stream) {
        Ok(applied) => applied,
        Err(rejection) => {
            if stream.head.is_removed() {
                schedule_purge(cache, &event.stream.channel, &mut output.rows);
            }
            return replied(Reply::StreamRejected(rejection));
        }
    };
    mark_changed(&event.stream, output);
    ctx.metrics.stream_events += 1;
    let leads = ctx.leads(raft_group);
    let is_retained = ctx.routing.has_peers() || replica.redelivery.is_tracked();
    if applied.push != PushMode::None && (leads || is_retained) {
        // Replicated, so it must not depend on the visibility, which 0.5.0 ignores.
        replica.redelivery.on_message(index, &mut output.rows);
        if is_private(&event.visibility) {
            return replied(Reply::Event(Box::new(applied.position)));
        }
        let message = event_message(ctx, event, &applied);
        if leads {
            let channel = cache.loaded_channel(&event.stream.channel);
            let channel = channel.filter(|channel| channel.id.command_base().is_none());
            let recipients = channel.map(|channel| channel.plan(&ctx.settings));
            ctx.publish_to_viewers(&message, None);
            output.deliveries.push(PendingDelivery { message, recipients, except: Except::None });
        } else {
            replica.redelivery.push(index, ctx.now.clock_ms(), message, None);
        }
    }
    replied(Reply::Event(Box::new(applied.position)))
}

/// Applies a channel's claim on a client message number.
fn apply_claim(state: &mut ApplyContext<'_>, claim: &StreamClaim) -> Outcome {
    let time_ms = state.position.time_ms;
    let ApplyContext { cache, output, .. } = state;
    let key = StreamKey::claim(claim.client_msg_no.clone());
    let Some(stream) = cache.loaded_stream(&key) else {
        return Outcome::Done;
    };
    stream.claim(&claim.channel, &claim.from, claim.replaces, time_ms);
    let head = Box::new(stream.head.clone());
    mark_changed(&key, output);
    replied(Reply::StreamClaim(head))
}

/// Whether a stream with this message's number belongs to another message, or does not name its
/// sender. An earlier message of the same uid may be below their floor, or from an erased owner.
pub(super) fn has_foreign_stream(cache: &mut StateCache, new: &NewMessage) -> bool {
    let key = StreamKey::new(new.channel.clone(), new.client_msg_no.clone());
    cache.loaded_stream(&key).is_some_and(|Stream { head, .. }| {
        let is_anchored = head.message_id != 0 && !head.is_removed();
        *head != StreamHead::default() && (is_anchored || head.from != new.from)
    })
}

/// Links a stream to the stored message that its events extend.
pub(super) fn anchor_stream(cache: &mut StateCache, message: &Message, output: &mut ApplyOutput) {
    let key = StreamKey::new(message.channel.clone(), message.client_msg_no.clone());
    if let Some(stream) = cache.loaded_stream(&key) {
        stream.anchor(&message.from, message.id);
        mark_changed(&key, output);
    }
}

pub(super) fn mark_changed(key: &StreamKey, output: &mut ApplyOutput) {
    // Most entries have many events of few streams.
    if !output.streams.contains(key) {
        output.streams.push(key.clone());
    }
}

/// Wraps an event in a message for delivery.
fn event_message(ctx: &mut Context, event: &StreamEvent, applied: &Applied) -> SharedMessage {
    let StreamKey { channel, client_msg_no } = &event.stream;
    let data = encode_event_data(&EventData {
        client_msg_no,
        channel_id: &event.display_channel_id,
        channel_type: channel.kind,
        from_uid: &applied.position.from,
        message_id: applied.message_id,
        has_id_string: ctx.settings.id_strings_on,
        event_key: &event.substream,
        msg_event_seq: applied.position.seq,
        stream_status: &applied.position.status,
        text_offset: applied.text_offset,
        visibility: &event.visibility,
        payload: &event.payload,
    });
    Arc::new(Message {
        id: ctx.ids.next(ctx.now.unix_ms),
        seq: match applied.push {
            PushMode::Next(version) => version,
            PushMode::None | PushMode::Repeat => 0,
        },
        channel: channel.clone(),
        from: applied.position.from.clone(),
        client_msg_no: client_msg_no.clone(),
        flags: flag::NO_PERSIST | flag::EVENT,
        setting: 0,
        expire: 0,
        timestamp: event.occurred_ms,
        topic: event.kind.clone().into(),
        stream_no: event.event_id.clone().into(),
        display_channel_id: None,
        revision: None,
        payload: data.into(),
    })
}

fn replied(reply: Reply) -> Outcome {
    Outcome::Replied(Box::new(reply))
}
