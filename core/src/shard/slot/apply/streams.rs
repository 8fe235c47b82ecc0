//! Applies stream commands, and builds the events pushed to clients (docs/messages.md#streams).

use std::sync::Arc;

use super::{Delivery, Gathered};
use crate::{
    entry::StreamClaim,
    envelope::Except,
    id::SlotId,
    message::{Message, SharedMessage, flag},
    request::Reply,
    row::Row,
    shard::{
        context::Context,
        slot::{Outcome, Slots},
        store::{
            Store,
            stream::{Applied, Push, Stream},
        },
    },
    stream::{StreamEvent, StreamKey, StreamRefusal},
    wire::event::{EventData, encode_event_data},
};

impl Slots {
    /// Appends an event to its stream and queues its delivery.
    pub(super) fn apply_event(
        &mut self,
        ctx: &mut Context,
        store: &mut Store,
        (slot, index): (SlotId, u64),
        event: &StreamEvent,
        apply: impl FnOnce(&mut Stream) -> Result<Applied, StreamRefusal>,
        gathered: &mut Gathered,
    ) -> Outcome {
        let Some(stream) = store.loaded_stream(&event.stream) else {
            return Outcome::Done;
        };
        let applied = match apply(stream) {
            Ok(applied) => applied,
            Err(refusal) => return replied(Reply::StreamRefused(refusal)),
        };
        note_changed(&event.stream, gathered);
        ctx.vars.stream_events += 1;
        let leads = ctx.leads(slot);
        if applied.push != Push::None && (leads || ctx.routing.has_peers()) {
            let message = event_message(ctx, event, &applied);
            if leads {
                let channel = store.loaded_channel(&event.stream.channel);
                let channel = channel.filter(|channel| channel.id.command_base().is_none());
                let recipients = channel.map(|channel| channel.plan(&ctx.settings));
                gathered.deliveries.push(Delivery { message, recipients, except: Except::None });
            } else if let Some(state) = self.by_id.get_mut(&slot) {
                state.recent.push((index, ctx.now.clock_ms()), message, None);
            }
        }
        replied(Reply::Event(Box::new(applied.place)))
    }
}

/// Applies a channel's claim on a client message number.
pub(super) fn apply_claim(
    store: &mut Store,
    claim: &StreamClaim,
    time_ms: i64,
    gathered: &mut Gathered,
) -> Outcome {
    let key = StreamKey::claim(claim.client_msg_no.clone());
    let Some(stream) = store.loaded_stream(&key) else {
        return Outcome::Done;
    };
    stream.claim(&claim.channel, &claim.from, claim.replaces, time_ms);
    let head = Box::new(stream.head.clone());
    note_changed(&key, gathered);
    replied(Reply::StreamClaim(head))
}

/// Links a stream to the stored message that its events extend.
pub(super) fn anchor_stream(store: &mut Store, message: &Message, gathered: &mut Gathered) {
    let key = StreamKey::new(message.channel.clone(), message.client_msg_no.clone());
    if let Some(stream) = store.loaded_stream(&key) {
        stream.anchor(&message.from, message.id);
        note_changed(&key, gathered);
    }
}

fn note_changed(key: &StreamKey, gathered: &mut Gathered) {
    // Most entries have many events of few streams.
    if !gathered.streams.contains(key) {
        gathered.streams.push(key.clone());
    }
}

/// At the end of an entry, emits the rows of each changed stream, once for all its events.
pub(super) fn gather_streams(store: &mut Store, gathered: &mut Gathered) {
    for key in std::mem::take(&mut gathered.streams) {
        if let Some(stream) = store.loaded_stream(&key) {
            let rows = stream.take_rows().into_iter();
            gathered.rows.extend(rows.map(|part| Row::Stream { stream: key.clone(), part }));
        }
        store.resize_stream(&key);
    }
}

/// Wraps an event in a message for delivery.
fn event_message(ctx: &mut Context, event: &StreamEvent, applied: &Applied) -> SharedMessage {
    let StreamKey { channel, client_msg_no } = &event.stream;
    let data = encode_event_data(&EventData {
        client_msg_no,
        channel_id: &event.shown,
        channel_type: channel.kind,
        from_uid: &applied.place.from,
        message_id: applied.message_id,
        has_id_string: ctx.settings.id_strings_on,
        event_key: &event.lane,
        msg_event_seq: applied.place.seq,
        stream_status: &applied.place.status,
        visibility: &event.visibility,
        payload: &event.payload,
    });
    Arc::new(Message {
        id: ctx.ids.next(ctx.now.unix_ms),
        seq: match applied.push {
            Push::Next(version) => version,
            Push::None | Push::Again => 0,
        },
        channel: channel.clone(),
        from: applied.place.from.clone(),
        client_msg_no: client_msg_no.clone(),
        flags: flag::NO_PERSIST | flag::EVENT,
        setting: 0,
        expire: 0,
        timestamp: event.occurred_ms,
        topic: event.kind.clone().into(),
        stream_no: event.event_id.clone().into(),
        shown: None,
        payload: data.into(),
    })
}

fn replied(reply: Reply) -> Outcome {
    Outcome::Replied(Box::new(reply))
}
