//! Every acknowledged message reaches the webhook receiver at least once, despite node and receiver
//! crashes (decision 0013).
//!
//! `JINDOU_ROUNDS` sets the number of kills (4 by default).

use std::{
    collections::{BTreeSet, HashMap},
    sync::{
        Arc, Condvar, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use hmac::{Hmac, KeyInit as _, Mac};
use jindou_testkit::{
    SeededRng, TEST_TIMEOUT,
    chat_pairs::StopGuard,
    client::{Channel, Client, Login, Transport},
    cluster::Nodes,
    env_number, eventually,
    grpc_receiver::{GrpcReceiver, Outcome},
    http_receiver::{Receiver, RecordedRequest},
    node::Node,
};
use serde_json::{Value, json};
use sha2::Sha256;

/// Each writer has its own group.
const WRITERS: u64 = 4;
/// The longest retry backoff for an unreachable receiver.
const BACKOFF_MAX: Duration = Duration::from_secs(15);

/// Timeout before a writer tries another node.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns whether the send was acknowledged within the timeout.
fn send(nodes: &Nodes, index: usize, group: &str, number: &str) -> bool {
    let body = json!({"header": {"red_dot": 1}, "from_uid": "ann", "channel_id": group,
            "channel_type": 2, "client_msg_no": number, "payload": "aGk="});
    nodes.api(index).with_timeout(REQUEST_TIMEOUT).try_post_json("/message/send", &body).is_ok()
}

/// Sums a metric over all shards of all nodes.
fn total(nodes: &Nodes, name: &str) -> u64 {
    nodes.iter().map(|node| sum(&metrics(&node), name)).sum()
}

fn client_msg_no(message: &Value) -> &str {
    message["client_msg_no"].as_str().unwrap()
}

#[test]
fn events_survive_node_and_receiver_kills() {
    let rng = SeededRng::new("integrations::webhooks::events_survive_node_and_receiver_kills");
    run_with_kills(rng, 1);
}

#[test]
fn events_survive_kills_in_cluster() {
    let rng = SeededRng::new("integrations::webhooks::events_survive_kills_in_cluster");
    run_with_kills(rng, 3);
}

fn run_with_kills(mut rng: SeededRng, node_count: usize) {
    let mut receiver = Receiver::start();
    let nodes = Nodes::start(
        node_count,
        &[
            ("WK_WEBHOOK_HTTPADDR", &receiver.url()),
            ("WK_WEBHOOK_MSGNOTIFYEVENTPUSHINTERVAL", "50ms"),
        ],
    );
    for writer in 0..WRITERS {
        nodes.api(0).group(&format!("g-{writer}"), &["ann", "bob"]);
    }
    let acked = Mutex::new(BTreeSet::new());
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let _stop = StopGuard(&is_over);
        for writer in 0..WRITERS {
            let (nodes, acked, is_over) = (&nodes, &acked, &is_over);
            scope.spawn(move || {
                let mut index = 0;
                for n in 0.. {
                    if is_over.load(Ordering::SeqCst) {
                        return;
                    }
                    let number = format!("{writer}-{n}");
                    if send(nodes, index, &format!("g-{writer}"), &number) {
                        acked.lock().unwrap().insert(number);
                    } else {
                        index += 1;
                        thread::sleep(Duration::from_millis(20));
                    }
                }
            });
        }
        for round in 0..env_number("JINDOU_ROUNDS").unwrap_or(4) {
            thread::sleep(Duration::from_millis(rng.between(200, 800)));
            if round % 2 == 1 {
                receiver.kill();
                thread::sleep(Duration::from_millis(rng.between(0, 700)));
            }
            let victim = rng.between(0, node_count as u64) as usize;
            // Allow time for failover.
            let downtime = if node_count > 1 { rng.between(500, 2_000) } else { 0 };
            nodes.restart(victim, Duration::from_millis(downtime));
            if round % 2 == 1 {
                thread::sleep(Duration::from_millis(rng.between(0, 700)));
                receiver.restart();
            }
        }
        // Require some traffic even if the nodes were up only briefly.
        eventually("some acknowledgements", || (acked.lock().unwrap().len() > 50).then_some(()));
    });
    let acked = acked.into_inner().unwrap();
    let (mut undelivered, mut unpushed, mut delivered) = (acked.clone(), acked.clone(), 0);
    let all = receiver.requests().follow(4 * BACKOFF_MAX, |request| {
        match &*request.event {
            _ if request.status != 200 => {}
            "msg.notify" => {
                for message in request.body.as_array().unwrap() {
                    delivered += 1;
                    undelivered.remove(client_msg_no(message));
                }
            }
            "msg.offline" if request.body["to_uids"] == json!(["bob"]) => {
                unpushed.remove(client_msg_no(&request.body));
            }
            _ => {}
        }
        (undelivered.is_empty() && unpushed.is_empty()).then_some(())
    });
    let (count, left) = (acked.len(), (undelivered.len(), unpushed.len()));
    assert!(all.is_some(), "undelivered: (notify, offline) = {left:?} of {count}");
    println!("{count} acknowledged, {delivered} delivered");
    // Delivered events leave the outbox.
    eventually("an empty outbox", || (total(&nodes, "jindou_notices{") == 0).then_some(()));
}

