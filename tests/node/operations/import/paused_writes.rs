//! The target of `--follow` serves reads, and rejects the writes that would spoil the import.

use jindou_testkit::{
    client::{Channel, Client, Login, Transport},
    cluster::Nodes,
    node::Node,
};
use serde_json::json;

use super::{
    Follower, Stage, assert_converged, assert_has, import, output_of, replay, target, wait_until,
};

/// Sends a valid body. Returns the error of a rejected write.
fn rejection(node: &Node, path: &str) -> Option<String> {
    let message = &super::history(&node.api(), ("g", 2))[0];
    let mut body = json!({
        "channel_id": "g", "channel_type": 2, "uid": "bob", "from_uid": "ann", "login_uid": "ann",
        "uids": ["bob"], "subscribers": ["bob", "eve"], "token": "t", "device_flag": 0, "ban": 1,
        "payload": "eA==", "unread": 1, "last_message_seq": 1,
        "message_ids": [message["message_id"]], "message_seq": 3, "client_msg_no": "n",
        "event_id": "e", "event_type": "stream.close",
    });
    match path {
        "/message/send" => _ = body["subscribers"].take(),
        "/messages/retention" => {
            body = json!({"channel_id": "g", "channel_type": 2, "through_seq": 1})
        }
        "/user/erase" => body = json!({"uid": "bob"}),
        _ => {}
    }
    let reply = node.api().try_post(path, &body).unwrap();
    (reply.status != 200)
        .then(|| format!("{} {}", reply.status, String::from_utf8_lossy(&reply.body)))
}

#[test]
fn trying_the_target_does_not_spoil_the_import() {
    let (source, node) = (replay(), target());
    let mut follower = Follower::start(import(&source.address, &node));
    follower.await_passes(1);
    let login = Login::new("bob", Transport::Tcp).token("old").device("d", 0);
    let mut bob = Client::login(&node, &login).unwrap();
    let sent = bob.send(&Channel::group("g"), "test", b"test").unwrap();
    assert_eq!(bob.ack(sent).reason, 32);
    for path in [
        "/message/send",
        "/message/event",
        "/message/syncack",
        "/message/revoke",
        "/messages/retention",
        "/channel",
        "/channel/info",
        "/channel/delete",
        "/channel/subscriber_add",
        "/channel/subscriber_remove",
        "/channel/blacklist_add",
        "/channel/whitelist_set",
        "/conversations/clearUnread",
        "/conversations/delete",
        "/user/token",
        "/user/device_quit",
        "/user/systemuids_add",
        "/user/erase",
    ] {
        let error = rejection(&node, path).unwrap_or_default();
        assert!(error.starts_with("503") && error.contains("writes are paused"), "{path}: {error}");
    }
    for path in ["/channel/messagesync", "/conversation/sync", "/message/sync"] {
        assert_eq!(rejection(&node, path), None, "{path}");
    }
    source.set_stage(Stage::Changed);
    follower.cut_over();
    assert_converged(&source, &node);
}

#[test]
fn abandoned_import_pauses_every_node_until_the_command() {
    let (source, cluster) = (replay(), Nodes::start(4, &[("WK_CLUSTER_GROUPCOUNT", "2")]));
    Follower::start(import(&source.address, &cluster.node(0))).await_passes(1);
    cluster.restart(3, std::time::Duration::ZERO);
    let write = |index| {
        let body = json!({"uid": "eve", "token": "t"});
        cluster.node(index).api().try_post("/user/token", &body).unwrap().status
    };
    assert_eq!([0, 1, 2, 3].map(write), [503; 4]);
    let mut command = cluster.node(1).command();
    let status =
        command.args(["cluster", "status"]).stdout(std::process::Stdio::piped()).output().unwrap();
    assert_has(&String::from_utf8_lossy(&status.stdout), &["unpause writes"]);
    output_of(cluster.node(1).command().args(["cluster", "unpause", "writes"]), 0);
    wait_until("all nodes accept writes", || [0, 1, 2, 3].map(write) == [200; 4]);
}
