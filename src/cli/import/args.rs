//! The arguments of `jindou import`.

use std::time::Duration;

use clap::Args;
use jindou_core::util::units::duration_or_seconds;

/// Import users, channels, messages and conversations from a running WuKongIM v2.2.5.
#[derive(Args, Clone, Debug)]
#[command(
    after_help = "The source is read through its public and manager APIs and is not modified.\nThe target accepts an import from its own machine or with its manager token. Each run\nmakes the target match the source, including removals. Exit status 0: they match.\n\nExample:\n  jindou import --follow --from http://10.0.0.9:5001 --to http://127.0.0.1:5001"
)]
pub struct ImportArgs {
    /// HTTP API URL of any source node
    #[arg(long, value_name = "URL")]
    pub from: String,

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

    /// Keep copying until SIGINT or SIGTERM, then run a final pass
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
