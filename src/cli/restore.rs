//! `jindou restore`: fills an empty data directory from a backup, as a new cluster
//! (docs/operate/backup-and-recovery.md#restore-from-a-backup).

use std::{io::Write, path::PathBuf};

use anyhow::{Context as _, ensure};
use clap::Args;
use jindou_backup::{Plan, Target, now_ms, repository::Repository};
use jindou_cluster::control::from_backup::{is_restored_key, raft_state};
use jindou_core::model::id::{NodeId, SlotLayout};
use jindou_storage::{
    backup::record,
    data_dir::DataDir,
    restore::{Restore, RestoreOptions},
};
use serde::Serialize;

use super::backup::{ProgressPrinter, RepositoryArgs, format_bytes, format_time, print_json};
use crate::{
    config::{self, Config, Sources},
    node,
};

/// Arguments of `jindou restore`.
#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// Directory or s3://BUCKET/PREFIX with the backups [default: backup.destination]
    #[arg(long, value_name = "DEST")]
    from: Option<String>,

    /// Point in time, such as 2026-03-01T14:30:00+08:00 [default: the latest]
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    at: Option<u64>,

    /// Restore this backup without later archived changes
    #[arg(long, value_name = "ID", conflicts_with = "at")]
    backup: Option<String>,

    /// Empty data directory to fill [default: dataDir of the settings]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,

    /// Have the new cluster send the webhook events that were pending
    #[arg(long)]
    send_webhooks: bool,

    /// Succeed without restoring if the directory already holds a node's data
    #[arg(long, conflicts_with = "json")]
    if_empty: bool,

    /// Print the result as JSON
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    repository: RepositoryArgs,
}

#[derive(Serialize)]
struct Report {
    backup: String,
    time_ms: u64,
    bytes: u64,
    dir: String,
    node_id: u64,
    slots: u16,
    raft_groups: u16,
    pending_webhooks: u64,
    sends_webhooks: bool,
}

/// Runs the command.
///
/// # Errors
/// The backup cannot be read, or the directory is not empty or cannot be written.
pub fn run(args: &RestoreArgs, sources: &Sources, out: &mut dyn Write) -> anyhow::Result<()> {
    let mut config = config::load(sources)?;
    config.data_dir = args.dir.clone().unwrap_or(config.data_dir);
    if args.if_empty && matches!(DataDir::read_layout(&config.data_dir), Ok(Some(_))) {
        writeln!(out, "{} already has data; nothing was restored.", config.data_dir.display())?;
        return Ok(());
    }
    let cluster = &config.cluster;
    // Without it, the node would advertise its entry in the list, and joining nodes would dial that.
    ensure!(
        cluster.server_addr.is_some() || cluster.init_nodes.is_empty(),
        "cluster.initNodes may list the old cluster: set cluster.serverAddr (WK_CLUSTER_SERVERADDR) \
         to this machine's address, for the restore and for the node"
    );
    let from = args.repository.config(args.from.as_deref(), config.backup.repository.clone())?;
    let repository = Repository::open(&from)?;
    let target = match (&args.backup, args.at) {
        (Some(id), _) => Target::Backup(id.clone()),
        (None, Some(time_ms)) => Target::Time(time_ms),
        (None, None) => Target::Latest,
    };
    let plan = jindou_backup::plan(&repository, &target)?;
    let report = restore(&repository, &plan, &options(&config, &plan, args.send_webhooks)?)?;
    if args.json {
        print_json(out, &report)?;
        return Ok(());
    }
    let Report { backup, dir, node_id, slots, raft_groups, .. } = &report;
    let (time, size) = (format_time(report.time_ms), format_bytes(report.bytes));
    writeln!(out, "Restored the state of {time} ({size}) from backup {backup} into {dir}.")?;
    if report.pending_webhooks > 0 {
        let fate = if report.sends_webhooks { "will be sent" } else { "were discarded" };
        writeln!(out, "{} pending webhook events {fate}.", report.pending_webhooks)?;
    }
    writeln!(
        out,
        "Node {node_id} will start as a new cluster with {slots} slots in {raft_groups} Raft \
         groups. To add nodes, start them on empty directories with cluster.seed set to it."
    )?;
    if let Some(addr) = &cluster.server_addr {
        writeln!(out, "They will dial {addr} (cluster.serverAddr), which must be this machine.")?;
    }
    if config.backup.repository.destination == from.destination {
        writeln!(out, "Change backup.destination: it accepts only the old cluster's backups.")?;
    }
    Ok(())
}

fn options(config: &Config, plan: &Plan, keeps_webhooks: bool) -> anyhow::Result<RestoreOptions> {
    let old = &plan.backup.cluster;
    ensure!(
        old.record_version <= record::VERSION,
        "the backup has record format {}, and this build reads up to {}; restore it with {} or later",
        old.record_version,
        record::VERSION,
        old.server_version
    );
    let old_group_count = old.raft_groups.saturating_sub(1);
    let mut layout = node::slot_layout(config, None);
    if config.cluster.group_count.is_none() {
        // This machine may be smaller than those of the cluster.
        layout = SlotLayout::shared(layout.slot_count, layout.group_count.max(old_group_count));
    }
    let dedupe_per_slot = config.core.dedupe_window.count_max;
    Ok(RestoreOptions {
        path: config.data_dir.clone(),
        node: NodeId(config.cluster.node_id.into()),
        layout,
        partitioning: node::partitioning(config, layout.group_count),
        old_group_count,
        time_ms: plan.time_ms.try_into().context("the backup has an invalid time")?,
        dedupe_count_max: dedupe_per_slot.saturating_mul(layout.slots_per_group().into()),
        keeps_webhooks,
    })
}

fn restore(from: &Repository, plan: &Plan, options: &RestoreOptions) -> anyhow::Result<Report> {
    jindou_net::raise_open_files().context("failed to raise the open file limit")?;
    let mut sink = Restore::begin(options.clone())?;
    let read = jindou_backup::restore(from, plan, &mut sink, &ProgressPrinter::new("objects"))?;
    let (rows, mut regrouped) = sink.regroup()?;
    let old_epoch = plan.backup.cluster.content_epoch;
    let raft = raft_state(options, &regrouped, old_epoch, now_ms().cast_signed())?;
    regrouped.metadata.retain(|key, _| is_restored_key(key));
    rows.commit(regrouped.metadata, &raft)?;
    Ok(Report {
        backup: plan.backup.id.clone(),
        time_ms: plan.time_ms,
        bytes: read.bytes,
        dir: options.path.display().to_string(),
        node_id: options.node.0,
        slots: options.layout.slot_count,
        raft_groups: options.layout.group_count,
        pending_webhooks: regrouped.webhook_count,
        sends_webhooks: options.keeps_webhooks,
    })
}

/// Returns Unix ms. The offset is required, because a guessed time zone would be hours off.
fn parse_time(text: &str) -> Result<u64, &'static str> {
    let time = text.parse::<jiff::Timestamp>().ok();
    time.and_then(|time| u64::try_from(time.as_millisecond()).ok())
        .ok_or("expected an RFC 3339 time with an offset, such as 2026-03-01T06:30:00Z")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_needs_an_offset() {
        assert_eq!(parse_time(&format_time(1_700_000_000_123)), Ok(1_700_000_000_123));
        assert_eq!(parse_time("1970-01-01 08:00:01+08:00"), Ok(1_000));
        for text in ["2026-03-01T14:30:00", "1969-12-31T00:00:00Z", "yesterday"] {
            assert!(parse_time(text).is_err(), "{text}");
        }
    }
}
