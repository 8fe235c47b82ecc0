//! Convergence and safety of the placement planner.

#![expect(clippy::unwrap_used, reason = "tests")]
use proptest::prelude::*;

use super::*;
use crate::placement::replicas;

type Nodes = BTreeMap<NodeId, NodeStatus>;
type Placements = BTreeMap<RaftGroupId, GroupPlacement>;

fn next_steps(nodes: &Nodes, replicas: usize, groups: &Placements, max: usize) -> Vec<Step> {
    super::next_steps(nodes, &Constraints::default(), replicas, groups, max)
}

fn placed(raft_group_count: u16, nodes: &[NodeId], replica_count: usize) -> Placements {
    let place = |raft_group| {
        let voters = replicas(RaftGroupId(raft_group), nodes, replica_count);
        let leader = voters.first().copied();
        (RaftGroupId(raft_group), GroupPlacement { voters, leader })
    };
    (0..raft_group_count).map(place).collect()
}

fn apply(raft_groups: &mut Placements, step: &Step) {
    let placed = raft_groups.get_mut(&step.raft_group()).unwrap();
    match step {
        Step::SetVoters { voters, .. } => {
            let gone = placed.voters.iter().filter(|id| !voters.contains(id)).count();
            let new = voters.iter().filter(|id| !placed.voters.contains(id)).count();
            assert!(gone <= 1 && new <= 1, "{placed:?} {step:?}");
            assert!(gone * 2 <= placed.voters.len(), "a majority stays: {placed:?} {step:?}");
            assert_eq!(voters.iter().collect::<BTreeSet<_>>().len(), voters.len());
            placed.voters.clone_from(voters);
            // A removed leader transfers leadership to any remaining voter.
            if !placed.leader.is_some_and(|leader| voters.contains(&leader)) {
                placed.leader = voters.last().copied();
            }
        }
        Step::Transfer { to, .. } => {
            assert!(placed.voters.contains(to));
            assert_ne!(placed.leader, Some(*to));
            placed.leader = Some(*to);
        }
    }
}

/// Applies steps until the plan converges. Returns the number of voters added.
fn run(nodes: &Nodes, replica_count: usize, raft_groups: &mut Placements) -> usize {
    let mut added = 0;
    for _ in 0..2_000 {
        let steps = next_steps(nodes, replica_count, raft_groups, 4);
        assert!(steps.len() <= 4);
        let changed: BTreeSet<_> = steps.iter().map(Step::raft_group).collect();
        assert_eq!(changed.len(), steps.len(), "one step per group");
        if steps.is_empty() {
            return added;
        }
        for step in &steps {
            let before = raft_groups[&step.raft_group()].voters.clone();
            apply(raft_groups, step);
            let after = &raft_groups[&step.raft_group()].voters;
            added += after.iter().filter(|id| !before.contains(id)).count();
        }
    }
    panic!("plan does not converge: {raft_groups:?}");
}

fn assert_balanced(nodes: &Nodes, replica_count: usize, raft_groups: &Placements) {
    let usable: Vec<_> = nodes
        .iter()
        .filter(|(_, s)| matches!(s, NodeStatus::Joining | NodeStatus::Joined))
        .map(|(id, _)| *id)
        .collect();
    let spread = |counts: Vec<usize>| counts.iter().max().unwrap() - counts.iter().min().unwrap();
    let own = |(raft_group, _): &(&RaftGroupId, &GroupPlacement)| **raft_group != METADATA_GROUP;
    for (raft_group, placed) in raft_groups.iter() {
        let wanted = if *raft_group == METADATA_GROUP { 5 } else { replica_count };
        assert_eq!(placed.voters.len(), wanted.min(usable.len()), "{raft_group}");
        assert!(placed.voters.iter().all(|id| usable.contains(id)));
        assert!(usable.contains(&placed.leader.unwrap()));
    }
    let held = |id: &NodeId| {
        raft_groups.iter().filter(own).filter(|(_, placed)| placed.voters.contains(id)).count()
    };
    let led = |id: &NodeId| {
        raft_groups.iter().filter(own).filter(|(_, placed)| placed.leader == Some(*id)).count()
    };
    assert!(spread(usable.iter().map(held).collect()) <= 1, "{raft_groups:?}");
    assert!(spread(usable.iter().map(led).collect()) <= 1, "{raft_groups:?}");
}

