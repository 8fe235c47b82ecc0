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
    mock::{Fault, MockServer, tls::TlsProxy},
};

fn start(secret: &'static [u8]) -> SocketAddr {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || jindou_bench::serve(&listener, secret));
    address
}

/// Starts two agents. Returns their secret, and the options for two threads on each.
fn four_parts() -> (tempfile::NamedTempFile, String) {
    const SECRET: &[u8] = b"a secret of the tests";
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(SECRET).unwrap();
    let agents = format!("{},{}", start(SECRET), start(SECRET));
    let options = format!("--threads 2 --agents {agents} --secret {}", file.path().display());
    (file, options)
}

#[test]
fn totals_cover_all_agents_and_threads() {
    let (server, (_secret, parts)) = (MockServer::start(Fault::None), four_parts());
    let pairs = "-n 10 --warmup 0s --duration 1s";
    let manager = format!(
        "manager --manager http://127.0.0.1:{} {pairs} --duration 200ms --rate 100",
        server.http
    );
    for (line, pointer, expected) in [
        ("idle -n 9 --hold 0s", "/ponged", 9),
        ("storm -n 9", "/synced/count", 9),
        ("fanout -g 5 --warmup 0s --duration 60s --messages 8", "/check/delivered", 40),
        ("streams -n 5 --deltas 4 --every 20ms --duration 200ms", "/event/count", 30),
        (&format!("neighbours group -g 3 {pairs} --calm-rate 2"), "/check/delivered", 40),
        (&manager, "/check/delivered", 40),
    ] {
        let (verdict, json) = bench(&server, &format!("{line} --target TCP {parts}"));
        assert_eq!((verdict, json.pointer(pointer)), (Ok(()), Some(&expected.into())), "{line}");
    }
    let server = MockServer::start(Fault::None);
    let (verdict, json) =
        bench(&server, &format!("requests send -n 3 --warmup 0s --duration 1s {parts}"));
    assert_eq!(verdict, Ok(()));
    assert_eq!(json["answered"], server.counts().iter().sum::<usize>());
}

#[test]
fn day_verifies_deliveries_on_agents_over_wss() {
    let (_secret, parts) = four_parts();
    for fault in [Fault::None, Fault::LoseSome] {
        let server = MockServer::start(fault);
        let (proxy, page) = (TlsProxy::start(server.ws), tempfile::NamedTempFile::new().unwrap());
        let target = format!(
            "--target wss://127.0.0.1:{} --ca {}",
            proxy.port,
            proxy.certificate.path().display()
        );
        let drain = if fault == Fault::None { 30 } else { 1 };
        let load = format!("--users 48 --speed 100 --warmup 0s --duration 2s --drain {drain}s");
        let (verdict, json) = bench(
            &server,
            &format!("day {load} {target} {parts} --html {}", page.path().display()),
        );
        if fault == Fault::LoseSome {
            assert!(verdict.unwrap_err().contains("never delivered"), "{json:#}");
            assert_ne!(json["limit"]["side"], "neither");
            continue;
        }
        assert_eq!((verdict, &json["check"]["foreign"]), (Ok(()), &0.into()), "{json:#}");
        for count in [&json["reconnects"]["count"], &json["calls"]["membership"]["planned"]] {
            assert!(count.as_u64() > Some(0), "{json:#}");
        }
        let page = std::fs::read_to_string(page).unwrap();
        assert!(page.contains("<th>limit<td>") && page.contains("<th>shards<td>unknown"), "{page}");
    }
}

#[test]
fn agents_share_one_workload() {
    let server = MockServer::start(Fault::None);
    let mut secret = tempfile::NamedTempFile::new().unwrap();
    secret.write_all(b"a secret of the tests").unwrap();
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
        (format!("{one},{other}"), "fewer pairs of connections than generator threads"),
    ] {
        let (verdict, _) = bench(&server, &format!("send {} -n 2", line(&agents)));
        let error = verdict.unwrap_err();
        assert!(error.contains(body) && !error.contains('\n'), "{error}");
    }
    // A failed part names its agent, and leaves the agent free for the next run.
    let (verdict, _) = bench(&server, &format!("send {both} --target {}", closed_port.tcp()));
    assert!(verdict.unwrap_err().starts_with("agent 127.0.0.1:"));
    assert_eq!(bench(&server, &format!("send {both} -n 4")).0, Ok(()));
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
