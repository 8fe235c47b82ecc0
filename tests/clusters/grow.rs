//! Growing a single node to three, using only the environment variables in WuKongIM's deployment
//! guide.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::json;

use crate::machines::{Machines, Written};
use crate::support::api::Api;
use crate::support::node::Node;
use crate::support::{client::Channel, eventually, variable};

/// Sends messages until stopped, and returns the longest gap between successes.
fn longest_refusal(api: &Api, is_over: &AtomicBool) -> Duration {
    let api = api.clone().within(Duration::from_secs(5));
    let (to, mut last, mut longest) = (Channel::person("bob"), Instant::now(), Duration::ZERO);
    for number in 0.. {
        let body = Api::message("ann", &to, &format!("probe{number}"), b"are you there?");
        if api.ask("/message/send", &body).is_ok() {
            longest = longest.max(last.elapsed());
            last = Instant::now();
        }
        if is_over.load(Ordering::Relaxed) {
            break;
        }
        thread::sleep(Duration::from_millis(5));
    }
    longest
}

#[test]
fn one_node_with_data_becomes_three_whoever_starts_first() {
    let mut machines = Machines::new(3);
    machines.0[0].launch();
    machines.0[0].wait_ready();
    let mut written = Written::default();
    let count = variable("JINDOU_MESSAGES").and_then(|count| usize::try_from(count).ok());
    written.write(&machines.0[0], count.unwrap_or(240));
    machines.0[0].terminate();

    machines.list(&[0, 1, 2]);
    for place in [1, 2] {
        machines.0[place].launch();
    }
    machines.await_word(1, "waiting for node 1");
    machines.0[0].launch();
    machines.0[0].wait_ready();
    let (begin, is_over, api) = (Instant::now(), AtomicBool::new(false), machines.0[0].api());
    let (grown, refused) = thread::scope(|scope| {
        let refused = scope.spawn(|| longest_refusal(&api, &is_over));
        machines.wait_all();
        machines.await_copies(2, 3);
        let grown = begin.elapsed();
        is_over.store(true, Ordering::Relaxed);
        (grown, refused.join().unwrap())
    });
    println!(
        "{}",
        json!({"messages": written.count(), "grown_s": grown.as_secs_f64(), "refused_s": refused.as_secs_f64()})
    );
    written.write(&machines.0[1], 24);
    machines.0.iter().for_each(|node| written.check(node));
    // The data is fully replicated: the two new nodes serve without the first.
    machines.0[0].kill();
    written.write(&machines.0[1], 24);
    written.check(&machines.0[2]);
}

#[test]
fn a_node_that_was_called_otherwise_says_what_to_write_in_the_list() {
    let mut node = Node::start();
    node.terminate();
    node.set("WK_CLUSTER_NODEID", "1");
    node.set("WK_CLUSTER_INITNODES", &format!("1@{} 2@127.0.0.1:1", node.cluster()));
    node.launch();
    assert!(!node.ended().success());
    let log = node.log();
    assert!(log.contains("WK_CLUSTER_NODEID=1001") && log.contains("1001@"), "{log}");
}

#[test]
fn a_node_that_has_lost_its_disk_begins_no_cluster_beside_its_own() {
    let mut machines = Machines::new(3);
    machines.0[0].launch();
    machines.0[0].wait_ready();
    let first = machines.member(0);
    for node in &mut machines.0[1..] {
        node.set("WK_CLUSTER_SEED", &first);
        node.launch();
        node.wait_ready();
    }
    let mut written = Written::default();
    written.write(&machines.0[1], 24);
    machines.await_copies(1, 3);
    machines.0[0].kill();
    machines.0[0].wipe();
    // It has no configured peers.
    machines.0[0].launch();
    machines.await_word(0, "lists this node as a member of its cluster");
    // With a seed it rejoins and recovers all data.
    machines.0[0].kill();
    let seed = machines.member(1);
    machines.0[0].set("WK_CLUSTER_SEED", &seed);
    machines.0[0].launch();
    machines.0[0].wait_ready();
    machines.await_copies(0, 3);
    machines.0.iter().for_each(|node| written.check(node));
}

/// Nothing is replicated yet, so it holds the only copy.
#[test]
fn a_node_that_dies_as_soon_as_another_has_joined_goes_on() {
    let mut machines = Machines::new(2);
    machines.0[0].launch();
    machines.0[0].wait_ready();
    let mut written = Written::default();
    written.write(&machines.0[0], 24);
    machines.0[0].terminate();
    machines.list(&[0, 1]);
    machines.0.iter_mut().for_each(Node::launch);
    eventually("a second node", || machines.0[0].log().contains("node is joining").then_some(()));
    machines.0[0].kill();
    machines.0[0].launch();
    machines.wait_all();
    written.check(&machines.0[0]);
}

/// For example, a cluster bootstrapped by an earlier release or on larger machines.
#[test]
fn who_joins_a_cluster_takes_over_among_how_many_groups_its_slots_are_shared() {
    let mut machines = Machines::new(3);
    machines.0[0].set("WK_CLUSTER_GROUPCOUNT", "64");
    machines.0[0].launch();
    machines.0[0].wait_ready();
    let mut written = Written::default();
    written.write(&machines.0[0], 48);
    let first = machines.member(0);
    for node in &mut machines.0[1..] {
        node.set("WK_CLUSTER_SEED", &first);
        node.launch();
    }
    machines.wait_all();
    machines.await_groups(65);
    machines.await_copies(1, 3);
    machines.0[0].kill();
    written.write(&machines.0[1], 24);
    written.check(&machines.0[2]);
}
