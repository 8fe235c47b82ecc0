//! Plans placement steps from the metadata and the observed state of the groups.

use std::collections::BTreeMap;

use jindou_core::id::{NodeId, SlotId};

use super::{
    metadata::{Metadata, Status},
    observed::Observed,
};
use crate::{
    CLUSTER_SLOT,
    placement::{self, NodeStatus, Placed, Step},
};

/// Returns the next steps ([`placement::Observed::next_steps`]).
pub(super) fn plan(
    metadata: &Metadata,
    observed: &Observed,
    replicas: impl Fn(usize) -> usize,
) -> Vec<Step> {
    let nodes: BTreeMap<NodeId, NodeStatus> = metadata
        .nodes
        .iter()
        .map(|(id, member)| {
            let status = match member.status {
                Status::Joining | Status::Joined if metadata.drained.contains(id) => {
                    NodeStatus::Drained
                }
                Status::Joining => NodeStatus::Joining,
                Status::Joined => NodeStatus::Joined,
                Status::Leaving => NodeStatus::Leaving,
            };
            (*id, status)
        })
        .collect();
    told(observed).next_steps(&nodes, replicas(metadata.holders().len()))
}

fn told(observed: &Observed) -> placement::Observed {
    let mut told = placement::Observed::default();
    for (slot, group) in &observed.led {
        let voters = group.voters.iter().copied().map(NodeId).collect();
        told.led.insert(*slot, Placed { voters, leader: group.leader.map(NodeId) });
        // An abandoned change may leave a joint configuration. Learners of the metadata group are
        // permanent.
        if group.changing || *slot != CLUSTER_SLOT && !group.learners.is_empty() {
            told.copied.insert(*slot);
        }
    }
    for (node, seen) in &observed.nodes {
        told.answering.insert(*node);
        for group in &seen.groups {
            if group.retiring {
                told.retiring.insert(*node);
            }
            if group.non_voting {
                told.non_voting.insert((SlotId(group.slot), *node));
            }
        }
    }
    told
}

#[cfg(test)]
mod tests {
    use super::{
        super::{message::GroupReport, metadata::Member, observed::Seen},
        *,
    };

