//! Rebuilds v2.2.5's metadata from its slot commands. The commands of one user or channel arrive in
//! order; those of different slots interleave arbitrarily.

pub(crate) mod commands;

use std::collections::{BTreeMap, BTreeSet};

use jindou_core::model::{
    channel_info::kind,
    id::{COMMAND_SUFFIX, Name},
    import::token_digest,
};

use self::commands::{Command, ConversationArgs, Edit, InChannel, SetDevice, SetFlags, SetLeader};
use crate::{
    client::{Result, excerpt},
    model::{Channel, Conversation, Device, Flags, List, Snapshot},
    source::Positions,
};

/// The defaults of `limits.uidMax` and `limits.channelIdMax`, in bytes.
const UID_SIZE_MAX: usize = 4096;
const CHANNEL_ID_SIZE_MAX: usize = 8192;
/// The bits of a snowflake ID below its timestamp.
pub(crate) const ID_TIME_SHIFT: u32 = 22;

#[derive(Default)]
pub(crate) struct Replay {
    /// Keeps the entry of a user or channel whose rows were all removed.
    pub(crate) snapshot: Snapshot,
    pub(crate) positions: Positions,
    /// The last undecodable entry of each slot.
    pub(crate) skipped_to: BTreeMap<u32, u64>,
    pub(crate) new_leaders: BTreeMap<Channel, u64>,
    pub(crate) changed_streams: BTreeSet<(Channel, String)>,
    /// The log omits the arguments of commands that bind plugins.
    pub(crate) bindings_changed: bool,
    pub(crate) omitted: BTreeSet<String>,
    /// Acknowledged command messages. They are logged in the channel's slot, so they are not
    /// ordered with the user's other commands.
    acknowledged: BTreeMap<(Name, Channel), u64>,
    /// The entries that deleted command cursors, as releases up to v2.2.3 did once all was acknowledged.
    cursor_deletions: BTreeMap<Channel, BTreeMap<Name, i64>>,
    /// Each channel's joins and leaves, with the IDs of their log entries.
    member_changes: BTreeMap<Channel, Vec<(i64, Name)>>,
    /// The ID of the entry being applied.
    entry_id: i64,
}

pub(crate) fn is_valid_uid(uid: &str) -> bool {
    !uid.trim().is_empty() && uid.len() <= UID_SIZE_MAX
}

impl Replay {
    pub(crate) fn apply(&mut self, entry_id: i64, command: &str, data: &str) -> Result<()> {
        Command::from_json(command, data).map(|command| self.execute(entry_id, command))
    }

    pub(crate) fn execute(&mut self, entry_id: i64, command: Command) {
        self.entry_id = entry_id;
        match command {
            Command::SetDevice(device) => self.set_device(device),
            Command::SetFlags(flags) => self.set_flags(flags),
            Command::DeleteChannel(channel) => self.delete_channel(&channel),
            Command::ChangeList(channel, list, edit, uids) => {
                self.change_list(channel, list, edit, uids)
            }
            Command::ChangeSystemAccounts(edit, uids) => self.change_system_accounts(edit, uids),
            Command::PutConversations(rows) => {
                rows.into_iter().for_each(|row| self.put_conversation(row))
            }
            Command::AddConversations(rows) => self.add_conversations(rows),
            Command::DeleteConversations(uid, channels) => {
                self.delete_conversations(&uid, &channels)
            }
            Command::HideMessages(uid, channel, seq) => {
                if let Some(row) = self.snapshot.conversation_mut(&uid, &channel) {
                    row.deleted_to = seq;
                }
            }
            Command::Acknowledge(uid, channel, seq) => self.acknowledge(uid, channel, seq),
            Command::SetLeader(placement) => self.set_leader(placement),
            Command::AppendEvent(channel, number) => {
                _ = self.changed_streams.insert((channel, number))
            }
            Command::ChangeBinding => self.bindings_changed = true,
            Command::Ignored => {}
        }
    }

    /// Everyone who has ever been a member, possibly repeated.
    pub(crate) fn past_members(&self, channel: &Channel) -> impl Iterator<Item = &Name> {
        self.member_changes.get(channel).into_iter().flatten().map(|(_, uid)| uid)
    }

    /// The members when a message was sent. Message and entry IDs both start with a timestamp.
    pub(crate) fn members_at(&self, channel: &Channel, message_id: i64) -> BTreeSet<&Name> {
        let mut members = BTreeSet::new();
        let changes = self.member_changes.get(channel).into_iter().flatten();
        for (_, uid) in
            changes.take_while(|(id, _)| id >> ID_TIME_SHIFT <= message_id >> ID_TIME_SHIFT)
        {
            if !members.insert(uid) {
                members.remove(uid);
            }
        }
        members
    }

    pub(crate) fn has_deleted_cursors(&self, channel: &Channel) -> bool {
        self.cursor_deletions.contains_key(channel)
    }

    /// Whether the user's cursor was deleted after a command message was sent.
    pub(crate) fn has_consumed(&self, uid: &Name, channel: &Channel, message_id: i64) -> bool {
        let deletion = self.cursor_deletions.get(channel).and_then(|by_user| by_user.get(uid));
        deletion.is_some_and(|id| id >> ID_TIME_SHIFT > message_id >> ID_TIME_SHIFT)
    }

