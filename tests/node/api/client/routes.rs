//! The routes of the client API, and its handling of HTTP.

use std::collections::BTreeSet;

use jindou_testkit::{
    TEST_TIMEOUT,
    api::Api,
    client::{Channel, Event},
    http,
    http_receiver::Receiver,
    node::Node,
};
use serde_json::{Value, json};

use super::{Chat, HISTORY, INVALID, SEARCH, assert_browser_headers, assert_fails, edit, with};

/// The method and path of each operation in an OpenAPI document.
fn operations(document: &Value) -> BTreeSet<(String, String)> {
    let paths = document["paths"].as_object().unwrap().iter();
    let operations = paths.flat_map(|(path, methods)| {
        methods.as_object().unwrap().keys().map(move |method| (method.to_uppercase(), path.clone()))
    });
    operations.collect()
}

fn client_operations(chat: &Chat<'_>) -> BTreeSet<(String, String)> {
    operations(&Api::new(chat.node.client_api()).get("/openapi.json"))
}

pub fn responses_equal_the_backends(chat: &Chat<'_>) {
    let (ids, mut called) = (&chat.ids, BTreeSet::new());
    // Bodies name another user, which must have no effect.
    let spoofed = json!({"uid": chat.uid("eve"), "login_uid": chat.uid("eve")});
    let mut post = |user: &str, path: &str, fields: &Value| {
        called.insert(("POST".to_owned(), path.to_owned()));
        chat.post(user, path, with(fields.clone(), spoofed.clone()))
    };
    let cursor = chat.backend("bob", "/channel/messageupdates", json!({}));
    let extra = ["m4", "m5"].map(|text| chat.send("ann", text));
    chat.backend("ann", "/message/pinned", json!({"message_id": ids[2], "is_pinned": 1}));
    let command = json!({"header": {"sync_once": 1}, "from_uid": "system", "payload": "eA=="});
    let to_bob = json!({"channel_id": chat.uid("bob"), "channel_type": 1});
    chat.backend("ann", "/message/send", with(command, to_bob));
    chat.node.api().send(&chat.uid("ann"), &Channel::person(&chat.uid("bob")), "direct", b"hi");

    // The backend's call repeats the client's, so it changes nothing more.
    let mut change = |user: &str, path: &str, fields: Value| {
        let before = chat.state();
        let (response, after) = (post(user, path, &fields), chat.state());
        assert_ne!(after, before, "{path}");
        assert_eq!(response, chat.backend(user, path, fields), "{path}");
        assert_eq!(chat.state(), after, "{path}");
    };
    change("ann", "/message/update", edit(ids[1], 0, "edited"));
    change("ann", "/message/revoke", json!({"message_ids": [extra[0]]}));
    change("ann", "/message/delete", json!({"message_ids": [extra[1]], "for_all": 1}));
    change("bob", "/message/delete", json!({"message_ids": [ids[0]]}));
    change("bob", "/reactions", json!({"message_id": ids[2], "emoji": "👍"}));
    change("bob", "/message/readed", json!({"message_ids": [ids[2]]}));
    change("bob", "/message/offset", json!({"message_seq": 1}));
    change("bob", "/conversations/setUnread", json!({"unread": 1}));
    change("bob", "/conversations/clearUnread", json!({}));
    change("ann", "/conversations/delete", json!({}));

    for (path, fields) in
        [("/conversations/settings", json!({"data": "draft"})), ("/channel/typing", json!({}))]
    {
        assert_eq!(post("bob", path, &fields), chat.backend("bob", path, fields), "{path}");
    }

    let direct = json!({"channel_id": chat.uid("ann"), "channel_type": 1, "limit": 10});
    for (path, fields, expected) in [
        ("/sync", json!({}), "\"mine\":true"),
        ("/sync", json!({}), "\"data\":\"draft\""),
        ("/channel/members", json!({}), "\"total\":2"),
        ("/user/presence", json!({"uids": [chat.uid("ann")]}), "\"online\":false"),
        (HISTORY, json!({"limit": 10, "details": 1}), "\"is_pinned\":1"),
        ("/conversation/sync", json!({"msg_count": 2}), "\"m5\""),
        (HISTORY, json!({"limit": 10}), "\"m3\""),
        (HISTORY, direct, "\"direct\""),
        ("/messages", json!({"message_seqs": [3]}), "\"m3\""),
        (
            "/channel/messageupdates",
            json!({"update_cursor": cursor["next_update_cursor"]}),
            "\"m2\"",
        ),
        ("/message/extra/sync", json!({}), "revoker"),
        ("/reaction/sync", json!({}), "👍"),
        ("/message/pinned/sync", json!({}), "\"m3\""),
        ("/message/receipt", json!({"message_id": ids[2]}), "-bob"),
        ("/message/sync", json!({"limit": 10}), "eA=="),
        (SEARCH, json!({"payload": {"content": "EDIT"}}), "\"m2\""),
    ] {
        let mut responses = [post("bob", path, &fields), chat.backend("bob", path, fields)];
        for response in responses.iter_mut().filter_map(Value::as_object_mut) {
            // The duration of a search.
            response.remove("cost");
        }
        assert_eq!(responses[0], responses[1], "{path}");
        assert!(responses[0].to_string().contains(expected), "{path}: {}", responses[0]);
    }
    let acknowledged = post("bob", "/message/syncack", &json!({"last_message_seq": 1}));
    assert_eq!(acknowledged, json!({"status": 200}));
    assert_eq!(chat.backend("bob", "/message/sync", json!({"limit": 10})), json!([]));
    called.insert(("GET".to_owned(), "/health".to_owned()));
    assert_eq!(called, client_operations(chat));
}

