//! Warns when the cluster has more shards than Raft groups to lead.

use super::cluster_view::ClusterView;

/// Warns again only when the cluster has grown beyond `reported` shards.
pub(super) fn warn_group_limit(observed: &ClusterView, raft_groups: u16, reported: &mut usize) {
    let shards: usize = observed.nodes.values().map(|report| usize::from(report.shard_count)).sum();
    if shards > (*reported).max(raft_groups.into()) {
        *reported = shards;
        tracing::warn!(
            raft_groups,
            shards,
            "Raft group count limits write throughput: some shards lead no group. cluster.groupCount and cluster.slotCount can be raised only for a new cluster"
        );
    }
}
