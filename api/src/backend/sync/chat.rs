//! One chat during a sync: what the device has, and what the user's conversation adds to the channel.

use jindou_core::model::{
    change::SyncCursor,
    channel_info::kind,
    id::ChannelId,
    row::{Conversation, Summary},
};

#[derive(Default)]
pub(super) struct Chat {
    pub(super) is_named: bool,
    pub(super) cursor: Option<SyncCursor>,
    pub(super) row: Conversation,
    /// Whether it is listed once it has a visible message.
    pub(super) may_be_listed: bool,
    /// Whether it is a group that the user has joined, and has neither read nor deleted since.
    is_new_group: bool,
    /// Its last seq at a time when newer chats filled the list. A later message lists it again.
    pub(super) displaced_at: Option<u64>,
}

impl Chat {
    pub(super) fn named(cursor: Option<SyncCursor>) -> Self {
        Self { is_named: true, cursor, ..Self::default() }
    }

    pub(super) fn set_row(&mut self, id: &ChannelId, row: Conversation, may_be_listed: bool) {
        (self.row, self.may_be_listed) = (row, may_be_listed);
        // A deny list also updates the row.
        let is_unchanged = row.updated_ms == row.created_ms || row.is_hidden();
        self.is_new_group = id.kind == kind::GROUP && is_unchanged && row.deleted_to == 0;
    }

    /// The seq up to which the user sees nothing, given the floor in the channel.
    pub(super) fn floor(&self, floor: u64) -> u64 {
        floor.max(self.row.deleted_to)
    }

    /// The cursor for the channel's leader, which does not know of deleted conversations.
    pub(super) fn cursor_for_leader(&self) -> Option<SyncCursor> {
        let mut cursor = self.cursor.clone()?;
        cursor.seq = cursor.seq.max(self.row.deleted_to);
        if cursor.floor <= self.row.deleted_to {
            cursor.floor = 0;
        }
        Some(cursor)
    }

    /// Whether it is listed, unless the list is full.
    pub(super) fn is_candidate(&self, last_seq: u64, floor: u64) -> bool {
        let awaits_first_message = self.is_new_group && last_seq == self.row.read_to;
        self.may_be_listed && (last_seq > self.floor(floor) || awaits_first_message)
    }

    pub(super) fn is_listed(&self, last_seq: u64, floor: u64) -> bool {
        self.is_candidate(last_seq, floor) && self.displaced_at.is_none_or(|seq| last_seq > seq)
    }

    /// Unix seconds, by which a chat without a visible message is sorted.
    pub(super) fn joined_at(&self) -> i64 {
        self.row.created_ms.div_euclid(1000)
    }

    pub(super) fn read_to(&self, cursor: &SyncCursor) -> u64 {
        self.row.read_position().max(cursor.own_seq).max(cursor.floor)
    }

    pub(super) fn may_differ(&self, summary: &Summary) -> bool {
        let Some(old) = &self.cursor else { return true };
        old.seq != summary.last_seq
            || old.sync_stamp() != summary.sync_stamp()
            || old.floor != self.floor(summary.floor)
            || old.read_to != self.read_to(old)
            || old.is_listed != self.is_listed(summary.last_seq, summary.floor)
            || !old.streams.is_empty()
    }
}
