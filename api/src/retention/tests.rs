//! Validation, permissions and limits of the routes.

#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

use jindou_core::{
    model::{
        change::{Changed, Due, Page},
        cluster_time::AGE_LIMIT_KEY,
        erasure::ErasureReply,
        id::ChannelId,
    },
    request::{Reply, Request},
};
use serde_json::Value;

use super::preview::PAGES_MAX;
use crate::testing::Fixture;

#[test]
fn invalid_input_reaches_no_shard() {
    let api = Fixture::no_requests();
    for (status, body) in [
        api.post("/cluster/retention", r#"{"max_age":-1}"#),
        // 30 days and a date, both in milliseconds.
        api.post("/cluster/retention", r#"{"max_age":2592000000}"#),
        api.post("/cluster/retention", r#"{"max_age":1798000000001}"#),
        api.post("/cluster/retention", r#"{"max_count":9007199254740992}"#),
        api.post("/channel/retention", r#"{"channel_id":"bob","channel_type":1}"#),
        api.post("/channel/retention", r#"{"channel_id":"g","channel_type":2,"inherit":2}"#),
        api.post("/user/erase", r#"{"uid":" "}"#),
        api.post("/user/erase", r#"{"uid":"____system"}"#),
        api.post("/user/erase", r#"{"uid":"ann","keep_messages":2}"#),
        api.get(&format!("/user/erase?uid={}", "u".repeat(4_097))),
        api.get("/channel/retention?channel_id=g"),
        api.get_manager("/manager/retention/preview?max_age=1d"),
    ] {
        assert!(status == 400 && body.contains("invalid_request"), "{status} {body}");
    }
}

#[test]
fn mistyped_fields_are_rejected_by_name() {
    let api = Fixture::no_requests();
    let in_channel = |path: &str, fields: &str| {
        api.post(path, &format!(r#"{{"channel_id":"g","channel_type":2,{fields}}}"#))
    };
    for (name, (status, body)) in [
        ("channel_id", in_channel("/cluster/retention", r#""max_count":1"#)),
        ("dry_run", api.post("/cluster/retention?dry_run=1", r#"{"max_count":1}"#)),
        ("channel_id", api.get("/cluster/retention?channel_id=g")),
        ("maxAge", in_channel("/channel/retention", r#""maxAge":1"#)),
        ("inherit", in_channel("/channel/retention", r#""inherit":1,"max_age":1"#)),
        ("dryRun", in_channel("/messages/retention", r#""through_seq":1,"dryRun":true"#)),
        ("keepMessages", api.post("/user/erase", r#"{"uid":"ann","keepMessages":1}"#)),
        ("maxAge", api.get_manager("/manager/retention/preview?maxAge=1")),
    ] {
        assert!(status == 400 && body.contains(name), "{name}: {status} {body}");
    }
}

#[test]
fn anonymous_callers_can_neither_erase_nor_set_the_cluster_policy() {
    for path in ["/user/erase", "/cluster/retention"] {
        let response = Fixture::no_requests().call_from_remote("POST", path, r#"{"uid":"ann"}"#);
        assert_eq!(response.status, 403, "{path}");
    }
}

#[test]
fn first_age_limit_is_announced_once() {
    for (path, scope) in [
        ("/cluster/retention", ""),
        ("/channel/retention", r#""channel_id":"g","channel_type":2,"#),
    ] {
        let api = Fixture::with_responder(|_, request| {
            if matches!(request, Request::Erasure(_)) {
                Reply::Erasure(Box::new(ErasureReply::LedGroups(Vec::new())))
            } else if matches!(request, Request::Change(_)) {
                Reply::Changed(Box::new(Ok(Changed::Done)))
            } else {
                Reply::Done
            }
        });
        for (max_age, count) in [(0, 0), (60, 1), (90, 1)] {
            let body = format!(r#"{{{scope}"max_age":{max_age}}}"#);
            assert_eq!(api.post(path, &body).0, 200);
            let requests = api.requests().into_iter();
            assert_eq!(requests.filter(|(_, text)| text.contains(AGE_LIMIT_KEY)).count(), count);
        }
    }
}

#[test]
fn erasure_is_audited_as_an_operator_action() {
    let api = Fixture::succeeding();
    assert_eq!(api.post("/user/erase", r#"{"uid":"ann"}"#).0, 200);
    assert!(api.get_manager("/cluster/audit?source=operator").1.contains("user_erase"));
}

#[test]
fn preview_of_an_endless_scan_is_limited() {
    let api = Fixture::with_responder(|_, _| {
        let due = |through| Due { channel: ChannelId::new("g", 2), floor: 5, through };
        let (channels, next) = ([5, 6, 9].map(due).into(), Some(ChannelId::new("g", 2)));
        Reply::Page(Box::new(Ok(Page::Due { channels, next })))
    });
    let (_, body) = api.get_manager("/manager/retention/preview?max_count=1");
    let preview: Value = serde_json::from_str(&body).unwrap();
    assert_eq!(preview["complete"], false);
    assert_eq!(preview["channel_count"], 2 * PAGES_MAX);
    assert_eq!(preview["message_count"], 5 * PAGES_MAX);
    let listed = preview["channels"].as_array().unwrap().iter();
    assert_eq!(listed.map(|one| one["message_count"].clone()).collect::<Vec<_>>(), [4; 10]);
}
