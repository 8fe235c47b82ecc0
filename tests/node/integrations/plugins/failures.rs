//! Plugins that crash, send garbage, stall or flood the server do not disrupt the node.

use std::{
    fs,
    io::Write as _,
    os::unix::net::UnixStream,
    sync::atomic::{AtomicBool, AtomicU32, Ordering},
    thread,
    time::Duration,
};

use jindou_testkit::{
    SeededRng,
    chat_pairs::{PACE, Pair, StopGuard, chat},
    client::{Client, SUCCESS, Transport},
    env_number, eventually,
    node::Node,
    ports::Ports,
};
use prost::Message as _;
use serde_json::Value;

use super::{
    ALL, BUSY, install, is_running, kill_plugin, metric, niceness_of_plugin, recorded_messages,
    request_plugin, sandbox, start_with, start_with_plugin, wait_for, wait_for_verdicts,
};
use crate::plugin_protocol::{frame::Frame, messages::PluginInfo};

#[test]
fn moderation_survives_plugin_failure() {
    let node = start_with_plugin(ALL);
    let group = node.api().group("g", &["ann", "bob"]);
    let mut ann = Client::connect(&node, "ann", Transport::Tcp);
    let mut bob = Client::connect(&node, "bob", Transport::Ws);
    let mut reason = |text: &str| {
        let client_seq = ann.send(&group, text, text.as_bytes()).unwrap();
        ann.ack(client_seq).reason
    };
    eventually("a verdict", || (reason("no") == 77).then_some(()));
    assert_eq!(["hello", "darn", "who"].map(&mut reason), [SUCCESS; 3]);
    for text in ["hello", "****", "ann on device-ann to g"] {
        assert_eq!(String::from_utf8(bob.receive().payload).unwrap(), text);
    }
    assert_eq!(reason("silence"), BUSY);
    assert_eq!(reason("die"), BUSY);
    // No message bypasses the plugin while it restarts.
    let verdict =
        |text| eventually("a verdict", || Some(reason(text)).filter(|code| *code != BUSY));
    assert_eq!(["no", "meanwhile"].map(verdict), [77, SUCCESS]);
    let plugin =
        wait_for(&node, "the plugin again", |plugin| is_running(plugin) && plugin["restarts"] == 1);
    assert!(plugin["last_error"].as_str().unwrap().contains("exit status: 3"), "{plugin}");
}

/// A backend hook that fails open must not bypass the plugins after it.
#[test]
fn plugin_moderates_when_hook_fails_open() {
    let unused = Ports::reserve();
    let url = format!("http://{}/moderate", unused.address(0));
    let node = start_with(&[("WK_HOOKS_BEFORESEND", &url), ("WK_HOOKS_OPENFOR", "2")]);
    install(&node);
    wait_for(&node, "the plugin", is_running);
    wait_for_verdicts(&node);
    let group = node.api().group("g", &["ann"]);
    let mut ann = Client::connect(&node, "ann", Transport::Tcp);
    let reasons = ["hello", "no"].map(|text| {
        let client_seq = ann.send(&group, text, text.as_bytes()).unwrap();
        ann.ack(client_seq).reason
    });
    assert_eq!(reasons, [SUCCESS, 77]);
}

