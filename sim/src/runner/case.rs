//! Generates a case from a seed: cluster size, faults and workload.

use std::time::Duration;

use jindou_core::{model::id::NodeId, release::PREVIOUS};

use crate::{
    faults::FaultScenario, injected_bugs::InjectedBug, link::Capacity, node::NEWEST_FORMAT,
    runtime::SimRng, workload::WorkloadFeature,
};

/// How the nodes are first started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Startup {
    /// All nodes simultaneously.
    Together,
    /// One after the other, up to minutes apart.
    Staggered,
    /// Only the first node serves clients until [`FaultScenario::Grow`] adds the others.
    SingleNode,
    /// All nodes at once, with crashes during bootstrap.
    WithCrashes,
}

/// The nodes' placement settings. The default has no zones and no automatic healing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Topology {
    pub zone_count: u64,
    /// Whether nodes start with `cluster.zone`. Otherwise [`FaultScenario::ZoneLoss`] adds it.
    pub is_labelled: bool,
    /// Replicas per Raft group, if configured.
    pub replica_count: Option<usize>,
    /// `cluster.healAfter`.
    pub heal_after: Option<Duration>,
}

impl Topology {
    /// The zone that a node is in, labelled or not. With three, nodes are in 0, 1, 2, 2, 1, 0, 0 and
    /// so on: placement without labels would spread replicas over round-robin zones by accident.
    pub fn zone(&self, node: NodeId) -> Option<u64> {
        let step = (node.0 - 1).checked_rem(2 * self.zone_count)?;
        Some(step.min(2 * self.zone_count - 1 - step))
    }
}

/// The parameters of one run. Everything else is generated from the seed on demand, so a shrunk
/// case stays similar to the original.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Case {
    pub seed: u64,
    pub node_count: usize,
    pub raft_group_count: u16,
    pub topology: Topology,
    pub startup: Startup,
    /// The faults to inject, in order.
    pub faults: Vec<FaultScenario>,
    /// Client behaviour in addition to sending and reading.
    pub features: Vec<WorkloadFeature>,
    /// Maximum clients of each kind.
    pub client_count_max: usize,
    /// The number of ready tasks among which the scheduler picks randomly.
    pub scheduler_window: usize,
    /// Flow control limits are so small that ordinary workloads reach them.
    pub has_tiny_limits: bool,
    /// Nodes have up to 16 shards instead of two, and multicast to ordinary groups.
    pub has_many_shards: bool,
    /// Nodes monitor their health, and clients compare it with what they serve (G20).
    pub probes_health: bool,
    pub injected_bug: Option<InjectedBug>,
}

impl Case {
    pub fn from_seed(seed: u64) -> Self {
        let (mut case, mut rng) = (Self::unconstrained(seed), SimRng::new(seed, "flow control"));
        case.has_tiny_limits = rng.chance(50);
        if rng.chance(10) && case.allows(WorkloadFeature::Bursts) {
            case.features.push(WorkloadFeature::Bursts);
        }
        let rare = [
            (WorkloadFeature::Changes, "changes"),
            (WorkloadFeature::Rooms, "rooms"),
            (WorkloadFeature::Erasure, "erasure"),
            (WorkloadFeature::ClientApi, "client API"),
        ];
        let enabled = rare.into_iter().filter(|(_, stream)| SimRng::new(seed, stream).chance(10));
        case.features.extend(enabled.map(|(feature, _)| feature));
        case.with_occasional_hold().with_occasional_shards()
    }

    fn with_occasional_shards(mut self) -> Self {
        let mut rng = SimRng::new(self.seed, "many shards");
        self.has_many_shards = rng.chance(20);
        if self.has_many_shards {
            self.raft_group_count += *rng.pick(&[0, 2, 6]);
        }
        self
    }

    /// Holds half of the upgrades and some new clusters, and then rolls back, lifts the hold or both.
    fn with_occasional_hold(mut self) -> Self {
        use FaultScenario::{LiftHold, Rollback, Upgrade};
        let mut rng = SimRng::new(self.seed, "upgrade hold");
        let upgrade = self.faults.iter().position(|fault| *fault == Upgrade);
        if rng.chance(if upgrade.is_some() { 50 } else { 8 }) {
            let mut at =
                upgrade.map_or(usize::from(self.startup == Startup::SingleNode), |at| at + 1);
            for fault in *rng.pick(&[&[Rollback][..], &[LiftHold], &[Rollback, LiftHold]]) {
                at += rng.below(self.faults.len() - at + 1);
                self.faults.insert(at, *fault);
                at += 1;
            }
        }
        self
    }

