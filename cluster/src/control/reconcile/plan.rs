//! Plans placement steps from the metadata and the observed state of the groups.

use std::collections::BTreeMap;

use jindou_core::model::id::{NodeId, RaftGroupId};

use super::{
    cluster_view::ClusterView,
    copy_budget::{COPY_COUNT_MAX, CopyBudget},
};
use crate::{
    METADATA_GROUP,
    control::{
        message::GroupReport,
        metadata::{Member, MemberStatus, Metadata},
    },
    placement::{self, GroupPlacement, NodeStatus, Step},
};

/// Returns the next steps ([`placement::ObservedPlacement::next_steps`]).
pub(in crate::control) fn plan(
    metadata: &Metadata,
    observed: &ClusterView,
    replica_count: usize,
) -> Vec<Step> {
    let status = |(id, member): (&NodeId, &Member)| {
        let is_dead = metadata.is_dead(*id);
        let status = match member.status {
            MemberStatus::Leaving => NodeStatus::Leaving,
            _ if metadata.drained.contains(id) => NodeStatus::Drained,
            _ if is_dead && observed.is_offline(*id) => NodeStatus::Lost,
            // It has just returned, and may be in a crash loop.
            _ if is_dead => NodeStatus::Drained,
            MemberStatus::Joining => NodeStatus::Joining,
            MemberStatus::Joined => NodeStatus::Joined,
        };
        (*id, status)
    };
    let nodes: BTreeMap<NodeId, NodeStatus> = metadata.nodes.iter().map(status).collect();
    let mut input = placement_input(metadata, observed);
    if nodes.values().any(|status| *status == NodeStatus::Lost) {
        input.constraints.copy_count_max = Some(COPY_COUNT_MAX);
    } else if is_repairing(&nodes, &input, replica_count) {
        return input.next_steps(&nodes, replica_count);
    }
    let mut budget = CopyBudget::new(observed);
    let copies = observed.nodes.keys().flat_map(|node| input.groups.keys().map(|id| (*id, *node)));
    input.constraints.too_large = copies.filter(|(id, node)| !budget.fits(*id, *node)).collect();
    let mut steps = input.next_steps(&nodes, replica_count);
    steps.retain(|step| budget.admit(step));
    if steps.iter().all(|step| step.raft_group() != METADATA_GROUP) {
        steps.extend(shrink_metadata_group(&nodes, observed));
    }
    steps
}

/// Whether a node is joining or leaving, or a group lacks a replica. An estimate of disk space must
/// not block these changes.
fn is_repairing(
    nodes: &BTreeMap<NodeId, NodeStatus>,
    input: &placement::ObservedPlacement,
    replica_count: usize,
) -> bool {
    let is_short = |placed: &GroupPlacement| {
        placed.voters.iter().filter(|voter| nodes.contains_key(voter)).count() < replica_count
    };
    nodes.values().any(|status| matches!(status, NodeStatus::Joining | NodeStatus::Leaving))
        || input.groups.iter().any(|(id, placed)| *id != METADATA_GROUP && is_short(placed))
}

/// Drops the dead metadata voters that no node replaces, if the others then tolerate another failure.
fn shrink_metadata_group(
    nodes: &BTreeMap<NodeId, NodeStatus>,
    observed: &ClusterView,
) -> Option<Step> {
    let before = &observed.leader_reports.get(&METADATA_GROUP)?.voters;
    let mut voters: Vec<NodeId> = before.iter().copied().map(NodeId).collect();
    voters.retain(|voter| nodes.get(voter) != Some(&NodeStatus::Lost));
    let is_intact = |voter: &NodeId| {
        observed.nodes.contains_key(voter) && !observed.is_non_voting(METADATA_GROUP, *voter)
    };
    let has_smaller_quorum = voters.len() >= 3 && voters.len() / 2 < before.len() / 2;
    (has_smaller_quorum && voters.iter().all(is_intact))
        .then_some(Step::SetVoters { raft_group: METADATA_GROUP, voters })
}

/// Returns the transfers that balance shards, given that [`plan`] has no steps. A partial exchange
/// would be reverted, so this waits until every node can take over every group that it holds.
pub(super) fn plan_shards(
    metadata: &Metadata,
    observed: &ClusterView,
    group_count: u16,
) -> Vec<Step> {
    let is_ready = |group: &GroupReport| {
        !(group.retiring || group.non_voting || group.stalled) && group.lagging.is_empty()
    };
    let holders = metadata.nodes.iter().filter(|(id, _)| !metadata.is_vacated(**id));
    let shard_counts = holders.map(|(id, member)| {
        let report = observed.nodes.get(id).filter(|report| report.groups.iter().all(is_ready))?;
        let may_lead = member.status == MemberStatus::Joined
            && !metadata.drained.contains(id)
            && !metadata.is_dead(*id);
        may_lead.then_some((*id, report.shard_count))
    });
    let is_complete =
        (0..group_count).all(|id| observed.leader_reports.contains_key(&RaftGroupId(id)));
    match shard_counts.collect() {
        Some(shard_counts) if is_complete => placement::balance_shards(
            &shard_counts,
            &metadata.zones,
            placement_input(metadata, observed).groups,
        ),
        Some(_) | None => Vec::new(),
    }
}

