//! Benchmarks of a three-node cluster on loopback: load, failover and idle cost.
//!
//! `JINDOU_FIGURES=3 cargo test --release --test faults benchmarks -- --nocapture` reports the
//! medians of three rounds, each on fresh nodes. `JINDOU_FIGURES_NODES` sets the node count.
//! Without `JINDOU_FIGURES`, one short measurement checks that the report is still understood.

use std::{
    collections::BTreeMap,
    fs,
    process::Command,
    thread,
    time::{Duration, Instant},
};

use jindou_testkit::{
    SeededRng,
    client::{Channel, Client, Login, SUCCESS, Transport},
    env_number, eventually,
    node::Node,
    server_binary,
};
use nix::sys::signal::Signal;
use serde_json::Value;

use crate::{
    cluster::Cluster,
    net::{Network, with_network},
    runner::{RunArtifacts, WARMUP_ACKS},
    workload::{World, plan},
};
use jindou_history::{Gaps, History, Kind, Outcome, check, gaps, summary};

/// Channels of the idle cluster.
const STORED: usize = 100_000;
/// How long an idle cluster is measured, after settling for the same time.
const IDLE: Duration = Duration::from_secs(30);

/// Each metric's name and its value in every round.
#[derive(Default)]
struct Table(Vec<(String, Vec<f64>)>);

impl Table {
    fn add(&mut self, name: &str, value: f64) {
        println!("  {name}: {value:.2}");
        match self.0.iter_mut().find(|(row, _)| row == name) {
            Some((_, values)) => values.push(value),
            None => self.0.push((name.to_owned(), vec![value])),
        }
    }

    fn print(&self) {
        println!("\n| metric | median | all |\n|---|---|---|");
        for (name, values) in &self.0 {
            let mut sorted = values.clone();
            sorted.sort_by(f64::total_cmp);
            let all: Vec<_> = values.iter().map(|value| format!("{value:.2}")).collect();
            println!("| {name} | {:.2} | {} |", sorted[sorted.len() / 2], all.join(", "));
        }
    }
}

#[test]
fn measure_cluster() {
    let mut table = Table::default();
    let Some(rounds) = env_number("JINDOU_FIGURES") else {
        // It ends after a count, because one slow fsync can outlast a short duration.
        send(&mut table, 1, "short", "send -n 1 -k 1 --warmup 0s --messages 20 --duration 60s");
        for (name, values) in &table.0 {
            assert_eq!(values[0] > 0.0, !name.ends_with("violations"), "{name}: {values:?}");
        }
        return;
    };
    let nodes = env_number("JINDOU_FIGURES_NODES").unwrap_or(3) as usize;
    let only = std::env::var("JINDOU_FIGURES_ROWS").unwrap_or_default();
    let wanted = |row: &str| only.is_empty() || only.split(',').any(|one| one == row);
    for round in 1..=rounds {
        println!("round {round} of {rounds}");
        if wanted("load") {
            load(&mut table, nodes);
        }
        for (row, kind) in [("kill", Kind::Kill), ("stop", Kind::Stop), ("pause", Kind::Pause)] {
            if wanted(row) && nodes > 1 {
                failover(&mut table, &Network::Loopback, nodes, kind, round);
            }
        }
        if wanted("cut") && nodes > 1 {
            with_network(|network| failover(&mut table, network, nodes, Kind::Cut, round));
        }
        if wanted("idle") {
            idle(&mut table, nodes);
        }
    }
    table.print();
}

/// Runs the load generator against a cluster and returns its report.
fn bench(cluster: &Cluster<'_>, args: &str) -> Value {
    let report = tempfile::NamedTempFile::new().unwrap();
    let endpoints = cluster.endpoints();
    let targets: Vec<_> = endpoints.iter().map(|endpoint| endpoint.tcp.as_str()).collect();
    let mut command = Command::new(server_binary());
    command.arg("bench").args(args.split(' '));
    command.args(["--target", &format!("tcp://{}", targets.join(","))]);
    command.args(["--http", &format!("http://{}", endpoints[0].http)]);
    for node in cluster.iter() {
        command.args(["--pid", &node.pid().to_string()]);
    }
    command.arg("--json").arg(report.path());
    let output = command.output().unwrap();
    if !output.status.success() {
        let (out, err) = (&output.stdout, &output.stderr);
        println!("{}{}", String::from_utf8_lossy(out), String::from_utf8_lossy(err));
    }
    serde_json::from_slice(&fs::read(report.path()).unwrap()).unwrap_or_default()
}

