use jindou_core::request::Failure;

use super::*;
use crate::testing::{Fixture, err, success};

fn last_request(fixture: &Fixture) -> String {
    fixture.last_request().1
}

#[test]
fn messages_keep_ids_and_seqs() {
    let fixture = Fixture::with_responder(|_, _| Reply::LastSeq(2));
    let body = r#"{"channel_id":"a@b","channel_type":1,"messages":[
        {"header":{"red_dot":1,"no_persist":1},"setting":8,"message_id":77,"client_msg_no":"n","message_seq":2,
         "from_uid":"","topic":"t","expire":3,"timestamp":5,"payload":"aGk="}]}"#;
    let response = (200, r#"{"last_message_seq":2}"#.to_owned());
    assert_eq!(fixture.post("/migrate/messages", body), response);
    let requests = last_request(&fixture);
    for part in ["seq: 2", "id: 77", r#"from: "____system""#, "flags: 2", r#"payload: b"hi""#] {
        assert!(requests.contains(part), "{part} of {requests}");
    }
}

#[test]
fn gap_that_the_shard_did_not_record_is_an_error() {
    let body = r#"{"channel_id":"g","gap_size":7,"messages":[{"message_id":1,"message_seq":10}]}"#;
    for (last_seq, status) in [(10, 200), (2, 400)] {
        let fixture = Fixture::with_responder(move |_, _| Reply::LastSeq(last_seq));
        assert_eq!(fixture.post("/migrate/messages", body).0, status);
        assert!(last_request(&fixture).contains("after: 2"), "{}", last_request(&fixture));
    }
}

#[test]
fn invalid_data_is_rejected() {
    let fixture = Fixture::no_requests();
    for (path, body) in [
        ("messages", r#"{"channel_id":"","messages":[]}"#),
        ("messages", r#"{"channel_id":"g","messages":[{"message_seq":1}]}"#),
        ("messages", r#"{"channel_id":"g","messages":[{"message_id":1}]}"#),
        ("messages", "{"),
        (
            "messages",
            r#"{"channel_id":"g","gap_size":5,"messages":[{"message_id":1,"message_seq":5}]}"#,
        ),
        ("checkpoint", r#"{"checkpoint":{},"content_epoch":9007199254740992}"#),
        ("conversations", r#"{"conversations":[{"uid":"","channel_id":"g"}]}"#),
        ("conversations", r#"{"conversations":[{"uid":"u","channel_id":" "}]}"#),
        (
            "messages",
            r#"{"channel_id":"g","messages":[{"message_id":1,"message_seq":1,"timestamp":-1}]}"#,
        ),
        ("conversations", r#"{"conversations":[{"uid":"u","channel_id":"g","updated_at":-1}]}"#),
        (
            "conversations",
            r#"{"conversations":[{"uid":"u","channel_id":"g","readed_to_msg_seq":18446744073709551615}]}"#,
        ),
        ("conversations/read", r#"{"uids":[""]}"#),
        ("devices", r#"{"devices":[{"uid":""}]}"#),
        ("devices/read", r#"{"uids":[""]}"#),
        ("conversations", r#"{"remove":[{"uid":"","channel_id":"g"}]}"#),
        ("channels", r#"{"channels":[{"channel_id":""}]}"#),
        ("channels/read", r#"{"channels":[{"channel_id":""}]}"#),
        ("changes", r#"{"channel_id":"","floor":1}"#),
        ("changes", r#"{"channel_id":"g","messages":[{"version":"9007199254740992"}]}"#),
        ("changes/read", r#"{"channel_id":""}"#),
        ("keys/read", r#"{"part":4000000000}"#),
        ("stream/read", r#"{"channel_id":"g"}"#),
        ("stream", r#"{"channel_id":"g","client_msg_no":"n","substreams":[{"status":"open"}]}"#),
        ("stream", r#"{"channel_id":"g","client_msg_no":"n","substreams":[{"event_key":"k"}]}"#),
        ("list", r#"{"channel_id":"g","channel_type":2,"list":"others","uids":["u"]}"#),
    ] {
        assert_eq!(fixture.post(&format!("/migrate/{path}"), body).0, 400, "{path} {body}");
    }
    let long = "u".repeat(5000);
    let body = format!(r#"{{"devices":[{{"uid":"{long}"}}]}}"#);
    assert_eq!(fixture.post("/migrate/devices", &body).0, 400);
}

#[test]
fn items_are_grouped_by_user_and_first_error_is_returned() {
    let fixture = Fixture::succeeding();
    let body = r#"{"conversations":[
        {"uid":"a","channel_id":"g","channel_type":2,"readed_to_msg_seq":4,"updated_at":9},
        {"uid":"b","channel_id":"g","channel_type":2},
        {"uid":"a","channel_id":"h","channel_type":2}]}"#;
    assert_eq!(fixture.post("/migrate/conversations", body), success());
    assert_eq!(fixture.requests().len(), 2);
    let devices = r#"{"devices":[{"uid":"a","device_flag":1,"device_level":1,"token":"t"}]}"#;
    assert_eq!(fixture.post("/migrate/devices", devices), success());
    let list = r#"{"channel_id":"g","channel_type":2,"list":"denylist","uids":["a",""]}"#;
    assert_eq!(fixture.post("/migrate/list", list), success());
    assert!(last_request(&fixture).contains(r#"list: Deny, uids: ["a"]"#));
    let fixture = Fixture::with_responder(|_, _| Reply::Failed(Failure::Busy));
    assert_eq!(fixture.post("/migrate/conversations", body), err("server is busy"));
}

#[test]
fn conversations_are_read_back() {
    let fixture = Fixture::replies([Reply::Conversations(Vec::new())]);
    let response = fixture.post("/migrate/conversations/read", r#"{"uids":["a"]}"#);
    assert_eq!(response, (200, "[]".to_owned()));
}

#[test]
fn keys_are_unavailable_until_the_cluster_id_is_stored() {
    let fixture = Fixture::with_responder(|_, _| Reply::ClusterKeys(Vec::new()));
    assert_eq!(fixture.post("/migrate/keys/read", r#"{"part":0}"#), err("server is busy"));
}

#[test]
fn anonymous_import_is_rejected() {
    let fixture = Fixture::no_requests();
    let routes = [
        "messages",
        "conversations",
        "conversations/read",
        "devices",
        "list",
        "devices/read",
        "channels",
        "channels/read",
        "stream",
        "stream/read",
        "changes",
        "changes/read",
        "keys/read",
        "checkpoint",
        "checkpoint/read",
    ];
    for path in routes.map(|path| format!("/migrate/{path}")) {
        assert_eq!(fixture.call_from_remote("POST", &path, "{}").status.as_u16(), 403, "{path}");
        assert_eq!(fixture.call_manager("POST", &path).status.as_u16(), 401, "{path}");
    }
}
