//! The container image: its node is the service, and this binary is its entry point
//! (docs/operate/docker-compose.md).

use std::{
    env,
    ffi::OsStr,
    fs, io,
    os::unix::{ffi::OsStrExt as _, fs::MetadataExt as _, process::CommandExt as _},
    path::Path,
    process,
};

use anstream::eprintln;
use anyhow::Context as _;
use clap::Parser as _;
use jindou_import::conversion::Conversion;
use jindou_storage::data_dir::{DataDir, DirError};
use nix::unistd::geteuid;

use super::{
    account::{Account, CAP_DAC_OVERRIDE, CAP_DAC_READ_SEARCH},
    ownership::Owner,
    working_directory,
};
use crate::{
    cli::{Cli, Command},
    config::{self, Config, ENTRY_POINT, Sources},
    node::{self, volatile_storage::volatility},
};

const USER: &str = "jindou";
/// `VOLUME`, and the `--config` of `ENTRYPOINT`, in deploy/Dockerfile.
const VOLUME: &str = "/root/wukongim";
const CONFIG_FILE: &str = "/root/wukongim/wk.yaml";

pub(super) fn is_entry_point() -> bool {
    let program = env::args_os().next().unwrap_or_default();
    Path::new(&program).file_name() == Path::new(ENTRY_POINT).file_name()
}

/// The settings and the user of the running node, or else the entry point's defaults. The command's
/// own `--config` takes precedence.
pub(super) fn service(cli: &Cli) -> anyhow::Result<(Sources, Account)> {
    let (node, ids) = running_node().unzip();
    let default =
        Sources { file: Some(CONFIG_FILE.into()), ignore_missing: true, ..Sources::default() };
    let (own, mut sources) = (cli.sources(), node.unwrap_or(default));
    if cli.config.is_some() {
        sources = own;
    } else {
        sources.mode = own.mode.or(sources.mode);
    }
    Ok((sources, Account::in_container(USER, ids)?))
}

/// The sources, uid and gid of this container's node. It is not process 1 under `init: true`, and
/// other containers' nodes are visible under `pid: host`.
fn running_node() -> Option<(Sources, (u32, u32))> {
    let own_mounts = fs::read("/proc/self/mountinfo").ok()?;
    fs::read_dir("/proc").ok()?.flatten().find_map(|entry| {
        let line = fs::read(entry.path().join("cmdline")).ok()?;
        let words = line.strip_suffix(b"\0")?.split(|byte| *byte == 0).map(OsStr::from_bytes);
        if Path::new(words.clone().next()?).file_name()? != "jindou" {
            return None;
        }
        let cli = Cli::try_parse_from(words).ok().filter(|cli| cli.command.is_none())?;
        let process = fs::metadata(entry.path()).ok()?;
        (fs::read(entry.path().join("mountinfo")).ok()? == own_mounts)
            .then(|| (cli.sources(), (process.uid(), process.gid())))
    })
}

/// Replaces the entry point with the node, which runs as the image's user if it can own its data.
pub(super) fn start_node(sources: &Sources, account: &Account) -> anyhow::Result<()> {
    if geteuid().is_root() {
        // The node reports invalid settings.
        let config = config::load(sources).ok();
        // The user may be unable to read it, and so to recognize it.
        if let Some(Err(error @ DirError::Foreign { .. })) =
            config.as_ref().map(|config| DataDir::read_layout(&config.data_dir))
        {
            return Err(error.into());
        }
        config.iter().try_for_each(node::check_conversion)?;
        match config.map_or(Ok(()), |config| give_files(&config, sources, account.owner())) {
            Err(error) if !is_link(&error) => eprintln!(
                "warning: the node runs as root: cannot give its data directory to user {USER}: {error}"
            ),
            _ => account.switch(&[])?,
        }
    }
    // After a change of user, only `exec` makes the process the owner of its files in /proc.
    let error = process::Command::new(env::current_exe()?).args(env::args_os().skip(1)).exec();
    Err(error).context("failed to start the node")
}

/// Fails only for the data directory. The node reports the others, and runs without them.
fn give_files(config: &Config, sources: &Sources, owner: Owner) -> io::Result<()> {
    if Conversion::of(&config.data_dir).is_some_and(|it| !it.is_world_readable()) {
        return Err(io::Error::other("only their owner may read WuKongIM's directory or files"));
    }
    let root = &config.root_dir;
    let has_root = owner.give_root(root, root == Path::new(VOLUME)).unwrap_or(false);
    owner.give_data(&config.data_dir)?;
    let plugins = root.join(node::plugin_dir(node::is_drill(&config.data_dir).unwrap_or(false)));
    if !has_root || plugins.exists() {
        let _ = owner.give_all(&plugins);
    }
    let _ = owner.give_logs(&config.logging.dir);
    let _ = config.backup.directory().map(|dir| owner.give_backups(dir));
    let file = sources.file.as_ref().filter(|file| file.parent() == Some(root));
    let _ = file.map(|file| owner.give_if_private(file));
    Ok(())
}

/// Prepares the directory that a command fills, and leaves root unless the command needs it.
pub(super) fn prepare_command(cli: &Cli, sources: &Sources, account: &Account) {
    let target = working_directory(cli, sources);
    if let Some((dir, true)) = &target
        && let Some(reason) = volatility(dir)
    {
        eprintln!("warning: {} is not on persistent storage: {reason}", dir.display());
    }
    if !geteuid().is_root() {
        return;
    }
    let owner = account.owner();
    let capabilities: &[u32] = match (&cli.command, target) {
        (Some(Command::Backup(_)), Some((dir, false))) if !owner.owns(&dir) => return,
        _ if super::deletes_wukongim(cli) => return,
        (Some(Command::Import(args)), _) if !args.from_dir.is_empty() => {
            &[CAP_DAC_READ_SEARCH, CAP_DAC_OVERRIDE]
        }
        (Some(Command::Data(_)), Some((dir, _))) if !owner.owns(&dir) => return,
        (Some(Command::Backup(_)), Some((dir, true))) => match owner.give_backups(&dir) {
            Err(error) if !is_link(&error) => return,
            _ => &[CAP_DAC_READ_SEARCH],
        },
        (Some(Command::Restore(_)), Some((dir, _))) => match owner.give_data(&dir) {
            // The backup may be another user's, and engines grant only the second by default.
            Ok(()) => &[CAP_DAC_READ_SEARCH, CAP_DAC_OVERRIDE],
            Err(error) if is_link(&error) => &[CAP_DAC_READ_SEARCH],
            Err(_) => return,
        },
        (Some(Command::Config { .. }), _) => &[],
        _ => &[CAP_DAC_READ_SEARCH],
    };
    // A container that lacks the capabilities for this runs its node as root too.
    let _ = account.switch(capabilities);
}

/// The user, not root, follows a link, and may well have access to its target.
fn is_link(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::NotADirectory
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_match_the_dockerfile() {
        let dockerfile = include_str!("../../../deploy/Dockerfile");
        let entry_point = format!(
            r#"ENTRYPOINT ["{ENTRY_POINT}", "--config={CONFIG_FILE}", "--ignoreMissingConfig=true"]"#
        );
        for line in [entry_point, format!("VOLUME {VOLUME}")] {
            assert!(dockerfile.lines().any(|found| found == line), "{line}");
        }
    }
}
