//! Leader leases: the time during which no other leader can be elected.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use jindou_core::effect::Event;
use openraft::async_runtime::watch::WatchReceiver;

use crate::{
    adapter::runtime::Instant,
    group::Group,
    multi_raft::liveness::{Liveness, millis},
    types::{LeaderId, Vote},
};

/// The last append that each replica acknowledged to this leader.
///
/// openraft credits a response to everything that it had queued by then, but not all of that is
/// sent ([`crate::adapter::network`]).
#[derive(Default)]
pub(crate) struct Acks(RefCell<BTreeMap<u64, (LeaderId, Instant)>>);

impl Acks {
    /// Records that a replica acknowledged an append sent at `sent`.
    pub(crate) fn record(&self, replica: u64, leader: &Vote, sent: Instant) {
        let mut acks = self.0.borrow_mut();
        let ack = acks.entry(replica).or_insert((leader.leader_id, sent));
        *ack = (*ack).max((leader.leader_id, sent));
    }

    /// The send time of the last append that the replica acknowledged to this leader.
    fn last(&self, replica: u64, leader: &Vote) -> Option<Instant> {
        let (by, sent) = *self.0.borrow().get(&replica)?;
        (by == leader.leader_id).then_some(sent)
    }
}

/// Caps an infinite lease when it is converted to a duration.
const LEASE_MS_MAX: u64 = 3_600_000;

/// The lease last reported to the shard. Only a serving leader holds one.
#[derive(Default)]
pub(super) struct Lease {
    expires_ms: Cell<u64>,
    /// Vote requests that openraft may still grant.
    pending_vote_count: Cell<usize>,
}

impl Lease {
    /// The expiry on the owner's clock: 0 without a lease, `u64::MAX` for a sole voter.
    pub(super) fn expires_ms(&self) -> u64 {
        self.expires_ms.get()
    }

    pub(super) fn is_infinite(&self) -> bool {
        self.expires_ms() == u64::MAX
    }

    pub(super) fn remaining(&self, now_ms: u64) -> Option<Duration> {
        let left_ms = self.expires_ms().saturating_sub(now_ms);
        (left_ms > 0).then(|| Duration::from_millis(left_ms.min(LEASE_MS_MAX)))
    }

    /// Returns whether the expiry changed. It moves backwards when a voter no longer counts.
    fn renew(&self, expires_ms: u64) -> bool {
        self.expires_ms.replace(expires_ms) != expires_ms
    }

    pub(super) fn revoke(&self) {
        self.expires_ms.set(0);
    }

    /// Prevents renewals while openraft decides on a vote request. Must not be cancelled.
    pub(super) async fn suspend_during<T>(&self, vote: impl Future<Output = T>) -> T {
        self.pending_vote_count.update(|count| count + 1);
        let response = vote.await;
        self.pending_vote_count.update(|count| count - 1);
        response
    }
}

impl Group {
    /// A sole voter has an infinite lease.
    pub(super) fn update_sole_voter_lease(&self) {
        if self.membership.is_sole_voter() && self.is_leading() && self.lease.renew(u64::MAX) {
            self.shared.emit(Event::Leases(vec![(self.shared.raft_group, u64::MAX)]));
        }
    }

    /// Recomputes the lease of a serving leader with other voters, and reports a change to the shard.
    pub(crate) fn renew_lease(&self) {
        if !self.is_leading() || !self.is_running() || self.is_sole_voter() {
            return;
        }
        let expires_ms = self.compute_lease(&self.liveness);
        if self.lease.renew(expires_ms) {
            self.shared.emit(Event::Leases(vec![(self.shared.raft_group, expires_ms)]));
        }
    }

