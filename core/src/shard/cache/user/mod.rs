//! A user in memory: devices and conversations (docs/concepts/conversations.md).

mod credentials;
mod devices;
mod erase;
mod unread;

pub(crate) use self::unread::UnreadStamp;
use self::{devices::CommandDevice, unread::Unread};
use crate::{
    entry::ConversationAction,
    model::{
        channel_info::kind,
        id::{COMMAND_SUFFIX, ChannelId, Name, command_channel},
        import::ImportedConversation,
        row::{Conversation, Device, Row, UserRows},
    },
    util::map::Map,
};

/// A user's cached state.
#[derive(Debug)]
pub(crate) struct User {
    uid: Name,
    devices: Map<u8, Device>,
    conversations: Map<ChannelId, Conversation>,
    /// Devices that have their own command cursors.
    command_devices: Map<Name, CommandDevice>,
    /// The cached total unread count, while it is in demand.
    unread: Option<Box<Unread>>,
}

impl User {
    pub(crate) fn new(uid: Name, rows: UserRows) -> Self {
        Self {
            uid,
            devices: rows.devices.into_iter().collect(),
            conversations: rows.conversations.into_iter().collect(),
            command_devices: devices::from_rows(rows.command_devices, rows.command_positions),
            unread: None,
        }
    }

    /// The approximate size in bytes.
    pub(crate) fn size(&self) -> usize {
        let command_devices = self.command_devices.values().map(CommandDevice::size);
        192 + self.uid.len()
            + 160 * self.conversations.len()
            + 96 * self.devices.len()
            + command_devices.sum::<usize>()
            + self.unread.as_ref().map_or(0, |unread| unread.size())
    }

    /// All conversations, in unspecified order.
    pub(crate) fn conversations(&self) -> Vec<(ChannelId, Conversation)> {
        let active = self.conversations.iter().filter(|(_, row)| !row.has_left());
        active.map(|(c, row)| (c.clone(), *row)).collect()
    }

    /// Those of [`Self::conversations`] that have one of these channels.
    pub(crate) fn conversations_with(
        &self,
        channels: &[ChannelId],
    ) -> Vec<(ChannelId, Conversation)> {
        let rows = channels.iter().filter_map(|id| self.conversations.get_key_value(id));
        rows.filter(|(_, row)| !row.has_left()).map(|(id, row)| (id.clone(), *row)).collect()
    }

    /// A conversation, or the tombstone of one that the user has left.
    pub(crate) fn stored_conversation(&self, channel: &ChannelId) -> Option<Conversation> {
        self.conversations.get(channel).copied()
    }

    /// Conversations of command channels, by channel.
    pub(crate) fn command_conversations(&self) -> Vec<(ChannelId, Conversation)> {
        let commands = self.conversations.iter().filter(|(id, _)| id.id.ends_with(COMMAND_SUFFIX));
        let mut list: Vec<_> = commands.map(|(c, row)| (c.clone(), *row)).collect();
        list.sort_by(|(a, _), (b, _)| a.cmp(b));
        list
    }

    /// Whether the user has a conversation with this channel, even a hidden one.
    pub(crate) fn has_conversation(&self, channel: &ChannelId) -> bool {
        self.conversations.get(channel).is_some_and(|row| !row.has_left())
    }

    /// The read position of a conversation, or 0 without one.
    pub(crate) fn read_position(&self, channel: &ChannelId) -> u64 {
        self.conversations.get(channel).map_or(0, Conversation::read_position)
    }

    /// The command conversations whose messages the user should still receive. An earlier release
    /// deleted the conversation of a user leaving a channel, but not its cursor.
    pub(crate) fn own_command_conversations(&self) -> Vec<(ChannelId, Conversation)> {
        let mut list = self.command_conversations();
        list.retain(|(channel, _)| {
            let base = channel.command_base().filter(|base| kind::has_only_members(base.kind));
            base.is_none_or(|base| self.has_conversation(&base))
        });
        list
    }

    /// Whether any fetched command messages are unacknowledged.
    pub(crate) fn has_fetched(&self) -> bool {
        self.conversations.values().any(|row| row.fetched_to > 0 && !row.is_hidden())
    }

    /// Whether there is a row whose read position is below `seq`.
    pub(crate) fn reads_before(&self, channel: &ChannelId, seq: u64) -> bool {
        self.conversations.get(channel).is_some_and(|row| row.read_to < seq)
    }

    /// Records the positions up to which command messages were fetched, and clears those of all
    /// other channels.
    pub(crate) fn mark_fetched(&mut self, positions: &[(ChannelId, u64)], rows: &mut Vec<Row>) {
        let positions: Map<&ChannelId, u64> =
            positions.iter().map(|(id, seq)| (id, *seq)).collect();
        for (channel, row) in self.command_conversations() {
            let fetched_to = positions.get(&channel).copied().unwrap_or(0);
            if fetched_to != row.fetched_to {
                self.write(channel, Conversation { fetched_to, ..row }, rows);
            }
        }
    }

