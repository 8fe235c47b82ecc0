#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::wildcard_enum_match_arm,
    reason = "tests"
)]

use std::{cell::RefCell, collections::BTreeMap, rc::Rc};

use bytes::Bytes;
use jindou_core::entry::KeyChange;

use super::*;
use crate::testing::{Fixture, status_and_body};

const ADDR: &str = "http://127.0.0.1:9466";

/// A mock metadata group and one allowed tester.
fn fixture(responses: Vec<(&'static str, Result<String, String>)>) -> Fixture {
    let stored: Rc<RefCell<BTreeMap<String, Bytes>>> = Rc::default();
    Fixture::configured(
        move |_, request| match request {
            Request::ReadClusterKeys { prefix } => {
                let stored = stored.borrow();
                let found = stored.iter().filter(|(key, _)| key.starts_with(prefix));
                Reply::ClusterKeys(found.map(|(key, value)| (key.clone(), value.clone())).collect())
            }
            Request::SwapClusterKeys(swap) => {
                for KeyChange { key, value, .. } in &swap.changes {
                    match value.is_empty() {
                        true => drop(stored.borrow_mut().remove(key)),
                        false => {
                            drop(stored.borrow_mut().insert(key.clone(), value.clone().into()))
                        }
                    }
                }
                Reply::Done
            }
            other => unreachable!("{other:?}"),
        },
        |node, settings| {
            node.testers = responses;
            settings.stress_on = true;
            settings.testers = vec![ADDR.to_owned()];
            settings.addresses.api_url = "http://10.0.0.1:5001".to_owned();
        },
    )
}

fn ok_text(text: &str) -> Result<String, String> {
    Ok(text.to_owned())
}

#[test]
fn tester_lifecycle() {
    // Responses of v2's testers.
    let fixture = fixture(vec![
        ("/v1/exchange", ok_text(r#"{"id":"t1"}"#)),
        ("/v1/systemInfo", ok_text(r#"{"no":"x","addr":"","cpu_percent":1.5,"status":1}"#)),
        ("/v1/stress/start", ok_text("")),
        ("/v1/stress/stop", ok_text("")),
        ("/v1/stress/report", ok_text(r#"{"online":9,"send":70}"#)),
    ]);
    let done = (200, r#"{"status":200}"#.to_owned());
    assert_eq!(
        fixture.post("/stress/add", &json!({ "addr": format!("{ADDR}/") }).to_string()),
        done
    );
    let (_, list) = fixture.get("/stress/infoList");
    let list: Value = serde_json::from_str(&list).unwrap();
    let expected = json!([{ "no": "t1", "addr": ADDR, "cpu_percent": 1.5, "status": 1 }]);
    assert_eq!(list, expected);
    let task = r#"{"no":"t1","online":10,"channels":[{"count":1}],"p2p":null}"#;
    assert_eq!(fixture.post("/stress/start", task), done);
    let (_, report) = fixture.post("/stress/report", r#"{"no":"t1"}"#);
    assert_eq!(report, r#"{"online":9,"send":70}"#);
    assert_eq!(fixture.post("/stress/stop", r#"{"no":"t1"}"#), done);
    let requests = fixture.node.tester_requests.borrow().clone();
    let task =
        r#"{"online":10,"channels":[{"count":1}],"p2p":null,"user_prefix":"","channel_prefix":""}"#;
    let expected = [
        ("/v1/exchange", Some(r#"{"server":"http://10.0.0.1:5001"}"#)),
        ("/v1/systemInfo", None),
        ("/v1/stress/start", Some(task)),
        ("/v1/stress/report", None),
        ("/v1/stress/stop", Some("")),
    ];
    let expected = expected.map(|(path, body)| (format!("{ADDR}{path}"), body.map(str::to_owned)));
    assert_eq!(requests, expected);
    assert_eq!(fixture.post("/stress/remove", r#"{"no":"t1"}"#), done);
    assert_eq!(fixture.post("/stress/remove", r#"{"no":"t1"}"#), done, "already removed");
    assert_eq!(fixture.get("/stress/infoList"), (200, "[]".to_owned()));
    let gone = (400, r#"{"msg":"压测机器不存在！","status":400}"#.to_owned());
    assert_eq!(fixture.post("/stress/stop", r#"{"no":"t1"}"#), gone);
    assert_eq!(fixture.post("/stress/report", "{}"), gone);
}

#[test]
fn unlisted_addresses_are_never_contacted() {
    let fixture = fixture(Vec::new());
    for addr in [
        "",
        "http://127.0.0.1:9467",
        "http://127.0.0.1:9466@127.0.0.2",
        "http://127.0.0.1:9466/x",
        "127.0.0.1:9466",
    ] {
        let body = json!({ "addr": addr }).to_string();
        let response = fixture.call("POST", "/stress/add", &body);
        let cause = response.headers["x-cause"].to_str().unwrap().to_owned();
        assert!(cause.contains("stressTesters"), "{addr}: {cause}");
        assert_eq!(status_and_body(&response).0, 400);
    }
    assert!(fixture.node.tester_requests.borrow().is_empty());
}

#[test]
fn unavailable_tester_is_listed_with_reason() {
    let mut fixture = fixture(vec![
        ("/v1/exchange", ok_text(r#"{"id":"t1"}"#)),
        ("/v1/systemInfo", Err("it does not answer".to_owned())),
    ]);
    fixture.post("/stress/add", &json!({ "addr": ADDR }).to_string());
    let list = |fixture: &Fixture| -> Value {
        serde_json::from_str(&fixture.get("/stress/infoList").1).unwrap()
    };
    let shown = list(&fixture);
    assert_eq!((&shown[0]["status"], &shown[0]["desc"]), (&json!(3), &json!("it does not answer")));
    assert_eq!(shown[0]["memory_percent_desc"], "");
    fixture.api.state.settings.testers.clear();
    let requests = fixture.node.tester_requests.borrow().len();
    assert!(list(&fixture)[0]["desc"].as_str().unwrap().contains("stressTesters"));
    assert_eq!(fixture.node.tester_requests.borrow().len(), requests);
}

#[test]
fn templates_are_tasks() {
    let (status, text) = fixture(Vec::new()).get("/stress/templates");
    let templates: Value = serde_json::from_str(&text).unwrap();
    assert_eq!((status, templates.as_array().unwrap().len()), (200, 3));
    for template in templates.as_array().unwrap() {
        assert!(template["name"].is_string() && template["task"]["online"].is_u64(), "{template}");
    }
}

#[test]
fn registered_testers_are_limited() {
    let key = |n| (format!("{KEY_PREFIX}{n}"), Bytes::from_static(b"{}"));
    let fixture = Fixture::configured(
        move |_, _| Reply::ClusterKeys((0..TESTERS_MAX).map(key).collect()),
        |node, settings| {
            node.testers = vec![("/v1/exchange", ok_text(r#"{"id":"t1"}"#))];
            settings.stress_on = true;
            settings.testers = vec![ADDR.to_owned()];
        },
    );
    let response = fixture.post("/stress/add", &json!({ "addr": ADDR }).to_string());
    assert_eq!(response, crate::testing::err("at most 32 testers can be registered"));
}
