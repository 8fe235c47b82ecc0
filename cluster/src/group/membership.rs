//! Membership changes, leadership transfer and status of a Raft group.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::Duration,
};

use futures::future::join_all;
use jindou_core::model::id::{NodeId, RaftGroupId};
use openraft::{
    AsyncRuntime, ChangeMembers, Instant as _, ServerState,
    async_runtime::watch::WatchReceiver,
    errors::{ClientWriteError, RaftError},
    raft::VoteRequest,
};

use crate::{
    Runtime,
    adapter::runtime::{Instant, spawn},
    codec::frame::{RaftRequest, RaftResponse},
    group::{Group, single_node::OpenraftGuard},
    multi_raft::Groups,
    types::{LeaderId, METADATA_GROUP, Node, TypeConfig, Vote, no_vote},
};

/// A learner is promoted once it is at most this many entries behind.
const LAG_MAX: u64 = 256;
/// Catch-up fails if a learner makes no progress for this long.
const CATCH_UP_STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout for a live node, which may be receiving a snapshot and so shows no progress.
const SNAPSHOT_STALL_TIMEOUT: Duration = Duration::from_secs(600);
/// How often progress is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Timeout for the target of a leadership transfer to become leader.
const TRANSFER_TIMEOUT: Duration = Duration::from_millis(1_000);
/// Timeout for the target to confirm that it accepts leadership.
const TRANSFER_PROBE_TIMEOUT: Duration = Duration::from_millis(300);
/// How long a graceful shutdown searches for a successor: all nodes may be stopping.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_millis(500);
/// Overall timeout for the leadership transfers of a graceful shutdown.
const TRANSFER_ALL_TIMEOUT: Duration = Duration::from_secs(3);

/// A failed membership change or leadership transfer.
#[derive(Clone, Debug, thiserror::Error)]
pub enum MembershipError {
    /// The group is not open on this node.
    #[error("{0} has no replica here")]
    NoReplica(RaftGroupId),
    /// This node is not the leader; retry on the leader.
    #[error("not the leader of the Raft group (leader: {leader:?})")]
    NotLeader {
        /// The current leader, if known.
        leader: Option<NodeId>,
    },
    /// Another change of this group is in progress.
    #[error("a membership change is already in progress")]
    Busy,
    /// A group needs voters.
    #[error("voter set is empty")]
    NoVoters,
    /// The new replica failed to catch up: its node is unreachable or too slow.
    #[error("{0:?} failed to catch up")]
    Behind(NodeId),
    /// Leadership had to be transferred first; retry on the new leader.
    #[error("leadership was transferred to {0:?} first")]
    LeaderMoved(NodeId),
    /// The target rejected the transfer; this node remains leader.
    #[error("cannot transfer leadership to {0:?}: {1}")]
    TransferRejected(NodeId, String),
    /// The target did not become leader in time.
    #[error("leadership transfer to {0:?} timed out")]
    TransferTimedOut(NodeId),
    /// The node is not a voter of the group.
    #[error("{0:?} is not a voter of the Raft group")]
    NotAVoter(NodeId),
    /// Any other error; retryable.
    #[error("{0}")]
    Failed(String),
}

/// This node's view of one group. Only the leader knows the progress of other members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupStatus {
    /// Voters, ascending; the union of both sets during joint consensus.
    pub voters: Vec<NodeId>,
    /// The effective voter sets: two during joint consensus.
    pub voter_sets: Vec<Vec<NodeId>>,
    /// Learners, ascending.
    pub learners: Vec<NodeId>,
    /// The members' addresses.
    pub members: BTreeMap<NodeId, Node>,
    /// The group is in joint consensus.
    pub joint: bool,
    /// The leader, if known.
    pub leader: Option<NodeId>,
    /// The highest term seen.
    pub term: u64,
    /// The last entry's index.
    pub last_log: Option<u64>,
    /// The index up to which entries are committed, as far as this node knows.
    pub committed: Option<u64>,
    /// The index up to which entries are applied here.
    pub applied: Option<u64>,
    /// On the leader: the match index of each other member.
    pub matched: BTreeMap<NodeId, Option<u64>>,
    /// This replica is the leader and is serving.
    pub leading: bool,
    /// False if the replica lost its log and must be re-added as a voter.
    pub may_vote: bool,
    /// When this leader's read lease expires; see [`jindou_core::effect::Event::Leases`].
    pub lease_ms: u64,
    /// Leadership should not be moved here: the node is stopping, or its disk is full or stalled recently.
    pub retiring: bool,
    /// On the leader: entries are pending, and none has been applied for seconds.
    pub stalled: bool,
    /// On the leader: members that are seconds behind.
    pub lagging: Vec<NodeId>,
}

