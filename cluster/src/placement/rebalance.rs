//! Plans the steps that repair and rebalance replica placement.
//!
//! The planner is a pure function of the current state and is rerun after every change, so it
//! survives a change of controller. Each group takes one step at a time and each step replaces at
//! most one voter, so a majority of the old voters always remains. Missing and misplaced replicas
//! come first, then replica balance, and leader balance last.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use jindou_core::model::id::{NodeId, RaftGroupId};

use super::METADATA_VOTER_COUNT_MAX;
use crate::types::METADATA_GROUP;

/// A node's eligibility for placement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeStatus {
    /// A new node, which receives its share of replicas.
    Joining,
    /// A member.
    Joined,
    /// An unreachable member. It keeps its replicas and receives no more.
    Unreachable,
    /// A member excluded from leadership so that it can be stopped. It keeps its replicas, and
    /// receives those that no other node can take.
    Drained,
    /// All of its replicas move to other nodes.
    Leaving,
    /// Permanently gone; its replicas are rebuilt on other nodes.
    Removed,
}

/// A group's current placement.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupPlacement {
    /// Its voters.
    pub voters: Vec<NodeId>,
    /// Its leader, if known.
    pub leader: Option<NodeId>,
}

/// One change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Make these the voters ([`crate::Groups::change_voters`] on the leader).
    SetVoters {
        raft_group: RaftGroupId,
        /// The complete set, with at most one voter added and one removed.
        voters: Vec<NodeId>,
    },
    /// Transfer leadership ([`crate::Groups::transfer`] on the leader).
    Transfer { raft_group: RaftGroupId, to: NodeId },
}

/// Returns up to `step_count_max` steps, at most one per group. None are returned once replica and
/// leader counts are each balanced to within one. Nodes missing from `nodes` count as removed. The
/// metadata group ([`METADATA_GROUP`]) has up to five voters and is excluded from balancing.
pub fn next_steps(
    nodes: &BTreeMap<NodeId, NodeStatus>,
    replica_count: usize,
    raft_groups: &BTreeMap<RaftGroupId, GroupPlacement>,
    step_count_max: usize,
) -> Vec<Step> {
    let Some(mut plan) = Plan::new(nodes, replica_count, raft_groups) else { return Vec::new() };
    plan.repair(step_count_max);
    plan.balance_replicas(step_count_max);
    if plan.steps.is_empty() {
        plan.balance_leaders(step_count_max);
    }
    plan.steps
}

/// Like [`next_steps`], without the steps that only improve balance.
pub(super) fn required_steps(
    nodes: &BTreeMap<NodeId, NodeStatus>,
    replica_count: usize,
    raft_groups: &BTreeMap<RaftGroupId, GroupPlacement>,
    step_count_max: usize,
) -> Vec<Step> {
    let Some(mut plan) = Plan::new(nodes, replica_count, raft_groups) else { return Vec::new() };
    plan.repair(step_count_max);
    if plan.steps.is_empty() {
        plan.move_leaders(step_count_max, Plan::transfer_from_ineligible);
    }
    plan.steps
}

struct Plan {
    /// Nodes that should hold replicas.
    usable: BTreeSet<NodeId>,
    /// The usable nodes that are reachable, and so can receive a missing replica.
    reachable: BTreeSet<NodeId>,
    /// The reachable nodes that are not drained: the targets for rebalancing and leadership.
    eligible: BTreeSet<NodeId>,
    replica_count: usize,
    /// The placement after the steps planned so far.
    raft_groups: BTreeMap<RaftGroupId, GroupPlacement>,
    steps: Vec<Step>,
}

impl Plan {
    /// `None` if nothing can be placed.
    fn new(
        nodes: &BTreeMap<NodeId, NodeStatus>,
        replica_count: usize,
        raft_groups: &BTreeMap<RaftGroupId, GroupPlacement>,
    ) -> Option<Self> {
        let usable: BTreeSet<NodeId> = nodes
            .iter()
            .filter(|(_, status)| !matches!(status, NodeStatus::Leaving | NodeStatus::Removed))
            .map(|(id, _)| *id)
            .collect();
        if usable.is_empty() || replica_count == 0 {
            return None;
        }
        let without = |from: &BTreeSet<NodeId>, status: NodeStatus| {
            from.iter()
                .copied()
                .filter(|id| nodes.get(id) != Some(&status))
                .collect::<BTreeSet<_>>()
        };
        let reachable = without(&usable, NodeStatus::Unreachable);
        let eligible = without(&reachable, NodeStatus::Drained);
        let raft_groups = raft_groups.clone();
        Some(Self { usable, reachable, eligible, replica_count, raft_groups, steps: Vec::new() })
    }

