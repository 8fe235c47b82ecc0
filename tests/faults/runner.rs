//! Runs a scenario: starts a cluster and clients, injects faults for the given time, and checks the
//! history.

use std::{
    collections::BTreeMap,
    fs,
    path::PathBuf,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use crate::{
    cluster::{Cluster, FAULT},
    net::{Network, with_network},
    scenarios::Scenario,
    workload::{JOB_ENVIRONMENT, World, default_rate, features, limits, plan},
};
use jindou_history::{Attempt, History, Kind, Outcome, RoomLog, check_within, gaps, save, summary};
use jindou_testkit::{SeededRng, cluster::SHARED_MACHINE, eventually, shim};

/// Dead connections are noticed sooner than by default; clients ping often enough.
pub const ENVIRONMENT: &[(&str, &str)] = &[("WK_CONNIDLETIME", "15s")];

/// Acknowledged messages before the first fault.
const WARMUP_ACKS: usize = 100;

/// A running scenario.
pub struct Run<'a, 'n> {
    pub cluster: &'a mut Cluster<'n>,
    pub world: Arc<World>,
    pub rng: &'a mut SeededRng,
    /// A single round, which proceeds as soon as the cluster has recovered.
    is_brief: bool,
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
        let since = self.world.now();
        self.wait_unless(2500, 5000, |run| {
            run.has_acks(since, |attempt| &attempt.sender) && run.cluster.is_in_sync()
        });
    }

    /// Lets the cluster run undisturbed for long enough that every channel is used again.
    fn wait_after_round(&mut self) {
        let since = self.world.now();
        self.wait_unless(2500, 5000, |run| run.has_acks(since, |attempt| &attempt.channel));
    }

    /// Waits for longer than the failover limit, so that a missing failover is detected, or in a brief
    /// run until every channel and room viewer that can resume has done so.
    pub fn wait_past_failover(&mut self) {
        let (since, failover) = (self.world.now(), limits().failover.as_millis() as u64);
        let can_resume = self.world.history().faults.last().is_some_and(|fault| fault.quorum);
        // A brief run has a single chance to exceed the viewers' limit, which is longer.
        let low = if self.is_brief { failover + 3900 } else { failover };
        self.wait_unless(low, failover + 4000, |run| {
            let room = RoomLog { healed: since, ..run.world.history().room };
            !can_resume
                || (run.has_acks(since, |attempt| &attempt.channel)
                    && room.stalled_viewers().is_empty())
        });
    }

    /// Like [`Self::wait`], but a brief run continues once the condition holds.
    fn wait_unless(&mut self, low: u64, high: u64, is_done: impl Fn(&Self) -> bool) {
        let end = Instant::now() + Duration::from_millis(self.rng.between(low, high));
        while Instant::now() < end && !(self.is_brief && is_done(self)) {
            thread::sleep(Duration::from_millis(100));
        }
    }

    /// Whether each sender or channel, as selected by `key`, has had a send acknowledged that began
    /// after `since`.
    fn has_acks(&self, since: u64, key: fn(&Attempt) -> &str) -> bool {
        let (history, mut resumed) = (self.world.history(), BTreeMap::new());
        for attempt in &history.attempts {
            if matches!(attempt.outcome, Outcome::Acked { .. }) {
                *resumed.entry(key(attempt)).or_default() |= attempt.sent > since;
            }
        }
        resumed.into_values().all(|has_resumed: bool| has_resumed)
    }

    pub fn random_node(&mut self) -> usize {
        self.rng.between(0, self.cluster.len() as u64) as usize
    }

    pub fn shuffled_nodes(&mut self) -> Vec<usize> {
        let mut all: Vec<_> = (0..self.cluster.len()).collect();
        for index in (1..all.len()).rev() {
            all.swap(index, self.rng.between(0, index as u64 + 1) as usize);
        }
        all
    }
}

/// Saves the history of a failed run. Dropping it stops the clients.
struct RunArtifacts<'a> {
    world: &'a World,
    file: PathBuf,
    name: String,
    seed: u64,
}

impl<'a> RunArtifacts<'a> {
    fn new(world: &'a World, name: &str, seed: u64) -> Self {
        let dir = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("histories");
        fs::create_dir_all(&dir).unwrap();
        let file = dir.join(format!("{name}-{seed}.jsonl"));
        Self { world, file, name: name.to_owned(), seed }
    }

    /// Saves the history. Returns its path and the commands to recheck and rerun it.
    fn save(&self) -> String {
        let Self { world, file, name, seed } = self;
        let file = match save(&world.history(), file) {
            Ok(()) => file.display().to_string(),
            Err(e) => format!("not saved: {e}"),
        };
        format!(
            "{file}\n  check again: JINDOU_HISTORY={file} cargo test --workspace --test faults \
             replay -- --nocapture\n  run again: JINDOU_SCENARIO={name} JINDOU_SEED={seed} cargo test \
             --workspace --test faults campaign -- --nocapture"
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

/// Repeats a scenario for `time`, or runs one brief round if that is zero. An error lists the
/// violations and how to reproduce them.
pub fn run_scenario(scenario: &Scenario, seed: u64, time: Duration) -> Result<(), String> {
    if scenario.network_faults {
        with_network(|network| run_on(network, scenario, seed, time))
    } else {
        run_on(&Network::Loopback, scenario, seed, time)
    }
}

fn run_on(network: &Network, scenario: &Scenario, seed: u64, time: Duration) -> Result<(), String> {
    println!("{}, seed {seed}", scenario.name);
    let (mut environment, is_brief) =
        ([ENVIRONMENT, scenario.environment].concat(), time.is_zero());
    if is_brief {
        environment.extend(SHARED_MACHINE);
        // Enough for each shard of four nodes to lead one.
        environment.push(("WK_CLUSTER_GROUPCOUNT", "8"));
    } else {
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
    let Scenario { nodes, volume_size, zone_size, .. } = *scenario;
    let mut cluster = Cluster::start(network, nodes, &environment, volume_size, zone_size);
    run_workload(&mut cluster, scenario, seed, time, "").map(drop)
}

/// Like [`run_scenario`], on a running cluster. Each run on one cluster needs its own `suffix`.
pub fn run_workload(
    cluster: &mut Cluster<'_>,
    scenario: &Scenario,
    seed: u64,
    time: Duration,
    suffix: &str,
) -> Result<History, String> {
    let (mut rng, is_brief) = (SeededRng::seeded(seed), time.is_zero());
    let mut features = features(!is_brief, !scenario.network_faults);
    features.retain(|feature| !scenario.loses_writes || feature.allows_lost_writes());
    let world = World::start(
        cluster.shared_endpoints(),
        plan(default_rate(), features, seed, suffix),
        seed,
    );
    let artifacts = RunArtifacts::new(&world, scenario.name, seed);
    eventually("the first acknowledgements", || (world.acked() >= WARMUP_ACKS).then_some(()));
    let start = Instant::now();
    loop {
        let mut run = Run { cluster, world: Arc::clone(&world), rng: &mut rng, is_brief };
        (scenario.round)(&mut run);
        run.wait_after_round();
        if !scenario.repeats || start.elapsed() >= time {
            break;
        }
    }
    let stopped = Instant::now();
    let history = world.settle(is_brief);
    println!("  settled in {:.1?}", stopped.elapsed());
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
        return Ok(history);
    }
    let (summary, logs) = (summary(&violations), cluster.keep().join(" "));
    Err(format!("{}: {summary}\n  nodes: {logs}\n  history: {}", scenario.name, artifacts.save()))
}
