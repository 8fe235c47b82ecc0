//! Raft log entries and the replicated commands in them.
//!
//! An entry carries many commands (ARCHITECTURE.md#the-life-of-a-message). The log, replication and
//! apply share one rkyv encoding. The leader resolves anything that depends on a clock, randomness
//! or another Raft group before proposing and records it in the entry, so apply is a function of
//! state and entry.

use bytes::Bytes;
use rkyv::{Archive, Deserialize, Serialize, rancor};

use crate::model::{
    change::{ChangeResult, Patch},
    channel_info::{ChannelInfo, Flag, List, ListChange},
    connection::ConnectionsRow,
    erasure::ErasureCommand,
    id::{ChannelId, Name, OptionalName},
    import::{Import, ImportUpdate},
    message::is_stream,
    room::RoomCommand,
    stream::{StreamAppend, StreamDelta, StreamEvent, StreamKey},
};

mod compare_and_swap;
mod conversation;
mod outbox;
mod rkyv_with;

pub use compare_and_swap::{KeyChange, KeySwap};
pub use conversation::{ConversationAction, ConversationChange, DeviceAction, DeviceChange};
pub use outbox::OutboxChange;
pub use rkyv_with::{AsCount, AsStr, AsStrList, NamedTimes, Shared};

/// The newest entry format that this build reads. Leaders write it once all nodes do (decision 0014).
pub const FORMAT: u8 = crate::release::CURRENT.entry_format;

/// The metadata key of the eight-byte cluster ID.
pub const CLUSTER_ID_KEY: &str = "cluster/id";
/// The metadata key that is 0 while logins are paused, because removals may have been lost.
pub const LOGINS_UNPAUSED_KEY: &str = "cluster/unpaused/logins";

/// The metadata key of the format that all nodes support (one byte). If absent, the format is 1.
pub const FORMAT_KEY: &str = "cluster/format";

/// The prefix of the metadata keys that record manager logouts.
pub const LOGOUT_PREFIX: &str = "logout/";

/// The size limit in bytes for a command, and for the configured size of an accumulator. Such an
/// entry or envelope fits the largest link frame (16 MiB). A larger one could never be replicated
/// and would stall its Raft group.
pub(crate) const COMMAND_SIZE_MAX: usize = 8 << 20;

/// A Raft entry. It is encoded as five little-endian u64 header fields followed by the archived
/// commands, so that a leader can recognize its own entry without decoding it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub head: EntryHeader,
    /// In apply order.
    pub commands: Vec<Command>,
}

/// The deduplication window (G4). The entry carries the leader's choice, because nodes differ in
/// settings and memory but replicas must evict identically.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DedupeWindow {
    /// The maximum number of records.
    pub count_max: u64,
    pub ms: u64,
}

/// The first 40 bytes of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryHeader {
    /// Generated when the shard starts, so that a leader matches waiting callers only to its own
    /// entries.
    pub proposer: u64,
    /// The proposer's proposal counter for this Raft group.
    pub proposal: u64,
    /// The leader's Unix time in milliseconds at proposal. This is the only clock that apply uses.
    pub time_ms: i64,
    /// The window applied to sends before this entry.
    pub window: DedupeWindow,
}

/// A message that the leader has authorized and that has no seq yet.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct NewMessage {
    /// 63-bit snowflake.
    pub id: i64,
    pub channel: ChannelId,
    #[rkyv(with = AsStr)]
    pub from: Name,
    /// The sender's idempotency key; empty: not deduplicated.
    #[rkyv(with = AsStr)]
    pub client_msg_no: Name,
    /// Bits of [`crate::model::message::flag`].
    pub flags: u8,
    /// Bits of [`crate::model::message::setting`].
    pub setting: u8,
    /// In seconds.
    pub expire: u32,
    /// Present if the topic setting bit is set.
    #[rkyv(with = AsStr)]
    pub topic: OptionalName,
    /// The stream number sent by older clients.
    #[rkyv(with = AsStr)]
    pub stream_no: OptionalName,
    /// The channel ID that recipients see, if it cannot be derived.
    #[rkyv(with = rkyv::with::Map<AsStr>)]
    pub display_channel_id: Option<Name>,
    /// Whether the first message of a person channel creates both users' conversations
    /// (docs/concepts/conversations.md#creation). Recorded in the entry because it depends on a setting.
    pub opens_conversations: bool,
    /// Plaintext content.
    pub payload: Bytes,
}

impl NewMessage {
    /// Whether events may be appended to it.
    pub fn is_stream(&self) -> bool {
        is_stream(&self.channel.id, self.setting, &self.client_msg_no)
    }
}

