//! Requests for a user's total unread count (`cache/user/unread.rs`).

use std::sync::Arc;

use crate::{
    envelope::ShardRequest,
    id::{ChannelId, Name},
    request::Reply,
    row::ConversationEnd,
    shard::{Shard, presence::UserSession, routing::Caller, store::user::Moment},
};

impl Shard {
    /// Returns the cached count, updated for the `new` message.
    pub(super) fn read_unread(
        &mut self,
        (caller, request): (Caller, &Arc<ShardRequest>),
        uid: &Name,
        new: Option<&(ChannelId, u64)>,
    ) {
        let moment = self.moment_of(uid);
        self.answer_from_user((caller, request), uid, |user| {
            Reply::Unread(user.unread(moment, new))
        });
    }

    /// Caches a count computed by the API, unless a master session has since started: an online
    /// user gets no offline events to keep the count current.
    pub(super) fn keep_unread(
        &mut self,
        (caller, request): (Caller, &Arc<ShardRequest>),
        uid: &Name,
        ends: Vec<ConversationEnd>,
    ) {
        let moment = self.moment_of(uid);
        if self.look_at_user((caller, request), uid, |_| ()).is_none() {
            return;
        }
        let sessions = self.presence.sessions_of(&self.ctx, uid);
        if sessions.is_some_and(|sessions| !sessions.iter().any(UserSession::is_master)) {
            self.store.change_user(uid, |user| user.keep_unread(moment, ends));
        }
        self.ctx.reply(caller, Reply::Done);
    }

    fn moment_of(&self, uid: &Name) -> Moment {
        (self.ctx.now.mono_ms, self.ctx.routing.term_of(self.ctx.slot_of(uid)))
    }
}
