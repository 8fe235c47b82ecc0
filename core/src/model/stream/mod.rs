//! Streams: events that backends append to a message after sending it (docs/develop/streams.md).
//!
//! ```text
//! stream     (channel, client_msg_no)       sender, event count
//!   substream  event_key, default `main`    open ─► closed | error | cancelled
//!     text parts, contents                  built from deltas and snapshots
//! ```
//! A stream belongs to its channel's Raft group. A stream with an empty channel is a **claim**. It
//! belongs to the Raft group of its `client_msg_no` and records the channel and sender that own
//! that value.

mod event;
mod view;

use bytes::Bytes;
use rkyv::{Archive, Deserialize, Serialize};

pub(crate) use self::event::text_of;
pub use self::{
    event::{
        EventAck, EventAction, StreamAppend, StreamDelta, StreamError, StreamEvent, Surrogates,
        is_private,
    },
    view::{Snapshot, StreamView, SubstreamView, TimedStreams},
};
use crate::{
    entry::AsStr,
    model::{
        id::{ChannelId, Name, RaftGroupId, SYSTEM_UID, message_time_ms},
        message::Message,
    },
};

/// The default substream.
pub const MAIN_SUBSTREAM: &str = "main";
/// The substream that marks a message as complete.
pub const FINISH_SUBSTREAM: &str = "__finish__";
/// The text limit per substream, in bytes. A delta that would exceed it is rejected.
pub const TEXT_SIZE_MAX: u64 = 1 << 20;
/// The limit on a stream's text and contents across all substreams, in bytes.
pub(crate) const STREAM_SIZE_MAX: u64 = 4 << 20;
/// The maximum number of substreams per stream.
pub(crate) const SUBSTREAM_COUNT_MAX: usize = 256;
/// The maximum length in bytes of a stream's `client_msg_no`, which is part of storage keys.
pub const CLIENT_NO_SIZE_MAX: usize = 4 << 10;
/// The age after which another channel may take over a claim.
pub(crate) const CLAIM_TTL_MS: i64 = 24 * 60 * 60 * 1_000;
/// The time without an event after which an unfinished stream counts as stalled.
const STALLED_MS: i64 = 10 * 60 * 1_000;
/// Event IDs are deduplicated within this many of the most recent text parts.
pub const DEDUPE_PARTS: usize = 4;
/// The maximum number of streams in one [`crate::request::Request::Streams`].
pub const STREAMS_PER_READ_MAX: usize = 1_000;

/// Identifies a stream.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Archive, Serialize, Deserialize)]
pub struct StreamKey {
    /// The message's stored channel; empty for a claim.
    pub channel: ChannelId,
    #[rkyv(with = AsStr)]
    pub client_msg_no: Name,
}

impl StreamKey {
    /// The stream of a message.
    pub fn new(channel: ChannelId, client_msg_no: impl Into<Name>) -> Self {
        Self { channel, client_msg_no: client_msg_no.into() }
    }

    /// The key of the claim on a `client_msg_no`.
    pub fn claim(client_msg_no: impl Into<Name>) -> Self {
        Self { channel: ChannelId::new("", 0), client_msg_no: client_msg_no.into() }
    }

    /// The Raft group that owns the stream.
    pub fn raft_group(&self, raft_group_count: u16) -> RaftGroupId {
        let id = if self.channel.id.is_empty() { &self.client_msg_no } else { &self.channel.id };
        RaftGroupId::of(id, raft_group_count)
    }
}

/// The lifecycle state of a substream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum SubstreamStatus {
    /// Accepts further events.
    #[default]
    Open,
    /// Completed normally.
    Closed,
    /// Ended by an error.
    Error,
    Cancelled,
}

impl SubstreamStatus {
    /// Its name in the API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Open => "open",
            Self::Closed => "closed",
            Self::Error => "error",
            Self::Cancelled => "cancelled",
        }
    }

    /// Whether the substream can no longer change.
    pub fn is_terminal(self) -> bool {
        self != Self::Open
    }
}

/// Stream-level metadata.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct StreamHead {
    /// The message's sender; empty if unknown.
    #[rkyv(with = AsStr)]
    pub from: Name,
    /// 0 if unknown.
    pub message_id: i64,
    /// How many events were stored.
    pub seq: u64,
    /// The number of changes including deltas, which orders pushes.
    pub version: u64,
    /// Bytes of text and contents in all substreams, unless [`Self::is_removed`].
    pub size: u64,
    /// Unix ms when the `client_msg_no` was claimed; 0 if unclaimed.
    pub claimed_ms: i64,
    /// The channel that owns the `client_msg_no`. Claims only.
    pub owner: ChannelId,
    /// Unix ms of the last event. It is 0 until [`crate::entry::Command::TimeStream`], so for a
    /// stream whose events came from an import or from 0.5.0.
    #[rkyv(with = rkyv::with::Skip)]
    pub updated_ms: i64,
}

impl StreamHead {
    /// The `size` of a removed stream. The released encoding has no room for a flag.
    pub(crate) const REMOVED: u64 = u64::MAX;

    /// Whether its message was removed, so that it has no content and accepts no events.
    pub fn is_removed(&self) -> bool {
        self.size == Self::REMOVED
    }

    /// Whether the stream extends this message, which has its `client_msg_no`. Every recipient
    /// learns that number from the first event, so a later message must be from the same sender.
    pub fn extends(&self, message: &Message) -> bool {
        match (self.message_id, &*self.from) {
            (0, "") => &*message.from == SYSTEM_UID || !self.began_before(message),
            (0, from) => from == &*message.from,
            (anchor, _) => anchor == message.id,
        }
    }

