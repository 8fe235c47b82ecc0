//! A recall notifies clients on every transport, and msg.changed survives a crash.

use jindou_core::protocol::frame::{self, Frame};
use jindou_testkit::{
    TEST_TIMEOUT,
    client::{Client, Event, Login, Transport},
    grpc_receiver::GrpcReceiver,
    http_receiver::{Receiver, RequestLog},
    node::Node,
};
use serde_json::{Value, json};

fn opt_in(client: &Client, transport: Transport) {
    opt_in_with(client, transport, r#"{"enabled":true}"#);
}

fn opt_in_with(client: &Client, transport: Transport, data: &str) {
    let kind = "message_updates.enable";
    let mut packet = Vec::new();
    if matches!(transport, Transport::Json | Transport::JsonTcp) {
        let object = json!({"method": "event", "params": {"type": kind, "data": data}});
        packet = object.to_string().into_bytes();
    } else {
        let event = frame::Event { id: "", kind, timestamp: 0, data: data.as_bytes() };
        frame::encode(&Frame::Event(event), 5, &mut packet).unwrap();
    }
    client.write(&[packet]).unwrap();
}

fn event_data(client: &mut Client, wanted: &str) -> Value {
    client.find(wanted, |event| match event {
        Event::Stream { id, kind, data } if kind == wanted && !id.is_empty() => Some(data.clone()),
        _ => None,
    })
}

fn first_body(requests: &RequestLog) -> Value {
    let request = requests.follow(TEST_TIMEOUT, |request| Some(request.clone())).unwrap();
    assert_eq!(request.event, "msg.changed");
    request.body
}

#[test]
fn recall_reaches_clients_and_webhook() {
    let (http, grpc) = (Receiver::start(), GrpcReceiver::start(&[]));
    http.set_status(503);
    let mut node = Node::start_with(&[
        ("WK_WEBHOOK_HTTPADDR", &http.url()),
        ("WK_WEBHOOK_FOCUSEVENTS", "msg.changed"),
        ("WK_WEBHOOK_MSGNOTIFYEVENTPUSHINTERVAL", "10ms"),
    ]);
    let uids = ["u0", "u1", "u2", "u3", "old"];
    let group = node.api().group("g", &uids);
    let id = node.api().send("u0", &group, "1", b"secret").to_string();
    let mut clients = Vec::new();
    for (uid, transport) in uids.into_iter().zip(Transport::ALL) {
        let mut client = Client::connect(&node, uid, transport);
        opt_in(&client, transport);
        assert_eq!(event_data(&mut client, "message_updates.ready"), json!({"enabled": true}));
        clients.push(client);
    }
    let login = Login { version: 4, ..Login::new("old", Transport::Tcp) };
    let mut old = Client::login(&node, &login).unwrap();
    opt_in(&old, Transport::Tcp);
    old.ping();

    let body = json!({"channel_id": "g", "channel_type": 2, "login_uid": "u0",
        "message_ids": [id], "notify": 1});
    node.api().post_with_retries("/message/revoke", &body);
    let mut param = json!({"channel_id": "g", "channel_type": 2, "message_id": id});
    for client in clients.iter_mut().chain([&mut old]) {
        let command = client.find("a command", |event| match event {
            Event::Recv(recv) if recv.seq == 0 => {
                serde_json::from_slice::<Value>(&recv.payload).ok()
            }
            _ => None,
        });
        assert_eq!(command, json!({"type": 99, "cmd": "messageRevoke", "param": param}));
    }
    (param["message_seq"], param["version"]) = ("1".into(), "1".into());
    for client in &mut clients {
        assert_eq!(event_data(client, "message_updated"), param);
    }
    assert!(!old.drain_events().iter().any(|event| matches!(event, Event::Stream { .. })));

    // The receiver has not accepted the event, so the restarted node sends it again.
    node.kill();
    node.set("WK_WEBHOOK_GRPCADDR", grpc.address());
    node.launch();
    node.wait_ready();
    let items = first_body(grpc.requests());
    let change = items[0]["change"].as_u64().filter(|counter| *counter > 0).unwrap();
    let expected = json!([{"kind": "revoke", "channel_id": "g", "channel_type": 2,
        "message_idstr": id, "message_seq": 1, "login_uid": "u0", "change": change}]);
    assert_eq!(items, expected);

    node.kill();
    http.set_status(200);
    node.set("WK_WEBHOOK_GRPCADDR", "");
    node.launch();
    node.wait_ready();
    let body = json!({"channel_id": "g", "channel_type": 2, "message_ids": [id], "for_all": 1});
    node.api().post_with_retries("/message/delete", &body);
    let deleted = http.requests().follow(TEST_TIMEOUT, |request| {
        assert_eq!(request.event, "msg.changed");
        request.body.as_array()?.iter().find(|item| item["kind"] == "delete")?["change"].as_u64()
    });
    assert!(deleted > Some(change), "{deleted:?}");
}

#[test]
fn encrypted_session_gets_no_change_events() {
    let node = Node::start();
    for transport in Transport::ALL {
        let mut client = Client::connect(&node, "ann", transport);
        opt_in_with(&client, transport, r#"{"enabled":true,"changes":true}"#);
        let is_plain = matches!(transport, Transport::Json | Transport::JsonTcp);
        let ready = event_data(&mut client, "message_updates.ready");
        assert_eq!(ready["changes"] == true, is_plain, "{transport:?}");
    }
}
