//! A node: a process with its shards, on a disk that outlives it.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use jindou_api::{Api, ApiSettings};
use jindou_cluster::{
    CLUSTER_SLOT, Groups, Node, Router,
    control::{
        self, Control, Positions,
        metadata::{Member, Metadata},
    },
    placement,
};
use jindou_core::{
    entry::FORMAT,
    id::{NodeId, ShardId, SlotId},
    settings::Settings,
};
use jindou_storage::{Completion, Outcome, completions};

use crate::{
    control::{Door, SimHost},
    disk::Lanes,
    front::Front,
    link::{Gate, Network},
    planted::Planted,
    runtime::{Clock, Dice, Executor, Notify, ProcessId, sleep, spawn},
    shard::{Common, Desk, ShardThread},
    story::Story,
    webhook::Receiver,
};

/// The range of intervals between state store syncs.
const SYNC_MIN_MS: u64 = 500;
const SYNC_MAX_MS: u64 = 5_000;

/// The Unix time at the start of every run, in milliseconds.
const BEGIN_MS: i64 = 1_700_000_000_000;

pub struct Start {
    /// Core settings.
    pub settings: Settings,
    /// Its client output is congested part of the time.
    pub has_congestion: bool,
    pub clock: Clock,
    /// Opens the stores.
    pub lanes: Box<dyn FnOnce(ProcessId) -> Lanes>,
    /// The advertised address.
    pub address: String,
    /// `cluster.initNodes`.
    pub members: Vec<(NodeId, String)>,
    /// `cluster.seed`.
    pub seed: Option<(NodeId, String)>,
    /// For [`InjectedBug::BlankVotes`]: the metadata known before the disk was wiped.
    pub forgets: Option<Metadata>,
    pub dice: Dice,
    /// The newest entry format that the release supports.
    pub format: u8,
    /// The webhook receiver.
    pub receiver: Rc<Receiver>,
    pub planted: Option<Planted>,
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
    pub desks: Vec<Rc<Desk>>,
    /// By shard.
    pub apis: Vec<Rc<Api>>,
    /// This node's view of Raft group leaders.
    pub router: Router,
    /// State shared by all shards.
    pub common: Rc<Common>,
    /// The wall clock's offset from the monotonic clock.
    pub wall_ms: Rc<Cell<i64>>,
}

impl Process {
    /// Starts a process, which loads its disk, listens and bootstraps a cluster if needed.
    pub fn start(network: &Network, story: &Rc<Story>, start: Start) -> Rc<Self> {
        let executor = Executor::current();
        let process = executor.start(start.clock);
        executor.enter(process, || Rc::new(Self::begin(process, network, story, start)))
    }