pub fn no_other_route_exists(chat: &Chat<'_>) {
    let mut others = operations(&chat.node.api().get("/docs/openapi.json"));
    assert!(others.len() > 150);
    for path in ["/manager/plan/channel/messagesync", "/plugins/other/usersearch", "/messages/"] {
        others.insert(("POST".to_owned(), path.to_owned()));
    }
    others.insert(("GET".to_owned(), HISTORY.to_owned()));
    for (method, path) in others.difference(&client_operations(chat)) {
        let path = path.replace(['{', '}', '*'], "");
        let reply = chat.api("ann").request(method, &path, b"").unwrap();
        assert_fails(&reply, (404, "not_found"), &format!("{method} {path}"));
    }
}

pub fn preflight(chat: &Chat<'_>) {
    let lists = |reply: &http::Reply, header: &str, names: &str| {
        let listed = reply.header(header).unwrap_or_default().to_lowercase();
        assert!(names.split(' ').all(|name| listed.contains(name)), "{}", reply.head);
    };
    let browser = Api::new(chat.node.client_api()).with_header("Origin", "https://app.example.com");
    let reply = browser.request("OPTIONS", HISTORY, b"").unwrap();
    assert_eq!((reply.status, reply.header("access-control-max-age")), (204, Some("7200")));
    assert_browser_headers(&reply);
    let allowed = "authorization x-wk-uid x-wk-device-flag content-type";
    lists(&reply, "access-control-allow-headers", allowed);
    let reply = chat.request("ann", HISTORY, json!({}));
    assert_eq!(reply.content_epoch.as_deref(), Some("0"));
    lists(&reply, "access-control-expose-headers", "retry-after x-wk-content-epoch");
}

