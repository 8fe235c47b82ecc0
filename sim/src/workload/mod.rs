//! Simulated clients and their history. Writers send on a schedule and retry, readers receive and
//! sync, and a backend reads history, changes members and queries presence. All fail over to
//! another node on error. Some runs add [`WorkloadFeature`]s.

mod api;
mod backend;
mod blocks;
mod bursts;
mod changes;
mod final_reads;
mod large_payloads;
mod plan;
mod reader;
mod recovery;
mod session;
mod streams;
mod visitor;
mod writer;

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
    time::Duration,
};

use futures::future::join_all;
use jindou_core::model::id::NodeId;

pub use self::plan::{WorkloadFeature, WorkloadPlan};
use self::{backend::Backend, bursts::Bursts};
use crate::{
    client::Channel,
    cluster::Cluster,
    history::{Fault, History, Kind, Push, RequestTimeout, Stored, Violation},
    runtime::{Executor, SimRng, sleep},
};

/// A connection that does not respond to pings for this long is closed.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(3);
/// How often a client pings.
const PING: Duration = Duration::from_secs(1);
/// Exceeds the server's longest response time. Some requests query two Raft groups in sequence,
/// with 5 s for each.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(11);
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The workload's phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// All clients are active.
    Running,
    /// No new messages; pending ones are retried until acknowledged.
    Draining,
    /// Only readers are active.
    Settling,
    /// All clients stop.
    Finished,
}

/// The clients, and their history.
pub struct World {
    pub cluster: Rc<Cluster>,
    plan: WorkloadPlan,
    bursts: Bursts,
    phase: Cell<Phase>,
    connections: Cell<u64>,
    /// Reader devices that are online and have finished syncing.
    listening: Cell<usize>,
    history: RefCell<History>,
    /// Last seq pushed to a user in a channel.
    pushed: RefCell<BTreeMap<(String, String), u32>>,
    rng: RefCell<SimRng>,
}

type Task = std::pin::Pin<Box<dyn Future<Output = ()>>>;

impl World {
    /// Creates the channels in a ready cluster.
    pub async fn new(cluster: Rc<Cluster>, plan: WorkloadPlan, rng: SimRng) -> Rc<Self> {
        let world = Rc::new(Self {
            cluster,
            plan,
            bursts: Bursts::default(),
            phase: Cell::new(Phase::Running),
            connections: Cell::new(1),
            listening: Cell::new(0),
            history: RefCell::default(),
            pushed: RefCell::default(),
            rng: RefCell::new(rng),
        });
        Backend::new(&world).create_channels().await;
        world
    }

    /// Starts all clients.
    pub fn run(self: &Rc<Self>) -> Clients {
        let mut clients = Clients { changing: Vec::new(), others: Vec::new() };
        for at in 0..self.plan.writers.len() {
            clients.changing.push(start(writer::run(self.clone(), at)));
        }
        for (at, reader) in self.plan.readers.iter().enumerate() {
            for device in &reader.devices {
                clients.others.push(start(reader::run(self.clone(), at, *device)));
            }
        }
        if self.plan.visitor.is_some() {
            clients.others.push(start(visitor::run(self.clone())));
        }
        if self.has_feature(WorkloadFeature::Large) {
            clients.changing.push(start(large_payloads::by_session(self.clone())));
            clients.changing.push(start(large_payloads::by_http(self.clone())));
        }
        if self.has_feature(WorkloadFeature::Streams) {
            clients.changing.push(start(streams::run(self.clone())));
        }
        if self.has_feature(WorkloadFeature::Bursts) {
            clients.changing.push(start(bursts::churn(self.clone())));
        }
        if self.has_feature(WorkloadFeature::Blocks) {
            clients.changing.push(start(blocks::run(self.clone())));
        }
        if self.has_feature(WorkloadFeature::Changes) {
            clients.changing.push(start(changes::run(self.clone())));
        }
        clients.changing.extend(Backend::all(self).into_iter().map(start));
        clients
    }

    /// Simulation time in nanoseconds.
    pub fn now(&self) -> u64 {
        Executor::current().now_ns()
    }

    fn has_feature(&self, feature: WorkloadFeature) -> bool {
        self.cluster.features.contains(&feature)
    }

    /// The login token of a user's devices.
    fn token(&self, uid: &str) -> String {
        if self.has_feature(WorkloadFeature::Webhooks) {
            format!("token of {uid}")
        } else {
            String::new()
        }
    }

    fn phase(&self) -> Phase {
        self.phase.get()
    }

