//! Clients of a cluster, and what they did and saw: writers that send on a schedule and again what
//! was not acknowledged, readers that listen and catch up, a back end that reads, changes members
//! and asks who is online. All of them go to the next node when one fails them. Some runs have a [`Habit`]
//! or several beside.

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

/// A connection that said nothing for so long, though it was pinged, is given up.
const DEAD: Duration = Duration::from_secs(3);
/// How often a client pings.
const PING: Duration = Duration::from_secs(1);
/// When a request without an answer is given up: past the time in which every answer is due. Some ask two slots, one
/// after the other, and each has 5 s.
const GIVE_UP: Duration = Duration::from_secs(11);
/// Before something that failed is tried again.
const AGAIN: Duration = Duration::from_millis(100);

/// What the clients are about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// Everybody works.
    Running,
    /// Nothing new is sent; what was sent is sent again until it is acknowledged.
    Draining,
    /// Readers listen, nothing else goes on.
    Settling,
    /// All is over.
    Over,
}

/// The clients, and their history.
pub struct World {
    /// Where they go.
    pub cluster: Rc<Cluster>,
    plan: Plan,
    bursts: Bursts,
    phase: Cell<Phase>,
    connections: Cell<u64>,
    /// Devices of readers that hear what comes: neither away nor still reading what they have missed.
    listening: Cell<usize>,
    history: RefCell<History>,
    /// Last seq pushed to a user in a channel.
    pushed: RefCell<BTreeMap<(String, String), u32>>,
    dice: RefCell<Dice>,
}

type Task = std::pin::Pin<Box<dyn Future<Output = ()>>>;

impl World {
    /// Makes the channels, in a cluster that serves.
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

    /// Nanoseconds since the begin.
    pub fn now(&self) -> u64 {
        Executor::current().now_ns()
    }

    fn does(&self, habit: Habit) -> bool {
        self.cluster.habits.contains(&habit)
    }

    /// What a user's devices log in with.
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

    /// Dice for one client.
    fn dice(&self) -> Dice {
        Dice::of(self.dice.borrow_mut().next(), "client")
    }

    /// Adds to the history.
    fn record(&self, add: impl FnOnce(&mut History)) {
        add(&mut self.history.borrow_mut());
    }

    /// A fault begins; its place.
    pub fn fault(&self, kind: Kind, nodes: &[NodeId], quorum: bool) -> usize {
        self.cluster.story.tell(|| format!("{kind:?} of {:?}", numbers(nodes)));
        let fault = Fault { kind, nodes: numbers(nodes), start: self.now(), end: u64::MAX, quorum };
        self.record(|h| h.faults.push(fault));
        self.history.borrow().faults.len() - 1
    }

    /// The fault at this place is over.
    pub fn healed(&self, place: usize) {
        let now = self.now();
        let fault = &mut self.history.borrow_mut().faults[place];
        fault.end = now;
        self.cluster.story.tell(|| format!("{:?} of {:?} is over", fault.kind, fault.nodes));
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
        self.cluster.story.tell(|| format!("node {} is silent to {what}", node.0));
        self.record(|h| h.silences.push(silence));
    }

    /// Lets everything finish and asks every node how it ended; the whole history, and a violation if a queue
    /// did not drain.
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

/// Begins a client; the answer ends with it.
fn start(work: impl Future<Output = ()> + 'static) -> Task {
    let (sender, receiver) = futures::channel::oneshot::channel();
    crate::runtime::spawn(async move {
        work.await;
        // Nobody waits for it after a run was given up.
        let _ = sender.send(());
    });
    Box::pin(async move {
        let _ = receiver.await;
    })
}

/// The clients that are at work.
pub struct Clients {
    /// Those after whose end nothing changes any more.
    changing: Vec<Task>,
    others: Vec<Task>,
}

/// How one client finds its way: which node it is at, and which comes next.
struct Route {
    world: Rc<World>,
    dice: Dice,
    door: usize,
}

impl Route {
    fn new(world: &Rc<World>, first: usize) -> Self {
        Self { world: world.clone(), dice: world.dice(), door: first }
    }

    /// The node to go to: the same again, or another one after [`Route::leave`].
    fn door(&self) -> NodeId {
        let nodes = self.world.cluster.nodes();
        nodes[self.door % nodes.len()]
    }

    /// Goes elsewhere next time.
    fn leave(&mut self) {
        let count = self.world.cluster.nodes().len();
        self.door = (self.door + 1 + self.dice.below(count.max(2) - 1)) % count;
    }
}
