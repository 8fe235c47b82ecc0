//! Every node returns the same search results and cursors, also after one stops.

use jindou_testkit::{api::Api, cluster::TestCluster, eventually};
use serde_json::{Value, json};

use crate::FEW_GROUPS;

/// Retries during a failover, which fails a search or uses up its time.
fn search(api: &Api, cursor: &Value) -> Value {
    let body = json!({"uid": "bob", "payload": {"content": "北京"}, "limit": 5, "cursor": cursor});
    let page = || api.try_post_json("/plugins/wk.plugin.search/usersearch", &body).ok();
    eventually("a complete page", || page().filter(|page| page["partial"] == false))
}

#[test]
fn results_are_identical_on_every_node_and_after_one_stops() {
    let mut cluster = TestCluster::start(3, FEW_GROUPS);
    let apis: Vec<Api> = cluster.iter().map(|node| node.api()).collect();
    for number in 0..8 {
        let group = apis[0].group(&format!("g{number}"), &["ann", "bob"]);
        for text in ["在北京", "在上海"] {
            apis[0].send("ann", &group, text, json!({"content": text}).to_string().as_bytes());
        }
    }
    let first = search(&apis[0], &json!(""));
    let second = search(&apis[1], &first["next_cursor"]);
    let messages = [&first, &second].map(|page| page["messages"].as_array().unwrap());
    let channels: Vec<&Value> =
        messages.into_iter().flatten().map(|it| &it["channel_id"]).collect();
    assert_eq!(json!(channels), json!(["g7", "g6", "g5", "g4", "g3", "g2", "g1", "g0"]));
    assert_eq!(second["next_cursor"], "");
    let check = |api: &Api| {
        assert_eq!(search(api, &json!("")), first);
        assert_eq!(search(api, &first["next_cursor"]), second);
    };
    apis.iter().for_each(check);
    cluster[0].kill();
    apis[1..].iter().for_each(check);
}