    fn target_voter_count(&self, raft_group: RaftGroupId) -> usize {
        let count = if raft_group == METADATA_GROUP {
            METADATA_VOTER_COUNT_MAX
        } else {
            self.replica_count
        };
        count.min(self.usable.len())
    }

    /// The replica count of each usable node.
    fn load(&self) -> BTreeMap<NodeId, usize> {
        self.count(|placed| placed.voters.clone())
    }

    fn count<I>(&self, of: impl Fn(&GroupPlacement) -> I) -> BTreeMap<NodeId, usize>
    where
        I: IntoIterator<Item = NodeId>,
    {
        let mut counts: BTreeMap<NodeId, usize> = self.usable.iter().map(|id| (*id, 0)).collect();
        for (_, placed) in
            self.raft_groups.iter().filter(|(raft_group, _)| **raft_group != METADATA_GROUP)
        {
            for node in of(placed) {
                if let Some(count) = counts.get_mut(&node) {
                    *count += 1;
                }
            }
        }
        counts
    }

    fn set(&mut self, raft_group: RaftGroupId, voters: Vec<NodeId>) {
        self.steps.push(Step::SetVoters { raft_group, voters: voters.clone() });
        if let Some(placed) = self.raft_groups.get_mut(&raft_group) {
            placed.voters = voters;
        }
    }

    /// Fixes groups with too few, too many or misplaced voters. The metadata group comes first,
    /// because nodes discover each other through it.
    fn repair(&mut self, step_count_max: usize) {
        let mut raft_groups: Vec<RaftGroupId> = self.raft_groups.keys().copied().collect();
        raft_groups.sort_by_key(|raft_group| *raft_group != METADATA_GROUP);
        for raft_group in raft_groups {
            if self.steps.len() >= step_count_max {
                return;
            }
            if let Some(voters) = self.repaired(raft_group) {
                self.set(raft_group, voters);
            }
        }
    }

    fn repaired(&self, raft_group: RaftGroupId) -> Option<Vec<NodeId>> {
        let placed = self.raft_groups.get(&raft_group)?;
        let mut voters = placed.voters.clone();
        // An empty voter list means that the group's state is unknown.
        if voters.is_empty() {
            return None;
        }
        let wanted = self.target_voter_count(raft_group);
        let load = self.load();
        let load_of = |id: &NodeId| load.get(id).copied().unwrap_or(usize::MAX);
        let misplaced = voters.iter().position(|id| !self.usable.contains(id));
        let cost = |id: &&NodeId| (!self.eligible.contains(id), load_of(id));
        let free = self.reachable.iter().filter(|id| !voters.contains(id)).min_by_key(cost);
        // A leaving voter stays until the unreachable node can replace it.
        let is_needed = free.is_none()
            && voters.len() <= wanted
            && self.usable.iter().any(|id| !voters.contains(id));
        match (misplaced, free) {
            // A sole voter must stay until another has its log.
            (Some(_), Some(new)) if voters.len() == 1 => voters.push(*new),
            (Some(place), Some(new)) if voters.len() <= wanted => {
                *voters.get_mut(place)? = *new;
            }
            (Some(place), _) if voters.len() > 1 && !is_needed => drop(voters.remove(place)),
            (None, Some(new)) if voters.len() < wanted => voters.push(*new),
            (None, _) if voters.len() > wanted => {
                let leads = |id: &NodeId| placed.leader == Some(*id);
                let most = voters.iter().max_by_key(|id| (load_of(id), !leads(id)))?;
                let most = *most;
                voters.retain(|id| *id != most);
            }
            _ => return None,
        }
        Some(voters)
    }

    /// Moves replicas from the node that holds the most to the one that holds the least.
    fn balance_replicas(&mut self, step_count_max: usize) {
        while self.steps.len() < step_count_max {
            let load = self.load();
            let most = load.iter().max_by_key(|(_, count)| **count);
            let takes = |(id, _): &(&NodeId, &usize)| self.eligible.contains(id);
            let least = load.iter().filter(takes).min_by_key(|(_, count)| **count);
            let (Some((from, most)), Some((to, least))) = (most, least) else { return };
            if most - least <= 1 {
                return;
            }
            let moved: BTreeSet<RaftGroupId> = self.steps.iter().map(Step::raft_group).collect();
            let movable = |(raft_group, placed): &(&RaftGroupId, &GroupPlacement)| {
                **raft_group != METADATA_GROUP
                    && !moved.contains(raft_group)
                    && placed.voters.contains(from)
                    && !placed.voters.contains(to)
            };
            let leads = |placed: &GroupPlacement| placed.leader == Some(*from);
            let best =
                self.raft_groups.iter().filter(movable).min_by_key(|(_, placed)| leads(placed));
            let Some((raft_group, placed)) = best else { return };
            let mut voters = placed.voters.clone();
            if voters.len() == 1 {
                voters.push(*to);
            } else if let Some(place) = voters.iter_mut().find(|id| *id == from) {
                *place = *to;
            }
            self.set(*raft_group, voters);
        }
    }