/// A change to a Raft group's state, defined in `shard/ops`. Variants are only ever appended.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Command {
    Message(NewMessage),
    /// Sets all flags of a channel, creating it if necessary.
    SetInfo {
        channel: ChannelId,
        /// `None` creates a missing channel with default flags and leaves an existing one
        /// unchanged.
        info: Option<ChannelInfo>,
    },
    /// Sets the disband flag of an existing channel.
    Disband {
        channel: ChannelId,
    },
    /// Updates a channel list and, through the outbox, the affected conversations. For members and
    /// deny lists, only old logs have it instead of [`Self::ChangeListV3`].
    ChangeList {
        channel: ChannelId,
        list: List,
        change: ListChange,
        /// Never blank.
        #[rkyv(with = AsStrList)]
        uids: Vec<Name>,
    },
    /// Registers the token of a user's device.
    SetToken {
        #[rkyv(with = AsStr)]
        uid: Name,
        device_flag: u8,
        /// 0 slave, 1 master.
        device_level: u8,
        /// An empty token disables login.
        token: String,
        /// Applies only if the device is already registered (device_quit).
        only_existing: bool,
    },
    /// Changes a conversation of a user in this Raft group. A restore also uses it for the other
    /// changes that were still in an outbox.
    Conversation(OutboxChange),
    /// Changes from another Raft group's outbox. Applied once per (source, index).
    FromOutbox {
        /// The source Raft group.
        source: u16,
        /// The index of the source entry that created the row. There is one row per entry and
        /// target.
        index: u64,
        changes: Vec<OutboxChange>,
    },
    /// Deletes the outbox rows up to `index`, which `target` has committed.
    OutboxDone {
        /// The target Raft group.
        target: u16,
        index: u64,
    },
    /// Sets a metadata key if it is absent (metadata group only).
    SetClusterKey {
        /// The key, e.g. `jwt_secret`.
        key: String,
        value: Vec<u8>,
    },
    /// Overwrites a metadata key. An empty value deletes it.
    WriteClusterKey {
        key: String,
        value: Vec<u8>,
    },
    /// Stores a message with explicit recipients.
    MessageTo {
        /// Boxed because no archived command may exceed the largest one of the first release;
        /// otherwise that release's entries would become unreadable.
        message: Box<NewMessage>,
        /// Not stored in the state. A later leader uses them for redelivery.
        #[rkyv(with = AsStrList)]
        recipients: Vec<Name>,
    },
    /// Messages up to this index have reached their online recipients. Followers then
    /// drop the messages that they retain for redelivery.
    Delivered {
        index: u64,
    },
    /// Adds or removes system accounts (metadata group only).
    ChangeSystemAccounts {
        /// True to add, false to remove.
        add: bool,
        /// Never blank.
        #[rkyv(with = AsStrList)]
        uids: Vec<Name>,
    },
    /// Only in old logs; replaced by [`Self::AppendEvent`].
    StreamEvent(Box<StreamEvent>),
    /// Claims a `client_msg_no` for a channel's stream.
    ClaimStream(Box<StreamClaim>),
    /// Only in old logs; replaced by [`Self::CreateCursorsAfter`].
    CreateCursors {
        base: ChannelId,
        /// Recipients without a cursor, as far as the leader knows.
        #[rkyv(with = AsStrList)]
        uids: Vec<Name>,
    },
    /// Records how far a user has fetched command messages, replacing the previous fetch.
    MarkFetched {
        #[rkyv(with = AsStr)]
        uid: Name,
        /// By command channel.
        positions: Vec<(ChannelId, u64)>,
    },
    /// Acknowledges the user's last fetch.
    AckFetched {
        #[rkyv(with = AsStr)]
        uid: Name,
    },
    /// Only in old logs; replaced by [`Self::NotifyPresence`].
    NotifyStatus {
        /// [`crate::model::webhook_event::WebhookRecord::Status`].
        #[rkyv(with = AsStr)]
        item: Name,
    },
    /// Deletes webhook events that were delivered or dropped.
    WebhooksDone {
        /// The number of the last event to delete.
        up_to: u64,
        /// That event's [`crate::model::webhook_event::WebhookRow::total`].
        total: u64,
    },
    /// Writes a batch imported from another server.
    Import(Box<Import>),
    /// Makes the following commands idempotent: they are skipped if the key was already applied.
    /// Requesters retry, and a new leader cannot know how the previous one responded.
    Once {
        /// Identifies the requester and the request.
        key: [u8; 16],
        /// How many commands follow.
        count: u32,
    },
    /// Updates a channel's members or deny list and, through the outbox, the conversations of the
    /// users actually added or removed.
    ChangeListV3 {
        channel: ChannelId,
        list: List,
        change: ListChange,
        /// Never blank.
        #[rkyv(with = AsStrList)]
        uids: Vec<Name>,
    },
    /// Creates cursors for a channel's command messages, for those users who are still recipients.
    CreateCursorsAfter {
        base: ChannelId,
        /// Recipients without a cursor, as far as the leader knows.
        #[rkyv(with = AsStrList)]
        uids: Vec<Name>,
        /// Command messages up to this seq were sent before they joined.
        read_to: u64,
    },
    /// Appends an event to a stream.
    AppendEvent(Box<StreamAppend>),
    /// Queues a webhook event for a session that opened or closed, and records which devices were
    /// reported online.
    NotifyPresence {
        /// [`crate::model::webhook_event::WebhookRecord::Status`]; empty if already reported.
        #[rkyv(with = AsStr)]
        item: Name,
        #[rkyv(with = AsStr)]
        uid: Name,
        device_flag: u8,
        /// One of the device's current connections, or 0.
        conn: u64,
    },
    /// Updates a device's command message cursors.
    Device(Box<DeviceChange>),
    /// Appends to a ring buffer in the metadata group. An item's key is `LIST` followed by its
    /// number modulo `count_max`, and its value starts with the eight-byte number. `LISTnext` holds
    /// the next number.
    AppendClusterKey {
        /// The key prefix.
        list: String,
        value: Vec<u8>,
        /// The number of items retained.
        count_max: u32,
    },
    /// A hook rewrote the next message. A retry of the original is deduplicated against it.
    Rewritten {
        /// The original message's deduplication digest.
        original: [u8; 16],
    },
    /// Changes one flag of a channel, which is created if necessary.
    SetFlag {
        channel: ChannelId,
        flag: Flag,
        value: bool,
    },
    /// Compare-and-swap (metadata group only). Unlike under [`Self::Once`], a retry gets the first attempt's outcome.
    SwapClusterKeys {
        /// Identifies the request.
        request: [u8; 16],
        swap: Box<KeySwap>,
    },
    /// Removes or overwrites imported rows.
    ImportUpdate(Box<ImportUpdate>),
    /// Changes a channel's stored messages. It has no effect if the patch is stale or one of the
    /// requests already has a result.
    Patch {
        /// `None` if the requests changed nothing.
        patch: Option<Box<Patch>>,
        /// By request digest: the results that retransmissions get.
        results: Vec<([u8; 16], ChangeResult)>,
    },
    /// A step of a user erasure.
    Erasure(Box<ErasureCommand>),
    /// Changes a room's settings or bars.
    Room(Box<RoomCommand>),
    /// After a loss of history, makes each channel of the Raft group skip seqs before its next
    /// message. The offset never decreases.
    RaiseSeqOffset {
        offset: u64,
    },
    /// Follows a [`Self::Patch`], and deletes the claims of those of its streams that are gone.
    ReleaseClaims(Vec<StreamKey>),
    /// Precedes a client's stream message. If its number names the stream of another sender or
    /// message, it is stored as a plain message: otherwise its sender could read or recall that.
    FromClient,
    /// From here on, the Raft group's state records whether messages are undelivered (G8).
    TrackDelivery,
    /// Advances a user's command cursor to `seq`, if it is directly before it.
    AckNextCommand {
        #[rkyv(with = AsStr)]
        uid: Name,
        channel: ChannelId,
        seq: u64,
    },
    /// Like [`Self::AppendEvent`], for a delta that is private or splits a character.
    AppendDelta(Box<StreamDelta>),
    /// Revokes a user's JWTs up to the entry's time, for one device flag or all.
    RevokeJwts {
        #[rkyv(with = AsStr)]
        uid: Name,
        device_flag: Option<u8>,
    },
    /// Replaces these users' plain tokens with digests.
    DigestTokens {
        #[rkyv(with = AsStrList)]
        uids: Vec<Name>,
    },
    /// Like [`Self::AppendEvent`], but the event's seq is above the Raft group's seq offset.
    AppendEventAfterGap(Box<StreamAppend>),
    /// From now on, the stream's events record their time.
    TimeStream(Box<StreamKey>),
    /// From now on, changes of the group's members update its
    /// [`MemberSummary`](crate::model::change::MemberSummary).
    TrackMembers(Box<ChannelId>),
    /// Overwrites the rows without loading their users.
    PutConnections(Vec<ConnectionsRow>),
}

