//! Authorization: membership, authorship, moderation and time windows.

use std::time::Instant;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use jindou_testkit::{client::Channel, eventually, http::Reply, node::Node};
use serde_json::{Value, json};

use super::{
    Chat, FORBIDDEN, Failure, HISTORY, SEARCH, UNAVAILABLE, assert_fails, content, edit, with,
};

const EDIT: &str = "/message/update";
const CHANNEL_ROUTES: &str = "/channel/messagesync /messages /channel/messageupdates \
    /message/extra/sync /reaction/sync /message/pinned/sync /message/receipt \
    /conversations/clearUnread /conversations/setUnread /conversations/delete /message/readed \
    /message/offset /message/delete /reactions /message/update /message/revoke";

#[track_caller]
fn assert_send_rejected(reply: &Reply, reason: u8) {
    assert_fails(reply, (403, "send_rejected"), "");
    assert_eq!(reply.json()["reason"], reason);
}

pub fn only_members_read(chat: &Chat<'_>) {
    let visible = |user: &str| {
        let conversations = chat.post(user, "/conversation/sync", json!({"msg_count": 1}));
        let found = chat.post(user, SEARCH, json!({"payload": {"content": "m"}}));
        [&conversations, &found["messages"]].map(|list| list.as_array().unwrap().len())
    };
    assert_eq!([visible("ann"), visible("eve")], [[1, 3], [0, 0]]);
    chat.backend("ann", "/channel/subscriber_remove", json!({"subscribers": [chat.uid("ann")]}));
    // The backend can then still read her state. That gives her nothing on the client API.
    chat.backend("ann", "/user/systemuids_add", json!({"uids": [chat.uid("ann")]}));
    let before = chat.state();
    let fields = with(chat.valid_fields(), json!({"login_uid": chat.uid("bob")}));
    for path in CHANNEL_ROUTES.split(' ') {
        let absent = with(fields.clone(), json!({"channel_id": "absent"}));
        let absent = chat.request("eve", path, absent);
        for user in ["ann", "eve"] {
            let reply = chat.request(user, path, fields.clone());
            assert_fails(&reply, FORBIDDEN, &format!("{user} {path}"));
            assert_eq!(reply.text(), absent.text(), "{path}");
        }
    }
    assert_eq!(visible("ann"), [0, 0]);
    assert_eq!(chat.state(), before);

    // A new member sees only what is above its floor.
    chat.backend("eve", "/message/offset", json!({"message_seq": u32::MAX}));
    chat.backend("eve", "/channel/subscriber_add", json!({"subscribers": [chat.uid("eve")]}));
    chat.send("bob", "m4");
    let page = chat.post("eve", HISTORY, json!({"limit": 10}));
    assert_eq!(page["messages"].as_array().map(Vec::len), Some(1), "{page}");
}

pub fn only_authors_change(chat: &Chat<'_>) {
    let own = chat.send("bob", "own");
    let before = chat.state();
    let both = json!({"message_ids": [own, chat.ids[0]], "for_all": 1});
    for path in ["/message/revoke", "/message/delete"] {
        assert_fails(&chat.request("bob", path, both.clone()), FORBIDDEN, path);
    }
    assert_fails(&chat.request("bob", EDIT, chat.valid_fields()), FORBIDDEN, EDIT);
    assert_eq!(chat.state(), before);

    chat.backend("bob", "/channel/blacklist_add", json!({"uids": [chat.uid("bob")]}));
    let before = chat.state();
    assert_send_rejected(&chat.request("bob", EDIT, edit(own, 0, "new")), 4);
    assert_send_rejected(&chat.request("bob", "/reactions", chat.valid_fields()), 4);
    assert_eq!(chat.state(), before);
    // The deny list takes away only the permission to send.
    chat.post("bob", HISTORY, json!({}));
    chat.post("bob", "/message/revoke", json!({"message_ids": [own]}));
}

