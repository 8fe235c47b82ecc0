//! Nodes restart at new addresses.

use jindou_testkit::{copy_dir, eventually, node::Node};

use crate::harness::{AckedMessages, TestCluster};

#[test]
fn moved_node_that_starts_first_is_discovered() {
    let mut cluster = TestCluster::start(3);
    let mut written = AckedMessages::default();
    written.write(&cluster.0[0], 48);
    cluster.kill_all();
    cluster.0[1].change_addresses();
    cluster.0[1].launch();
    cluster.await_readyz(1, "no quorum until");
    for index in [0, 2] {
        cluster.0[index].launch();
    }
    cluster.wait_all();
    for index in 0..3 {
        written.write(&cluster.0[index], 24);
    }
    written.check(&cluster.0[1]);
    let moved = cluster.0[1].cluster();
    eventually("the new address in /cluster/info", || {
        (cluster.info(0)["nodes"][1]["clusterAddr"] == moved).then_some(())
    });
}

#[test]
fn all_nodes_move_with_an_updated_list() {
    let mut cluster = TestCluster::start(3);
    let mut written = AckedMessages::default();
    written.write(&cluster.0[0], 48);
    cluster.kill_all();
    cluster.0.iter_mut().for_each(Node::change_addresses);
    cluster.set_init_nodes(&[0, 1, 2]);
    cluster.launch_all();
    for index in 0..3 {
        written.write(&cluster.0[index], 24);
    }
    written.check(&cluster.0[2]);
}

/// Copies have no links until all members have met, so the metadata group cannot spread the addresses.
#[test]
fn seed_joined_nodes_restored_at_new_addresses_find_each_other() {
    let mut cluster = TestCluster::new(3);
    let launch = |cluster: &mut TestCluster| {
        let seed = cluster.member(0);
        cluster.0[1..].iter_mut().for_each(|node| node.set("WK_CLUSTER_SEED", &seed));
        cluster.launch_all();
    };
    launch(&mut cluster);
    cluster.await_replicas(0, 3);
    let mut written = AckedMessages::default();
    written.write(&cluster.0[0], 24);
    for node in &mut cluster.0 {
        node.terminate();
        let original = node.dir().join("original");
        std::fs::rename(node.data(), &original).unwrap();
        copy_dir(&original, &node.data());
    }
    cluster.0.iter_mut().for_each(Node::change_addresses);
    launch(&mut cluster);
    cluster.0.iter().for_each(|node| written.check(node));
}