/// A channel's claim on a `client_msg_no`.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct StreamClaim {
    #[rkyv(with = AsStr)]
    pub client_msg_no: Name,
    pub channel: ChannelId,
    /// The stream's sender; empty if unknown.
    #[rkyv(with = AsStr)]
    pub from: Name,
    /// Overrides an existing claim, because a message is being sent with this `client_msg_no`.
    pub replaces: bool,
}

/// A malformed entry.
#[derive(Debug, thiserror::Error)]
#[error("failed to decode entry: {0}")]
pub struct EntryError(String);

/// Encodes the changes of one outbox row.
pub fn encode_changes(changes: &Vec<OutboxChange>) -> Result<Bytes, EntryError> {
    let bytes = rkyv::to_bytes::<rancor::Error>(changes).map_err(|e| EntryError(e.to_string()))?;
    Ok(Bytes::copy_from_slice(&bytes))
}

/// Validates and decodes an outbox row read from disk.
pub fn decode_changes(bytes: &[u8]) -> Result<Vec<OutboxChange>, EntryError> {
    rkyv::from_bytes::<Vec<OutboxChange>, rancor::Error>(bytes)
        .map_err(|e| EntryError(e.to_string()))
}

impl EntryHeader {
    const SIZE: usize = 40;

    /// Decodes the header, or returns `None` if it is truncated.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (proposer, rest) = bytes.split_first_chunk::<8>()?;
        let (proposal, rest) = rest.split_first_chunk::<8>()?;
        let (time_ms, rest) = rest.split_first_chunk::<8>()?;
        let (count_max, rest) = rest.split_first_chunk::<8>()?;
        let (ms, _) = rest.split_first_chunk::<8>()?;
        Some(Self {
            proposer: u64::from_le_bytes(*proposer),
            proposal: u64::from_le_bytes(*proposal),
            time_ms: i64::from_le_bytes(*time_ms),
            window: DedupeWindow {
                count_max: u64::from_le_bytes(*count_max),
                ms: u64::from_le_bytes(*ms),
            },
        })
    }
}

