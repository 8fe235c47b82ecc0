//! The seeds run for every change. To run more: `cargo xtask sim --seeds 10000`.

#![expect(clippy::unwrap_used, reason = "tests")]

use std::sync::Mutex;

use jindou_sim::{Case, Detail, play, sweep};

const COUNT: u64 = 200;

#[test]
fn g1_to_g16_hold_whatever_happens() {
    let broken = Mutex::new(Vec::new());
    sweep(0..COUNT, |seed| {
        for violation in play(&Case::of(seed), Detail::None).violations {
            broken.lock().unwrap().push(format!("seed {seed}: {violation}"));
        }
    });
    let broken = broken.into_inner().unwrap();
    assert!(
        broken.is_empty(),
        "{}\nreplay: cargo xtask sim --seed N --trace",
        broken.join("\n")
    );
}
