//! State store queries and their results.

use bytes::Bytes;
use rkyv::{Archive, Deserialize, Serialize};

use super::{Conversation, DedupeRecord, Device, Row, Timestamps, UserView, ViewedRows};
use crate::{
    entry::{AsCount, AsStr, Shared},
    model::{
        change::{ChangeBatch, ChangeError, ChangeTime, HistoryState, Page, Plan, Query},
        channel_info::ChannelInfo,
        command_position::CommandPosition,
        id::{ChannelId, LogId, Name, RaftGroupId},
        message::SharedMessage,
        room::Room,
        scan::{Scan, ScanPage},
        seq_gaps::SeqGaps,
        stream::{StreamKey, StreamPart, StreamView},
        webhook_event::{QueuedWebhook, WebhookQueueHead},
    },
};

/// A state store query. It observes every earlier [`Persist`]. Only `Webhooks` returns messages at
/// or below a channel's floor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Read {
    /// A channel's state, excluding its history.
    Channel(ChannelId),
    /// A user's devices and conversations.
    User(Name),
    /// Like `User`, for several users of one Raft group.
    Users(Vec<Name>),
    /// Messages of a channel with `first <= seq <= last`, ascending. At most `count_max`, the
    /// lowest if `from_start`, else the highest; at most 16 MiB of payload in all.
    Messages {
        channel: ChannelId,
        /// The lowest seq.
        first: u64,
        /// The highest seq.
        last: u64,
        count_max: usize,
        from_start: bool,
    },
    /// Conversation summaries for channels of one Raft group.
    Summaries {
        /// The reader.
        uid: Name,
        /// The channels and bounds.
        items: Vec<SummaryQuery>,
    },
    /// Individual messages of a channel, in request order. The result is truncated after 16 MiB of
    /// payload, but always includes the first message.
    Find { channel: ChannelId, selectors: Vec<MessageSelector> },
    /// A stream's in-memory state: its head, its substreams, and the last
    /// [`crate::model::stream::DEDUPE_PARTS`] parts of each text, in order.
    Stream(StreamKey),
    /// Complete streams, truncated at 8 MiB. At least one is returned.
    Streams(Vec<StreamKey>),
    /// A page of a search.
    Scan(Box<Scan>),
    /// Queued webhook events with `first <= number`, ascending, up to 1 MiB of payload.
    Webhooks {
        /// The lowest number.
        first: u64,
        count_max: usize,
        /// Also loads the events' messages.
        with_messages: bool,
    },
    /// Runs [`crate::history::plan`].
    Plan(Box<ChangeBatch>),
    /// Runs [`crate::history::query`].
    Query(Box<Query>, ChangeTime),
    /// A [`Self::Messages`], [`Self::Find`], [`Self::Summaries`] or [`Self::Streams`] as one user
    /// sees it. The reader may be empty.
    Viewed { reader: Name, read: Box<Read> },
    /// Runs [`crate::history::user_views`].
    UserViews { channel: ChannelId, uids: Vec<Name>, first: u64 },
}

/// Selects one message in [`Read::Find`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum MessageSelector {
    Seq(u64),
    Id(i64),
    /// The newest message with this non-empty `client_msg_no`.
    Newest(#[rkyv(with = AsStr)] Name),
    /// The oldest message with this non-empty `client_msg_no`.
    Oldest(#[rkyv(with = AsStr)] Name),
}

impl MessageSelector {
    /// The approximate size in bytes.
    pub(crate) fn size(&self) -> usize {
        match self {
            Self::Seq(_) | Self::Id(_) => 16,
            Self::Newest(number) | Self::Oldest(number) => 16 + number.len(),
        }
    }
}

/// One channel of [`Read::Summaries`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct SummaryQuery {
    pub channel: ChannelId,
    /// Returns only messages with a higher seq.
    pub after: u64,
    /// The maximum number of recent messages.
    #[rkyv(with = AsCount)]
    pub count_max: usize,
    /// The reader's read position, or [`Self::METADATA_ONLY`]. The reader's own messages matter
    /// only above it.
    pub read_to: u64,
}

impl SummaryQuery {
    /// As [`Self::read_to`], requests only the last message's seq, ID and timestamp. Storage
    /// returns its [outline](crate::model::message::Message::outline), and no [`Summary::own_seq`].
    pub const METADATA_ONLY: u64 = u64::MAX;

    /// Requests no message: only the last seq, floor, gaps and [`Summary::is_outsider`].
    pub fn without_messages(channel: ChannelId) -> Self {
        Self { channel, after: u64::MAX, count_max: 0, read_to: Self::METADATA_ONLY }
    }

    pub fn is_metadata_only(&self) -> bool {
        self.read_to == Self::METADATA_ONLY
    }
}

/// One result of [`Read::Summaries`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Summary {
    /// The channel's last seq; 0 when it has none.
    pub last_seq: u64,
    /// The last seq that the reader sent itself; may be 0 when none is above
    /// [`SummaryQuery::read_to`].
    pub own_seq: u64,
    /// The newest messages above [`SummaryQuery::after`], newest first.
    #[rkyv(with = rkyv::with::Map<Shared>)]
    pub recents: Vec<SharedMessage>,
    /// The higher of the channel's floor and the reader's. Set by the shard, like the next fields.
    #[rkyv(with = rkyv::with::Skip)]
    pub floor: u64,
    /// Whether `recents` should hold the last message because it has changed, although it is not
    /// above [`SummaryQuery::after`].
    #[rkyv(with = rkyv::with::Skip)]
    pub repeats_last: bool,
    #[rkyv(with = rkyv::with::Skip)]
    pub gaps: SeqGaps,
    /// Whether the reader is an [outsider](crate::model::access::is_outsider). The other fields are
    /// set regardless, for the routes that the backend authorizes. In the reply to an
    /// [authorized](crate::request::Authorized) request, it marks a channel that the user may not read.
    #[rkyv(with = rkyv::with::Skip)]
    pub is_outsider: bool,
}

