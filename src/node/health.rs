//! Node health for /health and /readyz, shared by all shards: Raft group availability, peer
//! reachability and fatal errors.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError, RwLock,
        atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering},
    },
    time::Instant,
};

use jindou_api::{CertificateStats, Check, Health, HealthError, Pause, Pauses};
use jindou_core::{
    model::id::{NodeId, RaftGroupId},
    release::PREVIOUS,
    shard::METADATA_GROUP,
};
use jindou_integrations::webhook;

use super::disk_space::DiskSpace;
use crate::systemd;

/// How long a Raft group may be leaderless before this node is unhealthy. An election is normal; a
/// longer gap means that the node is isolated (docs/operate/health.md).
const GRACE_MS: u64 = 3_000;
/// The groups are polled every few seconds. An older result means that a shard of this node is stuck.
const POLL_AGE_MAX_MS: u64 = 8_000;
/// The Raft group has never been available.
const NEVER: u64 = 0;
/// The Raft group is served locally or has a reachable leader.
const NOW: u64 = u64::MAX;

/// The state of this node.
#[derive(Debug)]
pub(super) struct NodeHealth {
    /// Per Raft group, the metadata group last: [`NOW`], [`NEVER`], or when its leader was lost, in
    /// ms since `origin`.
    raft_groups: Box<[AtomicU64]>,
    /// The leaders that are on other nodes.
    leaders: Mutex<BTreeMap<RaftGroupId, NodeId>>,
    /// The last known leader of each Raft group.
    last_leaders: Mutex<BTreeMap<RaftGroupId, NodeId>>,
    /// The number of observed leader changes.
    leader_changes: AtomicU64,
    /// Other nodes whose links are up.
    reachable: Mutex<BTreeSet<NodeId>>,
    /// Groups that the last poll found unavailable, and since when; [`NEVER`] until a poll has found them available.
    unavailable: Mutex<BTreeMap<RaftGroupId, u64>>,
    polled_ms: AtomicU64,
    disk_stalled: AtomicBool,
    pub(super) certificates: Mutex<CertificateStats>,
    origin: Instant,
    draining: AtomicBool,
    /// The condition that startup is waiting for.
    waiting: RwLock<Option<String>>,
    /// The nodes needed before writes can resume, and since when, in ms since `origin`.
    missing: RwLock<Option<(String, u64)>>,
    /// The cluster's entry format; 0 until it is known.
    format: AtomicU8,
    /// Rejections from peers of another cluster or an incompatible release, which may explain a missing node.
    foreign_peers: Mutex<BTreeMap<NodeId, String>>,
    /// The first fatal storage or shard error; never cleared.
    fatal_error: OnceLock<String>,
    /// Bytes of the data directory, as last counted.
    pub(super) disk_size: AtomicU64,
    /// Total and free bytes of its file system.
    pub(super) volume_size: AtomicU64,
    pub(super) volume_free: AtomicU64,
    pub(super) disk_space: DiskSpace,
    pub(super) pauses: Arc<Pauses>,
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
            raft_groups: (0..=raft_group_count).map(|_| AtomicU64::new(NEVER)).collect(),
            leaders: Mutex::default(),
            last_leaders: Mutex::default(),
            leader_changes: AtomicU64::new(0),
            reachable: Mutex::default(),
            unavailable: Mutex::new(
                (0..raft_group_count)
                    .map(RaftGroupId)
                    .chain([METADATA_GROUP])
                    .map(|raft_group| (raft_group, NEVER))
                    .collect(),
            ),
            polled_ms: AtomicU64::new(0),
            disk_stalled: AtomicBool::new(false),
            certificates: Mutex::default(),
            origin: Instant::now(),
            draining: AtomicBool::new(false),
            waiting: RwLock::default(),
            missing: RwLock::default(),
            format: AtomicU8::new(0),
            foreign_peers: Mutex::default(),
            fatal_error: OnceLock::new(),
            disk_size: AtomicU64::new(0),
            volume_size: AtomicU64::new(0),
            volume_free: AtomicU64::new(0),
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

    fn now_ms(&self) -> u64 {
        u64::try_from(self.origin.elapsed().as_millis()).unwrap_or(NOW - 1).max(NEVER + 1)
    }

