//! Connects the node's health with the cluster: polls the Raft groups, and withdraws while the disk is stalled.

use std::time::{Duration, Instant};

use jindou_cluster::METADATA_GROUP;
use jindou_core::model::id::RaftGroupId;

use super::{ClusterAdmin, NodeHost};

/// Between polls: while all groups are available, while one is not, and at least during startup.
const HEALTHY_INTERVAL: Duration = Duration::from_secs(2);
const UNHEALTHY_INTERVAL: Duration = Duration::from_millis(250);
const STARTUP_INTERVAL: Duration = Duration::from_millis(5);
/// How long after a stall leadership is not rebalanced to this node.
const PROBATION: Duration = Duration::from_secs(60);

impl ClusterAdmin {
    /// Runs on the first shard for as long as the node does. Notifies `serving` when all groups are first available.
    pub(in crate::node) async fn monitor_groups(self, serving: flume::Sender<()>) {
        let mut serving = Some(serving);
        let (control, health) = (&self.control, &self.host.health);
        // Polling starts when leaders are known, so that the backoff does not delay a normal startup.
        let start = Instant::now();
        while !health.is_ready() && start.elapsed() < HEALTHY_INTERVAL {
            control.sleep(STARTUP_INTERVAL).await;
        }
        let mut backoff = STARTUP_INTERVAL;
        loop {
            let observed = control.observe_cluster().await;
            let raft_groups =
                (0..control.settings().group_count).map(RaftGroupId).chain([METADATA_GROUP]);
            let unavailable: Vec<RaftGroupId> = raft_groups
                .filter(|raft_group| {
                    observed.leader_reports.get(raft_group).is_none_or(|led| led.stalled)
                })
                .collect();
            health.set_unavailable(&unavailable);
            if let Some(serving) = serving.take_if(|_| unavailable.is_empty()) {
                // The receiver is gone only if the node is stopping.
                let _ = serving.send(());
            }
            backoff = (2 * backoff).min(UNHEALTHY_INTERVAL);
            if unavailable.is_empty() {
                control.sleep_aligned(HEALTHY_INTERVAL).await;
            } else {
                control.sleep(backoff).await;
            }
        }
    }
}

impl NodeHost {
    /// A leadership transfer would need the disk. Cutting the links does not: to both sides it is a network partition.
    pub(in crate::node) fn withdraw_if_stalled(&self) {
        if self.health.is_disk_stalled() {
            self.links.reset_all("the disk of this node is stalled");
            self.groups.avoid_leading(PROBATION);
        }
    }
}
