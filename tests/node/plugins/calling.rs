//! Requests from plugins to the server, on one node and on three.

use std::collections::BTreeSet;

use base64::Engine as _;
use bytes::Bytes;
use jindou::plugins::messages::{
    BelongNodeReq, BelongNodeResp, BelongNodes, Channel as ChannelRef, ChannelMessages,
    ClusterConfig, ConversationsReq, ConversationsResp, ForwardReq, HttpRequest, HttpResponse,
    MessagesReq, MessagesResp, SendReq, SendResp, StreamClose, StreamOpened, StreamWrite,
};
use prost::Message;
use serde_json::{Value, json};

use super::{
    ALL, NO, heard, install, is_there, kill_plugin, start_with_plugin, wait_for, wait_for_verdicts,
};
use crate::support::api::Api;
use crate::support::client::{Channel, Client, Event, Transport};
use crate::support::node::Node;
use crate::support::nodes::Nodes;
use crate::support::{PATIENCE, eventually, http};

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
    let reply = http::exchange(PATIENCE, &node.api_address(), request.as_bytes()).unwrap();
    assert_eq!(reply.status, 200, "{}", reply.text());
}

#[test]
fn a_plugin_answers_for_a_user_who_is_bound_to_it() {
    let node = start_with_plugin("Receive");
    bind(&node, "robot");
    let mut ann = Client::connect(&node, "ann", Transport::Tcp);
    let mut number = 0;
    let mut answer_to = |words: &str| {
        number += 1;
        ann.deliver(&Channel::person("robot"), &number.to_string(), words.as_bytes());
        let answer = ann.find("a reply", |event| match event {
            Event::Recv(it) => Some((it.from.clone(), it.payload.clone())),
            _ => None,
        });
        assert_eq!(answer.0, "robot");
        assert_eq!(String::from_utf8(answer.1).unwrap(), format!("to robot: {words}"));
    };
    answer_to("are you there?");
    // Messages sent while the plugin is down are delivered after it restarts.
    kill_plugin(&node);
    answer_to("and now?");
}

/// Makes the plugin send a request to the server.
fn ask(node: &Node, path: &str, question: &impl Message) -> http::Reply {
    let target = format!("/plugins/{NO}/ask{path}");
    http::request(&node.api_address(), "POST", &target, &question.encode_to_vec()).unwrap()
}

fn answer<T: Message + Default>(node: &Node, path: &str, question: &impl Message) -> T {
    let reply = ask(node, path, question);
    assert_eq!(reply.status, 200, "{path}: {}", reply.text());
    T::decode(Bytes::from(reply.body)).unwrap()
}

#[test]
fn a_plugin_asks_the_server() {
    let node = start_with_plugin(ALL);
    let group = node.api().group("g", &["ann", "bob"]);
    for words in ["one", "two"] {
        node.api().send("ann", &group, words, words.as_bytes());
    }
    let g = ChannelRef { channel_id: "g".to_owned(), channel_type: 2 };
    let wanted = ChannelMessages {
        channel_id: "g".to_owned(),
        channel_type: 2,
        start_message_seq: 2,
        ..ChannelMessages::default()
    };
    let found: MessagesResp =
        answer(&node, "/channel/messages", &MessagesReq { channels: vec![wanted] });
    let found = &found.channels[0].messages;
    assert_eq!((found.len(), &*found[0].payload, &*found[0].from), (1, &b"two"[..], "ann"));
    let bob = ConversationsReq { uid: "bob".to_owned() };
    let channels = eventually("a conversation", || {
        let found: ConversationsResp = answer(&node, "/conversation/channels", &bob);
        (!found.channels.is_empty()).then_some(found.channels)
    });
    assert_eq!(channels, std::slice::from_ref(&g));
    let cluster: ClusterConfig = answer(&node, "/cluster/config", &ConversationsReq::default());
    assert_eq!(
        (cluster.nodes.len(), cluster.nodes[0].id, cluster.slots[0].leader),
        (1, 1001, 1001)
    );
    let belonging = BelongNodeReq { channels: vec![g.clone()] };
    let belonging: BelongNodes = answer(&node, "/cluster/channels/belongNode", &belonging);
    assert_eq!((belonging.nodes[0].node_id, &belonging.nodes[0].channels), (1001, &vec![g]));
    let request =
        HttpRequest { method: "GET".to_owned(), path: "/x".to_owned(), ..HttpRequest::default() };
    let own = ForwardReq { request: Some(request), ..ForwardReq::default() };
    let said: HttpResponse = answer(&node, "/plugin/httpForward", &own);
    let path = serde_json::from_slice::<Value>(&said.body).unwrap()["path"].clone();
    assert_eq!((said.status, path), (201, json!("/x")));
    let hi = |from: &str| SendReq {
        from_uid: from.to_owned(),
        channel_id: "g".to_owned(),
        channel_type: 2,
        payload: b"hi".as_slice().into(),
        ..SendReq::default()
    };
    let sent: SendResp = answer(&node, "/message/send", &hi("ann"));
    let last = node.api().history("bob", &group).pop().unwrap();
    assert_eq!((last.id, &*last.payload), (sent.message_id, &b"hi"[..]), "the message must already be stored");
    node.api().post("/channel/info", &json!({"channel_id": "g", "channel_type": 2, "ban": 1}));
    let refused = ask(&node, "/message/send", &hi("ann"));
    assert_eq!((refused.status, &*refused.text()), (400, "Failed banned"));
    for (path, why) in [("/no/such", "Unknown"), ("/message/send", "Failed")] {
        let reply = ask(&node, path, &SendReq::default());
        assert!(reply.status == 400 && reply.text().starts_with(why), "{path}: {}", reply.text());
    }
}

