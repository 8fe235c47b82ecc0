//! Runs a scenario: starts a cluster and clients, injects faults for the given time, and checks the
//! history.

use std::{
    fs,
    path::PathBuf,
    sync::{Arc, Condvar, Mutex},
    thread,
    time::{Duration, Instant},
};

use crate::{
    cluster::{Cluster, FAULT},
    net::with_network,
    scenarios::Scenario,
    workload::{JOB_ENVIRONMENT, World, default_rate, features, limits, plan},
};
use jindou_history::{Kind, check_within, gaps, save, summary};
use jindou_testkit::{SeededRng, eventually, shim};

/// Dead connections are noticed sooner than by default; clients ping often enough.
pub const ENVIRONMENT: &[(&str, &str)] = &[("WK_CONNIDLETIME", "15s")];

/// Acknowledged messages before the first fault.
pub const WARMUP_ACKS: usize = 100;

/// A running scenario.
pub struct Run<'a, 'n> {
    pub cluster: &'a mut Cluster<'n>,
    pub world: Arc<World>,
    pub rng: &'a mut SeededRng,
}

impl Run<'_, '_> {
    /// Records the start of a fault and returns its index.
    pub fn fault(&mut self, kind: Kind, indexes: &[usize], quorum: bool) -> usize {
        let nodes = indexes.iter().map(|index| self.cluster.id(*index)).collect();
        self.world.fault(kind, nodes, quorum)
    }

    /// Sleeps for a random time between `low` and `high` milliseconds.
    pub fn wait(&mut self, low: u64, high: u64) {
        thread::sleep(Duration::from_millis(self.rng.between(low, high)));
    }

    /// Lets the cluster run undisturbed between faults.
    pub fn wait_between_faults(&mut self) {
        self.wait(2500, 5000);
    }

    /// Waits for longer than the failover limit, so that a missing failover is detected.
    pub fn wait_past_failover(&mut self) {
        let failover = limits().failover.as_millis() as u64;
        self.wait(failover, failover + 4000);
    }

    pub fn random_node(&mut self) -> usize {
        self.rng.between(0, self.cluster.count() as u64) as usize
    }

    pub fn shuffled_nodes(&mut self) -> Vec<usize> {
        let mut all: Vec<_> = (0..self.cluster.count()).collect();
        for index in (1..all.len()).rev() {
            all.swap(index, self.rng.between(0, index as u64 + 1) as usize);
        }
        all
    }
}

/// Saves the history of a failed run. Dropping it stops the clients.
pub struct RunArtifacts<'a> {
    world: &'a World,
    file: PathBuf,
    name: String,
    seed: u64,
}

impl<'a> RunArtifacts<'a> {
    pub fn new(world: &'a World, name: &str, seed: u64) -> Self {
        let dir = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("histories");
        fs::create_dir_all(&dir).unwrap();
        let file = dir.join(format!("{name}-{seed}.jsonl"));
        Self { world, file, name: name.to_owned(), seed }
    }

    /// Saves the history. Returns its path and the commands to recheck and rerun it.
    pub fn save(&self) -> String {
        let Self { world, file, name, seed } = self;
        let file = match save(&world.history(), file) {
            Ok(()) => file.display().to_string(),
            Err(e) => format!("not saved: {e}"),
        };
        format!(
            "{file}\n  check again: JINDOU_HISTORY={file} cargo test --test faults replay -- \
             --nocapture\n  run again: JINDOU_SCENARIO={name} JINDOU_SEED={seed} cargo test --test \
             faults campaign -- --nocapture"
        )
    }
}

impl Drop for RunArtifacts<'_> {
    fn drop(&mut self) {
        self.world.abort();
        if thread::panicking() {
            eprintln!("history: {}", self.save());
        }
    }
}

/// Limits concurrent scenarios. Debug builds have lenient limits and run two; release builds need
/// the whole machine.
struct RunPermit;

impl RunPermit {
    const COUNT: usize = if cfg!(debug_assertions) { 2 } else { 1 };

    /// Waits for a free permit.
    fn acquire() -> Self {
        let taken = RUNNING.lock().unwrap();
        *RELEASED.wait_while(taken, |taken| *taken == Self::COUNT).unwrap() += 1;
        Self
    }
}

impl Drop for RunPermit {
    fn drop(&mut self) {
        *RUNNING.lock().unwrap() -= 1;
        RELEASED.notify_one();
    }
}

static RUNNING: Mutex<usize> = Mutex::new(0);
/// Notified when a permit is released.
static RELEASED: Condvar = Condvar::new();

/// Repeats a scenario for `time`, at least once. An error lists the violations and how to reproduce
/// them.
pub fn run_scenario(scenario: &Scenario, seed: u64, time: Duration) -> Result<(), String> {
    let _seat = RunPermit::acquire();
    with_network(|network| {
        if scenario.network_faults && network.switch().is_none() {
            println!("{}: skipped, requires network namespaces (run as root)", scenario.name);
            return Ok(());
        }
        println!("{}, seed {seed}", scenario.name);
        let mut rng = SeededRng::seeded(seed);
        let mut environment = ENVIRONMENT.to_vec();
        if !time.is_zero() {
            environment.extend(JOB_ENVIRONMENT);
        }
        let library = scenario.disk_faults.then(|| shim::library("faulty"));
        if let Some(library) = &library {
            environment.push(("LD_PRELOAD", library.to_str().unwrap()));
            // The path is relative to each node's working directory.
            environment.push(("JINDOU_SHIM_FAULT", FAULT));
            // Faults name the files of a single state partition.
            environment.push(("WK_STORAGE_PARTITIONCOUNT", "1"));
        }
        let Some(mut cluster) =
            Cluster::start_on(network, scenario.nodes, &environment, scenario.volume_size)
        else {
            return Ok(());
        };
        let features = features(!time.is_zero(), network.switch().is_none());
        let world = World::start(cluster.endpoints(), plan(default_rate(), features, seed), seed);
        let artifacts = RunArtifacts::new(&world, scenario.name, seed);
        eventually("the first acknowledgements", || (world.acked() >= WARMUP_ACKS).then_some(()));
        let start = Instant::now();
        loop {
            let mut run = Run { cluster: &mut cluster, world: Arc::clone(&world), rng: &mut rng };
            (scenario.round)(&mut run);
            run.wait_between_faults();
            if !scenario.repeats || start.elapsed() >= time {
                break;
            }
        }
        let history = world.settle();
        for (fault, gaps) in history.faults.iter().zip(gaps(&history)) {
            let (kind, nodes) = (fault.kind, &fault.nodes);
            println!("  {kind:?} of {nodes:?}: longest acknowledgement gap {gaps}");
        }
        let (attempts, pushes, reads) =
            (history.attempts.len(), history.pushes.len(), history.reads.len());
        println!(
            "  {attempts} attempts, {} acknowledged, {pushes} pushes, {reads} reads",
            world.acked()
        );
        let violations = check_within(&history, &limits());
        if violations.is_empty() {
            if std::env::var_os("JINDOU_KEEP").is_some() {
                let (history, logs) = (artifacts.save(), cluster.keep().join(" "));
                println!("  nodes: {logs}\n  history: {history}");
            }
            return Ok(());
        }
        let (summary, logs) = (summary(&violations), cluster.keep().join(" "));
        Err(format!(
            "{}: {summary}\n  nodes: {logs}\n  history: {}",
            scenario.name,
            artifacts.save()
        ))
    })
}
