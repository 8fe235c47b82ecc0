//! Scripted faults, for situations that random faults rarely produce.

use std::{rc::Rc, time::Duration};

use futures::future::LocalBoxFuture;
use jindou_cluster::{GroupStatus, MembershipError};
use jindou_core::model::id::{NodeId, RaftGroupId};

use crate::{
    cluster::Cluster,
    history::{Kind, Violation},
    link::fabric::NetworkPath,
    node::disk::DiskProfile,
    runner::marks::{Io, Mark},
    runtime::{SimRng, sleep, timeout},
    workload::{WorkloadPlan, World},
};

/// The Raft group whose replicas a script targets.
pub const RAFT_GROUP: RaftGroupId = RaftGroupId(0);
/// The time allowed for anything that a script waits for.
const WAIT_MAX: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// An error ends the run.
pub type ScriptResult<T = ()> = Result<T, Violation>;

/// Runs beside the workload, before the faults of the case. It must heal the faults that it injects.
pub type Script<'a> = dyn Fn(Controller) -> LocalBoxFuture<'a, ScriptResult> + 'a;

/// Makes a generated plan dense enough that brief faults meet traffic. Rejects it unless the first group has a reader
/// besides the one that leaves and rejoins.
pub(super) fn adapt_plan(mut plan: WorkloadPlan) -> Option<WorkloadPlan> {
    (plan.send_interval, plan.visitors) = (Duration::from_millis(150), vec!["v".to_owned()]);
    let members = plan.readers.iter().filter(|reader| reader.channels.contains(&plan.groups[0].0));
    (members.count() > 1).then_some(plan)
}

/// The operations available to a script.
#[derive(Clone)]
pub struct Controller {
    pub cluster: Rc<Cluster>,
    pub(super) world: Rc<World>,
    pub(super) seed: u64,
}

/// A recorded fault, which [`Controller::heal`] ends.
#[must_use]
pub struct Outage(usize);

impl Controller {
    pub fn rng(&self, stream: &str) -> SimRng {
        SimRng::new(self.seed, stream)
    }

