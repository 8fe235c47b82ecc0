//! Runs the shared workload ([`jindou_workload`]) against real nodes on a background thread, and
//! records faults in its history.

mod environment;
mod plan;
mod prober;

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    thread,
    time::{Duration, Instant},
};

use futures::{
    executor::LocalPool,
    future::{AbortHandle, Abortable},
};
use jindou_history::{Fault, ForcedRecovery, History, Kind, Placement};
use jindou_workload::{
    Environment, RETRY_DELAY, SharedHistory, SimRng, Workload, WorkloadPlan, nanos,
};

use self::environment::RealEnvironment;
pub use self::plan::{JOB_ENVIRONMENT, KEEPALIVE_TIMEOUT, default_rate, features, limits, plan};
use crate::cluster::SharedEndpoints;

/// Exceeds the sum of the workload's own timeouts, except for logins, which it retries forever.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(300);
/// Expires before nextest kills the test, which would lose the history and leave volumes mounted.
const BRIEF_SETTLE_TIMEOUT: Duration = Duration::from_secs(120);

/// The history's clock: nanoseconds since the workload started.
#[derive(Clone, Copy)]
struct Clock(Instant);

impl Clock {
    fn now(self) -> u64 {
        self.time(Instant::now())
    }

    fn time(self, at: Instant) -> u64 {
        nanos(at.duration_since(self.0))
    }
}

/// The running clients, and their history.
pub struct World {
    clock: Clock,
    history: SharedHistory,
    is_running: AtomicBool,
    abort: AbortHandle,
    /// Receives when the history is complete. Closes if a client panics.
    settled: Mutex<mpsc::Receiver<()>>,
}

impl World {
    /// Creates the channels on a running cluster and starts all clients, in the background.
    pub fn start(endpoints: SharedEndpoints, plan: WorkloadPlan, seed: u64) -> Arc<Self> {
        let ((abort, registration), (sender, settled)) = (AbortHandle::new_pair(), mpsc::channel());
        let world = Arc::new(Self {
            clock: Clock(Instant::now()),
            history: SharedHistory::default(),
            is_running: AtomicBool::new(true),
            abort,
            settled: Mutex::new(settled),
        });
        for endpoint in endpoints.read().unwrap().clone() {
            let world = Arc::clone(&world);
            thread::spawn(move || prober::run(&world, &endpoint));
        }
        let shared = Arc::clone(&world);
        thread::spawn(move || {
            let mut pool = LocalPool::new();
            let (spawner, rng) = (pool.spawner(), RefCell::new(SimRng::new(seed, "clients")));
            let (clock, workers) = (shared.clock, Rc::default());
            let env = Rc::new(RealEnvironment { endpoints, clock, spawner, workers, rng });
            if pool.run_until(Abortable::new(shared.run_clients(env, plan), registration)).is_ok() {
                sender.send(()).unwrap();
            }
        });
        world
    }

    async fn run_clients(&self, env: Rc<dyn Environment>, plan: WorkloadPlan) {
        let workload = Workload::new(Rc::clone(&env), plan, self.history.clone()).await;
        let mut clients = workload.run();
        while self.is_running() {
            env.sleep(RETRY_DELAY).await;
        }
        workload.settle(&mut clients).await;
        workload.finish(clients).await;
    }

    fn is_running(&self) -> bool {
        self.is_running.load(Ordering::Relaxed)
    }

    /// Nanoseconds since the workload started.
    pub fn now(&self) -> u64 {
        self.clock.now()
    }

    /// Records the start of a fault and returns its index.
    pub fn fault(&self, kind: Kind, nodes: Vec<u16>, quorum: bool) -> usize {
        let (start, faults) = (self.now(), &mut self.history.lock().faults);
        println!("{:6.1} s: {kind:?} of {nodes:?}", start as f64 / 1e9);
        faults.push(Fault { kind, nodes, start, end: u64::MAX, quorum });
        faults.len() - 1
    }

    /// Records the end of a fault.
    pub fn healed(&self, index: usize) {
        let fault = &mut self.history.lock().faults[index];
        fault.end = self.now();
        println!("{:6.1} s: {:?} of {:?} healed", fault.end as f64 / 1e9, fault.kind, fault.nodes);
    }

    /// Records a forced recovery that has just ended.
    pub fn record_recovery(&self, lost: u64, held: BTreeSet<i64>) {
        self.history.lock().recoveries.push(ForcedRecovery {
            lost,
            end: self.now(),
            held,
            revived: [].into(),
        });
    }

    /// Whether a fault in progress may have cost a Raft group its quorum.
    fn lacks_quorum(&self) -> bool {
        self.history.lock().faults.iter().any(|fault| !fault.quorum && fault.end == u64::MAX)
    }

    /// Records the current distribution of replicas and leaders.
    pub fn record_distribution(&self, nodes: BTreeMap<u16, (u32, u32)>) {
        let at = self.now();
        println!("{:6.1} s: replicas and leaders {nodes:?}", at as f64 / 1e9);
        self.history.lock().spreads.push(Placement { at, nodes });
    }

    /// How many messages were acknowledged by now.
    pub fn acked(&self) -> usize {
        self.history.lock().acked()
    }

    /// The history so far.
    pub fn history(&self) -> History {
        self.history.lock().clone()
    }

    /// Stops all clients immediately.
    pub fn abort(&self) {
        self.abort.abort();
        self.is_running.store(false, Ordering::Relaxed);
    }

    /// Drains the workload, reads every node's final state and returns the complete history.
    pub fn settle(&self, is_brief: bool) -> History {
        let timeout = if is_brief { BRIEF_SETTLE_TIMEOUT } else { SETTLE_TIMEOUT };
        self.is_running.store(false, Ordering::Relaxed);
        let settled = self.settled.lock().unwrap().recv_timeout(timeout);
        assert_eq!(settled, Ok(()), "a client has panicked, or the cluster did not settle");
        self.history()
    }
}
