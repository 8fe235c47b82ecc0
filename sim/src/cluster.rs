//! The simulated cluster and its node lifecycle operations.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use futures::channel::oneshot;
use jindou_cluster::{CLUSTER_SLOT, control::metadata::Metadata, placement};
use jindou_core::{
    effect::Event,
    entry::FORMAT,
    id::{NodeId, ShardAddr, SlotId},
    notice::tell,
    request::{Reply, Request, Target, Vars},
    settings::Settings,
};
use serde_json::Value;

use crate::{
    case::{Beginning, Case},
    disk::Disk,
    limits::Limits,
    link::Network,
    node::{Process, Start},
    planted::Planted,
    runtime::{Clock, Dice, Executor, Notify, WORLD, sleep, spawn},
    shard::ShardThread,
    story::Story,
    webhook::Receiver,
    wires::Wires,
    workload::Habit,
};

/// The service manager's delay before restarting a failed node.
const AGAIN_MS: u64 = 1_000;

/// A node's machine, whose disk and configuration outlive the process.
struct Seat {
    disk: Rc<Disk>,
    clock: Clock,
    shard_count: u16,
    /// The newest entry format supported by the installed release.
    format: u8,
    process: Option<Rc<Process>>,
    /// The advertised address.
    address: String,
    /// Its `cluster.initNodes`.
    list: Vec<(NodeId, String)>,
    /// Its `cluster.seed`.
    join: Option<(NodeId, String)>,
    /// The metadata known before a disk wipe, until the next start.
    lost: Option<Metadata>,
    /// The metadata known to the last process.
    known: Option<Metadata>,
    /// False if the node was stopped deliberately.
    is_wanted: bool,
}

pub struct Cluster {
    /// The network between the nodes.
    pub wires: Rc<Wires>,
    pub story: Rc<Story>,
    /// Every node has run the newest release from the beginning.
    pub is_newest: bool,
    /// Client behaviour in addition to sending and reading.
    pub habits: Vec<Habit>,
    /// The webhook receiver.
    pub receiver: Rc<Receiver>,
    network: Network,
    slot_count: u16,
    seats: RefCell<BTreeMap<NodeId, Seat>>,
    dice: RefCell<Dice>,
    planted: Option<Planted>,
    pub(crate) limits: RefCell<Limits>,
    starts: Cell<u64>,
}

/// The first node ID.
const FIRST: u64 = 1;

impl Cluster {
    /// Bootstraps the cluster of a case. Returns when all started nodes are serving.
    pub async fn found(case: &Case, story: Rc<Story>) -> Rc<Self> {
        let Case { seed, node_count, slot_count, planted, .. } = *case;
        let wires = Rc::new(Wires::new(Dice::of(seed, "wires")));
        let network =
            Network::new(wires.clone(), case.link_capacity(), Dice::of(seed, "network"), planted);
        let cluster = Rc::new(Self {
            wires,
            story,
            is_newest: case.first_format() == FORMAT,
            habits: case.habits.clone(),
            receiver: Rc::default(),
            network,
            slot_count,
            seats: RefCell::default(),
            dice: RefCell::new(Dice::of(seed, "nodes")),
            planted,
            limits: RefCell::new(Limits {
                are_tiny: case.has_tiny_limits,
                has_bounded_links: case.link_capacity().is_some(),
                rng: Dice::of(seed, "limits"),
            }),
            starts: Cell::new(0),
        });
        let nodes: Vec<NodeId> = (FIRST..).take(node_count).map(NodeId).collect();
        for node in &nodes {
            cluster.add_seat(*node, case.first_format());
        }
        if case.beginning == Beginning::Alone {
            cluster.launch(nodes[0]);
            cluster.await_serving(nodes[0]).await;
            return cluster;
        }
        cluster.configure();
        let mut dice = Dice::of(seed, "beginning");
        for node in &nodes {
            cluster.launch(*node);
            if case.beginning == Beginning::Apart {
                sleep(Duration::from_millis(dice.between(0, 90_000))).await;
            }
        }
        if case.beginning == Beginning::Dying {
            for _ in 0..dice.between(1, 4) {
                sleep(Duration::from_millis(dice.between(0, 3_000))).await;
                let node = *dice.pick(&nodes);
                cluster.story.tell(|| format!("node {} crashes", node.0));
                cluster.kill(node, dice.chance(50));
                sleep(Duration::from_millis(dice.between(0, 1_500))).await;
                cluster.launch(node);
            }
        }
        for node in nodes {
            cluster.await_serving(node).await;
        }
        cluster
    }