    /// Applies what depends on several slots or on last seqs to a copy of the replayed rows.
    pub(crate) fn adjust_read_positions(&self, snapshot: &mut Snapshot) {
        for ((uid, channel), seq) in &self.acknowledged {
            if let Some(row) = snapshot.conversation_mut(uid, channel) {
                row.read_to = row.read_to.max(*seq);
            }
        }
        // `setUnread` in an empty channel underflows, after which nothing counts as unread.
        for (uid, user) in &self.snapshot.users {
            for (channel, _) in user.conversations.iter().filter(|(_, row)| row.read_to == u64::MAX)
            {
                let last_seq = snapshot.last_seq(channel);
                if let Some(row) = snapshot.conversation_mut(uid, channel) {
                    row.read_to = last_seq;
                }
            }
        }
    }

    /// Whether Jindou can store the uid. Otherwise records it as omitted.
    fn accept_uid(&mut self, uid: &str) -> bool {
        if !is_valid_uid(uid) {
            self.omitted.insert(format!("user \"{}\": the uid is blank or too long", excerpt(uid)));
        }
        is_valid_uid(uid)
    }

    fn accept_uids(&mut self, uids: Vec<Name>) -> Vec<Name> {
        uids.into_iter().filter(|uid| self.accept_uid(uid)).collect()
    }

    pub(crate) fn accept_channel(&mut self, Channel { id, kind }: &Channel) -> bool {
        if *kind == kind::PERSON && !id.contains('@') {
            return self.accept_uid(id);
        }
        let is_valid = !id.trim().is_empty() && id.len() <= CHANNEL_ID_SIZE_MAX;
        if !is_valid {
            let id = excerpt(id);
            self.omitted
                .insert(format!("channel \"{id}\" (type {kind}): the ID is blank or too long"));
        }
        is_valid
    }

    fn set_device(&mut self, SetDevice { uid, token, device_flag, device_level }: SetDevice) {
        if self.accept_uid(&uid) {
            let device =
                Device { level: device_level, token_digest: token_digest(&uid, &token), token };
            self.snapshot.user_mut(&uid).devices.insert(device_flag, device);
        }
    }

    fn set_flags(&mut self, InChannel { channel, args }: InChannel<SetFlags>) {
        if self.accept_channel(&channel) {
            self.snapshot.channel_mut(&channel).flags = Some(Flags {
                ban: args.ban.into(),
                disband: args.disband.into(),
                send_ban: args.send_ban.into(),
                allow_stranger: args.allow_stranger.into(),
                large: args.large.into(),
            });
        }
    }

    fn delete_channel(&mut self, channel: &Channel) {
        if self.accept_channel(channel) {
            self.snapshot.channel_mut(channel).flags = None;
        }
    }

    fn set_leader(&mut self, InChannel { channel, args }: InChannel<SetLeader>) {
        if self.accept_channel(&channel) {
            self.new_leaders.insert(channel, args.leader);
        }
    }

    fn change_list(&mut self, channel: Channel, list: List, change: Edit, uids: Vec<Name>) {
        if self.accept_channel(&channel) {
            let uids = self.accept_uids(uids);
            let set = self.snapshot.channel_mut(&channel).list_mut(list);
            let changed = change_set(set, change, uids);
            if list == List::Subscribers {
                let changes = self.member_changes.entry(channel).or_default();
                changes.extend(changed.into_iter().map(|uid| (self.entry_id, uid)));
            }
        }
    }

    fn change_system_accounts(&mut self, change: Edit, uids: Vec<Name>) {
        let uids = self.accept_uids(uids);
        change_set(&mut self.snapshot.system_accounts, change, uids);
    }

    /// An existing row keeps its creation time and its deletion position.
    fn put_conversation(&mut self, InChannel { channel, args }: InChannel<ConversationArgs>) {
        if !(self.accept_uid(&args.uid) && self.accept_channel(&channel)) {
            return;
        }
        let new =
            Conversation { created_ms: args.created_ms.unwrap_or(0), ..Conversation::default() };
        let row = self.snapshot.user_mut(&args.uid).conversations.entry(channel).or_insert(new);
        row.read_to = args.read_to;
        row.updated_ms = args.updated_ms.unwrap_or(row.updated_ms);
    }

    fn add_conversations(&mut self, rows: Vec<InChannel<ConversationArgs>>) {
        for row in rows {
            if self.snapshot.conversation(&row.args.uid, &row.channel).is_none() {
                self.put_conversation(row);
            }
        }
    }

    fn delete_conversations(&mut self, uid: &Name, channels: &[Channel]) {
        for channel in channels {
            self.snapshot.user_mut(uid).conversations.remove(channel);
            if channel.id.ends_with(COMMAND_SUFFIX) {
                let deletions = self.cursor_deletions.entry(channel.clone()).or_default();
                deletions.insert(uid.clone(), self.entry_id);
            }
        }
    }

    pub(crate) fn acknowledge(&mut self, uid: Name, channel: Channel, read_to: u64) {
        let seq = self.acknowledged.entry((uid, channel)).or_default();
        *seq = read_to.max(*seq);
    }
}

/// Returns the uids that were added or removed.
fn change_set(set: &mut BTreeSet<Name>, change: Edit, mut uids: Vec<Name>) -> Vec<Name> {
    match change {
        Edit::Add => uids.retain(|uid| set.insert(uid.clone())),
        Edit::Remove => uids.retain(|uid| set.remove(uid)),
        Edit::Clear => return Vec::from_iter(std::mem::take(set)),
    }
    uids
}

#[cfg(test)]
mod tests;
