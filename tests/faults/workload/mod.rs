//! The client workload and its history. Writers send on a schedule and retry unacknowledged
//! messages, readers receive and catch up, and a backend reads, changes members and queries
//! presence. All fail over to another node on error.

mod backend;
mod plan;
mod prober;
mod reader;
mod room;
mod writer;

use std::{
    collections::{BTreeMap, HashMap},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU8, AtomicU64, Ordering},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use jindou_testkit::{
    SeededRng,
    api::{Api, Stored},
    client::{Channel, Client, Login, PERSON, Received, Transport},
    node::Endpoint,
};
use rand_chacha::ChaCha8Rng;
use rand_core::{RngCore, SeedableRng};

use crate::cluster::SharedEndpoints;
use jindou_history::{Fault, History, Kind, Limits, Outcome, Placement, Push, RequestTimeout};

use backend::{Backend, Work};
pub use plan::{Plan, Size};
use reader::Reader;
pub use room::RoomClients;
use writer::Writer;

/// A connection is abandoned after this long without a response to its pings.
pub const KEEPALIVE_TIMEOUT: Duration =
    Duration::from_secs(if cfg!(debug_assertions) { 10 } else { 3 });
/// How often a client pings.
const PING_INTERVAL: Duration = Duration::from_secs(1);
/// The request timeout; longer than the response time allowed by [`limits`].
const REQUEST_TIMEOUT: Duration = Duration::from_secs(if cfg!(debug_assertions) { 17 } else { 8 });
/// A client gives up if no node accepts a login for this long.
const LOGIN_RETRY_TIMEOUT: Duration = Duration::from_secs(60);
/// The delay before a retry.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Time limits for the guarantees; longer for debug builds, which are slow on a busy machine.
pub fn limits() -> Limits {
    let limits = Limits::default();
    if !cfg!(debug_assertions) {
        return limits;
    }
    Limits {
        failover: Duration::from_secs(10),
        heal: Duration::from_secs(30),
        response: Duration::from_secs(15),
        ..limits
    }
}

/// The phase of the workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// All clients are active.
    Running,
    /// No new messages; pending ones are retried until acknowledged.
    Draining,
    /// Only readers are active.
    Settling,
    Finished,
}

/// The clients, and their history.
pub struct World {
    plan: Plan,
    endpoints: SharedEndpoints,
    start: Instant,
    phase: AtomicU8,
    connections: AtomicU64,
    history: Mutex<History>,
    /// Last seq pushed to a user in a channel.
    pushed: Mutex<HashMap<(String, String), u32>>,
}

impl World {
    /// Creates the channels on a running cluster.
    pub fn new(endpoints: SharedEndpoints, plan: Plan) -> Arc<Self> {
        let world = Arc::new(Self {
            plan,
            endpoints,
            start: Instant::now(),
            phase: AtomicU8::new(0),
            connections: AtomicU64::new(1),
            history: Mutex::default(),
            pushed: Mutex::default(),
        });
        Backend::new(&world, 0).create_channels();
        world
    }

    /// Starts all clients.
    pub fn run(self: &Arc<Self>, rng: &mut SeededRng) -> Clients {
        let mut writers = Vec::new();
        for at in 0..self.plan.writers.len() {
            let (world, seed) = (Arc::clone(self), rng.between(0, u64::MAX));
            let work = move || Writer::new(&world, at, seed).run();
            writers.push(thread::spawn(work));
        }
        let mut others = Vec::new();
        for at in 0..self.plan.readers.len() {
            let (world, seed) = (Arc::clone(self), rng.between(0, u64::MAX));
            others.push(thread::spawn(move || Reader::new(&world, at, seed).run()));
        }
        for at in 0..self.plan.visitors.len() {
            let (world, seed) = (Arc::clone(self), rng.between(0, u64::MAX));
            others.push(thread::spawn(move || reader::visit(&world, at, seed)));
        }
        for work in Work::ALL {
            let (world, seed) = (Arc::clone(self), rng.between(0, u64::MAX));
            others.push(thread::spawn(move || Backend::new(&world, seed).work(work)));
        }
        for endpoint in self.endpoints() {
            let world = Arc::clone(self);
            others.push(thread::spawn(move || prober::run(&world, &endpoint)));
        }
        Clients { writers, others }
    }

