//! Randomized fault injection. Each scenario returns when the cluster has recovered.

mod outages;
mod upgrade_hold;

use std::{rc::Rc, time::Duration};

use jindou_core::model::id::NodeId;

use crate::{
    history::Kind,
    link::fabric::NetworkPath,
    node::disk::DiskProfile,
    runner::script::ScriptResult,
    runtime::{Executor, SimRng, sleep},
    workload::World,
};

/// The size up to which a cluster grows, without zones and with them.
const NODE_COUNT_MAX: usize = 6;
const ZONED_NODE_COUNT_MAX: usize = 9;

/// A kind of fault to inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultScenario {
    /// A process crashes and its host resets the connections.
    Kill,
    /// All processes crash.
    KillAll,
    /// A host disappears without resetting its connections.
    Vanish,
    /// A process is suspended.
    Pause,
    /// A node is partitioned in both directions.
    Partition,
    /// A node can receive but not send, or the reverse.
    PartitionOneWay,
    /// Every node is isolated.
    PartitionAll,
    /// A node is partitioned repeatedly.
    Flap,
    /// Packets are late or lost.
    Slow,
    /// A node's fsyncs take long.
    SlowDisk,
    /// An fsync fails and the node exits.
    FsyncError,
    /// Reads fail now and then.
    ReadError,
    /// A node loses its disk.
    Wipe,
    /// A rolling restart that changes shard counts.
    Rolling,
    /// A wall clock jumps.
    ClockJump,
    /// A rolling upgrade from a release with an older entry format. Not in [`FaultScenario::ALL`],
    /// because it is added to other faults.
    Upgrade,
    /// Some or all nodes return to the previous release. The cluster has an upgrade hold from its
    /// start.
    Rollback,
    /// A rolling restart removes that hold, and another fault strikes while the format rises.
    LiftHold,
    /// A node is partitioned and crashes soon after reconnecting.
    PartitionThenKill,
    /// Some nodes lag, another loses its disk and the rest are down. The running nodes form a
    /// majority that lacks committed entries.
    WipeWithLaggards,
    /// Like `WipeWithLaggards`, but the disk is restored from an old snapshot.
    DiskRollback,
    /// One or all nodes restart at new addresses.
    Move,
    /// The remaining nodes join, or one new node.
    Grow,
    /// A node starts on the disk of another cluster.
    Foreign,
    /// A whole zone crashes or is partitioned. Nodes without labels get them first.
    ZoneLoss,
    /// A node is lost and spare nodes take over its replicas. It may return later.
    NodeLoss,
    /// So many nodes are down that some Raft groups have no quorum. They return.
    QuorumLoss,
    /// Like `QuorumLoss`, but the nodes are lost, and the operator forces a recovery.
    ForcedRecovery,
}

impl FaultScenario {
    /// The scenarios chosen at random.
    pub const ALL: [Self; 21] = [
        Self::Kill,
        Self::KillAll,
        Self::Vanish,
        Self::Pause,
        Self::Partition,
        Self::PartitionOneWay,
        Self::PartitionAll,
        Self::Flap,
        Self::Slow,
        Self::SlowDisk,
        Self::FsyncError,
        Self::ReadError,
        Self::Wipe,
        Self::Rolling,
        Self::ClockJump,
        Self::PartitionThenKill,
        Self::WipeWithLaggards,
        Self::DiskRollback,
        Self::Move,
        Self::Grow,
        Self::Foreign,
    ];

    /// The scenarios for clusters with zones and automatic healing.
    pub const OUTAGES: [Self; 4] =
        [Self::ZoneLoss, Self::NodeLoss, Self::QuorumLoss, Self::ForcedRecovery];
}

/// Runs fault scenarios against a cluster.
pub struct FaultInjector {
    world: Rc<World>,
    rng: SimRng,
}

impl FaultInjector {
    pub fn new(world: &Rc<World>, rng: SimRng) -> Self {
        Self { world: world.clone(), rng }
    }

    /// Picks among leaders half of the time, since their failure is more disruptive.
    fn victim(&mut self) -> NodeId {
        let cluster = &self.world.cluster;
        let leads = |node: &NodeId| cluster.process(*node).is_some_and(|process| process.leads());
        let nodes = cluster.nodes();
        let leaders: Vec<NodeId> = nodes.iter().copied().filter(leads).collect();
        let is_leader = self.rng.chance(50) && !leaders.is_empty();
        *self.rng.pick(if is_leader { &leaders } else { &nodes })
    }

    async fn wait(&mut self, min_ms: u64, max_ms: u64) {
        sleep(Duration::from_millis(self.rng.between(min_ms, max_ms))).await;
    }

