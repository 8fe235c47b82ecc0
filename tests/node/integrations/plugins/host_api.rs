//! Requests from plugins to the server, on one node and on three.

use std::{collections::BTreeSet, os::unix::fs::FileExt as _};

use base64::Engine as _;
use bytes::Bytes;
use jindou_testkit::{
    TEST_TIMEOUT,
    api::Api,
    client::{Channel, Client, Event, Transport},
    cluster::Nodes,
    eventually, http,
    node::Node,
    shim,
};
use prost::Message;
use serde_json::{Value, json};

use super::{
    ALL, NO, install, install_with, is_running, kill_plugin, metric, recorded_messages, start_with,
    start_with_plugin, wait_for, wait_for_verdicts,
};
use crate::plugin_protocol::messages::{
    BelongNodeReq, BelongNodeResp, BelongNodes, Channel as ChannelRef, ChannelMessages,
    ClusterConfig, ConversationsReq, ConversationsResp, ForwardReq, HttpRequest, HttpResponse,
    MessagesReq, MessagesResp, SendReq, SendResp, StreamClose, StreamOpened, StreamWrite,
};

/// Binds a user to the plugin, which requires a permission.
fn bind(node: &Node, uid: &str) {
    let login = br#"{"username":"op","password":"secret"}"#;
    let login = http::request(&node.manager(), "POST", "/manager/login", login).unwrap().json();
    let body = json!({"plugin_no": NO, "uid": uid}).to_string();
    let request = format!(
        "POST /plugin/bind HTTP/1.1\r\nHost: x\r\nConnection: close\r\nAuthorization: {}\r\n\
         Content-Length: {}\r\n\r\n{body}",
        login["token"].as_str().unwrap(),
        body.len()
    );
    let reply = http::exchange(TEST_TIMEOUT, &node.api_address(), request.as_bytes()).unwrap();
    assert_eq!(reply.status, 200, "{}", reply.text());
}

#[test]
fn plugin_replies_for_bound_user() {
    let node = start_with_plugin("Receive");
    bind(&node, "robot");
    let mut ann = Client::connect(&node, "ann", Transport::Tcp);
    let mut number = 0;
    let mut expect_reply = |text: &str| {
        number += 1;
        ann.deliver(&Channel::person("robot"), &number.to_string(), text.as_bytes());
        let response = ann.find("a reply", |event| match event {
            Event::Recv(it) => Some((it.from.clone(), it.payload.clone())),
            _ => None,
        });
        assert_eq!(response.0, "robot");
        assert_eq!(String::from_utf8(response.1).unwrap(), format!("to robot: {text}"));
    };
    expect_reply("are you there?");
    // Messages sent while the plugin is down are delivered after it restarts. `Receive` has no
    // acknowledgement, so one that is written before the node notices the exit would be lost.
    kill_plugin(&node);
    wait_for(&node, "the exit", |plugin| !is_running(plugin) || plugin["restarts"] == 1);
    expect_reply("and now?");
}

/// Makes the plugin send a request to the server.
fn host_request(node: &Node, path: &str, request: &impl Message) -> http::Reply {
    let target = format!("/plugins/{NO}/ask{path}");
    http::request(&node.api_address(), "POST", &target, &request.encode_to_vec()).unwrap()
}

fn host_response<T: Message + Default>(node: &Node, path: &str, request: &impl Message) -> T {
    let reply = host_request(node, path, request);
    assert_eq!(reply.status, 200, "{path}: {}", reply.text());
    T::decode(Bytes::from(reply.body)).unwrap()
}

