//! A node: a process with its shards, on a disk that outlives it.

pub mod api;
pub mod control_host;
pub mod disk;
pub mod limits;
pub mod shard;

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use futures::FutureExt as _;
use jindou_api::{Api, ApiSettings, ClientApiSettings, OperatorCredential};
use jindou_cluster::{
    Groups, METADATA_GROUP, Node, Router,
    control::{
        self, Control, ControlError, DiskPositions,
        health::{Availability, Conditions},
        metadata::{Member, Metadata},
    },
    placement,
};
use jindou_core::{
    model::id::{NodeId, RaftGroupId, ShardId},
    release::PREVIOUS,
    settings::Settings,
};
use jindou_storage::{Completion, Outcome, completions};

use crate::{
    injected_bugs::InjectedBug,
    link::{Gate, Network},
    node::{
        api::ApiNode,
        control_host::{Listener, SimHost},
        disk::Stores,
        shard::{Mailbox, NodeShared, ShardThread},
    },
    runner::{case::Topology, trace::Trace},
    runtime::{Clock, Executor, Notify, ProcessId, SimRng, sleep, spawn},
    webhook::WebhookReceiver,
};

/// The format of upgraded nodes. It is the one after the previous release's even if this build adds
/// none, so that every upgrade raises the format.
pub const NEWEST_FORMAT: u8 = PREVIOUS.entry_format + 1;

/// The range of intervals between state store syncs.
const SYNC_MIN_MS: u64 = 500;
const SYNC_MAX_MS: u64 = 5_000;

/// The Unix time at the start of every run, in milliseconds.
const BEGIN_MS: i64 = 1_700_000_000_000;

/// The credential of every node, with which the simulated backend erases users.
pub(crate) fn operator_credential() -> OperatorCredential {
    OperatorCredential::new(([127, 0, 0, 1], 5001).into(), [0; 32], "/".as_ref())
}

pub struct ProcessConfig {
    /// Core settings.
    pub settings: Settings,
    /// Its client output is congested part of the time.
    pub has_congestion: bool,
    /// It is no part of the cluster under test.
    pub is_hidden: bool,
    /// Its shards run the retention and erasure jobs.
    pub runs_jobs: bool,
    /// It runs the health monitor.
    pub monitors_health: bool,
    pub topology: Topology,
    pub clock: Clock,
    /// Opens the stores.
    pub open_stores: Box<dyn FnOnce(ProcessId) -> Stores>,
    /// The advertised address.
    pub address: String,
    /// `cluster.initNodes`.
    pub members: Vec<(NodeId, String)>,
    /// `cluster.seed`.
    pub seed: Option<(NodeId, String)>,
    /// For [`InjectedBug::WipedNodeVotes`]: the metadata known before the disk was wiped.
    pub stale_metadata: Option<Metadata>,
    pub rng: SimRng,
    /// The newest entry format that the release supports.
    pub format: u8,
    /// `cluster.upgradeHold`.
    pub has_upgrade_hold: bool,
    /// Whether any node has it.
    pub is_held: Rc<Cell<bool>>,
    /// The webhook receiver.
    pub receiver: Rc<WebhookReceiver>,
    pub injected_bug: Option<InjectedBug>,
    /// Notified on a fatal error.
    pub fatal: Arc<Notify>,
}

/// A running node process.
pub struct Process {
    pub node: NodeId,
    pub process: ProcessId,
    /// By shard.
    pub threads: Vec<ShardThread>,
    /// By shard.
    pub mailboxes: Vec<Rc<Mailbox>>,
    /// By shard.
    pub apis: Vec<Rc<Api>>,
    /// This node's view of Raft group leaders.
    pub router: Router,
    /// State shared by all shards.
    pub common: Rc<NodeShared>,
    /// The wall clock's offset from the monotonic clock.
    pub wall_ms: Rc<Cell<i64>>,
    /// The result of `/health`, if the node runs the health monitor.
    pub is_healthy: Rc<Cell<bool>>,
}

impl Process {
    /// Starts a process, which loads its disk, listens and bootstraps a cluster if needed.
    pub fn start(network: &Network, trace: &Rc<Trace>, start: ProcessConfig) -> Rc<Self> {
        let executor = Executor::current();
        let process = executor.start(start.clock);
        executor.enter(process, || Rc::new(Self::begin(process, network, trace, start)))
    }

