//! The HTTP server on real sockets, on both drivers.

use std::{
    io::{ErrorKind, Read, Write},
    net::{Shutdown, TcpStream},
    time::Duration,
};

use jindou_net::DriverKind;

use crate::common::{self, Node, NodeBuilder, connect, drivers, echo, is_closed};

fn nodes() -> Vec<Node> {
    drivers().into_iter().map(|driver| NodeBuilder::new(driver, 1).start(|_| echo)).collect()
}

/// Reads one response with a Content-Length. Returns the status line and body.
fn read_response(stream: &mut TcpStream) -> (String, String) {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.extend(common::read(stream, 1));
    }
    let head = String::from_utf8(head).unwrap().to_ascii_lowercase();
    let length = head
        .lines()
        .find_map(|line| line.strip_prefix("content-length: "))
        .map_or(0, |length| length.parse().unwrap());
    let body = common::read(stream, length);
    (head.lines().next().unwrap().to_owned(), String::from_utf8(body).unwrap())
}

fn round_trip(stream: &mut TcpStream, request: &str) -> (String, String) {
    stream.write_all(request.as_bytes()).unwrap();
    read_response(stream)
}

/// Sends the headers of a request with a one-byte body, and waits until the service starts reading
/// it.
fn begin(node: &Node) -> TcpStream {
    let mut stream = connect(node.http);
    let head =
        "POST /slow HTTP/1.1\r\nhost: t\r\nexpect: 100-continue\r\ncontent-length: 1\r\n\r\n";
    assert_eq!(round_trip(&mut stream, head).0, "http/1.1 100 continue");
    stream
}

#[test]
fn pipelined_requests_are_served_in_order() {
    for node in nodes() {
        let mut stream = connect(node.http);
        for _ in 0..3 {
            let (status, body) =
                round_trip(&mut stream, "GET /a/b%20c?x=1&y HTTP/1.1\r\nhost: t\r\n\r\n");
            assert_eq!(status, "http/1.1 200 ok");
            assert_eq!(body, "GET /a/b%20c x=1&y 0");
        }
        let (_, body) = round_trip(
            &mut stream,
            "POST /p HTTP/1.1\r\nhost: t\r\ncontent-length: 5\r\n\r\nhello",
        );
        assert_eq!(body, "POST /p  5");
        // Three pipelined requests.
        stream
            .write_all(
                b"GET /slow HTTP/1.1\r\nhost: t\r\n\r\n\
                  GET /ask HTTP/1.1\r\nhost: t\r\n\r\n\
                  GET /3 HTTP/1.1\r\nhost: t\r\nconnection: close\r\n\r\n",
            )
            .unwrap();
        for path in ["/slow", "/ask", "/3"] {
            assert_eq!(read_response(&mut stream).1, format!("GET {path}  0"));
        }
        assert!(is_closed(&mut stream));
        node.wait_for(7, |counters| counters.http_requests.get());
        node.wait_for(0, |counters| counters.http_open.get());
    }
}

#[test]
fn chunked_and_large_bodies_are_read() {
    for node in nodes() {
        let mut stream = connect(node.http);
        stream
            .write_all(b"POST /c HTTP/1.1\r\nhost: t\r\ntransfer-encoding: chunked\r\n\r\n")
            .unwrap();
        for _ in 0..10 {
            stream.write_all(b"3\r\nabc\r\n").unwrap();
            std::thread::sleep(Duration::from_millis(2));
        }
        stream.write_all(b"0\r\n\r\n").unwrap();
        assert_eq!(read_response(&mut stream).1, "POST /c  30");
        let body = "x".repeat(1 << 20);
        let request =
            format!("POST /l HTTP/1.1\r\nhost: t\r\ncontent-length: {}\r\n\r\n{body}", body.len());
        assert_eq!(round_trip(&mut stream, &request).1, format!("POST /l  {}", 1 << 20));
    }
}

/// Sizes around the read and copy thresholds, and above the kernel's socket buffers.
#[test]
fn bodies_of_all_sizes_round_trip() {
    for node in nodes() {
        let mut stream = connect(node.http);
        for size in [1, 4_000, 4_096, 16_300, 16_384, 16_385, 300_000, 24 << 20, 1] {
            let mut body: String = (0..size / 8 + 1).map(|n| format!("{n:8}")).collect();
            body.truncate(size);
            let head =
                format!("POST /mirror HTTP/1.1\r\nhost: t\r\ncontent-length: {size}\r\n\r\n");
            assert!(round_trip(&mut stream, &(head + &body)).1 == body, "{size} bytes");
        }
    }
}

