//! Cluster bootstrap, which must never happen next to existing data.

use std::time::Duration;

use crate::machines::{Machines, Written};
use crate::support::Dice;
use crate::support::node::Node;

#[test]
fn three_empty_nodes_begin_in_any_order_and_wait_for_the_last() {
    let mut machines = Machines::new(3);
    machines.list(&[0, 1, 2]);
    for place in [2, 0] {
        machines.0[place].launch();
    }
    let text = machines.await_word(0, "waiting for node 2 at");
    assert!(text.contains("take it out of the list"), "{text}");
    assert!(!machines.0[0].serves() && !machines.0[2].serves());
    machines.0[1].launch();
    machines.wait_all();
    let mut written = Written::default();
    written.write(&machines.0[1], 30);
    written.check(&machines.0[2]);
}

#[test]
fn machines_of_different_sizes_begin_as_one_cluster() {
    let mut machines = Machines::new(3);
    machines.list(&[0, 1, 2]);
    machines.0[1].set("WK_CLUSTER_GROUPCOUNT", "32");
    machines.launch_all();
    machines.await_groups(33);
    assert_eq!(machines.info(0)["slots"].as_array().unwrap().len(), 64);
    let mut written = Written::default();
    written.write(&machines.0[1], 48);
    written.check(&machines.0[2]);
}

#[test]
fn a_node_that_one_list_has_forgotten_is_in_when_the_list_is_right() {
    let mut machines = Machines::new(3);
    machines.list(&[0, 1, 2]);
    let short = format!("{} {}", machines.member(0), machines.member(1));
    machines.0[0].set("WK_CLUSTER_INITNODES", &short);
    machines.0.iter_mut().for_each(Node::launch);
    machines.await_word(0, "node 2 lists 1 2 3, this node 1 2");
    machines.await_word(2, "node 3 is not in the cluster.initNodes of node 1");
    machines.0[0].kill();
    machines.list(&[0, 1, 2]);
    machines.0[0].launch();
    machines.wait_all();
    assert_eq!(machines.info(2)["nodes"].as_array().unwrap().len(), 3);
}

#[test]
fn two_machines_that_come_back_empty_wait_for_the_third_and_hide_nothing() {
    let mut machines = Machines::start(3);
    let mut written = Written::default();
    written.write(&machines.0[0], 100);
    // Stop gracefully, so that node 3 has all the data too.
    for node in &mut machines.0 {
        assert!(node.terminate().0.success());
    }
    for place in [0, 1] {
        machines.0[place].wipe();
        machines.0[place].launch();
    }
    machines.await_word(0, "waiting for node 3");
    machines.0[2].launch();
    let text = machines.await_word(2, "nothing can be written until");
    assert!(text.contains("node 1 or 2 is back"), "{text}");
    assert!(machines.0.iter().all(|node| !node.serves()));

    // Two disks are permanently lost. Node 3 is recovered as a single node, and the others join it.
    let told = machines.operate(2, &["cluster", "recover", "3"]);
    let text = String::from_utf8_lossy(&told.stdout).into_owned();
    assert!(told.status.success() && text.contains("a cluster of its own now"), "{told:?}");
    machines.wait_all();
    // A restart must not repeat the recovery and evict the nodes that joined.
    machines.0[2].kill();
    machines.0[2].restart();
    machines.await_copies(0, 3);
    written.write(&machines.0[0], 20);
    machines.0.iter().for_each(|node| written.check(node));
}

/// Forced recovery after permanent quorum loss. The survivor, node 1, leads the metadata group.
#[test]
fn who_came_back_empty_to_a_lost_cluster_joins_the_new_one_when_emptied_again() {
    let mut machines = Machines::start(3);
    let mut written = Written::default();
    written.write(&machines.0[0], 48);
    machines.0[1..].iter_mut().for_each(Node::kill);
    for node in &mut machines.0[1..] {
        node.wipe();
        node.launch();
    }
    for place in [1, 2] {
        machines.await_word(place, "replicas here began with nothing");
    }
    machines.0[1..].iter_mut().for_each(Node::kill);
    let told = machines.operate(0, &["cluster", "recover", "1"]);
    assert!(told.status.success(), "{told:?}");
    for node in &mut machines.0[1..] {
        node.wipe();
        node.launch();
    }
    machines.wait_all();
    machines.await_copies(0, 3);
    written.write(&machines.0[1], 20);
    machines.0.iter().for_each(|node| written.check(node));
}

#[test]
fn a_node_that_is_stopped_while_it_begins_serves_the_next_time() {
    let mut dice = Dice::new("bootstrap::node_killed_during_bootstrap_restarts");
    let mut node = Node::prepare(&[]);
    for _ in 0..6 {
        node.launch();
        // The sleep chooses the kill point; it does not wait for a condition.
        std::thread::sleep(Duration::from_millis(dice.between(20, 700)));
        node.kill();
    }
    node.restart();
    let mut written = Written::default();
    written.write(&node, 48);
    node.kill();
    node.restart();
    written.check(&node);
}

/// The cluster metadata may not be on its disk yet.
#[test]
fn a_node_that_dies_when_its_cluster_has_just_begun_is_let_in_again() {
    for ms in [500, 700, 900, 1_000] {
        let mut machines = Machines::start(3);
        // The sleep chooses the kill point; it does not wait for a condition.
        std::thread::sleep(Duration::from_millis(ms));
        machines.0[2].kill();
        machines.0[2].restart();
    }
}