/// Measures several send workloads and the connection rate.
fn load(table: &mut Table, nodes: usize) {
    let rows = [
        ("one in flight", "send -n 1 -k 1 --prefix one --warmup 2s --duration 8s"),
        (
            "200/s",
            "send -n 100 --rate 200 --arrivals poisson --prefix rate --warmup 2s --duration 10s",
        ),
        ("200 x 4", "send -n 200 -k 4 --prefix flood --warmup 3s --duration 8s"),
        (
            "5000/s",
            "send -n 200 --rate 5000 --arrivals poisson --prefix open --warmup 3s --duration 8s",
        ),
    ];
    for (name, args) in rows {
        send(table, nodes, name, args);
    }
    let cluster = Cluster::start(&Network::Loopback, nodes, &[], None);
    let report = bench(&cluster, "idle -n 6000 --dials 64 --hold 1s");
    table.add("connects/s", report["connect"]["per_s"].as_f64().unwrap_or(f64::NAN));
}

/// Measures one send workload on a new cluster.
fn send(table: &mut Table, nodes: usize, name: &str, args: &str) {
    let cluster = Cluster::start(&Network::Loopback, nodes, &[], None);
    let report = bench(&cluster, args);
    let number = |value: &Value| value.as_f64().unwrap_or(f64::NAN);
    let processes = report["processes"].as_array().into_iter().flatten();
    let cpu: f64 = processes.map(|process| number(&process["cpu_s"])).sum();
    let acked = number(&report["acked"]);
    table.add(&format!("{name}: acked/s"), number(&report["acked_per_s"]));
    table.add(&format!("{name}: p50 ms"), number(&report["sendack"]["p50_us"]) / 1000.0);
    table.add(&format!("{name}: p99 ms"), number(&report["sendack"]["p99_us"]) / 1000.0);
    table.add(&format!("{name}: CPU of all nodes, µs per send"), cpu * 1e6 / acked);
    let failures = report["failures"].as_array().map_or(1, Vec::len);
    table.add(&format!("{name}: guarantee violations"), failures as f64);
}

/// Kills, stops, pauses or partitions one node under 100 sends/s over 50 channels, then restores
/// it. For faults that leave connections open, clients use the other nodes, because detecting an
/// unresponsive node is up to the app.
fn failover(table: &mut Table, network: &Network, nodes: usize, kind: Kind, round: u64) {
    let seed = env_number("JINDOU_SEED").unwrap_or_default() + round;
    let mut rng = SeededRng::seeded(seed);
    let mut cluster = Cluster::start(network, nodes, &[], None);
    let victim = rng.between(0, nodes as u64) as usize;
    let endpoints = cluster.shared_endpoints();
    if matches!(kind, Kind::Pause | Kind::Cut) {
        endpoints.write().unwrap().remove(victim);
    }
    let world = World::start(endpoints, plan(100, Vec::new(), seed), seed);
    let keep = RunArtifacts::new(&world, &format!("benchmark-{kind:?}"), seed);
    eventually("the first acknowledgements", || (world.acked() >= 5 * WARMUP_ACKS).then_some(()));
    let stranded =
        (kind == Kind::Cut).then(|| Client::connect(&cluster[victim], "stranded", Transport::Tcp));
    let fault = world.fault(kind, vec![cluster.id(victim)], true);
    match kind {
        Kind::Stop => {
            let took = cluster.stop(victim);
            table.add("stop: time to exit, s", took.as_secs_f64());
        }
        Kind::Pause => cluster[victim].signal(Signal::SIGSTOP),
        Kind::Cut => cluster.set_isolated(victim, true),
        _ => cluster[victim].kill(),
    }
    if let Some(mut client) = stranded {
        let start = Instant::now();
        client.closed();
        table.add("Cut: time to disconnect its clients, ms", start.elapsed().as_secs_f64() * 1e3);
    }
    if kind != Kind::Stop {
        // Keep the node down for longer than a failover takes.
        thread::sleep(Duration::from_secs(10));
    }
    let start = Instant::now();
    match kind {
        Kind::Pause => cluster[victim].signal(Signal::SIGCONT),
        Kind::Cut => cluster.heal(),
        _ => cluster[victim].launch(),
    }
    cluster[victim].wait_ready();
    table.add(&format!("{kind:?}: time to serve again, s"), start.elapsed().as_secs_f64());
    thread::sleep(Duration::from_secs(5));
    world.healed(fault);
    let history = world.settle(false);
    let Gaps { p50, p99, max, .. } = gaps(&history)[0];
    for (name, gap) in [("p50", p50), ("p99", p99), ("max", max)] {
        let name = format!("{kind:?}: longest acknowledgement gap, {name}, ms");
        table.add(&name, gap.as_secs_f64() * 1000.0);
    }
    let (once, twice) = failed(&history);
    table.add(&format!("{kind:?}: sends that failed once, %"), once);
    table.add(&format!("{kind:?}: sends that failed again, %"), twice);
    let violations = check(&history);
    table.add(&format!("{kind:?}: guarantee violations"), violations.len() as f64);
    if !violations.is_empty() {
        println!("{}", summary(&violations));
        println!("history: {}", keep.save());
    }
}

