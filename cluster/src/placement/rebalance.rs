//! Plans the steps that repair and rebalance replica placement.
//!
//! The planner is a pure function of the current state and is rerun after every change, so it
//! survives a change of controller. Each group takes one step at a time, and a majority of the old
//! voters remains after each. The goals, in order, are:
//!
//! 1. The right number of replicas, on nodes that stay and are not lost.
//! 2. Each group's replicas spread evenly over zones.
//! 3. Replicas spread evenly over nodes.
//! 4. Leaders spread evenly over nodes, and then over zones.
//!
//! No step worsens an earlier goal, so the plan converges.

use std::{
    cmp::{Ordering, Reverse},
    collections::{BTreeMap, BTreeSet, VecDeque},
};

use jindou_core::model::id::{NodeId, RaftGroupId};

use super::{
    METADATA_VOTER_COUNT_MAX,
    shard_replicas::ShardLoads,
    zones::{Zones, can_survive_zone, metadata_voter_count, zone_peers, zone_total},
};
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
    /// A member that has been unreachable for too long. Its replicas move to spare nodes, and stay
    /// where there is none.
    Lost,
    /// A member excluded from leadership so that it can be stopped. It keeps its replicas, and
    /// receives those that no other node can take.
    Drained,
    /// All of its replicas move to other nodes.
    Leaving,
    /// Permanently gone; its replicas are rebuilt on other nodes.
    Removed,
}

/// Limits on where and when replicas are copied.
#[derive(Clone, Debug, Default)]
pub struct Constraints {
    /// While only some nodes have a zone, replicas move only for repairs.
    pub zones: Zones,
    /// A zone has just changed and more may follow, so replicas move only for repairs.
    pub is_relabelling: bool,
    /// The copies for which a node lacks the disk space. The metadata group is exempt.
    pub too_large: BTreeSet<(RaftGroupId, NodeId)>,
    /// The targets of the copies in flight, which are preferred to other targets.
    pub learners: BTreeMap<RaftGroupId, Vec<NodeId>>,
    /// No group starts a copy while this many have one in flight. The metadata group is exempt.
    pub copy_count_max: Option<usize>,
    /// Balancing prefers the replicas that move from a node's fullest shards to another's emptiest.
    pub shard_counts: BTreeMap<NodeId, u16>,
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
        /// The complete set, with at most one voter added and one removed. With zones, two may be
        /// added or removed together.
        voters: Vec<NodeId>,
    },
    /// Transfer leadership ([`crate::Groups::transfer`] on the leader).
    Transfer { raft_group: RaftGroupId, to: NodeId },
}

/// Returns up to `step_count_max` steps, at most one per group. Without zones, none are returned
/// once replica and leader counts are each balanced to within one. Nodes missing from `nodes` count
/// as removed. The metadata group ([`METADATA_GROUP`]) has [`metadata_voter_count`] voters, or
/// three if the zones of the nodes that are not lost require that, and is excluded from balancing.
pub(super) fn next_steps(
    nodes: &BTreeMap<NodeId, NodeStatus>,
    constraints: &Constraints,
    replica_count: usize,
    raft_groups: &BTreeMap<RaftGroupId, GroupPlacement>,
    step_count_max: usize,
) -> Vec<Step> {
    let Some(mut plan) = Plan::new(nodes, constraints, replica_count, raft_groups) else {
        return Vec::new();
    };
    plan.repair(step_count_max);
    // A load that spreading is about to change is not worth balancing.
    if !plan.is_paused && !plan.change_each(step_count_max, Plan::spread) {
        plan.balance_replicas(step_count_max);
    }
    if !plan.changes_voters() {
        plan.balance_leaders(step_count_max);
    }
    plan.steps
}

