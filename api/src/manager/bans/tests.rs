#![expect(clippy::unwrap_used, clippy::wildcard_enum_match_arm, reason = "tests")]

use http::{HeaderMap, header::AUTHORIZATION};
use jindou_core::request::{Reply, Request};

use crate::{
    auth::testing::admin_token,
    testing::{Fixture, err, status_and_body, success},
};

fn fixture() -> Fixture {
    Fixture::with_responder(|_, request| match request {
        Request::SetFlag { .. } => Reply::Done,
        other => unreachable!("{other:?}"),
    })
}

fn post(fixture: &Fixture, target: &str, body: &str) -> (u16, String) {
    let mut headers = HeaderMap::new();
    headers.insert(AUTHORIZATION, admin_token().parse().unwrap());
    status_and_body(&fixture.call_manager_with("POST", target, body, headers))
}

#[test]
fn each_route_sets_one_flag() {
    let channel = r#"{"channel_id":"g1","channel_type":2}"#;
    let user = r#"{"uid":"u1"}"#;
    for (target, body, id, change) in [
        ("channel/unban", channel, "g1-2", "Ban, value: false"),
        ("channel/ban", channel, "g1-2", "Ban, value: true"),
        ("channel/disband", channel, "g1-2", "Disband, value: true"),
        ("channel/restore", channel, "g1-2", "Disband, value: false"),
        ("user/ban", user, "u1-1", "Ban, value: true"),
        ("user/unban", user, "u1-1", "Ban, value: false"),
        ("user/mute", user, "u1-1", "SendBan, value: true"),
        ("user/unmute", user, "u1-1", "SendBan, value: false"),
    ] {
        let fixture = fixture();
        assert_eq!(post(&fixture, &format!("/manager/{target}"), body), success(), "{target}");
        let (_, requests) = fixture.last_request();
        let (name, kind) = id.split_once('-').unwrap();
        assert!(
            requests.contains(&format!("id: \"{name}\", kind: {kind}")),
            "{target}: {requests}"
        );
        assert!(requests.contains(&format!("flag: {change}")), "{target}: {requests}");
    }
}

#[test]
fn invalid_targets_are_rejected() {
    let fixture = fixture();
    let ban = |body: &str| post(&fixture, "/manager/channel/ban", body);
    let needed = err("channel_id and channel_type are required");
    assert_eq!(ban(r#"{"channel_id":" ","channel_type":2}"#), needed);
    assert_eq!(ban(r#"{"channel_id":"g1"}"#), needed);
    let never = err("channels of this type can't be banned or disbanded");
    assert_eq!(ban(r#"{"channel_id":"g1","channel_type":1}"#), never);
    assert_eq!(post(&fixture, "/manager/user/ban", "{}"), err("uid is required"));
    assert!(fixture.requests().is_empty());
}
