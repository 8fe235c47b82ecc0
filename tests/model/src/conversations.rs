//! A reference model of conversations (docs/concepts/conversations.md). The single-node harness,
//! the cluster harness and the built binary are checked against it.

use std::collections::{BTreeMap, BTreeSet};

use jindou_core::model::{
    channel_info::kind,
    id::{ChannelId, Name},
};

/// A stored message. Its seq is its position in the channel, from 1.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    pub from: Name,
    pub client_msg_no: Name,
}

/// A user's stored conversation state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Row {
    pub read_to: u64,
    pub deleted_to: u64,
    /// The user is on the group's deny list, and does not see it.
    is_hidden: bool,
}

/// The parameters of a sync.
#[derive(Clone, Debug, Default)]
pub struct Query {
    /// The message limit per conversation.
    pub message_count: usize,
    pub is_unread_only: bool,
    /// The last seqs that the client has.
    pub known: BTreeMap<ChannelId, u64>,
    /// Channel types to omit, unless the channel is in `known`.
    pub excluded: Vec<u8>,
}

/// A conversation in a sync response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item {
    pub channel: ChannelId,
    pub read_to: u64,
    pub unread: u64,
    /// Newest first, with their seqs.
    pub recents: Vec<(u64, Message)>,
}

#[derive(Default)]
struct Channel {
    messages: Vec<Message>,
    members: BTreeSet<Name>,
    denied: BTreeSet<Name>,
}

/// Channels, and the conversations of all users.
#[derive(Default)]
pub struct Model {
    channels: BTreeMap<ChannelId, Channel>,
    rows: BTreeMap<(Name, ChannelId), Row>,
    /// Groups that users have left.
    left: BTreeSet<(Name, ChannelId)>,
}

impl Model {
    /// The last seq of a channel.
    pub fn last(&self, channel: &ChannelId) -> u64 {
        self.messages(channel).len() as u64
    }

    fn messages(&self, channel: &ChannelId) -> &[Message] {
        self.channels.get(channel).map_or(&[], |channel| &channel.messages)
    }

    /// The last seq that a user wrote itself.
    fn own_last(&self, uid: &str, channel: &ChannelId) -> u64 {
        let index = self.messages(channel).iter().rposition(|message| &*message.from == uid);
        index.map_or(0, |index| index as u64 + 1)
    }

    /// Whether a client of this user may write to a group.
    pub fn accepts(&self, uid: &str, group: &ChannelId) -> bool {
        self.channels
            .get(group)
            .is_some_and(|group| group.members.contains(uid) && !group.denied.contains(uid))
    }

    /// Stores a message and returns its seq. A person channel's first message creates both
    /// conversations.
    pub fn send(&mut self, from: &str, channel: &ChannelId, client_msg_no: &str) -> u64 {
        let message = Message { from: from.into(), client_msg_no: client_msg_no.into() };
        let messages = &mut self.channels.entry(channel.clone()).or_default().messages;
        messages.push(message);
        let seq = messages.len() as u64;
        if channel.kind == kind::PERSON
            && seq == 1
            && let Some((one, other)) = channel.id.split_once('@')
        {
            for uid in BTreeSet::from([one, other]) {
                self.open(uid, channel, if uid == from { seq } else { 0 });
            }
        }
        seq
    }

    fn touch(&mut self, uid: &str, channel: &ChannelId, change: impl FnOnce(&mut Row)) {
        change(self.rows.entry((uid.into(), channel.clone())).or_default());
    }

    /// Creates a conversation if it does not exist.
    pub fn open(&mut self, uid: &str, channel: &ChannelId, read_to: u64) {
        if self.row(uid, channel).is_none() {
            self.touch(uid, channel, |row| row.read_to = read_to);
        }
    }

    /// Whether the channel is a group that the user is not a member of.
    pub fn is_outsider(&self, uid: &str, channel: &ChannelId) -> bool {
        channel.kind != 1 && self.channels.get(channel).is_none_or(|c| !c.members.contains(uid))
    }

    /// Advances the read position to `seq`, unless the user has left.
    pub fn read_to(&mut self, uid: &str, channel: &ChannelId, seq: u64) {
        let has_left = self.left.contains(&(uid.into(), channel.clone()));
        if !has_left && seq > self.row(uid, channel).map_or(0, |row| row.read_to) {
            self.touch(uid, channel, |row| row.read_to = seq);
        }
    }

    /// Permanently hides messages up to `seq`.
    pub fn delete(&mut self, uid: &str, channel: &ChannelId, seq: u64) {
        if seq > 0 && self.row(uid, channel).is_some() {
            self.touch(uid, channel, |row| row.deleted_to = seq.max(row.deleted_to));
        }
    }

