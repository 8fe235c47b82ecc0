//! Quorum loss, wiped disks and outdated disk copies.

use std::fs;

use jindou_testkit::{
    api::Api, cached_client::CachedClient, client::Channel, cluster::TestCluster, copy_dir,
    eventually, http, node::Node,
};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::{FEW_GROUPS, acked::AckedMessages};

#[test]
fn quorum_loss_names_the_missing_nodes() {
    let mut cluster = TestCluster::start(3, FEW_GROUPS);
    cluster[1].kill();
    cluster[2].kill();
    let text = cluster.await_readyz(0, "no quorum until");
    assert!(text.contains("node 2 or 3 is back"), "{text}");
    eventually("/health fails", || (!cluster[0].is_healthy()).then_some(()));
    let output = cluster.run_cli(0, &["cluster", "status"]);
    assert!(!output.status.success());
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(text.contains("no quorum until node 2 or 3 is back"), "{text}");
    cluster[1].launch();
    cluster[0].wait_ready();
    eventually("a leader for each slot", || {
        cluster.run_cli(0, &["cluster", "status"]).status.success().then_some(())
    });
    cluster[1].wait_ready();
    let output = cluster.run_cli(0, &["cluster", "recover", "1"]);
    assert!(!output.status.success(), "the cluster has a quorum: {output:?}");
}

