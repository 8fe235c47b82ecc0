//! A running node matches its OpenAPI documents.

use std::{collections::BTreeSet, process::Command};

use jindou_model::open_api::{check_response, check_webhook};
use jindou_testkit::{
    TEST_TIMEOUT,
    api::Api,
    client::{Client, Login, Transport},
    eventually,
    external_clients::{npm, repository, run_checked},
    http_receiver::Receiver,
    node::Node,
};
use serde_json::{Value, json};

/// The operations that this test does not see succeed, by prefix. It does not call them, because
/// their examples name other machines or missing things. `jindou-api` validates them with a mock.
const NOT_CALLED: &[&str] = &[
    // They need a plugin.
    "/plugins/",
    "/pluginconfig/",
    "/pluginlogs/",
    "/plugin/install",
    "/plugin/restart",
    "/plugin/uninstall",
    // They need a load tester.
    "/stress/",
    // They need a backup session.
    "/backup/",
    // They need other nodes.
    "POST /cluster/nodes/",
    "POST /cluster/recover",
    "/cluster/slots/{id}/election",
    "/cluster/slots/{id}/migrate",
    // A login may not call it.
    "/manager/link",
    // It is never supported.
    "/cluster/channels/{id}/{type}/migrate",
    // It needs an imported history.
    "POST /migrate/changes ",
];

/// These go first, so that the reads have something to return.
const CREATING: &[&str] = &[
    "/channel/whitelist_add",
    "/message/event",
    "/message/pinned",
    "/message/readed",
    "/message/update",
    "/plugin/bind",
    "/reactions",
    "/room",
];

/// These go last, because other operations fail after them.
const ENDING: &[&str] = &["/channel/delete", "/manager/logout", "/message/offset", "/user/erase"];

#[derive(Clone, Copy, PartialEq)]
enum Phase {
    Create,
    Read,
    Change,
    End,
}

fn phase_of(method: &str, path: &str, operation: &Value) -> Phase {
    let schema = &operation["responses"]["200"]["content"]["application/json"]["schema"];
    match method {
        "POST" if CREATING.contains(&path) => Phase::Create,
        // Other changes remove the user from the group.
        "POST" if ["/channel/typing", "/conversations/settings"].contains(&path) => Phase::Read,
        "POST" if ENDING.contains(&path) => Phase::End,
        "POST" if schema["$ref"] == "#/components/schemas/Status" => Phase::Change,
        _ => Phase::Read,
    }
}

/// The path and query of an operation's example.
fn example_target(template: &str, operation: &Value) -> (String, String) {
    let (mut path, mut query) = (template.to_owned(), Vec::new());
    for parameter in operation["parameters"].as_array().into_iter().flatten() {
        let name = parameter["name"].as_str().unwrap();
        let example = parameter["example"].to_string().replace('"', "");
        if parameter["in"] == "path" {
            path = path.replace(&format!("{{{name}}}"), &example);
        } else {
            query.push(format!("{name}={example}"));
        }
    }
    (path, query.join("&"))
}

/// Calls the examples of a document.
struct Caller {
    document: Value,
    api: Api,
    /// Serves the operations that name another server.
    manager: Option<Api>,
    /// Replaces the examples' message ID.
    message_id: i64,
}

impl Caller {
    /// Returns the operations that failed or differ from their schema.
    fn call(&self, phase: Phase) -> Vec<String> {
        let mut failures = Vec::new();
        for (template, item) in self.document["paths"].as_object().unwrap() {
            for (method, operation) in item.as_object().unwrap() {
                let method = method.to_uppercase();
                let name = format!("{method} {template} ");
                let is_listed = |it: &&str| template.starts_with(it) || name.starts_with(it);
                if phase_of(&method, template, operation) == phase
                    && !NOT_CALLED.iter().any(is_listed)
                {
                    failures.extend(self.call_example(&method, template, operation).err());
                }
            }
        }
        failures
    }

