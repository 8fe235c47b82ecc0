//! The arguments of `jindou import`.

use clap::Args;

/// Import users, channels, messages and conversations from a running WuKongIM v2.2.5.
#[derive(Args, Clone, Debug)]
#[command(
    after_help = "The source is read through its public and manager APIs and is not modified.\nThe target accepts an import from its own machine or with its manager token. Rerun the\ncommand to resume an interrupted import. Exit status 0: source and target match.\n\nExample:\n  jindou import --from http://10.0.0.9:5001 --to http://127.0.0.1:5001"
)]
pub struct ImportArgs {
    /// HTTP API URL of any source node
    #[arg(long, value_name = "URL")]
    pub from: String,

    /// managerToken of the source, if set; prefer JINDOU_IMPORT_FROM_TOKEN
    #[arg(long, value_name = "TOKEN")]
    pub from_token: Option<String>,

    /// Manager URL of the source, for listing its data [default: use --from]
    #[arg(long, value_name = "URL", requires = "user")]
    pub manager: Option<String>,

    /// Manager user on the source
    #[arg(long, value_name = "NAME", requires = "manager")]
    pub user: Option<String>,

    /// Password of that user; prefer JINDOU_IMPORT_PASSWORD
    #[arg(long, value_name = "PASSWORD")]
    pub password: Option<String>,

    /// HTTP API URL of any target node
    #[arg(long, value_name = "URL", default_value = "http://127.0.0.1:5001")]
    pub to: String,

    /// managerToken of the target; prefer WK_MANAGERTOKEN, which other local users cannot see
    #[arg(long, value_name = "TOKEN")]
    pub token: Option<String>,

    /// How long to retry an unreachable server before aborting
    #[arg(long, value_name = "SECONDS", default_value_t = 600)]
    pub patience: u64,
}