pub fn metrics(node: &Node) -> String {
    let reply = jindou_testkit::http::request(&node.manager(), "GET", "/metrics", b"").unwrap();
    reply.text()
}

/// Sums a metric over the shards of one node.
fn sum(metrics: &str, name: &str) -> u64 {
    let lines = metrics.lines().filter(|line| line.starts_with(name));
    lines.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
}

#[test]
fn receiver_outage_blocks_no_sends_and_loses_no_events() {
    let mut receiver = Receiver::start();
    let url = receiver.url();
    let environment = [
        ("WK_WEBHOOK_HTTPADDR", url.as_str()),
        ("WK_WEBHOOK_FOCUSEVENTS", "msg.notify"),
        ("WK_WEBHOOK_MSGNOTIFYEVENTPUSHINTERVAL", "10ms"),
        ("WK_WEBHOOK_SECRET", "hush"),
    ];
    let nodes = Nodes::start(1, &environment);
    let group = nodes.api(0).group("g", &["ann", "bob"]);
    receiver.kill();
    // Far more events than can be in flight. No send waits for the receiver.
    for n in 0..700 {
        nodes.api(0).send("ann", &group, &format!("n-{n}"), b"hi");
    }
    assert!(total(&nodes, "jindou_notices{") >= 700);
    receiver.set_status(503);
    receiver.restart();
    let rejected =
        receiver.requests().follow(TEST_TIMEOUT, |request| (request.status == 503).then_some(()));
    assert!(rejected.is_some(), "no request was retried");
    receiver.set_status(200);
    let mut seqs: Vec<u64> = Vec::new();
    let last = receiver.requests().follow(TEST_TIMEOUT, |request| {
        if request.status == 200 {
            for message in request.body.as_array().unwrap() {
                let seq = message["message_seq"].as_u64().unwrap();
                // A request that timed out is retried, so skip duplicates.
                if seqs.last().is_none_or(|last| seq > *last) {
                    seqs.push(seq);
                }
            }
        }
        (seqs.len() >= 700).then(|| request.clone())
    });
    assert_eq!(seqs, (1..=700).collect::<Vec<u64>>());
    let request = last.unwrap();
    assert_eq!(request.headers["content-type"], "application/json");
    assert_eq!(request.headers["x-jindou-signature"], signature("hush", &request));
    assert!(!nodes.node(0).log().contains("hush"));
}

/// More messages than one Raft group keeps in flight.
const MANY: usize = 700;
/// Concurrent `msg.offline` requests.
const CONCURRENCY: usize = 16;

/// Sends many messages and waits until a receiver with these response statuses has all `expected`
/// events.
fn deliver_all(expected: &str, statuses: &[(&str, u16)]) -> Receiver {
    let receiver = Receiver::start();
    for (event, status) in statuses {
        receiver.set_event_status(event, *status);
    }
    let environment = [
        ("WK_WEBHOOK_HTTPADDR", &*receiver.url()),
        ("WK_WEBHOOK_MSGNOTIFYEVENTPUSHINTERVAL", "10ms"),
        ("WK_WEBHOOK_MSGNOTIFYEVENTRETRYMAXCOUNT", "2"),
    ];
    let nodes = Nodes::start(1, &environment);
    let group = nodes.api(0).group("g", &["ann", "bob"]);
    for n in 0..MANY {
        nodes.api(0).send("ann", &group, &format!("n-{n}"), b"hi");
    }
    let mut numbers = BTreeSet::new();
    let all = receiver.requests().follow(TEST_TIMEOUT, |request| {
        if request.event == expected {
            let messages =
                request.body.as_array().map_or(std::slice::from_ref(&request.body), |all| all);
            numbers.extend(messages.iter().map(|message| client_msg_no(message).to_owned()));
        }
        (numbers.len() == MANY).then_some(())
    });
    assert!(all.is_some(), "{} of {MANY} {expected}", numbers.len());
    eventually("an empty outbox", || (total(&nodes, "jindou_notices{") == 0).then_some(()));
    receiver
}