    /// Whether the cluster keeps a quorum without one node.
    fn tolerates_one_failure(&self) -> bool {
        self.world.cluster.nodes().len() > 2
    }

    /// Injects one fault and heals it.
    ///
    /// # Errors
    /// The cluster did not reach a state that the scenario requires.
    pub async fn inject(&mut self, scenario: FaultScenario) -> ScriptResult {
        let cluster = self.world.cluster.clone();
        let (victim, quorum) = (self.victim(), self.tolerates_one_failure());
        match scenario {
            FaultScenario::Kill => self.down(Kind::Kill, &[victim], true).await,
            FaultScenario::Vanish => self.down(Kind::Vanish, &[victim], false).await,
            FaultScenario::KillAll => self.down(Kind::Kill, &cluster.nodes(), true).await,
            FaultScenario::Wipe => self.wipe(victim).await,
            FaultScenario::ZoneLoss => self.lose_zone(victim).await?,
            FaultScenario::NodeLoss => self.lose_node(victim).await?,
            FaultScenario::QuorumLoss => self.lose_quorum().await?,
            FaultScenario::ForcedRecovery => self.force_recovery().await?,
            FaultScenario::Pause => {
                let Some(process) = cluster.process(victim) else { return Ok(()) };
                let fault = self.world.fault(Kind::Pause, &[victim], quorum);
                Executor::current().pause(process.process);
                self.wait(100, 6_000).await;
                Executor::current().resume(process.process);
                self.world.healed(fault);
            }
            FaultScenario::Partition | FaultScenario::PartitionOneWay => {
                let directions =
                    if scenario == FaultScenario::Partition { 3 } else { 1 + self.rng.next() % 2 };
                self.isolate(victim, directions, (300, 9_000)).await;
            }
            FaultScenario::PartitionThenKill => {
                self.isolate(victim, 3, (600, 2_500)).await;
                self.wait(10, 800).await;
                self.down(Kind::Kill, &[victim], true).await;
            }
            FaultScenario::WipeWithLaggards => self.lose_disk_with_laggards(false).await,
            FaultScenario::DiskRollback => self.lose_disk_with_laggards(true).await,
            FaultScenario::Move => self.relocate(victim).await,
            FaultScenario::Grow => self.grow().await,
            FaultScenario::Foreign => self.foreign(victim).await,
            FaultScenario::PartitionAll => {
                let fault = self.world.fault(Kind::Cut, &cluster.nodes(), false);
                cluster.nodes().into_iter().for_each(|node| self.partition(node, 3));
                self.wait(1_000, 8_000).await;
                cluster.fabric.heal();
                self.world.healed(fault);
            }
            FaultScenario::Flap => {
                let fault = self.world.fault(Kind::Flap, &[victim], quorum);
                for _ in 0..self.rng.between(3, 8) {
                    self.partition(victim, 3);
                    self.wait(200, 1_800).await;
                    cluster.fabric.heal();
                    self.wait(100, 1_200).await;
                }
                self.world.healed(fault);
            }
            FaultScenario::Slow => self.slow().await,
            FaultScenario::SlowDisk => {
                let fault = self.world.fault(Kind::Slow, &[victim], true);
                let disk = cluster.disk(victim);
                disk.set_profile(DiskProfile {
                    fsync_min_us: 5_000,
                    fsync_max_us: 400_000,
                    ..DiskProfile::HEALTHY
                });
                self.wait(2_000, 8_000).await;
                disk.set_profile(DiskProfile::HEALTHY);
                self.world.healed(fault);
            }
            FaultScenario::ReadError => {
                let fault = self.world.fault(Kind::Slow, &[victim], true);
                let disk = cluster.disk(victim);
                disk.set_profile(DiskProfile { read_error_percent: 20, ..DiskProfile::HEALTHY });
                self.wait(500, 4_000).await;
                disk.set_profile(DiskProfile::HEALTHY);
                self.world.healed(fault);
            }
            FaultScenario::FsyncError => {
                let fault = self.world.fault(Kind::Kill, &[victim], quorum);
                cluster.disk(victim).fail();
                self.wait(2_000, 5_000).await;
                // An idle node may not have hit the error.
                cluster.disk(victim).clear_failure();
                cluster.await_serving(victim).await;
                self.world.healed(fault);
            }
            FaultScenario::Rolling | FaultScenario::Upgrade => {
                for node in cluster.nodes() {
                    let fault = self.world.fault(Kind::Stop, &[node], quorum);
                    cluster.stop(node).await;
                    if scenario == FaultScenario::Upgrade {
                        cluster.upgrade(node);
                    } else {
                        let shards = u16::try_from(self.rng.between(1, 3)).expect("few");
                        cluster.reshard(node, shards);
                    }
                    self.wait(100, 1_000).await;
                    cluster.launch(node);
                    cluster.await_serving(node).await;
                    self.world.healed(fault);
                    self.wait(500, 2_000).await;
                }
            }
            FaultScenario::Rollback => self.roll_back().await,
            FaultScenario::LiftHold => self.lift_hold().await?,
            FaultScenario::ClockJump => {
                let Some(process) = cluster.process(victim) else { return Ok(()) };
                let jump_ms = i64::try_from(self.rng.between(0, 7_200_000)).expect("hours");
                // Some jumps go to 1970, as after an RTC power loss.
                let jump_ms = match jump_ms % 8 {
                    0 => -process.wall_ms.get(),
                    _ => jump_ms - 3_600_000,
                };
                self.world.record_clock_jump();
                process.wall_ms.set(process.wall_ms.get() + jump_ms);
                cluster
                    .trace
                    .record(|| format!("the clock of node {} jumps by {jump_ms} ms", victim.0));
                self.wait(500, 3_000).await;
            }
        }
        Ok(())
    }

