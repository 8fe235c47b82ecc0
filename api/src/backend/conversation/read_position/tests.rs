#![expect(clippy::wildcard_enum_match_arm, reason = "tests")]
use jindou_core::{model::row::Summary, request::Reply};

use super::*;
use crate::testing::{Fixture, err, success};

/// A group with five messages, and a chat of `u1` and `u2` with four. Every user but `u1` is an
/// outsider.
fn fixture() -> Fixture {
    Fixture::with_responder(|_, request| match request {
        Request::Summaries { uid, items } => {
            let summary = |query: &SummaryQuery| {
                let last_seq = match &*query.channel.id {
                    "g" => 5,
                    "u2@u1" => 4,
                    _ => 0,
                };
                Summary { last_seq, is_outsider: &**uid != "u1", ..Summary::default() }
            };
            Reply::Summaries(items.iter().map(summary).collect())
        }
        _ => Reply::Done,
    })
}

fn read_to(seq: u64) -> String {
    format!(r#"ReadTo {{ uid: "u1", channel: ChannelId {{ id: "g", kind: 2 }}, seq: {seq} }}"#)
}

fn delete_to(id: &str, kind: u8, seq: u64) -> String {
    let channel = format!(r#"ChannelId {{ id: "{id}", kind: {kind} }}"#);
    format!(r#"DeleteConversation {{ uid: "u1", channel: {channel}, seq: {seq} }}"#)
}

#[test]
fn validation_errors_match_v2() {
    let fixture = Fixture::no_requests();
    let nothing = "channel_id or channel_type cannot be empty";
    for (route, no_uid) in [
        ("/conversations/clearUnread", "uid cannot be empty"),
        ("/conversations/setUnread", "UID cannot be empty"),
        ("/conversations/delete", "Uid cannot be empty"),
    ] {
        for (body, text) in [
            ("{}", no_uid),
            (r#"{"uid":"a"}"#, nothing),
            (r#"{"uid":"a","channel_id":"b"}"#, nothing),
            (r#"{"uid":"a","channel_type":1}"#, nothing),
            ("", "EOF"),
        ] {
            assert_eq!(fixture.post(route, body), err(text), "{route} {body}");
        }
        let negative = r#"{"uid":"a","channel_id":"x","channel_type":2,"message_seq":-1}"#;
        assert_eq!(fixture.post(route, negative).0, 400);
    }
}

#[test]
fn read_positions_advance() {
    let fixture = fixture();
    let body = |rest: &str| format!(r#"{{"uid":"u1","channel_id":"g","channel_type":2{rest}}}"#);
    assert_eq!(fixture.post("/conversations/clearUnread", &body("")), success());
    assert_eq!(fixture.last_request(), (Target::Id("u1".into()), read_to(5)));
    assert_eq!(fixture.post("/conversations/setUnread", &body(r#","unread":2"#)), success());
    assert_eq!(fixture.last_request().1, read_to(3));
    let peer = r#"{"uid":"u1","channel_id":"u2","channel_type":1}"#;
    assert_eq!(fixture.post("/conversations/delete", peer), success());
    assert_eq!(fixture.last_request().1, delete_to("u2@u1", 1, 4));

    let count = fixture.requests().len();
    for route in ["clearUnread", "setUnread", "delete"] {
        let empty = r#"{"uid":"u1","channel_id":"none","channel_type":1,"unread":3}"#;
        assert_eq!(fixture.post(&format!("/conversations/{route}"), empty), success());
    }
    assert_eq!(
        fixture.requests().len(),
        count + 3,
        "a direct chat without messages changes nothing"
    );
}

#[test]
fn outsider_succeeds_without_a_write() {
    let fixture = fixture();
    let body = r#"{"uid":"eve","channel_id":"g","channel_type":2,"unread":1,"message_seq":3}"#;
    for route in ["clearUnread", "setUnread", "delete"] {
        assert_eq!(fixture.post(&format!("/conversations/{route}"), body), success());
    }
    assert!(fixture.requests().iter().all(|(_, request)| request.starts_with("Summaries")));
}

#[test]
fn unread_counts_become_positions() {
    for (last, unread, position) in [
        (5, 0, 5),
        (5, 2, 3),
        (5, 5, 0),
        (5, 9, 4),
        (5, -1, 4),
        (0, 0, 0),
        (0, 3, 0),
        (1, i64::MIN, 0),
        (u64::MAX, i64::MAX, u64::MAX - 0x7fff_ffff_ffff_ffff),
    ] {
        assert_eq!(read_position(last, unread), position, "{unread} of {last}");
    }
}

#[test]
fn unseen_messages_are_not_marked_read_or_deleted() {
    let fixture = fixture();
    for (seen, reach) in [(0, 5), (3, 3), (5, 5), (9, 5)] {
        let body =
            format!(r#"{{"uid":"u1","channel_id":"g","channel_type":2,"message_seq":{seen}}}"#);
        assert_eq!(fixture.post("/conversations/clearUnread", &body), success());
        assert_eq!(fixture.last_request().1, read_to(reach));
        assert_eq!(fixture.post("/conversations/delete", &body), success());
        assert_eq!(fixture.last_request().1, delete_to("g", 2, reach));
        let body = body.replace('}', r#","unread":1}"#);
        assert_eq!(fixture.post("/conversations/setUnread", &body), success());
        assert_eq!(fixture.last_request().1, read_to(reach - 1));
    }
}
