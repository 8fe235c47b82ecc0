//! A message as it is stored, and as it is offered.

use std::sync::Arc;

use bytes::Bytes;
use rkyv::{Archive, Deserialize, Serialize};

use crate::{
    channel_info::kind,
    entry::AsText,
    id::{ChannelId, Name, OptionalName, SYSTEM_UID, person_peer},
    wire::frame::RecvHead,
};

pub use crate::wire::frame::setting;

/// Bits of `flags`, as on the wire (docs/protocol.md#frames).
pub mod flag {
    /// Not stored: no seq, no retry.
    pub const NO_PERSIST: u8 = 1;
    /// Counts as unread in clients.
    pub const RED_DOT: u8 = 2;
    /// A command message.
    pub const SYNC_ONCE: u8 = 4;
    /// The client says that it sends again.
    pub const DUP: u8 = 8;
    /// In entries only: another content makes another message, whatever the client number says.
    pub(crate) const BY_CONTENT: u8 = 0x10;
    /// Not a message but an event of a stream on its way to clients: the topic is its type, the
    /// stream number its id, the timestamp in ms, the seq its place in the stream, the payload its
    /// data. Never on the wire, never stored.
    pub const EVENT: u8 = 0x80;
}

/// A message of a channel. Immutable once applied; shared between history, pushes and retries.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Message {
    /// 63-bit snowflake (docs/protocol.md#message-ids).
    pub id: i64,
    /// Dense place in the channel, from 1; 0 when not stored.
    pub seq: u64,
    /// The channel by its stored id.
    pub channel: ChannelId,
    /// The sender; `____system` for messages of the system.
    #[rkyv(with = AsText)]
    pub from: Name,
    /// The sender's idempotency key; may be empty, then nothing is deduplicated.
    #[rkyv(with = AsText)]
    pub client_msg_no: Name,
    /// Bits of [`flag`].
    pub flags: u8,
    /// Bits of [`setting`], stored and echoed whole.
    pub setting: u8,
    /// Seconds as the sender gave them; never enforced.
    pub expire: u32,
    /// Unix time in seconds: the time of the entry that stored it.
    pub timestamp: i64,
    /// Present when the setting bit says so.
    #[rkyv(with = AsText)]
    pub topic: OptionalName,
    /// The stream number of SENDs of protocol 2..=4 with the stream bit.
    #[rkyv(with = AsText)]
    pub stream_no: OptionalName,
    /// The channel id as receivers see it when it can't be derived from the stored one (API
    /// command messages show the base channel, docs/http-api.md#send). Not stored.
    #[rkyv(with = rkyv::with::Map<AsText>)]
    pub shown: Option<Name>,
    /// Plaintext content.
    pub payload: Bytes,
}

impl Message {
    /// Whether the message is kept in the channel's history.
    pub fn is_stored(&self) -> bool {
        self.flags & flag::NO_PERSIST == 0
    }

    /// About how many bytes it takes in memory, its ids and names among them.
    pub(crate) fn size(&self) -> usize {
        let Self { channel, from, client_msg_no, topic, stream_no, shown, payload, .. } = self;
        let names: [&str; _] = [&channel.id, from, client_msg_no, topic, stream_no];
        let names = names.into_iter().chain(shown.as_deref());
        160 + payload.len() + names.map(str::len).sum::<usize>()
    }

    /// Whether the frames of its receivers can hold it: none of them sees a longer channel id than the stored one.
    pub(crate) fn fits(&self, is_encrypted: bool) -> bool {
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

    /// Whether it is an event of a stream.
    pub(crate) fn is_event(&self) -> bool {
        self.flags & flag::EVENT != 0
    }

    /// The channel id as its sender has written it.
    pub fn addressed(&self) -> &str {
        let stored = &*self.channel.id;
        match (&self.shown, self.channel.kind) {
            (Some(shown), _) => shown,
            (None, kind::PERSON) => person_peer(stored, &self.from),
            (None, kind::AGENT) => stored.split_once('@').map_or(stored, |(_, agent)| agent),
            (None, _) => stored,
        }
    }

    /// The channel id that `receiver` sees in a RECV (docs/messages.md#channel-as-receivers-see-it).
    pub(crate) fn channel_shown_to(&self, receiver: &str) -> &str {
        let addressed = self.addressed();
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
    /// A message of "a" to the group "g", for tests to change.
    pub(crate) fn example() -> Self {
        Self {
            id: 1,
            seq: 1,
            channel: ChannelId::new("g", 2),
            from: "a".into(),
            client_msg_no: "".into(),
            flags: 0,
            setting: 0,
            expire: 0,
            timestamp: 0,
            topic: "".into(),
            stream_no: "".into(),
            shown: None,
            payload: Bytes::new(),
        }
    }
}

/// Whether a message with these may have events. Not in a channel without an id: under that one the
/// claims of client numbers stand ([`crate::stream::StreamKey::claim`]), which are of other slots.
pub(crate) fn is_stream(channel_id: &str, setting: u8, client_msg_no: &str) -> bool {
    let sizes = 1..=crate::stream::CLIENT_NO_SIZE_MAX;
    setting & setting::STREAM != 0 && !channel_id.is_empty() && sizes.contains(&client_msg_no.len())
}

/// A message shared by those who store, push and repeat it.
pub type SharedMessage = Arc<Message>;