#[test]
fn plugin_uses_host_api() {
    let node = start_with_plugin(ALL);
    let group = node.api().group("g", &["ann", "bob"]);
    for text in ["one", "two"] {
        node.api().send("ann", &group, text, text.as_bytes());
    }
    let g = ChannelRef { channel_id: "g".to_owned(), channel_type: 2 };
    let expected = ChannelMessages {
        channel_id: "g".to_owned(),
        channel_type: 2,
        start_message_seq: 2,
        ..ChannelMessages::default()
    };
    let found: MessagesResp =
        host_response(&node, "/channel/messages", &MessagesReq { channels: vec![expected] });
    let found = &found.channels[0].messages;
    assert_eq!((found.len(), &*found[0].payload, &*found[0].from), (1, &b"two"[..], "ann"));
    let bob = ConversationsReq { uid: "bob".to_owned() };
    let channels = eventually("a conversation", || {
        let found: ConversationsResp = host_response(&node, "/conversation/channels", &bob);
        (!found.channels.is_empty()).then_some(found.channels)
    });
    assert_eq!(channels, std::slice::from_ref(&g));
    let cluster: ClusterConfig =
        host_response(&node, "/cluster/config", &ConversationsReq::default());
    assert_eq!(
        (cluster.nodes.len(), cluster.nodes[0].id, cluster.slots[0].leader),
        (1, 1001, 1001)
    );
    let belonging = BelongNodeReq { channels: vec![g.clone()] };
    let belonging: BelongNodes = host_response(&node, "/cluster/channels/belongNode", &belonging);
    assert_eq!((belonging.nodes[0].node_id, &belonging.nodes[0].channels), (1001, &vec![g]));
    let request =
        HttpRequest { method: "GET".to_owned(), path: "/x".to_owned(), ..HttpRequest::default() };
    let own = ForwardReq { request: Some(request), ..ForwardReq::default() };
    let response: HttpResponse = host_response(&node, "/plugin/httpForward", &own);
    let path = serde_json::from_slice::<Value>(&response.body).unwrap()["path"].clone();
    assert_eq!((response.status, path), (201, json!("/x")));
    let hi = |from: &str| SendReq {
        from_uid: from.to_owned(),
        channel_id: "g".to_owned(),
        channel_type: 2,
        payload: b"hi".as_slice().into(),
        ..SendReq::default()
    };
    let sent: SendResp = host_response(&node, "/message/send", &hi("ann"));
    let last = node.api().history("bob", &group).pop().unwrap();
    assert_eq!(
        (last.id, &*last.payload),
        (sent.message_id, &b"hi"[..]),
        "the message must already be stored"
    );
    node.api().post("/channel/info", &json!({"channel_id": "g", "channel_type": 2, "ban": 1}));
    let rejected = host_request(&node, "/message/send", &hi("ann"));
    assert_eq!((rejected.status, &*rejected.text()), (400, "Failed banned"));
    for (path, reason) in [("/no/such", "NotFound"), ("/message/send", "Failed")] {
        let reply = host_request(&node, path, &SendReq::default());
        assert!(
            reply.status == 400 && reply.text().starts_with(reason),
            "{path}: {}",
            reply.text()
        );
    }
}

#[test]
fn plugin_streams_message() {
    let node = start_with_plugin(ALL);
    let (robot, ann) = ("robot".to_owned(), "ann".to_owned());
    let first = SendReq {
        from_uid: robot.clone(),
        channel_id: ann.clone(),
        channel_type: 1,
        payload: b"{}".as_slice().into(),
        ..SendReq::default()
    };
    let StreamOpened { stream_no: left } = host_response(&node, "/stream/open", &first);
    let StreamOpened { stream_no } = host_response(&node, "/stream/open", &first);
    for text in ["it ", "grows"] {
        let piece = StreamWrite {
            stream_no: stream_no.clone(),
            from_uid: robot.clone(),
            channel_id: ann.clone(),
            channel_type: 1,
            payload: json!({"type": 1, "content": text}).to_string().into(),
        };
        assert_eq!(host_request(&node, "/stream/write", &piece).status, 200);
    }
    let closed = StreamClose { stream_no: stream_no.clone() };
    assert_eq!(host_request(&node, "/stream/close", &closed).status, 200);
    assert_eq!(host_request(&node, "/stream/close", &closed).status, 400, "already closed");
    let sync = json!({"login_uid": ann, "channel_id": robot, "channel_type": 1, "limit": 10});
    let page = node.api().post("/channel/messagesync", &sync);
    let of = |stream_no: &str| {
        let messages = page["messages"].as_array().unwrap().iter();
        messages.clone().find(|message| message["client_msg_no"] == stream_no).unwrap()
    };
    let message = of(&stream_no);
    let data = message["stream_data"].as_str().unwrap();
    assert_eq!(base64::prelude::BASE64_STANDARD.decode(data).unwrap(), b"it grows");
    assert_eq!(message["end"], 1, "{message}");
    assert_ne!(of(&left)["end"], 1, "the other stream must still be open");
    // The node must close streams that a dead plugin left open.
    kill_plugin(&node);
    eventually("the abandoned stream to close", || {
        let page = node.api().post("/channel/messagesync", &sync);
        let mut messages = page["messages"].as_array()?.iter();
        messages.any(|it| it["client_msg_no"] == *left && it["end"] == 1).then_some(())
    });
}

/// Forwards a request from one node's plugin to another node's.
fn forward(from: &Node, to: u64, path: &str) -> HttpResponse {
    let request =
        HttpRequest { method: "GET".to_owned(), path: path.to_owned(), ..HttpRequest::default() };
    let to_node_id = to.cast_signed();
    let asked = ForwardReq { request: Some(request), to_node_id, ..ForwardReq::default() };
    host_response(from, "/plugin/httpForward", &asked)
}

