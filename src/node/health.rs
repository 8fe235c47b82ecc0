//! The state behind /health, /readyz and the process metrics, shared by all threads. It collects
//! the inputs of the verdict, which `jindou_cluster::control::health` makes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError, RwLock,
        atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering},
    },
    time::Instant,
};

use jindou_api::{CertificateStats, Check, Health, HealthError, Pauses};
use jindou_cluster::control::health::{Availability, Conditions, Fault, LatestRound, Verdict};
use jindou_core::model::id::{NodeId, RaftGroupId};
use jindou_integrations::webhook;

use super::disk_space::DiskSpace;
use crate::systemd;

/// The state of this node.
#[derive(Debug)]
pub(crate) struct NodeHealth {
    /// The number of Raft groups, including the metadata group.
    raft_group_count: usize,
    /// The origin of the times in `probes`.
    started: Instant,
    probes: Mutex<LatestRound>,
    /// The last known leader of each Raft group.
    last_leaders: Mutex<BTreeMap<RaftGroupId, NodeId>>,
    /// The number of observed leader changes.
    leader_changes: AtomicU64,
    disk_stalled: AtomicBool,
    pub(super) certificates: Mutex<CertificateStats>,
    draining: AtomicBool,
    /// The condition that startup is waiting for.
    waiting: RwLock<Option<String>>,
    /// The nodes needed before writes can resume.
    missing: RwLock<Option<String>>,
    /// The cluster's entry format; 0 until it is known.
    format: AtomicU8,
    /// The first fatal storage or shard error; never cleared.
    fatal_error: OnceLock<String>,
    /// Bytes of the data directory, as last counted.
    pub(super) disk_size: AtomicU64,
    /// Total and free bytes of its file system.
    pub(super) volume_size: AtomicU64,
    pub(super) volume_free: AtomicU64,
    group_sizes: Mutex<BTreeMap<u16, u64>>,
    pub(crate) disk_space: DiskSpace,
    pub(crate) pauses: Arc<Pauses>,
    /// The last count of open files, for kernels that do not report it.
    pub(super) open_files: AtomicU64,
    pub(super) webhooks: Arc<webhook::WebhookCounters>,
    pub(super) plugins: Arc<jindou_plugins::PluginCounters>,
    /// Hook requests that returned no verdict.
    pub(super) hook_failures: Arc<AtomicU64>,
    /// Failed datasource requests.
    pub(super) datasource_failures: Arc<AtomicU64>,
    pub(super) io_uring: bool,
    pub(super) started_ms: i64,
}

impl NodeHealth {
    pub(super) fn new(raft_group_count: u16, io_uring: bool, started_ms: i64) -> Self {
        Self {
            raft_group_count: usize::from(raft_group_count) + 1,
            started: Instant::now(),
            probes: Mutex::new(LatestRound::at_startup(raft_group_count)),
            last_leaders: Mutex::default(),
            leader_changes: AtomicU64::new(0),
            disk_stalled: AtomicBool::new(false),
            certificates: Mutex::default(),
            draining: AtomicBool::new(false),
            waiting: RwLock::default(),
            missing: RwLock::default(),
            format: AtomicU8::new(0),
            fatal_error: OnceLock::new(),
            disk_size: AtomicU64::new(0),
            volume_size: AtomicU64::new(0),
            volume_free: AtomicU64::new(0),
            group_sizes: Mutex::default(),
            disk_space: DiskSpace::new(),
            pauses: Arc::default(),
            open_files: AtomicU64::new(0),
            webhooks: Arc::default(),
            plugins: Arc::default(),
            hook_failures: Arc::default(),
            datasource_failures: Arc::default(),
            io_uring,
            started_ms,
        }
    }

