//! Several nodes in one thread, connected by mock links with delays and pings.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures::{FutureExt, channel::oneshot, future::LocalBoxFuture};
use jindou_cluster::{
    AsyncRuntime, GroupId, Groups, METADATA_GROUP, Node, Options, Runtime, Transport,
    TransportError, placement,
};
use jindou_core::model::id::{NodeId, RaftGroupId};
use jindou_storage::{LogStorage, MemoryLog, MemoryState, Outcome, Storage, StorageOptions, wait};
use openraft::Instant as _;
use tempfile::TempDir;

use super::{
    Disk, Instant, RAFT_GROUP, ShardRecord, StateDigest, TestNode, entry, pass_through, until,
};

const PING_INTERVAL: Duration = Duration::from_millis(100);
const LINK_TIMEOUT_MS: u64 = 600;
/// The time per byte on a throttled link: 20 kB/s.
const THROTTLED_BYTE_TIME: Duration = Duration::from_micros(50);

pub(crate) struct World {
    pub(crate) nodes: BTreeMap<NodeId, Groups>,
    pub(crate) isolated: BTreeSet<NodeId>,
    /// Every frame that was sent, with its sender and destination.
    pub(crate) frames: Vec<(NodeId, NodeId, Bytes)>,
    pub(crate) is_backlogged: bool,
    /// A node that receives no frame large enough to hold a proposal.
    pub(crate) starved: Option<NodeId>,
    /// Drops the leader's announcements of what all members have.
    pub(crate) drops_announcements: bool,
    /// A node whose frames queue for a slow link, and when that queue is empty.
    pub(crate) throttled: Option<(NodeId, Instant)>,
    /// The time that frames take to reach these nodes.
    pub(crate) latencies: BTreeMap<NodeId, Duration>,
    /// The maximum delay of each frame, ping and response.
    pub(crate) delay_max: Duration,
    rng_state: u64,
    start: Instant,
    seen: BTreeMap<NodeId, Rc<RefCell<ShardRecord>>>,
    pub(crate) incarnations: BTreeMap<NodeId, u64>,
    /// Leaders that were elected while another node had a lease.
    pub(crate) overlaps: Vec<String>,
}

impl World {
    pub(crate) fn now_ms(&self) -> u64 {
        // Offset from zero, because a clock may have any origin.
        1_000_000 + u64::try_from(self.start.elapsed().as_millis()).unwrap()
    }

    pub(crate) fn random_below(&mut self, below: u64) -> u64 {
        self.rng_state =
            self.rng_state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695);
        (self.rng_state >> 33) % below.max(1)
    }

    fn delay(&mut self) -> Duration {
        let max = u64::try_from(self.delay_max.as_micros()).unwrap();
        Duration::from_micros(self.random_below(max))
    }

    fn is_partitioned(&self, a: NodeId, b: NodeId) -> bool {
        self.isolated.contains(&a) || self.isolated.contains(&b)
    }

    fn reach(&self, from: NodeId, to: NodeId) -> Option<Groups> {
        self.nodes.get(&to).filter(|_| !self.is_partitioned(from, to)).cloned()
    }

    /// Checks that no other node holds a lease when a node becomes leader.
    fn on_leading(&mut self, node: NodeId, raft_group: RaftGroupId) {
        let now_ms = self.now_ms();
        for (other, seen) in self.seen.iter().filter(|(other, _)| **other != node) {
            let Ok(seen) = seen.try_borrow() else { continue };
            let lease = seen.leases.get(&raft_group).copied().unwrap_or(0);
            if lease > now_ms {
                self.overlaps.push(format!(
                    "{raft_group}: {node:?} leads at {now_ms}, {other:?} has a lease until {lease}"
                ));
            }
        }
    }
}

/// One node's transport.
#[derive(Clone)]
pub(crate) struct MockTransport {
    from: NodeId,
    pub(crate) world: Rc<RefCell<World>>,
}

impl Transport for MockTransport {
    fn is_backlogged(&self, _: NodeId, _: GroupId) -> bool {
        self.world.borrow().is_backlogged
    }