    /// Records a Raft group's leader: the remote node `elsewhere`, or else whether this node
    /// `serves` the group.
    pub(super) fn set_leader(
        &self,
        raft_group: RaftGroupId,
        elsewhere: Option<NodeId>,
        serves: bool,
    ) {
        let mut leaders = lock(&self.leaders);
        match elsewhere {
            Some(node) => {
                leaders.insert(raft_group, node);
                self.set_served(raft_group, lock(&self.reachable).contains(&node));
            }
            None => {
                leaders.remove(&raft_group);
                self.set_served(raft_group, serves);
            }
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

    /// Records that a peer belongs to another cluster or runs an incompatible release.
    pub(super) fn record_foreign_peer(&self, node: NodeId, text: String) {
        lock(&self.foreign_peers).insert(node, text);
    }

    /// Updates a peer's reachability.
    pub(super) fn set_reachable(&self, node: NodeId, reachable: bool) {
        if reachable {
            lock(&self.foreign_peers).remove(&node);
        }
        let leaders = lock(&self.leaders);
        let mut nodes = lock(&self.reachable);
        let changed = if reachable { nodes.insert(node) } else { nodes.remove(&node) };
        if changed {
            for (raft_group, _) in leaders.iter().filter(|(_, leader)| **leader == node) {
                self.set_served(*raft_group, reachable);
            }
        }
    }

    fn set_served(&self, raft_group: RaftGroupId, served: bool) {
        let state = match raft_group {
            METADATA_GROUP => self.raft_groups.last(),
            RaftGroupId(raft_group) => self.raft_groups.get(usize::from(raft_group)),
        };
        let Some(state) = state else { return };
        if served {
            state.store(NOW, Ordering::Release);
        } else {
            // Keep the time of the first loss; a group that was never available stays `NEVER`.
            let lost_at = self.now_ms();
            let _ = state.compare_exchange(NOW, lost_at, Ordering::AcqRel, Ordering::Relaxed);
        }
    }

    /// Records a poll of all leaders: these groups have none with a quorum, or make no progress.
    pub(super) fn set_unavailable(&self, raft_groups: &[RaftGroupId]) {
        let now_ms = self.now_ms();
        let mut known = lock(&self.unavailable);
        let previous_ms = self.polled_ms.swap(now_ms, Ordering::Relaxed);
        *known = raft_groups
            .iter()
            .map(|raft_group| (*raft_group, known.get(raft_group).copied().unwrap_or(now_ms)))
            .collect();
        let is_due = |since_ms: u64| {
            since_ms != NEVER && (previous_ms..now_ms).contains(&(since_ms + GRACE_MS))
        };
        let groups: Vec<String> = known
            .iter()
            .filter(|(_, since_ms)| is_due(**since_ms))
            .map(|(raft_group, _)| match *raft_group {
                METADATA_GROUP => "metadata".to_owned(),
                other => other.0.to_string(),
            })
            .collect();
        if !groups.is_empty() {
            tracing::error!(
                groups = groups.join(","),
                "Raft groups unavailable: no leader with a quorum, or no progress"
            );
        }
    }

    /// Groups that polls have found unavailable for longer than an election takes.
    fn unavailable(&self) -> BTreeSet<RaftGroupId> {
        let known = lock(&self.unavailable);
        let polled_ms = self.polled_ms.load(Ordering::Relaxed);
        let overdue = known
            .iter()
            .filter(|(_, since_ms)| **since_ms == NEVER || polled_ms > **since_ms + GRACE_MS);
        overdue.map(|(raft_group, _)| *raft_group).collect()
    }

    /// Each group with [`NOW`], [`NEVER`], or the time when its leader was lost. An unavailable one counts as [`NEVER`].
    fn groups(&self) -> impl Iterator<Item = (RaftGroupId, u64)> {
        let unavailable = self.unavailable();
        let ids = (0..).map(RaftGroupId).take(self.raft_groups.len() - 1).chain([METADATA_GROUP]);
        ids.zip(&self.raft_groups).map(move |(raft_group, state)| {
            (
                raft_group,
                if unavailable.contains(&raft_group) {
                    NEVER
                } else {
                    state.load(Ordering::Acquire)
                },
            )
        })
    }

    /// The groups that this node cannot use now.
    pub(super) fn unserved(&self) -> BTreeSet<RaftGroupId> {
        self.groups().filter(|(_, state)| *state != NOW).map(|(raft_group, _)| raft_group).collect()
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
    pub(super) fn is_draining(&self) -> bool {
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
        match (text, missing.as_mut()) {
            (None, None) => {}
            (None, Some(_)) => {
                tracing::info!("quorum restored; accepting writes");
                *missing = None;
            }
            (Some(text), Some((known, _))) if *known == text => {}
            (Some(text), known) => {
                tracing::warn!(reason = %text, "quorum unavailable");
                let since_ms = known.map_or_else(|| self.now_ms(), |(_, since_ms)| *since_ms);
                *missing = Some((text, since_ms));
            }
        }
    }

    /// Records the cluster's entry format, which never decreases.
    pub(super) fn set_format(&self, format: u8) {
        self.format.fetch_max(format, Ordering::Relaxed);
    }

    /// Why shards hold all writes, if they do: they write no format older than the previous release's.
    fn suspension(&self) -> Option<String> {
        let is_old = (1..PREVIOUS.entry_format).contains(&self.format.load(Ordering::Relaxed));
        is_old.then(|| "writes are suspended until every member has been upgraded".to_owned())
    }

    /// Records a fatal error.
    pub(super) fn set_fatal_error(&self, text: String) {
        // Keep the first error; later ones are consequences.
        let _ = self.fatal_error.set(text);
    }

    /// The fatal error, if any.
    pub(super) fn fatal_error(&self) -> Option<&str> {
        self.fatal_error.get().map(String::as_str)
    }

    /// Whether every Raft group is available and the node is neither draining nor failed.
    pub(super) fn is_ready(&self) -> bool {
        self.raft_groups.iter().all(|raft_group| raft_group.load(Ordering::Acquire) == NOW)
            && !self.is_draining()
            && self.fatal_error().is_none()
    }

    pub(super) fn report(&self) -> Health {
        let now_ms = self.now_ms();
        let (mut served, mut lost) = (0, 0);
        for (_, state) in self.groups() {
            match state {
                NOW => served += 1,
                NEVER => lost += 1,
                since => lost += usize::from(now_ms.saturating_sub(since) > GRACE_MS),
            }
        }
        let missing = self.missing.read().unwrap_or_else(PoisonError::into_inner).clone();
        let missing = missing.filter(|(_, since_ms)| now_ms.saturating_sub(*since_ms) > GRACE_MS);
        let missing = missing.map(|(text, _)| {
            let foreign_peers = lock(&self.foreign_peers);
            let reason = foreign_peers
                .iter()
                .map(|(node, reason)| format!(". Node {} reports: {reason}", node.0));
            text + &reason.collect::<String>()
        });
        let is_stuck = now_ms > self.polled_ms.load(Ordering::Relaxed) + POLL_AGE_MAX_MS;
        let missing = missing
            .or_else(|| self.suspension())
            .or_else(|| {
                self.pauses.contains(Pause::Clients).then(|| Pause::Clients.advice().into())
            })
            .or_else(|| is_stuck.then(|| "a shard of this node is not responding".to_owned()));
        let groups = self.raft_groups.len();
        let error = match self.fatal_error() {
            Some(_) => Some(HealthError::Storage),
            None if self.is_disk_stalled() => Some(HealthError::DiskStalled),
            None if self.is_draining() => Some(HealthError::Draining),
            None if lost == groups => Some(HealthError::NoSlots),
            None if lost > 0 || missing.is_some() => Some(HealthError::NotReady),
            None => None,
        };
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
        let waiting = self.waiting.read().unwrap_or_else(PoisonError::into_inner).clone();
        let waiting = waiting.or(missing);
        if let Some(text) = &waiting {
            checks.push(Check { name: "cluster", ok: false, detail: text.clone() });
        }
        Health { error, waiting, checks }
    }
}

/// Ignores poisoning: no update here can panic midway.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn polled(raft_group_count: u16) -> NodeHealth {
        let health = NodeHealth::new(raft_group_count, true, 0);
        health.set_unavailable(&[]);
        health
    }

    #[test]
    fn stored_leader_needs_confirmation() {
        let health = NodeHealth::new(0, true, 0);
        health.set_leader(METADATA_GROUP, Some(NodeId(2)), false);
        assert!(!health.is_ready());
        health.set_reachable(NodeId(2), true);
        health.set_unavailable(&[METADATA_GROUP]);
        assert_eq!(health.report().error, Some(HealthError::NoSlots));
        health.set_unavailable(&[]);
        assert_eq!(health.report().error, None);
    }

    #[test]
    fn stuck_group_or_shard_is_unhealthy() {
        let mut health = polled(1);
        health.set_leader(RaftGroupId(0), None, true);
        health.set_leader(METADATA_GROUP, None, true);
        health.set_unavailable(&[RaftGroupId(0)]);
        assert_eq!(health.report().error, None);
        health.origin -= std::time::Duration::from_millis(GRACE_MS + 10);
        health.set_unavailable(&[RaftGroupId(0)]);
        assert_eq!(
            (health.report().error, health.unserved()),
            (Some(HealthError::NotReady), [RaftGroupId(0)].into())
        );
        health.set_unavailable(&[]);
        assert_eq!(health.report().error, None);
        health.origin -= std::time::Duration::from_millis(POLL_AGE_MAX_MS + 10);
        assert_eq!(health.report().error, Some(HealthError::NotReady));
    }

    #[test]
    fn unhealthy_until_ready_and_after_fatal_error() {
        let health = polled(2);
        assert_eq!(health.report().error, Some(HealthError::NoSlots));
        health.set_served(RaftGroupId(0), true);
        assert_eq!(health.report().error, Some(HealthError::NotReady));
        assert!(!health.is_ready());
        health.set_served(RaftGroupId(1), true);
        health.set_served(METADATA_GROUP, true);
        assert_eq!(health.report().error, None);
        assert!(health.is_ready());
        health.set_draining();
        assert!(!health.is_ready());
        assert_eq!(health.report().error, Some(HealthError::Draining));
        health.set_fatal_error("disk".into());
        health.set_fatal_error("secondary error".into());
        assert_eq!(health.report().error, Some(HealthError::Storage));
        assert_eq!(health.fatal_error(), Some("disk"));
    }

    #[test]
    fn leader_loss_has_grace_period() {
        let mut health = polled(1);
        health.set_served(RaftGroupId(0), true);
        health.set_served(METADATA_GROUP, true);
        health.set_served(RaftGroupId(0), false);
        assert_eq!(health.report().error, None);
        assert!(!health.is_ready());
        let ago = std::time::Duration::from_millis(GRACE_MS + 10);
        health.origin -= ago;
        health.set_served(RaftGroupId(0), false);
        assert_eq!(health.report().error, Some(HealthError::NotReady));
        health.set_served(RaftGroupId(0), true);
        assert_eq!(health.report().error, None);
    }

    #[test]
    fn remote_leader_must_be_reachable() {
        let health = polled(1);
        health.set_leader(METADATA_GROUP, None, true);
        health.set_reachable(NodeId(2), false);
        health.set_leader(RaftGroupId(0), Some(NodeId(2)), false);
        assert!(!health.is_ready());
        health.set_reachable(NodeId(2), true);
        assert!(health.is_ready());
        health.set_reachable(NodeId(2), false);
        assert!(!health.is_ready());
        health.set_reachable(NodeId(3), true);
        health.set_leader(RaftGroupId(0), Some(NodeId(3)), false);
        assert!(health.is_ready());
    }

    #[test]
    fn first_leader_is_not_a_change() {
        let health = polled(2);
        for (raft_group, leader) in [(0, 1), (1, 2), (0, 1), (0, 3), (1, 2), (0, 1)] {
            health.count_leader_change(RaftGroupId(raft_group), NodeId(leader));
        }
        assert_eq!(health.leader_changes(), 2);
    }

    #[test]
    fn quorum_loss_reports_missing_nodes() {
        let mut health = polled(1);
        health.set_leader(RaftGroupId(0), None, true);
        health.set_leader(METADATA_GROUP, None, true);
        health.set_missing(Some("until node 2 is back".into()));
        health.record_foreign_peer(NodeId(2), "another cluster".into());
        assert_eq!(health.report().error, None, "still within the grace period");
        health.origin -= std::time::Duration::from_millis(GRACE_MS + 10);
        let report = health.report();
        assert_eq!(report.error, Some(HealthError::NotReady));
        assert_eq!(
            report.waiting.as_deref(),
            Some("until node 2 is back. Node 2 reports: another cluster")
        );
        health.set_missing(None);
        assert_eq!(health.report().error, None);
    }

    #[test]
    fn g20_unhealthy_while_an_old_format_suspends_writes() {
        let health = polled(0);
        health.set_leader(METADATA_GROUP, None, true);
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
        let health = polled(1);
        health.set_waiting(Some("waiting for node 2".into()));
        let is_reported =
            |health: &NodeHealth| health.report().waiting.as_deref() == Some("waiting for node 2");
        assert!(is_reported(&health));
        health.set_waiting(None);
        assert!(!is_reported(&health));
    }
}
