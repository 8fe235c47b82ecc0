//! Election timing: when a replica campaigns, and when it may vote. openraft's own timer is
//! disabled.
//!
//! A replica follows its leader while the leader's node sends pings. When they stop, the live
//! voters campaign one after another in placement order, each starting with a pre-vote. A voter
//! that rejects a candidate for its shorter log is the better candidate, and campaigns immediately.

pub(crate) mod promise;
pub(crate) mod timer;

use std::{rc::Rc, time::Duration};

use jindou_core::model::id::NodeId;
use openraft::{
    Instant as _, ServerState, async_runtime::watch::WatchReceiver, raft::TransferLeaderRequest,
};

use self::timer::Candidacy;
use crate::{
    adapter::runtime::Instant,
    group::{Group, run_now},
    placement,
    types::{TypeConfig, Vote},
};

/// A pre-vote response waits for the promise to the leader to expire, if that takes at most this
/// long.
pub(crate) const PRE_VOTE_WAIT_MAX: Duration = Duration::from_millis(250);

impl Group {
    /// Starts an election immediately if this node is the only voter.
    pub(crate) async fn elect_if_sole_voter(&self) {
        if !self.log.borrow().voting().may_vote() {
            return;
        }
        let node = self.shared.node;
        let single_voter = self
            .raft()
            .with_raft_state(move |state| {
                let mut voters = state.membership_state.effective().voter_ids();
                voters.next() == Some(node) && voters.next().is_none()
            })
            .await;
        if let Ok(true) = single_voter {
            let _ = self.raft().trigger().elect(false).await;
        }
    }

    /// Runs the group's timers. Returns the next deadline, if any.
    pub(crate) fn tick(self: &Rc<Self>) -> Option<Instant> {
        if !self.is_running() || self.is_sole_voter() {
            return None;
        }
        let (state, leader, vote) = {
            let metrics = self.raft().server_metrics();
            let metrics = metrics.borrow_watched();
            (metrics.state, metrics.current_leader, metrics.vote)
        };
        if state == ServerState::Leader {
            self.election.reset();
            self.tick_commit();
            return None;
        }
        self.commit_announcer.reset();
        // A voter that its newest membership makes a learner may still be needed; openraft decides
        // that.
        if self.log.borrow().last().is_none() || !self.may_vote() {
            return None;
        }
        self.tick_election(leader, vote)
    }

    fn tick_election(self: &Rc<Self>, leader: Option<u64>, vote: Vote) -> Option<Instant> {
        let now = Instant::now();
        let election = &self.election;
        let known_leader = leader.filter(|_| !self.promise.is_deposed(vote.leader_id));
        // A leader known only from disk may no longer lead, even if its node is alive.
        let has_contact = self.promise.is_confirmed(vote.leader_id);
        let followed = known_leader.filter(|_| has_contact);
        if let Some(until) = followed.and_then(|leader| self.liveness.promised_until(leader))
            && now < until
        {
            election.reset();
            return Some(until);
        }
        let rank = self.rank(leader)?;
        let earliest = self.promise.startup_hold_until().map_or(now, |until| until.max(now));
        // The leader's first ping or frame may still be in flight.
        let is_unconfirmed = known_leader
            .is_some_and(|leader| !has_contact || self.liveness.promised_until(leader).is_none());
        let grace = if is_unconfirmed { self.liveness.promise } else { Duration::ZERO };
        let candidacy = Candidacy { rank, earliest, grace, vote, has_leader: leader.is_some() };
        let (is_due, next) = election.poll(now, &candidacy);
        if is_due {
            self.campaign();
        }
        Some(next)
    }

    /// This replica's rank in placement order among the live voters, excluding the failed leader.
    /// `None` if it is not a voter.
    fn rank(&self, failed_leader: Option<u64>) -> Option<u32> {
        let node = self.shared.node;
        let metrics = self.raft().server_metrics();
        let metrics = metrics.borrow_watched();
        let both = [&metrics.membership_config, &metrics.committed_membership_config];
        if !both.iter().any(|members| members.voter_ids().any(|voter| voter == node)) {
            return None;
        }
        let mut voters: Vec<_> = metrics.membership_config.voter_ids().map(NodeId).collect();
        voters.sort_unstable();
        voters.dedup();
        let order = placement::replicas(self.shared.raft_group, &voters, voters.len());
        let before = order.iter().map(|voter| voter.0).take_while(|voter| *voter != node);
        let before =
            before.filter(|voter| Some(*voter) != failed_leader && self.liveness.is_live(*voter));
        let last = if self.can_redeliver() { 0 } else { voters.len() };
        u32::try_from(before.count() + last).ok()
    }

    /// Whether this replica can lead without closing sessions. If not, it campaigns after the others.
    pub(crate) fn can_redeliver(&self) -> bool {
        self.eligibility.can_redeliver(self.shared.raft_group)
    }

    /// Starts a pre-vote, followed by an election if it succeeds.
    fn campaign(self: &Rc<Self>) {
        let group = self.clone();
        run_now(async move {
            // Release openraft's own lease, which is configured as infinite so that idle groups
            // accept proposals. `vote_blocked_until` provides its protection instead.
            let vote = group.log.borrow().vote();
            if let Some(vote) = vote.filter(|vote| vote.committed) {
                let release_lease = TransferLeaderRequest::<TypeConfig>::new(vote, u64::MAX, None);
                let _ = group.raft().handle_transfer_leader(release_lease).await;
            }
            // Nothing may suspend between this check and the submission. An append that is
            // submitted later cancels the pre-vote, or is rejected if the election has begun.
            if group.may_vote() && group.vote_blocked_until(group.shared.node).is_none() {
                let _ = group.raft().trigger().elect(true).await;
            }
        });
    }

    /// Until when this replica must withhold its vote: because of a promise to its leader, a
    /// possible promise from before the restart, or its own lease.
    ///
    /// The leader is the one with the highest vote *submitted* to openraft, which may not have
    /// processed it yet; a group's frames are submitted in arrival order. A vote loaded from disk
    /// is not binding: earlier promises expire at `startup_hold_until`, and a current leader
    /// contacts this node before counting it. The promise does not block the leader's own
    /// re-election.
    pub(crate) fn vote_blocked_until(&self, candidate: u64) -> Option<Instant> {
        let now = Instant::now();
        let liveness = &self.liveness;
        let lease = self.lease.remaining(liveness.now_ms()).map(|left| now + left);
        let vote = self.raft().server_metrics().borrow_watched().vote;
        let leader = self.promise.blocking_node(candidate, vote.leader_id);
        let promised = leader.and_then(|leader| liveness.promised_until(leader));
        self.promise.startup_hold_until().max(promised).max(lease).filter(|until| now < *until)
    }

    /// Records that a node has restarted, and so lost any leadership.
    pub(crate) fn on_peer_restart(&self, node: u64) {
        let vote = self.raft().server_metrics().borrow_watched().vote;
        self.promise.on_peer_restart(node, vote.leader_id);
    }
}
