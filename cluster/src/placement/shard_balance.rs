//! Spreads each node's leaders over its shards.
//!
//! A group's shard is fixed on every node, so a shard can only be relieved by exchanging leaders with
//! other nodes. The cost of a placement is the number of pairs of groups that one shard leads. This
//! is a minimum-cost flow problem, and each exchange is a negative cycle in its residual graph.
//! Exchanges strictly lower the cost, so they end. They keep the nodes' leader counts, or swap two
//! in one zone that differ by one, so the node balancer of this or an earlier release never reverts
//! them.

use std::collections::BTreeMap;

use jindou_core::model::id::{NodeId, RaftGroupId, ShardId};

use super::{GroupPlacement, Step, Zones};
use crate::METADATA_GROUP;

/// The cost of one pair. It exceeds any number of transfers, which cost 1 to favour short exchanges.
const PAIR_COST: i64 = 1 << 20;
/// No further exchange is added to this many transfers. An exchange is never split.
const STEP_COUNT_MAX: usize = 8;

/// A node, or one of its shards.
type Vertex = (NodeId, Option<ShardId>);

struct Edge {
    from: usize,
    to: usize,
    cost: i64,
    transfer: Option<(RaftGroupId, NodeId)>,
}

/// Returns transfers to run together, at most one per group; none if the placement is optimal.
/// Leaders must already be balanced across the nodes in `shard_counts`.
pub(crate) fn balance_shards(
    shard_counts: &BTreeMap<NodeId, u16>,
    zones: &Zones,
    mut raft_groups: BTreeMap<RaftGroupId, GroupPlacement>,
) -> Vec<Step> {
    raft_groups.remove(&METADATA_GROUP);
    let mut steps = Vec::new();
    while steps.len() < STEP_COUNT_MAX {
        let (vertex_count, edges) = residual_graph(shard_counts, zones, &raft_groups);
        let Some(cycle) = negative_cycle(vertex_count, &edges) else { break };
        for (raft_group, to) in cycle.iter().filter_map(|edge| edge.transfer) {
            steps.push(Step::Transfer { raft_group, to });
            // Without other voters, it cannot move again in this round.
            raft_groups.insert(raft_group, GroupPlacement { voters: vec![to], leader: Some(to) });
        }
    }
    steps
}

/// Returns the number of vertices, and the edges along which a leadership can move.
fn residual_graph(
    shard_counts: &BTreeMap<NodeId, u16>,
    zones: &Zones,
    raft_groups: &BTreeMap<RaftGroupId, GroupPlacement>,
) -> (usize, Vec<Edge>) {
    let (mut indexes, mut edges) = (BTreeMap::new(), Vec::new());
    let mut add = |from: Vertex, to: Vertex, cost, transfer| {
        let [from, to] = [from, to].map(|vertex| {
            let next = indexes.len();
            *indexes.entry(vertex).or_insert(next)
        });
        edges.push(Edge { from, to, cost, transfer });
    };
    let mut shard_loads: BTreeMap<Vertex, i64> = BTreeMap::new();
    for (&raft_group, placed) in raft_groups {
        let host = |node| Some((node, Some(ShardId::of(raft_group, *shard_counts.get(&node)?))));
        let Some(from) = placed.leader.and_then(host) else { continue };
        *shard_loads.entry(from).or_default() += 1;
        for to in placed.voters.iter().copied().filter_map(host).filter(|to| *to != from) {
            shard_loads.entry(to).or_default();
            add(from, to, 1, Some((raft_group, to.0)));
        }
    }
    let mut node_loads: BTreeMap<Vertex, i64> = BTreeMap::new();
    for (shard, load) in shard_loads {
        let node = (shard.0, None);
        *node_loads.entry(node).or_default() += load;
        // The shard keeps a leadership that reaches it, or gives one up.
        add(shard, node, load * PAIR_COST, None);
        add(node, shard, (1 - load) * PAIR_COST, None);
    }
    for (gaining, load) in &node_loads {
        for (losing, _) in node_loads.iter().filter(|(_, other)| **other == load + 1) {
            if zones.get(&gaining.0) == zones.get(&losing.0) {
                add(*gaining, *losing, 0, None);
            }
        }
    }
    (indexes.len(), edges)
}

