//! Runs administrative commands with the settings and the user of the installed service
//! (docs/operate/installation.md#commands-use-the-services-settings).
//!
//! It reads the unit's files and does not need systemd, so any installation can describe its node
//! by placing a `jindou.service` in one of [`UNIT_DIRS`]. In the container image, the service is
//! the container's node.

mod account;
mod image;
mod ownership;
mod unit;

use std::{
    collections::BTreeMap,
    env,
    ffi::OsString,
    fs, io,
    path::{Path, PathBuf},
};

use anstream::eprintln;
use anyhow::Context as _;
use clap::Parser as _;
use nix::unistd::geteuid;

use self::{
    account::{Account, CAP_DAC_READ_SEARCH},
    unit::Unit,
};
use super::{Cli, Command};
use crate::{
    backup::cli::BackupCommand,
    config::{self, Sources, current_user, is_image},
};

const UNIT: &str = "jindou.service";
/// In order of precedence.
const UNIT_DIRS: [&str; 5] = [
    "/etc/systemd/system",
    "/run/systemd/system",
    "/usr/local/lib/systemd/system",
    "/usr/lib/systemd/system",
    "/lib/systemd/system",
];
const ROOT_DIR: &str = "WK_ROOTDIR";

#[derive(Debug, thiserror::Error)]
#[error("cannot read the service's settings in {} as user {}", .path.display(), current_user())]
struct Unreadable {
    path: PathBuf,
    source: io::Error,
}

/// The installed service, for a command that is meant for it.
pub struct Service {
    variables: unit::Variables,
    skipped_lines: Vec<String>,
    sources: Sources,
    account: Account,
    is_image: bool,
}

impl Service {
    /// Returns the service, unless there is none or the command has settings of its own.
    ///
    /// # Errors
    /// The service's files are invalid, or a restore cannot read them.
    pub fn find(cli: &Cli) -> anyhow::Result<Option<Self>> {
        if is_image() && (reads_settings(cli) || image::is_entry_point()) {
            let (sources, account) = image::service(cli)?;
            let (variables, skipped_lines) = Default::default();
            return Ok(Some(Self { variables, skipped_lines, sources, account, is_image: true }));
        }
        let (own, root_dir) = (cli.sources(), env::var_os(ROOT_DIR).filter(|dir| !dir.is_empty()));
        // `--config=` selects no file, and so no service.
        if !reads_settings(cli) || cli.config != own.file {
            return Ok(None);
        }
        let has_own_settings = own.file.is_some() || root_dir.is_some();
        let unit = match read_unit() {
            Ok(Some(unit)) => unit,
            Ok(None) => return Ok(None),
            Err(error) if geteuid().is_root() && !has_own_settings => return Err(error.into()),
            Err(_) if has_own_settings => return Ok(None),
            // It would succeed, in the wrong directory and with the wrong node ID.
            Err(error) if matches!(&cli.command, Some(Command::Restore(_))) => {
                return Err(error).context("use sudo, or --config= to restore another node");
            }
            Err(error) => {
                eprintln!("note: {error}; using the defaults. Run the command with sudo");
                return Ok(None);
            }
        };
        let command = unit.command();
        let Some(program) = command.first() else { return Ok(None) };
        let mut sources = match Cli::try_parse_from(&command) {
            Ok(service) => service.sources(),
            Err(_) if has_own_settings => return Ok(None),
            Err(error) => anyhow::bail!("ExecStart of {UNIT} is invalid: {}", error.kind()),
        };
        let account = Account::of(&unit);
        let directory = match unit.directory.as_deref().map(|dir| dir.trim_start_matches('-')) {
            Some("~") => account.as_ref().map(Account::home).unwrap_or_default(),
            directory => PathBuf::from(directory.unwrap_or("/")),
        };
        sources.file = sources.file.map(|file| directory.join(file));

        let is_selected = match &own.file {
            Some(file) => sources.file.as_ref().is_some_and(|its| is_same(file, its)),
            None => env::current_exe().is_ok_and(|own| is_same(&own, program.as_ref())),
        };
        let root_dirs = root_dir.zip(unit.variables.get(ROOT_DIR));
        if !is_selected || root_dirs.is_some_and(|(own, its)| !is_same(own.as_ref(), its.as_ref()))
        {
            if !has_own_settings {
                eprintln!("note: not using the settings of {UNIT}, which runs {program}");
            }
            return Ok(None);
        }
        sources.ignore_missing |= own.ignore_missing;
        sources.mode = own.mode.or(sources.mode);
        sources.directory = Some(directory);
        let account = account.with_context(|| format!("{UNIT} is invalid"))?;
        let Unit { variables, skipped_lines, .. } = unit;
        Ok(Some(Self { variables, skipped_lines, sources, account, is_image: false }))
    }