#[test]
fn notify_only_receiver_gets_all_messages() {
    let receiver = deliver_all("msg.notify", &[("msg.offline", 400), ("user.onlinestatus", 404)]);
    // The receiver may have sent a push despite its error status, so retries must be limited.
    let mut attempts = HashMap::<String, usize>::new();
    receiver.requests().follow(Duration::ZERO, |request| {
        if request.event == "msg.offline" {
            *attempts.entry(client_msg_no(&request.body).to_owned()).or_default() += 1;
        }
        None::<()>
    });
    assert!(attempts.values().all(|count| *count <= 2), "{attempts:?}");
}

#[test]
fn offline_event_outlasts_server_errors_and_blocks_no_other() {
    let receiver = Receiver::start();
    receiver.set_event_status("msg.offline", 500);
    let node = Node::start_with(&[
        ("WK_WEBHOOK_HTTPADDR", &receiver.url()),
        ("WK_WEBHOOK_FOCUSEVENTS", "msg.offline"),
        ("WK_WEBHOOK_MSGNOTIFYEVENTRETRYMAXCOUNT", "2"),
    ]);
    let group = node.api().group("g", &["ann", "bob"]);
    for number in ["first", "second"] {
        node.api().send("ann", &group, number, b"hi");
    }
    let mut attempts = HashMap::<String, usize>::new();
    let retried = receiver.requests().follow(TEST_TIMEOUT, |request| {
        *attempts.entry(client_msg_no(&request.body).to_owned()).or_default() += 1;
        (attempts.len() == 2 && attempts.values().all(|count| *count > 3)).then_some(())
    });
    assert!(retried.is_some(), "{attempts:?}");
}

#[test]
fn offline_events_outlast_server_errors_and_a_restart() {
    let receiver = Receiver::start();
    receiver.set_status(500);
    let mut node = Node::start_with(&[
        ("WK_WEBHOOK_HTTPADDR", &receiver.url()),
        ("WK_WEBHOOK_FOCUSEVENTS", "msg.offline"),
    ]);
    let await_all = || {
        let mut numbers = BTreeSet::new();
        let all = receiver.requests().follow(TEST_TIMEOUT, |request| {
            numbers.insert(client_msg_no(&request.body).to_owned());
            (numbers.len() == MANY).then_some(())
        });
        assert!(all.is_some(), "{} of {MANY} events", numbers.len());
    };
    let group = node.api().group("g", &["ann", "bob"]);
    for n in 0..MANY {
        node.api().send("ann", &group, &format!("n-{n}"), b"hi");
    }
    // The failures block no later event.
    await_all();
    node.terminate();
    receiver.requests().take();
    receiver.set_status(200);
    node.launch();
    node.wait_ready();
    await_all();
    eventually("an empty queue", || (node.metric("jindou_notices") == 0).then_some(()));
}

#[test]
fn offline_only_receiver_gets_all_messages() {
    deliver_all("msg.offline", &[("msg.notify", 400)]);
}

