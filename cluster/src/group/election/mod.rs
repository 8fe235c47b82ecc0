//! Election timing: when a replica campaigns, and when it may vote. openraft's own timer is
//! disabled.
//!
//! A replica follows its leader while the leader's node sends pings. When they stop, the live
//! voters campaign one after another in placement order, each starting with a pre-vote. A voter
//! that rejects a candidate for its shorter log is the better candidate, and campaigns immediately.
//!
//! An idle group sends nothing. The leader sends its commit index with the next entries, or in a
//! single heartbeat after the last commit.

use std::{cell::Cell, rc::Rc, time::Duration};

use jindou_core::model::id::NodeId;
use openraft::{
    Instant as _, ServerState, async_runtime::watch::WatchReceiver, raft::TransferLeaderRequest,
};

use crate::{
    adapter::runtime::{Instant, spawn},
    group::Group,
    placement,
    rng::SplitMix64,
    types::{NO_NODE, TypeConfig, Vote, no_vote},
};

/// The delay between the campaigns of successive voters.
const STAGGER: Duration = Duration::from_millis(70);
/// The maximum random delay added to each campaign.
const JITTER: Duration = Duration::from_millis(25);
/// A candidate has won its pre-vote, and is elected once the votes are durable. It gets this long
/// before any replica tries again. The timeout then doubles, to allow for slow disks.
const CANDIDATE_TIMEOUT: Duration = Duration::from_millis(400);
/// The initial backoff after a failed pre-vote; it doubles with each attempt.
const PRE_VOTE_BACKOFF: Duration = Duration::from_millis(120);
/// The maximum number of doublings.
const BACKOFF_SHIFT_MAX: u32 = 4;
/// A leader announces its commit index once it has been unchanged for this long.
const COMMIT_ANNOUNCE_DELAY: Duration = Duration::from_millis(200);
/// Caps an infinite lease when it is converted to a deadline.
const LEASE_MS_MAX: u64 = 3_600_000;
/// A pre-vote response waits for the promise to the leader to expire, if that takes at most this
/// long.
pub(crate) const PRE_VOTE_WAIT_MAX: Duration = Duration::from_millis(250);

/// A group's election state.
pub(crate) struct Election {
    pub(crate) rng: SplitMix64,
    /// Until then, a promise made before the restart may still be in force.
    pub(crate) startup_hold_until: Option<Instant>,
    /// When this replica next campaigns.
    campaign_at: Cell<Option<Instant>>,
    attempts: Cell<u32>,
    /// Candidates since the last leader.
    rounds: Cell<u32>,
    /// The vote for which `campaign_at` was computed.
    last_vote: Cell<Vote>,
    /// The leader's commit index, and when it last changed.
    committed: Cell<(Option<u64>, Instant)>,
    /// The commit index last announced to followers.
    announced: Cell<Option<u64>>,
}

impl Election {
    pub(crate) fn new(seed: u64, startup_hold_until: Option<Instant>, vote: Option<Vote>) -> Self {
        Self {
            rng: SplitMix64::new(seed),
            startup_hold_until,
            campaign_at: Cell::new(None),
            attempts: Cell::new(0),
            rounds: Cell::new(0),
            last_vote: Cell::new(vote.unwrap_or_else(no_vote)),
            committed: Cell::new((None, Instant::now())),
            announced: Cell::new(None),
        }
    }