/// The percentages of messages that failed at least once, and at least twice, during the fault.
fn failed(history: &History) -> (f64, f64) {
    let fault = &history.faults[0];
    let mut messages: BTreeMap<(&str, &str), (u64, u64)> = BTreeMap::new();
    for attempt in &history.attempts {
        let key = (attempt.sender.as_str(), attempt.client_msg_no.as_str());
        let (wanted, failed) = messages.entry(key).or_default();
        *wanted = attempt.wanted;
        *failed += u64::from(!matches!(attempt.outcome, Outcome::Acked { .. }));
    }
    let during = |wanted: u64| wanted >= fault.start && wanted <= fault.end;
    let during: Vec<_> = messages.values().filter(|(wanted, _)| during(*wanted)).collect();
    let share = |least: u64| {
        let count = during.iter().filter(|(_, failed)| *failed >= least).count();
        100.0 * count as f64 / during.len().max(1) as f64
    };
    (share(1), share(2))
}

/// Measures a cluster with many stored channels and no clients.
fn idle(table: &mut Table, nodes: usize) {
    let cluster = Cluster::start(&Network::Loopback, nodes, &[], None);
    let endpoints = cluster.endpoints();
    let writers: Vec<_> = (0..nodes)
        .map(|index| {
            let endpoint = endpoints[index].clone();
            thread::spawn(move || {
                let login = Login::new(&format!("filler-{index}"), Transport::Tcp);
                let mut client = Client::login_at(&endpoint.tcp, &endpoint.ws, &login).unwrap();
                let all: Vec<usize> = (index..STORED).step_by(nodes).collect();
                for some in all.chunks(200) {
                    let (seqs, frames): (Vec<_>, Vec<_>) = some
                        .iter()
                        .map(|n| client.frame(&Channel::person(&format!("p{n}")), "1", b"hello"))
                        .unzip();
                    client.write(&frames).unwrap();
                    for seq in seqs {
                        assert_eq!(client.ack(seq).reason, SUCCESS);
                    }
                }
            })
        })
        .collect();
    for writer in writers {
        writer.join().unwrap();
    }
    thread::sleep(IDLE);
    let pids: Vec<_> = cluster.iter().map(Node::pid).collect();
    let before: Vec<_> = pids.iter().map(|pid| cpu(*pid)).collect();
    thread::sleep(IDLE);
    for (pid, before) in pids.iter().zip(before) {
        let used = (cpu(*pid) - before) / IDLE.as_secs_f64();
        table.add("idle, 100,000 channels: % of a core per node", used * 100.0);
        table.add("idle, 100,000 channels: MB per node", resident(*pid));
    }
}

/// CPU seconds of a process so far.
fn cpu(pid: u32) -> f64 {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).unwrap();
    let nanos = threads.map(|thread| {
        let line = fs::read_to_string(thread.unwrap().path().join("schedstat"));
        let line = line.unwrap_or_default();
        line.split(' ').next().and_then(|ns| ns.parse::<f64>().ok()).unwrap_or(0.0)
    });
    nanos.sum::<f64>() / 1e9
}

/// Resident memory of a process, MB.
fn resident(pid: u32) -> f64 {
    let text = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = text.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
    line.trim().split(' ').next().unwrap().parse::<f64>().unwrap() / 1024.0
}