    async fn down(&mut self, kind: Kind, nodes: &[NodeId], sends_reset: bool) {
        let cluster = self.world.cluster.clone();
        let quorum = 2 * nodes.len() < cluster.nodes().len();
        let fault = self.world.fault(kind, nodes, quorum);
        nodes.iter().for_each(|node| cluster.kill(*node, sends_reset));
        self.wait(50, 6_000).await;
        for node in nodes {
            cluster.launch(*node);
            self.wait(0, 300).await;
        }
        for node in nodes {
            cluster.await_serving(*node).await;
        }
        self.world.healed(fault);
    }

    async fn wipe(&mut self, node: NodeId) {
        let cluster = self.world.cluster.clone();
        if !self.tolerates_one_failure() {
            return;
        }
        let fault = self.world.fault(Kind::Wipe, &[node], true);
        cluster.kill(node, true);
        cluster.wipe(node);
        self.wait(50, 4_000).await;
        if cluster.knows_others(node) {
            cluster.launch(node);
        } else {
            // The node must not bootstrap a new cluster. The operator then configures another peer
            // for it.
            let process = cluster.launch_hidden(node);
            self.wait(2_000, 5_000).await;
            assert!(!process.is_ready(), "node {} bootstrapped a second cluster", node.0);
            cluster.kill_hidden(&process);
            cluster.configure();
            cluster.launch(node);
        }
        cluster.await_fully_replicated().await;
        self.world.healed(fault);
    }

    async fn lose_disk_with_laggards(&mut self, has_copy: bool) {
        let cluster = self.world.cluster.clone();
        let mut nodes = cluster.nodes();
        if !self.tolerates_one_failure() {
            return;
        }
        let first = self.rng.below(nodes.len());
        nodes.rotate_left(first);
        let (late, others) = nodes.split_at((nodes.len() - 1) / 2);
        let (lost, away) = others.split_first().expect("a majority");
        let fault = self.world.fault(Kind::Wipe, &nodes, false);
        let mut copy = has_copy
            .then(|| Rc::new(cluster.disk(*lost).copy(SimRng::new(self.rng.next(), "copy"))));
        if has_copy {
            // A rollback is detectable only if peers have seen a later disk position. A node whose
            // Raft groups are all idle has none, and is wiped instead.
            let position =
                || cluster.process(*lost).map(|process| process.common.gate.positions.own());
            let (copied, deadline) = (position(), self.world.now() + 5_000_000_000);
            while position() <= copied && self.world.now() < deadline {
                self.wait(10, 20).await;
            }
            copy.take_if(|_| position() <= copied);
            // Peers persist the positions they have seen once per second.
            self.wait(2_500, 4_000).await;
        }
        late.iter().for_each(|node| cluster.kill(*node, true));
        self.wait(500, 3_000).await;
        others.iter().for_each(|node| cluster.kill(*node, true));
        match copy {
            Some(copy) => drop(cluster.change_disk(*lost, copy)),
            None => cluster.wipe(*lost),
        }
        if !cluster.knows_others(*lost) {
            cluster.configure();
        }
        self.wait(50, 1_000).await;
        late.iter().chain([lost]).for_each(|node| cluster.launch(*node));
        self.wait(500, 5_000).await;
        away.iter().for_each(|node| cluster.launch(*node));
        for node in &nodes {
            cluster.await_serving(*node).await;
        }
        cluster.await_fully_replicated().await;
        self.world.healed(fault);
    }

