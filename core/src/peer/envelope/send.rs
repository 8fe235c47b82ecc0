//! Sends in flight to their channel's leader.

use rkyv::{Archive, Deserialize, Serialize, with};

use crate::{
    entry::AsStrList,
    model::{
        id::{Name, SessionAddr, ShardAddr, names_size},
        message::Message,
    },
    protocol::reason_code::Code,
    request::RequestToken,
};

/// The caller waiting for the outcome of a send.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Origin {
    /// A client's SEND.
    Session {
        session: SessionAddr,
        /// Echoed in SENDACK.
        client_seq: u32,
        /// The low four bits are echoed in SENDACK. The highest marks a viewer of the channel.
        flags: u8,
        /// The number of the JSON-RPC request in its session; 0 for binary clients.
        rpc: u64,
    },
    /// An API request on the originating shard.
    Api {
        /// Its caller.
        token: RequestToken,
    },
}

/// A bit of [`Origin::Session::flags`].
const VIEWER: u8 = 0x80;

impl Origin {
    /// Records that the sending connection has joined the channel's room.
    pub(crate) fn mark_viewer(&mut self) {
        if let Self::Session { flags, .. } = self {
            *flags |= VIEWER;
        }
    }

    pub(crate) fn is_viewer(&self) -> bool {
        matches!(self, Self::Session { flags, .. } if flags & VIEWER != 0)
    }

    /// The sending session, which gets no RECV for its own message.
    pub fn session(&self) -> Option<SessionAddr> {
        match self {
            Self::Session { session, .. } => Some(*session),
            Self::Api { .. } => None,
        }
    }
}

/// A message in flight from its originating shard to its channel's leader.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct SendTask {
    /// The message; seq 0, timestamp not set.
    pub message: Message,
    /// Explicit recipients; `None` means the channel's.
    #[rkyv(with = with::Map<AsStrList>)]
    pub recipients: Option<Vec<Name>>,
    /// The sender is the system device, which skips the sender checks
    /// (docs/reference/client-protocol.md#reserved-ids).
    pub trusted: bool,
    pub origin: Origin,
    /// The shard that retains the send until it has a result.
    pub from: ShardAddr,
    /// Orders that shard's sends to this Raft group. Starts at an arbitrary value.
    pub number: u64,
    /// The original message's deduplication digest, if a hook rewrote it. Links carry it in
    /// [`super::Envelope::SendRewritten`] instead.
    #[rkyv(with = with::Skip)]
    pub original: Option<u128>,
}

impl SendTask {
    /// The approximate size in memory, in bytes.
    pub(crate) fn size(&self) -> usize {
        Self::size_of(&self.message, self.recipients.as_deref())
    }

    /// The size that a task with this message would have.
    pub(crate) fn size_of(message: &Message, recipients: Option<&[Name]>) -> usize {
        message.size() + recipients.map_or(0, names_size)
    }
}

/// The additional fields of [`super::Envelope::SendRewritten`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Rewrite {
    /// [`SendTask::original`], little-endian.
    pub original: [u8; 16],
    /// As in [`super::Envelope::Send`].
    pub epoch: Epoch,
    pub after: u64,
}

/// A shard's retransmission round for one target. Within an epoch, envelopes arrive in order, and
/// everything after a loss or rejection is ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Archive, Serialize, Deserialize)]
pub struct Epoch {
    /// Generated when the shard starts.
    pub incarnation: u64,
    /// Increases within an incarnation.
    pub count: u32,
}

impl Epoch {
    /// Whether this epoch equals or precedes `other` in the same incarnation.
    pub(crate) fn is_at_or_before(self, other: Self) -> bool {
        self.incarnation == other.incarnation && self.count <= other.count
    }
}

/// The result of a send.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum SendOutcome {
    /// Final.
    Done {
        /// For a duplicate, the original message's ID.
        message_id: i64,
        /// Its seq; 0 when it is not stored.
        seq: u64,
        /// Success, or the rejection reason.
        code: Code,
    },
    /// The send failed or its outcome is unknown. Later sends of this epoch are not executed
    /// either.
    Retry,
}

/// The memory that a shard has left for deduplication records, ordered from the least.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Archive, Serialize, Deserialize)]
pub enum DedupeHeadroom {
    /// Only this many records fit, so heavy senders are throttled.
    Scarce(u64),
    /// Records are kept only for the minimum time.
    Limited,
    Ample,
}