    /// Records a leader and counts a change if it differs from the previous one.
    pub(super) fn count_leader_change(&self, raft_group: RaftGroupId, leader: NodeId) {
        let before = lock(&self.last_leaders).insert(raft_group, leader);
        if before.is_some_and(|before| before != leader) {
            self.leader_changes.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// The number of observed leader changes.
    pub(super) fn leader_changes(&self) -> u64 {
        self.leader_changes.load(Ordering::Relaxed)
    }

    /// Records a round of probes.
    pub(super) fn set_availability(&self, new: &Availability) {
        lock(&self.probes).record(new, self.started.elapsed());
    }

    /// The bytes on disk by Raft group, as last measured.
    pub(super) fn group_sizes(&self) -> MutexGuard<'_, BTreeMap<u16, u64>> {
        lock(&self.group_sizes)
    }

    /// The groups that this node cannot use.
    pub(super) fn unserved(&self) -> BTreeSet<RaftGroupId> {
        lock(&self.probes).unavailable().clone()
    }

    /// Whether this node has been ready since it started.
    pub(super) fn has_served(&self) -> bool {
        lock(&self.probes).has_been_ready() && !self.conditions().is_stopping()
    }

    /// Whether recent probes have found a Raft group available.
    pub(super) fn serves(&self, raft_group: RaftGroupId) -> bool {
        lock(&self.probes).serves(raft_group, self.started.elapsed())
            && !self.conditions().is_stopping()
    }

    /// Whether this node takes no traffic, whatever groups it can use.
    pub(super) fn is_withdrawn(&self) -> bool {
        self.conditions().is_withdrawn()
    }

    fn conditions(&self) -> Conditions {
        Conditions {
            has_failed: self.fatal_error().is_some(),
            is_disk_stalled: self.is_disk_stalled(),
            is_draining: self.is_draining(),
            format: self.format.load(Ordering::Relaxed),
            pause: self.pauses.suspension(),
        }
    }

    /// Returns the previous value.
    pub(super) fn set_disk_stalled(&self, is_stalled: bool) -> bool {
        self.disk_stalled.swap(is_stalled, Ordering::Relaxed)
    }

    pub(super) fn is_disk_stalled(&self) -> bool {
        self.disk_stalled.load(Ordering::Relaxed)
    }

    /// Marks the node as shutting down.
    pub(super) fn set_draining(&self) {
        self.draining.store(true, Ordering::Release);
    }

    /// Whether the node is shutting down.
    pub(crate) fn is_draining(&self) -> bool {
        self.draining.load(Ordering::Acquire)
    }

    /// Sets or clears the condition that startup is waiting for, logging each new one.
    pub(super) fn set_waiting(&self, text: Option<String>) {
        let mut waiting = self.waiting.write().unwrap_or_else(PoisonError::into_inner);
        if let Some(text) = text.as_ref().filter(|text| waiting.as_ref() != Some(text)) {
            tracing::warn!(reason = %text, "node not ready");
            systemd::notify("", text);
        }
        *waiting = text;
    }

    /// Sets or clears the description of the nodes needed for writes, logging changes.
    pub(super) fn set_missing(&self, text: Option<String>) {
        let mut missing = self.missing.write().unwrap_or_else(PoisonError::into_inner);
        match &text {
            _ if text == *missing => {}
            Some(text) => tracing::warn!(reason = %text, "quorum unavailable"),
            None => tracing::info!("quorum restored; accepting writes"),
        }
        *missing = text;
    }

    /// Records the cluster's entry format, which never decreases.
    pub(super) fn set_format(&self, format: u8) {
        self.format.fetch_max(format, Ordering::Relaxed);
    }

    /// Records a fatal error.
    pub(super) fn set_fatal_error(&self, text: String) {
        // Keep the first error; later ones are consequences.
        let _ = self.fatal_error.set(text);
    }

    /// The fatal error, if any.
    pub(crate) fn fatal_error(&self) -> Option<&str> {
        self.fatal_error.get().map(String::as_str)
    }

    /// The nodes needed for a quorum, with the rejections that may explain their absence.
    fn missing(&self) -> Option<String> {
        self.missing.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(super) fn report(&self) -> Health {
        let probes = lock(&self.probes).clone();
        let Verdict { fault, obstacle } = probes.verdict(self.conditions(), self.started.elapsed());
        let unavailable = Vec::from_iter(probes.unavailable().iter().copied());
        let groups = self.raft_group_count;
        let served = groups.saturating_sub(unavailable.len());
        let storage =
            self.fatal_error().or(self.is_disk_stalled().then_some("writes are not completing"));
        let mut checks = vec![
            Check {
                name: "slots",
                ok: served == groups,
                detail: format!("{served} of {groups} groups have a reachable leader"),
            },
            Check {
                name: "storage",
                ok: storage.is_none(),
                detail: storage.unwrap_or("no error").to_owned(),
            },
            self.disk_space.check(),
        ];
        // A bad plugin is usually on every node, so it must not make them unready.
        let detail = self.plugins.problems().join("; ");
        checks.extend((!detail.is_empty()).then_some(Check { name: "plugins", ok: false, detail }));
        let waiting = self.waiting.read().unwrap_or_else(PoisonError::into_inner).clone();
        let waiting = waiting.or(obstacle).or_else(|| self.missing());
        if let Some(text) = &waiting {
            checks.push(Check { name: "cluster", ok: false, detail: text.clone() });
        }
        Health { error: fault.map(to_health_error), waiting, unavailable, checks }
    }
}

fn to_health_error(fault: Fault) -> HealthError {
    match fault {
        Fault::Failed => HealthError::Storage,
        Fault::DiskStalled => HealthError::DiskStalled,
        Fault::Draining => HealthError::Draining,
        Fault::ServesNothing => HealthError::NoSlots,
        Fault::NotReady => HealthError::NotReady,
    }
}

/// Ignores poisoning: no update here can panic midway.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use jindou_cluster::control::health::Readiness;
    use jindou_core::release::PREVIOUS;

    use super::*;

    fn probed(readiness: Readiness, unavailable: &[RaftGroupId]) -> NodeHealth {
        let (health, unavailable) = (NodeHealth::new(2, true, 0), unavailable.iter().copied());
        health.set_availability(&Availability { readiness, unavailable: unavailable.collect() });
        health
    }

    fn ready() -> NodeHealth {
        probed(Readiness::Ready, &[])
    }

    #[test]
    fn partial_outage_is_reported_without_failing() {
        let health = probed(Readiness::Ready, &[RaftGroupId(1)]);
        health.set_missing(Some("until node 2 is back".into()));
        let report = health.report();
        assert_eq!((report.error, report.unavailable), (None, vec![RaftGroupId(1)]));
        assert_eq!(report.waiting.as_deref(), Some("until node 2 is back"));
        assert!(
            health.has_served() && health.serves(RaftGroupId(0)) && !health.serves(RaftGroupId(1))
        );
    }

    #[test]
    fn faults_of_a_starting_node_have_v2_errors() {
        assert_eq!(NodeHealth::new(2, true, 0).report().error, Some(HealthError::NoSlots));
        let health = probed(Readiness::Starting, &[RaftGroupId(1)]);
        assert_eq!(health.report().error, Some(HealthError::NotReady));
        assert!(!health.has_served());
    }

    #[test]
    fn unhealthy_while_draining_and_after_fatal_error() {
        let health = ready();
        assert!(health.serves(RaftGroupId(0)) && !health.is_withdrawn());
        health.set_draining();
        assert!(!health.serves(RaftGroupId(0)) && health.is_withdrawn());
        assert_eq!(health.report().error, Some(HealthError::Draining));
        health.set_fatal_error("disk".into());
        health.set_fatal_error("secondary error".into());
        assert_eq!(health.report().error, Some(HealthError::Storage));
        assert_eq!(health.fatal_error(), Some("disk"));
    }

    #[test]
    fn first_leader_is_not_a_change() {
        let health = ready();
        for (raft_group, leader) in [(0, 1), (1, 2), (0, 1), (0, 3), (1, 2), (0, 1)] {
            health.count_leader_change(RaftGroupId(raft_group), NodeId(leader));
        }
        assert_eq!(health.leader_changes(), 2);
    }

    #[test]
    fn g20_unhealthy_while_an_old_format_suspends_writes() {
        let health = ready();
        health.set_format(PREVIOUS.entry_format - 1);
        let report = health.report();
        assert_eq!(report.error, Some(HealthError::NotReady));
        assert!(report.waiting.is_some_and(|text| text.starts_with("writes are suspended")));
        for format in [PREVIOUS.entry_format, 1] {
            health.set_format(format);
            assert_eq!(health.report().error, None);
        }
    }

    #[test]
    fn report_includes_waiting_reason() {
        let health = ready();
        health.set_waiting(Some("waiting for node 2".into()));
        let is_reported =
            |health: &NodeHealth| health.report().waiting.as_deref() == Some("waiting for node 2");
        assert!(is_reported(&health));
        health.set_waiting(None);
        assert!(!is_reported(&health));
    }
}