    /// Restarts one node at a new address, or all nodes with an updated member list.
    async fn relocate(&mut self, victim: NodeId) {
        let cluster = self.world.cluster.clone();
        let moves_all = self.rng.chance(50);
        let nodes = if moves_all { cluster.nodes() } else { vec![victim] };
        let fault =
            self.world.fault(Kind::Kill, &nodes, !moves_all && self.tolerates_one_failure());
        nodes.iter().for_each(|node| cluster.kill(*node, true));
        nodes.iter().for_each(|node| cluster.change_address(*node));
        if moves_all {
            cluster.configure();
        }
        self.wait(50, 2_000).await;
        for node in &nodes {
            cluster.launch(*node);
            self.wait(0, 2_000).await;
        }
        for node in cluster.nodes() {
            cluster.await_serving(node).await;
        }
        self.world.healed(fault);
    }

    /// Expands a single node through `cluster.initNodes`, or adds one node through `cluster.seed`.
    async fn grow(&mut self) {
        let cluster = self.world.cluster.clone();
        let nodes = cluster.nodes();
        let has_zones = cluster.topology.get().zone_count > 0;
        let node_count_max = if has_zones { ZONED_NODE_COUNT_MAX } else { NODE_COUNT_MAX };
        let is_single_node =
            nodes.len() > 1 && nodes[1..].iter().all(|node| cluster.process(*node).is_none());
        if is_single_node {
            let fault = self.world.fault(Kind::Kill, &nodes, false);
            self.wait(500, 4_000).await;
            cluster.kill(nodes[0], true);
            cluster.configure();
            let mut order = nodes.clone();
            order.rotate_left(self.rng.below(nodes.len()));
            for node in order {
                cluster.launch(node);
                self.wait(0, 5_000).await;
            }
            cluster.await_fully_replicated().await;
            self.world.healed(fault);
        } else if nodes.len() < node_count_max {
            let through = *self.rng.pick(&nodes);
            let node = cluster.add_node(through);
            let fault = self.world.fault(Kind::Join, &[node], true);
            cluster.launch(node);
            cluster.await_fully_replicated().await;
            // Otherwise the next fault interrupts the rebalancing, and excuses failed sends.
            if self.rng.chance(50) {
                self.wait(8_000, 12_000).await;
            }
            self.world.healed(fault);
        }
    }

    /// Starts a node on the disk of a different cluster.
    async fn foreign(&mut self, node: NodeId) {
        let cluster = self.world.cluster.clone();
        if !self.tolerates_one_failure() {
            return;
        }
        let fault = self.world.fault(Kind::Wipe, &[node], true);
        cluster.kill(node, true);
        let foreign = cluster.foreign_disk(node, SimRng::new(self.rng.next(), "foreign")).await;
        let own = cluster.change_disk(node, foreign);
        let foreign_process = cluster.launch_hidden(node);
        self.wait(2_000, 8_000).await;
        cluster.kill_hidden(&foreign_process);
        cluster.change_disk(node, own);
        cluster.launch(node);
        cluster.await_serving(node).await;
        self.world.healed(fault);
    }

    /// Partitions a node for a random time in the given range.
    async fn isolate(&mut self, victim: NodeId, directions: u64, (min_ms, max_ms): (u64, u64)) {
        let fault = self.world.fault(Kind::Cut, &[victim], self.tolerates_one_failure());
        self.partition(victim, directions);
        self.wait(min_ms, max_ms).await;
        self.world.cluster.fabric.heal();
        self.world.healed(fault);
    }

    /// `directions`: 1 for inbound, 2 for outbound, 3 for both.
    fn partition(&self, victim: NodeId, directions: u64) {
        let cluster = &self.world.cluster;
        let wire = NetworkPath { is_partitioned: true, ..NetworkPath::default() };
        for other in cluster.nodes().into_iter().filter(|node| *node != victim) {
            if directions & 1 != 0 {
                cluster.fabric.set(other, victim, wire);
            }
            if directions & 2 != 0 {
                cluster.fabric.set(victim, other, wire);
            }
        }
    }

    async fn slow(&mut self) {
        let (cluster, nodes) = (self.world.cluster.clone(), self.world.cluster.nodes());
        let fault = self.world.fault(Kind::Slow, &nodes, true);
        for from in &nodes {
            for to in nodes.iter().filter(|to| *to != from) {
                let min_us = self.rng.between(1_000, 40_000);
                let max_us = min_us + self.rng.between(0, 40_000);
                let loss_percent = self.rng.between(0, 20);
                cluster.fabric.set(
                    *from,
                    *to,
                    NetworkPath { is_partitioned: false, min_us, max_us, loss_percent },
                );
            }
        }
        self.wait(2_000, 8_000).await;
        cluster.fabric.heal();
        self.world.healed(fault);
    }
}