    fn reset(&self) {
        self.campaign_at.set(None);
        self.attempts.set(0);
        self.rounds.set(0);
    }
}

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
        self.election.announced.set(None);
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
        let known_leader = leader.filter(|_| self.restarted_leader.get() != Some(vote.leader_id));
        // A leader known only from disk may no longer lead, even if its node is alive.
        let notified =
            self.leader_vote.get().is_some_and(|notified| notified.leader_id >= vote.leader_id);
        let followed = known_leader.filter(|_| notified);
        if let Some(until) = followed.and_then(|leader| self.liveness.promised_until(leader))
            && now < until
        {
            election.reset();
            return Some(until);
        }
        let rank = self.rank(leader)?;
        let delay = STAGGER * rank + election.rng.below(JITTER);
        let base = election
            .startup_hold_until
            .map_or(now, |startup_hold_until| startup_hold_until.max(now));
        // The leader's first ping or frame may still be in flight.
        let is_unconfirmed = known_leader
            .is_some_and(|leader| !notified || self.liveness.promised_until(leader).is_none());
        let grace = if is_unconfirmed { self.liveness.promise } else { Duration::ZERO };
        let has_new_candidate = election.last_vote.replace(vote) != vote && leader.is_none();
        let at = if has_new_candidate && vote.leader_id.node_id != NO_NODE {
            let rounds = election.rounds.replace(election.rounds.get().saturating_add(1));
            base + CANDIDATE_TIMEOUT * (1 << rounds.min(BACKOFF_SHIFT_MAX)) + delay
        } else {
            election.campaign_at.get().unwrap_or(base + grace + delay)
        };
        if now < at {
            election.campaign_at.set(Some(at));
            return Some(at);
        }
        let attempts = election.attempts.replace(election.attempts.get().saturating_add(1));
        let backoff = PRE_VOTE_BACKOFF * (1 << attempts.min(BACKOFF_SHIFT_MAX));
        let next = now + backoff + election.rng.below(backoff / 2) + STAGGER * rank;
        election.campaign_at.set(Some(next));
        self.campaign();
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
        u32::try_from(before.count()).ok()
    }

    /// Starts a pre-vote, followed by an election if it succeeds.
    fn campaign(self: &Rc<Self>) {
        let elections = &self.liveness.elections;
        elections.set(elections.get().wrapping_add(1));
        let group = self.clone();
        spawn(async move {
            // Release openraft's own lease, which is configured as infinite so that idle groups
            // accept proposals. `vote_blocked_until` provides its protection instead.
            let Ok(vote) = group.raft().with_raft_state(|state| *state.vote_ref()).await else {
                return;
            };
            if vote.committed {
                let release_lease = TransferLeaderRequest::<TypeConfig>::new(vote, u64::MAX, None);
                let _ = group.raft().handle_transfer_leader(release_lease).await;
            }
            let _ = group.raft().trigger().elect(true).await;
        });
    }

    /// Brings the campaign forward, because this replica has a longer log than a candidate.
    pub(crate) fn expedite_campaign(&self) {
        if self.election.campaign_at.get().is_some() {
            self.election.campaign_at.set(Some(Instant::now()));
        }
    }

    /// Postpones the campaign, because a candidate will request this replica's vote once its own is
    /// durable.
    pub(crate) fn postpone_campaign(&self) {
        if let Some(at) = self.election.campaign_at.get() {
            self.election.campaign_at.set(Some(at.max(Instant::now() + CANDIDATE_TIMEOUT)));
        }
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
        let leased = liveness.now_ms() < self.lease_ms.get();
        let lease = leased.then(|| {
            let left = self.lease_ms.get().saturating_sub(liveness.now_ms());
            now + Duration::from_millis(left.min(LEASE_MS_MAX))
        });
        let promised = self.leader_vote.get().and_then(|notified| {
            // A promise to a superseded leader is void.
            let vote = self.raft().server_metrics().borrow_watched().vote;
            let is_binding = notified.leader_id >= vote.leader_id
                && notified.leader_id.node_id != candidate
                && self.restarted_leader.get() != Some(notified.leader_id);
            liveness.promised_until(notified.leader_id.node_id).filter(|_| is_binding)
        });
        self.election.startup_hold_until.max(promised).max(lease).filter(|until| now < *until)
    }

    /// Records an established leader's vote as it is submitted to openraft.
    pub(crate) fn observe_leader(&self, vote: Vote) {
        if self.leader_vote.get().is_none_or(|notified| notified.leader_id < vote.leader_id) {
            self.leader_vote.set(Some(vote));
        }
    }

    /// Records that a node has restarted, and so lost any leadership.
    pub(crate) fn on_peer_restart(&self, node: u64) {
        let vote = self.raft().server_metrics().borrow_watched().vote;
        let latest = self.leader_vote.get().map_or(vote, |notified| {
            if notified.leader_id > vote.leader_id { notified } else { vote }
        });
        if latest.leader_id.node_id == node {
            self.restarted_leader.set(Some(latest.leader_id));
        }
    }

    /// Announces the commit index once it has been stable for a while. The exact timing does not
    /// matter.
    fn tick_commit(self: &Rc<Self>) {
        let now = Instant::now();
        let election = &self.election;
        let index = {
            let data = self.raft().data_metrics();
            let data = data.borrow_watched();
            data.cluster_committed.map(|committed| committed.index)
        };
        let (before, since) = election.committed.get();
        if index != before {
            election.committed.set((index, now));
        } else if index != election.announced.get() && now >= since + COMMIT_ANNOUNCE_DELAY {
            election.announced.set(index);
            self.heartbeat();
        }
    }

    /// Sends a heartbeat with the commit index to all replicas.
    pub(crate) fn heartbeat(self: &Rc<Self>) {
        let group = self.clone();
        spawn(async move {
            let _ = group.raft().trigger().heartbeat().await;
        });
    }
}
