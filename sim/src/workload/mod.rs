//! Runs the shared workload ([`jindou_workload`]) against a simulated cluster, and records faults
//! in its history.

mod environment;
mod prober;
mod recovery;

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    rc::Rc,
};

use jindou_core::model::id::{ChannelId, NodeId, person_channel};
pub use jindou_workload::{Clients, OUTSIDER, WorkloadFeature, WorkloadPlan};
use jindou_workload::{SharedHistory, Workload};

use self::environment::SimEnvironment;
use crate::{
    cluster::Cluster,
    history::{Fault, ForcedRecovery, History, Kind, Violation},
    runtime::{Executor, SimRng},
};

/// A cluster, its clients and their history.
pub struct World {
    pub cluster: Rc<Cluster>,
    workload: Rc<Workload>,
    env: Rc<SimEnvironment>,
    history: SharedHistory,
    is_settling: Cell<bool>,
}

impl World {
    /// Creates the channels in a ready cluster.
    pub async fn new(cluster: Rc<Cluster>, mut plan: WorkloadPlan, rng: SimRng) -> Rc<Self> {
        plan.features.clone_from(&cluster.features);
        let env = Rc::new(SimEnvironment { cluster: cluster.clone(), rng: RefCell::new(rng) });
        let history = SharedHistory::default();
        let workload = Workload::new(env.clone(), plan, history.clone()).await;
        Rc::new(Self { cluster, workload, env, history, is_settling: Cell::new(false) })
    }

    /// Starts all clients.
    pub fn run(&self) -> Clients {
        self.workload.run()
    }

    /// Simulation time in nanoseconds.
    pub fn now(&self) -> u64 {
        Executor::current().now_ns()
    }

    /// Schedules a burst of `count` messages per burst writer. Returns when it starts.
    pub async fn burst(&self, count: usize) {
        self.workload.burst(count).await;
    }

    /// Records the start of a fault and returns its index.
    pub fn fault(&self, kind: Kind, nodes: &[NodeId], quorum: bool) -> usize {
        self.cluster.trace.record(|| format!("{kind:?} of {:?}", numbers(nodes)));
        let faults = &mut self.history.lock().faults;
        faults.push(Fault {
            kind,
            nodes: numbers(nodes),
            start: self.now(),
            end: u64::MAX,
            quorum,
        });
        faults.len() - 1
    }

    /// Records the end of the fault at this index.
    pub fn healed(&self, index: usize) {
        let fault = &mut self.history.lock().faults[index];
        fault.end = self.now();
        self.cluster.trace.record(|| format!("{:?} of {:?} healed", fault.kind, fault.nodes));
    }

    /// The IDs of the workload's messages that are on the disk of any remaining node.
    pub fn held_messages(&self) -> BTreeSet<i64> {
        let history = self.history.lock();
        let names: BTreeSet<&str> = history.memberships.iter().map(|one| &*one.channel).collect();
        let mut ids = BTreeSet::new();
        for name in names {
            let channel = match name.split_once('@') {
                Some((a, b)) => ChannelId::new(person_channel(a, b), 1),
                None => ChannelId::new(name, 2),
            };
            let raft_group = channel.raft_group(self.cluster.raft_group_count());
            for node in self.cluster.nodes() {
                ids.extend(self.cluster.disk(node).message_ids(raft_group, &channel));
            }
        }
        ids
    }

    /// Creates the group channels again, after a recovery has discarded Raft groups.
    pub async fn recreate_channels(&self) {
        self.workload.create_channels().await;
    }

    /// Records a forced recovery that has just ended.
    pub fn record_recovery(&self, lost: u64, held: BTreeSet<i64>) {
        let revived = self.cluster.trace.revived.take();
        self.history.lock().recoveries.push(ForcedRecovery {
            lost,
            end: self.now(),
            held,
            revived,
        });
    }

    /// Records that a node's wall clock is wrong from now on.
    pub fn record_clock_jump(&self) {
        let log = &mut self.history.lock().changes;
        if log.one_clock_wrong.is_some() || self.cluster.nodes().len() == 1 {
            log.many_clocks_wrong.get_or_insert(self.now());
        }
        log.one_clock_wrong.get_or_insert(self.now());
    }

    /// Drains the workload and reads every node's final state. Returns the history, and a violation
    /// if a queue did not drain.
    pub async fn settle(&self, mut clients: Clients) -> (History, Option<Violation>) {
        self.is_settling.set(true);
        self.workload.settle(&mut clients).await;
        let undrained = self.check_drained().await.err();
        self.cluster.receiver.drain_into(&mut self.history.lock());
        self.history.lock().leader_changes = self.cluster.trace.leader_changes.take();
        self.history.lock().repeated_logins = self.cluster.trace.repeated_logins.take();
        self.history.lock().reconnections = self.cluster.trace.reconnections.take();
        self.history.lock().rerouted = self.cluster.trace.rerouted.take();
        self.workload.finish(clients).await;
        (std::mem::take(&mut self.history.lock()), undrained)
    }
}

fn numbers(nodes: &[NodeId]) -> Vec<u16> {
    nodes.iter().map(|node| u16::try_from(node.0).expect("few nodes")).collect()
}
