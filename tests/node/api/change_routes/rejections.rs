//! Rejected requests.

use serde_json::{Value, json};

use super::{Chat, base64, edit_body, with};

const BY_ID: &str = "/message/update /reactions /message/pinned /message/receipt";
const BY_IDS: &str = "/message/revoke /message/delete /message/readed";
const REMOVALS: &str = "/message/revoke /message/delete";
const FLOORS: &str = "/message/offset /messages/retention";
const FEEDS: &str =
    "/channel/messageupdates /message/extra/sync /reaction/sync /message/pinned/sync";
const PER_USER: &str = "/message/delete /reactions /message/readed /message/offset";
const EDIT: &str = "/message/update";

pub fn change_nothing(chat: &Chat<'_>) {
    let id = chat.ids[0];
    let [command, stream, foreign] = [
        json!({"header": {"sync_once": 1}}),
        json!({"is_stream": 1}),
        json!({"channel_id": "cat", "channel_type": 1}),
    ]
    .map(|fields| {
        let send = with(json!({"from_uid": "ann", "payload": base64("x")}), fields);
        chat.post("", "/message/send", send)["data"]["message_id"].take()
    });
    // The cursor holds the channel's change counter.
    let state = || (chat.updates(&Value::Null, 0), chat.history("ann"));
    let before = state();
    let valid = json!({
        "message_ids": [id], "emoji": "+", "is_pinned": 1, "message_seq": 1,
    });
    let valid = with(edit_body(id, 0, "new"), valid);
    let check = |paths: &str, field: &str, value: &Value, error| {
        for path in paths.split(' ') {
            // A trim rejects unknown fields.
            let valid = if path == "/messages/retention" {
                json!({"through_seq": 1})
            } else {
                valid.clone()
            };
            chat.assert_fails(path, with(valid, json!({field: value})), error);
        }
    };
    let all = &*[BY_ID, BY_IDS, FLOORS, FEEDS].join(" ");
    for (paths, field, values) in [
        (all, "channel_id", json!([" ", "c".repeat(8_193)])),
        (all, "channel_type", json!([null, 258])),
        (all, "login_uid", json!(["u".repeat(4_097)])),
        (PER_USER, "login_uid", json!([null])),
        (BY_ID, "message_id", json!([null, -1, 1.5, "x", format!("+{id}"), 1_u64 << 63])),
        (BY_IDS, "message_ids", json!([[], id, [id, null], [id, ""], vec![id; 101]])),
        (BY_IDS, "notify", json!([2])),
        (EDIT, "payload", json!(["", "!", "AAAA".repeat(270_000)])),
        (EDIT, "request_id", json!(["", "r".repeat(129)])),
        (EDIT, "expected_version", json!([null, 0, "-1", "18446744073709551616"])),
        (EDIT, "expected_content_epoch", json!([null, "x"])),
        ("/message/delete", "for_all", json!([2, true])),
        ("/reactions", "emoji", json!([null, "👍".repeat(17)])),
        ("/message/pinned", "is_pinned", json!([null, 2])),
        ("/message/offset", "message_seq", json!([0, -1])),
        ("/messages/retention", "through_seq", json!([0, -1])),
        ("/messages/retention", "dry_run", json!([1, "true"])),
        (FEEDS, "limit", json!([-1])),
        ("/message/extra/sync", "extra_version", json!([-1])),
        ("/channel/messageupdates", "update_cursor", json!(["x", before.0["next_update_cursor"]])),
    ] {
        for value in values.as_array().unwrap() {
            check(paths, field, value, (400, "invalid_request"));
        }
    }
    check(BY_ID, "message_id", &foreign, (404, "message_not_found"));
    check(REMOVALS, "message_ids", &json!([id, foreign]), (404, "message_not_found"));
    check(BY_IDS, "message_ids", &json!([foreign]), (404, "message_not_found"));
    let not_updatable = (422, "message_not_updatable");
    check("/message/update /reactions /message/pinned", "message_id", &command, not_updatable);
    check(REMOVALS, "message_ids", &json!([id, command]), not_updatable);
    check(BY_IDS, "message_ids", &json!([command]), not_updatable);
    check(EDIT, "message_id", &stream, not_updatable);
    let commands = json!({"channel_id": "rejections____cmd", "through_seq": 1});
    chat.post("", "/messages/retention", commands);
    check(EDIT, "message_id", &command, (404, "message_not_found"));
    assert_eq!(state(), before);
}
