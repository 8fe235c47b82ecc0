//! Node health for /health and /readyz, shared by all shards: Raft group availability, peer
//! reachability and fatal errors.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError, RwLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Instant,
};

use jindou_api::{Check, Fault, Health};
use jindou_core::{
    id::{NodeId, SlotId},
    shard::CLUSTER_SLOT,
};

use super::{disk_space::DiskSpace, webhook};
use crate::{plugins, systemd};

/// How long a Raft group may be leaderless before this node is unhealthy. An election is normal; a
/// longer gap means that the node is isolated (docs/health.md).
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
    slots: Box<[AtomicU64]>,
    /// The leaders that are on other nodes.
    leaders: Mutex<BTreeMap<SlotId, NodeId>>,
    /// The last known leader of each Raft group.
    last_leaders: Mutex<BTreeMap<SlotId, NodeId>>,
    /// The number of observed leader changes.
    leader_changes: AtomicU64,
    /// Other nodes whose links are up.
    reached: Mutex<BTreeSet<NodeId>>,
    /// Groups that the last poll found unavailable, and since when; [`NEVER`] until a poll has found them available.
    unavailable: Mutex<BTreeMap<SlotId, u64>>,
    polled_ms: AtomicU64,
    disk_stalled: AtomicBool,
    origin: Instant,
    draining: AtomicBool,
    /// The condition that startup is waiting for.
    waiting: RwLock<Option<String>>,
    /// The nodes needed before writes can resume, and since when, in ms since `origin`.
    missing: RwLock<Option<(String, u64)>>,
    /// Rejections from peers that belong to another cluster, which may explain a missing node.
    strangers: Mutex<BTreeMap<NodeId, String>>,
    /// The first fatal storage or shard error; never cleared.
    fault: OnceLock<String>,
    /// Bytes of the data directory, as last counted.
    pub(super) disk_size: AtomicU64,
    /// Total and free bytes of its file system.
    pub(super) volume_size: AtomicU64,
    pub(super) volume_free: AtomicU64,
    pub(super) disk_space: DiskSpace,
    /// The last count of open files, for kernels that do not report it.
    pub(super) open_files: AtomicU64,
    pub(super) webhooks: webhook::Figures,
    pub(super) plugins: Arc<plugins::Figures>,
    /// Hook requests that returned no verdict.
    pub(super) hook_failures: Arc<AtomicU64>,
    /// Failed datasource requests.
    pub(super) datasource_failures: AtomicU64,
    pub(super) io_uring: bool,
    pub(super) started_ms: i64,
}

