//! Channels: flags, members, and deny and allow lists (docs/reference/http-api.md#channels). A list
//! change also updates conversations (docs/concepts/conversations.md).

use super::{
    outbox::push_to_outbox,
    permit::revoke_permits,
    room::close_if_disbanded,
    table::{Incoming, commands, requests},
    uids_size,
};
use crate::{
    entry::{Command, ConversationAction, ConversationChange},
    model::{
        channel_info::{ChannelInfo, Flag, List, ListChange, kind},
        erasure::{ErasureCommand, ErasureStep},
        id::{ChannelId, Name, person_channel},
        row::Row,
    },
    release::format,
    request::{Failure, Reply},
    shard::{
        Shard,
        cache::StateCache,
        context::Context,
        replica::{ApplyContext, Replica, RowKey},
        routing::Caller,
        task::NotificationTask,
    },
};

requests! {
    WriteChannel { channel, info, reset, members } => {
        size: uids_size(members),
        adds_data: !members.is_empty(),
        serve: |shard, Incoming { caller, .. }| {
            let mut commands = vec![Command::SetInfo { channel: channel.clone(), info }];
            commands.extend(membership_command(&channel, reset, members));
            shard.propose_flags(caller, &channel.id, commands);
        },
    }
    SetFlag { channel, flag, value } => {
        format: flag_format(*flag),
        size: 0,
        adds_data: false,
        serve: |shard, Incoming { caller, .. }| {
            let id = channel.id.clone();
            shard.propose_flags(caller, &id, vec![Command::SetFlag { channel, flag, value }]);
        },
    }
    Disband { channel } => {
        size: 0,
        adds_data: false,
        serve: |shard, Incoming { caller, .. }| {
            let id = channel.id.clone();
            shard.propose_for(caller, &id, vec![Command::Disband { channel }]);
        },
    }
    ChangeList { channel, list, change, uids } => {
        size: uids_size(uids),
        adds_data: {
            let adds = matches!(change, ListChange::Add | ListChange::Set);
            adds && *list != List::Deny && !uids.is_empty()
        },
        serve: |shard, Incoming { caller, .. }| {
            let command = list_command(&channel, list, change, uids);
            shard.propose_for(caller, &channel.id, vec![command]);
        },
    }
    ReadInfo { channel } => {
        size: 0,
        adds_data: false,
        serve: |shard, incoming| {
            shard.reply_from_channel(incoming, &channel, |channel| Reply::Info(channel.info));
        },
    }
    ReadList { channel, list } => {
        size: 0,
        adds_data: false,
        serve: |shard, incoming| shard.read_list(incoming, &channel, list),
    }
    ReadRecipients { channel } => {
        size: 0,
        adds_data: false,
        serve: |shard, incoming| shard.read_recipients(incoming, &channel),
    }
}

commands! {
    SetInfo { channel, info } => {
        size: 96,
        reads: |need| need(RowKey::Channel(channel)),
        apply: |state| set_info(state, channel, info),
    }
    SetFlag { channel, flag, value } => {
        format: flag_format(*flag),
        size: 96,
        reads: |need| need(RowKey::Channel(channel)),
        apply: |state| {
            let info = state.cache.loaded_channel(&channel).map(|c| c.info().with(flag, value));
            set_info(state, channel, info);
        },
    }
    Disband { channel } => {
        size: 96,
        reads: |need| need(RowKey::Channel(channel)),
        apply: |state| disband(state, &channel),
    }
    ChangeList { channel, list, change, uids } => {
        size: 96 + uids_size(uids),
        users_changed: uids.len(),
        reads: |need| need(RowKey::Channel(channel)),
        apply: |state| change_list(state, &channel, list, change, uids),
    }
    ChangeListV3 { channel, list, change, uids } => {
        size: 96 + uids_size(uids),
        users_changed: uids.len(),
        reads: |need| need(RowKey::Channel(channel)),
        apply: |state| change_list_v3(state, &channel, list, change, &uids),
    }
    TrackMembers(channel) => {
        format: format::RELEASE_0_6,
        size: 96,
        reads: |need| need(RowKey::Channel(channel)),
        apply: |state| {
            if !is_tracked(state.cache, &channel) {
                summarize_members(state, &channel);
            }
        },
    }
}

impl Shard {
    /// A user's ban closes their sessions, so it waits until all of them are known.
    fn propose_flags(&mut self, caller: Caller, id: &Name, commands: Vec<Command>) {
        if commands.iter().any(|command| self.overtakes_erasure(command)) {
            // The requester retries.
            return self.ctx.reply(caller, Reply::Failed(Failure::NoLeader));
        }
        let bans_user = commands.iter().any(|command| banned_user(command).is_some());
        if !bans_user || self.check_presence_complete(caller, id) {
            self.propose_for(caller, id, commands);
        }
    }

