//! Secret files, and the previous values that a node accepts during a rotation.

use jindou_testkit::{
    client::{Client, Login, Transport},
    node::Node,
};

use super::closed_profile::request_with_header;

#[test]
fn tokens_from_files_authenticate_during_rotation() {
    let mut node = Node::prepare(&[]);
    for (name, value) in [
        ("WK_MANAGERTOKEN_FILE", "new\n"),
        ("WK_PREVIOUSMANAGERTOKEN_FILE", "old\r\n"),
        ("WK_METRICS_TOKEN_FILE", "new-scraper\n"),
        ("WK_METRICS_PREVIOUSTOKEN_FILE", "old-scraper"),
    ] {
        let path = node.dir().join(name);
        std::fs::write(&path, value).unwrap();
        node.set(name, path.to_str().unwrap());
    }
    node.launch();
    node.wait_ready();
    let is_unused = |secret: &str, token: &str| {
        let bearer = format!("Authorization: Bearer {token}");
        let reply = request_with_header(&node.manager(), "GET /metrics", &bearer, "");
        assert_eq!(reply.status, 200);
        reply.text().contains(&format!("_last_used_timestamp_seconds{{secret=\"{secret}\"}} 0\n"))
    };
    assert!(is_unused("metrics.token", "new-scraper"));
    assert!(!is_unused("metrics.token", "old-scraper"));

    let logs_in = |token| {
        Client::login(&node, &Login::new("____manager", Transport::Tcp).token(token)).is_ok()
    };
    assert_eq!(["new", "new\n", "\n"].map(logs_in), [true, true, false]);
    assert!(is_unused("managerToken", "new"));
    assert!(logs_in("old"));
    assert!(!is_unused("managerToken", "new"));

    let status = |header| request_with_header(&node.api_address(), "GET /varz", header, "").status;
    assert_eq!(
        ["token: new", "token: old", "token: old-scraper", "x: y"].map(status),
        [200, 200, 401, 401]
    );

    let server = format!("http://{}", node.api_address());
    for (flags, is_accepted) in [(&[][..], true), (&["--token", "wrong"], false)] {
        let exit =
            node.command().args(["cluster", "status", "--server", &server]).args(flags).status();
        assert_eq!(exit.unwrap().success(), is_accepted, "{}", node.log());
    }
}
