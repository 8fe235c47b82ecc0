//! Runs a scenario: starts a cluster and clients, injects faults for the given time, and checks the
//! history.

use std::fs;
use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use crate::cluster::{Cluster, FAULT};
use crate::net::with_network;
use crate::scenarios::Scenario;
use crate::support::{Dice, eventually, shim};
use crate::workload::{Plan, Size, World, limits};
use jindou_history::{Kind, check_within, gaps, save, summary};

/// Dead connections are noticed sooner than by default; clients ping often enough.
pub const ENVIRONMENT: &[(&str, &str)] = &[("WK_CONNIDLETIME", "15s")];

/// Acknowledged messages before the first fault.
pub const WARM: usize = 100;

/// A running scenario.
pub struct Run<'a, 'n> {
    pub cluster: &'a mut Cluster<'n>,
    pub world: Arc<World>,
    pub dice: &'a mut Dice,
}

impl Run<'_, '_> {
    /// Records the start of a fault and returns its index.
    pub fn fault(&mut self, kind: Kind, places: &[usize], quorum: bool) -> usize {
        let nodes = places.iter().map(|place| self.cluster.id(*place)).collect();
        self.world.fault(kind, nodes, quorum)
    }

    /// Sleeps for a random time between `low` and `high` milliseconds.
    pub fn wait(&mut self, low: u64, high: u64) {
        thread::sleep(Duration::from_millis(self.dice.between(low, high)));
    }

    /// Lets the cluster run undisturbed between faults.
    pub fn calm(&mut self) {
        self.wait(2500, 5000);
    }

    /// Waits for longer than the failover limit, so that a missing failover is detected.
    pub fn do_without(&mut self) {
        let failover = limits().failover.as_millis() as u64;
        self.wait(failover, failover + 4000);
    }

    pub fn some_node(&mut self) -> usize {
        self.dice.between(0, self.cluster.count() as u64) as usize
    }

    pub fn nodes_in_some_order(&mut self) -> Vec<usize> {
        let mut all: Vec<_> = (0..self.cluster.count()).collect();
        for place in (1..all.len()).rev() {
            all.swap(place, self.dice.between(0, place as u64 + 1) as usize);
        }
        all
    }
}

/// Saves the history of a failed run. Dropping it stops the clients.
pub struct Keep<'a> {
    world: &'a World,
    file: PathBuf,
    name: String,
    seed: u64,
}

impl<'a> Keep<'a> {
    pub fn new(world: &'a World, name: &str, seed: u64) -> Self {
        let folder = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("histories");
        fs::create_dir_all(&folder).unwrap();
        let file = folder.join(format!("{name}-{seed}.jsonl"));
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

impl Drop for Keep<'_> {
    fn drop(&mut self) {
        self.world.abandon();
        if thread::panicking() {
            eprintln!("history: {}", self.save());
        }
    }
}

/// Limits concurrent scenarios. Debug builds have lenient limits and run two; release builds need
/// the whole machine.
struct Seat;

impl Seat {
    const COUNT: usize = if cfg!(debug_assertions) { 2 } else { 1 };

    /// Waits for a free permit.
    fn take() -> Self {
        let taken = TAKEN.lock().unwrap();
        *LEFT.wait_while(taken, |taken| *taken == Self::COUNT).unwrap() += 1;
        Self
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        *TAKEN.lock().unwrap() -= 1;
        LEFT.notify_one();
    }
}

static TAKEN: Mutex<usize> = Mutex::new(0);
/// Notified when a permit is released.
static LEFT: Condvar = Condvar::new();

/// Repeats a scenario for `time`, at least once. An error lists the violations and how to reproduce
/// them.
pub fn play(scenario: &Scenario, seed: u64, time: Duration) -> Result<(), String> {
    let _seat = Seat::take();
    with_network(|network| {
        if scenario.wire && network.wire().is_none() {
            println!("{}: skipped, requires network namespaces (run as root)", scenario.name);
            return Ok(());
        }
        println!("{}, seed {seed}", scenario.name);
        let mut dice = Dice::seeded(seed);
        let mut environment = ENVIRONMENT.to_vec();
        let library = scenario.disk.then(|| shim::library("faulty"));
        if let Some(library) = &library {
            environment.push(("LD_PRELOAD", library.to_str().unwrap()));
            // The path is relative to each node's working directory.
            environment.push(("JINDOU_SHIM_FAULT", FAULT));
        }
        let Some(mut cluster) =
            Cluster::start_on(network, scenario.nodes, &environment, scenario.volume_size)
        else {
            return Ok(());
        };
        let world = World::new(cluster.doors(), Plan::new(Size::usual(), &mut dice));
        let keep = Keep::new(&world, scenario.name, seed);
        let clients = world.run(&mut dice);
        eventually("the first acknowledgements", || (world.acked() >= WARM).then_some(()));
        let start = Instant::now();
        loop {
            let mut run = Run { cluster: &mut cluster, world: Arc::clone(&world), dice: &mut dice };
            (scenario.round)(&mut run);
            run.calm();
            if !scenario.repeats || start.elapsed() >= time {
                break;
            }
        }
        let history = world.settle(clients);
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
        let found = check_within(&history, &limits());
        if found.is_empty() {
            if std::env::var_os("JINDOU_KEEP").is_some() {
                let (history, logs) = (keep.save(), cluster.keep().join(" "));
                println!("  nodes: {logs}\n  history: {history}");
            }
            return Ok(());
        }
        let (summary, logs) = (summary(&found), cluster.keep().join(" "));
        Err(format!("{}: {summary}\n  nodes: {logs}\n  history: {}", scenario.name, keep.save()))
    })
}