    /// Starts to track a group's members, before a command changes them.
    pub(super) fn track_members(&mut self, commands: &mut Vec<Command>) {
        if self.ctx.format >= format::RELEASE_0_6
            && let Some(group) = commands.iter().find_map(group_changed_by)
            && !is_tracked(&mut self.cache, group)
        {
            commands.insert(0, Command::TrackMembers(Box::new(group.clone())));
        }
    }

    fn read_list(&mut self, incoming: Incoming<'_>, channel: &ChannelId, list: List) {
        self.reply_from_channel(incoming, channel, |channel| {
            let list = channel.list(list).into_iter().flatten();
            Reply::List(list.map(|(uid, ms)| (uid.clone(), *ms)).collect())
        });
    }

    fn read_recipients(&mut self, incoming: Incoming<'_>, channel: &ChannelId) {
        self.reply_from_channel(incoming, channel, |channel| {
            Reply::List(channel.recipients().into_iter().map(|uid| (uid, 0)).collect())
        });
    }
}

/// Builds the command that adds members. With `reset`, they replace the existing members.
fn membership_command(channel: &ChannelId, reset: bool, members: Vec<Name>) -> Option<Command> {
    let change = match (reset, members.is_empty()) {
        (false, true) => return None,
        (false, false) => ListChange::Add,
        (true, true) => ListChange::Clear,
        // Members that remain keep their conversations.
        (true, false) => ListChange::Set,
    };
    Some(list_command(channel, List::Members, change, members))
}

/// Builds the command for one list change.
fn list_command(channel: &ChannelId, list: List, change: ListChange, uids: Vec<Name>) -> Command {
    let channel = channel.clone();
    if matches!(list, List::Members | List::Deny) {
        Command::ChangeListV3 { channel, list, change, uids }
    } else {
        Command::ChangeList { channel, list, change, uids }
    }
}

/// The group whose members a command changes. An import is left out, because it changes millions.
fn group_changed_by(command: &Command) -> Option<&ChannelId> {
    let channel = if let Command::ChangeListV3 { channel, list: List::Members, .. } = command {
        channel
    } else if let Command::Erasure(erasure) = command
        && let ErasureCommand::Step(_, step) = &**erasure
        && let ErasureStep::Unlist { channel, list: List::Members, .. } = step
    {
        channel
    } else {
        return None;
    };
    (channel.kind == kind::GROUP && channel.command_base().is_none()).then_some(channel)
}

fn is_tracked(cache: &mut StateCache, channel: &ChannelId) -> bool {
    cache.loaded_channel(channel).is_some_and(|channel| channel.history().members.is_tracked())
}

fn summarize_members(state: &mut ApplyContext<'_>, id: &ChannelId) {
    let stamp = state.cache.change_channel(id, |channel| {
        channel.summarize_members(&mut state.output.rows);
        channel.history().sync_stamp()
    });
    state.cache.set_sync_stamp(id, stamp.unwrap_or_default());
}

/// Reports the members that have joined or left in the entry's rows from `first_row` on.
pub(super) fn on_list_changed(state: &mut ApplyContext<'_>, channel: &ChannelId, first_row: usize) {
    let rows = state.output.rows.get(first_row..).unwrap_or_default();
    let has_changed =
        rows.iter().any(|row| matches!(row, Row::ListItem { list: List::Members, .. }));
    if has_changed && is_tracked(state.cache, channel) {
        summarize_members(state, channel);
        state.notify(NotificationTask::members_of(channel));
    }
}

/// The user whom a command bans from logging in.
pub(in crate::shard) fn banned_user(command: &Command) -> Option<&Name> {
    let (Command::SetFlag { channel, flag: Flag::Ban, value: true }
    | Command::SetInfo { channel, info: Some(ChannelInfo { ban: true, .. }) }) = command
    else {
        return None;
    };
    (channel.kind == kind::PERSON).then_some(&channel.id)
}

fn flag_format(flag: Flag) -> u8 {
    match flag {
        Flag::Ban | Flag::Disband | Flag::SendBan => format::RELEASED,
        Flag::Large | Flag::AllowStranger => format::RELEASE_0_6,
    }
}

/// Sets a channel's flags. `None` creates the channel if needed and leaves existing flags
/// unchanged.
fn set_info(state: &mut ApplyContext<'_>, channel: ChannelId, info: Option<ChannelInfo>) {
    let time_ms = state.position.time_ms;
    let ApplyContext { cache, output, .. } = state;
    cache.change_channel(&channel, |channel| {
        let info = match (info, channel.info) {
            (Some(info), _) => info,
            (None, Some(_)) => return,
            (None, None) => ChannelInfo::default(),
        };
        channel.set_info(info, time_ms, &mut output.rows);
    });
    close_if_disbanded(state, &channel);
    if channel.kind == kind::PERSON {
        state.output.session_updates.flags_changed.push(channel);
    }
}