/// Encodes an entry from borrowed commands.
pub fn encode_entry(head: EntryHeader, commands: &Vec<Command>) -> Result<Bytes, EntryError> {
    let payloads = commands.iter().map(|command| {
        if let Command::Message(message) = command { message.payload.len() } else { 0 }
    });
    let mut bytes =
        Vec::with_capacity(EntryHeader::SIZE + 256 * commands.len() + payloads.sum::<usize>());
    bytes.extend_from_slice(&head.proposer.to_le_bytes());
    bytes.extend_from_slice(&head.proposal.to_le_bytes());
    bytes.extend_from_slice(&head.time_ms.to_le_bytes());
    bytes.extend_from_slice(&head.window.count_max.to_le_bytes());
    bytes.extend_from_slice(&head.window.ms.to_le_bytes());
    let bytes = rkyv::api::high::to_bytes_in::<_, rancor::Error>(commands, bytes)
        .map_err(|e| EntryError(e.to_string()))?;
    Ok(bytes.into())
}

impl Entry {
    /// Encodes the entry for the log, replication and apply.
    pub fn encode(&self) -> Result<Bytes, EntryError> {
        encode_entry(self.head, &self.commands)
    }

    /// Validates and decodes an entry from disk or a peer.
    pub fn decode(bytes: &[u8]) -> Result<Self, EntryError> {
        let head =
            EntryHeader::decode(bytes).ok_or_else(|| EntryError("truncated header".into()))?;
        let body = bytes.get(EntryHeader::SIZE..).unwrap_or_default();
        let commands = rkyv::from_bytes::<Vec<Command>, rancor::Error>(body)
            .map_err(|e| EntryError(e.to_string()))?;
        Ok(Self { head, commands })
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, clippy::panic, reason = "tests")]
    use super::*;

    #[test]
    fn entry_round_trips_at_any_alignment() {
        let entry = Entry {
            head: EntryHeader {
                proposer: 2,
                proposal: 3,
                time_ms: -1,
                window: DedupeWindow { count_max: 4, ms: 5 },
            },
            commands: vec![Command::Disband { channel: ChannelId::new("g", 2) }],
        };
        let bytes = entry.encode().unwrap();
        let mut shifted = vec![0u8];
        shifted.extend_from_slice(&bytes);
        assert_eq!(Entry::decode(shifted.split_at(1).1).unwrap(), entry);
        assert!(Entry::decode(b"no entry").is_err());
    }

    /// The fixture was written by the first release and contains each of its commands.
    #[test]
    fn first_release_entry_round_trips() {
        let hex = include_str!("../../tests/fixtures/entry_1.hex").trim();
        let bytes: Vec<u8> = (0..hex.len())
            .step_by(2)
            .map(|at| u8::from_str_radix(hex.get(at..at + 2).unwrap(), 16).unwrap())
            .collect();
        let entry = Entry::decode(&bytes).unwrap();
        assert_eq!(entry.commands.len(), 9);
        let Some(Command::Message(message)) = entry.commands.first() else {
            panic!("no message");
        };
        assert_eq!((message.id, &*message.payload), (7, b"hello world payload".as_slice()));
        let value = vec![1, 2, 3];
        let key = "jwt_secret".to_owned();
        assert_eq!(entry.commands.last(), Some(&Command::SetClusterKey { key, value }));
        assert_eq!(entry.encode().unwrap(), bytes, "the archived command size must not grow");
    }
}
