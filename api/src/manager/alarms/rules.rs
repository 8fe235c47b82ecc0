//! The conditions that raise alarms.

use jindou_core::{disk_space::DiskStatus, model::id::NodeId};

use self::Condition::{Cluster, Local, Peer, Unmeasured};
use crate::{
    cluster::stats::PeerStats,
    manager::backups::BackupView,
    metrics::samples::{BEHIND_ENTRIES, Reading},
    node::health::HealthError,
    pause::{Pause, Pauses},
    state::ApiState,
};

const DAY_S: i64 = 86_400;
const CERTIFICATE_NOTICE_S: i64 = 14 * DAY_S;
const BACKLOG_MS_MAX: u64 = 10_000;
const ARCHIVE_AGE_S_MAX: i64 = 60;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rule {
    pub(super) kind: &'static str,
    pub(super) is_critical: bool,
    /// How long the condition must last before the alarm is raised.
    pub(super) delay_s: u64,
    /// How long it must be absent before the alarm ends.
    pub(super) gap_s: u64,
}

const fn warning(kind: &'static str, delay_s: u64) -> Rule {
    Rule { kind, is_critical: false, delay_s, gap_s: 0 }
}

const fn critical(kind: &'static str, delay_s: u64) -> Rule {
    Rule { is_critical: true, ..warning(kind, delay_s) }
}

/// For an error counter, which stands still during a retry's backoff.
const fn recurring(kind: &'static str) -> Rule {
    Rule { gap_s: 90, ..warning(kind, 30) }
}

/// A rule whose condition holds for a node, or for the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Fault {
    pub(super) rule: Rule,
    pub(super) node: Option<NodeId>,
}

