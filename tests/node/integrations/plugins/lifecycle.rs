//! Plugin installation, configuration, replacement and removal.

use std::fs;

use jindou_testkit::{TEST_TIMEOUT, eventually, http};
use serde_json::json;

use super::{NO, install, is_running, recorded_messages, sandbox, start, test_plugin, wait_for};

#[test]
fn install_configure_request_and_uninstall() {
    let node = start();
    assert_eq!(node.api().get("/plugins"), json!([]));
    let path = install(&node);
    let plugin = wait_for(&node, "the plugin", is_running);
    assert_eq!((&plugin["restarts"], &plugin["version"]), (&json!(0), &json!("1")));
    let set = json!({"node_id": 1001, "config": {"greeting": "hi", "key": "hush"}});
    node.api().post("/pluginconfig/wk.test", &set);
    let plugin = wait_for(&node, "the plugin", is_running);
    assert_eq!(plugin["config"], json!({"greeting": "hi", "key": "******"}));
    let (address, target) = (node.api_address(), "/plugins/wk.test/a/b?q=1&q=2");
    let reply = eventually("the new settings", || {
        let request = format!(
            "PUT {target} HTTP/1.1\r\nHost: x\r\nX-Im-Key: 键\r\nContent-Length: 1\r\nConnection: close\r\n\r\nx"
        );
        let reply = http::exchange(TEST_TIMEOUT, &address, request.as_bytes()).unwrap();
        (reply.json()["config"]["key"] == "hush").then_some(reply)
    });
    let response = reply.json();
    assert_eq!(
        (reply.status, &response["method"], &response["path"]),
        (201, &json!("PUT"), &json!("/a/b"))
    );
    assert_eq!(
        (&response["q"], &response["key"], &response["body"]),
        (&json!("1"), &json!("键"), &json!("x"))
    );
    assert_eq!(reply.header("x-from"), Some("插件"));
    let logs = node.api().get("/pluginlogs/wk.test?limit=50");
    let entries = logs["entries"].as_array().unwrap();
    assert!(entries.iter().any(|entry| entry["message"] == "it runs"), "{logs}");
    node.api().post("/plugin/uninstall", &json!({"plugin_no": NO}));
    assert_eq!((node.api().get("/plugins"), path.exists()), (json!([]), false));
}

#[test]
fn unusable_plugins_report_reason() {
    let mut node = start();
    let first = install(&node);
    assert_eq!(wait_for(&node, "the plugin", is_running)["name"], "test.wkp");
    let dir = node.data().join("plugins");
    fs::copy(&first, dir.join("copy.wkp")).unwrap();
    fs::write(dir.join("silent.wkp"), "#!/bin/sh\necho $$ >silent.pid\nexec sleep 1000\n").unwrap();
    for (file, reason) in [
        ("copy.wkp", "test.wkp has the same plugin ID"),
        ("silent.wkp", "running but not registered"),
    ] {
        eventually(reason, || {
            let all = node.api().get("/plugins");
            let plugin = all.as_array()?.iter().find(|plugin| plugin["no"] == file)?;
            plugin["last_error"].as_str()?.contains(reason).then_some(())
        });
    }
    wait_for(&node, "the plugin", |plugin| is_running(plugin) && plugin["restarts"] == 0);
    fs::remove_file(first).unwrap();
    wait_for(&node, "the copy", |plugin| is_running(plugin) && plugin["name"] == "copy.wkp");

    // A plugin that never connects cannot notice that its node was killed, but a clean stop ends it.
    let cwd = format!("/proc/{}/cwd", fs::read_to_string(dir.join("silent.pid")).unwrap().trim());
    assert!(node.terminate().0.success());
    eventually("the silent plugin to exit", || fs::read_link(&cwd).err());
}

#[test]
fn replacement_restarts_and_receives_all_messages() {
    let node = start();
    let first = install(&node);
    wait_for(&node, "the plugin", is_running);
    let group = node.api().group("g", &["ann"]);
    let next = fs::read_to_string(&first).unwrap().replace("exec", "JINDOU_TEST_STAYS=1 exec");
    fs::write(node.data().join("plugins/next.wkp"), next).unwrap();
    let logged_retry = |no: &str| {
        let path = format!("/pluginlogs/{no}?limit=500");
        let logs = http::request(&node.api_address(), "GET", &path, b"").unwrap().json();
        let entries = logs["entries"].as_array().cloned().unwrap_or_default();
        entries.iter().any(|entry| entry["message"] == test_plugin::RETRYING)
    };
    eventually("the duplicate plugin to be rejected", || logged_retry("next.wkp").then_some(()));
    // During the handover, the status may combine the new name with the old connection.
    let pid = || fs::read_to_string(sandbox(&node).join("pid")).ok().filter(|pid| !pid.is_empty());
    let first_pid = eventually("the first plugin's PID", pid);
    fs::remove_file(first).unwrap();
    eventually("the first to exit", || fs::metadata(format!("/proc/{first_pid}")).err());
    node.api().send("ann", &group, "meanwhile", b"meanwhile");
    eventually("the next to register", || pid().filter(|pid| *pid != first_pid));
    wait_for(&node, "the next", |plugin| is_running(plugin) && plugin["name"] == "next.wkp");
    assert!(!logged_retry(NO));
    eventually("the message", || (recorded_messages(&node) == ["g 1 ann meanwhile"]).then_some(()));
}
