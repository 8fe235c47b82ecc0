//! `jindou backup`: creates, lists, checks, verifies and prunes backups
//! (docs/operate/backups.md). Only `create` contacts the cluster.

mod args;
mod progress;
mod report;
pub mod restore;
#[cfg(test)]
mod tests;

use std::{io::Write, num::NonZeroUsize};

use anyhow::ensure;
use jindou_backup::{
    BackupInfo, CreateOptions, PruneOptions, VerifyOptions,
    repository::{self, Repository},
};

pub use self::args::{BackupArgs, BackupCommand, CreateArgs, RepositoryArgs};
pub(crate) use self::{
    progress::ProgressPrinter,
    report::{format_bytes, format_time, print_json},
};
use crate::{
    backup::RemoteSource,
    cli::cluster::AdminClient,
    config::{self, Config, Sources},
    logging::format_error,
    node,
};

const EXIT_FAILURE: u8 = 1;
const EXIT_CORRUPT: u8 = 3;
const EXIT_KEY: u8 = 4;
const EXIT_UNAVAILABLE: u8 = 5;

/// The command printed its report, which lists problems.
#[derive(Debug, thiserror::Error)]
#[error("the repository has corrupt or missing objects")]
struct ProblemsFound;

/// Runs a command and writes its result to `out`.
///
/// # Errors
/// The command failed or found corruption; [`exit_code`] classifies the error.
pub fn run(args: &BackupArgs, sources: &Sources, out: &mut dyn Write) -> anyhow::Result<()> {
    let result = execute(args, sources, out);
    if let Err(error) = &result
        && args.json
        && !error.is::<ProblemsFound>()
    {
        let body = serde_json::json!({"error": format_error(error), "exit_code": exit_code(error)});
        // The original error matters more than a closed stdout.
        let _ = print_json(out, &body);
    }
    result
}

fn execute(args: &BackupArgs, sources: &Sources, out: &mut dyn Write) -> anyhow::Result<()> {
    let config = config::load(sources)?;
    let settings = |destination: &Option<String>| {
        args.repository.config(destination.as_deref(), config.backup.repository.clone())
    };
    match &args.command {
        BackupCommand::Create(create_args) => {
            let destination = settings(&create_args.to)?;
            let backup = create(create_args, &destination, config)?;
            if args.json { print_json(out, &backup) } else { report::created(out, &backup) }
        }
        BackupCommand::List { from } | BackupCommand::Check { from } => {
            let repository = Repository::open(&settings(from)?)?;
            let listing = match matches!(args.command, BackupCommand::Check { .. }) {
                true => {
                    jindou_backup::check(&repository, &ProgressPrinter::new("backups and runs"))?
                }
                false => jindou_backup::list(&repository)?,
            };
            if args.json {
                print_json(out, &listing)?
            } else {
                report::listed(out, &listing)?
            }
            ensure!(listing.problems.is_empty(), ProblemsFound);
            Ok(())
        }
        BackupCommand::Verify { from, backup, rate_limit } => {
            let repository = Repository::open(&settings(from)?)?;
            let (backup, rate_limit) = (backup.clone(), *rate_limit);
            let options = VerifyOptions { backup, rate_limit, ..VerifyOptions::default() };
            let found =
                jindou_backup::verify(&repository, &options, &ProgressPrinter::new("objects"))?;
            if args.json {
                print_json(out, &found)?
            } else {
                report::verified(out, &found)?
            }
            ensure!(found.problems.is_empty(), ProblemsFound);
            Ok(())
        }
        BackupCommand::Prune { from, keep, keep_for, dry_run } => {
            // A drill runs with production's settings.
            ensure!(
                from.is_some() || !node::is_drill(&config.data_dir)?,
                "this node is a drill, so backup.destination may be production's; pass --from to prune it"
            );
            let options = PruneOptions {
                keep: keep.map_or(1, NonZeroUsize::get),
                keep_for: keep_for.unwrap_or_default(),
                keeps_manual: false,
                dry_run: *dry_run,
            };
            let (repository, now) = (Repository::open(&settings(from)?)?, jindou_backup::now_ms());
            let pruned = jindou_backup::prune(
                &repository,
                &options,
                now,
                &ProgressPrinter::new("backups and runs"),
            )?;
            if args.json {
                print_json(out, &pruned)
            } else {
                report::pruned(out, &pruned, *dry_run)
            }
        }
    }
}

fn create(
    args: &CreateArgs,
    destination: &repository::Config,
    config: Config,
) -> anyhow::Result<BackupInfo> {
    // The command often runs on a node's host, where it must not delay the shards.
    jindou_net::make_background_thread(&jindou_net::allowed_cpus().unwrap_or_default());
    let rate_limit = args.rate_limit.unwrap_or(config.backup.rate_max);
    let options =
        CreateOptions { full: args.full, is_manual: true, rate_limit, ..CreateOptions::default() };
    let server =
        AdminClient::resolve(args.server.as_deref(), args.token.as_deref(), || Ok(config))?;
    let source =
        RemoteSource::connect(&server.url, server.token.as_deref(), &destination.destination)?;
    let progress = ProgressPrinter::new("Raft groups");
    progress.cancel_on_signal()?;
    let result = Repository::open_or_create(destination)
        .map(|repository| repository.with_cancellation(progress.cancellation()))
        .map_err(jindou_backup::Error::Repository)
        .and_then(|repository| jindou_backup::create(&source, &repository, &options, &progress));
    match &result {
        Ok(backup) => source.finish(Ok(&backup.id)),
        Err(error) => source.finish(Err(&error.to_string())),
    }
    Ok(result?)
}

/// The exit status for an error: 1 unless a backup repository caused it.
pub fn exit_code(error: &anyhow::Error) -> u8 {
    use repository::Error;

    let cause = error.chain().find_map(|cause| match cause.downcast_ref() {
        Some(jindou_backup::Error::Repository(cause)) => Some(cause),
        _ => cause.downcast_ref::<Error>(),
    });
    match cause {
        None if error.is::<ProblemsFound>() => EXIT_CORRUPT,
        Some(Error::Missing(_) | Error::Corrupt { .. }) => EXIT_CORRUPT,
        Some(Error::KeyRequired | Error::NotEncrypted | Error::WrongKey) => EXIT_KEY,
        Some(
            Error::NotARepository(_)
            | Error::Unavailable { .. }
            | Error::Rejected { .. }
            | Error::Full { .. }
            | Error::Retained { .. },
        ) => EXIT_UNAVAILABLE,
        Some(Error::Cancelled) => EXIT_FAILURE,
        Some(Error::Config(_) | Error::UnsupportedVersion(_) | Error::TooLarge(_)) | None => {
            EXIT_FAILURE
        }
    }
}
