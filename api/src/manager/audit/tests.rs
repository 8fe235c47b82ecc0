#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

use http::{HeaderMap, HeaderValue, header::AUTHORIZATION};
use serde_json::{Value, json};

use super::{AuditEntry, Source, merge, page};
use crate::{
    auth::testing::admin_token,
    cluster::tests as cluster,
    test_log,
    testing::{Fixture, status_and_body, succeed, success},
};

fn fixture() -> Fixture {
    Fixture::configured(succeed, |node, _| node.cluster = Ok(cluster::three_nodes()))
}

fn call(fixture: &Fixture, method: &str, target: &str, body: &str) -> (u16, String) {
    let mut headers = HeaderMap::new();
    headers.insert(AUTHORIZATION, HeaderValue::try_from(admin_token()).unwrap());
    status_and_body(&fixture.call_manager_with(method, target, body, headers))
}

fn audit_log(fixture: &Fixture, query: &str) -> Value {
    let (status, body) = call(fixture, "GET", &format!("/cluster/audit{query}"), "");
    assert_eq!(status, 200, "{body}");
    serde_json::from_str(&body).unwrap()
}

#[test]
fn successful_and_rejected_actions_are_audited() {
    let fixture = fixture();
    let kick = r#"{"uid":"u1","conn_id":17}"#;
    assert_eq!(call(&fixture, "POST", "/conn/kick", kick), success());
    assert_eq!(call(&fixture, "POST", "/cluster/nodes/77/remove", "").0, 400);
    // Dry runs and anonymous requests are not audited.
    assert_eq!(call(&fixture, "POST", "/manager/plan/conn/kick", kick).0, 200);
    assert_eq!(status_and_body(&fixture.call_from_remote("POST", "/conn/kick", kick)), success());
    let all = audit_log(&fixture, "");
    let time = 1_735_689_600_000_i64;
    assert_eq!(
        all,
        json!({"more": 0, "data": [
            {"id": "2", "time": time, "user": "admin", "address": "127.0.0.1", "act": "node_remove",
             "target": "node 77", "detail": "", "ok": false, "msg": "node not found"},
            {"id": "1", "time": time, "user": "admin", "address": "127.0.0.1", "act": "conn_kick",
             "target": "u1", "detail": "connection 17", "ok": true, "msg": ""},
        ]})
    );
    assert_eq!(audit_log(&fixture, "?limit=1")["more"], 1);
    assert_eq!(audit_log(&fixture, "?before=2")["data"][0]["id"], "1");
    let body = call(&fixture, "GET", "/manager/overview", "").1;
    let overview: Value = serde_json::from_str(&body).unwrap();
    assert_eq!(overview["changes"], all["data"]);
}

#[test]
fn dry_run_changes_nothing_and_needs_only_read_permission() {
    let mut fixture = fixture();
    // The default user has only read permission, and is no guest with another password.
    fixture.api.state.settings.login.users[0].password = crate::Secret::new("own");
    let reader = r#"{"username":"guest","password":"own"}"#;
    let login: Value = serde_json::from_str(&fixture.post("/manager/login", reader).1).unwrap();
    let mut headers = HeaderMap::new();
    headers.insert(AUTHORIZATION, login["token"].as_str().unwrap().parse().unwrap());
    let post = |target: &str| {
        let (status, body) =
            status_and_body(&fixture.call_manager_with("POST", target, "", headers.clone()));
        (status, serde_json::from_str::<Value>(&body).unwrap())
    };
    let (status, plan) = post("/manager/plan/cluster/nodes/1002/remove");
    assert_eq!(
        (status, &plan["possible"], &plan["right"]),
        (200, &json!(true), &json!("nodeChange"))
    );
    let steps = plan["plan"].as_array().unwrap();
    assert_eq!(steps.last(), Some(&json!({"what": "node_leaves", "node": "1002"})));
    let (_, plan) = post("/manager/plan/cluster/nodes/77/remove");
    assert_eq!((&plan["possible"], &plan["why_not"]), (&json!(false), &json!("node not found")));
    assert_eq!(post("/cluster/nodes/1002/remove").0, 403);
    assert!(fixture.node.changes.borrow().is_empty());
}

