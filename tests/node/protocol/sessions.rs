//! Connection and session handling, with a regression test for each known v2.2.5 bug.

use std::{
    io::{BufRead, BufReader, Write},
    net::TcpStream,
    process::Command,
    sync::atomic::{AtomicU32, Ordering},
    thread,
};

use base64::{Engine, prelude::BASE64_STANDARD};
use jindou_testkit::{
    TEST_TIMEOUT,
    api::Api,
    client::{Channel, Client, Login, LoginError, SUCCESS, Transport},
    eventually, http,
    node::Node,
    raise_file_limit, server_binary,
};
use serde_json::json;

const AUTH_FAIL: u8 = 2;
const PAYLOAD_DECODE_ERROR: u8 = 9;
const CONNECT_KICK: u8 = 12;
const BAN: u8 = 19;
const CLIENT_KEY_IS_EMPTY: u8 = 21;
/// Device flags and levels.
const APP: u8 = 0;
const WEB: u8 = 1;
const MASTER: u8 = 1;

fn expect_rejection(node: &Node, login: &Login) -> LoginError {
    Client::login(node, login).err().expect("a rejection")
}

/// v2.2.5 sends nothing for six seconds.
#[test]
fn rejected_connect_gets_reason_and_close() {
    let node = Node::start_with(&[("WK_TOKENAUTHON", "true")]);
    let api = node.api();
    for uid in ["ann", "banned"] {
        api.token(uid, "right", APP, MASTER);
    }
    let ban = json!({"channel_id": "banned", "channel_type": 1, "ban": 1});
    api.post("/channel/info", &ban);
    for transport in Transport::ALL {
        let login = |uid, token| Login::new(uid, transport).token(token);
        let cases = [("ann", "wrong", AUTH_FAIL), ("ann", "", AUTH_FAIL), ("banned", "right", BAN)];
        for (uid, token, reason) in cases {
            let rejected = expect_rejection(&node, &login(uid, token));
            assert_eq!(rejected, LoginError::Reason(reason), "{uid} {token:?} over {transport:?}");
        }
        Client::login(&node, &login("ann", "right")).unwrap();
    }
}

/// Clients must not be able to impersonate the sender of system messages.
#[test]
fn system_uid_cannot_connect() {
    for token_auth in ["true", "false"] {
        let node = Node::start_with(&[("WK_TOKENAUTHON", token_auth), ("WK_STRESS", "true")]);
        let token =
            json!({"uid": "____system", "token": "t", "device_flag": APP, "device_level": 1});
        let rejected = node.api().try_post("/user/token", &token).unwrap();
        assert_eq!(rejected.status, 400, "{}", rejected.text());
        for transport in Transport::ALL {
            for token in ["", "t"] {
                let login = Login::new("____system", transport).token(token);
                assert_eq!(
                    expect_rejection(&node, &login),
                    LoginError::Reason(AUTH_FAIL),
                    "{transport:?}"
                );
            }
        }
        // `stress` does not disable authentication.
        let ann = Login::new("ann", Transport::Tcp).token("none");
        assert_eq!(Client::login(&node, &ann).is_ok(), token_auth == "false");
    }
}

/// v2.2.5 forgets the connection and leaves its socket open.
#[test]
fn kicked_or_removed_connection_is_closed() {
    let node = Node::start();
    let api = node.api();
    for transport in Transport::ALL {
        let mut kicked = Client::connect(&node, &format!("kicked-{transport:?}"), transport);
        let mut removed = Client::connect(&node, &format!("removed-{transport:?}"), transport);
        for (path, client) in [("/conn/kick", &kicked), ("/conn/remove", &removed)] {
            let id = api.connections(client.uid())[0];
            api.post(path, &json!({"uid": client.uid(), "conn_id": id}));
        }
        assert_eq!(kicked.disconnected(), (CONNECT_KICK, "server kick".to_owned()));
        kicked.closed();
        removed.closed();
        assert_eq!(removed.drain_events(), []);
    }
}

