//! The command line (docs/reference/cli.md). Flags match v2.2.5 so that scripts and images
//! work unchanged; boolean flags accept a value (`--ignoreMissingConfig=true`).

pub mod banner;
pub mod cluster;
pub mod daemon;
pub mod data;
pub mod health;
pub mod manager;
#[cfg(test)]
mod reference;
mod secrets;
pub mod service;

use std::{ffi::OsString, path::PathBuf};

use clap::{
    Parser, Subcommand,
    builder::{OsStringValueParser, TypedValueParser},
};
use jindou_import::ImportArgs;

use crate::{
    backup::cli::{BackupArgs, restore::RestoreArgs},
    cli::{cluster::ClusterArgs, data::DataArgs, manager::ManagerArgs},
    config::Sources,
};

/// A message server compatible with WuKongIM v2.2.5 clients, backends and deployments.
#[derive(Debug, Parser)]
#[command(name = "jindou", version = env!("JINDOU_VERSION"), args_override_self = true)]
#[command(after_help = "Without a command, runs the server with its data in $HOME/wukongim.\n\
    Every setting is also an environment variable: see `jindou config --example`.")]
pub struct Cli {
    /// Subcommand to run instead of the server
    #[command(subcommand)]
    pub command: Option<Command>,

    /// Configuration file (.yaml, .yml, .json, .toml); WK_* variables override it
    #[arg(long, value_name = "FILE", global = true, value_parser = path())]
    pub config: Option<PathBuf>,

    /// Continue if the configuration file is missing; an invalid file is still an error
    #[arg(
        short = 'i',
        long = "ignoreMissingConfig",
        global = true,
        value_name = "BOOL",
        num_args = 0..=1,
        require_equals = true,
        default_value = "false",
        default_missing_value = "true",
        value_parser = boolean
    )]
    pub ignore_missing_config: bool,

    /// Run in the background and return once ready; run `stop` in the same directory to stop it
    #[arg(
        short = 'd',
        long = "daemon",
        global = true,
        value_name = "BOOL",
        num_args = 0..=1,
        require_equals = true,
        default_value = "false",
        default_missing_value = "true",
        value_parser = boolean
    )]
    pub daemon: bool,

    /// Log to files only
    #[arg(
        long = "noStdout",
        global = true,
        value_name = "BOOL",
        num_args = 0..=1,
        require_equals = true,
        default_value = "false",
        default_missing_value = "true",
        value_parser = boolean
    )]
    pub no_stdout: bool,

    /// Address that the daemon notifies once ready; set by `--daemon`
    #[arg(long, value_name = "ADDR", global = true, hide = true)]
    pub pingback: Option<String>,

    /// Run mode if none is configured: debug, release, bench, test
    #[arg(long, value_name = "MODE", global = true)]
    pub mode: Option<String>,
}

/// The subcommands of `jindou`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Print the effective settings and their sources; exit status 1 if a value is invalid or ignored
    Config {
        /// Print an example file that documents every setting and its default
        #[arg(long)]
        example: bool,
    },
    /// Stop the node that was started with --daemon from this directory
    Stop,
    /// Check the health of the local node; exit status 1 unless it can serve traffic
    Health,
    /// Inspect and administer a running cluster
    Cluster(ClusterArgs),
    /// Log in to the manager as an administrator, or trace a message
    Manager(ManagerArgs),
    /// Create, list, verify and prune backups of a running cluster
    Backup(BackupArgs),
    /// Restore a backup into an empty data directory, as a new cluster
    Restore(RestoreArgs),
    /// Verify or repair the data directory of a stopped node, or delete WuKongIM's converted files
    Data(DataArgs),
    /// Import users, channels, messages and conversations from WuKongIM v2.2, running or stopped
    Import(ImportArgs),
    /// Benchmark a server
    #[command(about = format!("Benchmark a server: {}", jindou_bench::workloads().join(", ")))]
    #[command(disable_help_flag = true)]
    Bench {
        /// Arguments of the load generator
        #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "ARGS")]
        args: Vec<OsString>,
    },
}

impl Cli {
    /// The configuration sources selected by the flags.
    pub fn sources(&self) -> Sources {
        Sources {
            // An empty path means no file, as in v2.2.5.
            file: self.config.clone().filter(|path| !path.as_os_str().is_empty()),
            ignore_missing: self.ignore_missing_config,
            mode: self.mode.clone().filter(|mode| !mode.is_empty()),
            directory: None,
        }
    }
}

/// A path, which may be empty: scripts write `--config=$FILE`.
fn path() -> impl TypedValueParser<Value = PathBuf> {
    OsStringValueParser::new().map(PathBuf::from)
}

