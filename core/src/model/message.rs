//! The message type used for sending, storage and delivery.

use std::sync::Arc;

use bytes::Bytes;
use rkyv::{Archive, Deserialize, Serialize};

use crate::{
    entry::AsStr,
    model::{
        change::Revision,
        channel_info::kind,
        id::{ChannelId, Name, OptionalName, SYSTEM_UID, person_peer},
    },
    protocol::{frame::RecvHead, notification},
};

pub use crate::protocol::frame::setting;

/// Bits of `flags`, as on the wire (docs/reference/client-protocol.md#frames).
pub mod flag {
    /// Not stored: no seq, no retry.
    pub const NO_PERSIST: u8 = 1;
    /// Tells clients to show an unread badge.
    pub const RED_DOT: u8 = 2;
    /// A command message.
    pub const SYNC_ONCE: u8 = 4;
    /// The client marks this send as a retry.
    pub const DUP: u8 = 8;
    /// In entries only: deduplication compares the payload as well as `client_msg_no`.
    pub(crate) const BY_CONTENT: u8 = 0x10;
    /// In pushes only: the message committed before the session's login.
    pub(crate) const BEFORE_LOGIN: u8 = 0x10;
    /// The exact flags of [`Message::resync`](super::Message::resync).
    pub(super) const RESYNC: u8 = NO_PERSIST | DUP | NOTIFICATION;
    /// `expire` is enforced. The leader sets this bit; it is stored, but never sent to or accepted
    /// from clients and backends.
    pub const EXPIRES: u8 = 0x20;
    /// Marks a change notification being delivered as a message. This bit is never sent to clients
    /// or stored.
    pub(crate) const NOTIFICATION: u8 = 0x40;
    /// Marks a stream event being delivered as a message. The topic holds its type, the stream
    /// number its ID, the seq its position in the stream and the payload its data; the timestamp is
    /// in ms. This bit is never sent to clients or stored.
    pub const EVENT: u8 = 0x80;
}

/// The payload of a removed message.
pub const TOMBSTONE_PAYLOAD: &[u8] = br#"{"type":1006,"content":""}"#;

/// A message of a channel, shared between history, pushes and retries. A change replaces it.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Message {
    /// 63-bit snowflake (docs/reference/client-protocol.md#message-ids).
    pub id: i64,
    /// The gapless position in the channel, from 1; 0 if not stored.
    pub seq: u64,
    pub channel: ChannelId,
    /// The sender; `____system` for system messages.
    #[rkyv(with = AsStr)]
    pub from: Name,
    /// The sender's idempotency key. An empty key disables deduplication.
    #[rkyv(with = AsStr)]
    pub client_msg_no: Name,
    /// Bits of [`flag`].
    pub flags: u8,
    /// Bits of [`setting`], stored and echoed unchanged.
    pub setting: u8,
    /// In seconds, as sent. Enforced only with [`flag::EXPIRES`].
    pub expire: u32,
    /// Unix time in seconds: the time of the entry that stored it.
    pub timestamp: i64,
    /// Present if the topic setting bit is set.
    #[rkyv(with = AsStr)]
    pub topic: OptionalName,
    /// The stream number of SENDs of protocol 2..=4 with the stream bit.
    #[rkyv(with = AsStr)]
    pub stream_no: OptionalName,
    /// The channel ID that recipients see, if it cannot be derived from the stored ID (API command
    /// messages show the base channel, docs/reference/http-api.md#send). Not stored.
    #[rkyv(with = rkyv::with::Map<AsStr>)]
    pub display_channel_id: Option<Name>,
    /// Present once the message has changed. It is not archived; see
    /// [`crate::model::change::RevisedMessage`].
    #[rkyv(with = rkyv::with::Skip)]
    pub revision: Option<Box<Revision>>,
    /// Plaintext content.
    pub payload: Bytes,
}

impl Message {
    /// An empty message that has no ID, seq or timestamp yet.
    pub fn new(channel: ChannelId, from: impl Into<Name>, client_msg_no: impl Into<Name>) -> Self {
        Self {
            id: 0,
            seq: 0,
            channel,
            from: from.into(),
            client_msg_no: client_msg_no.into(),
            flags: 0,
            setting: 0,
            expire: 0,
            timestamp: 0,
            topic: OptionalName::default(),
            stream_no: OptionalName::default(),
            display_channel_id: None,
            revision: None,
            payload: Bytes::new(),
        }
    }

    /// Stands in for a stored message where only its position and order matter. It has no content.
    pub fn outline(channel: &ChannelId, seq: u64, id: i64, timestamp: i64) -> SharedMessage {
        let empty = Name::from("");
        Arc::new(Self { id, seq, timestamp, ..Self::new(channel.clone(), empty.clone(), empty) })
    }

    /// Stands in for messages that a new leader cannot deliver. It goes to every user of a Raft group,
    /// ahead of later messages of any channel, and closes the sessions that it reaches.
    pub(crate) fn resync() -> SharedMessage {
        Arc::new(Self {
            flags: flag::RESYNC,
            ..Self::new(ChannelId::new("", kind::PERSON), "", "")
        })
    }

    pub fn is_resync(&self) -> bool {
        self.flags == flag::RESYNC
    }

    /// Whether it is the copy for sessions that started after its commit.
    pub(crate) fn is_before_login(&self) -> bool {
        self.flags & flag::BEFORE_LOGIN != 0
    }

