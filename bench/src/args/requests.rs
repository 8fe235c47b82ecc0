//! Options of `jindou bench requests`.

use std::time::Duration;

use clap::{Args, ValueEnum};

use super::{CommonArgs, duration, payload_size, positive};

#[derive(Clone, Debug, Args)]
pub(crate) struct RequestsArgs {
    #[command(flatten)]
    pub(crate) common: CommonArgs,

    /// Route to benchmark
    #[arg(value_enum)]
    pub(crate) route: Route,

    /// Number of connections; each uses one thread
    #[arg(short = 'n', long, default_value_t = 16, value_parser = positive, value_name = "N")]
    pub(crate) connections: usize,

    /// Conversations of each user (sync)
    #[arg(long, default_value_t = 200, value_parser = positive, value_name = "N")]
    pub(crate) channels: usize,

    /// Payload bytes of messages
    #[arg(long, default_value_t = 128, value_parser = payload_size, value_name = "N")]
    pub(crate) size: usize,

    /// Warm-up duration
    #[arg(long, default_value = "2s", value_parser = duration, value_name = "TIME")]
    pub(crate) warmup: Duration,

    /// Measurement duration
    #[arg(long, default_value = "10s", value_parser = duration, value_name = "TIME")]
    pub(crate) duration: Duration,
}

/// An HTTP API route to benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Route {
    /// /conversation/sync, one recent message each
    Sync,
    /// /channel/messagesync, the last 50 of 60
    History,
    /// /message/send to a user
    Send,
    /// /message/send, each starting a new conversation
    First,
    /// /message/sync, the oldest 50 of 60 missed command messages
    Commands,
}

impl Route {
    pub(crate) fn path(self) -> &'static str {
        match self {
            Self::Sync => "/conversation/sync",
            Self::History => "/channel/messagesync",
            Self::Send | Self::First => "/message/send",
            Self::Commands => "/message/sync",
        }
    }
}
