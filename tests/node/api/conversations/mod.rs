//! G10: compares the node's conversations with the reference model of the shard tests after every
//! operation, across SIGKILLs.
//!
//! `JINDOU_CASES` sets the number of cases. A failing case is shrunk before it is reported.

mod operation;
mod outsiders;
mod runner;

use std::{cell::Cell, sync::Arc};

use jindou_testkit::{SeededRng, cluster::Nodes, env_number, seed};
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};

/// Shrinking limits: iterations and time in ms.
const SHRINK_MAX: (u32, u32) = (300, 180_000);

fn check_against_model(test: &str, node_count: usize, case_count: u64) {
    let nodes = Arc::new(Nodes::start(node_count, &[]));
    let long = env_number("JINDOU_CASES");
    let case_count = long.unwrap_or(case_count);
    // A long run uses fresh seeds instead of the default ones.
    let is_any = long.is_some() && env_number("JINDOU_SEED").is_none();
    let first = if is_any { SeededRng::from_clock().seed() } else { seed() };
    for seed in (first..).take(case_count as usize) {
        let config = Config {
            cases: 1,
            failure_persistence: None,
            max_shrink_iters: SHRINK_MAX.0,
            max_shrink_time: SHRINK_MAX.1,
            ..Config::default()
        };
        let mut bytes = [0; 32];
        bytes[..8].copy_from_slice(&seed.to_le_bytes());
        let rng = TestRng::from_seed(RngAlgorithm::ChaCha, &bytes);
        let attempt = Cell::new(0);
        let result = TestRunner::new_with_rng(config, rng).run(
            &operation::operations(node_count),
            |operations| {
                // Unique names isolate each attempt from earlier ones.
                let name = format!("{seed}-{}", attempt.replace(attempt.get() + 1));
                runner::run_case(&nodes, &name, SeededRng::seeded(seed), &operations);
                Ok(())
            },
        );
        if let Err(e) = result {
            let replay =
                format!("JINDOU_SEED={seed} JINDOU_CASES=1 cargo test --workspace --test node");
            panic!("{e}\nreplay: {replay} api::conversations::{test} -- --exact");
        }
    }
}

#[test]
fn single_node_matches_model() {
    check_against_model("single_node_matches_model", 1, 8);
}

#[test]
fn cluster_matches_model() {
    check_against_model("cluster_matches_model", 3, 2);
}
