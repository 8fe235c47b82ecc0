#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

use jindou_core::{
    model::{
        channel_info::kind,
        id::ChannelId,
        room::{Credential, RoomChange, RoomSettings, RoomUpdate},
    },
    request::Failure,
};
use serde_json::{Value, json};

use super::{
    routes::{KICK, ROUTES},
    *,
};
use crate::{
    ApiSettings,
    protocol::query::percent_encoded,
    route_spec::Verb,
    testing::{Fixture, success},
};

fn reply(reply: RoomReply) -> Reply {
    Reply::Room(Box::new(reply))
}

/// Asserts that a request succeeds by sending `change` to the leader of the room `show`.
fn assert_submits(path: &str, mut body: Value, change: RoomChange) {
    let command = RoomCommand { channel: ChannelId::new("show", kind::LIVE), change };
    let expected = Request::Room(Box::new(RoomRequest::Change(command)));
    let fixture = Fixture::with_responder(move |target, request| {
        assert_eq!((target, request), (&Target::Id("show".into()), &expected));
        Reply::Done
    });
    body["channel_id"] = "show".into();
    assert_eq!(fixture.post(path, &body.to_string()), success(), "{body}");
    assert_eq!(fixture.requests().len(), 1);
}

/// Asserts that a response is an error with this status and code, and returns its message.
fn error_message((status, body): (u16, String), expected: (u16, &str)) -> String {
    let error: Value = serde_json::from_str(&body).unwrap();
    assert_eq!((status, error["code"].as_str().unwrap_or_default()), expected, "{body}");
    error["msg"].as_str().unwrap().to_owned()
}

/// Asserts that each value of `field` is rejected by name, before any shard request.
fn assert_invalid(path: &str, field: &str, values: &[Value]) {
    for value in values {
        let mut body: Value = serde_json::from_str(KICK).unwrap();
        body[field] = value.clone();
        let response = Fixture::no_requests().post(path, &body.to_string());
        let message = error_message(response, (400, "invalid_request"));
        assert!(message.contains(field.trim_end_matches('s')), "{field}={value}: {message}");
    }
}

#[test]
fn update_sends_only_the_given_fields() {
    let none = RoomUpdate::default;
    let secret = |text: &str| RoomUpdate { secret: Some(Credential(text.to_owned())), ..none() };
    let limits = |rate, slow_mode, is_muted, backlog| RoomUpdate {
        rate: Some(rate),
        slow_mode: Some(slow_mode),
        is_muted: Some(is_muted),
        backlog: Some(backlog),
        secret: None,
    };
    let (shortest, longest) = ("s".repeat(16), "s".repeat(256));
    for (body, update) in [
        (json!({}), none()),
        (json!({"rate": null, "secret": null}), none()),
        (json!({"rate": 1, "slow_mode": 0, "muted": 0, "backlog": 0}), limits(1, 0, false, 0)),
        (
            json!({"rate": 1_000, "slow_mode": 3_600, "muted": 1, "backlog": 50}),
            limits(1_000, 3_600, true, 50),
        ),
        (json!({"secret": ""}), secret("")),
        (json!({"secret": shortest}), secret(&shortest)),
        (json!({"secret": longest}), secret(&longest)),
    ] {
        assert_submits("/room", body, RoomChange::Update(update));
    }
}

#[test]
fn kick_accepts_its_limits() {
    for (count, seconds) in [(1, 0), (1_000, 2_592_000)] {
        let uids: Vec<String> = (0..count).map(|n| format!("u{n}")).collect();
        let body = json!({"uids": uids, "seconds": seconds});
        let uids = uids.iter().map(|uid| uid.as_str().into()).collect();
        assert_submits("/room/kick", body, RoomChange::Kick { uids, seconds });
    }
}

#[test]
fn invalid_settings_are_rejected() {
    let check = |field, values: &[Value]| assert_invalid("/room", field, values);
    check("rate", &[json!(0), json!(1_001), json!(65_537), json!(-1), json!(1.5), json!("20")]);
    check("slow_mode", &[json!(-1), json!(3_601)]);
    check("muted", &[json!(2), json!(-1), json!(true)]);
    check("backlog", &[json!(-1), json!(51), json!(256)]);
    let secrets = ["s".repeat(15), "s".repeat(257), "密".repeat(86)];
    check("secret", &secrets.map(Value::from));
}

#[test]
fn invalid_kicks_are_rejected() {
    let check = |field, values: &[Value]| assert_invalid("/room/kick", field, values);
    let overlong = "u".repeat(ApiSettings::default().uid_size_max + 1);
    check("uids", &[Value::Null, json!([]), json!(vec!["u"; 1_001])]);
    check("uids", &[json!(["u", ""]), json!([" "]), json!([overlong])]);
    check("seconds", &[Value::Null, json!(-1), json!(2_592_001), json!(1_u64 << 32)]);
}

#[test]
fn invalid_room_ids_are_rejected() {
    let overlong = "r".repeat(ApiSettings::default().id_size_max + 1);
    for id in ["", " ", "a@b", "a#b", "a&b", "show____cmd", &overlong] {
        assert_invalid("/room", "channel_id", &[id.into()]);
        assert_invalid("/room/kick", "channel_id", &[id.into()]);
        let target = format!("/room?channel_id={}", percent_encoded(id, ""));
        let message = error_message(Fixture::no_requests().get(&target), (400, "invalid_request"));
        assert!(message.starts_with("channel_id"), "{id}: {message}");
    }
}

#[test]
fn get_returns_settings_and_viewers() {
    let settings = RoomSettings { rate: 30, slow_mode: 5, is_muted: true, backlog: 10 };
    let status = RoomStatus { settings, has_secret: true, is_closed: false, viewers: 7, bars: 2 };
    let fixture = Fixture::replies([reply(RoomReply::Status(status))]);
    let body =
        r#"{"channel_id":"show","rate":30,"slow_mode":5,"muted":1,"backlog":10,"viewers":7}"#;
    assert_eq!(fixture.get("/room?channel_id=show"), (200, body.to_owned()));
    assert_eq!(fixture.last_request().0, Target::Id("show".into()));
}

#[test]
fn failures_have_error_codes() {
    for (failure, expected) in [
        (reply(RoomReply::NotFound), (404, "room_not_found")),
        (reply(RoomReply::TooManyBars), (429, "resource_exhausted")),
        (Reply::Failed(Failure::TooLarge), (400, "invalid_request")),
        (Reply::Failed(Failure::Unsupported), (503, "unavailable")),
        (Reply::Failed(Failure::NoLeader), (503, "unavailable")),
        (Reply::Failed(Failure::Timeout), (503, "unavailable")),
    ] {
        for route in ROUTES {
            let fixture = Fixture::replies([failure.clone()]);
            let response = if route.verb == Verb::Post {
                fixture.post(route.path, route.body.as_ref().unwrap().example)
            } else {
                fixture.get(&route.target())
            };
            assert_ne!(error_message(response, expected), "");
        }
    }
}