#[test]
fn garbage_on_socket_is_harmless() {
    let mut rng = SeededRng::new("integrations::plugins::failures::garbage_on_socket_is_harmless");
    let node = start_with_plugin(ALL);
    let socket = node.data().join("p.sock");
    let hello = Frame::Connect { id: 1, no: "x".to_owned() }.encode();
    let info = PluginInfo { no: "x".to_owned(), ..PluginInfo::default() };
    let request = |path: &str, body: Vec<u8>| {
        Frame::Request { id: 1, path: path.to_owned(), body: body.into() }.encode()
    };
    let mut attempts =
        vec![b"GET / HTTP/1.1\r\n\r\n".to_vec(), b"WUKONG\x03\xff\xff\xff\xff".to_vec(), hello];
    attempts.push(request("/plugin/start", rng.bytes(100)));
    for path in ["/message/send", "/channel/messages", "/plugin/httpForward", "/stream/write"] {
        // Register first, so that the invalid request is processed.
        let start = request("/plugin/start", info.encode_to_vec());
        attempts.push([start, request(path, rng.bytes(1_000))].concat());
    }
    attempts.extend((0..20).map(|_| [b"WUKONG", &*rng.bytes(200)].concat()));
    for bytes in attempts {
        let mut unknown = UnixStream::connect(&socket).unwrap();
        // The node may already have closed the connection.
        let _ = unknown.write_all(&bytes);
    }
    wait_for(&node, "the plugin", |plugin| is_running(plugin) && plugin["restarts"] == 0);
    assert_eq!(request_plugin(&node, "/x").status, 201);
}

#[test]
fn plugin_receives_every_message_across_crashes() {
    let mut node = start_with_plugin(ALL);
    wait_for_verdicts(&node);
    let group = node.api().group("g", &["ann"]);
    let mut sent = Vec::new();
    let mut send = |node: &Node, text: &str| {
        node.api().send("ann", &group, text, text.as_bytes());
        sent.push(format!("g {} ann {text}", sent.len() + 1));
    };
    // The plugin crashes on one message and is later killed during a batch.
    for text in ["hello", "crash", "meanwhile"] {
        send(&node, text);
    }
    eventually("the plugin to die", || sandbox(&node).join("crash").exists().then_some(()));
    wait_for(&node, "the plugin again", |plugin| is_running(plugin) && plugin["restarts"] == 1);
    for n in 0..300 {
        send(&node, &format!("n-{n}"));
        if n == 150 {
            kill_plugin(&node);
        }
    }
    // The plugin receives this message but does not acknowledge it.
    send(&node, "hold");
    eventually("the plugin to hold it", || sandbox(&node).join("hold").exists().then_some(()));
    node.kill();
    node.restart();
    send(&node, "last");
    eventually("all messages", || (recorded_messages(&node).len() >= sent.len()).then_some(()));
    assert_eq!(recorded_messages(&node), sent);
    eventually("an empty mailbox", || {
        (metric(&node, "jindou_plugin_waiting_bytes") == 0).then_some(())
    });
    assert_eq!(metric(&node, "jindou_plugin_missed_total"), 0);
}

#[test]
fn slow_or_flooding_plugin_is_isolated() {
    let node = start_with_plugin("Route,PersistAfter");
    let group = node.api().group("g", &["ann", "bob"]);
    let mut ann = Client::connect(&node, "ann", Transport::Tcp);
    let mut bob = Client::connect(&node, "bob", Transport::Ws);
    let mut number = 0;
    let mut chat = |text: &str| {
        number += 1;
        let ack = ann.deliver(&group, &number.to_string(), text.as_bytes());
        assert_eq!(ack.reason, SUCCESS);
        assert_eq!(bob.receive().payload, text.as_bytes());
    };
    eventually("the plugin to receive a message", || {
        chat("hello");
        (!recorded_messages(&node).is_empty()).then_some(())
    });
    let niceness = niceness_of_plugin(&node);
    chat("flood");
    let stats = eventually("the end of a flood", || {
        chat("meanwhile");
        fs::read_to_string(sandbox(&node).join("flood")).ok().filter(|stats| !stats.is_empty())
    });
    let stats: Value = serde_json::from_str(&stats).unwrap();
    assert!(stats["done"].as_u64().unwrap() > 0, "{stats}");
    let rejected = metric(&node, "jindou_plugin_calls_refused_total");
    assert_eq!(stats["refused"], rejected, "{stats}");
    let expected = if rejected > 0 { niceness.max(10) } else { niceness };
    assert_eq!(niceness_of_plugin(&node), expected, "a flooding plugin must get a lower priority");
    // The plugin takes ten seconds to respond.
    chat("slow");
    for n in 0..200 {
        chat(&n.to_string());
    }
    assert!(metric(&node, "jindou_plugin_waiting_bytes") > 0);
    eventually("the last one", || recorded_messages(&node).last()?.ends_with(" 199").then_some(()));
    let received = fs::read_to_string(sandbox(&node).join("heard")).unwrap();
    assert_eq!(received.matches(" slow\n").count(), 1, "the slow message was redelivered");
}

