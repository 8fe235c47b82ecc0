//! Applies changes to a channel's flags and lists, and to the conversations of the listed users
//! (docs/concepts/messages.md#conversations).

use super::{ApplyOutput, outbox::push_to_outbox};
use crate::{
    entry::{ConversationAction, ConversationChange},
    model::{
        channel_info::{ChannelInfo, List, ListChange, kind},
        id::{ChannelId, Name, RaftGroupId, person_channel},
        row::Row,
    },
    shard::{cache::StateCache, context::Context, replica::Replicas},
};

/// A list and the operation on it.
type Change = (List, ListChange);

impl Replicas {
    /// Changes the member or deny list, and updates the conversations of added and removed users.
    pub(super) fn revise_list(
        &mut self,
        ctx: &Context,
        cache: &mut StateCache,
        (raft_group, time_ms): (RaftGroupId, i64),
        channel: &ChannelId,
        ((list, change), uids): (Change, &[Name]),
        output: &mut ApplyOutput,
    ) {
        self.freeze_recipients(ctx, cache, raft_group, channel);
        let mut actions = Vec::new();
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
        // The lists of a command channel are those of its base.
        let is_command = channel.command_base().is_some();
        if is_command || matches!(channel.kind, kind::PERSON | kind::LIVE) {
            return;
        }
        for (uid, action) in actions {
            let channel = channel.clone();
            push_to_outbox(ctx, output, ConversationChange { uid, channel, action });
        }
    }

    /// Changes a list. For member and deny lists, this has the semantics that predate
    /// [`crate::entry::Command::ChangeListV3`].
    pub(super) fn change_list(
        &mut self,
        ctx: &Context,
        cache: &mut StateCache,
        (raft_group, time_ms): (RaftGroupId, i64),
        channel: &ChannelId,
        ((list, change), uids): (Change, Vec<Name>),
        output: &mut ApplyOutput,
    ) {
        self.freeze_recipients(ctx, cache, raft_group, channel);
        let mut last_seq = 0;
        cache.change_channel(channel, |channel| {
            last_seq = channel.last_seq;
            channel.change_list(list, change, &uids, time_ms, &mut output.rows);
        });
        let Some(action) = conversation_of_change(channel.kind, (list, change), last_seq) else {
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
        &mut self,
        ctx: &Context,
        cache: &mut StateCache,
        raft_group: RaftGroupId,
        channel: &ChannelId,
    ) {
        if let Some(state) = self.by_id.get_mut(&raft_group) {
            let members =
                || cache.loaded_channel(channel).map(|channel| channel.plan(&ctx.settings));
            state.redelivery.freeze_recipients(channel, members);
        }
    }
}

/// Sets a channel's flags. `None` creates the channel if needed and leaves existing flags
/// unchanged.
pub(super) fn set_info(
    cache: &mut StateCache,
    (channel, info): (ChannelId, Option<ChannelInfo>),
    time_ms: i64,
    output: &mut ApplyOutput,
) {
    cache.change_channel(&channel, |channel| {
        let info = match (info, channel.info) {
            (Some(info), _) => info,
            (None, Some(_)) => return,
            (None, None) => ChannelInfo::default(),
        };
        channel.set_info(info, time_ms, &mut output.rows);
    });
    if channel.kind == kind::PERSON {
        output.session_updates.flags_changed.push(channel);
    }
}

pub(super) fn disband(
    cache: &mut StateCache,
    channel: &ChannelId,
    time_ms: i64,
    rows: &mut Vec<Row>,
) {
    cache.change_channel(channel, |channel| {
        if let Some(info) = channel.info {
            channel.set_info(ChannelInfo { disband: true, ..info }, time_ms, rows);
        }
    });
}

/// The conversation update that [`Replicas::change_list`] makes for each uid.
fn conversation_of_change(
    channel_kind: u8,
    (list, change): Change,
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
