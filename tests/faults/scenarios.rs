//! Fault scenarios. Each defines one round, which a run repeats until its time is up.

use std::time::Duration;

use crate::{net::Impairment, outages, runner::Run, volumes, workload::KEEPALIVE_TIMEOUT};
use jindou_history::Kind;
use nix::sys::signal::Signal;

/// A fault scenario.
pub struct Scenario {
    pub name: &'static str,
    /// The initial node count.
    pub nodes: usize,
    /// Whether it injects network faults, which requires namespaces.
    pub network_faults: bool,
    /// Whether it injects disk errors, which requires a preloaded shim.
    pub disk_faults: bool,
    /// Each node gets a file system of this size, which requires root.
    pub volume_size: Option<u64>,
    /// Additional settings of every node.
    pub environment: &'static [(&'static str, &'static str)],
    /// If set, this many consecutive nodes share a `cluster.zone`.
    pub zone_size: Option<usize>,
    /// Whether acknowledged writes may be lost, which only some features' checks allow for.
    pub loses_writes: bool,
    /// Whether one run can hold several rounds.
    pub repeats: bool,
    pub round: fn(&mut Run<'_, '_>),
}

impl Scenario {
    const fn new(name: &'static str, nodes: usize, round: fn(&mut Run<'_, '_>)) -> Self {
        Self {
            name,
            nodes,
            network_faults: false,
            disk_faults: false,
            volume_size: None,
            environment: &[],
            zone_size: None,
            loses_writes: false,
            repeats: true,
            round,
        }
    }

    const fn with_network_faults(self) -> Self {
        Self { network_faults: true, ..self }
    }

    const fn with_disk_faults(self) -> Self {
        Self { disk_faults: true, ..self }
    }

    const fn on_volumes(self) -> Self {
        Self { volume_size: Some(1 << 30), ..self }
    }

    const fn with(self, environment: &'static [(&'static str, &'static str)]) -> Self {
        Self { environment, ..self }
    }

    const fn in_three_zones(self) -> Self {
        Self { zone_size: Some(self.nodes / 3), ..self }
    }

    const fn losing_writes(self) -> Self {
        Self { loses_writes: true, ..self }
    }

    const fn once(self) -> Self {
        Self { repeats: false, ..self }
    }
}

const THREE_REPLICAS: &[(&str, &str)] = &[("WK_CLUSTER_SLOTREPLICACOUNT", "3")];
const PROMPT_HEALING: &[(&str, &str)] = &[("WK_CLUSTER_HEALAFTER", "10s")];

/// Every scenario, by name.
pub const ALL: &[Scenario] = &[
    Scenario::new("quiet", 3, quiet),
    Scenario::new("kill_alone", 1, kill_all),
    Scenario::new("kill_one", 3, kill_one),
    Scenario::new("kill_each", 3, kill_each),
    Scenario::new("kill_all", 3, kill_all),
    Scenario::new("vanish", 3, vanish).with_network_faults(),
    Scenario::new("pause", 3, pause),
    Scenario::new("cut_minority", 3, cut_minority).with_network_faults(),
    Scenario::new("cut_majority", 3, cut_majority).with_network_faults(),
    Scenario::new("cut_one_way", 3, cut_one_way).with_network_faults(),
    Scenario::new("flapping", 3, flapping).with_network_faults(),
    Scenario::new("slow", 3, slow).with_network_faults(),
    Scenario::new("wipe", 3, wipe),
    Scenario::new("failed_fsync", 3, failed_fsync).with_disk_faults(),
    Scenario::new("full_disk", 3, full_disk).with_disk_faults(),
    Scenario::new("damaged_log", 3, corrupt_log),
    Scenario::new("truncated_log", 3, truncated_log),
    Scenario::new("late_fsync", 3, late_fsync).with_disk_faults(),
    Scenario::new("late_fsync_alone", 1, late_fsync).with_disk_faults(),
    Scenario::new("rolling_restart", 3, rolling_restart),
    Scenario::new("hung_disk", 3, volumes::hung_disk).on_volumes(),
    Scenario::new("slow_disk", 3, volumes::slow_disk).on_volumes(),
    Scenario::new("one_disk_fills", 3, volumes::one_disk_fills).on_volumes(),
    Scenario::new("all_disks_fill", 3, volumes::all_disks_fill).on_volumes(),
    Scenario::new("stop_all", 3, stop_all),
    Scenario::new("join", 3, join).once(),
    Scenario::new("grow", 1, grow).once(),
    Scenario::new("kill_two_of_five", 5, kill_two_of_five),
    Scenario::new("lose_zone", 6, outages::lose_zone).in_three_zones().with(THREE_REPLICAS),
    Scenario::new("lose_zone_of_nine", 9, outages::lose_zone).in_three_zones(),
    Scenario::new("lose_node", 4, outages::lose_node).with(PROMPT_HEALING).once(),
    Scenario::new("lose_node_of_six", 6, outages::lose_node).with(PROMPT_HEALING).once(),
    Scenario::new("lose_quorum", 5, outages::lose_quorum).with(THREE_REPLICAS),
    Scenario::new("recover", 4, outages::force_recovery).losing_writes().once(),
    Scenario::new("recover_seven", 7, outages::force_recovery).losing_writes().once(),
];

