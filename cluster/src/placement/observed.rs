//! Chooses the placement steps that are safe given the observed cluster state.

use std::collections::{BTreeMap, BTreeSet};

use jindou_core::model::id::{NodeId, RaftGroupId};

use super::{
    Constraints, GroupPlacement, NodeStatus, Step,
    rebalance::{next_steps, required_steps},
};
use crate::METADATA_GROUP;

/// The maximum number of concurrent changes.
const STEP_COUNT_MAX: usize = 8;

/// The placement reported by the reachable nodes.
#[derive(Clone, Debug, Default)]
pub struct ObservedPlacement {
    /// Each group's placement according to its leader. Leaderless groups are absent.
    pub groups: BTreeMap<RaftGroupId, GroupPlacement>,
    /// Whether a group is absent, as under overload when its lease lapses. A balanced cluster may
    /// then look unbalanced.
    pub is_partial: bool,
    /// Nodes that responded.
    pub reachable: BTreeSet<NodeId>,
    /// Nodes that should not receive leadership.
    pub retiring: BTreeSet<NodeId>,
    /// Replicas that may not vote because they started empty.
    pub non_voting: BTreeSet<(RaftGroupId, NodeId)>,
    /// Groups in joint consensus, or with a learner that is awaiting promotion or left over from an
    /// abandoned change.
    pub in_transition: BTreeSet<RaftGroupId>,
    pub constraints: Constraints,
}

impl ObservedPlacement {
    /// Returns the next steps: none if placement has converged or the target nodes are unreachable.
    ///
    /// A replica that started empty may not vote until it is removed and re-added
    /// ([`crate::Groups::receive`]), so its removal comes first.
    pub fn next_steps(
        &self,
        nodes: &BTreeMap<NodeId, NodeStatus>,
        replica_count: usize,
    ) -> Vec<Step> {
        let mut raft_groups: BTreeMap<RaftGroupId, GroupPlacement> = BTreeMap::new();
        let mut steps = Vec::new();
        for (raft_group, placed) in &self.groups {
            let is_non_voting = |voter: &&NodeId| self.non_voting.contains(&(*raft_group, **voter));
            match placed.voters.iter().find(is_non_voting) {
                Some(non_voting) => {
                    let others = placed.voters.iter().filter(|voter| *voter != non_voting);
                    let voters: Vec<NodeId> = others.copied().collect();
                    if !voters.is_empty() {
                        steps.push(Step::SetVoters { raft_group: *raft_group, voters });
                    }
                }
                None => {
                    raft_groups.insert(*raft_group, placed.clone());
                }
            }
        }
        let is_reachable = |node: &NodeId| self.reachable.contains(node);
        let seen = |(id, status): (&NodeId, &NodeStatus)| {
            let status = match (*status, is_reachable(id)) {
                (NodeStatus::Lost, true) => NodeStatus::Joined,
                (NodeStatus::Leaving, false) => NodeStatus::Removed,
                (NodeStatus::Joining | NodeStatus::Joined | NodeStatus::Drained, false) => {
                    NodeStatus::Unreachable
                }
                (status, _) => status,
            };
            (*id, status)
        };
        let nodes = nodes.iter().map(seen).collect();
        let plan = if self.is_partial { required_steps } else { next_steps };
        steps.extend(plan(&nodes, &self.constraints, replica_count, &raft_groups, STEP_COUNT_MAX));
        // A learner that is still needed has a step of its own. Remove the others.
        let is_wanted =
            |raft_group: &RaftGroupId| steps.iter().any(|step| step.raft_group() == *raft_group);
        let left: Vec<RaftGroupId> = self
            .in_transition
            .iter()
            .copied()
            .filter(|raft_group| !is_wanted(raft_group))
            .collect();
        let same = |raft_group| {
            Some(Step::SetVoters {
                raft_group,
                voters: raft_groups.get(&raft_group)?.voters.clone(),
            })
        };
        steps.extend(left.into_iter().filter_map(same));
        steps.retain(|step| match step {
            Step::Transfer { to, .. } => is_reachable(to) && !self.retiring.contains(to),
            // A voter set without a reachable majority could never be changed again.
            Step::SetVoters { raft_group, voters } => {
                let before = self.groups.get(raft_group).map_or(&[][..], |placed| &placed.voters);
                let alive = voters.iter().filter(|voter| is_reachable(voter)).count();
                2 * alive > voters.len()
                    && voters.iter().filter(|voter| !before.contains(voter)).all(is_reachable)
            }
        });
        steps.sort_by_key(|step| step.raft_group() != METADATA_GROUP);
        steps.truncate(STEP_COUNT_MAX);
        steps
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Otherwise it would never vote again, and the group would tolerate no further failure.
    #[test]
    fn wiped_replica_is_readmitted_while_another_voter_is_dead() {
        let mut nodes: BTreeMap<_, _> =
            (1..=4).map(|id| (NodeId(id), NodeStatus::Joined)).collect();
        let reachable = nodes.keys().copied().collect();
        nodes.insert(NodeId(5), NodeStatus::Lost);
        let placed =
            GroupPlacement { voters: nodes.keys().copied().collect(), leader: Some(NodeId(1)) };
        let observed = ObservedPlacement {
            groups: [(METADATA_GROUP, placed)].into(),
            reachable,
            non_voting: [(METADATA_GROUP, NodeId(4))].into(),
            ..ObservedPlacement::default()
        };
        let voters = [1, 2, 3, 5].map(NodeId).into();
        assert_eq!(
            observed.next_steps(&nodes, 3),
            [Step::SetVoters { raft_group: METADATA_GROUP, voters }]
        );
    }
}
