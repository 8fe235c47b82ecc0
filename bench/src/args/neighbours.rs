//! Options of `jindou bench neighbours`.

use clap::{Args, ValueEnum};

use super::{CommonArgs, Pairs, payload_size, positive, rate};

#[derive(Clone, Debug, Args)]
pub(crate) struct NeighboursArgs {
    #[command(flatten)]
    pub(crate) common: CommonArgs,
    #[command(flatten)]
    pub(crate) pairs: Pairs,

    /// The noisy neighbour's workload in the second phase
    #[arg(value_enum)]
    pub(crate) disturbance: Disturbance,

    /// Messages per second of each measured client
    #[arg(long, default_value_t = 5.0, value_parser = rate, value_name = "N")]
    pub(crate) calm_rate: f64,

    /// Disturbances per second [default: 1 for group, otherwise 2]
    #[arg(long, value_parser = rate, value_name = "N")]
    pub(crate) rate: Option<f64>,

    /// Online members, not counting the sender (group), or new members per request (members)
    #[arg(short = 'g', long, default_value_t = 10_000, value_parser = positive, value_name = "N")]
    pub(crate) members: usize,

    /// Users per request, starting with the measured clients (status)
    #[arg(long, default_value_t = 100_000, value_parser = positive, value_name = "N")]
    pub(crate) uids: usize,

    /// Messages to store and then read in each request (history)
    #[arg(long, default_value_t = 10_000, value_parser = positive, value_name = "N")]
    pub(crate) messages: usize,

    /// Payload bytes of those messages (history)
    #[arg(long, default_value_t = 2_000, value_parser = payload_size, value_name = "N")]
    pub(crate) message_size: usize,
}

impl NeighboursArgs {
    /// Disturbances per second.
    pub(crate) fn disturbance_rate(&self) -> f64 {
        self.rate.unwrap_or(if self.disturbance == Disturbance::Group { 1.0 } else { 2.0 })
    }
}

/// The noisy neighbour's workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Disturbance {
    /// Messages to a large group whose members are all online
    Group,
    /// /channel/subscriber_add with many new members
    Members,
    /// /user/onlinestatus for many users
    Status,
    /// /channel/messagesync with a large page
    History,
}

impl Disturbance {
    /// Its name on the command line.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Group => "group",
            Self::Members => "members",
            Self::Status => "status",
            Self::History => "history",
        }
    }
}
