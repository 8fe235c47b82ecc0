//! Raft entries: what replicas agree on, and nothing else.
//!
//! An entry carries many commands (ARCHITECTURE.md#the-life-of-a-message). One rkyv encoding serves the log, the wire
//! and apply. Everything that depends on a clock, on dice or on another slot was decided before
//! the entry was proposed and stands in it, so that apply is a function of state and entry.

use bytes::Bytes;
use rkyv::{Archive, Deserialize, Serialize, rancor};

use crate::{
    channel_info::{ChannelInfo, Flag, List, ListChange},
    id::{ChannelId, Name, OptionalName},
    import::Import,
    message::is_stream,
    stream::{StreamAppend, StreamEvent},
};

mod conversation;
mod swap;
mod text;

pub use conversation::{ConversationAction, ConversationChange, DeviceAction, DeviceChange};
pub use swap::{KeyChange, KeySwap};
pub use text::{AsCount, AsText, AsTexts, NamedTimes, Shared};

/// The newest format of entries that this release tells others it reads, and so writes. A format adds commands
/// ([`Command::format`]); leaders write them when all nodes of the cluster read them (decision 0014).
pub const FORMAT: u8 = 5;

/// Under this key group 0 keeps the format that all nodes read, one byte; without it, the first.
pub const FORMAT_KEY: &str = "cluster/format";

/// What the keys of managers who have logged out begin with, in group 0.
pub const LOGOUT_PREFIX: &str = "logout/";

/// The largest command, and the most that an accumulator may be configured to gather for one entry,
/// in bytes. An entry of that, or an envelope with it, fits the largest frame of a link (16 MiB): one
/// that does not would never reach a follower, and stop its slot.
pub(crate) const COMMAND_SIZE_MAX: usize = 8 << 20;

/// One Raft entry of a slot. Its bytes: the head's five numbers as little-endian u64, then the
/// archived commands, so that a leader knows its own entry without decoding it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Who proposed, and which of its proposals.
    pub head: EntryHead,
    /// The commands, in the order in which they take effect.
    pub commands: Vec<Command>,
}

/// How long the slot remembers sends (G4). It is the proposer's setting: nodes may have different
/// ones, replicas must forget alike.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DedupeWindow {
    /// How many, at most.
    pub count_max: u64,
    pub ms: u64,
}

/// The first 40 bytes of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryHead {
    /// A number that a shard draws at its start, so that a leader finds the callers that wait for
    /// its own entries and nobody answers for another's.
    pub proposer: u64,
    /// The proposer's count of proposals in this slot.
    pub proposal: u64,
    /// Unix time in milliseconds at the leader when it proposed. Apply knows no other time.
    pub time_ms: i64,
    /// What of the sends before this entry is still remembered.
    pub window: DedupeWindow,
}

/// A message that asks for a seq. The leader has checked that it may be sent.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct NewMessage {
    /// 63-bit snowflake.
    pub id: i64,
    pub channel: ChannelId,
    #[rkyv(with = AsText)]
    pub from: Name,
    /// The sender's idempotency key; empty: not deduplicated.
    #[rkyv(with = AsText)]
    pub client_msg_no: Name,
    /// Bits of [`crate::message::flag`].
    pub flags: u8,
    /// Bits of [`crate::message::setting`].
    pub setting: u8,
    /// Seconds; stored only.
    pub expire: u32,
    /// With the setting bit.
    #[rkyv(with = AsText)]
    pub topic: OptionalName,
    /// Stream number of old clients.
    #[rkyv(with = AsText)]
    pub stream_no: OptionalName,
    /// How receivers see the channel, when it can't be derived.
    #[rkyv(with = rkyv::with::Map<AsText>)]
    pub shown: Option<Name>,
    /// The first message of a person channel opens a conversation for both
    /// (docs/messages.md#new-conversations; depends on a setting, so it stands in the entry).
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

