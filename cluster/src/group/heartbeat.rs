//! Heartbeats. An idle group sends nothing: the leader sends its commit index with later
//! entries, or in a single heartbeat after the last commit.

use std::{cell::Cell, rc::Rc, time::Duration};

use openraft::{Instant as _, async_runtime::watch::WatchReceiver};

use crate::{
    adapter::runtime::{Instant, spawn},
    group::Group,
};

/// A leader announces its commit index once it has been unchanged for this long.
const COMMIT_ANNOUNCE_DELAY: Duration = Duration::from_millis(200);

/// Decides when a leader announces its commit index.
pub(super) struct CommitAnnouncer {
    /// The commit index, and when it last changed.
    committed: Cell<(Option<u64>, Instant)>,
    announced: Cell<Option<u64>>,
}

impl CommitAnnouncer {
    pub(super) fn new(now: Instant) -> Self {
        Self { committed: Cell::new((None, now)), announced: Cell::new(None) }
    }

    /// This replica is not the leader.
    pub(super) fn reset(&self) {
        self.announced.set(None);
    }

    /// Returns whether to announce `index` now.
    fn poll(&self, index: Option<u64>, now: Instant) -> bool {
        let (before, since) = self.committed.get();
        if index != before {
            self.committed.set((index, now));
            return false;
        }
        now >= since + COMMIT_ANNOUNCE_DELAY && self.announced.replace(index) != index
    }
}

impl Group {
    /// Announces the commit index once it has been stable for a while. The exact timing does not
    /// matter.
    pub(super) fn tick_commit(self: &Rc<Self>) {
        let now = Instant::now();
        let index = {
            let data = self.raft().data_metrics();
            let data = data.borrow_watched();
            data.cluster_committed.map(|committed| committed.index)
        };
        if self.commit_announcer.poll(index, now) {
            self.heartbeat();
        }
    }

    /// Sends a heartbeat with the commit index to all replicas.
    fn heartbeat(self: &Rc<Self>) {
        let group = self.clone();
        spawn(async move {
            let _ = group.raft().trigger().heartbeat().await;
        });
    }

    /// Resets the backoff for a node and sends a heartbeat.
    pub(crate) fn heartbeat_peer(self: &Rc<Self>, node: u64) {
        let group = self.clone();
        spawn(async move {
            let raft = group.raft();
            let trigger = raft.trigger();
            let _ = trigger.reset_backoff([node]).await;
            let _ = trigger.heartbeat().await;
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stable_commit_index_is_announced_once() {
        let start = Instant::now();
        let announcer = CommitAnnouncer::new(start);
        let poll = |ms| announcer.poll(Some(7), start + Duration::from_millis(ms));
        assert_eq!([0, 199, 200, 900].map(poll), [false, false, true, false]);
        announcer.reset();
        assert!(poll(901));
    }
}
