//! Runs the shared workload ([`jindou_workload`]) against a simulated cluster, and records faults
//! in its history.

mod environment;
mod recovery;

use std::{cell::RefCell, rc::Rc};

use jindou_core::model::id::NodeId;
pub use jindou_workload::{Clients, WorkloadFeature, WorkloadPlan};
use jindou_workload::{SharedHistory, Workload};

use self::environment::SimEnvironment;
use crate::{
    cluster::Cluster,
    history::{Fault, History, Kind, Violation},
    runtime::{Executor, SimRng},
};

/// A cluster, its clients and their history.
pub struct World {
    pub cluster: Rc<Cluster>,
    workload: Rc<Workload>,
    history: SharedHistory,
}

impl World {
    /// Creates the channels in a ready cluster.
    pub async fn new(cluster: Rc<Cluster>, mut plan: WorkloadPlan, rng: SimRng) -> Rc<Self> {
        plan.features.clone_from(&cluster.features);
        let env = Rc::new(SimEnvironment { cluster: cluster.clone(), rng: RefCell::new(rng) });
        let history = SharedHistory::default();
        let workload = Workload::new(env, plan, history.clone()).await;
        Rc::new(Self { cluster, workload, history })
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
        self.workload.settle(&mut clients).await;
        let undrained = self.check_drained().await.err();
        self.cluster.receiver.drain_into(&mut self.history.lock());
        self.workload.finish(clients).await;
        (std::mem::take(&mut self.history.lock()), undrained)
    }
}

fn numbers(nodes: &[NodeId]) -> Vec<u16> {
    nodes.iter().map(|node| u16::try_from(node.0).expect("few nodes")).collect()
}