    /// Whether the message is stored in the channel's history.
    pub fn is_stored(&self) -> bool {
        self.flags & flag::NO_PERSIST == 0
    }

    /// The number of edits and removals for everyone.
    pub fn version(&self) -> u64 {
        self.revision.as_ref().map_or(0, |revision| revision.version)
    }

    /// Whether it was recalled or deleted. Expiry counts only after [`Self::to_deleted`].
    pub fn is_tombstone(&self) -> bool {
        self.revision.as_deref().is_some_and(Revision::is_removal)
    }

    /// Whether it is a tombstone with `is_deleted`.
    pub fn is_deleted(&self) -> bool {
        self.revision.as_ref().is_some_and(|revision| revision.is_deleted)
    }

    /// The Unix time in seconds from which it reads as deleted.
    pub fn expires_at(&self) -> Option<i64> {
        (self.flags & flag::EXPIRES != 0 && self.expire > 0)
            .then(|| self.timestamp.saturating_add(i64::from(self.expire)))
    }

    /// Whether it has expired at [`crate::model::change::ChangeTime::quorum_ms`].
    pub fn is_expired(&self, quorum_ms: i64) -> bool {
        self.expires_at().is_some_and(|at| quorum_ms > 0 && at <= quorum_ms / 1000)
    }

    /// Its tombstone with `is_deleted` and the same version.
    #[must_use]
    pub fn to_deleted(&self) -> Self {
        let revision = self.revision.as_deref().cloned().unwrap_or_default();
        self.to_tombstone(Revision { is_deleted: true, ..revision })
    }

    pub(crate) fn to_tombstone(&self, revision: Revision) -> Self {
        Self {
            setting: self.setting & !(setting::TOPIC | setting::STREAM),
            topic: OptionalName::default(),
            stream_no: OptionalName::default(),
            revision: Some(Box::new(revision)),
            payload: Bytes::from_static(TOMBSTONE_PAYLOAD),
            ..self.clone()
        }
    }

    /// The approximate size in memory in bytes, including IDs and names.
    pub(crate) fn size(&self) -> usize {
        let Self {
            channel,
            from,
            client_msg_no,
            topic,
            stream_no,
            display_channel_id,
            payload,
            ..
        } = self;
        let names: [&str; _] = [&channel.id, from, client_msg_no, topic, stream_no];
        let names = names.into_iter().chain(display_channel_id.as_deref());
        160 + payload.len() + names.map(str::len).sum::<usize>()
    }

    /// Whether it fits in every recipient's RECV. No recipient sees a channel ID longer than the
    /// stored one.
    pub(crate) fn fits_in_frame(&self, is_encrypted: bool) -> bool {
        let head = RecvHead {
            setting: self.setting,
            from_uid: &self.from,
            channel_id: &self.channel.id,
            client_msg_no: &self.client_msg_no,
            topic: &self.topic,
            ..RecvHead::default()
        };
        self.payload.len() <= head.payload_size_max(is_encrypted)
    }

    /// Whether it is a stream event.
    pub(crate) fn is_event(&self) -> bool {
        self.flags & flag::EVENT != 0
    }

    /// Whether it is a change notification.
    pub(crate) fn is_notification(&self) -> bool {
        self.flags & flag::NOTIFICATION != 0
    }

    /// Whether it is the notification `message_changes`.
    pub(crate) fn is_change_event(&self) -> bool {
        self.is_notification() && self.is_event() && notification::is_change_event(&self.topic)
    }

    /// The channel ID as the sender specified it.
    pub fn sender_channel_id(&self) -> &str {
        let stored = &*self.channel.id;
        match (&self.display_channel_id, self.channel.kind) {
            (Some(shown), _) => shown,
            (None, kind::PERSON) => person_peer(stored, &self.from),
            (None, kind::AGENT) => stored.split_once('@').map_or(stored, |(_, agent)| agent),
            (None, _) => stored,
        }
    }

    /// The channel ID that `receiver` sees in a RECV
    /// (docs/concepts/messages.md#channel-id-seen-by-recipients).
    pub(crate) fn channel_id_for(&self, receiver: &str) -> &str {
        let addressed = self.sender_channel_id();
        if self.channel.kind == kind::PERSON && addressed == receiver {
            if &*self.from == SYSTEM_UID { "" } else { &self.from }
        } else {
            addressed
        }
    }

    /// Whether events may be appended to it.
    pub fn is_stream(&self) -> bool {
        is_stream(&self.channel.id, self.setting, &self.client_msg_no)
    }
}

#[cfg(test)]
impl Message {
    /// A test message from "a" to the group channel "g".
    pub(crate) fn example() -> Self {
        Self { id: 1, seq: 1, ..Self::new(ChannelId::new("g", 2), "a", "") }
    }
}

/// Whether a message with these fields can have stream events. The empty channel ID is reserved for
/// claims ([`crate::model::stream::StreamKey::claim`]), which belong to other Raft groups.
pub(crate) fn is_stream(channel_id: &str, setting: u8, client_msg_no: &str) -> bool {
    let sizes = 1..=crate::model::stream::CLIENT_NO_SIZE_MAX;
    setting & setting::STREAM != 0 && !channel_id.is_empty() && sizes.contains(&client_msg_no.len())
}

/// A message shared by storage, delivery and retransmission.
pub type SharedMessage = Arc<Message>;