    /// Nanoseconds since the workload started.
    pub fn now(&self) -> u64 {
        self.time(Instant::now())
    }

    fn time(&self, at: Instant) -> u64 {
        at.duration_since(self.start).as_nanos() as u64
    }

    fn phase(&self) -> Phase {
        let all = [Phase::Running, Phase::Draining, Phase::Settling, Phase::Finished];
        all[usize::from(self.phase.load(Ordering::Relaxed))]
    }

    fn set_phase(&self, phase: Phase) {
        self.phase.store(phase as u8, Ordering::Relaxed);
    }

    /// Sleeps, but not past the end of a phase.
    fn sleep(&self, phase: Phase, time: Duration) {
        let end = Instant::now() + time;
        while self.phase() <= phase && Instant::now() < end {
            thread::sleep(time.min(Duration::from_millis(50)));
        }
    }

    fn connection(&self) -> u64 {
        self.connections.fetch_add(1, Ordering::Relaxed)
    }

    /// Adds to the history.
    fn record(&self, add: impl FnOnce(&mut History)) {
        add(&mut self.history.lock().unwrap());
    }

    /// Records the start of a fault and returns its index.
    pub fn fault(&self, kind: Kind, nodes: Vec<u16>, quorum: bool) -> usize {
        let start = self.now();
        let mut history = self.history.lock().unwrap();
        println!("{:6.1} s: {kind:?} of {nodes:?}", start as f64 / 1e9);
        history.faults.push(Fault { kind, nodes, start, end: u64::MAX, quorum });
        history.faults.len() - 1
    }

    /// Records the end of a fault.
    pub fn healed(&self, index: usize) {
        let now = self.now();
        let mut history = self.history.lock().unwrap();
        let fault = &mut history.faults[index];
        fault.end = now;
        println!("{:6.1} s: {:?} of {:?} healed", now as f64 / 1e9, fault.kind, fault.nodes);
    }

    /// How many messages were acknowledged by now.
    pub fn acked(&self) -> usize {
        let history = self.history.lock().unwrap();
        let acked = |outcome: &Outcome| matches!(outcome, Outcome::Acked { .. });
        history.attempts.iter().filter(|attempt| acked(&attempt.outcome)).count()
    }

    /// The history so far.
    pub fn history(&self) -> History {
        self.history.lock().unwrap().clone()
    }

    fn endpoints(&self) -> Vec<Endpoint> {
        self.endpoints.read().unwrap().clone()
    }

    /// A channel's canonical name, the same for all of its users.
    fn channel_key(uid: &str, channel: &Channel) -> String {
        if channel.kind != PERSON {
            return channel.id.clone();
        }
        let mut pair = [uid, channel.id.as_str()];
        pair.sort_unstable();
        pair.join("@")
    }

    fn record_push(&self, uid: &str, connection: u64, at: Instant, received: Received) {
        let channel = Self::channel_key(uid, &received.channel);
        let message = Stored {
            seq: received.seq,
            id: received.id,
            from: received.from,
            client_msg_no: received.client_msg_no,
            payload: received.payload,
        };
        let mut pushed = self.pushed.lock().unwrap();
        let last = pushed.entry((uid.to_owned(), channel.clone())).or_default();
        *last = message.seq.max(*last);
        drop(pushed);
        let (uid, at) = (uid.to_owned(), self.time(at));
        self.record(|h| h.pushes.push(Push { uid, channel, connection, at, message }));
    }

    fn record_timeout(&self, what: &str, node: u16, from: u64) {
        let (what, to) = (what.to_owned(), self.now());
        self.record(|h| h.silences.push(RequestTimeout { what, node, from, to }));
    }