    /// Sets `cluster.initNodes` on every node to the current addresses.
    pub fn configure(&self) {
        self.update_seeds();
        let list = self.addresses();
        self.seats.borrow_mut().values_mut().for_each(|seat| seat.list.clone_from(&list));
    }

    fn addresses(&self) -> Vec<(NodeId, String)> {
        self.seats.borrow().iter().map(|(node, seat)| (*node, seat.address.clone())).collect()
    }

    /// Points every `cluster.seed` at the current address of its node.
    pub fn update_seeds(&self) {
        let list = self.addresses();
        let mut seats = self.seats.borrow_mut();
        for (node, address) in seats.values_mut().filter_map(|seat| seat.join.as_mut()) {
            let listed = list.iter().find(|(listed, _)| listed == node);
            listed.into_iter().for_each(|(_, now)| address.clone_from(now));
        }
    }

    /// Whether a node's configuration contains another node's current address.
    pub fn knows_others(&self, node: NodeId) -> bool {
        let seats = self.seats.borrow();
        let Seat { list, join, .. } = &seats[&node];
        let is_there = |other: &NodeId, address: &String| {
            *other != node && seats.get(other).is_some_and(|seat| seat.address == *address)
        };
        list.iter().chain(join).any(|(other, address)| is_there(other, address))
    }

    /// Adds a node with `through` as its seed. Returns its ID.
    pub fn add_node(&self, through: NodeId) -> NodeId {
        let node = NodeId(self.seats.borrow().keys().map(|node| node.0).max().unwrap_or(0) + 1);
        self.add_seat(node, FORMAT);
        let mut seats = self.seats.borrow_mut();
        let address = seats[&through].address.clone();
        seats.get_mut(&node).expect("node exists").join = Some((through, address));
        node
    }

    /// Changes the address of a stopped node.
    pub fn move_away(&self, node: NodeId) {
        let mut seats = self.seats.borrow_mut();
        let seat = seats.get_mut(&node).expect("node exists");
        assert!(seat.process.is_none(), "node must be stopped");
        seat.address.push('\'');
    }

    /// Replaces a stopped node's disk and returns the old one.
    pub fn change_disk(&self, node: NodeId, disk: Rc<Disk>) -> Rc<Disk> {
        let mut seats = self.seats.borrow_mut();
        let seat = seats.get_mut(&node).expect("node exists");
        assert!(seat.process.is_none(), "node must be stopped");
        std::mem::replace(&mut seat.disk, disk)
    }

    fn add_seat(&self, node: NodeId, format: u8) {
        let mut dice = self.dice.borrow_mut();
        let disk = Disk::new(Dice::of(dice.next(), "disk"), self.planted);
        let drift_ppm = i32::try_from(dice.below(2_001)).expect("small") - 1_000;
        let clock = Clock { offset_ns: dice.between(1, 1_000_000_000_000), drift_ppm };
        let shard_count = u16::try_from(1 + dice.below(2)).expect("few");
        let seat = Seat {
            disk: Rc::new(disk),
            clock,
            shard_count,
            format,
            process: None,
            address: format!("node{}", node.0),
            list: Vec::new(),
            join: None,
            lost: None,
            known: None,
            is_wanted: false,
        };
        self.seats.borrow_mut().insert(node, seat);
    }

    // ---- accessors ----

    /// All nodes, running or not.
    pub fn nodes(&self) -> Vec<NodeId> {
        self.seats.borrow().keys().copied().collect()
    }

    /// The process of a node, if there is one.
    pub fn process(&self, node: NodeId) -> Option<Rc<Process>> {
        self.seats.borrow().get(&node)?.process.clone()
    }

    /// The disk of a node.
    pub fn disk(&self, node: NodeId) -> Rc<Disk> {
        self.seats.borrow()[&node].disk.clone()
    }

    /// The request body after applying any injected bug.
    pub fn body(&self, asked: &Value) -> Value {
        let mut body = asked.clone();
        if let Some(planted) = self.planted {
            planted.spoil_body(&mut body);
        }
        body
    }

