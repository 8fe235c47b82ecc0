//! Typed rows that a shard writes to and reads from the state store. The storage crate encodes
//! them, in one source file per keyspace.

mod conversation;
mod kind;
mod read;
pub mod size_budget;
mod viewed;

use bytes::Bytes;
use rkyv::{Archive, Deserialize, Serialize};

pub(crate) use self::kind::Tag;
pub use self::{
    conversation::{Conversation, UnreadRange},
    kind::{Lifecycle, OnBackup, OnErasure, OnPurge, OnRepair, OnRestore, OnRetention, RowKind},
    read::{
        ChannelRows, MessageSelector, RaftGroupRows, Read, Rows, Summary, SummaryQuery, UserRows,
    },
    viewed::{ChannelView, UserView, ViewedRows},
};
use crate::model::{
    change::HistoryState,
    channel_info::{ChannelInfo, List},
    command_position::CommandPosition,
    id::{ChannelId, LogId, Name, RaftGroupId},
    message::SharedMessage,
    stream::{StreamKey, StreamPart},
    webhook_event::{WebhookQueueHead, WebhookRow},
};

/// A row's creation and update times. Rows written by the first release have neither.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Timestamps {
    /// Unix nanoseconds; 0 if unknown. The sub-millisecond digits are a hash of the row's key, so
    /// that rows of one entry get distinct values for pagination (docs/reference/manager-api.md#data-search).
    pub created_ns: i64,
    /// Unix ms; 0 if unknown.
    pub updated_ms: i64,
}

impl Timestamps {
    /// Returns the timestamps after a write at `time_ms`.
    pub fn touch(self, key: &[&[u8]], time_ms: i64) -> Self {
        let created_ns = match self.created_ns {
            0 => {
                let mut hash = crc32fast::Hasher::new();
                key.iter().for_each(|part| hash.update(part));
                time_ms
                    .saturating_mul(1_000_000)
                    .saturating_add(i64::from(hash.finalize() % 1_000_000))
            }
            known => known,
        };
        Self { created_ns, updated_ms: time_ms }
    }
}

/// A user's device, as registered by `POST /user/token`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Device {
    /// 0 slave, 1 master.
    pub level: u8,
    /// See [`crate::model::token`]. An empty token disables login.
    pub token: String,
    /// When it was registered.
    pub times: Timestamps,
    pub jwt_cutoffs: JwtCutoffs,
}

/// JWTs issued up to these Unix times in ms are revoked; 0 revokes none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct JwtCutoffs {
    /// For this device flag.
    pub own_ms: i64,
    /// For every device flag of the user.
    pub all_ms: i64,
}

impl Device {
    /// A master device may kick other sessions, and suppresses offline notifications while it is
    /// online.
    pub(crate) const MASTER: u8 = 1;
}

/// A row that is indexed by creation time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TimeIndexed {
    /// A channel with flags.
    Channel(ChannelId),
    /// A user with a device.
    User(Name),
    /// A device of a user.
    Device(Name, u8),
}

/// One send in the deduplication window (G4).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DedupeRecord {
    /// Digest of (channel, sender, client_msg_no).
    pub digest: u128,
    /// The original message's ID.
    pub id: i64,
    /// The original message's seq.
    pub seq: u64,
    /// The time of its entry, Unix ms.
    pub time_ms: i64,
}

