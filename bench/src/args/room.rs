//! Options of `jindou bench room`.

use std::time::Duration;

use clap::Args;

use super::{CommonArgs, Observation, duration, payload_size, positive, rate};

#[derive(Clone, Debug, Args)]
pub(crate) struct RoomArgs {
    #[command(flatten)]
    pub(crate) common: CommonArgs,
    #[command(flatten)]
    pub(crate) observation: Observation,

    /// Viewers, not counting senders
    #[arg(short = 'n', long, default_value_t = 1_000, value_parser = positive, value_name = "N")]
    pub(crate) viewers: usize,

    /// Number of senders
    #[arg(long, default_value_t = 1, value_parser = positive, value_name = "N")]
    pub(crate) senders: usize,

    /// Send as members, who are exempt from the room's limits, instead of as viewers
    #[arg(long)]
    pub(crate) hosts: bool,

    /// Messages per second, all senders together
    #[arg(long, default_value_t = 20.0, value_parser = rate, value_name = "N")]
    pub(crate) rate: f64,

    /// The room's `rate` setting: messages accepted from viewers per second
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u16).range(1..=1_000), value_name = "N")]
    pub(crate) room_rate: u16,

    /// Payload bytes
    #[arg(long, default_value_t = 100, value_parser = payload_size, value_name = "N")]
    pub(crate) size: usize,

    /// Length of the load
    #[arg(long, default_value = "10s", value_parser = duration, value_name = "TIME")]
    pub(crate) duration: Duration,

    /// Timeout for outstanding SENDACKs after the load, and again for outstanding deliveries
    #[arg(long, default_value = "20s", value_parser = duration, value_name = "TIME")]
    pub(crate) drain: Duration,

    /// Viewers per worker process; keep it below the limit of open files
    #[arg(long, default_value_t = 18_000, value_parser = positive, value_name = "N")]
    pub(crate) per_worker: usize,
}