    pub fn slot_count(&self) -> u16 {
        self.slot_count
    }

    /// How often links were reset so far.
    pub fn link_resets(&self) -> u64 {
        self.network.resets()
    }

    fn processes(&self) -> Vec<Rc<Process>> {
        self.seats.borrow().values().filter_map(|seat| seat.process.clone()).collect()
    }

    /// The highest term of each Raft group.
    pub fn terms(&self) -> Vec<u64> {
        let processes = self.processes();
        let term = |slot| {
            let threads = processes.iter().flat_map(|process| &process.threads);
            threads.filter_map(|thread| Some(thread.groups.status(slot)?.term)).max().unwrap_or(0)
        };
        (0..self.slot_count).map(SlotId).chain([CLUSTER_SLOT]).map(term).collect()
    }

    /// The metrics of every running shard.
    pub async fn metrics(&self) -> Vec<(ShardAddr, Box<Vars>)> {
        let mut all = Vec::new();
        for process in self.processes() {
            for desk in process.desks.clone() {
                let shard = desk.id;
                let request =
                    async move { desk.request(Target::Shard(shard), Request::Vars).await };
                if let Some(Reply::Vars(vars)) = self.run_at(&process, request).await {
                    all.push((ShardAddr { node: process.node, shard }, vars));
                }
            }
        }
        all
    }

    // ---- node lifecycle ----

    /// Starts a node on its disk.
    pub fn launch(self: &Rc<Self>, node: NodeId) {
        let (process, fatal) = self.start(node);
        let mut seats = self.seats.borrow_mut();
        let seat = seats.get_mut(&node).expect("node exists");
        (seat.is_wanted, seat.process) = (true, Some(process.clone()));
        drop(seats);
        self.story.tell(|| format!("node {} starts", node.0));
        let cluster = self.clone();
        Executor::current().enter(WORLD, || {
            spawn(async move {
                fatal.wait().await;
                cluster.give_up(&process).await;
            });
        });
    }

    /// Starts a process on a node's disk. Also returns its fatal error notification.
    fn start(&self, node: NodeId) -> (Rc<Process>, Arc<Notify>) {
        self.starts.set(self.starts.get() + 1);
        let dice = Dice::of(self.dice.borrow_mut().next(), "process");
        let mut seats = self.seats.borrow_mut();
        let running: Vec<NodeId> = seats
            .iter()
            .filter(|(_, seat)| seat.process.is_some())
            .map(|(node, _)| *node)
            .collect();
        let seat = seats.get_mut(&node).expect("node exists");
        assert!(seat.process.is_none(), "node must be stopped");
        let mut members = seat.list.clone();
        if self.planted == Some(Planted::FoundsUnheard) {
            // Treat unreachable nodes as empty and leave them out.
            members.retain(|(other, _)| *other == node || running.contains(other));
        }
        let forgets = seat.lost.take().filter(|_| self.planted == Some(Planted::BlankVotes));
        let (disk, fatal) = (seat.disk.clone(), Arc::new(Notify::default()));
        let (bell, bell_of_groups) = (fatal.clone(), fatal.clone());
        let start = Start {
            settings: self.settings(node, seat),
            has_congestion: self.limits.borrow().are_tiny,
            clock: seat.clock,
            lanes: Box::new(move |process| disk.open(process, Arc::new(move || bell.notify()))),
            address: seat.address.clone(),
            members,
            seed: seat.join.clone(),
            forgets,
            dice,
            format: seat.format,
            receiver: self.receiver.clone(),
            planted: self.planted,
            fatal: bell_of_groups,
        };
        (Process::start(&self.network, &self.story, start), fatal)
    }

    /// Starts a node that clients and health checks do not see.
    pub fn launch_hidden(&self, node: NodeId) -> Rc<Process> {
        self.start(node).0
    }

    /// Kills a process from [`Self::launch_hidden`].
    pub fn end_hidden(&self, process: &Process) {
        self.network.close(process.node, true);
        Executor::current().kill(process.process);
        process.threads.iter().for_each(ShardThread::let_go);
        self.disk(process.node).crash();
    }

