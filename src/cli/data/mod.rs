//! `jindou data`: verifies and repairs the data directory of a stopped node (docs/operate/disk-failures.md).

mod plan;
mod report;
mod wukongim;

use std::{io::Write, path::PathBuf};

use anyhow::{Context as _, bail, ensure};
use clap::{Args, Subcommand};
use jindou_storage::salvage::Salvage;

use crate::config::{self, Sources};

/// Arguments of `jindou data`.
#[derive(Debug, Args)]
pub struct DataArgs {
    #[command(subcommand)]
    pub(super) command: DataCommand,

    /// Data directory [default: dataDir of the settings]
    #[arg(long, value_name = "DIR", global = true)]
    pub(super) dir: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
pub(super) enum DataCommand {
    /// Check all files for corruption; exits with 1 if there is any
    Verify,
    /// Show what a repair would lose; with --yes, repair and keep the original files
    Repair {
        /// Accept the loss and repair
        #[arg(long)]
        yes: bool,
    },
    /// List the WuKongIM files that this node has converted; with --yes, delete them. The node may be running
    DeleteWukongim {
        /// Delete them, which rules out a return to WuKongIM
        #[arg(long)]
        yes: bool,
    },
}

/// Runs the command.
///
/// # Errors
/// The directory cannot be read, or is still corrupt afterwards.
pub fn run(args: &DataArgs, sources: &Sources, out: &mut dyn Write) -> anyhow::Result<()> {
    let config = config::load(sources)?;
    let root = &jindou_import::conversion::data_dir(args.dir.as_ref().unwrap_or(&config.data_dir));
    if let DataCommand::DeleteWukongim { yes } = args.command {
        return wukongim::delete(root, yes, out);
    }
    writeln!(out, "Verifying {}", root.display())?;
    let mut salvage = Salvage::open(root).context("verification failed")?;
    let problems = report::problems(&salvage);
    if problems.is_empty() {
        writeln!(out, "No corruption found.")?;
        return Ok(());
    }
    problems.iter().try_for_each(|problem| writeln!(out, "corrupt: {problem}"))?;
    let DataCommand::Repair { yes } = args.command else {
        bail!("the data directory is corrupt; `jindou data repair` shows what can be recovered");
    };

    let mut configured = config.cluster.init_nodes.iter().chain(&config.cluster.seed);
    let has_peers = configured.any(|member| u64::from(member.id) != salvage.node.0);
    let plan = if plan::is_cluster_member(&salvage, has_peers) {
        report::member(&salvage, out)?;
        // Once empty, it would bootstrap a new cluster.
        ensure!(
            has_peers,
            "nothing was changed; first name another member in cluster.initNodes or cluster.seed"
        );
        None
    } else {
        let is_rolled_back = salvage.roll_back(|earlier| {
            plan::single_node(earlier).is_ok_and(|(_, lost)| lost.is_empty())
        })?;
        let (plan, lost_entries) = plan::single_node(&salvage)?;
        report::single_node(&salvage, is_rolled_back, &lost_entries, out)?;
        Some(plan)
    };
    ensure!(yes, "nothing was changed; run `jindou data repair --yes` to repair as shown");
    out.flush()?;
    let backup =
        salvage.replace(plan.as_ref()).context("repair failed; original files are kept")?;
    writeln!(out, "Repaired. The original files are in {}.", backup.display())?;
    Ok(())
}
