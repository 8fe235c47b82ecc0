//! Rows imported verbatim from another server. An import triggers no pushes, webhook events or
//! conversation updates.

use bytes::Bytes;
use rkyv::{Archive, Deserialize, Serialize};

use crate::{
    entry::{AsStr, AsStrList},
    model::{
        channel_info::List,
        id::{ChannelId, Name},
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
            Self::Conversations { rows, .. } => {
                rows.iter().map(|row| 64 + row.channel.id.len()).sum::<usize>()
            }
            Self::List { uids, .. } => uids.iter().map(|uid| 12 + uid.len()).sum(),
            Self::Device { token, .. } => token.len(),
        }
    }
}