    /// Marks all fetched command messages as read.
    pub(crate) fn ack_fetched(&mut self, rows: &mut Vec<Row>) {
        for (channel, row) in self.command_conversations() {
            if row.fetched_to > 0 {
                let read_to = row.read_to.max(row.fetched_to);
                self.write(channel, Conversation { read_to, fetched_to: 0, ..row }, rows);
            }
        }
    }

    fn write(&mut self, channel: ChannelId, row: Conversation, rows: &mut Vec<Row>) {
        let old = self.conversations.insert(channel.clone(), row);
        self.adjust_unread(&channel, old.as_ref(), Some(&row));
        if let Some(old) = old.filter(|old| old.read_to != row.read_to) {
            self.hold_devices(&channel, old.read_to, rows);
        }
        let uid = self.uid.clone();
        rows.push(Row::Conversation { uid, channel, conversation: Some(row) });
    }

    /// Overwrites a conversation with imported values.
    pub(crate) fn put_conversation(&mut self, new: &ImportedConversation, rows: &mut Vec<Row>) {
        let channel = new.channel.clone();
        let old = self.conversations.get(&channel).copied();
        let row = Conversation {
            read_to: new.read_to,
            deleted_to: new.deleted_to,
            created_ms: new.created_ms,
            updated_ms: new.updated_ms,
            // An import clears the tombstone of a left channel.
            fetched_to: old.filter(|row| !row.has_left()).map_or(0, |row| row.fetched_to),
        };
        if old != Some(row) {
            self.write(channel, row, rows);
        }
    }

    fn remove(&mut self, channel: ChannelId, rows: &mut Vec<Row>) {
        if let Some(old) = self.conversations.swap_remove(&channel) {
            self.adjust_unread(&channel, Some(&old), None);
            self.release_devices(&channel, rows);
            let uid = self.uid.clone();
            rows.push(Row::Conversation { uid, channel, conversation: None });
        }
    }

    /// Deletes the expired tombstones of left channels.
    fn expire_tombstones(&mut self, time_ms: i64, rows: &mut Vec<Row>) {
        let is_over = |row: &Conversation| {
            row.has_left() && row.updated_ms.saturating_add(Conversation::TOMBSTONE_MS) < time_ms
        };
        let over = self.conversations.iter().filter(|(_, row)| is_over(row));
        for channel in over.map(|(channel, _)| channel.clone()).collect::<Vec<ChannelId>>() {
            self.remove(channel, rows);
        }
    }

