//! The client API. Most scenarios share one node, each with its own users and group.

mod balancer;
mod credentials;
mod limits;
mod routes;
mod rules;
mod tls;

use std::{fs, thread};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use jindou_testkit::{
    api::Api,
    client::{Channel, Client, Login, Transport},
    http::Reply,
    http_receiver::Receiver,
    node::Node,
};
use serde_json::{Value, json};

use crate::security::jwt::{Signer, jwks};

/// The device flag of all tokens, unless a test says otherwise.
const WEB: u8 = 1;
/// The start of every stored token.
const TOKEN_PREFIX: &str = "hush-";
const HISTORY: &str = "/channel/messagesync";
const SEARCH: &str = "/plugins/wk.plugin.search/usersearch";

/// A status and its `code`.
type Failure = (u16, &'static str);
const INVALID: Failure = (400, "invalid_request");
const UNAUTHENTICATED: Failure = (401, "unauthenticated");
const FORBIDDEN: Failure = (403, "forbidden");
const UNAVAILABLE: Failure = (503, "unavailable");

type Scenario<'a> = &'a (dyn Fn(&Chat<'_>) + Sync);

#[test]
fn client_api_on_one_node() {
    let (signer, hook) = (&Signer::secret("key"), Receiver::start());
    hook.set_responder(rules::moderate);
    let mut node = Node::prepare(&[
        ("WK_MODE", "debug"),
        ("WK_AUTH_USERS", "admin:admin:*"),
        ("WK_PEERCHANNELIDON", "true"),
        ("WK_CLIENTAPI_RATEMAX", "100000"),
        ("WK_CLIENTAPI_RECALLTIME", "1h"),
        ("WK_HOOKS_BEFORESEND", &hook.url()),
        ("WK_HOOKS_TIMEOUT", "10s"),
    ]);
    for (name, text) in [("WK_CLIENTJWT_KEYS", jwks(&[signer])), ("WK_HOOKS_WORDS", "darn".into())]
    {
        let path = node.dir().join(name);
        fs::write(&path, text).unwrap();
        node.set(name, path.to_str().unwrap());
    }
    node.enable_client_api("1,2");
    node.restart();
    let node = &node;
    let jwt = |chat: &Chat<'_>| credentials::jwt(chat, signer);
    let scenarios: [(&str, Scenario<'_>); _] = [
        ("backend", &routes::responses_equal_the_backends),
        ("unlisted", &routes::no_other_route_exists),
        ("preflight", &routes::preflight),
        ("input", &routes::bad_input_changes_nothing),
        ("unread", &routes::unread_clear),
        ("headers", &credentials::invalid_headers),
        ("revoked", &credentials::revocation),
        ("jwt", &jwt),
        ("members", &rules::only_members_read),
        ("authors", &rules::only_authors_change),
        ("invisible", &rules::invisible_messages_are_missing),
        ("moderation", &rules::moderation),
        ("pages", &limits::pages_are_capped),
        ("concurrency", &limits::concurrency),
    ];
    thread::scope(|scope| {
        for (name, scenario) in scenarios {
            let run = move || scenario(&Chat::new(node, name));
            thread::Builder::new().name(name.to_owned()).spawn_scoped(scope, run).unwrap();
        }
    });
    assert!(node.metric("jindou_client_api_requests_total") > 100);
    let log = node.log();
    // Every JWT starts with the encoding of `{"alg"`.
    for secret in [TOKEN_PREFIX, "eyJhbGci"] {
        assert_eq!(log.lines().find(|line| line.contains(secret)), None);
    }
}

/// A group of ann and bob, in which ann has sent `m1`, `m2` and `m3`. eve is no member.
struct Chat<'a> {
    node: &'a Node,
    channel: Channel,
    ids: Vec<i64>,
}

impl<'a> Chat<'a> {
    fn new(node: &'a Node, name: &str) -> Self {
        let mut chat = Self { node, channel: Channel::group(name), ids: Vec::new() };
        for user in ["ann", "bob", "eve"] {
            node.api().token(&chat.uid(user), &chat.token(user), WEB, 0);
        }
        node.api().group(name, &[&chat.uid("ann"), &chat.uid("bob")]);
        chat.ids = ["m1", "m2", "m3"].map(|text| chat.send("ann", text)).to_vec();
        chat
    }

    fn uid(&self, user: &str) -> String {
        format!("{}-{user}", self.channel.id)
    }

    fn token(&self, user: &str) -> String {
        format!("{TOKEN_PREFIX}{}", self.uid(user))
    }

    fn api(&self, user: &str) -> Api {
        self.node.user_api(&self.uid(user), &self.token(user), WEB)
    }

    fn connect(&self, user: &str) -> Client {
        let login = Login::new(&self.uid(user), Transport::Tcp).token(&self.token(user));
        Client::login(self.node, &login.device("browser", WEB)).unwrap()
    }

    fn send(&self, user: &str, text: &str) -> i64 {
        self.node.api().send(&self.uid(user), &self.channel, text, content(text).as_bytes())
    }

    /// Adds the group to `fields`, unless they name a channel.
    fn body(&self, fields: Value) -> Value {
        with(json!({"channel_id": self.channel.id, "channel_type": 2}), fields)
    }

    fn request(&self, user: &str, path: &str, fields: Value) -> Reply {
        self.api(user).try_post(path, &self.body(fields)).unwrap()
    }

    #[track_caller]
    fn post(&self, user: &str, path: &str, fields: Value) -> Value {
        let reply = self.request(user, path, fields);
        assert_eq!(reply.status, 200, "{path}: {}", reply.text());
        assert_browser_headers(&reply);
        reply.json()
    }

    /// The same request by a backend.
    #[track_caller]
    fn backend(&self, user: &str, path: &str, fields: Value) -> Value {
        let user = json!({"uid": self.uid(user), "login_uid": self.uid(user)});
        let reply = self.node.api().try_post(path, &with(self.body(fields), user)).unwrap();
        assert_eq!(reply.status, 200, "{path}: {}", reply.text());
        reply.json()
    }

    /// An action of the operator on a user.
    fn manage(&self, action: &str, user: &str) {
        let manager = Api::new(self.node.manager());
        let login = json!({"username": "admin", "password": "admin"});
        let token = manager.post("/manager/login", &login)["token"].take();
        let path = format!("/manager/user/{action}?Authorization={}", token.as_str().unwrap());
        manager.post(&path, &json!({"uid": self.uid(user)}));
    }

    /// Everything that the client API can change for the members.
    fn state(&self) -> Vec<Value> {
        let paths = [HISTORY, "/message/extra/sync", "/reaction/sync", "/conversation/sync"];
        let fields = json!({"limit": 100, "msg_count": 1});
        let of = |user| paths.map(|path| self.backend(user, path, fields.clone()));
        let receipt = json!({"message_id": self.ids[2]});
        let receipt = self.node.api().try_post("/message/receipt", &self.body(receipt)).unwrap();
        [&of("ann")[..], &of("bob"), &[receipt.json()]].concat()
    }

    /// Fields that are valid on every route, and name the first message.
    fn valid_fields(&self) -> Value {
        let more =
            json!({"message_ids": [self.ids[0]], "emoji": "+", "message_seq": 1, "msg_count": 1});
        with(edit(self.ids[0], 0, "new"), more)
    }
}

fn with(mut object: Value, mut fields: Value) -> Value {
    object.as_object_mut().unwrap().append(fields.as_object_mut().unwrap());
    object
}

fn content(text: &str) -> String {
    json!({"type": 1, "content": text}).to_string()
}

fn edit(id: i64, version: u64, text: &str) -> Value {
    json!({
        "message_id": id.to_string(), "payload": BASE64_STANDARD.encode(content(text)),
        "request_id": format!("r{version}"), "expected_version": version.to_string(),
        "expected_content_epoch": "0",
    })
}

#[track_caller]
fn assert_browser_headers(reply: &Reply) {
    let headers = ["access-control-allow-origin", "cache-control"].map(|name| reply.header(name));
    assert_eq!(headers, [Some("*"), Some("no-store")], "{}", reply.head);
}

/// Checks an error's format and headers.
#[track_caller]
fn assert_fails(reply: &Reply, (status, code): Failure, context: &str) {
    assert_eq!(reply.status, status, "{context}: {}", reply.text());
    let body = reply.json();
    let is_expected = body["status"] == status && body["code"] == code && body["msg"].is_string();
    assert!(is_expected, "{context}: {body}");
    assert_browser_headers(reply);
}
