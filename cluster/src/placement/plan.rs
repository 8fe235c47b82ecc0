//! Plans the steps that repair and rebalance replica placement.
//!
//! The planner is a pure function of the current state and is rerun after every change, so it
//! survives a change of controller. Each group takes one step at a time and each step replaces at
//! most one voter, so a majority of the old voters always remains. Missing and misplaced replicas
//! come first, then replica balance, and leader balance last.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use jindou_core::id::{NodeId, SlotId};

use super::CLUSTER_VOTER_COUNT_MAX;
use crate::types::CLUSTER_SLOT;

/// A node's eligibility for placement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeStatus {
    /// A new node, which receives its share of replicas.
    Joining,
    /// A member.
    Joined,
    /// An unreachable member. It keeps its replicas and receives no more.
    Away,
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
pub struct Placed {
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
        slot: SlotId,
        /// The complete set, with at most one voter added and one removed.
        voters: Vec<NodeId>,
    },
    /// Transfer leadership ([`crate::Groups::transfer`] on the leader).
    Transfer { slot: SlotId, to: NodeId },
}

/// Returns up to `step_count_max` steps, at most one per group. None are returned once replica and
/// leader counts are each balanced to within one. Nodes missing from `nodes` count as removed. The
/// metadata group ([`METADATA_GROUP`]) has up to five voters and is excluded from balancing.
pub fn next_steps(
    nodes: &BTreeMap<NodeId, NodeStatus>,
    replica_count: usize,
    slots: &BTreeMap<SlotId, Placed>,
    step_count_max: usize,
) -> Vec<Step> {
    let usable: BTreeSet<NodeId> = nodes
        .iter()
        .filter(|(_, status)| !matches!(status, NodeStatus::Leaving | NodeStatus::Removed))
        .map(|(id, _)| *id)
        .collect();
    if usable.is_empty() || replica_count == 0 {
        return Vec::new();
    }
    let without = |from: &BTreeSet<NodeId>, status: NodeStatus| {
        from.iter().copied().filter(|id| nodes.get(id) != Some(&status)).collect::<BTreeSet<_>>()
    };
    let present = without(&usable, NodeStatus::Away);
    let takers = without(&present, NodeStatus::Drained);
    let slots = slots.clone();
    let mut plan = Plan { usable, present, takers, replica_count, slots, steps: Vec::new() };
    plan.repair(step_count_max);
    plan.spread(step_count_max);
    if plan.steps.is_empty() {
        plan.spread_leaders(step_count_max);
    }
    plan.steps
}

struct Plan {
    /// Nodes that should hold replicas.
    usable: BTreeSet<NodeId>,
    /// The usable nodes that are reachable, and so can receive a missing replica.
    present: BTreeSet<NodeId>,
    /// The reachable nodes that are not drained: the targets for rebalancing and leadership.
    takers: BTreeSet<NodeId>,
    replica_count: usize,
    /// The placement after the steps planned so far.
    slots: BTreeMap<SlotId, Placed>,
    steps: Vec<Step>,
}

impl Plan {
    fn wanted(&self, slot: SlotId) -> usize {
        let count = if slot == CLUSTER_SLOT { CLUSTER_VOTER_COUNT_MAX } else { self.replica_count };
        count.min(self.usable.len())
    }

    /// The replica count of each usable node.
    fn load(&self) -> BTreeMap<NodeId, usize> {
        self.count(|placed| placed.voters.clone())
    }

    fn count<I>(&self, of: impl Fn(&Placed) -> I) -> BTreeMap<NodeId, usize>
    where
        I: IntoIterator<Item = NodeId>,
    {
        let mut counts: BTreeMap<NodeId, usize> = self.usable.iter().map(|id| (*id, 0)).collect();
        for (_, placed) in self.slots.iter().filter(|(slot, _)| **slot != CLUSTER_SLOT) {
            for node in of(placed) {
                if let Some(count) = counts.get_mut(&node) {
                    *count += 1;
                }
            }
        }
        counts
    }

