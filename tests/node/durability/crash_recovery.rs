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
use jindou_testkit::{SeededRng, client::Transport, env_number, node::Node};

#[test]
fn g1_to_g7_survive_random_kills() {
    let rng = SeededRng::new("durability::crash_recovery::g1_to_g7_survive_random_kills");
    let rounds = env_number("JINDOU_ROUNDS").unwrap_or(5);
    run_with_kills(rng, Node::start(), rounds, |_| {});
}

/// The page cache survives SIGKILL, so `shim/lossy.c` discards writes that were not fsynced.
#[test]
fn g1_to_g7_survive_power_failures() {
    let rng = SeededRng::new("durability::crash_recovery::g1_to_g7_survive_power_failures");
    let rounds = env_number("JINDOU_ROUNDS").unwrap_or(5);
    let mut node = Node::prepare(&[("WK_STORAGE_PARTITIONCOUNT", "2")]);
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
    run_with_kills(rng, node, rounds, |node| {
        // Keep only the data that survives a power failure.
        node.roll_back_to(&node.dir().join("shadow"));
    });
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
