//! The seeds run for every change. To run more: `cargo xtask sim --seeds 10000`.

use std::sync::Mutex;

use jindou_sim::{
    Case, TraceLevel,
    faults::FaultScenario::{ClockJump, Kill, KillAll, Partition, Rolling, Upgrade, Wipe},
    run_case,
    runner::case::Startup,
    sweep,
    workload::WorkloadFeature,
};

const COUNT: u64 = 200;

#[test]
fn g1_to_g16_hold_under_random_faults() {
    let broken = Mutex::new(Vec::new());
    sweep(0..COUNT, |seed| {
        for violation in run_case(&Case::from_seed(seed), TraceLevel::None).violations {
            broken.lock().unwrap().push(format!("seed {seed}: {violation}"));
        }
    });
    let broken = broken.into_inner().unwrap();
    assert!(broken.is_empty(), "{}\nreplay: cargo xtask sim --seed N --trace", broken.join("\n"));
}

/// A wiped node receives a snapshot, and a partitioned one returns with outdated content.
#[test]
fn changes_survive_failover_snapshots_and_a_wrong_clock() {
    let scenarios = [[Kill, Wipe], [Partition, Rolling], [ClockJump, Kill], [Upgrade, KillAll]];
    for (seed, faults) in (0..).zip(scenarios) {
        let case = Case {
            node_count: 3,
            startup: Startup::Together,
            faults: faults.to_vec(),
            features: vec![WorkloadFeature::Changes],
            client_count_max: 1,
            ..Case::unconstrained(seed)
        };
        assert_eq!(run_case(&case, TraceLevel::None).violations, [], "{case:?}");
    }
}