#[test]
fn a_plugin_writes_a_message_word_by_word() {
    let node = start_with_plugin(ALL);
    let (robot, ann) = ("robot".to_owned(), "ann".to_owned());
    let first = SendReq {
        from_uid: robot.clone(),
        channel_id: ann.clone(),
        channel_type: 1,
        payload: b"{}".as_slice().into(),
        ..SendReq::default()
    };
    let StreamOpened { stream_no: left } = answer(&node, "/stream/open", &first);
    let StreamOpened { stream_no } = answer(&node, "/stream/open", &first);
    for words in ["it ", "grows"] {
        let piece = StreamWrite {
            stream_no: stream_no.clone(),
            from_uid: robot.clone(),
            channel_id: ann.clone(),
            channel_type: 1,
            payload: json!({"type": 1, "content": words}).to_string().into(),
        };
        assert_eq!(ask(&node, "/stream/write", &piece).status, 200);
    }
    let closed = StreamClose { stream_no: stream_no.clone() };
    assert_eq!(ask(&node, "/stream/close", &closed).status, 200);
    assert_eq!(ask(&node, "/stream/close", &closed).status, 400, "already closed");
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
    answer(from, "/plugin/httpForward", &asked)
}

#[test]
fn plugins_on_three_nodes_hear_of_all_and_ask_each_other() {
    let home = tempfile::tempdir().unwrap();
    // One node gets the default socket path; the others use their own.
    let nodes = Nodes::start(3, &[("HOME", home.path().to_str().unwrap())]);
    for node in nodes.iter() {
        install(&node);
    }
    for node in nodes.iter() {
        wait_for(&node, "the plugin", is_there);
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
            let heard: BTreeSet<String> = nodes.iter().flat_map(|node| heard(&node)).collect();
            let line = |n| format!("g-{n} {round} ann hi");
            (0..24).all(|n| heard.contains(&line(n))).then_some(())
        });
    };
    let channels = |range: std::ops::Range<u64>| -> Vec<ChannelRef> {
        range.map(|n| ChannelRef { channel_id: format!("g-{n}"), channel_type: 2 }).collect()
    };
    let asked = BelongNodeReq { channels: channels(0..24) };
    let mut round = 0;
    let belonging = eventually("each leader's plugin to receive its messages", || {
        round += 1;
        send(round);
        wait_for_all(round);
        let parts: BelongNodes = answer(&nodes.node(1), "/cluster/channels/belongNode", &asked);
        // Leaders may have changed meanwhile.
        let has_heard = |part: &BelongNodeResp| {
            let heard = heard(&nodes.node(usize::try_from(part.node_id - 1001).unwrap()));
            let line = |channel: &ChannelRef| format!("{} {round} ann hi", channel.channel_id);
            part.channels.iter().all(|channel| heard.contains(&line(channel)))
        };
        parts.nodes.iter().all(has_heard).then_some(parts)
    });
    for part in &belonging.nodes {
        let said = forward(&nodes.node(0), part.node_id, "/x");
        assert_eq!(serde_json::from_slice::<Value>(&said.body).unwrap()["node"], part.node_id);
    }
    let all: usize = belonging.nodes.iter().map(|part| part.channels.len()).sum();
    assert_eq!((all, belonging.nodes.len()), (24, 3));
    let wanted = |ChannelRef { channel_id, channel_type }| ChannelMessages {
        channel_id,
        channel_type,
        ..ChannelMessages::default()
    };
    let channels = channels(0..24).into_iter().map(wanted).collect();
    let found: MessagesResp =
        answer(&nodes.node(2), "/channel/messages", &MessagesReq { channels });
    let count = usize::try_from(round).unwrap();
    assert!(found.channels.iter().all(|it| it.messages.len() == count), "{found:?}");
    // After failover, the new leaders' plugins receive the messages.
    nodes.node_to_change(2).kill();
    eventually("a cluster of two", || {
        let asked = |group: &Channel| Api::message("ann", group, "last", b"hi");
        let api = nodes.node(0).api();
        groups.iter().all(|group| api.ask("/message/send", &asked(group)).is_ok()).then_some(())
    });
    wait_for_all(round + 1);
}
