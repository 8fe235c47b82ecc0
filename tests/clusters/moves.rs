//! Nodes restart at new addresses.

use crate::machines::{Machines, Written};
use crate::support::{copy, eventually, node::Node};

#[test]
fn a_node_that_boots_first_at_a_new_address_is_found_by_the_others() {
    let mut machines = Machines::start(3);
    let mut written = Written::default();
    written.write(&machines.0[0], 48);
    machines.kill_all();
    machines.0[1].move_away();
    machines.0[1].launch();
    machines.await_word(1, "nothing can be written until");
    for place in [0, 2] {
        machines.0[place].launch();
    }
    machines.wait_all();
    for place in 0..3 {
        written.write(&machines.0[place], 24);
    }
    written.check(&machines.0[1]);
    let moved = machines.0[1].cluster();
    eventually("the new address in /cluster/info", || {
        (machines.info(0)["nodes"][1]["clusterAddr"] == moved).then_some(())
    });
}

#[test]
fn all_nodes_at_new_addresses_find_each_other_by_the_new_list() {
    let mut machines = Machines::start(3);
    let mut written = Written::default();
    written.write(&machines.0[0], 48);
    machines.kill_all();
    machines.0.iter_mut().for_each(Node::move_away);
    machines.list(&[0, 1, 2]);
    machines.launch_all();
    for place in 0..3 {
        written.write(&machines.0[place], 24);
    }
    written.check(&machines.0[2]);
}

/// Copies have no links until all members have met, so the metadata group cannot spread the addresses.
#[test]
fn seed_joined_nodes_restored_at_new_addresses_find_each_other() {
    let mut machines = Machines::new(3);
    let launch = |machines: &mut Machines| {
        let seed = machines.member(0);
        machines.0[1..].iter_mut().for_each(|node| node.set("WK_CLUSTER_SEED", &seed));
        machines.launch_all();
    };
    launch(&mut machines);
    machines.await_copies(0, 3);
    let mut written = Written::default();
    written.write(&machines.0[0], 24);
    for node in &mut machines.0 {
        node.terminate();
        let original = node.folder().join("original");
        std::fs::rename(node.data(), &original).unwrap();
        copy(&original, &node.data());
    }
    machines.0.iter_mut().for_each(Node::move_away);
    launch(&mut machines);
    machines.0.iter().for_each(|node| written.check(node));
}
