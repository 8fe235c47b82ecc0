//! A live source whose second node has more than the leader, as after the leader was emptied.

use std::sync::Arc;

use serde_json::{Value, json};

use super::{Fault, Source, assert_has, replay, run, target};

/// Serves every node's first and last messages: `ends` for "g", and none for other channels.
fn node_with(ends: Value) -> Source {
    let page = json!([{"channel_id": "g", "channel_type": 2, "messages": ends}]);
    Source::start(Arc::new(move |_, _| format!("200 {page}")))
}

#[test]
fn follower_may_lag_but_not_differ() {
    let (source, node) = (replay(), target());
    let (info, first) = (
        source.api().get("/cluster/info"),
        json!({"message_seq": 1, "message_id": 5, "header": {"red_dot": 0, "sync_once": 0},
        "setting": 0, "client_msg_no": "", "from_uid": "", "expire": 0, "timestamp": 0}),
    );
    let log =
        |id: &str| json!({"applied": 1, "logs": [{"id": id, "index": 1, "cmd": "", "data": ""}]});
    let message = |seq: u64| json!([{"message_seq": seq, "message_id": 7}]);
    for (entry_id, ends, error) in [
        ("other", Value::Null, "node 2 has log entry 1:1"),
        ("same", message(1), r#"node 2 has message 1 of channel "g""#),
        ("same", message(4), r#"node 2 has message 4 of channel "g""#),
        ("same", json!([first]), ""),
    ] {
        let (mut info, first) = (info.clone(), first.clone());
        info["nodes"][0]["apiServerAddr"] = node_with(Value::Null).address.into();
        let follower = json!({"id": 2, "online": true, "apiServerAddr": node_with(ends).address});
        info["nodes"].as_array_mut().unwrap().extend([follower, json!({"id": 3})]);
        info["slots"][1]["replicas"] = json!([1001, 2, 3]);
        source.set_faults(move |request| {
            let has = |part| request.contains(part);
            let body = match () {
                () if has("/cluster/info") => info.clone(),
                () if has("logs?node_id=2&") => log(entry_id),
                () if has("slot=1&next=2&limit=1 ") => log("same"),
                () if has("/nodes/2/") || has("node_id=2&") => json!({"more": 0, "data": []}),
                () if has(r#""channel_id":"g","channel_type":2,"limit":1,"#) => {
                    json!({"messages": [first]})
                }
                () => return None,
            };
            Some(Fault::Replaced(format!("200 {body}")))
        });
        if error.is_empty() {
            assert_has(&run(&source, &node, &[], 0), &["node 3 is offline"]);
        } else {
            assert_has(&run(&source, &node, &[], 1), &[error, "--from-dir"]);
            assert!(node.api().post("/migrate/checkpoint/read", &json!({})).is_null());
        }
    }
}
