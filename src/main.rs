//! The `jindou` binary.

// The standard macros panic on a broken pipe, as in `jindou -d | head -1`. Use those of anstream.
#![warn(clippy::print_stdout, clippy::print_stderr)]

use std::{
    io::{IsTerminal as _, Write as _},
    os::unix::process::CommandExt as _,
    process::{self, ExitCode},
};

use anstream::{eprintln, print};
use anyhow::Context as _;
use clap::Parser;
use jindou::{
    backup::{self, cli::restore},
    cli::{
        Cli, Command, banner, cluster, daemon, data, health, manager,
        service::{Service, name_user},
    },
    config, logging, node, time_zone,
};
use jindou_storage::data_dir::DataDir;

/// Decision 0012.
#[global_allocator]
static ALLOCATOR: jindou_allocator::Allocator = jindou_allocator::Allocator;

fn main() -> ExitCode {
    // zstd uses glibc's allocator, which would keep a freed context in each of its eight arenas per CPU.
    #[cfg(target_env = "gnu")]
    #[expect(unsafe_code, reason = "mallopt has no safe wrapper")]
    // SAFETY: takes no pointers, and no other thread has been started.
    unsafe {
        nix::libc::mallopt(nix::libc::M_ARENA_MAX, 1);
    }
    let exit = start();
    logging::flush();
    match exit {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            logging::print_fatal(&error);
            backup::cli::exit_code(&error).into()
        }
    }
}

fn start() -> anyhow::Result<()> {
    // Secrets first, so that the service's manager token is never sent to another `--server`.
    let cli = Cli::parse().with_secrets()?;
    let Some(service) = Service::find(&cli)? else {
        return run(&cli, &cli.sources()).map_err(name_user);
    };
    for (name, value) in service.variables() {
        #[expect(unsafe_code, reason = "S3 settings and child processes read the environment")]
        // SAFETY: no other thread has been started.
        unsafe {
            std::env::set_var(name, value);
        }
    }
    service.run(&cli, |sources| run(&cli, sources))
}

fn run(cli: &Cli, sources: &config::Sources) -> anyhow::Result<()> {
    match &cli.command {
        Some(Command::Bench { args }) => jindou_bench::run(args.iter().cloned()),
        Some(Command::Cluster(args)) => cluster::run(args, sources, &mut std::io::stdout().lock()),
        Some(Command::Manager(args)) => manager::run(args, sources, &mut std::io::stdout().lock()),
        Some(Command::Backup(args)) => {
            backup::cli::run(args, sources, &mut std::io::stdout().lock())
        }
        Some(Command::Restore(args)) => restore::run(args, sources, &mut std::io::stdout().lock()),
        Some(Command::Data(args)) => data::run(args, sources, &mut std::io::stdout().lock()),
        Some(Command::Import(args)) => jindou_import::run(args, &mut std::io::stdout().lock()),
        Some(Command::Config { example: true }) => {
            print!("{}", config::example());
            Ok(())
        }
        Some(Command::Config { example: false }) => {
            let config = config::load(sources)?;
            for warning in &config.warnings {
                let kind = match warning.ignores_value() {
                    true => "error",
                    false if warning.is_expected() => "note",
                    false => "warning",
                };
                eprintln!("{kind}: {warning}");
            }
            for warning in node::conversion_warnings(&config) {
                eprintln!("warning: {warning}");
            }
            if let Some(advice) = node::group_count_advice(&config) {
                eprintln!("note: {advice}");
            }
            print!("{}", config.to_yaml());
            config.cluster.check_seed()?;
            anyhow::ensure!(
                !config.warnings.iter().any(config::ConfigWarning::ignores_value),
                "a node would start, but ignore the values listed as errors; correct or remove them"
            );
            Ok(())
        }
        Some(Command::Health) => health::run(sources, &mut std::io::stdout().lock()),
        Some(Command::Stop) => daemon::stop(),
        None => match &cli.pingback {
            None if cli.daemon => {
                // The child reports an invalid configuration.
                let banners = config::load(sources).map(|config| daemon::Banners {
                    ready: welcome_of(cli, &config),
                    still_starting: banner::still_starting(
                        &config.logging.dir,
                        &node::conversion_warnings(&config),
                    ),
                });
                daemon::detach(std::env::args_os().skip(1), &banners.unwrap_or_default())
            }
            None => exit_or_restart(serve(cli, |_| ())?),
            Some(parent) => {
                let detached = daemon::Detached::start(parent)?;
                let exit = serve(cli, detached.ready_callback());
                // Flush first: `stop` returns, and scripts read the log, as soon as the PID file is
                // gone.
                logging::flush();
                drop(detached);
                exit_or_restart(exit?)
            }
        },
    }
}