impl Group {
    pub(crate) fn has_member(&self, node: u64) -> bool {
        let metrics = self.raft().server_metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.get_node(&node).is_some()
    }

    pub(crate) fn status(&self) -> GroupStatus {
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow_watched();
        let members = metrics.membership_config.membership();
        let mut voters: Vec<_> = members.voter_ids().map(NodeId).collect();
        voters.sort_unstable();
        voters.dedup();
        let matched = metrics.replication.iter().flatten();
        let matched = matched
            .filter(|(node, _)| **node != self.shared.node)
            .map(|(node, log_id)| (NodeId(*node), log_id.map(|log_id| log_id.index)));
        let sets = members.get_joint_config();
        let applied = self.shared.applied().map(|log_id| log_id.index);
        GroupStatus {
            voters,
            voter_sets: sets.iter().map(|set| set.iter().copied().map(NodeId).collect()).collect(),
            learners: members.learner_ids().map(NodeId).collect(),
            members: members.nodes().map(|(id, node)| (NodeId(*id), node.clone())).collect(),
            joint: sets.len() > 1,
            leader: metrics.current_leader.map(NodeId),
            term: metrics.current_term,
            last_log: self.log.borrow().last().map(|log_id| log_id.index),
            committed: if self.single_node.is_openraft_behind() {
                applied
            } else {
                metrics.cluster_committed.map(|log_id| log_id.index)
            },
            applied,
            matched: matched.collect(),
            leading: self.is_leading(),
            may_vote: self.log.borrow().voting().may_vote(),
            lease_ms: self.lease_ms.get(),
            retiring: self.is_paused()
                || self.liveness.is_shutting_down.get()
                || self.liveness.now_ms() < self.liveness.avoided_until_ms.get(),
            stalled: self.progress.borrow().is_stalled(),
            lagging: self.progress.borrow().lagging(),
        }
    }

    fn ensure_leader(&self) -> Result<(), MembershipError> {
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow_watched();
        if metrics.state == ServerState::Leader && self.is_running() {
            return Ok(());
        }
        Err(MembershipError::NotLeader { leader: metrics.current_leader.map(NodeId) })
    }

