//! Cases that are hard to provoke on a running node. `tests/node/api/change_routes` has the others.
#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

use jindou_core::{
    model::change::{ExtraItem, FeedPage, HistoryState, PinItem, ReactionItem, Revision},
    request::Failure,
};
use serde_json::{Value, json};

use super::{routes::ROUTES, *};
use crate::{route_spec::Ports, testing::Fixture};

fn reply(page: Page) -> Reply {
    Reply::Page(Box::new(Ok(page)))
}

fn last_page<T>(items: Vec<T>) -> FeedPage<T> {
    FeedPage { items, next: 5, has_more: false }
}

fn post(fixture: &Fixture, path: &str, mut body: Value) -> Value {
    (body["channel_id"], body["channel_type"]) = ("g".into(), 2.into());
    serde_json::from_str(&fixture.post(path, &body.to_string()).1).unwrap()
}

#[test]
fn failures_and_unfinished_upgrades_are_unavailable() {
    use Failure::{Busy, DiskFull, NoLeader, Storage, Timeout, Unsupported};
    for failure in [Unsupported, NoLeader, Timeout, Busy, Storage, DiskFull] {
        let fixture = Fixture::with_responder(move |_, _| Reply::Failed(failure));
        for route in ROUTES.iter().filter(|route| route.is_on(Ports::Api)) {
            let response = fixture.call("POST", route.path, route.body.as_ref().unwrap().example);
            let expected = format!(r#"{{"code":"unavailable","msg":"{failure}","status":503}}"#);
            assert_eq!(response.body, expected, "{}", route.path);
            assert_eq!(response.status, 503);
            assert_eq!(response.headers["retry-after"], "1");
            assert!(!response.headers.contains_key("x-wk-content-epoch"));
        }
    }
}

#[test]
fn malformed_bodies_reach_no_shard() {
    for route in ROUTES.iter().filter(|route| route.is_on(Ports::Api)) {
        let person = route.body.as_ref().unwrap().example.replace(":2,", ":1,").replace("u1", "");
        for body in ["", "{", "[]", "null", &person] {
            let (status, text) = Fixture::no_requests().post(route.path, body);
            assert!(status == 400 && text.contains("invalid_request"), "{}: {text}", route.path);
        }
    }
}

#[test]
fn cursor_from_before_a_restore_requires_a_reset() {
    let state = |counter| reply(Page::State(HistoryState { counter, ..HistoryState::default() }));
    let end = reply(Page::Updates(last_page(Vec::new())));
    let pages = [state(9), end.clone(), end.clone(), state(5), end];
    let with_floor = |page| [page, Reply::Messages(Vec::new())];
    let fixture = Fixture::replies(pages.into_iter().flat_map(with_floor));
    let mut page = Value::Null;
    // No cursor, one ahead of the channel, a valid one, one of another epoch, a valid one.
    let resets = [0, 0, 0, 7, 7].map(|epoch| {
        fixture.node.content_epoch.set(epoch);
        let body = json!({"update_cursor": page["next_update_cursor"]});
        page = post(&fixture, "/channel/messageupdates", body);
        page["reset_required"].as_bool().unwrap()
    });
    assert_eq!(resets, [true, true, false, true, false]);
}

#[test]
fn empty_pages_are_skipped_and_limits_are_capped() {
    for (requested, limit) in [(0, 100), (7, 7), (201, 200), (u64::MAX, 200)] {
        let item = ReactionItem {
            message_id: 77,
            counter: 5,
            uid: "v".into(),
            emoji: "+".to_owned(),
            is_deleted: false,
            created_ms: 1_735_689_600_000,
        };
        let pages =
            [FeedPage { items: Vec::new(), next: 4, has_more: true }, last_page(vec![item])];
        let fixture = Fixture::replies(pages.map(Page::Reactions).map(reply));
        assert_eq!(
            post(&fixture, "/reaction/sync", json!({"limit": requested})),
            json!([{
                "message_id": "77", "channel_id": "g", "channel_type": 2, "seq": 5, "uid": "v",
                "name": "", "emoji": "+", "is_deleted": 0, "created_at": "2025-01-01 00:00:00",
            }])
        );
        assert!(fixture.last_request().1.contains(&format!("after: 4, limit: {limit} ")));
    }
}

#[test]
fn dates_ignore_the_local_time_zone() {
    let item = PinItem {
        message_id: 77,
        seq: 3,
        counter: 5,
        created_ms: 0,
        updated_ms: 1_000,
        message: None,
    };
    let fixture = Fixture::configured(
        move |_, request| {
            if matches!(request, Request::Query(_)) {
                reply(Page::Pins(last_page(vec![item.clone()])))
            } else {
                Reply::Messages(Vec::new())
            }
        },
        |_, settings| settings.zone = |_| 28_800,
    );
    assert_eq!(
        post(&fixture, "/message/pinned/sync", json!({})),
        json!({"messages": [], "pinned_messages": [{
            "message_id": "77", "message_seq": 3, "channel_id": "g", "channel_type": 2, "is_deleted": 1,
            "version": 5, "created_at": "1970-01-01 00:00:00", "updated_at": "1970-01-01 00:00:01",
        }]})
    );
}

#[test]
fn only_a_json_object_is_embedded_in_extras() {
    let extra = |payload: &[u8]| {
        let item = ExtraItem {
            message_id: 77,
            seq: 3,
            counter: 5,
            revision: Revision { version: 1, updated_ms: 9_999, ..Revision::default() },
            edited_payload: Some(payload.to_vec().into()),
            ..ExtraItem::default()
        };
        let fixture = Fixture::replies([reply(Page::Extras(last_page(vec![item])))]);
        post(&fixture, "/message/extra/sync", json!({}))[0].take()
    };
    let mut expected = json!({
        "message_id": 77, "message_id_str": "77", "message_seq": 3, "extra_version": 5, "edited_at": 9,
    });
    let deep = format!(r#"{{"a":{}{}}}"#, "[".repeat(600), "]".repeat(600));
    for payload in ["[]", "text", "{", r#"{},"revoke":1"#, r#"{"a":"\ud800"}"#, &deep] {
        assert_eq!(extra(payload.as_bytes()), expected, "{payload}");
    }
    assert_eq!(extra(b"{\"a\":\"\xff\"}"), expected);
    expected["content_edit"] = json!({"a": [1]});
    assert_eq!(extra(b" {\"a\": [1]}\n"), expected);
}

#[test]
fn trim_reports_its_effect_and_previews_are_not_audited() {
    let trimmed = Changed::Trimmed { floor: 3, has_advanced: true };
    let fixture =
        Fixture::with_responder(move |_, _| Reply::Changed(Box::new(Ok(trimmed.clone()))));
    for (dry_run, status) in [(true, "would_advance"), (false, "advanced")] {
        let body = json!({"through_seq": 3, "dry_run": dry_run});
        assert_eq!(post(&fixture, "/messages/retention", body)["status"], status);
        assert_eq!(fixture.get_manager("/cluster/audit").1.contains("channel_trim"), !dry_run);
    }
}
