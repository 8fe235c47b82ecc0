//! Membership of a Raft group, and changes to its voters and learners.

use std::{
    cell::Cell,
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::Duration,
};

use jindou_core::{
    effect::Event,
    model::id::{NodeId, RaftGroupId},
};
use openraft::{
    AsyncRuntime, ChangeMembers, Instant as _, Precondition, ServerState,
    async_runtime::watch::WatchReceiver,
    errors::{ClientWriteError, RaftError},
    raft::ClientWriteResponse,
};

use crate::{
    GroupStatus, Runtime,
    adapter::runtime::{Instant, spawn},
    codec::frame::RaftRequest,
    group::{
        Group,
        exclusive::{Exclusive, Running},
        single_node::OpenraftGuard,
    },
    multi_raft::Groups,
    types::{METADATA_GROUP, Membership, Node, Payload, Raft, RaftLogId, TypeConfig},
};

/// A learner is promoted once it is at most this many entries behind.
pub(super) const LAG_MAX: u64 = 256;
/// Catch-up fails if a learner makes no progress for this long.
const CATCH_UP_STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout for a live node, which may be receiving a snapshot and so shows no progress.
const SNAPSHOT_STALL_TIMEOUT: Duration = Duration::from_secs(600);
/// How often progress is checked.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(10);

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
    /// The target would close sessions; this node remains leader.
    #[error("cannot transfer leadership to {0:?} yet: it lacks messages that are being delivered")]
    CannotRedeliver(NodeId),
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

/// This replica's standing in its group, and the change that it drives as leader.
#[derive(Default)]
pub(super) struct MembershipState {
    is_sole_voter: Cell<bool>,
    /// The membership entry that removed this replica, according to a leader.
    removed_by: Cell<Option<RaftLogId>>,
    change: Exclusive,
}

impl MembershipState {
    /// Whether this node is the only voter, and may vote.
    pub(super) fn is_sole_voter(&self) -> bool {
        self.is_sole_voter.get()
    }

    fn set_sole_voter(&self, is_sole_voter: bool) {
        self.is_sole_voter.set(is_sole_voter);
    }

    fn begin_change(&self) -> Result<Running, MembershipError> {
        self.change.try_start().ok_or(MembershipError::Busy)
    }

    pub(super) fn on_removed(&self, entry: RaftLogId) {
        self.removed_by.set(Some(entry));
    }

    /// Whether a removal still holds. A superseded one is forgotten.
    fn check_removal(&self, is_superseded: impl FnOnce(RaftLogId) -> bool) -> bool {
        self.removed_by.set(self.removed_by.get().filter(|entry| !is_superseded(*entry)));
        self.removed_by.get().is_some()
    }
}

type ChangeResult =
    Result<ClientWriteResponse<TypeConfig>, RaftError<TypeConfig, ClientWriteError<TypeConfig>>>;

/// Keeps only the newer voter set, and removes the other voters from the group.
async fn leave_joint(raft: Raft) -> ChangeResult {
    raft.change_membership(ChangeMembers::AddVoterIds(BTreeSet::new()), false).await
}

impl Group {
    pub(crate) fn is_sole_voter(&self) -> bool {
        self.membership.is_sole_voter()
    }

    /// Whether this node is the leader and the only member.
    pub(crate) fn is_only_member(&self) -> bool {
        // The cached flag may lag behind openraft.
        self.membership.is_sole_voter() && {
            let metrics = self.raft().server_metrics();
            let metrics = metrics.borrow_watched();
            let mut members = metrics.membership_config.nodes().map(|(id, _)| *id);
            metrics.state == ServerState::Leader
                && members.next() == Some(self.shared.node)
                && members.next().is_none()
        }
    }

    /// Whether this replica has been removed. If it has been re-added since the notification, it
    /// knows a newer membership.
    pub(crate) fn is_removed(&self) -> bool {
        self.membership.check_removal(|entry| self.knows_membership_of(entry))
    }

    pub(crate) fn knows_membership_of(&self, log_id: RaftLogId) -> bool {
        let metrics = self.raft().server_metrics();
        let metrics = metrics.borrow_watched();
        *metrics.membership_config.log_id() >= Some(log_id)
    }