/// A release build gives meaningful latencies (`JINDOU_SECONDS`).
#[test]
fn messaging_continues_while_plugin_fails() {
    let time = Duration::from_secs(env_number("JINDOU_SECONDS").unwrap_or(2));
    let node = start_with_plugin("PersistAfter");
    let group = node.api().group("g", &["eve"]);
    let person =
        |name: &str, number| Client::connect(&node, &format!("{name}{number}"), Transport::Tcp);
    let mut pairs: Vec<_> =
        (0..8).map(|number| Pair::new(person("ann", number), person("bob", number))).collect();
    // The first messages create the channels.
    chat(&mut pairs, PACE * 4);
    let mut results = vec![("works", chat(&mut pairs, time))];
    let count = AtomicU32::new(0);
    let request = |text: &str| {
        let number = format!("{text} {}", count.fetch_add(1, Ordering::Relaxed));
        node.api().send("eve", &group, &number, text.as_bytes());
    };
    let killed = || {
        let restarts = |plugin: &Value| plugin["restarts"].as_u64().unwrap();
        let before = restarts(&wait_for(&node, "the plugin", is_running));
        kill_plugin(&node);
        wait_for(&node, "the plugin again", |plugin| {
            is_running(plugin) && restarts(plugin) > before
        });
    };
    let actions: [(&str, &(dyn Fn() + Sync)); 3] = [
        ("killing it", &killed),
        ("floods the server", &|| request("flood")),
        ("takes ten seconds", &|| request("slow")),
    ];
    for (what, action) in actions {
        let is_over = AtomicBool::new(false);
        let latency = thread::scope(|scope| {
            scope.spawn(|| {
                while !is_over.load(Ordering::Relaxed) {
                    action();
                    thread::sleep(PACE);
                }
            });
            let _end = StopGuard(&is_over);
            chat(&mut pairs, time)
        });
        results.push((what, latency));
    }
    println!("p50 and p99 with a plugin that {results:?}");
    assert!(wait_for(&node, "the plugin", is_running)["restarts"].as_u64().unwrap() > 0);
}

#[test]
fn hung_plugin_is_reported_and_restarted() {
    let node = start_with_plugin("Send");
    wait_for_verdicts(&node);
    // The node stays ready, or this request would fail.
    let check = || {
        let ready = node.api().get("/readyz");
        ready["checks"].as_array()?.iter().find(|check| check["name"] == "plugins").cloned()
    };
    eventually("a healthy plugin", || check().is_none().then_some(()));
    let group = node.api().group("g", &["ann"]);
    let mut ann = Client::connect(&node, "ann", Transport::Tcp);
    for number in ["1", "2", "3"] {
        let client_seq = ann.send(&group, number, b"silence").unwrap();
        assert_eq!(ann.ack(client_seq).reason, BUSY);
    }
    assert_eq!(eventually("a failed check", check)["detail"], "wk.test is not responding");
    assert_eq!(metric(&node, "jindou_plugin_unavailable"), 1);

    // It has 30 s to respond.
    thread::sleep(Duration::from_secs(20));
    assert_eq!(wait_for(&node, "the plugin", is_running)["restarts"], 0);
    let plugin =
        wait_for(&node, "a restart", |plugin| is_running(plugin) && plugin["restarts"] == 1);
    assert!(plugin["last_error"].as_str().unwrap().contains("hung"), "{plugin}");
    wait_for_verdicts(&node);
    eventually("a healthy plugin", || check().is_none().then_some(()));
}
