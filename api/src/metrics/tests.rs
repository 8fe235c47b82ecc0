use http::header::CONTENT_TYPE;
use jindou_core::{
    model::id::{NodeId, RaftGroupId},
    request::{Failure, Reply, RoomMetrics, Traffic},
};

use super::*;
use crate::{
    cluster::stats::{GroupStats, PeerStats},
    testing::{Fixture, status_and_body},
};

pub(super) fn peer(node: u64, is_up: bool) -> PeerStats {
    PeerStats {
        node: NodeId(node),
        address: "h:1".to_owned(),
        is_up,
        was_up: true,
        is_healed: false,
        down_ms: None,
        error: None,
        rejection: (!is_up).then(|| "no member".to_owned()),
        rtt_us: is_up.then_some(1_500),
        bytes_in: 10 * node,
        bytes_out: 20 * node,
        frames_in: node,
        frames_out: 2 * node,
        queue_size: 5,
        requests: 4,
        resets: 3,
        lag: is_up.then_some(70),
    }
}

fn scrape() -> String {
    let fixture = Fixture::with_responder(|_, _| {
        let traffic = Traffic { messages_in: 7, ..Traffic::default() };
        Reply::Metrics(Box::new(ShardMetrics {
            connections: 3,
            traffic,
            ..ShardMetrics::default()
        }))
    });
    let response = fixture.call_manager("GET", "/metrics");
    assert_eq!(response.headers.get(CONTENT_TYPE), Some(&TEXT));
    status_and_body(&response).1
}

#[test]
fn v2_metrics_are_summed_and_labelled() {
    let page = scrape();
    for line in [
        "# TYPE app_conn_count_total gauge",
        r#"app_conn_count_total{otel_scope_name="metrics",otel_scope_version=""} 6"#,
        "# TYPE app_send_packet_count_total counter",
        r#"app_send_packet_count_total{otel_scope_name="metrics",otel_scope_version=""} 14"#,
        r#"cluster_msg_incoming_bytes_total{otel_scope_name="metrics",otel_scope_version=""} 201"#,
        r#"system_intranet_incoming_bytes_total{otel_scope_name="metrics",otel_scope_version=""} 201"#,
        r#"cluster_msg_incoming_count_total{otel_scope_name="metrics",otel_scope_version=""} 0"#,
    ] {
        assert!(page.lines().any(|found| found == line), "{line}\n{page}");
    }
    // The TYPE line directly precedes the value. No series has an `id` label, because the scrape
    // configuration adds it.
    assert!(page.contains("# TYPE app_conn_count_total gauge\napp_conn_count_total{"));
    assert!(!page.contains("{id=\"") && !page.contains(",id=\""));
}

#[test]
fn rejections_are_counted_by_reason() {
    let page = scrape();
    for series in [
        r#"{door="connect",reason="AuthFail"}"#,
        r#"{door="send",reason="RateLimit"}"#,
        r#"{door="jwt",reason="signature"}"#,
        r#"{door="http",reason="token"}"#,
    ] {
        assert!(page.contains(&format!("jindou_refusals_total{series} 0\n")), "{series}\n{page}");
    }
}

#[test]
fn jindou_metrics_have_series_per_shard() {
    let page = scrape();
    assert!(
        page.contains("jindou_connections{shard=\"0\"} 3\njindou_connections{shard=\"1\"} 3\n")
    );
    assert!(
        page.contains("jindou_sends_total{shard=\"0\"} 10\njindou_sends_total{shard=\"1\"} 11\n")
    );
    assert!(page.contains("jindou_dedupe_cut_total{shard=\"0\"} 0\n"));
    assert!(page.contains("# TYPE jindou_driver gauge\njindou_driver{kind=\"epoll\"} 1\n"));
    for name in
        ["go_goroutines", "process_open_fds", "node_filefd_allocated", "process_cpu_seconds_total"]
    {
        assert!(page.lines().any(|line| line == format!("{name} 0")), "{name}");
    }
}