fn status() -> impl Strategy<Value = NodeStatus> {
    prop_oneof![
        1 => Just(NodeStatus::Joining),
        4 => Just(NodeStatus::Joined),
        1 => Just(NodeStatus::Leaving),
        1 => Just(NodeStatus::Removed),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]
    #[test]
    fn every_plan_converges(
        statuses in prop::collection::vec(status(), 1..8),
        held in prop::collection::vec(prop::collection::btree_set(1u64..8, 1..5), 1..70),
        replica_count in 1usize..6,
    ) {
        let nodes: Nodes = (1..).map(NodeId).zip(statuses).collect();
        prop_assume!(nodes.values().any(|s| {
            matches!(s, NodeStatus::Joining | NodeStatus::Joined)
        }));
        let mut raft_groups: Placements = (0..).map(RaftGroupId).zip(held.into_iter().map(|ids| {
            let voters: Vec<_> = ids.into_iter().map(NodeId).collect();
            let leader = voters.first().copied();
            GroupPlacement { voters, leader }
        })).collect();
        raft_groups.insert(METADATA_GROUP, GroupPlacement { voters: vec![NodeId(1)], leader: Some(NodeId(1)) });
        run(&nodes, replica_count, &mut raft_groups);
        assert_balanced(&nodes, replica_count, &raft_groups);
    }
}

fn joined(ids: impl IntoIterator<Item = u64>) -> Nodes {
    ids.into_iter().map(|id| (NodeId(id), NodeStatus::Joined)).collect()
}

#[test]
fn balanced_placement_is_stable() {
    let ids: Vec<_> = (1..=4).map(NodeId).collect();
    let raft_groups = placed(64, &ids, 3);
    assert_eq!(next_steps(&joined(1..=4), 3, &raft_groups, 100), []);
}

#[test]
fn fourth_node_gets_its_share_with_minimal_moves() {
    let ids: Vec<_> = (1..=3).map(NodeId).collect();
    let mut raft_groups = placed(64, &ids, 3);
    let mut nodes = joined(1..=3);
    nodes.insert(NodeId(4), NodeStatus::Joining);
    let added = run(&nodes, 3, &mut raft_groups);
    assert_balanced(&nodes, 3, &raft_groups);
    assert_eq!(added, 48);
}

#[test]
fn removed_node_is_rebuilt_only_on_its_replacement() {
    let ids: Vec<_> = (1..=3).map(NodeId).collect();
    let mut raft_groups = placed(64, &ids, 3);
    let mut nodes = joined([1, 2, 4]);
    nodes.insert(NodeId(3), NodeStatus::Removed);
    let added = run(&nodes, 3, &mut raft_groups);
    assert_balanced(&nodes, 3, &raft_groups);
    assert_eq!(added, 64);
}

#[test]
fn unreachable_node_gets_nothing_and_blocks_nothing() {
    let ids: Vec<_> = (1..=5).map(NodeId).collect();
    let mut raft_groups = placed(64, &ids, 3);
    let before = raft_groups.clone();
    let mut nodes = joined(1..=3);
    nodes.extend([(NodeId(4), NodeStatus::Leaving), (NodeId(5), NodeStatus::Unreachable)]);
    run(&nodes, 3, &mut raft_groups);
    for (raft_group, placed) in &raft_groups {
        assert!(!placed.voters.contains(&NodeId(4)) && placed.voters.len() == 3);
        let had = before.get(raft_group).unwrap().voters.contains(&NodeId(5));
        assert!(had || !placed.voters.contains(&NodeId(5)));
    }
    // Without another replacement, the leaving node stays until the unreachable one returns.
    let mut raft_groups = placed(64, &[1, 2, 3].map(NodeId), 3);
    let mut nodes = joined(1..=2);
    nodes.extend([(NodeId(3), NodeStatus::Leaving), (NodeId(4), NodeStatus::Unreachable)]);
    run(&nodes, 3, &mut raft_groups);
    assert!(raft_groups.values().all(|placed| placed.voters.len() == 3));
}

