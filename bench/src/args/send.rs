//! Options of `jindou bench send`.

use clap::Args;

use super::{CommonArgs, Load, positive};

#[derive(Clone, Debug, Args)]
pub(crate) struct SendArgs {
    #[command(flatten)]
    pub(crate) common: CommonArgs,
    #[command(flatten)]
    pub(crate) load: Load,

    /// Sending connections, in pairs (1 means one sender and one receiver)
    #[arg(short = 'n', long, default_value_t = 100, value_parser = positive, value_name = "N")]
    pub(crate) connections: usize,

    /// Messages in flight per connection (closed loop)
    #[arg(short = 'k', long, default_value_t = 10, value_parser = positive, value_name = "N")]
    pub(crate) in_flight: usize,

    /// Users that each user exchanges messages with, in rotation
    #[arg(long, default_value_t = 1, value_parser = positive, value_name = "N")]
    pub(crate) partners: usize,

    /// Send to offline users
    #[arg(long)]
    pub(crate) offline: bool,
}
