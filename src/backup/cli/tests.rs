#![expect(clippy::unwrap_used, reason = "tests")]

use std::{fs, time::Duration};

use clap::Parser as _;

use super::*;
use crate::cli::{Cli, Command};

fn parse(line: &str) -> Option<BackupArgs> {
    match Cli::try_parse_from(format!("jindou backup {line}").split(' ')).ok()?.command {
        Some(Command::Backup(args)) => Some(args),
        _ => None,
    }
}

#[test]
fn prune_needs_a_policy_and_quantities_need_units() {
    for line in ["prune --keep 1", "prune --keep 2 --keep-for 30d", "create --rate-limit 0"] {
        assert!(parse(line).is_some(), "{line}");
    }
    for line in ["prune", "prune --keep 0", "prune --keep-for 30", "create --rate-limit 100"] {
        assert!(parse(line).is_none(), "{line}");
    }
}

#[test]
fn flags_override_settings() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, "0123456789abcdef\r\n").unwrap();
    let line = format!("--s3-region r list --key-file {}", file.path().display());
    let flags = parse(&line).unwrap().repository;
    let config =
        |destination| flags.config(destination, repository::Config::directory("set".as_ref()));
    let given = config(Some("given")).unwrap();
    assert_eq!(
        [given.destination, given.s3.region, given.encryption_key],
        ["given", "r", "0123456789abcdef"]
    );
    assert_eq!(config(None).unwrap().destination, "set");
    // An unset shell variable must not select the configured destination or disable encryption.
    assert!(config(Some("")).is_err());
    fs::write(&file, "\n").unwrap();
    assert!(config(None).is_err());
}

#[test]
fn exit_code_finds_the_cause_below_any_context() {
    for (cause, expected) in [
        (repository::Error::UnsupportedVersion(2), 1),
        (repository::Error::Missing("a".to_owned()), 3),
        (repository::Error::WrongKey, 4),
        (repository::Error::NotARepository("a".to_owned()), 5),
    ] {
        assert_eq!(exit_code(&cause.clone().into()), expected);
        let wrapped = anyhow::Error::new(jindou_backup::Error::Repository(cause));
        assert_eq!(exit_code(&wrapped.context("restore failed")), expected);
    }
    assert_eq!(exit_code(&ProblemsFound.into()), 3);
    assert_eq!(exit_code(&jindou_backup::Error::Cancelled.into()), 1);
}

#[test]
fn formats_times_sizes_and_progress() {
    assert_eq!(format_time(86_400_500), "1970-01-02T00:00:00.500Z");
    assert_eq!([1023, 1536, 5 << 30].map(format_bytes), ["1023 B", "1.5 KiB", "5.0 GiB"]);
    assert_eq!(progress::throughput(3 << 20, Duration::from_secs(2)), "3.0 MiB, 1.5 MiB/s");
}
