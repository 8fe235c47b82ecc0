use jindou_core::model::id::NodeId;

use super::*;
use crate::{node::health::HealthError, testing::Fixture};

fn peer(node: u64, is_up: bool) -> PeerStats {
    PeerStats {
        is_up,
        was_up: true,
        down_ms: (!is_up).then_some(12_345),
        error: (!is_up).then(|| "no answer for 700 ms".to_owned()),
        ..PeerStats::new(NodeId(node), &format!("h{node}:11110"))
    }
}

fn groups() -> GroupStats {
    GroupStats { leading: 22, target_voters: 3, ..GroupStats::default() }
}

/// The status and body of /readyz.
fn readyz(stats: Result<ClusterStats, String>) -> (u16, String) {
    let fixture = Fixture::configured(
        |_, request| unreachable!("{request:?}"),
        |node, _| node.cluster_stats = stats,
    );
    // Cluster statistics never affect /health.
    assert_eq!(fixture.get("/health"), (200, r#"{"status":"ok"}"#.to_owned()));
    fixture.get("/readyz")
}

#[track_caller]
fn assert_readyz(stats: ClusterStats, status: u16, texts: &[&str]) {
    let (got, body) = readyz(Ok(stats));
    assert_eq!(got, status, "{body}");
    for text in texts {
        assert!(body.contains(text), "{body}\ndoes not contain {text:?}");
    }
}

fn cluster(peers: Vec<PeerStats>, groups: GroupStats) -> ClusterStats {
    ClusterStats { peers, groups, clock_skew_ms: 0 }
}

#[test]
fn healthy_cluster_is_ready() {
    let stats = cluster(vec![peer(2, true), peer(3, true)], groups());
    assert_readyz(
        stats,
        200,
        &[
            r#""name":"peers","ok":true,"detail":"2 of 2 peers are reachable""#,
            r#""name":"replicas","ok":true,"detail":"all 22 locally led groups have 3 live voters""#,
        ],
    );
    assert_readyz(ClusterStats::default(), 200, &["no peers"]);
}

#[test]
fn unreachable_and_rejecting_peers_are_listed() {
    let mut rejecting = peer(3, false);
    rejecting.rejection = Some("not a member".to_owned());
    let peers = vec![peer(2, false), rejecting, peer(4, true)];
    assert_readyz(
        cluster(peers, groups()),
        200,
        &[
            r#""name":"peers","ok":false,"detail":"1 of 3 peers are reachable; "#,
            "node 2 at h2:11110 is unreachable for 12 s (no answer for 700 ms); ",
            "node 3 at h3:11110 refuses this node: not a member",
        ],
    );
}

#[test]
fn under_replicated_groups_are_listed_up_to_limit() {
    let short = |raft_groups: &[u16]| ClusterStats {
        groups: GroupStats {
            under_replicated: raft_groups.iter().copied().map(RaftGroupId).collect(),
            ..groups()
        },
        ..ClusterStats::default()
    };
    assert_readyz(
        short(&[4, u16::MAX]),
        200,
        &["2 of 22 locally led groups have fewer than 3 live voters: slot 4, metadata group\""],
    );
    assert_readyz(short(&[0, 1, 2, 3, 4, 5, 6, 7, 8, 9]), 200, &["slot 6, slot 7 and 2 more\""]);
}

#[test]
fn only_a_failed_replica_makes_the_node_unready() {
    let with = |groups| cluster(vec![peer(2, true)], groups);
    let non_voting = with(GroupStats { non_voting: 2, ..groups() });
    assert_readyz(non_voting, 200, &["; 2 local replicas started empty and may not vote yet\""]);
    let failed = with(GroupStats { failed: 1, ..groups() });
    assert_readyz(failed, 503, &["; 1 local replicas have stopped; see the log\""]);
    let behind = PeerStats { lag: Some(70), ..peer(2, true) };
    let groups = GroupStats { lag_max: 70, ..groups() };
    let late = cluster(vec![behind], groups);
    assert_readyz(late, 200, &["; the slowest follower on node 2 lags by 70 entries\""]);
}

#[test]
fn unresponsive_shard_makes_node_unready() {
    let (status, body) = readyz(Err("shard 1 of this node does not answer".to_owned()));
    let check = r#"{"name":"peers","ok":false,"detail":"shard 1 of this node does not answer"}"#;
    assert_eq!((status, body), (503, format!(r#"{{"status":"error","checks":[{check}]}}"#)));
}

#[test]
fn local_checks_come_first() {
    let fixture = Fixture::configured(
        |_, request| unreachable!("{request:?}"),
        |node, _| {
            node.health.error = Some(HealthError::NotReady);
            node.health.checks =
                vec![Check { name: "slots", ok: false, detail: "63 of 64".to_owned() }];
        },
    );
    let (status, body) = fixture.get("/readyz");
    let begin = r#"{"status":"error","message":"slot not ready","checks":[{"name":"slots","ok":false,"detail":"63 of 64"},{"name":"peers","#;
    assert!(status == 503 && body.starts_with(begin), "{body}");
}

#[test]
fn unavailable_groups_are_listed_without_failing() {
    let fixture = Fixture::configured(
        |_, request| unreachable!("{request:?}"),
        |node, _| node.health.unavailable = vec![RaftGroupId(3), METADATA_GROUP],
    );
    for path in ["/health", "/readyz"] {
        let (status, body) = fixture.get(path);
        let begin = r#"{"status":"ok","unavailable_groups":[3,65535]"#;
        assert!(status == 200 && body.starts_with(begin), "{body}");
    }
}
