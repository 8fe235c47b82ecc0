//! A node without `managerToken`: outsiders, local operators, guests and login links.

use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    process::{Command, Output},
};

use jindou_testkit::{api::Api, cluster::TestCluster, eventually, http, node::Node, server_binary};
use serde_json::{Value, json};

const RETENTION: &str = "/cluster/retention";

/// Runs a command line without the node's settings.
fn shell(line: &str) -> Output {
    Command::new("sh").args(["-c", line]).env_clear().env("HOME", "/nonexistent").output().unwrap()
}

fn session(node: &Node, credentials: &Value) -> Api {
    let manager = Api::new(node.manager());
    let login = eventually("a login", || manager.try_post_json("/manager/login", credentials).ok());
    manager.with_header("Authorization", login["token"].as_str().unwrap())
}

#[test]
fn outsiders_change_nothing_and_are_told_the_remedy() {
    let node = Node::start_with(&[("WK_EXTERNAL_APIURL", "https://im.example.com")]);
    let channel = json!({"channel_id": "g", "channel_type": 2, "subscribers": ["eve"]});
    for (header, value, remedy) in [
        ("X-Forwarded-For", "198.51.100.9", "managerToken"),
        ("Origin", "https://evil.example", "corsOrigins"),
        ("Origin", "null", "corsOrigins"),
    ] {
        let outsider = node.api().with_header(header, value);
        let reply = outsider.try_post("/channel", &channel).unwrap();
        assert!(reply.status == 403 && reply.text().contains(remedy), "{value}: {reply:?}");
        outsider.get("/health");
    }
    assert_eq!(node.api().get("/cluster/channels?channel_id=g&channel_type=2")["data"], json!([]));
    let get = |host: &str| {
        let request = format!("GET /connz HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
        http::exchange(jindou_testkit::TEST_TIMEOUT, &node.api_address(), request.as_bytes())
            .unwrap()
    };
    let rebound = get("evil.example:5001");
    assert!(rebound.status == 403 && rebound.text().contains("external.apiUrl"), "{rebound:?}");
    assert_eq!(get("im.example.com").status, 200);
}

#[test]
fn administration_needs_the_credential_of_the_current_start() {
    let mut node = Node::start();
    let (file, body) = (node.data().join("data/operator.header"), br#"{"max_count":5}"#);
    // This process has the node's user, like a forwarder that runs as root.
    let reply = http::request(&node.api_address(), "POST", RETENTION, body).unwrap();
    assert_eq!((reply.status, reply.header("x-wk-operator-file")), (403, file.to_str()));
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    let line = fs::read_to_string(&file).unwrap();
    let (name, value) = line.trim_end().split_once(": ").unwrap();
    let operator = node.api().with_header(name, value);
    operator.post(RETENTION, &json!({"max_count": 5}));

    node.terminate();
    node.restart();
    assert_eq!(operator.request("POST", RETENTION, body).unwrap().status, 403);
    let port = node.api_address().replace("127.0.0.1", "");
    let binary = server_binary();
    // The restart may have interrupted the bootstrap, which then ends after the node is ready.
    let resume = eventually("the end of the bootstrap", || {
        let output =
            shell(&format!("{} cluster resume 1001 --server localhost{port}", binary.display()));
        (!String::from_utf8_lossy(&output.stderr).contains("is bootstrapping")).then_some(output)
    });
    assert!(resume.status.success(), "{resume:?}");
    assert!(!node.log().contains(value));
}

#[test]
fn printed_command_opens_the_message_list_on_every_node_under_a_hold() {
    let mut cluster = TestCluster::prepare(2, &[("WK_CLUSTER_UPGRADEHOLD", "true")]);
    cluster.bootstrap();
    let api = cluster[0].api();
    api.send("ann", &api.group("g", &["ann"]), "n1", b"hi");
    let command = eventually("the command in the log", || {
        let log = cluster[0].log();
        let line = log.lines().find(|line| line.contains(" manager login"))?;
        let start = line.find(server_binary().canonicalize().unwrap().to_str().unwrap()).unwrap();
        Some(line[start..].split('"').next().unwrap().to_owned())
    });
    let output = shell(&command);
    assert!(output.status.success(), "{command}: {output:?}");
    let url = String::from_utf8(output.stdout).unwrap();
    let prefix = format!("http://{}/web/#login=", cluster[0].manager());
    let link = url.trim_end().strip_prefix(&prefix).unwrap();
    for node in cluster.iter() {
        let manager = session(node, &json!({"link": link}));
        let messages = manager.get("/cluster/messages?channel_id=g&channel_type=2");
        assert_eq!(messages["data"][0]["payload"], "aGk=");
        manager.post("/manager/logout", &json!({}));
        eventually("the logout", || {
            (manager.request("GET", "/connz", b"").unwrap().status == 401).then_some(())
        });
        assert!(!node.log().contains(link));
    }
}

#[test]
fn guest_sees_nothing_about_users() {
    let mut cluster = TestCluster::prepare(2, &[("WK_MODE", "debug")]);
    cluster.bootstrap();
    let (api, admin) = (cluster[1].api(), cluster[1].manager_api());
    api.token("ann-4711", "token-4711", 0, 0);
    let channel = api.group("board-4711", &["ann-4711"]);
    admin.post("/manager/user/mute", &json!({"uid": "bob-4711"}));
    assert_eq!(
        api.try_post("/message/send", &json!({"from_uid": "eve-4711"})).unwrap().status,
        400
    );
    eventually("a busy channel, an admin action and a warning", || {
        api.send("ann-4711", &channel, "", b"salary-4711");
        let overview = admin.get("/manager/overview");
        let names = |list| overview[list].to_string().contains("-4711");
        ["hot", "changes", "failures"].into_iter().all(names).then_some(())
    });

    let guest = session(&cluster[0], &json!({"username": "guest", "password": "guest"}));
    let document = api.get("/docs/openapi.json");
    let mut listed = 0;
    for (path, operations) in document["paths"].as_object().unwrap() {
        let Some(operation) = operations.get("get") else { continue };
        let target = path.replace("{id}", "1").replace(['{', '}'], "");
        let query = format!("?node_id={}&ids=1&show=conn", cluster.id(1));
        let reply = guest.request("GET", &(target + &query), b"").unwrap();
        assert!(!reply.text().contains("-4711"), "{path}: {}", reply.text());
        match (operation["x-guest"] == true, reply.status) {
            (true, 200 | 301) => listed += 1,
            (false, 403) => assert!(reply.text().contains("jindou manager login"), "{path}"),
            // The manager port lacks the route.
            (_, 404) => {}
            (_, status) => panic!("{path}: {status} {}", reply.text()),
        }
    }
    assert!(listed >= 19, "{listed}");
}
