//! Nodes restart at new addresses.

use jindou_testkit::{cluster::TestCluster, copy_dir, eventually, node::Node};

use crate::{FEW_GROUPS, acked::AckedMessages};

#[test]
fn moved_node_that_starts_first_is_discovered() {
    let mut cluster = TestCluster::start(3, FEW_GROUPS);
    let mut written = AckedMessages::default();
    written.write(&cluster[0], 48);
    cluster.kill_all();
    cluster[1].change_addresses();
    cluster[1].launch();
    cluster.await_readyz(1, "no quorum until");
    for index in [0, 2] {
        cluster[index].launch();
    }
    cluster.wait_all();
    for index in 0..3 {
        written.write(&cluster[index], 24);
    }
    written.check(&cluster[1]);
    let moved = cluster[1].cluster();
    eventually("the new address in /cluster/info", || {
        (cluster.info(0)["nodes"][1]["clusterAddr"] == moved).then_some(())
    });
}

/// Its settings still contain its first address, when it starts empty and when it moves with its data.
#[test]
fn replacement_takes_the_registered_address() {
    let mut cluster = TestCluster::start(3, FEW_GROUPS);
    let mut written = AckedMessages::default();
    written.write(&cluster[0], 24);
    for is_empty in [true, false] {
        cluster[2].kill();
        if is_empty {
            cluster[2].wipe();
        }
        cluster[2].change_addresses();
        let (addr, api_url) =
            (cluster[2].cluster(), format!("http://{}", cluster[2].api_address()));
        cluster[2].set("WK_CLUSTER_SERVERADDR", "");
        cluster[2].set("WK_CLUSTER_APIURL", &api_url);
        eventually("the address is replaced", || {
            cluster.run_cli(0, &["cluster", "replace", "3", &addr]).status.success().then_some(())
        });
        cluster[2].launch();
        // A node publishes both of its addresses together.
        let node = eventually("the new API URL", || {
            let info = cluster[0].api().try_get_json("/cluster/info").ok()?;
            Some(info["nodes"][2].clone()).filter(|node| node["apiServerAddr"] == api_url)
        });
        assert_eq!(node["clusterAddr"], addr);
        cluster.wait_all();
        cluster.await_replicas(0, 3);
    }
    written.check(&cluster[2]);
    assert!(cluster[2].log().contains("using the address from"));
}

#[test]
fn all_nodes_move_with_an_updated_list() {
    let mut cluster = TestCluster::start(3, FEW_GROUPS);
    let mut written = AckedMessages::default();
    written.write(&cluster[0], 48);
    cluster.kill_all();
    cluster.iter_mut().for_each(Node::change_addresses);
    cluster.set_init_nodes();
    cluster.launch_all();
    for index in 0..3 {
        written.write(&cluster[index], 24);
    }
    written.check(&cluster[2]);
}

/// Copies have no links until all members have met, so the metadata group cannot spread the addresses.
#[test]
fn seed_joined_nodes_restored_at_new_addresses_find_each_other() {
    let mut cluster = TestCluster::prepare(3, FEW_GROUPS);
    cluster[0].restart();
    for index in [1, 2] {
        cluster.invite(index, 0);
        cluster[index].restart();
    }
    cluster.await_replicas(0, 3);
    let mut written = AckedMessages::default();
    written.write(&cluster[0], 24);
    for node in cluster.iter_mut() {
        node.terminate();
        let original = node.dir().join("original");
        std::fs::rename(node.data(), &original).unwrap();
        copy_dir(&original, &node.data());
    }
    cluster.iter_mut().for_each(Node::change_addresses);
    (1..3).for_each(|index| cluster.set_seed(index, 0));
    cluster.launch_all();
    cluster.iter().for_each(|node| written.check(node));
}