#[test]
fn drained_node_keeps_replicas_but_no_leadership() {
    let ids: Vec<_> = (1..=3).map(NodeId).collect();
    let mut raft_groups = placed(64, &ids, 3);
    let own = GroupPlacement { voters: ids.clone(), leader: Some(NodeId(3)) };
    raft_groups.insert(METADATA_GROUP, own);
    // This group has no other replica.
    let only = GroupPlacement { voters: vec![NodeId(3)], leader: Some(NodeId(3)) };
    raft_groups.insert(RaftGroupId(0), only.clone());
    let mut nodes = joined(1..=2);
    nodes.insert(NodeId(3), NodeStatus::Drained);
    assert_eq!(
        run(&nodes, 3, &mut raft_groups),
        2,
        "its only replica is copied to the other nodes"
    );
    let led = |id| raft_groups.values().filter(|placed| placed.leader == Some(NodeId(id))).count();
    assert_eq!((led(3), led(1) + led(2)), (0, 65));
    assert!(led(1).abs_diff(led(2)) <= 2);
    assert!(raft_groups.values().all(|placed| placed.voters.contains(&NodeId(3))));
    // With one replica per group, leadership cannot move.
    let mut raft_groups = placed(6, &ids, 1);
    assert_eq!(run(&nodes, 1, &mut raft_groups), 0);
    assert_eq!(raft_groups.get(&RaftGroupId(2)), Some(&only));
    run(&joined(1..=3), 3, &mut raft_groups);
    assert_balanced(&joined(1..=3), 3, &raft_groups);
}

#[test]
fn drained_node_is_the_target_of_last_resort() {
    let copies = |raft_groups: &Placements, id| {
        raft_groups.values().filter(|placed| placed.voters.contains(&NodeId(id))).count()
    };
    let leads_nothing = |raft_groups: &Placements, id| {
        raft_groups.values().all(|placed| placed.leader != Some(NodeId(id)))
    };
    // It has lost its disk.
    let mut raft_groups = placed(64, &[1, 2].map(NodeId), 2);
    let mut nodes = joined(1..=2);
    nodes.insert(NodeId(3), NodeStatus::Drained);
    assert_eq!(run(&nodes, 3, &mut raft_groups), 64);
    assert!(copies(&raft_groups, 3) == 64 && leads_nothing(&raft_groups, 3));
    // Another one leaves.
    let mut raft_groups = placed(64, &[1, 2, 3, 4].map(NodeId), 3);
    let mut nodes = joined(3..=4);
    nodes.extend([(NodeId(1), NodeStatus::Drained), (NodeId(2), NodeStatus::Leaving)]);
    run(&nodes, 3, &mut raft_groups);
    assert_eq!([1, 2, 3, 4].map(|id| copies(&raft_groups, id)), [64, 0, 64, 64]);
    assert!(leads_nothing(&raft_groups, 1));
    // A fifth node is preferred.
    let mut raft_groups = placed(64, &[2, 3, 4].map(NodeId), 3);
    nodes.insert(NodeId(5), NodeStatus::Joined);
    run(&nodes, 3, &mut raft_groups);
    assert_eq!([1, 2, 5].map(|id| copies(&raft_groups, id)), [0, 0, 64]);
}

#[test]
fn metadata_group_grows_first() {
    let mut raft_groups = placed(64, &[NodeId(1)], 1);
    let own = GroupPlacement { voters: vec![NodeId(1)], leader: Some(NodeId(1)) };
    raft_groups.insert(METADATA_GROUP, own);
    let first = next_steps(&joined(1..=2), 2, &raft_groups, 8).into_iter().next();
    assert_eq!(first.map(|step| step.raft_group()), Some(METADATA_GROUP));
}

#[test]
fn single_node_cluster_grows_and_shrinks() {
    let mut raft_groups = placed(64, &[NodeId(1)], 1);
    run(&joined(1..=3), 3, &mut raft_groups);
    assert_balanced(&joined(1..=3), 3, &raft_groups);
    let mut nodes = joined([2]);
    nodes.extend([(NodeId(1), NodeStatus::Leaving), (NodeId(3), NodeStatus::Leaving)]);
    run(&nodes, 1, &mut raft_groups);
    assert_balanced(&nodes, 1, &raft_groups);
    let none = BTreeMap::from([(NodeId(2), NodeStatus::Leaving)]);
    assert_eq!(next_steps(&none, 1, &raft_groups, 9), []);
}