/// Like [`next_steps`], without the steps that only improve spread or balance.
pub(super) fn required_steps(
    nodes: &BTreeMap<NodeId, NodeStatus>,
    constraints: &Constraints,
    replica_count: usize,
    raft_groups: &BTreeMap<RaftGroupId, GroupPlacement>,
    step_count_max: usize,
) -> Vec<Step> {
    let Some(mut plan) = Plan::new(nodes, constraints, replica_count, raft_groups) else {
        return Vec::new();
    };
    plan.repair(step_count_max);
    if !plan.changes_voters() {
        plan.move_leaders(step_count_max, Plan::transfer_from_ineligible);
    }
    plan.steps
}

struct Plan<'a> {
    nodes: &'a BTreeMap<NodeId, NodeStatus>,
    constraints: &'a Constraints,
    /// Nodes that should hold replicas.
    usable: BTreeSet<NodeId>,
    /// The usable nodes that are not lost.
    living: BTreeSet<NodeId>,
    /// The usable nodes that are reachable, and so can receive a missing replica.
    reachable: BTreeSet<NodeId>,
    /// The reachable nodes that are not drained: the targets for rebalancing and leadership.
    eligible: BTreeSet<NodeId>,
    /// Some usable node that is not lost has a zone.
    has_zones: bool,
    /// The zones are not final, so a replica that moved now might have to move again.
    is_paused: bool,
    replica_count: usize,
    /// The placement after the steps planned so far.
    raft_groups: BTreeMap<RaftGroupId, GroupPlacement>,
    /// The replica count of each usable node in that placement.
    load: BTreeMap<NodeId, usize>,
    /// The groups with a copy in flight or planned.
    copying: BTreeSet<RaftGroupId>,
    steps: Vec<Step>,
}

impl<'a> Plan<'a> {
    /// `None` if nothing can be placed.
    fn new(
        nodes: &'a BTreeMap<NodeId, NodeStatus>,
        constraints: &'a Constraints,
        replica_count: usize,
        raft_groups: &BTreeMap<RaftGroupId, GroupPlacement>,
    ) -> Option<Self> {
        let without = |from: &BTreeSet<NodeId>, statuses: &[NodeStatus]| {
            let stays = |id: &NodeId| nodes.get(id).is_some_and(|own| !statuses.contains(own));
            from.iter().copied().filter(stays).collect::<BTreeSet<_>>()
        };
        let all = nodes.keys().copied().collect();
        let usable = without(&all, &[NodeStatus::Leaving, NodeStatus::Removed]);
        if usable.is_empty() || replica_count == 0 {
            return None;
        }
        let reachable = without(&usable, &[NodeStatus::Unreachable, NodeStatus::Lost]);
        let eligible = without(&reachable, &[NodeStatus::Drained]);
        // A lost node may never return to report a zone.
        let living = without(&usable, &[NodeStatus::Lost]);
        let labelled = living.iter().filter(|id| constraints.zones.contains_key(id)).count();
        let is_copying = |learners: &[NodeId]| learners.iter().any(|id| reachable.contains(id));
        let copying = constraints.learners.iter().filter(|(_, learners)| is_copying(learners));
        let copying = copying.map(|(raft_group, _)| *raft_group).collect();
        let mut plan = Self {
            nodes,
            constraints,
            has_zones: labelled > 0,
            is_paused: constraints.is_relabelling || (1..living.len()).contains(&labelled),
            usable,
            living,
            reachable,
            eligible,
            replica_count,
            raft_groups: raft_groups.clone(),
            load: BTreeMap::new(),
            copying,
            steps: Vec::new(),
        };
        plan.load = plan.count(|placed| placed.voters.clone());
        Some(plan)
    }

    fn is(&self, node: NodeId, status: NodeStatus) -> bool {
        self.nodes.get(&node) == Some(&status)
    }

    fn fits(&self, raft_group: RaftGroupId, node: NodeId) -> bool {
        raft_group == METADATA_GROUP || !self.constraints.too_large.contains(&(raft_group, node))
    }

    fn load_of(&self, node: NodeId) -> usize {
        self.load.get(&node).copied().unwrap_or(usize::MAX)
    }

    fn zone_peers(&self, voters: &[NodeId], node: NodeId) -> usize {
        zone_peers(&self.constraints.zones, voters, node)
    }

