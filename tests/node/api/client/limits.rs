//! Limits of requests, and the port's share of the node.

use std::{
    io::{Read as _, Write as _},
    net::{SocketAddr, TcpStream},
};

use jindou_testkit::{
    TEST_TIMEOUT,
    api::Api,
    client::{Channel, SUCCESS},
    eventually,
    http::{self, Reply},
    node::Node,
    socket::dial,
};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use socket2::{Domain, Socket, Type};

use super::{Chat, Failure, HISTORY, UNAVAILABLE, assert_browser_headers, assert_fails};

const RATE_LIMITED: Failure = (429, "rate_limited");

/// A request whose body the node is waiting for.
pub struct Pending(TcpStream);

impl Pending {
    /// Returns `None` if the node rejects the connection or the request.
    pub fn begin(node: &Node, api: Api) -> Option<Self> {
        Self::begin_with(node, api, "/conversation/sync", b"{}")
    }

    fn begin_with(node: &Node, api: Api, path: &str, body: &[u8]) -> Option<Self> {
        let request = api.with_header("Expect", "100-continue");
        let request = request.encode("POST", path, body);
        let mut socket = dial(&node.client_api(), TEST_TIMEOUT).unwrap();
        socket.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
        socket.write_all(request.strip_suffix(body).unwrap()).ok()?;
        let mut response = [0; 25];
        socket.read_exact(&mut response).ok()?;
        (&response == b"HTTP/1.1 100 Continue\r\n\r\n").then_some(Self(socket))
    }

    pub fn finish(mut self) -> Reply {
        self.0.write_all(b"{}").unwrap();
        let mut raw = Vec::new();
        self.0.read_to_end(&mut raw).unwrap();
        http::parse(&raw).unwrap()
    }
}

fn count(list: &Value) -> usize {
    list.as_array().unwrap().len()
}

pub fn pages_are_capped(chat: &Chat<'_>) {
    let mut ann = chat.connect("ann");
    let send = |number: usize| ann.send(&chat.channel, &number.to_string(), b"{}").unwrap();
    for client_seq in Vec::from_iter((0..200).map(send)) {
        assert_eq!(ann.ack(client_seq).reason, SUCCESS);
    }
    for limit in [0, 201] {
        let fields = json!({"start_message_seq": 1, "pull_mode": 1, "limit": limit});
        let page = chat.post("bob", HISTORY, fields);
        assert_eq!((count(&page["messages"]), &page["more"]), (200, &json!(1)), "limit {limit}");
    }
    let conversations = chat.post("bob", "/conversation/sync", json!({"msg_count": 21}));
    assert_eq!(count(&conversations[0]["recents"]), 20);
    let found = chat.post("bob", "/messages", json!({"message_seqs": Vec::from_iter(1..=200)}));
    assert_eq!(count(&found["messages"]), 200);
}

pub fn concurrency(chat: &Chat<'_>) {
    let pending = [(); 16].map(|()| Pending::begin(chat.node, chat.api("ann")).unwrap());
    let reply = chat.request("ann", HISTORY, json!({}));
    assert_fails(&reply, RATE_LIMITED, "the 17th request");
    assert!(reply.retry_after.is_some());
    chat.post("bob", HISTORY, json!({}));
    assert_eq!(pending.map(|request| request.finish().status), [200; 16]);
    chat.post("ann", HISTORY, json!({}));
}

