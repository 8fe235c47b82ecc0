//! The data that an import compares, in the same form for both servers.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    hash::{Hash, Hasher},
    sync::Arc,
};

use jindou_core::model::{
    change::Revision,
    id::{Name, SYSTEM_UID},
    message::TOMBSTONE_PAYLOAD,
    seq_gaps::SeqGaps,
};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

/// A channel, with its stored ID.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize, Serialize)]
pub(super) struct Channel {
    #[serde(rename = "channel_id", alias = "channelId", default)]
    pub(super) id: Name,
    #[serde(rename = "channel_type", alias = "channelType", default)]
    pub(super) kind: u8,
}

impl fmt::Display for Channel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "channel {:?} (type {})", self.id, self.kind)
    }
}

/// Each flag is 0 or 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Deserialize, Serialize)]
pub(super) struct Flags {
    pub(super) ban: u8,
    pub(super) disband: u8,
    pub(super) send_ban: u8,
    pub(super) allow_stranger: u8,
    pub(super) large: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum List {
    Subscribers,
    Denylist,
    Allowlist,
}

impl List {
    pub(super) const ALL: [Self; 3] = [Self::Subscribers, Self::Denylist, Self::Allowlist];
}

#[derive(Clone, Default, PartialEq, Eq, Hash, Deserialize)]
pub(super) struct ChannelState {
    /// `None` if the channel was never created.
    pub(super) flags: Option<Flags>,
    subscribers: BTreeSet<Name>,
    denylist: BTreeSet<Name>,
    allowlist: BTreeSet<Name>,
}

impl ChannelState {
    pub(super) fn list(&self, list: List) -> &BTreeSet<Name> {
        match list {
            List::Subscribers => &self.subscribers,
            List::Denylist => &self.denylist,
            List::Allowlist => &self.allowlist,
        }
    }

    pub(super) fn list_mut(&mut self, list: List) -> &mut BTreeSet<Name> {
        match list {
            List::Subscribers => &mut self.subscribers,
            List::Denylist => &mut self.denylist,
            List::Allowlist => &mut self.allowlist,
        }
    }
}

#[derive(Clone, Default, Hash)]
pub(super) struct Device {
    pub(super) level: u8,
    /// 0 if there is no token.
    pub(super) token_digest: u64,
    /// Empty if there is none, or if the server reveals only the digest.
    pub(super) token: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Conversation {
    pub(super) read_to: u64,
    pub(super) deleted_to: u64,
    pub(super) created_ms: i64,
    pub(super) updated_ms: i64,
}

impl Conversation {
    /// The creation and update times as they are imported, in Unix seconds.
    pub(super) fn times(&self) -> [u32; 2] {
        [self.created_ms, self.updated_ms].map(|ms| u32::try_from(ms / 1000).unwrap_or(0))
    }
}

#[derive(Clone, Default, Hash)]
pub(super) struct User {
    /// By device flag.
    pub(super) devices: BTreeMap<u8, Device>,
    pub(super) conversations: BTreeMap<Channel, Conversation>,
}

/// What changes have left in the history of a Jindou channel.
#[derive(Clone, Copy, Default, Deserialize)]
pub(super) struct HistoryState {
    /// Increases with every change.
    pub(super) counter: u64,
    /// The seq of the last trimmed message.
    pub(super) floor: u64,
    /// Whether users have deleted messages for themselves.
    pub(super) has_user_views: bool,
}

/// All of a server's data except the contents of messages. Clones share their rows.
#[derive(Clone, Default)]
pub(super) struct Snapshot {
    pub(super) system_accounts: BTreeSet<Name>,
    pub(super) users: BTreeMap<Name, Arc<User>>,
    pub(super) channels: BTreeMap<Channel, Arc<ChannelState>>,
    /// The channels that have messages.
    pub(super) last_seqs: BTreeMap<Channel, u64>,
    /// The channels whose history has changed.
    pub(super) histories: BTreeMap<Channel, HistoryState>,
    /// The channels of a Jindou cluster that have skipped seqs.
    pub(super) gaps: BTreeMap<Channel, SeqGaps>,
    /// The epoch that made them skip; otherwise 0.
    pub(super) content_epoch: u64,
}

/// Checkpoints store this hash, so it has the fields of earlier releases.
impl Hash for Snapshot {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Self { system_accounts, users, channels, last_seqs, .. } = self;
        (system_accounts, users, channels, last_seqs).hash(state);
    }
}

impl Snapshot {
    pub(super) fn user_mut(&mut self, uid: &Name) -> &mut User {
        Arc::make_mut(self.users.entry(uid.clone()).or_default())
    }

    pub(super) fn channel_mut(&mut self, channel: &Channel) -> &mut ChannelState {
        Arc::make_mut(self.channels.entry(channel.clone()).or_default())
    }

    pub(super) fn last_seq(&self, channel: &Channel) -> u64 {
        self.last_seqs.get(channel).copied().unwrap_or(0)
    }

