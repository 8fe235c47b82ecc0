//! Keeps change events from being lost with their leader
//! (docs/reference/client-protocol.md#change-events).
//!
//! A leader merges events and sends them after the commit, so it can fail in between. Clients would
//! then show the old state until their next sync. Followers do not learn which events were sent, but
//! a repeated one does no harm. So every replica keeps the latest, and a new leader repeats them all.

use std::collections::VecDeque;

use super::ApplyContext;
use crate::shard::task::{NotificationTask, Task};

/// Longer than a failover takes.
const AGE_MAX_MS: u64 = 10_000;
/// Per Raft group. The newest are the likeliest to be unsent.
const COUNT_MAX: usize = 1_024;

/// The notifications of the entries that a replica has applied last, oldest first.
#[derive(Debug, Default)]
pub(crate) struct RecentNotifications(VecDeque<Recent>);

#[derive(Debug)]
struct Recent {
    task: NotificationTask,
    expires_ms: u64,
}

impl RecentNotifications {
    fn push(&mut self, task: NotificationTask, now_ms: u64) {
        while self.0.pop_front_if(|first| first.expires_ms < now_ms).is_some() {}
        if self.0.len() == COUNT_MAX {
            self.0.pop_front();
        }
        self.0.push_back(Recent { task, expires_ms: now_ms + AGE_MAX_MS });
    }

    /// What a new leader repeats.
    pub(crate) fn tasks(&self, now_ms: u64) -> impl Iterator<Item = Task> {
        let current = self.0.iter().filter(move |recent| now_ms <= recent.expires_ms);
        current.map(|recent| Task::Notify(recent.task.clone()))
    }
}

impl ApplyContext<'_> {
    /// Sends a change event if this replica leads, and again if it soon becomes the leader.
    pub(crate) fn notify(&mut self, task: NotificationTask) {
        if self.ctx.routing.has_peers() {
            self.replica.notifications.push(task.clone(), self.ctx.now.mono_ms);
        }
        if self.ctx.leads(self.position.raft_group) {
            self.ctx.tasks.push_back(Task::Notify(task));
        }
    }
}