/// One change of a slot's state.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Command {
    Message(NewMessage),
    /// Writes all flags of a channel, and makes it if there is none.
    SetInfo {
        channel: ChannelId,
        /// Its flags. `None`: default flags, and only if the channel does not exist.
        info: Option<ChannelInfo>,
    },
    /// Sets the disband flag of an existing channel.
    Disband {
        channel: ChannelId,
    },
    /// Changes a list of a channel, and through the outbox the conversations that follow. Of members
    /// and of a deny list only written until all nodes read [`Self::ReviseList`].
    ChangeList {
        channel: ChannelId,
        list: List,
        change: ListChange,
        /// Whom. Never blank.
        #[rkyv(with = AsTexts)]
        uids: Vec<Name>,
    },
    /// Registers the token of a user's device.
    SetToken {
        #[rkyv(with = AsText)]
        uid: Name,
        device_flag: u8,
        /// 0 slave, 1 master.
        device_level: u8,
        /// The token; empty: nobody can log in with it.
        token: String,
        /// Only if there is a row for the device already (device_quit).
        only_existing: bool,
    },
    /// Changes a conversation of a user of this slot.
    Conversation(ConversationChange),
    /// Commands that another slot's outbox sends. Takes effect once per (source, index).
    FromOutbox {
        /// The slot that sent.
        source: u16,
        /// The index of the entry there that made the row. One row per entry and target.
        index: u64,
        /// What to do here.
        changes: Vec<ConversationChange>,
    },
    /// The targets have committed: the outbox rows up to `index` for `target` go.
    OutboxDone {
        /// The slot that has committed.
        target: u16,
        /// The index up to which.
        index: u64,
    },
    /// A key of the cluster's own state (group 0 only): the first value written stands.
    SetClusterKey {
        /// The key, e.g. `jwt_secret`.
        key: String,
        value: Vec<u8>,
    },
    /// A key of the cluster's own state becomes this value; an empty one: it goes.
    WriteClusterKey {
        key: String,
        value: Vec<u8>,
    },
    /// Stores a message whose recipients came with the send.
    MessageTo {
        /// The message. Boxed: no command may take more room in an entry than the largest of the
        /// first release, or its entries could not be read any more.
        message: Box<NewMessage>,
        /// The recipients. Not stored; whoever leads later delivers to them.
        #[rkyv(with = AsTexts)]
        recipients: Vec<Name>,
    },
    /// What entries up to this index have stored has reached those who were online. Not state:
    /// followers forget what they keep to deliver when they come to lead.
    Delivered {
        index: u64,
    },
    /// Adds or removes system accounts (group 0 only).
    ChangeSystems {
        /// They are added; else they go.
        add: bool,
        /// Whom. Never blank.
        #[rkyv(with = AsTexts)]
        uids: Vec<Name>,
    },
    /// Appends an event to a stream.
    StreamEvent(Box<StreamEvent>),
    /// A channel wants a client number for a stream.
    ClaimStream(Box<StreamClaim>),
    /// Makes the rows in which the positions of recipients in the commands of a channel stand.
    OpenCommands {
        base: ChannelId,
        /// Who has none, as far as the leader knows.
        #[rkyv(with = AsTexts)]
        uids: Vec<Name>,
    },
    /// A user has fetched commands up to these positions; earlier positions are void.
    MarkFetched {
        #[rkyv(with = AsText)]
        uid: Name,
        /// By command channel.
        positions: Vec<(ChannelId, u64)>,
    },
    /// A user has got what it fetched.
    AckFetched {
        #[rkyv(with = AsText)]
        uid: Name,
    },
    /// A session began or ended, and the receiver of webhooks is to be told.
    TellStatus {
        /// [`crate::notice::Notice::Status`].
        #[rkyv(with = AsText)]
        item: Name,
    },
    /// Notices have been taken, or are given up: they go.
    NoticesDone {
        /// The number up to which.
        up_to: u64,
        /// [`crate::notice::NoticeRow::total`] of that one.
        total: u64,
    },
    /// Writes a piece of an import from another server.
    Import(Box<Import>),
    /// The commands that follow were asked for as one change. They take effect unless this has been
    /// here before: whoever asks goes on asking, and the next leader can't know of the last one's answer.
    Once {
        /// Names who asked, and what.
        key: [u8; 16],
        /// How many commands follow.
        count: u32,
    },
    /// Changes the members or the deny list of a channel, and through the outbox the conversations of
    /// those who come or go by it.
    ReviseList {
        channel: ChannelId,
        list: List,
        change: ListChange,
        /// Whom. Never blank.
        #[rkyv(with = AsTexts)]
        uids: Vec<Name>,
    },
    /// Makes the rows in which the positions of recipients in the commands of a channel stand, for
    /// those who are recipients still.
    OpenCommandsAfter {
        base: ChannelId,
        /// Who has none, as far as the leader knows.
        #[rkyv(with = AsTexts)]
        uids: Vec<Name>,
        /// The commands up to this seq were sent before they came.
        read_to: u64,
    },
    /// Appends an event to a stream, by the rules of format 3.
    AppendEvent(Box<StreamAppend>),
    /// As [`Command::TellStatus`], and the slot remembers who was told to be online.
    TellPresence {
        /// [`crate::notice::Notice::Status`]; empty: the receiver has heard it before.
        #[rkyv(with = AsText)]
        item: Name,
        /// Whose session it is.
        #[rkyv(with = AsText)]
        uid: Name,
        /// On which device.
        device_flag: u8,
        /// A connection that the device has now; 0: none.
        conn: u64,
    },
    /// Changes how far a device has got the commands of its user's channels.
    Device(Box<DeviceChange>),
    /// Appends to a list of group 0, of which the newest are kept: each under `LIST` and its number modulo
    /// `count_max`, with the number in front, eight bytes. `LISTnext` is the number of the next.
    AppendClusterKey {
        /// What the keys begin with.
        list: String,
        value: Vec<u8>,
        /// How many are kept.
        count_max: u32,
    },
    /// A hook has changed the message that follows: whoever sends the one of before again gets its place.
    Changed {
        /// Under what that one is remembered.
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
}

