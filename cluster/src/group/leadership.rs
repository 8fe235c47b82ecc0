//! Tracks whether this replica serves as leader, and reports changes to the shard.

use std::cell::Cell;

use jindou_core::{effect::Event, model::id::NodeId};
use openraft::{ServerState, async_runtime::watch::WatchReceiver};

use crate::{
    group::{Group, rejoin::is_fencing_vote},
    types::{LeaderId, RaftLogId, to_raft},
};

/// Leadership as the shard knows it.
#[derive(Default)]
pub(super) struct Leadership {
    /// The term in which this replica serves.
    serving: Cell<Option<u64>>,
    /// The last such term since it was opened.
    served: Cell<Option<u64>>,
    /// Set until openraft steps down, even if the task that started the transfer is cancelled.
    is_transferring: Cell<bool>,
    /// The term of this node's last applied blank entry, as of the last update.
    applied_term: Cell<Option<u64>>,
    /// The leader and term last reported to the shard.
    reported: Cell<(Option<u64>, u64)>,
}

impl Leadership {
    fn is_serving(&self) -> bool {
        self.serving.get().is_some()
    }

    pub(super) fn is_transferring(&self) -> bool {
        self.is_transferring.get()
    }

    /// Whether the applied term has changed since the last update.
    pub(super) fn is_outdated(&self, applied_term: Option<u64>) -> bool {
        self.applied_term.get() != applied_term
    }

    /// Returns `false` if a transfer is already in progress.
    pub(super) fn begin_transfer(&self) -> bool {
        !self.is_transferring.replace(true)
    }

    /// Follows the term in which openraft is leader. Returns the serving term before and after.
    fn update(
        &self,
        leader_term: Option<u64>,
        applied_term: Option<u64>,
        may_serve: bool,
    ) -> (Option<u64>, Option<u64>) {
        if leader_term.is_none() {
            self.is_transferring.set(false);
        }
        self.applied_term.set(applied_term);
        let serves = may_serve && !self.is_transferring() && applied_term == leader_term;
        let serving = leader_term.filter(|_| serves);
        self.served.set(serving.or(self.served.get()));
        (self.serving.replace(serving), serving)
    }

    /// Carries leadership into the term of a restarted openraft; there was no other leader in between.
    pub(super) fn continue_in(&self, term: Option<u64>) {
        if self.is_serving() && term.is_some() {
            self.serving.set(term);
        }
    }

    /// Returns the term to report with `leader`, unless the shard already knows both.
    ///
    /// The term of a fencing vote is hidden. It has no leader, and groups that have moved off this
    /// node continue in lower terms, so their leaders would appear stale.
    fn report(&self, own: u64, leader: Option<u64>, term: u64, is_fenced: bool) -> Option<u64> {
        let (reported, reported_term) = self.reported.get();
        let term = if leader.is_none() && is_fenced {
            // Losing local leadership is reported in the next term.
            reported_term + u64::from(reported == Some(own))
        } else {
            term
        };
        (self.reported.replace((leader, term)) != (leader, term)).then_some(term)
    }
}

impl Group {
    pub(crate) fn is_leading(&self) -> bool {
        self.leadership.is_serving()
    }

    /// The commit position, if this replica set it as leader. It has acknowledged nothing beyond it.
    /// The position that a follower knows, or that is stored, may be behind the acknowledgements.
    /// `earlier` is the result from before the replica was reopened.
    pub(crate) fn own_commit(&self, earlier: Option<RaftLogId>) -> Option<RaftLogId> {
        let term = self.leadership.served.get().or(earlier.map(|at| at.leader_id.term))?;
        let committed = self.log.borrow().committed().max(self.shared.applied().map(to_raft));
        let own = LeaderId { term, node_id: self.shared.node };
        committed.max(earlier).filter(|at| at.leader_id == own)
    }

    /// Whether this node is the serving leader or knows a remote leader.
    pub(crate) fn is_ready(&self) -> bool {
        let leader = self.raft().server_metrics().borrow_watched().current_leader;
        self.is_running()
            && (self.is_leading() || leader.is_some_and(|leader| leader != self.shared.node))
    }

    /// Reports leadership changes to the shard. A replica serves once openraft is leader and the
    /// shard has applied the term's first entry; before that, reads could miss entries committed by
    /// an earlier leader. It stops serving when a transfer starts.
    pub(crate) fn update_leadership(&self) {
        // Leadership is retained while openraft restarts.
        if self.single_node.is_openraft_restarting() && self.is_running() {
            return;
        }
        let (leader, term, leads) = {
            let metrics = self.raft().metrics();
            let metrics = metrics.borrow_watched();
            let leads = metrics.state == ServerState::Leader;
            (metrics.current_leader, metrics.current_term, leads)
        };
        let runs = self.is_running();
        let raft_group = self.shared.raft_group;
        assert!(self.is_leading() || self.lease.expires_ms() == 0, "lease without leadership");
        // openraft can apply a successor's entries before its metrics show that it has stepped down.
        let is_replaced = self.promise.is_confirmed(LeaderId { term, node_id: self.shared.node });
        let (was, led) = self.leadership.update(
            leads.then_some(term),
            self.shared.led_term(),
            runs && !is_replaced,
        );
        if was != led {
            self.lease.revoke();
            if was.is_some() {
                self.shared.emit(Event::Leading { raft_group, leading: false });
            }
            if led.is_some() {
                self.shared.emit(Event::Leading { raft_group, leading: true });
                self.renew_lease();
            }
        }
        self.update_sole_voter_lease();
        let leader = leader.filter(|_| runs);
        let is_fenced = self.log.borrow().vote().is_some_and(|vote| is_fencing_vote(&vote));
        if let Some(term) = self.leadership.report(self.shared.node, leader, term, is_fenced) {
            let leader = leader.map(NodeId);
            self.shared.emit(Event::Leader { raft_group, leader, term });
        }
        self.router.set(self.shared.group, leader, self.is_ready());
    }

    /// Whether openraft is in the leader state, even if the replica is not serving.
    pub(crate) fn is_leader(&self) -> bool {
        self.raft().server_metrics().borrow_watched().state == ServerState::Leader
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn serves_once_the_first_entry_of_its_term_is_applied() {
        let state = Leadership::default();
        assert_eq!(state.update(Some(5), Some(4), true), (None, None));
        assert!(state.is_outdated(Some(5)));
        assert_eq!(state.update(Some(5), Some(5), true), (None, Some(5)));
        state.continue_in(Some(6));
        assert_eq!(state.update(Some(6), Some(6), false), (Some(6), None));
        state.continue_in(Some(7));
        assert!(!state.is_serving());
    }

    #[test]
    fn transfer_suspends_serving_until_the_leader_steps_down() {
        let state = Leadership::default();
        state.update(Some(5), Some(5), true);
        assert!(state.begin_transfer());
        assert!(!state.begin_transfer());
        assert_eq!(state.update(Some(5), Some(5), true), (Some(5), None));
        state.update(None, Some(5), true);
        assert_eq!(state.update(Some(7), Some(7), true), (None, Some(7)));
    }

    #[test]
    fn fencing_term_is_hidden() {
        let state = Leadership::default();
        assert_eq!(state.report(1, Some(1), 5, false), Some(5));
        assert_eq!(state.report(1, None, 9_000, true), Some(6));
        assert_eq!(state.report(1, None, 9_000, true), None);
    }
}