    pub(super) fn update_membership(&self) {
        let single_voter = {
            let metrics = self.raft().server_metrics();
            let metrics = metrics.borrow_watched();
            let members = metrics.membership_config.membership();
            self.ballot.set_voters(members.get_joint_config());
            let mut voters = members.voter_ids();
            match voters.next() {
                None => return,
                Some(voter) => voter == self.shared.node && voters.next().is_none(),
            }
        };
        // A replica that is catching up may replay a membership in which it was the only voter.
        let single_voter = single_voter && self.log.borrow().voting().may_vote();
        self.membership.set_sole_voter(single_voter);
        // Revoke the infinite lease.
        if !single_voter && self.lease.is_infinite() {
            self.lease.revoke();
            self.shared.emit(Event::Leases(vec![(self.shared.raft_group, 0)]));
        }
    }

    pub(crate) fn has_member(&self, node: u64) -> bool {
        let metrics = self.raft().server_metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.get_node(&node).is_some()
    }

    pub(super) fn ensure_leader(&self) -> Result<(), MembershipError> {
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow_watched();
        if metrics.state == ServerState::Leader && self.is_running() {
            return Ok(());
        }
        Err(MembershipError::NotLeader { leader: metrics.current_leader.map(NodeId) })
    }

    /// Runs a change in its own task, because openraft continues it even if the caller is cancelled.
    async fn run_change(
        self: &Rc<Self>,
        change: impl AsyncFnOnce(Raft) -> ChangeResult + 'static,
    ) -> Result<(), MembershipError> {
        let (raft, guard) = (self.raft(), OpenraftGuard::new(self));
        let change = Runtime::spawn(async move {
            let _guard = guard;
            change(raft).await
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

    /// Changes learners or addresses.
    async fn change_nodes(
        self: &Rc<Self>,
        changes: ChangeMembers<u64, Node>,
    ) -> Result<(), MembershipError> {
        self.run_change(async move |raft| raft.change_membership(changes, false).await).await
    }

    /// Replaces the voters through joint consensus. openraft would add or remove one voter in a
    /// single step, but [`crate::group::ballot`] relies on both old voters of a two-voter group
    /// having the change before the third can form a majority with one of them.
    async fn replace_voters(self: &Rc<Self>, voters: BTreeSet<u64>) -> Result<(), MembershipError> {
        let current = self.raft().server_metrics().borrow_watched().membership_config.clone();
        let sets = current.get_joint_config().last().cloned().into_iter().chain([voters]);
        let nodes: BTreeMap<_, _> = current.nodes().map(|(id, node)| (*id, node.clone())).collect();
        let joint = Membership::new(sets.collect(), nodes)
            .map_err(|error| MembershipError::Failed(error.to_string()))?;
        let unchanged =
            Precondition::LastMembershipLogId { last_membership_log_id: *current.log_id() };
        self.run_change(async move |raft| {
            raft.append_membership(joint, Payload::Blank, [unchanged]).await?;
            leave_joint(raft).await
        })
        .await
    }

    /// Leaves a joint configuration that an earlier leader or call did not complete.
    async fn finish_joint(self: &Rc<Self>) -> Result<(), MembershipError> {
        if !self.status().joint {
            return Ok(());
        }
        self.run_change(leave_joint).await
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
            self.change_nodes(ChangeMembers::SetNodes(moved)).await?;
        }
        let new: BTreeMap<u64, Node> = desired
            .iter()
            .filter(|member| !known(member))
            .map(|(id, node)| (id.0, node.clone()))
            .collect();
        if new.is_empty() {
            return Ok(());
        }
        self.change_nodes(ChangeMembers::AddNodes(new)).await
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
}

impl Groups {
    /// Returns a group that this node leads. openraft writes its log until the guard is dropped.
    pub(super) async fn led_group(
        &self,
        raft_group: RaftGroupId,
    ) -> Result<(Rc<Group>, OpenraftGuard), MembershipError> {
        let group = self.group(raft_group).ok_or(MembershipError::NoReplica(raft_group))?;
        let guard = self.acquire_openraft(&group).await;
        group.ensure_leader()?;
        Ok((group, guard))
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
        let _changing = group.membership.begin_change()?;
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
                group.replace_voters(target.clone()).await?;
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
            group.replace_voters(target.clone()).await?;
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
        let _changing = group.membership.begin_change()?;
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
        group.change_nodes(ChangeMembers::RemoveNodes(removed)).await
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
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::LeaderId;

    #[test]
    fn readded_replica_forgets_its_removal() {
        let state = MembershipState::default();
        state.on_removed(RaftLogId { leader_id: LeaderId { term: 1, node_id: 1 }, index: 9 });
        let checks =
            [false, true, false].map(|is_superseded| state.check_removal(|_| is_superseded));
        assert_eq!(checks, [true, false, false]);
    }
}
