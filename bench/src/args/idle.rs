//! Options of `jindou bench idle`.

use std::time::Duration;

use clap::Args;

use super::{CommonArgs, duration, positive};

#[derive(Clone, Debug, Args)]
pub(crate) struct IdleArgs {
    #[command(flatten)]
    pub(crate) common: CommonArgs,

    /// Connections
    #[arg(short = 'n', long, default_value_t = 10_000, value_parser = positive, value_name = "N")]
    pub(crate) connections: usize,

    /// How long to keep the connections open
    #[arg(long, default_value = "5s", value_parser = duration, value_name = "TIME")]
    pub(crate) hold: Duration,
}
