//! Runs the planner and the shard balancer on model clusters with zones and lost nodes.

#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

use std::collections::{BTreeMap, BTreeSet};

use jindou_core::model::id::{NodeId, RaftGroupId};
use proptest::{collection::vec, prelude::*};

use super::*;
use crate::METADATA_GROUP;

#[derive(Clone, Debug)]
struct Cluster {
    nodes: BTreeMap<NodeId, NodeStatus>,
    /// `None`: the default for the number of nodes.
    replica_count: Option<usize>,
    observed: ObservedPlacement,
}

/// One letter per node, from node 1; `-` is no label.
fn zones(labels: &str) -> Zones {
    let all = (1..).map(NodeId).zip(labels.chars());
    all.filter(|(_, zone)| *zone != '-').map(|(id, zone)| (id, zone.to_string())).collect()
}

impl Cluster {
    /// Leaves a node no space for any replica.
    fn fill(&mut self, node: u64) {
        let copies = self.observed.groups.keys().map(|id| (*id, NodeId(node)));
        self.observed.constraints.too_large.extend(copies);
    }

    fn new(labels: &str, replica_count: Option<usize>, group_count: u16) -> Self {
        let ids: Vec<_> = (1..).map(NodeId).take(labels.len()).collect();
        let nodes = ids.iter().map(|id| (*id, NodeStatus::Joined)).collect();
        let mut cluster = Self { nodes, replica_count, observed: ObservedPlacement::default() };
        cluster.observed.reachable.extend(&ids);
        cluster.label(labels);
        for (id, voters) in initial_voters(group_count, &ids, &zones(labels), cluster.replicas()) {
            cluster.observed.groups.insert(id, GroupPlacement { leader: Some(voters[0]), voters });
        }
        cluster
    }

    fn settled(labels: &str, replica_count: Option<usize>, group_count: u16) -> Self {
        let mut cluster = Self::new(labels, replica_count, group_count);
        cluster.settle();
        cluster
    }

    fn label(&mut self, labels: &str) {
        self.observed.constraints.zones = zones(labels);
    }

    fn set(&mut self, id: u64, status: NodeStatus) {
        self.nodes.insert(NodeId(id), status);
        if matches!(status, NodeStatus::Unreachable | NodeStatus::Lost) {
            self.observed.reachable.remove(&NodeId(id));
        } else {
            self.observed.reachable.insert(NodeId(id));
        }
    }

    fn members(&self) -> Vec<NodeId> {
        let stay = self.nodes.iter().filter(|(_, status)| **status != NodeStatus::Leaving);
        stay.map(|(id, _)| *id).collect()
    }

    fn replicas(&self) -> usize {
        let count = self.members().len();
        self.replica_count.unwrap_or(replica_count(count)).min(count)
    }

    fn steps(&self) -> Vec<Step> {
        let steps = self.observed.next_steps(&self.nodes, self.replicas());
        if !steps.is_empty() || self.nodes.values().any(|status| *status != NodeStatus::Joined) {
            return steps;
        }
        let shard_counts =
            self.nodes.keys().map(|id| (*id, 2 + u16::from(id.0 % 3 == 0))).collect();
        let groups = self.observed.groups.clone();
        balance_shards(&shard_counts, &self.observed.constraints.zones, groups)
    }

    fn tolerance_of(&self, groups: &[&GroupPlacement]) -> Option<Tolerance> {
        let voters = |placed: &&GroupPlacement| GroupVoters {
            sets: vec![placed.voters.clone()],
            non_voting: Vec::new(),
        };
        let groups: Vec<_> = groups.iter().map(voters).collect();
        tolerance(&groups, &self.observed.reachable, &self.observed.constraints.zones)
    }

    fn tolerance(&self) -> Option<(usize, Option<usize>)> {
        let all = self.tolerance_of(&self.observed.groups.values().collect::<Vec<_>>())?;
        Some((all.nodes, all.zones))
    }

