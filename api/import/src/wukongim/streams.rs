//! Reads a message's substreams. `/message/eventsync` has their last stored events, and the
//! message's `event_meta` adds their end reasons and the deltas that exist only in memory.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::{json, value::RawValue};

use super::Server;
use crate::{
    client::{ImportError, Result, describe_json_error},
    model::{Channel, Message, Substream},
};

/// v2.2.5's maximum, which exceeds Jindou's limit on substreams.
const EVENTS_PER_PAGE: usize = 2000;

#[derive(Deserialize)]
struct Response {
    data: Events<StoredEvent>,
}

#[derive(Deserialize)]
struct Events<T> {
    events: Option<Vec<T>>,
}

#[derive(Deserialize)]
struct StoredEvent {
    event_key: String,
    msg_event_seq: u64,
    event_id: String,
    event_type: String,
    visibility: String,
    occurred_at: i64,
    payload: Option<Box<RawValue>>,
}

/// The payload of a stored event whose substream has no snapshot.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Placeholder {
    #[serde(rename = "status")]
    _status: String,
    end_reason: u8,
    #[serde(default)]
    error: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Summary {
    event_key: String,
    last_msg_event_seq: u64,
    end_reason: u8,
    error: String,
    snapshot: Option<Box<RawValue>>,
}

pub(super) fn read(
    server: &Server,
    channel: &Channel,
    message: &Message,
) -> Result<Vec<Substream>> {
    let body = json!({
        "channel_id": channel.id, "channel_type": channel.kind,
        "client_msg_no": message.client_msg_no, "include_private": 1, "limit": EVENTS_PER_PAGE,
    });
    let stored = server.api.post::<Response>("/message/eventsync", &body)?.data.events;
    let stored =
        stored.into_iter().flatten().map(|event| (event.event_key.clone(), from_event(event)));
    let mut substreams: BTreeMap<String, Substream> = stored.collect();
    let meta = message.event_meta.as_deref().map_or("{}", RawValue::get);
    let meta: Events<Summary> = serde_json::from_str(meta)
        .map_err(|error| ImportError::Request(describe_json_error(&error)))?;
    for summary in meta.events.into_iter().flatten() {
        let substream = substreams.entry(summary.event_key.clone()).or_insert(Substream {
            event_key: summary.event_key,
            status: "open".to_owned(),
            ..Substream::default()
        });
        // The summary was read earlier, and possibly from another replica.
        if summary.last_msg_event_seq >= substream.msg_event_seq {
            (substream.end_reason, substream.error) = (summary.end_reason, summary.error);
            substream.snapshot = text_of(summary.snapshot);
        }
    }
    Ok(substreams.into_values().collect())
}

fn text_of(json: Option<Box<RawValue>>) -> String {
    json.map(|json| json.get().to_owned()).unwrap_or_default()
}

pub(crate) fn status_after(event_type: &str) -> &'static str {
    match event_type {
        "stream.close" | "stream.finish" => "closed",
        "stream.error" => "error",
        "stream.cancel" => "cancelled",
        _ => "open",
    }
}

fn from_event(event: StoredEvent) -> Substream {
    let StoredEvent {
        event_key,
        msg_event_seq,
        event_id,
        event_type,
        visibility,
        occurred_at,
        payload,
    } = event;
    let status = status_after(&event_type).to_owned();
    let payload = text_of(payload);
    let (end_reason, error, snapshot) = match serde_json::from_str(&payload) {
        Ok(Placeholder { end_reason, error, .. }) => (end_reason, error, String::new()),
        Err(_) => (0, String::new(), payload),
    };
    Substream {
        event_key,
        status,
        msg_event_seq,
        event_id,
        event_type,
        visibility,
        occurred_at,
        end_reason,
        error,
        snapshot,
    }
}