    /// Creates a disk on which this node ID bootstrapped a separate cluster.
    pub async fn foreign_disk(&self, node: NodeId, dice: Dice) -> Rc<Disk> {
        let foreign = Rc::new(Disk::new(dice, self.planted));
        let own = self.change_disk(node, foreign.clone());
        let seat = |change: &dyn Fn(&mut Seat)| {
            change(self.seats.borrow_mut().get_mut(&node).expect("node exists"));
        };
        let (list, join, address) = {
            let seats = self.seats.borrow();
            let Seat { list, join, address, .. } = &seats[&node];
            (list.clone(), join.clone(), address.clone())
        };
        seat(&|seat| {
            (seat.list, seat.join) = (Vec::new(), None);
            seat.address.push('?');
        });
        let process = self.launch_hidden(node);
        while !process.is_ready() {
            sleep(Duration::from_millis(20)).await;
        }
        self.end_hidden(&process);
        seat(&|seat| {
            (seat.list, seat.join) = (list.clone(), join.clone());
            seat.address.clone_from(&address);
        });
        self.change_disk(node, own);
        foreign
    }

    /// Some starts use tiny limits to make rare paths common: several entries of a Raft group in
    /// flight, and entries waiting for evicted rows.
    fn settings(&self, node: NodeId, seat: &Seat) -> Settings {
        let (mut usual, mut dice) = (Settings::default(), self.dice.borrow_mut());
        // The first release has no flow control. Tiny limits would make its mock emit envelopes
        // that are dropped.
        if seat.format == FORMAT {
            self.limits.borrow_mut().apply(&mut usual);
        }
        let has_webhooks = self.habits.contains(&Habit::Webhooks);
        Settings {
            node,
            shard_count: seat.shard_count,
            slot_count: self.slot_count,
            idle_ms: 15_000,
            retry_ms: 5_000,
            retry_scan_ms: 2_500,
            entry_size_target: *dice.pick(&[usual.entry_size_target, 1]),
            token_auth: has_webhooks,
            tells: if has_webhooks { tell::OFFLINE } else { 0 },
            tells_status: has_webhooks,
            has_hook: self.habits.contains(&Habit::Hook),
            cache_size_max: *dice.pick(&[usual.cache_size_max, usual.cache_size_max, 2_000]),
            ..usual
        }
    }

    /// Exits a node after a fatal error, then restarts it.
    async fn give_up(self: &Rc<Self>, process: &Rc<Process>) {
        sleep(Duration::from_millis(1)).await;
        let is_same = |other: Rc<Process>| other.process == process.process;
        if !self.process(process.node).is_some_and(is_same) {
            return;
        }
        self.story.tell(|| format!("node {} exits after a fatal error", process.node.0));
        self.end(process.node, true);
        sleep(Duration::from_millis(AGAIN_MS)).await;
        let is_free = {
            let seats = self.seats.borrow();
            seats.get(&process.node).is_some_and(|seat| seat.is_wanted && seat.process.is_none())
        };
        if is_free {
            self.launch(process.node);
        }
    }

    /// Kills a node. With `sends_reset` its connections are reset; otherwise the host disappears
    /// too.
    pub fn kill(&self, node: NodeId, told: bool) {
        let mut seats = self.seats.borrow_mut();
        seats.get_mut(&node).expect("node exists").is_wanted = false;
        drop(seats);
        self.end(node, told);
    }

    fn end(&self, node: NodeId, told: bool) {
        let process = self.seats.borrow_mut().get_mut(&node).and_then(|seat| seat.process.take());
        let Some(process) = process else { return };
        let known = process.common.gate.common.metadata.read(Clone::clone);
        self.seats.borrow_mut().get_mut(&node).expect("node exists").known = Some(known);
        self.network.close(node, told);
        if told {
            process.desks.iter().for_each(|desk| desk.reset_all());
        }
        Executor::current().kill(process.process);
        process.threads.iter().for_each(ShardThread::let_go);
        self.disk(node).crash();
    }

    /// Erases a stopped node's disk.
    pub fn wipe(&self, node: NodeId) {
        let disk = Disk::new(Dice::of(self.dice.borrow_mut().next(), "disk"), self.planted);
        let mut seats = self.seats.borrow_mut();
        let seat = seats.get_mut(&node).expect("node exists");
        assert!(seat.process.is_none(), "node must be stopped");
        seat.disk = Rc::new(disk);
        seat.lost.clone_from(&seat.known);
    }

