//! `jindou restore`: fills an empty data directory from a backup, as a new cluster
//! (docs/operate/restore.md#restore-from-a-backup).

mod outage;
mod report;

use std::{
    io::Write,
    net::{ToSocketAddrs as _, UdpSocket},
    path::PathBuf,
};

use anyhow::{Context as _, ensure};
use clap::Args;
use jindou_api::{Pause, has_cluster_policy};
use jindou_backup::{LaterReport, Plan, Target, now_ms, parse_time, repository::Repository};
use jindou_cluster::control::{
    from_backup::{is_restored_key, raft_state},
    metadata::MANAGER_TOKEN,
};
use jindou_core::{
    entry::LOGINS_UNPAUSED_KEY,
    model::{
        content_epoch::{self, SEQ_MARGIN},
        id::NodeId,
    },
    release::{CURRENT, PREVIOUS},
    settings::DEDUPE_RECORD_SIZE,
};
use jindou_import::conversion::Conversion;
use jindou_storage::{
    backup::restore::{Regrouped, Restore, RestoreOptions},
    data_dir::DataDir,
};

use self::report::{LaterErasure, Report};
use super::{ProblemsFound, ProgressPrinter, RepositoryArgs, print_json};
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

    /// Point in time, such as '2026-03-01 14:30:00 +0800' or Unix seconds [default: the latest]
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    at: Option<u64>,

    /// Restore this backup without later archived changes
    #[arg(long, value_name = "ID", conflicts_with = "at")]
    backup: Option<String>,

    /// Empty data directory to fill [default: dataDir of the settings]
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: Option<PathBuf>,

    /// Make a copy for testing, with a new manager token and no calls to production
    #[arg(long, conflicts_with = "send_webhooks")]
    drill: bool,

    /// Do not repeat the erasures that followed the restored point
    #[arg(long)]
    keep_erased_users: bool,

    /// Continue if corrupt or missing objects may hide some of those erasures
    #[arg(long, conflicts_with = "keep_erased_users")]
    allow_missing_erasures: bool,

    /// Have the new cluster send the webhook events that were pending
    #[arg(long)]
    send_webhooks: bool,

    /// Make every channel skip at least this many seqs. Must exceed the messages that any channel
    /// has had since the restored time
    #[arg(long, value_name = "COUNT", default_value_t = SEQ_MARGIN)]
    seq_gap: u64,

    /// Succeed without restoring if the directory already holds a node's data
    #[arg(long, conflicts_with = "json")]
    if_empty: bool,

    /// Print the result as JSON
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    repository: RepositoryArgs,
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
    ensure!(
        !Conversion::of(&config.data_dir)
            .is_some_and(|it| it.is_started() || !it.old_dirs().is_empty()),
        "{} is inside a WuKongIM directory that still has its files or an unfinished conversion; move that whole directory away first",
        config.data_dir.display()
    );
    let cluster = &config.cluster;
    // Without it, the node would advertise its entry in the list, and joining nodes would dial that.
    ensure!(
        cluster.server_addr.is_some() || cluster.init_nodes.is_empty(),
        "cluster.initNodes may list the old cluster: set cluster.serverAddr (WK_CLUSTER_SERVERADDR) \
         to this machine's address, for the restore and for the node"
    );
    if let Some(addr) = cluster.server_addr.as_deref().filter(|_| args.drill) {
        ensure!(
            !is_other_machine(addr),
            "cluster.serverAddr (WK_CLUSTER_SERVERADDR) is {addr}, which is not this machine, so \
             the drill's other nodes could dial production; set it for the restore and for the node"
        );
    }
    let from = args.repository.config(args.from.as_deref(), config.backup.repository.clone())?;
    let (repository, _reporter) = outage::outlast(Repository::open(&from)?)?;
    let target = match (&args.backup, args.at) {
        (Some(id), _) => Target::Backup(id.clone()),
        (None, Some(time_ms)) => Target::Time(time_ms),
        (None, None) => Target::Latest,
    };
    let plan = jindou_backup::plan(&repository, &target)?;
    let report = restore(&repository, &plan, &options(&config, &plan, args.send_webhooks)?, args)?;
    if args.json {
        print_json(out, &report)?;
        return Ok(());
    }
    report.show(out)?;
    if let Some(addr) = &cluster.server_addr {
        writeln!(out, "They will dial {addr} (cluster.serverAddr), which must be this machine.")?;
    }
    if config.backup.repository.destination == from.destination && !args.drill {
        writeln!(out, "Change backup.destination: it accepts only the old cluster's backups.")?;
    }
    Ok(())
}

/// False if the name does not resolve, as a pod's may not until it is ready.
fn is_other_machine(addr: &str) -> bool {
    let resolved = addr.to_socket_addrs();
    resolved.is_ok_and(|mut all| all.all(|addr| UdpSocket::bind((addr.ip(), 0)).is_err()))
}

