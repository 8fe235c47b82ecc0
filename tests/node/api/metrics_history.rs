//! Charts that span more than a day are queried from the configured Prometheus.

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::TcpListener,
    thread,
};

use jindou_testkit::{TEST_TIMEOUT, http, http::Reply, node::Node};
use serde_json::{Value, json};

/// Serves one request and returns its path and form body.
fn serve_once(listener: &TcpListener, serve_once: &Value) -> (String, String) {
    let (socket, _) = listener.accept().unwrap();
    let mut reader = BufReader::new(&socket);
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        assert_ne!(reader.read_until(b'\n', &mut head).unwrap(), 0, "incomplete request");
    }
    let head = String::from_utf8(head).unwrap().to_lowercase();
    let size = head.lines().find_map(|line| line.strip_prefix("content-length: ")).unwrap();
    let mut form = vec![0; size.parse().unwrap()];
    reader.read_exact(&mut form).unwrap();
    let text = serve_once.to_string();
    let serve_once = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{text}", text.len());
    (&socket).write_all(serve_once.as_bytes()).unwrap();
    let path = head.split(' ').nth(1).unwrap().to_owned();
    (path, String::from_utf8(form).unwrap())
}

/// Requests three days of connection counts.
fn fetch_samples(node: &Node) -> Reply {
    let login = br#"{"username":"guest","password":"guest"}"#;
    let reply = http::request(&node.manager(), "POST", "/manager/login", login).unwrap();
    let token = reply.json()["token"].as_str().unwrap().to_owned();
    let head = format!(
        "GET /manager/samples?range=259200&names=connections HTTP/1.1\r\nHost: x\r\n\
         Connection: close\r\nAuthorization: Bearer {token}\r\n\r\n"
    );
    http::exchange(TEST_TIMEOUT, &node.manager(), head.as_bytes()).unwrap()
}

#[test]
fn long_range_uses_prometheus_and_reports_outage() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/base/", listener.local_addr().unwrap());
    let node = Node::start_with(&[("WK_TRACE_PROMETHEUSAPIURL", &url)]);
    let found = json!({"metric": {"id": "1", "series": "connections"}, "values": []});
    let known = json!({"status": "success", "data": {"result": [found]}});
    let server = thread::spawn(move || serve_once(&listener, &known));
    let reply = fetch_samples(&node);
    assert_eq!(reply.status, 200, "{}", reply.text());
    let series = &reply.json()["series"][0];
    assert_eq!((&series["name"], &series["node_id"]), (&json!("connections"), &json!("1")));
    let (path, form) = server.join().unwrap();
    assert_eq!(path, "/base/api/v1/query_range");
    assert!(form.contains("app_conn_count_total") && form.ends_with("&step=600"), "{form}");

    // The listener closed when its thread exited.
    let reply = fetch_samples(&node);
    assert_eq!(reply.status, 400);
    let message = reply.json()["msg"].as_str().unwrap().to_owned();
    let expected = "Prometheus query failed (trace.prometheusApiUrl): request failed";
    assert!(message.starts_with(expected), "{message}");
}