    /// Stops all clients immediately.
    pub fn abort(&self) {
        self.set_phase(Phase::Finished);
    }

    /// Records the current distribution of replicas and leaders.
    pub fn record_distribution(&self, nodes: BTreeMap<u16, (u32, u32)>) {
        let at = self.now();
        println!("{:6.1} s: replicas and leaders {nodes:?}", at as f64 / 1e9);
        self.record(|h| h.spreads.push(Placement { at, nodes }));
    }

    /// Drains the workload, reads every node's final state and returns the complete history.
    pub fn settle(self: &Arc<Self>, clients: Clients) -> History {
        self.set_phase(Phase::Draining);
        for writer in clients.writers {
            writer.join().unwrap();
        }
        self.set_phase(Phase::Settling);
        Backend::new(self, 0).read_final_state();
        self.set_phase(Phase::Finished);
        for thread in clients.others {
            thread.join().unwrap();
        }
        self.history()
    }
}

/// Threads of the clients.
pub struct Clients {
    writers: Vec<JoinHandle<()>>,
    others: Vec<JoinHandle<()>>,
}

/// Chooses the node that a client uses, and the next one after a failure.
struct NodeSelector<'a> {
    world: &'a World,
    rng: ChaCha8Rng,
    current: Option<usize>,
}

impl<'a> NodeSelector<'a> {
    fn new(world: &'a World, first: usize, seed: u64) -> Self {
        Self { world, rng: ChaCha8Rng::seed_from_u64(seed), current: Some(first) }
    }

    /// A number below `count`.
    fn below(&mut self, count: usize) -> usize {
        (self.rng.next_u64() % count as u64) as usize
    }

    /// The current node, which changes after [`NodeSelector::switch_node`].
    fn endpoint(&mut self) -> Endpoint {
        let endpoints = self.world.endpoints();
        let index = match self.current {
            Some(index) => index % endpoints.len(),
            None => self.below(endpoints.len()),
        };
        self.current = Some(index);
        endpoints[index].clone()
    }

    /// Selects another node.
    fn switch_node(&mut self) {
        let count = self.world.endpoints().len();
        let step = 1 + self.below(count.max(2) - 1);
        self.current = self.current.map(|index| (index + step) % count);
    }

    /// Logs in to any node that accepts. Returns `None` once `phase` has ended or the retries time
    /// out.
    fn session(
        &mut self,
        uid: &str,
        transport: Transport,
        phase: Phase,
    ) -> Option<(Client, Endpoint)> {
        let mut login = Login::new(uid, transport);
        login.device_id = format!("{uid}-{transport:?}");
        login.timeout = Duration::from_secs(3);
        let start = Instant::now();
        while self.world.phase() <= phase && start.elapsed() < LOGIN_RETRY_TIMEOUT {
            let endpoint = self.endpoint();
            match Client::login_at(&endpoint.tcp, &endpoint.ws, &login) {
                Ok(client) => return Some((client, endpoint)),
                Err(_) => {
                    self.switch_node();
                    thread::sleep(RETRY_DELAY);
                }
            }
        }
        None
    }

    /// The current node's API and ID.
    fn api(&mut self) -> (Api, u16) {
        let endpoint = self.endpoint();
        (Api::new(endpoint.http).with_timeout(REQUEST_TIMEOUT), endpoint.node)
    }
}

/// Detects a dead connection.
struct Keepalive {
    last_received: Instant,
    pinged: Instant,
}

impl Keepalive {
    fn new() -> Self {
        Self { last_received: Instant::now(), pinged: Instant::now() }
    }

    /// Sends a ping if one is due. Returns `false` if the connection is dead.
    fn check(&mut self, client: &Client) -> bool {
        if self.pinged.elapsed() >= PING_INTERVAL {
            self.pinged = Instant::now();
            if client.send_ping().is_err() {
                return false;
            }
        }
        self.last_received.elapsed() < KEEPALIVE_TIMEOUT
    }
}
