#![expect(clippy::indexing_slicing, clippy::wildcard_enum_match_arm, reason = "tests")]

use futures::executor::block_on;
use jindou_core::{
    model::id::ConnId,
    request::{ConnectionInfo, Traffic},
};

use super::*;
use crate::{
    node::stats::ProcessStats,
    testing::{Fixture, err},
};

fn node() -> Fixture {
    Fixture::configured(
        |target, request| match request {
            Request::Metrics => Reply::Metrics(Box::new(ShardMetrics {
                connections: 2,
                sessions: 1,
                online_users: 1,
                unacked: 4,
                traffic: Traffic { messages_in: 10, bytes_out: 5, ..Traffic::default() },
                ..ShardMetrics::default()
            })),
            Request::Connections => {
                let Target::Shard(shard) = target else { unreachable!("{target:?}") };
                let one = |index, live| ConnectionInfo {
                    conn: ConnId::new(*shard, index, 0),
                    uid: "a".into(),
                    device_id: "d".into(),
                    device_flag: 0,
                    device_level: 0,
                    version: 5,
                    live,
                    peer: ([127, 0, 0, 1], 9).into(),
                    last_activity_ms: 0,
                    opened_ms: 0,
                    traffic: Traffic { messages_in: u64::from(index), ..Traffic::default() },
                };
                Reply::Connections(vec![one(1, true), one(2, true), one(3, false)])
            }
            other => unreachable!("{other:?}"),
        },
        |node, settings| {
            node.process = ProcessStats {
                started_ms: node.now_ms - 93_784_000,
                resident_size: 1024,
                cpu_percent: 0.5,
                threads: 3,
                ..ProcessStats::default()
            };
            settings.addresses.tcp = "127.0.0.1:5100".to_owned();
            settings.addresses.api_url = "http://127.0.0.1:5001".to_owned();
            settings.version.commit = "c0ffee".to_owned();
        },
    )
}

#[test]
fn varz_json_matches_v2() {
    let version = env!("CARGO_PKG_VERSION");
    assert_eq!(
        node().get("/varz?node_id=x"),
        (
            200,
            format!(
                r#"{{"server_id":"1001","server_name":"WuKongIM","version":"{version}","connections":4,"user_handler_count":2,"user_handler_conn_count":2,"uptime":"1d2h3m4s","goroutine":3,"mem":1024,"cpu":0.5,"in_msgs":20,"out_msgs":0,"in_bytes":0,"out_bytes":10,"slow_clients":0,"retry_queue":8,"tcp_addr":"127.0.0.1:5100","ws_addr":"","wss_addr":"","manager_addr":"","manager_on":1,"commit":"c0ffee","commit_date":"","tree_state":"","api_url":"http://127.0.0.1:5001","manager_uid":"____manager","manager_token_on":0,"conversation_cache_count":0}}"#
            )
        )
    );
}

#[test]
fn connections_are_included_on_request() {
    let messages = |target: &str| -> Vec<u64> {
        let (_, text) = node().get(target);
        let json: serde_json::Value = serde_json::from_str(&text).unwrap_or_default();
        let list = json["conns"].as_array().cloned().unwrap_or_default();
        list.iter().filter_map(|item| item["in_msgs"].as_u64()).collect()
    };
    assert_eq!(messages("/varz?show=conn"), [2, 2, 1, 1]);
    assert_eq!(messages("/varz?show=conn&conn_limit=1"), [2]);
    assert_eq!(messages("/varz?show=conn&conn_limit=x"), [2, 2, 1, 1]);
    assert!(messages("/varz?show=x").is_empty());
}

#[test]
fn remote_varz_is_fetched_from_peer() {
    let requests = |response: Result<String, String>| {
        Fixture::configured(
            |_, _| unreachable!(),
            |node, _| node.peer_responses = vec![(NodeId(1002), response)],
        )
    };
    let own = node();
    let report = block_on(own.api.handle_peer_query(r#"{"varz":{"conn_limit":1}}"#));
    let here = own.get("/varz?show=conn&conn_limit=1");
    assert_eq!(report.as_ref(), Ok(&here.1));
    assert_eq!(requests(report).get("/varz?node_id=1002&show=conn&conn_limit=1"), here);
    assert_eq!(requests(Err("away".to_owned())).get("/varz?node_id=1002"), err("away"));
    assert_eq!(node().get("/varz?node_id=77"), err("node not found"));
}

#[test]
fn setting_reports_enabled_features() {
    let body = r#"{"logger":{"trace_on":0,"loki_on":0},"prometheus_on":0,"stress_on":0}"#;
    assert_eq!(node().get("/varz/setting"), (200, body.to_owned()));
}

#[test]
fn setting_locates_the_client_api() {
    let node = Fixture::configured(
        |_, request| unreachable!("{request:?}"),
        |_, settings| {
            let (port, is_tls, device_flags) = (5002, true, Some(vec![100, 2]));
            settings.client =
                Some(crate::ClientApiSettings { port, is_tls, device_flags, ..Default::default() });
        },
    );
    let (_, body) = node.get("/varz/setting");
    assert!(body.ends_with(r#""client_api":{"port":5002,"tls_on":1,"device_flag":2}}"#), "{body}");
}