fn placement_input(metadata: &Metadata, observed: &ClusterView) -> placement::ObservedPlacement {
    let mut input = placement::ObservedPlacement::default();
    input.constraints.zones.clone_from(&metadata.zones);
    input.constraints.is_relabelling = metadata.relabelled_at.is_some();
    for (raft_group, group) in &observed.leader_reports {
        let voters = group.voters.iter().copied().map(NodeId).collect();
        input
            .groups
            .insert(*raft_group, GroupPlacement { voters, leader: group.leader.map(NodeId) });
        // An abandoned change may leave a joint configuration. Learners of the metadata group are
        // permanent.
        let is_copying = *raft_group != METADATA_GROUP && !group.learners.is_empty();
        if group.changing || is_copying {
            input.in_transition.insert(*raft_group);
        }
        if is_copying {
            let learners = group.learners.iter().copied().map(NodeId).collect();
            input.constraints.learners.insert(*raft_group, learners);
        }
    }
    for (node, report) in &observed.nodes {
        input.reachable.insert(*node);
        input.constraints.shard_counts.insert(*node, report.shard_count);
        for group in &report.groups {
            input.is_partial |= !observed.leader_reports.contains_key(&RaftGroupId(group.slot));
            if group.retiring {
                input.retiring.insert(*node);
            }
            if group.non_voting {
                input.non_voting.insert((RaftGroupId(group.slot), *node));
            }
        }
    }
    input
}

#[cfg(test)]
mod tests {
    use super::{super::cluster_view::NodeReport, *};

    fn metadata(nodes: &[(u64, MemberStatus)]) -> Metadata {
        let member =
            |status| Member { addr: String::new(), api_url: String::new(), status, created_at: 0 };
        let nodes = nodes.iter().map(|(id, status)| (NodeId(*id), member(*status))).collect();
        Metadata { cluster_id: 1, nodes, ..Metadata::default() }
    }

    fn group(leads: bool, non_voting: bool) -> GroupReport {
        GroupReport {
            leader: Some(1),
            leads,
            non_voting,
            voters: vec![1, 2, 3],
            ..Default::default()
        }
    }

    fn observed(alive: &[u64], non_voting: &[u64]) -> ClusterView {
        let mut observed = ClusterView::default();
        for id in alive {
            let groups = vec![group(*id == 1, non_voting.contains(id))];
            observed.add(NodeId(*id), NodeReport { groups, ..NodeReport::default() });
        }
        observed
    }

    const JOINED: [(u64, MemberStatus); 3] =
        [(1, MemberStatus::Joined), (2, MemberStatus::Joined), (3, MemberStatus::Joined)];

    #[test]
    fn wiped_replica_is_removed_first() {
        let three = metadata(&JOINED);
        assert_eq!(plan(&three, &observed(&[1, 2, 3], &[]), three.data_nodes().len()), []);
        let steps = plan(&three, &observed(&[1, 2, 3], &[3]), three.data_nodes().len());
        let voters = vec![NodeId(1), NodeId(2)];
        assert_eq!(steps, [Step::SetVoters { raft_group: RaftGroupId(0), voters }]);
        // The two remaining voters would both be required, and one is unreachable.
        assert_eq!(plan(&three, &observed(&[1, 3], &[3]), three.data_nodes().len()), []);
    }

    /// Otherwise a dead node that was removed while joining would stay a learner forever.
    #[test]
    fn stale_learner_is_removed() {
        let mut observed = observed(&[1, 2, 3], &[]);
        observed.leader_reports.entry(RaftGroupId(0)).or_default().learners = vec![4];
        let mut nodes = JOINED.to_vec();
        nodes.push((4, MemberStatus::Leaving));
        let voters = vec![NodeId(1), NodeId(2), NodeId(3)];
        let steps = plan(&metadata(&nodes), &observed, 3);
        assert_eq!(steps, [Step::SetVoters { raft_group: RaftGroupId(0), voters }]);
    }

    #[test]
    fn leadership_is_not_moved_to_stopping_node() {
        let three = metadata(&JOINED);
        let report = |retiring| {
            let group = |raft_group, leads| GroupReport {
                slot: raft_group,
                leader: Some(1),
                leads,
                voters: vec![1, 2, 3],
                retiring,
                ..Default::default()
            };
            NodeReport {
                groups: (0..9).map(|raft_group| group(raft_group, !retiring)).collect(),
                ..NodeReport::default()
            }
        };
        let mut observed = ClusterView::default();
        observed.add(NodeId(1), report(false));
        observed.add(NodeId(3), report(true));
        let moved = |observed: &ClusterView| {
            let steps = plan(&three, observed, three.data_nodes().len());
            let to = |step| match step {
                Step::Transfer { to, .. } => Some(to.0),
                Step::SetVoters { .. } => None,
            };
            steps.into_iter().filter_map(to).collect::<Vec<u64>>()
        };
        assert!(moved(&observed).is_empty());
        observed.add(NodeId(2), NodeReport::default());
        assert!(!moved(&observed).is_empty() && moved(&observed).iter().all(|to| *to == 2));
    }

