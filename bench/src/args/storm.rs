//! Options of `jindou bench storm`.

use std::time::Duration;

use clap::Args;

use super::{CommonArgs, duration, payload_size, positive};

#[derive(Clone, Debug, Args)]
#[command(mut_arg("dials", |arg| arg.default_value("1000")))]
pub(crate) struct StormArgs {
    #[command(flatten)]
    pub(crate) common: CommonArgs,

    /// Number of users
    #[arg(short = 'n', long, default_value_t = 1000, value_parser = positive, value_name = "N")]
    pub(crate) connections: usize,

    /// Messages that each user misses while offline
    #[arg(long, default_value_t = 5, value_parser = positive, value_name = "N")]
    pub(crate) missed: usize,

    /// Payload bytes of those messages
    #[arg(long, default_value_t = 128, value_parser = payload_size, value_name = "N")]
    pub(crate) size: usize,

    /// HTTP connections used to sync the conversations of reconnected users
    #[arg(long, default_value_t = 16, value_parser = positive, value_name = "N")]
    pub(crate) callers: usize,

    /// Timeout for retrying incomplete syncs, measured from the start of the storm
    #[arg(long, default_value = "30s", value_parser = duration, value_name = "TIME")]
    pub(crate) patience: Duration,
}
