//! Membership changes, leadership transfer and status of a Raft group.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::Duration,
};

use futures::future::join_all;
use jindou_core::id::{NodeId, SlotId};
use openraft::{
    AsyncRuntime, ChangeMembers, Instant as _, ServerState,
    async_runtime::watch::WatchReceiver,
    errors::{ClientWriteError, RaftError},
    raft::VoteRequest,
};

use crate::{
    Runtime,
    frame::{RaftRequest, RaftResponse},
    group::Group,
    groups::Groups,
    runtime::{Instant, spawn},
    solo::Engaged,
    types::{CLUSTER_SLOT, LeaderId, Node, TypeConfig, Vote, no_vote},
};

/// A learner is promoted once it is at most this many entries behind.
const LAG_MAX: u64 = 256;
/// Catch-up fails if a learner makes no progress for this long.
const CATCH_UP_PAUSE_MAX: Duration = Duration::from_secs(30);
/// The timeout for a live node, which may be receiving a snapshot and so shows no progress.
const SNAPSHOT_PAUSE_MAX: Duration = Duration::from_secs(600);
/// How often progress is checked.
const LOOK: Duration = Duration::from_millis(10);
/// Timeout for the target of a leadership transfer to become leader.
const TRANSFER_TIMEOUT: Duration = Duration::from_millis(1_000);
/// Timeout for the target to confirm that it accepts leadership.
const WILLING_TIMEOUT: Duration = Duration::from_millis(300);
/// How long a graceful shutdown searches for a successor: all nodes may be stopping.
const HEIR_TIMEOUT: Duration = Duration::from_millis(500);
/// Overall timeout for the leadership transfers of a graceful shutdown.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(3);

