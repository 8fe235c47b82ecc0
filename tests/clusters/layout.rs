//! The slot and Raft group counts of nodes without `cluster.slotCount`. Most tests set
//! `cluster.groupCount` to what a large machine would derive, which saves hundreds of threads.

use jindou_testkit::{cluster::TestCluster, eventually, node::Node};

use crate::{acked::AckedMessages, backup::cli, upgrade_hold::HOLD};

const GROUPS: &str = "WK_CLUSTER_GROUPCOUNT";
const SLOTS: &str = "WK_CLUSTER_SLOTCOUNT";

#[track_caller]
fn assert_layout(cluster: &TestCluster, groups: u16, slots: u16) {
    for index in 0..cluster.len() {
        assert_eq!(cluster.info(index)["slotCount"], slots, "node {index}");
        cluster.await_readyz(index, &format!("{0} of {0} groups have a", groups + 1));
    }
}

#[test]
fn large_node_keeps_its_layout_through_restarts_joins_and_a_restore() {
    let mut cluster = TestCluster::prepare(2, &[]);
    cluster[0].set("WK_SHARDS", "24");
    cluster[0].set("WK_STORAGE_PARTITIONCOUNT", "1");
    cluster[0].restart();
    let mut written = AckedMessages::default();
    written.write(&cluster[0], 24);
    cluster[0].terminate();
    cluster[0].set("WK_SHARDS", "2");
    cluster[0].restart();
    let backup = tempfile::tempdir().unwrap();
    let run = |node: &Node, args: &[&str]| {
        let output = cli(node, args).arg(backup.path()).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    };
    run(&cluster[0], &["backup", "create", "--to"]);
    cluster.invite(1, 0);
    cluster[1].restart();
    assert_layout(&cluster, 72, 576);
    written.check(&cluster[1]);
    drop(cluster);

    let mut restored = TestCluster::prepare(1, &[]);
    run(&restored[0], &["restore", "--from"]);
    restored[0].restart();
    assert_layout(&restored, 72, 576);
    written.check(&restored[0]);
}

#[test]
fn unequal_founders_agree_and_a_wiped_node_follows() {
    let mut cluster = TestCluster::prepare(3, &[]);
    for (node, groups) in cluster.iter_mut().zip(["120", "72", "144"]) {
        node.set(GROUPS, groups);
    }
    cluster.bootstrap();
    assert_layout(&cluster, 72, 576);
    let mut written = AckedMessages::default();
    written.write(&cluster[0], 24);
    cluster[2].kill();
    cluster[2].wipe();
    cluster[2].set(HOLD, "true");
    cluster[2].restart();
    assert_layout(&cluster, 72, 576);
    written.check(&cluster[2]);
}

#[test]
fn one_small_held_or_configured_founder_keeps_64_slots() {
    for (name, value) in [(GROUPS, "16"), (HOLD, "true"), (SLOTS, "64")] {
        let mut cluster = TestCluster::prepare(2, &[(GROUPS, "72")]);
        cluster[1].set(name, value);
        cluster.bootstrap();
        assert_layout(&cluster, 64, 64);
    }
}

#[test]
fn joiner_adopts_a_configured_slot_count_unless_it_has_its_own() {
    let mut cluster = TestCluster::prepare(2, &[]);
    cluster[0].set(SLOTS, "10");
    cluster[0].set(GROUPS, "2");
    cluster[0].restart();
    cluster.invite(1, 0);
    cluster[1].set(SLOTS, "64");
    cluster[1].launch();
    cluster.await_readyz(1, "they must be the same on every node");
    cluster[1].kill();
    cluster[1].set(SLOTS, "");
    cluster[1].restart();
    assert_layout(&cluster, 2, 10);
}

/// Round-robin placement would give each node only even or only odd groups.
#[test]
fn founders_spread_replicas_over_shards() {
    for hold in ["false", "true"] {
        let mut cluster = TestCluster::prepare(2, &[("WK_CLUSTER_SLOTREPLICACOUNT", "1")]);
        cluster[1].set(HOLD, hold);
        cluster.set_init_nodes();
        cluster.launch_all();
        let holders = eventually("the replicas", || {
            let info = cluster.info(0);
            let holder = |slot: usize| info["slots"][slot]["replicas"][0].as_u64();
            [0, 1, 8, 9].into_iter().map(holder).collect::<Option<Vec<_>>>()
        });
        assert_eq!(holders, [1, 1, 2, 2], "hold: {hold}");
    }
}
