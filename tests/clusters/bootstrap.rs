//! Cluster bootstrap, which must never happen next to existing data.

use std::time::Duration;

use jindou_testkit::{SeededRng, cluster::TestCluster, eventually, node::Node};

use crate::{FEW_GROUPS, acked::AckedMessages};

#[test]
fn bootstrap_waits_for_all_nodes_in_any_order() {
    let mut cluster = TestCluster::prepare(3, FEW_GROUPS);
    cluster.set_init_nodes();
    for index in [2, 0] {
        cluster[index].launch();
    }
    let text = cluster.await_readyz(0, "waiting for node 2 at");
    assert!(text.contains("take it out of the list"), "{text}");
    assert!(!cluster[0].is_healthy() && !cluster[2].is_healthy());
    cluster[1].launch();
    cluster.wait_all();
    let mut written = AckedMessages::default();
    written.write(&cluster[1], 30);
    written.check(&cluster[2]);
}

#[test]
fn nodes_with_different_group_counts_bootstrap_together() {
    let mut cluster = TestCluster::prepare(3, &[]);
    cluster.set_init_nodes();
    cluster[1].set("WK_CLUSTER_GROUPCOUNT", "32");
    cluster.launch_all();
    for index in 0..3 {
        cluster.await_readyz(index, "33 of 33 groups have a reachable leader");
    }
    assert_eq!(cluster.info(0)["slots"].as_array().unwrap().len(), 64);
    let mut written = AckedMessages::default();
    written.write(&cluster[1], 48);
    written.check(&cluster[2]);
}

#[test]
fn bootstrap_completes_once_node_lists_match() {
    let mut cluster = TestCluster::prepare(3, FEW_GROUPS);
    cluster.set_init_nodes();
    let short = format!("{} {}", cluster.member(0), cluster.member(1));
    cluster[0].set("WK_CLUSTER_INITNODES", &short);
    cluster.iter_mut().for_each(Node::launch);
    cluster.await_readyz(0, "node 2 lists 1 2 3, this node 1 2");
    cluster.await_readyz(2, "node 3 is not in the cluster.initNodes of node 1");
    cluster[0].kill();
    cluster.set_init_nodes();
    cluster[0].launch();
    cluster.wait_all();
    assert_eq!(cluster.info(2)["nodes"].as_array().unwrap().len(), 3);
}

#[test]
fn node_with_other_cluster_wide_settings_serves_and_is_named() {
    const NAMES: &str = "cluster.slotReplicaCount, jwt.secret, retention.expireOn";
    const SECRET: &str = "a secret that only node 3 has been given";
    let mut cluster = TestCluster::start(3, FEW_GROUPS);
    assert_eq!(cluster[0].metric("jindou_nodes_differing"), 0);
    cluster[2].terminate();
    cluster[2].set("WK_CLUSTER_SLOTREPLICACOUNT", "2");
    cluster[2].set("WK_JWT_SECRET", SECRET);
    cluster[2].set("WK_RETENTION_EXPIREON", "false");
    cluster[2].restart();
    let warning = format!("WARNING: node 3 differs from other nodes in {NAMES}\n");
    for index in [0, 2] {
        eventually(&warning, || {
            let output = cluster.run_cli(index, &["cluster", "status"]);
            let is_named = String::from_utf8_lossy(&output.stdout).contains(&warning);
            let is_counted = cluster[index].metric("jindou_nodes_differing") == 1;
            (output.status.success() && is_named && is_counted).then_some(())
        });
        assert!(!cluster.info(index).to_string().contains(SECRET));
    }
    eventually("the log line", || cluster.iter().find(|node| node.log().contains(NAMES)));
    assert!(cluster.iter().all(|node| !node.log().contains(SECRET)));
}