    /// The variables to set before [`Self::run`]: the service's home directory, and those of its
    /// variables that the caller has not set, either directly or through `NAME_FILE`.
    pub fn variables(&self) -> Vec<(&str, OsString)> {
        let mut variables = vec![("HOME", self.account.home().into())];
        for (name, value) in &self.variables {
            let plain = name.strip_suffix("_FILE").unwrap_or(name);
            let is_set = env::var_os(plain).or(env::var_os(format!("{plain}_FILE"))).is_some();
            if is_set && name != "HOME" {
                continue;
            }
            let is_path = plain != name && !value.is_empty();
            let directory = self.sources.directory.as_ref().filter(|_| is_path);
            variables.push((name, directory.map_or(value.into(), |dir| dir.join(value).into())));
        }
        variables
    }

    /// Runs the command, as the service's user if root started it. Errors name the user.
    ///
    /// # Errors
    /// The user cannot be changed, or the command failed.
    pub fn run(
        &self,
        cli: &Cli,
        command: impl FnOnce(&Sources) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let is_config = matches!(cli.command, Some(Command::Config { .. }));
        if self.is_image && cli.command.is_none() {
            return image::start_node(&self.sources, &self.account);
        } else if self.is_image {
            image::prepare_command(cli, &self.sources, &self.account);
        } else if geteuid().is_root() && self.prepare_directory(cli) {
            // `config` must fail on a file that the node cannot read.
            self.account.switch(if is_config { &[] } else { &[CAP_DAC_READ_SEARCH] })?;
        }
        let service = if self.is_image { "this container" } else { UNIT };
        let context = || format!("as user {}, with the settings of {service}", current_user());
        if is_config {
            eprintln!("note: running {}", context());
        }
        command(&self.sources).with_context(context)?;
        anyhow::ensure!(
            !is_config || self.skipped_lines.is_empty(),
            "systemd ignores {}; write each line as NAME=value, without `export`, a dash or a byte-order mark",
            self.skipped_lines.join(", ")
        );
        Ok(())
    }

    /// Gives a new data or backup directory to the service's user. Returns false if the command
    /// works in another user's directory, where it must remain root.
    fn prepare_directory(&self, cli: &Cli) -> bool {
        if deletes_wukongim(cli) {
            return false;
        }
        let target = working_directory(cli, &self.sources);
        let Some((dir, creates)) = target.filter(|(dir, _)| !self.account.controls(dir)) else {
            return true;
        };
        let is_restore = matches!(cli.command, Some(Command::Restore(_)));
        if creates && (!dir.exists() || is_restore && is_empty_volume(&dir)) {
            // If this fails, as on NFS with root_squash, the user may still have access.
            let _ = self.account.give(&dir);
            return true;
        }
        is_restore
    }
}

/// WuKongIM's files usually belong to root.
fn deletes_wukongim(cli: &Cli) -> bool {
    let Some(Command::Data(args)) = &cli.command else { return false };
    matches!(args.command, super::data::DataCommand::DeleteWukongim { .. })
}

