//! Takes the secrets of subcommands from the environment, where other local users cannot see them
//! (docs/operate/secrets.md#commands).

use std::ffi::OsString;

use super::{Cli, Command};
use crate::{
    backup::cli::BackupCommand,
    config::{SecretError, secret_variable},
};

const MANAGER_TOKEN: &str = "WK_MANAGERTOKEN";
/// Flags of `jindou bench` and their variables. It does not read `WK_MANAGERTOKEN`, because its
/// target is often another installation.
const BENCH: [(&str, &str); 3] = [
    ("manager-token", "JINDOU_BENCH_MANAGER_TOKEN"),
    ("token", "JINDOU_BENCH_TOKEN"),
    ("password", "JINDOU_BENCH_PASSWORD"),
];

impl Cli {
    /// Fills in each secret flag that was not given from its variable or `*_FILE` variable.
    ///
    /// # Errors
    /// A file is unreadable or empty, or both forms of a variable are set.
    pub fn with_secrets(mut self) -> Result<Self, SecretError> {
        match &mut self.command {
            Some(Command::Cluster(args)) => fill(&mut args.token, MANAGER_TOKEN)?,
            Some(Command::Manager(args)) => fill(&mut args.token, MANAGER_TOKEN)?,
            Some(Command::Backup(args)) => {
                if let BackupCommand::Create(create) = &mut args.command {
                    fill(&mut create.token, MANAGER_TOKEN)?;
                }
            }
            Some(Command::Import(args)) => {
                fill(&mut args.token, MANAGER_TOKEN)?;
                fill(&mut args.from_token, "JINDOU_IMPORT_FROM_TOKEN")?;
                fill(&mut args.password, "JINDOU_IMPORT_PASSWORD")?;
            }
            Some(Command::Bench { args }) => fill_bench(args, secret_variable)?,
            Some(
                Command::Config { .. }
                | Command::Stop
                | Command::Health
                | Command::Data(_)
                | Command::Restore(_),
            )
            | None => {}
        }
        Ok(self)
    }
}

fn fill(flag: &mut Option<String>, variable: &str) -> Result<(), SecretError> {
    if flag.is_none() {
        *flag = secret_variable(variable)?;
    }
    Ok(())
}

/// Inserts flags directly after the workload's name, so that explicit ones override them.
fn fill_bench(
    args: &mut Vec<OsString>,
    read: impl Fn(&str) -> Result<Option<String>, SecretError>,
) -> Result<(), SecretError> {
    let bench = jindou_bench::command();
    let Some(workload) = args.first().and_then(|name| bench.find_subcommand(name)) else {
        return Ok(());
    };
    for (flag, variable) in BENCH {
        if workload.get_arguments().any(|arg| arg.get_long() == Some(flag))
            && let Some(value) = read(variable)?
        {
            args.insert(1, format!("--{flag}={value}").into());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn bench_variables_fill_only_flags_that_exist_and_are_not_given() {
        let mut args = ["idle", "--token", "given"].map(OsString::from).to_vec();
        fill_bench(&mut args, |_| Ok(Some("-read".to_owned()))).unwrap();
        let matches =
            jindou_bench::command().no_binary_name(true).try_get_matches_from(args).unwrap();
        let idle = matches.subcommand_matches("idle").unwrap();
        assert_eq!(
            ["token", "manager_token"].map(|id| idle.get_one::<String>(id).unwrap()),
            ["given", "-read"]
        );
    }
}
