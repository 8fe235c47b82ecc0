//! The clients that run against a cluster under faults, and record its history. Writers send on a
//! schedule and retry, readers receive and sync, and a backend reads history, changes members and
//! queries presence. All fail over to another node on error. A plan may add [`WorkloadFeature`]s.
//!
//! The simulator and the fault tests each supply an [`Environment`].

#![expect(
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::wildcard_enum_match_arm,
    reason = "a panic fails the run"
)]

mod api;
mod backend;
mod blocks;
mod bursts;
mod changes;
mod channel;
mod client_api;
mod environment;
mod erasure;
mod final_reads;
mod large_payloads;
mod outsider;
mod plan;
mod reader;
mod rng;
mod rooms;
mod session;
mod streams;
mod visitor;
mod writer;

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use futures::{
    channel::oneshot,
    future::{FutureExt as _, LocalBoxFuture, join_all},
};
use jindou_history::{History, Push, RequestTimeout, Stored};

use self::backend::Backend;
pub use self::{
    bursts::Bursts,
    changes::CHANGES_CHANNEL,
    channel::Channel,
    environment::{Connection, Environment, Event, Login, RequestError},
    outsider::OUTSIDER,
    plan::{
        BURST_GROUP, BURST_WRITERS, ReaderPlan, Tuning, WorkloadFeature, WorkloadPlan, WriterPlan,
    },
    rng::SimRng,
};

pub const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The workload's phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    /// All clients are active.
    Running,
    /// Faults have stopped. No new messages; pending ones are retried until acknowledged.
    Draining,
    /// Only readers are active.
    Settling,
    /// All clients stop.
    Finished,
}

/// A history that the clients share with whatever injects the faults, possibly on another thread.
#[derive(Clone, Default)]
pub struct SharedHistory(Arc<Mutex<History>>);

impl SharedHistory {
    /// Also works after a panic, so that the history of a failed run can be saved.
    pub fn lock(&self) -> MutexGuard<'_, History> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The state that the clients share.
pub struct Workload {
    env: Rc<dyn Environment>,
    plan: WorkloadPlan,
    history: SharedHistory,
    /// The readers, and further devices of some writers.
    listeners: Vec<ReaderPlan>,
    pub bursts: Bursts,
    phase: Cell<Phase>,
    connections: Cell<u64>,
    /// Reader devices that are online and have finished syncing.
    listening: Cell<usize>,
    /// Last seq pushed to a user in a channel.
    pushed: RefCell<BTreeMap<(String, String), u32>>,
}

/// Completes when a client has stopped.
type Task = LocalBoxFuture<'static, ()>;

/// The running client tasks.
pub struct Clients {
    /// Clients that modify state.
    changing: Vec<Task>,
    others: Vec<Task>,
}

impl Workload {
    /// Creates the channels in a ready cluster.
    pub async fn new(
        env: Rc<dyn Environment>,
        plan: WorkloadPlan,
        history: SharedHistory,
    ) -> Rc<Self> {
        let workload = Rc::new(Self {
            env,
            listeners: reader::listeners(&plan),
            plan,
            history,
            bursts: Bursts::default(),
            phase: Cell::new(Phase::Running),
            connections: Cell::new(1),
            listening: Cell::new(0),
            pushed: RefCell::default(),
        });
        workload.create_channels().await;
        workload
    }

    /// Creates the channels of the plan, and adds their members.
    pub async fn create_channels(self: &Rc<Self>) {
        Backend::new(self).create_channels().await;
    }

    /// Starts all clients.
    pub fn run(self: &Rc<Self>) -> Clients {
        let (mut changing, mut others) = (Vec::new(), Vec::new());
        for at in 0..self.plan.writers.len() {
            changing.push(self.start(writer::run(self.clone(), at)));
        }
        for (at, reader) in self.listeners.iter().enumerate() {
            for device in &reader.devices {
                others.push(self.start(reader::run(self.clone(), at, *device)));
            }
        }
        for at in 0..self.plan.visitors.len() {
            others.push(self.start(visitor::run(self.clone(), at)));
        }
        let features = [
            (WorkloadFeature::Large, large_payloads::by_session(self.clone()).boxed_local()),
            (WorkloadFeature::Large, large_payloads::by_http(self.clone()).boxed_local()),
            (WorkloadFeature::Streams, streams::run(self.clone()).boxed_local()),
            (WorkloadFeature::Bursts, bursts::churn(self.clone()).boxed_local()),
            (WorkloadFeature::Blocks, blocks::run(self.clone()).boxed_local()),
            (WorkloadFeature::ReadMarks, outsider::run(self.clone()).boxed_local()),
            (WorkloadFeature::Changes, changes::run(self.clone()).boxed_local()),
            (WorkloadFeature::Rooms, rooms::run(self.clone()).boxed_local()),
            (WorkloadFeature::Erasure, erasure::run(self.clone()).boxed_local()),
            (WorkloadFeature::ClientApi, client_api::run(self.clone()).boxed_local()),
        ];
        let enabled = features.into_iter().filter(|(feature, _)| self.has_feature(*feature));
        changing.extend(enabled.map(|(_, client)| self.start(client)));
        changing.extend(Backend::all(self).into_iter().map(|task| self.start(task)));
        Clients { changing, others }
    }