    /// Changes a node's shard count from its next start.
    pub fn reshard(&self, node: NodeId, shard_count: u16) {
        self.seats.borrow_mut().get_mut(&node).expect("node exists").shard_count = shard_count;
    }

    /// Upgrades a node to the newest release from its next start.
    pub fn upgrade(&self, node: NodeId) {
        self.seats.borrow_mut().get_mut(&node).expect("node exists").format = FORMAT;
    }

    /// Stops a node gracefully: transfers leadership, drains clients and exits.
    pub async fn stop(&self, node: NodeId) {
        let Some(process) = self.process(node) else { return };
        let handed = process.threads.iter().map(|thread| thread.groups.clone());
        for groups in handed.collect::<Vec<_>>() {
            self.run_at(&process, async move { groups.hand_over().await }).await;
        }
        for desk in process.desks.clone() {
            self.run_at(&process, async move { desk.push(Event::Drain) }).await;
        }
        sleep(Duration::from_millis(700)).await;
        self.kill(node, true);
    }

    /// Runs a future in a process. Returns `None` if the process exits first.
    pub async fn run_at<T: 'static>(
        &self,
        process: &Process,
        work: impl Future<Output = T> + 'static,
    ) -> Option<T> {
        let (sender, receiver) = oneshot::channel();
        let id = process.process;
        Executor::current().after(id, 0, move || {
            spawn(async move {
                // The caller may have been dropped.
                let _ = sender.send(work.await);
            });
        });
        receiver.await.ok()
    }

    /// Waits until a node can serve every Raft group.
    pub async fn await_serving(&self, node: NodeId) {
        for look in 1.. {
            if self.process(node).is_some_and(|process| process.is_ready()) {
                return;
            }
            if look % 1_000 == 0 {
                self.story
                    .tell(|| format!("node {} is not ready: {}", node.0, self.copies()));
            }
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// Waits until every Raft group has all its voters and each of them may vote.
    pub async fn await_whole(&self) {
        for look in 1.. {
            if self.is_whole() {
                return;
            }
            if look % 400 == 0 {
                self.story.tell(|| format!("not fully replicated: {}", self.copies()));
            }
            sleep(Duration::from_millis(50)).await;
        }
    }

    /// Formats every replica's status for the trace.
    fn copies(&self) -> String {
        let mut copies = Vec::new();
        for process in self.nodes().into_iter().filter_map(|node| self.process(node)) {
            let slots = (0..self.slot_count).map(SlotId).chain([CLUSTER_SLOT]);
            let leaders = slots.map(|slot| process.router.leader(slot).map_or(0, |node| node.0));
            copies.push(format!(
                "node {} ready {}, leaders {:?}",
                process.node.0,
                process.is_ready(),
                leaders.collect::<Vec<_>>()
            ));
            for groups in process.threads.iter().map(|thread| &thread.groups) {
                let status = |slot| Some((slot, groups.status(slot)?));
                for (slot, status) in groups.slots().into_iter().filter_map(status) {
                    let voters: Vec<u64> = status.voters.iter().map(|voter| voter.0).collect();
                    let (leads, votes, term) = (status.leading, status.may_vote, status.term);
                    copies.push(format!(
                        "{slot} {voters:?} in {term:#x} leads {leads} votes {votes}"
                    ));
                }
            }
        }
        copies.join(", ")
    }

    fn is_whole(&self) -> bool {
        let nodes = self.nodes();
        let processes: Vec<_> = nodes.iter().filter_map(|node| self.process(*node)).collect();
        let wanted = placement::replica_count(nodes.len());
        let slots = (0..self.slot_count).map(SlotId).chain([CLUSTER_SLOT]);
        let is_whole = |slot: SlotId| {
            let statuses = processes.iter().filter_map(|process| {
                let status =
                    process.threads.iter().find_map(|thread| thread.groups.status(slot))?;
                Some((process.node, status))
            });
            let statuses: BTreeMap<_, _> = statuses.collect();
            let may_vote = |voter| statuses.get(voter).is_some_and(|status| status.may_vote);
            statuses.values().any(|led| {
                led.leading
                    && !led.joint
                    && led.voters.len() >= wanted
                    && led.voters.iter().all(may_vote)
            })
        };
        processes.len() == nodes.len() && processes.iter().all(|process| process.is_ready()) && {
            slots
        }
        .all(is_whole)
    }
}