#[test]
fn replaced_or_quit_session_is_notified_and_closed() {
    let node = Node::start_with(&[("WK_TOKENAUTHON", "true")]);
    let api = node.api();
    let text = |text: &str| (CONNECT_KICK, text.to_owned());
    for transport in Transport::ALL {
        let uid = format!("ann-{transport:?}");
        api.token(&uid, "t", WEB, MASTER);
        let login = |device| Login::new(&uid, transport).token("t").device(device, WEB);
        let mut first = Client::login(&node, &login("first")).unwrap();
        let mut second = Client::login(&node, &login("second")).unwrap();
        assert_eq!(first.disconnected(), text("login in other device"));
        first.closed();
        api.token(&uid, "t", WEB, MASTER);
        assert_eq!(second.disconnected(), text("账号在其他设备上登录"));
        second.closed();
        let mut third = Client::login(&node, &login("third")).unwrap();
        api.post("/user/device_quit", &json!({"uid": uid, "device_flag": WEB}));
        assert_eq!(third.disconnected(), text(""));
        third.closed();
        assert_eq!(expect_rejection(&node, &login("fourth")), LoginError::Reason(AUTH_FAIL));
    }
}

/// G9: messages sent after a kick do not reach the kicked connection.
#[test]
fn nothing_is_pushed_after_a_kick() {
    let node = Node::start();
    let mut bob = Client::connect(&node, "bob", Transport::Tcp);
    let mut ann = Client::connect(&node, "ann", Transport::Tcp);
    let id = node.api().connections("bob")[0];
    node.api().post("/conn/kick", &json!({"uid": "bob", "conn_id": id}));
    bob.disconnected();
    ann.deliver(&Channel::person("bob"), "late", b"too late for this connection");
    bob.closed();
    assert_eq!(bob.drain_events(), []);
}

/// Idle connections on any port cannot consume the descriptors reserved for storage, and the limit
/// is logged.
#[test]
fn descriptor_exhaustion_loses_no_messages() {
    const IDLE_COUNT: usize = 400;
    /// Enough for the log to create new tables.
    const SEND_COUNT: usize = 250;
    raise_file_limit(4096);
    let mut node = Node::prepare(&[("WK_SHARDS", "2")]);
    let mut shell = Command::new("sh");
    shell.args(["-c", "ulimit -n 300; exec \"$0\""]).arg(server_binary());
    node.launch_via(shell);
    node.wait_ready();
    let mut backend = TcpStream::connect(node.api_address()).unwrap();
    backend.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    let message = Api::message("ann", &Channel::person("bob"), "", &[b'x'; 100_000]).to_string();
    let request = format!(
        "POST /message/send HTTP/1.1\r\nHost: node\r\nContent-Type: application/json\r\n\
         Content-Length: {}\r\n\r\n{message}",
        message.len()
    );
    let mut responses = BufReader::new(backend.try_clone().unwrap()).lines();
    let mut send = |n: usize| {
        backend.write_all(request.as_bytes()).unwrap();
        let status =
            responses.find(|line| line.as_ref().is_ok_and(|line| line.contains("HTTP/1.1 ")));
        let status = status.unwrap_or_else(|| panic!("no response after {n} messages")).unwrap();
        assert!(status.contains(" 200 "), "{status} after {n} messages");
    };
    // Ensure that the backend connection is accepted before the descriptors run out.
    send(0);
    let endpoints =
        [node.tcp(), node.ws(), node.api_address(), node.manager(), node.demo(), node.cluster()];
    let dial = |n: usize| TcpStream::connect(&endpoints[n % endpoints.len()]).unwrap();
    let idle: Vec<_> = (0..IDLE_COUNT).map(dial).collect();
    eventually("the rejection in the log", || {
        node.log().contains("open file limit of 300 reached").then_some(())
    });
    (1..SEND_COUNT).for_each(send);
    drop(idle);
}

