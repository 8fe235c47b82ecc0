//! Remotely controlled load: agents and the tester.

use std::{
    ffi::OsString,
    io::Write as _,
    net::{Ipv4Addr, SocketAddr, TcpListener},
};

use jindou_bench::http::Api;
use serde_json::{Value, json};

use crate::{
    ClosedPort, bench, eventually,
    mock::{Fault, MockServer},
};

#[test]
fn agents_share_one_workload() {
    let server = MockServer::start(Fault::None);
    let mut secret = tempfile::NamedTempFile::new().unwrap();
    secret.write_all(b"a secret of the tests").unwrap();
    let start = |secret: &'static [u8]| {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let address = listener.local_addr().unwrap();
        std::thread::spawn(move || jindou_bench::serve(&listener, secret));
        address
    };
    let (one, other) = (start(b"a secret of the tests"), start(b"a secret of the tests"));
    let load = "--warmup 0s --duration 60s --messages 600 --strict --verify 1";
    let line = |agents: &str| {
        format!("--target TCP --agents {agents} --secret {} {load}", secret.path().display())
    };
    let both = line(&format!("{one},{other}"));
    for (what, deliveries) in [("send -n 6 -k 4", 600), ("fanout -g 5 -k 3", 3_000)] {
        let (verdict, json) = bench(&server, &format!("{what} {both}"));
        assert_eq!(verdict, Ok(()), "{json:#}");
        let check = &json["check"];
        assert_eq!((&check["acked"], &check["delivered"]), (&600.into(), &deliveries.into()));
        assert_eq!(json["generators"][1]["name"], other.to_string());
        assert!(json["history"]["checked"].as_u64().unwrap() >= 100, "{json:#}");
    }
    let wrong_secret = start(b"a secret of others");
    let closed_port = ClosedPort::new();
    for (agents, body) in [
        (wrong_secret.to_string(), "check that the secrets match"),
        (closed_port.authority(), "refused"),
        (one.to_string(), "fewer pairs of connections than agents"),
    ] {
        let connections = if body.starts_with("fewer") { 1 } else { 2 };
        let (verdict, _) = bench(&server, &format!("send {} -n {connections}", line(&agents)));
        let error = verdict.unwrap_err();
        assert!(error.contains(body) && !error.contains('\n'), "{error}");
    }
    let (verdict, _) = bench(&server, &format!("idle --target TCP --agents {one}"));
    assert_eq!(verdict.unwrap_err(), "agents support only send and fanout");
}

/// Starts a tester for the server on these ports. Returns its address and a request function.
fn tester(tcp: u16, http: u16) -> (SocketAddr, impl Fn(&str, Option<Value>) -> (u16, Value)) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let address = listener.local_addr().unwrap();
    let args = format!("tester --target tcp://127.0.0.1:{tcp} --http http://127.0.0.1:{http}");
    std::thread::spawn(move || {
        jindou_bench::serve_managers(&listener, args.split_whitespace().map(OsString::from))
    });
    let tester = Api::new(&address.to_string(), None);
    let request = move |path: &str, body: Option<Value>| -> (u16, Value) {
        let method = if body.is_some() { "POST" } else { "GET" };
        let body = body.map(|body| body.to_string()).unwrap_or_default();
        let (status, text) = tester.request(method, path, &body).unwrap();
        (status, serde_json::from_str(&text).unwrap())
    };
    (address, request)
}

#[test]
fn stop_aborts_connection_phase() {
    let server = MockServer::start(Fault::None);
    // This listener never accepts.
    let silent = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let (_, request) = tester(silent.local_addr().unwrap().port(), server.http);
    assert_eq!(request("/v1/stress/start", Some(json!({ "online": 10 }))).0, 200);
    assert_eq!(request("/v1/systemInfo", None).1["status"], 2);
    assert_eq!(request("/v1/stress/stop", Some(json!({}))).0, 200);
    eventually("the test to stop", || request("/v1/systemInfo", None).1["status"] == 1);
}

#[test]
fn manager_runs_stress_test() {
    let server = MockServer::start(Fault::None);
    let api_url = format!("http://127.0.0.1:{}", server.http);
    let (address, request) = tester(server.tcp, server.http);
    let (status, body) = request("/v1/exchange", Some(json!({ "server": "http://127.0.0.1:1" })));
    assert!(status == 400 && body["msg"].as_str().unwrap().contains("--http"), "{body}");
    let (status, handshake) =
        request("/v1/exchange", Some(json!({ "server": format!("{api_url}/") })));
    let (_, info) = request("/v1/systemInfo", None);
    assert_eq!((status, &handshake["id"], &info["status"]), (200, &info["no"], &json!(1)));
    assert_eq!(info["addr"], format!("http://{address}"));
    assert!(info["memory_total"].as_u64().unwrap() > 0, "{info}");

    let task = json!({
        "online": 10,
        "channels": [{ "count": 2, "type": 2, "subscriber": { "count": 20, "online": 5 }, "msg_rate": 3000 }],
        "p2p": { "count": 5, "msg_rate": 600 },
    });
    let (status, body) = request("/v1/stress/start", Some(json!({ "online": 0 })));
    assert!(status == 400 && body["msg"].as_str().unwrap().contains("online"), "{body}");
    assert_eq!(request("/v1/stress/start", Some(task.clone())).0, 200);
    let (status, body) = request("/v1/stress/start", Some(task));
    assert!(status == 400 && body["msg"].as_str().unwrap().contains("already running"), "{body}");
    eventually("the first statistics", || {
        request("/v1/stress/report", None).1["send_success"] != 0
    });
    let (_, info) = request("/v1/systemInfo", None);
    assert_eq!((&info["status"], &info["task"]["online"]), (&json!(2), &json!(10)));
    let (_, report) = request("/v1/stress/report", None);
    assert_eq!((&report["online"], &report["offline"]), (&json!(10), &json!(0)));
    assert_eq!(request("/v1/stress/stop", Some(json!({}))).0, 200);
    eventually("the test to stop", || request("/v1/systemInfo", None).1["status"] == 1);
    let (status, body) = request("/v1/stress/stop", Some(json!({})));
    assert!(status == 400 && body["msg"].as_str().unwrap().contains("no test"), "{body}");
    let (_, report) = request("/v1/stress/report", None);
    // Two of three messages go to a group, with four receivers each.
    let sent = report["send_success"].as_u64().unwrap();
    let received = report["recv"].as_u64().unwrap();
    assert!(received > 2 * sent && report["recv"] == report["expect_recv"], "{report}");
    assert_eq!((&report["online"], &report["send_rate"]), (&json!(0), &json!(0)));
    assert_eq!(report["send_bytes"], 128 * report["send"].as_u64().unwrap());
}