/// A failed membership change or leadership transfer.
#[derive(Clone, Debug, thiserror::Error)]
pub enum MembershipError {
    /// The group is not open on this node.
    #[error("{0} has no replica here")]
    NoReplica(SlotId),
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
    Moved(NodeId),
    /// The target rejected the transfer; this node remains leader.
    #[error("cannot transfer leadership to {0:?}: {1}")]
    Unwilling(NodeId, String),
    /// The target did not become leader in time.
    #[error("leadership transfer to {0:?} timed out")]
    NotTaken(NodeId),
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
            committed: if self.solo.is_openraft_behind() {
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
                || self.liveness.retiring.get()
                || self.liveness.now_ms() < self.liveness.avoided_until_ms.get(),
            stalled: self.progress.borrow().is_stalled(),
            lagging: self.progress.borrow().lagging(),
        }
    }

    fn ensure_leader(&self) -> Result<(), MembershipError> {
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow_watched();
        if metrics.state == ServerState::Leader && self.runs() {
            return Ok(());
        }
        Err(MembershipError::NotLeader { leader: metrics.current_leader.map(NodeId) })
    }

    async fn change(
        self: &Rc<Self>,
        changes: ChangeMembers<u64, Node>,
    ) -> Result<(), MembershipError> {
        let (raft, engaged) = (self.raft(), Engaged::new(self));
        // openraft continues the change even if the caller is cancelled.
        let change = Runtime::spawn(async move {
            let _engaged = engaged;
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
        self.change(ChangeMembers::AddVoterIds(BTreeSet::new())).await
    }

    /// Adds missing nodes as learners and updates the addresses of existing members.
    async fn enroll(self: &Rc<Self>, desired: &[(NodeId, Node)]) -> Result<(), MembershipError> {
        let members = self.status().members;
        let known = |(id, _): &&(NodeId, Node)| members.contains_key(id);
        let moved: BTreeMap<u64, Node> = desired
            .iter()
            .filter(known)
            .filter(|(id, node)| members.get(id) != Some(node))
            .map(|(id, node)| (id.0, node.clone()))
            .collect();
        if !moved.is_empty() {
            self.change(ChangeMembers::SetNodes(moved)).await?;
        }
        let new: BTreeMap<u64, Node> = desired
            .iter()
            .filter(|member| !known(member))
            .map(|(id, node)| (id.0, node.clone()))
            .collect();
        if new.is_empty() {
            return Ok(());
        }
        self.change(ChangeMembers::AddNodes(new)).await
    }

    /// Waits until a node has nearly all of the leader's log, including the current membership
    /// entry.
    async fn caught_up(&self, node: NodeId) -> Result<(), MembershipError> {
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
            let wanted = status.last_log.unwrap_or(0).saturating_sub(LAG_MAX).max(set_at);
            if matched >= Some(wanted) {
                return Ok(());
            }
            if matched != seen {
                (seen, moved_at) = (matched, Instant::now());
            }
            let is_live = self.liveness.is_live(node.0);
            let pause_max = if is_live { SNAPSHOT_PAUSE_MAX } else { CATCH_UP_PAUSE_MAX };
            if moved_at.elapsed() > pause_max || !self.has_member(node.0) {
                return Err(MembershipError::Behind(node));
            }
            Runtime::sleep(LOOK).await;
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
        let burden = |id: &NodeId| (lag(id), drained.contains(id), load(*id), *id);
        status.voters.iter().copied().filter(live).min_by_key(burden)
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
        if self.leaving.replace(true) {
            return Err(MembershipError::Busy);
        }
        self.review();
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
        self.resign(to).await;
        Err(MembershipError::NotTaken(to))
    }

    /// Steps down after a failed transfer, since a leader that has started one never accepts
    /// proposals again. Voting for the intended successor lets this replica campaign again.
    async fn resign(&self, successor: NodeId) {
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
struct Changing(Rc<Group>);

impl Changing {
    fn start(group: &Rc<Group>) -> Result<Self, MembershipError> {
        if group.changing.replace(true) {
            return Err(MembershipError::Busy);
        }
        Ok(Self(group.clone()))
    }
}

impl Drop for Changing {
    fn drop(&mut self) {
        self.0.changing.set(false);
    }
}

impl Groups {
    /// Returns a group that this node leads. openraft writes its log until the guard is dropped.
    async fn led(&self, slot: SlotId) -> Result<(Rc<Group>, Engaged), MembershipError> {
        let group = self.group(slot).ok_or(MembershipError::NoReplica(slot))?;
        let engaged = self.engage(&group).await;
        group.ensure_leader()?;
        Ok((group, engaged))
    }

    /// This node's view of a group; `None` if it has no replica.
    pub fn status(&self, slot: SlotId) -> Option<GroupStatus> {
        Some(self.group(slot)?.status())
    }

    /// The IDs of the open groups.
    pub fn slots(&self) -> Vec<SlotId> {
        self.0.groups.borrow().keys().map(|id| id.slot()).collect()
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
        slot: SlotId,
        desired: &[(NodeId, Node)],
    ) -> Result<(), MembershipError> {
        if desired.is_empty() {
            return Err(MembershipError::NoVoters);
        }
        let (group, _engaged) = self.led(slot).await?;
        let _changing = Changing::start(&group)?;
        group.finish_joint().await?;
        group.enroll(desired).await?;
        let before = group.status();
        for (id, _) in desired.iter().filter(|(id, _)| !before.voters.contains(id)) {
            group.caught_up(*id).await?;
        }
        let mut wanted: BTreeSet<u64> = desired.iter().map(|(id, _)| id.0).collect();
        let own = self.0.setup.node;
        let leaves = !wanted.contains(&own.0);
        if leaves {
            // This node must remain a voter until the successor leads, so this takes two steps.
            let stays = before.voters.iter().any(|id| wanted.contains(&id.0));
            if !stays {
                wanted.insert(own.0);
                group.change(ChangeMembers::ReplaceAllVoters(wanted.clone())).await?;
                wanted.remove(&own.0);
            }
            let wanted = |id: NodeId| wanted.contains(&id.0);
            let successor = group
                .successor(wanted, |_| 0)
                .ok_or_else(|| MembershipError::Failed("none of the desired voters is reachable".into()))?;
            self.transfer_group(&group, successor).await?;
            return Err(MembershipError::Moved(successor));
        }
        let same = before.voters.iter().map(|id| id.0).eq(wanted.iter().copied());
        if !same {
            group.change(ChangeMembers::ReplaceAllVoters(wanted.clone())).await?;
        }
        // The metadata group has permanent learners.
        let mut gone: Vec<NodeId> = before.members.keys().copied().collect();
        gone.retain(|id| !wanted.contains(&id.0));
        if slot == CLUSTER_SLOT {
            gone.retain(|id| !before.learners.contains(id));
        } else {
            self.drop_learners(&group, &wanted).await?;
        }
        self.tell_removed(&group, &gone, &before);
        Ok(())
    }

    /// Sets the learners of a group that this node leads. Used for the metadata group, which every
    /// node reads. Does not wait for them to catch up.
    pub async fn set_learners(
        &self,
        slot: SlotId,
        learners: &[(NodeId, Node)],
    ) -> Result<(), MembershipError> {
        let (group, _engaged) = self.led(slot).await?;
        let _changing = Changing::start(&group)?;
        group.finish_joint().await?;
        group.enroll(learners).await?;
        let before = group.status();
        let mut stay: BTreeSet<u64> = before.voters.iter().map(|id| id.0).collect();
        stay.extend(learners.iter().map(|(id, _)| id.0));
        self.drop_learners(&group, &stay).await?;
        let mut gone = before.learners.clone();
        gone.retain(|id| !stay.contains(&id.0));
        self.tell_removed(&group, &gone, &before);
        Ok(())
    }

    async fn drop_learners(
        &self,
        group: &Rc<Group>,
        stay: &BTreeSet<u64>,
    ) -> Result<(), MembershipError> {
        let learners = group.status().learners;
        let gone: BTreeSet<u64> =
            learners.iter().map(|id| id.0).filter(|id| !stay.contains(id)).collect();
        if gone.is_empty() {
            return Ok(());
        }
        group.change(ChangeMembers::RemoveNodes(gone)).await
    }

    /// Notifies removed nodes once, because replication to a node stops before it receives the
    /// entry that removes it. If the notification is lost, the replica idles until its owner closes
    /// it.
    fn tell_removed(&self, group: &Rc<Group>, gone: &[NodeId], before: &GroupStatus) {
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
        for (id, node) in before.members.iter().filter(|(id, _)| gone.contains(id)) {
            let told = self.0.setup.transport.call(*id, node, group.shared.group, frame.clone());
            spawn(async move {
                let _ = told.await;
            });
        }
    }

    /// Transfers leadership to another voter, if it accepts. The shard is first notified that it no
    /// longer leads, and proposals fail from then on. If the target does not take over within a
    /// second, a normal election follows.
    pub async fn transfer(&self, slot: SlotId, to: NodeId) -> Result<(), MembershipError> {
        let (group, _engaged) = self.led(slot).await?;
        self.transfer_group(&group, to).await
    }

    async fn transfer_group(&self, group: &Rc<Group>, to: NodeId) -> Result<(), MembershipError> {
        if to != self.0.setup.node {
            self.ask_willing(group, to).await?;
        }
        group.transfer(to).await
    }

    /// Checks that a voter would accept leadership. Transferring to a stopping or unreachable node
    /// would leave the group leaderless until the next election.
    ///
    /// A voter that needs purged entries is ineligible. Its snapshot may include messages that this
    /// leader stores in the meantime, and it would not know that they are undelivered (G8).
    async fn ask_willing(&self, group: &Rc<Group>, to: NodeId) -> Result<(), MembershipError> {
        let status = group.status();
        let node = status.members.get(&to).filter(|_| status.voters.contains(&to));
        let node = node.ok_or(MembershipError::NotAVoter(to))?;
        let unwilling = |reason: String| MembershipError::Unwilling(to, reason);
        let purged = group.raft().metrics().borrow_watched().purged.map(|log_id| log_id.index);
        if status.matched.get(&to).copied().flatten() < purged {
            return Err(unwilling("it needs a snapshot first".into()));
        }
        // The target would not catch up in time. A node that is shutting down tries anyway.
        if !self.is_retiring() && self.0.setup.transport.is_backlogged(to, group.shared.group) {
            return Err(unwilling("its link has a backlog".into()));
        }
        let frame = RaftRequest::Willing.encode().map_err(|error| unwilling(error.to_string()))?;
        let asked = self.0.setup.transport.call(to, node, group.shared.group, frame);
        let response = Runtime::timeout(WILLING_TIMEOUT, asked)
            .await
            .map_err(|_| unwilling("request timed out".into()))?
            .map_err(|error| unwilling(error.to_string()))?;
        match RaftResponse::decode(&response) {
            Ok(RaftResponse::Taken) => Ok(()),
            Ok(RaftResponse::Failed(reason)) => Err(unwilling(reason)),
            Ok(other) => Err(unwilling(format!("unexpected response: {other:?}"))),
            Err(error) => Err(unwilling(error.to_string())),
        }
    }

    /// Sets the drained nodes. They receive leadership only if no other voter can take it.
    pub fn set_drained(&self, nodes: BTreeSet<NodeId>) {
        self.0.liveness.drained.replace(nodes);
    }

    /// Whether this node is shutting down, and so gives up leadership and accepts none.
    pub(crate) fn is_retiring(&self) -> bool {
        self.0.liveness.retiring.get()
    }

    /// For a graceful shutdown: concurrently transfers leadership of all groups, spreading it
    /// evenly over live, caught-up voters that accept it. Groups without such a voter keep their
    /// leader. This node rejects transfers from then on. Returns the number of groups transferred,
    /// within three seconds.
    pub async fn hand_over(&self) -> usize {
        self.0.liveness.retiring.set(true);
        let groups: Vec<_> = self.0.groups.borrow().values().cloned().collect();
        let led = groups.into_iter().filter(|group| group.is_leader() && !group.is_alone());
        self.hand_over_groups(&led.collect::<Vec<_>>()).await
    }

    /// Transfers leadership of the given groups. Returns how many were transferred.
    pub(crate) async fn hand_over_groups(&self, led: &[Rc<Group>]) -> usize {
        let load = RefCell::new(BTreeMap::new());
        let gone = Cell::new(0);
        let all = join_all(led.iter().map(|group| {
            let (load, gone) = (&load, &gone);
            async move {
                self.hand_over_group(group, load).await;
                gone.set(gone.get() + usize::from(!group.is_leader()));
            }
        }));
        let _ = Runtime::timeout(HAND_OVER_TIMEOUT, all).await;
        gone.get()
    }

    /// Tries each eligible voter until one becomes leader.
    async fn hand_over_group(&self, group: &Rc<Group>, load: &RefCell<BTreeMap<NodeId, usize>>) {
        let (mut unwilling, begin) = (BTreeSet::new(), Instant::now());
        while group.is_leader() && group.runs() {
            let burden = |id| load.borrow().get(&id).copied().unwrap_or(0);
            let successor = group.successor(|id| !unwilling.contains(&id), burden);
            // Wait for a transfer that is already in progress.
            let Some(successor) = successor.filter(|_| !group.leaving.get()) else {
                if !group.leaving.get() && begin.elapsed() > HEIR_TIMEOUT {
                    return;
                }
                unwilling.clear();
                Runtime::sleep(LOOK).await;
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
            unwilling.insert(successor);
            Runtime::sleep(LOOK).await;
        }
    }
}