    /// Applies steps until there are none, and returns the number of replicas copied. On the way, no
    /// group may tolerate less than it does both at the start and at the end.
    fn settle(&mut self) -> usize {
        let (start, mut passed, mut copies) = (self.observed.groups.clone(), Vec::new(), 0);
        for _ in 0..500 {
            let steps = self.steps();
            if steps.is_empty() {
                for (id, placed) in &passed {
                    let [first, passed, last] = [&start[id], placed, &self.observed.groups[id]]
                        .map(|at| self.tolerance_of(&[at]))
                        .map(|at| (at.map(|at| at.nodes), at.map(|at| at.zones)));
                    let least = (first.0.min(last.0), first.1.min(last.1));
                    assert!(
                        passed.0 >= least.0 && passed.1 >= least.1,
                        "{id}: {placed:?} {self:?}"
                    );
                }
                return copies;
            }
            assert_eq!(
                steps.iter().map(Step::raft_group).collect::<BTreeSet<_>>().len(),
                steps.len()
            );
            for step in steps {
                let id = step.raft_group();
                let before = &self.observed.groups[&id];
                let after = match step {
                    Step::Transfer { to, .. } => {
                        assert!(before.voters.contains(&to));
                        GroupPlacement { leader: Some(to), ..before.clone() }
                    }
                    Step::SetVoters { voters, .. } => {
                        let new = voters.iter().filter(|id| !before.voters.contains(id)).count();
                        assert!(2 * (voters.len() - new) >= before.voters.len());
                        copies += if id == METADATA_GROUP { 0 } else { new };
                        let leader = before.leader.filter(|leader| voters.contains(leader));
                        GroupPlacement { leader: leader.or(voters.last().copied()), voters }
                    }
                };
                passed.push((id, after.clone()));
                self.observed.groups.insert(id, after);
            }
        }
        panic!("plan does not converge: {self:?}");
    }

    fn count(&self, of: impl Fn(&GroupPlacement) -> bool) -> usize {
        self.observed.groups.iter().filter(|(id, at)| **id != METADATA_GROUP && of(at)).count()
    }

    fn load(&self, id: u64) -> usize {
        self.count(|placed| placed.voters.contains(&NodeId(id)))
    }

    /// No zone with a free node has two voters fewer than another.
    fn assert_spread(&self) {
        let (zones, members) = (&self.observed.constraints.zones, self.members());
        for (id, GroupPlacement { voters, .. }) in &self.observed.groups {
            let metadata_count = metadata_voter_count(&members, zones, self.replicas());
            let wanted = if *id == METADATA_GROUP { metadata_count } else { self.replicas() };
            assert!(voters.len() == wanted && voters.iter().all(|id| members.contains(id)));
            let in_zone = |node| voters.iter().filter(|id| zones[*id] == zones[node]).count();
            let most = voters.iter().map(in_zone).max().unwrap();
            let mut free = members.iter().filter(|node| !voters.contains(node));
            assert!(free.all(|node| in_zone(node) + 1 >= most), "{id}: {voters:?}");
        }
    }

    fn assert_balanced_within_zones(&self) {
        let zones = &self.observed.constraints.zones;
        for a in self.members() {
            for b in self.members().into_iter().filter(|b| zones[b] == zones[&a]) {
                assert!(self.load(a.0) <= self.load(b.0) + 1, "{a:?} {b:?} {self:?}");
            }
        }
    }
}

fn labels() -> impl Strategy<Value = String> {
    (1..7_u8)
        .prop_flat_map(|count| vec(b'a'..b'a' + count, 3..13))
        .prop_map(|labels| labels.into_iter().map(char::from).collect())
}

