//! Options of `jindou bench manager`.

use clap::Args;

use super::{CommonArgs, Pairs, rate};

#[derive(Clone, Debug, Args)]
#[command(mut_arg("connections", |arg| arg.default_value("100")))]
#[command(mut_arg("warmup", |arg| arg.default_value("1s")))]
pub(crate) struct ManagerArgs {
    #[command(flatten)]
    pub(crate) common: CommonArgs,
    #[command(flatten)]
    pub(crate) pairs: Pairs,

    /// Manager URL
    #[arg(long, default_value = "http://127.0.0.1:5300", value_name = "URL")]
    pub(crate) manager: String,

    /// Manager username
    #[arg(long, default_value = "guest", value_name = "NAME")]
    pub(crate) user: String,

    /// Manager password; prefer JINDOU_BENCH_PASSWORD(_FILE)
    #[arg(long, default_value = "guest", value_name = "PASSWORD")]
    pub(crate) password: String,

    /// Page loads per second
    #[arg(long, default_value_t = 10.0, value_parser = rate, value_name = "N")]
    pub(crate) pages: f64,

    /// Total messages per second in the busy phases
    #[arg(long, default_value_t = 5_000.0, value_parser = rate, value_name = "N")]
    pub(crate) rate: f64,
}
