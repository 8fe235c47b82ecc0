//! Scheduled backups and continuous archiving.

use std::{fs, path::Path};

use jindou_backup::{
    Listing, now_ms,
    repository::{Config, Repository},
};
use jindou_testkit::{api::Api, cluster::TestCluster, eventually, http, node::Node};
use serde_json::{Value, json};

use crate::acked::AckedMessages;

fn schedule(node: &mut Node, destination: &Path) {
    node.set("WK_BACKUP_DESTINATION", destination.to_str().unwrap());
    node.set("WK_STORAGE_DISKRESERVE", "16MiB");
    node.set("WK_CLUSTER_SLOTCOUNT", "4");
}

/// Waits for a response of `/manager/backups`.
fn await_status(node: &Node, what: &str, is_expected: impl Fn(&Value) -> bool) -> Value {
    let (manager, guest) =
        (Api::new(node.manager()), json!({"username": "guest", "password": "guest"}));
    let login = eventually("a login", || manager.try_post_json("/manager/login", &guest).ok());
    let path = format!("/manager/backups?Authorization={}", login["token"].as_str().unwrap());
    eventually(what, || manager.try_get_json(&path).ok().filter(&is_expected))
}

fn await_metric(node: &Node, series: &str) {
    eventually(series, || {
        let metrics = http::request(&node.manager(), "GET", "/metrics", b"").ok()?.text();
        metrics.lines().any(|line| line == series).then_some(())
    });
}

fn list(destination: &Path) -> Listing {
    jindou_backup::list(&Repository::open(&Config::directory(destination)).unwrap()).unwrap()
}

/// Restores the latest state, and starts a node on it that still has the old schedule.
fn restore(destination: &Path) -> Node {
    let mut node = Node::prepare(&[("WK_BACKUP_INTERVAL", "1s"), ("WK_BACKUP_RETENTION", "1s")]);
    schedule(&mut node, destination);
    let output = node.command().args(["restore", "--from"]).arg(destination).output().unwrap();
    assert!(output.status.success(), "{output:?}\n{}", node.log());
    node.restart();
    node
}

#[test]
fn archiving_survives_an_unavailable_destination_and_a_failover() {
    let (dir, mut cluster) = (tempfile::tempdir().unwrap(), TestCluster::prepare(3, &[]));
    let obstacle = dir.path().join("mount");
    let destination = obstacle.join("backups");
    fs::write(&obstacle, "not a directory").unwrap();
    cluster.iter_mut().for_each(|node| schedule(node, &destination));
    cluster.bootstrap();
    let mut written = AckedMessages::default();
    cluster.iter().for_each(|node| await_metric(node, "jindou_backup_failing 1"));
    written.write(&cluster[0], 24);

    fs::remove_file(&obstacle).unwrap();
    let status = await_status(&cluster[0], "the first backup", |status| {
        status["error"] == "" && status["archived_ms"] != 0 && status["backups"][0].is_object()
    });
    let coordinator = usize::try_from(status["coordinator"].as_u64().unwrap()).unwrap();
    written.write(&cluster[0], 24);
    cluster[coordinator - 1].kill();
    let survivor = &cluster[coordinator % 3];
    written.write(survivor, 24);
    let written_ms = now_ms();
    let windows = eventually("the archive to catch up", || {
        let windows = list(&destination).windows;
        (windows.last()?.to_ms > written_ms).then_some(windows)
    });
    assert_eq!(windows.len(), 1, "the failover left a gap: {windows:?}");
    await_status(survivor, "a new coordinator", |status| status["coordinator"] != coordinator);
    cluster.kill_all();
    written.check(&restore(&destination));
}

#[test]
fn single_node_prunes_and_flushes_and_its_restored_copy_touches_nothing() {
    let (dir, mut written) = (tempfile::tempdir().unwrap(), AckedMessages::default());
    let mut node = Node::prepare(&[("WK_BACKUP_INTERVAL", "1s"), ("WK_BACKUP_RETENTION", "1s")]);
    // A quarter of this is for the flush.
    node.set("WK_LIMITS_DRAINTIMEMAX", "60s");
    schedule(&mut node, dir.path());
    node.restart();
    written.write(&node, 24);
    let status = await_status(&node, "a backup", |status| status["backups"][0].is_object());
    let first = &status["backups"][0]["id"];
    await_status(&node, "that backup to be pruned", |status| {
        let backups = status["backups"].as_array().unwrap();
        !backups.is_empty() && backups.iter().all(|backup| backup["id"] != *first)
    });
    written.write(&node, 24);
    assert!(node.terminate().0.success());

    let ids = || Vec::from_iter(list(dir.path()).backups.into_iter().map(|backup| backup.id));
    let before = ids();
    let restored = restore(dir.path());
    written.check(&restored);
    await_metric(&restored, "jindou_backup_failing 1");
    assert_eq!(ids(), before);
}