/// Returns, or re-executes this binary with the same arguments if the node requested a restart.
fn exit_or_restart(exit: node::Exit) -> anyhow::Result<()> {
    match exit {
        node::Exit::Stopped => Ok(()),
        node::Exit::Restart { ignores_hangup } => {
            logging::flush();
            let executable = std::env::current_exe()?;
            let mut command = if ignores_hangup {
                // This process installed a SIGHUP handler, which exec resets to the default action.
                let mut nohup = process::Command::new("nohup");
                nohup.arg(executable);
                nohup
            } else {
                process::Command::new(executable)
            };
            Err(command.args(std::env::args_os().skip(1)).exec())
                .context("failed to restart the node")
        }
    }
}

/// The command that prints an administrator link, if the manager is on.
fn login_command(cli: &Cli, config: &config::Config) -> Option<String> {
    config.listen.manager.as_ref().map(|_| manager::login_command(config, &cli.sources()))
}

fn welcome_of(cli: &Cli, config: &config::Config) -> String {
    banner::welcome(config, login_command(cli, config).as_deref())
}

/// Runs the node. Once it is ready, calls `serving` with the warnings so far.
fn serve(cli: &Cli, serving: impl FnOnce(&str) + Send + 'static) -> anyhow::Result<node::Exit> {
    let signals = node::Signals::catch()?;
    let mut config = config::load(&cli.sources())?;
    // Reject a foreign data directory before writing anything, including log files.
    DataDir::read_layout(&config.data_dir)?;
    node::check_conversion(&config)?;
    if node::is_drill(&config.data_dir)? {
        config = config::load_for_drill(&cli.sources())?;
    }
    let is_first = !config.data_dir.join("FORMAT").exists();
    anyhow::ensure!(
        !(is_first && cli.no_stdout && config.admission.generates_manager_token),
        node::TOKEN_NEEDS_STDOUT
    );
    let is_terminal = !cli.no_stdout && std::io::stdout().is_terminal();
    let login = login_command(cli, &config);
    let welcome = (is_first && is_terminal).then(|| welcome_of(cli, &config));
    logging::start(&config.logging, !cli.no_stdout)?;
    for warning in &config.warnings {
        match warning.is_expected() {
            true => tracing::info!(detail = %warning, "configuration note"),
            false => tracing::warn!(detail = %warning, "configuration warning"),
        }
    }
    if let Some(error) = time_zone::load_error() {
        tracing::warn!(%error, "failed to load time zone; using UTC");
    }
    let (memory, shards) = (&config.memory, config.runtime.shards);
    tracing::info!(
        available_mib = memory.available.map(|size| size >> 20),
        total_mib = memory.total >> 20,
        queues_mib = (memory.budget.0 * shards) >> 20,
        row_caches_mib = (memory.row_cache_max * shards) >> 20,
        block_cache_mib = memory.block_cache_max >> 20,
        storage_buffers_mib = memory.storage_buffers_max >> 20,
        "memory budget"
    );
    tracing::info!(networks = %config.describe_trusted_proxies(), "accepting client addresses from trusted proxies");
    let insecure = config.insecure_settings();
    if !insecure.is_empty() {
        tracing::warn!(
            settings = insecure.join("; "),
            "insecure settings in use; see docs/operate/security.md"
        );
    }
    let log_dir = config.logging.dir.clone();
    let serving = move || {
        let warnings = banner::warnings(&log_dir);
        serving(&warnings);
        if let Some(command) = login {
            tracing::info!(target: logging::FOCUS, %command, "to open the manager as an administrator, run this command");
        }
        if let Some(welcome) = welcome {
            logging::flush();
            // The terminal may be gone.
            let _ = std::io::stdout().write_all((warnings + &welcome).as_bytes());
        }
    };
    let exit = node::run(&config, &signals, Box::new(serving));
    if let Err(error) = &exit {
        tracing::error!(error = %logging::format_error(error), "node failed");
    }
    exit
}