pub fn bad_input_changes_nothing(chat: &Chat<'_>) {
    let (ann, before) = (chat.api("ann"), chat.state());
    for (_, path) in client_operations(chat).into_iter().filter(|(method, _)| method == "POST") {
        for body in ["{", "[1]", "\u{0}"] {
            let reply = ann.request("POST", &path, body.as_bytes()).unwrap();
            assert_fails(&reply, INVALID, &format!("{path} {body}"));
        }
        if [SEARCH, "/sync", "/conversation/sync", "/message/sync", "/message/syncack"]
            .contains(&&*path)
        {
            continue;
        }
        for channel in [
            json!({"channel_id": ""}),
            json!({"channel_type": 258}),
            json!({"channel_id": "input____cmd"}),
            json!({"channel_id": "input-ann@input-bob", "channel_type": 1}),
        ] {
            let context = format!("{path} {channel}");
            let reply = chat.request("ann", &path, with(chat.valid_fields(), channel));
            assert_fails(&reply, INVALID, &context);
        }
    }
    let keys = json!({"message_seqs": Vec::from_iter(1..=201)});
    assert_fails(&chat.request("ann", "/messages", keys), INVALID, "201 keys");

    // A valid recall that is one byte too large, with and without a declared size.
    let recall = chat.body(json!({"message_ids": [chat.ids[0]]})).to_string();
    let padded = |size: usize| recall.clone() + &" ".repeat(size - recall.len());
    let large = padded((256 << 10) + 1);
    let reply = ann.request("POST", "/message/revoke", large.as_bytes()).unwrap();
    assert_fails(&reply, (413, "too_large"), "Content-Length");
    let head = String::from_utf8(ann.encode("POST", "/message/revoke", b"")).unwrap();
    let head = head.replace("Content-Length: 0", "Transfer-Encoding: chunked");
    for (chunks, failure) in [
        (format!("{:x}\r\n{large}\r\n0\r\n\r\n", large.len()), (413, "too_large")),
        (format!("{:x}\r\n{recall}\r\nzz\r\n", recall.len()), INVALID),
    ] {
        let request = format!("{head}{chunks}");
        let reply = http::exchange(TEST_TIMEOUT, &chat.node.client_api(), request.as_bytes());
        assert_fails(&reply.unwrap(), failure, "chunks");
    }
    assert_eq!(chat.state(), before);
    let reply = ann.request("POST", "/message/revoke", padded(256 << 10).as_bytes()).unwrap();
    assert_eq!(reply.status, 200, "{}", reply.text());
}

pub fn unread_clear(chat: &Chat<'_>) {
    let mut bob = chat.connect("bob");
    let mut next_command = || {
        bob.find("a command", |event| match event {
            Event::Recv(recv) if recv.seq == 0 => {
                serde_json::from_slice::<Value>(&recv.payload).ok()
            }
            _ => None,
        })
    };
    for (path, unread) in [("/conversations/setUnread", 2), ("/conversations/clearUnread", 0)] {
        // The second call moves nothing, so the next command belongs to the next route.
        for _ in 0..2 {
            chat.post("bob", path, json!({"unread": unread}));
        }
        let position = chat.ids.len() - unread;
        let param = chat.body(json!({"unread": unread, "readed_to_msg_seq": position}));
        assert_eq!(next_command(), json!({"type": 99, "cmd": "unreadClear", "param": param}));
    }
    for (path, seq, command) in [
        ("/conversations/delete", 1, "unreadClear"),
        ("/conversations/delete", 0, "conversationDeleted"),
        ("/message/offset", 1, "syncMessageExtra"),
    ] {
        chat.post("bob", path, json!({"message_seq": seq}));
        let received = next_command();
        assert_eq!(received["cmd"], command);
        assert_eq!(received["param"]["unread"].as_u64().unwrap_or(0), 0);
    }
    chat.post("ann", "/message/revoke", json!({"message_ids": [chat.ids[0]], "notify": 0}));
    assert_eq!(next_command()["cmd"], "messageRevoke");
}

#[test]
fn unread_clear_raises_no_offline_event() {
    let receiver = Receiver::start();
    let mut node = Node::prepare(&[
        ("WK_WEBHOOK_HTTPADDR", &receiver.url()),
        ("WK_WEBHOOK_FOCUSEVENTS", "msg.offline"),
    ]);
    node.enable_client_api("1");
    node.restart();
    let chat = Chat::new(&node, "offline");
    chat.post("bob", "/conversations/clearUnread", json!({}));
    // A backend's command is still reported.
    let (header, payload) = (json!({"sync_once": 1, "no_persist": 1}), "bGFzdA==");
    let send = json!({"header": header, "subscribers": [chat.uid("bob")], "payload": payload});
    node.api().post("/message/send", &send);
    let first = receiver.requests().follow(TEST_TIMEOUT, |request| {
        (request.body["header"]["sync_once"] == 1).then(|| request.body["payload"].clone())
    });
    assert_eq!(first, Some(json!(payload)));
}
