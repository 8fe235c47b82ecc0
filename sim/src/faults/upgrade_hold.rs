//! Rollbacks under `cluster.upgradeHold`, and its removal.

use jindou_core::model::id::NodeId;

use super::{FaultInjector, FaultScenario};
use crate::{cluster::Cluster, history::Kind, node::NEWEST_FORMAT, runner::script::ScriptResult};

/// The faults that can make a node miss a step of a format upgrade.
const DURING_RAISE: [FaultScenario; 7] = [
    FaultScenario::Kill,
    FaultScenario::KillAll,
    FaultScenario::Partition,
    FaultScenario::SlowDisk,
    FaultScenario::Wipe,
    FaultScenario::DiskRollback,
    FaultScenario::Grow,
];

impl FaultInjector {
    pub(super) async fn roll_back(&mut self) {
        let mut nodes = self.world.cluster.nodes();
        if self.rng.chance(50) {
            nodes.retain(|_| self.rng.chance(50));
        }
        self.restart_each(nodes, Cluster::roll_back).await;
    }

    pub(super) async fn lift_hold(&mut self) -> ScriptResult {
        let cluster = self.world.cluster.clone();
        let nodes = cluster.nodes();
        self.restart_each(nodes, Cluster::lift_hold).await;
        self.wait(0, 2_000).await;
        let fault = *self.rng.pick(&DURING_RAISE);
        Box::pin(self.inject(fault)).await?;
        let nodes = cluster.nodes();
        let is_settled = |node: &NodeId| {
            cluster.process(*node).is_some_and(|process| {
                process.threads[0].control.metadata().read(|metadata| {
                    let has_lost_member = metadata.nodes.keys().any(|id| !nodes.contains(id));
                    // A lost member still has its hold.
                    has_lost_member != (metadata.format == NEWEST_FORMAT)
                })
            })
        };
        while !nodes.iter().all(is_settled) {
            self.wait(100, 200).await;
        }
        Ok(())
    }

    async fn restart_each(&mut self, nodes: Vec<NodeId>, change: fn(&Cluster, NodeId)) {
        let cluster = self.world.cluster.clone();
        for node in nodes {
            self.wait(500, 2_000).await;
            let fault = self.world.fault(Kind::Stop, &[node], self.tolerates_one_failure());
            cluster.stop(node).await;
            change(&cluster, node);
            self.wait(100, 1_000).await;
            cluster.launch(node);
            cluster.await_serving(node).await;
            self.world.healed(fault);
        }
    }
}