    /// Adds a member, with all existing messages read. Has no effect on an existing member.
    pub fn add(&mut self, uid: &str, group: &ChannelId) {
        if self.channels.entry(group.clone()).or_default().members.insert(uid.into()) {
            let last = self.last(group);
            self.left.remove(&(uid.into(), group.clone()));
            self.touch(uid, group, |row| (row.read_to, row.is_hidden) = (last, false));
        }
    }

    /// Removes a member and their conversation.
    pub fn remove(&mut self, uid: &str, group: &ChannelId) {
        self.channels.entry(group.clone()).or_default().members.remove(uid);
        self.rows.remove(&(uid.into(), group.clone()));
        self.left.insert((uid.into(), group.clone()));
    }

    /// Makes one user the only member.
    pub fn reset(&mut self, uid: &str, group: &ChannelId) {
        self.remove_all_but(Some(uid), group);
        self.add(uid, group);
    }

    /// Removes all members except `uid`.
    pub fn remove_all_but(&mut self, uid: Option<&str>, group: &ChannelId) {
        let members = self.channels.entry(group.clone()).or_default().members.clone();
        for member in members.iter().filter(|member| Some(&***member) != uid) {
            self.remove(member, group);
        }
    }

    /// Adds a user to the deny list, which hides the conversation.
    pub fn deny(&mut self, uid: &str, group: &ChannelId) {
        self.channels.entry(group.clone()).or_default().denied.insert(uid.into());
        if self.row(uid, group).is_some() {
            self.touch(uid, group, |row| row.is_hidden = true);
        }
    }

    /// Removes a user from the deny list, which restores the conversation.
    pub fn undeny(&mut self, uid: &str, group: &ChannelId) {
        let channel = self.channels.entry(group.clone()).or_default();
        channel.denied.remove(uid);
        let is_member = channel.members.contains(uid);
        if self.row(uid, group).is_some_and(|row| row.is_hidden) {
            self.touch(uid, group, |row| row.is_hidden = false);
        } else if is_member {
            self.open(uid, group, self.last(group));
        }
    }

    /// A conversation's stored state.
    pub fn row(&self, uid: &str, channel: &ChannelId) -> Option<Row> {
        self.rows.get(&(uid.into(), channel.clone())).copied()
    }

    /// (read_to, deleted_to) of every conversation, by user and channel.
    pub fn rows(&self) -> BTreeMap<(Name, ChannelId), (u64, u64)> {
        let rows = self.rows.iter();
        rows.map(|(key, row)| (key.clone(), (row.read_to, row.deleted_to))).collect()
    }

    /// The conversations that a user sees, by channel.
    pub fn conversations(&self, uid: &str) -> Vec<(&ChannelId, Row)> {
        let rows = self.rows.iter().filter(|((of, _), row)| &**of == uid && !row.is_hidden);
        rows.map(|((_, channel), row)| (channel, *row)).collect()
    }

    /// A user's unread count. Sending a message marks it and all earlier ones as read.
    pub fn unread(&self, uid: &str, channel: &ChannelId) -> u64 {
        self.last(channel) - self.read_position(uid, channel)
    }

    fn read_position(&self, uid: &str, channel: &ChannelId) -> u64 {
        let row = self.row(uid, channel).unwrap_or_default();
        // Deleted messages count as read.
        row.read_to.max(row.deleted_to).max(self.own_last(uid, channel))
    }

    /// The sync response, sorted by channel: conversations with messages above both the deletion
    /// mark and the known or read position.
    pub fn sync(&self, uid: &str, query: &Query) -> Vec<Item> {
        let shown = self.conversations(uid).into_iter().filter_map(|(channel, row)| {
            let known = query.known.get(channel);
            if query.excluded.contains(&channel.kind) && known.is_none() {
                return None;
            }
            let read_to = if query.is_unread_only { row.read_to } else { 0 };
            let known = known.copied().filter(|seq| *seq > 0);
            let after = known.unwrap_or(read_to).max(row.deleted_to);
            let above = (1..).zip(self.messages(channel)).filter(|(seq, _)| *seq > after);
            let recents: Vec<_> = above.map(|(seq, message)| (seq, message.clone())).collect();
            let recents: Vec<_> = recents.into_iter().rev().take(query.message_count).collect();
            (!recents.is_empty()).then(|| Item {
                channel: channel.clone(),
                read_to: self.read_position(uid, channel),
                unread: self.unread(uid, channel),
                recents,
            })
        });
        shown.collect()
    }
}
