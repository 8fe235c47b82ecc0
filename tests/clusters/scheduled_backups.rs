//! Scheduled backups and continuous archiving on real nodes. The decisions themselves are tested in
//! virtual time, in `storage/backup/src/schedule/tests/`.

use std::{fs, path::Path, time::Duration};

use jindou_backup::{
    Listing, now_ms,
    repository::{Config, Repository},
};
use jindou_mock_s3::{BUCKET, Faults, MockS3, Provider};
use jindou_testkit::{cluster::TestCluster, eventually, http, node::Node};
use serde_json::Value;

use crate::{
    acked::AckedMessages,
    backup::audit::{restorable_ms, status},
};

fn time(status: &Value, field: &str) -> u64 {
    status[field].as_u64().unwrap()
}

fn schedule(node: &mut Node, destination: &Path) {
    node.set("WK_BACKUP_DESTINATION", destination.to_str().unwrap());
    node.set("WK_STORAGE_DISKRESERVE", "16MiB");
    node.set("WK_CLUSTER_SLOTCOUNT", "4");
}

/// Waits for a response of `/manager/backups`.
fn await_status(node: &Node, what: &str, is_expected: impl Fn(&Value) -> bool) -> Value {
    eventually(what, || Some(status(node)).filter(&is_expected))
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
    node.set("WK_CLUSTER_NODEID", "1");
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
    let killed_ms = now_ms();
    let survivor = &cluster[coordinator % 3];
    written.write(survivor, 24);
    let written_ms = now_ms();
    let windows = eventually("the archive to catch up", || {
        let windows = list(&destination).windows;
        (windows.last()?.to_ms > written_ms).then_some(windows)
    });
    assert_eq!(windows.len(), 1, "the failover left a gap: {windows:?}");
    let status = await_status(survivor, "a new coordinator's progress", |status| {
        status["coordinator"] != coordinator && time(status, "restorable_ms") > killed_ms
    });
    assert_eq!(status["loss"], "");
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
    assert_eq!(restorable_ms(&restored), 0);
    assert_eq!(ids(), before);
}

/// No backup is due for a day, so each new one replaces a loss.
#[test]
fn bucket_restores_after_it_was_corrupted_emptied_and_throttled() {
    let (s3, mut written) = (MockS3::start(Provider::Tencent, 1), AckedMessages::default());
    s3.set_faults(Faults { listing_lag: Duration::from_secs(1), ..Faults::default() });
    let [mut node, mut restored] = [(); 2].map(|()| {
        let mut node =
            Node::prepare(&[("WK_CLUSTER_NODEID", "1"), ("WK_BACKUP_VERIFYINTERVAL", "1s")]);
        schedule(&mut node, Path::new(&format!("s3://{BUCKET}/p")));
        s3.settings().iter().for_each(|(name, value)| node.set(name, value));
        node
    });
    // `terminate` times out if the node waits for a flush, which may take a quarter of this.
    node.set("WK_LIMITS_DRAINTIMEMAX", "10m");
    node.restart();
    let mut status = await_status(&node, "a verification", |status| status["verified_ms"] != 0);
    assert_eq!(status["loss"], "", "a lagging listing is no loss");
    for is_emptied in [false, true] {
        written.write(&node, 24);
        let (lost, lost_ms) = (status["backups"][0]["id"].clone(), now_ms());
        if is_emptied {
            s3.keys().iter().for_each(|key| _ = s3.remove(key));
        } else {
            let prefix = format!("p/data/{}/group", lost.as_str().unwrap());
            let key = s3.keys().into_iter().find(|key| key.starts_with(&prefix)).unwrap();
            let mut bytes = s3.get(&key).unwrap();
            *bytes.last_mut().unwrap() ^= 1;
            s3.put(&key, bytes);
        }
        status = await_status(&node, "a new backup", |status| {
            let backups = status["backups"].as_array().unwrap();
            time(status, "restorable_ms") > lost_ms
                && !backups.is_empty()
                && backups.iter().all(|backup| backup["id"] != lost)
                && status["error"] == ""
        });
        assert!(time(&status, "loss_found_ms") + 1000 > lost_ms, "{status}");
    }
    s3.set_faults(Faults { throttle: 1.0, ..Faults::default() });
    await_metric(&node, "jindou_backup_failing 1");
    assert!(node.terminate().0.success());

    s3.set_faults(Faults::default());
    let at = status["restorable_ms"].to_string();
    let output = restored.command().args(["restore", "--at", &at]).output().unwrap();
    assert!(output.status.success(), "{output:?}\n{status}");
    restored.restart();
    written.check(&restored);
}

#[test]
fn unmounted_directory_is_not_restorable_despite_a_backup_elsewhere() {
    const RESTORABLE: &str = "jindou_backup_restorable_timestamp_seconds";
    let dir = tempfile::tempdir().unwrap();
    let [destination, unmounted, elsewhere] = ["a", "b", "c"].map(|name| dir.path().join(name));
    let mut node = Node::prepare(&[("WK_BACKUP_ARCHIVEON", "false")]);
    schedule(&mut node, &destination);
    node.restart();
    let before = await_status(&node, "a verification", |status| status["verified_ms"] != 0);
    assert_eq!(node.metric(RESTORABLE), time(&before, "restorable_ms") / 1000);

    fs::rename(&destination, &unmounted).unwrap();
    fs::create_dir(&destination).unwrap();
    let output = node.command().args(["backup", "create", "--to"]).arg(elsewhere).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let status = await_status(&node, "the loss", |status| status["loss"] != "");
    assert!(time(&status, "last_success_ms") > time(&before, "last_success_ms"));
    assert_eq!((node.metric(RESTORABLE), node.metric("jindou_backup_failing")), (0, 1));

    // This fails unless the mount point is still empty.
    fs::rename(&unmounted, &destination).unwrap();
    let after = await_status(&node, "the recovery", |status| status["error"] == "");
    assert_eq!(after["restorable_ms"], before["restorable_ms"]);
    assert_eq!(after["loss"], status["loss"]);
}
