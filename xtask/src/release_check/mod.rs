//! `cargo xtask release-check`: runs the long checks and prints one table
//! (docs/internals/releasing.md).

mod checks;
mod options;
mod report;
mod runner;
#[cfg(test)]
mod tests;

use std::{env, path::Path, process::ExitCode};

use anyhow::Result;

use self::{options::Options, runner::Runner};

/// Runs the command in the repository at `root`.
pub(crate) fn run(root: &Path, args: impl Iterator<Item = String>) -> Result<ExitCode> {
    let options = match Options::parse(args) {
        Ok(options) => options,
        Err(error) => {
            eprintln!("{error:#}\n\n{}", options::USAGE);
            return Ok(ExitCode::from(2));
        }
    };
    let target = env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into());
    let runner = Runner::new(root, &root.join(target))?;
    let steps = checks::all(runner.code_commit(), &options.parameters)?;
    let report = runner.run(&steps, &options)?;
    print!("\n{report}");
    Ok(if report.is_success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