    #[test]
    fn lapsed_leases_cause_no_rebalancing_but_allow_draining() {
        // Each node leads two groups, and node 3's leases have lapsed.
        let mut observed = ClusterView::default();
        for id in 1..=3 {
            let led = |slot| GroupReport { slot, leader: Some(id.into()), ..group(id != 3, false) };
            let groups = [id - 1, id + 2].map(led).into();
            observed.add(NodeId(id.into()), NodeReport { groups, ..NodeReport::default() });
        }
        let mut three = metadata(&JOINED);
        assert_eq!(plan(&three, &observed, three.data_nodes().len()), []);
        three.drained.insert(NodeId(1));
        assert_eq!(plan(&three, &observed, three.data_nodes().len()).len(), 2);
    }

    #[test]
    fn shards_are_balanced_only_in_a_healthy_cluster() {
        // Each node leads two groups on one of its three shards.
        let view = |change: fn(&mut GroupReport)| {
            let mut observed = ClusterView::default();
            for id in 1..=3 {
                let led =
                    |slot| GroupReport { slot, leader: Some(id.into()), ..group(true, false) };
                let mut groups = [id - 1, id + 2].map(led);
                change(&mut groups[0]);
                observed.add(
                    NodeId(id.into()),
                    NodeReport { groups: groups.into(), shard_count: 3, ..NodeReport::default() },
                );
            }
            observed
        };
        let mut three = metadata(&JOINED);
        assert_ne!(plan_shards(&three, &view(|_| ()), 6), []);
        assert_eq!(plan_shards(&three, &view(|_| ()), 7), []);
        assert_eq!(plan_shards(&three, &view(|group| group.retiring = true), 6), []);
        assert_eq!(plan_shards(&three, &view(|group| group.lagging = vec![2]), 6), []);
        three.drained.insert(NodeId(2));
        assert_eq!(plan_shards(&three, &view(|_| ()), 6), []);
    }

    #[test]
    fn drained_node_transfers_leadership() {
        let mut three = metadata(&JOINED);
        three.drained.insert(NodeId(1));
        let steps = plan(&three, &observed(&[1, 2, 3], &[]), three.data_nodes().len());
        let goes = |to: &NodeId| *to != NodeId(1);
        assert!(matches!(&*steps, [Step::Transfer { raft_group: RaftGroupId(0), to }] if goes(to)));
        // No other node is reachable.
        assert_eq!(plan(&three, &observed(&[1], &[]), three.data_nodes().len()), []);
        // Node 3 has just joined and is also drained.
        let mut three = metadata(&[JOINED[0], JOINED[1], (3, MemberStatus::Joining)]);
        three.drained.extend([NodeId(1), NodeId(3)]);
        let steps = plan(&three, &observed(&[1, 2, 3], &[]), three.data_nodes().len());
        assert_eq!(steps, [Step::Transfer { raft_group: RaftGroupId(0), to: NodeId(2) }]);
        three.drained.insert(NodeId(2));
        assert_eq!(plan(&three, &observed(&[1, 2, 3], &[]), three.data_nodes().len()), []);
    }

    /// It could replace the leaving node if it were reachable.
    #[test]
    fn stopped_drained_node_does_not_block_transfers() {
        let leaves = (1, MemberStatus::Leaving);
        let mut four = metadata(&[leaves, JOINED[1], JOINED[2], (4, MemberStatus::Joined)]);
        four.drained.insert(NodeId(4));
        let steps = plan(&four, &observed(&[1, 2, 3], &[]), 3);
        assert!(
            matches!(&*steps, [Step::Transfer { raft_group: RaftGroupId(0), .. }]),
            "{steps:?}"
        );
        let steps = plan(&four, &observed(&[1, 2, 3, 4], &[]), 3);
        let voters = vec![NodeId(4), NodeId(2), NodeId(3)];
        assert_eq!(steps, [Step::SetVoters { raft_group: RaftGroupId(0), voters }]);
    }

    #[test]
    fn nothing_is_moved_to_unreachable_node() {
        let mut nodes = JOINED.to_vec();
        nodes.push((4, MemberStatus::Joining));
        let four = metadata(&nodes);
        let leaving = metadata(&[
            JOINED[0],
            JOINED[1],
            (3, MemberStatus::Leaving),
            (4, MemberStatus::Joining),
        ]);
        assert_eq!(plan(&leaving, &observed(&[1, 2, 3], &[]), 3), []);
        let steps = plan(&leaving, &observed(&[1, 2, 3, 4], &[]), 3);
        let takes = |step: &Step| matches!(step, Step::SetVoters { voters, .. } if voters.contains(&NodeId(4)));
        assert!(steps.iter().any(takes), "{steps:?}");
        assert!(plan(&four, &observed(&[1, 2, 3], &[]), 3).is_empty());
    }
}