#[test]
fn worker_pools_post_concurrently_and_keep_channel_order() {
    const CHANNELS: usize = 16;
    const MESSAGES: u64 = 3;
    let receiver = Receiver::start();
    // The channel and seq of each request.
    let arrived = Arc::new((Mutex::new(Vec::<(String, u64)>::new()), Condvar::new()));
    let shared = arrived.clone();
    receiver.set_responder(move |body| {
        let mut all = shared.0.lock().unwrap();
        let channel = body[0]["channel_id"].to_string();
        all.push((channel.clone(), body[0]["message_seq"].as_u64().unwrap()));
        shared.1.notify_all();
        // Holds the first request until another channel has one.
        drop(shared.1.wait_while(all, |all| all.iter().all(|(id, _)| *id == channel)).unwrap());
        String::new()
    });
    let node = Node::start_with(&[
        ("WK_WEBHOOK_HTTPADDR", &receiver.url()),
        ("WK_WEBHOOK_FOCUSEVENTS", "msg.notify"),
        ("WK_WEBHOOK_MSGNOTIFYEVENTCOUNTPERPUSH", "1"),
        ("WK_SHARDS", "5"),
    ]);
    for channel in 0..CHANNELS {
        let group = node.api().group(&format!("g-{channel}"), &["ann"]);
        for number in 0..MESSAGES {
            node.api().send("ann", &group, &format!("{channel}-{number}"), b"hi");
        }
    }
    eventually("all events", || {
        let mut last_seqs = HashMap::new();
        for (channel, seq) in arrived.0.lock().unwrap().clone() {
            let last = last_seqs.entry(channel).or_insert(0);
            // A request that times out is repeated.
            assert!(seq <= *last + 1, "seq {seq} follows {last}");
            *last = seq.max(*last);
        }
        last_seqs.into_values().eq([MESSAGES; CHANNELS]).then_some(())
    });
}

#[test]
fn any_2xx_status_counts_as_delivered() {
    let receiver = deliver_all("msg.notify", &[("msg.notify", 204), ("msg.offline", 201)]);
    let (mut seen, mut duplicates) = (BTreeSet::new(), Vec::new());
    receiver.requests().follow(Duration::ZERO, |request| {
        if request.event == "msg.offline" && !seen.insert(client_msg_no(&request.body).to_owned()) {
            duplicates.push(client_msg_no(&request.body).to_owned());
        }
        None::<()>
    });
    // A stalled machine can time out the requests in flight.
    assert!(duplicates.len() <= CONCURRENCY, "delivered twice: {duplicates:?}");
}

#[test]
fn grpc_takes_precedence_and_retries_failures() {
    let failures = [Outcome::Error, Outcome::Code("14"), Outcome::Reset, Outcome::Code("13")];
    let (grpc, http) = (GrpcReceiver::start(&failures), Receiver::start());
    let environment = [
        ("WK_WEBHOOK_GRPCADDR", grpc.address()),
        ("WK_WEBHOOK_HTTPADDR", &http.url()),
        ("WK_WEBHOOK_MSGNOTIFYEVENTPUSHINTERVAL", "10ms"),
    ];
    let nodes = Nodes::start(1, &environment);
    let group = nodes.api(0).group("g", &["ann", "bob"]);
    // Larger than the HTTP/2 flow-control window.
    let payload = "aGkh".repeat(50_000);
    let body = json!({"from_uid": "ann", "channel_id": "g", "channel_type": 2,
        "client_msg_no": "large", "payload": payload});
    nodes.api(0).post("/message/send", &body);
    for n in 0..50 {
        nodes.api(0).send("ann", &group, &format!("n-{n}"), b"hi");
    }
    let (mut seqs, mut pushed, mut large) = (BTreeSet::new(), BTreeSet::new(), None);
    let all = grpc.requests().follow(TEST_TIMEOUT, |request| {
        if request.event == "msg.notify" {
            for message in request.body.as_array().unwrap() {
                seqs.insert(message["message_seq"].as_u64().unwrap());
                if client_msg_no(message) == "large" {
                    large = Some(message["payload"].clone());
                }
            }
        } else if request.event == "msg.offline" && request.body["to_uids"] == json!(["bob"]) {
            pushed.insert(client_msg_no(&request.body).to_owned());
        }
        (seqs.len() == 51 && pushed.len() == 51).then_some(())
    });
    assert!(all.is_some(), "{} notify and {} offline events delivered", seqs.len(), pushed.len());
    assert_eq!(large.unwrap(), payload);
    assert_eq!(grpc.outcomes_left(), 0);
    assert!(total(&nodes, "jindou_webhook_failures_total") >= 4);
    eventually("an empty outbox", || (total(&nodes, "jindou_notices{") == 0).then_some(()));
    let called = http.requests().follow(Duration::ZERO, |request| Some(request.clone()));
    assert!(called.is_none(), "HTTP was called, too: {called:?}");
}

