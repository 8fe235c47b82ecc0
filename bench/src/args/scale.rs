//! Options of `jindou bench group` and `jindou bench overload`.

use std::time::Duration;

use clap::{Args, ValueEnum};
use serde::Serialize;

use super::{CommonArgs, SendArgs, duration, payload_size, positive, rate};

/// How unrelated users are measured.
#[derive(Clone, Debug, Args)]
pub(crate) struct Observation {
    /// Pairs of unrelated users
    #[arg(long, default_value_t = 32, value_parser = positive, value_name = "N")]
    pub(crate) unrelated_pairs: usize,

    /// Messages per second of all unrelated users together
    #[arg(long, default_value_t = 50.0, value_parser = rate, value_name = "N")]
    pub(crate) unrelated_rate: f64,

    /// Measure for this long before the load, after a warm-up of the same length
    #[arg(long, default_value = "3s", value_parser = duration, value_name = "TIME")]
    pub(crate) before: Duration,

    /// Keep measuring for this long once the load has drained
    #[arg(long, default_value = "10s", value_parser = duration, value_name = "TIME")]
    pub(crate) after: Duration,

    /// A second is normal if no unrelated send fails and 90% complete within this time
    #[arg(long, default_value = "100ms", value_parser = duration, value_name = "TIME")]
    pub(crate) normal: Duration,
}

#[derive(Clone, Debug, Args)]
#[command(
    mut_arg("connections", |arg| arg.default_value("200")),
    mut_arg("in_flight", |arg| arg.default_value("40")),
    mut_arg("arrivals", |arg| arg.default_value("batched")),
    mut_arg("rate", |arg| arg.hide(true)),
    mut_arg("knee", |arg| arg.hide(true)),
    mut_arg("messages", |arg| arg.hide(true))
)]
pub(crate) struct OverloadArgs {
    #[command(flatten)]
    pub(crate) send: SendArgs,
    #[command(flatten)]
    pub(crate) observation: Observation,

    /// Offered load as a multiple of the peak
    #[arg(long, default_value_t = 2.0, value_name = "N")]
    pub(crate) factor: f64,

    /// The peak in messages per second, from an earlier run [default: measure it first]
    #[arg(long, value_parser = rate, value_name = "N")]
    pub(crate) peak: Option<f64>,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct GroupArgs {
    #[command(flatten)]
    pub(crate) common: CommonArgs,
    #[command(flatten)]
    pub(crate) observation: Observation,

    /// Number of groups; they share no members
    #[arg(long, default_value_t = 1, value_parser = positive, value_name = "N")]
    pub(crate) groups: usize,

    /// Members per group, not counting senders
    #[arg(short = 'g', long, default_value_t = 10_000, value_parser = positive, value_name = "N")]
    pub(crate) members: usize,

    /// Online members per group
    #[arg(long, default_value_t = 100, value_parser = positive, value_name = "N")]
    pub(crate) online: usize,

    /// Online members per group that read and ping but never send RECVACK
    #[arg(long, default_value_t = 0, value_name = "N")]
    pub(crate) no_ack: usize,

    /// Senders per group
    #[arg(long, default_value_t = 1, value_parser = positive, value_name = "N")]
    pub(crate) senders: usize,

    /// Channel type: 2 is a group, 9 a live channel
    #[arg(long, default_value_t = 2, value_name = "N")]
    pub(crate) channel_type: u8,

    /// How messages are sent
    #[arg(long, value_enum, default_value_t = Via::Message, value_name = "KIND")]
    pub(crate) via: Via,

    /// Messages per second, all groups together [default: a single burst]
    #[arg(long, value_parser = rate, value_name = "N")]
    pub(crate) rate: Option<f64>,

    /// Messages per burst, all groups together
    #[arg(long, default_value_t = 1, value_parser = positive, value_name = "N")]
    pub(crate) burst: usize,

    /// Payload bytes
    #[arg(long, default_value_t = 100, value_parser = payload_size, value_name = "N")]
    pub(crate) size: usize,

    /// Joins plus leaves of offline members per second, all groups together
    #[arg(long, value_parser = rate, value_name = "N")]
    pub(crate) churn: Option<f64>,

    /// Length of the load
    #[arg(long, default_value = "10s", value_parser = duration, value_name = "TIME")]
    pub(crate) duration: Duration,

    /// Timeout for outstanding SENDACKs after the load, and again for outstanding deliveries
    #[arg(long, default_value = "20s", value_parser = duration, value_name = "TIME")]
    pub(crate) drain: Duration,

    /// Online members per worker process; keep it below the limit of open files
    #[arg(long, default_value_t = 18_000, value_parser = positive, value_name = "N")]
    pub(crate) per_worker: usize,
}

/// How the messages of a group workload are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Via {
    /// SEND from a client
    Message,
    /// SEND from a client, as a command message
    Command,
    /// /message/sendbatch to all members
    Sendbatch,
    /// /message/event with a stream delta
    Stream,
}
