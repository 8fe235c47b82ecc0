//! Tests the generator against a mock server with injected faults.

#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::wildcard_enum_match_arm,
    unreachable_pub,
    reason = "tests"
)]

mod distributed;
mod mock;
mod neighbours;
mod relay;
mod reports;
mod third_party;
mod transports;
mod verification;
mod workloads;

use std::{
    ffi::OsString,
    net::{Ipv4Addr, SocketAddr},
    time::{Duration, Instant},
};

use mock::MockServer;
use serde_json::Value;
use socket2::{Domain, Socket, Type};

/// A port that is bound but not listening.
struct ClosedPort(Socket);

impl ClosedPort {
    fn new() -> ClosedPort {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into()).unwrap();
        ClosedPort(socket)
    }

    fn authority(&self) -> String {
        self.0.local_addr().unwrap().as_socket().unwrap().to_string()
    }

    fn tcp(&self) -> String {
        format!("tcp://{}", self.authority())
    }

    fn http(&self) -> String {
        format!("http://{}", self.authority())
    }
}

/// Polls until the condition holds.
fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    let until = Instant::now() + Duration::from_secs(60);
    while !condition() {
        assert!(Instant::now() < until, "{what}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Runs a command line and returns its result and JSON report.
fn bench(server: &MockServer, line: &str) -> (Result<(), String>, Value) {
    bench_raw(server, &format!("{line} --http http://127.0.0.1:{}", server.http))
}

/// Like [`bench`], without appending `--http`.
fn bench_raw(server: &MockServer, line: &str) -> (Result<(), String>, Value) {
    let file = tempfile::NamedTempFile::new().unwrap();
    let line = line
        .replace("--target TCP", &format!("--target tcp://127.0.0.1:{}", server.tcp))
        .replace("--target WS", &format!("--target ws://127.0.0.1:{}", server.ws));
    let line = format!("{line} --json {}", file.path().display());
    let verdict = jindou_bench::run(line.split_whitespace().map(OsString::from));
    let json = serde_json::from_str(&std::fs::read_to_string(file.path()).unwrap());
    (verdict.map_err(|error| format!("{error:#}")), json.unwrap_or(Value::Null))
}

/// Runs end by count, not by time: the machine may be busy.
const SHORT: &str = "--warmup 0s --duration 60s --messages 600";
const FAULTY: &str = "--warmup 0s --duration 60s --messages 600 --drain 1s";
