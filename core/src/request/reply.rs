//! Replies to API requests.

use bytes::Bytes;
use rkyv::{Archive, Deserialize, Serialize, with};

use super::{ConnectionInfo, Denial, ExtendedReply, RevisedReply, ShardMetrics};
use crate::{
    entry::{AsStr, NamedTimes, Shared},
    model::{
        change::{ChangeError, ChangeResult, Page},
        channel_info::ChannelInfo,
        command_position::CommandPosition,
        erasure::ErasureReply,
        id::{ChannelId, Name, ShardAddr},
        import::DeviceDigest,
        message::SharedMessage,
        rejection::RejectedSends,
        room::RoomReply,
        row::{Conversation, Summary},
        scan::ScanPage,
        stream::{EventAck, StreamError, StreamHead, StreamView, TimedStreams},
    },
    protocol::reason_code::Code,
};

/// Sends have been waiting for a shard's window.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Overload {
    pub wait_ms: u64,
    /// The connections that compete for it, and the uids of the busiest, in that order.
    pub busy_count: u64,
    pub senders: Vec<String>,
}

/// One connection of a user (docs/reference/http-api.md#devices-and-presence).
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct OnlineItem {
    #[rkyv(with = AsStr)]
    pub uid: Name,
    pub device_flag: u8,
}

/// The reason that a request failed. The state is unchanged unless noted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, Archive, Serialize, Deserialize)]
pub enum Failure {
    /// No leader responded in time. The outcome is *unknown*: the request may still take effect, at
    /// most once.
    #[error("context deadline exceeded")]
    Timeout,
    /// The Raft group has no reachable leader. The outcome is *unknown* if an earlier leader
    /// received the request.
    #[error("slot leader not found")]
    NoLeader,
    /// A queue is full; try again.
    #[error("server is busy")]
    Busy,
    /// The store failed.
    #[error("storage error")]
    Storage,
    /// The request exceeds the command size limit.
    #[error("the request is too large")]
    TooLarge,
    /// A condition of a compare-and-swap did not hold.
    #[error("conflicting concurrent update")]
    Conflict,
    /// The cluster has not enabled the entry format of this request yet.
    #[error("not supported until all nodes are upgraded and none has cluster.upgradeHold")]
    Unsupported,
    /// The request adds data, and the cluster is out of disk space.
    #[error("insufficient disk space")]
    DiskFull,
    /// The request would change data that is being imported.
    #[error("writes are paused until `jindou import --follow` has finished")]
    WritesPaused,
}

/// The reply to a [`Request`]. Unless it is [`Reply::Failed`], a write is committed and applied in
/// every Raft group that it affects (G1, G7).
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Reply {
    Done,
    /// Not permitted; nothing changed.
    Rejected(Code),
    /// The result of a send. Unless `code` is success, the message was rejected and not stored.
    Sent {
        /// For a duplicate, the original message's ID (G4).
        message_id: i64,
        /// The seq; 0 when not stored.
        seq: u64,
        /// Success, or the rejection reason.
        code: Code,
    },
    /// The last seq of a channel; 0 when it has none.
    LastSeq(u64),
    /// Messages, ascending.
    Messages(#[rkyv(with = with::Map<Shared>)] Vec<SharedMessage>),
    /// In request order.
    Summaries(Vec<Summary>),
    /// Cached summaries of channels that the shard leads. On `None`, query the channel's Raft
    /// group.
    CachedSummaries(Vec<Option<Summary>>),
    /// The last known leader of each Raft group, which may be stale; the metadata group last.
    Leaders(Vec<Option<ShardAddr>>),
    /// A list with the Unix ms when each uid was added.
    List(#[rkyv(with = NamedTimes)] Vec<(Name, i64)>),
    /// Flags, `None` when the channel does not exist.
    Info(Option<ChannelInfo>),
    /// One item per connection.
    Online(Vec<OnlineItem>),
    /// A user's rows, unordered.
    Conversations(Vec<(ChannelId, Conversation)>),
    /// Every connection of the shard.
    Connections(Vec<ConnectionInfo>),
    Metrics(Box<ShardMetrics>),
    /// Metadata keys and values, sorted by key.
    ClusterKeys(Vec<(String, Bytes)>),
    Failed(Failure),
    /// Messages in request order; `None` if not found.
    Found(#[rkyv(with = with::Map<with::Map<Shared>>)] Vec<Option<SharedMessage>>),
    /// A stream event was appended.
    Event(Box<EventAck>),
    StreamRejected(StreamError),
    /// The owner of a `client_msg_no`; unclaimed if [`StreamHead::claimed_ms`] is 0.
    StreamClaim(Box<StreamHead>),
    /// Streams in request order. If the size limit truncates the reply, request the remainder.
    Streams(Vec<StreamView>),
    /// A page of a search.
    Scanned(Box<ScanPage>),
    /// A device's command message cursors, by channel.
    CommandPositions(Vec<(ChannelId, CommandPosition)>),
    /// The busiest channels that the shard leads, with their message counts over 10 s.
    Busiest(Vec<(ChannelId, u64)>),
    /// A user's total unread count; `None` if it is not cached.
    Unread(Option<u64>),
    /// Messages by channel and seq.
    PendingWebhooks {
        messages: Vec<(ChannelId, u64)>,
        /// The start of the next page
        /// ([`Request::PendingWebhooks`](super::Request::PendingWebhooks)), if any.
        next: Option<u64>,
    },
    /// Throttled channels that the shard leads, with the age of their delivery backlog in ms.
    Throttled(Vec<(ChannelId, u64)>),
    /// A user's devices, unordered.
    DeviceDigests(Vec<DeviceDigest>),
    Changed(Box<ChangeResult>),
    Page(Box<Result<Page, ChangeError>>),
    /// Messages or summaries with revisions or floors; see [`Self::unpack`].
    Revised(Box<RevisedReply>),
    Erasure(Box<ErasureReply>),
    Room(Box<RoomReply>),
    /// Summaries with seq gaps or for an outsider; see [`Self::unpack`].
    Extended(Box<ExtendedReply>),
    /// The payload that the hooks accepted, or the SENDACK reason of a rejection.
    Moderated(Result<Bytes, u8>),
    /// The credentials are valid.
    Authenticated {
        /// The user may not send.
        send_ban: bool,
    },
    Denied(Denial),
    /// `None` if the shard has not been overloaded lately.
    Overload(Option<Box<Overload>>),
    /// See [`Self::unpack`].
    TimedStreams(Box<TimedStreams>),
    Rejections(Box<RejectedSends>),
}
