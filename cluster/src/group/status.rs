//! A replica's status, for the control plane and metrics.

use std::collections::BTreeMap;

use jindou_core::model::id::{NodeId, RaftGroupId};
use openraft::async_runtime::watch::WatchReceiver;

use crate::{group::Group, multi_raft::Groups, types::Node};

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
    /// Joint consensus has begun and its end is not committed, so an election may need the old voters.
    pub changing: bool,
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
        let server = self.raft().server_metrics();
        let committed_set_count = server
            .borrow_watched()
            .committed_membership_config
            .membership()
            .get_joint_config()
            .len();
        let applied = self.shared.applied().map(|log_id| log_id.index);
        GroupStatus {
            voters,
            voter_sets: sets.iter().map(|set| set.iter().copied().map(NodeId).collect()).collect(),
            learners: members.non_write_voter_ids().map(NodeId).collect(),
            members: members.nodes().map(|(id, node)| (NodeId(*id), node.clone())).collect(),
            joint: sets.len() > 1,
            changing: sets.len() > 1 || committed_set_count > 1,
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
            lease_ms: self.lease.expires_ms(),
            retiring: self.is_paused() || self.eligibility.is_avoided(self.liveness.now_ms()),
            stalled: self.progress.borrow().is_stalled(),
            lagging: self.progress.borrow().lagging(),
        }
    }
}

impl Groups {
    /// This node's view of a group; `None` if it has no replica.
    pub fn status(&self, raft_group: RaftGroupId) -> Option<GroupStatus> {
        Some(self.group(raft_group)?.status())
    }

    /// The IDs of the open groups.
    pub fn raft_groups(&self) -> Vec<RaftGroupId> {
        self.0.registry.all().iter().map(|group| group.shared.raft_group).collect()
    }
}