impl Summary {
    /// The sum of the channel's change counter and the version of its members, in the reply to an
    /// authorized, metadata-only query. That has no [`Self::own_seq`], and the released encoding has
    /// no room for another field.
    pub fn sync_stamp(&self) -> u64 {
        self.own_seq
    }

    /// A valid [`Self::own_seq`] that follows from the other fields; `None` if it must be looked up.
    pub fn implied_own_seq(&self, uid: &str, query: &SummaryQuery) -> Option<u64> {
        if query.is_metadata_only() {
            return Some(0);
        }
        let own = self.recents.iter().find(|message| &*message.from == uid);
        let before = self.recents.last().map_or(self.last_seq, |old| old.seq.saturating_sub(1));
        own.map(|message| message.seq).or((before <= query.read_to).then_some(0))
    }

    /// For metadata-only queries.
    pub fn strip_payloads(&mut self) {
        for message in self.recents.iter_mut().filter(|message| !message.payload.is_empty()) {
            SharedMessage::make_mut(message).payload = Bytes::new();
        }
    }
}

/// The rows of a channel.
#[derive(Clone, Debug, Default)]
pub struct ChannelRows {
    /// `None` if the channel was never created.
    pub info: Option<ChannelInfo>,
    /// When they were set.
    pub times: Timestamps,
    /// Members, in key order.
    pub members: Vec<(Name, i64)>,
    pub deny: Vec<(Name, i64)>,
    pub allow: Vec<(Name, i64)>,
    /// Recipients of a temporary channel.
    pub recipients: Vec<(Name, i64)>,
    /// The seq of its last message, even if that was trimmed; 0 when it never had one.
    pub last_seq: u64,
    pub history: HistoryState,
    /// From [`crate::history::load_gaps`].
    pub gaps: SeqGaps,
    /// From [`Room::load`].
    pub room: Option<Box<Room>>,
}

/// The rows of a user.
#[derive(Clone, Debug, Default)]
pub struct UserRows {
    /// By device flag.
    pub devices: Vec<(u8, Device)>,
    /// Every conversation.
    pub conversations: Vec<(ChannelId, Conversation)>,
    /// [`Row::CommandDevice`].
    pub command_devices: Vec<(Name, i64)>,
    /// [`Row::CommandPosition`] by device.
    pub command_positions: Vec<(Name, ChannelId, CommandPosition)>,
}

impl UserRows {
    /// Adds a conversation, command device or cursor row.
    pub fn add(&mut self, row: Row) {
        if let Row::Conversation { channel, conversation: Some(conversation), .. } = row {
            self.conversations.push((channel, conversation));
        } else if let Row::CommandDevice { device_id, requested_ms: Some(requested_ms), .. } = row {
            self.command_devices.push((device_id, requested_ms));
        } else if let Row::CommandPosition {
            device_id, channel, position: Some(position), ..
        } = row
        {
            self.command_positions.push((device_id, channel, position));
        }
    }
}

/// The rows that a shard needs to open a Raft group.
#[derive(Clone, Debug, Default)]
pub struct RaftGroupRows {
    /// The last applied entry, if any.
    pub applied: Option<LogId>,
    /// Deduplication records by entry index, ascending.
    pub dedupe: Vec<(u64, Vec<DedupeRecord>)>,
    /// Outbox rows: target, index, changes; ascending by (target, index).
    pub outbox: Vec<(RaftGroupId, u64, Bytes)>,
    /// The last applied outbox index of each source Raft group.
    pub received: Vec<(RaftGroupId, u64)>,
    /// Metadata keys (metadata group only).
    pub cluster: Vec<(String, Bytes)>,
    pub webhook_queue: WebhookQueueHead,
}

/// The result of a [`Read`].
#[derive(Clone, Debug)]
pub enum Rows {
    /// To [`Read::Channel`].
    Channel(ChannelRows),
    /// To [`Read::User`].
    User(UserRows),
    /// To [`Read::Users`], in request order.
    Users(Vec<UserRows>),
    /// To [`Read::Messages`].
    Messages(Vec<SharedMessage>),
    /// To [`Read::Summaries`], in request order.
    Summaries(Vec<Summary>),
    /// To [`Read::Find`]; `None`: there is no such message.
    Found(Vec<Option<SharedMessage>>),
    /// To [`Read::Stream`]; empty if it does not exist.
    Stream(Vec<StreamPart>),
    /// To [`Read::Streams`], in request order. A missing stream has no substreams.
    Streams(Vec<StreamView>),
    /// To [`Read::Scan`].
    Scanned(ScanPage),
    /// The read failed, with an error message for the log.
    Failed(String),
    /// An API caller's read waited too long in storage, and was not executed.
    Expired,
    /// To [`Read::Webhooks`].
    Webhooks(Vec<QueuedWebhook>),
    /// To [`Read::Plan`].
    Plan(Box<Plan>),
    /// To [`Read::Query`].
    Page(Box<Result<Page, ChangeError>>),
    /// To [`Read::Viewed`].
    Viewed(Box<ViewedRows>),
    /// To [`Read::UserViews`].
    UserViews(Vec<UserView>),
}
