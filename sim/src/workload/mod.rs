//! Simulated clients and their history. Writers send on a schedule and retry, readers receive and
//! sync, and a backend reads history, changes members and queries presence. All fail over to
//! another node on error. Some runs add [`WorkloadFeature`]s.

mod api;
mod back_end;
mod bursts;
mod large;
mod look;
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
use jindou_core::id::NodeId;

pub use self::plan::{Habit, Plan};
use self::{back_end::BackEnd, bursts::Bursts};
use crate::{
    client::Channel,
    cluster::Cluster,
    history::{Fault, History, Kind, Push, Silence, Stored, Violation},
    runtime::{Dice, Executor, sleep},
};

/// A connection that does not respond to pings for this long is closed.
const DEAD: Duration = Duration::from_secs(3);
/// How often a client pings.
const PING: Duration = Duration::from_secs(1);
/// Exceeds the server's longest response time. Some requests query two Raft groups in sequence,
/// with 5 s for each.
const GIVE_UP: Duration = Duration::from_secs(11);
const AGAIN: Duration = Duration::from_millis(100);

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
    Over,
}

/// The clients, and their history.
pub struct World {
    pub cluster: Rc<Cluster>,
    plan: Plan,
    bursts: Bursts,
    phase: Cell<Phase>,
    connections: Cell<u64>,
    /// Reader devices that are online and have finished syncing.
    listening: Cell<usize>,
    history: RefCell<History>,
    /// Last seq pushed to a user in a channel.
    pushed: RefCell<BTreeMap<(String, String), u32>>,
    dice: RefCell<Dice>,
}

type Task = std::pin::Pin<Box<dyn Future<Output = ()>>>;

impl World {
    /// Creates the channels in a ready cluster.
    pub async fn new(cluster: Rc<Cluster>, plan: Plan, dice: Dice) -> Rc<Self> {
        let world = Rc::new(Self {
            cluster,
            plan,
            bursts: Bursts::default(),
            phase: Cell::new(Phase::Running),
            connections: Cell::new(1),
            listening: Cell::new(0),
            history: RefCell::default(),
            pushed: RefCell::default(),
            dice: RefCell::new(dice),
        });
        BackEnd::new(&world).make_channels().await;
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
        if self.does(Habit::Large) {
            clients.changing.push(start(large::by_session(self.clone())));
            clients.changing.push(start(large::by_http(self.clone())));
        }
        if self.does(Habit::Streams) {
            clients.changing.push(start(streams::run(self.clone())));
        }
        if self.does(Habit::Bursts) {
            clients.changing.push(start(bursts::churn(self.clone())));
        }
        clients.changing.extend(BackEnd::all(self).into_iter().map(start));
        clients
    }

    /// Simulation time in nanoseconds.
    pub fn now(&self) -> u64 {
        Executor::current().now_ns()
    }

    fn does(&self, habit: Habit) -> bool {
        self.cluster.habits.contains(&habit)
    }

    /// The login token of a user's devices.
    fn token(&self, uid: &str) -> String {
        if self.does(Habit::Webhooks) { format!("token of {uid}") } else { String::new() }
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
    fn dice(&self) -> Dice {
        Dice::of(self.dice.borrow_mut().next(), "client")
    }

    /// Adds to the history.
    fn record(&self, add: impl FnOnce(&mut History)) {
        add(&mut self.history.borrow_mut());
    }

    /// Records the start of a fault and returns its index.
    pub fn fault(&self, kind: Kind, nodes: &[NodeId], quorum: bool) -> usize {
        self.cluster.story.tell(|| format!("{kind:?} of {:?}", numbers(nodes)));
        let fault = Fault { kind, nodes: numbers(nodes), start: self.now(), end: u64::MAX, quorum };
        self.record(|h| h.faults.push(fault));
        self.history.borrow().faults.len() - 1
    }

    /// Records the end of the fault at this index.
    pub fn healed(&self, place: usize) {
        let now = self.now();
        let fault = &mut self.history.borrow_mut().faults[place];
        fault.end = now;
        self.cluster.story.tell(|| format!("{:?} of {:?} healed", fault.kind, fault.nodes));
    }

    fn pushed(&self, uid: &str, connection: u64, channel: &Channel, (message, at): (Stored, u64)) {
        let channel = channel.name(uid);
        self.cluster.story.tell(|| {
            let (seq, number) = (message.seq, &message.client_msg_no);
            format!("{uid} gets {number}, {channel} {seq}")
        });
        let mut pushed = self.pushed.borrow_mut();
        let last = pushed.entry((uid.to_owned(), channel.clone())).or_default();
        *last = message.seq.max(*last);
        let push = Push { uid: uid.to_owned(), channel, connection, at, message };
        self.record(|h| h.pushes.push(push));
    }

    fn silent(&self, what: &str, node: NodeId, from: u64) {
        let silence = Silence { what: what.to_owned(), node: number(node), from, to: self.now() };
        self.cluster.story.tell(|| format!("node {} did not respond to {what}", node.0));
        self.record(|h| h.silences.push(silence));
    }

    /// Drains the workload and reads every node's final state. Returns the history, and a violation
    /// if a queue did not drain.
    pub async fn settle(self: &Rc<Self>, clients: Clients) -> (History, Option<Violation>) {
        self.phase.set(Phase::Draining);
        join_all(clients.changing).await;
        self.phase.set(Phase::Settling);
        BackEnd::new(self).look_at_the_end().await;
        let undrained = self.check_drained().await.err();
        if self.does(Habit::Webhooks) {
            self.record(|h| h.never_online.clone_from(&self.plan.never_online));
        }
        self.cluster.receiver.tell(&mut self.history.borrow_mut());
        self.phase.set(Phase::Over);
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
struct Route {
    world: Rc<World>,
    dice: Dice,
    door: usize,
}

impl Route {
    fn new(world: &Rc<World>, first: usize) -> Self {
        Self { world: world.clone(), dice: world.dice(), door: first }
    }

    /// The selected node, which changes only on [`NodeSelector::fail_over`].
    fn door(&self) -> NodeId {
        let nodes = self.world.cluster.nodes();
        nodes[self.door % nodes.len()]
    }

    /// Selects another node at random.
    fn leave(&mut self) {
        let count = self.world.cluster.nodes().len();
        self.door = (self.door + 1 + self.dice.below(count.max(2) - 1)) % count;
    }
}