#[test]
fn oversized_body_is_rejected_early() {
    for driver in drivers() {
        let mut plan = NodeBuilder::new(driver, 1);
        plan.http.body_size_max = 1000;
        let node = plan.start(|_| echo);
        // With Content-Length: rejected before any of the body is sent.
        let mut stream = connect(node.http);
        let request = "POST / HTTP/1.1\r\nhost: t\r\ncontent-length: 68719476736\r\n\r\n";
        assert_eq!(round_trip(&mut stream, request).0, "http/1.1 413 payload too large");
        assert!(is_closed(&mut stream));
        // Chunked: rejected once the limit is exceeded.
        let mut stream = connect(node.http);
        let head = "POST / HTTP/1.1\r\nhost: t\r\ntransfer-encoding: chunked\r\n\r\n";
        let chunk = format!("258\r\n{}\r\n", "y".repeat(600));
        let status = round_trip(&mut stream, &format!("{head}{chunk}{chunk}")).0;
        assert_eq!(status, "http/1.1 413 payload too large");
        // A body exactly at the limit is accepted.
        let mut stream = connect(node.http);
        let request = format!(
            "POST / HTTP/1.1\r\nhost: t\r\ncontent-length: 1000\r\n\r\n{}",
            "z".repeat(1000)
        );
        assert_eq!(round_trip(&mut stream, &request).1, "POST /  1000");
    }
}

#[test]
fn bodies_share_memory_limit() {
    for driver in drivers() {
        let mut plan = NodeBuilder::new(driver, 1);
        plan.http.body_total_size_max = 1500;
        let node = plan.start(|_| echo);
        let half = format!(
            "POST / HTTP/1.1\r\nhost: t\r\ncontent-length: 1001\r\n\r\n{}",
            "h".repeat(1000)
        );
        let mut first = connect(node.http);
        first.write_all(half.as_bytes()).unwrap();
        std::thread::sleep(Duration::from_millis(50));
        let mut second = connect(node.http);
        assert_eq!(round_trip(&mut second, &half).0, "http/1.1 503 service unavailable");
        assert_eq!(round_trip(&mut first, "h").1, "POST /  1001");
        let mut third = connect(node.http);
        assert_eq!(round_trip(&mut third, &format!("{half}h")).1, "POST /  1001");
    }
}

#[test]
fn invalid_http_does_not_affect_next_client() {
    for node in nodes() {
        let samples: [&[u8]; 5] = [
            b"\x10\x00\x00\x00garbage\r\n\r\n",
            b"GET / HTTP/9.9\r\n\r\n",
            b"GET / HTTP/1.1\r\nbroken header\r\n\r\n",
            b"POST / HTTP/1.1\r\ncontent-length: -5\r\n\r\n",
            b"\0\0\0\0\r\n\r\n",
        ];
        for sample in samples {
            let mut stream = connect(node.http);
            stream.write_all(sample).unwrap();
            let mut got = Vec::new();
            let _ = stream.read_to_end(&mut got);
            assert!(got.is_empty() || got.starts_with(b"HTTP/1.1 400"), "{got:?}");
            let mut stream = connect(node.http);
            assert_eq!(round_trip(&mut stream, "GET / HTTP/1.1\r\nhost: t\r\n\r\n").1, "GET /  0");
        }
        let mut stream = connect(node.http);
        let header = format!("GET / HTTP/1.1\r\nhost: t\r\nx: {}\r\n\r\n", "a".repeat(1 << 20));
        let _ = stream.write_all(header.as_bytes());
        let mut got = Vec::new();
        let _ = stream.read_to_end(&mut got);
        assert!(got.is_empty() || got.starts_with(b"HTTP/1.1 431"), "{got:?}");
    }
}

/// Old clients send CRLF after a body; others send the start of their next request.
#[test]
fn trailing_bytes_do_not_delay_response() {
    for node in nodes() {
        let mut stream = connect(node.http);
        let request = "POST /p HTTP/1.1\r\nhost: t\r\ncontent-length: 2\r\n\r\nhi\r\n";
        for _ in 0..2 {
            assert_eq!(round_trip(&mut stream, request).1, "POST /p  2");
        }
        let (_, body) = round_trip(&mut stream, "GET /1 HTTP/1.1\r\nhost: t\r\n\r\nGET /2 HTT");
        assert_eq!(body, "GET /1  0");
        assert_eq!(round_trip(&mut stream, "P/1.1\r\nhost: t\r\n\r\n").1, "GET /2  0");
    }
}

#[test]
fn half_closed_client_receives_response() {
    for node in nodes() {
        let mut stream = connect(node.http);
        stream.write_all(b"GET /slow HTTP/1.1\r\nhost: t\r\n\r\n").unwrap();
        stream.shutdown(Shutdown::Write).unwrap();
        assert_eq!(read_response(&mut stream).1, "GET /slow  0");
        assert!(is_closed(&mut stream));
    }
}