    /// The expiry that the voters' acknowledgements support.
    ///
    /// A voter contributes its last acknowledged ping, provided that it acknowledged an append of
    /// this term during its current unbroken streak of ping responses. It then follows this leader
    /// and has promised to keep doing so. Each voter set needs a majority, counting this node.
    fn compute_lease(&self, liveness: &Liveness) -> u64 {
        let node = self.shared.node;
        let server = self.raft().server_metrics();
        let server = server.borrow_watched();
        // The metrics show a granted vote only after its response may have been sent.
        let may_have_voted = self.lease.pending_vote_count.get() > 0
            || self.log.borrow().vote() != Some(server.vote);
        // openraft transfers the leadership of a removed leader on its own.
        if may_have_voted || !self.has_member(node) {
            return 0;
        }
        let acked = |voter: u64| {
            let (since, acked_ms) = liveness.ack_streak(voter)?;
            (self.acks.last(voter, &server.vote)? >= since).then_some(acked_ms)
        };
        let until = server
            .membership_config
            .membership()
            .get_joint_config()
            .iter()
            .map(|voters| quorum_ack_time(node, voters, acked))
            .min()
            .unwrap_or(0);
        if until == 0 || until == u64::MAX {
            return until;
        }
        until.saturating_add(millis(liveness.lease))
    }
}

/// The latest send time acknowledged by a majority, counting this node.
fn quorum_ack_time(node: u64, voters: &BTreeSet<u64>, acked: impl Fn(u64) -> Option<u64>) -> u64 {
    let needed = voters.len() / 2 + 1 - usize::from(voters.contains(&node));
    if needed == 0 {
        return u64::MAX;
    }
    let others = voters.iter().filter(|voter| **voter != node);
    let mut sent: Vec<u64> = others.filter_map(|voter| acked(*voter)).collect();
    sent.sort_unstable_by(|a, b| b.cmp(a));
    sent.get(needed - 1).copied().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use openraft::Instant as _;

    use super::*;

    fn lease(voters: &[u64], acks: &[(u64, u64)]) -> u64 {
        let voters = voters.iter().copied().collect();
        quorum_ack_time(1, &voters, |voter| {
            acks.iter().find(|(node, _)| *node == voter).map(|(_, sent)| *sent)
        })
    }

    #[test]
    fn only_acks_to_this_leader_count() {
        let (own, next) = (Vote::new_committed(4, 1), Vote::new_committed(5, 1));
        let early = Instant::now();
        let late = early + Duration::from_millis(1);
        let acks = Acks::default();
        assert_eq!(acks.last(2, &own), None);
        acks.record(2, &own, late);
        acks.record(2, &own, early);
        assert_eq!((acks.last(2, &own), acks.last(2, &next)), (Some(late), None));
        acks.record(2, &next, early);
        assert_eq!((acks.last(2, &own), acks.last(2, &next)), (None, Some(early)));
    }

    #[test]
    fn slowest_member_of_the_majority_limits_the_lease() {
        assert_eq!(lease(&[1], &[]), u64::MAX);
        assert_eq!(lease(&[1, 2], &[(2, 70)]), 70);
        assert_eq!(lease(&[1, 2], &[]), 0);
        assert_eq!(lease(&[1, 2, 3], &[(2, 70), (3, 90)]), 90);
        assert_eq!(lease(&[1, 2, 3], &[(3, 90)]), 90);
        assert_eq!(lease(&[1, 2, 3, 4, 5], &[(2, 70), (3, 90), (4, 80)]), 80);
        assert_eq!(lease(&[1, 2, 3, 4, 5], &[(2, 70)]), 0);
        // A leader that is about to leave does not count itself.
        assert_eq!(lease(&[2, 3, 4], &[(2, 70), (3, 90)]), 70);
    }

    #[test]
    fn lease_lasts_until_it_expires_or_is_revoked() {
        let lease = Lease::default();
        assert_eq!([lease.renew(450), lease.renew(450)], [true, false]);
        assert_eq!(lease.remaining(449), Some(Duration::from_millis(1)));
        assert_eq!(lease.remaining(450), None);
        assert!(lease.renew(u64::MAX) && lease.is_infinite());
        lease.revoke();
        assert_eq!(lease.remaining(0), None);
    }
}
