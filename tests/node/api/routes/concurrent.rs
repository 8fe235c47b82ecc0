//! Concurrent updates through different nodes do not overwrite each other.

use std::{sync::Barrier, thread};

use jindou_testkit::cluster::Nodes;
use serde_json::{Value, json};

use super::{login, send_request};

#[test]
fn concurrent_updates_all_take_effect() {
    let nodes = Nodes::start(3, &[("WK_AUTH_USERS", "admin:admin-pw:*")]);
    let managers: Vec<String> = nodes.iter().map(|node| node.manager()).collect();
    let token = login(&managers[0], "admin", "admin-pw");
    let get = |path: &str| send_request(&managers[0], &token, "GET", path, b"").unwrap();
    let race = |paths: &[&str], body: Value| {
        let (start, body, token) = (&Barrier::new(paths.len()), &body.to_string(), &token);
        thread::scope(|scope| {
            for (path, manager) in paths.iter().zip(managers.iter().cycle()) {
                scope.spawn(move || {
                    start.wait();
                    let reply =
                        send_request(manager, token, "POST", path, body.as_bytes()).unwrap();
                    assert_eq!(reply.status, 200, "{path}: {}", reply.text());
                });
            }
        });
    };
    for round in 0..20 {
        let body = json!({"channel_id": format!("g{round}"), "channel_type": 2});
        for (paths, value) in [
            (["/manager/channel/ban", "/manager/channel/disband"], 1),
            (["/manager/channel/unban", "/manager/channel/restore"], 0),
        ] {
            race(&paths, body.clone());
            let found =
                get(&format!("/cluster/channels?channel_id=g{round}&channel_type=2")).json();
            let channel = &found["data"][0];
            assert!(channel["ban"] == value && channel["disband"] == value, "{paths:?}: {found}");
        }
    }
    for (path, count) in [("/plugin/bind", 1), ("/plugin/unbind", 0)] {
        race(&[path; 12], json!({"uid": "ann", "plugin_no": "p"}));
        assert_eq!(get("/plugin/bind").json().as_array().unwrap().len(), count);
    }
    race(&["/manager/logout"], json!({}));
    jindou_testkit::eventually("the logout", || {
        (get("/cluster/channels").status == 401).then_some(())
    });
}
