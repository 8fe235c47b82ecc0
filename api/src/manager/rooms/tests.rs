#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

use http::{HeaderMap, header::AUTHORIZATION};
use jindou_core::{
    model::room::{RoomSettings, RoomStatus},
    request::Failure,
};
use serde_json::{Value, json};

use super::*;
use crate::{
    auth::testing::admin_token,
    backend::room::routes::{KICK, ROOM},
    test_log,
    testing::{Fixture, status_and_body, success},
};

fn get(fixture: &Fixture, target: &str) -> Value {
    serde_json::from_str(&fixture.get_manager(target).1).unwrap()
}

fn post(fixture: &Fixture, token: &str, path: &str, body: &str) -> (u16, String) {
    let mut headers = HeaderMap::new();
    headers.insert(AUTHORIZATION, token.parse().unwrap());
    status_and_body(&fixture.call_manager_with("POST", path, body, headers))
}

/// Group `n` of 64 has the rooms `an` and `bn`, with `n + 1` viewers each. Groups from
/// `first_failing` on have no leader.
fn groups(first_failing: u16) -> Fixture {
    Fixture::with_responder(move |target, request| {
        let Target::RaftGroup(group) = *target else { unreachable!("{target:?}") };
        assert_eq!(*request, Request::Room(Box::new(RoomRequest::List(group))));
        if group.0 >= first_failing {
            return Reply::Failed(Failure::NoLeader);
        }
        let viewers = u32::from(group.0) + 1;
        let room = |name| RoomViewers { room: format!("{name}{}", group.0).into(), viewers };
        Reply::Room(Box::new(RoomReply::List(vec![room("b"), room("a")])))
    })
}

#[test]
fn list_keeps_the_largest_rooms_of_all_groups() {
    let list = get(&groups(64), "/manager/rooms");
    let rooms = list["data"].as_array().unwrap();
    assert_eq!((rooms.len(), &list["complete"]), (100, &json!(true)));
    assert_eq!(rooms[0], json!({"channel_id": "a63", "viewers": 64}));
    assert_eq!(rooms[1], json!({"channel_id": "b63", "viewers": 64}));
    assert_eq!(rooms[99], json!({"channel_id": "b14", "viewers": 15}));
}

#[test]
fn list_reports_unavailable_groups() {
    let data = json!([{"channel_id": "a0", "viewers": 1}, {"channel_id": "b0", "viewers": 1}]);
    assert_eq!(get(&groups(1), "/manager/rooms"), json!({"data": data, "complete": false}));
    assert_eq!(get(&groups(0), "/manager/rooms")["code"], "unavailable");
}

#[test]
fn status_adds_bars_and_flags() {
    let settings = RoomSettings::default();
    let status = RoomStatus { settings, has_secret: true, is_closed: false, viewers: 7, bars: 2 };
    let replies = [RoomReply::Status(status), RoomReply::NotFound];
    let fixture = Fixture::replies(replies.map(|reply| Reply::Room(Box::new(reply))));
    assert_eq!(
        get(&fixture, "/manager/room?channel_id=show"),
        json!({
            "channel_id": "show", "rate": 20, "slow_mode": 0, "muted": 0, "backlog": 0,
            "viewers": 7, "bars": 2, "closed": 0, "has_secret": 1,
        })
    );
    assert_eq!(get(&fixture, "/manager/room?channel_id=other")["code"], "room_not_found");
}

#[test]
fn changes_require_permission() {
    let fixture = Fixture::no_requests();
    let login = fixture.post("/manager/login", r#"{"username":"guest","password":"guest"}"#).1;
    let login: Value = serde_json::from_str(&login).unwrap();
    for (path, body) in [("/manager/room", ROOM), ("/manager/room/kick", KICK)] {
        assert_eq!(post(&fixture, login["token"].as_str().unwrap(), path, body).0, 403, "{path}");
    }
}

#[test]
fn only_operators_changes_are_audited() {
    let fixture = Fixture::succeeding();
    for (path, body) in [
        ("/room", ROOM),
        ("/room", r#"{"channel_id":"show","muted":1,"secret":"0123456789abcdef"}"#),
        ("/room", r#"{"channel_id":"show","secret":""}"#),
        ("/room/kick", r#"{"channel_id":"show","uids":["u1","u2"],"seconds":60}"#),
    ] {
        assert_eq!(fixture.post(path, body), success());
        assert_eq!(post(&fixture, &admin_token(), &format!("/manager{path}"), body), success());
    }
    let log = get(&fixture, "/cluster/audit");
    let entries = log["data"].as_array().unwrap().iter();
    let entries = entries.map(|entry| json!([entry["act"], entry["target"], entry["detail"]]));
    assert_eq!(
        entries.collect::<Value>(),
        json!([
            ["room_kick", "channel show (9)", "60 s, 2 users: u1, u2"],
            ["room_update", "channel show (9)", "secret removed"],
            ["room_update", "channel show (9)", "muted 1, secret set"],
            ["room_update", "channel show (9)", "rate 20, slow_mode 5, backlog 10"],
        ])
    );
}

#[test]
fn secret_is_never_logged_audited_or_returned() {
    const SECRET: &str = "987654321";
    // A valid secret, one that is too short, and one that is not a string.
    for value in [format!(r#""{SECRET}{SECRET}""#), format!(r#""{SECRET}""#), SECRET.repeat(2)] {
        let fixture = Fixture::succeeding();
        let body = format!(r#"{{"channel_id":"show","secret":{value}}}"#);
        let mut output = vec![
            fixture.post("/room", &body).1,
            post(&fixture, &admin_token(), "/manager/plan/manager/room", &body).1,
            post(&fixture, &admin_token(), "/manager/room", &body).1,
            fixture.get_manager("/cluster/audit").1,
        ];
        output.extend(["INFO", "WARN"].into_iter().flat_map(test_log::lines));
        let output = output.join("\n");
        assert!(output.contains("action=room_update") && !output.contains(SECRET), "{output}");
    }
}