/// A change of the state store. All rows of one [`Persist`] become visible and durable together
/// with its applied position.
#[derive(Clone, Debug)]
pub enum Row {
    /// A new message at (channel, seq).
    Message(SharedMessage),
    /// The last seq that `uid` sent to the channel.
    Sent {
        channel: ChannelId,
        /// The sender.
        uid: Name,
        seq: u64,
    },
    /// The flags of a channel. A channel exists when it has this row.
    Info {
        channel: ChannelId,
        info: ChannelInfo,
        /// When they were set.
        times: Timestamps,
    },
    /// An element of a list of a channel.
    ListItem {
        channel: ChannelId,
        list: List,
        uid: Name,
        /// Unix ms when added; `None` deletes the row.
        added_ms: Option<i64>,
    },
    /// A device of a user.
    Device {
        uid: Name,
        device_flag: u8,
        /// Level and token.
        device: Device,
    },
    /// A conversation of a user.
    Conversation {
        uid: Name,
        channel: ChannelId,
        /// `None` deletes the row.
        conversation: Option<Conversation>,
    },
    /// Registers a device that has its own command message cursors.
    CommandDevice {
        uid: Name,
        device_id: Name,
        /// Unix ms of its last request for command messages; `None` deletes the row.
        requested_ms: Option<i64>,
    },
    /// A registered device's cursor in a command channel, if it differs from the user's.
    CommandPosition {
        uid: Name,
        device_id: Name,
        /// The command channel.
        channel: ChannelId,
        /// `None` deletes the row.
        position: Option<CommandPosition>,
    },
    /// The deduplication records of one entry.
    Dedupe {
        index: u64,
        /// `None` deletes the row.
        records: Option<Vec<DedupeRecord>>,
    },
    /// Changes for another Raft group, retained until it commits them. `None` deletes the row.
    Outbox {
        target: RaftGroupId,
        /// The index of the entry that created it.
        index: u64,
        /// An archived `Vec<OutboxChange>`.
        changes: Option<Bytes>,
    },
    /// The progress in applying `source`'s outbox.
    Received {
        source: RaftGroupId,
        /// The index of the last applied row.
        index: u64,
    },
    /// A key of the metadata group.
    ClusterKey { key: String, value: Bytes },
    /// Deletes a metadata key.
    DeleteClusterKey { key: String },
    /// The last Raft membership, opaque to the core.
    Membership(Bytes),
    /// Part of a stream.
    Stream { stream: StreamKey, part: StreamPart },
    /// An entry in the creation time index. Written once, with the row that it refers to.
    TimeIndex {
        target: TimeIndexed,
        /// The target's [`Timestamps::created_ns`].
        created_ns: i64,
    },
    /// A queued webhook event; `None` deletes it.
    Webhook { number: u64, row: Option<WebhookRow> },
    /// The bounds of the webhook queue.
    WebhookQueueHead(WebhookQueueHead),
    /// A channel's change state.
    HistoryState { channel: ChannelId, state: HistoryState },
    /// A row that only [`crate::history`] interprets.
    Extra {
        channel: ChannelId,
        /// Not empty.
        key: Bytes,
        /// `None` deletes the row.
        value: Option<Bytes>,
    },
    /// Replaces the message at (channel, seq), if it has this ID. The `client_msg_no` must stay the
    /// same.
    ReplaceMessage(SharedMessage),
    /// Deletes the messages with `after < seq <= through`. Those up to `after` must have been
    /// deleted, and the same entry must leave the floor at or above `through`. An empty range only
    /// schedules a purge.
    DeleteMessages { channel: ChannelId, after: u64, through: u64 },
    /// Deletes the parts of a stream that were written before this row.
    DeleteStream(StreamKey),
    /// Deletes a [`Row::Device`].
    DeleteDevice { uid: Name, device_flag: u8 },
    /// Deletes a [`Row::TimeIndex`].
    DeleteTimeIndex { target: TimeIndexed, created_ns: i64 },
}

/// Rows and an applied position that are written atomically.
#[derive(Clone, Debug)]
pub struct Persist {
    pub raft_group: RaftGroupId,
    /// The entry that produced the rows.
    pub applied: LogId,
    /// When the entry was proposed, Unix ms; 0 for Raft's own entries.
    pub time_ms: i64,
    /// The changes, in order.
    pub rows: Vec<Row>,
}