fn replica_counts() -> impl Strategy<Value = Option<usize>> {
    prop_oneof![Just(None), Just(Some(3)), (1..8_usize).prop_map(Some)]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]
    #[test]
    fn labels_that_appear_one_by_one_move_replicas_once(
        labels in labels(), replicas in replica_counts(), groups in 1..33_u16,
    ) {
        let mut cluster = Cluster::settled(&"-".repeat(labels.len()), replicas, groups);
        let before = cluster.observed.groups.clone();
        for count in 1..labels.len() {
            cluster.label(&labels[..count]);
            prop_assert_eq!(cluster.settle(), 0);
        }
        cluster.label(&labels);
        let copies = cluster.settle();
        cluster.assert_spread();
        cluster.assert_balanced_within_zones();
        let moved = cluster.observed.groups.iter().filter(|(id, _)| **id != METADATA_GROUP);
        let moved: usize = moved
            .map(|(id, at)| at.voters.iter().filter(|voter| !before[id].voters.contains(voter)).count())
            .sum();
        // Balancing may move a few of the new replicas again.
        prop_assert!(copies <= moved + moved / 4 + 2, "{} copies for {} moves", copies, moved);
    }

    #[test]
    fn spread_holds_through_bootstrap_join_and_removal(
        labels in labels(), replicas in replica_counts(), groups in 1..33_u16, leaving in 0..12_u64,
    ) {
        Cluster::new(&labels, replicas, groups).assert_spread();
        let count = labels.len() as u64;
        let mut cluster = Cluster::settled(&labels[..labels.len() - 1], replicas, groups);
        cluster.label(&labels);
        for (node, status) in [(count, NodeStatus::Joined), (1 + leaving % count, NodeStatus::Leaving)] {
            cluster.set(node, status);
            cluster.settle();
            cluster.assert_spread();
            cluster.assert_balanced_within_zones();
        }
    }

    #[test]
    fn any_outage_converges_and_is_undone(
        labels in labels(), replicas in replica_counts(), groups in 1..33_u16, faults in vec(0..12_u8, 12),
    ) {
        let mut cluster = Cluster::settled(&labels, replicas, groups);
        let before = cluster.tolerance();
        let ids = 1..=labels.len() as u64;
        for (id, fault) in ids.clone().zip(faults) {
            match fault {
                0 | 1 => cluster.set(id, NodeStatus::Lost),
                2 => cluster.set(id, NodeStatus::Unreachable),
                3 => cluster.set(id, NodeStatus::Drained),
                4 => cluster.fill(id),
                _ => {}
            }
        }
        cluster.settle();
        prop_assert_eq!(cluster.count(|at| at.voters.len() != cluster.replicas()), 0);
        ids.for_each(|id| cluster.set(id, NodeStatus::Joined));
        cluster.observed.constraints.too_large.clear();
        cluster.settle();
        cluster.assert_spread();
        cluster.assert_balanced_within_zones();
        prop_assert_eq!(cluster.tolerance(), before);
    }
}

#[test]
fn tolerance_by_layout() {
    for (labels, replicas, nodes, zones) in [
        ("abc", None, 1, 1),
        ("aabc", None, 1, 1),
        ("aabbc", None, 2, 1),
        ("aaabc", None, 2, 0),
        ("aaabc", Some(3), 1, 1),
        ("aaabbb", None, 2, 0),
        ("aaabbbccc", None, 2, 1),
        ("aaabbbccc", Some(3), 1, 1),
        ("abcdefg", None, 2, 2),
    ] {
        let mut relabelled = Cluster::settled(&"-".repeat(labels.len()), replicas, 16);
        relabelled.label(labels);
        relabelled.settle();
        for cluster in [Cluster::new(labels, replicas, 16), relabelled] {
            assert_eq!(cluster.tolerance(), Some((nodes, Some(zones))), "{labels}");
        }
    }
}

