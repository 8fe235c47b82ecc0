//! `cargo xtask`: development tasks.
//!
//! `sim` runs an optimized build of the deterministic simulator (`sim/`).
//!
//! `tidy` checks crate layering (ARCHITECTURE.md), the purity of `core`, manifests, dependency
//! policy, documentation links and the metrics reference. `cargo test -p xtask` runs the same
//! checks.

mod citations;
mod dependencies;
mod metrics;
mod pages;
mod parts;
mod tidy;

use std::{
    env,
    process::{Command, ExitCode},
};

fn main() -> ExitCode {
    let mut words = env::args().skip(1);
    let outcome = match words.next().as_deref() {
        Some("tidy") => tidy::check(),
        Some("sim") => return simulate(words),
        Some(_) | None => {
            eprintln!("usage: cargo xtask tidy | sim [--seed N | --seeds COUNT | …]");
            return ExitCode::from(2);
        }
    };
    match outcome {
        Ok(faults) if faults.is_empty() => ExitCode::SUCCESS,
        Ok(faults) => {
            for fault in faults {
                eprintln!("{fault}");
            }
            ExitCode::FAILURE
        }
        Err(error) => {
            eprintln!("xtask: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Runs the simulator with its own profile, which is optimized but rebuilds quickly.
fn simulate(words: impl Iterator<Item = String>) -> ExitCode {
    let cargo = env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = Command::new(cargo);
    command.args(["run", "--quiet", "--profile", "sim", "--package", "jindou-sim", "--"]);
    match command.args(words).status() {
        Ok(status) if status.success() => ExitCode::SUCCESS,
        Ok(_) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("failed to run cargo: {error}");
            ExitCode::FAILURE
        }
    }
}