    fn begin(
        process: ProcessId,
        network: &Network,
        trace: &Rc<Trace>,
        start: ProcessConfig,
    ) -> Self {
        let ProcessConfig {
            mut settings, clock, open_stores, address, members, seed, mut rng, ..
        } = start;
        let ProcessConfig { stale_metadata, format, receiver, injected_bug, fatal, .. } = start;
        if let Some(bug) = injected_bug {
            bug.mutate_settings(&mut settings);
        }
        let (node, shard_count, raft_group_count) =
            (settings.node, settings.shard_count, settings.raft_group_count);
        // The wall clock has sub-second skew.
        let mono_ms = i64::try_from(clock.offset_ns / 1_000_000).expect("a few minutes");
        let skew_ms = i64::try_from(rng.below(401)).expect("small") - 200;
        let wall_ms = Rc::new(Cell::new(BEGIN_MS - mono_ms + skew_ms));
        let ids = (0..shard_count).map(ShardId);
        let mailboxes: Vec<_> = ids.clone().map(|id| Mailbox::new(id, wall_ms.clone())).collect();
        let router = Router::new(node, shard_count, raft_group_count);
        let stores = open_stores(process);
        let is_labelled =
            start.topology.is_labelled && injected_bug != Some(InjectedBug::ZoneIgnored);
        let zone = start.topology.zone(node).filter(|_| is_labelled);
        // The configuration, as `src/node/cluster/settings.rs` reads it.
        let configured = control::Settings {
            node,
            shard_count,
            group_count: raft_group_count,
            addr: Some(address.clone()),
            api_url: format!("http://node{}", node.0),
            members,
            seed,
            has_peer_tls: false,
            cluster_wide: Vec::new(),
            fingerprint: 1,
            heal_after: start
                .topology
                .heal_after
                .filter(|_| injected_bug != Some(InjectedBug::DeadNodeKept)),
            replica_count: start.topology.replica_count,
            format: if injected_bug == Some(InjectedBug::FormatTooEarly) {
                NEWEST_FORMAT
            } else {
                format
            },
            // The previous release ignores the setting.
            has_upgrade_hold: start.has_upgrade_hold
                && format == NEWEST_FORMAT
                && injected_bug != Some(InjectedBug::HoldIgnored),
            version: format!("reads {format}"),
            written_ms: None,
            directory_id: None,
            volatile: Vec::new(),
            zone: zone.map(|zone| format!("zone{zone}")),
        };
        let positions = Arc::new(DiskPositions::new(stores.log.clone()));
        let gate = Rc::new(Gate::new(Arc::new(control::ControlShared::new(configured)), positions));
        let common = Rc::new(NodeShared {
            settings: Arc::new(settings),
            has_congestion: start.has_congestion,
            is_hidden: start.is_hidden,
            incarnation: rng.next(),
            gate,
            stores,
            router: router.clone(),
            trace: trace.clone(),
            mailboxes: mailboxes.clone(),
            is_held: start.is_held,
            format,
            receiver,
            injected_bug,
            fatal,
            uninvited: Notify::default(),
            registered_elsewhere: Notify::default(),
        });
        let (listener, shards) =
            (Rc::new(Listener::new(network, address)), Rc::new(RefCell::default()));
        let all_links = Rc::new(RefCell::new(Vec::new()));
        let thread = |id| {
            let (seed, rng) = (rng.seed(), RefCell::new(SimRng::new(rng.next(), "control")));
            ShardThread::start(&common, id, network, seed, |mailbox, groups, links| SimHost {
                common: common.clone(),
                mailbox,
                groups,
                links,
                listener: listener.clone(),
                shards: shards.clone(),
                all_links: all_links.clone(),
                rng,
            })
        };
        let threads: Vec<_> = ids.clone().map(thread).collect();
        all_links.replace(threads.iter().map(|thread| thread.links.clone()).collect());
        shards.replace(threads.iter().map(|thread| Rc::downgrade(&thread.control)).collect());
        let api = |mailbox: &Rc<Mailbox>| {
            let rng = RefCell::new(SimRng::new(common.incarnation, "client numbers"));
            let (mailbox, known) = (mailbox.clone(), RefCell::default());
            let api_node =
                ApiNode { mailbox, raft_group_count, shard_count, rng, injected_bug, known };
            let client = Some(ClientApiSettings {
                device_flags: None,
                recall_time_ms: u64::MAX,
                rate_max: 0,
                ..ClientApiSettings::default()
            });
            let mut settings = ApiSettings {
                node,
                client,
                operator: Some(operator_credential()),
                retention_interval_ms: 2_000,
                ..ApiSettings::default()
            };
            if let Some(bug) = injected_bug {
                bug.mutate_api_settings(&mut settings);
            }
            Rc::new(Api::new(api_node, settings))
        };
        let apis: Vec<_> = mailboxes.iter().map(api).collect();
        if start.runs_jobs {
            for (id, api) in ids.clone().zip(apis.clone()) {
                let sleep = |ms| sleep(Duration::from_millis(ms)).boxed_local();
                spawn(async move { api.run_jobs(id, &sleep).await });
            }
        }
        for (id, thread) in ids.zip(&threads) {
            let own = (0..raft_group_count)
                .map(RaftGroupId)
                .filter(|raft_group| ShardId::of(*raft_group, shard_count) == id);
            let raft_groups: Vec<RaftGroupId> =
                own.chain((id == ShardId(0)).then_some(METADATA_GROUP)).collect();
            let (control, groups) = (thread.control.clone(), thread.groups.clone());
            if let Some(metadata) = stale_metadata.clone() {
                control.metadata().seed(metadata);
                let (control, raft_groups) = (control.clone(), raft_groups.clone());
                spawn(async move { vote_as_before(&control, &groups, &raft_groups).await });
            }
            let fatal = common.fatal.clone();
            spawn(async move {
                let mut result = control.bootstrap(&raft_groups).await;
                if result.is_ok() && id == ShardId(0) {
                    result = control.reconcile().await;
                }
                match result {
                    Err(ControlError::OldMember { .. }) => fatal.notify(),
                    other => other.expect("the disk is readable and is not an outdated copy"),
                }
            });
        }
        spawn(keep_synced(common.clone(), rng));
        let is_healthy = Rc::new(Cell::new(false));
        if start.monitors_health {
            spawn(monitor_health(threads[0].control.clone(), is_healthy.clone(), injected_bug));
        }
        Self { node, process, threads, mailboxes, apis, router, common, wall_ms, is_healthy }
    }

