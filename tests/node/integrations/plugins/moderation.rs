//! A `Send` plugin that is not running is awaited, and then subject to `hooks.openFor`.

use std::{
    fs,
    io::{BufRead as _, BufReader, Write as _},
    net::TcpListener,
    thread,
};

use jindou_testkit::{
    client::{Channel, Client, SUCCESS, Transport},
    eventually,
    node::Node,
};
use serde_json::json;

use super::{BUSY, NO, install, is_running, metric, pid_of_plugin, script, start_with, wait_for};

/// The test plugin's reason for rejecting the message "no".
const REJECTED: u8 = 77;

/// Sends "no" to a person over TCP and to a group over JSON-RPC, and returns the reasons.
fn reasons(node: &Node) -> [u8; 2] {
    let group = node.api().group("g", &["eve"]);
    let sends = [("ann", Transport::Tcp, Channel::person("bob")), ("eve", Transport::Json, group)];
    sends.map(|(uid, transport, channel)| {
        let mut client = Client::connect(node, uid, transport);
        let client_seq = client.send(&channel, "no", b"no").unwrap();
        client.ack(client_seq).reason
    })
}

/// Serves one download of the plugin and returns its URL.
fn serve_plugin() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/test.wkp", listener.local_addr().unwrap());
    thread::spawn(move || {
        let (mut socket, _) = listener.accept().unwrap();
        BufReader::new(&socket).lines().find(|line| line.as_ref().unwrap().is_empty());
        let file = script("Send");
        write!(socket, "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{file}", file.len()).unwrap();
    });
    url
}

#[test]
fn messages_wait_during_download_upgrade_and_restart() {
    let mut node = start_with(&[
        ("WK_PLUGIN_INSTALL", &serve_plugin()),
        ("WK_PLUGIN_REQUIRED", NO),
        ("WK_PLUGIN_TIMEOUT", "20s"),
        ("WK_HOOKS_OPENFOR", "1"),
        ("WK_SHARDS", "3"),
    ]);
    assert_eq!(reasons(&node), [REJECTED; 2]);
    let old = format!("/proc/{}", pid_of_plugin(&node));
    install(&node);
    eventually("the old version to exit", || {
        let has_exited = !fs::exists(&old).unwrap();
        assert_eq!(reasons(&node), [REJECTED; 2]);
        has_exited.then_some(())
    });
    node.kill();
    node.restart();
    assert_eq!(reasons(&node), [REJECTED; 2]);
}

#[test]
fn stalled_download_does_not_block_messages() {
    let stalled = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/search.wkp", stalled.local_addr().unwrap());
    let node = start_with(&[("WK_PLUGIN_INSTALL", &url), ("WK_PLUGIN_STARTTIMEOUT", "10ms")]);
    assert_eq!(reasons(&node), [SUCCESS; 2]);
}

#[test]
fn broken_plugin_follows_policy_until_uninstalled() {
    let mut node = start_with(&[("WK_PLUGIN_STARTTIMEOUT", "10ms"), ("WK_HOOKS_OPENFOR", "1")]);
    let file = install(&node);
    wait_for(&node, "the plugin", is_running);
    node.kill();
    fs::write(file, "#!/bin/sh\nexit 1\n").unwrap();
    node.restart();
    assert_eq!(reasons(&node), [SUCCESS, BUSY]);
    for verdict in ["none_passed", "none_refused"] {
        assert_eq!(
            metric(&node, &format!("jindou_hook_verdicts_total{{verdict=\"{verdict}\"}}")),
            1
        );
    }
    eventually("a warning", || node.log().contains("message bypassed moderation").then_some(()));
    node.api().post("/plugin/uninstall", &json!({"plugin_no": NO}));
    assert_eq!(reasons(&node), [SUCCESS; 2]);
}

#[test]
fn plugin_that_fails_its_first_start_fails_closed_until_removed() {
    let mut node = start_with(&[("WK_PLUGIN_STARTTIMEOUT", "10ms")]);
    node.kill();
    let file = install(&node);
    fs::write(&file, "#!/bin/sh\nexit 1\n").unwrap();
    node.restart();
    eventually("the plugin to fail", || node.log().contains("plugin failed").then_some(()));
    assert_eq!(reasons(&node), [BUSY; 2]);
    fs::remove_file(file).unwrap();
    eventually("messages to pass", || (reasons(&node) == [SUCCESS; 2]).then_some(()));
}

#[test]
fn missing_required_plugin_or_failed_host_fails_closed() {
    let mut node = start_with(&[("WK_PLUGIN_STARTTIMEOUT", "10ms"), ("WK_PLUGIN_REQUIRED", NO)]);
    assert_eq!(reasons(&node), [BUSY; 2]);
    node.kill();
    node.set("WK_PLUGIN_REQUIRED", "");
    fs::write(install(&node).with_file_name("plugins.json"), "corrupt").unwrap();
    node.restart();
    assert_eq!(reasons(&node), [BUSY; 2]);
}
