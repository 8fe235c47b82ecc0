//! The routes that change messages, on three nodes. Consecutive requests go to different nodes.

mod erasure;
mod marks;
mod rejections;
mod revisions;

use std::{cell::Cell, thread};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use jindou_testkit::{api::Api, client::Channel, cluster::Nodes, eventually, http::Reply};
use serde_json::{Value, json};

const TOMBSTONE: &str = r#"{"type":1006,"content":""}"#;

#[test]
fn change_routes_on_three_nodes() {
    type Scenario = fn(&Chat<'_>);
    let scenarios: [(&str, Scenario); _] = [
        ("edit", revisions::edit),
        ("remove", revisions::remove),
        ("sync_once", revisions::sync_once),
        ("person", revisions::person_channel),
        ("clear", revisions::clear_and_trim),
        ("reactions", marks::reactions),
        ("pins", marks::pins),
        ("receipts", marks::receipts),
        ("rejections", rejections::change_nothing),
        ("erased_group", erasure::group),
        ("erased_room", erasure::room),
        ("audit", audit),
    ];
    let cluster = &Nodes::start(3, &[("WK_AUTH_USERS", "admin:admin:*")]);
    thread::scope(|scope| {
        for (name, scenario) in scenarios {
            let run = move || scenario(&Chat::new(cluster, name));
            thread::Builder::new().name(name.to_owned()).spawn_scoped(scope, run).unwrap();
        }
    });
}

/// A group of ann, bob and cat, in which ann has sent `m1`, `m2` and `m3`.
struct Chat<'a> {
    cluster: &'a Nodes,
    channel: Channel,
    ids: Vec<i64>,
    turn: Cell<usize>,
}

impl<'a> Chat<'a> {
    fn new(cluster: &'a Nodes, name: &str) -> Self {
        let channel = cluster.api(0).group(name, &["ann", "bob", "cat"]);
        let send = |text: &str| cluster.api(0).send("ann", &channel, text, text.as_bytes());
        Self { ids: ["m1", "m2", "m3"].map(send).to_vec(), cluster, channel, turn: Cell::new(0) }
    }

    /// Adds the common fields, and retries after 503.
    fn request(&self, uid: &str, path: &str, fields: Value) -> Reply {
        let common = json!({"login_uid": uid, "channel_id": self.channel.id, "channel_type": 2});
        let body = with(common, fields);
        eventually(path, || {
            let api = self.cluster.api(self.turn.replace(self.turn.get() + 1));
            Some(api.try_post(path, &body).unwrap()).filter(|reply| reply.status != 503)
        })
    }

    #[track_caller]
    fn post(&self, uid: &str, path: &str, fields: Value) -> Value {
        let reply = self.request(uid, path, fields);
        assert_eq!(reply.status, 200, "{path}: {}", reply.text());
        reply.json()
    }

    #[track_caller]
    fn assert_fails(&self, path: &str, fields: Value, (status, code): (u16, &str)) {
        let context = format!("{path} {:.300}", fields.to_string());
        let reply = self.request("ann", path, fields);
        assert_eq!(reply.status, status, "{context}: {}", reply.text());
        assert_eq!(pick(&reply.json(), "status code"), json!([status, code]), "{context}");
    }

    fn history(&self, uid: &str) -> Value {
        self.post(uid, "/channel/messagesync", json!({"limit": 100}))["messages"].take()
    }

    fn extras(&self, uid: &str) -> Value {
        self.post(uid, "/message/extra/sync", json!({}))
    }

    /// The page of bob's updates that follows `previous`.
    fn updates(&self, previous: &Value, limit: u32) -> Value {
        let fields = json!({"update_cursor": previous["next_update_cursor"], "limit": limit});
        self.post("bob", "/channel/messageupdates", fields)
    }
}

fn with(mut object: Value, mut fields: Value) -> Value {
    object.as_object_mut().unwrap().append(fields.as_object_mut().unwrap());
    object
}

/// The values of the space-separated fields.
fn pick(object: &Value, fields: &str) -> Value {
    fields.split(' ').map(|field| object[field].clone()).collect()
}

fn rows(list: &Value, fields: &str) -> Value {
    list.as_array().unwrap().iter().map(|object| pick(object, fields)).collect()
}

fn base64(text: &str) -> String {
    BASE64_STANDARD.encode(text)
}

fn edit_body(id: i64, version: u64, text: &str) -> Value {
    json!({
        "message_id": id.to_string(), "payload": base64(text), "request_id": text,
        "expected_version": version.to_string(), "expected_content_epoch": "0",
    })
}

fn audit(chat: &Chat<'_>) {
    let login = chat.post("", "/manager/login", json!({"username": "admin", "password": "admin"}));
    let token = login["token"].as_str().unwrap();
    let manager = Api::new(chat.cluster.node(1).manager());
    let trim = json!({"channel_id": "audit", "channel_type": 2, "through_seq": 1});
    assert_eq!(manager.try_post("/manager/messages/retention", &trim).unwrap().status, 401);
    manager.post_with_retries(&format!("/manager/messages/retention?Authorization={token}"), &trim);
    assert_eq!(rows(&chat.history("bob"), "message_seq"), json!([[2], [3]]));
    for path in ["/channel/subscriber_remove_all", "/channel/delete"] {
        assert_eq!(chat.post("", path, json!({})), json!({"status": 200}));
    }
    for (user, action) in [
        ("admin", "channel_trim"),
        ("anonymous", "channel_empty"),
        ("anonymous", "channel_disband"),
    ] {
        let expected = json!([user, action, "channel audit (2)", true]);
        eventually(action, || {
            let log =
                manager.try_get_json(&format!("/cluster/audit?Authorization={token}")).ok()?;
            rows(&log["data"], "user act target ok").as_array()?.contains(&expected).then_some(())
        });
    }
}