#[test]
fn healed_node_counts_against_no_majority() {
    let mut cluster =
        TestCluster::start(4, &[FEW_GROUPS, &[("WK_CLUSTER_HEALAFTER", "3s")]].concat());
    cluster[3].kill();
    eventually("node 4 to leave the series that NoMajority counts", || {
        let page = http::request(&cluster[0].manager(), "GET", "/metrics", b"").ok()?.text();
        let peers = page.lines().filter_map(|line| line.strip_prefix("jindou_peer_up"));
        peers.eq([r#"{node="2"} 1"#, r#"{node="3"} 1"#]).then_some(())
    });
    // Five members would have five replicas.
    cluster.push(Node::prepare(&[("WK_CLUSTER_HEALAFTER", "3s")]));
    cluster.invite(4, 0);
    cluster[4].launch();
    cluster[4].wait_ready();
    let output = cluster.run_cli(0, &["cluster", "wait", "--stable", "1", "--timeout", "60"]);
    assert!(output.status.success(), "{output:?}");
    assert_eq!(cluster[0].metric("jindou_voters_wanted"), 3);
}

#[test]
fn node_that_starts_without_its_peers_is_cut_off() {
    let mut cluster = TestCluster::start(3, FEW_GROUPS);
    cluster[0].terminate();
    cluster.kill_all();
    let start = cluster[0].log().len();
    cluster[0].launch();
    eventually("the cut-off", || cluster[0].log()[start..].contains("node cut off").then_some(()));
    cluster[1].launch();
    cluster[0].wait_ready();
    AckedMessages::default().write(&cluster[0], 8);
}

/// Runs a cluster command until it fails with this text.
fn await_refusal(cluster: &TestCluster, index: usize, args: &[&str], text: &str) -> String {
    eventually(text, || {
        let output = cluster.run_cli(index, &[&["cluster"], args].concat());
        assert!(!output.status.success(), "{output:?}");
        let all = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        all.contains(text).then_some(all)
    })
}

#[test]
fn removed_node_says_so_and_refuses_a_recovery() {
    const REMOVED: &str = "node 3 was removed from the cluster";
    let mut cluster = TestCluster::start(3, FEW_GROUPS);
    // A member deletes the marker, which a peer that missed its return can cause.
    let marker = cluster[2].data().join("data/removed");
    cluster[2].terminate();
    fs::write(&marker, "").unwrap();
    cluster[2].restart();
    eventually("the marker's deletion", || (!marker.exists()).then_some(()));

    cluster[2].kill();
    eventually("the removal", || {
        cluster.run_cli(0, &["cluster", "remove", "3"]).status.success().then_some(())
    });
    // Without a secret of its own, a manager login needs the cluster.
    cluster[2].set("WK_JWT_SECRET", "a secret that only node 3 has been given");
    cluster[2].launch();
    cluster.await_readyz(2, REMOVED);
    await_refusal(&cluster, 2, &["recover", "3"], REMOVED);
    assert!(marker.exists(), "a crash would forget the removal that was just reported");
    let status = await_refusal(&cluster, 2, &["status"], REMOVED);
    assert!(!status.contains("is back") && !status.contains("ONLINE"), "{status}");
    assert_eq!(status.matches(REMOVED).count(), 1, "{status}");
    let manager = Api::new(cluster[2].manager());
    let guest = manager.post("/manager/login", &json!({"username": "guest", "password": "guest"}));
    let manager = manager.with_header("Authorization", guest["token"].as_str().unwrap());
    assert_eq!(manager.get("/manager/overview")["removed"], true);

    cluster.kill_all();
    cluster[2].launch();
    cluster.await_readyz(2, REMOVED);
    await_refusal(&cluster, 2, &["status"], REMOVED);
    await_refusal(&cluster, 2, &["recover", "3"], REMOVED);

    cluster[2].kill();
    fs::remove_file(marker).unwrap();
    cluster[2].launch();
    eventually("the recovery", || {
        cluster.run_cli(2, &["cluster", "recover", "3"]).status.success().then_some(())
    });
}

#[test]
fn node_that_a_recovery_gave_up_refuses_a_recovery_of_its_own() {
    let mut cluster = TestCluster::start(2, FEW_GROUPS);
    // A restart ensures that the membership is on disk.
    cluster[1].terminate();
    cluster[1].restart();
    cluster[1].kill();
    let output = cluster.run_cli(0, &["cluster", "recover", "1"]);
    assert!(output.status.success(), "{output:?}");
    cluster[1].launch();
    cluster.await_readyz(1, "Node 1 reports: ");
    await_refusal(&cluster, 1, &["recover", "2"], "node 1 is running, but rejects this node");
    await_refusal(&cluster, 1, &["status"], "Node 1 reports: ");
}

#[test]
fn emptied_groups_skip_seqs_and_reach_other_groups() {
    let environment = [FEW_GROUPS, &[("WK_CLUSTER_SLOTREPLICACOUNT", "1")]].concat();
    let (mut cluster, mut client) =
        (TestCluster::prepare(3, &environment), CachedClient::default());
    cluster.set_init_nodes();
    cluster.launch_all();
    client.write_and_sync(&cluster[0].api());
    // Each round advances the outbox positions that the surviving groups have received.
    ["a", "b", "c"].into_iter().for_each(|round| check_conversations(&cluster[0], round));
    cluster[1].kill();
    cluster[2].kill();
    let refused = cluster.run_cli(0, &["cluster", "recover", "1"]);
    let plan = String::from_utf8_lossy(&refused.stdout).into_owned();
    assert!(!refused.status.success() && plan.contains("LOST"), "{refused:?}");
    let id = plan.split_whitespace().nth(2).unwrap();
    let output =
        cluster.run_cli(0, &["cluster", "recover", "1", "--plan", id, "--accept-data-loss"]);
    assert!(output.status.success(), "{output:?}");
    // No group has had a write since.
    cluster[0].kill();
    cluster[0].restart();
    check_conversations(&cluster[0], "d");
    client.write_and_sync(&cluster[0].api());
}

/// Creates channels in every Raft group, and checks that their members get a conversation for each.
fn check_conversations(node: &Node, prefix: &str) {
    let api = node.api();
    let post = |path: &str, body: Value| eventually(path, || api.try_post_json(path, &body).ok());
    let users = ["ann", "bob", "cat", "dan", "eve", "fay", "gus", "hal"];
    let ids: Vec<String> = (0..8).map(|number| format!("{prefix}{number}")).collect();
    for id in &ids {
        post("/channel", json!({"channel_id": id, "channel_type": 2, "subscribers": users}));
        post("/message/send", Api::message("ann", &Channel::group(id), id, b"text"));
    }
    for uid in users {
        eventually("all conversations", || {
            let rows = post("/conversation/sync", json!({"uid": uid, "msg_count": 1}));
            let rows = rows.as_array()?;
            ids.iter().all(|id| rows.iter().any(|row| row["channel_id"] == *id)).then_some(())
        });
    }
}

#[test]
fn two_nodes_recover_when_one_is_wiped() {
    // With no writes, the wipe comes before the initial metadata is committed.
    for count in [0, 48] {
        let mut cluster = TestCluster::prepare(2, FEW_GROUPS);
        cluster.set_init_nodes();
        cluster.launch_all();
        let mut written = AckedMessages::default();
        written.write(&cluster[0], count);
        cluster[1].kill();
        cluster[1].wipe();
        cluster[1].launch();
        cluster.wait_all();
        cluster.await_replicas(0, 2);
        written.write(&cluster[0], 48);
        written.check(&cluster[1]);
    }
}

#[test]
fn outdated_single_node_copy_fails_to_start() {
    let mut cluster = TestCluster::prepare(3, FEW_GROUPS);
    cluster[0].launch();
    cluster[0].wait_ready();
    let mut written = AckedMessages::default();
    written.write(&cluster[0], 48);
    // A restart ensures that the single-node marker is on disk.
    cluster[0].terminate();
    cluster[0].restart();
    cluster[0].terminate();
    let backup = cluster[0].dir().join("backup");
    copy_dir(&cluster[0].data(), &backup);
    cluster.set_init_nodes();
    cluster.launch_all();
    cluster.await_replicas(0, 3);
    written.write(&cluster[1], 48);
    cluster[0].kill();
    cluster[0].wipe();
    fs::rename(&backup, cluster[0].data()).unwrap();
    cluster[0].launch();
    assert!(!cluster[0].wait_exit().success());
    let log = cluster[0].log();
    assert!(log.contains("it is an outdated copy"), "{log}");
    cluster[0].wipe();
    cluster[0].launch();
    cluster.wait_all();
    written.check(&cluster[0]);
}

#[test]
fn rolled_back_disk_neither_votes_nor_loses_acked_writes() {
    let mut cluster = TestCluster::start(3, FEW_GROUPS);
    let mut written = AckedMessages::default();
    written.write(&cluster[0], 48);
    let backup = cluster[2].dir().join("backup");
    cluster[2].signal(Signal::SIGSTOP);
    copy_dir(&cluster[2].data(), &backup);
    cluster[2].signal(Signal::SIGCONT);
    // Node 2 observes node 3's newer disk position.
    written.write(&cluster[2], 48);
    // Node 2 misses the following writes.
    cluster[1].signal(Signal::SIGSTOP);
    written.write(&cluster[0], 96);
    cluster[0].kill();
    cluster[2].kill();
    cluster[2].wipe();
    fs::rename(&backup, cluster[2].data()).unwrap();
    cluster[2].launch();
    cluster[1].signal(Signal::SIGCONT);
    eventually("the rollback warning", || {
        cluster[2].log().contains("data directory rollback detected").then_some(())
    });
    // Node 1 has every acknowledged write, and node 2 catches up from it.
    cluster[0].launch();
    cluster.wait_all();
    written.check(&cluster[1]);
    cluster.await_replicas(1, 3);
    written.write(&cluster[2], 24);
    cluster.iter().for_each(|node| written.check(node));
}
