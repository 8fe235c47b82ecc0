//! Rows imported verbatim from another server. An import triggers no pushes, webhook events or
//! conversation updates.

use std::hash::Hasher as _;

use bytes::Bytes;
use rkyv::{Archive, Deserialize, Serialize};
use siphasher::sip::SipHasher13;

use crate::{
    entry::{AsStr, AsStrList},
    model::{
        channel_info::List,
        id::{ChannelId, Name},
        stream::{StreamKey, Substream, text_of},
    },
};

/// An idempotent import batch with the rows of one channel or user.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Import {
    /// A channel's messages in ascending order. Only those that continue the channel's seq are
    /// stored; existing messages and messages after a gap are skipped.
    Messages { channel: ChannelId, messages: Vec<ImportedMessage> },
    /// Overwrites conversations of a user.
    Conversations {
        #[rkyv(with = AsStr)]
        uid: Name,
        rows: Vec<ImportedConversation>,
    },
    /// Adds uids to a list without updating conversations.
    List {
        channel: ChannelId,
        list: List,
        /// Never blank.
        #[rkyv(with = AsStrList)]
        uids: Vec<Name>,
    },
    /// Overwrites a user's device.
    Device {
        #[rkyv(with = AsStr)]
        uid: Name,
        device_flag: u8,
        /// 0 slave, 1 master.
        device_level: u8,
        /// An empty token disables login.
        token: String,
    },
    /// Like [`Self::Messages`], but if `after` is the channel's last seq, the seqs between it and
    /// the first message are recorded as a gap. Nothing is stored if the channel's gaps would exceed
    /// the Raft group's seq offset, because the next loss of history would then reuse seqs.
    MessagesAfterGap(Box<MessagesAfterGap>),
}

/// Boxed, because a larger variant would change the encoding of every [`Import`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct MessagesAfterGap {
    pub channel: ChannelId,
    pub after: u64,
    pub messages: Vec<ImportedMessage>,
}

/// A message that already has a seq.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ImportedMessage {
    /// Starts at 1.
    pub seq: u64,
    /// 63-bit snowflake.
    pub id: i64,
    /// Unix seconds.
    pub timestamp: i64,
    #[rkyv(with = AsStr)]
    pub from: Name,
    /// The sender's idempotency key; may be empty.
    #[rkyv(with = AsStr)]
    pub client_msg_no: Name,
    /// Bits of [`crate::model::message::flag`].
    pub flags: u8,
    /// Bits of [`crate::model::message::setting`].
    pub setting: u8,
    /// Seconds; stored only.
    pub expire: u32,
    /// The topic; may be empty.
    #[rkyv(with = AsStr)]
    pub topic: Name,
    /// Plaintext content.
    pub payload: Bytes,
}

/// A user's view of one channel.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ImportedConversation {
    pub channel: ChannelId,
    /// Everything up to this seq is read.
    pub read_to: u64,
    /// Everything up to this seq is hidden from sync.
    pub deleted_to: u64,
    /// Creation time in Unix ms.
    pub created_ms: i64,
    /// Last update in Unix ms, which determines the sync order.
    pub updated_ms: i64,
}

impl Import {
    /// The channel ID or uid that selects the Raft group.
    pub fn id(&self) -> &Name {
        match self {
            Self::Messages { channel, .. } | Self::List { channel, .. } => &channel.id,
            Self::MessagesAfterGap(batch) => &batch.channel.id,
            Self::Conversations { uid, .. } | Self::Device { uid, .. } => uid,
        }
    }

    /// The approximate encoded size in bytes.
    pub fn size(&self) -> usize {
        let message = |m: &ImportedMessage| {
            128 + m.payload.len() + m.from.len() + m.client_msg_no.len() + m.topic.len()
        };
        96 + match self {
            Self::Messages { messages, .. } => messages.iter().map(message).sum(),
            Self::MessagesAfterGap(batch) => batch.messages.iter().map(message).sum(),
            Self::Conversations { rows, .. } => {
                rows.iter().map(|row| 64 + row.channel.id.len()).sum::<usize>()
            }
            Self::List { uids, .. } => uids.iter().map(|uid| 12 + uid.len()).sum(),
            Self::Device { token, .. } => token.len(),
        }
    }
}

/// An idempotent change to imported rows, which needs entry format 5.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum ImportUpdate {
    /// Removes uids from a list without updating conversations.
    RemoveFromList {
        channel: ChannelId,
        list: List,
        #[rkyv(with = AsStrList)]
        uids: Vec<Name>,
    },
    /// Deletes conversations of a user.
    RemoveConversations {
        #[rkyv(with = AsStr)]
        uid: Name,
        channels: Vec<ChannelId>,
    },
    /// Overwrites one substream of a message.
    Substream { stream: StreamKey, substream: Box<ImportedSubstream> },
}

/// The accumulated state of a substream.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ImportedSubstream {
    #[rkyv(with = AsStr)]
    pub key: Name,
    /// The status and the last event. Apply computes the sizes and the snapshot's location.
    pub state: Substream,
    /// JSON; empty: none.
    pub snapshot: Bytes,
    /// The snapshot's plain text, to which later deltas are appended.
    #[rkyv(with = AsStr)]
    pub text: Name,
}

impl ImportedSubstream {
    pub fn new(key: Name, state: Substream, snapshot: Bytes) -> Self {
        let text = if state.status.is_terminal() { None } else { text_of(&snapshot) };
        Self { key, state, snapshot, text: text.unwrap_or_default() }
    }
}

impl ImportUpdate {
    /// The channel ID or uid that selects the Raft group.
    pub fn id(&self) -> &Name {
        match self {
            Self::RemoveFromList { channel, .. } => &channel.id,
            Self::RemoveConversations { uid, .. } => uid,
            Self::Substream { stream, .. } => &stream.channel.id,
        }
    }

    /// The approximate encoded size in bytes.
    pub fn size(&self) -> usize {
        let rows: usize = match self {
            Self::RemoveFromList { uids, .. } => uids.iter().map(|uid| 12 + uid.len()).sum(),
            Self::RemoveConversations { channels, .. } => {
                channels.iter().map(|channel| 12 + channel.id.len()).sum()
            }
            Self::Substream { stream, substream } => {
                let ImportedSubstream { key, state, snapshot, text } = &**substream;
                let Substream { event_id, event_type, visibility, error, .. } = state;
                let texts =
                    [&stream.client_msg_no, key, text, event_id, event_type, visibility, error];
                128 + snapshot.len() + texts.iter().map(|text| text.len()).sum::<usize>()
            }
        };
        96 + self.id().len() + rows
    }
}

/// A device in a form that can be compared without revealing its token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct DeviceDigest {
    pub device_flag: u8,
    /// 0 slave, 1 master.
    pub device_level: u8,
    /// See [`token_digest`].
    pub token_digest: u64,
}

/// Hashes a user's token. Only an empty token yields 0.
pub fn token_digest(uid: &str, token: &str) -> u64 {
    if token.is_empty() {
        return 0;
    }
    let mut hasher = SipHasher13::new();
    hasher.write(uid.as_bytes());
    hasher.write_u8(0xff);
    hasher.write(token.as_bytes());
    hasher.finish().max(1)
}
