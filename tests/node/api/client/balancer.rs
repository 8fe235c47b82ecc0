//! What load balancers and apps with keep-alive connections need from the port.

use std::{
    io::{ErrorKind, Read as _, Write as _},
    net::TcpStream,
    thread,
};

use jindou_testkit::{
    api::Api,
    eventually,
    http::{self, Reply},
    node::Node,
};
use serde_json::json;

use super::{Chat, HISTORY, limits::Pending};
use crate::security::tls::connect;

fn start(settings: &[(&str, &str)]) -> Node {
    let mut node = Node::prepare(settings);
    node.enable_client_api("1");
    node.restart();
    node
}

/// A request that leaves its connection open.
fn sync(api: &Api, padding: usize) -> String {
    let request = api.encode("POST", "/conversation/sync", (" ".repeat(padding) + "{}").as_bytes());
    String::from_utf8(request).unwrap().replace("Connection: close\r\n", "")
}

/// `None` if the connection is closed.
fn exchange(mut socket: &TcpStream, request: &str) -> Option<Reply> {
    socket.write_all(request.as_bytes()).ok()?;
    let (mut raw, mut buffer) = (Vec::new(), vec![0; 1 << 20]);
    loop {
        let read = socket.read(&mut buffer).map_err(|error| error.kind());
        assert_ne!(read, Err(ErrorKind::WouldBlock), "timed out");
        let size = read.ok().filter(|size| *size > 0)?;
        raw.extend_from_slice(&buffer[..size]);
        if let Some(reply) = http::parse(&raw) {
            return Some(reply);
        }
    }
}

#[test]
fn new_connections_evict_the_longest_idle_on_any_shard() {
    for driver in ["auto", "epoll"] {
        let node = start(&[
            ("WK_SHARDS", "4"),
            ("WK_DRIVER", driver),
            ("WK_LIMITS_CONNECTIONMAX", "8"),
            ("WK_LIMITS_CONNECTIONPERIPMAX", "3"),
        ]);
        let chat = Chat::new(&node, "idle");
        let is_served = |socket: &TcpStream| {
            let reply = exchange(socket, &sync(&chat.api("bob"), 0));
            // This waits for all shards, and so for the connection to become idle.
            node.api().get("/varz");
            reply.is_some_and(|reply| reply.status == 200)
        };
        let open = |host: u8| {
            let header = format!("PROXY TCP4 203.0.113.{host} 127.0.0.1 1 2\r\n");
            let socket = connect(&node.client_api(), header.as_bytes());
            assert!(is_served(&socket), "host {host}");
            socket
        };

        // One connection awaits its body, and one has more output than the kernel buffers.
        let large = node.api().group("large", &[&chat.uid("ann")]);
        for number in 0..8 {
            node.api().send("host", &large, &number.to_string(), &vec![b'x'; 700_000]);
        }
        let page = chat.body(json!({"channel_id": "large", "limit": 10})).to_string();
        let mut reader =
            connect(&node.client_api(), &chat.api("ann").encode("POST", HISTORY, page.as_bytes()));
        reader.peek(&mut [0]).unwrap();
        let pending = Pending::begin(&node, chat.api("bob")).unwrap();

        let regular = open(1);
        let of_one_address = [2; 5].map(open);
        assert_eq!(of_one_address.each_ref().map(is_served), [false, false, true, true, true]);
        let others = Vec::from_iter((3..10).map(open).inspect(|_| assert!(is_served(&regular))));
        assert_eq!(
            Vec::from_iter(others.iter().map(is_served)),
            [false, false, true, true, true, true, true]
        );
        eventually("the evicted connections to close", || {
            (node.metric("jindou_client_api_connections") == 8).then_some(())
        });

        assert_eq!(pending.finish().status, 200);
        let mut raw = Vec::new();
        reader.read_to_end(&mut raw).unwrap();
        assert_eq!(http::parse(&raw).unwrap().status, 200);
        assert_eq!(node.metric("jindou_refused_total"), 0);
    }
}

#[test]
fn rejections_keep_the_connection() {
    let node = start(&[("WK_CLIENTAPI_RATEMAX", "1"), ("WK_LIMITS_CONNECTIONPERIPMAX", "1")]);
    let chat = Chat::new(&node, "rejected");
    let (socket, stranger) = (connect(&node.client_api(), b""), Api::new(node.client_api()));
    let status = |request: &str| exchange(&socket, request).expect("an open connection").status;
    assert_eq!([0, 200_000].map(|padding| status(&sync(&stranger, padding))), [401; 2]);
    let chunked = "POST /none HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n2\r\n{}\r\n0\r\n\r\n";
    assert_eq!(status(chunked), 404);
    eventually("the rate limit", || (status(&sync(&chat.api("eve"), 0)) == 429).then_some(()));
    let pending = Pending::begin(&node, chat.api("bob")).unwrap();
    assert_eq!(status(&sync(&chat.api("bob"), 0)), 503);
    pending.finish();
    assert_eq!(status(&sync(&chat.api("bob"), 0)), 200);

    // Neither a large body nor an unfinished one is awaited.
    for request in [&sync(&stranger, 300_000), sync(&stranger, 0).trim_end_matches('}')] {
        let reply = exchange(&connect(&node.client_api(), b""), request).unwrap();
        assert_eq!((reply.status, reply.header("connection")), (401, Some("close")));
    }
}

#[test]
fn parallel_requests_of_one_user_are_served_on_all_shards() {
    let node = start(&[("WK_SHARDS", "4"), ("WK_CLIENTAPI_RATEMAX", "100000")]);
    let request = sync(&Chat::new(&node, "shards").api("ann"), 0);
    thread::scope(|scope| {
        for _ in 0..16 {
            scope.spawn(|| {
                let socket = connect(&node.client_api(), b"");
                assert_eq!(
                    [(); 20].map(|()| exchange(&socket, &request).unwrap().status),
                    [200; 20]
                );
            });
        }
    });
}

#[test]
fn untrusted_proxy_is_reported_once() {
    let node = start(&[("WK_TRUSTEDPROXIES", "10.0.0.1")]);
    let socket = connect(&node.client_api(), b"PROXY TCP4 203.0.113.1 127.0.0.1 1 2\r\n");
    let api = Api::new(node.client_api()).with_header("X-Forwarded-For", "203.0.113.1");
    for _ in 0..3 {
        exchange(&socket, &sync(&api, 0));
    }
    for header in ["PROXY header", "X-Forwarded-For"] {
        let warning = format!("ignoring {header}; peer is not in trustedProxies");
        eventually(&warning, || (node.log().matches(&warning).count() == 1).then_some(()));
    }
}