    async fn change_membership(
        self: &Rc<Self>,
        changes: ChangeMembers<u64, Node>,
    ) -> Result<(), MembershipError> {
        let (raft, guard) = (self.raft(), OpenraftGuard::new(self));
        // openraft continues the change even if the caller is cancelled.
        let change = Runtime::spawn(async move {
            let _guard = guard;
            raft.change_membership(changes, false).await
        });
        let Ok(changed) = change.await;
        match changed {
            Ok(_) => Ok(()),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward))) => {
                Err(MembershipError::NotLeader { leader: forward.leader_id.map(NodeId) })
            }
            Err(error) => Err(MembershipError::Failed(error.to_string())),
        }
    }

    /// Leaves a joint configuration that an earlier leader or call did not complete.
    async fn finish_joint(self: &Rc<Self>) -> Result<(), MembershipError> {
        if !self.status().joint {
            return Ok(());
        }
        self.change_membership(ChangeMembers::AddVoterIds(BTreeSet::new())).await
    }

    /// Adds missing nodes as learners and updates the addresses of existing members.
    async fn upsert_members(
        self: &Rc<Self>,
        desired: &[(NodeId, Node)],
    ) -> Result<(), MembershipError> {
        let members = self.status().members;
        let known = |(id, _): &&(NodeId, Node)| members.contains_key(id);
        let moved: BTreeMap<u64, Node> = desired
            .iter()
            .filter(known)
            .filter(|(id, node)| members.get(id) != Some(node))
            .map(|(id, node)| (id.0, node.clone()))
            .collect();
        if !moved.is_empty() {
            self.change_membership(ChangeMembers::SetNodes(moved)).await?;
        }
        let new: BTreeMap<u64, Node> = desired
            .iter()
            .filter(|member| !known(member))
            .map(|(id, node)| (id.0, node.clone()))
            .collect();
        if new.is_empty() {
            return Ok(());
        }
        self.change_membership(ChangeMembers::AddNodes(new)).await
    }

    /// Waits until a node has nearly all of the leader's log, including the current membership
    /// entry.
    async fn wait_for_catch_up(&self, node: NodeId) -> Result<(), MembershipError> {
        let set_at = {
            let metrics = self.raft().server_metrics();
            let metrics = metrics.borrow_watched();
            metrics.membership_config.log_id().map_or(0, |log_id| log_id.index)
        };
        let (mut seen, mut moved_at) = (None, Instant::now());
        loop {
            self.ensure_leader()?;
            let status = self.status();
            let matched = status.matched.get(&node).copied().flatten();
            let target = status.last_log.unwrap_or(0).saturating_sub(LAG_MAX).max(set_at);
            if matched >= Some(target) {
                return Ok(());
            }
            if matched != seen {
                (seen, moved_at) = (matched, Instant::now());
            }
            let is_live = self.liveness.is_live(node.0);
            let stall_timeout =
                if is_live { SNAPSHOT_STALL_TIMEOUT } else { CATCH_UP_STALL_TIMEOUT };
            if moved_at.elapsed() > stall_timeout || !self.has_member(node.0) {
                return Err(MembershipError::Behind(node));
            }
            Runtime::sleep(POLL_INTERVAL).await;
        }
    }

    /// Picks the live voter with the least lag. Ties go to nodes that are not drained, then to the
    /// lowest `load`.
    fn successor(
        &self,
        among: impl Fn(NodeId) -> bool,
        load: impl Fn(NodeId) -> usize,
    ) -> Option<NodeId> {
        let status = self.status();
        let own = NodeId(self.shared.node);
        let live = |id: &NodeId| *id != own && among(*id) && self.liveness.is_live(id.0);
        let lag = |id: &NodeId| {
            let matched = status.matched.get(id).copied().flatten();
            status.last_log.unwrap_or(0).saturating_sub(matched.unwrap_or(0)) / LAG_MAX
        };
        let drained = self.liveness.drained.borrow();
        let cost = |id: &NodeId| (lag(id), drained.contains(id), load(*id), *id);
        status.voters.iter().copied().filter(live).min_by_key(cost)
    }

    /// Transfers leadership to a voter that has accepted the probe. This replica stops serving
    /// immediately. If the target does not take over, an election follows.
    async fn transfer(&self, to: NodeId) -> Result<(), MembershipError> {
        self.ensure_leader()?;
        if to.0 == self.shared.node {
            return Ok(());
        }
        if !self.status().voters.contains(&to) {
            return Err(MembershipError::NotAVoter(to));
        }
        if self.is_transferring.replace(true) {
            return Err(MembershipError::Busy);
        }
        self.update_leadership();
        let failed = |error: &dyn std::fmt::Display| MembershipError::Failed(error.to_string());
        self.raft().trigger().transfer_leader(to.0).await.map_err(|e| failed(&e))?;
        let deadline = Instant::now() + TRANSFER_TIMEOUT;
        let mut metrics = self.raft().server_metrics();
        loop {
            let (state, leader) = {
                let metrics = metrics.borrow_watched();
                (metrics.state, metrics.current_leader)
            };
            if state != ServerState::Leader && leader.is_some() {
                return Ok(());
            }
            if Instant::now() >= deadline {
                break;
            }
            let wait = Runtime::timeout(
                deadline.saturating_duration_since(Instant::now()),
                metrics.changed(),
            );
            if let Ok(Err(error)) = wait.await {
                return Err(failed(&error));
            }
        }
        self.step_down(to).await;
        Err(MembershipError::TransferTimedOut(to))
    }

    /// Steps down after a failed transfer, since a leader that has started one never accepts
    /// proposals again. Voting for the intended successor lets this replica campaign again.
    async fn step_down(&self, successor: NodeId) {
        if !self.is_leader() {
            return;
        }
        let (own, last_log_id) = {
            let log = self.log.borrow();
            (log.vote().unwrap_or_else(no_vote), log.last())
        };
        // This replica may just have voted for the successor. Voting in the following term would
        // make it reject the successor's appends.
        if !own.committed || own.leader_id.node_id != self.shared.node {
            return;
        }
        let leader_id = LeaderId { term: own.leader_id.term + 1, node_id: successor.0 };
        let vote = Vote { leader_id, committed: false };
        let request = VoteRequest::<TypeConfig> { vote, last_log_id, leadership_transfer: true };
        let _ = self.raft().vote(request).await;
    }
}