    fn call(
        &self,
        to: NodeId,
        _: &Node,
        group: GroupId,
        frame: Bytes,
    ) -> LocalBoxFuture<'static, Result<Bytes, TransportError>> {
        let (from, world) = (self.from, self.world.clone());
        let (sender, receiver) = oneshot::channel();
        let (target, delays) = {
            let mut world = world.borrow_mut();
            world.frames.push((from, to, frame.clone()));
            let delays = (!world.delay_max.is_zero()).then(|| (world.delay(), world.delay()));
            let is_dropped = if frame.len() >= 500 {
                world.starved == Some(to)
            } else {
                // The variant tag of `RaftRequest::Replicated` follows the version.
                world.drops_announcements && frame[1] == 8
            };
            (world.reach(from, to).filter(|_| !is_dropped), delays)
        };
        let Some(target) = target else {
            return async move { Err(TransportError::Unreachable(to)) }.boxed_local();
        };
        let mut arrival =
            world.borrow().latencies.get(&to).map(|latency| Instant::now() + *latency);
        if let Some((_, free_at)) =
            world.borrow_mut().throttled.as_mut().filter(|(id, _)| *id == to)
        {
            let time = THROTTLED_BYTE_TIME * u32::try_from(frame.len()).unwrap();
            *free_at = Instant::now().max(*free_at) + time;
            arrival = Some(*free_at);
        }
        if let Some(arrival) = arrival {
            drop(Runtime::spawn(async move {
                Runtime::sleep_until(arrival).await;
                target.receive(group, frame, |response| drop(sender.send(response)));
            }));
            return async move { receiver.await.map_err(|_| TransportError::Unreachable(to)) }
                .boxed_local();
        }
        let Some((outbound, inbound)) = delays else {
            target.receive(group, frame, |response| drop(sender.send(response)));
            return async move { receiver.await.map_err(|_| TransportError::Unreachable(to)) }
                .boxed_local();
        };
        // The frame travels even if the response is not polled.
        let exchange = Runtime::spawn(async move {
            Runtime::sleep(outbound).await;
            let target = world.borrow().reach(from, to);
            let target = target.ok_or(TransportError::Broken("cut".into()))?;
            target.receive(group, frame, |response| drop(sender.send(response)));
            let response = receiver.await.map_err(|_| TransportError::Unreachable(to))?;
            Runtime::sleep(inbound).await;
            if world.borrow().is_partitioned(from, to) {
                return Err(TransportError::Broken("cut".into()));
            }
            Ok(response)
        });
        exchange.map(Result::unwrap).boxed_local()
    }
}

pub(crate) struct Cluster {
    pub(crate) world: Rc<RefCell<World>>,
    pub(crate) nodes: BTreeMap<u64, TestNode>,
    pub(crate) stores: BTreeMap<u64, NodeStorage>,
    /// Wiped nodes whose previous disk their peers remember.
    wiped: BTreeSet<u64>,
    on_disk: bool,
    options: Options,
    pub(crate) next: u64,
    /// The digest of the proposals before `next`, extended when it is read.
    expected: RefCell<StateDigest>,
    pub(crate) raft_groups: Vec<RaftGroupId>,
}

/// A node's storage, which survives restarts.
pub(crate) enum NodeStorage {
    Memory(Arc<MemoryLog>, Arc<MemoryState>),
    Disk(TempDir, Option<Arc<Storage>>),
}

impl NodeStorage {
    fn new(on_disk: bool) -> Self {
        if on_disk {
            Self::Disk(tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap(), None)
        } else {
            Self::Memory(Arc::default(), Arc::default())
        }
    }

    fn open(&mut self, id: u64) -> Disk {
        match self {
            Self::Memory(log, state) => Disk::in_memory(log.clone(), state.clone()),
            Self::Disk(dir, open) => {
                let options = StorageOptions {
                    node: NodeId(id),
                    ..StorageOptions::for_tests(dir.path().join("data"))
                };
                Disk::of(open.insert(Arc::new(Storage::open(&options).unwrap())))
            }
        }
    }

    pub(crate) fn close(&mut self) {
        if let Self::Disk(_, open) = self
            && let Some(storage) = open.take()
        {
            storage.close();
        }
    }
}

impl Drop for NodeStorage {
    fn drop(&mut self) {
        self.close();
    }
}

/// A test member and its address.
pub(crate) fn member(id: u64) -> (NodeId, Node) {
    (NodeId(id), Node::new(&format!("10.0.0.{id}:11110"), ""))
}

impl Cluster {
    /// Starts three nodes with one group.
    pub(crate) async fn start() -> Self {
        Self::start_on(false).await
    }

    pub(crate) async fn start_on(on_disk: bool) -> Self {
        Self::start_with(3, 3, &[RAFT_GROUP], on_disk).await
    }

    /// Starts `node_count` nodes with `replica_count` replicas per group.
    pub(crate) async fn start_with(
        node_count: u64,
        replica_count: usize,
        raft_groups: &[RaftGroupId],
        on_disk: bool,
    ) -> Self {
        let options = Options { keep_count: 20, purge_count_min: 1, ..Options::default() };
        Self::start_tuned(node_count, replica_count, raft_groups, on_disk, options).await
    }