#[test]
fn offline_event_includes_unread_counts() {
    let receiver = Receiver::start();
    let environment = [("WK_WEBHOOK_HTTPADDR", &*receiver.url()), ("WK_WEBHOOK_UNREADON", "true")];
    let nodes = Nodes::start(3, &environment);
    nodes.api(0).group("g", &["ann", "bob", "cid"]);
    nodes.api(0).group("h", &["ann", "bob"]);
    let read = json!({"uid": "bob", "channel_id": "g", "channel_type": 2, "message_seq": 2});
    let mut totals = Vec::new();
    for (group, number) in [("g", "1"), ("g", "2"), ("h", "3"), ("g", "4")] {
        if number == "4" {
            nodes.api(1).post("/conversations/clearUnread", &read);
        }
        nodes.api(0).send("ann", &Channel::group(group), number, b"hi");
        let request = receiver.requests().follow(TEST_TIMEOUT, |request| {
            (request.event == "msg.offline" && request.body["client_msg_no"] == number)
                .then(|| request.clone())
        });
        totals.push(request.unwrap().body["unread"].clone());
    }
    let expected = [
        json!({"bob": 1, "cid": 1}),
        json!({"bob": 2, "cid": 2}),
        json!({"bob": 3}),
        json!({"bob": 2, "cid": 3}),
    ];
    assert_eq!(totals, expected);
}

#[test]
fn unread_total_follows_reads_and_replies_elsewhere() {
    let receiver = Receiver::start();
    let environment = [("WK_WEBHOOK_HTTPADDR", &*receiver.url()), ("WK_WEBHOOK_UNREADON", "true")];
    let nodes = Nodes::start(3, &environment);
    let [g, h] = ["g", "h"].map(|id| nodes.api(0).group(id, &["ann", "bob"]));
    let of_ann = [g.clone(), h.clone(), Channel::person("bob")];
    let of_bob = [g, h, Channel::person("ann")];
    let mut desktop = Client::connect(&nodes.node(1), "bob", Transport::Tcp);
    let mut rng =
        SeededRng::new("integrations::webhooks::unread_total_follows_reads_and_replies_elsewhere");
    let mut unread = [0_u64; 3];
    for step in 0..150 {
        let (api, number) = (nodes.api(step), step.to_string());
        let (chat, action) = (rng.between(0, 299) as usize % 3, rng.between(0, 11));
        let channel = &of_bob[chat];
        let read = json!({"uid": "bob", "channel_id": channel.id, "channel_type": channel.kind});
        match action {
            0 => _ = desktop.deliver(channel, &number, b"reply"),
            1 => _ = api.send("bob", channel, &number, b"reply"),
            2 => _ = api.post("/conversations/clearUnread", &read),
            3 => _ = api.post("/conversations/setUnread", &read),
            4 => _ = api.post("/conversations/delete", &read),
            _ => {
                api.send("ann", &of_ann[chat], &number, b"hi");
                unread[chat] += 1;
                let total = receiver.requests().follow(TEST_TIMEOUT, |request| {
                    (request.event == "msg.offline" && request.body["client_msg_no"] == number)
                        .then(|| request.body["unread"]["bob"].clone())
                });
                assert_eq!(total.unwrap(), unread.iter().sum::<u64>(), "step {step}");
                continue;
            }
        }
        unread[chat] = 0;
    }
}

#[test]
fn shutdown_reports_unacked_messages_as_offline() {
    let receiver = Receiver::start();
    let environment = [("WK_WEBHOOK_HTTPADDR", &*receiver.url()), ("WK_TOKENAUTHON", "true")];
    let mut node = Node::start_with(&environment);
    let api = node.api();
    api.token("bob", "secret", 0, 1);
    let mut login = Login::new("bob", Transport::Tcp).token("secret").device("phone", 0);
    login.recvack = false;
    let mut phone = Client::login(&node, &login).unwrap();
    api.send("ann", &Channel::person("bob"), "1", b"hi");
    phone.receive();
    assert!(node.terminate().0.success());
    let delivered = receiver.requests().follow(TEST_TIMEOUT, |request| {
        (request.event == "msg.offline")
            .then(|| (client_msg_no(&request.body).to_owned(), request.body["to_uids"].clone()))
    });
    assert_eq!(delivered, Some(("1".to_owned(), json!(["bob"]))));
}

/// Computes the signature as a receiver would.
pub fn signature(secret: &str, request: &RecordedRequest) -> String {
    let mut mac = Hmac::<Sha256>::new_from_slice(secret.as_bytes()).unwrap();
    mac.update(format!("{}.{}", request.headers["x-jindou-timestamp"], request.text).as_bytes());
    mac.finalize().into_bytes().iter().map(|byte| format!("{byte:02x}")).collect()
}
