#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

use std::sync::Arc;

use futures::executor::block_on;
use jindou_core::{
    model::id::{NodeId, RaftGroupId},
    request::{Reply, ShardMetrics},
};
use serde_json::json;

use super::{Alarm, Alarms, ENDED_MAX, merge, rules::RULES};
use crate::{
    ClientApiSettings, ClientRejection, ClusterStats, HealthError, PeerStats, Port,
    manager::backups::{BackupView, Backups},
    testing::{Fixture, MockNode, request},
};

const START_S: u64 = 1_735_689_600;

/// One node over time. It is healthy unless a sample injects a fault.
#[derive(Default)]
struct Timeline {
    alarms: Arc<Alarms>,
    backups: Arc<Backups>,
    client: ClientApiSettings,
}

impl Timeline {
    fn sample(&self, second: u64, inject: impl FnOnce(&mut MockNode)) {
        self.sample_shards(second, ShardMetrics::default(), inject);
    }

    fn sample_shards(&self, second: u64, shard: ShardMetrics, inject: impl FnOnce(&mut MockNode)) {
        let fixture = Fixture::configured(
            move |_, _| Reply::Metrics(Box::new(shard)),
            |node, settings| {
                node.mono_ms = second * 1000;
                node.now_ms += node.mono_ms.cast_signed();
                (node.process.volume_size, node.process.volume_free) = (100, 10);
                node.process.certificates.client_expiry = START_S + 15 * 86_400;
                settings.alarms = self.alarms.clone();
                settings.backups = self.backups.clone();
                settings.client = Some(self.client.clone());
                inject(node);
            },
        );
        block_on(fixture.api.take_sample());
    }

    /// Each alarm as `kind node start..end`, in seconds.
    fn alarms(&self) -> Vec<String> {
        let second = |ms: i64| (ms / 1000 - START_S.cast_signed()).to_string();
        let describe = |Alarm { kind, node_id, start, end, .. }| {
            let node = node_id.as_deref().unwrap_or("cluster");
            format!("{kind} {node} {}..{}", second(start), end.map(second).unwrap_or_default())
        };
        self.alarms.list().into_iter().map(describe).collect()
    }
}

fn cluster(node: &mut MockNode) -> &mut ClusterStats {
    node.cluster_stats.as_mut().unwrap()
}

fn lagging_peer(was_up: bool, down_ms: Option<u64>) -> PeerStats {
    PeerStats {
        is_up: down_ms.is_none(),
        was_up,
        down_ms,
        lag: Some(5_000),
        ..PeerStats::new(NodeId(1002), "")
    }
}

#[test]
fn startup_and_elections_raise_nothing() {
    let timeline = Timeline::default();
    for second in (0..200).step_by(5) {
        timeline.sample(second, |node| {
            cluster(node).groups.leaderless = u64::from(second % 15 < 10);
            if second < 30 {
                cluster(node).peers.push(lagging_peer(false, Some(second * 1000)));
            }
        });
    }
    assert_eq!(timeline.alarms(), [""; 0]);
}

#[test]
fn healed_node_raises_nothing() {
    let timeline = Timeline::default();
    timeline.sample(5, |node| {
        cluster(node).peers.push(PeerStats { is_healed: true, ..lagging_peer(true, Some(9_000)) });
    });
    assert_eq!(timeline.alarms(), [""; 0]);
}

/// Injects a fault from second 5 to second 100.
fn check(expected: &str, shard: fn(&mut ShardMetrics, u64), node: fn(&mut MockNode)) {
    let timeline = Timeline::default();
    for second in [5, 65] {
        let mut metrics = ShardMetrics::default();
        shard(&mut metrics, second);
        timeline.sample_shards(second, metrics, node);
    }
    assert_eq!(timeline.alarms(), [format!("{expected} 5..")]);
    timeline.sample(100, |_| ());
    timeline.sample(200, |_| ());
    assert_eq!(timeline.alarms(), [format!("{expected} 5..100")]);
}

#[test]
fn each_fault_raises_and_ends_its_alarm() {
    let node = |expected, inject: fn(&mut MockNode)| check(expected, |_, _| (), inject);
    node("node_unreachable 1002", |n| cluster(n).peers.push(lagging_peer(true, Some(2_000))));
    node("node_unreachable 1002", |n| cluster(n).peers.push(lagging_peer(false, Some(30_000))));
    node("replication_lag 1002", |n| cluster(n).peers.push(lagging_peer(true, None)));
    node("groups_unavailable cluster", |n| cluster(n).groups.leaderless = 1);
    node("under_replicated cluster", |n| cluster(n).groups.under_replicated.push(RaftGroupId(1)));
    node("shard_unresponsive 1001", |n| n.cluster_stats = Err(String::new()));
    node("disk_stalled 1001", |n| n.health.error = Some(HealthError::DiskStalled));
    node("disk_filling 1001", |n| n.process.volume_free = 9);
    node("data_corrupt 1001", |n| n.process.corrupt_files = 1);
    node("certificate_expiry 1001", |n| n.process.certificates.client_expiry -= 86_400);
    node("certificate_expiry 1001", |n| n.process.certificates.cluster_ca_expiry = 1);
    node("certificate_rejected 1001", |n| n.process.certificates.reload_failed = true);
    node("webhook_failing 1001", |n| n.process.webhooks.failures = n.mono_ms);
    node("datasource_failing 1001", |n| n.process.datasource_failures = n.mono_ms);
    check("disk_reserve 1001", |s, _| s.disk.is_low = true, |_| ());
    check("writes_blocked cluster", |s, _| s.disk.rejects_writes = true, |_| ());
    check("delivery_backlog 1001", |s, _| s.flow.backlog_age_ms = 10_001, |_| ());
    check("overloaded 1001", |s, second| s.shed = second, |_| ());
    check("hook_failing 1001", |s, second| s.hooks.unknown_passed = second, |_| ());
}

