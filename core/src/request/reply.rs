//! What a shard answers.

use bytes::Bytes;
use rkyv::{Archive, Deserialize, Serialize, with};

use super::{ConnectionInfo, Vars};
use crate::{
    channel_info::ChannelInfo,
    code::Code,
    entry::{AsText, NamedTimes, Shared},
    id::{ChannelId, Name, ShardAddr},
    message::SharedMessage,
    position::CommandPosition,
    row::{Conversation, Summary},
    scan::ScanPage,
    stream::{EventPlace, Head, StreamRefusal, StreamView},
};

/// One connection of a user (docs/http-api.md#devices-and-presence).
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct OnlineItem {
    #[rkyv(with = AsText)]
    pub uid: Name,
    pub device_flag: u8,
}

/// Why a request was not carried out. The state is unchanged unless said otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, Archive, Serialize, Deserialize)]
pub enum Failure {
    /// No leader answered in time. *Unknown*: it may still take effect, never twice.
    #[error("context deadline exceeded")]
    Timeout,
    /// The slot has no leader that this node can reach.
    #[error("slot leader not found")]
    NoLeader,
    /// A queue is full; try again.
    #[error("server is busy")]
    Busy,
    /// The store failed.
    #[error("storage error")]
    Storage,
    /// The request has more bytes than one command may have; nothing changed.
    #[error("the request is too large")]
    TooLarge,
    /// A condition of a compare-and-swap did not hold.
    #[error("conflicting concurrent update")]
    Conflict,
    /// The cluster does not write the entry format of this request yet.
    #[error("not supported until all nodes are upgraded")]
    Unsupported,
    /// The request adds data, and the cluster is out of disk space.
    #[error("insufficient disk space")]
    DiskFull,
}

/// The answer to a [`Request`]. A change is committed and applied, in every slot that it touches,
/// when its reply is not [`Reply::Failed`] (G1, G7).
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Reply {
    Done,
    /// Refused by a rule; nothing changed.
    Refused(Code),
    /// The message's place. `code` other than success: it was refused and not stored.
    Sent {
        /// The id; the first message's for a repeated client number (G4).
        message_id: i64,
        /// The seq; 0 when not stored.
        seq: u64,
        /// Success, or why not.
        code: Code,
    },
    /// The last seq of a channel; 0 when it has none.
    LastSeq(u64),
    /// Messages, ascending.
    Messages(#[rkyv(with = with::Map<Shared>)] Vec<SharedMessage>),
    /// In the order of the question.
    Summaries(Vec<Summary>),
    /// Summaries that the shard has in memory, of channels that it leads; `None`: ask the slot.
    KnownSummaries(Vec<Option<Summary>>),
    /// By slot: the shard that leads it, as far as is known. It may be another one by now.
    Homes(Vec<Option<ShardAddr>>),
    /// A list with the Unix ms when each uid was added.
    List(#[rkyv(with = NamedTimes)] Vec<(Name, i64)>),
    /// Flags, `None` when the channel does not exist.
    Info(Option<ChannelInfo>),
    /// One item per connection.
    Online(Vec<OnlineItem>),
    /// Rows of a user, in no order. Nodes of 0.1.0 give them newest `updated_ms` first, and want them so.
    Conversations(Vec<(ChannelId, Conversation)>),
    /// Every connection of the shard.
    Connections(Vec<ConnectionInfo>),
    /// The shard's counters.
    Vars(Box<Vars>),
    /// Keys of the cluster's own state and their values, by key.
    ClusterKeys(Vec<(String, Bytes)>),
    /// Not carried out.
    Failed(Failure),
    /// Single messages, in the order of the question; `None`: there is no such message.
    Found(#[rkyv(with = with::Map<with::Map<Shared>>)] Vec<Option<SharedMessage>>),
    /// An event has its place.
    Event(Box<EventPlace>),
    /// An event is refused.
    StreamRefused(StreamRefusal),
    /// Who has a client number; [`Head::claimed_ms`] 0: nobody.
    StreamClaim(Box<Head>),
    /// Streams, in the order of the question. What is missing at the end had no room: ask again.
    Streams(Vec<StreamView>),
    /// A page of a search.
    Scanned(Box<ScanPage>),
    /// How far a device has got the commands of its user's channels, by channel.
    CommandPositions(Vec<(ChannelId, CommandPosition)>),
    /// Channels with the most messages of the slots led there, and how many in 10 s.
    Busiest(Vec<(ChannelId, u64)>),
    /// How many messages a user has not read in all; `None`: they have to be counted.
    Unread(Option<u64>),
    /// Messages by channel and seq.
    Untold {
        messages: Vec<(ChannelId, u64)>,
        /// Where the next page begins ([`Request::Untold`](super::Request::Untold)); `None`: there is none.
        next: Option<u64>,
    },
    /// Throttled channels of the slots led there, with the age of their delivery backlog in ms.
    Throttled(Vec<(ChannelId, u64)>),
}
