//! Options that workloads with messages share: how they are sent, and what fails them.

use std::time::Duration;

use clap::{Args, ValueEnum};

use super::values::{Sizes, duration, payload_size, positive, rate};

/// Options of workloads that send.
#[derive(Clone, Debug, Args)]
pub(crate) struct Load {
    /// Payload bytes: N, or several sizes with their shares, as 100:8,2000:2
    #[arg(long, default_value = "128", value_name = "N")]
    pub(crate) size: Sizes,

    /// Open loop: so many messages a second in all, on schedule whatever the server does; latency
    /// counts from the scheduled moment
    #[arg(long, value_parser = rate, value_name = "N")]
    pub(crate) rate: Option<f64>,

    /// Search for the highest rate at which 99 of 100 messages are acknowledged and delivered within that time, and
    /// measure there. Begins at --rate, or 1000
    #[arg(long, value_parser = duration, value_name = "TIME")]
    pub(crate) knee: Option<Duration>,

    /// Gaps of the open loop's schedule
    #[arg(long, value_enum, default_value_t = Arrivals::Uniform, value_name = "KIND")]
    pub(crate) arrivals: Arrivals,

    /// Load before measuring
    #[arg(long, default_value = "3s", value_parser = duration, value_name = "TIME")]
    pub(crate) warmup: Duration,

    /// Measuring
    #[arg(long, default_value = "10s", value_parser = duration, value_name = "TIME")]
    pub(crate) duration: Duration,

    /// End measuring after so many sends, warm-up included, if that comes first
    #[arg(long, value_parser = positive, value_name = "N")]
    pub(crate) messages: Option<usize>,

    /// After the last send, wait so long for something still missing to arrive
    #[arg(long, default_value = "10s", value_parser = duration, value_name = "TIME")]
    pub(crate) drain: Duration,

    /// When a message stops counting as in flight (closed loop)
    #[arg(long, value_enum, value_name = "KIND")]
    pub(crate) until: Option<Until>,

    #[command(flatten)]
    pub(crate) promises: Promises,
}

/// What fails a run besides lost, doubled and misdelivered messages.
#[derive(Clone, Copy, Debug, Default, Args)]
pub(crate) struct Promises {
    /// RECVs that come again because their RECVACK may have been missed are failures, too, and SENDs without SENDACK
    #[arg(long)]
    pub(crate) strict: bool,

    /// RECVs may come out of order: WuKongIM v2.2.5 promises none
    #[arg(long)]
    pub(crate) unordered: bool,
}

/// Options of workloads whose persons send to each other in pairs, in several phases.
#[derive(Clone, Debug, Args)]
pub(crate) struct Pairs {
    /// Persons, in pairs
    #[arg(short = 'n', long, default_value_t = 20, value_parser = positive, value_name = "N")]
    pub(crate) connections: usize,

    /// Payload bytes of messages
    #[arg(long, default_value_t = 128, value_parser = payload_size, value_name = "N")]
    pub(crate) size: usize,

    /// Load before measuring
    #[arg(long, default_value = "3s", value_parser = duration, value_name = "TIME")]
    pub(crate) warmup: Duration,

    /// Measuring, in each phase
    #[arg(long, default_value = "10s", value_parser = duration, value_name = "TIME")]
    pub(crate) duration: Duration,

    /// After the last send of a phase, wait so long for something still missing to arrive
    #[arg(long, default_value = "10s", value_parser = duration, value_name = "TIME")]
    pub(crate) drain: Duration,

    #[command(flatten)]
    pub(crate) promises: Promises,
}

/// Gaps of an open loop's schedule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Arrivals {
    /// All the same.
    Uniform,
    /// Exponentially distributed, as of independent senders.
    Poisson,
    /// Uniform, released every 20 ms: sends share writes, which keeps high rates cheap.
    Batched,
}

/// When a message stops counting as in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Until {
    /// When its SENDACK has come.
    Ack,
    /// When every receiver has it, too.
    Delivered,
}
