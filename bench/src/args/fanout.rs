//! Options of `jindou bench fanout`.

use clap::Args;

use super::{CommonArgs, Load, positive};

#[derive(Clone, Debug, Args)]
pub(crate) struct FanoutArgs {
    #[command(flatten)]
    pub(crate) common: CommonArgs,
    #[command(flatten)]
    pub(crate) load: Load,

    /// Online members, not counting senders
    #[arg(short = 'g', long, default_value_t = 1000, value_parser = positive, value_name = "N")]
    pub(crate) members: usize,

    /// Number of senders
    #[arg(long, default_value_t = 1, value_parser = positive, value_name = "N")]
    pub(crate) senders: usize,

    /// Total messages in flight (closed loop)
    #[arg(short = 'k', long, default_value_t = 1, value_parser = positive, value_name = "N")]
    pub(crate) in_flight: usize,

    /// Channel ID [default: derived from --prefix and --seed]
    #[arg(long, value_name = "ID")]
    pub(crate) channel: Option<String>,
}