    pub(crate) async fn start_tuned(
        node_count: u64,
        replica_count: usize,
        raft_groups: &[RaftGroupId],
        on_disk: bool,
        options: Options,
    ) -> Self {
        let world = World {
            nodes: BTreeMap::new(),
            isolated: BTreeSet::new(),
            frames: Vec::new(),
            is_backlogged: false,
            starved: None,
            drops_announcements: false,
            throttled: None,
            latencies: BTreeMap::new(),
            delay_max: Duration::ZERO,
            rng_state: 7,
            start: Instant::now(),
            seen: BTreeMap::new(),
            incarnations: BTreeMap::new(),
            overlaps: Vec::new(),
        };
        let mut cluster = Self {
            on_disk,
            options,
            world: Rc::new(RefCell::new(world)),
            nodes: BTreeMap::new(),
            stores: BTreeMap::new(),
            wiped: BTreeSet::new(),
            next: 0,
            expected: RefCell::default(),
            raft_groups: raft_groups.to_vec(),
        };
        for id in 1..=node_count {
            cluster.boot(id).await;
        }
        let members = (1..=node_count).map(member).collect();
        let ids: Vec<_> = (1..=node_count).map(NodeId).collect();
        let last = raft_groups.iter().filter(|id| **id != METADATA_GROUP).max();
        let group_count = last.map_or(0, |id| id.0 + 1);
        let voters = placement::initial_voters(group_count, &ids, &[].into(), replica_count);
        for node in cluster.nodes.values() {
            node.groups.bootstrap_placed(raft_groups, &members, voters.clone()).await.unwrap();
        }
        cluster
    }

    /// Starts a node and opens its stored groups.
    pub(crate) async fn boot(&mut self, id: u64) {
        let stores = self.stores.entry(id);
        let disk = stores.or_insert_with(|| NodeStorage::new(self.on_disk)).open(id);
        let transport = MockTransport { from: NodeId(id), world: self.world.clone() };
        let (options, world) = (self.options.clone(), self.world.clone());
        let on_leading =
            Rc::new(move |raft_group| world.borrow_mut().on_leading(NodeId(id), raft_group));
        let node =
            TestNode::start_watched(id, disk, transport, options, pass_through(), on_leading);
        if self.wiped.contains(&id) {
            // Peers report its earlier disk position in the handshake.
            assert!(!node.positions.verify_own(NodeId(id % 3 + 1), 1_000));
        }
        {
            let mut world = self.world.borrow_mut();
            world.nodes.insert(NodeId(id), node.groups.clone());
            world.seen.insert(NodeId(id), node.seen.clone());
            *world.incarnations.entry(NodeId(id)).or_default() += 1;
            world.isolated.remove(&NodeId(id));
        }
        let raft_groups: Vec<_> = (0..64).map(RaftGroupId).chain([METADATA_GROUP]).collect();
        node.groups.open_stored(&raft_groups).await.unwrap();
        spawn_timers(&self.world, &node);
        self.nodes.insert(id, node);
    }

    /// Gives a stopped node a new disk that holds only a node record.
    pub(crate) fn wipe(&mut self, id: u64) {
        let log = Arc::new(MemoryLog::new());
        wait(|done| log.save_vote(u16::MAX, Bytes::from_static(b"{}"), done)).unwrap();
        self.stores.insert(id, NodeStorage::Memory(log, Arc::default()));
        self.wiped.insert(id);
    }

    /// Stops a node without notifying its peers.
    pub(crate) async fn kill(&mut self, id: u64) {
        {
            let mut world = self.world.borrow_mut();
            world.isolated.insert(NodeId(id));
            world.nodes.remove(&NodeId(id));
            world.seen.remove(&NodeId(id));
        }
        let node = self.nodes.remove(&id).unwrap();
        node.alive.set(false);
        node.groups.shutdown().await;
        self.stores.get_mut(&id).unwrap().close();
    }

    pub(crate) fn leaders_of(&self, raft_group: RaftGroupId) -> Vec<u64> {
        let leads = |(id, node): (&u64, &TestNode)| node.is_leading(raft_group).then_some(*id);
        self.nodes.iter().filter_map(leads).collect()
    }

    pub(crate) fn leaders(&self) -> Vec<u64> {
        self.leaders_of(RAFT_GROUP)
    }

    pub(crate) async fn leader_of(&self, raft_group: RaftGroupId) -> u64 {
        until("one leads", || self.leaders_of(raft_group).len() == 1).await;
        self.leaders_of(raft_group)[0]
    }

    pub(crate) async fn leader(&self) -> u64 {
        self.leader_of(RAFT_GROUP).await
    }

    pub(crate) fn propose(&mut self, id: u64) {
        let node = &self.nodes[&id];
        node.groups.propose(RAFT_GROUP, self.next, entry(self.next, 500));
        self.next += 1;
    }