/// Marks a membership change as in progress until dropped, including on cancellation.
struct MembershipChangeGuard(Rc<Group>);

impl MembershipChangeGuard {
    fn start(group: &Rc<Group>) -> Result<Self, MembershipError> {
        if group.is_changing_membership.replace(true) {
            return Err(MembershipError::Busy);
        }
        Ok(Self(group.clone()))
    }
}

impl Drop for MembershipChangeGuard {
    fn drop(&mut self) {
        self.0.is_changing_membership.set(false);
    }
}

impl Groups {
    /// Returns a group that this node leads. openraft writes its log until the guard is dropped.
    async fn led_group(
        &self,
        raft_group: RaftGroupId,
    ) -> Result<(Rc<Group>, OpenraftGuard), MembershipError> {
        let group = self.group(raft_group).ok_or(MembershipError::NoReplica(raft_group))?;
        let guard = self.acquire_openraft(&group).await;
        group.ensure_leader()?;
        Ok((group, guard))
    }

    /// This node's view of a group; `None` if it has no replica.
    pub fn status(&self, raft_group: RaftGroupId) -> Option<GroupStatus> {
        Some(self.group(raft_group)?.status())
    }

    /// The IDs of the open groups.
    pub fn raft_groups(&self) -> Vec<RaftGroupId> {
        self.0.groups.borrow().keys().map(|id| id.raft_group()).collect()
    }

    /// Sets the voters of a group that this node leads, and their addresses. New nodes catch up as
    /// learners (from a snapshot if the log is purged) and are then promoted; unlisted nodes are
    /// removed. Returns once the change is committed. After any error, a retry resumes the change,
    /// even on a new leader.
    ///
    /// If the leader is not listed, it transfers leadership and returns
    /// [`MembershipError::LeaderMoved`].
    pub async fn change_voters(
        &self,
        raft_group: RaftGroupId,
        desired: &[(NodeId, Node)],
    ) -> Result<(), MembershipError> {
        if desired.is_empty() {
            return Err(MembershipError::NoVoters);
        }
        let (group, _guard) = self.led_group(raft_group).await?;
        let _changing = MembershipChangeGuard::start(&group)?;
        group.finish_joint().await?;
        group.upsert_members(desired).await?;
        let before = group.status();
        for (id, _) in desired.iter().filter(|(id, _)| !before.voters.contains(id)) {
            group.wait_for_catch_up(*id).await?;
        }
        let mut target: BTreeSet<u64> = desired.iter().map(|(id, _)| id.0).collect();
        let own = self.0.setup.node;
        let leaves = !target.contains(&own.0);
        if leaves {
            // This node must remain a voter until the successor leads, so this takes two steps.
            let stays = before.voters.iter().any(|id| target.contains(&id.0));
            if !stays {
                target.insert(own.0);
                group.change_membership(ChangeMembers::ReplaceAllVoters(target.clone())).await?;
                target.remove(&own.0);
            }
            let target = |id: NodeId| target.contains(&id.0);
            let successor = group.successor(target, |_| 0).ok_or_else(|| {
                MembershipError::Failed("none of the desired voters is reachable".into())
            })?;
            self.transfer_group(&group, successor).await?;
            return Err(MembershipError::LeaderMoved(successor));
        }
        let same = before.voters.iter().map(|id| id.0).eq(target.iter().copied());
        if !same {
            group.change_membership(ChangeMembers::ReplaceAllVoters(target.clone())).await?;
        }
        // The metadata group has permanent learners.
        let mut removed: Vec<NodeId> = before.members.keys().copied().collect();
        removed.retain(|id| !target.contains(&id.0));
        if raft_group == METADATA_GROUP {
            removed.retain(|id| !before.learners.contains(id));
        } else {
            self.drop_learners(&group, &target).await?;
        }
        self.notify_removed(&group, &removed, &before);
        Ok(())
    }