    fn begin(process: ProcessId, network: &Network, story: &Rc<Story>, start: Start) -> Self {
        let Start { mut settings, clock, lanes, address, members, seed, mut dice, .. } = start;
        let Start { forgets, format, receiver, planted, fatal, .. } = start;
        if let Some(planted) = planted {
            planted.spoil_settings(&mut settings);
        }
        let (node, shard_count, slot_count) =
            (settings.node, settings.shard_count, settings.slot_count);
        // The wall clock has sub-second skew.
        let mono_ms = i64::try_from(clock.offset_ns / 1_000_000).expect("a few minutes");
        let skew_ms = i64::try_from(dice.below(401)).expect("small") - 200;
        let wall_ms = Rc::new(Cell::new(BEGIN_MS - mono_ms + skew_ms));
        let ids = (0..shard_count).map(ShardId);
        let desks: Vec<_> = ids.clone().map(|id| Desk::new(id, wall_ms.clone())).collect();
        let router = Router::new(node, shard_count, slot_count);
        let lanes = lanes(process);
        // The configuration, as `src/node/cluster/settings.rs` reads it.
        let configured = control::Settings {
            node,
            shard_count,
            slot_count,
            addr: Some(address.clone()),
            api_url: format!("http://node{}", node.0),
            members,
            seed,
            fingerprint: 1,
            replica_count: None,
            format: if planted == Some(Planted::FormatTooEarly) { FORMAT } else { format },
            version: format!("reads {format}"),
            written_ms: None,
            directory_id: None,
        };
        let positions = Arc::new(Positions::new(lanes.log.clone()));
        let gate = Rc::new(Gate::new(Arc::new(control::Common::new(configured)), positions));
        let common = Rc::new(Common {
            settings: Arc::new(settings),
            has_congestion: start.has_congestion,
            incarnation: dice.next(),
            gate,
            lanes,
            router: router.clone(),
            story: story.clone(),
            desks: desks.clone(),
            format,
            receiver,
            planted,
            fatal,
        });
        let (door, shards) = (Rc::new(Door::new(network, address)), Rc::new(RefCell::default()));
        let all_links = Rc::new(RefCell::new(Vec::new()));
        let thread = |id| {
            let (seed, dice) = (dice.seed(), RefCell::new(Dice::of(dice.next(), "control")));
            ShardThread::start(&common, id, network, seed, |desk, groups, links| SimHost {
                common: common.clone(),
                desk,
                groups,
                links,
                door: door.clone(),
                shards: shards.clone(),
                all_links: all_links.clone(),
                dice,
            })
        };
        let threads: Vec<_> = ids.clone().map(thread).collect();
        all_links.replace(threads.iter().map(|thread| thread.links.clone()).collect());
        shards.replace(threads.iter().map(|thread| Rc::downgrade(&thread.control)).collect());
        let api = |desk: &Rc<Desk>| {
            let dice = RefCell::new(Dice::of(common.incarnation, "client numbers"));
            let (desk, known) = (desk.clone(), RefCell::default());
            let front = Front { desk, slot_count, shard_count, dice, planted, known };
            let mut settings = ApiSettings { node, ..ApiSettings::default() };
            if let Some(planted) = planted {
                planted.spoil_api(&mut settings);
            }
            Rc::new(Api::new(front, settings))
        };
        let apis = desks.iter().map(api).collect();
        for (id, thread) in ids.zip(&threads) {
            let own =
                (0..slot_count).map(SlotId).filter(|slot| ShardId::of(*slot, shard_count) == id);
            let slots: Vec<SlotId> =
                own.chain((id == ShardId(0)).then_some(CLUSTER_SLOT)).collect();
            let (control, groups) = (thread.control.clone(), thread.groups.clone());
            if let Some(metadata) = forgets.clone() {
                control.metadata().learn(metadata);
                let (control, slots) = (control.clone(), slots.clone());
                spawn(async move { vote_as_before(&control, &groups, &slots).await });
            }
            spawn(async move {
                control.bootstrap(&slots).await.expect("the disk can be read");
                if id == ShardId(0) {
                    control
                        .reconcile()
                        .await
                        .expect("no scenario restores a disk from before the cluster grew");
                }
            });
        }
        spawn(keep_synced(common.clone(), dice));
        Self { node, process, threads, desks, apis, router, common, wall_ms }
    }

    /// Whether the node leads any Raft group.
    pub fn leads(&self) -> bool {
        let mut threads = self.threads.iter();
        threads.any(|ShardThread { groups, .. }| {
            groups.slots().into_iter().any(|slot| groups.is_leading(slot))
        })
    }

    /// Whether the node serves or can route to every Raft group.
    pub fn is_ready(&self) -> bool {
        self.router.ready() == self.router.count()
    }
}

/// [`InjectedBug::BlankVotes`]: creates the groups as in a new cluster, without vote state.
async fn vote_as_before(control: &Control, groups: &Groups, slots: &[SlotId]) {
    // Wait until the empty disk has been loaded.
    sleep(Duration::from_millis(100)).await;
    let nodes = control.metadata().read(|metadata| {
        let node = |member: &Member| Node { addr: member.addr.clone(), api_url: String::new() };
        metadata.nodes.iter().map(|(id, member)| (*id, node(member))).collect::<BTreeMap<_, _>>()
    });
    let replica_count = placement::replica_count(nodes.len());
    groups.bootstrap_placed(slots, &nodes, replica_count).await.expect("groups can be made");
}

/// Syncs the state store periodically, so that logs can be purged.
async fn keep_synced(common: Rc<Common>, mut dice: Dice) {
    let notify = Arc::new(Notify::default());
    let bell = notify.clone();
    let (sender, receiver) = completions(ShardId(0), Arc::new(move || bell.notify()));
    loop {
        sleep(Duration::from_millis(dice.between(SYNC_MIN_MS, SYNC_MAX_MS))).await;
        common.lanes.state.sync(sender.done(0));
        while receiver.is_empty() {
            notify.wait().await;
        }
        for completion in receiver.try_iter() {
            if let Completion::Response { result: Ok(Outcome::Synced(moved)), .. } = completion {
                common.desks.iter().for_each(|desk| desk.synced(&moved));
            }
        }
    }
}
