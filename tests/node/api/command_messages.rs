//! Per-device sync of missed command messages through any of three nodes with unequal shard counts.

use std::time::Duration;

use jindou_testkit::{
    client::{Client, Login, Transport},
    cluster::Nodes,
    eventually,
    node::Node,
};
use serde_json::{Value, json};

/// The payloads that bob's `device` has not received. `None` uses the user-level cursor.
fn fetch(nodes: &Nodes, node: usize, device: Option<&str>) -> Vec<String> {
    let body = json!({"uid": "bob", "device_id": device.unwrap_or_default(), "limit": 100});
    let commands = nodes.node(node).api().post("/message/sync", &body);
    let payload = |command: &Value| command["payload"].as_str().unwrap().to_owned();
    commands.as_array().unwrap().iter().map(payload).collect()
}

fn acknowledge(nodes: &Nodes, node: usize, device: Option<&str>) {
    let device_id = device.unwrap_or_default();
    let body = json!({"uid": "bob", "device_id": device_id, "last_message_seq": 1});
    nodes.node(node).api().post("/message/syncack", &body);
}

fn command(nodes: &Nodes, node: usize, payload: &str) {
    let body = json!({"header": {"sync_once": 1}, "channel_id": "club", "channel_type": 2,
                      "from_uid": "ann", "payload": payload});
    nodes.node(node).api().post("/message/send", &body);
}

#[test]
fn each_device_gets_each_command_once() {
    let nodes = ["1", "2", "3"].map(|shards| Node::prepare(&[("WK_SHARDS", shards)]));
    let nodes = Nodes::start_prepared(nodes.into());
    let (phone, desktop) = (Some("phone"), Some("desktop"));
    nodes.node(0).api().group("club", &["ann", "bob"]);
    assert_eq!(fetch(&nodes, 0, phone), [""; 0]);
    assert_eq!(fetch(&nodes, 1, desktop), [""; 0]);
    // "one", "two" and "three" in base64.
    let [one, two, three] = ["b25l", "dHdv", "dGhyZWU="];
    command(&nodes, 2, one);
    assert_eq!(fetch(&nodes, 1, phone), [one]);
    acknowledge(&nodes, 2, phone);

    let login = Login::new("bob", Transport::Tcp).device("phone", 0);
    let mut client = Client::login(&nodes.node(1), &login).unwrap();
    command(&nodes, 0, two);
    assert_eq!(client.receive().payload, b"two");
    // The RECVACK may still be in flight.
    eventually("the phone's cursor to advance", || {
        fetch(&nodes, 2, phone).is_empty().then_some(())
    });

    nodes.restart(0, Duration::ZERO);
    command(&nodes, 1, three);
    assert_eq!(fetch(&nodes, 0, desktop), [one, two, three]);
    acknowledge(&nodes, 1, desktop);
    for node in 0..3 {
        assert_eq!(fetch(&nodes, node, desktop), [""; 0]);
        assert_eq!(fetch(&nodes, node, None), [""; 0], "any device's ack advances the user cursor");
        assert_eq!(
            fetch(&nodes, node, Some("new")),
            [""; 0],
            "a new device skips acknowledged commands"
        );
    }
}

#[test]
fn g4_retried_sends_to_several_users_are_delivered_once() {
    let node = Node::start();
    let mut clients =
        ["bob", "kim"].map(|uid| Client::login(&node, &Login::new(uid, Transport::Tcp)).unwrap());
    for (path, sync_once) in [("/message/sendbatch", 0), ("/message/send", 1)] {
        // The same payload is sent twice under one number, and then under another.
        let mut subscribers = ["bob", "kim"];
        for (number, payload) in [("a", "b25l"), ("a", "b25l"), ("b", "b25l"), ("", "dHdv")] {
            subscribers.reverse();
            let body = json!({"header": {"sync_once": sync_once}, "from_uid": "ann", "payload": payload,
                              "subscribers": subscribers, "client_msg_no": number});
            node.api().post(path, &body);
        }
        let [bob, kim] = clients.each_mut().map(|client| [(); 3].map(|()| client.receive()));
        for received in [&bob, &kim] {
            assert_eq!(received.each_ref().map(|it| &it.payload[..]), [b"one", b"one", b"two"]);
        }
        let is_one_message = sync_once == 1;
        assert_eq!(bob[0].client_msg_no == kim[0].client_msg_no, is_one_message, "{path}");
    }
}
