//! What a device lacks of its chats (docs/reference/sync.md).

use rkyv::{Archive, Deserialize, Serialize, with::Skip};

use super::{ChatSettings, RevisedMessage};
use crate::{
    entry::AsStr,
    model::{
        id::{ChannelId, Name, RaftGroupId},
        seq_gaps::SeqGaps,
    },
};

/// Compares chats of one Raft group with their cursors, in order, until the page is full.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct SyncQuery {
    pub raft_group: RaftGroupId,
    #[rkyv(with = AsStr)]
    pub reader: Name,
    /// The messages that a reset returns.
    pub reset_count: u64,
    pub chats: Vec<(ChannelId, Option<SyncCursor>)>,
    /// Whether the requester may run 0.5.0. The leader sets it.
    #[rkyv(with = Skip)]
    pub is_for_previous_release: bool,
}

/// What a device has of one chat. It comes from the device, so it is not trusted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct SyncCursor {
    /// It has the messages up to this seq, and their changes up to `counter`.
    pub seq: u64,
    pub counter: u64,
    pub floor: u64,
    /// The last seq that the reader sent.
    pub own_seq: u64,
    /// The seq and version of each unfinished stream, ascending.
    pub streams: Vec<(u64, u64)>,
    /// The API sets these three from the user's conversations.
    pub read_to: u64,
    pub is_listed: bool,
    /// Whether it would be listed but for `conversation.userMaxCount`.
    #[rkyv(with = Skip)]
    pub is_displaced: bool,
    /// The API sets these two from [`ChatExtras`].
    #[rkyv(with = Skip)]
    pub members_version: u64,
    #[rkyv(with = Skip)]
    pub settings_digest: u64,
}

impl SyncCursor {
    /// The [`Summary::sync_stamp`](crate::model::row::Summary::sync_stamp) of an unchanged chat.
    pub fn sync_stamp(&self) -> u64 {
        self.counter.wrapping_add(self.members_version)
    }
}

/// The state of a chat besides its messages, in the snapshot of a [`ChatDelta`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ChatExtras {
    pub settings: ChatSettings,
    /// [`super::MemberSummary::version`].
    pub members_version: u64,
    /// Only for a group. Untracked members are counted only for a reset.
    pub member_count: Option<u64>,
    /// See [`super::Page::groups_to_track`].
    #[rkyv(with = Skip)]
    pub(crate) to_track: Option<ChannelId>,
}

/// The difference between a chat and a cursor.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ChatDelta {
    pub cursor: SyncCursor,
    pub is_reset: bool,
    /// Whether a limit left messages for the next sync.
    pub has_more: bool,
    pub last_seq: u64,
    pub gaps: SeqGaps,
    /// Of the last visible message, or 0.
    pub timestamp: i64,
    /// Ascending.
    pub messages: Vec<(RevisedMessage, Details)>,
}

/// Reads the [`Details`] of the first of these messages, until the page is full.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct DetailsQuery {
    pub channel: ChannelId,
    #[rkyv(with = AsStr)]
    pub reader: Name,
    pub seqs: Vec<u64>,
}

/// What users have added to a message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Details {
    /// Sorted by emoji.
    pub reactions: Vec<ReactionCount>,
    pub is_pinned: bool,
    pub read_count: u64,
}

impl Details {
    /// The approximate size in bytes.
    pub fn size(&self) -> usize {
        self.reactions.iter().map(|reaction| 40 + reaction.emoji.len()).sum()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ReactionCount {
    pub emoji: String,
    pub count: u64,
    pub is_own: bool,
}
