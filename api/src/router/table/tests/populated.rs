//! Manager responses with non-empty lists, which the fixture validates against their schemas.
#![expect(clippy::unwrap_used, clippy::wildcard_enum_match_arm, reason = "tests")]

use jindou_core::{
    model::{
        channel_info::ChannelInfo,
        erasure::{Erasure, ErasureReply, ErasureRequest},
        id::{ChannelId, NodeId, RaftGroupId},
        row::{Summary, Timestamps},
        scan::{ChannelSummary, ScanPage, ScanQuery, ScanRows, UserSummary},
    },
    request::{Reply, Request},
};
use serde_json::{Value, json};

use crate::{
    BackupSummary, BackupView, ReplicaRole, Verification,
    cluster::tests as cluster,
    testing::{Fixture, succeed},
};

fn rows(query: &ScanQuery) -> ScanRows {
    let times = Timestamps { created_ns: 1_735_689_600_000_000_000, updated_ms: 1_735_689_600_000 };
    if let ScanQuery::User { uid } = query {
        return ScanRows::Users(vec![UserSummary { uid: uid.clone(), times, device_count: 1 }]);
    }
    ScanRows::Channels(vec![ChannelSummary {
        channel: ChannelId::new("g", 2),
        info: ChannelInfo { send_ban: true, ..ChannelInfo::default() },
        times,
        members: 3,
        deny: 0,
        allow: 1,
        last_seq: 7,
        last_timestamp: 1_735_689_600,
    }])
}

fn erasures(request: &ErasureRequest) -> ErasureReply {
    if !matches!(request, ErasureRequest::List(RaftGroupId(0))) {
        return ErasureReply::List { running_count: 0, done_count: 0, erasures: Vec::new() };
    }
    let erasure = Erasure {
        uid: "u".into(),
        keep_messages: true,
        started_ms: 5,
        finished_ms: Some(9),
        groups_done: 65,
        epoch: 1,
    };
    ErasureReply::List { running_count: 0, done_count: 1, erasures: vec![erasure] }
}

fn fixture() -> Fixture {
    Fixture::configured(
        |_, request| match request {
            Request::Scan(scan) => {
                Reply::Scanned(Box::new(ScanPage { rows: rows(&scan.query), next: None }))
            }
            Request::Summaries { .. } => Reply::Summaries(vec![Summary::default()]),
            Request::Metrics => Reply::Metrics(Box::default()),
            Request::Erasure(request) => Reply::Erasure(Box::new(erasures(request))),
            _ => Reply::Done,
        },
        |node, settings| {
            let mut view = cluster::three_nodes();
            view.slot_count = 64;
            view.raft_groups =
                (0..64).map(|n| cluster::raft_group_view(n, 1001, &[1001])).collect();
            view.raft_groups.iter_mut().for_each(|group| group.learners.push(NodeId(1002)));
            node.cluster = Ok(view);
            node.replicas = Ok(vec![cluster::replica(1001, ReplicaRole::Leader)]);
            let backups = vec![BackupSummary::default()];
            settings.backups.set_view(BackupView { backups, ..BackupView::default() });
        },
    )
}

#[test]
fn list_items_match_their_schemas() {
    let fixture = fixture();
    for (target, item) in [
        ("/cluster/users?uid=u", "/data/0"),
        ("/cluster/channels?channel_id=g", "/data/0/send_ban"),
        ("/cluster/nodes/1001/channels?channel_id=g", "/data/0"),
        ("/cluster/channels/g/2/config", "/learners/0"),
        ("/cluster/channels/g/2/replicas", "/0"),
        ("/cluster/nodes", "/data/1/imports/0"),
        ("/cluster/recover", "/sources/0"),
        ("/manager/backups", "/backups/0"),
    ] {
        let (status, body) = fixture.get_manager(target);
        let response: Value = serde_json::from_str(&body).unwrap();
        assert!(status == 200 && response.pointer(item).is_some(), "{target}: {body}");
    }
}

/// A [`Value`] sorts its keys, as these responses always have.
#[test]
fn erasures_and_templates_keep_their_key_order() {
    let fixture = fixture();
    let erasure = json!({
        "uid": "u", "state": "done", "keep_messages": 1,
        "started_at_ms": 5, "finished_at_ms": 9, "groups_done": 65,
    });
    let list = json!({"running_count": 0, "done_count": 1, "group_count": 65, "data": [erasure]});
    assert_eq!(fixture.get_manager("/manager/erasures"), (200, list.to_string()));

    let fixture = Fixture::configured(succeed, |_, settings| settings.stress_on = true);
    let templates = fixture.get("/stress/templates");
    let sorted: Value = serde_json::from_str(&templates.1).unwrap();
    assert_eq!(templates, (200, sorted.to_string()));
}

#[test]
fn verification_has_a_hash_or_an_error_per_replica() {
    let verify = |verification: Option<Verification>| {
        let fixture = Fixture::configured(succeed, |node, _| node.verification = verification);
        fixture.post("/cluster/slots/1/verify", "")
    };
    assert_eq!(verify(None), (200, json!({"slots": [1], "done": false}).to_string()));
    let hashes = vec![(NodeId(1), Ok("ab".to_owned())), (NodeId(2), Err("offline".to_owned()))];
    let replicas = json!([{"node": 1, "hash": "ab"}, {"node": 2, "error": "offline"}]);
    let done = json!({"slots": [1], "done": true, "index": 7, "replicas": replicas});
    assert_eq!(verify(Some(Verification { index: 7, hashes })), (200, done.to_string()));
}