impl Command {
    /// The first entry format that has this command. The matches are exhaustive so that a new variant cannot
    /// default to the oldest format.
    pub fn format(&self) -> u8 {
        match self {
            Self::Message(_)
            | Self::SetInfo { .. }
            | Self::Disband { .. }
            | Self::SetToken { .. }
            | Self::OutboxDone { .. }
            | Self::SetClusterKey { .. }
            | Self::WriteClusterKey { .. }
            | Self::MessageTo { .. }
            | Self::Delivered { .. }
            | Self::ChangeSystems { .. }
            | Self::StreamEvent(_)
            | Self::ClaimStream(_)
            | Self::OpenCommands { .. }
            | Self::MarkFetched { .. }
            | Self::AckFetched { .. }
            | Self::TellStatus { .. }
            | Self::NoticesDone { .. } => 1,
            Self::Once { .. } => 2,
            Self::OpenCommandsAfter { .. }
            | Self::AppendEvent(_)
            | Self::TellPresence { .. }
            | Self::AppendClusterKey { .. } => 3,
            Self::Changed { .. } => 4,
            Self::SetFlag { flag: Flag::Ban | Flag::Disband | Flag::SendBan, .. }
            | Self::SwapClusterKeys { .. } => 5,
            Self::ChangeList { list, change, .. } => list_format(*list, *change),
            Self::ReviseList { list, change, .. } => list_format(*list, *change).max(3),
            Self::Conversation(change) => change.action.format(),
            Self::FromOutbox { changes, .. } => {
                changes.iter().map(|change| change.action.format()).max().unwrap_or(1)
            }
            Self::Device(change) => match change.action {
                DeviceAction::Ask
                | DeviceAction::MarkFetched { .. }
                | DeviceAction::AckFetched
                | DeviceAction::Acknowledge { .. } => 3,
            },
            Self::Import(import) => match **import {
                Import::Messages { .. }
                | Import::Conversations { .. }
                | Import::List { .. }
                | Import::Device { .. } => 1,
            },
        }
    }
}

fn list_format(list: List, change: ListChange) -> u8 {
    match (list, change) {
        (
            List::Members | List::Deny | List::Allow | List::Recipients,
            ListChange::Add | ListChange::Remove | ListChange::Set | ListChange::Clear,
        ) => 1,
    }
}

/// Which channel wants a client number.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct StreamClaim {
    #[rkyv(with = AsText)]
    pub client_msg_no: Name,
    pub channel: ChannelId,
    /// Whose the stream is; empty: not known.
    #[rkyv(with = AsText)]
    pub from: Name,
    /// Whoever has it loses it: a message is sent under that number.
    pub replaces: bool,
}

/// An entry whose bytes do not hold an entry.
#[derive(Debug, thiserror::Error)]
#[error("the entry does not decode: {0}")]
pub struct EntryError(String);

/// The archived form of the changes that one outbox row holds.
pub fn encode_changes(changes: &Vec<ConversationChange>) -> Result<Bytes, EntryError> {
    let bytes = rkyv::to_bytes::<rancor::Error>(changes).map_err(|e| EntryError(e.to_string()))?;
    Ok(Bytes::copy_from_slice(&bytes))
}

/// Reads an outbox row. The bytes come from a disk: they are validated.
pub fn decode_changes(bytes: &[u8]) -> Result<Vec<ConversationChange>, EntryError> {
    rkyv::from_bytes::<Vec<ConversationChange>, rancor::Error>(bytes)
        .map_err(|e| EntryError(e.to_string()))
}

impl EntryHead {
    const SIZE: usize = 40;

    /// Reads the head, `None` if there are not enough bytes.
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

/// The bytes of an entry for log, wire and apply.
pub fn encode_entry(head: EntryHead, commands: &Vec<Command>) -> Result<Bytes, EntryError> {
    let payloads = commands.iter().map(|command| {
        if let Command::Message(message) = command { message.payload.len() } else { 0 }
    });
    let mut bytes =
        Vec::with_capacity(EntryHead::SIZE + 256 * commands.len() + payloads.sum::<usize>());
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
    /// The bytes for log, wire and apply.
    pub fn encode(&self) -> Result<Bytes, EntryError> {
        encode_entry(self.head, &self.commands)
    }

    /// Reads an entry. The bytes come from a disk or a peer: they are validated.
    pub fn decode(bytes: &[u8]) -> Result<Self, EntryError> {
        let head =
            EntryHead::decode(bytes).ok_or_else(|| EntryError("shorter than its head".into()))?;
        let body = bytes.get(EntryHead::SIZE..).unwrap_or_default();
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
    fn an_entry_comes_back_from_its_bytes_at_any_alignment() {
        let entry = Entry {
            head: EntryHead {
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

    /// An entry with each command of the first release, as that release has written it.
    #[test]
    fn entries_of_the_first_release_are_read_and_written_alike() {
        let hex = include_str!("../tests/fixtures/entry_1.hex").trim();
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
        assert_eq!(entry.encode().unwrap(), bytes, "no command takes more room than before");
    }
}
