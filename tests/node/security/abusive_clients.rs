//! Runs credential guessing, oversized bodies, silent connections and slow readers concurrently,
//! and checks that normal users still receive every message. A release build gives meaningful
//! latencies (`JINDOU_SECONDS`).

use std::{
    fs,
    io::{Read, Write},
    net::{Shutdown, TcpStream},
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    thread,
    time::Duration,
};

use jindou_testkit::{
    TEST_TIMEOUT,
    chat_pairs::{PACE, Pair, StopGuard, chat},
    client::{Client, Login, LoginError, Transport},
    env_number, http,
    node::Node,
    raise_file_limit,
    socket::retry_interrupted,
};
use serde_json::json;

use crate::security::{
    closed_profile::request_with_header,
    jwt::{Signer, claims, jwks},
};

/// Numbers of silent connections and of slow readers.
const SILENT: usize = 1000;
const SLOW: usize = 1000;
/// Pairs of normal users.
const PAIRS: usize = 8;
/// Ten times the maximum payload and the maximum request body.
const CONTENT_SIZE: usize = 10 << 20;
const BODY_SIZE: usize = 320 << 20;
/// Abusive clients run at low priority: unlike in production, they share CPUs with the node and its
/// users.
const NICENESS: i32 = 19;

/// Counts of abusive operations.
#[derive(Debug, Default)]
struct Counts {
    guesses: AtomicU64,
    bodies: AtomicU64,
    slow_reads: AtomicU64,
}

/// Returns the raw socket of a logged-in client.
fn slow(node: &Node, uid: &str, token: &str) -> TcpStream {
    let mut socket = TcpStream::connect(node.tcp()).unwrap();
    socket.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    let params = json!({"uid": uid, "deviceId": "d", "token": token});
    let connect = json!({"method": "connect", "id": "c", "params": params}).to_string();
    socket.write_all(connect.as_bytes()).unwrap();
    let mut response = [0; 512];
    let size = retry_interrupted(|| socket.read(&mut response)).unwrap();
    assert!(String::from_utf8_lossy(&response[..size]).contains("\"reasonCode\":1"));
    socket.set_nonblocking(true).unwrap();
    socket
}

/// Tries invalid credentials on every listener and asserts that each rejects them.
fn guess(node: &Node, untrusted: &str) {
    for (transport, token) in [(Transport::Tcp, "guess"), (Transport::Ws, untrusted)] {
        let rejection = Client::login(node, &Login::new("ann0", transport).token(token)).err();
        assert_eq!(rejection, Some(LoginError::Reason(2)));
    }
    let password = r#"{"username":"op","password":"guess"}"#;
    for (address, request, header, body) in [
        (node.api_address(), "POST /user/token", "token: guess", "{}"),
        (node.manager(), "POST /manager/login", "x: y", password),
        (node.manager(), "GET /metrics", "Authorization: Bearer guess", ""),
    ] {
        let status = request_with_header(&address, request, header, body).status;
        assert!((400..500).contains(&status), "{request}: {status}");
    }
    let mut link = TcpStream::connect(node.cluster()).unwrap();
    link.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    // The node may already have closed the connection.
    let _ = link.write_all(&[7; 100]);
    let _ = link.shutdown(Shutdown::Write);
    let _ = link.read_to_end(&mut Vec::new());
}

/// Sends oversized input to the API and the client port. The node need not read all of it.
fn send_oversized(node: &Node, token: &str) {
    let head = format!(
        "POST /message/send HTTP/1.1\r\nHost: x\r\ntoken: boss\r\nContent-Length: {BODY_SIZE}\r\n\r\n"
    );
    let reply = http::exchange(TEST_TIMEOUT, &node.api_address(), head.as_bytes()).unwrap();
    assert_eq!(reply.status, 413, "{}", reply.text());
    let message =
        json!({"channel_id": "ann0", "channel_type": 1, "payload": "A".repeat(CONTENT_SIZE)});
    let status = request_with_header(
        &node.api_address(),
        "POST /message/send",
        "token: boss",
        &message.to_string(),
    )
    .status;
    assert_eq!(status, 400);
    let content = vec![b'x'; CONTENT_SIZE];
    let mut eve = Client::login(node, &Login::new("eve", Transport::Tcp).token(token)).unwrap();
    // A SEND header with a varint length.
    let _ = eve.raw(&[0x30, 0x80, 0x80, 0x80, 0x05]);
    let _ = eve.raw(&content);
    eve.closed();
    // Invalid JSON gets an error and leaves the session open, so the client closes it.
    let mut eve = slow(node, "eve", token);
    eve.set_nonblocking(false).unwrap();
    let _ = eve.write_all(&content);
    let _ = eve.shutdown(Shutdown::Write);
    let _ = eve.read_to_end(&mut Vec::new());
}

