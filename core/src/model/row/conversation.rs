//! A user's conversation row and its unread range.

use std::cmp::Ordering;

use rkyv::{Archive, Deserialize, Serialize};

use crate::model::id::ChannelId;

/// One user's view of one channel (docs/concepts/conversations.md).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Conversation {
    /// Everything up to this seq is read. Decreases only when the user rejoins the channel.
    pub read_to: u64,
    /// Everything up to this seq is hidden from sync.
    pub deleted_to: u64,
    /// Unix ms of the entry that created the row.
    pub created_ms: i64,
    /// Unix ms of the entry that changed it last.
    pub updated_ms: i64,
    /// In a command channel, the end of the last unacknowledged fetch, or 0. Otherwise
    /// [`Self::HIDDEN`], [`Self::LEFT`] or 0.
    pub fetched_to: u64,
}

impl Conversation {
    /// In [`Self::fetched_to`]: the user is on the channel's deny list and doesn't see the conversation.
    pub const HIDDEN: u64 = u64::MAX;
    /// In [`Self::fetched_to`]: a tombstone for a user who left the channel. It keeps a late read
    /// update from recreating the conversation.
    pub const LEFT: u64 = u64::MAX - 1;
    /// How long such a tombstone is kept, at least.
    pub const TOMBSTONE_MS: i64 = 30 * 24 * 3_600_000;

    /// Orders a user's rows by update time and then creation time, newest first.
    pub fn by_recency((a_id, a): (&ChannelId, &Self), (b_id, b): (&ChannelId, &Self)) -> Ordering {
        (b.updated_ms, b.created_ms, b_id).cmp(&(a.updated_ms, a.created_ms, a_id))
    }

    /// The effective read position, which includes deleted messages.
    pub fn read_position(&self) -> u64 {
        self.read_to.max(self.deleted_to)
    }

    /// Whether the conversation stays hidden even when messages arrive.
    pub fn is_hidden(&self) -> bool {
        self.fetched_to == Self::HIDDEN || self.has_left()
    }

    /// Whether the user has left the channel.
    pub fn has_left(&self) -> bool {
        self.fetched_to == Self::LEFT
    }
}

/// The positions that determine a conversation's unread count.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct UnreadRange {
    pub channel: ChannelId,
    /// The channel's last seq.
    pub last_seq: u64,
    /// The user's read position, including their own messages, plus the gaps above it.
    pub read_to: u64,
}