/// Rounds of several scenarios on one cluster, whose setup and final checks cost more than a fault.
const SEQUENCES: &[Scenario] = &[
    Scenario::new("partitions", 3, |run| sequence(run, &[cut_minority, cut_one_way, cut_majority]))
        .with_network_faults(),
    Scenario::new("disk_errors", 3, |run| sequence(run, &[failed_fsync, corrupt_log]))
        .with_disk_faults(),
    Scenario::new("disk_stalls", 3, |run| sequence(run, &[volumes::slow_disk, volumes::hung_disk]))
        .on_volumes()
        .once(),
    Scenario::new("restart_and_join", 3, |run| sequence(run, &[rolling_restart, join])).once(),
    Scenario::new("restart_and_heal", 4, outages::restart_and_heal).with(PROMPT_HEALING).once(),
];

fn sequence(run: &mut Run<'_, '_>, rounds: &[fn(&mut Run<'_, '_>)]) {
    for (index, round) in rounds.iter().enumerate() {
        if index > 0 {
            run.wait_between_faults();
        }
        round(run);
    }
}

/// The scenario or sequence with this name.
pub fn named(name: &str) -> &'static Scenario {
    let found = ALL.iter().chain(SEQUENCES).find(|scenario| scenario.name == name);
    found.unwrap_or_else(|| panic!("no scenario {name}"))
}

/// The baseline, without faults.
fn quiet(run: &mut Run<'_, '_>) {
    run.wait_between_faults();
}

fn kill_one(run: &mut Run<'_, '_>) {
    let victim = run.random_node();
    kill(run, &[victim], true);
}

fn kill_each(run: &mut Run<'_, '_>) {
    for victim in run.shuffled_nodes() {
        kill(run, &[victim], true);
        run.wait_between_faults();
    }
}

/// The cluster recovers automatically, in any restart order.
fn kill_all(run: &mut Run<'_, '_>) {
    let all = run.shuffled_nodes();
    kill(run, &all, false);
}

fn kill_two_of_five(run: &mut Run<'_, '_>) {
    let victims = run.shuffled_nodes();
    kill(run, &victims[..2], true);
}

pub fn kill(run: &mut Run<'_, '_>, victims: &[usize], quorum: bool) {
    let fault = run.fault(Kind::Kill, victims, quorum);
    for victim in victims {
        run.cluster[*victim].kill();
    }
    run.wait_past_failover();
    for victim in victims {
        run.cluster[*victim].launch();
    }
    for victim in victims {
        run.cluster[*victim].wait_ready();
    }
    run.world.healed(fault);
}