    /// Watches for an event or effect of any shard that satisfies the predicate.
    pub fn mark(&self, predicate: impl Fn(NodeId, Io<'_>) -> bool + 'static) -> Rc<Mark> {
        self.cluster.trace.marks.add(predicate)
    }

    pub async fn wait(&self, ms: u64) {
        sleep(Duration::from_millis(ms)).await;
    }

    /// Awaits a future. A timeout is a `liveness` violation.
    pub async fn within<T>(&self, what: &str, work: impl Future<Output = T>) -> ScriptResult<T> {
        timeout(WAIT_MAX, work).await.map_err(|_| Violation {
            rule: "liveness",
            text: format!("timed out waiting until {what}"),
        })
    }

    /// Polls until `probe` returns a value.
    pub async fn find<T>(&self, what: &str, probe: impl Fn() -> Option<T>) -> ScriptResult<T> {
        let poll = async {
            loop {
                match probe() {
                    Some(found) => return found,
                    None => sleep(POLL_INTERVAL).await,
                }
            }
        };
        self.within(what, poll).await
    }

    /// Polls until a condition holds.
    pub async fn until(&self, what: &str, holds: impl Fn() -> bool) -> ScriptResult {
        self.find(what, || holds().then_some(())).await
    }

    /// A running node's view of a Raft group, if it has a replica.
    pub fn status(&self, node: NodeId, raft_group: RaftGroupId) -> Option<GroupStatus> {
        let process = self.cluster.process(node)?;
        process.threads.iter().find_map(|thread| thread.groups.status(raft_group))
    }

    /// Waits until one of these nodes leads [`RAFT_GROUP`].
    pub async fn leader_among(&self, nodes: &[NodeId]) -> ScriptResult<NodeId> {
        let leads = |node: &NodeId| self.status(*node, RAFT_GROUP).is_some_and(|of| of.leading);
        self.find("a leader is elected", || nodes.iter().copied().find(leads)).await
    }

    /// The leader of [`RAFT_GROUP`], then the other nodes by ID. Clients start on the lowest IDs, so the second node
    /// of the result has a writer and a reader.
    pub async fn roles<const N: usize>(&self) -> ScriptResult<[NodeId; N]> {
        let mut nodes = self.cluster.nodes();
        let leader = self.leader_among(&nodes).await?;
        nodes.sort_by_key(|node| *node != leader);
        Ok(nodes.try_into().expect("the script's node count"))
    }

    /// Requests a transfer of the leadership of [`RAFT_GROUP`].
    pub async fn transfer(&self, leader: NodeId, to: NodeId) -> Result<(), MembershipError> {
        let process = self.cluster.process(leader).expect("node is running");
        let mut all = process.threads.iter().map(|thread| thread.groups.clone());
        let groups = all.find(|groups| groups.status(RAFT_GROUP).is_some()).expect("a replica");
        let transfer = async move { groups.transfer(RAFT_GROUP, to).await };
        self.cluster.run_at(&process, transfer).await.expect("node is running")
    }

    /// Records the start of a fault that may cost the quorum.
    pub fn begin_outage(&self) -> Outage {
        Outage(self.world.fault(Kind::Kill, &self.cluster.nodes(), false))
    }

    /// Records the start of a fault that leaves a quorum, so that G13 and G14 apply.
    pub fn begin_fault(&self, kind: Kind, node: NodeId) -> Outage {
        Outage(self.world.fault(kind, &[node], true))
    }

    /// Repairs the network and the disks, starts all nodes and waits until every replica may vote.
    pub async fn heal(&self, outage: Outage) -> ScriptResult {
        self.cluster.fabric.heal();
        for node in self.cluster.nodes() {
            self.cluster.disk(node).set_profile(DiskProfile::HEALTHY);
            if self.cluster.process(node).is_none() {
                self.cluster.launch(node);
            }
        }
        self.within("the cluster has recovered", self.cluster.await_fully_replicated()).await?;
        self.world.healed(outage.0);
        Ok(())
    }

    /// Drops all packets in one direction.
    pub fn cut(&self, from: NodeId, to: NodeId) {
        let path = NetworkPath { is_partitioned: true, ..NetworkPath::default() };
        self.cluster.fabric.set(from, to, path);
    }

    /// Partitions a node from all others.
    pub fn isolate(&self, node: NodeId) {
        for other in self.cluster.nodes().into_iter().filter(|other| *other != node) {
            self.cut(node, other);
            self.cut(other, node);
        }
    }

    /// Sets the latency of one direction.
    pub fn delay(&self, from: NodeId, to: NodeId, ms: u64) {
        let path = NetworkPath { min_us: ms * 1_000, max_us: ms * 1_000, ..NetworkPath::default() };
        self.cluster.fabric.set(from, to, path);
    }

    /// Sets the duration of a node's fsyncs.
    pub fn slow_disk(&self, node: NodeId, ms: u64) {
        let (fsync_min_us, fsync_max_us) = (ms * 1_000, ms * 1_000);
        let profile = DiskProfile { fsync_min_us, fsync_max_us, ..DiskProfile::HEALTHY };
        self.cluster.disk(node).set_profile(profile);
    }

    /// Crashes a node, which loses all unsynced writes to [`RAFT_GROUP`].
    pub fn crash_unsynced(&self, node: NodeId) {
        self.cluster.disk(node).lose_unsynced();
        self.cluster.kill(node, true);
    }

    /// Crashes a node just after its state store was synced, so that it restarts without replaying its log.
    pub fn crash_synced(&self, node: NodeId) {
        self.cluster.disk(node).sync_state();
        self.cluster.kill(node, true);
    }

    /// Moves the wall clock of a running node.
    pub fn jump_clock(&self, node: NodeId, ms: i64) {
        self.world.record_clock_jump();
        self.cluster.process(node).expect("node is running").wall_ms.update(|now_ms| now_ms + ms);
    }
}
