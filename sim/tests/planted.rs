//! Checks that the simulator detects injected bugs. This covers those that need few seeds;
//! `cargo xtask sim --planted 2000` covers all. Code changes can shift which seed detects a bug, so
//! each search continues from the listed seed.

use jindou_sim::{Case, Detail, first_to_find, planted::Planted, play};

/// Seeds to try per bug.
const COUNT: u64 = 300;

/// The first seed known to detect each bug.
const FOUND: &[(Planted, u64)] = &[
    (Planted::EntriesSwapped, 0),
    (Planted::NoDedupe, 1),
    (Planted::SnapshotLosesRow, 1),
    (Planted::StaleReads, 1),
    (Planted::AppliedTwice, 5),
    (Planted::OutboxForgotten, 10),
    (Planted::NumberAlone, 0),
    (Planted::EventIdsCount, 0),
    (Planted::CloseIgnored, 0),
    (Planted::SnapshotIgnored, 0),
    (Planted::ListsByTouch, 0),
    (Planted::SeenOverlooked, 2),
    (Planted::DeletionForgotten, 2),
    (Planted::OriginalForgotten, 18),
    (Planted::StatusForgotten, 0),
    (Planted::TooLargeTaken, 5),
    (Planted::UnackedUntold, 6),
];

#[test]
fn retransmission_loop_prevents_recovery() {
    let mut cases = (0..30).map(|seed| Case::planted(seed, Planted::RetransmissionLoop));
    let found = cases.find(|case| {
        let violations = play(case, Detail::None).violations;
        violations.iter().any(|violation| violation.rule == "recovery")
    });
    let control = found.map(|case| play(&Case { planted: None, ..case }, Detail::None).violations);
    assert_eq!(control, Some(Vec::new()), "a case must fail with the fault and pass without it");
}

#[test]
fn every_fault_that_is_put_in_is_found() {
    for (planted, seed) in FOUND {
        let found = first_to_find(*planted, *seed..seed + COUNT);
        assert!(found.is_some(), "{planted:?} is not found by {COUNT} seeds from {seed} on");
    }
}