impl Row {
    /// Whether it deletes rows, or replaces a message.
    #[inline]
    pub fn is_removal(&self) -> bool {
        match self {
            Self::ReplaceMessage(_)
            | Self::DeleteMessages { .. }
            | Self::DeleteStream(_)
            | Self::DeleteDevice { .. }
            | Self::DeleteTimeIndex { .. }
            | Self::DeleteClusterKey { .. } => true,
            Self::ListItem { added_ms: ms, .. } | Self::CommandDevice { requested_ms: ms, .. } => {
                ms.is_none()
            }
            Self::Outbox { changes: value, .. } | Self::Extra { value, .. } => value.is_none(),
            Self::Conversation { conversation, .. } => conversation.is_none(),
            Self::CommandPosition { position, .. } => position.is_none(),
            Self::Dedupe { records, .. } => records.is_none(),
            Self::Webhook { row, .. } => row.is_none(),
            Self::Message(_)
            | Self::Sent { .. }
            | Self::Info { .. }
            | Self::Device { .. }
            | Self::Received { .. }
            | Self::ClusterKey { .. }
            | Self::Membership(_)
            | Self::Stream { .. }
            | Self::TimeIndex { .. }
            | Self::WebhookQueueHead(_)
            | Self::HistoryState { .. } => false,
        }
    }

    /// The approximate size in queues and on disk, in bytes.
    pub fn size(&self) -> usize {
        match self {
            Self::Message(m) | Self::ReplaceMessage(m) => {
                96 + m.channel.id.len() + m.from.len() + m.client_msg_no.len() + m.payload.len()
            }
            Self::Sent { channel, uid, .. } => 32 + channel.id.len() + uid.len(),
            Self::Info { channel, .. } => 32 + channel.id.len(),
            Self::ListItem { channel, uid, .. } => 32 + channel.id.len() + uid.len(),
            Self::Device { uid, device, .. } => 32 + uid.len() + device.token.len(),
            Self::Conversation { uid, channel, .. } => 64 + uid.len() + channel.id.len(),
            Self::CommandDevice { uid, device_id, .. } => 32 + uid.len() + device_id.len(),
            Self::CommandPosition { uid, device_id, channel, .. } => {
                64 + uid.len() + device_id.len() + channel.id.len()
            }
            Self::Dedupe { records, .. } => 32 + records.as_ref().map_or(0, |r| r.len() * 40),
            Self::Outbox { changes, .. } => 32 + changes.as_ref().map_or(0, Bytes::len),
            Self::Received { .. } => 32,
            Self::ClusterKey { key, value } => 32 + key.len() + value.len(),
            Self::DeleteClusterKey { key } => 32 + key.len(),
            Self::Membership(bytes) => 32 + bytes.len(),
            Self::Stream { stream, part } => {
                32 + stream.channel.id.len() + stream.client_msg_no.len() + part.size()
            }
            Self::TimeIndex { target, .. } | Self::DeleteTimeIndex { target, .. } => {
                32 + match target {
                    TimeIndexed::Channel(channel) => channel.id.len(),
                    TimeIndexed::User(uid) | TimeIndexed::Device(uid, _) => uid.len(),
                }
            }
            Self::Webhook { row, .. } => 48 + row.as_ref().map_or(0, |row| row.record.len()),
            Self::WebhookQueueHead(_) => 48,
            Self::HistoryState { channel, .. } => 64 + channel.id.len(),
            // Each message may need a tombstone.
            Self::DeleteMessages { channel, after, through } => {
                let count = u16::try_from(through.saturating_sub(*after)).unwrap_or(u16::MAX);
                (32 + channel.id.len()) * usize::from(count.max(1))
            }
            Self::Extra { channel, key, value } => {
                32 + channel.id.len() + key.len() + value.as_ref().map_or(0, Bytes::len)
            }
            Self::DeleteStream(stream) => 32 + stream.channel.id.len() + stream.client_msg_no.len(),
            Self::DeleteDevice { uid, .. } => 32 + uid.len(),
        }
    }
}