    fn metadata(nodes: &[(u64, Status)]) -> Metadata {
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

    fn observed(alive: &[u64], non_voting: &[u64]) -> Observed {
        let mut observed = Observed::default();
        for id in alive {
            let groups = vec![group(*id == 1, non_voting.contains(id))];
            observed.add(NodeId(*id), Seen { groups, ..Seen::default() });
        }
        observed
    }

    const JOINED: [(u64, Status); 3] =
        [(1, Status::Joined), (2, Status::Joined), (3, Status::Joined)];

    #[test]
    fn a_replica_that_lost_everything_is_left_out_first() {
        let three = metadata(&JOINED);
        assert_eq!(plan(&three, &observed(&[1, 2, 3], &[]), |n| n.min(3)), []);
        let steps = plan(&three, &observed(&[1, 2, 3], &[3]), |n| n.min(3));
        let voters = vec![NodeId(1), NodeId(2)];
        assert_eq!(steps, [Step::SetVoters { slot: SlotId(0), voters }]);
        // The two remaining voters would both be required, and one is unreachable.
        assert_eq!(plan(&three, &observed(&[1, 3], &[3]), |n| n.min(3)), []);
    }

    /// Otherwise a dead node that was removed while joining would stay a learner forever.
    #[test]
    fn who_copies_a_slot_for_nothing_leaves_it() {
        let mut observed = observed(&[1, 2, 3], &[]);
        observed.led.entry(SlotId(0)).or_default().learners = vec![4];
        let mut nodes = JOINED.to_vec();
        nodes.push((4, Status::Leaving));
        let voters = vec![NodeId(1), NodeId(2), NodeId(3)];
        let steps = plan(&metadata(&nodes), &observed, |n| n.min(3));
        assert_eq!(steps, [Step::SetVoters { slot: SlotId(0), voters }]);
    }

    #[test]
    fn no_leader_is_moved_to_a_node_that_stops() {
        let three = metadata(&JOINED);
        let seen = |retiring| {
            let group = |slot, leads| GroupReport {
                slot,
                leader: Some(1),
                leads,
                voters: vec![1, 2, 3],
                retiring,
                ..Default::default()
            };
            Seen { groups: (0..9).map(|slot| group(slot, !retiring)).collect(), ..Seen::default() }
        };
        let mut observed = Observed::default();
        observed.add(NodeId(1), seen(false));
        observed.add(NodeId(3), seen(true));
        let moved = |observed: &Observed| {
            let steps = plan(&three, observed, |n| n.min(3));
            let to = |step| match step {
                Step::Transfer { to, .. } => Some(to.0),
                Step::SetVoters { .. } => None,
            };
            steps.into_iter().filter_map(to).collect::<Vec<u64>>()
        };
        assert!(moved(&observed).is_empty());
        observed.add(NodeId(2), Seen::default());
        assert!(!moved(&observed).is_empty() && moved(&observed).iter().all(|to| *to == 2));
    }

    #[test]
    fn a_drained_node_gives_its_leaders_away() {
        let mut three = metadata(&JOINED);
        three.drained.insert(NodeId(1));
        let steps = plan(&three, &observed(&[1, 2, 3], &[]), |n| n.min(3));
        let goes = |to: &NodeId| *to != NodeId(1);
        assert!(matches!(&*steps, [Step::Transfer { slot: SlotId(0), to }] if goes(to)));
        // No other node is reachable.
        assert_eq!(plan(&three, &observed(&[1], &[]), |n| n.min(3)), []);
        // Node 3 has just joined and is also drained.
        let mut three = metadata(&[JOINED[0], JOINED[1], (3, Status::Joining)]);
        three.drained.extend([NodeId(1), NodeId(3)]);
        let steps = plan(&three, &observed(&[1, 2, 3], &[]), |n| n.min(3));
        assert_eq!(steps, [Step::Transfer { slot: SlotId(0), to: NodeId(2) }]);
        three.drained.insert(NodeId(2));
        assert_eq!(plan(&three, &observed(&[1, 2, 3], &[]), |n| n.min(3)), []);
    }

    /// It could replace the leaving node if it were reachable.
    #[test]
    fn a_drained_node_that_was_stopped_holds_up_nobody() {
        let leaves = (1, Status::Leaving);
        let mut four = metadata(&[leaves, JOINED[1], JOINED[2], (4, Status::Joined)]);
        four.drained.insert(NodeId(4));
        let steps = plan(&four, &observed(&[1, 2, 3], &[]), |_| 3);
        assert!(matches!(&*steps, [Step::Transfer { slot: SlotId(0), .. }]), "{steps:?}");
        let steps = plan(&four, &observed(&[1, 2, 3, 4], &[]), |_| 3);
        let voters = vec![NodeId(4), NodeId(2), NodeId(3)];
        assert_eq!(steps, [Step::SetVoters { slot: SlotId(0), voters }]);
    }

    #[test]
    fn nothing_is_moved_to_a_node_that_does_not_answer() {
        let mut nodes = JOINED.to_vec();
        nodes.push((4, Status::Joining));
        let four = metadata(&nodes);
        let leaving = metadata(&[JOINED[0], JOINED[1], (3, Status::Leaving), (4, Status::Joining)]);
        assert_eq!(plan(&leaving, &observed(&[1, 2, 3], &[]), |_| 3), []);
        let steps = plan(&leaving, &observed(&[1, 2, 3, 4], &[]), |_| 3);
        let takes = |step: &Step| matches!(step, Step::SetVoters { voters, .. } if voters.contains(&NodeId(4)));
        assert!(steps.iter().any(takes), "{steps:?}");
        assert!(plan(&four, &observed(&[1, 2, 3], &[]), |_| 3).is_empty());
    }
}