    /// Sets the learners of a group that this node leads. Used for the metadata group, which every
    /// node reads. Does not wait for them to catch up.
    pub async fn set_learners(
        &self,
        raft_group: RaftGroupId,
        learners: &[(NodeId, Node)],
    ) -> Result<(), MembershipError> {
        let (group, _guard) = self.led_group(raft_group).await?;
        let _changing = MembershipChangeGuard::start(&group)?;
        group.finish_joint().await?;
        group.upsert_members(learners).await?;
        let before = group.status();
        let mut stay: BTreeSet<u64> = before.voters.iter().map(|id| id.0).collect();
        stay.extend(learners.iter().map(|(id, _)| id.0));
        self.drop_learners(&group, &stay).await?;
        let mut removed = before.learners.clone();
        removed.retain(|id| !stay.contains(&id.0));
        self.notify_removed(&group, &removed, &before);
        Ok(())
    }

    async fn drop_learners(
        &self,
        group: &Rc<Group>,
        stay: &BTreeSet<u64>,
    ) -> Result<(), MembershipError> {
        let learners = group.status().learners;
        let removed: BTreeSet<u64> =
            learners.iter().map(|id| id.0).filter(|id| !stay.contains(id)).collect();
        if removed.is_empty() {
            return Ok(());
        }
        group.change_membership(ChangeMembers::RemoveNodes(removed)).await
    }

    /// Notifies removed nodes once, because replication to a node stops before it receives the
    /// entry that removes it. If the notification is lost, the replica idles until its owner closes
    /// it.
    fn notify_removed(&self, group: &Rc<Group>, removed: &[NodeId], before: &GroupStatus) {
        let (vote, set_at) = {
            let metrics = group.raft().server_metrics();
            let metrics = metrics.borrow_watched();
            (metrics.vote, *metrics.membership_config.log_id())
        };
        let Some(set_at) = set_at.filter(|_| vote.committed) else {
            return;
        };
        let request = RaftRequest::Removed { vote: vote.into(), set_at: set_at.into() };
        let Ok(frame) = request.encode() else {
            return;
        };
        for (id, node) in before.members.iter().filter(|(id, _)| removed.contains(id)) {
            let response =
                self.0.setup.transport.call(*id, node, group.shared.group, frame.clone());
            spawn(async move {
                let _ = response.await;
            });
        }
    }

    /// Transfers leadership to another voter, if it accepts. The shard is first notified that it no
    /// longer leads, and proposals fail from then on. If the target does not take over within a
    /// second, a normal election follows.
    pub async fn transfer(
        &self,
        raft_group: RaftGroupId,
        to: NodeId,
    ) -> Result<(), MembershipError> {
        let (group, _guard) = self.led_group(raft_group).await?;
        self.transfer_group(&group, to).await
    }

    async fn transfer_group(&self, group: &Rc<Group>, to: NodeId) -> Result<(), MembershipError> {
        if to != self.0.setup.node {
            self.probe_transfer_target(group, to).await?;
        }
        group.transfer(to).await
    }

