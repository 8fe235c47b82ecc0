//! `cluster.upgradeHold` without the previous release's binary, which `upgrade.rs` uses.

use std::{fs, path::Path, process::Output};

use jindou_backup::{
    now_ms,
    repository::{Config, Repository},
};
use jindou_core::release::{CURRENT, PREVIOUS, Release};
use jindou_testkit::{cluster::TestCluster, copy_dir, eventually, node::Node, server_binary};

use crate::{FEW_GROUPS, acked::AckedMessages, backup::cli};

pub const HOLD: &str = "WK_CLUSTER_UPGRADEHOLD";
const TOO_LATE: &str = "was set too late";

pub fn data_format(node: &Node) -> u32 {
    let text = fs::read_to_string(node.data().join("data/FORMAT")).unwrap();
    text.lines().find_map(|line| line.strip_prefix("format: ")).unwrap().parse().unwrap()
}

pub fn await_status(node: &Node, text: &str) {
    eventually(text, || {
        let output = cli(node, &["cluster", "status"]).output().unwrap();
        String::from_utf8_lossy(&output.stdout).contains(text).then_some(())
    });
}

/// Waits until the cluster has enabled a release's formats.
pub fn await_raised(nodes: &[Node], release: Release) {
    let text = format!(r#"newer entry format; enabling it","format":{}}}"#, release.entry_format);
    eventually(&text, || nodes.iter().any(|node| node.log().contains(&text)).then_some(()));
    assert!(nodes.iter().all(|node| data_format(node) == release.data_format));
}

/// Waits until everything acknowledged so far can be restored.
pub fn await_archived(backups: &Path) {
    let written_ms = now_ms();
    eventually("the archive to catch up", || {
        let repository = Repository::open(&Config::directory(backups)).ok()?;
        (jindou_backup::list(&repository).ok()?.windows.last()?.to_ms > written_ms).then_some(())
    });
}

/// Runs `restore` for a new node that has the hold.
pub fn restored(backups: &Path, binary: &Path) -> (Node, Output) {
    let mut node = Node::prepare(&[("WK_CLUSTER_NODEID", "1"), (HOLD, "true"), FEW_GROUPS[0]]);
    node.set_binary(binary);
    let output = cli(&node, &["restore", "--from"]).arg(backups).output().unwrap();
    (node, output)
}

#[track_caller]
fn assert_held(node: &Node) {
    await_status(node, "upgrade held");
    assert_eq!(data_format(node), PREVIOUS.data_format);
    assert!(!node.log().contains(TOO_LATE));
}

#[test]
fn one_hold_covers_joiners_and_backups_until_it_is_lifted() {
    let (backups, mut written) = (tempfile::tempdir().unwrap(), AckedMessages::default());
    let back_up_and_restore = |node: &Node| {
        let output = cli(node, &["backup", "create", "--to"]).arg(backups.path()).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        let (node, output) = restored(backups.path(), &server_binary());
        assert!(output.status.success(), "{output:?}");
        (node, String::from_utf8_lossy(&output.stderr).contains(TOO_LATE))
    };
    let mut cluster = TestCluster::prepare(3, FEW_GROUPS);
    cluster[0].set(HOLD, "true");
    cluster[0].set_reachable();
    cluster[0].restart();
    written.write(&cluster[0], 24);
    cluster.invite(1, 0);
    cluster[1].restart();
    cluster.await_replicas(0, 2);
    let (mut copy, is_late) = back_up_and_restore(&cluster[1]);
    assert!(!is_late);
    copy.restart();
    written.check(&copy);
    [&cluster[0], &cluster[1], &copy].into_iter().for_each(assert_held);
    drop(copy);

    cluster[0].terminate();
    cluster[0].set(HOLD, "false");
    cluster[0].restart();
    await_raised(&cluster[..2], CURRENT);
    let (copy, is_late) = back_up_and_restore(&cluster[1]);
    assert_eq!((is_late, data_format(&copy)), (true, CURRENT.data_format));

    cluster.invite(2, 0);
    cluster[2].set(HOLD, "true");
    cluster[2].restart();
    await_status(&cluster[0], TOO_LATE);
    assert!(cluster[2].log().contains(TOO_LATE));
    assert_eq!(data_format(&cluster[2]), CURRENT.data_format);
    written.check(&cluster[2]);
}

#[test]
fn status_names_the_offline_node_that_the_upgrade_waits_for() {
    let mut cluster = TestCluster::prepare(3, FEW_GROUPS);
    cluster[2].set(HOLD, "true");
    cluster.bootstrap();
    cluster[2].terminate();
    await_status(&cluster[0], "the upgrade waits for offline node 3");
    cluster[2].set(HOLD, "false");
    cluster[2].restart();
    await_raised(&cluster[..], CURRENT);
    cluster[2].terminate();
    assert!(cluster.info(0)["nodes"][2]["awaited"].is_null());
}

#[test]
fn hold_survives_a_forced_recovery_a_copy_and_a_repair() {
    let mut cluster = TestCluster::prepare(2, FEW_GROUPS);
    cluster[0].set(HOLD, "true");
    cluster.bootstrap();
    cluster.iter().for_each(assert_held);
    cluster[1].kill();
    let node = &mut cluster[0];
    let mut written = AckedMessages::default();
    let mut write_and_stop = |node: &mut Node| {
        written.write(node, 24);
        written.check(node);
        assert_held(node);
        node.terminate();
    };
    let recover = ["cluster", "recover", "1"];
    eventually("the recovery", || {
        cli(node, &recover).output().unwrap().status.success().then_some(())
    });
    write_and_stop(node);

    node.set("WK_CLUSTER_INITNODES", "");
    let copy = node.dir().join("copy");
    copy_dir(&node.data(), &copy);
    copy_dir(&copy, &node.data());
    node.restart();
    write_and_stop(node);

    fs::remove_dir_all(node.data().join("data/log")).unwrap();
    let output = cli(node, &["data", "repair", "--yes"]).output().unwrap();
    assert!(
        output.status.success() && node.data().join("data/before-repair-1").exists(),
        "{output:?}"
    );
    node.restart();
    write_and_stop(node);
}
