//! The replicated effect of a channel's changes.

use bytes::Bytes;
use rkyv::{Archive, Deserialize, Serialize};

use super::{Change, ChangeResult, HistoryState, Revision};
use crate::{
    entry::{AsStr, NamedTimes},
    model::{
        id::{ChannelId, Name},
        message::Message,
    },
    request::{Denial, Rule},
};

/// Changes of one channel, to be evaluated in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeBatch {
    pub channel: ChannelId,
    pub changes: Vec<Change>,
    /// By position in `changes`: the rule of a change from the client API.
    pub client_rules: Vec<Option<Rule>>,
    pub time: ChangeTime,
    /// How long an edit's `request_id` is remembered (G4).
    pub retry_window_ms: u64,
    /// New counters and versions are above it, and so above those of any lost history.
    pub counter_base: u64,
    /// Whether the leader's cache shows that the channel is small enough for receipts. Otherwise
    /// its members are counted in storage.
    pub allows_receipts: bool,
    /// Whether the entry format has the row of a message's reaction counts.
    pub creates_reaction_counts: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChangeTime {
    /// Unix ms, for timestamps.
    pub now_ms: i64,
    /// A Unix time in ms that the clocks of a majority have reached, or 0 if that is unknown. Age
    /// and expiry are measured against it.
    pub quorum_ms: i64,
}

/// An evaluated [`ChangeBatch`].
#[derive(Clone, Debug)]
pub struct Plan {
    /// For a non-empty prefix of the changes, which is shorter if the patch is full. They are valid
    /// once the patch has been applied.
    pub results: Vec<ChangeResult>,
    /// The positions in `results` of the changes that their author window rejects, ascending.
    pub denials: Vec<(usize, Denial)>,
    pub patch: Option<Patch>,
}

/// Rows that are written only if no other patch was applied since they were computed.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Patch {
    pub channel: ChannelId,
    /// The [`HistoryState::counter`] that the patch was computed from.
    pub expected_counter: u64,
    /// If `swept` rises, the messages up to it are deleted.
    pub state: HistoryState,
    /// Replacements for stored messages above `state.swept`.
    pub messages: Vec<RevisedMessage>,
    /// Extra rows by key; `None` deletes one.
    pub extras: Vec<(Bytes, Option<Bytes>)>,
    /// Streams that lose their content and accept no more events. Each is a `client_msg_no` with
    /// the anchor that the patch was computed from, which a send may have changed since.
    #[rkyv(with = NamedTimes)]
    pub closed_streams: Vec<(Name, i64)>,
    /// Likewise, streams without a stored message, which lose all their rows.
    #[rkyv(with = NamedTimes)]
    pub deleted_streams: Vec<(Name, i64)>,
    pub events: Vec<ChangeEvent>,
    /// Whether the events are queued for the webhook. The leader sets it from its configuration.
    pub has_webhook: bool,
}

impl Patch {
    /// The approximate size in bytes.
    pub fn size(&self) -> usize {
        let messages = self.messages.iter().map(RevisedMessage::size);
        let extras = self.extras.iter();
        let extras =
            extras.map(|(key, value)| 32 + key.len() + value.as_ref().map_or(0, Bytes::len));
        let events = self.events.iter().map(|event| 48 + event.actor.len());
        let streams = self.closed_streams.iter().chain(&self.deleted_streams);
        let streams = streams.map(|(client_msg_no, _)| 32 + client_msg_no.len());
        160 + self.channel.id.len()
            + messages.chain(extras).chain(events).chain(streams).sum::<usize>()
    }
}

/// A message with its revision, which the released encoding of [`Message`] omits.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct RevisedMessage {
    message: Message,
    revision: Option<Box<Revision>>,
}

impl RevisedMessage {
    pub fn seq(&self) -> u64 {
        self.message.seq
    }

    /// The approximate size in bytes.
    pub fn size(&self) -> usize {
        let revoker = self.revision.as_ref().and_then(|revision| revision.revoker.as_deref());
        self.message.size() + revoker.map_or(0, str::len)
    }
}

impl From<Message> for RevisedMessage {
    fn from(mut message: Message) -> Self {
        Self { revision: message.revision.take(), message }
    }
}

impl From<RevisedMessage> for Message {
    fn from(RevisedMessage { message, revision }: RevisedMessage) -> Self {
        Self { revision, ..message }
    }
}

/// A change that notifications, the webhook and metrics report.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ChangeEvent {
    pub kind: ChangeKind,
    #[rkyv(with = AsStr)]
    pub actor: Name,
    /// [`Change::notify`].
    pub notify: bool,
    /// 0 for a floor.
    pub message_id: i64,
    /// The message's seq, or the new floor.
    pub seq: u64,
    /// The message's version after the change.
    pub version: u64,
    pub counter: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum ChangeKind {
    Edit,
    Revoke,
    Delete,
    DeleteForUser,
    Reaction,
    Pin,
    Receipt,
    ClearForUser,
    Trim,
    Settings,
}
