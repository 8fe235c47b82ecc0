//! The arguments of `jindou import`.

use std::{path::PathBuf, time::Duration};

use clap::Args;
use jindou_core::util::units::duration_or_seconds;

/// Import users, channels, messages and conversations from WuKongIM v2.2, running or stopped.
#[derive(Args, Clone, Debug)]
#[command(
    after_help = "The source is read through its APIs or from its files, and is not modified.\nThe target accepts an import from a local operator or with its manager token. Each run\nmakes the target match the source, including removals. Exit status 0: they match, and\nnothing is known to be missing.\n\nExamples:\n  jindou import --from-dir old1/data old2/data old3/data --to http://127.0.0.1:5001\n  jindou import --follow --from http://10.0.0.9:5001 --to http://127.0.0.1:5001"
)]
pub struct ImportArgs {
    /// HTTP API URL of any node of a running v2.2.5
    #[arg(long, value_name = "URL", required_unless_present = "from_dir")]
    pub from: Option<String>,

    /// dataDir of each stopped or crashed node; give all that you have
    #[arg(long, value_name = "DIR", num_args = 1.., conflicts_with_all = ["from", "from_token", "manager", "follow", "skip_entry"])]
    pub from_dir: Vec<PathBuf>,

    /// managerToken of the source, if set; prefer JINDOU_IMPORT_FROM_TOKEN
    #[arg(long, value_name = "TOKEN")]
    pub from_token: Option<String>,

    /// Manager URL of the source, for listing its data [default: use --from]
    #[arg(long, value_name = "URL", requires = "user")]
    pub manager: Option<String>,

    /// Manager user on the source
    #[arg(long, value_name = "NAME", requires = "manager")]
    pub user: Option<String>,

    /// Password of that user; prefer JINDOU_IMPORT_PASSWORD
    #[arg(long, value_name = "PASSWORD")]
    pub password: Option<String>,

    /// HTTP API URL of any target node
    #[arg(long, value_name = "URL", default_value = "http://127.0.0.1:5001")]
    pub to: String,

    /// managerToken of the target; prefer WK_MANAGERTOKEN, which other local users cannot see
    #[arg(long, value_name = "TOKEN")]
    pub token: Option<String>,

    /// How long to retry an unreachable server before aborting
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = duration_or_seconds)]
    pub patience: Duration,

    /// Print what would change, and write nothing
    #[arg(long, conflicts_with = "follow")]
    pub dry_run: bool,

    /// Keep copying until SIGINT or SIGTERM, then run a final pass; the target rejects other writes until then
    #[arg(long)]
    pub follow: bool,

    /// Import although the target has other data, which is removed or overwritten
    #[arg(long)]
    pub overwrite: bool,

    /// List all rows in the report, instead of 100 per section
    #[arg(long)]
    pub verbose: bool,

    /// Number of concurrent requests
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = clap::value_parser!(u8).range(1..))]
    pub concurrency: u8,

    /// Ignore a log entry that the source cannot decode; repeatable
    #[arg(long, value_name = "SLOT:INDEX", value_parser = log_entry)]
    pub skip_entry: Vec<(u32, u64)>,
}

fn log_entry(text: &str) -> Result<(u32, u64), &'static str> {
    let entry =
        text.split_once(':').and_then(|(slot, index)| slot.parse().ok().zip(index.parse().ok()));
    entry.ok_or("expected SLOT:INDEX, such as 12:3456")
}