#[test]
fn equal_zones_share_replicas_and_leaders() {
    for (replicas, groups) in [(3, 4), (3, 16), (5, 16), (5, 64)] {
        let mut cluster = Cluster::settled("---------", Some(replicas), groups);
        cluster.label("aaabbbccc");
        assert_eq!(cluster.tolerance().unwrap().1, Some(0));
        cluster.settle();
        let range =
            |counts: Vec<usize>| counts.iter().max().unwrap() - counts.iter().min().unwrap();
        let leads = |size: u64, index: u64| {
            cluster.count(|placed| (placed.leader.unwrap().0 - 1) / size == index)
        };
        assert!(range((1..=9).map(|id| cluster.load(id)).collect()) <= 1);
        assert!(range((0..9).map(|node| leads(1, node)).collect()) <= 1);
        assert!(range((0..3).map(|zone| leads(3, zone)).collect()) <= 1, "{cluster:?}");
    }
}

#[test]
fn partly_labelled_cluster_bootstraps_as_if_unlabelled() {
    let ids: Vec<_> = (1..=7).map(NodeId).collect();
    let placed = initial_voters(16, &ids, &zones("aabbcc-"), 3);
    assert_eq!(placed[&METADATA_GROUP], ids[..5]);
    assert!((0..16).map(RaftGroupId).all(|id| placed[&id] == replicas(id, &ids, 3)));
}

/// Initial nodes of different releases must agree.
#[test]
fn initial_placement_is_pinned() {
    let ids: Vec<_> = (1..=6).map(NodeId).collect();
    let placed = initial_voters(3, &ids, &zones("aabbcc"), 3);
    let placed: Vec<Vec<u64>> =
        placed.values().map(|voters| voters.iter().map(|id| id.0).collect()).collect();
    assert_eq!(placed, [&[1, 3, 5][..], &[4, 6, 2], &[5, 3, 1], &[1, 3, 5, 2, 4]]);
}

#[test]
fn unsettled_labels_allow_only_repairs() {
    let mut cluster = Cluster::settled("aabbcc", Some(3), 16);
    cluster.set(7, NodeStatus::Joined);
    assert_eq!(cluster.settle(), 0, "node 7 has no zone");
    cluster.set(6, NodeStatus::Leaving);
    assert_eq!((cluster.settle(), cluster.load(5)), (8, 16));
    let mut cluster = Cluster::settled("aabbcc", Some(3), 16);
    cluster.label("abaacc");
    cluster.observed.constraints.is_relabelling = true;
    assert_eq!(cluster.settle(), 0);
    cluster.observed.constraints.is_relabelling = false;
    assert_ne!(cluster.settle(), 0);
}

#[test]
fn running_node_is_not_removed_at_the_cost_of_a_zone() {
    let mut cluster = Cluster::settled("aabbcc", Some(3), 16);
    cluster.set(5, NodeStatus::Leaving);
    cluster.set(6, NodeStatus::Unreachable);
    cluster.settle();
    assert_eq!(cluster.load(5), 8);
    // A dead node is no use, so its replicas move anywhere.
    cluster.observed.reachable.remove(&NodeId(5));
    cluster.settle();
    assert_eq!(cluster.load(5), 0);
}

#[test]
fn lost_node_is_replaced_only_by_a_spare() {
    let mut cluster = Cluster::settled("----", None, 16);
    cluster.set(4, NodeStatus::Unreachable);
    assert_eq!(cluster.settle(), 0);
    cluster.set(4, NodeStatus::Lost);
    cluster.set(1, NodeStatus::Drained);
    cluster.fill(2);
    cluster.observed.is_partial = true;
    assert_eq!(cluster.settle(), 4);
    assert_eq!([1, 2, 3, 4].map(|id| cluster.load(id)), [12, 12, 16, 8]);
    assert_eq!(cluster.observed.groups[&METADATA_GROUP].voters.len(), 4);

    let mut cluster = Cluster::settled("aabbcc", Some(3), 16);
    cluster.set(6, NodeStatus::Lost);
    assert_eq!((cluster.settle(), cluster.load(5)), (8, 16));
}

