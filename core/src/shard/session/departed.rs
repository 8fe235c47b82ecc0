//! Master sessions that have just closed. Their presence owner counts them as online until it learns
//! of that, so messages already on their way must raise `msg.offline` here.

use std::collections::VecDeque;

use crate::{
    model::{
        id::{ConnId, Name},
        message::SharedMessage,
    },
    shard::{context::Context, task::Task},
    util::map::{Map, Set},
};

/// Longer than a push is queued or retransmitted.
const RETENTION_MS: u64 = 30_000;
const COUNT_MAX: usize = 65_536;

#[derive(Default)]
pub(crate) struct Departed {
    /// The uid, and the IDs of the messages already reported.
    sessions: Map<ConnId, (Name, Set<i64>)>,
    expiries: VecDeque<(u64, ConnId)>,
}

impl Departed {
    pub(super) fn insert(&mut self, conn: ConnId, uid: Name, now_ms: u64) {
        self.sessions.insert(conn, (uid, Set::default()));
        self.expiries.push_back((now_ms + RETENTION_MS, conn));
        self.expire(now_ms);
    }

    pub(super) fn expire(&mut self, now_ms: u64) {
        while let Some(&(due_ms, conn)) = self.expiries.front()
            && (due_ms <= now_ms || self.expiries.len() > COUNT_MAX)
        {
            self.expiries.pop_front();
            self.sessions.swap_remove(&conn);
        }
    }

    /// Handles a push to a connection that no longer exists.
    #[cold]
    pub(super) fn on_push(&self, ctx: &mut Context, conn: ConnId, message: &SharedMessage) {
        if let Some((uid, reported)) = self.sessions.get(&conn)
            && message.is_stored()
            && !reported.contains(&message.id)
        {
            let (uid, messages) = (uid.clone(), vec![message.clone()]);
            ctx.tasks.push_back(Task::Unacknowledged { uid, messages, lost: Some(conn) });
        }
    }

    /// Removes the messages that were already reported for `conn`, and records the others.
    pub(crate) fn deduplicate(&mut self, conn: ConnId, messages: &mut Vec<SharedMessage>) {
        if let Some((_, reported)) = self.sessions.get_mut(&conn) {
            messages.retain(|message| reported.insert(message.id));
        }
    }
}