/// Parses a boolean like Go's flag package.
fn boolean(text: &str) -> Result<bool, String> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => Err("expected true or false".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use clap::CommandFactory;

    use super::*;

    fn parse(args: &[&str]) -> Cli {
        Cli::try_parse_from(std::iter::once("jindou").chain(args.iter().copied())).unwrap()
    }

    #[test]
    fn clap_definition_is_valid() {
        Cli::command().debug_assert();
    }

    #[test]
    fn help_lists_every_workload() {
        let (help, workloads) =
            (Cli::command().render_help().to_string(), jindou_bench::workloads());
        assert!(workloads.len() >= 11 && help.contains(&workloads.join(", ")), "{help}");
    }

    /// deploy/package/build.sh takes the second word as the package version.
    #[test]
    fn version_includes_commit() {
        let (version, commit) = (env!("CARGO_PKG_VERSION"), env!("JINDOU_BUILD_COMMIT"));
        assert_eq!(Cli::command().render_version(), format!("jindou {version} ({commit})\n"));
    }

    #[test]
    fn parses_docker_image_arguments() {
        let cli = parse(&["--config=/root/wukongim/wk.yaml", "--ignoreMissingConfig=true"]);
        let sources = cli.sources();
        assert_eq!(sources.file, Some(PathBuf::from("/root/wukongim/wk.yaml")));
        assert!(sources.ignore_missing && cli.command.is_none());
    }

    #[test]
    fn parses_all_flag_forms() {
        assert!(parse(&["-i"]).ignore_missing_config);
        assert!(parse(&["--ignoreMissingConfig", "--config", "a.yaml"]).ignore_missing_config);
        assert!(!parse(&["--ignoreMissingConfig=F"]).ignore_missing_config);
        assert!(!parse(&[]).ignore_missing_config);
        let cli = parse(&["config", "--config", "b.yaml", "--mode", "release"]);
        assert_eq!(cli.sources().file, Some(PathBuf::from("b.yaml")));
        assert_eq!(cli.sources().mode.as_deref(), Some("release"));
        assert!(matches!(cli.command, Some(Command::Config { example: false })));
        assert_eq!(parse(&["--config="]).sources().file, None);
    }

    #[test]
    fn daemon_flags_match_v2() {
        for args in [&["-d"][..], &["--daemon"], &["--daemon=true"], &["-id"], &["-d=T"]] {
            assert!(parse(args).daemon, "{args:?}");
        }
        let cli = parse(&["-d", "--pingback", "127.0.0.1:1", "--noStdout"]);
        assert!(cli.daemon && cli.no_stdout);
        assert_eq!(cli.pingback.as_deref(), Some("127.0.0.1:1"));
        let cli = parse(&["stop", "--config=x", "-i"]);
        assert!(matches!(cli.command, Some(Command::Stop)) && !cli.daemon && !cli.no_stdout);
    }

    #[test]
    fn parses_cluster_commands() {
        use crate::cli::cluster::ClusterCommand;

        let cluster_args = |args: &[&str]| match parse(args).command {
            Some(Command::Cluster(args)) => args,
            other => panic!("{other:?}"),
        };
        let args = cluster_args(&["cluster", "status", "--server", "http://h:1", "--token=t"]);
        assert_eq!(args.command, ClusterCommand::Status { json: false });
        assert_eq!(
            (args.server.as_deref(), args.token.as_deref()),
            (Some("http://h:1"), Some("t"))
        );
        let args = cluster_args(&["cluster", "--server=h:1", "move", "5", "1001", "1002"]);
        assert_eq!(args.command, ClusterCommand::Move { slot: 5, from: 1001, to: 1002 });
        let args = cluster_args(&["cluster", "remove", "1002", "--no-wait"]);
        assert_eq!(args.command, ClusterCommand::Remove { node: 1002, no_wait: true, yes: false });
        let args = cluster_args(&["cluster", "keep", "1002", "--config", "wk.yaml"]);
        assert_eq!(args.command, ClusterCommand::Keep { node: 1002 });
        let args = cluster_args(&["cluster", "replace", "1003", "10.0.0.7:11110"]);
        let addr = "10.0.0.7:11110".to_owned();
        assert_eq!(args.command, ClusterCommand::Replace { node: 1003, addr });
        for bad in [
            &["cluster"][..],
            &["cluster", "add", "node4"],
            &["cluster", "add", "4@"],
            &["cluster", "add", "1024@node4"],
            &["cluster", "move", "5", "1001"],
            &["cluster", "move", "x", "1001", "1002"],
            &["cluster", "move", "5", "0", "1002"],
            &["cluster", "remove", "1024"],
            &["cluster", "remove", "-1"],
            &["cluster", "replace", "1003"],
        ] {
            let args = std::iter::once("jindou").chain(bad.iter().copied());
            assert!(Cli::try_parse_from(args).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn bench_arguments_pass_through() {
        let cli = parse(&["bench", "send", "--help", "-n", "3", "--config=x"]);
        let Some(Command::Bench { args }) = cli.command else { panic!("{cli:?}") };
        assert_eq!(args, ["send", "--help", "-n", "3", "--config=x"]);
    }
}
