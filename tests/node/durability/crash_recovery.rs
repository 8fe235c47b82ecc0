//! G1 to G7 across crashes. Writers use every transport while the node is repeatedly killed at
//! random times and restarted; the whole history is then checked.
//!
//! `JINDOU_ROUNDS` sets the number of kills (5 by default, at least 25 before a release).

use std::{
    fs,
    sync::{Arc, RwLock},
    time::Duration,
};

use crate::{
    durability::workload::{Ingress, Workload, run_with_kills},
    shim,
};
use jindou_history::assert_holds;
use jindou_testkit::{
    SeededRng, client::Transport, env_number, eventually, node::Node, volume::Volume,
};

#[test]
fn g1_to_g7_survive_random_kills() {
    let rng = SeededRng::new("durability::crash_recovery::g1_to_g7_survive_random_kills");
    let rounds = env_number("JINDOU_ROUNDS").unwrap_or(5);
    run_with_kills(rng, Node::start(), rounds, |_| {});
}

/// The page cache survives SIGKILL, so `shim/lossy.c` discards writes that were not fsynced.
fn launch_with_shadow(node: &mut Node) {
    let (data, shadow) = (node.data(), node.dir().join("shadow"));
    fs::create_dir(&data).unwrap();
    fs::create_dir(&shadow).unwrap();
    node.set("LD_PRELOAD", shim::library("lossy").to_str().unwrap());
    node.set("JINDOU_SHIM_ROOT", data.to_str().unwrap());
    node.set("JINDOU_SHIM_SHADOW", shadow.to_str().unwrap());
    node.set("JINDOU_SHIM_FSYNC_US", "5000");
    // These markers are accurate when written, so they may safely reach the disk early.
    node.set("JINDOU_SHIM_EAGER", ".synced");
    node.launch();
    node.wait_ready();
}

#[test]
fn g1_to_g7_survive_power_failures() {
    let rng = SeededRng::new("durability::crash_recovery::g1_to_g7_survive_power_failures");
    let rounds = env_number("JINDOU_ROUNDS").unwrap_or(5);
    let mut node = Node::prepare(&[("WK_STORAGE_PARTITIONCOUNT", "2")]);
    launch_with_shadow(&mut node);
    run_with_kills(rng, node, rounds, |node| {
        // Keep only the data that survives a power failure.
        node.roll_back_to(&node.dir().join("shadow"));
    });
}

/// Slow enough to be the bottleneck even on a loaded machine.
const SLOW_IOPS: u32 = 20;

fn many_shards_on_a_volume(launch: fn(&mut Node)) -> (Arc<RwLock<Node>>, Volume) {
    let mut node = Node::prepare(&[
        ("WK_SHARDS", "16"),
        ("WK_DRIVER", "io_uring"),
        ("WK_STORAGE_PARTITIONCOUNT", "1"),
    ]);
    let volume = Volume::mount(node.dir(), 8 << 30);
    launch(&mut node);
    (Arc::new(RwLock::new(node)), volume)
}

/// Waits for at least `count` shared appends. Returns their number, and that of all log writes meanwhile.
fn await_shared(node: &RwLock<Node>, count: u64) -> (u64, u64) {
    let names = ["jindou_log_shared_appends_total", "jindou_log_fsyncs_total"];
    let counts = || names.map(|name| node.read().unwrap().metric(name));
    let before = counts();
    let after =
        eventually("shared appends", || Some(counts()).filter(|now| now[0] >= before[0] + count));
    (after[0] - before[0], after[1] - before[1])
}

#[test]
fn shared_commits_save_writes_as_root() {
    let mut rng = SeededRng::new("durability::crash_recovery::shared_commits_save_writes_as_root");
    let (node, volume) = many_shards_on_a_volume(|node| {
        node.launch();
        node.wait_ready();
    });
    let workload = Workload::new(Arc::clone(&node), &[Ingress::Http; 64]);
    let threads = workload.run(|| rng.fork());
    let throttle = volume.throttle(node.read().unwrap().pid(), SLOW_IOPS);
    await_shared(&node, 1);
    let (appends, writes) = await_shared(&node, 400);
    drop(throttle);
    workload.settle(threads);
    println!("{appends} appends in {writes} writes");
    assert!(4 * writes <= appends);
}

/// The power fails just after the shards have begun to share commits, or some time later.
#[test]
fn shared_commits_survive_power_failures_as_root() {
    let mut rng =
        SeededRng::new("durability::crash_recovery::shared_commits_survive_power_failures_as_root");
    let (node, volume) = many_shards_on_a_volume(launch_with_shadow);
    let workload = Workload::new(Arc::clone(&node), &[Ingress::Http; 64]);
    let threads = workload.run(|| rng.fork());
    for round in 0..env_number("JINDOU_ROUNDS").unwrap_or(2) {
        let _throttle = volume.throttle(node.read().unwrap().pid(), SLOW_IOPS);
        await_shared(&node, 1 + round % 2 * rng.between(50, 500));
        let mut node = node.write().unwrap();
        node.kill();
        node.roll_back_to(&node.dir().join("shadow"));
        node.restart();
    }
    workload.settle(threads);
    workload.read();
    assert_holds(&workload.history());
}

#[test]
fn g1_graceful_stop_is_lossless_and_timely() {
    let mut rng =
        SeededRng::new("durability::crash_recovery::g1_graceful_stop_is_lossless_and_timely");
    let node = Arc::new(RwLock::new(Node::start()));
    let endpoints = [Transport::Tcp, Transport::Ws, Transport::Json].map(Ingress::Client);
    let world = Workload::new(Arc::clone(&node), &[&endpoints[..], &[Ingress::Http]].concat());
    let threads = world.run(|| rng.fork());
    for _ in 0..2 {
        world.wait_for_acks(500);
        let mut node = node.write().unwrap();
        let (status, took) = node.terminate();
        assert!(status.success(), "SIGTERM: {status}");
        let limit = Duration::from_secs(if cfg!(debug_assertions) { 30 } else { 10 });
        assert!(took < limit, "SIGTERM took {took:?}");
        node.restart();
    }
    world.settle(threads);
    world.read();
    assert_holds(&world.history());
}
