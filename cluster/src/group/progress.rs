//! Whether a leader and its followers make progress. Health is derived from this (docs/operate/health.md); Raft does not use it.

use std::collections::BTreeMap;

use jindou_core::model::id::NodeId;
use openraft::async_runtime::watch::WatchReceiver as _;

use crate::group::Group;

/// How long a leader may apply nothing while work is pending, and how far a follower may be behind.
const TIMEOUT_MS: u64 = 3_000;

/// A leader's observations in its current term.
#[derive(Default)]
pub(crate) struct Progress {
    now_ms: u64,
    /// The applied index while work is pending, and since when.
    waiting: Option<(Option<u64>, u64)>,
    followers: BTreeMap<u64, Follower>,
}

struct Follower {
    /// The end of the leader's log at `target_ms`.
    target: Option<u64>,
    target_ms: u64,
    /// The follower has everything that the leader had at this time.
    caught_up_ms: u64,
}

impl Progress {
    fn observe_leader(&mut self, now_ms: u64, applied: Option<u64>, has_work: bool) {
        self.now_ms = now_ms;
        let unchanged = self.waiting.filter(|(index, _)| *index == applied);
        self.waiting = has_work.then_some(unchanged.unwrap_or((applied, now_ms)));
    }

    fn observe_follower(&mut self, node: u64, matched: Option<u64>, last: Option<u64>) {
        let current =
            |caught_up_ms| Follower { target: last, target_ms: self.now_ms, caught_up_ms };
        let follower = self.followers.entry(node).or_insert(current(self.now_ms));
        if matched >= last {
            *follower = current(self.now_ms);
        } else if matched >= follower.target {
            *follower = current(follower.target_ms);
        }
    }

    pub(crate) fn is_stalled(&self) -> bool {
        self.waiting.is_some_and(|(_, since_ms)| self.now_ms > since_ms + TIMEOUT_MS)
    }

    pub(crate) fn lagging(&self) -> Vec<NodeId> {
        let late = self
            .followers
            .iter()
            .filter(|(_, follower)| self.now_ms > follower.caught_up_ms + TIMEOUT_MS);
        late.map(|(node, _)| NodeId(*node)).collect()
    }
}

impl Group {
    pub(crate) fn observe_progress(&self, now_ms: u64) {
        let mut progress = self.progress.borrow_mut();
        if !self.is_leading() {
            *progress = Progress::default();
            return;
        }
        let last = self.log.borrow().last().map(|log_id| log_id.index);
        let applied = self.shared.applied().map(|log_id| log_id.index);
        progress.observe_leader(
            now_ms,
            applied,
            last > applied || self.shared.proposal_count() > 0,
        );
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow_watched();
        let followers =
            || metrics.replication.iter().flatten().filter(|(node, _)| **node != self.shared.node);
        progress.followers.retain(|known, _| followers().any(|(node, _)| node == known));
        for (node, matched) in followers() {
            progress.observe_follower(*node, matched.map(|log_id| log_id.index), last);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_pending_work_without_progress_is_a_stall() {
        let mut progress = Progress::default();
        for (second, applied, has_work, is_stalled) in [
            (0, 1, false, false),
            (60, 1, true, false),
            (63, 2, true, false),
            (66, 2, true, false),
            (67, 2, true, true),
            (68, 3, true, false),
        ] {
            progress.observe_leader(second * 1_000, Some(applied), has_work);
            assert_eq!(progress.is_stalled(), is_stalled, "after {second} s");
        }
    }

    #[test]
    fn a_follower_lags_until_it_has_recent_entries() {
        let mut progress = Progress::default();
        for second in 1..=30 {
            progress.observe_leader(second * 1_000, Some(second), true);
            progress.observe_follower(2, Some(second - 1), Some(second));
            // Down for ten seconds, then twice as fast as the leader.
            progress.observe_follower(
                3,
                Some(second.min(2 * second.saturating_sub(10))),
                Some(second),
            );
            let expected = (5..18).contains(&second).then_some(NodeId(3));
            assert_eq!(progress.lagging(), Vec::from_iter(expected), "after {second} s");
        }
    }
}
