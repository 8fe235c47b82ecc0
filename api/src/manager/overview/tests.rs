#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::wildcard_enum_match_arm,
    reason = "tests"
)]

use http::{HeaderMap, header::AUTHORIZATION};
use jindou_core::{
    model::id::{ChannelId, NodeId, RaftGroupId},
    request::{Failure, Overload, Reply, Request},
};
use serde_json::{Value, json};

use super::{StatusReport, status::PeerStatus};
use crate::{
    Secret,
    auth::{ManagerUser, testing::admin},
    cluster::{
        ClusterView,
        tests::{raft_group_view, three_nodes},
    },
    manager::config::ConfigReport,
    node::health::Warning,
    testing::Fixture,
};

/// Node 1001 leads 40 slots, one with an offline voter. Node 1002 leads the rest, and 1003 does not
/// respond.
fn fixture(configure: impl FnOnce(&mut StatusReport)) -> Fixture {
    let mut other =
        StatusReport { led: 24, held: 64, addr: "h2:1".to_owned(), ..StatusReport::default() };
    other.failures =
        vec![Warning { time_ms: 9, level: "error".to_owned(), text: "no".to_owned(), count: 2 }];
    configure(&mut other);
    Fixture::configured(
        |_, request| match request {
            Request::Busiest => Reply::Busiest(vec![(ChannelId::new("g", 2), 50)]),
            Request::Throttled => Reply::Throttled(vec![(ChannelId::new("g", 2), 300)]),
            Request::Overload => Reply::Overload(Some(Box::new(Overload {
                wait_ms: 900,
                busy_count: 3,
                senders: ["bot", "ann", "bot"].map(str::to_owned).into(),
            }))),
            Request::ReadClusterKeys { .. } => Reply::ClusterKeys(Vec::new()),
            _ => Reply::Done,
        },
        |node, _| {
            let raft_groups = (0..64).map(|raft_group| {
                let leader =
                    if raft_group < 40 { 1001 } else { 1002 + u64::from(raft_group >= 60) };
                raft_group_view(raft_group, leader, &[1001, 1002, 1003])
            });
            node.cluster = Ok(ClusterView {
                raft_groups: raft_groups.collect(),
                slot_count: 64,
                ..three_nodes()
            });
            let stats = node.cluster_stats.as_mut().unwrap();
            (stats.groups.slots_leading, stats.groups.slots_held) = (40, 64);
            stats.groups.under_replicated = vec![RaftGroupId(3)];
            stats.groups.quorum_critical = vec![NodeId(1002)];
            node.peer_responses = vec![
                (NodeId(1002), Ok(serde_json::to_string(&other).unwrap())),
                (NodeId(1003), Err("node 1003 does not answer".to_owned())),
            ];
            let (level, text) = ("warn".to_owned(), "slow".to_owned());
            node.failures = vec![Warning { time_ms: 5, level, text, count: 1 }];
        },
    )
}

fn overview(fixture: &Fixture) -> Value {
    let (status, body) = fixture.get_manager("/manager/overview");
    assert_eq!(status, 200, "{body}");
    serde_json::from_str(&body).unwrap()
}

#[test]
fn overview_aggregates_responding_nodes() {
    let response = overview(&fixture(|_| ()));
    assert_eq!(response["slots"], json!({"count": 64, "led": 64, "replicated": 63, "moving": 0}));
    let nodes = response["nodes"].as_array().unwrap();
    assert_eq!((&nodes[0]["id"], &nodes[0]["leads"]), (&json!("1001"), &json!(40)));
    assert_eq!(nodes[0]["stop"], json!({"safe": true, "reasons": []}));
    assert_eq!(nodes[1]["stop"], json!({"safe": false, "reasons": ["would_lose_majority"]}));
    assert_eq!((&nodes[1]["addr"], &nodes[1]["online"]), (&json!("h2:1"), &json!(true)));
    let texts: Vec<_> = response["failures"]
        .as_array()
        .unwrap()
        .iter()
        .map(|f| (&f["node_id"], &f["text"]))
        .collect();
    assert_eq!(texts, [(&json!("1002"), &json!("no")), (&json!("1001"), &json!("slow"))]);
    let hot =
        json!({"channel_id": "g", "channel_type": 2, "messages_per_s": 5.0, "node_id": "1001"});
    assert_eq!(response["hot"][0], hot);
    assert_eq!(response["errors"][0]["node_id"], "1003");
}

#[test]
fn unavailable_audit_log_is_not_reported_as_empty() {
    assert_eq!(overview(&fixture(|_| ()))["changes"], json!([]));
    let no_quorum = Fixture::configured(
        |_, _| Reply::Failed(Failure::Timeout),
        |node, _| node.scripts_audit_log = true,
    );
    assert_eq!(overview(&no_quorum)["changes"], json!(null));
}

#[test]
fn lag_is_reported_by_peers() {
    let fixture = fixture(|status| {
        let (lag_since, away_since) = (Some(77), Some(78));
        let addr = "h3:1".to_owned();
        let lag = 5_000;
        status.peers = vec![PeerStatus {
            id: 1003,
            addr,
            lag,
            lag_since,
            away_since,
            ..PeerStatus::default()
        }];
    });
    let response = overview(&fixture);
    let behind = &response["nodes"][2];
    assert_eq!((&behind["id"], &behind["online"]), (&json!("1003"), &json!(false)));
    assert_eq!((&behind["lag_entries"], &behind["lag_since"]), (&json!(5_000), &json!(77)));
    assert_eq!(behind["since"], 78, "when it went offline");
    assert_eq!(response["nodes"][0]["stop"]["reasons"], json!(["behind"]));
}

