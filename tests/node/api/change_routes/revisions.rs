//! Edits, removals and floors.

use jindou_testkit::client::{Channel, Client, Transport, request};
use serde_json::{Value, json};

use super::{Chat, TOMBSTONE, base64, edit_body, pick, rows, with};

pub fn edit(chat: &Chat<'_>) {
    let (id, path, object) = (chat.ids[0], "/message/update", r#"{"type":1,"content":"<改>"}"#);
    let start = chat.updates(&Value::Null, 0);
    assert_eq!(pick(&start, "updates more reset_required"), json!([[], false, true]));
    let first = chat.post("ann", path, edit_body(id, 0, "draft"));
    let fields = pick(&first["data"], "message_id message_seq version");
    assert_eq!(fields, json!([id.to_string(), "1", "1"]));
    chat.post("", path, edit_body(chat.ids[1], 0, "plain"));
    let second = chat.post("ann", path, edit_body(id, 1, object));
    assert_eq!(chat.post("ann", path, edit_body(id, 0, "draft")), first, "a retry");
    for (fields, code) in [
        (json!({"expected_version": "1"}), "version_conflict"),
        (json!({"request_id": "draft"}), "idempotency_conflict"),
        (json!({"expected_content_epoch": "1"}), "content_epoch_conflict"),
    ] {
        chat.assert_fails(path, with(edit_body(id, 2, "other"), fields), (409, code));
    }

    let history = chat.history("bob");
    let expected = json!([[base64(object), "2"], [base64("plain"), "1"], [base64("m3"), null]]);
    assert_eq!(rows(&history, "payload version"), expected);
    assert_eq!(history[0]["updated_at_ms"], second["data"]["updated_at_ms"]);
    let page = chat.updates(&start, 1);
    assert_eq!(rows(&page["updates"], "message_seq version"), json!([["2", "1"]]));
    assert_eq!(pick(&page, "more reset_required"), json!([true, false]));
    let page = chat.updates(&page, 0);
    let quoted = json!({"message_id": id.to_string(), "message_seq": "1"});
    assert_eq!(pick(&page, "updates more"), json!([[with(history[0].clone(), quoted)], false]));
    assert_eq!(chat.updates(&page, 0)["updates"], json!([]));
    let expected = json!([[2, null], [1, {"type": 1, "content": "<改>"}]]);
    assert_eq!(rows(&chat.extras("bob"), "message_seq content_edit"), expected);
}

pub fn remove(chat: &Chat<'_>) {
    let start = chat.updates(&Value::Null, 0);
    let [extras, repeated] = [(); 2].map(|()| {
        chat.post("cat", "/message/revoke", json!({"message_ids": [chat.ids[0], chat.ids[0]]}));
        chat.post("", "/message/delete", json!({"message_ids": [chat.ids[1]], "for_all": 1}));
        chat.post("bob", "/message/delete", json!({"message_ids": [chat.ids[2].to_string()]}));
        chat.extras("bob")
    });
    assert_eq!(extras, repeated);
    let expected = json!([[1, 1, "cat", null], [2, null, null, 1], [3, null, null, 1]]);
    assert_eq!(rows(&extras, "message_seq revoke revoker is_mutual_deleted"), expected);
    assert_eq!(rows(&chat.extras("ann"), "message_seq"), json!([[1], [2]]));
    let rest = json!({"extra_version": extras[1]["extra_version"]});
    assert_eq!(chat.post("bob", "/message/extra/sync", rest), json!([extras[2]]));

    let gone = base64(TOMBSTONE);
    let expected = json!([[gone, 1, null], [gone, null, 1], [gone, null, 1]]);
    assert_eq!(rows(&chat.history("bob"), "payload revoke is_deleted"), expected);
    assert_eq!(chat.history("ann")[2]["payload"], base64("m3"));
    let updates = rows(&chat.updates(&start, 0)["updates"], "message_seq version payload");
    assert_eq!(updates, json!([["1", "1", gone], ["2", "1", gone]]));
    let body = with(edit_body(chat.ids[0], 1, "back"), json!({"emoji": "+", "is_pinned": 1}));
    for path in ["/message/update", "/reactions", "/message/pinned"] {
        chat.assert_fails(path, body.clone(), (404, "message_not_found"));
    }
}

/// Unlike a backend's, a client's `syncOnce` message is stored in the channel's own history.
pub fn sync_once(chat: &Chat<'_>) {
    let mut cat = Client::connect(&chat.cluster.node(1), "cat", Transport::Json);
    let send = json!({
        "channelId": chat.channel.id, "channelType": 2, "clientMsgNo": "m4",
        "payload": base64("m4"), "header": {"syncOnce": true},
    });
    cat.write(&[request("send", "99", &send)]).unwrap();
    cat.ack(99);
    let id = chat.history("bob")[3]["message_id"].as_i64().unwrap();
    chat.assert_fails("/message/update", edit_body(id, 0, "new"), (422, "message_not_updatable"));
    chat.post("ann", "/message/revoke", json!({"message_ids": [id]}));
    assert_eq!(chat.history("bob")[3]["payload"], base64(TOMBSTONE));
}

/// Feeds name the reader's peer, while history names the receiver.
pub fn person_channel(chat: &Chat<'_>) {
    let id = chat.cluster.api(0).send("ann", &Channel::person("bob"), "p1", b"p1");
    let as_bob = |path, fields| {
        chat.post("bob", path, with(json!({"channel_id": "ann", "channel_type": 1}), fields))
    };
    let start = as_bob("/channel/messageupdates", json!({}));
    let fields = json!({"channel_id": "bob", "channel_type": 1, "emoji": "+", "is_pinned": 1});
    for path in ["/message/update", "/reactions", "/message/pinned"] {
        chat.post("ann", path, with(edit_body(id, 0, "new"), fields.clone()));
    }
    let cursor = json!({"update_cursor": start["next_update_cursor"]});
    let updates = as_bob("/channel/messageupdates", cursor);
    let [pins, reactions] =
        ["/message/pinned/sync", "/reaction/sync"].map(|path| as_bob(path, json!({})));
    for list in [&updates["updates"], &pins["messages"], &pins["pinned_messages"], &reactions] {
        assert_eq!(rows(list, "channel_id channel_type"), json!([["ann", 1]]));
    }
    let history = as_bob("/channel/messagesync", json!({"limit": 1}));
    assert_eq!(history["messages"][0]["channel_id"], "bob");
    as_bob("/message/readed", json!({"message_ids": [id]}));
    let receipt = as_bob("/message/receipt", json!({"message_id": id}));
    assert_eq!(receipt, json!({"readed_count": 1, "unread_count": 0, "uids": ["bob"]}));
}

pub fn clear_and_trim(chat: &Chat<'_>) {
    let seqs = |uid| rows(&chat.history(uid), "message_seq");
    let trim = |through: u64, dry_run: bool| {
        chat.post("", "/messages/retention", json!({"through_seq": through, "dry_run": dry_run}))
    };
    chat.post("ann", "/message/revoke", json!({"message_ids": [chat.ids[0]]}));
    let offline = chat.updates(&Value::Null, 0);
    let floors = || {
        let pins = chat.post("bob", "/message/pinned/sync", json!({}));
        let updates = chat.updates(&offline, 0);
        assert_eq!(updates["reset_required"], false);
        rows(&json!([updates, pins]), "min_available_seq")
    };
    assert_eq!(floors(), json!([[null], [null]]));
    for seq in [2, 1] {
        chat.post("bob", "/message/offset", json!({"message_seq": seq}));
    }
    assert_eq!(floors(), json!([[3], [3]]));
    let receipt = chat.request("bob", "/message/receipt", json!({"message_id": chat.ids[1]}));
    assert_eq!(receipt.status, 404);
    assert_eq!((seqs("bob"), chat.extras("bob")), (json!([[3]]), json!([])));
    let expected = json!({
        "channel_id": "clear", "channel_type": 2, "requested_through_seq": 9,
        "advanced_through_seq": 3, "min_available_seq": 4, "status": "would_advance",
    });
    assert_eq!(trim(9, true), expected);
    assert_eq!(seqs("ann"), json!([[1], [2], [3]]));
    assert_eq!(trim(2, false)["advanced_through_seq"], 2);
    assert_eq!(pick(&trim(1, false), "status advanced_through_seq"), json!(["noop", 2]));
    assert_eq!((seqs("ann"), chat.extras("ann")), (json!([[3]]), json!([])));
    let trimmed = json!({"message_ids": [chat.ids[1]]});
    chat.assert_fails("/message/revoke", trimmed, (404, "message_not_found"));
    trim(9, false);
    assert_eq!(floors(), json!([[4], [4]]));
    chat.cluster.api(1).send("ann", &chat.channel, "m4", b"m4");
    assert_eq!(seqs("ann"), json!([[4]]));
}