    /// Proposes on the leader and waits until all live replicas have applied the entries.
    pub(crate) async fn write(&mut self, count: u64) {
        let leader = self.leader().await;
        for _ in 0..count {
            self.propose(leader);
        }
        self.settled().await;
    }

    fn expected(&self) -> (u64, u64) {
        let mut expected = self.expected.borrow_mut();
        for proposal in expected.count..self.next {
            expected.step(&entry(proposal, 500));
        }
        (expected.count, expected.hash)
    }

    pub(crate) fn has_all(&self, id: u64) -> bool {
        let digest = self.nodes[&id].digest(RAFT_GROUP);
        (digest.count, digest.hash) == self.expected()
    }

    /// Waits until all replicas have applied all proposals.
    pub(crate) async fn settled(&self) {
        let replicas =
            self.nodes.iter().filter(|(_, node)| node.groups.status(RAFT_GROUP).is_some());
        let replicas: Vec<u64> = replicas.map(|(id, _)| *id).collect();
        let same = || replicas.iter().all(|id| self.has_all(*id));
        until("all have applied the same", same).await;
    }

    pub(crate) fn sync(&self) {
        for node in self.nodes.values() {
            let Ok(Outcome::Synced(moved)) = wait(|done| node.state.sync(done)) else {
                panic!("no sync");
            };
            node.groups.synced(&moved);
        }
    }

    /// The first index that is not purged.
    pub(crate) fn first_index(&self, id: u64) -> u64 {
        let log = &self.nodes[&id].log;
        let Ok(Outcome::Log(stored)) = wait(|done| log.load(GroupId::of(RAFT_GROUP).0, 0, done))
        else {
            panic!("no log");
        };
        stored.first.or(stored.purged.map(|(index, _)| index + 1)).unwrap()
    }
}

/// Ticks and pings, until the node is killed.
fn spawn_timers(world: &Rc<RefCell<World>>, node: &TestNode) {
    let (groups, alive, clock) = (node.groups.clone(), node.alive.clone(), world.clone());
    drop(Runtime::spawn(async move {
        while alive.get() {
            let now_ms = clock.borrow().now_ms();
            let due_ms = groups.tick(now_ms);
            assert!(due_ms > now_ms);
            Runtime::sleep(Duration::from_millis((due_ms - now_ms).min(50))).await;
        }
    }));
    let (groups, alive, world, id) =
        (node.groups.clone(), node.alive.clone(), world.clone(), node.id);
    drop(Runtime::spawn(async move {
        let links: Rc<RefCell<BTreeMap<NodeId, Link>>> = Rc::default();
        while alive.get() {
            let others: Vec<NodeId> = {
                let world = world.borrow();
                world.incarnations.keys().copied().filter(|other| *other != id).collect()
            };
            for other in others {
                let link = links.borrow_mut().entry(other).or_default().clone();
                link.tick(&world, &groups, id, other, &alive);
            }
            Runtime::sleep(PING_INTERVAL).await;
        }
    }));
}

/// One node's links to another.
#[derive(Clone, Default)]
struct Link(Rc<Cell<(bool, u64)>>, Rc<Cell<u64>>);

impl Link {
    fn tick(
        &self,
        world: &Rc<RefCell<World>>,
        groups: &Groups,
        from: NodeId,
        to: NodeId,
        alive: &Rc<Cell<bool>>,
    ) {
        let (now_ms, reachable, incarnation) = {
            let world = world.borrow();
            (world.now_ms(), world.reach(from, to).is_some(), world.incarnations[&to])
        };
        let (up, last_ack_ms) = self.0.get();
        // A restart breaks the peer's links.
        let is_broken = now_ms > last_ack_ms + LINK_TIMEOUT_MS || self.1.get() != incarnation;
        if up && is_broken {
            self.0.set((false, 0));
            groups.set_peer_up(to, false);
        } else if !up && reachable {
            self.0.set((true, now_ms));
            if ![0, incarnation].contains(&self.1.replace(incarnation)) {
                groups.on_peer_restart(to);
            }
            groups.set_peer_up(to, true);
        }
        let (link, world, groups, alive) =
            (self.clone(), world.clone(), groups.clone(), alive.clone());
        drop(Runtime::spawn(async move {
            let (outbound, inbound) = {
                let mut world = world.borrow_mut();
                (world.delay(), world.delay())
            };
            Runtime::sleep(outbound).await;
            let target = world.borrow().reach(from, to);
            let Some(target) = target else { return };
            target.on_ping(from, world.borrow().now_ms());
            Runtime::sleep(inbound).await;
            let cut = world.borrow().is_partitioned(from, to);
            let (up, _) = link.0.get();
            if !cut && up && alive.get() {
                link.0.set((true, world.borrow().now_ms()));
                groups.on_ping_ack(to, now_ms);
            }
        }));
    }
}