#[test]
fn lost_node_without_a_label_does_not_pause_spreading() {
    let mut cluster = Cluster::settled("-------", Some(3), 16);
    cluster.set(7, NodeStatus::Lost);
    cluster.settle();
    cluster.label("aabbcc-");
    cluster.settle();
    assert_eq!(cluster.tolerance(), Some((1, Some(1))));
}

#[test]
fn lost_nodes_do_not_cost_the_tolerance_of_a_zone() {
    let tolerates_a_zone = |cluster: &Cluster| cluster.tolerance().unwrap().1 > Some(0);
    for living in ["aabc", "abcd", "aaabc", "aabbc", "aabcd", "aaaabc", "aaabbc"] {
        for lost in ["-", "a", "b", "e", "--", "bc", "e-"] {
            for (replicas, is_labelled_first) in [(3, false), (3, true), (5, false), (5, true)] {
                let labels = format!("{lost}{living}");
                let first = if is_labelled_first { &labels } else { &"-".repeat(labels.len()) };
                let mut cluster = Cluster::settled(first, Some(replicas), 4);
                for id in 1..=lost.len() as u64 {
                    cluster.set(id, NodeStatus::Lost);
                    cluster.settle();
                }
                cluster.label(&labels);
                cluster.settle();
                let is_possible = living.len() >= replicas
                    && tolerates_a_zone(&Cluster::new(living, Some(replicas), 4));
                assert!(tolerates_a_zone(&cluster) || !is_possible, "{cluster:?}");

                cluster.label(&labels.replace('-', "b"));
                (1..=lost.len() as u64).for_each(|id| cluster.set(id, NodeStatus::Joined));
                cluster.settle();
                cluster.assert_spread();
            }
        }
    }
}

#[test]
fn shrinking_metadata_group_keeps_its_available_voters() {
    for status in [NodeStatus::Unreachable, NodeStatus::Drained] {
        for id in 1..=3 {
            let mut cluster = Cluster::settled("aaabbc", Some(3), 16);
            cluster.set(id, status);
            cluster.set(5, NodeStatus::Lost);
            cluster.settle();
            let voters = &cluster.observed.groups[&METADATA_GROUP].voters;
            assert!(voters.len() == 3 && !voters.contains(&NodeId(id)), "{cluster:?}");
        }
    }
}

/// A dead node counts as drained while it is in a crash loop, and as unreachable if it is drained.
#[test]
fn metadata_group_grows_only_when_the_dead_node_is_in_service() {
    let mut cluster = Cluster::settled("aaabbc", Some(3), 16);
    for (status, voter_count) in [
        (NodeStatus::Lost, 3),
        (NodeStatus::Drained, 3),
        (NodeStatus::Unreachable, 3),
        (NodeStatus::Joined, 5),
        (NodeStatus::Drained, 5),
        (NodeStatus::Unreachable, 5),
    ] {
        cluster.set(5, status);
        cluster.settle();
        assert_eq!(
            cluster.observed.groups[&METADATA_GROUP].voters.len(),
            voter_count,
            "{status:?}"
        );
    }
}

/// Settled clusters in which one node has each status in turn, and the ID of each other node.
fn with_one_node(statuses: &[NodeStatus]) -> Vec<(Cluster, u64)> {
    let mut cases = Vec::new();
    for labels in ["aabbc", "aabcd", "aaabbc", "aaabcd", "aabbcc", "abcdef"] {
        let ids = 1..=labels.len() as u64;
        for (id, status) in ids.clone().flat_map(|id| statuses.iter().map(move |at| (id, *at))) {
            let mut cluster = Cluster::settled(labels, Some(3), 4);
            cluster.set(id, status);
            cluster.settle();
            cases.extend(ids.clone().filter(|other| *other != id).map(|at| (cluster.clone(), at)));
        }
    }
    cases
}