fn options(config: &Config, plan: &Plan, keeps_webhooks: bool) -> anyhow::Result<RestoreOptions> {
    let (old, newest) = (&plan.backup.cluster, plan.newest_format());
    ensure!(
        newest.record_version <= CURRENT.record_version,
        "the backup has record format {}, and this build reads up to {}; restore it with {} or later",
        newest.record_version,
        CURRENT.record_version,
        newest.server_version
    );
    // The new cluster raises an older format itself, unless it is held.
    let release = if newest.record_version > PREVIOUS.record_version { CURRENT } else { PREVIOUS };
    if config.cluster.has_upgrade_hold && release != PREVIOUS {
        let previous = PREVIOUS.name;
        let _ = writeln!(
            std::io::stderr(),
            "warning: cluster.upgradeHold was set too late: {previous} cannot read this backup"
        );
    }
    // The directory keeps the ID, and the node would refuse it only after the whole restore.
    let (node_id, old_ids) = (config.cluster.node_id, &old.node_ids);
    ensure!(
        config.has_node_id() || old_ids.is_empty() || old_ids.contains(&node_id.into()),
        "cluster.nodeId (WK_CLUSTER_NODEID) is not set, but the backed-up cluster had the IDs \
         {old_ids:?}: set it to the ID that this node will start with (the default is {node_id})"
    );
    let old_group_count = old.raft_groups.saturating_sub(1);
    let layout = node::layout::settings(config).for_restore(old.slots, old_group_count);
    let dedupe_count = config.memory.dedupe_target * config.runtime.shards / DEDUPE_RECORD_SIZE;
    Ok(RestoreOptions {
        path: config.data_dir.clone(),
        node: NodeId(config.cluster.node_id.into()),
        layout,
        partitioning: node::partitioning(config, layout.group_count),
        old_group_count,
        entry_format: release.entry_format,
        time_ms: plan.time_ms.try_into().context("the backup has an invalid time")?,
        dedupe_count_max: dedupe_count as u64 / u64::from(layout.group_count),
        keeps_webhooks,
    })
}

/// The new content epoch. Clients may have seen seqs of an epoch that began after the restored time.
fn next_epoch(from: &Repository, plan: &Plan, seq_gap: u64) -> anyhow::Result<u64> {
    let backups = jindou_backup::list(from)?.backups;
    let epochs = backups.iter().map(|backup| backup.cluster.content_epoch);
    let old = epochs.fold(plan.backup.cluster.content_epoch, content_epoch::merge);
    let unix_ms = now_ms().max(plan.time_ms).cast_signed();
    let epoch = content_epoch::next_epoch_with_gap(old, unix_ms, seq_gap);
    ensure!(
        seq_gap == 0 || !content_epoch::is_exhausted(epoch),
        "channels cannot skip {seq_gap} more seqs: choose a lower --seq-gap. With 0, clients must \
         discard their cached messages"
    );
    Ok(epoch)
}

fn restore(
    from: &Repository,
    plan: &Plan,
    options: &RestoreOptions,
    args: &RestoreArgs,
) -> anyhow::Result<Report> {
    jindou_net::raise_open_files().context("failed to raise the open file limit")?;
    let epoch = next_epoch(from, plan, args.seq_gap)?;
    let mut sink = Restore::begin(options.clone())?;
    // First, so that a problem does not show only after hours.
    let erasure_search = find_later_erasures(from, plan, &mut sink, args)?;
    let read = jindou_backup::restore(from, plan, &mut sink, &ProgressPrinter::new("objects"))?;
    let (rows, mut regrouped) = sink.regroup()?;
    let raft = raft_state(options, &regrouped, epoch)?;
    regrouped.metadata.retain(|key, _| is_restored_key(key));
    let manager_token = args.drill.then(node::random::seed).transpose()?.map(node::token_from);
    if let Some(token) = &manager_token {
        regrouped.metadata.insert(MANAGER_TOKEN.to_owned(), token.clone().into());
    }
    regrouped.metadata.insert(LOGINS_UNPAUSED_KEY.to_owned(), vec![0].into());
    let pauses = pauses(&regrouped, args.drill);
    node::pauses::write(rows.dir(), &pauses).context("failed to write the list of pauses")?;
    rows.commit(regrouped.metadata, &raft)?;
    let later_erasures = regrouped.later_erasures.into_iter().map(|erasure| LaterErasure {
        uid: erasure.uid.to_string(),
        started_ms: erasure.started_ms.try_into().unwrap_or(0),
        keep_messages: erasure.keep_messages,
    });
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
        paused: pauses.into_iter().map(Pause::name).collect(),
        manager_token,
        later_erasures: later_erasures.collect(),
        erasure_search,
    })
}

fn find_later_erasures(
    from: &Repository,
    plan: &Plan,
    sink: &mut Restore,
    args: &RestoreArgs,
) -> anyhow::Result<Option<LaterReport>> {
    if args.keep_erased_users {
        return Ok(None);
    }
    let progress = ProgressPrinter::new("objects searched for later erasures");
    let search = sink.add_later_erasures(from, plan, &progress)?;
    if let Some(first) = search.problems.first().filter(|_| !args.allow_missing_erasures) {
        return Err(anyhow::Error::new(ProblemsFound).context(format!(
            "{} unreadable objects, such as {} ({}), may hide erasures after the restored point. \
             Replace them, or apply only the other erasures with --allow-missing-erasures",
            search.problems.len(),
            first.object.escape_debug(),
            first.reason
        )));
    }
    Ok(Some(search))
}

fn pauses(restored: &Regrouped, is_drill: bool) -> Vec<Pause> {
    let is_needed = |pause: &Pause| match pause {
        Pause::Clients => restored.running_erasure_count > 0,
        Pause::Retention => restored.has_channel_policy || has_cluster_policy(&restored.metadata),
        Pause::Integrations => is_drill,
        Pause::Logins => true,
        Pause::Writes | Pause::Conversion => false,
    };
    Pause::ALL.into_iter().filter(is_needed).collect()
}