    fn call_example(&self, method: &str, template: &str, operation: &Value) -> Result<(), String> {
        let (path, query) = example_target(template, operation);
        let example = operation["requestBody"]["content"]["application/json"].get("example");
        let body = example.map(Value::to_string).unwrap_or_default();
        let body = body.replace(r#""77""#, &format!(r#""{}""#, self.message_id));
        let manager = self.manager.as_ref().filter(|_| operation["servers"].is_array());
        let api = manager.unwrap_or(&self.api);
        let reply = api.request(method, &format!("{path}?{query}"), body.as_bytes()).unwrap();
        if reply.status >= 400 || operation["responses"][reply.status.to_string()].is_null() {
            return Err(format!("{method} {path} did not succeed: {}", reply.text()));
        }
        check_response(&self.document, (method, &path), reply.status, &reply.body)
    }
}

fn node_with_client_api(environment: &[(&str, &str)]) -> Node {
    let mut node = Node::prepare(environment);
    node.enable_client_api("1");
    node.launch();
    node.wait_ready();
    node
}

#[test]
fn every_example_succeeds_and_matches_its_schema() {
    let node = node_with_client_api(&[
        ("WK_MODE", "debug"),
        ("WK_AUTH_USERS", "admin:admin:* guest:guest:[*:r]"),
        ("WK_CLIENTAPI_RECALLTIME", "15m"),
    ]);
    let api = node.api();
    api.token("u1", "t0k3n", 1, 1);
    let device = Login::new("u1", Transport::Tcp).token("t0k3n").device("d1", 1);
    let _online = Client::login(&node, &device).unwrap();
    let group = api.group("g1", &["u1", "u2"]);
    let text = br#"{"type":1,"content":"hello"}"#;
    let [first, second, _] = ["n1", "n2", "n3"].map(|no| api.send("u1", &group, no, text));
    for (no, field, value) in
        [("c1", "is_stream", json!(1)), ("c2", "header", json!({"sync_once": 1}))]
    {
        let mut message = Api::message("u2", &group, no, text);
        message[field] = value;
        api.post("/message/send", &message);
    }
    let login = api.post("/manager/login", &json!({"username": "admin", "password": "admin"}));
    let bearer = format!("Bearer {}", login["token"].as_str().unwrap());
    // It takes over after the logout.
    let credential = std::fs::read_to_string(node.data().join("data/operator.header")).unwrap();
    let (name, value) = credential.trim_end().split_once(": ").unwrap();
    let backend = Caller {
        document: api.get("/docs/openapi.json"),
        api: api.with_header("Authorization", &bearer).with_header(name, value),
        manager: Some(Api::new(node.manager()).with_header("Authorization", &bearer)),
        message_id: first,
    };
    let client = Caller {
        document: Api::new(node.client_api()).get("/openapi.json"),
        api: node.user_api("u1", "t0k3n", 1),
        manager: None,
        message_id: second,
    };
    eventually("the new cluster's ID", || {
        backend.api.try_post_json("/migrate/keys/read", &json!({"part": 0})).ok()
    });
    let failures = [
        backend.call(Phase::Create),
        client.call(Phase::Create),
        client.call(Phase::Read),
        backend.call(Phase::Read),
        client.call(Phase::Change),
        client.call(Phase::End),
        backend.call(Phase::Change),
        backend.call(Phase::End),
    ];
    assert!(failures.iter().all(Vec::is_empty), "{:#?}", failures.concat());
}

#[test]
fn webhooks_match_their_schemas() {
    let receiver = Receiver::start();
    let node = node_with_client_api(&[
        ("WK_MODE", "debug"),
        ("WK_WEBHOOK_HTTPADDR", &receiver.url()),
        ("WK_WEBHOOK_FOCUSEVENTS", "msg.notify msg.changed msg.offline user.onlinestatus"),
        ("WK_WEBHOOK_UNREADON", "true"),
        ("WK_CHANNEL_SUBSCRIBERCOMPRESSOFCOUNT", "1"),
    ]);
    let api = node.api();
    let document = api.get("/docs/openapi.json");
    api.token("u1", "t0k3n", 1, 1);
    let device = Login::new("u1", Transport::Tcp).token("t0k3n").device("d1", 1);
    let _online = Client::login(&node, &device).unwrap();
    let id = api.send("u1", &api.group("g1", &["u1", "u2"]), "n1", b"plain");
    api.send("u1", &api.group("g2", &["u1", "u2", "u3"]), "n2", b"compressed");
    let pin = json!({"channel_id": "g1", "channel_type": 2, "message_id": id, "is_pinned": 1});
    api.post("/message/pinned", &pin);

    // Every event, and the optional fields of msg.offline.
    let events = document["x-webhooks"].as_object().unwrap().keys().map(String::as_str);
    let mut missing = BTreeSet::from_iter(events.chain(["compress_to_uids", "unread"]));
    receiver.requests().follow(TEST_TIMEOUT, |request| {
        assert_eq!(
            check_webhook(&document, &request.event, &request.body),
            Ok(()),
            "{}",
            request.text
        );
        missing.retain(|name| *name != request.event && request.body.get(name).is_none());
        missing.is_empty().then_some(())
    });
    assert!(missing.is_empty(), "{missing:?}");
}

#[test]
fn npm_generated_typescript_client_reads_history() {
    let files = ["package.json", "package-lock.json", ".npmrc", "tsconfig.json", "history.ts"];
    let dir = npm("sdk-typescript", &repository("tests/sdk/typescript"), &files);
    let node = node_with_client_api(&[]);
    let api = node.api();
    api.token("ann", "ann-token", 1, 1);
    let team = api.group("team", &["ann", "bob"]);
    api.group("board", &["bob"]);
    for text in ["first", "second"] {
        api.send("bob", &team, text, text.as_bytes());
    }
    run_checked(
        Command::new("npm")
            .arg("test")
            .current_dir(dir)
            .env("JINDOU_DOCUMENT", repository("docs/reference/openapi-client.json"))
            .env("JINDOU_CLIENT_API", format!("http://{}", node.client_api())),
    );
}
