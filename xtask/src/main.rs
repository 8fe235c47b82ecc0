//! `cargo xtask`: development tasks.
//!
//! `sim` runs an optimized build of the deterministic simulator (`sim/`).
//!
//! `release-check` runs the long checks before a release.
//!
//! `page` computes the benchmark page from the results of `bench/page.py`.
//!
//! `tidy` checks crate layering (ARCHITECTURE.md), the purity of `core`, manifests, dependency
//! policy, documentation links and translations. `cargo test -p xtask` runs the same checks.

mod code_references;
mod dependencies;
mod doc_links;
mod page;
mod release_check;
mod shard_layering;
mod tidy;
mod translations;

use std::{
    env,
    process::{Command, ExitCode},
};

fn main() -> ExitCode {
    let mut args = env::args().skip(1);
    let outcome = match args.next().as_deref() {
        Some("tidy") => tidy::check().map(|violations| {
            violations.iter().for_each(|violation| eprintln!("{violation}"));
            if violations.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
        }),
        Some("sim") => return simulate(args),
        Some("release-check") => release_check::run(&tidy::root(), args),
        Some("page") => page::run(&tidy::root(), args),
        Some(_) | None => {
            eprintln!(
                "usage: cargo xtask tidy | sim [OPTION]... | release-check [OPTION]... [STEP]... | page COMMAND"
            );
            return ExitCode::from(2);
        }
    };
    outcome.unwrap_or_else(|error| {
        eprintln!("xtask: {error:#}");
        ExitCode::FAILURE
    })
}

/// Runs the simulator with its own profile, which is optimized but rebuilds quickly.
fn simulate(args: impl Iterator<Item = String>) -> ExitCode {
    let cargo = env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = Command::new(cargo);
    command.args(["run", "--quiet", "--profile", "sim", "--package", "jindou-sim", "--"]);
    match command.args(args).status() {
        Ok(status) if status.success() => ExitCode::SUCCESS,
        Ok(_) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("failed to run cargo: {error}");
            ExitCode::FAILURE
        }
    }
}