#[test]
fn admin_actions_are_logged() {
    let fixture = fixture();
    let body = json!({"channel_id": "g", "channel_type": 2, "uids": ["ann"]}).to_string();
    assert_eq!(call(&fixture, "POST", "/manager/channel/blacklist_add", &body).0, 200);
    let notes = test_log::lines("INFO");
    assert_eq!(notes.len(), 1);
    assert!(
        notes[0].ends_with(r#"=channel_deny target="channel g (2)" detail="ann" ok=true"#),
        "{notes:?}"
    );
}

#[test]
fn user_count_survives_truncation() {
    let fixture = fixture();
    let detail = |route: &str, body: &Value| {
        let path = format!("/manager/channel/{route}");
        assert_eq!(call(&fixture, "POST", &path, &body.to_string()).0, 200, "{body}");
        audit_log(&fixture, "?limit=1")["data"][0]["detail"].as_str().unwrap().to_owned()
    };
    let deny = |uids: &[&str]| json!({"channel_id": "g", "channel_type": 2, "uids": uids});
    assert_eq!(detail("blacklist_add", &deny(&["Zoë of Ghent"])), "Zoë of Ghent");
    assert_eq!(
        detail("blacklist_add", &deny(&["Zoë of Ghent", " ", "b"])),
        "2 users: Zoë of Ghent, b"
    );
    let many: Vec<String> = (100..300).map(|n| format!("é{n}")).collect();
    let join = |reset: u8| json!({"channel_id": "g", "subscribers": many, "reset": reset});
    let retained = detail("subscriber_add", &join(0));
    assert!(
        retained.starts_with("200 users: é100, é101, ") && retained.ends_with('…'),
        "{retained}"
    );
    assert_eq!(retained.chars().count(), 301);
    assert!(detail("subscriber_add", &join(1)).starts_with("reset to 200 users: é100, "));
}

#[test]
fn directory_confirmation_is_audited() {
    let fixture = fixture();
    let path = format!("/cluster/nodes/{}/confirm", fixture.api.state.settings.node.0);
    assert_eq!(call(&fixture, "POST", &format!("/manager/plan{path}"), "").0, 200);
    assert!(fixture.node.changes.borrow().is_empty());
    assert_eq!(call(&fixture, "POST", &path, ""), success());
    assert_eq!(audit_log(&fixture, "")["data"][0]["act"], "node_confirm");
}

#[test]
fn backend_calls_are_rate_limited_in_their_own_list() {
    let fixture = fixture();
    let body = r#"{"channel_id":"g","channel_type":2,"uids":"ignored"}"#;
    assert_eq!(call(&fixture, "POST", "/conn/kick", r#"{"uid":"u1","conn_id":17}"#), success());
    assert_eq!(fixture.post("/manager/plan/channel/delete", body).0, 404);
    for path in ["/channel/delete"; 150].into_iter().chain(["/channel/subscriber_remove_all"]) {
        assert_eq!(status_and_body(&fixture.call_from_remote("POST", path, body)), success());
    }
    assert_eq!(test_log::lines("INFO").len(), 152);
    let count = |source| {
        audit_log(&fixture, &format!("?limit=500&source={source}"))["data"]
            .as_array()
            .unwrap()
            .len()
    };
    assert_eq!(["operator", "backend", ""].map(count), [1, 101, 102]);
    let newest = &audit_log(&fixture, "?source=backend")["data"][0];
    assert_eq!(
        ["user", "address", "act", "target"].map(|field| &newest[field]),
        ["anonymous", "10.0.0.9", "channel_empty", "channel g (2)"]
    );
    assert_eq!(call(&fixture, "GET", "/cluster/audit?source=other", "").0, 400);
}

#[test]
fn paging_visits_both_lists_despite_clock_skew() {
    let list = |source: Source, times: [i64; 3]| {
        let entry = |(number, time)| (source.id(number), AuditEntry { time, ..Default::default() });
        (1..4).rev().zip(times).map(entry).collect()
    };
    let entries = merge(list(Source::Operator, [8, 2, 5]), list(Source::Backend, [9, 6, 1]));
    let mut before = None;
    let visited = [(); 6].map(|()| {
        let (shown, has_more) = page(entries.clone(), before, 1);
        before = shown[0].id.parse().ok();
        (shown[0].entry.time, has_more)
    });
    assert_eq!(visited, [9, 8, 6, 2, 5, 1].map(|time| (time, time != 1)));
}