    /// Checks that a voter would accept leadership. Transferring to a stopping or unreachable node
    /// would leave the group leaderless until the next election.
    ///
    /// A voter that needs purged entries is ineligible. Its snapshot may include messages that this
    /// leader stores in the meantime, and it would not know that they are undelivered (G8).
    async fn probe_transfer_target(
        &self,
        group: &Rc<Group>,
        to: NodeId,
    ) -> Result<(), MembershipError> {
        let status = group.status();
        let node = status.members.get(&to).filter(|_| status.voters.contains(&to));
        let node = node.ok_or(MembershipError::NotAVoter(to))?;
        let declined = |reason: String| MembershipError::TransferRejected(to, reason);
        let purged = group.raft().metrics().borrow_watched().purged.map(|log_id| log_id.index);
        if status.matched.get(&to).copied().flatten() < purged {
            return Err(declined("it needs a snapshot first".into()));
        }
        // The target would not catch up in time. A node that is shutting down tries anyway.
        if !self.is_shutting_down() && self.0.setup.transport.is_backlogged(to, group.shared.group)
        {
            return Err(declined("its link has a backlog".into()));
        }
        let frame =
            RaftRequest::ProbeTransfer.encode().map_err(|error| declined(error.to_string()))?;
        let pending = self.0.setup.transport.call(to, node, group.shared.group, frame);
        let response = Runtime::timeout(TRANSFER_PROBE_TIMEOUT, pending)
            .await
            .map_err(|_| declined("request timed out".into()))?
            .map_err(|error| declined(error.to_string()))?;
        match RaftResponse::decode(&response) {
            Ok(RaftResponse::Accepted) => Ok(()),
            Ok(RaftResponse::Failed(reason)) => Err(declined(reason)),
            Ok(other) => Err(declined(format!("unexpected response: {other:?}"))),
            Err(error) => Err(declined(error.to_string())),
        }
    }

    /// Sets the drained nodes. They receive leadership only if no other voter can take it.
    pub fn set_drained(&self, nodes: BTreeSet<NodeId>) {
        self.0.liveness.drained.replace(nodes);
    }

    /// Whether this node is shutting down, and so gives up leadership and accepts none.
    pub(crate) fn is_shutting_down(&self) -> bool {
        self.0.liveness.is_shutting_down.get()
    }

    /// For a graceful shutdown: concurrently transfers leadership of all groups, spreading it
    /// evenly over live, caught-up voters that accept it. Groups without such a voter keep their
    /// leader. This node rejects transfers from then on. Returns the number of groups transferred,
    /// within three seconds.
    pub async fn transfer_all_leadership(&self) -> usize {
        self.0.liveness.is_shutting_down.set(true);
        let groups: Vec<_> = self.0.groups.borrow().values().cloned().collect();
        let led = groups.into_iter().filter(|group| group.is_leader() && !group.is_sole_voter());
        self.transfer_leadership_of(&led.collect::<Vec<_>>()).await
    }

    /// Transfers leadership of the given groups. Returns how many were transferred.
    pub(crate) async fn transfer_leadership_of(&self, led: &[Rc<Group>]) -> usize {
        let load = RefCell::new(BTreeMap::new());
        let removed = Cell::new(0);
        let all = join_all(led.iter().map(|group| {
            let (load, removed) = (&load, &removed);
            async move {
                self.transfer_to_any_voter(group, load).await;
                removed.set(removed.get() + usize::from(!group.is_leader()));
            }
        }));
        let _ = Runtime::timeout(TRANSFER_ALL_TIMEOUT, all).await;
        removed.get()
    }

    /// Tries each eligible voter until one becomes leader.
    async fn transfer_to_any_voter(
        &self,
        group: &Rc<Group>,
        load: &RefCell<BTreeMap<NodeId, usize>>,
    ) {
        let (mut declined, begin) = (BTreeSet::new(), Instant::now());
        while group.is_leader() && group.is_running() {
            let cost = |id| load.borrow().get(&id).copied().unwrap_or(0);
            let successor = group.successor(|id| !declined.contains(&id), cost);
            // Wait for a transfer that is already in progress.
            let Some(successor) = successor.filter(|_| !group.is_transferring.get()) else {
                if !group.is_transferring.get() && begin.elapsed() > SUCCESSOR_TIMEOUT {
                    return;
                }
                declined.clear();
                Runtime::sleep(POLL_INTERVAL).await;
                continue;
            };
            *load.borrow_mut().entry(successor).or_default() += 1;
            let Err(error) = self.transfer_group(group, successor).await else {
                return;
            };
            tracing::debug!(group = %group.shared.group, %error, "leadership transfer failed");
            if let Some(count) = load.borrow_mut().get_mut(&successor) {
                *count = count.saturating_sub(1);
            }
            declined.insert(successor);
            Runtime::sleep(POLL_INTERVAL).await;
        }
    }
}