    /// Like [`Self::from_seed`], with default limits, unlimited links, and only common features.
    pub fn unconstrained(seed: u64) -> Self {
        let mut rng = SimRng::new(seed, "case");
        let node_count = *rng.pick(&[1, 3, 3, 3, 3, 3, 3, 5]);
        let raft_group_count = u16::try_from(rng.between(1, 3)).expect("few");
        // Restricting a run to a few fault kinds makes their interactions more frequent.
        let kinds: Vec<FaultScenario> =
            (0..1 + rng.below(3)).map(|_| *rng.pick(&FaultScenario::ALL)).collect();
        let mut faults: Vec<FaultScenario> =
            (0..1 + rng.below(3)).map(|_| *rng.pick(&kinds)).collect();
        let scheduler_window = *rng.pick(&[1, 1, 2, 8, 64]);
        if rng.chance(10) {
            faults.insert(rng.below(faults.len() + 1), FaultScenario::Upgrade);
        }
        let mut startup_rng = SimRng::new(seed, "begins");
        let startup = match startup_rng.below(10) {
            0 if node_count > 1 => Startup::SingleNode,
            0..=2 => Startup::Staggered,
            9 => Startup::WithCrashes,
            _ => Startup::Together,
        };
        if startup == Startup::SingleNode {
            faults.insert(0, FaultScenario::Grow);
        }
        let mut feature_rng = SimRng::new(seed, "habits");
        let mut features = WorkloadFeature::COMMON.to_vec();
        features.retain(|_| feature_rng.chance(25));
        Self {
            seed,
            node_count,
            raft_group_count,
            topology: Topology::default(),
            startup,
            faults,
            features,
            client_count_max: usize::MAX,
            scheduler_window,
            has_tiny_limits: false,
            has_many_shards: false,
            probes_health: false,
            injected_bug: None,
        }
    }

    /// Four to nine nodes in zones, with at least one of [`FaultScenario::OUTAGES`].
    pub fn large(seed: u64) -> Self {
        let (mut case, mut rng) = (Self::unconstrained(seed), SimRng::new(seed, "large"));
        case.node_count = 4 + rng.below(6);
        case.raft_group_count = u16::try_from(rng.between(2, 6)).expect("few");
        case.topology = Topology {
            zone_count: *rng.pick(&[3, 3, 3, 4]),
            is_labelled: rng.chance(60),
            replica_count: rng.chance(60).then_some(3),
            heal_after: Some(Duration::from_secs(rng.between(6, 20))),
        };
        case.startup = *rng.pick(&[Startup::Together, Startup::Together, Startup::WithCrashes]);
        case.faults = (0..=rng.below(2)).map(|_| *rng.pick(&FaultScenario::OUTAGES)).collect();
        for _ in 0..rng.below(3) {
            case.faults.insert(rng.below(case.faults.len() + 1), *rng.pick(&FaultScenario::ALL));
        }
        if case.faults.contains(&FaultScenario::ForcedRecovery) {
            case.features.retain(|feature| feature.allows_lost_writes());
        }
        Self { probes_health: true, ..case }.with_occasional_hold().with_occasional_shards()
    }

    /// A small case for a script: one Raft group, few clients, and no faults or features.
    pub fn minimal(seed: u64, node_count: usize) -> Self {
        Self {
            node_count,
            raft_group_count: 1,
            startup: Startup::Together,
            faults: Vec::new(),
            features: Vec::new(),
            client_count_max: 2,
            ..Self::unconstrained(seed)
        }
    }

    fn allows(&self, feature: WorkloadFeature) -> bool {
        // Bursts need scaled-down links, which large payloads do not fit.
        feature != WorkloadFeature::Bursts || !self.features.contains(&WorkloadFeature::Large)
    }

    /// The limits of the links; `None`: unlimited.
    pub fn link_capacity(&self) -> Option<Capacity> {
        let is_bounded = self.has_tiny_limits || self.features.contains(&WorkloadFeature::Bursts);
        is_bounded.then_some(if self.features.contains(&WorkloadFeature::Large) {
            Capacity { bandwidth: 100_000_000, buffer_size: 64 << 20 }
        } else {
            Capacity { bandwidth: 2_000_000, buffer_size: 256 << 10 }
        })
    }

    /// The newest entry format supported by the nodes' initial release.
    pub fn first_format(&self) -> u8 {
        if self.faults.contains(&FaultScenario::Upgrade) {
            PREVIOUS.entry_format
        } else {
            NEWEST_FORMAT
        }
    }

    /// Whether the nodes have `cluster.upgradeHold` from the start.
    pub fn starts_held(&self) -> bool {
        [FaultScenario::Rollback, FaultScenario::LiftHold].iter().any(|it| self.faults.contains(it))
    }

    /// Shrink candidates, largest reductions first.
    pub fn smaller(&self) -> Vec<Self> {
        let mut all = Vec::new();
        if self.startup == Startup::WithCrashes {
            all.push(Self { startup: Startup::Together, ..self.clone() });
        }
        let first = usize::from(self.startup == Startup::SingleNode);
        for index in first..self.faults.len() {
            let mut less = self.clone();
            less.faults.remove(index);
            all.push(less);
        }
        for index in 0..self.features.len() {
            let mut less = self.clone();
            less.features.remove(index);
            all.push(less);
        }
        if self.has_tiny_limits {
            all.push(Self { has_tiny_limits: false, ..self.clone() });
        }
        if self.has_many_shards {
            all.push(Self { has_many_shards: false, ..self.clone() });
        }
        if self.client_count_max > 1 {
            let client_count_max = self.client_count_max.min(4) - 1;
            all.push(Self { client_count_max, ..self.clone() });
        }
        if self.raft_group_count > 1 {
            all.push(Self { raft_group_count: self.raft_group_count - 1, ..self.clone() });
        }
        if self.node_count > 3 {
            all.push(Self { node_count: 3, ..self.clone() });
        }
        if self.node_count > 4 {
            all.push(Self { node_count: self.node_count - 1, ..self.clone() });
        }
        if self.scheduler_window > 1 {
            all.push(Self { scheduler_window: 1, ..self.clone() });
        }
        all
    }
}
