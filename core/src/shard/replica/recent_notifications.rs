//! Keeps change events from being lost with their leader
//! (docs/reference/client-protocol.md#change-events).
//!
//! A leader merges events and sends them after the commit, so it can fail in between. Clients would
//! then show the old state until their next sync. Followers do not learn which events were sent, but
//! a repeated one does no harm. So every replica keeps the latest, and a new leader repeats them all.

use std::collections::VecDeque;

use super::ApplyContext;
use crate::shard::{
    routing::RETENTION_MS,
    task::{NotificationTask, Task},
};

/// How far the oldest entry may precede the newest. Merging delays an event by half a second. A
/// longer span adds reads to a takeover, and makes a busy channel's push exceed its limits.
const SPAN_MS: i64 = 2_000;
/// Per Raft group. The newest are the likeliest to be unsent.
const COUNT_MAX: usize = 1_024;

/// The notifications of the entries that a replica has applied last.
#[derive(Debug, Default)]
pub(crate) struct RecentNotifications {
    /// Oldest first.
    queue: VecDeque<Recent>,
    /// From then on, none is repeated (`Now::mono_ms`).
    expires_ms: u64,
}

#[derive(Debug)]
struct Recent {
    task: NotificationTask,
    /// The entry's own time, because a leader's last entries may be applied only after the election.
    time_ms: i64,
}

impl RecentNotifications {
    fn push(&mut self, recent: Recent, now_ms: u64) {
        let is_old = |first: &mut Recent| first.time_ms.saturating_add(SPAN_MS) < recent.time_ms;
        while self.queue.pop_front_if(is_old).is_some() {}
        if self.queue.len() == COUNT_MAX {
            self.queue.pop_front();
        }
        self.queue.push_back(recent);
        self.expires_ms = now_ms + RETENTION_MS;
    }

    /// What a new leader repeats.
    pub(crate) fn tasks(&self, now_ms: u64) -> impl Iterator<Item = Task> {
        let queue = (now_ms < self.expires_ms).then_some(&self.queue);
        queue.into_iter().flatten().map(|recent| Task::Notify(recent.task.clone()))
    }
}

impl ApplyContext<'_> {
    /// Sends a change event if this replica leads, and again if it soon becomes the leader.
    pub(crate) fn notify(&mut self, task: NotificationTask) {
        if self.ctx.routing.has_peers() {
            let recent = Recent { task: task.clone(), time_ms: self.position.time_ms };
            self.replica.notifications.push(recent, self.ctx.now.mono_ms);
        }
        if self.ctx.leads(self.position.raft_group) {
            self.ctx.tasks.push_back(Task::Notify(task));
        }
    }
}
