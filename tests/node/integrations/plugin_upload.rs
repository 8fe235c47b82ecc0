//! Plugin upload through the manager (docs/develop/plugins.md#installing), and failure reporting in
//! `/plugins`. Uses the test plugin of [`crate::integrations::plugins`].

use std::fs;

use jindou_testkit::{
    TEST_TIMEOUT, api::Api, cluster::Nodes, eventually, http, http::Reply, node::Node,
};
use serde_json::{Value, json};

/// The size of the largest published plugin.
const SIZE: usize = 63 << 20;
const USERS: &str = "admin:admin:* op:op:[*:r,pluginUninstall:w]";

/// A script, padded to `size`, that starts the test plugin and prints a line every second.
pub(crate) fn plugin_script(size: usize) -> Vec<u8> {
    let program = std::env::current_exe().unwrap();
    let script = format!(
        "#!/bin/sh\n(while :; do echo tick; sleep 1; done) &\nJINDOU_TEST_PLUGIN=$2 exec {} \
         --exact integrations::plugins::test_plugin_main --nocapture\n",
        program.display()
    );
    let mut file = script.into_bytes();
    file.resize(size, b'#');
    file
}

/// Logs in to the manager and returns the token.
fn log_in(node: &Node, name: &str) -> String {
    let login = node.api().post("/manager/login", &json!({"username": name, "password": name}));
    login["token"].as_str().unwrap().to_owned()
}

/// Uploads `file` with `size` as its `Content-Length`.
fn send(node: &Node, target: &str, token: &str, size: usize, file: &[u8]) -> Reply {
    let address = node.api_address();
    let head = format!(
        "POST {target} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\nAuthorization: {token}\r\nContent-Length: {size}\r\n\r\n"
    );
    http::exchange(4 * TEST_TIMEOUT, &address, &[head.as_bytes(), file].concat()).unwrap()
}

/// Waits for a `/plugins` entry that matches the predicate.
fn wait_for(node: &Node, what: &str, predicate: impl Fn(&Value) -> bool) -> Value {
    eventually(what, || {
        let all = node.api().get("/plugins");
        all.as_array()?.iter().find(|plugin| predicate(plugin)).cloned()
    })
}

/// The node's peak resident memory in bytes.
fn peak_memory(node: &Node) -> usize {
    let status = fs::read_to_string(format!("/proc/{}/status", node.pid())).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    line.trim().trim_end_matches(" kB").parse::<usize>().unwrap() << 10
}

#[test]
fn upload_installs_on_all_nodes() {
    let environment = [
        ("WK_AUTH_USERS", USERS),
        ("WK_PLUGIN_UPLOADON", "true"),
        ("WK_PLUGIN_SOCKETPATH", "p.sock"),
        ("WK_CLUSTER_SECRET", "hush"),
    ];
    let nodes = Nodes::start(2, &environment);
    let first = nodes.node(0);
    let admin = log_in(&first, "admin");
    let file = plugin_script(SIZE);
    let before = nodes.iter().map(|node| peak_memory(&node)).collect::<Vec<_>>();
    let reply = send(&first, "/plugin/install?file=test.wkp", &admin, SIZE, &file);
    let body = reply.json();
    assert_eq!(
        (reply.status, &body["nodes"], &body["errors"]),
        (200, &json!([1001, 1002]), &json!([])),
        "{body}"
    );
    for (node, before) in nodes.iter().zip(before) {
        let grown = peak_memory(&node) - before;
        assert!(grown < SIZE, "the upload was buffered: memory grew by {grown} bytes");
        wait_for(&node, "the plugin", |plugin| plugin["no"] == "wk.test" && plugin["status"] == 1);
        assert_eq!(fs::read(node.data().join("plugins/test.wkp")).unwrap(), file);
    }
    let audit = Api::new(first.manager()).get(&format!("/cluster/audit?Authorization={admin}"));
    let action = &audit["data"][0];
    assert_eq!(
        (&action["act"], &action["target"]),
        (&json!("plugin_install"), &json!("plugin test.wkp"))
    );
    let digest = body["sha256"].as_str().unwrap();
    assert!(action["detail"].as_str().unwrap().ends_with(digest), "{action}");
}

#[test]
fn invalid_upload_is_rejected_and_discarded() {
    let node = Node::start_with(&[("WK_AUTH_USERS", USERS), ("WK_PLUGIN_UPLOADON", "true")]);
    let (admin, op) = (log_in(&node, "admin"), log_in(&node, "op"));
    let script = b"#!/bin/sh\n";
    let rejected = |target: &str, token: &str, size: usize, file: &[u8]| {
        let reply = send(&node, target, token, size, file);
        (reply.status, reply.json()["msg"].as_str().unwrap().to_owned())
    };
    let good = "/plugin/install?file=a.wkp";
    for token in ["", &op] {
        assert_eq!(rejected(good, token, 10, script).0, 403);
    }
    for name in ["a.exe", "../a.wkp", "a%2Fb.wkp", ""] {
        let (status, reason) =
            rejected(&format!("/plugin/install?file={name}"), &admin, 10, script);
        assert!(status == 400 && reason.contains("ends in .wkp"), "{name}: {reason}");
    }
    // Rejected from the headers alone, without waiting for the body.
    assert_eq!(rejected(good, &admin, 300 << 20, b"").1, "plugin exceeds the 256 MiB limit");
    assert_eq!(rejected(good, &admin, 3, b"MZ\0").1, "not an executable for this machine");
    let dir = fs::read_dir(node.data().join("plugins")).unwrap();
    let files: Vec<_> = dir.map(|file| file.unwrap().file_name()).collect();
    assert!(files.iter().all(|name| name == "plugindata"), "{files:?}");
    let closed = Node::start_with(&[("WK_AUTH_USERS", USERS)]);
    let reply = send(&closed, good, &log_in(&closed, "admin"), 10, script);
    assert!(
        reply.status == 400 && reply.text().contains("plugin.uploadOn is false"),
        "{}",
        reply.text()
    );
}

#[test]
fn status_shows_last_error_and_start_time() {
    let mut node = Node::prepare(&[("WK_PLUGIN_SOCKETPATH", "p.sock")]);
    node.launch();
    node.wait_ready();
    let dir = node.data().join("plugins");
    fs::write(dir.join("bad.wkp"), "#!/bin/sh\necho 'no key' >&2\nexit 3\n").unwrap();
    fs::write(dir.join("none.wkp"), "#!/no/such/program\n").unwrap();
    let bad =
        wait_for(&node, "the exit", |plugin| plugin["no"] == "bad.wkp" && plugin["restarts"] != 0);
    assert_eq!(
        (&bad["status"], &bad["last_error"]),
        (&json!(3), &json!("process exited: exit status: 3; no key"))
    );
    let none = wait_for(&node, "the start failure", |plugin| plugin["no"] == "none.wkp");
    assert!(none["last_error"].as_str().unwrap().starts_with("failed to start: "), "{none}");
    node.api().post("/plugin/uninstall", &json!({"plugin_no": "none.wkp"}));
    assert!(!dir.join("none.wkp").exists());
    fs::write(dir.join("test.wkp"), plugin_script(1_000)).unwrap();
    let runs = |plugin: &Value| plugin["no"] == "wk.test" && plugin["status"] == 1;
    let first = wait_for(&node, "the plugin", runs)["started_at"].clone();
    assert!(first.is_string());
    node.api().post("/plugin/restart", &json!({"plugin_no": "wk.test"}));
    wait_for(&node, "another start", |plugin| {
        runs(plugin) && plugin["started_at"].is_string() && plugin["started_at"] != first
    });
}
