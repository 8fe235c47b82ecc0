//! Failure criteria of a run.

use crate::{
    ClosedPort, FAULTY, SHORT, bench, bench_raw,
    mock::{Fault, MockServer},
};

#[test]
fn violations_fail_run() {
    for (fault, strict, words) in [
        (Fault::LoseSome, "", "acknowledged and never delivered"),
        (Fault::WrongKey, "", "wrong key"),
        (Fault::Duplicate, "", "12 RECVs or SENDACKs were duplicated"),
        (Fault::StoreTwice, "", "12 messages were stored more than once"),
        (Fault::ForgetThenFail, "", "1 of 1 acknowledged messages are not in the history"),
        (Fault::ForgetSome, "--prove 1000", "acknowledged messages are not in the history"),
    ] {
        let server = MockServer::start(fault);
        // The history check samples at most 256 messages, and could miss every lost one among more.
        let load = if strict.is_empty() { FAULTY } else { &FAULTY.replace("600", "250") };
        let line = format!("send --target TCP -n 4 -k 8 {strict} {load}");
        let (verdict, json) = bench(&server, &line);
        let error = verdict.unwrap_err();
        assert!(error.contains(words), "{fault:?}: {error}\n{json:#}");
    }
    let server = MockServer::start(Fault::LoseSome);
    let (verdict, _) = bench(&server, &format!("fanout --target TCP -g 5 -k 60 {FAULTY}"));
    assert!(verdict.unwrap_err().contains("acknowledged and never delivered"));
}

#[test]
fn rejections_are_counted_without_failing() {
    let server = MockServer::start(Fault::RejectSome);
    let (verdict, json) = bench(&server, &format!("send --target TCP -n 2 -k 4 {SHORT}"));
    assert_eq!(verdict, Ok(()));
    assert_eq!(json["check"]["refused"], serde_json::json!({ "22": 30 }));
    assert_eq!(json["check"]["unknown"], 30);
    assert_eq!(json["check"]["acked"], json["check"]["delivered"]);
}

#[test]
fn unreadable_history_fails_only_with_prove() {
    let server = MockServer::start(Fault::None);
    let closed_port = ClosedPort::new();
    let line = format!(
        "send --target TCP -n 2 -k 1 --warmup 0s --duration 60s --messages 10 --http {}",
        closed_port.http()
    );
    let (verdict, _) = bench_raw(&server, &line);
    assert!(verdict.unwrap_err().contains("skip registration with --token"));
    let line = format!("{line} --token=");
    let (verdict, json) = bench_raw(&server, &line);
    assert_eq!(verdict, Ok(()), "{json:#}");
    assert!(json["history"]["why"].as_str().unwrap().contains("refused"), "{json:#}");
    let (verdict, _) = bench_raw(&server, &format!("{line} --prove 5"));
    assert!(verdict.unwrap_err().contains("failed to read history"));
}

#[test]
fn failed_preload_fails_its_turn() {
    let script = "
import turns
from unittest import mock
turns.launch.prepare = turns.launch.serving = mock.MagicMock()
turns.put_on = mock.Mock(side_effect=[{'failures': ['lost']}, {'failures': []}])
print(turns.measure('bench', None, turns.LOADS['partners'], False, 0))";
    let mut python = std::process::Command::new("python3");
    python.current_dir(env!("CARGO_MANIFEST_DIR")).args(["-B", "-c", script]);
    let output = python.output().unwrap();
    assert_eq!(output.stdout, b"{'failures': ['preload: lost']}\n", "{output:?}");
}
