//! The Raft groups of one shard: their configuration, and the entry points for the shard.

pub(crate) mod eligibility;
mod forced_recovery;
mod frame_queue;
mod lifecycle;
pub(crate) mod liveness;
pub(crate) mod log_page;
mod registry;
mod removed;
pub(crate) mod snapshot_gate;
mod tick;

use std::{cell::Cell, fs::File, io, rc::Rc, sync::Arc, time::Duration};

use bytes::Bytes;
use jindou_core::{
    effect::Event,
    model::id::{LogId, NodeId, RaftGroupId},
};
use jindou_storage::{CompletionSender, LogStorage, Outcome, StateStorage, StorageError, Wal};
use openraft::{Config, SnapshotPolicy};

use crate::{
    adapter::{
        network::Transport,
        storage_client::{StorageClient, TOKEN_BIT},
        wal::WalWriter,
    },
    control::DiskPositions,
    group::{Group, shared::Sink},
    multi_raft::{
        eligibility::Eligibility, frame_queue::FrameQueue, liveness::Liveness, registry::Registry,
    },
    router::Router,
    types::GroupId,
};

/// A year.
const INFINITE_MS: u64 = 365 * 24 * 3_600 * 1_000;
/// A leader's backoff for an unreachable replica; reset when its links come up.
const BACKOFF: &str = "50ms 100ms ...1s";

/// Raft group tuning. Times are in milliseconds, sizes in bytes and counts in entries.
#[derive(Clone, Debug)]
pub struct Options {
    /// After a ping from a leader's node, this node withholds its vote from other candidates for
    /// this long.
    pub promise_ms: u64,
    /// How long a leader relies on that promise, from when it sent an acknowledged ping. Less than
    /// `promise_ms` by the allowed clock drift.
    pub lease_ms: u64,
    /// The request timeout.
    pub response_ms: u64,
    /// The size of each group's in-memory log tail. A single-voter group evicts applied entries.
    pub tail_size_max: usize,
    /// The maximum size of one log read, or of one batch sent to a follower.
    pub read_size_max: usize,
    /// How long durable entries are retained although no member is known to need them. It covers
    /// the time that a follower takes to notice an outage.
    pub keep_ms: u64,
    /// How long entries are retained for an offline member.
    pub outage_ms: u64,
    /// How long followers assume that a member is catching up after its return or promotion.
    pub catch_up_ms: u64,
    /// The most durable entries retained for other members. Tests lower it to force snapshots.
    pub keep_count: u64,
    /// The minimum number of entries per purge, unless they are large.
    pub purge_count_min: u64,
    /// Seeds the election jitter.
    pub seed: u64,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            promise_ms: 600,
            lease_ms: 450,
            response_ms: 2_000,
            tail_size_max: 128 << 10,
            read_size_max: 1 << 20,
            keep_ms: 15_000,
            // An hour, and time to restart.
            outage_ms: 70 * 60_000,
            catch_up_ms: 10 * 60_000,
            keep_count: u64::MAX,
            purge_count_min: 64,
            seed: 0,
        }
    }
}

/// The dependencies of a shard's groups.
pub struct Setup {
    pub node: NodeId,
    /// The Raft log store.
    pub log: Arc<dyn LogStorage>,
    /// The state store.
    pub state: Arc<dyn StateStorage>,
    /// This shard's write-ahead log, if it has one and is driven by `io_uring`.
    pub wal: Option<(Wal, File)>,
    /// This shard's completion queue. Completions whose token [`Groups::owns`] go to
    /// [`Groups::on_completion`].
    pub completions: CompletionSender,
    /// The shard's inbox.
    pub sink: Sink,
    /// The transport to other nodes; [`crate::NoPeers`] if there are none.
    pub transport: Rc<dyn Transport>,
    /// The node-wide leader table.
    pub router: Router,
    /// The node-wide disk positions.
    pub positions: Arc<DiskPositions>,
    /// Tuning options.
    pub options: Options,
}