#[test]
fn peer_and_group_metrics_are_exported() {
    let groups = GroupStats {
        held: 65,
        leading: 22,
        leaderless: 1,
        non_voting: 2,
        failed: 3,
        target_voters: 3,
        under_replicated: vec![RaftGroupId(4), RaftGroupId(9)],
        lag_max: 70,
        apply_lag_max: 6,
        leader_changes: 7,
        elections: 8,
        ..GroupStats::default()
    };
    let peers = vec![peer(2, true), peer(3, false)];
    let stats = ClusterStats { peers, groups, clock_skew_ms: -2_500 };
    let fixture = Fixture::configured(
        |_, _| Reply::Metrics(Box::default()),
        |node, _| node.cluster_stats = Ok(stats),
    );
    let page = status_and_body(&fixture.call_manager("GET", "/metrics")).1;
    for line in [
        "jindou_clock_skew_seconds -2.5",
        "# TYPE jindou_peer_up gauge",
        r#"jindou_peer_up{node="2"} 1"#,
        r#"jindou_peer_up{node="3"} 0"#,
        r#"jindou_peer_refused{node="2"} 0"#,
        r#"jindou_peer_refused{node="3"} 1"#,
        r#"jindou_peer_round_trip_seconds{node="2"} 0.0015"#,
        "# TYPE jindou_peer_bytes_in_total counter",
        r#"jindou_peer_bytes_in_total{node="3"} 30"#,
        r#"jindou_peer_bytes_out_total{node="3"} 60"#,
        r#"jindou_peer_frames_in_total{node="2"} 2"#,
        r#"jindou_peer_frames_out_total{node="2"} 4"#,
        r#"jindou_peer_queued_bytes{node="2"} 5"#,
        r#"jindou_peer_asks{node="2"} 4"#,
        r#"jindou_peer_resets_total{node="2"} 3"#,
        r#"jindou_follower_lag_entries{node="2"} 70"#,
        "jindou_groups_held 65",
        "jindou_groups_leading 22",
        "jindou_groups_leaderless 1",
        "jindou_groups_muted 2",
        "jindou_groups_failed 3",
        "jindou_groups_short 2",
        "jindou_voters_wanted 3",
        "jindou_follower_lag_max_entries 70",
        "jindou_apply_lag_max_entries 6",
        "# TYPE jindou_leader_changes_total counter",
        "jindou_leader_changes_total 7",
        "jindou_elections_total 8",
    ] {
        assert!(page.lines().any(|found| found == line), "{line}\n{page}");
    }
    // Unknown values are omitted.
    assert!(!page.contains(r#"round_trip_seconds{node="3"}"#));
    assert!(!page.contains(r#"lag_entries{node="3"}"#));
}

#[test]
fn disk_metrics_are_exported() {
    let fixture = Fixture::configured(
        |_, _| Reply::Metrics(Box::default()),
        |node, _| {
            (node.process.volume_free, node.process.volume_size) = (7, 90);
            node.process.written_size = 12;
            node.process.fsyncs.record(1_000);
        },
    );
    let page = status_and_body(&fixture.call_manager("GET", "/metrics")).1;
    for line in [
        "jindou_disk_free_bytes 7",
        "jindou_disk_size_bytes 90",
        "jindou_disk_written_bytes_total 12",
        "jindou_log_fsyncs_total 1",
    ] {
        assert!(page.lines().any(|found| found == line), "{line}\n{page}");
    }
}

#[test]
fn histograms_are_cumulative_and_summed_over_shards() {
    let fixture = Fixture::configured(
        |_, _| {
            let mut shard = Box::<ShardMetrics>::default();
            for us in [1_000, 2_000, 60_000_000] {
                shard.acks.record(us);
            }
            shard.commits.record(500);
            shard.deliveries.record(3_000);
            Reply::Metrics(shard)
        },
        |node, _| node.process.fsyncs.record(250),
    );
    let page = status_and_body(&fixture.call_manager("GET", "/metrics")).1;
    for line in [
        "# TYPE jindou_send_ack_seconds histogram",
        r#"jindou_send_ack_seconds_bucket{le="0.000512"} 0"#,
        r#"jindou_send_ack_seconds_bucket{le="0.001024"} 2"#,
        r#"jindou_send_ack_seconds_bucket{le="0.002048"} 4"#,
        r#"jindou_send_ack_seconds_bucket{le="16.777216"} 4"#,
        r#"jindou_send_ack_seconds_bucket{le="+Inf"} 6"#,
        "jindou_send_ack_seconds_count 6",
        "jindou_send_ack_seconds_sum 120.006",
        "jindou_commit_seconds_sum 0.001",
        "jindou_delivery_seconds_sum 0.006",
        "jindou_log_fsync_seconds_sum 0.00025",
        "jindou_http_request_seconds_count 0",
    ] {
        assert!(page.lines().any(|found| found == line), "{line}\n{page}");
    }
}

#[test]
fn scrape_fails_instead_of_returning_partial_data() {
    let fixture = Fixture::with_responder(|_, _| Reply::Failed(Failure::Busy));
    assert_eq!(fixture.call_manager("GET", "/metrics").status, StatusCode::SERVICE_UNAVAILABLE);
    let fixture = Fixture::configured(
        |_, _| Reply::Metrics(Box::default()),
        |node, _| node.cluster_stats = Err("shard 1 of this node does not answer".to_owned()),
    );
    assert_eq!(fixture.call_manager("GET", "/metrics").status, StatusCode::SERVICE_UNAVAILABLE);
}

#[test]
fn room_metrics_are_exported() {
    let fixture = Fixture::with_responder(|_, _| {
        let rooms = RoomMetrics { viewers: 5, refused: 6, skipped: 7 };
        Reply::Metrics(Box::new(ShardMetrics { rooms, ..ShardMetrics::default() }))
    });
    let page = status_and_body(&fixture.call_manager("GET", "/metrics")).1;
    for (name, value) in [("viewers", 5), ("refused_total", 6), ("skipped_total", 7)] {
        assert!(page.contains(&format!("jindou_room_{name}{{shard=\"1\"}} {value}\n")), "{name}");
    }
}
