//! The simulator detects every injected bug.

use std::{process::Command, sync::Mutex};

use jindou_sim::{TraceLevel, injected_bugs::InjectedBug, sweep};

/// Seeds to try per bug. Each scenario detects its bug on most seeds.
const SEED_COUNT: u64 = 12;

/// Finds a seed that violates the scenario's rule with the bug, and no rule without it.
fn check(bug: InjectedBug) -> Result<(), String> {
    let replay = |seeds| format!("replay: cargo xtask sim --bug {bug:?} {seeds}");
    for seed in 0..SEED_COUNT {
        let mut scenario = bug.scenario(seed);
        let violations = scenario.run(TraceLevel::None).violations;
        if violations.iter().any(|violation| scenario.is_expected(violation)) {
            scenario.case.injected_bug = None;
            let Some(violation) = scenario.run(TraceLevel::None).violations.pop() else {
                return Ok(());
            };
            let replay = replay(format!("--no-inject --seed {seed} --trace"));
            return Err(format!("the scenario of {bug:?} fails without it: {violation}\n{replay}"));
        }
    }
    let (rule, replay) = (bug.scenario(0).rule, replay(format!("--seeds {SEED_COUNT}")));
    Err(format!("{bug:?} does not violate {rule}\n{replay}"))
}

#[test]
fn every_bug_is_detected_by_its_scenario() {
    let failures = Mutex::new(Vec::new());
    sweep(0..InjectedBug::ALL.len() as u64, |index| {
        let result = check(InjectedBug::ALL[usize::try_from(index).unwrap()]);
        failures.lock().unwrap().extend(result.err());
    });
    let failures = failures.into_inner().unwrap();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn command_line_runs_a_scenario_with_and_without_its_bug() {
    let exit_code = |extra: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_jindou-sim"));
        command.args(["--bug", "AckBeforeFsync", "--seeds", "4"]).args(extra);
        command.output().unwrap().status.code()
    };
    assert_eq!([exit_code(&[]), exit_code(&["--no-inject"])], [Some(1), Some(0)]);
}
