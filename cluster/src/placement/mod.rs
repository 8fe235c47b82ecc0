//! Replica placement: which nodes hold which Raft group.

mod observed;
mod rebalance;
mod shard_balance;
mod shard_replicas;
mod tolerance;
#[cfg(test)]
mod zone_tests;
mod zones;

use jindou_core::model::id::{NodeId, RaftGroupId};

pub use observed::ObservedPlacement;
pub use rebalance::{Constraints, GroupPlacement, NodeStatus, Step};
pub(crate) use shard_balance::balance_shards;
pub(crate) use shard_replicas::spread_over_shards;
pub use tolerance::{GroupVoters, Tolerance, tolerance};
pub use zones::{Zones, initial_voters, metadata_voter_count};

/// The maximum number of voters in the metadata group. All other nodes are learners.
pub const METADATA_VOTER_COUNT_MAX: usize = 5;

/// The default replica count for a cluster size: the best fault tolerance without a redundant
/// replica, up to five.
pub fn replica_count(node_count: usize) -> usize {
    match node_count {
        0..=2 => node_count,
        3 | 4 => 3,
        _ => 5,
    }
}

/// The nodes that hold a group if there are no zones, preferred leader first. Deterministic, so every
/// node computes the same result. Leaders and replicas are spread evenly over nodes, and roughly over
/// their shards. `nodes` must be ascending.
pub fn replicas(raft_group: RaftGroupId, nodes: &[NodeId], replica_count: usize) -> Vec<NodeId> {
    let (raft_group, count) = (usize::from(raft_group.0), nodes.len().max(1));
    let holders =
        nodes.iter().cycle().skip(raft_group % count).take(replica_count.min(nodes.len()));
    let mut replicas: Vec<NodeId> = holders.copied().collect();
    // A group's shard is its ID modulo the shard count. Without rotation, and with as many shards
    // as nodes, one shard would lead all of a node's groups.
    let turns = raft_group / count % replicas.len().max(1);
    replicas.rotate_left(turns);
    replicas
}

#[cfg(test)]
mod tests {
    #![expect(clippy::indexing_slicing, reason = "tests")]
    use std::collections::BTreeSet;

    use jindou_core::model::id::ShardId;

    use super::*;

    #[test]
    fn replica_count_follows_node_count() {
        let counts: Vec<_> = (1..=7).map(replica_count).collect();
        assert_eq!(counts, [1, 2, 3, 3, 5, 5, 5]);
    }

    #[test]
    fn replicas_and_leaders_are_spread_evenly() {
        let nodes: Vec<_> = (1..=4).map(NodeId).collect();
        let held: Vec<_> =
            (0..64).map(|raft_group| replicas(RaftGroupId(raft_group), &nodes, 3)).collect();
        assert!(held.iter().all(|replicas| replicas.len() == 3));
        for node in &nodes {
            let holds = held.iter().filter(|replicas| replicas.contains(node));
            let leads = held.iter().filter(|replicas| replicas.first() == Some(node));
            assert_eq!((holds.count(), leads.count()), (48, 16));
        }
        for shard_count in 2..=5 {
            let led = (0..16).filter(|raft_group| {
                replicas(RaftGroupId(*raft_group), &nodes[..3], 3)[0] == nodes[0]
            });
            let shards: BTreeSet<_> =
                led.map(|raft_group| ShardId::of(RaftGroupId(raft_group), shard_count)).collect();
            assert!(
                shards.len() >= usize::from(shard_count).min(3),
                "{shard_count} shards: {shards:?}"
            );
        }
        assert!(replicas(RaftGroupId(3), &[], 3).is_empty());
        assert_eq!(replicas(RaftGroupId(3), &[NodeId(1)], 3), [NodeId(1)]);
    }
}
