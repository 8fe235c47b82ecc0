//! A throttled channel as seen through the API, metrics and the manager. Blocking fsync keeps the
//! channel's window full.

use std::{fs, sync::mpsc, thread};

use jindou_testkit::{TEST_TIMEOUT, api::Api, http, node::Node};

use crate::shim;

#[test]
fn throttled_channel_returns_429_and_is_reported() {
    let mut node = Node::prepare(&[("WK_DRIVER", "epoll"), ("WK_SHARDS", "1")]);
    let hold = node.dir().join("hold");
    node.set("LD_PRELOAD", shim::library("hold").to_str().unwrap());
    node.set("JINDOU_SHIM_HOLD", hold.to_str().unwrap());
    node.set("WK_LIMITS_QUEUEMEMORYMAX", "1GiB");
    node.launch();
    node.wait_ready();
    let manager = node.manager_api();
    let members: Vec<String> = (0..2_000).map(|n| format!("u{n}")).collect();
    let room = node.api().group("room", &members.iter().map(String::as_str).collect::<Vec<_>>());

    // Either message fills the window of a group of this size.
    fs::write(&hold, "").unwrap();
    let (sender, replies) = mpsc::channel();
    for number in ["a", "b"] {
        let message = Api::message("u0", &room, number, &vec![b'x'; 200 << 10]);
        let (api, sender) = (node.api(), sender.clone());
        thread::spawn(move || sender.send(api.try_post("/message/send", &message).unwrap()));
    }
    let rejected = replies.recv_timeout(TEST_TIMEOUT).unwrap();
    fs::remove_file(&hold).unwrap();
    assert_eq!((rejected.status, rejected.retry_after.as_deref()), (429, Some("1")));

    let overview = manager.get("/manager/overview");
    assert_eq!(overview["throttled"][0]["channel_id"], "room");
    let metrics = http::request(&node.manager(), "GET", "/metrics", b"").unwrap().text();
    for series in [
        r#"jindou_flow_rejected_total{by="channel"} 1"#,
        r#"jindou_flow_sends_delayed_total{shard="0"} 1"#,
        r#"jindou_queue_limit_bytes{queue="sends",shard="0"} 67108864"#,
        r#"jindou_shard_turn_seconds_bucket{shard="0",le="0.02"}"#,
    ] {
        assert!(metrics.contains(series), "{series}\n{metrics}");
    }
    assert_eq!(replies.recv_timeout(TEST_TIMEOUT).unwrap().status, 200);
    assert_eq!(node.api().history("u0", &room).len(), 1);
}
