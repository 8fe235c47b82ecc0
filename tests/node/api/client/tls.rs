//! The client API over HTTPS.

use std::io::{Read as _, Write as _};

use jindou_testkit::{eventually, http, node::Node};
use nix::sys::signal::Signal;
use serde_json::json;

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