pub fn invisible_messages_are_missing(chat: &Chat<'_>) {
    for user in ["ann", "bob"] {
        chat.post(user, "/message/offset", json!({"message_seq": 1}));
        chat.post(user, "/message/delete", json!({"message_ids": [chat.ids[1]]}));
    }
    let before = chat.state();
    for (path, more) in [
        ("/reactions", json!({"emoji": "+"})),
        (EDIT, json!({})),
        ("/message/revoke", json!({})),
        ("/message/delete", json!({"for_all": 1})),
        ("/message/readed", json!({})),
        ("/message/receipt", json!({})),
    ] {
        let fields =
            |id| with(with(edit(id, 0, "new"), json!({"message_ids": [id]})), more.clone());
        for user in ["ann", "bob"] {
            let missing = chat.request(user, path, fields(1));
            assert_fails(&missing, (404, "message_not_found"), path);
            for id in [chat.ids[0], chat.ids[1]] {
                assert_eq!(chat.request(user, path, fields(id)).text(), missing.text(), "{path}");
            }
        }
    }
    assert_eq!(chat.state(), before);
    chat.backend("bob", "/reactions", json!({"message_id": chat.ids[0], "emoji": "+"}));
    chat.backend("bob", "/message/receipt", json!({"message_id": chat.ids[1]}));
}

/// The hook's response.
pub fn moderate(body: &Value) -> String {
    let verdict = |message: &Value| {
        let payload = BASE64_STANDARD.decode(message["payload"].as_str().unwrap()).unwrap();
        match serde_json::from_slice::<Value>(&payload).unwrap()["content"].as_str() {
            Some("spam") => json!({"reason": 77}),
            Some("malformed verdict") => json!({"allow": false}),
            _ => Value::Null,
        }
    };
    body.as_array().unwrap().iter().map(verdict).collect::<Value>().to_string()
}

pub fn moderation(chat: &Chat<'_>) {
    let (id, before) = (chat.ids[0], chat.state());
    let update = |fields| chat.request("ann", EDIT, with(fields, json!({"moderate": 0})));
    assert_send_rejected(&update(edit(id, 0, "spam")), 77);
    assert_fails(&update(edit(id, 0, "malformed verdict")), UNAVAILABLE, "no verdict");
    let command = json!({"payload": BASE64_STANDARD.encode(r#"{"type":99,"cmd":"typing"}"#)});
    assert_send_rejected(&update(with(edit(id, 0, ""), command)), 11);
    let reaction = json!({"message_id": id, "emoji": "darn"});
    assert_send_rejected(&chat.request("ann", "/reactions", reaction), 11);
    assert_eq!(chat.state(), before);

    let [first, retry] = [(); 2].map(|()| chat.post("ann", EDIT, edit(id, 0, "oh darn")));
    assert_eq!(first, retry);
    let stored = chat.api("bob").history("", &chat.channel).remove(0);
    assert_eq!(stored.payload, content("oh ****").as_bytes());
}

#[test]
fn windows_close() {
    const EXPIRED: Failure = (403, "window_expired");
    let mut node = Node::prepare(&[("WK_CLIENTAPI_RATEMAX", "100000")]);
    node.enable_client_api("*");
    node.restart();
    let ids = {
        let chat = Chat::new(&node, "windows");
        chat.post("ann", "/message/revoke", json!({"message_ids": [chat.ids[1]]}));
        chat.ids
    };
    let sent_at = Instant::now();
    node.kill();
    node.set("WK_CLIENTAPI_EDITTIME", "0");
    node.set("WK_CLIENTAPI_RECALLTIME", "1s");
    node.restart();
    let chat = Chat { node: &node, channel: Channel::group("windows"), ids };
    // Timestamps have whole seconds.
    eventually("the end of the window", || (sent_at.elapsed().as_secs() >= 3).then_some(()));
    let before = chat.state();
    for path in ["/message/revoke", "/message/delete"] {
        let fields = json!({"message_ids": [chat.ids[0]], "for_all": 1});
        assert_fails(&chat.request("ann", path, fields), EXPIRED, path);
    }
    chat.post("ann", "/message/revoke", json!({"message_ids": [chat.ids[1]]}));
    assert_eq!(chat.state(), before);
    let latest = chat.send("ann", "latest");
    assert_fails(&chat.request("ann", EDIT, edit(latest, 0, "new")), EXPIRED, "edit");
    chat.post("ann", "/message/delete", json!({"message_ids": [chat.ids[0]]}));
}