#[test]
fn normal_users_are_served_under_abuse() {
    raise_file_limit(16_384);
    let time = Duration::from_secs(env_number("JINDOU_SECONDS").unwrap_or(2));
    let (signer, untrusted) = (Signer::secret("1"), Signer::secret("1"));
    let dir = tempfile::tempdir().unwrap();
    let keys = dir.path().join("jwks.json");
    fs::write(&keys, jwks(&[&signer])).unwrap();
    let mut node = Node::prepare(&[
        ("WK_CLIENTJWT_KEYS", keys.to_str().unwrap()),
        ("WK_MANAGERTOKEN", "boss"),
        ("WK_METRICS_TOKEN", "secret"),
        ("WK_AUTH_USERS", "op:secret:*"),
        ("WK_CLUSTER_SECRET", "secret"),
        // Keep silent connections open for the whole test.
        ("WK_LIMITS_CONNECTDEADLINE", "10m"),
        ("WK_CONNIDLETIME", "1h"),
    ]);
    node.set_reachable();
    node.launch();
    node.wait_ready();
    let token = |uid: &str| signer.sign(&claims(uid, 3600));
    let mut pairs: Vec<_> = (0..PAIRS)
        .map(|number| {
            let [ann, bob] =
                [("ann", Transport::Tcp), ("bob", Transport::Ws)].map(|(name, transport)| {
                    let uid = format!("{name}{number}");
                    Client::login(&node, &Login::new(&uid, transport).token(&token(&uid))).unwrap()
                });
            Pair::new(ann, bob)
        })
        .collect();
    // The first messages create the channels.
    chat(&mut pairs, PACE * 4);
    let before = chat(&mut pairs, time);

    let silent: Vec<_> = (0..SILENT)
        .map(|index| TcpStream::connect([node.tcp(), node.ws()][index % 2].as_str()).unwrap())
        .collect();
    let uids: Vec<_> = (0..SLOW).map(|number| format!("slow{number}")).collect();
    let town = json!({"channel_id": "town", "channel_type": 2, "subscribers": uids}).to_string();
    assert_eq!(
        request_with_header(&node.api_address(), "POST /channel", "token: boss", &town).status,
        200
    );
    let mut slow: Vec<_> = uids.iter().map(|uid| slow(&node, uid, &token(uid))).collect();
    let (counts, is_over) = (Counts::default(), AtomicBool::new(false));
    let until_over = &|mut action: Box<dyn FnMut() + Send + '_>, delay: Duration| {
        rustix::process::nice(NICENESS).unwrap();
        while !is_over.load(Ordering::Relaxed) {
            action();
            thread::sleep(delay);
        }
    };
    let during = thread::scope(|scope| {
        let guesses = || {
            guess(&node, &untrusted.sign(&claims("ann0", 3600)));
            counts.guesses.fetch_add(6, Ordering::Relaxed);
        };
        let bodies = || {
            send_oversized(&node, &token("eve"));
            counts.bodies.fetch_add(4, Ordering::Relaxed);
        };
        let reads = || {
            for socket in &mut slow {
                // There may be no data yet.
                let size = socket.read(&mut [0; 64]).unwrap_or(0);
                counts.slow_reads.fetch_add(u64::from(size > 0), Ordering::Relaxed);
            }
        };
        let news = || {
            let message = json!({"channel_id": "town", "channel_type": 2, "payload": "bmV3cw=="});
            let reply = request_with_header(
                &node.api_address(),
                "POST /message/send",
                "token: boss",
                &message.to_string(),
            );
            assert_eq!(reply.status, 200, "{}", reply.text());
        };
        let actions: [(Box<dyn FnMut() + Send>, u64); 4] = [
            (Box::new(guesses), 10),
            (Box::new(bodies), 200),
            (Box::new(reads), 200),
            (Box::new(news), 500),
        ];
        for (action, delay) in actions {
            scope.spawn(move || until_over(action, Duration::from_millis(delay)));
        }
        let _end = StopGuard(&is_over);
        chat(&mut pairs, time)
    });
    println!("p50 and p99 of {PAIRS} pairs: baseline {before:?}, under abuse {during:?}");
    println!("{SILENT} silent, {SLOW} slow, {counts:?}");
    let Counts { guesses, bodies, slow_reads } = counts;
    assert!([guesses, bodies, slow_reads].iter().all(|count| count.load(Ordering::Relaxed) > 0));
    // The normal users must still be connected.
    drop((silent, slow));
    chat(&mut pairs, PACE * 4);
    assert!(node.is_alive());
}
