//! Options of `jindou bench agent`.

use std::path::PathBuf;

use clap::Args;

#[derive(Clone, Debug, Args)]
pub(crate) struct AgentArgs {
    /// Address to listen on for coordinators
    #[arg(long, default_value = "127.0.0.1:5400", value_name = "HOST:PORT")]
    pub(crate) listen: String,

    /// File with a shared secret of at least 16 bytes; it authorizes load from this machine against
    /// any server
    #[arg(long, value_name = "FILE")]
    pub(crate) secret: PathBuf,
}
