//! Options of `jindou bench compare`.

use std::path::PathBuf;

use clap::Args;

#[derive(Clone, Debug, Args)]
pub(crate) struct CompareArgs {
    /// Reports written by --json, oldest first
    #[arg(required = true, num_args = 2.., value_name = "FILE")]
    pub(crate) reports: Vec<PathBuf>,

    /// Write an HTML report with charts
    #[arg(long, value_name = "FILE")]
    pub(crate) html: Option<PathBuf>,

    /// Fail if any metric has regressed
    #[arg(long)]
    pub(crate) strict: bool,
}