/// A failure to configure or open groups.
#[derive(Debug, thiserror::Error)]
pub enum GroupsError {
    /// Invalid [`Options`].
    #[error("invalid Raft configuration: {0}")]
    Options(#[from] openraft::ConfigError),
    /// The shard cannot write its log.
    #[error("cannot use the write-ahead log: {0}")]
    Wal(io::Error),
    /// The storage is unreadable or holds invalid data.
    #[error("cannot read {group}: {error}")]
    Storage {
        /// The affected group.
        group: GroupId,
        error: io::Error,
    },
    /// openraft failed to start on the stored state.
    #[error("cannot start {group}: {reason}")]
    Raft {
        /// The affected group.
        group: GroupId,
        reason: String,
    },
}

pub(crate) struct Inner {
    pub(crate) setup: Setup,
    config: Arc<Config>,
    pub(crate) storage: Rc<StorageClient>,
    liveness: Rc<Liveness>,
    pub(crate) eligibility: Rc<Eligibility>,
    pub(crate) registry: Registry,
    /// The disk was rolled back, so this node must no longer bootstrap groups.
    pub(crate) is_rolled_back: Cell<bool>,
    queued_frames: FrameQueue,
    /// Numbers the outgoing snapshots.
    transfers: Rc<Cell<u64>>,
    campaign_count: Rc<Cell<u64>>,
    /// When the next periodic compaction is due.
    pub(crate) compact_at_ms: Cell<u64>,
}

/// The Raft groups of one shard. Confined to the shard's thread; clones share state.
///
/// The owner must pass storage completions to [`Groups::on_completion`], sink events to the shard,
/// and the shard's [`Effect::Applied`](jindou_core::effect::Effect::Applied) to
/// [`Groups::applied`]. That includes during [`Groups::open`], which replays the entries missing
/// from the state store.
#[derive(Clone)]
pub struct Groups(pub(crate) Rc<Inner>);

impl Groups {
    /// Creates an empty set of groups.
    pub fn new(mut setup: Setup) -> Result<Self, GroupsError> {
        let options = &setup.options;
        let config = Config {
            cluster_name: "jindou".into(),
            // openraft uses `heartbeat_interval` as the append timeout, `election_timeout_min` as
            // the vote timeout and `election_timeout_max` as its lease. Our leases replace its own,
            // which must never expire, so that the leader of an idle group accepts proposals
            // immediately.
            heartbeat_interval: options.response_ms,
            // Heartbeats announce commits, so a recent response must not suppress them.
            heartbeat_min_interval: Some(0),
            election_timeout_min: options.response_ms.saturating_add(1),
            election_timeout_max: INFINITE_MS.max(options.response_ms.saturating_add(2)),
            // A restarted node must win a new term. Its first entry then proves that all earlier
            // ones are committed.
            enable_leader_restore: Some(false),
            // Re-replicate to a follower that lost its log. Otherwise openraft panics, and a peer
            // must not be able to crash this node. Peer admission decides whether that follower may
            // still vote.
            allow_log_reversion: Some(true),
            // `group::election` replaces openraft's timers.
            enable_tick: false,
            enable_elect: false,
            backoff: Some(BACKOFF.into()),
            snapshot_policy: SnapshotPolicy::Never,
            // Purged by `group::compaction` only.
            max_in_snapshot_log_to_keep: u64::MAX,
            api_channel_size: Some(1_024),
            notification_channel_size: Some(1_024),
            state_machine_channel_size: Some(256),
            ..Config::default()
        }
        .validate()?;
        let (log, state) = (setup.log.clone(), setup.state.clone());
        let wal = setup
            .wal
            .take()
            .map(|(wal, file)| WalWriter::new(wal, file))
            .transpose()
            .map_err(GroupsError::Wal)?;
        let storage = StorageClient::new(setup.node.0, log, state, setup.completions.clone(), wal);
        let promise = Duration::from_millis(setup.options.promise_ms);
        let lease = Duration::from_millis(setup.options.lease_ms);
        Ok(Self(Rc::new(Inner {
            setup,
            config: Arc::new(config),
            storage,
            liveness: Rc::new(Liveness::new(promise, lease)),
            eligibility: Rc::default(),
            registry: Registry::default(),
            is_rolled_back: Cell::default(),
            queued_frames: FrameQueue::default(),
            transfers: Rc::default(),
            campaign_count: Rc::default(),
            compact_at_ms: Cell::default(),
        })))
    }

    /// Handles [`Effect::Propose`](jindou_core::effect::Effect::Propose). A failure emits
    /// [`Event::ProposeFailed`] exactly once.
    pub fn propose(&self, raft_group: RaftGroupId, proposal: u64, entry: Bytes) {
        match self.group(raft_group) {
            Some(group) => group.propose(proposal, entry),
            None => (self.0.setup.sink)(Event::ProposeFailed { raft_group, proposal }),
        }
    }

    /// [`Effect::Applied`](jindou_core::effect::Effect::Applied).
    pub fn applied(&self, raft_group: RaftGroupId, log_id: LogId) {
        self.0.registry.on_applied(GroupId::of(raft_group), log_id);
    }

    /// [`Effect::CanRedeliver`](jindou_core::effect::Effect::CanRedeliver).
    pub fn set_can_redeliver(&self, raft_group: RaftGroupId, can_redeliver: bool) {
        self.0.eligibility.set_can_redeliver(raft_group, can_redeliver);
    }

    /// Whether a completion token belongs to [`Groups::on_completion`]. Other users of the
    /// completion queue choose tokens below 2^63.
    pub fn owns(token: u64) -> bool {
        token & TOKEN_BIT != 0
    }

    /// Handles a storage completion. This only runs callbacks and wakes tasks: call it for all
    /// pending completions, then yield.
    pub fn on_completion(&self, token: u64, result: Result<Outcome, StorageError>) {
        self.0.storage.on_completion(token, result);
    }

    /// The number of open groups.
    pub fn count(&self) -> usize {
        self.0.registry.count(|_| true)
    }

    /// The number of groups that this node serves as leader, or whose remote leader it knows.
    pub fn ready(&self) -> usize {
        self.0.registry.count(Group::is_ready)
    }

    /// The number of groups stopped by a fatal error; their log or state cannot be trusted.
    pub fn failed(&self) -> usize {
        self.0.registry.count(Group::has_failed)
    }

    /// The number of campaigns that this shard's replicas have started for lack of a leader,
    /// including lost and abandoned ones.
    pub fn elections(&self) -> u64 {
        self.0.campaign_count.get()
    }

    /// Whether the shard has been notified that it leads a group.
    pub fn is_leading(&self, raft_group: RaftGroupId) -> bool {
        self.group(raft_group).is_some_and(|group| group.is_leading())
    }

    /// Stops all groups. In-flight proposals fail; the log is preserved.
    pub async fn shutdown(&self) {
        let groups = self.0.registry.shut_down();
        self.0.queued_frames.clear();
        futures::future::join_all(groups.values().map(|group| group.shutdown())).await;
    }

    pub(crate) fn group(&self, raft_group: RaftGroupId) -> Option<Rc<Group>> {
        self.0.registry.get(GroupId::of(raft_group))
    }
}