    /// Whether the stream of this message has had no event for [`STALLED_MS`].
    pub(crate) fn is_idle(&self, message: &Message, now_ms: i64) -> bool {
        let last_ms = self.updated_ms.max(message.timestamp.saturating_mul(1000));
        now_ms.saturating_sub(last_ms) >= STALLED_MS
    }

    /// Within a second, the ID decides, unless it is ahead of the clock, as it is after a restart.
    fn began_before(&self, message: &Message) -> bool {
        let second = self.claimed_ms / 1000;
        let delay_ms = message_time_ms(message.id).saturating_sub(self.claimed_ms);
        message.timestamp > second || (message.timestamp == second && (1..1000).contains(&delay_ms))
    }
}

impl Default for StreamHead {
    fn default() -> Self {
        Self {
            from: "".into(),
            message_id: 0,
            seq: 0,
            version: 0,
            size: 0,
            claimed_ms: 0,
            owner: ChannelId::new("", 0),
            updated_ms: 0,
        }
    }
}

/// The location of a substream's stored snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum SnapshotSource {
    #[default]
    None,
    /// The substream's text.
    Text,
    /// The live content.
    Live,
    /// The stored content.
    Stored,
}

/// A substream's metadata. Apart from the text size, it describes the last stored event.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Substream {
    pub status: SubstreamStatus,
    /// The seq of the last stored event; 0 if there is none.
    pub seq: u64,
    /// That event's ID.
    #[rkyv(with = AsStr)]
    pub event_id: Name,
    /// Its type, in lower case.
    #[rkyv(with = AsStr)]
    pub event_type: Name,
    #[rkyv(with = AsStr)]
    pub visibility: Name,
    /// Unix ms.
    pub occurred_ms: i64,
    pub snapshot: SnapshotSource,
    /// Bytes of text.
    pub text_size: u64,
    /// The number of text parts started.
    pub part_count: u32,
    /// Bytes of the live content; 0: none.
    pub live_size: u64,
    /// Bytes of the stored content; 0: none.
    pub stored_size: u64,
    /// The end reason supplied by the caller.
    pub end_reason: u8,
    /// The error message supplied by the caller.
    #[rkyv(with = AsStr)]
    pub error: Name,
}

impl Default for Substream {
    fn default() -> Self {
        let empty: Name = "".into();
        Self {
            status: SubstreamStatus::Open,
            seq: 0,
            event_id: empty.clone(),
            event_type: empty.clone(),
            visibility: empty.clone(),
            occurred_ms: 0,
            snapshot: SnapshotSource::None,
            text_size: 0,
            part_count: 0,
            live_size: 0,
            stored_size: 0,
            end_reason: 0,
            error: empty,
        }
    }
}

/// Hashes that detect a duplicate event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EventDigest {
    pub id: u64,
    /// The hash of its type and payload.
    pub content: u64,
}

/// A part's digests are interleaved with markers, which use reserved `content` values.
impl EventDigest {
    const REQUEST: u64 = 0;
    const START: u64 = 1;
    const SURROGATE: u64 = 2;

    /// A marker for the request that carried the preceding event ([`StreamAppend::request`]).
    pub(crate) fn request_marker(request: u64) -> Self {
        Self { id: request, content: Self::REQUEST }
    }

    /// A marker for the part in which the substream's text starts. It comes first.
    pub(crate) fn start_marker(number: u32) -> Self {
        Self { id: number.into(), content: Self::START }
    }

    /// A marker for a high surrogate that is held back at this size of the text.
    pub(crate) fn surrogate_marker(high: u16, text_size: u64) -> Self {
        Self { id: text_size << 16 | u64::from(high), content: Self::SURROGATE }
    }

    /// The surrogate in a [`Self::surrogate_marker`] for this size of the text.
    pub(crate) fn surrogate_at(&self, text_size: u64) -> Option<u16> {
        let high = u16::try_from(self.id ^ (text_size << 16)).ok();
        high.filter(|_| self.content == Self::SURROGATE)
    }

    /// Whether this is an event rather than a marker.
    pub(crate) fn is_event(&self) -> bool {
        self.content > Self::SURROGATE
    }

    /// The part number in a [`Self::start_marker`].
    pub fn start(&self) -> Option<u32> {
        u32::try_from(self.id).ok().filter(|_| self.content == Self::START)
    }
}

/// One stored row of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StreamPart {
    /// Stream metadata.
    Head(StreamHead),
    /// Substream metadata.
    Substream { key: Name, substream: Substream },
    /// Part of a substream's text.
    Text {
        key: Name,
        /// Starts at 0.
        number: u32,
        /// The events that produced this part.
        events: Vec<EventDigest>,
        text: String,
    },
    /// A substream's JSON content.
    Content {
        key: Name,
        /// True if set by a delta, false if stored as a snapshot.
        is_live: bool,
        json: Bytes,
    },
}

impl StreamPart {
    /// The approximate size in bytes.
    pub fn size(&self) -> usize {
        match self {
            Self::Head(head) => 64 + head.from.len() + head.owner.id.len(),
            Self::Substream { key, substream } => {
                96 + key.len()
                    + substream.event_id.len()
                    + substream.event_type.len()
                    + substream.visibility.len()
                    + substream.error.len()
            }
            Self::Text { key, events, text, .. } => 16 + key.len() + 16 * events.len() + text.len(),
            Self::Content { key, json, .. } => 16 + key.len() + json.len(),
        }
    }
}