#[test]
fn reachable_node_without_report_is_online() {
    let fixture = fixture(|status| {
        status.led = 20;
        status.peers =
            vec![PeerStatus { id: 1003, is_up: true, was_up: true, ..PeerStatus::default() }];
    });
    let response = overview(&fixture);
    assert_eq!(response["slots"], json!({"count": 64, "led": 64, "replicated": 63, "moving": 0}));
    let older = &response["nodes"][2];
    assert_eq!((&older["id"], &older["online"]), (&json!("1003"), &json!(true)));
    assert_eq!(older["since"], json!(null), "its start time is unknown");
    assert_eq!(response["nodes"][0]["stop"], json!({"safe": true, "reasons": []}));
    assert_eq!(response["errors"][0]["node_id"], "1003");
}

#[test]
fn offline_time_is_latest_link_loss() {
    let seen = |was_up: bool, away_since: i64| {
        let away_since = Some(away_since);
        let peers = vec![PeerStatus { id: 3, was_up, away_since, ..PeerStatus::default() }];
        StatusReport { peers, ..StatusReport::default() }
    };
    let away_since =
        |all: [StatusReport; 2]| super::offline_since(&(1..).zip(all).collect(), 3, None);
    assert_eq!(away_since([seen(true, 10), seen(false, 12)]), Some(10), "one peer started later");
    assert_eq!(away_since([seen(true, 10), seen(true, 11)]), Some(11), "one lost its link before");
    assert_eq!(away_since([seen(false, 9), seen(false, 12)]), Some(9), "both peers started later");
    let with_record = |status| super::offline_since(&[(1, status)].into(), 3, Some(2));
    assert_eq!(with_record(seen(true, 9_000)), Some(9_000), "a second outage");
    assert_eq!(with_record(seen(false, 9_000)), Some(2_000), "the peer has restarted");
}

#[test]
fn throttled_channels_of_all_nodes_are_listed_by_backlog_age() {
    let remote =
        json!({"channel_id": "room", "channel_type": 9, "backlog_age_ms": 900, "node_id": "1002"});
    let local =
        json!({"channel_id": "g", "channel_type": 2, "backlog_age_ms": 300, "node_id": "1001"});
    let response = overview(&fixture(|status| {
        status.throttled = vec![serde_json::from_value(remote.clone()).unwrap()]
    }));
    assert_eq!([&response["throttled"][0], &response["throttled"][1]], [&remote, &local]);
}

#[test]
fn overloaded_nodes_name_their_busiest_senders_except_to_a_guest() {
    let remote =
        json!({"node_id": "1002", "wait_ms": 700, "busy_connections": 1, "users": ["eve"]});
    let mut fixture =
        fixture(|status| status.overload = serde_json::from_value(remote.clone()).unwrap());
    let busy = 3 * fixture.api.state.node.shards();
    let local = json!({"node_id": "1001", "wait_ms": 900, "busy_connections": busy, "users": ["bot", "ann"]});
    assert_eq!(overview(&fixture)["overloaded"], json!([local, remote]));

    let guest = ManagerUser { name: "guest".into(), password: Secret::new("guest"), ..admin() };
    fixture.api.state.settings.login.users = vec![guest];
    let credentials = r#"{"username": "guest", "password": "guest"}"#;
    let login = fixture.call_manager_with("POST", "/manager/login", credentials, HeaderMap::new());
    let login: Value = serde_json::from_slice(&login.body).unwrap();
    let token = login["token"].as_str().unwrap().parse().unwrap();
    let headers = HeaderMap::from_iter([(AUTHORIZATION, token)]);
    let response = fixture.call_manager_with("GET", "/manager/overview", "", headers);
    let nodes = &serde_json::from_slice::<Value>(&response.body).unwrap()["overloaded"];
    assert_eq!([&nodes[0]["users"], &nodes[1]["users"]], [&json!([]); 2]);
}

#[test]
fn log_warnings_and_advice_are_not_alarms() {
    let advice = |kind: &str| json!({"kind": kind, "subject": "demo.on"});
    let mut fixture = fixture(|status| {
        status.advice =
            serde_json::from_value(json!([advice("newer"), advice("insecure")])).unwrap();
        status.shards = 63;
    });
    let own = vec![serde_json::from_value(advice("insecure")).unwrap()];
    fixture.api.state.settings.config = ConfigReport { settings: Vec::new(), advice: own }.into();
    let response = overview(&fixture);
    assert_eq!(response["alarms"], json!([]));
    assert_eq!(
        response["advice"],
        json!([
            {"kind": "insecure", "subject": "demo.on", "node_ids": ["1001", "1002"]},
            {"kind": "few_groups", "subject": "cluster.groupCount", "node_ids": []},
            {"kind": "other", "subject": "demo.on", "node_ids": ["1002"]},
        ])
    );
}

#[test]
fn alarms_of_newer_peers_are_listed() {
    let mut alarm =
        json!({"kind": "newer", "critical": false, "node_id": null, "start": 5, "end": 9});
    let response = overview(&fixture(|status| {
        status.alarms = vec![serde_json::from_value(alarm.clone()).unwrap()];
    }));
    alarm["reported_by"] = json!(["1002"]);
    assert_eq!(response["alarms"], json!([alarm]));
}
