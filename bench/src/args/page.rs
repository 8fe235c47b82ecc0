//! Options of `jindou bench page`.

use std::path::PathBuf;

use clap::Subcommand;

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum PageCommand {
    /// Print the rate that a server's search needs next, or nothing if the search has finished
    NextRate { results: PathBuf, server: String },
    /// Write the page and its chart
    Render { results: PathBuf, template: PathBuf, page: PathBuf, chart: PathBuf },
}