    /// Sleeps, but not past the end of a phase.
    async fn pause(&self, phase: Phase, time: Duration) {
        let step = Duration::from_millis(100);
        let end = self.now() + u64::try_from(time.as_nanos()).expect("a short time");
        while self.phase() <= phase && self.now() < end {
            let rest = Duration::from_nanos(end - self.now());
            sleep(rest.min(step)).await;
        }
    }

    fn connection(&self) -> u64 {
        self.connections.set(self.connections.get() + 1);
        self.connections.get()
    }

    /// Creates an RNG for one client.
    fn client_rng(&self) -> SimRng {
        SimRng::new(self.rng.borrow_mut().next(), "client")
    }

    /// Adds to the history.
    fn record(&self, add: impl FnOnce(&mut History)) {
        add(&mut self.history.borrow_mut());
    }

    /// Records the start of a fault and returns its index.
    pub fn fault(&self, kind: Kind, nodes: &[NodeId], quorum: bool) -> usize {
        self.cluster.trace.record(|| format!("{kind:?} of {:?}", numbers(nodes)));
        let fault = Fault { kind, nodes: numbers(nodes), start: self.now(), end: u64::MAX, quorum };
        self.record(|h| h.faults.push(fault));
        self.history.borrow().faults.len() - 1
    }

    /// Records the end of the fault at this index.
    pub fn healed(&self, index: usize) {
        let now = self.now();
        let fault = &mut self.history.borrow_mut().faults[index];
        fault.end = now;
        self.cluster.trace.record(|| format!("{:?} of {:?} healed", fault.kind, fault.nodes));
    }

    fn pushed(&self, uid: &str, connection: u64, channel: &Channel, (message, at): (Stored, u64)) {
        let channel = channel.name(uid);
        self.cluster.trace.record(|| {
            let (seq, number) = (message.seq, &message.client_msg_no);
            format!("{uid} gets {number}, {channel} {seq}")
        });
        let mut pushed = self.pushed.borrow_mut();
        let last = pushed.entry((uid.to_owned(), channel.clone())).or_default();
        *last = message.seq.max(*last);
        let push = Push { uid: uid.to_owned(), channel, connection, at, message };
        self.record(|h| h.pushes.push(push));
    }

    fn record_timeout(&self, what: &str, node: NodeId, from: u64) {
        let silence =
            RequestTimeout { what: what.to_owned(), node: number(node), from, to: self.now() };
        self.cluster.trace.record(|| format!("node {} did not respond to {what}", node.0));
        self.record(|h| h.silences.push(silence));
    }

    /// Drains the workload and reads every node's final state. Returns the history, and a violation
    /// if a queue did not drain.
    pub async fn settle(self: &Rc<Self>, clients: Clients) -> (History, Option<Violation>) {
        self.phase.set(Phase::Draining);
        join_all(clients.changing).await;
        self.phase.set(Phase::Settling);
        Backend::new(self).read_final_state().await;
        let undrained = self.check_drained().await.err();
        if self.has_feature(WorkloadFeature::Webhooks) {
            self.record(|h| h.never_online.clone_from(&self.plan.never_online));
        }
        self.cluster.receiver.drain_into(&mut self.history.borrow_mut());
        self.phase.set(Phase::Finished);
        join_all(clients.others).await;
        (self.history.take(), undrained)
    }
}

fn number(node: NodeId) -> u16 {
    u16::try_from(node.0).expect("few nodes")
}

fn numbers(nodes: &[NodeId]) -> Vec<u16> {
    nodes.iter().map(|node| number(*node)).collect()
}

/// Spawns a client and returns a future for its completion.
fn start(work: impl Future<Output = ()> + 'static) -> Task {
    let (sender, receiver) = futures::channel::oneshot::channel();
    crate::runtime::spawn(async move {
        work.await;
        // The receiver is gone if the run was aborted.
        let _ = sender.send(());
    });
    Box::pin(async move {
        let _ = receiver.await;
    })
}

/// The running client tasks.
pub struct Clients {
    /// Clients that modify state.
    changing: Vec<Task>,
    others: Vec<Task>,
}

/// Selects a client's node and fails over to others.
struct NodeSelector {
    world: Rc<World>,
    rng: SimRng,
    index: usize,
}

impl NodeSelector {
    fn new(world: &Rc<World>, first: usize) -> Self {
        Self { world: world.clone(), rng: world.client_rng(), index: first }
    }

    /// The selected node, which changes only on [`NodeSelector::fail_over`].
    fn node(&self) -> NodeId {
        let nodes = self.world.cluster.nodes();
        nodes[self.index % nodes.len()]
    }

    /// Selects another node at random.
    fn fail_over(&mut self) {
        let count = self.world.cluster.nodes().len();
        self.index = (self.index + 1 + self.rng.below(count.max(2) - 1)) % count;
    }
}
