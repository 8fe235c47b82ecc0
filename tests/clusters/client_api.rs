//! The client API denies a removed member on every node at once, also after a failover (G9).

use jindou_testkit::{cluster::TestCluster, eventually, node::Node};
use serde_json::json;

use crate::FEW_GROUPS;

/// The first status of a history read that is not 503.
fn status(node: &Node, uid: &str) -> u16 {
    let body = json!({"channel_id": "g", "channel_type": 2});
    eventually("a leader", || {
        let reply = node.user_api(uid, "token", 1).try_post("/channel/messagesync", &body).unwrap();
        Some(reply.status).filter(|status| *status != 503)
    })
}

#[test]
fn removed_member_is_denied_on_every_node() {
    let mut cluster = TestCluster::prepare(3, FEW_GROUPS);
    for node in cluster.iter_mut() {
        node.enable_client_api("1");
        node.set("WK_CLIENTAPI_RATEMAX", "1000");
    }
    cluster.bootstrap();
    let (api, uids) = (cluster[0].api(), ["ann", "bob", "cat"]);
    for uid in uids {
        api.post_with_retries(
            "/user/token",
            &json!({"uid": uid, "token": "token", "device_flag": 1}),
        );
    }
    let members =
        |uids: &[&str]| json!({"channel_id": "g", "channel_type": 2, "subscribers": uids});
    api.post_with_retries("/channel", &members(&uids));
    let check = |nodes: &[&Node], expected: [u16; 3]| {
        for node in nodes {
            assert_eq!(uids.map(|uid| status(node, uid)), expected);
        }
    };
    check(&Vec::from_iter(cluster.iter()), [200, 200, 200]);
    api.post_with_retries("/channel/subscriber_remove", &members(&["ann"]));
    check(&Vec::from_iter(cluster.iter()), [403, 200, 200]);

    let leader = cluster.index_of(&api.get("/cluster/channels/g/2/config")["learder_id"]);
    cluster[leader].kill();
    let survivors = [1, 2].map(|offset| &cluster[(leader + offset) % 3]);
    check(&survivors, [403, 200, 200]);
    eventually("the removal", || {
        survivors[0].api().try_post_json("/channel/subscriber_remove", &members(&["bob"])).ok()
    });
    check(&survivors, [403, 403, 200]);
    // The former leader missed the second removal.
    cluster[leader].restart();
    check(&[&cluster[leader]], [403, 403, 200]);
}