/// A host disappears without closing its connections.
fn vanish(run: &mut Run<'_, '_>) {
    let victim = run.random_node();
    let fault = run.fault(Kind::Vanish, &[victim], true);
    run.cluster.set_unplugged(victim, true);
    run.cluster[victim].kill();
    // Wait until its clients time out.
    let dead = KEEPALIVE_TIMEOUT.as_millis() as u64;
    run.wait(dead + 1000, dead + 6000);
    run.cluster.set_unplugged(victim, false);
    run.cluster[victim].restart();
    run.world.healed(fault);
}

/// A node freezes with its connections open, then resumes.
fn pause(run: &mut Run<'_, '_>) {
    let victim = run.random_node();
    let fault = run.fault(Kind::Pause, &[victim], true);
    run.cluster[victim].signal(Signal::SIGSTOP);
    // Usually long enough for its clients to fail over.
    let dead = KEEPALIVE_TIMEOUT.as_millis() as u64;
    run.wait(dead - 1000, dead + 6000);
    run.cluster[victim].signal(Signal::SIGCONT);
    run.world.healed(fault);
}

fn cut_minority(run: &mut Run<'_, '_>) {
    let victim = run.random_node();
    let fault = run.fault(Kind::Cut, &[victim], true);
    run.cluster.set_isolated(victim, true);
    run.wait(4000, 12_000);
    run.cluster.heal();
    run.world.healed(fault);
}

/// Partitions every node from all others, so no write may be acknowledged.
fn cut_majority(run: &mut Run<'_, '_>) {
    let all = run.shuffled_nodes();
    let fault = run.fault(Kind::Cut, &all, false);
    for index in all {
        run.cluster.set_isolated(index, true);
    }
    run.wait(4000, 10_000);
    run.cluster.heal();
    run.world.healed(fault);
}

/// An asymmetric partition: a node can receive but not send, or the reverse.
fn cut_one_way(run: &mut Run<'_, '_>) {
    let victim = run.random_node();
    let is_inbound_cut = run.rng.between(0, 2) == 0;
    let fault = run.fault(Kind::Cut, &[victim], true);
    let impairment = Impairment { cut: true, ..Impairment::default() };
    for other in (0..run.cluster.len()).filter(|other| *other != victim) {
        let (from, to) = if is_inbound_cut { (other, victim) } else { (victim, other) };
        run.cluster.set_impairment(from, to, impairment);
    }
    run.wait(4000, 10_000);
    run.cluster.heal();
    run.world.healed(fault);
}

fn flapping(run: &mut Run<'_, '_>) {
    let victim = run.random_node();
    let fault = run.fault(Kind::Flap, &[victim], true);
    for _ in 0..run.rng.between(4, 9) {
        run.cluster.set_isolated(victim, true);
        run.wait(200, 1800);
        run.cluster.set_isolated(victim, false);
        run.wait(100, 1200);
    }
    run.cluster.heal();
    run.world.healed(fault);
}

fn slow(run: &mut Run<'_, '_>) {
    let all: Vec<_> = (0..run.cluster.len()).collect();
    let fault = run.fault(Kind::Slow, &all, true);
    for from in &all {
        for to in all.iter().filter(|to| *to != from) {
            let impairment = Impairment {
                cut: false,
                delay: Duration::from_millis(run.rng.between(5, 60)),
                jitter: Duration::from_millis(run.rng.between(0, 40)),
                loss: u32::try_from(run.rng.between(0, 30)).unwrap(),
            };
            run.cluster.set_impairment(*from, *to, impairment);
        }
    }
    run.wait(6000, 12_000);
    run.cluster.heal();
    run.world.healed(fault);
}

/// A node loses its disk and rejoins empty. Then another is killed, so that the quorum depends on
/// it.
fn wipe(run: &mut Run<'_, '_>) {
    let order = run.shuffled_nodes();
    let victim = order[0];
    let fault = run.fault(Kind::Wipe, &[victim], true);
    run.cluster[victim].kill();
    run.wait(500, 4000);
    run.cluster[victim].wipe();
    run.cluster[victim].restart();
    heal_by_rebalancing(run, fault);
    run.wait_between_faults();
    kill(run, &order[1..2], true);
}

