//! `jindou import`: copies the readable data of a running WuKongIM v2.2.5 into Jindou
//! (docs/migrate/import.md).
//!
//! The source is read through its public and manager APIs; the target is written through /migrate/*
//! and read back. Writes are idempotent and only missing messages are fetched, so an interrupted
//! import is simply rerun and needs no checkpoint file.

mod args;
mod checksum;
mod client;
mod copy;
mod progress;
mod reader;
mod verify;

use std::{collections::HashSet, io::Write, time::Duration};

use anyhow::{Context, bail};

pub use args::ImportArgs;
use client::{ImportError, RetryingClient};
use progress::Progress;
use reader::ServerReader;

/// Maximum number of problems to print.
const LISTED_MAX: usize = 20;
/// Abort after this many failed channels, which indicates a general failure.
const PROBLEMS_MAX: usize = 1000;

/// Data that v2.2.5 does not expose.
const UNREADABLE: &[&str] = &[
    "channel flags other than ban and disband (large, send_ban, allow_stranger): set them again with POST /channel/info",
    "conversation deletions (POST /conversations/delete): these conversations reappear until deleted again",
    "unflushed conversations and read positions from the last few minutes: stop writers and wait a few minutes before the final run",
    "positions of offline command messages that were fetched but not acknowledged",
    "stream events and deltas: the messages are copied without their appended content",
    "stream numbers of old clients (protocol 4 and before)",
    "recipients of temporary channels (type 8), which are held only in memory",
    "flags and lists of unused channels that have no channel row, and lists of channels with a / in their ID",
    "device tokens that the source redacts; for other tokens only their presence is verified, because Jindou redacts them too",
    "creation times of channels, members, users and devices: they are set to the time of the import",
    "plugins and their user bindings",
];

/// The state of a running import.
struct Importer {
    source: ServerReader,
    target: ServerReader,
    progress: Progress,
    /// Non-fatal errors.
    problems: Vec<String>,
}

impl Importer {
    /// Records a per-channel error and continues; other errors abort the import.
    fn record_error(&mut self, done: Result<(), ImportError>) -> Result<(), ImportError> {
        match done {
            Err(ImportError::Request(what)) if self.problems.len() < PROBLEMS_MAX => {
                self.problems.push(what);
                Ok(())
            }
            done => done,
        }
    }
}

/// Copies and verifies the data, and writes the comparison table to `out`.
///
/// # Errors
/// A server stays unreachable or denies access, some data could not be copied, or source and target
/// differ.
pub fn run(args: &ImportArgs, out: &mut dyn Write) -> anyhow::Result<()> {
    let retry_timeout = Duration::from_secs(args.patience);
    let variable = |name: &str| std::env::var(name).ok();
    let from_token = args.from_token.clone().or_else(|| variable("JINDOU_IMPORT_FROM_TOKEN"));
    let token = args.token.clone().or_else(|| variable("WK_MANAGERTOKEN"));
    let manager = match (&args.manager, &args.user) {
        (Some(url), Some(user)) => {
            let password = args.password.clone().or_else(|| variable("JINDOU_IMPORT_PASSWORD"));
            let password = password.context("--manager requires --password")?;
            let peer = RetryingClient::new("the source's manager", url, None, retry_timeout);
            Some(peer.log_in(user, &password)?)
        }
        _ => None,
    };
    let api = RetryingClient::new("the source", &args.from, from_token.as_deref(), retry_timeout);
    let source = ServerReader { api, manager };
    let api = RetryingClient::new("the target", &args.to, token.as_deref(), retry_timeout);
    let target = ServerReader { api, manager: None };
    let mut run = Importer { source, target, progress: Progress::new(), problems: Vec::new() };
    let unreachable = run.copy()?;
    let table = run.verify()?;
    run.progress.finish();

    write!(out, "{table}")?;
    writeln!(out, "\nnot copied, because v2.2.5 does not expose it:")?;
    for what in UNREADABLE {
        writeln!(out, "- {what}")?;
    }
    if unreachable > 0 {
        writeln!(
            out,
            "- messages and conversations of {unreachable} channels whose IDs cannot be addressed through the API"
        )?;
    }
    if !run.problems.is_empty() {
        writeln!(out, "\n{} problems:", run.problems.len())?;
        for problem in run.problems.iter().take(LISTED_MAX) {
            writeln!(out, "- {problem}")?;
        }
    }
    let differing = table.differing();
    if !differing.is_empty() {
        bail!(
            "source and target differ in {}; this is expected while the source receives writes: stop its writers and run again",
            differing.join(", ")
        );
    }
    if !run.problems.is_empty() {
        bail!("{} problems, listed above", run.problems.len());
    }
    Ok(())
}

/// The set of visited channels, 16 bytes each.
#[derive(Default)]
struct Seen(HashSet<u128>);

impl Seen {
    /// Adds a channel and returns whether it is new.
    fn is_new(&mut self, id: &str, channel_type: u8) -> bool {
        self.0.insert(checksum::hash_of(&(id, channel_type)))
    }
}
