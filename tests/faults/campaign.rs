//! Runs all scenarios for a given time.
//!
//! `JINDOU_FAULTS_SECONDS=3600 cargo test --release --test faults campaign -- --nocapture` cycles
//! through the scenarios for an hour, with a new seed for each run. `JINDOU_SCENARIO` and
//! `JINDOU_SEED` select a scenario and its seed. `JINDOU_FAULTS_RATE` sets the sends per second.
//! `JINDOU_KEEP` keeps the history and node logs of passing runs too. Without a duration or a
//! scenario, nothing runs.

use std::panic;
use std::time::{Duration, Instant};

use crate::play::play;
use crate::scenarios::{ALL, named};
use crate::support::{Dice, variable};

/// How long each scenario runs in a campaign.
const TURN: Duration = Duration::from_secs(60);

#[test]
fn plays_on() {
    let time = variable("JINDOU_FAULTS_SECONDS").map(Duration::from_secs);
    let all: Vec<_> = match std::env::var("JINDOU_SCENARIO") {
        Ok(name) => vec![named(&name)],
        Err(_) if time.is_some() => ALL.iter().collect(),
        Err(_) => return,
    };
    let mut dice = Dice::of_clock();
    let (start, mut failed, mut turns) = (Instant::now(), Vec::new(), 0);
    for scenario in all.iter().cycle() {
        let first = variable("JINDOU_SEED").filter(|_| turns == 0);
        let seed = first.unwrap_or_else(|| dice.between(0, 1_000_000_000));
        let turn = if time.is_some() { TURN } else { Duration::ZERO };
        // A run that panics prints its own reason; the campaign continues.
        let played = panic::catch_unwind(|| play(scenario, seed, turn));
        let played = played.unwrap_or_else(|_| Err(format!("{}: panicked", scenario.name)));
        if let Err(text) = played {
            println!("FAILED {text}");
            failed.push(text);
        }
        turns += 1;
        if start.elapsed() >= time.unwrap_or_default() {
            break;
        }
    }
    println!("{turns} runs in {:.0?}, {} failed", start.elapsed(), failed.len());
    assert!(failed.is_empty(), "{} of {turns} runs failed:\n{}", failed.len(), failed.join("\n"));
}