impl NodeHealth {
    pub(super) fn new(slot_count: u16, io_uring: bool, started_ms: i64) -> Self {
        Self {
            slots: (0..=slot_count).map(|_| AtomicU64::new(NEVER)).collect(),
            leaders: Mutex::default(),
            last_leaders: Mutex::default(),
            leader_changes: AtomicU64::new(0),
            reached: Mutex::default(),
            unavailable: Mutex::new(
                (0..slot_count)
                    .map(SlotId)
                    .chain([CLUSTER_SLOT])
                    .map(|slot| (slot, NEVER))
                    .collect(),
            ),
            polled_ms: AtomicU64::new(0),
            disk_stalled: AtomicBool::new(false),
            origin: Instant::now(),
            draining: AtomicBool::new(false),
            waiting: RwLock::default(),
            missing: RwLock::default(),
            strangers: Mutex::default(),
            fault: OnceLock::new(),
            disk_size: AtomicU64::new(0),
            volume_size: AtomicU64::new(0),
            volume_free: AtomicU64::new(0),
            disk_space: DiskSpace::new(),
            open_files: AtomicU64::new(0),
            webhooks: webhook::Figures::default(),
            plugins: Arc::default(),
            hook_failures: Arc::default(),
            datasource_failures: AtomicU64::new(0),
            io_uring,
            started_ms,
        }
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.origin.elapsed().as_millis()).unwrap_or(NOW - 1).max(NEVER + 1)
    }

    /// Records a Raft group's leader: the remote node `elsewhere`, or else whether this node
    /// `serves` the group.
    pub(super) fn set_leader(&self, slot: SlotId, elsewhere: Option<NodeId>, serves: bool) {
        let mut leaders = lock(&self.leaders);
        match elsewhere {
            Some(node) => {
                leaders.insert(slot, node);
                self.set_served(slot, lock(&self.reached).contains(&node));
            }
            None => {
                leaders.remove(&slot);
                self.set_served(slot, serves);
            }
        }
    }

    /// Records a leader and counts a change if it differs from the previous one.
    pub(super) fn note_leader(&self, slot: SlotId, leader: NodeId) {
        let before = lock(&self.last_leaders).insert(slot, leader);
        if before.is_some_and(|before| before != leader) {
            self.leader_changes.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// The number of observed leader changes.
    pub(super) fn leader_changes(&self) -> u64 {
        self.leader_changes.load(Ordering::Relaxed)
    }

    /// Records that a peer belongs to another cluster.
    pub(super) fn note_stranger(&self, node: NodeId, text: String) {
        lock(&self.strangers).insert(node, text);
    }

    /// Updates a peer's reachability.
    pub(super) fn set_reached(&self, node: NodeId, reached: bool) {
        if reached {
            lock(&self.strangers).remove(&node);
        }
        let leaders = lock(&self.leaders);
        let mut nodes = lock(&self.reached);
        let is_news = if reached { nodes.insert(node) } else { nodes.remove(&node) };
        if is_news {
            for (slot, _) in leaders.iter().filter(|(_, leader)| **leader == node) {
                self.set_served(*slot, reached);
            }
        }
    }

    fn set_served(&self, slot: SlotId, served: bool) {
        let place = match slot {
            CLUSTER_SLOT => self.slots.last(),
            SlotId(slot) => self.slots.get(usize::from(slot)),
        };
        let Some(place) = place else { return };
        if served {
            place.store(NOW, Ordering::Release);
        } else {
            // Keep the time of the first loss; a group that was never available stays `NEVER`.
            let lost_at = self.now_ms();
            let _ = place.compare_exchange(NOW, lost_at, Ordering::AcqRel, Ordering::Relaxed);
        }
    }

    /// Records a poll of all leaders: these groups have none with a quorum, or make no progress.
    pub(super) fn set_unavailable(&self, slots: &[SlotId]) {
        let now_ms = self.now_ms();
        let mut known = lock(&self.unavailable);
        let previous_ms = self.polled_ms.swap(now_ms, Ordering::Relaxed);
        *known =
            slots.iter().map(|slot| (*slot, known.get(slot).copied().unwrap_or(now_ms))).collect();
        let is_due = |since_ms: u64| {
            since_ms != NEVER && (previous_ms..now_ms).contains(&(since_ms + GRACE_MS))
        };
        let groups: Vec<u16> = known
            .iter()
            .filter(|(_, since_ms)| is_due(**since_ms))
            .map(|(slot, _)| slot.0)
            .collect();
        if !groups.is_empty() {
            tracing::error!(
                ?groups,
                "Raft groups unavailable: no leader with a quorum, or no progress"
            );
        }
    }

    /// Groups that polls have found unavailable for longer than an election takes.
    fn unavailable(&self) -> BTreeSet<SlotId> {
        let known = lock(&self.unavailable);
        let polled_ms = self.polled_ms.load(Ordering::Relaxed);
        let overdue = known
            .iter()
            .filter(|(_, since_ms)| **since_ms == NEVER || polled_ms > **since_ms + GRACE_MS);
        overdue.map(|(slot, _)| *slot).collect()
    }

    /// Each group with [`NOW`], [`NEVER`], or the time when its leader was lost. An unavailable one counts as [`NEVER`].
    fn groups(&self) -> impl Iterator<Item = (SlotId, u64)> {
        let unavailable = self.unavailable();
        let ids = (0..).map(SlotId).take(self.slots.len() - 1).chain([CLUSTER_SLOT]);
        ids.zip(&self.slots).map(move |(slot, state)| {
            (slot, if unavailable.contains(&slot) { NEVER } else { state.load(Ordering::Acquire) })
        })
    }

    /// The groups that this node cannot use now.
    pub(super) fn unserved(&self) -> BTreeSet<SlotId> {
        self.groups().filter(|(_, state)| *state != NOW).map(|(slot, _)| slot).collect()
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
            systemd::tell("", text);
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

    /// Records a fatal error.
    pub(super) fn set_fault(&self, text: String) {
        // Keep the first error; later ones are consequences.
        let _ = self.fault.set(text);
    }

    /// The fatal error, if any.
    pub(super) fn fault(&self) -> Option<&str> {
        self.fault.get().map(String::as_str)
    }

    /// Whether every Raft group is available and the node is neither draining nor failed.
    pub(super) fn is_ready(&self) -> bool {
        self.slots.iter().all(|slot| slot.load(Ordering::Acquire) == NOW)
            && !self.is_draining()
            && self.fault().is_none()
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
            let strangers = lock(&self.strangers);
            let said =
                strangers.iter().map(|(node, said)| format!(". Node {} says: {said}", node.0));
            text + &said.collect::<String>()
        });
        let is_stuck = now_ms > self.polled_ms.load(Ordering::Relaxed) + POLL_AGE_MAX_MS;
        let missing = missing
            .or_else(|| is_stuck.then(|| "a shard of this node is not responding".to_owned()));
        let groups = self.slots.len();
        let fault = match self.fault() {
            Some(_) => Some(Fault::Storage),
            None if self.is_disk_stalled() => Some(Fault::DiskStalled),
            None if self.is_draining() => Some(Fault::Draining),
            None if lost == groups => Some(Fault::NoSlots),
            None if lost > 0 || missing.is_some() => Some(Fault::NotReady),
            None => None,
        };
        let storage =
            self.fault().or(self.is_disk_stalled().then_some("writes are not completing"));
        let mut checks = vec![
            Check {
                name: "slots",
                ok: served == groups,
                detail: format!("{served} of {groups} groups have a leader that is reached"),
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
        Health { fault, waiting, checks }
    }
}

/// Ignores poisoning: no update here can panic midway.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn polled(slot_count: u16) -> NodeHealth {
        let health = NodeHealth::new(slot_count, true, 0);
        health.set_unavailable(&[]);
        health
    }

    #[test]
    fn a_leader_remembered_from_disk_counts_only_once_confirmed() {
        let health = NodeHealth::new(0, true, 0);
        health.set_leader(CLUSTER_SLOT, Some(NodeId(2)), false);
        assert!(!health.is_ready());
        health.set_reached(NodeId(2), true);
        health.set_unavailable(&[CLUSTER_SLOT]);
        assert_eq!(health.report().fault, Some(Fault::NoSlots));
        health.set_unavailable(&[]);
        assert_eq!(health.report().fault, None);
    }

    #[test]
    fn a_stuck_group_or_shard_is_unhealthy_although_leaders_are_known() {
        let mut health = polled(1);
        health.set_leader(SlotId(0), None, true);
        health.set_leader(CLUSTER_SLOT, None, true);
        health.set_unavailable(&[SlotId(0)]);
        assert_eq!(health.report().fault, None);
        health.origin -= std::time::Duration::from_millis(GRACE_MS + 10);
        health.set_unavailable(&[SlotId(0)]);
        assert_eq!(
            (health.report().fault, health.unserved()),
            (Some(Fault::NotReady), [SlotId(0)].into())
        );
        health.set_unavailable(&[]);
        assert_eq!(health.report().fault, None);
        health.origin -= std::time::Duration::from_millis(POLL_AGE_MAX_MS + 10);
        assert_eq!(health.report().fault, Some(Fault::NotReady));
    }

    #[test]
    fn health_is_red_until_every_group_is_served_and_after_a_fault() {
        let health = polled(2);
        assert_eq!(health.report().fault, Some(Fault::NoSlots));
        health.set_served(SlotId(0), true);
        assert_eq!(health.report().fault, Some(Fault::NotReady));
        assert!(!health.is_ready());
        health.set_served(SlotId(1), true);
        health.set_served(CLUSTER_SLOT, true);
        assert_eq!(health.report().fault, None);
        assert!(health.is_ready());
        health.set_draining();
        assert!(!health.is_ready());
        assert_eq!(health.report().fault, Some(Fault::Draining));
        health.set_fault("disk".into());
        health.set_fault("secondary error".into());
        assert_eq!(health.report().fault, Some(Fault::Storage));
        assert_eq!(health.fault(), Some("disk"));
    }

    #[test]
    fn an_election_is_not_held_against_the_node_a_longer_silence_is() {
        let mut health = polled(1);
        health.set_served(SlotId(0), true);
        health.set_served(CLUSTER_SLOT, true);
        health.set_served(SlotId(0), false);
        assert_eq!(health.report().fault, None);
        assert!(!health.is_ready());
        let ago = std::time::Duration::from_millis(GRACE_MS + 10);
        health.origin -= ago;
        health.set_served(SlotId(0), false);
        assert_eq!(health.report().fault, Some(Fault::NotReady));
        health.set_served(SlotId(0), true);
        assert_eq!(health.report().fault, None);
    }

    #[test]
    fn a_leader_counts_while_its_node_is_reached() {
        let health = polled(1);
        health.set_leader(CLUSTER_SLOT, None, true);
        health.set_reached(NodeId(2), false);
        health.set_leader(SlotId(0), Some(NodeId(2)), false);
        assert!(!health.is_ready());
        health.set_reached(NodeId(2), true);
        assert!(health.is_ready());
        health.set_reached(NodeId(2), false);
        assert!(!health.is_ready());
        health.set_reached(NodeId(3), true);
        health.set_leader(SlotId(0), Some(NodeId(3)), false);
        assert!(health.is_ready());
    }

    #[test]
    fn a_change_of_leaders_counts_and_the_first_leader_does_not() {
        let health = polled(2);
        for (slot, leader) in [(0, 1), (1, 2), (0, 1), (0, 3), (1, 2), (0, 1)] {
            health.note_leader(SlotId(slot), NodeId(leader));
        }
        assert_eq!(health.leader_changes(), 2);
    }

    #[test]
    fn without_a_majority_it_is_red_and_says_who_is_missing() {
        let mut health = polled(1);
        health.set_leader(SlotId(0), None, true);
        health.set_leader(CLUSTER_SLOT, None, true);
        health.set_missing(Some("until node 2 is back".into()));
        health.note_stranger(NodeId(2), "another cluster".into());
        assert_eq!(health.report().fault, None, "still within the grace period");
        health.origin -= std::time::Duration::from_millis(GRACE_MS + 10);
        let report = health.report();
        assert_eq!(report.fault, Some(Fault::NotReady));
        assert_eq!(
            report.waiting.as_deref(),
            Some("until node 2 is back. Node 2 says: another cluster")
        );
        health.set_missing(None);
        assert_eq!(health.report().fault, None);
    }

    #[test]
    fn what_it_waits_for_stands_in_the_details() {
        let health = polled(1);
        health.set_waiting(Some("waiting for node 2".into()));
        let told =
            |health: &NodeHealth| health.report().waiting.as_deref() == Some("waiting for node 2");
        assert!(told(&health));
        health.set_waiting(None);
        assert!(!told(&health));
    }
}
