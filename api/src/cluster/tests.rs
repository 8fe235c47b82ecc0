#![expect(clippy::indexing_slicing, clippy::unwrap_used, reason = "tests")]

use http::{HeaderMap, HeaderName, HeaderValue};
use jindou_core::model::id::RaftGroupId;

use super::*;
use crate::testing::{Fixture, err, status_and_body, success};

fn node_view(id: u64) -> NodeView {
    NodeView {
        id: NodeId(id),
        addr: format!("10.0.0.{}:11110", id % 1000),
        api_url: format!("http://10.0.0.{}:5001", id % 1000),
        online: true,
        status: NodeStatus::Joined,
        created_at: 1_735_689_600,
        slot_count: 3,
        leader_count: 1,
        uptime_s: Some(3_661),
        app_version: Some("0.1.0".to_owned()),
        can_vote: true,
        replicas_after_removal: 2,
    }
}

pub(crate) fn raft_group_view(raft_group: u16, leader: u64, voters: &[u64]) -> RaftGroupView {
    RaftGroupView {
        id: RaftGroupId(raft_group),
        leader: (leader != 0).then_some(NodeId(leader)),
        term: 7,
        voters: voters.iter().copied().map(NodeId).collect(),
        learners: Vec::new(),
        empty: Vec::new(),
        last: 40 + u64::from(raft_group),
        changing: false,
        lagging: Vec::new(),
        is_stalled: false,
    }
}

/// Three nodes and three slots, unsorted.
pub(crate) fn three_nodes() -> ClusterView {
    ClusterView {
        node: NodeId(1001),
        version: 12,
        slot_count: 3,
        replica_count: 3,
        leader: Some(NodeId(1002)),
        term: 5,
        nodes: vec![node_view(1003), node_view(1001), node_view(1002)],
        raft_groups: vec![
            raft_group_view(2, 1003, &[1003, 1001, 1002]),
            raft_group_view(0, 1001, &[1001, 1002, 1003]),
            raft_group_view(1, 1002, &[1002, 1003, 1001]),
        ],
        metadata: raft_group_view(u16::MAX, 1002, &[1001, 1002, 1003]),
        disk_low: Vec::new(),
        missing: None,
        resilience: crate::Resilience::default(),
    }
}

/// A single node with one slot.
fn single_node() -> ClusterView {
    let node = NodeView { slot_count: 1, ..node_view(1001) };
    let raft_groups = vec![raft_group_view(0, 1001, &[1001])];
    let base = three_nodes();
    ClusterView {
        leader: Some(NodeId(1001)),
        nodes: vec![node],
        raft_groups,
        slot_count: 1,
        ..base
    }
}

fn with_view(view: ClusterView) -> Fixture {
    Fixture::configured(|_, request| unreachable!("{request:?}"), |node, _| node.cluster = Ok(view))
}

fn changes(fixture: &Fixture) -> Vec<ClusterChange> {
    fixture.node.changes.borrow().clone()
}

