//! Tracks the leader that this replica has promised not to replace. That leader's lease depends on it.

use std::cell::Cell;

use crate::{adapter::runtime::Instant, types::LeaderId};

pub(crate) struct Promise {
    startup_hold_until: Option<Instant>,
    /// The highest established leader that has made contact. It never decreases.
    leader: Cell<Option<LeaderId>>,
    /// A leader that no longer leads: it has restarted, voted in a later term, or been replaced.
    deposed: Cell<Option<LeaderId>>,
}

impl Promise {
    pub(crate) fn new(startup_hold_until: Option<Instant>) -> Self {
        Self { startup_hold_until, leader: Cell::new(None), deposed: Cell::new(None) }
    }

    /// Until then, a promise made before this node restarted may still be in force.
    pub(super) fn startup_hold_until(&self) -> Option<Instant> {
        self.startup_hold_until
    }

    /// Records an established leader as its vote is submitted to openraft.
    pub(crate) fn on_leader_contact(&self, leader: LeaderId) {
        self.leader.set(self.leader.get().max(Some(leader)));
    }

    /// Releases the promise if the latest leader ran on `node`. `voted`: openraft's vote.
    pub(super) fn on_peer_restart(&self, node: u64, voted: LeaderId) {
        let latest = self.leader.get().map_or(voted, |leader| leader.max(voted));
        if latest.node_id == node {
            self.deposed.set(Some(latest));
        }
    }

    /// Releases the promise if its leader has voted in a later term, or a later leader is the `author`
    /// of the candidate's last entry. Its node still pings, and its successor may never contact this replica.
    pub(crate) fn on_pre_vote(&self, candidate: LeaderId, author: Option<LeaderId>) {
        let Some(leader) = self.leader.get() else { return };
        // A pre-vote is for the term after the candidate's own.
        let has_voted =
            leader.node_id == candidate.node_id && leader.term < candidate.term.saturating_sub(1);
        if has_voted || author > Some(leader) {
            self.deposed.set(self.deposed.get().max(Some(leader)));
        }
    }

    /// Whether this leader or a later one has contacted the replica since it was opened.
    pub(crate) fn is_confirmed(&self, leader: LeaderId) -> bool {
        self.leader.get() >= Some(leader)
    }

    pub(super) fn is_deposed(&self, leader: LeaderId) -> bool {
        self.deposed.get() == Some(leader)
    }

    /// The node whose pings block a vote for `candidate`. A promise to a superseded leader is void.
    pub(super) fn blocking_node(&self, candidate: u64, voted: LeaderId) -> Option<u64> {
        let leader = self.leader.get()?;
        (leader >= voted && leader.node_id != candidate && !self.is_deposed(leader))
            .then_some(leader.node_id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: LeaderId = LeaderId { term: 4, node_id: 1 };
    const NEW: LeaderId = LeaderId { term: 5, node_id: 2 };

    #[test]
    fn binds_to_the_latest_leader_that_made_contact() {
        let promise = Promise::new(None);
        assert_eq!(promise.blocking_node(3, OLD), None, "known only from disk");
        promise.on_leader_contact(OLD);
        assert_eq!(promise.blocking_node(3, NEW), None, "superseded");
        promise.on_leader_contact(NEW);
        promise.on_leader_contact(OLD);
        assert_eq!(promise.blocking_node(3, OLD), Some(2), "openraft lags behind");
        assert_eq!(promise.blocking_node(2, NEW), None, "re-election");
    }

    #[test]
    fn only_a_restart_of_that_leader_releases_it() {
        let promise = Promise::new(None);
        promise.on_leader_contact(NEW);
        promise.on_peer_restart(1, OLD);
        assert_eq!(promise.blocking_node(3, OLD), Some(2));
        promise.on_peer_restart(2, OLD);
        assert_eq!(promise.blocking_node(3, OLD), None);
    }
}
