//! Plugins run as separate processes, use v2.2.5's protocol and cannot disrupt the node
//! (docs/develop/plugins.md).
//!
//! The test binary doubles as the plugin: a script in the plugin directory runs
//! [`test_plugin_main`].

mod failures;
mod host_api;
mod lifecycle;
mod moderation;
mod test_plugin;

use std::{collections::BTreeSet, fs, path::PathBuf};

use jindou_testkit::{
    client::{Channel, Client, Transport},
    eventually, http,
    node::Node,
};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde_json::Value;

use crate::integrations::webhooks::metrics;

const NO: &str = "wk.test";
/// The SENDACK reason for a temporary failure.
const BUSY: u8 = 15;

/// The test plugin's entry point. Does nothing in a normal test run.
#[test]
fn test_plugin_main() {
    if let Ok(socket) = std::env::var("JINDOU_TEST_PLUGIN") {
        let methods = std::env::var("JINDOU_TEST_METHODS");
        test_plugin::run(&socket, methods.as_deref().unwrap_or(ALL));
    }
}

const ALL: &str = "Send,Route,PersistAfter,Receive";

/// Installs the plugin by writing it to the node's plugin directory.
fn install(node: &Node) -> PathBuf {
    install_with(node, ALL)
}

/// Installs the plugin with only these methods.
fn install_with(node: &Node, methods: &str) -> PathBuf {
    let path = node.data().join("plugins/test.wkp");
    fs::write(&path, script(methods)).unwrap();
    path
}

/// The content of the plugin file.
fn script(methods: &str) -> String {
    let program = std::env::current_exe().unwrap();
    format!(
        "#!/bin/sh\nJINDOU_TEST_METHODS={methods} JINDOU_TEST_PLUGIN=$2 exec {} --exact \
         integrations::plugins::test_plugin_main --nocapture\n",
        program.display()
    )
}

/// Waits until the plugin's `/plugins` entry matches the predicate.
fn wait_for(node: &Node, what: &str, predicate: impl Fn(&Value) -> bool) -> Value {
    eventually(what, || {
        let all = node.api().get("/plugins");
        all.as_array()?.iter().find(|plugin| plugin["no"] == NO && predicate(plugin)).cloned()
    })
}

fn is_running(plugin: &Value) -> bool {
    plugin["status"] == 1
}

/// Starts a node with a private plugin socket.
fn start() -> Node {
    start_with(&[("WK_AUTH_USERS", "op:secret:*")])
}

/// Starts a node and installs the plugin with these methods.
fn start_with_plugin(methods: &str) -> Node {
    let node = start();
    install_with(&node, methods);
    wait_for(&node, "the plugin", is_running);
    node
}

fn start_with(settings: &[(&str, &str)]) -> Node {
    let mut node = Node::prepare(&[("WK_PLUGIN_STARTTIMEOUT", "20s")]);
    settings.iter().for_each(|(name, value)| node.set(name, value));
    let socket = node.data().join("p.sock");
    node.set("WK_PLUGIN_SOCKETPATH", socket.to_str().unwrap());
    node.launch();
    node.wait_ready();
    node
}

/// Sends an HTTP request to the plugin.
fn request_plugin(node: &Node, path: &str) -> http::Reply {
    http::request(&node.api_address(), "GET", &format!("/plugins/{NO}{path}"), b"").unwrap()
}

/// Waits until the plugin moderates sends, by which time all shards know its methods.
fn wait_for_verdicts(node: &Node) {
    let (mut zoe, group) = (Client::connect(node, "zoe", Transport::Tcp), Channel::group("zoes"));
    node.api().group("zoes", &["zoe"]);
    eventually("a verdict", || {
        let client_seq = zoe.send(&group, "no", b"no").unwrap();
        (zoe.ack(client_seq).reason == 77).then_some(())
    });
}

fn sandbox(node: &Node) -> PathBuf {
    node.data().join("plugins/plugindata").join(NO)
}

/// The messages that the plugin has recorded, without duplicates.
fn recorded_messages(node: &Node) -> Vec<String> {
    let received = fs::read_to_string(sandbox(node).join("heard")).unwrap_or_default();
    let mut seen = BTreeSet::new();
    received.lines().filter(|line| seen.insert(*line)).map(str::to_owned).collect()
}

fn pid_of_plugin(node: &Node) -> i32 {
    fs::read_to_string(sandbox(node).join("pid")).unwrap().parse().unwrap()
}

/// Sends SIGKILL to the plugin.
fn kill_plugin(node: &Node) {
    kill(Pid::from_raw(pid_of_plugin(node)), Signal::SIGKILL).unwrap();
}

fn niceness_of_plugin(node: &Node) -> i32 {
    let stat = fs::read_to_string(format!("/proc/{}/stat", pid_of_plugin(node))).unwrap();
    // The 19th field; the second may hold anything.
    let (_, fields) = stat.rsplit_once(") ").unwrap();
    fields.split(' ').nth(16).unwrap().parse().unwrap()
}

fn metric(node: &Node, name: &str) -> u64 {
    let metrics = metrics(node);
    let line = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line.unwrap().parse().unwrap()
}
