//! Runs all scenarios for a given time.
//!
//! `JINDOU_FAULTS_SECONDS=3600 cargo test --workspace --release --test faults campaign -- --nocapture` cycles
//! through the scenarios for an hour, with a new seed for each run. `JINDOU_SCENARIO` and
//! `JINDOU_SEED` select a scenario and its seed. `JINDOU_FAULTS_RATE` sets the sends per second.
//! `JINDOU_KEEP` keeps the history and node logs of passing runs too. Without a duration, one
//! brief round runs, by default of `kill_all`. `JINDOU_FAULTS_PART=2/4` selects every fourth
//! scenario from the second, and runs each at least once, even if that exceeds the duration.

use std::{
    panic,
    time::{Duration, Instant},
};

use jindou_testkit::{SeededRng, env_number, seed};

use crate::{
    runner::run_scenario,
    scenarios::{ALL, named},
};

/// How long each scenario runs in a campaign.
const RUN_DURATION: Duration = Duration::from_secs(60);

#[test]
fn run_scenarios() {
    let time = env_number("JINDOU_FAULTS_SECONDS").map(Duration::from_secs);
    let part = std::env::var("JINDOU_FAULTS_PART").ok();
    let (number, count) = part.as_deref().unwrap_or("1/1").split_once('/').unwrap();
    let [number, count] = [number, count].map(|text| text.parse::<usize>().unwrap());
    assert!((1..=count.min(ALL.len())).contains(&number), "no part {number} of {count}");
    let all: Vec<_> = match std::env::var("JINDOU_SCENARIO") {
        Ok(name) => vec![named(&name)],
        Err(_) if time.is_some() => ALL.iter().skip(number - 1).step_by(count).collect(),
        Err(_) => vec![named("kill_all")],
    };
    let mut rng = SeededRng::from_clock();
    let (start, mut failed, mut runs) = (Instant::now(), Vec::new(), 0);
    for scenario in all.iter().cycle() {
        let is_fixed = runs == 0 && (time.is_none() || env_number("JINDOU_SEED").is_some());
        let seed = if is_fixed { seed() } else { rng.between(0, 1_000_000_000) };
        let duration = if time.is_some() { RUN_DURATION } else { Duration::ZERO };
        // A run that panics prints its own reason; the campaign continues.
        let result = panic::catch_unwind(|| run_scenario(scenario, seed, duration));
        let result = result.unwrap_or_else(|_| Err(format!("{}: panicked", scenario.name)));
        if let Err(text) = result {
            println!("FAILED {text}");
            failed.push(text);
        }
        runs += 1;
        if start.elapsed() >= time.unwrap_or_default() && (part.is_none() || runs >= all.len()) {
            break;
        }
    }
    println!("{runs} runs in {:.0?}, {} failed", start.elapsed(), failed.len());
    assert!(failed.is_empty(), "{} of {runs} runs failed:\n{}", failed.len(), failed.join("\n"));
}
