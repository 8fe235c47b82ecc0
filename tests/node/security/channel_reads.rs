//! G9 on the API port: a read that names a user returns only what that user may read.

use jindou_testkit::{api::Api, client::Channel, http::Reply, node::Node};
use serde_json::{Value, json};

/// Only the channel's content has this text.
const NUMBER: &str = "confidential";

/// The routes that name one channel.
const NAMED: [(&str, &str); 12] = [
    ("POST", "/channel/messagesync"),
    ("POST", "/messages"),
    ("POST", "/message"),
    ("GET", "/message/byclientmsgno"),
    ("GET", "/channel/last_message"),
    ("GET", "/channel/max_message_seq"),
    ("POST", "/message/eventsync"),
    ("POST", "/message/receipt"),
    ("POST", "/channel/messageupdates"),
    ("POST", "/message/extra/sync"),
    ("POST", "/reaction/sync"),
    ("POST", "/message/pinned/sync"),
];

/// A channel with one message, by its member Ann.
struct Chat {
    api: Api,
    channel: Channel,
    message_id: i64,
}

impl Chat {
    fn create(api: Api, id: &str, kind: u8) -> Self {
        let members = json!(["ann", "former"]);
        api.post(
            "/channel",
            &json!({"channel_id": id, "channel_type": kind, "subscribers": members}),
        );
        let channel = Channel { id: id.to_owned(), kind };
        let message_id = api.send("ann", &channel, NUMBER, b"text");
        let former = json!({"channel_id": id, "channel_type": kind, "subscribers": ["former"]});
        api.post("/channel/subscriber_remove", &former);
        Self { api, channel, message_id }
    }

    fn read(&self, (method, path): (&str, &str), reader: &str) -> Reply {
        let Channel { id, kind } = &self.channel;
        if method == "GET" {
            let id = id.replace('|', "%7C");
            let query = format!("channel_id={id}&channel_type={kind}&client_msg_no={NUMBER}");
            return self
                .api
                .request("GET", &format!("{path}?{query}&login_uid={reader}"), b"")
                .unwrap();
        }
        let body = json!({
            "login_uid": reader, "channel_id": id, "channel_type": kind, "limit": 9,
            "message_id": self.message_id, "message_seqs": [1], "client_msg_no": NUMBER,
        });
        self.api.try_post(path, &body).unwrap()
    }

    fn list(&self, path: &str, reader: &str) -> Value {
        let named = json!({"channel_id": self.channel.id, "channel_type": self.channel.kind});
        self.api.post(path, &json!({"uid": reader, "channels": [named], "msg_count": 9}))
    }

    fn assert_served(&self, reader: &str) {
        for route in NAMED {
            let reply = self.read(route, reader);
            assert_eq!(
                reply.status,
                200,
                "{route:?} {:?} {reader}: {}",
                self.channel,
                reply.text()
            );
        }
        assert!(self.read(NAMED[0], reader).text().contains(NUMBER), "{:?} {reader}", self.channel);
        let listed = self.list("/conversation/syncMessages", reader);
        assert_eq!(
            listed[0]["messages"][0]["client_msg_no"], NUMBER,
            "{:?} {reader}",
            self.channel
        );
        if !reader.is_empty() {
            let listed = self.list("/conversation/syncByChannels", reader);
            assert_eq!(listed[0]["last_client_msg_no"], NUMBER, "{:?} {reader}", self.channel);
        }
    }

    fn assert_denied(&self, reader: &str) {
        for route in NAMED {
            let reply = self.read(route, reader);
            assert_eq!(
                reply.status,
                403,
                "{route:?} {:?} {reader}: {}",
                self.channel,
                reply.text()
            );
            assert!(reply.text().contains("omit login_uid"), "{}", reply.text());
        }
        let Channel { id, kind } = &self.channel;
        let position = json!({"uid": reader, "channel_id": id, "channel_type": kind});
        self.api.post("/conversations/clearUnread", &position);
        for path in ["sync", "channels", "syncByChannels", "syncMessages"] {
            let listed = self.list(&format!("/conversation/{path}"), reader);
            assert_eq!(listed, json!([]), "{path} {:?} {reader}", self.channel);
        }
    }
}

#[test]
fn g9_named_user_reads_only_its_own_channels() {
    let node = Node::start_with(&[("WK_SHARDS", "3")]);
    node.api().post("/user/systemuids_add", &json!({"uids": ["moderator"]}));
    for (id, kind) in [("g", 2), ("vic|shop", 3), ("news", 6), ("live", 9), ("vic", 10), ("x", 99)]
    {
        let chat = Chat::create(node.api(), id, kind);
        for reader in ["ann", "", "____system", "moderator"] {
            chat.assert_served(reader);
        }
        for reader in ["eve", "former"] {
            chat.assert_denied(reader);
        }
        if id.starts_with("vic") {
            chat.assert_served("vic");
        }
    }
}

#[test]
fn g9_stored_id_does_not_open_a_foreign_direct_chat() {
    let node = Node::start();
    let api = node.api();
    api.send("ann", &Channel::person("bob"), NUMBER, b"text");
    let stored = api.history("ann", &Channel::person("bob"));
    let listed = api.post("/conversation/channels", &json!({"uid": "ann"}));
    let channel = Channel::person(listed[0]["channel_id"].as_str().unwrap());
    let chat = Chat { api, channel, message_id: stored[0].id };
    for route in [("GET", "/message/byclientmsgno"), ("GET", "/channel/max_message_seq")] {
        let statuses = ["ann", "bob", "", "eve"].map(|reader| chat.read(route, reader).status);
        assert_eq!(statuses, [200, 200, 200, 403], "{route:?}");
    }
    assert_eq!(chat.list("/conversation/syncMessages", "eve"), json!([]));
    // The sender's uid names the channel here.
    let body = json!({
        "login_uid": "eve", "from_uid": "ann", "channel_id": "bob", "channel_type": 1,
        "client_msg_no": NUMBER,
    });
    assert_eq!(chat.api.try_post("/message/eventsync", &body).unwrap().status, 403);
}

#[test]
fn g9_command_channel_is_not_read_by_name() {
    let node = Node::start();
    let group = node.api().group("g", &["ann"]);
    let mut command = Api::message("ann", &group, NUMBER, b"text");
    command["header"]["sync_once"] = json!(1);
    node.api().post("/message/send", &command);
    let chat = Chat { api: node.api(), channel: Channel::group("g____cmd"), message_id: 1 };
    assert_eq!(chat.read(NAMED[0], "eve").status, 403);
    assert!(chat.read(NAMED[0], "").text().contains(NUMBER));
}