    fn set(&mut self, slot: SlotId, voters: Vec<NodeId>) {
        self.steps.push(Step::SetVoters { slot, voters: voters.clone() });
        if let Some(placed) = self.slots.get_mut(&slot) {
            placed.voters = voters;
        }
    }

    /// Fixes groups with too few, too many or misplaced voters. The metadata group comes first,
    /// because nodes discover each other through it.
    fn repair(&mut self, step_count_max: usize) {
        let mut slots: Vec<SlotId> = self.slots.keys().copied().collect();
        slots.sort_by_key(|slot| *slot != CLUSTER_SLOT);
        for slot in slots {
            if self.steps.len() >= step_count_max {
                return;
            }
            if let Some(voters) = self.repaired(slot) {
                self.set(slot, voters);
            }
        }
    }

    fn repaired(&self, slot: SlotId) -> Option<Vec<NodeId>> {
        let placed = self.slots.get(&slot)?;
        let mut voters = placed.voters.clone();
        // An empty voter list means that the group's state is unknown.
        if voters.is_empty() {
            return None;
        }
        let wanted = self.wanted(slot);
        let load = self.load();
        let load_of = |id: &NodeId| load.get(id).copied().unwrap_or(usize::MAX);
        let misplaced = voters.iter().position(|id| !self.usable.contains(id));
        let burden = |id: &&NodeId| (!self.takers.contains(id), load_of(id));
        let free = self.present.iter().filter(|id| !voters.contains(id)).min_by_key(burden);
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
    fn spread(&mut self, step_count_max: usize) {
        while self.steps.len() < step_count_max {
            let load = self.load();
            let most = load.iter().max_by_key(|(_, count)| **count);
            let takes = |(id, _): &(&NodeId, &usize)| self.takers.contains(id);
            let least = load.iter().filter(takes).min_by_key(|(_, count)| **count);
            let (Some((from, most)), Some((to, least))) = (most, least) else { return };
            if most - least <= 1 {
                return;
            }
            let moved: BTreeSet<SlotId> = self.steps.iter().map(Step::slot).collect();
            let movable = |(slot, placed): &(&SlotId, &Placed)| {
                **slot != CLUSTER_SLOT
                    && !moved.contains(slot)
                    && placed.voters.contains(from)
                    && !placed.voters.contains(to)
            };
            let leads = |placed: &Placed| placed.leader == Some(*from);
            let best = self.slots.iter().filter(movable).min_by_key(|(_, placed)| leads(placed));
            let Some((slot, placed)) = best else { return };
            let mut voters = placed.voters.clone();
            if voters.len() == 1 {
                voters.push(*to);
            } else if let Some(place) = voters.iter_mut().find(|id| *id == from) {
                *place = *to;
            }
            self.set(*slot, voters);
        }
    }

    /// Moves leadership off ineligible nodes, then off overloaded ones. Leadership can only move to
    /// a voter, so a surplus may have to pass through several nodes.
    fn spread_leaders(&mut self, step_count_max: usize) {
        while self.steps.len() < step_count_max {
            let Some((slot, to)) = self.misled().or_else(|| self.surplus()) else { return };
            self.steps.push(Step::Transfer { slot, to });
            if let Some(placed) = self.slots.get_mut(&slot) {
                placed.leader = Some(to);
            }
        }
    }

    fn free_slots(&self) -> impl Iterator<Item = (&SlotId, &Placed, NodeId)> {
        let moved: BTreeSet<SlotId> = self.steps.iter().map(Step::slot).collect();
        let free = self.slots.iter().filter(move |(slot, _)| !moved.contains(slot));
        free.filter_map(|(slot, placed)| Some((slot, placed, placed.leader?)))
    }

    fn misled(&self) -> Option<(SlotId, NodeId)> {
        let leads = self.count(|placed| placed.leader);
        let mut misled = self.free_slots().filter(|(_, _, leader)| !self.takers.contains(leader));
        misled.find_map(|(slot, placed, _)| {
            let voters = placed.voters.iter().filter(|id| self.takers.contains(id));
            Some((*slot, *voters.min_by_key(|id| leads.get(id).copied())?))
        })
    }

    /// The last transfer on the shortest path from an overloaded node to one that leads at least
    /// two fewer groups. It either improves the balance or shortens the path: its source leads more
    /// groups than its target, or the path would have ended there.
    fn surplus(&self) -> Option<(SlotId, NodeId)> {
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
    ) -> Option<(SlotId, NodeId)> {
        let mut seen = BTreeSet::from([from]);
        let mut queue = VecDeque::from([from]);
        while let Some(node) = queue.pop_front() {
            let led = self
                .free_slots()
                .filter(|(slot, _, leader)| *leader == node && **slot != CLUSTER_SLOT);
            for (slot, placed, _) in led {
                for to in placed.voters.iter().filter(|id| self.takers.contains(id)) {
                    if !seen.insert(*to) {
                        continue;
                    }
                    if is_goal(to) {
                        return Some((*slot, *to));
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
    pub fn slot(&self) -> SlotId {
        match self {
            Self::SetVoters { slot, .. } | Self::Transfer { slot, .. } => *slot,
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
    type Slots = BTreeMap<SlotId, Placed>;

    fn placed(slot_count: u16, nodes: &[NodeId], replica_count: usize) -> Slots {
        let place = |slot| {
            let voters = replicas(SlotId(slot), nodes, replica_count);
            let leader = voters.first().copied();
            (SlotId(slot), Placed { voters, leader })
        };
        (0..slot_count).map(place).collect()
    }

    fn apply(slots: &mut Slots, step: &Step) {
        let placed = slots.get_mut(&step.slot()).unwrap();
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
    fn run(nodes: &Nodes, replica_count: usize, slots: &mut Slots) -> usize {
        let mut added = 0;
        for _ in 0..2_000 {
            let steps = next_steps(nodes, replica_count, slots, 4);
            assert!(steps.len() <= 4);
            let changed: BTreeSet<_> = steps.iter().map(Step::slot).collect();
            assert_eq!(changed.len(), steps.len(), "one step per group");
            if steps.is_empty() {
                return added;
            }
            for step in &steps {
                let before = slots[&step.slot()].voters.clone();
                apply(slots, step);
                let after = &slots[&step.slot()].voters;
                added += after.iter().filter(|id| !before.contains(id)).count();
            }
        }
        panic!("plan does not converge: {slots:?}");
    }

    fn check_end(nodes: &Nodes, replica_count: usize, slots: &Slots) {
        let usable: Vec<_> = nodes
            .iter()
            .filter(|(_, s)| matches!(s, NodeStatus::Joining | NodeStatus::Joined))
            .map(|(id, _)| *id)
            .collect();
        let spread =
            |counts: Vec<usize>| counts.iter().max().unwrap() - counts.iter().min().unwrap();
        let own = |(slot, _): &(&SlotId, &Placed)| **slot != CLUSTER_SLOT;
        for (slot, placed) in slots.iter() {
            let wanted = if *slot == CLUSTER_SLOT { 5 } else { replica_count };
            assert_eq!(placed.voters.len(), wanted.min(usable.len()), "{slot}");
            assert!(placed.voters.iter().all(|id| usable.contains(id)));
            assert!(usable.contains(&placed.leader.unwrap()));
        }
        let held = |id: &NodeId| {
            slots.iter().filter(own).filter(|(_, placed)| placed.voters.contains(id)).count()
        };
        let led = |id: &NodeId| {
            slots.iter().filter(own).filter(|(_, placed)| placed.leader == Some(*id)).count()
        };
        assert!(spread(usable.iter().map(held).collect()) <= 1, "{slots:?}");
        assert!(spread(usable.iter().map(led).collect()) <= 1, "{slots:?}");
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
        fn every_plan_ends_with_all_in_place(
            statuses in prop::collection::vec(status(), 1..8),
            held in prop::collection::vec(prop::collection::btree_set(1u64..8, 1..5), 1..70),
            replica_count in 1usize..6,
        ) {
            let nodes: Nodes = (1..).map(NodeId).zip(statuses).collect();
            prop_assume!(nodes.values().any(|s| {
                matches!(s, NodeStatus::Joining | NodeStatus::Joined)
            }));
            let mut slots: Slots = (0..).map(SlotId).zip(held.into_iter().map(|ids| {
                let voters: Vec<_> = ids.into_iter().map(NodeId).collect();
                let leader = voters.first().copied();
                Placed { voters, leader }
            })).collect();
            slots.insert(CLUSTER_SLOT, Placed { voters: vec![NodeId(1)], leader: Some(NodeId(1)) });
            run(&nodes, replica_count, &mut slots);
            check_end(&nodes, replica_count, &slots);
        }
    }

    fn joined(ids: impl IntoIterator<Item = u64>) -> Nodes {
        ids.into_iter().map(|id| (NodeId(id), NodeStatus::Joined)).collect()
    }

    #[test]
    fn what_is_in_place_stays() {
        let ids: Vec<_> = (1..=4).map(NodeId).collect();
        let slots = placed(64, &ids, 3);
        assert_eq!(next_steps(&joined(1..=4), 3, &slots, 100), []);
    }

    #[test]
    fn a_fourth_node_gets_its_share_and_nothing_else_moves() {
        let ids: Vec<_> = (1..=3).map(NodeId).collect();
        let mut slots = placed(64, &ids, 3);
        let mut nodes = joined(1..=3);
        nodes.insert(NodeId(4), NodeStatus::Joining);
        let added = run(&nodes, 3, &mut slots);
        check_end(&nodes, 3, &slots);
        assert_eq!(added, 48);
    }

    #[test]
    fn a_replaced_node_is_made_anew_on_its_heir_only() {
        let ids: Vec<_> = (1..=3).map(NodeId).collect();
        let mut slots = placed(64, &ids, 3);
        let mut nodes = joined([1, 2, 4]);
        nodes.insert(NodeId(3), NodeStatus::Removed);
        let added = run(&nodes, 3, &mut slots);
        check_end(&nodes, 3, &slots);
        assert_eq!(added, 64);
    }

    #[test]
    fn a_node_that_is_away_gets_nothing_and_holds_up_nobody() {
        let ids: Vec<_> = (1..=5).map(NodeId).collect();
        let mut slots = placed(64, &ids, 3);
        let before = slots.clone();
        let mut nodes = joined(1..=3);
        nodes.extend([(NodeId(4), NodeStatus::Leaving), (NodeId(5), NodeStatus::Away)]);
        run(&nodes, 3, &mut slots);
        for (slot, placed) in &slots {
            assert!(!placed.voters.contains(&NodeId(4)) && placed.voters.len() == 3);
            let had = before.get(slot).unwrap().voters.contains(&NodeId(5));
            assert!(had || !placed.voters.contains(&NodeId(5)));
        }
        // Without another replacement, the leaving node stays until the unreachable one returns.
        let mut slots = placed(64, &[1, 2, 3].map(NodeId), 3);
        let mut nodes = joined(1..=2);
        nodes.extend([(NodeId(3), NodeStatus::Leaving), (NodeId(4), NodeStatus::Away)]);
        run(&nodes, 3, &mut slots);
        assert!(slots.values().all(|placed| placed.voters.len() == 3));
    }

    #[test]
    fn a_drained_node_leads_nothing_and_keeps_its_replicas() {
        let ids: Vec<_> = (1..=3).map(NodeId).collect();
        let mut slots = placed(64, &ids, 3);
        let own = Placed { voters: ids.clone(), leader: Some(NodeId(3)) };
        slots.insert(CLUSTER_SLOT, own);
        // This group has no other replica.
        let only = Placed { voters: vec![NodeId(3)], leader: Some(NodeId(3)) };
        slots.insert(SlotId(0), only.clone());
        let mut nodes = joined(1..=2);
        nodes.insert(NodeId(3), NodeStatus::Drained);
        assert_eq!(run(&nodes, 3, &mut slots), 2, "its only replica is copied to the other nodes");
        let led = |id| slots.values().filter(|placed| placed.leader == Some(NodeId(id))).count();
        assert_eq!((led(3), led(1) + led(2)), (0, 65));
        assert!(led(1).abs_diff(led(2)) <= 2);
        assert!(slots.values().all(|placed| placed.voters.contains(&NodeId(3))));
        // With one replica per group, leadership cannot move.
        let mut slots = placed(6, &ids, 1);
        assert_eq!(run(&nodes, 1, &mut slots), 0);
        assert_eq!(slots.get(&SlotId(2)), Some(&only));
        run(&joined(1..=3), 3, &mut slots);
        check_end(&joined(1..=3), 3, &slots);
    }

    #[test]
    fn a_drained_node_gets_copies_that_no_other_can_take() {
        let copies = |slots: &Slots, id| {
            slots.values().filter(|placed| placed.voters.contains(&NodeId(id))).count()
        };
        let leads_nothing =
            |slots: &Slots, id| slots.values().all(|placed| placed.leader != Some(NodeId(id)));
        // It has lost its disk.
        let mut slots = placed(64, &[1, 2].map(NodeId), 2);
        let mut nodes = joined(1..=2);
        nodes.insert(NodeId(3), NodeStatus::Drained);
        assert_eq!(run(&nodes, 3, &mut slots), 64);
        assert!(copies(&slots, 3) == 64 && leads_nothing(&slots, 3));
        // Another one leaves.
        let mut slots = placed(64, &[1, 2, 3, 4].map(NodeId), 3);
        let mut nodes = joined(3..=4);
        nodes.extend([(NodeId(1), NodeStatus::Drained), (NodeId(2), NodeStatus::Leaving)]);
        run(&nodes, 3, &mut slots);
        assert_eq!([1, 2, 3, 4].map(|id| copies(&slots, id)), [64, 0, 64, 64]);
        assert!(leads_nothing(&slots, 1));
        // A fifth node is preferred.
        let mut slots = placed(64, &[2, 3, 4].map(NodeId), 3);
        nodes.insert(NodeId(5), NodeStatus::Joined);
        run(&nodes, 3, &mut slots);
        assert_eq!([1, 2, 5].map(|id| copies(&slots, id)), [0, 0, 64]);
    }

    #[test]
    fn the_clusters_own_group_grows_first() {
        let mut slots = placed(64, &[NodeId(1)], 1);
        let own = Placed { voters: vec![NodeId(1)], leader: Some(NodeId(1)) };
        slots.insert(CLUSTER_SLOT, own);
        let first = next_steps(&joined(1..=2), 2, &slots, 8).into_iter().next();
        assert_eq!(first.map(|step| step.slot()), Some(CLUSTER_SLOT));
    }

    #[test]
    fn a_cluster_of_one_grows_and_shrinks() {
        let mut slots = placed(64, &[NodeId(1)], 1);
        run(&joined(1..=3), 3, &mut slots);
        check_end(&joined(1..=3), 3, &slots);
        let mut nodes = joined([2]);
        nodes.extend([(NodeId(1), NodeStatus::Leaving), (NodeId(3), NodeStatus::Leaving)]);
        run(&nodes, 1, &mut slots);
        check_end(&nodes, 1, &slots);
        let none = BTreeMap::from([(NodeId(2), NodeStatus::Leaving)]);
        assert_eq!(next_steps(&none, 1, &slots, 9), []);
    }
}