    fn is_learner(&self, raft_group: RaftGroupId, node: NodeId) -> bool {
        self.constraints.learners.get(&raft_group).is_some_and(|ids| ids.contains(&node))
    }

    fn target_voter_count(&self, raft_group: RaftGroupId, current: usize) -> usize {
        let count = if raft_group != METADATA_GROUP {
            self.replica_count
        } else if self.needs_three_metadata_voters(current) {
            3
        } else {
            let zones = if self.is_paused { &Zones::new() } else { &self.constraints.zones };
            let usable: Vec<NodeId> = self.usable.iter().copied().collect();
            metadata_voter_count(&usable, zones, self.replica_count)
        };
        count.min(self.usable.len())
    }

    /// Whether more metadata voters would make the loss of a zone fatal, given the nodes that are
    /// out of service. The conditions to shrink and to grow differ, so that a node in a crash loop
    /// does not resize the group.
    fn needs_three_metadata_voters(&self, current: usize) -> bool {
        let zones = &self.constraints.zones;
        let suits_three = |nodes: &BTreeSet<NodeId>| can_survive_zone(nodes, zones, 3);
        let suits_more = |nodes: &BTreeSet<NodeId>| {
            can_survive_zone(nodes, zones, nodes.len().clamp(4, METADATA_VOTER_COUNT_MAX))
        };
        if self.replica_count != 3 {
            false
        } else if self.is_paused {
            // A fourth voter might be in the zone of another.
            current == 3
        } else if current == 3 {
            // A lost node may have no zone, or be the last one in its zone.
            let has_three_zones = suits_three(&self.living) || suits_three(&self.usable);
            self.living.len() > 3 && has_three_zones && !suits_more(&self.eligible)
        } else {
            self.living.len() > 3 && suits_three(&self.living) && !suits_more(&self.living)
        }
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

    fn changes_voters(&self) -> bool {
        self.steps.iter().any(|step| matches!(step, Step::SetVoters { .. }))
    }

    fn has_step(&self, raft_group: RaftGroupId) -> bool {
        self.steps.iter().any(|step| step.raft_group() == raft_group)
    }

    /// Plans a change of voters. Returns false if it must wait for other copies.
    fn set(&mut self, raft_group: RaftGroupId, voters: Vec<NodeId>) -> bool {
        let Some(placed) = self.raft_groups.get_mut(&raft_group) else { return false };
        if raft_group != METADATA_GROUP {
            if voters.iter().any(|id| !placed.voters.contains(id)) {
                let limit = self.constraints.copy_count_max.unwrap_or(usize::MAX);
                if self.copying.len() >= limit && !self.copying.contains(&raft_group) {
                    return false;
                }
                self.copying.insert(raft_group);
            }
            for (node, load) in &mut self.load {
                *load += usize::from(voters.contains(node));
                *load -= usize::from(placed.voters.contains(node));
            }
        }
        placed.voters.clone_from(&voters);
        self.steps.push(Step::SetVoters { raft_group, voters });
        true
    }

    /// Plans the new voters that `change` returns for groups without a step, and returns whether
    /// there were any. The metadata group comes first, because nodes discover each other through
    /// it. Copies in flight follow, so that later choices take them into account, and then the
    /// groups with the most lost voters.
    fn change_each(
        &mut self,
        step_count_max: usize,
        change: impl Fn(&Self, RaftGroupId, &GroupPlacement) -> Option<Vec<NodeId>>,
    ) -> bool {
        let mut raft_groups: Vec<RaftGroupId> = self.raft_groups.keys().copied().collect();
        raft_groups.sort_by_cached_key(|id| {
            let voters = self.raft_groups.get(id).into_iter().flat_map(|placed| &placed.voters);
            let lost_count = voters.filter(|voter| self.is(**voter, NodeStatus::Lost)).count();
            (*id != METADATA_GROUP, !self.copying.contains(id), Reverse(lost_count))
        });
        let mut is_needed = false;
        for raft_group in raft_groups {
            if self.steps.len() >= step_count_max {
                break;
            }
            // An empty voter list means that the group's state is unknown.
            let placed = self.raft_groups.get(&raft_group);
            let placed = placed.filter(|at| !at.voters.is_empty() && !self.has_step(raft_group));
            if let Some(voters) = placed.and_then(|placed| change(self, raft_group, placed)) {
                is_needed = true;
                self.set(raft_group, voters);
            }
        }
        is_needed
    }

    /// The best of `candidates` to receive a replica, in addition to `voters` or in place of one.
    fn target(
        &self,
        raft_group: RaftGroupId,
        voters: &[NodeId],
        replaced: Option<NodeId>,
        candidates: &BTreeSet<NodeId>,
    ) -> Option<NodeId> {
        let others = without(voters, replaced);
        let is_free = |id: &NodeId| !voters.contains(id) && self.fits(raft_group, *id);
        candidates.iter().copied().filter(is_free).min_by_key(|id| {
            let is_new = !self.is_learner(raft_group, *id);
            (self.zone_peers(&others, *id), !self.eligible.contains(id), is_new, self.load_of(*id))
        })
    }

    /// Compares the spread over zones after and before replacing a voter. Less is better.
    fn compare_spread(&self, voters: &[NodeId], from: NodeId, to: NodeId) -> Ordering {
        let others = without(voters, Some(from));
        self.zone_peers(&others, to).cmp(&self.zone_peers(&others, from))
    }

    /// Fixes groups with too few, too many, misplaced or lost voters.
    fn repair(&mut self, step_count_max: usize) {
        self.change_each(step_count_max, Self::repaired);
        // The remaining moves can take hours, and a drain must not wait for them.
        self.move_leaders(step_count_max.div_ceil(2), |plan| {
            plan.transfer_from(|leader| plan.is(leader, NodeStatus::Drained))
        });
        self.change_each(step_count_max, |plan, raft_group, placed| {
            let lost = placed.voters.iter().copied().find(|id| plan.is(*id, NodeStatus::Lost))?;
            let spare = plan.target(raft_group, &placed.voters, Some(lost), &plan.eligible)?;
            Some(replace(&placed.voters, lost, spare))
        });
    }

    fn repaired(&self, raft_group: RaftGroupId, placed: &GroupPlacement) -> Option<Vec<NodeId>> {
        let count = placed.voters.len();
        let wanted = self.target_voter_count(raft_group, count);
        let voters = self.repaired_once(raft_group, placed, wanted)?;
        // Three or five voters in three zones survive the loss of one zone, but four do not.
        let is_between = count.min(wanted) >= 3 && count % 2 == 1 && voters.len() % 2 == 0;
        if !self.has_zones || !is_between || voters.len() == wanted {
            return Some(voters);
        }
        let between = GroupPlacement { voters, leader: placed.leader };
        // A leaving voter goes even if no node can replace it.
        let has_shrunk = between.voters.len() < count;
        self.repaired_once(raft_group, &between, wanted).or(has_shrunk.then_some(between.voters))
    }

    fn repaired_once(
        &self,
        raft_group: RaftGroupId,
        placed: &GroupPlacement,
        wanted: usize,
    ) -> Option<Vec<NodeId>> {
        let voters = placed.voters.as_slice();
        let misplaced = voters.iter().copied().find(|id| !self.usable.contains(id));
        if misplaced.is_none() && voters.len() == wanted {
            return None;
        }
        let free = self.target(raft_group, voters, misplaced, &self.reachable);
        // A leaving voter stays until the unreachable node can replace it. The metadata group
        // waits for no lost node while three voters remain.
        let can_shrink = raft_group == METADATA_GROUP && voters.len() > 3;
        let is_awaited = |id: NodeId| !(can_shrink && self.is(id, NodeStatus::Lost));
        let is_needed = free.is_none()
            && voters.len() <= wanted
            && self.usable.iter().any(|id| !voters.contains(id) && is_awaited(*id));
        match (misplaced, free) {
            (Some(old), Some(new)) if voters.len() <= wanted => {
                (!self.awaits_better_zone(voters, old, new)).then(|| replace(voters, old, new))
            }
            (Some(_), _) if voters.len() > 1 && !is_needed => Some(without(voters, misplaced)),
            (None, Some(new)) if voters.len() < wanted => Some([voters, &[new]].concat()),
            (None, _) if voters.len() > wanted => {
                let surplus = voters.iter().copied().max_by_key(|id| {
                    let (is_lost, leads) =
                        (self.is(*id, NodeStatus::Lost), placed.leader == Some(*id));
                    let is_absent = (!self.reachable.contains(id), !self.eligible.contains(id));
                    // An offline voter spreads nothing, and this group is cheap to spread again.
                    let is_useless = (is_lost, raft_group == METADATA_GROUP && is_absent.0);
                    (is_useless, self.zone_peers(voters, *id), is_absent, self.load_of(*id), !leads)
                });
                Some(without(voters, surplus))
            }
            _ => None,
        }
    }

    /// Whether a leaving voter stays, because only a node that is temporarily unreachable or full
    /// could replace it without worsening the spread.
    fn awaits_better_zone(&self, voters: &[NodeId], old: NodeId, new: NodeId) -> bool {
        let is_worse = |id| self.compare_spread(voters, old, id).is_gt();
        let is_better =
            |id: &NodeId| !voters.contains(id) && !self.is(*id, NodeStatus::Lost) && !is_worse(*id);
        self.is(old, NodeStatus::Leaving) && is_worse(new) && self.usable.iter().any(is_better)
    }

    /// Moves a voter from the group's most crowded zone to one with at least two fewer.
    fn spread(&self, raft_group: RaftGroupId, placed: &GroupPlacement) -> Option<Vec<NodeId>> {
        let voters = placed.voters.as_slice();
        if !self.has_zones || !voters.iter().all(|id| self.usable.contains(id)) {
            return None;
        }
        let from = voters.iter().copied().max_by_key(|id| {
            let (is_down, leads) = (!self.reachable.contains(id), placed.leader == Some(*id));
            (self.zone_peers(voters, *id), is_down, self.load_of(*id), !leads)
        })?;
        let to = self.target(raft_group, voters, Some(from), &self.eligible)?;
        self.compare_spread(voters, from, to).is_lt().then(|| replace(voters, from, to))
    }

    /// Moves replicas from the nodes that hold the most to those that hold the least.
    fn balance_replicas(&mut self, step_count_max: usize) {
        self.change_each(step_count_max, |plan, raft_group, placed| {
            let to = *plan.constraints.learners.get(&raft_group)?.first()?;
            let sources = placed.voters.iter().copied().filter(|from| {
                plan.evens_load(*from, to) && plan.may_move(raft_group, placed, *from, to)
            });
            let from = sources.max_by_key(|id| (plan.load_of(*id), placed.leader != Some(*id)))?;
            Some(replace(&placed.voters, from, to))
        });
        while self.steps.len() < step_count_max {
            let Some((raft_group, voters)) = self.next_balancing_move() else { return };
            if !self.set(raft_group, voters) {
                return;
            }
        }
    }

    fn next_balancing_move(&self) -> Option<(RaftGroupId, Vec<NodeId>)> {
        let mut by_load: Vec<NodeId> = self.usable.iter().copied().collect();
        by_load.sort_by_key(|id| self.load_of(*id));
        let pairs =
            by_load.iter().rev().flat_map(|from| by_load.iter().map(move |to| (*from, *to)));
        let shards = ShardLoads::new(&self.constraints.shard_counts, &self.raft_groups);
        pairs.filter(|(from, to)| self.evens_load(*from, *to)).find_map(|(from, to)| {
            let groups = self.raft_groups.iter();
            let movable = groups.filter(|(id, placed)| self.may_move(**id, placed, from, to));
            let (raft_group, placed) = movable.min_by_key(|(id, at)| {
                (shards.of(to, **id) - shards.of(from, **id), at.leader == Some(from))
            })?;
            Some((*raft_group, replace(&placed.voters, from, to)))
        })
    }

    fn evens_load(&self, from: NodeId, to: NodeId) -> bool {
        self.usable.contains(&from)
            && self.eligible.contains(&to)
            && self.load_of(from) >= self.load_of(to) + 2
    }

    /// Whether a replica can move without worsening the spread of its group's reachable voters.
    fn may_move(
        &self,
        raft_group: RaftGroupId,
        placed: &GroupPlacement,
        from: NodeId,
        to: NodeId,
    ) -> bool {
        let voters = placed.voters.as_slice();
        let keeps_spread = || {
            voters.iter().all(|id| *id == from || self.reachable.contains(id))
                && self.compare_spread(voters, from, to).is_le()
        };
        raft_group != METADATA_GROUP
            && voters.contains(&from)
            && !voters.contains(&to)
            && self.fits(raft_group, to)
            && !self.has_step(raft_group)
            && (!self.has_zones || keeps_spread())
    }

    /// Moves leadership off ineligible nodes, then off overloaded ones, and then between zones.
    /// Leadership can only move to a voter, so a surplus may have to pass through several nodes.
    fn balance_leaders(&mut self, step_count_max: usize) {
        self.move_leaders(step_count_max, |plan| {
            plan.transfer_from_ineligible().or_else(|| plan.transfer_from_overloaded())
        });
        if self.steps.is_empty() && self.has_zones && !self.is_paused {
            self.move_leaders(step_count_max, Self::transfer_between_zones);
        }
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
        self.transfer_from(|leader| !self.eligible.contains(&leader))
    }

    fn transfer_from(&self, is_source: impl Fn(NodeId) -> bool) -> Option<(RaftGroupId, NodeId)> {
        let leads = self.count(|placed| placed.leader);
        let mut led = self.unchanged_groups().filter(|(_, _, leader)| is_source(*leader));
        led.find_map(|(raft_group, placed, _)| {
            let voters = placed.voters.iter().filter(|id| self.eligible.contains(id));
            Some((*raft_group, *voters.min_by_key(|id| leads.get(id).copied())?))
        })
    }

    /// A transfer to a node that leads fewer groups, in a zone that leads at least two fewer.
    fn transfer_between_zones(&self) -> Option<(RaftGroupId, NodeId)> {
        let leads = self.count(|placed| placed.leader);
        let in_zone = |node| zone_total(&self.constraints.zones, &leads, node);
        let mut led = self.unchanged_groups().filter(|(id, ..)| **id != METADATA_GROUP);
        led.find_map(|(raft_group, placed, leader)| {
            let to = placed.voters.iter().copied().find(|to| {
                self.eligible.contains(to)
                    && leads.get(to) < leads.get(&leader)
                    && in_zone(*to) + 2 <= in_zone(leader)
            });
            Some((*raft_group, to?))
        })
    }

    /// The last transfer on the shortest path from an overloaded node to one that leads at least
    /// two fewer groups. It either improves the balance or shortens the path: its source leads more
    /// groups than its target, or the path would have ended there.
    fn transfer_from_overloaded(&self) -> Option<(RaftGroupId, NodeId)> {
        let leads = self.count(|placed| placed.leader);
        let mut by_count: Vec<(NodeId, usize)> = leads.iter().map(|(id, n)| (*id, *n)).collect();
        by_count.sort_by_key(|(id, count)| (Reverse(*count), *id));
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

fn without(voters: &[NodeId], node: Option<NodeId>) -> Vec<NodeId> {
    voters.iter().copied().filter(|id| Some(*id) != node).collect()
}

/// A sole voter must stay until another has its log, and is removed by a later step.
fn replace(voters: &[NodeId], old: NodeId, new: NodeId) -> Vec<NodeId> {
    if voters.len() == 1 {
        return vec![old, new];
    }
    voters.iter().map(|id| if *id == old { new } else { *id }).collect()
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
mod tests;
