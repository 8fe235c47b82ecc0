//! Applies stream commands, and builds the events pushed to clients (docs/concepts/messages.md#streams).

use std::sync::Arc;

use super::{ApplyOutput, PendingDelivery};
use crate::{
    entry::StreamClaim,
    model::{
        id::RaftGroupId,
        message::{Message, SharedMessage, flag},
        row::Row,
        stream::{StreamError, StreamEvent, StreamKey},
    },
    peer::envelope::Except,
    protocol::event::{EventData, encode_event_data},
    request::Reply,
    shard::{
        cache::{
            StateCache,
            stream::{Applied, PushMode, Stream},
        },
        context::Context,
        replica::{Outcome, Replicas},
    },
};

impl Replicas {
    /// Appends an event to its stream and queues its delivery.
    pub(super) fn apply_event(
        &mut self,
        ctx: &mut Context,
        cache: &mut StateCache,
        (raft_group, index): (RaftGroupId, u64),
        event: &StreamEvent,
        apply: impl FnOnce(&mut Stream) -> Result<Applied, StreamError>,
        output: &mut ApplyOutput,
    ) -> Outcome {
        let Some(stream) = cache.loaded_stream(&event.stream) else {
            return Outcome::Done;
        };
        let applied = match apply(stream) {
            Ok(applied) => applied,
            Err(rejection) => return replied(Reply::StreamRejected(rejection)),
        };
        mark_changed(&event.stream, output);
        ctx.metrics.stream_events += 1;
        let leads = ctx.leads(raft_group);
        if applied.push != PushMode::None && (leads || ctx.routing.has_peers()) {
            let message = event_message(ctx, event, &applied);
            if leads {
                let channel = cache.loaded_channel(&event.stream.channel);
                let channel = channel.filter(|channel| channel.id.command_base().is_none());
                let recipients = channel.map(|channel| channel.plan(&ctx.settings));
                output.deliveries.push(PendingDelivery {
                    message,
                    recipients,
                    except: Except::None,
                });
            } else if let Some(state) = self.by_id.get_mut(&raft_group) {
                state.redelivery.push((index, ctx.now.clock_ms()), message, None);
            }
        }
        replied(Reply::Event(Box::new(applied.position)))
    }
}

/// Applies a channel's claim on a client message number.
pub(super) fn apply_claim(
    cache: &mut StateCache,
    claim: &StreamClaim,
    time_ms: i64,
    output: &mut ApplyOutput,
) -> Outcome {
    let key = StreamKey::claim(claim.client_msg_no.clone());
    let Some(stream) = cache.loaded_stream(&key) else {
        return Outcome::Done;
    };
    stream.claim(&claim.channel, &claim.from, claim.replaces, time_ms);
    let head = Box::new(stream.head.clone());
    mark_changed(&key, output);
    replied(Reply::StreamClaim(head))
}

/// Links a stream to the stored message that its events extend.
pub(super) fn anchor_stream(cache: &mut StateCache, message: &Message, output: &mut ApplyOutput) {
    let key = StreamKey::new(message.channel.clone(), message.client_msg_no.clone());
    if let Some(stream) = cache.loaded_stream(&key) {
        stream.anchor(&message.from, message.id);
        mark_changed(&key, output);
    }
}

fn mark_changed(key: &StreamKey, output: &mut ApplyOutput) {
    // Most entries have many events of few streams.
    if !output.streams.contains(key) {
        output.streams.push(key.clone());
    }
}

/// At the end of an entry, emits the rows of each changed stream, once for all its events.
pub(super) fn flush_streams(cache: &mut StateCache, output: &mut ApplyOutput) {
    for key in std::mem::take(&mut output.streams) {
        if let Some(stream) = cache.loaded_stream(&key) {
            let rows = stream.take_rows().into_iter();
            output.rows.extend(rows.map(|part| Row::Stream { stream: key.clone(), part }));
        }
        cache.resize_stream(&key);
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
        payload: data.into(),
    })
}

fn replied(reply: Reply) -> Outcome {
    Outcome::Replied(Box::new(reply))
}
