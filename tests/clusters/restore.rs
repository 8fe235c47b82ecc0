//! Restored data directories: fork prevention, fork detection, seqs and message IDs.

mod from_backup;

use std::time::Duration;

use jindou_testkit::{
    api::Api, cached_client::CachedClient, client::Channel, cluster::TestCluster, copy_dir,
    eventually, node::Node,
};

use crate::{FEW_GROUPS, acked::AckedMessages};

fn back_up(node: &Node) {
    copy_dir(&node.data(), &node.dir().join("backup"));
}

fn restore_files(node: &Node) {
    copy_dir(&node.dir().join("backup"), &node.data());
}

fn restore_snapshot(node: &Node) {
    node.roll_back_to(&node.dir().join("backup"));
}

/// Node 1 loses messages that node 2 never saw. Both are started; node 3, which has the messages, is stopped.
fn roll_back_node_1(restore: fn(&Node)) -> (TestCluster, AckedMessages) {
    let (mut cluster, mut written) = (TestCluster::start(3, FEW_GROUPS), AckedMessages::default());
    written.write(&cluster[0], 24);
    cluster[1].terminate();
    cluster[0].terminate();
    back_up(&cluster[0]);
    cluster[0].restart();
    written.write(&cluster[0], 48);
    cluster[0].terminate();
    cluster[2].terminate();
    restore(&cluster[0]);
    cluster[..2].iter_mut().for_each(Node::launch);
    (cluster, written)
}

fn await_fork(cluster: &TestCluster, index: usize, diverged: &str) {
    let text = format!("history fork: nodes {diverged} have diverged");
    eventually(&text, || {
        let status = cluster.run_cli(index, &["cluster", "status"]);
        let is_logged = cluster[index].log().contains("history fork detected");
        (is_logged && String::from_utf8_lossy(&status.stderr).contains(&text)).then_some(())
    });
}

/// Waits until all nodes have the same content epoch, above `previous`.
fn await_epoch_above(cluster: &TestCluster, previous: u64) {
    eventually("a new content epoch on every node", || {
        let epochs: Vec<u64> = cluster.iter().map(|node| node.api().content_epoch()).collect();
        epochs.iter().all(|epoch| *epoch == epochs[0] && *epoch > previous).then_some(())
    });
}

