//! Requests for channels, their lists and their messages (docs/reference/http-api.md#channels).

use std::sync::Arc;

use super::check_lease;
use crate::{
    entry::Command,
    model::{
        channel_info::{ChannelInfo, List, ListChange},
        id::{ChannelId, Name},
        import::Import,
    },
    peer::envelope::ShardRequest,
    request::Reply,
    shard::{Shard, cache::SeqRange, routing::Caller},
};

impl Shard {
    pub(super) fn write_channel(
        &mut self,
        caller: Caller,
        (channel, info): (ChannelId, Option<ChannelInfo>),
        (reset, members): (bool, Vec<Name>),
    ) {
        let mut commands = vec![Command::SetInfo { channel: channel.clone(), info }];
        commands.extend(membership_commands(self.ctx.format, &channel, reset, members));
        self.propose_for(caller, &channel.id, commands);
    }

    pub(super) fn disband(&mut self, caller: Caller, channel: ChannelId) {
        let id = channel.id.clone();
        self.propose_for(caller, &id, vec![Command::Disband { channel }]);
    }

    pub(super) fn change_list(
        &mut self,
        caller: Caller,
        channel: &ChannelId,
        list: List,
        change: (ListChange, Vec<Name>),
    ) {
        let command = list_command(self.ctx.format, channel, list, change);
        self.propose_for(caller, &channel.id, vec![command]);
    }

    pub(super) fn read_list(
        &mut self,
        incoming: (Caller, &Arc<ShardRequest>),
        channel: &ChannelId,
        list: List,
    ) {
        self.reply_from_channel(incoming, channel, |channel| {
            let list = channel.list(list).into_iter().flatten();
            Reply::List(list.map(|(uid, ms)| (uid.clone(), *ms)).collect())
        });
    }

    pub(super) fn read_recipients(
        &mut self,
        incoming: (Caller, &Arc<ShardRequest>),
        channel: &ChannelId,
    ) {
        self.reply_from_channel(incoming, channel, |channel| {
            Reply::List(channel.recipients().into_iter().map(|uid| (uid, 0)).collect())
        });
    }

    pub(super) fn read_messages(&mut self, caller: Caller, channel: ChannelId, window: SeqRange) {
        let ctx = &mut self.ctx;
        if check_lease(ctx, caller, channel.raft_group(ctx.settings.raft_group_count)) {
            self.cache.read_messages(ctx, caller, (channel, window));
        }
    }

    pub(super) fn import(&mut self, caller: Caller, import: Box<Import>) {
        let id = import.id().clone();
        self.propose_for(caller, &id, vec![Command::Import(import)]);
    }
}

/// Builds commands that add members, in a format that all nodes support. With `reset`, they replace
/// the existing members.
fn membership_commands(
    format: u8,
    channel: &ChannelId,
    reset: bool,
    members: Vec<Name>,
) -> Vec<Command> {
    let mut changes = Vec::new();
    if reset && (format < 3 || members.is_empty()) {
        changes.push((ListChange::Clear, Vec::new()));
    }
    if !members.is_empty() {
        // Members that remain keep their conversations.
        let is_set = reset && format >= 3;
        changes.push((if is_set { ListChange::Set } else { ListChange::Add }, members));
    }
    let command = |change| list_command(format, channel, List::Members, change);
    changes.into_iter().map(command).collect()
}

/// Builds the command for one list change.
fn list_command(
    format: u8,
    channel: &ChannelId,
    list: List,
    (change, uids): (ListChange, Vec<Name>),
) -> Command {
    let channel = channel.clone();
    if format >= 3 && matches!(list, List::Members | List::Deny) {
        Command::ChangeListV3 { channel, list, change, uids }
    } else {
        Command::ChangeList { channel, list, change, uids }
    }
}