#[test]
fn rate_and_connection_limits_spare_other_users_and_ports() {
    let mut node = Node::prepare(&[
        ("WK_CLIENTAPI_RATEMAX", "1"),
        ("WK_LIMITS_CONNECTIONMAX", "8"),
        ("WK_LIMITS_CONNECTIONPERIPMAX", "2"),
    ]);
    node.enable_client_api("1");
    node.restart();
    let chat = Chat::new(&node, "limits");
    // Connections that are closing still count, so a new one may need another attempt.
    let request = |api: &Api| {
        eventually("a connection", || api.try_post("/conversation/sync", &json!({})).ok())
    };
    let limited = |()| Some(request(&chat.api("eve"))).filter(|reply| reply.status != 200);
    assert!([(); 5].map(limited).iter().all(Option::is_none), "the burst");
    let reply = eventually("the rate limit", || limited(()));
    assert_fails(&reply, RATE_LIMITED, "rate");
    assert!(reply.retry_after.is_some());

    // Loopback is a trusted proxy.
    let from = |user, host: u8| {
        chat.api(user).with_header("X-Forwarded-For", &format!("203.0.113.{host}"))
    };
    let begin = |user, host| eventually("admission", || Pending::begin(&node, from(user, host)));
    let mut pending = vec![begin("ann", 1), begin("ann", 1)];
    assert_fails(&request(&from("bob", 1)), UNAVAILABLE, "a third request from one address");
    assert_eq!(from("bob", 1).get("/health")["status"], "ok");
    assert_eq!(request(&from("bob", 2)).status, 200);

    pending.extend((2..8).map(|host| begin(["ann", "bob"][usize::from(host % 2)], host)));
    assert!(
        Api::new(node.client_api()).request("OPTIONS", HISTORY, b"").is_err(),
        "the port is full"
    );
    let ack = chat.connect("ann").deliver(&Channel::person("peer"), "1", b"hello");
    assert_eq!(ack.reason, SUCCESS);
    chat.send("ann", "backend");

    // A drain completes the requests in flight.
    node.signal(Signal::SIGTERM);
    eventually("the listener to close", || dial(&node.client_api(), TEST_TIMEOUT).err());
    for request in pending {
        assert_browser_headers(&request.finish());
    }
    assert!(node.wait_exit().success());
}

#[test]
fn parallel_large_requests_of_one_user_spare_the_others() {
    // One shard with the smallest budget.
    let mut node = Node::prepare(&[
        ("WK_SHARDS", "1"),
        ("WK_LIMITS_QUEUEMEMORYMAX", "64MiB"),
        ("WK_CLIENTAPI_RATEMAX", "100000"),
    ]);
    node.enable_client_api("1");
    node.restart();
    let chat = Chat::new(&node, "parallel");
    for (path, size, count) in [("/conversation/sync", 256 << 10, 16), ("/sync", 4 << 20, 2)] {
        let body = " ".repeat(size - 2) + "{}";
        let begin = || {
            let mut pending = Pending::begin_with(&node, chat.api("ann"), path, body.as_bytes())?;
            pending.0.write_all(&body.as_bytes()[..size - 2]).unwrap();
            Some(pending)
        };
        let pending = Vec::from_iter(std::iter::from_fn(begin).take(20));
        assert_eq!(pending.len(), count, "{path}");
        let reply = chat.api("bob").request("POST", path, body.as_bytes()).unwrap();
        assert_eq!(reply.status, 200, "{path}: {}", reply.text());
        assert!(pending.into_iter().all(|request| request.finish().status == 200));
        let reply = chat.api("bob").request("POST", path, (body + " ").as_bytes()).unwrap();
        assert_fails(&reply, (413, "too_large"), path);
        assert!(reply.text().contains(&size.to_string()), "{}", reply.text());
    }
}

#[test]
fn slow_reader_loses_only_its_own_large_responses() {
    // One shard with the smallest budget.
    let mut node = Node::prepare(&[("WK_SHARDS", "1"), ("WK_LIMITS_QUEUEMEMORYMAX", "64MiB")]);
    node.enable_client_api("1");
    node.restart();
    let chat = Chat::new(&node, "slow");
    for number in 0..8 {
        node.api().send("host", &chat.channel, &number.to_string(), &vec![b'x'; 700_000]);
    }
    let page = chat.body(json!({"limit": 10})).to_string();
    let mut readers = Vec::new();
    let rejected = eventually("the limit", || {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        socket.set_recv_buffer_size(4_096).unwrap();
        socket.connect(&node.client_api().parse::<SocketAddr>().unwrap().into()).unwrap();
        let mut socket = TcpStream::from(socket);
        socket.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
        socket.write_all(&chat.api("ann").encode("POST", HISTORY, page.as_bytes())).unwrap();
        let mut raw = vec![0; "HTTP/1.1 200".len()];
        socket.read_exact(&mut raw).unwrap();
        if raw.ends_with(b"200") {
            readers.push(socket);
            return None;
        }
        socket.read_to_end(&mut raw).unwrap();
        http::parse(&raw)
    });
    assert_eq!(count(&chat.post("bob", HISTORY, json!({"limit": 3}))["messages"]), 3);
    assert_fails(&rejected, RATE_LIMITED, "a large page");
    chat.post("ann", "/messages", json!({"message_seqs": [1]}));
    drop(readers);
    eventually("a large page", || {
        chat.api("ann").try_post_json(HISTORY, &chat.body(json!({"limit": 10}))).ok()
    });
}
