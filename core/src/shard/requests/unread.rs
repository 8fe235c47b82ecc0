//! Requests for a user's total unread count (`cache/user/unread.rs`).

use std::sync::Arc;

use crate::{
    model::{
        id::{ChannelId, Name},
        row::UnreadRange,
    },
    peer::envelope::ShardRequest,
    request::Reply,
    shard::{Shard, cache::user::UnreadStamp, presence::UserSession, routing::Caller},
};

impl Shard {
    /// Returns the cached count, updated for the `new` message.
    pub(super) fn read_unread(
        &mut self,
        (caller, request): (Caller, &Arc<ShardRequest>),
        uid: &Name,
        new: Option<&(ChannelId, u64)>,
    ) {
        let stamp = self.unread_stamp(uid);
        self.reply_from_user((caller, request), uid, |user| Reply::Unread(user.unread(stamp, new)));
    }

    /// Caches a count computed by the API, unless a master session has since started: an online
    /// user gets no offline events to keep the count current.
    pub(super) fn cache_unread(
        &mut self,
        (caller, request): (Caller, &Arc<ShardRequest>),
        uid: &Name,
        ends: Vec<UnreadRange>,
    ) {
        let stamp = self.unread_stamp(uid);
        if self.with_user((caller, request), uid, |_| ()).is_none() {
            return;
        }
        let sessions = self.presence.sessions_of(&self.ctx, uid);
        if sessions.is_some_and(|sessions| !sessions.iter().any(UserSession::is_master)) {
            self.cache.change_user(uid, |user| user.cache_unread(stamp, ends));
        }
        self.ctx.reply(caller, Reply::Done);
    }

    fn unread_stamp(&self, uid: &Name) -> UnreadStamp {
        (self.ctx.now.mono_ms, self.ctx.routing.term_of(self.ctx.raft_group_of(uid)))
    }
}