#[test]
fn single_node_json_matches_v2() {
    let fixture = with_view(single_node());
    let simple = r#""id":1001,"is_leader":1,"role":0,"cluster_addr":"10.0.0.1:11110","api_server_addr":"http://10.0.0.1:5001","online":1,"allow_vote":1,"slot_count":1"#;
    let tail = r#""status":3,"status_format":"已加入""#;
    let full = format!(
        r#"{{{simple},"term":5,"slot_leader_count":1,"uptime":"1h1m1s","config_version":12,{tail}}}"#
    );
    assert_eq!(fixture.get("/cluster/nodes"), (200, format!(r#"{{"total":1,"data":[{full}]}}"#)));
    assert_eq!(fixture.get("/cluster/node"), (200, full));
    assert_eq!(
        fixture.get("/cluster/simpleNodes"),
        (200, format!(r#"{{"total":1,"data":[{{{simple},"slot_leader_count":1,{tail}}}]}}"#))
    );
    assert_eq!(
        fixture.get("/cluster/info"),
        (
            200,
            r#"{"version":12,"slotCount":1,"slotReplicaCount":3,"channelReplicaCount":3,"term":5,"nodes":[{"id":1001,"clusterAddr":"10.0.0.1:11110","apiServerAddr":"http://10.0.0.1:5001","online":true,"allowVote":true,"status":3,"createdAt":1735689600}],"slots":[{"leader":1001,"term":7,"replicas":[1001]}]}"#.to_owned()
        )
    );
    assert_eq!(fixture.get("/cluster/devtools/checkLogConflict"), (200, String::new()));
}

#[test]
fn nodes_are_sorted_and_report_status() {
    let mut view = three_nodes();
    view.nodes[0].status = NodeStatus::Joining;
    view.nodes[0].app_version = Some("0.2.0".to_owned());
    view.nodes[1].status = NodeStatus::Leaving;
    view.nodes[2] = NodeView {
        online: false,
        can_vote: false,
        api_url: String::new(),
        slot_count: 0,
        leader_count: 0,
        uptime_s: None,
        app_version: None,
        ..node_view(1002)
    };
    view.raft_groups[0].learners.push(NodeId(1003));
    let (status, text) = with_view(view).get("/cluster/nodes");
    let json: serde_json::Value = serde_json::from_str(&text).unwrap();
    assert_eq!((status, &json["total"]), (200, &3.into()));
    let ids: Vec<_> = json["data"].as_array().unwrap().iter().map(|node| &node["id"]).collect();
    assert_eq!(ids, [1001, 1002, 1003]);
    assert_eq!(json["data"][0]["status_format"], "离开中");
    assert_eq!(
        json["data"][1].to_string(),
        r#"{"allow_vote":0,"cluster_addr":"10.0.0.2:11110","config_version":12,"id":1002,"is_leader":1,"role":1,"status":3,"status_format":"已加入","term":5}"#
    );
    let third = &json["data"][2];
    assert_eq!((&third["status"], &third["status_format"]), (&2.into(), &"加入中".into()));
    assert_eq!(third["app_version"], "0.2.0");
    assert_eq!(third["import_count"], 1);
    assert_eq!(
        third["imports"],
        serde_json::json!([{"slot_id": 2, "from": 1003, "to": 1003, "status": 0}])
    );
}

#[test]
fn slots_are_returned_in_request_order() {
    let mut view = three_nodes();
    view.raft_groups[0].leader = None;
    view.raft_groups[1].changing = true;
    view.raft_groups[2].changing = true;
    view.raft_groups[2].learners.push(NodeId(1004));
    let fixture = with_view(view);
    let zero = r#"{"id":0,"leader_id":1001,"term":7,"replicas":[1001,1002,1003],"channel_count":0,"log_index":40,"status":2,"status_format":"领导者转移中"}"#;
    let one = r#"{"id":1,"leader_id":1002,"term":7,"replicas":[1002,1003,1001],"channel_count":0,"log_index":41,"status":0,"status_format":"正常"}"#;
    let two = r#"{"id":2,"leader_id":0,"term":7,"replicas":[1003,1001,1002],"channel_count":0,"log_index":42,"status":1,"status_format":"候选中","health":"unavailable"}"#;
    assert_eq!(fixture.get("/cluster/slots"), (200, "[]".to_owned()));
    assert_eq!(fixture.get("/cluster/slots?ids="), (200, "[]".to_owned()));
    assert_eq!(fixture.get("/cluster/slots?ids=2,1"), (200, format!("[{two},{one}]")));
    assert_eq!(
        fixture.get("/cluster/allslot"),
        (200, format!(r#"{{"total":3,"data":[{zero},{one},{two}]}}"#))
    );
    for ids in ["3", "x", "1,", "-1", "65536", "1 ", "0x1"] {
        assert_eq!(fixture.get(&format!("/cluster/slots?ids={ids}")), err("slot not found"));
    }
    assert_eq!(
        fixture.get("/cluster/slots?ids=0,0,0,0"),
        err("too many ids entries in one request (limit 3)")
    );
    let (_, info) = fixture.get("/cluster/info");
    assert!(
        info.contains(r#"{"id":1,"leader":1002,"term":7,"replicas":[1002,1003,1001],"learners":[1004],"changing":true}"#),
        "{info}"
    );
    assert!(info.contains(r#"{"id":2,"term":7,"replicas":[1003,1001,1002],"status":1}"#), "{info}");
}

pub(crate) fn replica(node: u64, role: ReplicaRole) -> ReplicaView {
    ReplicaView {
        node: NodeId(node),
        leader: Some(NodeId(1002)),
        term: 7,
        last: node - 900,
        applied: node - 910,
        committed: node - 905,
        role,
        running: node != 1003,
    }
}

#[test]
fn replicas_report_progress() {
    let with = |replicas: Result<Vec<ReplicaView>, String>| {
        Fixture::configured(
            |_, request| unreachable!("{request:?}"),
            |node, _| (node.cluster, node.replicas) = (Ok(three_nodes()), replicas),
        )
    };
    let fixture = with(Ok(vec![
        replica(1003, ReplicaRole::Learner),
        replica(1001, ReplicaRole::Follower),
        replica(1002, ReplicaRole::Leader),
    ]));
    let head = r#"{"id":1,"leader_id":1002,"term":7,"replicas":[1002,1003,1001],"#;
    let rest = r#""log_max_index":101,"leader_log_max_index":102,"applied_index":91}"#;
    assert_eq!(fixture.get("/cluster/slots/1/config"), (200, format!("{head}{rest}")));
    let local = |id: u64, running: u8, last: u64| {
        format!(
            r#""replica_id":{id},"leader_id":1002,"running":{running},"last_log_seq":{last},"last_log_time":0,"term":7,"applied_index":{},"committed_index":{},"conf_version":12"#,
            last - 10,
            last - 5
        )
    };
    assert_eq!(
        fixture.get("/cluster/slots/1/replicas"),
        (
            200,
            format!(
                r#"[{{{},"role":1,"role_format":"follower","last_log_time_format":""}},{{{},"role":3,"role_format":"leader","last_log_time_format":""}},{{{},"role":4,"role_format":"learner","last_log_time_format":""}}]"#,
                local(1001, 1, 101),
                local(1002, 1, 102),
                local(1003, 0, 103)
            )
        )
    );
    assert_eq!(
        fixture.get("/cluster/slots/1/localReplica"),
        (200, format!("{{{}}}", local(1001, 1, 101)))
    );
    // No replica responded, so only the cluster view is used.
    let fixture = with(Ok(Vec::new()));
    let rest = r#""log_max_index":0,"leader_log_max_index":41,"applied_index":0}"#;
    assert_eq!(fixture.get("/cluster/slots/1/config"), (200, format!("{head}{rest}")));
    assert_eq!(fixture.get("/cluster/slots/1/replicas"), (200, "[]".to_owned()));
    let none = err("this node has no replica of the slot");
    assert_eq!(fixture.get("/cluster/slots/1/localReplica"), none);
    let fixture = with(Err("links are down".to_owned()));
    for page in ["config", "replicas", "localReplica"] {
        let target = |slot: &str| format!("/cluster/slots/{slot}/{page}");
        assert_eq!(fixture.get(&target("1")), err("links are down"));
        for slot in ["3", "x", "-1", "99999999999999999999", "%20", "1%20"] {
            assert_eq!(fixture.get(&target(slot)), err("slot not found"), "{slot}");
        }
    }
}

#[test]
fn missing_cluster_view_is_an_error() {
    let fixture = Fixture::no_requests();
    for page in ["nodes", "node", "simpleNodes", "info", "allslot", "slots?ids=1", "slots/1/config"]
    {
        assert_eq!(fixture.get(&format!("/cluster/{page}")), err("no cluster"), "{page}");
    }
    for page in ["slots/1/election", "nodes/1001/remove", "nodes/1001/keep"] {
        assert_eq!(fixture.post(&format!("/cluster/{page}"), ""), err("no cluster"), "{page}");
    }
    let mut view = single_node();
    view.nodes.clear();
    assert_eq!(with_view(view).get("/cluster/node"), err("node not found"));
}

#[test]
fn migration_validates_source_and_target() {
    let mut view = three_nodes();
    view.nodes.extend([1004, 1005, 1006, 1007].map(node_view));
    for node in &mut view.nodes {
        match node.id.0 {
            1005 => node.online = false,
            1006 => node.can_vote = false,
            1007 => node.status = NodeStatus::Leaving,
            _ => (),
        }
    }
    view.raft_groups[0].leader = None;
    let fixture = with_view(view);
    let migrate = |slot: &str, from: u64, to: u64| {
        let body = format!(r#"{{"migrate_from":{from},"migrate_to":{to}}}"#);
        fixture.post(&format!("/cluster/slots/{slot}/migrate"), &body)
    };
    for (slot, from, to, text) in [
        ("1", 0, 1004, "migrateFrom or migrateTo is 0"),
        ("1", 1002, 0, "migrateFrom or migrateTo is 0"),
        ("1", 1002, 1002, "migrateFrom is equal to migrateTo"),
        ("3", 1002, 1004, "slot not found"),
        ("x", 1002, 1004, "slot not found"),
        ("2", 1003, 1004, "leader not found"),
        ("1", 1004, 1002, "MigrateFrom not in replicas"),
        ("1", 1003, 1001, "transition between followers is not supported"),
        ("1", 1002, 77, "node not found"),
        ("1", 1002, 1005, "node offline"),
        ("1", 1002, 1006, "migrateTo is a node that cannot hold replicas"),
        ("1", 1002, 1007, "migrateTo is a node that is being removed"),
    ] {
        assert_eq!(migrate(slot, from, to), err(text), "{slot} {from} {to}");
    }
    let post = |body: &str| fixture.post("/cluster/slots/1/migrate", body);
    assert_eq!(post(""), err("EOF"));
    assert_eq!(post("{}"), err("migrateFrom or migrateTo is 0"));
    assert_eq!(post(r#"{"migrate_from":"1"}"#).0, 400);
    assert_eq!(post(r#"{"migrate_from":-1,"migrate_to":2}"#).0, 400);
    assert_eq!(changes(&fixture), []);

    assert_eq!(migrate("1", 1003, 1004), success());
    assert_eq!(migrate("1", 1002, 1001), success());
    let change = |from, to| ClusterChange::Migrate {
        raft_group: RaftGroupId(1),
        from: NodeId(from),
        to: NodeId(to),
    };
    assert_eq!(changes(&fixture), [change(1003, 1004), change(1002, 1001)]);
}

#[test]
fn election_requires_quorum() {
    let fixture = with_view(three_nodes());
    assert_eq!(fixture.post("/cluster/slots/1/election", ""), success());
    assert_eq!(fixture.post("/cluster/slots/2/election", "{}"), success());
    assert_eq!(fixture.post("/cluster/slots/3/election", ""), err("slot not found"));
    assert_eq!(fixture.post("/cluster/slots/one/election", ""), err("slot not found"));
    let elect = |raft_group| ClusterChange::Elect { raft_group: RaftGroupId(raft_group) };
    assert_eq!(changes(&fixture), [elect(1), elect(2)]);

    let single = with_view(single_node());
    let rejected = err("cannot elect another leader: the slot has only one replica");
    assert_eq!(single.post("/cluster/slots/0/election", ""), rejected);
    let mut view = three_nodes();
    view.nodes[0].online = false;
    assert_eq!(with_view(view.clone()).post("/cluster/slots/1/election", ""), success());
    view.nodes[1].online = false;
    let rejected = err("cannot elect a leader: the slot has no quorum");
    let fixture = with_view(view);
    assert_eq!(fixture.post("/cluster/slots/1/election", ""), rejected);
    assert_eq!(changes(&fixture), []);
}

#[test]
fn node_addition_needs_a_free_id_and_address() {
    let fixture = with_view(three_nodes());
    let add = |id: &str, addr: &str| {
        fixture.post(&format!("/cluster/nodes/{id}/add"), &format!(r#"{{"addr":"{addr}"}}"#))
    };
    for id in ["0", "1024", "x"] {
        assert_eq!(add(id, "a:1"), err("the node ID must be from 1 to 1023"), "{id}");
    }
    assert_eq!(add("4", "a"), err("addr: expected HOST:PORT"));
    assert_eq!(add("4", "10.0.0.2:11110"), err("addr is in use by node 1002"));
    assert_eq!(
        add("1002", "a:1"),
        err(
            "node 1002 is a member at 10.0.0.2:11110: choose another ID, or use `jindou cluster replace`"
        )
    );
    assert_eq!(add("4", " a:1 "), success());
    assert_eq!(changes(&fixture), [ClusterChange::Add { node: NodeId(4), addr: "a:1".to_owned() }]);
    assert_eq!(add("1002", "10.0.0.2:11110"), success(), "a repetition after the join");
}

#[test]
fn node_removal_cancellation_and_replacement() {
    let fixture = with_view(three_nodes());
    assert_eq!(fixture.post("/cluster/nodes/1002/remove", ""), success());
    assert_eq!(fixture.post("/cluster/nodes/1002/keep", "ignored"), success());
    assert_eq!(
        fixture.post("/cluster/nodes/1003/replace", r#"{"addr":" 10.0.0.7:11110 "}"#),
        success()
    );
    // Repeating the current address is not an error.
    assert_eq!(
        fixture.post("/cluster/nodes/1003/replace", r#"{"addr":"10.0.0.3:11110"}"#),
        success()
    );
    let replace = |addr: &str| ClusterChange::Replace { node: NodeId(1003), addr: addr.to_owned() };
    assert_eq!(
        changes(&fixture),
        [
            ClusterChange::Remove { node: NodeId(1002) },
            ClusterChange::Keep { node: NodeId(1002) },
            replace("10.0.0.7:11110"),
            replace("10.0.0.3:11110"),
        ]
    );
    for id in ["1004", "0", "x", "-1", "99999999999999999999"] {
        for (what, body) in [("remove", ""), ("keep", ""), ("replace", r#"{"addr":"a:1"}"#)] {
            let target = format!("/cluster/nodes/{id}/{what}");
            assert_eq!(fixture.post(&target, body), err("node not found"), "{target}");
        }
    }
    let replace = |body: &str| fixture.post("/cluster/nodes/1003/replace", body);
    assert_eq!(replace(""), err("EOF"));
    for body in ["{}", r#"{"addr":"a"}"#, r#"{"addr":"a b:1"}"#] {
        assert_eq!(replace(body), err("addr: expected HOST:PORT"), "{body}");
    }
    let taken = err("addr is in use by node 1002");
    assert_eq!(replace(r#"{"addr":"10.0.0.2:11110"}"#), taken);
    assert_eq!(changes(&fixture).len(), 4);
}

fn dry_run(fixture: &Fixture, target: &str) -> serde_json::Value {
    let (status, text) = fixture.post(&format!("/manager/plan/cluster/{target}"), "");
    assert_eq!(status, 200, "{text}");
    serde_json::from_str(&text).unwrap()
}

#[test]
fn drained_node_cannot_lead_until_resumed() {
    let fixture = with_view(three_nodes());
    let plan = dry_run(&fixture, "nodes/1002/drain");
    assert_eq!(
        plan["plan"],
        serde_json::json!([
            {"what": "leader_moves", "slot": 1, "from": "1002", "to": null},
            {"what": "node_leads_nothing", "node": "1002", "may_stop": true},
        ])
    );
    assert_eq!(fixture.post("/cluster/nodes/1002/drain", ""), success());
    assert_eq!(fixture.post("/cluster/nodes/1002/resume", ""), success());
    let node = NodeId(1002);
    assert_eq!(changes(&fixture), [ClusterChange::Drain { node }, ClusterChange::Resume { node }]);

    let mut view = three_nodes();
    view.nodes[0].status = NodeStatus::Drained;
    let drained = with_view(view.clone());
    let (_, nodes) = drained.get("/cluster/nodes");
    assert!(nodes.contains(r#""status":5,"status_format":"已排空""#), "{nodes}");
    let to_it = r#"{"migrate_from":1002,"migrate_to":1003}"#;
    let rejected = err("migrateTo is a node that is drained");
    assert_eq!(drained.post("/cluster/slots/1/migrate", to_it), rejected);
    assert_eq!(dry_run(&drained, "slots/1/election")["plan"][0]["to"], "1001");
    // With the third node offline, no other node can lead.
    view.nodes[1].online = false;
    let fixture = with_view(view);
    let rejected = err("no other node can lead all of its slots");
    assert_eq!(fixture.post("/cluster/nodes/1002/drain", ""), rejected);
    assert_eq!(changes(&fixture), []);
}

#[test]
fn drain_reports_when_stopping_loses_quorum() {
    let mut view = three_nodes();
    view.nodes[0].online = false;
    view.raft_groups[0].leader = Some(NodeId(1001));
    let plan = dry_run(&with_view(view), "nodes/1002/drain");
    assert_eq!(plan["plan"].as_array().unwrap().last().unwrap()["may_stop"], false);
}

#[test]
fn drain_reports_when_stopping_loses_the_metadata_quorum() {
    let mut view = three_nodes();
    view.metadata.empty = vec![NodeId(1003)];
    let plan = dry_run(&with_view(view), "nodes/1002/drain");
    assert_eq!(plan["plan"].as_array().unwrap().last().unwrap()["may_stop"], false);
}

#[test]
fn removal_without_a_spare_node_drops_replicas() {
    let dropped =
        |slot: u16| serde_json::json!({"what": "replica_dropped", "slot": slot, "from": "1002"});
    assert_eq!(
        dry_run(&with_view(three_nodes()), "nodes/1002/remove")["plan"],
        serde_json::json!([
            dropped(0),
            {"what": "leader_moves", "slot": 1, "from": "1002", "to": null},
            dropped(1),
            dropped(2),
            {"what": "replica_count_falls", "from": 3, "to": 2, "tolerates": 0},
            {"what": "node_leaves", "node": "1002"},
        ])
    );
}

#[test]
fn removal_with_a_spare_node_moves_replicas() {
    let mut view = three_nodes();
    view.nodes.push(node_view(1004));
    view.nodes[2].replicas_after_removal = 3;
    let plan = dry_run(&with_view(view), "nodes/1002/remove");
    let kinds: Vec<_> = plan["plan"].as_array().unwrap().iter().map(|step| &step["what"]).collect();
    assert_eq!(kinds, ["replica_moves", "leader_moves", "replica_moves", "node_leaves"]);
}

#[test]
fn removal_names_the_offline_node_that_it_needs() {
    let awaited = |removed: &str| {
        let mut view = three_nodes();
        view.nodes[0].online = false;
        let plan = dry_run(&with_view(view), &format!("nodes/{removed}/remove"));
        let steps = plan["plan"].as_array().unwrap().iter();
        Vec::from_iter(steps.filter(|it| it["what"] == "node_awaited").map(|it| it["node"].clone()))
    };
    assert_eq!([awaited("1002"), awaited("1003")], [vec![serde_json::json!("1003")], vec![]]);
}

#[test]
fn last_node_cannot_be_removed() {
    let rejected = err("no other node would be left to take its slots");
    assert_eq!(with_view(single_node()).post("/cluster/nodes/1001/remove", ""), rejected);
    let mut view = three_nodes();
    view.nodes[0].status = NodeStatus::Leaving;
    view.nodes[2].can_vote = false;
    let fixture = with_view(view);
    assert_eq!(fixture.post("/cluster/nodes/1001/remove", ""), rejected);
    assert_eq!(fixture.post("/cluster/nodes/1003/remove", ""), success(), "it is leaving already");
}

#[test]
fn change_errors_reach_caller() {
    let fixture = Fixture::configured(
        |_, request| unreachable!("{request:?}"),
        |node, _| {
            node.cluster = Ok(three_nodes());
            node.change = Err("slot 1 is being changed".to_owned());
        },
    );
    for (target, body) in [
        ("slots/1/migrate", r#"{"migrate_from":1002,"migrate_to":1001}"#),
        ("slots/1/election", ""),
        ("nodes/1001/remove", ""),
        ("nodes/1001/keep", ""),
        ("nodes/1001/replace", r#"{"addr":"a:1"}"#),
    ] {
        let target = format!("/cluster/{target}");
        assert_eq!(fixture.post(&target, body), err("slot 1 is being changed"), "{target}");
    }
}

#[test]
fn changes_require_token_or_operator_credential() {
    const CHANGES: [(&str, &str); 5] = [
        ("/cluster/slots/1/migrate", r#"{"migrate_from":1002,"migrate_to":1001}"#),
        ("/cluster/slots/1/election", ""),
        ("/cluster/nodes/1001/remove", ""),
        ("/cluster/nodes/1001/keep", ""),
        ("/cluster/nodes/1001/replace", r#"{"addr":"a:1"}"#),
    ];
    let forbidden = (403, r#"{"msg":"没有权限","status":403}"#.to_owned());
    let header = |name, value| {
        HeaderMap::from_iter([(HeaderName::from_static(name), HeaderValue::from_static(value))])
    };
    let fixture = with_view(three_nodes());
    for (target, body) in CHANGES {
        assert_eq!(
            status_and_body(&fixture.call_from_remote("POST", target, body)),
            forbidden,
            "{target}"
        );
    }
    assert_eq!(changes(&fixture), []);
    assert_eq!(fixture.call_from_remote("GET", "/cluster/nodes", "").status, 200, "reads are open");

    let guarded = Fixture::configured(
        |_, request| unreachable!("{request:?}"),
        |node, settings| {
            node.cluster = Ok(three_nodes());
            settings.manager_token = "sec-ret".to_owned();
        },
    );
    for (target, body) in CHANGES {
        assert_eq!(guarded.call("POST", target, body).status, 401, "{target}");
        let response = guarded.call_with("POST", target, body, header("token", "sec-ret"));
        assert_eq!(status_and_body(&response), success(), "{target}");
    }
}

#[test]
fn logs_are_paged_newest_first_without_contents() {
    let fixture = Fixture::configured(
        |_, request| unreachable!("{request:?}"),
        |node, _| {
            node.cluster = Ok(three_nodes());
            node.logs = |query| {
                assert_eq!(query.node, NodeId(1002));
                let last = if query.raft_group == Some(RaftGroupId(2)) { 42 } else { 3 };
                let range = match query.after {
                    Some(after) => after + 1..(after + 1 + query.limit).min(last + 1),
                    None => {
                        let end = query.before.unwrap_or(u64::MAX).min(last + 1);
                        end.saturating_sub(query.limit).max(1)..end
                    }
                };
                let entries = range.map(|index| LogEntryView {
                    index,
                    term: 7,
                    kind: "entry".to_owned(),
                    commands: 2,
                    size: 90,
                    time_ms: if index == 1 { 0 } else { 1_735_689_600_000 },
                });
                Ok(LogPage { entries: entries.collect(), applied: last - 1, last })
            };
        },
    );
    let (status, body) = fixture.get("/cluster/logs?node_id=1002&log_type=1&limit=2");
    let entry = |index: u64| {
        format!(
            r#"{{"id":"{index}","index":{index},"term":7,"cmd":"entry","data":"2 commands, 90 bytes","time_format":"2025-01-01 00:00:00"}}"#
        )
    };
    let expected = format!(
        r#"{{"next":2,"pre":3,"applied":2,"last":3,"more":1,"logs":[{},{}]}}"#,
        entry(3),
        entry(2)
    );
    assert_eq!((status, body), (200, expected));
    // The first entry has no timestamp.
    let (_, body) = fixture.get("/cluster/logs?node_id=1002&log_type=1&limit=3");
    assert_eq!(body.matches("2025-01-01 00:00:00").count(), 3, "{body}");
    let (_, body) = fixture.get("/cluster/logs?node_id=1002&log_type=1&limit=3&unix_time=1");
    assert_eq!(body.matches(r#""time_ms":1735689600000"#).count(), 2, "{body}");
    assert!(body.ends_with(r#""time_ms":0}]}"#), "{body}");
    let page = |query: &str| -> (u64, Vec<u64>) {
        let (_, body) = fixture.get(&format!("/cluster/logs?node_id=1002&{query}"));
        let json: serde_json::Value = serde_json::from_str(&body).unwrap();
        let logs = json["logs"].as_array().unwrap();
        let indexes = logs.iter().map(|log| log["index"].as_u64().unwrap()).collect();
        (json["more"].as_u64().unwrap(), indexes)
    };
    assert_eq!(page("log_type=1&limit=2&next=2"), (0, vec![1]));
    assert_eq!(page("log_type=2&slot=2&limit=3"), (1, vec![42, 41, 40]));
    assert_eq!(page("log_type=2&slot=2&limit=3&next=40"), (1, vec![39, 38, 37]));
    assert_eq!(page("log_type=2&slot=2&limit=3&pre=38"), (1, vec![41, 40, 39]));
    assert_eq!(page("log_type=2&slot=2&pre=40"), (0, vec![42, 41]));
    assert_eq!(page("log_type=2&slot=2").1.len(), 20);
    for (query, text) in [
        ("", "node not found"),
        ("?node_id=7", "node not found"),
        ("?node_id=1002&log_type=3", "log_type: expected 1 or 2"),
        ("?node_id=1002&log_type=2", "slot not found"),
        ("?node_id=1002&log_type=2&slot=99", "slot not found"),
    ] {
        assert_eq!(fixture.get(&format!("/cluster/logs{query}")), err(text), "{query}");
    }
}