fn failed_fsync(run: &mut Run<'_, '_>) {
    inject_disk_error(run, "fsync 5 /data/log/");
}

fn full_disk(run: &mut Run<'_, '_>) {
    inject_disk_error(run, "write 28 /data/");
}

/// Injects a disk error. The node exits, then restarts on a healthy disk.
fn inject_disk_error(run: &mut Run<'_, '_>, error: &str) {
    let victim = run.random_node();
    let fault = run.fault(Kind::Kill, &[victim], run.cluster.len() > 1);
    run.cluster.set_disk_fault(victim, Some(error));
    run.cluster.await_fatal_exit(victim, "storage failed");
    run.wait_past_failover();
    run.cluster.set_disk_fault(victim, None);
    run.cluster[victim].restart();
    run.world.healed(fault);
}

/// A node detects log corruption and fails to start. The others keep serving, and readmit it once
/// it is wiped.
fn corrupt_log(run: &mut Run<'_, '_>) {
    let victim = run.random_node();
    let fault = run.fault(Kind::Wipe, &[victim], true);
    run.cluster[victim].kill();
    run.cluster.corrupt_log(victim);
    run.cluster[victim].launch();
    run.cluster.await_fatal_exit(victim, "is corrupt");
    run.wait(500, 3000);
    run.cluster[victim].wipe();
    run.cluster[victim].restart();
    heal_by_rebalancing(run, fault);
}

/// A node's log loses its tail, by truncation or zeroing. It fails to start and is repaired. Then
/// another node is killed, so that the quorum depends on it.
fn truncated_log(run: &mut Run<'_, '_>) {
    let order = run.shuffled_nodes();
    let victim = order[0];
    let fault = run.fault(Kind::Wipe, &[victim], true);
    run.cluster[victim].kill();
    run.cluster.truncate_log(victim, run.rng.between(0, 2) == 0);
    run.cluster[victim].launch();
    run.cluster.await_fatal_exit(victim, "is corrupt");
    run.cluster.repair(victim);
    run.cluster[victim].restart();
    heal_by_rebalancing(run, fault);
    run.wait_between_faults();
    kill(run, &order[1..2], true);
}

/// A journal fsync hangs, fails once and loses its data.
fn late_fsync(run: &mut Run<'_, '_>) {
    let database = if run.rng.between(0, 2) == 0 { "log" } else { "state" };
    inject_disk_error(run, &format!("late 5 /data/{database}/ *"));
}

fn rolling_restart(run: &mut Run<'_, '_>) {
    for index in run.shuffled_nodes() {
        let fault = run.fault(Kind::Stop, &[index], true);
        let took = run.cluster.stop(index);
        println!("         it stopped within {took:.1?}");
        run.cluster[index].restart();
        run.world.healed(fault);
        run.wait_between_faults();
    }
}

fn stop_all(run: &mut Run<'_, '_>) {
    let all = run.shuffled_nodes();
    let fault = run.fault(Kind::Stop, &all, false);
    for index in &all {
        run.cluster.stop(*index);
    }
    for index in &all {
        run.cluster[*index].launch();
    }
    for index in all {
        run.cluster[index].wait_ready();
    }
    run.world.healed(fault);
}

fn join(run: &mut Run<'_, '_>) {
    grow_by_one(run);
}

/// One node grows to three, and the cluster then survives losing the first.
fn grow(run: &mut Run<'_, '_>) {
    grow_by_one(run);
    run.wait_between_faults();
    grow_by_one(run);
    run.wait_between_faults();
    kill(run, &[0], true);
}

fn grow_by_one(run: &mut Run<'_, '_>) {
    let index = run.cluster.len();
    let fault = run.fault(Kind::Join, &[index], true);
    run.cluster.join();
    heal_by_rebalancing(run, fault);
}

/// Ends a fault once replicas and leaders are balanced again (G14).
pub fn heal_by_rebalancing(run: &mut Run<'_, '_>, fault: usize) {
    let distribution = run.cluster.await_balance();
    run.world.healed(fault);
    run.world.record_distribution(distribution);
}
