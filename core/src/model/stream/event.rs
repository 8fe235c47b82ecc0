//! Stream events and the results of appending them.

use std::borrow::Cow;

use bytes::Bytes;
use rkyv::{Archive, Deserialize, Serialize};

use super::{StreamKey, SubstreamStatus};
use crate::{entry::AsStr, model::id::Name};

/// An event's effect on its substream.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum EventAction {
    /// A text delta. An empty one only opens the substream.
    Append(#[rkyv(with = AsStr)] Name),
    /// A non-text delta, whose payload replaces the live content.
    Replace,
    /// The event's payload is the stored snapshot.
    Snapshot,
    /// Terminates the substream.
    End {
        status: SubstreamStatus,
        /// Used if the substream has no snapshot of its own.
        snapshot: Option<Bytes>,
        /// Supplied by the caller.
        end_reason: u8,
        /// Supplied by the caller.
        #[rkyv(with = AsStr)]
        error: Name,
    },
    /// Updates only the last event's metadata.
    Note,
}

impl EventAction {
    /// Whether it is a delta: those have no seq, and are pushed once.
    pub fn is_delta(&self) -> bool {
        matches!(self, Self::Append(_) | Self::Replace)
    }
}

/// An event from a backend, parsed and validated by the API.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct StreamEvent {
    pub stream: StreamKey,
    /// The channel ID as the caller gave it, which clients see.
    #[rkyv(with = AsStr)]
    pub display_channel_id: Name,
    /// Empty defaults to the stream's sender.
    #[rkyv(with = AsStr)]
    pub from: Name,
    /// 0 defaults to the stream's message ID.
    pub message_id: i64,
    /// Unique within the substream. Duplicates are ignored.
    #[rkyv(with = AsStr)]
    pub event_id: Name,
    /// The type as sent.
    #[rkyv(with = AsStr)]
    pub kind: Name,
    #[rkyv(with = AsStr)]
    pub substream: Name,
    /// As sent; see [`is_private`].
    #[rkyv(with = AsStr)]
    pub visibility: Name,
    /// Unix ms as sent; 0 if absent.
    pub occurred_ms: i64,
    /// JSON; empty: none.
    pub payload: Bytes,
    pub action: EventAction,
    /// The caller has claimed the `client_msg_no` for this channel.
    pub claimed: bool,
}

impl StreamEvent {
    /// The approximate encoded size in bytes.
    pub fn size(&self) -> usize {
        let texts = [
            &self.stream.channel.id,
            &self.stream.client_msg_no,
            &self.display_channel_id,
            &self.from,
            &self.event_id,
            &self.kind,
            &self.substream,
            &self.visibility,
        ];
        let action = match &self.action {
            EventAction::Append(text) => text.len(),
            EventAction::End { snapshot, error, .. } => {
                snapshot.as_ref().map_or(0, Bytes::len) + error.len()
            }
            EventAction::Replace | EventAction::Snapshot | EventAction::Note => 0,
        };
        160 + texts.iter().map(|text| text.len()).sum::<usize>() + self.payload.len() + action
    }
}

/// A stream event in entry format 3.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct StreamAppend {
    pub event: StreamEvent,
    /// A snapshot's plain text, to which later deltas are appended.
    #[rkyv(with = rkyv::with::Map<AsStr>)]
    pub text: Option<Name>,
    /// Identifies the request, to deduplicate internal retries; 0 if it is never retried.
    pub request: u64,
}

impl StreamAppend {
    /// The command for an event.
    pub fn new(event: StreamEvent, request: u64) -> Self {
        let is_snapshot = event.action == EventAction::Snapshot;
        let text = is_snapshot.then(|| text_of(&event.payload)).flatten();
        Self { event, text, request }
    }

    /// The approximate encoded size in bytes.
    pub fn size(&self) -> usize {
        self.event.size() + self.text.as_ref().map_or(0, |text| text.len())
    }
}

/// Whether an event with this visibility is kept from clients.
pub fn is_private(visibility: &str) -> bool {
    matches!(visibility, "private" | "restricted")
}

/// The unpaired UTF-16 surrogates around a delta's text, as a backend leaves them when it splits a
/// string inside a character.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Surrogates {
    /// Precedes the text, and completes the previous delta's last character.
    pub low: Option<u16>,
    /// Follows the text, and is held back for the next delta.
    pub high: Option<u16>,
}

/// A delta in entry format 11. Its text and payload lack the surrogates.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct StreamDelta {
    pub append: StreamAppend,
    pub surrogates: Surrogates,
}

impl StreamDelta {
    /// The start of a payload whose text had a low surrogate.
    pub const PAYLOAD_PREFIX: &[u8] = br#"{"delta":""#;

    /// The delta with its first character completed by the `held` high surrogate.
    pub(crate) fn joined(&self, held: Option<u16>) -> StreamAppend {
        let (mut append, event) = (self.append.clone(), &self.append.event);
        if let Some(low) = self.surrogates.low
            && let EventAction::Append(text) = &event.action
            && let Some(rest) = event.payload.strip_prefix(Self::PAYLOAD_PREFIX)
        {
            let first = String::from_utf16_lossy(&Vec::from_iter(held.into_iter().chain([low])));
            append.event.payload = [Self::PAYLOAD_PREFIX, first.as_bytes(), rest].concat().into();
            append.event.action = EventAction::Append((first + text).into());
        }
        append
    }
}

/// The text of a payload `{"kind":"text","text":…}`.
pub(crate) fn text_of(payload: &[u8]) -> Option<Name> {
    #[derive(serde::Deserialize)]
    struct TextPayload<'a> {
        #[serde(borrow)]
        kind: Cow<'a, str>,
        #[serde(borrow)]
        text: Cow<'a, str>,
    }

    let parsed: TextPayload<'_> = serde_json::from_slice(payload).ok()?;
    (parsed.kind == "text").then(|| (&*parsed.text).into())
}

/// The result of appending an event.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct EventAck {
    /// The substream's last stored seq.
    pub seq: u64,
    /// The substream's status as the API names it; empty for stored, non-terminal events.
    #[rkyv(with = AsStr)]
    pub status: Name,
    #[rkyv(with = AsStr)]
    pub from: Name,
}

/// The reason that an event was rejected. The state is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, Archive, Serialize, Deserialize)]
pub enum StreamError {
    /// The substream has ended.
    #[error("stream closed")]
    Closed,
    /// Another channel owns the `client_msg_no`.
    #[error("message event channel mismatch")]
    Mismatch,
    /// The text or content would exceed its size limit.
    #[error("stream is too large")]
    TooLarge,
    #[error("stream has too many event keys")]
    TooManySubstreams,
    /// The caller must claim the `client_msg_no` and retry.
    #[error("stream is not claimed")]
    Unclaimed,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_text_requires_text_kind() {
        let text = |payload: &str| text_of(payload.as_bytes()).map(|text| text.to_string());
        assert_eq!(text(r#"{"text":"a\nb","n":1,"kind":"text"}"#), Some("a\nb".to_owned()));
        for other in [r#"{"kind":"binary","text":"a"}"#, r#"{"kind":"text"}"#, "[1]", "\"text\""] {
            assert_eq!(text(other), None, "{other}");
        }
    }
}
