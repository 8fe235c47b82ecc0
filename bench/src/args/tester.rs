//! Options of `jindou bench tester`.

use clap::Args;

use super::{CommonArgs, payload_size};

#[derive(Clone, Debug, Args)]
pub(crate) struct TesterArgs {
    /// Load goes only to --target and --http, regardless of the manager's request. A node is
    /// rejected unless --http lists its address
    #[command(flatten)]
    pub(crate) common: CommonArgs,

    /// Address to listen on. Requests are unauthenticated: any client that reaches it can start a
    /// test
    #[arg(long, default_value = "127.0.0.1:9466", value_name = "HOST:PORT")]
    pub(crate) listen: String,

    /// Payload bytes of messages
    #[arg(long, default_value_t = 128, value_parser = payload_size, value_name = "N")]
    pub(crate) size: usize,
}
