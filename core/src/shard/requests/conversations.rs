//! Requests for users' conversations and command cursors (docs/http-api.md#conversations).

use std::sync::Arc;

use super::reads_or_refuses;
use crate::{
    entry::{Command, ConversationAction, ConversationChange},
    envelope::ShardRequest,
    id::{ChannelId, Name},
    request::Reply,
    row::{Conversation, SummaryQuery},
    shard::{Shard, routing::Caller, store::user::User},
};

impl Shard {
    pub(super) fn read_conversations(&mut self, asked: (Caller, &Arc<ShardRequest>), uid: &Name) {
        // Nodes running 0.1.0 rely on this order to truncate lists.
        let is_sorted = self.ctx.format < 3;
        self.answer_from_user(asked, uid, |user| {
            let mut rows = user.conversations();
            if is_sorted {
                rows.sort_by(|a, b| Conversation::by_touch((&a.0, &a.1), (&b.0, &b.1)));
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
        let slot = first.channel.slot(ctx.settings.slot_count);
        if reads_or_refuses(ctx, caller, slot) {
            self.store.read_summaries(ctx, caller, (slot, uid, items));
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
        asked: (Caller, &Arc<ShardRequest>),
        uid: &Name,
    ) {
        self.answer_from_user(asked, uid, |user| {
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

    pub(super) fn ack_fetched(&mut self, asked: (Caller, &Arc<ShardRequest>), uid: Name) {
        let has_fetched = self.look_at_user(asked, &uid, |user| user.has_fetched());
        let id = uid.clone();
        self.change_if(asked.0, has_fetched, &id, Command::AckFetched { uid });
    }

    /// Advances a command cursor only if it exists (docs/messages.md#acknowledgements).
    pub(super) fn ack_command(
        &mut self,
        asked: (Caller, &Arc<ShardRequest>),
        uid: Name,
        channel: ChannelId,
        seq: u64,
    ) {
        let moves = |user: &mut User| user.reads_before(&channel, seq);
        let moves = self.look_at_user(asked, &uid, moves);
        let id = uid.clone();
        let action = ConversationAction::AckTo { read_to: seq };
        let change = ConversationChange { uid, channel, action };
        self.change_if(asked.0, moves, &id, Command::Conversation(change));
    }
}