#[test]
fn cluster_plugins_receive_all_messages_and_forward_requests() {
    let home = tempfile::tempdir().unwrap();
    // One node gets the default socket path; the others use their own.
    let nodes = Nodes::start(3, &[("HOME", home.path().to_str().unwrap())]);
    for node in nodes.iter() {
        install(&node);
    }
    for node in nodes.iter() {
        wait_for(&node, "the plugin", is_running);
        wait_for_verdicts(&node);
    }
    let groups: Vec<Channel> =
        (0..24).map(|n| nodes.node(0).api().group(&format!("g-{n}"), &["ann", "bob"])).collect();
    let send = |round: u64| {
        for group in &groups {
            nodes.node(0).api().send("ann", group, &round.to_string(), b"hi");
        }
    };
    let wait_for_all = |round: u64| {
        eventually("all messages", || {
            let received: BTreeSet<String> =
                nodes.iter().flat_map(|node| recorded_messages(&node)).collect();
            let line = |n| format!("g-{n} {round} ann hi");
            (0..24).all(|n| received.contains(&line(n))).then_some(())
        });
    };
    let channels = |range: std::ops::Range<u64>| -> Vec<ChannelRef> {
        range.map(|n| ChannelRef { channel_id: format!("g-{n}"), channel_type: 2 }).collect()
    };
    let request = BelongNodeReq { channels: channels(0..24) };
    let mut round = 0;
    let belonging = eventually("each leader's plugin to receive its messages", || {
        round += 1;
        send(round);
        wait_for_all(round);
        let parts: BelongNodes =
            host_response(&nodes.node(1), "/cluster/channels/belongNode", &request);
        // Leaders may have changed meanwhile.
        let has_received = |part: &BelongNodeResp| {
            let received =
                recorded_messages(&nodes.node(usize::try_from(part.node_id - 1001).unwrap()));
            let line = |channel: &ChannelRef| format!("{} {round} ann hi", channel.channel_id);
            part.channels.iter().all(|channel| received.contains(&line(channel)))
        };
        parts.nodes.iter().all(has_received).then_some(parts)
    });
    for part in &belonging.nodes {
        let response = forward(&nodes.node(0), part.node_id, "/x");
        assert_eq!(serde_json::from_slice::<Value>(&response.body).unwrap()["node"], part.node_id);
    }
    let all: usize = belonging.nodes.iter().map(|part| part.channels.len()).sum();
    assert_eq!((all, belonging.nodes.len()), (24, 3));
    let expected = |ChannelRef { channel_id, channel_type }| ChannelMessages {
        channel_id,
        channel_type,
        ..ChannelMessages::default()
    };
    let channels = channels(0..24).into_iter().map(expected).collect();
    let found: MessagesResp =
        host_response(&nodes.node(2), "/channel/messages", &MessagesReq { channels });
    let count = usize::try_from(round).unwrap();
    assert!(found.channels.iter().all(|it| it.messages.len() == count), "{found:?}");
    // After failover, the new leaders' plugins receive the messages.
    nodes.node_mut(2).kill();
    eventually("a cluster of two", || {
        let request = |group: &Channel| Api::message("ann", group, "last", b"hi");
        let api = nodes.node(0).api();
        groups
            .iter()
            .all(|group| api.try_post_json("/message/send", &request(group)).is_ok())
            .then_some(())
    });
    wait_for_all(round + 1);
}

#[test]
fn clock_jump_drops_no_queued_message() {
    let (clock, library) = (tempfile::NamedTempFile::new().unwrap(), shim::library("clock"));
    let set_clock = |seconds: i64| clock.as_file().write_all_at(&seconds.to_ne_bytes(), 0).unwrap();
    set_clock(0);
    let node = start_with(&[
        ("WK_AUTH_USERS", "op:secret:*"),
        ("LD_PRELOAD", library.to_str().unwrap()),
        ("JINDOU_SHIM_CLOCK", clock.path().to_str().unwrap()),
    ]);
    let path = install_with(&node, "Receive");
    wait_for(&node, "the plugin", is_running);
    bind(&node, "robot");
    std::fs::write(path, "#!/bin/sh\n").unwrap();
    wait_for(&node, "the plugin to stop", |plugin| !is_running(plugin));

    let ann = Client::connect(&node, "ann", Transport::Tcp);
    ann.send(&Channel::person("robot"), "1", b"hello").unwrap();
    eventually("the queue", || (metric(&node, "jindou_plugin_waiting_bytes") > 0).then_some(()));
    set_clock(120);
    install_with(&node, "Receive");
    let counts =
        || ["messages", "missed"].map(|it| metric(&node, &format!("jindou_plugin_{it}_total")));
    assert_eq!(eventually("the delivery", || Some(counts()).filter(|all| *all != [0, 0])), [1, 0]);
}
