//! Text deltas that begin or end inside a character. A backend whose strings are UTF-16 sends the
//! halves as escapes, and the stream's leader joins them.

use jindou_core::model::stream::{EventAction, StreamAppend, StreamDelta, StreamEvent, Surrogates};

use crate::json::Value;

/// The event without the unpaired surrogates around its text, if it has any.
pub(super) fn split(event: &StreamEvent) -> Option<StreamDelta> {
    let EventAction::Append(text) = &event.action else { return None };
    // They have been decoded as this.
    let half = char::REPLACEMENT_CHARACTER;
    if !text.starts_with(half) && !text.ends_with(half) {
        return None;
    }
    let Value::Object(members) = Value::of(&event.payload) else { return None };
    let (deltas, others): (Vec<_>, Vec<_>) = members.partition(|(key, _)| key.decode() == "delta");
    let (_, Value::Text(delta)) = deltas.last()? else { return None };
    let (low, text, high) = delta.trim_surrogates();
    low.or(high)?;
    // It must begin with `StreamDelta::PAYLOAD_PREFIX`.
    let mut payload = br#"{"delta":"#.to_vec();
    Value::Text(text).write(&mut payload);
    for (key, value) in others {
        payload.push(b',');
        Value::Text(key).write(&mut payload);
        payload.push(b':');
        value.write(&mut payload);
    }
    payload.push(b'}');
    let action = EventAction::Append(text.decode().into());
    let event = StreamEvent { payload: payload.into(), action, ..event.clone() };
    Some(StreamDelta { append: StreamAppend::new(event, 0), surrogates: Surrogates { low, high } })
}