/// Bellman-Ford from all vertices at once. It stops at the first cycle of predecessors, which is
/// always negative.
fn negative_cycle(vertex_count: usize, edges: &[Edge]) -> Option<Vec<&Edge>> {
    let mut distances = vec![0; vertex_count];
    let mut predecessors = vec![None; vertex_count];
    loop {
        let mut last_improved = None;
        for edge in edges {
            let distance = distances.get(edge.from)? + edge.cost;
            if let Some(known) = distances.get_mut(edge.to).filter(|known| distance < **known) {
                *known = distance;
                *predecessors.get_mut(edge.to)? = Some(edge);
                last_improved = Some(edge);
            }
        }
        let previous = |edge: &&Edge| *predecessors.get(edge.from)?;
        // A walk with more edges than there are vertices has entered a cycle.
        let mut walk = std::iter::successors(Some(last_improved?), previous).skip(vertex_count);
        if let Some(first) = walk.next() {
            return Some(walk.take_while(|edge| edge.to != first.to).chain([first]).collect());
        }
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]
    use proptest::{collection::vec, prelude::*};

    use super::*;
    use crate::placement::{Constraints, NodeStatus, rebalance::next_steps, replicas};

    struct Cluster {
        shard_counts: BTreeMap<NodeId, u16>,
        groups: BTreeMap<RaftGroupId, GroupPlacement>,
    }

    impl Cluster {
        /// Starts with arbitrary leaders and balances them, checking every round.
        fn balanced(shard_counts: &[u16], replica_count: usize, leaders: &[usize]) -> Self {
            let shard_counts: BTreeMap<_, _> =
                (1..).map(NodeId).zip(shard_counts.to_vec()).collect();
            let ids: Vec<_> = shard_counts.keys().copied().collect();
            let nodes = ids.iter().map(|id| (*id, NodeStatus::Joined)).collect();
            let groups = (0..).map(RaftGroupId).zip(leaders).map(|(group, leader)| {
                let voters = replicas(group, &ids, replica_count);
                (group, GroupPlacement { leader: Some(voters[leader % voters.len()]), voters })
            });
            let mut cluster = Self { shard_counts, groups: groups.collect() };
            let none = Constraints::default();
            while cluster.apply(next_steps(&nodes, &none, replica_count, &cluster.groups, 8)) {}
            let mut cost = cluster.cost();
            while cluster.apply(balance_shards(
                &cluster.shard_counts,
                &none.zones,
                cluster.groups.clone(),
            )) {
                assert!(cluster.cost() < cost);
                cost = cluster.cost();
                assert_eq!(next_steps(&nodes, &none, replica_count, &cluster.groups, 8), []);
            }
            cluster
        }

        fn apply(&mut self, steps: Vec<Step>) -> bool {
            let by_group: BTreeMap<_, _> =
                steps.iter().map(|step| (step.raft_group(), step)).collect();
            assert_eq!(by_group.len(), steps.len());
            for (group, step) in by_group {
                let placed = self.groups.get_mut(&group).unwrap();
                match step {
                    Step::SetVoters { voters, .. } => {
                        *placed =
                            GroupPlacement { voters: voters.clone(), leader: Some(voters[0]) };
                    }
                    Step::Transfer { to, .. } => {
                        assert!(placed.voters.contains(to) && placed.leader != Some(*to));
                        placed.leader = Some(*to);
                    }
                }
            }
            !steps.is_empty()
        }

        /// Leaders by node and shard.
        fn loads(&self) -> impl Iterator<Item = Vec<usize>> {
            self.shard_counts.iter().map(|(node, &count)| {
                let mut loads = vec![0; count.into()];
                for (group, _) in self.groups.iter().filter(|(_, at)| at.leader == Some(*node)) {
                    loads[usize::from(ShardId::of(*group, count).0)] += 1;
                }
                loads
            })
        }

        /// The sums of squared leader counts, of nodes and of shards.
        fn cost(&self) -> (usize, usize) {
            let nodes = self.loads().map(|loads| loads.iter().sum::<usize>().pow(2));
            (nodes.sum(), self.loads().flatten().map(|load| load.pow(2)).sum())
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]
        #[test]
        fn converges_without_disturbing_node_balance(
            shard_counts in vec(1..34_u16, 1..8), replicas in 1..6_usize, leaders in vec(0..5_usize, 1..129),
        ) {
            let cluster = Cluster::balanced(&shard_counts, replicas, &leaders);
            let share = leaders.len().div_ceil(shard_counts.len());
            assert!(cluster.loads().all(|loads| loads.iter().sum::<usize>() <= share));
        }

        #[test]
        fn shards_of_equal_full_replicas_differ_by_at_most_one(
            nodes in 1..6_usize, shards in 1..34_u16, leaders in vec(0..5_usize, 1..129),
        ) {
            for loads in Cluster::balanced(&vec![shards; nodes], nodes, &leaders).loads() {
                assert!(loads.iter().max().unwrap() - loads.iter().min().unwrap() <= 1, "{loads:?}");
            }
        }

        #[test]
        fn no_other_choice_of_leaders_is_better(
            shard_counts in vec(1..5_u16, 2..5), leaders in vec(0..2_usize, 4..10),
        ) {
            let mut cluster = Cluster::balanced(&shard_counts, 2, &leaders);
            let cost = cluster.cost();
            for choice in 0..1_usize << leaders.len() {
                for (group, placed) in &mut cluster.groups {
                    placed.leader = Some(placed.voters[choice >> group.0 & 1]);
                }
                assert!(cost <= cluster.cost());
            }
        }
    }
}
