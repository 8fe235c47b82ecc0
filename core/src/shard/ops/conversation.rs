//! Conversations and unread counts (docs/reference/http-api.md#conversations).

use std::sync::Arc;

use super::{
    check_lease, outbox,
    table::{Incoming, commands, requests},
};
use crate::{
    entry::{Command, ConversationAction, ConversationChange},
    model::{
        id::{ChannelId, Name},
        row::{SummaryQuery, UnreadRange},
    },
    release::format,
    request::Reply,
    shard::{
        Shard,
        cache::{ConversationQuery, SummaryUse, user::UnreadStamp},
        presence::UserSession,
        replica::ApplyContext,
        routing::Caller,
        task::NotificationTask,
    },
};

requests! {
    Conversations { uid } => {
        size: 0,
        adds_data: false,
        serve: |shard, Incoming { caller, .. }| shard.read_conversations(caller, uid, None),
    }
    NamedConversations { uid, channels } => {
        format: format::RELEASE_0_6,
        size: channels.iter().map(|channel| 12 + channel.id.len()).sum(),
        adds_data: false,
        serve: |shard, Incoming { caller, .. }| {
            shard.read_conversations(caller, uid, Some(channels.into()));
        },
    }
    StoredConversation { uid, channel } => {
        format: format::RELEASE_0_6,
        size: 0,
        adds_data: false,
        serve: |shard, incoming| {
            shard.reply_from_user(incoming, &uid, |user| {
                let row = user.stored_conversation(&channel).map(|row| (channel.clone(), row));
                Reply::Conversations(Vec::from_iter(row))
            });
        },
    }
    Summaries { uid, items } => {
        size: items.iter().map(|item| 64 + item.channel.id.len()).sum(),
        adds_data: false,
        serve: |shard, Incoming { caller, .. }| shard.read_summaries(caller, uid, items),
    }
    CachedSummaries { uid, items } => {
        size: items.iter().map(|item| 64 + item.channel.id.len()).sum(),
        adds_data: false,
        serve: |shard, Incoming { caller, .. }| {
            let usage = SummaryUse::Backend;
            shard.cache.cached_summaries(&mut shard.ctx, caller, &uid, &items, &usage);
        },
    }
    ReadTo { uid, channel, seq } => {
        size: 0,
        adds_data: false,
        serve: |shard, Incoming { caller, .. }| {
            let action = ConversationAction::ReadTo { read_to: seq };
            shard.change_conversation(caller, uid, channel, action);
        },
    }
    DeleteConversation { uid, channel, seq } => {
        size: 0,
        adds_data: false,
        serve: |shard, Incoming { caller, .. }| {
            shard.change_conversation(caller, uid, channel, ConversationAction::DeleteTo { seq });
        },
    }
    Unread { uid, new } => {
        size: 0,
        adds_data: false,
        serve: |shard, incoming| shard.read_unread(incoming, &uid, new.as_ref()),
    }
    CacheUnread { uid, ends } => {
        size: ends.iter().map(|end| 40 + end.channel.id.len()).sum(),
        adds_data: false,
        serve: |shard, incoming| shard.cache_unread(incoming, &uid, ends),
    }
    InvalidateUnread { uid } => {
        size: 0,
        adds_data: false,
        serve: |shard, incoming| {
            shard.reply_from_user(incoming, &uid, |user| {
                user.invalidate_unread();
                Reply::Done
            });
        },
    }
    OwnMessage { uid, channel, seq } => {
        size: uid.len() + channel.id.len(),
        adds_data: false,
        serve: |shard, Incoming { caller, .. }| {
            let raft_group = shard.ctx.raft_group_of(&uid);
            if check_lease(&mut shard.ctx, caller, raft_group) {
                shard.cache.change_user(&uid, |user| user.count_own_message(channel, seq));
                shard.ctx.reply(caller, Reply::Done);
            }
        },
    }
    ReadPosition { uid, channel } => {
        size: 0,
        adds_data: false,
        serve: |shard, incoming| {
            shard.reply_from_user(incoming, &uid, |user| Reply::LastSeq(user.read_position(&channel)));
        },
    }
}

commands! {
    Conversation(change) => {
        size: change.size(),
        reads: |need| outbox::row_of(change).into_iter().for_each(need),
        apply: |state| outbox::apply_change(state, &change),
    }
}

impl Shard {
    fn read_conversations(&mut self, caller: Caller, uid: Name, only: Option<Arc<[ChannelId]>>) {
        let raft_group = self.ctx.raft_group_of(&uid);
        if check_lease(&mut self.ctx, caller, raft_group) {
            self.cache.read_conversations(&mut self.ctx, caller, ConversationQuery { uid, only });
        }
    }

    /// Reads a user's conversation summaries for channels in one Raft group.
    fn read_summaries(&mut self, caller: Caller, uid: Name, items: Vec<SummaryQuery>) {
        let ctx = &mut self.ctx;
        let Some(first) = items.first() else {
            return ctx.reply(caller, Reply::Summaries(Vec::new()));
        };
        let raft_group = first.channel.raft_group(ctx.settings.raft_group_count);
        if check_lease(ctx, caller, raft_group) {
            self.cache.read_summaries(ctx, caller, raft_group, uid, items, SummaryUse::Backend);
        }
    }

    fn change_conversation(
        &mut self,
        caller: Caller,
        uid: Name,
        channel: ChannelId,
        action: ConversationAction,
    ) {
        let id = uid.clone();
        let change = ConversationChange { uid, channel, action };
        self.propose_for(caller, &id, vec![Command::Conversation(change.into())]);
    }

    /// Returns the cached count, updated for the `new` message.
    fn read_unread(&mut self, incoming: Incoming<'_>, uid: &Name, new: Option<&(ChannelId, u64)>) {
        let stamp = self.unread_stamp(uid);
        self.reply_from_user(incoming, uid, |user| Reply::Unread(user.unread(stamp, new)));
    }

    /// Caches a count computed by the API, unless a master session has since started: an online
    /// user gets no offline events to keep the count current.
    fn cache_unread(&mut self, incoming: Incoming<'_>, uid: &Name, ends: Vec<UnreadRange>) {
        let caller = incoming.caller;
        let stamp = self.unread_stamp(uid);
        if self.with_user(incoming, uid, |_| ()).is_none() {
            return;
        }
        let sessions = self.presence.sessions_of(&self.ctx, uid);
        if sessions.is_some_and(|sessions| !sessions.iter().any(UserSession::is_master)) {
            self.cache.change_user(uid, |user| user.cache_unread(stamp, ends));
        }
        self.ctx.reply(caller, Reply::Done);
    }

    fn unread_stamp(&self, uid: &Name) -> UnreadStamp {
        let ctx = &self.ctx;
        UnreadStamp {
            now_ms: ctx.now.mono_ms,
            term: ctx.routing.term_of(ctx.raft_group_of(uid)),
            has_gaps: ctx.seq_offset > 0,
        }
    }
}

pub(super) fn apply_conversation(state: &mut ApplyContext<'_>, change: &ConversationChange) {
    let time_ms = state.position.time_ms;
    let ApplyContext { cache, output, .. } = state;
    cache.change_user(&change.uid, |user| {
        user.change(&change.channel, change.action, time_ms, &mut output.rows);
    });
    if matches!(change.action, ConversationAction::Join { .. } | ConversationAction::Leave)
        && state.ctx.format >= format::RELEASE_0_6
    {
        let (uid, channel) = (change.uid.clone(), change.channel.clone());
        state.notify(NotificationTask::Membership { uid, channel });
    }
}