#[test]
fn full_node_serves_probes_metrics_and_administration() {
    raise_file_limit(4096);
    let mut node = Node::prepare(&[("WK_SHARDS", "1")]);
    let mut shell = Command::new("sh");
    shell.args(["-c", "ulimit -n 300; exec \"$0\""]).arg(server_binary());
    node.launch_via(shell);
    node.wait_ready();
    let (api, manager) = (node.api_address(), node.manager());
    let status = |address: &str, path: &str| {
        http::request(address, "GET", path, b"").map_or(0, |reply| reply.status)
    };
    // Idle connections on both ports, and requests whose body never arrives.
    let dial = |n: usize| {
        let mut stream =
            TcpStream::connect(if n.is_multiple_of(3) { &manager } else { &api }).unwrap();
        if n % 3 == 1 {
            // The node may have closed it already.
            let _ = stream.write_all(b"POST /conn/kick HTTP/1.1\r\nContent-Length: 9\r\n\r\n{");
        }
        stream
    };
    let mut held: Vec<_> = (0..400).map(dial).collect();
    // A request fails while evicted connections are still closing.
    eventually("only essential requests are served", || {
        held.push(dial(2));
        let essential = [
            (&api, "/healthz"),
            (&api, "/readyz"),
            (&api, "/cluster/info"),
            (&manager, "/metrics"),
        ];
        let is_served = essential.iter().all(|(address, path)| status(address, path) == 200);
        (is_served && status(&api, "/route") == 503).then_some(())
    });
    drop(held);
    eventually("the API recovers", || (status(&api, "/route") == 200).then_some(()));
}

/// v2.2.5 ignores 1–3% of CONNECTs.
#[test]
fn all_10_000_valid_connects_succeed() {
    const COUNT: u32 = 10_000;
    const DIALS: usize = 64;
    raise_file_limit(4096);
    let node = Node::start();
    let (next, lost) = (AtomicU32::new(0), AtomicU32::new(0));
    thread::scope(|scope| {
        for _ in 0..DIALS {
            scope.spawn(|| {
                loop {
                    let n = next.fetch_add(1, Ordering::Relaxed);
                    if n >= COUNT {
                        return;
                    }
                    let transport = Transport::ALL[n as usize % 4];
                    let login = Login::new(&format!("u{n}"), transport);
                    if let Err(rejection) = Client::login(&node, &login) {
                        println!("{n} over {transport:?}: {rejection:?}");
                        lost.fetch_add(1, Ordering::Relaxed);
                    }
                }
            });
        }
    });
    assert_eq!(lost.load(Ordering::Relaxed), 0, "failed CONNECTs out of {COUNT}");
}

/// v2.2.5 reports healthy before its slots accept writes.
#[test]
fn healthy_only_when_all_raft_groups_accept_writes() {
    let mut node = Node::start();
    for round in 0..3 {
        // Write to many slots immediately, without retries.
        let mut ann = Client::connect(&node, "ann", Transport::Tcp);
        for n in 0..64 {
            let no = format!("{round}-{n}");
            ann.deliver(&Channel::person(&format!("peer-{n}")), &no, b"at once");
            node.api().send("back-end", &Channel::person(&format!("peer-{n}")), &no, b"at once");
        }
        let health = http::request(&node.api_address(), "GET", "/health", b"").unwrap();
        assert_eq!((health.status, health.json()), (200, json!({"status": "ok"})));
        let ready = http::request(&node.api_address(), "GET", "/readyz", b"").unwrap();
        assert_eq!(ready.status, 200, "{}", ready.text());
        match round {
            0 => node.kill(),
            _ => assert!(node.terminate().0.success()),
        }
        node.restart();
    }
}

/// A blank uid in a list crashes v2.2.5, and again at every restart.
#[test]
fn blank_uids_in_a_list_are_dropped() {
    let mut node = Node::start();
    let api = node.api();
    let group = api.group("g", &["ann", "", "bob"]);
    let list = |key: &str, uids: &[&str]| json!({"channel_id": "g", "channel_type": 2, key: uids});
    for path in ["/channel/subscriber_add", "/channel/subscriber_remove"] {
        api.post(path, &list("subscribers", &["cat", ""]));
    }
    for what in ["blacklist_add", "blacklist_set", "blacklist_remove"] {
        api.post(&format!("/channel/{what}"), &list("uids", &["dan", ""]));
    }
    let white = json!({"channel_id": "ann", "channel_type": 1, "uids": ["bob", ""]});
    api.post("/channel/whitelist_add", &white);
    for _ in 0..2 {
        let mut ann = Client::connect(&node, "ann", Transport::Tcp);
        let mut bob = Client::connect(&node, "bob", Transport::Ws);
        ann.deliver(&group, &format!("pid-{}", node.pid()), b"still here");
        assert_eq!(bob.receive().payload, b"still here");
        node.kill();
        node.restart();
    }
}

