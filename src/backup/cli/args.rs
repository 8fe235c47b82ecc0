//! The arguments of `jindou backup`.

use std::{num::NonZeroUsize, path::PathBuf, time::Duration};

use anyhow::ensure;
use clap::{ArgGroup, Args, Subcommand};
use jindou_backup::repository;
use jindou_core::util::units;

use crate::config;

const AFTER_HELP: &str = "\
DEST is a directory or s3://BUCKET/PREFIX. The encryption key and S3 credentials come from the
backup.* settings; the standard AWS_* variables also work.

Exit status:
  0  success                  3  an object is corrupt or missing
  1  other failure            4  the encryption key is wrong, missing or unexpected
  2  invalid command line     5  the destination is unavailable or not a repository

Examples:
  jindou backup create --to /backup/jindou
  jindou backup create --to s3://backups/jindou --key-file backup.key
  jindou backup list --from /backup/jindou
  jindou backup check --from /backup/jindou
  jindou backup verify --from /backup/jindou
  jindou backup prune --from /backup/jindou --keep-for 30d --dry-run";

/// Create and manage backups of a running cluster.
#[derive(Args, Clone, Debug)]
#[command(after_help = AFTER_HELP)]
pub struct BackupArgs {
    /// Print the result or error as JSON; progress goes to stderr
    #[arg(long, global = true)]
    pub json: bool,

    #[command(flatten)]
    pub repository: RepositoryArgs,

    /// Subcommand to run
    #[command(subcommand)]
    pub command: BackupCommand,
}

/// The subcommands of `jindou backup`.
#[derive(Clone, Debug, Subcommand)]
pub enum BackupCommand {
    /// Back up a running cluster, incrementally if the destination has a recent backup
    Create(CreateArgs),
    /// List complete backups and the times that can be restored
    List {
        /// Backup destination [default: backup.destination]
        #[arg(long, value_name = "DEST")]
        from: Option<String>,
    },
    /// Look for missing and truncated objects, and list what can still be restored
    ///
    /// It downloads no data. What it finds is recorded in the destination.
    Check {
        /// Backup destination [default: backup.destination]
        #[arg(long, value_name = "DEST")]
        from: Option<String>,
    },
    /// Read and check all backups and archived changes
    ///
    /// What it finds is recorded in the destination.
    Verify {
        /// Backup destination [default: backup.destination]
        #[arg(long, value_name = "DEST")]
        from: Option<String>,
        /// Check only what this backup needs
        #[arg(long, value_name = "ID")]
        backup: Option<String>,
        /// Uncompressed bytes per second to read, such as 100MiB; 0 is unlimited
        #[arg(long, value_name = "SIZE", value_parser = rate, default_value = "0")]
        rate_limit: u64,
    },
    /// Delete old backups, their archived changes and the leftovers of interrupted backups
    ///
    /// Requires --keep, --keep-for or both. The newest backup is always kept, as is all data that a
    /// kept backup needs.
    #[command(group(ArgGroup::new("policy").required(true).multiple(true)))]
    Prune {
        /// Backup destination [default: backup.destination]
        #[arg(long, value_name = "DEST")]
        from: Option<String>,
        /// Keep this many of the newest backups
        #[arg(long, value_name = "COUNT", group = "policy")]
        keep: Option<NonZeroUsize>,
        /// Keep everything needed to restore this period, such as 36h or 30d
        #[arg(long, value_name = "DURATION", group = "policy", value_parser = duration)]
        keep_for: Option<Duration>,
        /// Only report what would be deleted
        #[arg(long)]
        dry_run: bool,
    },
}

/// The arguments of `jindou backup create`.
#[derive(Args, Clone, Debug)]
pub struct CreateArgs {
    /// Backup destination, written by this command [default: backup.destination]
    #[arg(long, value_name = "DEST")]
    pub to: Option<String>,

    /// HTTP API URL of any node [default: httpAddr of the local configuration]
    #[arg(long, value_name = "URL")]
    pub server: Option<String>,

    /// Manager token; prefer WK_MANAGERTOKEN or WK_MANAGERTOKEN_FILE, which other local users cannot see
    #[arg(long, value_name = "TOKEN")]
    pub token: Option<String>,

    /// Store all data instead of the changes since the previous backup
    #[arg(long)]
    pub full: bool,

    /// Bytes per second to read from the cluster, such as 100MiB; 0 is unlimited [default: backup.rateMax]
    #[arg(long, value_name = "SIZE", value_parser = rate)]
    pub rate_limit: Option<u64>,
}

/// Flags that override the repository settings.
#[derive(Args, Clone, Debug, Default)]
pub struct RepositoryArgs {
    /// File with the encryption key, a text of at least 16 bytes [default: backup.encryptionKey]
    #[arg(long, value_name = "FILE", global = true)]
    key_file: Option<PathBuf>,

    /// URL of an S3-compatible service [default: backup.s3.endpoint]
    #[arg(long, value_name = "URL", global = true)]
    s3_endpoint: Option<String>,

    /// S3 region [default: backup.s3.region]
    #[arg(long, value_name = "REGION", global = true)]
    s3_region: Option<String>,
}

impl RepositoryArgs {
    /// Applies the flags to the settings and validates the result.
    pub(crate) fn config(
        &self,
        destination: Option<&str>,
        mut settings: repository::Config,
    ) -> anyhow::Result<repository::Config> {
        for (flag, setting) in [
            (destination, &mut settings.destination),
            (self.s3_endpoint.as_deref(), &mut settings.s3.endpoint),
            (self.s3_region.as_deref(), &mut settings.s3.region),
        ] {
            if let Some(value) = flag {
                value.clone_into(setting);
            }
        }
        if let Some(path) = &self.key_file {
            settings.encryption_key = config::secret_from_file("--key-file", path)?;
        }
        ensure!(
            !settings.destination.is_empty(),
            "no backup destination: use --to or --from, or set backup.destination"
        );
        settings.validate()?;
        Ok(settings)
    }
}

/// Requires a unit: a misread number would prune nearly everything.
fn duration(text: &str) -> Result<Duration, &'static str> {
    units::duration(text).ok_or("expected a duration with a unit, such as 36h or 30d")
}

/// A smaller rate is probably a missing unit, and would let pinned snapshots expire.
fn rate(text: &str) -> Result<u64, &'static str> {
    units::size(text)
        .filter(|&size| size == 0 || size >= 64 << 10)
        .ok_or("expected 0 or a size of at least 64KiB, such as 100MiB")
}