#[test]
fn metadata_group_shrinks_to_online_voters() {
    let mut shrunk_count = 0;
    for (mut cluster, dead) in with_one_node(&[NodeStatus::Unreachable]) {
        cluster.set(dead, NodeStatus::Lost);
        cluster.settle();
        let ObservedPlacement { groups, reachable, .. } = &cluster.observed;
        let voters = &groups[&METADATA_GROUP].voters;
        if voters.len() == 3 {
            assert!(voters.iter().all(|id| reachable.contains(id)), "{cluster:?}");
            shrunk_count += 1;
        }
    }
    assert!(shrunk_count > 0);
}

#[test]
fn crash_loop_does_not_keep_resizing_the_metadata_group() {
    let statuses = [NodeStatus::Drained, NodeStatus::Unreachable, NodeStatus::Lost];
    for (mut cluster, dead) in with_one_node(&statuses) {
        let counts = [NodeStatus::Lost, NodeStatus::Drained].repeat(3).into_iter().map(|status| {
            cluster.set(dead, status);
            cluster.settle();
            cluster.observed.groups[&METADATA_GROUP].voters.len()
        });
        let counts: BTreeSet<_> = counts.collect::<Vec<_>>().into_iter().skip(1).collect();
        assert_eq!(counts.len(), 1, "{dead}: {cluster:?}");
    }
}

#[test]
fn dead_node_does_not_keep_a_leaving_one_in_the_metadata_group() {
    for (mut cluster, leaving) in with_one_node(&[NodeStatus::Lost]) {
        cluster.set(leaving, NodeStatus::Leaving);
        cluster.settle();
        let voters = &cluster.observed.groups[&METADATA_GROUP].voters;
        assert!(!voters.contains(&NodeId(leaving)), "{cluster:?}");
    }
}

/// More voters could not restore the tolerance of a zone.
#[test]
fn metadata_group_does_not_grow_when_a_zone_is_lost() {
    let mut cluster = Cluster::settled("aaabc", Some(3), 16);
    cluster.set(5, NodeStatus::Lost);
    cluster.settle();
    assert_eq!(cluster.observed.groups[&METADATA_GROUP].voters.len(), 3);
    assert_eq!(cluster.tolerance(), Some((1, Some(0))));
}

#[test]
fn groups_closest_to_quorum_loss_are_healed_first() {
    let mut cluster = Cluster::new("-------", None, 7);
    cluster.set(6, NodeStatus::Lost);
    cluster.set(7, NodeStatus::Lost);
    cluster.observed.constraints.copy_count_max = Some(2);
    // Group 1 has lost one voter, and groups 2 to 5 two each.
    let changed: Vec<_> = cluster.steps().iter().map(Step::raft_group).collect();
    assert_eq!(changed, [2, 3].map(RaftGroupId));
}

#[test]
fn copies_in_flight_are_continued_and_limited() {
    let mut cluster = Cluster::settled("---", Some(3), 16);
    cluster.set(4, NodeStatus::Joined);
    cluster.set(5, NodeStatus::Joined);
    cluster.observed.constraints.copy_count_max = Some(2);
    cluster.observed.constraints.learners.insert(RaftGroupId(9), vec![NodeId(5)]);
    let steps = cluster.steps();
    let changed: Vec<_> = steps.iter().map(Step::raft_group).collect();
    assert_eq!(changed, [METADATA_GROUP, RaftGroupId(9), RaftGroupId(0)]);
    assert!(matches!(&steps[1], Step::SetVoters { voters, .. } if voters.contains(&NodeId(5))));
}

#[test]
fn drain_does_not_wait_for_spreading() {
    let mut cluster = Cluster::settled("---------", Some(3), 64);
    cluster.label("aaabbbccc");
    cluster.set(1, NodeStatus::Drained);
    let steps = cluster.steps();
    let transfers = steps.iter().filter(|step| matches!(step, Step::Transfer { .. })).count();
    assert_eq!((transfers, steps.len()), (4, 8));
}