pub(super) enum Condition {
    Cluster(fn(&Input<'_>) -> bool),
    Local(fn(&Input<'_>) -> bool),
    Peer(fn(&PeerStats) -> bool),
    /// A local condition that needs no response from the shards.
    Unmeasured(fn(Option<HealthError>, Option<&Reading>) -> bool),
}

pub(super) const RULES: &[(Rule, Condition)] = &[
    // A peer that was never reached may still be starting.
    (
        critical("node_unreachable", 0),
        Peer(|p| p.down_ms.is_some_and(|ms| ms >= if p.was_up { 2_000 } else { 30_000 })),
    ),
    (critical("groups_unavailable", 8), Cluster(|i| i.reading.cluster.groups.leaderless > 0)),
    (
        warning("under_replicated", 30),
        Cluster(|i| !i.reading.cluster.groups.under_replicated.is_empty()),
    ),
    (warning("replication_lag", 30), Peer(|p| p.is_up && p.lag > Some(BEHIND_ENTRIES))),
    (critical("shard_unresponsive", 8), Unmeasured(|_, reading| reading.is_none())),
    (critical("disk_stalled", 0), Unmeasured(|error, _| error == Some(HealthError::DiskStalled))),
    (warning("disk_filling", 60), Local(is_disk_filling)),
    (critical("disk_reserve", 0), Local(|i| i.disk.is_low)),
    (critical("writes_blocked", 0), Cluster(|i| i.disk.rejects_writes)),
    (critical("data_corrupt", 0), Local(|i| i.reading.process.corrupt_files > 0)),
    (warning("certificate_expiry", 0), Local(is_certificate_expiring)),
    (warning("certificate_rejected", 30), Local(|i| i.reading.process.certificates.reload_failed)),
    (
        warning("delivery_backlog", 0),
        Local(|i| i.reading.shards.iter().any(|shard| shard.flow.backlog_age_ms > BACKLOG_MS_MAX)),
    ),
    (recurring("overloaded"), Local(|i| i.has_risen(|c| c.shed))),
    (recurring("client_api_failing"), Local(|i| i.has_risen(|c| c.client_api))),
    (recurring("webhook_failing"), Local(|i| i.has_risen(|c| c.webhooks))),
    (recurring("hook_failing"), Local(|i| i.has_risen(|c| c.hooks))),
    (recurring("datasource_failing"), Local(|i| i.has_risen(|c| c.datasource))),
    (warning("backup_failing", 0), Cluster(|i| !i.backups.error.is_empty())),
    (warning("backup_loss", 0), Cluster(is_backup_loss_recent)),
    (warning("backup_overdue", 60), Cluster(is_backup_overdue)),
    (warning("archive_lag", 60), Cluster(is_archive_lagging)),
    (warning("clients_paused", 0), Cluster(|i| i.pauses.contains(Pause::Clients))),
    (critical("logins_paused", 0), Cluster(|i| i.pauses.contains(Pause::Logins))),
    (warning("retention_paused", 0), Cluster(|i| i.pauses.contains(Pause::Retention))),
    (warning("integrations_paused", 0), Cluster(|i| i.pauses.contains(Pause::Integrations))),
    (warning("writes_paused", 0), Cluster(|i| i.pauses.contains(Pause::Writes))),
    (warning("conversion_unfinished", 0), Local(|i| i.pauses.contains(Pause::Conversion))),
    (warning("wukongim_files", 0), Local(|i| i.has_wukongim_files)),
];

/// Error counts since startup.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counters {
    shed: u64,
    client_api: u64,
    webhooks: u64,
    hooks: u64,
    datasource: u64,
}

impl Counters {
    pub(super) fn of(Reading { shards, process, client, .. }: &Reading) -> Self {
        Self {
            shed: shards.iter().map(|s| s.shed + s.flow.rejected_by_budget).sum(),
            client_api: client.unavailable,
            webhooks: process.webhooks.failures,
            hooks: shards.iter().map(|s| s.hooks.unknown_passed + s.hooks.unknown_rejected).sum(),
            datasource: process.datasource_failures,
        }
    }
}

pub(super) struct Input<'a> {
    now_s: i64,
    reading: &'a Reading,
    /// The counts at the previous reading.
    before: Counters,
    disk: DiskStatus,
    full_in_s: Option<i64>,
    backups: BackupView,
    pauses: &'a Pauses,
    has_wukongim_files: bool,
}

impl Input<'_> {
    fn has_risen(&self, count: fn(Counters) -> u64) -> bool {
        count(Counters::of(self.reading)) > count(self.before)
    }

    /// The seconds since a Unix time; `None` for 0, which means no such time.
    fn age_s(&self, time_s: impl TryInto<i64>) -> Option<i64> {
        time_s.try_into().ok().filter(|time_s| *time_s > 0).map(|time_s| self.now_s - time_s)
    }
}

fn is_disk_filling(input: &Input<'_>) -> bool {
    let process = &input.reading.process;
    process.volume_free < process.volume_size / 10 || input.full_in_s.is_some_and(|s| s < DAY_S)
}

fn is_certificate_expiring(input: &Input<'_>) -> bool {
    let stats = input.reading.process.certificates;
    [stats.client_expiry, stats.cluster_expiry, stats.cluster_ca_expiry]
        .into_iter()
        .any(|expiry| input.age_s(expiry) > Some(-CERTIFICATE_NOTICE_S))
}

fn is_backup_loss_recent(input: &Input<'_>) -> bool {
    input.age_s(input.backups.loss_found_ms / 1000).is_some_and(|age_s| age_s < DAY_S)
}

/// While nothing is restorable, the age counts from this node's start.
fn is_backup_overdue(input: &Input<'_>) -> bool {
    let uptime_s = input.age_s(input.reading.process.started_ms / 1000);
    let age_s = input.age_s(input.backups.restorable_ms / 1000).or(uptime_s);
    let limit_s = input.backups.interval_s.saturating_mul(2).cast_signed();
    limit_s > 0 && age_s > Some(limit_s)
}

fn is_archive_lagging(input: &Input<'_>) -> bool {
    input.backups.archive_on
        && input.age_s(input.backups.restorable_ms / 1000) > Some(ARCHIVE_AGE_S_MAX)
}

/// The faults that this node observes now.
pub(super) fn faults(api: &ApiState, reading: Option<&Reading>, before: Counters) -> Vec<Fault> {
    let now_s = api.node.now().unix_ms.div_euclid(1000);
    let input = reading.map(|reading| Input {
        now_s,
        reading,
        before,
        disk: reading.shards.first().map(|shard| shard.disk).unwrap_or_default(),
        full_in_s: api.settings.samples.full_in_s(now_s),
        backups: api.settings.backups.view(),
        has_wukongim_files: api
            .settings
            .has_wukongim_files
            .load(std::sync::atomic::Ordering::Relaxed),
        pauses: &api.settings.pauses,
    });
    let (own, health) = (Some(api.settings.node), api.node.health().error);
    let mut faults = Vec::new();
    for (rule, condition) in RULES {
        let fault = |node| Fault { rule: *rule, node };
        match (condition, &input) {
            (Unmeasured(holds), _) if holds(health, reading) => faults.push(fault(own)),
            (Local(holds), Some(input)) if holds(input) => faults.push(fault(own)),
            (Cluster(holds), Some(input)) if holds(input) => faults.push(fault(None)),
            (Peer(holds), Some(input)) => {
                let peers = input.reading.cluster.peers.iter().filter(|p| !p.is_healed && holds(p));
                faults.extend(peers.map(|peer| fault(Some(peer.node))));
            }
            _ => {}
        }
    }
    faults
}
