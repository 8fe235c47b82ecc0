//! Collects the times that a cluster reports as restorable, and restores them from a copy of the
//! bucket, which later pruning and faults cannot change.

use std::{collections::BTreeMap, fs, ops::RangeInclusive, process::Output};

use jindou_mock_s3::MockS3;
use jindou_testkit::{eventually, http, node::Node};
use serde_json::Value;
use tempfile::TempDir;

use super::{cli, load::Load};

pub const PREFIX: &str = "schedule/";
/// An entry's time is read once per turn of its leader, from an estimate of the cluster's clock.
const TOLERANCE_MS: u64 = 100;
const ALLOW_MISSING_ERASURES: &str = "--allow-missing-erasures";
const EXIT_CORRUPT: i32 = 3;

/// Unix times in ms, and who reported each.
pub type Times = BTreeMap<u64, &'static str>;

/// Reported times and the objects that the bucket had then.
pub struct Audit {
    pub label: String,
    pub times: Times,
    pub bucket: TempDir,
    /// An object has been lost since the reports, so a restore may fail.
    pub has_loss: bool,
}

/// The response of `/manager/backups`.
pub fn status(node: &Node) -> Value {
    eventually("the backup status", || node.manager_api().try_get_json("/manager/backups").ok())
}

/// The newest restorable time in a node's status, which its metric must match; 0 if there is none.
pub fn restorable_ms(node: &Node) -> u64 {
    let read = || status(node)["restorable_ms"].as_u64().unwrap();
    let (time_ms, metrics) = eventually("a steady status", || {
        let time_ms = read();
        let metrics = http::request(&node.manager(), "GET", "/metrics", b"").ok()?.text();
        (read() == time_ms).then_some((time_ms, metrics))
    });
    let metric = metrics
        .lines()
        .find_map(|line| line.strip_prefix("jindou_backup_restorable_timestamp_seconds "));
    assert_eq!(metric.unwrap().split('.').next().unwrap().parse(), Ok(time_ms / 1000));
    time_ms
}

/// The periods that `jindou backup list` finds in the bucket, with its current faults.
pub fn windows(node: &Node) -> Vec<RangeInclusive<u64>> {
    let output =
        cli(node, &["backup", "list", "--json"]).env_remove("LD_PRELOAD").output().unwrap();
    let listing: Value = serde_json::from_slice(&output.stdout).unwrap();
    let windows = listing["windows"].as_array().unwrap_or_else(|| panic!("{output:?}"));
    let window = |of: &Value| of["from_ms"].as_u64().unwrap()..=of["to_ms"].as_u64().unwrap();
    windows.iter().map(window).collect()
}

/// Copies the objects into a directory.
pub fn copy(s3: &MockS3) -> TempDir {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    for (key, bytes) in s3.objects() {
        let path = dir.path().join(key.strip_prefix(PREFIX).unwrap());
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }
    dir
}

/// Restores a time to a new node, and checks it if the restore succeeds.
pub fn restore(load: &Load, settings: &[(&str, &str)], from: &str, time_ms: u64) -> Output {
    let mut node = Node::prepare(settings);
    for name in ["WK_SHARDS", "WK_CLUSTER_NODEID", "WK_CLUSTER_GROUPCOUNT"] {
        node.set(name, "1");
    }
    let time = jiff::Timestamp::from_millisecond(time_ms.cast_signed()).unwrap().to_string();
    let restore = || cli(&node, &["restore", "--from", from, "--at", &time]);
    let mut output = restore().output().unwrap();
    // An intact time needs this consent if a later object, which may record an erasure, is lost.
    if String::from_utf8_lossy(&output.stderr).contains(ALLOW_MISSING_ERASURES) {
        assert_eq!(output.status.code(), Some(EXIT_CORRUPT), "{output:?}");
        eprintln!("repeating the restore of {time_ms} with {ALLOW_MISSING_ERASURES}");
        output = restore().arg(ALLOW_MISSING_ERASURES).output().unwrap();
    }
    if output.status.success() {
        node.restart();
        load.check_at(&node.api(), time_ms, TOLERANCE_MS);
    }
    output
}

impl Audit {
    /// Returns the number of times that were restored. A failure keeps the bucket's copy.
    pub fn run(mut self, load: &Load) -> usize {
        self.bucket.disable_cleanup(true);
        let (from, mut count) = (self.bucket.path().to_str().unwrap(), 0);
        for (&time_ms, reporter) in &self.times {
            eprintln!("{}: restoring {time_ms}, reported by {reporter}, from {from}", self.label);
            let output = restore(load, &[], from, time_ms);
            let is_refused =
                self.has_loss && matches!(output.status.code(), Some(1 | EXIT_CORRUPT));
            assert!(output.status.success() || is_refused, "{output:?}");
            count += usize::from(output.status.success());
        }
        self.bucket.disable_cleanup(false);
        count
    }
}