    /// Whether the node leads any Raft group.
    pub fn leads(&self) -> bool {
        let mut threads = self.threads.iter();
        threads.any(|ShardThread { groups, .. }| {
            groups.raft_groups().into_iter().any(|raft_group| groups.is_leading(raft_group))
        })
    }

    /// Whether the node serves or can route to every Raft group.
    pub fn is_ready(&self) -> bool {
        self.router.ready() == self.router.count()
    }
}

/// [`InjectedBug::WipedNodeVotes`]: creates the groups as in a new cluster, without vote state.
async fn vote_as_before(control: &Control, groups: &Groups, raft_groups: &[RaftGroupId]) {
    // Wait until the empty disk has been loaded.
    sleep(Duration::from_millis(100)).await;
    let nodes = control.metadata().read(|metadata| {
        let node = |member: &Member| Node::new(&member.addr, "");
        metadata.nodes.iter().map(|(id, member)| (*id, node(member))).collect::<BTreeMap<_, _>>()
    });
    let replica_count = placement::replica_count(nodes.len());
    let (group_count, ids) =
        (control.settings().group_count, Vec::from_iter(nodes.keys().copied()));
    let voters = placement::initial_voters(group_count, &ids, &[].into(), replica_count);
    groups.bootstrap_placed(raft_groups, &nodes, voters).await.expect("groups can be made");
}

/// Keeps `is_healthy` equal to what `/health` would report.
async fn monitor_health(
    control: Rc<Control>,
    is_healthy: Rc<Cell<bool>>,
    bug: Option<InjectedBug>,
) {
    // Local faults, drains and pauses are not simulated here.
    let conditions = Conditions::default();
    let report = |Availability { readiness, unavailable, .. }: &Availability| {
        let is_withheld = bug == Some(InjectedBug::HealthNeedsAllGroups) && !unavailable.is_empty();
        let verdict = conditions.verdict(*readiness, Duration::ZERO);
        is_healthy.set(verdict.fault.is_none() && !is_withheld);
    };
    control.monitor_health(&|| conditions.is_withdrawn(), &report).await;
}

/// Syncs the state store periodically, so that logs can be purged.
async fn keep_synced(common: Rc<NodeShared>, mut rng: SimRng) {
    let notify = Arc::new(Notify::default());
    let signal = notify.clone();
    let (sender, receiver) = completions(ShardId(0), Arc::new(move || signal.notify()));
    loop {
        sleep(Duration::from_millis(rng.between(SYNC_MIN_MS, SYNC_MAX_MS))).await;
        common.stores.state.sync(sender.done(0));
        while receiver.is_empty() {
            notify.wait().await;
        }
        for completion in receiver.try_iter() {
            if let Completion::Response { result: Ok(Outcome::Synced(moved)), .. } = completion {
                common.mailboxes.iter().for_each(|mailbox| mailbox.synced(&moved));
            }
        }
    }
}