    /// Stops new sends, waits for the pending ones and reads every node's final state. All faults
    /// must have healed. Readers stay connected until [`Self::finish`].
    pub async fn settle(self: &Rc<Self>, clients: &mut Clients) {
        self.phase.set(Phase::Draining);
        join_all(clients.changing.drain(..)).await;
        self.phase.set(Phase::Settling);
        Backend::new(self).read_final_state().await;
        if self.has_feature(WorkloadFeature::Webhooks) {
            self.record(|h| h.never_online.clone_from(&self.plan.never_online));
        }
    }

    /// Stops the remaining clients, which completes the history.
    pub async fn finish(&self, clients: Clients) {
        self.phase.set(Phase::Finished);
        join_all(clients.others).await;
    }

    fn start(&self, client: impl Future<Output = ()> + 'static) -> Task {
        let (sender, receiver) = oneshot::channel();
        self.env.spawn(Box::pin(async move {
            client.await;
            // The receiver is gone if the run was aborted.
            let _ = sender.send(());
        }));
        receiver.map(drop).boxed_local()
    }

    fn now(&self) -> u64 {
        self.env.now()
    }

    fn has_feature(&self, feature: WorkloadFeature) -> bool {
        self.plan.features.contains(&feature)
    }

    /// Whether a login needs a registered token.
    fn needs_tokens(&self) -> bool {
        self.has_feature(WorkloadFeature::Webhooks)
    }

    fn phase(&self) -> Phase {
        self.phase.get()
    }

    async fn sleep(&self, time: Duration) {
        self.env.sleep(time).await;
    }

    /// Sleeps, but not past the end of a phase.
    async fn pause(&self, phase: Phase, time: Duration) {
        let step = Duration::from_millis(100);
        let end = self.now() + nanos(time);
        while self.phase() <= phase && self.now() < end {
            let rest = Duration::from_nanos(end.saturating_sub(self.now()));
            self.sleep(rest.min(step)).await;
        }
    }

    fn connection(&self) -> u64 {
        self.connections.set(self.connections.get() + 1);
        self.connections.get()
    }

    fn trace(&self, line: impl Fn() -> String) {
        self.env.trace(&line);
    }

    /// Adds to the history.
    fn record<T>(&self, add: impl FnOnce(&mut History) -> T) -> T {
        add(&mut self.history.lock())
    }

    fn pushed(&self, uid: &str, connection: u64, channel: &Channel, (message, at): (Stored, u64)) {
        let channel = channel.name(uid);
        self.trace(|| {
            let (seq, number) = (message.seq, &message.client_msg_no);
            format!("{uid} gets {number}, {channel} {seq}")
        });
        let mut pushed = self.pushed.borrow_mut();
        let last = pushed.entry((uid.to_owned(), channel.clone())).or_default();
        *last = message.seq.max(*last);
        let push = Push { uid: uid.to_owned(), channel, connection, at, message };
        self.record(|h| h.pushes.push(push));
    }

    fn record_timeout(&self, what: &str, node: u16, from: u64) {
        let silence = RequestTimeout { what: what.to_owned(), node, from, to: self.now() };
        self.trace(|| format!("node {node} did not respond to {what}"));
        self.record(|h| h.silences.push(silence));
    }
}

/// A duration in the unit of the history.
pub fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).expect("a short time")
}

/// Selects a client's node and fails over to others.
struct NodeSelector {
    workload: Rc<Workload>,
    rng: SimRng,
    index: usize,
}

impl NodeSelector {
    fn new(workload: &Rc<Workload>, first: usize) -> Self {
        let rng = SimRng::new(workload.env.random(), "client");
        Self { workload: workload.clone(), rng, index: first }
    }

    /// The selected node, which changes only on [`NodeSelector::fail_over`].
    fn node(&self) -> u16 {
        let nodes = self.workload.env.nodes();
        nodes[self.index % nodes.len()]
    }

    /// Any node, regardless of the selected one.
    fn random_node(&mut self) -> u16 {
        *self.rng.pick(&self.workload.env.nodes())
    }

    /// Selects another node at random.
    fn fail_over(&mut self) {
        let count = self.workload.env.nodes().len();
        self.index = (self.index + 1 + self.rng.below(count.max(2) - 1)) % count;
    }
}
