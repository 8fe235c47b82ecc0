//! Options of `jindou bench populate` and `jindou bench reads`.

use std::time::Duration;

use clap::{Args, ValueEnum};

use super::{CommonArgs, Observation, duration, positive};

const USERS_MIN: usize = 20;
const USERS_MAX: usize = 100_000_000;

/// Options of workloads that write or read the population.
#[derive(Clone, Debug, Args)]
pub(crate) struct PopulationArgs {
    #[command(flatten)]
    pub(crate) common: CommonArgs,

    /// Size of the population, a multiple of 10. Each user adds about 3.5 direct chats and 20
    /// messages
    #[arg(long, value_parser = users, value_name = "N")]
    pub(crate) users: usize,

    /// HTTP connections; each uses one thread and has one request in flight
    #[arg(short = 'n', long, default_value_t = 200, value_parser = positive, value_name = "N")]
    pub(crate) connections: usize,

    /// How long a connection waits after HTTP 429, 503 or an error
    #[arg(long, default_value = "1s", value_parser = duration, value_name = "TIME")]
    pub(crate) backoff: Duration,
}

// Few unrelated sends by many pairs, so that the chats are not cached.
#[derive(Clone, Debug, Args)]
#[command(
    mut_arg("connections", |arg| arg.default_value("16")),
    mut_arg("unrelated_pairs", |arg| arg.default_value("500")),
    mut_arg("unrelated_rate", |arg| arg.default_value("20"))
)]
pub(crate) struct ReadsArgs {
    /// What to read
    #[arg(value_enum)]
    pub(crate) kind: ReadKind,

    #[command(flatten)]
    pub(crate) population: PopulationArgs,
    #[command(flatten)]
    pub(crate) observation: Observation,

    /// Length of the load
    #[arg(long, default_value = "20s", value_parser = duration, value_name = "TIME")]
    pub(crate) duration: Duration,

    /// Read through the client API at this URL (http:// or https://HOST:PORT,HOST:PORT), as
    /// each user with --token and device flag 0
    #[arg(long, value_name = "URL")]
    pub(crate) client_api: Option<String>,

    /// Before `hall`, permanently add this many members to the group
    #[arg(long, default_value_t = 0, value_name = "N")]
    pub(crate) add_members: usize,

    /// Stop early when every list or chat has been read once
    #[arg(long)]
    pub(crate) once: bool,
}

/// A kind of read on the population.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ReadKind {
    /// /conversation/sync of 200 conversations, one recent message each
    Sync,
    /// The same by a client that is up to date
    Unchanged,
    /// /channel/messagesync, the latest page of a direct chat
    History,
    /// The same in the first large group, by each of its members
    Hall,
    /// A search without matches in a tenth of the small groups, by one user per connection
    Search,
}

impl ReadKind {
    /// Its name on the command line.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Sync => "sync",
            Self::Unchanged => "unchanged",
            Self::History => "history",
            Self::Hall => "hall",
            Self::Search => "search",
        }
    }
}

fn users(text: &str) -> Result<usize, String> {
    match positive(text)? {
        count @ USERS_MIN..=USERS_MAX if count.is_multiple_of(10) => Ok(count),
        _ => Err(format!("expected a multiple of 10 from {USERS_MIN} to {USERS_MAX}")),
    }
}