    pub(super) fn floor(&self, channel: &Channel) -> u64 {
        self.histories.get(channel).map_or(0, |history| history.floor)
    }

    /// The number of a channel's messages up to this seq.
    pub(super) fn ordinal(&self, channel: &Channel, seq: u64) -> u64 {
        self.gaps.get(channel).map_or(seq, |gaps| gaps.ordinal(seq))
    }

    /// The seq of the message that follows this seq.
    pub(super) fn next_seq(&self, channel: &Channel, seq: u64) -> u64 {
        let next = self.ordinal(channel, seq).saturating_add(1);
        self.gaps.get(channel).map_or(next, |gaps| gaps.seq_at(next))
    }

    pub(super) fn conversation(&self, uid: &str, channel: &Channel) -> Option<&Conversation> {
        self.users.get(uid)?.conversations.get(channel)
    }

    pub(super) fn conversation_mut(
        &mut self,
        uid: &str,
        channel: &Channel,
    ) -> Option<&mut Conversation> {
        Arc::make_mut(self.users.get_mut(uid)?).conversations.get_mut(channel)
    }
}

/// The users and channels to read.
#[derive(Default, Deserialize)]
pub(super) struct Keys {
    pub(super) uids: BTreeSet<Name>,
    pub(super) channels: BTreeSet<Channel>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(super) struct Header {
    #[serde(skip_serializing_if = "is_default")]
    pub(super) red_dot: u8,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) sync_once: u8,
}

/// Omitted fields cost the target nothing to parse.
fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// A message in the history format.
#[derive(Default, Deserialize, Serialize)]
pub(super) struct Message {
    pub(super) header: Header,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) setting: u8,
    pub(super) message_id: i64,
    pub(super) client_msg_no: String,
    pub(super) message_seq: u64,
    pub(super) from_uid: String,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) topic: String,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) expire: u32,
    pub(super) timestamp: i64,
    pub(super) payload: Option<String>,
    /// A decimal number. Like the next four fields, it is present only after a change.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) version: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) updated_at_ms: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) revoke: Option<u8>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) revoker: Option<Name>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) is_deleted: Option<u8>,
    /// The summary of its stream.
    #[serde(skip_serializing)]
    pub(super) event_meta: Option<Box<RawValue>>,
}

impl Message {
    /// Identifies events that belong to no stream message.
    pub(super) fn placeholder(client_msg_no: String) -> Self {
        Self { client_msg_no, ..Self::default() }
    }

    /// Stands in for a message that the source has trimmed.
    pub(super) fn trimmed(message_seq: u64) -> Self {
        Self { message_seq, message_id: 1, ..Self::default() }
    }

    /// A deleted message in place of one that the source has lost.
    pub(super) fn lost(message_seq: u64, timestamp: i64) -> Self {
        let (message_id, version) = (message_seq.cast_signed(), Some("1".to_owned()));
        let payload = Some(base64_simd::STANDARD.encode_to_string(TOMBSTONE_PAYLOAD));
        Self {
            message_seq,
            message_id,
            timestamp,
            payload,
            version,
            is_deleted: Some(1),
            ..Self::default()
        }
    }

    pub(super) fn revision(&self) -> Revision {
        Revision {
            version: self.version.as_ref().and_then(|text| text.parse().ok()).unwrap_or(0),
            updated_ms: self.updated_at_ms.unwrap_or(0),
            revoker: (self.revoke == Some(1)).then(|| self.revoker.clone().unwrap_or_default()),
            is_deleted: self.is_deleted == Some(1),
        }
    }

    /// Whether this is a later version of the same message.
    pub(super) fn supersedes(&self, old: &Self) -> bool {
        self.message_id == old.message_id && self.revision().supersedes(&old.revision())
    }

    fn texts(&self) -> [&str; 4] {
        // System messages appear with either this sender or an empty one.
        let from = if self.from_uid == SYSTEM_UID { "" } else { &self.from_uid };
        [from, &self.client_msg_no, &self.topic, self.payload.as_deref().unwrap_or_default()]
    }

    /// The approximate size of its JSON.
    pub(super) fn size(&self) -> usize {
        200 + self.texts().map(str::len).iter().sum::<usize>()
    }

    /// Compares all imported fields except the first message's header, which v2.2.5's history omits.
    pub(super) fn matches(&self, other: &Self) -> bool {
        let numbers = |m: &Self| (m.message_seq, m.message_id, m.setting, m.expire, m.timestamp);
        numbers(self) == numbers(other)
            && self.texts() == other.texts()
            && self.revision() == other.revision()
            && (self.header == other.header || self.message_seq == 1)
    }
}

/// One substream of a message, and its last stored event.
#[derive(Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(super) struct Substream {
    pub(super) event_key: String,
    pub(super) status: String,
    pub(super) msg_event_seq: u64,
    pub(super) event_id: String,
    pub(super) event_type: String,
    pub(super) visibility: String,
    pub(super) occurred_at: i64,
    pub(super) end_reason: u8,
    pub(super) error: String,
    /// JSON text; empty if there is none.
    pub(super) snapshot: String,
}