#[track_caller]
fn run(cluster: &TestCluster, index: usize, args: &[&str]) {
    let output = cluster.run_cli(index, &[&["cluster"], args].concat());
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn outdated_copy_waits_for_confirmation() {
    let (mut cluster, written) = roll_back_node_1(restore_files);
    cluster.await_readyz(0, "waiting for node 3 to confirm");
    cluster[2].launch();
    cluster.wait_all();
    cluster.iter().for_each(|node| written.check(node));
    assert!(cluster.iter().all(|node| node.api().content_epoch() == 0), "nothing was lost");
    let output = cluster.run_cli(0, &["cluster", "resolve-fork", "--keep", "1"]);
    assert!(String::from_utf8_lossy(&output.stderr).contains("no history fork"), "{output:?}");
}

#[test]
fn snapshot_restore_fork_can_be_resolved_for_the_minority() {
    let (mut cluster, original) = roll_back_node_1(restore_snapshot);
    // Node 1 overtakes the position that node 3 remembers.
    let mut forked = AckedMessages::with_prefix("forked");
    forked.write(&cluster[0], 120);
    cluster[2].launch();
    await_fork(&cluster, 1, "[3]");
    await_fork(&cluster, 2, "[1, 2]");
    forked.write(&cluster[1], 24);
    forked.check(&cluster[0]);
    let mut client = CachedClient::default();
    client.write_and_sync(&cluster[0].api());
    cluster[..2].iter_mut().for_each(Node::kill);
    run(&cluster, 2, &["resolve-fork", "--keep", "3"]);
    client.write_and_sync(&cluster[2].api());
    for node in &mut cluster[..2] {
        node.wipe();
        node.launch();
    }
    cluster.wait_all();
    original.check(&cluster[0]);
    client.write_and_sync(&cluster[0].api());
    await_epoch_above(&cluster, 0);
    assert!(cluster.iter().all(|node| !node.log().contains("panicked")));
}

#[test]
fn fork_after_a_wrong_confirmation_is_resolved_for_the_majority() {
    let (mut cluster, _) = roll_back_node_1(restore_files);
    cluster.await_readyz(0, "waiting for node 3 to confirm");
    assert!(!cluster.run_cli(0, &["cluster", "confirm", "2"]).status.success());
    run(&cluster, 0, &["confirm", "1"]);
    let mut forked = AckedMessages::with_prefix("forked");
    forked.write(&cluster[0], 120);
    cluster[2].launch();
    await_fork(&cluster, 0, "[3]");
    cluster[2].kill();
    assert!(!cluster.run_cli(0, &["cluster", "resolve-fork", "--keep", "3"]).status.success());
    let confirmed = eventually("the epoch of the confirmed copy", || {
        Some(cluster[0].api().content_epoch()).filter(|epoch| *epoch > 0)
    });
    let next_seq = |name: &str| {
        let (api, channel) = (cluster[0].api(), Channel::person("bob"));
        let body = Api::message("ann", &channel, name, b"text");
        eventually("a send", || api.try_post_json("/message/send", &body).ok());
        eventually("a read", || api.try_history("ann", &channel, 1).ok()).last().unwrap().seq
    };
    let before = next_seq("before");
    assert!(before > 1_000_000, "the confirmed copy has skipped no seqs");
    run(&cluster, 0, &["resolve-fork", "--keep", "1"]);
    assert!(next_seq("after") > before + 1_000_000, "the kept side has skipped no seqs");
    cluster[2].wipe();
    cluster[2].restart();
    forked.check(&cluster[2]);
    await_epoch_above(&cluster, confirmed);
    assert!(cluster.info(0)["diverged"].is_null());
}

#[test]
fn copies_of_all_nodes_skip_seqs_but_a_moved_member_does_not() {
    let (mut cluster, mut client) = (TestCluster::start(3, FEW_GROUPS), CachedClient::default());
    cluster.await_replicas(0, 3);
    client.write_and_sync(&cluster[0].api());
    for node in cluster.iter_mut() {
        node.terminate();
        back_up(node);
    }
    restore_files(&cluster[0]);
    cluster.launch_all();
    client.write_and_sync(&cluster[0].api());
    assert_eq!(cluster[0].api().content_epoch(), 0, "nothing was lost");
    cluster.kill_all();
    cluster.iter().for_each(restore_files);
    cluster.launch_all();
    client.write_and_sync(&cluster[1].api());
}

/// Two of four nodes serve some slots, but cannot publish an epoch in the metadata group.
#[test]
fn leader_skips_seqs_for_a_copy_that_elected_it() {
    let mut cluster = TestCluster::start(4, FEW_GROUPS);
    cluster[0].terminate();
    // Node 2 has the longer logs, so only it can lead.
    AckedMessages::default().write(&cluster[1], 48);
    cluster[1].terminate();
    cluster.kill_all();
    back_up(&cluster[0]);
    restore_files(&cluster[0]);
    cluster[..2].iter_mut().for_each(Node::launch);
    cluster.await_readyz(0, "waiting for node 3, 4 to confirm");
    run(&cluster, 0, &["confirm", "1"]);
    let (api, mut number) = (cluster[1].api().with_timeout(Duration::from_millis(500)), 0);
    let seq = eventually("a message in an available slot", || {
        number += 1;
        let channel = Channel::group(&format!("new{number}"));
        api.try_post_json("/message/send", &Api::message("", &channel, "first", b"text")).ok()?;
        Some(api.try_history("", &channel, 1).ok()?.first()?.seq)
    });
    assert!(seq > 1_000_000, "seq {seq} may have been used before");
}

#[test]
fn restored_copy_does_not_reuse_message_ids_or_epochs() {
    let mut node = Node::start();
    let mut epoch = node.api().content_epoch();
    assert_eq!(epoch, 0);
    node.terminate();
    back_up(&node);
    let times = [(); 2].map(|()| {
        restore_files(&node);
        node.restart();
        let previous = std::mem::replace(&mut epoch, node.api().content_epoch());
        assert!(epoch > previous);
        let id = node.api().send("ann", &Channel::person("bob"), "first", b"first");
        node.kill();
        // The lower bits depend on the shard.
        id >> 22
    });
    assert!(times[0] < times[1], "{times:?}");
}