/// Adds the user to an error about a permission, which is rarely the user who started the process.
pub fn name_user(error: anyhow::Error) -> anyhow::Error {
    let is_denied = |cause: &io::Error| cause.kind() == io::ErrorKind::PermissionDenied;
    if error.chain().any(|cause| cause.downcast_ref().is_some_and(is_denied)) {
        return error.context(format!("as user {}", current_user()));
    }
    error
}

/// The data or backup directory that a command works in, and whether it may create it.
fn working_directory(cli: &Cli, sources: &Sources) -> Option<(PathBuf, bool)> {
    // The command reports invalid settings.
    let config = || config::load(sources).ok();
    let data_dir = |dir: &Option<PathBuf>| dir.clone().or_else(|| Some(config()?.data_dir));
    let destination = |destination: &Option<String>| {
        let destination =
            destination.clone().or_else(|| Some(config()?.backup.repository.destination));
        destination.filter(|text| !text.is_empty() && !text.contains("://")).map(PathBuf::from)
    };
    match &cli.command {
        Some(Command::Restore(args)) => Some((data_dir(&args.dir)?, true)),
        Some(Command::Data(args)) => Some((data_dir(&args.dir)?, false)),
        Some(Command::Backup(args)) => match &args.command {
            BackupCommand::Create(create) => Some((destination(&create.to)?, true)),
            BackupCommand::List { from, .. }
            | BackupCommand::Check { from, .. }
            | BackupCommand::Verify { from, .. }
            | BackupCommand::Prune { from, .. } => Some((destination(from)?, false)),
        },
        _ => None,
    }
}

fn reads_settings(cli: &Cli) -> bool {
    match &cli.command {
        Some(Command::Config { example }) => !example,
        Some(Command::Cluster(args)) => args.server.is_none(),
        Some(Command::Manager(args)) => args.server.is_none(),
        Some(Command::Backup(_) | Command::Restore(_) | Command::Data(_) | Command::Health) => true,
        Some(Command::Stop | Command::Import(_) | Command::Bench { .. }) | None => false,
    }
}

/// Reads the unit, its drop-ins and its environment files.
fn read_unit() -> Result<Option<Unit>, Unreadable> {
    // A masked unit is a link to /dev/null.
    let mut paths = UNIT_DIRS.iter().map(|dir| Path::new(dir).join(UNIT));
    let Some(path) = paths.find(|path| path.is_file()) else { return Ok(None) };
    let mut drop_ins = BTreeMap::new();
    for dir in UNIT_DIRS.iter().rev() {
        let entries = fs::read_dir(format!("{dir}/{UNIT}.d")).into_iter().flatten().flatten();
        let entries = entries.filter(|entry| entry.path().extension() == Some("conf".as_ref()));
        drop_ins.extend(entries.map(|entry| (entry.file_name(), entry.path())));
    }
    // systemd does not decode these files, so a byte order mark must reach the parser.
    let read = |path: PathBuf| match fs::read(&path) {
        Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        Err(source) => Err(Unreadable { path, source }),
    };
    let mut unit = Unit::default();
    for path in std::iter::once(path).chain(drop_ins.into_values()) {
        unit.apply(&read(path)?);
    }
    for name in unit.environment_files.clone() {
        let optional = name.strip_prefix('-');
        let path = optional.unwrap_or(&name);
        match read(path.into()) {
            Err(error) if optional.is_some() && error.source.kind() == io::ErrorKind::NotFound => {}
            text => unit.apply_environment(path, &text?),
        }
    }
    Ok(Some(unit))
}

/// Whether two paths, which need not exist, name the same file.
fn is_same(a: &Path, b: &Path) -> bool {
    let resolve = |path: &Path| path.canonicalize().or_else(|_| std::path::absolute(path)).ok();
    resolve(a) == resolve(b)
}

fn is_empty_volume(dir: &Path) -> bool {
    let is_ignored = |entry: io::Result<fs::DirEntry>| {
        entry.is_ok_and(|entry| entry.file_name() == "lost+found")
    };
    fs::read_dir(dir).is_ok_and(|mut entries| entries.all(is_ignored))
}
