//! `jindou import`: makes a Jindou cluster match a WuKongIM v2.2 (docs/migrate/import.md).
//!
//! ```text
//! source ──► snapshot ─┐
//!                      ├─► diff ─► guard ─► write, history ─► read back ─► report
//! target ──► snapshot ─┘
//! ```
//! A snapshot holds everything except message contents. It is complete or the pass fails, so a
//! missing row is always a removal. Writes are idempotent, so an interrupted import is simply rerun.

mod args;
mod client;
pub mod conversion;
mod diff;
mod directory;
mod follow;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod guard;
mod history;
mod jindou;
mod model;
mod parallel;
mod pass;
mod pebble;
mod progress;
mod reader;
mod rejections;
mod report;
mod source;
mod write;
mod wukongim;

use std::{io::Write, sync::mpsc::Receiver};

use anyhow::Context;

pub use self::args::ImportArgs;
use self::{
    client::RetryingClient,
    directory::Directories,
    jindou::Jindou,
    parallel::Workers,
    pass::{Importer, Mode},
    progress::Progress,
    source::Source,
    wukongim::WuKongIm,
};

/// Copies and verifies the data, and writes the report to `out`.
///
/// # Errors
/// A server stays unreachable or denies access, the import would destroy data, some data could not
/// be copied, or source and target differ.
pub fn run(args: &ImportArgs, out: &mut dyn Write) -> anyhow::Result<()> {
    let cut_over = args.follow.then(follow::catch_signals).transpose()?;
    let workers = Workers { count: args.concurrency.into(), progress: Progress::default() };
    let live = args.from.as_ref().map(|url| connect_source(url, args)).transpose()?;
    let target = connect_target(args)?;
    let source = match live {
        Some(source) => source,
        None => Box::new(Directories::open(&args.from_dir, &workers)?),
    };
    let mut importer = Importer::new(source, target, workers, args.overwrite, args.patience);
    importer.guards_logins = true;
    let result = run_passes(&mut importer, cut_over, args, out);
    if importer.has_paused_writes {
        writeln!(out, "\n{}", follow::STILL_PAUSED)?;
    }
    result
}

fn run_passes(
    importer: &mut Importer,
    cut_over: Option<Receiver<()>>,
    args: &ImportArgs,
    out: &mut dyn Write,
) -> anyhow::Result<()> {
    if let Some(cut_over) = cut_over {
        follow::until_cut_over(importer, &cut_over, out)?;
    }
    let report = importer.pass(if args.dry_run { Mode::DryRun } else { Mode::Final })?;
    report.print(args.verbose, out)?;
    report.into_result()
}

fn connect_target(args: &ImportArgs) -> anyhow::Result<Jindou> {
    let token = args.token.as_deref();
    let api = RetryingClient::new("the target", &args.to, token, args.patience);
    // Without uids, this route changes nothing.
    anyhow::ensure!(
        api.has_route("/migrate/system_accounts")?,
        "--to is not the HTTP API of this release of Jindou"
    );
    Ok(Jindou::new(api))
}

fn connect_source(url: &str, args: &ImportArgs) -> anyhow::Result<Box<dyn Source>> {
    let retry_timeout = args.patience;
    let token = args.from_token.as_deref();
    let api = RetryingClient::new("the source", url, token, retry_timeout);
    if Jindou::detect(&api)? {
        return Ok(Box::new(Jindou::new(api)));
    }
    let manager = match (&args.manager, &args.user) {
        (Some(url), Some(user)) => {
            let password = args.password.as_deref().context("--manager requires --password")?;
            let manager = RetryingClient::new("the source's manager", url, None, retry_timeout);
            Some(manager.log_in(user, password)?)
        }
        _ => None,
    };
    Ok(Box::new(WuKongIm::new(api, manager, args.skip_entry.clone())))
}