    /// Moves leadership off ineligible nodes, then off overloaded ones. Leadership can only move to
    /// a voter, so a surplus may have to pass through several nodes.
    fn balance_leaders(&mut self, step_count_max: usize) {
        self.move_leaders(step_count_max, |plan| {
            plan.transfer_from_ineligible().or_else(|| plan.transfer_from_overloaded())
        });
    }

    fn move_leaders(
        &mut self,
        step_count_max: usize,
        next: impl Fn(&Self) -> Option<(RaftGroupId, NodeId)>,
    ) {
        while self.steps.len() < step_count_max {
            let Some((raft_group, to)) = next(self) else {
                return;
            };
            self.steps.push(Step::Transfer { raft_group, to });
            if let Some(placed) = self.raft_groups.get_mut(&raft_group) {
                placed.leader = Some(to);
            }
        }
    }

    fn unchanged_groups(&self) -> impl Iterator<Item = (&RaftGroupId, &GroupPlacement, NodeId)> {
        let moved: BTreeSet<RaftGroupId> = self.steps.iter().map(Step::raft_group).collect();
        let free =
            self.raft_groups.iter().filter(move |(raft_group, _)| !moved.contains(raft_group));
        free.filter_map(|(raft_group, placed)| Some((raft_group, placed, placed.leader?)))
    }

    fn transfer_from_ineligible(&self) -> Option<(RaftGroupId, NodeId)> {
        let leads = self.count(|placed| placed.leader);
        let mut ineligible =
            self.unchanged_groups().filter(|(_, _, leader)| !self.eligible.contains(leader));
        ineligible.find_map(|(raft_group, placed, _)| {
            let voters = placed.voters.iter().filter(|id| self.eligible.contains(id));
            Some((*raft_group, *voters.min_by_key(|id| leads.get(id).copied())?))
        })
    }

    /// The last transfer on the shortest path from an overloaded node to one that leads at least
    /// two fewer groups. It either improves the balance or shortens the path: its source leads more
    /// groups than its target, or the path would have ended there.
    fn transfer_from_overloaded(&self) -> Option<(RaftGroupId, NodeId)> {
        let leads = self.count(|placed| placed.leader);
        let mut by_count: Vec<(NodeId, usize)> = leads.iter().map(|(id, n)| (*id, *n)).collect();
        by_count.sort_by_key(|(id, count)| (std::cmp::Reverse(*count), *id));
        by_count.into_iter().find_map(|(from, count)| {
            let low = |id: &NodeId| leads.get(id).is_some_and(|other| other + 2 <= count);
            self.last_move(from, low)
        })
    }

    fn last_move(
        &self,
        from: NodeId,
        is_goal: impl Fn(&NodeId) -> bool,
    ) -> Option<(RaftGroupId, NodeId)> {
        let mut seen = BTreeSet::from([from]);
        let mut queue = VecDeque::from([from]);
        while let Some(node) = queue.pop_front() {
            let led = self.unchanged_groups().filter(|(raft_group, _, leader)| {
                *leader == node && **raft_group != METADATA_GROUP
            });
            for (raft_group, placed, _) in led {
                for to in placed.voters.iter().filter(|id| self.eligible.contains(id)) {
                    if !seen.insert(*to) {
                        continue;
                    }
                    if is_goal(to) {
                        return Some((*raft_group, *to));
                    }
                    queue.push_back(*to);
                }
            }
        }
        None
    }
}

impl Step {
    /// The group that the step changes.
    pub fn raft_group(&self) -> RaftGroupId {
        match self {
            Self::SetVoters { raft_group, .. } | Self::Transfer { raft_group, .. } => *raft_group,
        }
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use proptest::prelude::*;

    use super::*;
    use crate::placement::replicas;

    type Nodes = BTreeMap<NodeId, NodeStatus>;
    type Placements = BTreeMap<RaftGroupId, GroupPlacement>;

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
        let spread =
            |counts: Vec<usize>| counts.iter().max().unwrap() - counts.iter().min().unwrap();
        let own =
            |(raft_group, _): &(&RaftGroupId, &GroupPlacement)| **raft_group != METADATA_GROUP;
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
        let led =
            |id| raft_groups.values().filter(|placed| placed.leader == Some(NodeId(id))).count();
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
}
