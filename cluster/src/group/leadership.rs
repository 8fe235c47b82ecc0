//! Tracks whether this replica serves as leader, and reports changes to the shard.

use jindou_core::{effect::Event, model::id::NodeId};
use openraft::{ServerState, async_runtime::watch::WatchReceiver};

use crate::group::{Group, rejoin::is_fencing_vote};

impl Group {
    pub(crate) fn is_leading(&self) -> bool {
        self.leading.get().is_some()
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
        if !leads {
            self.is_transferring.set(false);
        }
        self.checked_term.set(self.shared.led_term());
        let serves =
            runs && leads && !self.is_transferring.get() && self.checked_term.get() == Some(term);
        let led = serves.then_some(term);
        let was = self.leading.replace(led);
        if was != led {
            self.lease_ms.set(0);
            if was.is_some() {
                self.shared.emit(Event::Leading { raft_group, leading: false });
            }
            if led.is_some() {
                self.shared.emit(Event::Leading { raft_group, leading: true });
            }
        }
        self.update_sole_voter_lease();
        let leader = leader.filter(|_| runs);
        let term = self.term_to_report(leader, term);
        if self.reported_leader.replace((leader, term)) != (leader, term) {
            let leader = leader.map(NodeId);
            self.shared.emit(Event::Leader { raft_group, leader, term });
        }
        self.router.set(self.shared.group, leader, self.is_ready());
    }

    /// Carries leadership into openraft's new term; there was no other leader in between.
    pub(crate) fn continue_leadership(&self) {
        let term = self.shared.led_term();
        if self.leading.get().is_some() && term.is_some() {
            self.leading.set(term);
        }
    }

    /// Hides the term of a fencing vote from the shard. That term has no leader, and groups that
    /// have moved off this node continue in lower terms, so their leaders would appear stale.
    fn term_to_report(&self, leader: Option<u64>, term: u64) -> u64 {
        let (reported, reported_term) = self.reported_leader.get();
        let is_fenced = self.log.borrow().vote().is_some_and(|vote| is_fencing_vote(&vote));
        let led_here = reported == Some(self.shared.node);
        // Losing local leadership is reported in the next term.
        if leader.is_none() && is_fenced { reported_term + u64::from(led_here) } else { term }
    }

    /// Whether openraft is in the leader state, even if the replica is not serving.
    pub(crate) fn is_leader(&self) -> bool {
        self.raft().server_metrics().borrow_watched().state == ServerState::Leader
    }
}