#[test]
fn malformed_headers_get_error_status() {
    for node in nodes() {
        let check = |head: String, wanted: &str| {
            let mut stream = connect(node.http);
            stream.write_all(head.as_bytes()).unwrap();
            let status = read_response(&mut stream).0;
            assert!(status.starts_with(&format!("http/1.1 {wanted} ")), "{status}");
            assert!(is_closed(&mut stream));
        };
        check("G(T / HTTP/1.1\r\nhost: t\r\n\r\n".to_owned(), "400");
        check(format!("GET /{} HTTP/1.1\r\nhost: t\r\n\r\n", "a".repeat(70_000)), "414");
        check(format!("GET / HTTP/1.1\r\nhost: t\r\n{}\r\n", "x: y\r\n".repeat(101)), "431");
        check(format!("GET / HTTP/1.1\r\nhost: t\r\nx: {}\r\n\r\n", "a".repeat(1 << 20)), "431");
    }
}

/// A request rejected by its headers buffers no body, and a client that keeps sending still
/// receives the error.
#[test]
fn rejected_upload_is_not_buffered_and_gets_response() {
    for driver in drivers() {
        let mut plan = NodeBuilder::new(driver, 1);
        plan.http.body_total_size_max = 1000;
        let node = plan.start(|_| echo);
        let head = "POST /refused HTTP/1.1\r\nhost: t\r\ncontent-length: 4000000\r\n\r\n";
        let mut uploads: Vec<TcpStream> = (0..8).map(|_| connect(node.http)).collect();
        for upload in &mut uploads {
            upload.write_all(head.as_bytes()).unwrap();
        }
        let mut other = connect(node.http);
        let request =
            format!("POST / HTTP/1.1\r\nhost: t\r\ncontent-length: 900\r\n\r\n{}", "x".repeat(900));
        assert_eq!(round_trip(&mut other, &request).1, "POST /  900");
        for upload in &mut uploads {
            upload.write_all(&vec![7; 4_000_000]).unwrap();
            assert_eq!(read_response(upload).0, "http/1.1 413 payload too large");
        }
    }
}

#[test]
fn head_has_the_headers_of_get_and_no_body() {
    for node in nodes() {
        let mut stream = connect(node.http);
        stream.write_all(b"HEAD /h HTTP/1.1\r\nhost: t\r\nconnection: close\r\n\r\n").unwrap();
        let mut got = String::new();
        stream.read_to_string(&mut got).unwrap();
        assert!(got.to_ascii_lowercase().contains("content-length: 10\r\n"), "{got}");
        assert!(got.ends_with("\r\n\r\n"), "{got}");
    }
}

#[test]
fn stalled_response_times_out() {
    for driver in drivers() {
        let mut plan = NodeBuilder::new(driver, 1);
        plan.http.stall_ms = 300;
        let node = plan.start(|_| echo);
        let mut stream = connect(node.http);
        // Larger than the kernel's socket buffers.
        let request = b"GET /large HTTP/1.1\r\nhost: t\r\n\r\n";
        stream.write_all(request).unwrap();
        node.wait_for(1, |counters| counters.http_requests.get());
        node.wait_for(0, |counters| counters.http_open.get());
    }
}

#[test]
fn slow_headers_and_bodies_time_out() {
    for driver in drivers() {
        let mut plan = NodeBuilder::new(driver, 1);
        plan.http.idle_ms = 150;
        let node = plan.start(|_| echo);
        let mut silent = connect(node.http);
        let mut header = connect(node.http);
        header.write_all(b"GET / HTTP/1.1\r\nhos").unwrap();
        for stream in [&mut silent, &mut header] {
            let mut got = Vec::new();
            let _ = stream.read_to_end(&mut got);
        }
        node.wait_for(0, |counters| counters.http_open.get());
        let mut plan = NodeBuilder::new(driver, 1);
        plan.http.body_ms = 150;
        let node = plan.start(|_| echo);
        let mut body = connect(node.http);
        let request = "POST / HTTP/1.1\r\nhost: t\r\ncontent-length: 10\r\n\r\nonly";
        assert_eq!(round_trip(&mut body, request).0, "http/1.1 408 request timeout");
        assert!(is_closed(&mut body));
        node.wait_for(0, |counters| counters.http_open.get());
    }
}

