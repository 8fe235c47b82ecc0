//! The seeds run for every change. To run more: `cargo xtask sim --seeds 10000`.

#![expect(clippy::unwrap_used, reason = "tests")]

use std::sync::Mutex;

use jindou_sim::{Case, TraceLevel, run_case, sweep};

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
