//! Faults of clusters with more nodes than replicas: the loss of a zone, a node or a quorum.

use std::{rc::Rc, time::Duration};

use futures::future::join;
use jindou_cluster::{
    GroupStatus,
    control::message::{ControlRequest, NodeChange, RecoveryRequest},
};
use jindou_core::model::id::NodeId;

use super::{FaultInjector, FaultScenario};
use crate::{
    cluster::Cluster,
    history::{Kind, Violation},
    injected_bugs::InjectedBug,
    link::fabric::NetworkPath,
    runner::{case::Topology, script::ScriptResult},
    runtime::{sleep, timeout},
};

/// The time allowed for replicas to move.
const PLACEMENT_TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Exceeds the time that a confirmed recovery needs to check its plan.
const SUSPENSION_TIMEOUT: Duration = Duration::from_secs(3);

/// Whether every Raft group has a quorum without these nodes.
fn survives(groups: &[GroupStatus], nodes: &[NodeId]) -> bool {
    groups.iter().all(|GroupStatus { voters, .. }| {
        2 * voters.iter().filter(|voter| nodes.contains(voter)).count() < voters.len()
    })
}

impl FaultInjector {
    /// A timeout violates `rule`.
    async fn within<T>(
        &self,
        (rule, what): (&'static str, &str),
        work: impl Future<Output = T>,
    ) -> ScriptResult<T> {
        timeout(PLACEMENT_TIMEOUT, work).await.map_err(|_| {
            let replicas = self.world.cluster.describe_replicas();
            Violation { rule, text: format!("timed out waiting until {what}: {replicas}") }
        })
    }

    /// Waits until no Raft group is changing its voters, and the placement is accepted.
    async fn placement(&self, accepts: impl Fn(&[GroupStatus]) -> bool) -> Vec<GroupStatus> {
        loop {
            self.world.cluster.await_fully_replicated().await;
            match self.world.cluster.settled_groups().filter(|groups| accepts(groups)) {
                Some(groups) => return groups,
                None => sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Partitions these nodes from the others, but not from each other.
    fn split_off(&self, nodes: &[NodeId]) {
        let cluster = &self.world.cluster;
        let cut = NetworkPath { is_partitioned: true, ..NetworkPath::default() };
        for other in cluster.nodes().into_iter().filter(|other| !nodes.contains(other)) {
            for node in nodes {
                cluster.fabric.set(*node, other, cut);
                cluster.fabric.set(other, *node, cut);
            }
        }
    }

    /// Takes nodes down or partitions them, often for longer than `cluster.healAfter`.
    async fn interrupt(&mut self, nodes: &[NodeId], quorum: bool) -> ScriptResult {
        let cluster = self.world.cluster.clone();
        let kind = *self.rng.pick(&[Kind::Kill, Kind::Vanish, Kind::Cut]);
        let fault = self.world.fault(kind, nodes, quorum);
        match kind {
            Kind::Cut => self.split_off(nodes),
            _ => nodes.iter().for_each(|node| cluster.kill(*node, kind == Kind::Kill)),
        }
        // Long enough to exceed the limits of G12 and G20.
        self.wait(16_000, 22_000).await;
        cluster.fabric.heal();
        for node in nodes.iter().filter(|_| kind != Kind::Cut) {
            cluster.launch(*node);
            self.wait(0, 300).await;
        }
        self.within(("liveness", "the nodes have returned"), self.placement(|_| true)).await?;
        self.world.healed(fault);
        Ok(())
    }

    /// The placement must tolerate the loss of any zone, if the sizes of the zones allow it.
    pub(super) async fn lose_zone(&mut self, victim: NodeId) -> ScriptResult {
        let cluster = self.world.cluster.clone();
        let topology = cluster.topology.get();
        if !topology.is_labelled {
            cluster.topology.set(Topology { is_labelled: true, ..topology });
            Box::pin(self.inject(FaultScenario::Rolling)).await?;
        }
        let members = |zone| {
            Vec::from_iter(cluster.nodes().into_iter().filter(|node| topology.zone(*node) == zone))
        };
        let zones = Vec::from_iter((0..topology.zone_count).map(Some).map(members));
        let minority = (cluster.replica_count() - 1) / 2;
        let room: usize = zones.iter().map(|nodes| nodes.len().min(minority)).sum();
        let expected = ("liveness", "the placement has settled");
        let groups = self.within(expected, self.placement(|_| true)).await?;
        let mut voters = groups.iter().flat_map(|group| &group.voters);
        let has_lost_voter = voters.any(|voter| cluster.process(*voter).is_none());
        let is_tolerable = room >= cluster.replica_count() && !has_lost_voter;
        let is_spread = |groups: &[GroupStatus]| {
            !is_tolerable || zones.iter().all(|nodes| survives(groups, nodes))
        };
        let expected = ("zones", "every Raft group tolerates the loss of a zone");
        self.within(expected, self.placement(is_spread)).await?;
        self.interrupt(&members(topology.zone(victim)), is_tolerable).await
    }

    /// Does nothing without a spare node.
    pub(super) async fn lose_node(&mut self, victim: NodeId) -> ScriptResult {
        let cluster = self.world.cluster.clone();
        if !self.tolerates_one_failure() || cluster.nodes().len() <= cluster.replica_count() {
            return Ok(());
        }
        let kind = *self.rng.pick(&[Kind::Kill, Kind::Vanish]);
        let fault = self.world.fault(kind, &[victim], true);
        cluster.lose(victim, kind == Kind::Kill);
        let returns = self.rng.chance(50);
        if returns && self.rng.chance(50) {
            // It returns while its replicas are being replaced.
            sleep(cluster.topology.get().heal_after.unwrap_or_default()).await;
            self.wait(0, 3_000).await;
        } else {
            let expected = ("healing", "the replicas of the lost node are replaced");
            self.within(expected, self.placement(|_| true)).await?;
            self.wait(0, 5_000).await;
        }
        if returns {
            cluster.launch(victim);
            self.within(("healing", "the node has rejoined"), self.placement(|_| true)).await?;
        }
        self.world.healed(fault);
        Ok(())
    }

    /// Random nodes without which a Raft group has no quorum. At least one node is left.
    async fn pick_majority(&mut self) -> ScriptResult<Vec<NodeId>> {
        let expected = ("liveness", "the placement has settled");
        let groups = self.within(expected, self.placement(|_| true)).await?;
        let (mut others, mut victims) = (self.world.cluster.nodes(), Vec::new());
        while others.len() > 1 && (survives(&groups, &victims) || self.rng.chance(40)) {
            victims.push(others.swap_remove(self.rng.below(others.len())));
        }
        Ok(victims)
    }

    pub(super) async fn lose_quorum(&mut self) -> ScriptResult {
        let victims = self.pick_majority().await?;
        self.interrupt(&victims, false).await
    }

    /// Some survivors lag, one may crash during the recovery, and some lost nodes are replaced.
    pub(super) async fn force_recovery(&mut self) -> ScriptResult {
        let (world, cluster) = (self.world.clone(), self.world.cluster.clone());
        let mut victims = self.pick_majority().await?;
        let fault = world.fault(Kind::Wipe, &cluster.nodes(), false);
        let mut laggards = cluster.nodes();
        laggards.retain(|node| !victims.contains(node) && self.rng.chance(50));
        // None crashes: G2 excludes a deposed leader that has restarted.
        let mut deposed = Vec::new();
        if self.rng.chance(50) {
            deposed.append(&mut laggards);
            deposed.iter().for_each(|node| self.split_off(&[*node]));
            // The others elect new leaders.
            self.wait(1_000, 2_000).await;
        }
        for node in &laggards {
            cluster.stop(*node).await;
        }
        self.wait(0, 2_000).await;
        victims.iter().for_each(|node| cluster.lose(*node, self.rng.chance(50)));
        let lost = world.now();
        cluster.fabric.heal();
        laggards.iter().for_each(|node| cluster.launch(*node));
        self.wait(2_000, 16_000).await;
        let held = world.held_messages();
        if cluster.injected_bug == Some(InjectedBug::RecoveryUsesOneNode) {
            cluster.nodes().into_iter().skip(1).for_each(|node| cluster.lose(node, true));
        }
        let survivors = cluster.nodes();
        let crash =
            (*self.rng.pick(&survivors), Duration::from_micros(self.rng.between(0, 15_000)));
        let crash = (self.rng.chance(30) && !deposed.contains(&crash.0)).then_some(crash);
        let recovery = recover(&cluster, *self.rng.pick(&survivors), crash);
        let outcome = self.within(("liveness", "recovery succeeds"), recovery).await?;
        self.within(("liveness", "the survivors serve"), self.placement(|_| true)).await?;
        if outcome == Recovery::WithDataLoss {
            world.recreate_channels().await;
        }
        // Only a confirmed recovery relaxes the guarantees.
        if outcome != Recovery::NotNeeded {
            world.record_recovery(lost, held);
        }
        world.healed(fault);
        victims.retain(|_| self.rng.chance(60));
        let fault = world.fault(Kind::Wipe, &victims, true);
        cluster.configure();
        for node in victims {
            self.wait(0, 2_000).await;
            cluster.wipe(node);
            cluster.launch(node);
        }
        self.within(("liveness", "the new nodes have joined"), self.placement(|_| true)).await?;
        world.healed(fault);
        Ok(())
    }
}

/// The most that any confirmed plan did.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Recovery {
    NotNeeded,
    Ordinary,
    WithDataLoss,
}

/// Acts as the operator: confirms a plan that includes all remaining nodes, and retries after errors.
/// Removes the lost nodes instead if no recovery is needed.
/// `crash` is a node that restarts this long after the first replica is suspended.
async fn recover(
    cluster: &Rc<Cluster>,
    node: NodeId,
    mut crash: Option<(NodeId, Duration)>,
) -> Recovery {
    let run = async |request: RecoveryRequest| {
        let process = cluster.process(node)?;
        let control = process.threads[0].control.clone();
        let result = cluster.run_at(&process, async move { control.recover(request).await }).await;
        cluster.trace.record(|| format!("recovery on node {}: {result:?}", node.0));
        result
    };
    let mut outcome = Recovery::NotNeeded;
    loop {
        match run(RecoveryRequest { dry_run: true, ..RecoveryRequest::default() }).await {
            Some(Ok(plan)) if plan.sources.is_empty() && plan.lost_nodes.is_empty() => {
                return outcome;
            }
            // Every group has a quorum: replicas have moved since the victims were chosen, or a crash
            // interrupted the previous recovery near its end.
            Some(Ok(plan)) if plan.sources.is_empty() => {
                for lost in plan.lost_nodes {
                    if !cluster.nodes().contains(&NodeId(lost)) {
                        remove(cluster, node, lost).await;
                    }
                }
            }
            Some(Ok(plan)) if plan.survivors.len() == cluster.nodes().len() => {
                let accept_data_loss = plan.loses_data();
                let planned =
                    if accept_data_loss { Recovery::WithDataLoss } else { Recovery::Ordinary };
                outcome = outcome.max(planned);
                let request =
                    RecoveryRequest { dry_run: false, plan: Some(plan.id), accept_data_loss };
                let restart = async {
                    let Some((victim, delay)) = crash.take() else { return };
                    // The survivors may have no replica to suspend.
                    let _ = timeout(SUSPENSION_TIMEOUT, await_suspension(cluster)).await;
                    sleep(delay).await;
                    cluster.trace.record(|| format!("node {} crashes", victim.0));
                    cluster.kill(victim, true);
                    sleep(Duration::from_millis(500)).await;
                    cluster.launch(victim);
                };
                if let (Some(Ok(_)), ()) = join(run(request), restart).await {
                    return outcome;
                }
            }
            _ => {}
        }
        sleep(Duration::from_secs(1)).await;
    }
}

/// Asks a node to remove another, as `jindou cluster remove` does. The request may fail.
async fn remove(cluster: &Cluster, node: NodeId, lost: u64) {
    let Some(process) = cluster.process(node) else { return };
    let control = process.threads[0].control.clone();
    let request = ControlRequest::Node { node: lost, change: NodeChange::Leave, hops: 0 };
    let response = cluster.run_at(&process, async move { control.handle(request).await }).await;
    cluster.trace.record(|| format!("removal of node {lost}: {response:?}"));
}

/// Waits until a node closes a replica.
async fn await_suspension(cluster: &Cluster) {
    let open_count = || {
        let processes =
            Vec::from_iter(cluster.nodes().into_iter().filter_map(|node| cluster.process(node)));
        let threads = processes.iter().flat_map(|process| &process.threads);
        threads.map(|thread| thread.groups.raft_groups().len()).sum::<usize>()
    };
    let before = open_count();
    while open_count() >= before {
        sleep(Duration::from_millis(1)).await;
    }
}
