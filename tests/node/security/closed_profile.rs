//! `profile: closed`.

use std::net::TcpStream;

use jindou_testkit::{
    TEST_TIMEOUT,
    client::{Client, Login, LoginError, Transport},
    eventually, http,
    http::Reply,
    node::Node,
};
use serde_json::json;

const AUTH_FAIL: u8 = 2;

/// Sends a request with one additional header.
pub(crate) fn request_with_header(address: &str, request: &str, header: &str, body: &str) -> Reply {
    let text = format!(
        "{request} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n{header}\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    http::exchange(TEST_TIMEOUT, address, text.as_bytes()).unwrap()
}

/// The generated manager token from the node's output.
fn generated_token(node: &Node) -> Option<String> {
    let log = node.log();
    let mut words = log.split_once("Generated a manager token")?.1.split_whitespace();
    words.find(|word| word.len() == 48).map(str::to_owned)
}

#[test]
fn closed_profile_secures_every_listener() {
    let mut node = Node::start_with(&[("WK_PROFILE", "closed"), ("WK_CLIENTTLS", "gateway")]);
    let token = eventually("the manager token", || generated_token(&node));
    let header = format!("token: {token}");
    let api = node.api_address();
    let user = json!({"uid": "ann", "token": "t", "device_flag": 0, "device_level": 1}).to_string();
    for (wrong, status) in [("x: y", 401), ("token: guess", 401), (header.as_str(), 200)] {
        let reply = request_with_header(&api, "POST /user/token", wrong, &user);
        assert_eq!(reply.status, status, "{wrong}: {}", reply.text());
    }
    let login = |uid: &str, token: &str| {
        Client::login(&node, &Login::new(uid, Transport::Tcp).token(token)).err()
    };
    assert_eq!(login("ann", "t"), None);
    assert_eq!(login("ann", "guess"), Some(LoginError::Reason(AUTH_FAIL)));
    assert_eq!(login("ann___vstr", ""), Some(LoginError::Reason(AUTH_FAIL)));
    let manager = node.manager();
    let guest = r#"{"username":"guest","password":"guest"}"#;
    assert_eq!(request_with_header(&manager, "POST /manager/login", "x: y", guest).status, 400);
    assert_eq!(request_with_header(&manager, "GET /metrics", "x: y", "").status, 401);
    let bearer = format!("Authorization: Bearer {token}");
    assert_eq!(request_with_header(&manager, "GET /metrics", &bearer, "").status, 200);
    assert!(TcpStream::connect(node.demo()).is_err());
    assert_eq!(http::request(&api, "GET", "/health", b"").unwrap().status, 200);
    let logs = std::fs::read_dir(node.data().join("logs")).unwrap();
    for file in logs.map(|file| file.unwrap().path()) {
        assert!(!std::fs::read_to_string(&file).unwrap().contains(&token), "{}", file.display());
    }
    // The token is persisted and printed only once.
    assert!(node.terminate().0.success());
    node.restart();
    eventually("the persisted token", || {
        (request_with_header(&api, "GET /user/systemuids", &header, "").status == 200).then_some(())
    });
    assert_eq!(node.log().matches(&token).count(), 1);
}
