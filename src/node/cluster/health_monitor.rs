//! Connects the node's health with the cluster: polls the Raft groups, and withdraws while the disk is stalled.

use std::{cell::Cell, time::Duration};

use jindou_cluster::control::health::Availability;

use super::{ClusterAdmin, NodeHost};

/// How long after a stall leadership is not rebalanced to this node.
const PROBATION: Duration = Duration::from_secs(60);

impl ClusterAdmin {
    /// Runs on the first shard for as long as the node does. Notifies `serving` when the node is first ready.
    pub(in crate::node) async fn monitor_groups(self, serving: flume::Sender<()>) {
        let (serving, health) = (Cell::new(Some(serving)), &self.host.health);
        let report = |availability: &Availability| {
            health.set_availability(availability);
            if health.has_served()
                && let Some(serving) = serving.take()
            {
                // The shards open their client listeners.
                self.host.mailboxes.wake_all();
                // The receiver is gone only if the node is stopping.
                let _ = serving.send(());
            }
        };
        self.control.monitor_health(&|| health.is_withdrawn(), &report).await;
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
