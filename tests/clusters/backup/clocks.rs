//! Point-in-time restores after a node's clock was wrong.

use std::path::Path;

use jindou_backup::{
    Target, Window, now_ms,
    repository::{Config, Repository},
};
use jindou_testkit::{
    api::Api, client::Channel, cluster::TestCluster, eventually, http, node::Node, shim::WallClock,
};

use super::{post, restore};
use crate::acked::AckedMessages;

const DAYS_S: i64 = 3 * 86_400;

fn schedule(node: &mut Node, destination: &Path) -> WallClock {
    node.set("WK_BACKUP_DESTINATION", destination.to_str().unwrap());
    node.set("WK_STORAGE_DISKRESERVE", "16MiB");
    WallClock::install(node)
}

fn open(destination: &Path) -> Option<Repository> {
    Repository::open(&Config::directory(destination)).ok()
}

/// Waits until a later time can be restored.
fn await_windows(destination: &Path) -> Vec<Window> {
    let time_ms = now_ms();
    eventually("the archive", || {
        let windows = jindou_backup::list(&open(destination)?).ok()?.windows;
        (windows.last()?.to_ms > time_ms).then_some(windows)
    })
}

/// A time after all acknowledged writes, and before the next.
fn moment() -> u64 {
    let after = |time_ms| eventually("the clock", || Some(now_ms()).filter(|ms| *ms > time_ms));
    // The time of a leader with a wrong clock is only as exact as its sample of the others.
    let time_ms = after(now_ms() + 300);
    after(time_ms + 300);
    time_ms
}

fn restore_at(destination: &Path, time_ms: u64) -> Node {
    let mut node = Node::prepare(&[("WK_CLUSTER_NODEID", "1"), ("WK_CLUSTER_GROUPCOUNT", "4")]);
    restore(&node, destination, &["--at", &time_ms.to_string()]);
    node.restart();
    node
}

fn await_skew(node: &Node, expected_s: i64) {
    eventually("the skew metric", || {
        let metrics = http::request(&node.manager(), "GET", "/metrics", b"").ok()?.text();
        let value =
            metrics.lines().find_map(|line| line.strip_prefix("jindou_clock_skew_seconds "));
        ((value?.parse::<f64>().ok()? - expected_s as f64).abs() < 1.0).then_some(())
    });
}

#[test]
fn one_wrong_clock_of_three_leaves_every_time_exact() {
    let (dir, settings) = (tempfile::tempdir().unwrap(), [("WK_CLUSTER_GROUPCOUNT", "4")]);
    let mut cluster = TestCluster::prepare(3, &settings);
    let clocks = Vec::from_iter(cluster.iter_mut().map(|node| schedule(node, dir.path())));
    cluster.bootstrap();
    await_windows(dir.path());
    let coordinator = eventually("the coordinator", || {
        cluster.iter().position(|node| node.log().contains("backup completed"))
    });
    let mut written = AckedMessages::default();
    clocks[coordinator].set_error(DAYS_S);
    await_skew(&cluster[coordinator], DAYS_S);
    await_skew(&cluster[(coordinator + 1) % 3], 0);
    written.write(&cluster[0], 24);
    await_windows(dir.path());

    // The coordinator fails over, and returns with the wrong clock.
    cluster[coordinator].kill();
    written.write(&cluster[(coordinator + 1) % 3], 24);
    cluster[coordinator].restart();
    await_skew(&cluster[coordinator], DAYS_S);
    written.write(&cluster[coordinator], 24);
    let time_ms = moment();
    for group in 0..24 {
        let channel = Channel::group(&format!("g{group}"));
        post(&cluster[0].api(), "/message/send", &Api::message("ann", &channel, "later", b"later"));
    }
    let windows = await_windows(dir.path());
    assert!(windows.last().unwrap().to_ms <= now_ms() + 1_000, "{windows:?}");
    cluster.kill_all();

    written.check(&restore_at(dir.path(), time_ms));
}

#[test]
fn jump_of_a_single_clock_costs_only_its_period() {
    let (dir, mut written) = (tempfile::tempdir().unwrap(), AckedMessages::default());
    let mut node = Node::prepare(&[("WK_CLUSTER_NODEID", "1"), ("WK_CLUSTER_GROUPCOUNT", "4")]);
    let clock = schedule(&mut node, dir.path());
    node.restart();
    // The backup alone has a window, which a jump before the first checkpoint would remove.
    eventually("a checkpoint", || {
        await_windows(dir.path()).iter().any(|window| window.from_ms < window.to_ms).then_some(())
    });
    clock.set_error(DAYS_S);
    written.write(&node, 24);
    let during_ms = now_ms();
    clock.set_error(0);
    eventually("a second window", || (await_windows(dir.path()).len() > 1).then_some(()));
    written.write(&node, 24);
    let after_ms = moment();
    await_windows(dir.path());
    node.kill();

    let error = jindou_backup::plan(&open(dir.path()).unwrap(), &Target::Time(during_ms));
    let error = error.unwrap_err().to_string();
    assert!(error.contains("a clock was wrong; the nearest restorable times are"), "{error}");
    written.check(&restore_at(dir.path(), after_ms));
}
