//! Reactions, pins and receipts.

use jindou_testkit::client::{Client, Transport, request};
use serde_json::json;

use super::{Chat, base64, rows};

pub fn reactions(chat: &Chat<'_>) {
    for (uid, emoji) in [("bob", "+"), ("cat", "+"), ("bob", "👍"), ("cat", ""), ("bob", "👍")]
    {
        chat.post(uid, "/reactions", json!({"message_id": chat.ids[0], "emoji": emoji}));
    }
    let feed = chat.post("ann", "/reaction/sync", json!({"seq": 0}));
    assert_eq!(rows(&feed, "uid is_deleted"), json!([["bob", 0], ["cat", 1]]));
    assert_eq!(feed[0]["emoji"], "👍");
    let rest = || chat.post("ann", "/reaction/sync", json!({"seq": feed[1]["seq"]}));
    assert_eq!(rest(), json!([]));
    chat.post("ann", "/message/revoke", json!({"message_ids": [chat.ids[0]]}));
    assert_eq!(rows(&rest(), "uid is_deleted"), json!([["bob", 1]]));
}

pub fn pins(chat: &Chat<'_>) {
    for (index, is_pinned) in [(0, 1), (1, 1), (0, 0), (1, 1), (2, 0)] {
        let fields = json!({"message_id": chat.ids[index], "is_pinned": is_pinned});
        chat.post("", "/message/pinned", fields);
    }
    let feed = chat.post("bob", "/message/pinned/sync", json!({"version": 0}));
    assert_eq!(rows(&feed["pinned_messages"], "message_seq is_deleted"), json!([[2, 0], [1, 1]]));
    assert_eq!(feed["messages"], json!([chat.history("bob")[1]]));
    assert_eq!(rows(&chat.extras("bob"), "message_seq is_pinned"), json!([[2, 1], [1, null]]));
    let rest = json!({"version": feed["pinned_messages"][1]["version"]});
    let rest = chat.post("bob", "/message/pinned/sync", rest);
    assert_eq!(rest, json!({"pinned_messages": [], "messages": []}));

    chat.post("", "/messages/retention", json!({"through_seq": 2}));
    let synced = json!({"version": feed["pinned_messages"][1]["version"]});
    let trimmed = chat.post("bob", "/message/pinned/sync", synced);
    let expected = json!([[chat.ids[1].to_string(), 1]]);
    assert_eq!(rows(&trimmed["pinned_messages"], "message_id is_deleted"), expected);
}

pub fn receipts(chat: &Chat<'_>) {
    let mut ann = Client::connect(&chat.cluster.node(0), "ann", Transport::Json);
    let send = json!({
        "channelId": chat.channel.id, "channelType": 2, "clientMsgNo": "m4",
        "payload": base64("m4"), "setting": {"receipt": true},
    });
    ann.write(&[request("send", "99", &send)]).unwrap();
    ann.ack(99);
    let last = chat.history("ann")[3]["message_id"].clone();
    chat.post("cat", "/message/readed", json!({"message_ids": [last, chat.ids[0]]}));
    chat.post("bob", "/message/readed", json!({"message_ids": [chat.ids[1]]}));
    let receipt = |id| chat.post("", "/message/receipt", json!({"message_id": id}));
    let everyone = json!({"readed_count": 2, "unread_count": 0, "uids": ["bob", "cat"]});
    assert_eq!(receipt(chat.ids[0]), everyone);
    assert_eq!(
        receipt(chat.ids[2]),
        json!({"readed_count": 1, "unread_count": 1, "uids": ["cat"]})
    );
    let counts = rows(&chat.extras("cat"), "message_seq readed readed_count unread_count");
    assert_eq!(counts, json!([[4, 1, 1, 1]]));
    chat.post("bob", "/message/offset", json!({"message_seq": 3}));
    let without_bob = json!({"readed_count": 1, "unread_count": 0, "uids": ["cat"]});
    assert_eq!(receipt(chat.ids[2]), without_bob);

    let more: Vec<String> = (3..=2_000).map(|number| format!("member{number}")).collect();
    chat.post("", "/channel/subscriber_add", json!({"subscribers": more}));
    for path in ["/message/readed", "/message/receipt"] {
        let fields = json!({"message_id": last, "message_ids": [last]});
        chat.assert_fails(path, fields, (429, "resource_exhausted"));
    }
}
