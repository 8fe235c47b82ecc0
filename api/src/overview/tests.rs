#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::wildcard_enum_match_arm,
    reason = "tests"
)]

use jindou_core::{
    id::{ChannelId, NodeId, SlotId},
    request::{Reply, Request},
};
use serde_json::{Value, json};

use super::{Status, status::Peer};
use crate::{
    cluster::{
        ClusterView,
        tests::{slot_view, three},
    },
    node::Warning,
    testing::Fixture,
};

/// Node 1001 leads 40 slots, one with an offline voter. Node 1002 leads the rest, and 1003 does not
/// respond.
fn fixture(configure: impl FnOnce(&mut Status)) -> Fixture {
    let mut other = Status { led: 24, held: 64, addr: "h2:1".to_owned(), ..Status::default() };
    other.failures =
        vec![Warning { time_ms: 9, level: "error".to_owned(), text: "no".to_owned(), count: 2 }];
    configure(&mut other);
    Fixture::configured(
        |_, request| match request {
            Request::Busiest => Reply::Busiest(vec![(ChannelId::new("g", 2), 50)]),
            Request::Throttled => Reply::Throttled(vec![(ChannelId::new("g", 2), 300)]),
            Request::ReadClusterKeys { .. } => Reply::ClusterKeys(Vec::new()),
            _ => Reply::Done,
        },
        |node, _| {
            let slots = (0..64).map(|slot| {
                let leader = if slot < 40 { 1001 } else { 1002 + u64::from(slot >= 60) };
                slot_view(slot, leader, &[1001, 1002, 1003])
            });
            node.cluster = Ok(ClusterView { slots: slots.collect(), slot_count: 64, ..three() });
            let figures = node.figures.as_mut().unwrap();
            (figures.groups.slots_leading, figures.groups.slots_held) = (40, 64);
            figures.groups.short = vec![SlotId(3)];
            figures.groups.needed = vec![NodeId(1002)];
            node.reports = vec![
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
fn the_first_page_is_put_together_from_all_nodes_that_answer() {
    let answer = overview(&fixture(|_| ()));
    assert_eq!(answer["slots"], json!({"count": 64, "led": 64, "replicated": 63, "moving": 0}));
    let nodes = answer["nodes"].as_array().unwrap();
    assert_eq!((&nodes[0]["id"], &nodes[0]["leads"]), (&json!("1001"), &json!(40)));
    assert_eq!(nodes[0]["stop"], json!({"safe": true, "reasons": []}));
    assert_eq!(nodes[1]["stop"], json!({"safe": false, "reasons": ["would_lose_majority"]}));
    assert_eq!((&nodes[1]["addr"], &nodes[1]["online"]), (&json!("h2:1"), &json!(true)));
    let texts: Vec<_> = answer["failures"]
        .as_array()
        .unwrap()
        .iter()
        .map(|f| (&f["node_id"], &f["text"]))
        .collect();
    assert_eq!(texts, [(&json!("1002"), &json!("no")), (&json!("1001"), &json!("slow"))]);
    let hot =
        json!({"channel_id": "g", "channel_type": 2, "messages_per_s": 5.0, "node_id": "1001"});
    assert_eq!(answer["hot"][0], hot);
    assert_eq!(answer["errors"][0]["node_id"], "1003");
}

#[test]
fn who_is_behind_is_told_by_the_others() {
    let fixture = fixture(|status| {
        let (lag_since, away_since) = (Some(77), Some(78));
        let addr = "h3:1".to_owned();
        let lag = 5_000;
        status.peers = vec![Peer { id: 1003, addr, lag, lag_since, away_since, ..Peer::default() }];
    });
    let answer = overview(&fixture);
    let behind = &answer["nodes"][2];
    assert_eq!((&behind["id"], &behind["online"]), (&json!("1003"), &json!(false)));
    assert_eq!((&behind["lag_entries"], &behind["lag_since"]), (&json!(5_000), &json!(77)));
    assert_eq!(behind["since"], 78, "when it went offline");
    assert_eq!(answer["nodes"][0]["stop"]["reasons"], json!(["behind"]));
}

#[test]
fn an_older_node_that_is_reached_and_does_not_tell_is_no_alarm() {
    let fixture = fixture(|status| {
        status.led = 20;
        status.peers = vec![Peer { id: 1003, is_up: true, was_up: true, ..Peer::default() }];
    });
    let answer = overview(&fixture);
    assert_eq!(answer["slots"], json!({"count": 64, "led": 64, "replicated": 63, "moving": 0}));
    let older = &answer["nodes"][2];
    assert_eq!((&older["id"], &older["online"]), (&json!("1003"), &json!(true)));
    assert_eq!(older["since"], json!(null), "its start time is unknown");
    assert_eq!(answer["nodes"][0]["stop"], json!({"safe": true, "reasons": []}));
    assert_eq!(answer["errors"][0]["node_id"], "1003");
}

#[test]
fn who_lost_a_node_last_knows_when_it_went() {
    let seen = |was_up: bool, away_since: i64| {
        let away_since = Some(away_since);
        let peers = vec![Peer { id: 3, was_up, away_since, ..Peer::default() }];
        Status { peers, ..Status::default() }
    };
    let away_since = |all: [Status; 2]| super::away_since(&(1..).zip(all).collect(), 3);
    assert_eq!(away_since([seen(true, 10), seen(false, 12)]), Some(10), "one peer started later");
    assert_eq!(away_since([seen(true, 10), seen(true, 11)]), Some(11), "one lost its link before");
    assert_eq!(away_since([seen(false, 9), seen(false, 12)]), Some(9), "both peers started later");
}

#[test]
fn throttled_channels_of_all_nodes_are_listed_by_backlog_age() {
    let remote =
        json!({"channel_id": "room", "channel_type": 9, "backlog_age_ms": 900, "node_id": "1002"});
    let local =
        json!({"channel_id": "g", "channel_type": 2, "backlog_age_ms": 300, "node_id": "1001"});
    let answer = overview(&fixture(|status| {
        status.throttled = vec![serde_json::from_value(remote.clone()).unwrap()]
    }));
    assert_eq!([&answer["throttled"][0], &answer["throttled"][1]], [&remote, &local]);
}
