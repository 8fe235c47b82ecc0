//! Options shared by messaging workloads: pacing and failure criteria.

use std::time::Duration;

use clap::{Args, ValueEnum};

use super::values::{Sizes, duration, payload_size, positive, rate};

/// Options of workloads that send.
#[derive(Clone, Debug, Args)]
pub(crate) struct Load {
    /// Payload bytes: N, or weighted sizes such as 100:8,2000:2
    #[arg(long, default_value = "128", value_name = "N")]
    pub(crate) size: Sizes,

    /// Total messages per second, sent on schedule regardless of responses (open loop); latency is
    /// measured from the scheduled time
    #[arg(long, value_parser = rate, value_name = "N")]
    pub(crate) rate: Option<f64>,

    /// Find the highest rate with p99 acknowledgement and delivery latency within TIME, and measure
    /// at that rate. The search starts at --rate, or 1000
    #[arg(long, value_parser = duration, value_name = "TIME")]
    pub(crate) knee: Option<Duration>,

    /// Distribution of inter-arrival times (open loop)
    #[arg(long, value_enum, default_value_t = Arrivals::Uniform, value_name = "KIND")]
    pub(crate) arrivals: Arrivals,

    /// Warm-up duration
    #[arg(long, default_value = "3s", value_parser = duration, value_name = "TIME")]
    pub(crate) warmup: Duration,

    /// Measurement duration
    #[arg(long, default_value = "10s", value_parser = duration, value_name = "TIME")]
    pub(crate) duration: Duration,

    /// Stop early after N sends, including warm-up
    #[arg(long, value_parser = positive, value_name = "N")]
    pub(crate) messages: Option<usize>,

    /// Timeout for outstanding responses and deliveries after the last send
    #[arg(long, default_value = "10s", value_parser = duration, value_name = "TIME")]
    pub(crate) drain: Duration,

    /// When a message stops counting as in flight (closed loop)
    #[arg(long, value_enum, value_name = "KIND")]
    pub(crate) until: Option<Until>,

    #[command(flatten)]
    pub(crate) guarantees: Guarantees,
}

/// Failure criteria in addition to lost, duplicated and misdelivered messages.
#[derive(Clone, Copy, Debug, Default, Args)]
pub(crate) struct Guarantees {
    /// Also fail on retransmitted RECVs and on SENDs without a SENDACK
    #[arg(long)]
    pub(crate) strict: bool,

    /// Allow out-of-order RECVs (WuKongIM v2.2.5 does not guarantee order)
    #[arg(long)]
    pub(crate) unordered: bool,
}

/// Options of multi-phase workloads in which pairs of users exchange messages.
#[derive(Clone, Debug, Args)]
pub(crate) struct Pairs {
    /// Number of users (must be even)
    #[arg(short = 'n', long, default_value_t = 20, value_parser = positive, value_name = "N")]
    pub(crate) connections: usize,

    /// Payload bytes of messages
    #[arg(long, default_value_t = 128, value_parser = payload_size, value_name = "N")]
    pub(crate) size: usize,

    /// Warm-up duration
    #[arg(long, default_value = "3s", value_parser = duration, value_name = "TIME")]
    pub(crate) warmup: Duration,

    /// Measurement duration per phase
    #[arg(long, default_value = "10s", value_parser = duration, value_name = "TIME")]
    pub(crate) duration: Duration,

    /// Timeout for outstanding responses and deliveries after each phase
    #[arg(long, default_value = "10s", value_parser = duration, value_name = "TIME")]
    pub(crate) drain: Duration,

    #[command(flatten)]
    pub(crate) guarantees: Guarantees,
}

/// Distribution of inter-arrival times in an open loop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Arrivals {
    /// Constant intervals.
    Uniform,
    /// Exponentially distributed, modelling independent senders.
    Poisson,
    /// Uniform, released every 20 ms: sends share writes, which keeps high rates cheap.
    Batched,
}

/// When a message stops counting as in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Until {
    /// When its SENDACK arrives.
    Ack,
    /// When it is acknowledged and delivered to every receiver.
    Delivered,
}
