//! Plugin installation, configuration, replacement and removal.

use std::fs;

use serde_json::json;

use super::{NO, heard, install, is_there, program, start, wait_for};
use crate::support::{PATIENCE, eventually, http};

#[test]
fn a_plugin_is_started_set_called_and_uninstalled() {
    let node = start();
    assert_eq!(node.api().get("/plugins"), json!([]));
    let path = install(&node);
    let plugin = wait_for(&node, "the plugin", is_there);
    assert_eq!((&plugin["restarts"], &plugin["version"]), (&json!(0), &json!("1")));
    let set = json!({"node_id": 1001, "config": {"greeting": "hi", "key": "hush"}});
    node.api().post("/pluginconfig/wk.test", &set);
    let plugin = wait_for(&node, "the plugin", is_there);
    assert_eq!(plugin["config"], json!({"greeting": "hi", "key": "******"}));
    let (address, target) = (node.api_address(), "/plugins/wk.test/a/b?q=1&q=2");
    let reply = eventually("the new settings", || {
        let request = format!(
            "PUT {target} HTTP/1.1\r\nHost: x\r\nX-Im-Key: k\r\nContent-Length: 1\r\nConnection: close\r\n\r\nx"
        );
        let reply = http::exchange(PATIENCE, &address, request.as_bytes()).unwrap();
        (reply.json()["config"]["key"] == "hush").then_some(reply)
    });
    let said = reply.json();
    assert_eq!(
        (reply.status, &said["method"], &said["path"]),
        (201, &json!("PUT"), &json!("/a/b"))
    );
    assert_eq!((&said["q"], &said["key"], &said["body"]), (&json!("1"), &json!("k"), &json!("x")));
    let logs = node.api().get("/pluginlogs/wk.test?limit=50");
    let entries = logs["entries"].as_array().unwrap();
    assert!(entries.iter().any(|entry| entry["message"] == "it runs"), "{logs}");
    node.api().post("/plugin/uninstall", &json!({"plugin_no": NO}));
    assert_eq!((node.api().get("/plugins"), path.exists()), (json!([]), false));
}

#[test]
fn files_that_cannot_serve_are_told_with_the_reason() {
    let node = start();
    let first = install(&node);
    assert_eq!(wait_for(&node, "the plugin", is_there)["name"], "test.wkp");
    let folder = node.data().join("plugins");
    fs::copy(&first, folder.join("copy.wkp")).unwrap();
    fs::write(folder.join("silent.wkp"), "#!/bin/sh\nexec sleep 1000\n").unwrap();
    for (file, why) in
        [("copy.wkp", "test.wkp has this number"), ("silent.wkp", "has not said what it is")]
    {
        eventually(why, || {
            let all = node.api().get("/plugins");
            let plugin = all.as_array()?.iter().find(|plugin| plugin["no"] == file)?;
            plugin["last_error"].as_str()?.contains(why).then_some(())
        });
    }
    wait_for(&node, "the plugin", |plugin| is_there(plugin) && plugin["restarts"] == 0);
    fs::remove_file(first).unwrap();
    wait_for(&node, "the copy", |plugin| is_there(plugin) && plugin["name"] == "copy.wkp");
}

#[test]
fn a_file_that_follows_another_begins_anew_and_hears_of_all_messages() {
    let node = start();
    let first = install(&node);
    wait_for(&node, "the plugin", is_there);
    let group = node.api().group("g", &["ann"]);
    let next = fs::read_to_string(&first).unwrap().replace("exec", "JINDOU_TEST_STAYS=1 exec");
    fs::write(node.data().join("plugins/next.wkp"), next).unwrap();
    let says_it_stays = |no: &str| {
        let path = format!("/pluginlogs/{no}?limit=500");
        let logs = http::request(&node.api_address(), "GET", &path, b"").unwrap().json();
        let entries = logs["entries"].as_array().cloned().unwrap_or_default();
        entries.iter().any(|entry| entry["message"] == program::STAYS)
    };
    eventually("the duplicate plugin to be rejected", || says_it_stays("next.wkp").then_some(()));
    fs::remove_file(first).unwrap();
    // A slow machine may miss the interval between the two plugins.
    wait_for(&node, "the first to be gone", |plugin| {
        !is_there(plugin) || plugin["name"] == "next.wkp"
    });
    node.api().send("ann", &group, "meanwhile", b"meanwhile");
    wait_for(&node, "the next", |plugin| is_there(plugin) && plugin["name"] == "next.wkp");
    assert!(!says_it_stays(NO));
    eventually("the message", || (heard(&node) == ["g 1 ann meanwhile"]).then_some(()));
}