#[test]
fn backup_alarms_follow_the_published_status() {
    let timeline = Timeline::default();
    for second in (0..=400).step_by(5) {
        let is_failing = (10..400).contains(&second);
        let success_ms = (START_S + if is_failing { 5 } else { second }) * 1000;
        timeline.backups.set_view(BackupView {
            interval_s: 100,
            archive_on: true,
            restorable_ms: success_ms,
            loss_found_ms: if is_failing { success_ms } else { 0 },
            error: if is_failing { "unreachable" } else { "" }.to_owned(),
            ..BackupView::default()
        });
        timeline.sample(second, |_| ());
    }
    let expected = [
        "archive_lag cluster 70..400",
        "backup_failing cluster 10..400",
        "backup_loss cluster 10..400",
        "backup_overdue cluster 210..400",
    ];
    assert_eq!(timeline.alarms(), expected);
}

#[test]
fn retries_form_one_alarm_and_a_single_error_none() {
    let timeline = Timeline::default();
    for second in (0..500).step_by(5) {
        let errors = [0, 200, 260, 320].into_iter().map(|time| u64::from(time <= second)).sum();
        timeline.sample(second, |node| node.process.webhooks.failures = errors);
    }
    assert_eq!(timeline.alarms(), ["webhook_failing 1001 200..325"]);
}

#[test]
fn client_api_alarm_ignores_rate_limits_and_failed_health_checks() {
    let timeline = Timeline::default();
    let port = Fixture::configured(
        |_, _| Reply::Done,
        |node, settings| {
            node.health.error = Some(HealthError::DiskStalled);
            settings.client = Some(timeline.client.clone());
        },
    );
    for second in (0..200).step_by(5) {
        let health =
            port.serve(Port::Client, request("GET", "/health", "", http::HeaderMap::new()));
        assert_eq!(health.status, 503);
        let rejection =
            if second < 100 { ClientRejection::SlowReader } else { ClientRejection::Overloaded };
        port.api.reject_client(None, rejection);
        timeline.sample(second, |_| ());
    }
    assert_eq!(timeline.alarms(), ["client_api_failing 1001 100.."]);
}

#[test]
fn missing_statistics_end_no_alarm() {
    let timeline = Timeline::default();
    timeline.sample(0, |node| node.process.corrupt_files = 1);
    timeline.sample(5, |node| {
        node.cluster_stats = Err(String::new());
        node.health.error = Some(HealthError::DiskStalled);
    });
    assert_eq!(timeline.alarms(), ["data_corrupt 1001 0..", "disk_stalled 1001 5.."]);
}

#[test]
fn history_is_limited_but_keeps_active_alarms() {
    let timeline = Timeline::default();
    for second in 0..204 {
        timeline.sample(second, |node| {
            node.process.corrupt_files = 1;
            node.health.error = (second % 2 == 0).then_some(HealthError::DiskStalled);
        });
    }
    let alarms = timeline.alarms();
    assert_eq!(alarms.len(), 1 + ENDED_MAX);
    assert_eq!(alarms[..2], ["data_corrupt 1001 0..", "disk_stalled 1001 4..5"]);
}

#[test]
fn overlapping_reports_are_merged() {
    let alarm = |node: &str, start, end| Alarm {
        kind: "k".to_owned(),
        critical: true,
        node_id: Some(node.to_owned()),
        start,
        end,
    };
    let reports = [
        (1, alarm("3", 10, Some(30))),
        (1, alarm("3", 50, None)),
        (1, alarm("4", 10, Some(40))),
        (2, alarm("3", 15, Some(20))),
        (2, alarm("3", 25, Some(35))),
        (2, alarm("3", 45, Some(55))),
    ];
    let expected = |node: &str, start: i64, end: Option<i64>, by: &[&str]| {
        json!({
            "kind": "k", "critical": true, "node_id": node,
            "start": start, "end": end, "reported_by": by,
        })
    };
    assert_eq!(
        json!(merge(reports.iter().map(|(node, alarm)| (*node, alarm)))),
        json!([
            expected("3", 45, None, &["1", "2"]),
            expected("4", 10, Some(40), &["1"]),
            expected("3", 10, Some(35), &["1", "2"]),
        ])
    );
}

#[test]
fn every_kind_is_labelled_and_documented() {
    let page = include_str!("../../../web/src/manager/ui/alarms.tsx");
    let manual = include_str!("../../../../docs/operate/manager.md");
    for (rule, _) in RULES {
        assert!(page.contains(&format!("    {}: [t('", rule.kind)), "{}", rule.kind);
        assert!(manual.contains(&format!("`{}`", rule.kind)), "{}", rule.kind);
    }
}
