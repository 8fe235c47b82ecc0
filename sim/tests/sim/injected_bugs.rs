//! Checks that the simulator detects injected bugs. This covers those that need few seeds;
//! `cargo xtask sim --planted 2000` covers all. Code changes can shift which seed detects a bug, so
//! each search continues from the listed seed.

use jindou_sim::{
    Case, TraceLevel, faults::FaultScenario, first_to_find, injected_bugs::InjectedBug, run_case,
    runner::case::Startup,
};

/// Seeds to try per bug.
const COUNT: u64 = 300;

/// The first seed known to detect each bug.
const FOUND: &[(InjectedBug, u64)] = &[
    (InjectedBug::EntriesSwapped, 0),
    (InjectedBug::NoDedupe, 1),
    (InjectedBug::SnapshotLosesRow, 1),
    (InjectedBug::StaleReads, 1),
    (InjectedBug::AppliedTwice, 5),
    (InjectedBug::OutboxLost, 10),
    (InjectedBug::DedupeIgnoresPayload, 0),
    (InjectedBug::DeltaDeduplicated, 0),
    (InjectedBug::CloseDeduplicated, 0),
    (InjectedBug::SnapshotIgnored, 0),
    (InjectedBug::ListsByUpdateTime, 0),
    (InjectedBug::ReadSeqIgnored, 2),
    (InjectedBug::DeletionIgnored, 2),
    (InjectedBug::DedupeAfterRewrite, 18),
    (InjectedBug::StatusLost, 0),
    (InjectedBug::OversizedPayloadAccepted, 5),
    (InjectedBug::UnackedNotReported, 6),
    (InjectedBug::ReplacementLost, 0),
];

#[test]
fn retransmission_loop_prevents_recovery() {
    let mut cases = (0..30).map(|seed| Case::with_bug(seed, InjectedBug::RetransmissionLoop));
    let found = cases.find(|case| {
        let violations = run_case(case, TraceLevel::None).violations;
        violations.iter().any(|violation| violation.rule == "recovery")
    });
    let control = found
        .map(|case| run_case(&Case { injected_bug: None, ..case }, TraceLevel::None).violations);
    assert_eq!(control, Some(Vec::new()), "a case must fail with the fault and pass without it");
}

#[test]
fn trusting_one_clock_removes_messages_early() {
    let mut cases = (0..COUNT).map(|seed| Case {
        node_count: 3,
        raft_group_count: 1,
        startup: Startup::Together,
        faults: vec![FaultScenario::ClockJump],
        ..Case::with_bug(seed, InjectedBug::OwnClockTrusted)
    });
    let found = cases.find(|case| {
        let violations = run_case(case, TraceLevel::None).violations;
        violations.iter().any(|violation| violation.rule == "retention")
    });
    let control = found
        .map(|case| run_case(&Case { injected_bug: None, ..case }, TraceLevel::None).violations);
    assert_eq!(control, Some(Vec::new()), "a case must fail with the bug and pass without it");
}

#[test]
fn injected_bugs_are_detected() {
    for (bug, seed) in FOUND {
        let found = first_to_find(*bug, *seed..seed + COUNT);
        assert!(found.is_some(), "{bug:?} is not found by {COUNT} seeds from {seed} on");
    }
}
