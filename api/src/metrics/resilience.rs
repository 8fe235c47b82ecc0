//! Tolerated failures, healing, upgrade holds and volatile storage.

use jindou_core::model::id::NodeId;
use prometheus::Opts;

use super::scrape::{Kind::Gauge, Scrape};
use crate::cluster::resilience::{Healing, Resilience, UpgradeHold};

pub(super) fn put(page: &Scrape, cluster: &Resilience, own: NodeId) -> prometheus::Result<()> {
    let put = |opts, count: usize| page.put(opts, Gauge, u64::try_from(count).unwrap_or(u64::MAX));
    // Targets often have a label named zone.
    let help = "Always 1; the labels are the cluster's ID and this node's cluster.zone.";
    let info = Opts::new("jindou_cluster_info", help)
        .const_label("cluster_id", format!("{:016x}", cluster.cluster_id))
        .const_label("cluster_zone", cluster.zone(own));
    put(info, 1)?;
    let zone_count = cluster.zone_count();
    put(Opts::new("jindou_zones", "Distinct values of cluster.zone among the nodes."), zone_count)?;
    let (nodes, zones) = cluster
        .tolerates
        .map_or((0, (zone_count > 0).then_some(0)), |tolerates| (tolerates.nodes, tolerates.zones));
    let help = "Further node failures that leave every Raft group a quorum.";
    put(Opts::new("jindou_tolerated_node_failures", help), nodes)?;
    if let Some(zones) = zones {
        let help =
            "Further zone failures that leave every Raft group a quorum; absent without zones.";
        put(Opts::new("jindou_tolerated_zone_failures", help), zones)?;
    }
    let help = "Members that have been offline for longer than cluster.healAfter.";
    put(Opts::new("jindou_nodes_dead", help), cluster.dead().count())?;
    let help = "Replicas of dead nodes that have not been rebuilt yet.";
    let replicas = cluster.dead().map(|healing| healing.replicas).sum();
    page.put(Opts::new("jindou_healing_replicas", help), Gauge, replicas)?;
    for reason in Healing::REASONS {
        let help = "Dead nodes whose replicas cannot be rebuilt.";
        let count = cluster.dead().filter(|healing| healing.reason == reason).count();
        put(Opts::new("jindou_healing_blocked", help).const_label("reason", reason), count)?;
    }
    for (state, hold) in [("active", UpgradeHold::Active), ("too_late", UpgradeHold::TooLate)] {
        let help =
            "Online nodes with cluster.upgradeHold; too_late: the formats have already risen.";
        let count = cluster.nodes.values().filter(|node| node.hold == Some(hold)).count();
        put(Opts::new("jindou_upgrade_holds", help).const_label("state", state), count)?;
    }
    let help = "Nodes that differ from the others in a cluster-wide setting.";
    let differing = cluster.nodes.values().filter(|node| !node.differing.is_empty());
    put(Opts::new("jindou_nodes_differing", help), differing.count())?;
    let volatile = cluster.node(own).volatile;
    for what in ["data", "backups"] {
        let help =
            "1 if this node keeps data or backups in memory or outside a container's volumes.";
        let opts = Opts::new("jindou_storage_volatile", help).const_label("what", what);
        put(opts, volatile.iter().any(|name| name == what).into())?;
    }
    Ok(())
}
