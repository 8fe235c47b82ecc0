//! G1: nothing is acknowledged before it is fsynced. A preloaded library (`shim/hold.c`) blocks
//! every fsync while a file exists. It cannot intercept io_uring writes, which are tested in
//! `cluster/src/adapter/wal.rs`.

use std::{fs, io::ErrorKind, net::TcpStream, sync::mpsc, thread, time::Duration};

use jindou_testkit::{
    TEST_TIMEOUT,
    api::Api,
    client::{Channel, Client, Event, SUCCESS, Transport},
    eventually,
    node::Node,
};
use serde_json::json;

use crate::shim;

/// How long fsync is blocked: well above a normal fsync and below the 5 s request timeout.
const BLOCK_TIME: Duration = Duration::from_secs(1);

#[test]
fn g1_no_ack_before_fsync() {
    let mut node = Node::prepare(&[("WK_DRIVER", "epoll")]);
    let (hold, count) = (node.dir().join("hold"), node.dir().join("count"));
    node.set("LD_PRELOAD", shim::library("hold").to_str().unwrap());
    node.set("JINDOU_SHIM_HOLD", hold.to_str().unwrap());
    node.set("JINDOU_SHIM_COUNT", count.to_str().unwrap());
    node.launch();
    node.wait_ready();

    let mut clients: Vec<_> = (Transport::ALL.iter().enumerate())
        .map(|(i, transport)| Client::connect(&node, &format!("writer-{i}"), *transport))
        .collect();
    let mut reader = Client::connect(&node, "reader", Transport::Tcp);
    let to = Channel::person("reader");
    for client in &mut clients {
        client.deliver(&to, "before", b"fsync works");
        assert_eq!(reader.receive().payload, b"fsync works");
    }

    fs::write(&hold, "").unwrap();
    let calls = || fs::metadata(&count).unwrap().len();
    let before = calls();
    let sent: Vec<_> =
        (clients.iter()).map(|client| client.send(&to, "held", b"wait for me").unwrap()).collect();
    let (sender, responses) = mpsc::channel();
    let message = Api::message("back-end", &to, "held", b"wait for me");
    let changes = [
        ("/message/send", message),
        ("/channel", json!({"channel_id": "g", "channel_type": 2, "subscribers": ["a"]})),
        ("/user/token", json!({"uid": "a", "token": "t", "device_flag": 0, "device_level": 1})),
    ];
    for (path, body) in &changes {
        let (api, path, body, sender) = (node.api(), *path, body.clone(), sender.clone());
        thread::spawn(move || {
            let response = api.try_post(path, &body).map(|reply| reply.status);
            let _ = sender.send((path, response));
        });
    }
    eventually("an fsync", || (calls() > before).then_some(()));
    thread::sleep(BLOCK_TIME);

    for client in clients.iter_mut().chain([&mut reader]) {
        // PING still works, because no shard thread blocks on the disk.
        client.ping();
        assert_eq!(client.drain_events(), [], "{} received an event before fsync", client.uid());
    }
    assert!(responses.try_recv().is_err(), "an HTTP request completed before fsync");

    fs::remove_file(&hold).unwrap();
    for (client, client_seq) in clients.iter_mut().zip(sent) {
        assert_eq!(client.ack(client_seq).reason, SUCCESS);
    }
    for _ in &changes {
        let (path, status) = responses.recv_timeout(TEST_TIMEOUT).unwrap();
        assert_eq!(status.unwrap(), 200, "{path}");
    }
    let mut received = 0;
    while received < clients.len() + 1 {
        match reader.next(TEST_TIMEOUT) {
            Some((_, Event::Recv(_))) => received += 1,
            other => panic!("{other:?} instead of RECV"),
        }
    }
}

/// A connection in the listen backlog would wait for the whole recovery.
#[test]
fn g13_node_refuses_connections_while_it_opens_its_storage() {
    let mut node = Node::start();
    node.kill();
    let (hold, count) = (node.dir().join("hold"), node.dir().join("count"));
    fs::write(&hold, "").unwrap();
    node.set("LD_PRELOAD", shim::library("hold").to_str().unwrap());
    node.set("JINDOU_SHIM_HOLD", hold.to_str().unwrap());
    node.set("JINDOU_SHIM_COUNT", count.to_str().unwrap());
    node.launch();
    eventually("the first fsync", || count.exists().then_some(()));
    for address in [node.api_address(), node.tcp(), node.ws()] {
        let error = TcpStream::connect(&address).expect_err(&address);
        assert_eq!(error.kind(), ErrorKind::ConnectionRefused);
    }
    fs::remove_file(&hold).unwrap();
    node.wait_ready();
}