    /// Applies one conversation change. Only `Join` and `Reopen` can move a read position backwards
    /// (G10).
    pub(crate) fn change(
        &mut self,
        channel: &ChannelId,
        action: ConversationAction,
        time_ms: i64,
        rows: &mut Vec<Row>,
    ) {
        use ConversationAction::{
            AckTo, CreateCursor, DeleteTo, Hide, Join, Leave, OpenIfAbsent, ReadTo, Remove, Reopen,
            Show,
        };
        if matches!(action, Join { .. } | Leave) {
            self.remove(command_channel(channel), rows);
        }
        if action == Leave {
            self.expire_tombstones(time_ms, rows);
        }
        let known = self.conversations.get(channel).copied();
        let old = known.filter(|row| !row.has_left());
        let fresh = Conversation { created_ms: time_ms, ..Conversation::default() };
        let new = match (action, old) {
            (Remove, _) => return self.remove(channel.clone(), rows),
            (Leave, _) => Conversation { fetched_to: Conversation::LEFT, ..fresh },
            (ReadTo { .. }, None) if known.is_some() => return,
            (OpenIfAbsent { read_to } | CreateCursor { read_to }, None) => {
                Conversation { read_to, ..fresh }
            }
            (Join { read_to }, old) => {
                Conversation { read_to, fetched_to: 0, ..old.unwrap_or(fresh) }
            }
            (Reopen { read_to }, old) => Conversation { read_to, ..old.unwrap_or(fresh) },
            (ReadTo { read_to }, old) if read_to > old.map_or(0, |old| old.read_to) => {
                Conversation { read_to, ..old.unwrap_or(fresh) }
            }
            (AckTo { read_to }, Some(old)) if read_to > old.read_to => {
                Conversation { read_to, ..old }
            }
            (DeleteTo { seq }, Some(old)) => {
                Conversation { deleted_to: seq.max(old.deleted_to), ..old }
            }
            (Hide, Some(old)) => Conversation { fetched_to: Conversation::HIDDEN, ..old },
            (Show, Some(old)) if old.is_hidden() => Conversation { fetched_to: 0, ..old },
            (
                OpenIfAbsent { .. }
                | CreateCursor { .. }
                | ReadTo { .. }
                | AckTo { .. }
                | DeleteTo { .. }
                | Hide
                | Show,
                _,
            ) => return,
        };
        self.write(channel.clone(), Conversation { updated_ms: time_ms, ..new }, rows);
        // The user's own command message created the cursor; the user's other devices still need
        // that message.
        if let (OpenIfAbsent { read_to: 1.. }, None) = (action, old) {
            self.hold_devices(channel, new.read_to - 1, rows);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(actions: &[ConversationAction]) -> Option<Conversation> {
        let mut user = User::new("u".into(), UserRows::default());
        let channel = ChannelId::new("g", 2);
        for (time_ms, action) in (1..).zip(actions) {
            user.change(&channel, *action, time_ms, &mut Vec::new());
        }
        user.conversations.get(&channel).copied()
    }

    #[test]
    fn read_position_never_moves_back() {
        use ConversationAction::{OpenIfAbsent, ReadTo, Reopen};
        let row =
            after(&[OpenIfAbsent { read_to: 0 }, ReadTo { read_to: 7 }, ReadTo { read_to: 3 }]);
        assert_eq!(row.map(|r| (r.read_to, r.updated_ms)), Some((7, 2)));
        assert_eq!(after(&[ReadTo { read_to: 0 }]), None);
        assert_eq!(
            after(&[ReadTo { read_to: 9 }, Reopen { read_to: 4 }]).map(|r| r.read_to),
            Some(4)
        );
    }

    #[test]
    fn hiding_is_reversible_until_user_leaves() {
        use ConversationAction::{Hide, Join, Leave, OpenIfAbsent, ReadTo, Show};
        let hidden =
            [Join { read_to: 3 }, Hide, OpenIfAbsent { read_to: 0 }, ReadTo { read_to: 5 }];
        assert_eq!(after(&hidden).map(|row| (row.read_to, row.is_hidden())), Some((5, true)));
        let shown = after(&[hidden.as_slice(), &[Show]].concat());
        assert_eq!(shown.map(|row| (row.read_to, row.is_hidden())), Some((5, false)));
        let joined = after(&[hidden.as_slice(), &[Join { read_to: 4 }]].concat());
        assert_eq!(joined.map(|row| (row.read_to, row.is_hidden())), Some((4, false)));
        let left = after(&[hidden.as_slice(), &[Leave, Show]].concat());
        assert!(left.is_some_and(|row| row.has_left()));
    }

    #[test]
    fn late_update_does_not_revive_left_conversation() {
        use ConversationAction::{DeleteTo, Hide, Join, Leave, OpenIfAbsent, ReadTo, Show};
        let left = [Join { read_to: 3 }, DeleteTo { seq: 2 }, Leave];
        for late in [ReadTo { read_to: 5 }, DeleteTo { seq: 5 }, Hide, Show] {
            let row = after(&[left.as_slice(), &[late]].concat());
            assert!(row.is_some_and(|row| row.has_left()), "{late:?}");
        }
        for begins in [Join { read_to: 4 }, OpenIfAbsent { read_to: 4 }] {
            let row = after(&[left.as_slice(), &[begins]].concat())
                .map(|row| (row.read_to, row.deleted_to, row.created_ms, row.is_hidden()));
            assert_eq!(row, Some((4, 0, 4, false)), "{begins:?}");
        }
    }

    #[test]
    fn leaving_expires_old_tombstones() {
        use ConversationAction::{Join, Leave};
        let mut user = User::new("u".into(), UserRows::default());
        for (id, time_ms) in
            [("a", 1), ("b", 2 + Conversation::TOMBSTONE_MS), ("c", 2 + Conversation::TOMBSTONE_MS)]
        {
            let channel = ChannelId::new(id, 2);
            user.change(&channel, Join { read_to: 0 }, time_ms, &mut Vec::new());
            user.change(&channel, Leave, time_ms, &mut Vec::new());
        }
        let left: Vec<&str> = user.conversations.keys().map(|channel| &*channel.id).collect();
        assert_eq!(left, ["b", "c"]);
        assert!(user.conversations().is_empty());
    }

    #[test]
    fn left_channel_has_no_command_conversation() {
        let mut user = User::new("u".into(), UserRows::default());
        for id in ["left____cmd", "group", "group____cmd"] {
            let open = ConversationAction::OpenIfAbsent { read_to: 0 };
            user.change(&ChannelId::new(id, 2), open, 1, &mut Vec::new());
        }
        for (id, kind) in [("u@v____cmd", 1), ("u|s____cmd", 3), ("u____cmd", 10)] {
            let open = ConversationAction::OpenIfAbsent { read_to: 0 };
            user.change(&ChannelId::new(id, kind), open, 1, &mut Vec::new());
        }
        let own = user.own_command_conversations();
        let own: Vec<&str> = own.iter().map(|(channel, _)| &*channel.id).collect();
        assert_eq!(own, ["group____cmd", "u@v____cmd", "u____cmd", "u|s____cmd"]);
    }

    #[test]
    fn deleting_needs_a_row_and_survives_reopening() {
        use ConversationAction::{DeleteTo, Reopen};
        assert_eq!(after(&[DeleteTo { seq: 3 }]), None);
        let row = after(&[Reopen { read_to: 1 }, DeleteTo { seq: 3 }, Reopen { read_to: 5 }]);
        assert_eq!(row.map(|r| (r.deleted_to, r.read_to)), Some((3, 5)));
    }
}