/// This crashes v2.2.5.
#[test]
fn wrong_manager_token_is_rejected_safely() {
    let node = Node::start_with(&[("WK_MANAGERTOKEN", "secret")]);
    let mut bob = Client::connect(&node, "bob", Transport::Tcp);
    for transport in Transport::ALL {
        let login = |token| Login::new("____manager", transport).token(token);
        for token in ["wrong", "", "secre", "secrets"] {
            assert_eq!(expect_rejection(&node, &login(token)), LoginError::Reason(AUTH_FAIL));
        }
        Client::login(&node, &login("secret")).unwrap();
    }
    bob.ping();
}

#[test]
fn weak_or_invalid_client_key_is_rejected() {
    let node = Node::start();
    let zeros = "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=";
    let one = "AQAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=";
    for transport in [Transport::Tcp, Transport::Ws] {
        for key in [zeros, one, "", "AAAA", "no base64"] {
            let mut login = Login::new("ann", transport);
            login.client_key = Some(key.to_owned());
            let rejected = expect_rejection(&node, &login);
            assert_eq!(rejected, LoginError::Reason(CLIENT_KEY_IS_EMPTY), "{key:?}");
        }
    }
}

/// v2.2.5 drops the rest of the batch, including PINGs.
#[test]
fn undecryptable_frame_does_not_affect_its_batch() {
    let node = Node::start();
    for transport in [Transport::Tcp, Transport::Ws] {
        let mut ann = Client::connect(&node, &format!("ann-{transport:?}"), transport);
        let mut bob = Client::connect(&node, "bob", Transport::Tcp);
        let to = Channel::person("bob");
        let (first, good) = ann.frame(&to, "first", b"before");
        let mut batch = vec![good];
        // The first of the two blocks ends in a letter, which is invalid padding.
        let two = BASE64_STANDARD.decode(ann.seal(&[b'a'; 16])).unwrap();
        let unpadded = BASE64_STANDARD.encode(&two[..16]);
        // Each has a valid message key: invalid base64, empty, a partial block, and unpadded.
        let bad: [&[u8]; 4] = [b"***", b"", b"AAAA", unpadded.as_bytes()];
        for (n, wire) in (1000..).zip(bad) {
            batch.push(ann.frame_with_raw_payload(n, &to, "bad", wire));
        }
        batch.push(vec![0x70]);
        let (last, good) = ann.frame(&to, "last", b"after");
        batch.push(good);
        ann.write(&batch).unwrap();
        assert_eq!(ann.ack(first).reason, SUCCESS);
        for n in 1000..1004 {
            let ack = ann.ack(n);
            assert_eq!((ack.reason, ack.seq), (PAYLOAD_DECODE_ERROR, 0));
        }
        ann.ping();
        let last = ann.ack(last);
        assert_eq!((last.reason, last.seq), (SUCCESS, 2));
        assert_eq!(
            (bob.receive().payload, bob.receive().payload),
            (b"before".to_vec(), b"after".to_vec())
        );
    }
}

/// G5, G10: messages to an offline user are listed, counted as unread, and can be marked read.
#[test]
fn offline_user_has_correct_unread_count() {
    let node = Node::start();
    let api = node.api();
    let group = api.group("g", &["ann", "bob"]);
    let mut ann = Client::connect(&node, "ann", Transport::Tcp);
    for n in 1..=7 {
        ann.deliver(&group, &format!("g{n}"), b"to all");
        ann.deliver(&Channel::person("bob"), &format!("p{n}"), b"to Bob");
    }
    for channel in ["g", "ann"] {
        let seen = api.conversation("bob", channel).unwrap();
        assert_eq!((&seen["unread"], &seen["last_msg_seq"]), (&json!(7), &json!(7)), "{channel}");
        let kind = if channel == "g" { 2 } else { 1 };
        let body = json!({"uid": "bob", "channel_id": channel, "channel_type": kind, "unread": 3});
        api.post("/conversations/setUnread", &body);
        assert_eq!(api.conversation("bob", channel).unwrap()["unread"], 3);
        api.post("/conversations/clearUnread", &body);
        assert_eq!(api.conversation("bob", channel).unwrap()["unread"], 0);
    }
    let own = eventually("Ann's own conversation", || api.conversation("ann", "bob"));
    assert_eq!(own["unread"], 0);
}