#[test]
fn two_wiped_nodes_wait_for_the_survivor() {
    let mut cluster = TestCluster::start(3, FEW_GROUPS);
    let mut written = AckedMessages::default();
    written.write(&cluster[0], 100);
    // Stop gracefully, so that node 3 has all the data too.
    for node in cluster.iter_mut() {
        assert!(node.terminate().0.success());
    }
    for index in [0, 1] {
        cluster[index].wipe();
        cluster[index].launch();
    }
    cluster.await_readyz(0, "waiting for node 3");
    cluster[2].launch();
    let text = cluster.await_readyz(2, "no quorum until");
    assert!(text.contains("node 1 or 2 is back"), "{text}");
    assert!(cluster.iter().all(|node| !node.is_healthy()));

    // Two disks are permanently lost. Node 3 is recovered as a single node, and the others join it.
    let output = cluster.run_cli(2, &["cluster", "recover", "3"]);
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success() && text.contains("now a single-node cluster"), "{output:?}");
    cluster.wait_all();
    // A restart must not repeat the recovery and evict the nodes that joined.
    cluster[2].kill();
    cluster[2].restart();
    cluster.await_replicas(0, 3);
    written.write(&cluster[0], 20);
    cluster.iter().for_each(|node| written.check(node));
}

/// Forced recovery after permanent quorum loss. The survivor, node 1, leads the metadata group.
#[test]
fn wiped_nodes_join_recovered_cluster_after_second_wipe() {
    let mut cluster = TestCluster::start(3, FEW_GROUPS);
    let mut written = AckedMessages::default();
    written.write(&cluster[0], 48);
    // Node 1 may be outside a quorum, and then gets its copy in a later batch.
    eventually("identical replicas", || {
        cluster.run_cli(0, &["cluster", "verify"]).status.success().then_some(())
    });
    cluster[1..].iter_mut().for_each(Node::kill);
    for node in &mut cluster[1..] {
        node.wipe();
        node.launch();
    }
    for node in &cluster[1..] {
        // Node 1 admits it only until it steps down for lack of a quorum, which a slow start misses.
        let outcomes = ["local replicas started empty", "the cluster cannot accept changes"];
        eventually("a join or its rejection", || {
            let text = node.api().request("GET", "/readyz", b"").ok()?.text();
            outcomes.iter().any(|outcome| text.contains(outcome)).then_some(())
        });
    }
    cluster[1..].iter_mut().for_each(Node::kill);
    let output = cluster.run_cli(0, &["cluster", "recover", "1"]);
    assert!(output.status.success(), "{output:?}");
    // Node 1 cannot know that it has every acknowledged write.
    let report = eventually("the recovery's report", || {
        let log = cluster[0].log();
        log.lines().find(|line| line.contains("forced recovery completed")).map(str::to_owned)
    });
    assert!(report.contains("metadata"), "no group is possibly incomplete: {report}");
    for node in &mut cluster[1..] {
        node.wipe();
        node.launch();
    }
    cluster.wait_all();
    cluster.await_replicas(0, 3);
    written.write(&cluster[1], 20);
    cluster.iter().for_each(|node| written.check(node));
}

#[test]
fn node_killed_during_bootstrap_restarts() {
    let mut rng = SeededRng::new("bootstrap::node_killed_during_bootstrap_restarts");
    let mut node = Node::prepare(&[]);
    for _ in 0..6 {
        node.launch();
        // The sleep chooses the kill point; it does not wait for a condition.
        std::thread::sleep(Duration::from_millis(rng.between(20, 700)));
        node.kill();
    }
    node.restart();
    let mut written = AckedMessages::default();
    written.write(&node, 48);
    node.kill();
    node.restart();
    written.check(&node);
}

/// The node has just dropped its bootstrap plan, so only the metadata on its disk has the secret.
#[test]
fn node_killed_just_after_bootstrap_rejoins() {
    let log = [("RUST_LOG", "info,openraft=off,jindou_cluster::control::node_record=debug")];
    for index in 0..3 {
        let mut cluster = TestCluster::prepare(3, &log);
        cluster.set_init_nodes();
        cluster.iter_mut().for_each(Node::launch);
        eventually("the end of the bootstrap", || {
            cluster[index].log().contains("cluster metadata is durable").then_some(())
        });
        cluster[index].kill();
        cluster[index].restart();
    }
}