#[test]
fn idle_connection_closes_despite_pending_read() {
    for driver in drivers() {
        let mut plan = NodeBuilder::new(driver, 1);
        plan.http.idle_ms = 100;
        let node = plan.start(|_| echo);
        let mut stream = connect(node.http);
        assert!(is_closed(&mut stream));
        // The kernel lists orphaned sockets with inode 0.
        let ends =
            [node.http, stream.local_addr().unwrap()].map(|end| format!(":{:04X}", end.port()));
        let is_held = |line: &str| match line.split_whitespace().collect::<Vec<_>>()[..] {
            [_, local, remote, _, _, _, _, _, _, inode, ..] => {
                local.ends_with(&ends[0]) && remote.ends_with(&ends[1]) && inode != "0"
            }
            _ => false,
        };
        let sockets = || std::fs::read_to_string("/proc/net/tcp").unwrap();
        common::wait_until(|| !sockets().lines().any(is_held), || "the socket stays open".into());
    }
}

#[test]
fn drain_completes_in_flight_request() {
    for driver in drivers() {
        let mut node = NodeBuilder::new(driver, 2).start(|_| echo);
        let mut stream = begin(&node);
        let shards = node.shards.take().unwrap();
        shards.stop().drain();
        assert_eq!(round_trip(&mut stream, "x").1, "POST /slow  1");
        assert!(is_closed(&mut stream));
        shards.wait().unwrap();
    }
}

#[test]
fn drain_waits_for_response_to_flush() {
    for mut node in nodes() {
        let (mut stream, mut other) = (connect(node.http), connect(node.http));
        // Larger than the kernel's socket buffers.
        stream.write_all(b"GET /large HTTP/1.1\r\nhost: t\r\n\r\n").unwrap();
        round_trip(&mut other, "GET / HTTP/1.1\r\nhost: t\r\n\r\n");
        node.wait_for(2, |counters| counters.http_requests.get());
        let shards = node.shards.take().unwrap();
        shards.stop().drain();
        assert!(is_closed(&mut other), "the drain has begun");
        // A slow reader. An idle drain would complete in a fifth of this time.
        std::thread::sleep(Duration::from_millis(500));
        assert_eq!(read_response(&mut stream).1.len(), 64 << 20);
        shards.wait().unwrap();
    }
}

/// A timeout that no test reaches.
const NEVER_MS: u64 = 3_600_000;

/// Starts a node whose drain does not time out.
fn node_with_grace(driver: DriverKind, first_request_ms: u64) -> Node {
    let mut builder = NodeBuilder::new(driver, 2);
    builder.net.drain_ms = NEVER_MS;
    builder.http.body_ms = NEVER_MS;
    builder.http.first_request_ms = first_request_ms;
    builder.start(|_| echo)
}

/// Keep-alive clients can then switch to another node immediately.
#[test]
fn drain_closes_idle_connections_but_serves_new_ones() {
    for driver in drivers() {
        let mut node = node_with_grace(driver, NEVER_MS);
        let (mut idle, mut new) = (connect(node.http), connect(node.http));
        assert_eq!(round_trip(&mut idle, "GET / HTTP/1.1\r\nhost: t\r\n\r\n").1, "GET /  0");
        node.wait_for(2, |counters| counters.http_accepted.get());
        let shards = node.shards.take().unwrap();
        shards.stop().drain();
        assert!(is_closed(&mut idle));
        assert_eq!(round_trip(&mut new, "GET / HTTP/1.1\r\nhost: t\r\n\r\n").1, "GET /  0");
        assert!(is_closed(&mut new));
        shards.wait().unwrap();
    }
}

#[test]
fn drain_closes_silent_connections_after_grace_period() {
    for driver in drivers() {
        let mut node = node_with_grace(driver, 10);
        let (mut busy, mut silent) = (begin(&node), connect(node.http));
        node.wait_for(2, |counters| counters.http_accepted.get());
        let shards = node.shards.take().unwrap();
        shards.stop().drain();
        assert!(is_closed(&mut silent));
        // The drain still waits for the in-flight request.
        busy.set_nonblocking(true).unwrap();
        assert_eq!(busy.peek(&mut [0]).unwrap_err().kind(), ErrorKind::WouldBlock);
        busy.set_nonblocking(false).unwrap();
        assert_eq!(round_trip(&mut busy, "x").1, "POST /slow  1");
        assert!(is_closed(&mut busy));
        shards.wait().unwrap();
    }
}

#[test]
fn disconnected_client_leaks_nothing() {
    for node in nodes() {
        for _ in 0..50 {
            let mut stream = connect(node.http);
            stream.write_all(b"GET /slow HTTP/1.1\r\nhost: t\r\n\r\n").unwrap();
        }
        node.wait_for(50, |counters| counters.http_accepted.get());
        node.wait_for(0, |counters| counters.http_open.get());
    }
}
