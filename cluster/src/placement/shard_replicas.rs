//! Spreads each node's replicas over its shards, in a cluster with more nodes than replicas.
//!
//! A group's shard is its ID modulo the shard count. Assigning groups to nodes round-robin would
//! therefore leave shards empty whenever the node and shard counts have a common factor.

use std::collections::{BTreeMap, BTreeSet};

use jindou_core::model::id::{NodeId, RaftGroupId, ShardId};

use super::GroupPlacement;
use crate::METADATA_GROUP;

/// Clusters with fewer groups, including the metadata group, are placed without regard to shards.
const GROUP_COUNT_MIN: usize = 16;

/// Permutes a new cluster's placement, so that groups with the same voters have consecutive IDs,
/// which divide evenly among any number of shards. All initial nodes must do the same.
pub(crate) fn spread_over_shards(placed: &mut BTreeMap<RaftGroupId, Vec<NodeId>>) {
    if placed.len() >= GROUP_COUNT_MIN {
        let data_groups = placed.iter().filter(|(id, _)| **id != METADATA_GROUP);
        let mut voters: Vec<_> = data_groups.map(|(_, voters)| voters.clone()).collect();
        voters.sort_by_cached_key(|voters| BTreeSet::from_iter(voters.clone()));
        placed.extend((0..).map(RaftGroupId).zip(voters));
    }
}

/// The number of replicas on each shard.
pub(super) struct ShardLoads<'a> {
    shard_counts: &'a BTreeMap<NodeId, u16>,
    loads: BTreeMap<(NodeId, ShardId), i32>,
}

impl<'a> ShardLoads<'a> {
    pub(super) fn new(
        shard_counts: &'a BTreeMap<NodeId, u16>,
        raft_groups: &BTreeMap<RaftGroupId, GroupPlacement>,
    ) -> Self {
        let mut this = Self { shard_counts, loads: BTreeMap::new() };
        if raft_groups.len() >= GROUP_COUNT_MIN {
            for (id, placed) in raft_groups.iter().filter(|(id, _)| **id != METADATA_GROUP) {
                for voter in &placed.voters {
                    *this.loads.entry(this.shard(*voter, *id)).or_default() += 1;
                }
            }
        }
        this
    }

    /// The load of the shard on which `node` holds or would hold a group.
    pub(super) fn of(&self, node: NodeId, raft_group: RaftGroupId) -> i32 {
        self.loads.get(&self.shard(node, raft_group)).copied().unwrap_or(0)
    }

    fn shard(&self, node: NodeId, raft_group: RaftGroupId) -> (NodeId, ShardId) {
        (node, ShardId::of(raft_group, self.shard_counts.get(&node).copied().unwrap_or(1)))
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

    use super::*;
    use crate::placement::{
        Constraints, NodeStatus, Step, balance_shards, initial_voters, rebalance::next_steps,
    };

    /// Bootstraps a cluster, grows it to `nodes` and balances it. It has one group per shard by then.
    /// Returns the distinct counts of replicas and of leaders per shard.
    fn shares(
        founders: usize,
        nodes: u16,
        replicas: usize,
        shards: u16,
        zones: u64,
    ) -> [Vec<usize>; 2] {
        let ids: Vec<_> = (1..=nodes.into()).map(NodeId).collect();
        let zone = |id: &NodeId| Some((*id, id.0.checked_rem(zones)?.to_string()));
        let limits = Constraints {
            shard_counts: ids.iter().map(|id| (*id, shards)).collect(),
            zones: ids.iter().filter_map(zone).collect(),
            ..Constraints::default()
        };
        let mut initial = initial_voters(nodes * shards, &ids[..founders], &limits.zones, replicas);
        spread_over_shards(&mut initial);
        initial.remove(&METADATA_GROUP);
        let elect = |voters: Vec<NodeId>| GroupPlacement { leader: Some(voters[0]), voters };
        let mut groups = initial.into_iter().map(|(id, voters)| (id, elect(voters))).collect();
        let members = ids.iter().map(|id| (*id, NodeStatus::Joined)).collect();
        loop {
            let mut steps = next_steps(&members, &limits, replicas, &groups, 8);
            if steps.is_empty() {
                steps = balance_shards(&limits.shard_counts, &limits.zones, groups.clone());
            }
            if steps.is_empty() {
                break;
            }
            for step in steps {
                let placed = groups.get_mut(&step.raft_group()).unwrap();
                match step {
                    Step::SetVoters { voters, .. } => *placed = elect(voters),
                    Step::Transfer { to, .. } => placed.leader = Some(to),
                }
            }
        }
        let mut counts = [BTreeSet::new(), BTreeSet::new()];
        for node in &ids {
            for shard in 0..shards {
                let own = || groups.values().skip(shard.into()).step_by(shards.into());
                counts[0].insert(own().filter(|placed| placed.voters.contains(node)).count());
                counts[1].insert(own().filter(|placed| placed.leader == Some(*node)).count());
            }
        }
        counts.map(Vec::from_iter)
    }

    #[test]
    fn every_shard_of_a_new_cluster_leads_one_group_and_holds_its_share() {
        for shards in [24, 40, 48] {
            for (nodes, replicas, zones) in [
                (3, 3, 0),
                (3, 3, 3),
                (4, 3, 0),
                (5, 5, 0),
                (6, 3, 0),
                (6, 3, 3),
                (6, 5, 3),
                (8, 5, 0),
            ] {
                let shares = shares(nodes.into(), nodes, replicas, shards, zones);
                assert_eq!(shares, [[replicas], [1]], "{nodes} × {shards}, {zones} zones");
            }
        }
    }

    #[test]
    fn joins_keep_shards_within_one_replica_of_their_share() {
        for shards in [24, 40] {
            for (founders, nodes, replicas, zones) in
                [(1, 3, 3, 0), (3, 4, 3, 0), (3, 6, 3, 0), (3, 6, 3, 3), (5, 6, 5, 0)]
            {
                let [held, led] = shares(founders, nodes, replicas, shards, zones);
                let is_even = held.iter().all(|count| count.abs_diff(replicas) <= 1) && led == [1];
                assert!(
                    is_even,
                    "{founders} to {nodes} × {shards}, {zones} zones: {held:?} {led:?}"
                );
            }
        }
    }
}
