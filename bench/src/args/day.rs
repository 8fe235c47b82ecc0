//! Options of `jindou bench day`.

use std::time::Duration;

use clap::Args;

use super::{Arrivals, CommonArgs, Guarantees, Load, Sizes, duration, positive, rate};

#[derive(Clone, Debug, Args)]
pub(crate) struct DayArgs {
    #[command(flatten)]
    pub(crate) common: CommonArgs,

    /// Workload mix: messenger, support, office, live, or the path of a TOML file
    #[arg(default_value = "messenger", value_name = "MIX")]
    pub(crate) mix: String,

    /// Online users; the number of groups scales with them [default: those of the mix]
    #[arg(long, value_parser = positive, value_name = "N")]
    pub(crate) users: Option<usize>,

    /// Multiplier for the mix's activity rate
    #[arg(long, default_value_t = 1.0, value_parser = rate, value_name = "N")]
    pub(crate) speed: f64,

    /// Client API through which users act like the sync client (http:// or https://HOST:PORT,HOST:PORT)
    /// [default: that of each node of --http, if it is on]
    #[arg(long, value_name = "URL")]
    pub(crate) client_api: Option<String>,

    /// Read through the backend, without receipts, reactions, edits and streams
    #[arg(long, conflicts_with = "client_api")]
    pub(crate) no_client_api: bool,

    /// Warm-up duration
    #[arg(long, default_value = "5s", value_parser = duration, value_name = "TIME")]
    pub(crate) warmup: Duration,

    /// Measurement duration
    #[arg(long, default_value = "60s", value_parser = duration, value_name = "TIME")]
    pub(crate) duration: Duration,

    /// Timeout for outstanding responses and deliveries after the last send
    #[arg(long, default_value = "10s", value_parser = duration, value_name = "TIME")]
    pub(crate) drain: Duration,

    #[command(flatten)]
    pub(crate) guarantees: Guarantees,
}

impl DayArgs {
    /// An open loop with Poisson arrivals at `rate` messages per second.
    pub(crate) fn load(&self, size: Sizes, rate: f64) -> Load {
        Load {
            size,
            rate: Some(rate),
            knee: None,
            arrivals: Arrivals::Poisson,
            warmup: self.warmup,
            duration: self.duration,
            messages: None,
            drain: self.drain,
            until: None,
            guarantees: self.guarantees,
        }
    }
}
