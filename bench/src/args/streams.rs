//! Options of `jindou bench streams`.

use std::time::Duration;

use clap::Args;

use super::{CommonArgs, duration, payload_size, positive};

#[derive(Clone, Debug, Args)]
pub(crate) struct StreamsArgs {
    #[command(flatten)]
    pub(crate) common: CommonArgs,

    /// Concurrent streams; each has one writer thread and one reader
    #[arg(short = 'n', long, default_value_t = 20, value_parser = positive, value_name = "N")]
    pub(crate) authors: usize,

    /// Deltas per stream
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u64).range(1..=100_000), value_name = "N")]
    pub(crate) deltas: u64,

    /// Interval between deltas
    #[arg(long, default_value = "50ms", value_parser = duration, value_name = "TIME")]
    pub(crate) every: Duration,

    /// Bytes per delta
    #[arg(long, default_value_t = 8, value_parser = payload_size, value_name = "N")]
    pub(crate) size: usize,

    /// Measurement duration
    #[arg(long, default_value = "10s", value_parser = duration, value_name = "TIME")]
    pub(crate) duration: Duration,

    /// Timeout for outstanding events after the last one is sent
    #[arg(long, default_value = "10s", value_parser = duration, value_name = "TIME")]
    pub(crate) drain: Duration,
}
