//! Failure criteria of a run.

use crate::standin::{Fault, StandIn};
use crate::{Closed, FAULTY, SHORT, bench, bench_alone};

#[test]
fn broken_promises_fail_the_run() {
    for (fault, strict, words) in [
        (Fault::LoseSome, "", "acknowledged and never delivered"),
        (Fault::WrongKey, "", "wrong key"),
        (Fault::Double, "", "12 RECVs or SENDACKs were duplicated"),
        (Fault::StoreTwice, "", "12 messages were stored more than once"),
        (Fault::ForgetSome, "--prove 1000", "acknowledged messages are not in the history"),
    ] {
        let server = StandIn::start(fault);
        let line = format!("send --target TCP -n 4 -k 8 {strict} {FAULTY}");
        let (verdict, json) = bench(&server, &line);
        let error = verdict.unwrap_err();
        assert!(error.contains(words), "{fault:?}: {error}\n{json:#}");
    }
    let server = StandIn::start(Fault::LoseSome);
    let (verdict, _) = bench(&server, &format!("fanout --target TCP -g 5 -k 60 {FAULTY}"));
    assert!(verdict.unwrap_err().contains("acknowledged and never delivered"));
}

#[test]
fn refusals_are_counted_and_are_no_failure() {
    let server = StandIn::start(Fault::RefuseSome);
    let (verdict, json) = bench(&server, &format!("send --target TCP -n 2 -k 4 {SHORT}"));
    assert_eq!(verdict, Ok(()));
    assert_eq!(json["check"]["refused"], serde_json::json!({ "22": 30 }));
    assert_eq!(json["check"]["unknown"], 30);
    assert_eq!(json["check"]["acked"], json["check"]["delivered"]);
}

#[test]
fn what_has_been_asked_for_and_cannot_be_proved_fails_the_run() {
    let server = StandIn::start(Fault::None);
    let nobody = Closed::new();
    let line = format!(
        "send --target TCP -n 2 -k 1 --warmup 0s --duration 60s --messages 10 --http {}",
        nobody.http()
    );
    let (verdict, json) = bench_alone(&server, &line);
    assert_eq!(verdict, Ok(()), "{json:#}");
    assert!(json["history"]["why"].as_str().unwrap().contains("refused"), "{json:#}");
    let (verdict, _) = bench_alone(&server, &format!("{line} --prove 5"));
    assert!(verdict.unwrap_err().contains("failed to read history"));
}
