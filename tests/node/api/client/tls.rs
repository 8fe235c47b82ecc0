//! The client API over HTTPS.

use std::{
    io::{Read as _, Write as _},
    process::Command,
};

use jindou_testkit::{eventually, http, node::Node, server_binary};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use super::{Chat, HISTORY};
use crate::security::tls::{TlsFiles, connect};

#[test]
fn https_serves_requests_and_reloads_its_certificate() {
    let files = TlsFiles::new();
    let mut node = Node::prepare(&[
        ("WK_WSSCONFIG_CERTFILE", files.path("node.crt").to_str().unwrap()),
        ("WK_WSSCONFIG_KEYFILE", files.path("node.key").to_str().unwrap()),
        ("WK_LIMITS_CONNECTIONPERIPMAX", "1"),
    ]);
    node.enable_client_api("1");
    node.set("WK_CLIENTAPI_ADDR", &format!("https://{}", node.client_api()));
    node.restart();
    let (chat, address) = (Chat::new(&node, "tls"), node.client_api());
    node.api().send("host", &chat.channel, "large", &vec![b'x'; 700_000]);
    let expected = chat.backend("ann", HISTORY, json!({"limit": 10}));

    // Two pipelined requests. The body and the response of the second span many records.
    let preflight = b"OPTIONS /messages HTTP/1.1\r\nHost: a\r\n\r\n";
    let body = chat.body(json!({"limit": 10})).to_string() + &" ".repeat(200_000);
    let request = chat.api("ann").encode("POST", HISTORY, body.as_bytes());
    let header = b"PROXY TCP4 203.0.113.9 127.0.0.1 1 2\r\n";
    for header in [b"".as_slice(), b"PROXY TCP4 203.0.113.8 127.0.0.1 1 2\r\n"] {
        let (mut stream, _) = files.handshake_on(connect(&address, header));
        stream.write_all(&[preflight.as_slice(), &request].concat()).unwrap();
        let mut raw = String::new();
        // This fails without a close_notify.
        stream.read_to_string(&mut raw).unwrap();
        let (first, second) = raw.split_once("\r\n\r\n").unwrap();
        assert!(first.starts_with("HTTP/1.1 204"), "{first}");
        assert!(http::parse(second.as_bytes()).unwrap().json() == expected);
    }

    // An idle connection would be evicted, so this one has a request in flight.
    let (mut open, before) = files.handshake_on(connect(&address, header));
    let request =
        chat.api("ann").with_header("Expect", "100-continue").encode("POST", HISTORY, b"{}");
    open.write_all(request.strip_suffix(b"{}").unwrap()).unwrap();
    open.read_exact(&mut [0]).unwrap();
    let mut second = connect(&address, header);
    assert_eq!(second.read(&mut [0]).unwrap(), 0, "the address is at its limit");
    drop(open);
    assert!(chat.api("ann").try_post(HISTORY, &json!({})).is_err(), "plaintext");

    let after = files.issue();
    assert_ne!(after, before);
    node.signal(Signal::SIGHUP);
    eventually("the new certificate", || {
        (files.handshake_on(connect(&address, b"")).1 == after).then_some(())
    });
    let _unfinished_handshake = connect(&address, b"\x16\x03");
    assert!(node.terminate().0.success());
}

#[test]
fn bench_day_finds_the_client_api_and_acts_like_the_sync_client() {
    let files = TlsFiles::new();
    let mut node = Node::prepare(&[
        ("WK_WSSCONFIG_CERTFILE", files.path("node.crt").to_str().unwrap()),
        ("WK_WSSCONFIG_KEYFILE", files.path("node.key").to_str().unwrap()),
        ("WK_CLIENTAPI_RATEMAX", "0"),
    ]);
    node.enable_client_api("2");
    let url = format!("https://{}", node.client_api());
    node.set("WK_CLIENTAPI_ADDR", &url);
    node.restart();
    let (mix, report) = (files.path("mix.toml"), files.path("report.json"));
    let actions = ["history", "conversations", "receipts", "reactions", "edits", "streams"];
    let text = "users = 6\nthink = '250ms'\npersons = { share = 2, contacts = 1 }\n\
                groups = [{ share = 2, count = 1, members = 4 }]\n";
    let shares = actions.map(|action| format!("{action}.share = 1\n")).concat();
    std::fs::write(&mix, format!("{text}{shares}")).unwrap();
    let day = |options: &str| {
        let mut command = Command::new(server_binary());
        command.args(["bench", "day"]).arg(&mix).args(options.split(' '));
        command.args(["--warmup", "0s", "--target", &node.tcp(), "--http", &node.api_address()]);
        command.arg("--ca").arg(files.ca()).arg("--json").arg(&report).output().unwrap()
    };
    let succeed = |options: &str| {
        let output = day(options);
        assert!(output.status.success(), "{output:?}");
        serde_json::from_slice::<Value>(&std::fs::read(&report).unwrap()).unwrap()
    };

    let apps = succeed("--duration 3s --verify 1");
    assert_eq!(apps["settings"]["client_api"], url);
    for call in actions.into_iter().chain(["syncs"]) {
        assert!(apps["calls"][call]["count"].as_u64() > Some(0), "{call}: {apps:#}");
    }
    assert!(apps["change_events"].as_u64() > Some(0), "{apps:#}");
    assert_eq!(apps["check"]["foreign"], 0, "{apps:#}");

    let backend = succeed("--duration 200ms --no-client-api");
    let calls = Vec::from_iter(backend["calls"].as_object().unwrap().keys());
    assert_eq!(calls.len(), 2, "{calls:?}");

    for wrong in [node.wss(), node.api_address()] {
        let output = day(&format!("--duration 200ms --client-api {wrong}"));
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains("--no-client-api"), "{output:?}");
    }
}
