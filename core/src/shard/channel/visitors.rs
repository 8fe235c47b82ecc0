//! Conversation creation for visitors, who are not members of their own channels.

use super::{Authorizer, WAITING_SENDS_MAX};
use crate::{
    entry::{Command, ConversationAction, ConversationChange},
    model::id::ChannelId,
    shard::{context::Context, replica::Waiter, task::Task},
};

impl Authorizer<'_> {
    /// Ensures that the visitor has a conversation. The channel's first message normally creates
    /// it, but channels written by 0.1.0 may have messages and no conversation.
    pub(super) fn open_for_visitor(&mut self, ctx: &mut Context, channel: &ChannelId) {
        let loaded = self.cache.loaded_channel(channel);
        let is_older = loaded.is_some_and(|channel| channel.last_seq > 0);
        if is_older && channel.command_base().is_none() {
            self.open_if_absent(ctx, channel);
        }
    }

    /// Creates the visitor's conversation if it is missing. The visitor is in its channel's Raft
    /// group and is loaded before proposing, because an entry that waits for rows blocks the whole
    /// group.
    pub(crate) fn open_if_absent(&mut self, ctx: &mut Context, channel: &ChannelId) {
        if self.cache.waiting_for_user(&channel.id) >= WAITING_SENDS_MAX {
            return;
        }
        let waiting = || Task::OpenForVisitor(channel.clone());
        let visitor = self.cache.user(ctx, &channel.id, waiting);
        if visitor.is_none_or(|visitor| visitor.has_conversation(channel)) {
            return;
        }
        let (uid, channel) = (channel.id.clone(), channel.clone());
        let raft_group = ctx.raft_group_of(&uid);
        let action = ConversationAction::OpenIfAbsent { read_to: 0 };
        let change = ConversationChange { uid, channel, action };
        // If the command is rejected, the next message retries.
        self.replicas.offer(
            ctx,
            raft_group,
            [(Command::Conversation(change.into()), Waiter::Detached)],
        );
    }
}