fn disband(state: &mut ApplyContext<'_>, channel: &ChannelId) {
    let time_ms = state.position.time_ms;
    let ApplyContext { cache, output, .. } = state;
    cache.change_channel(channel, |channel| {
        if let Some(info) = channel.info {
            channel.set_info(ChannelInfo { disband: true, ..info }, time_ms, &mut output.rows);
        }
    });
    close_if_disbanded(state, channel);
}

/// Changes the member or deny list, and updates the conversations of added and removed users.
fn change_list_v3(
    state: &mut ApplyContext<'_>,
    channel: &ChannelId,
    list: List,
    change: ListChange,
    uids: &[Name],
) {
    revoke_permits(state, channel, list, change, uids);
    let time_ms = state.position.time_ms;
    let ApplyContext { ctx, cache, replica, output, .. } = state;
    freeze_recipients(ctx, cache, replica, channel);
    let (mut actions, first_row) = (Vec::new(), output.rows.len());
    cache.change_channel(channel, |channel| {
        let (removed, added) = channel.list_diff(list, change, uids);
        let rows = &mut output.rows;
        channel.change_list(list, ListChange::Remove, &removed, time_ms, rows);
        channel.change_list(list, ListChange::Add, &added, time_ms, rows);
        let read_to = channel.last_seq;
        match list {
            List::Members => {
                actions.extend(removed.into_iter().map(|u| (u, ConversationAction::Leave)));
                let join = ConversationAction::Join { read_to };
                actions.extend(added.into_iter().map(|u| (u, join)));
            }
            List::Deny => {
                for uid in removed {
                    actions.push((uid.clone(), ConversationAction::Show));
                    // Before format 3, denying a user deleted the conversation.
                    if channel.has_recipient(&uid) {
                        actions.push((uid, ConversationAction::OpenIfAbsent { read_to }));
                    }
                }
                actions.extend(added.into_iter().map(|u| (u, ConversationAction::Hide)));
            }
            List::Allow | List::Recipients => {}
        }
    });
    ctx.report_room_members(channel, output.rows.get(first_row..).unwrap_or_default());
    on_list_changed(state, channel, first_row);
    // The lists of a command channel are those of its base.
    let is_command = channel.command_base().is_some();
    if is_command || matches!(channel.kind, kind::PERSON | kind::LIVE) {
        return;
    }
    for (uid, action) in actions {
        let channel = channel.clone();
        push_to_outbox(state.ctx, state.output, ConversationChange { uid, channel, action });
    }
}

/// Changes a list. For member and deny lists, this has the semantics that predate
/// [`crate::entry::Command::ChangeListV3`].
fn change_list(
    state: &mut ApplyContext<'_>,
    channel: &ChannelId,
    list: List,
    change: ListChange,
    uids: Vec<Name>,
) {
    revoke_permits(state, channel, list, change, &uids);
    let time_ms = state.position.time_ms;
    let ApplyContext { ctx, cache, replica, output, .. } = state;
    freeze_recipients(ctx, cache, replica, channel);
    let mut last_seq = 0;
    cache.change_channel(channel, |channel| {
        last_seq = channel.last_seq;
        channel.change_list(list, change, &uids, time_ms, &mut output.rows);
    });
    let Some(action) = conversation_of_change(channel.kind, list, change, last_seq) else {
        return;
    };
    let personal = channel.kind == kind::PERSON;
    for uid in uids.into_iter().filter(|uid| !(personal && *uid == channel.id)) {
        let channel = if personal {
            ChannelId::new(person_channel(&channel.id, &uid), kind::PERSON)
        } else {
            channel.clone()
        };
        push_to_outbox(ctx, output, ConversationChange { uid, channel, action });
    }
}

/// Fixes the recipients of retained messages before the membership changes.
fn freeze_recipients(
    ctx: &Context,
    cache: &mut StateCache,
    replica: &mut Replica,
    channel: &ChannelId,
) {
    let members = || cache.loaded_channel(channel).map(|channel| channel.plan(&ctx.settings));
    replica.redelivery.freeze_recipients(channel, members);
}

/// The conversation update that [`change_list`] makes for each uid.
fn conversation_of_change(
    channel_kind: u8,
    list: List,
    change: ListChange,
    last_seq: u64,
) -> Option<ConversationAction> {
    match (channel_kind, list, change) {
        (kind::PERSON, List::Allow, ListChange::Add) => {
            Some(ConversationAction::OpenIfAbsent { read_to: 0 })
        }
        (kind::PERSON | kind::LIVE, _, _) | (_, _, ListChange::Clear) => None,
        (_, List::Members, ListChange::Add | ListChange::Set) => {
            Some(ConversationAction::Reopen { read_to: last_seq })
        }
        (_, List::Members, ListChange::Remove)
        | (_, List::Deny, ListChange::Add | ListChange::Set) => Some(ConversationAction::Remove),
        (_, List::Deny, ListChange::Remove) => {
            Some(ConversationAction::OpenIfAbsent { read_to: 0 })
        }
        (_, List::Allow | List::Recipients, _) => None,
    }
}
