//! Requests for users' conversations and command cursors (docs/reference/http-api.md#conversations).

use std::sync::Arc;

use super::check_lease;
use crate::{
    entry::{Command, ConversationAction, ConversationChange},
    model::{
        id::{ChannelId, Name},
        row::{Conversation, SummaryQuery},
    },
    peer::envelope::ShardRequest,
    request::Reply,
    shard::{Shard, cache::user::User, routing::Caller},
};

impl Shard {
    pub(super) fn read_conversations(
        &mut self,
        incoming: (Caller, &Arc<ShardRequest>),
        uid: &Name,
    ) {
        // Nodes running 0.1.0 rely on this order to truncate lists.
        let is_sorted = self.ctx.format < 3;
        self.reply_from_user(incoming, uid, |user| {
            let mut rows = user.conversations();
            if is_sorted {
                rows.sort_by(|a, b| Conversation::by_recency((&a.0, &a.1), (&b.0, &b.1)));
            }
            Reply::Conversations(rows)
        });
    }

    /// Reads a user's conversation summaries for channels in one Raft group.
    pub(super) fn read_summaries(&mut self, caller: Caller, uid: Name, items: Vec<SummaryQuery>) {
        let ctx = &mut self.ctx;
        let Some(first) = items.first() else {
            return ctx.reply(caller, Reply::Summaries(Vec::new()));
        };
        let raft_group = first.channel.raft_group(ctx.settings.raft_group_count);
        if check_lease(ctx, caller, raft_group) {
            self.cache.read_summaries(ctx, caller, (raft_group, uid, items));
        }
    }

    pub(super) fn change_conversation(
        &mut self,
        caller: Caller,
        uid: Name,
        channel: ChannelId,
        action: ConversationAction,
    ) {
        let id = uid.clone();
        let change = ConversationChange { uid, channel, action };
        self.propose_for(caller, &id, vec![Command::Conversation(change)]);
    }

    pub(super) fn read_command_conversations(
        &mut self,
        incoming: (Caller, &Arc<ShardRequest>),
        uid: &Name,
    ) {
        self.reply_from_user(incoming, uid, |user| {
            Reply::Conversations(user.own_command_conversations())
        });
    }

    pub(super) fn mark_fetched(
        &mut self,
        caller: Caller,
        uid: Name,
        positions: Vec<(ChannelId, u64)>,
    ) {
        let id = uid.clone();
        self.propose_for(caller, &id, vec![Command::MarkFetched { uid, positions }]);
    }

    pub(super) fn ack_fetched(&mut self, incoming: (Caller, &Arc<ShardRequest>), uid: Name) {
        let has_fetched = self.with_user(incoming, &uid, |user| user.has_fetched());
        let id = uid.clone();
        self.propose_if(incoming.0, has_fetched, &id, Command::AckFetched { uid });
    }

    /// Advances a command cursor only if it exists (docs/concepts/messages.md#acknowledgements).
    pub(super) fn ack_command(
        &mut self,
        incoming: (Caller, &Arc<ShardRequest>),
        uid: Name,
        channel: ChannelId,
        seq: u64,
    ) {
        let moves = |user: &mut User| user.reads_before(&channel, seq);
        let moves = self.with_user(incoming, &uid, moves);
        let id = uid.clone();
        let action = ConversationAction::AckTo { read_to: seq };
        let change = ConversationChange { uid, channel, action };
        self.propose_if(incoming.0, moves, &id, Command::Conversation(change));
    }
}
