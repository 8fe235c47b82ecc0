//! The simulated cluster and its node lifecycle operations.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use futures::channel::oneshot;
use jindou_cluster::{
    GroupStatus, METADATA_GROUP,
    control::{
        message::{ControlRequest, NodeChange},
        metadata::Metadata,
    },
    placement,
};
use jindou_core::{
    model::{
        id::{NodeId, RaftGroupId, ShardAddr},
        webhook_event::webhook_flag,
    },
    release::PREVIOUS,
    request::{Reply, Request, ShardMetrics, Target},
    settings::{Settings, VISITOR_SUFFIX},
};
use serde_json::Value;

use crate::{
    injected_bugs::InjectedBug,
    link::{Network, fabric::Fabric},
    node::{NEWEST_FORMAT, Process, ProcessConfig, disk::Disk, limits::Limits, shard::ShardThread},
    runner::{
        case::{Case, Startup, Topology},
        trace::Trace,
    },
    runtime::{Clock, Executor, Notify, SimRng, WORLD, sleep, spawn},
    webhook::WebhookReceiver,
    workload::WorkloadFeature,
};

/// The service manager's delay before restarting a failed node.
const RESTART_DELAY_MS: u64 = 1_000;

/// A node's machine, whose disk and configuration outlive the process.
struct Machine {
    disk: Rc<Disk>,
    clock: Clock,
    shard_count: u16,
    /// The newest entry format supported by the installed release.
    format: u8,
    has_upgrade_hold: bool,
    process: Option<Rc<Process>>,
    /// The advertised address.
    address: String,
    /// Its `cluster.initNodes`.
    init_nodes: Vec<(NodeId, String)>,
    /// Its `cluster.seed`.
    join: Option<(NodeId, String)>,
    /// The metadata known before a disk wipe, until the next start.
    lost: Option<Metadata>,
    /// The metadata known to the last process.
    known: Option<Metadata>,
    /// False if the node was stopped deliberately.
    should_run: bool,
    /// The machine is not expected back.
    is_gone: bool,
}

pub struct Cluster {
    /// The network between the nodes.
    pub fabric: Rc<Fabric>,
    pub trace: Rc<Trace>,
    /// Client behaviour in addition to sending and reading.
    pub features: Vec<WorkloadFeature>,
    /// The webhook receiver.
    pub receiver: Rc<WebhookReceiver>,
    /// A change applies to a node from its next start.
    pub topology: Cell<Topology>,
    probes_health: bool,
    /// Whether any node has `cluster.upgradeHold`. No data directory may be raised meanwhile.
    is_held: Rc<Cell<bool>>,
    network: Network,
    raft_group_count: u16,
    machines: RefCell<BTreeMap<NodeId, Machine>>,
    rng: RefCell<SimRng>,
    pub(crate) injected_bug: Option<InjectedBug>,
    pub(crate) limits: RefCell<Limits>,
    starts: Cell<u64>,
}

/// The first node ID.
const FIRST: u64 = 1;

impl Cluster {
    /// Bootstraps the cluster of a case. Returns when all started nodes are serving.
    pub async fn bootstrap(case: &Case, trace: Rc<Trace>) -> Rc<Self> {
        Self::bootstrap_in_format(case, trace, case.first_format()).await
    }

    /// Like [`Self::bootstrap`], with nodes that read this entry format until they are upgraded.
    pub async fn bootstrap_in_format(case: &Case, trace: Rc<Trace>, format: u8) -> Rc<Self> {
        let Case { seed, node_count, raft_group_count, injected_bug, .. } = *case;
        let fabric = Rc::new(Fabric::new(SimRng::new(seed, "wires")));
        let network = Network::new(
            fabric.clone(),
            case.link_capacity(),
            SimRng::new(seed, "network"),
            injected_bug,
        );
        let cluster = Rc::new(Self {
            fabric,
            trace,
            features: case.features.clone(),
            receiver: Rc::default(),
            topology: Cell::new(case.topology),
            probes_health: case.probes_health,
            is_held: Rc::new(case.starts_held().into()),
            network,
            raft_group_count,
            machines: RefCell::default(),
            rng: RefCell::new(SimRng::new(seed, "nodes")),
            injected_bug,
            limits: RefCell::new(Limits::new(case)),
            starts: Cell::new(0),
        });
        let nodes: Vec<NodeId> = (FIRST..).take(node_count).map(NodeId).collect();
        for node in &nodes {
            cluster.add_machine(*node, format);
        }
        if case.startup == Startup::SingleNode {
            cluster.launch(nodes[0]);
            cluster.await_serving(nodes[0]).await;
            return cluster;
        }
        cluster.configure();
        let mut rng = SimRng::new(seed, "beginning");
        for node in &nodes {
            cluster.launch(*node);
            if case.startup == Startup::Staggered {
                sleep(Duration::from_millis(rng.between(0, 90_000))).await;
            }
        }
        if case.startup == Startup::WithCrashes {
            for _ in 0..rng.between(1, 4) {
                sleep(Duration::from_millis(rng.between(0, 3_000))).await;
                let node = *rng.pick(&nodes);
                cluster.trace.record(|| format!("node {} crashes", node.0));
                cluster.kill(node, rng.chance(50));
                sleep(Duration::from_millis(rng.between(0, 1_500))).await;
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
        self.machines
            .borrow_mut()
            .values_mut()
            .for_each(|machine| machine.init_nodes.clone_from(&list));
    }

    fn addresses(&self) -> Vec<(NodeId, String)> {
        self.machines
            .borrow()
            .iter()
            .map(|(node, machine)| (*node, machine.address.clone()))
            .collect()
    }

    /// Points every `cluster.seed` at the current address of its node.
    pub fn update_seeds(&self) {
        let list = self.addresses();
        let mut machines = self.machines.borrow_mut();
        for (node, address) in machines.values_mut().filter_map(|machine| machine.join.as_mut()) {
            let listed = list.iter().find(|(listed, _)| listed == node);
            listed.into_iter().for_each(|(_, now)| address.clone_from(now));
        }
    }

    /// Whether a node's configuration contains another node's current address.
    pub fn knows_others(&self, node: NodeId) -> bool {
        let machines = self.machines.borrow();
        let Machine { init_nodes, join, .. } = &machines[&node];
        let is_there = |other: &NodeId, address: &String| {
            let listens = |machine: &Machine| !machine.is_gone && machine.address == *address;
            *other != node && machines.get(other).is_some_and(listens)
        };
        init_nodes.iter().chain(join).any(|(other, address)| is_there(other, address))
    }

    /// Adds a node with `through` as its seed. Returns its ID.
    pub fn add_node(&self, through: NodeId) -> NodeId {
        let node = NodeId(self.machines.borrow().keys().map(|node| node.0).max().unwrap_or(0) + 1);
        self.add_machine(node, NEWEST_FORMAT);
        let mut machines = self.machines.borrow_mut();
        let address = machines[&through].address.clone();
        machines.get_mut(&node).expect("node exists").join = Some((through, address));
        node
    }

    /// Changes the address of a stopped node.
    pub fn change_address(&self, node: NodeId) {
        let mut machines = self.machines.borrow_mut();
        let machine = machines.get_mut(&node).expect("node exists");
        assert!(machine.process.is_none(), "node must be stopped");
        machine.address.push('\'');
    }

    /// Replaces a stopped node's disk and returns the old one.
    pub fn change_disk(&self, node: NodeId, disk: Rc<Disk>) -> Rc<Disk> {
        let mut machines = self.machines.borrow_mut();
        let machine = machines.get_mut(&node).expect("node exists");
        assert!(machine.process.is_none(), "node must be stopped");
        std::mem::replace(&mut machine.disk, disk)
    }

    fn add_machine(&self, node: NodeId, format: u8) {
        let mut rng = self.rng.borrow_mut();
        let disk = Disk::new(SimRng::new(rng.next(), "disk"), self.injected_bug);
        let drift_ppm = i32::try_from(rng.below(2_001)).expect("small") - 1_000;
        let clock = Clock { offset_ns: rng.between(1, 1_000_000_000_000), drift_ppm };
        let shard_count = *rng.pick(self.limits.borrow().shard_counts());
        let machine = Machine {
            disk: Rc::new(disk),
            clock,
            shard_count,
            has_upgrade_hold: self.is_held.get(),
            format,
            process: None,
            address: format!("node{}", node.0),
            init_nodes: Vec::new(),
            join: None,
            lost: None,
            known: None,
            should_run: false,
            is_gone: false,
        };
        self.machines.borrow_mut().insert(node, machine);
    }

    // ---- accessors ----

    /// All nodes, running or not, except those that were [lost](Self::lose).
    pub fn nodes(&self) -> Vec<NodeId> {
        let machines = self.machines.borrow();
        machines.iter().filter(|(_, machine)| !machine.is_gone).map(|(node, _)| *node).collect()
    }

    /// The replicas that each Raft group should have.
    pub fn replica_count(&self) -> usize {
        let node_count = self.nodes().len();
        let configured = self.topology.get().replica_count;
        configured.unwrap_or(placement::replica_count(node_count)).min(node_count)
    }

    /// Each Raft group's status at its leader, unless one has none or is changing its voters.
    pub fn settled_groups(&self) -> Option<Vec<GroupStatus>> {
        let processes = self.processes();
        let led = |raft_group| {
            let threads = processes.iter().flat_map(|process| &process.threads);
            let statuses = threads.filter_map(|thread| thread.groups.status(raft_group));
            let led = statuses.filter(|status| status.leading).max_by_key(|status| status.term);
            led.filter(|status| !status.joint && !status.changing)
        };
        (0..self.raft_group_count).map(RaftGroupId).chain([METADATA_GROUP]).map(led).collect()
    }

    /// The process of a node, if there is one.
    pub fn process(&self, node: NodeId) -> Option<Rc<Process>> {
        self.machines.borrow().get(&node)?.process.clone()
    }

    /// The disk of a node.
    pub fn disk(&self, node: NodeId) -> Rc<Disk> {
        self.machines.borrow()[&node].disk.clone()
    }

    /// The request body after applying any injected bug.
    pub fn body(&self, request: &Value) -> Value {
        let mut body = request.clone();
        if let Some(bug) = self.injected_bug {
            bug.mutate_body(&mut body);
        }
        body
    }

    pub fn raft_group_count(&self) -> u16 {
        self.raft_group_count
    }

    /// How often links were reset so far.
    pub fn link_resets(&self) -> u64 {
        self.network.resets()
    }

    fn processes(&self) -> Vec<Rc<Process>> {
        self.machines.borrow().values().filter_map(|machine| machine.process.clone()).collect()
    }

    /// The highest term of each Raft group.
    pub fn terms(&self) -> Vec<u64> {
        let processes = self.processes();
        let term = |raft_group| {
            let threads = processes.iter().flat_map(|process| &process.threads);
            threads
                .filter_map(|thread| Some(thread.groups.status(raft_group)?.term))
                .max()
                .unwrap_or(0)
        };
        (0..self.raft_group_count).map(RaftGroupId).chain([METADATA_GROUP]).map(term).collect()
    }

    /// The metrics of every running shard.
    pub async fn metrics(&self) -> Vec<(ShardAddr, Box<ShardMetrics>)> {
        let mut all = Vec::new();
        for process in self.processes() {
            for mailbox in process.mailboxes.clone() {
                let shard = mailbox.id;
                let request =
                    async move { mailbox.request(Target::Shard(shard), Request::Metrics).await };
                if let Some(Reply::Metrics(vars)) = self.run_at(&process, request).await {
                    all.push((ShardAddr { node: process.node, shard }, vars));
                }
            }
        }
        all
    }

    // ---- node lifecycle ----

    /// Starts a node on its disk.
    pub fn launch(self: &Rc<Self>, node: NodeId) {
        let (process, fatal) = self.start(node, false);
        let mut machines = self.machines.borrow_mut();
        let machine = machines.get_mut(&node).expect("node exists");
        (machine.should_run, machine.process) = (true, Some(process.clone()));
        machine.is_gone = false;
        drop(machines);
        self.trace.record(|| format!("node {} starts", node.0));
        let cluster = self.clone();
        Executor::current().enter(WORLD, || {
            spawn(self.clone().invite_when_asked(process.clone()));
            spawn(self.clone().replace_when_asked(process.clone()));
            spawn(async move {
                fatal.wait().await;
                cluster.restart_after_failure(&process).await;
            });
        });
    }

    /// The operator runs `jindou cluster add` whenever a node prints that command.
    async fn invite_when_asked(self: Rc<Self>, joiner: Rc<Process>) {
        let node = joiner.node;
        loop {
            joiner.common.uninvited.wait().await;
            let addr = self.machines.borrow()[&node].address.clone();
            for member in self.processes().into_iter().filter(|other| other.is_ready()) {
                let (control, addr) = (member.threads[0].control.clone(), addr.clone());
                let invite = async move { control.invite(node, addr).await };
                let result = self.run_at(&member, invite).await;
                self.trace.record(|| format!("addition of node {}: {result:?}", node.0));
            }
        }
    }

    /// The operator runs `jindou cluster replace` whenever a node prints that command. A node does so
    /// if it moved after it was registered, but before it had finished joining.
    async fn replace_when_asked(self: Rc<Self>, joiner: Rc<Process>) {
        let node = joiner.node;
        loop {
            joiner.common.registered_elsewhere.wait().await;
            let Some(member) = self.processes().into_iter().find(|other| other.is_ready()) else {
                continue;
            };
            let change =
                NodeChange::Replace { addr: self.machines.borrow()[&node].address.clone() };
            let request = ControlRequest::Node { node: node.0, change, hops: 0 };
            let control = member.threads[0].control.clone();
            let response = self.run_at(&member, async move { control.handle(request).await }).await;
            self.trace.record(|| format!("replacement of node {}: {response:?}", node.0));
        }
    }

    /// Starts a process on a node's disk. Also returns its fatal error notification.
    fn start(&self, node: NodeId, is_hidden: bool) -> (Rc<Process>, Arc<Notify>) {
        self.starts.set(self.starts.get() + 1);
        let rng = SimRng::new(self.rng.borrow_mut().next(), "process");
        let mut machines = self.machines.borrow_mut();
        let running: Vec<NodeId> = machines
            .iter()
            .filter(|(_, machine)| machine.process.is_some())
            .map(|(node, _)| *node)
            .collect();
        let machine = machines.get_mut(&node).expect("node exists");
        assert!(machine.process.is_none(), "node must be stopped");
        let mut members = machine.init_nodes.clone();
        if self.injected_bug == Some(InjectedBug::BootstrapWithoutPeers) {
            // Treat unreachable nodes as empty and leave them out.
            members.retain(|(other, _)| *other == node || running.contains(other));
        }
        let stale_metadata =
            machine.lost.take().filter(|_| self.injected_bug == Some(InjectedBug::WipedNodeVotes));
        // That bug skips the join, which would raise the directory's format.
        let format = stale_metadata.as_ref().map_or(0, |metadata| metadata.format);
        let (disk, fatal) = (machine.disk.clone(), Arc::new(Notify::default()));
        let (on_fatal, groups_fatal) = (fatal.clone(), fatal.clone());
        let start = ProcessConfig {
            settings: self.settings(node, machine),
            is_hidden,
            has_congestion: self.limits.borrow().are_tiny,
            runs_jobs: self.features.iter().any(|feature| feature.needs_jobs()),
            monitors_health: self.probes_health,
            topology: self.topology.get(),
            clock: machine.clock,
            open_stores: Box::new(move |process| {
                let stores = disk.open(process, Arc::new(move || on_fatal.notify()));
                stores.format.fetch_max(format, std::sync::atomic::Ordering::Relaxed);
                stores
            }),
            address: machine.address.clone(),
            members,
            seed: machine.join.clone(),
            stale_metadata,
            rng,
            format: machine.format,
            has_upgrade_hold: machine.has_upgrade_hold,
            is_held: self.is_held.clone(),
            receiver: self.receiver.clone(),
            injected_bug: self.injected_bug,
            fatal: groups_fatal,
        };
        (Process::start(&self.network, &self.trace, start), fatal)
    }

    /// Starts a node that clients, health checks and the history do not see.
    pub fn launch_hidden(&self, node: NodeId) -> Rc<Process> {
        self.start(node, true).0
    }

    /// Kills a process from [`Self::launch_hidden`].
    pub fn kill_hidden(&self, process: &Process) {
        self.network.close(process.node, true);
        Executor::current().kill(process.process);
        process.threads.iter().for_each(ShardThread::release);
        self.disk(process.node).crash();
    }

    /// Creates a disk on which this node ID bootstrapped a separate cluster.
    pub async fn foreign_disk(&self, node: NodeId, rng: SimRng) -> Rc<Disk> {
        let foreign = Rc::new(Disk::new(rng, self.injected_bug));
        let own = self.change_disk(node, foreign.clone());
        let machine = |change: &dyn Fn(&mut Machine)| {
            change(self.machines.borrow_mut().get_mut(&node).expect("node exists"));
        };
        let (list, join, address) = {
            let machines = self.machines.borrow();
            let Machine { init_nodes, join, address, .. } = &machines[&node];
            (init_nodes.clone(), join.clone(), address.clone())
        };
        machine(&|machine| {
            (machine.init_nodes, machine.join) = (Vec::new(), None);
            machine.address.push('?');
        });
        let process = self.launch_hidden(node);
        while !process.is_ready() {
            sleep(Duration::from_millis(20)).await;
        }
        self.kill_hidden(&process);
        machine(&|machine| {
            (machine.init_nodes, machine.join) = (list.clone(), join.clone());
            machine.address.clone_from(&address);
        });
        self.change_disk(node, own);
        foreign
    }

    /// Some starts use tiny limits to make rare paths common: several entries of a Raft group in
    /// flight, and entries waiting for evicted rows.
    fn settings(&self, node: NodeId, machine: &Machine) -> Settings {
        let (mut usual, mut rng) = (Settings::default(), self.rng.borrow_mut());
        self.limits.borrow_mut().apply(&mut usual);
        let has_webhooks = self.features.contains(&WorkloadFeature::Webhooks);
        Settings {
            node,
            shard_count: machine.shard_count,
            raft_group_count: self.raft_group_count,
            idle_ms: 15_000,
            retry_ms: 5_000,
            retry_scan_ms: 2_500,
            entry_size_target: *rng.pick(&[usual.entry_size_target, 1]),
            token_auth: has_webhooks,
            // Lets a script's own clients log in.
            visitor_suffix: if has_webhooks { VISITOR_SUFFIX } else { "" }.into(),
            webhook_flags: if has_webhooks { webhook_flag::OFFLINE } else { 0 },
            status_webhook_on: has_webhooks,
            has_hook: self.features.contains(&WorkloadFeature::Hook),
            expire_on: self.features.contains(&WorkloadFeature::Changes),
            change_webhook_on: has_webhooks,
            cache_size_max: *rng.pick(&[usual.cache_size_max, usual.cache_size_max, 2_000]),
            ..usual
        }
    }

    /// Exits a node after a fatal error, then restarts it.
    async fn restart_after_failure(self: &Rc<Self>, process: &Rc<Process>) {
        sleep(Duration::from_millis(1)).await;
        let is_same = |other: Rc<Process>| other.process == process.process;
        if !self.process(process.node).is_some_and(is_same) {
            return;
        }
        self.trace.record(|| format!("node {} exits after a fatal error", process.node.0));
        self.terminate(process.node, true);
        sleep(Duration::from_millis(RESTART_DELAY_MS)).await;
        let is_free = {
            let machines = self.machines.borrow();
            machines
                .get(&process.node)
                .is_some_and(|machine| machine.should_run && machine.process.is_none())
        };
        if is_free {
            self.launch(process.node);
        }
    }

    /// Kills a node. With `sends_reset` its connections are reset; otherwise the host disappears
    /// too.
    pub fn kill(&self, node: NodeId, sends_reset: bool) {
        let mut machines = self.machines.borrow_mut();
        machines.get_mut(&node).expect("node exists").should_run = false;
        drop(machines);
        self.terminate(node, sends_reset);
    }

    /// Kills a node that is not expected back. It remains a member, and [`Self::launch`] returns it.
    pub fn lose(&self, node: NodeId, sends_reset: bool) {
        self.kill(node, sends_reset);
        self.machines.borrow_mut().get_mut(&node).expect("node exists").is_gone = true;
        self.trace.record(|| format!("node {} is lost", node.0));
    }

    fn terminate(&self, node: NodeId, sends_reset: bool) {
        let process =
            self.machines.borrow_mut().get_mut(&node).and_then(|machine| machine.process.take());
        let Some(process) = process else { return };
        let known = process.common.gate.common.metadata.read(Clone::clone);
        self.machines.borrow_mut().get_mut(&node).expect("node exists").known = Some(known);
        self.network.close(node, sends_reset);
        if sends_reset {
            process.mailboxes.iter().for_each(|mailbox| mailbox.reset_all());
        }
        Executor::current().kill(process.process);
        process.threads.iter().for_each(ShardThread::release);
        self.disk(node).crash();
    }

    /// Erases a stopped node's disk. Also unsets a `cluster.seed` that names a lost node, because it overrides
    /// `cluster.initNodes`.
    pub fn wipe(&self, node: NodeId) {
        let remaining = self.nodes();
        let disk = Disk::new(SimRng::new(self.rng.borrow_mut().next(), "disk"), self.injected_bug);
        let mut machines = self.machines.borrow_mut();
        let machine = machines.get_mut(&node).expect("node exists");
        assert!(machine.process.is_none(), "node must be stopped");
        machine.disk = Rc::new(disk);
        machine.lost.clone_from(&machine.known);
        machine.join.take_if(|(seed, _)| !remaining.contains(seed));
    }

    /// Changes a node's shard count from its next start.
    pub fn reshard(&self, node: NodeId, shard_count: u16) {
        self.machines.borrow_mut().get_mut(&node).expect("node exists").shard_count = shard_count;
    }

    /// Upgrades a node to the newest release from its next start.
    pub fn upgrade(&self, node: NodeId) {
        self.machines.borrow_mut().get_mut(&node).expect("node exists").format = NEWEST_FORMAT;
    }

    /// Returns a node to the previous release from its next start.
    pub fn roll_back(&self, node: NodeId) {
        self.machines.borrow_mut().get_mut(&node).expect("node exists").format =
            PREVIOUS.entry_format;
    }

    /// Upgrades a stopped node, and removes its `cluster.upgradeHold`.
    pub fn lift_hold(&self, node: NodeId) {
        self.upgrade(node);
        let mut machines = self.machines.borrow_mut();
        machines.get_mut(&node).expect("node exists").has_upgrade_hold = false;
        self.is_held.set(machines.values().any(|one| one.has_upgrade_hold && !one.is_gone));
    }

    /// Stops a node gracefully: transfers leadership, drains clients and exits.
    pub async fn stop(&self, node: NodeId) {
        let Some(process) = self.process(node) else { return };
        let handed = process.threads.iter().map(|thread| thread.groups.clone());
        for groups in handed.collect::<Vec<_>>() {
            self.run_at(&process, async move { groups.transfer_all_leadership().await }).await;
        }
        for mailbox in process.mailboxes.clone() {
            self.run_at(&process, async move { mailbox.drain() }).await;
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
        for attempt in 1.. {
            if self.process(node).is_some_and(|process| process.is_ready()) {
                return;
            }
            if attempt % 1_000 == 0 {
                self.trace.record(|| {
                    format!("node {} is not ready: {}", node.0, self.describe_replicas())
                });
            }
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// Waits until every Raft group has all its voters and each of them may vote.
    pub async fn await_fully_replicated(&self) {
        for attempt in 1.. {
            if self.is_fully_replicated() {
                return;
            }
            if attempt % 400 == 0 {
                self.trace.record(|| format!("not fully replicated: {}", self.describe_replicas()));
            }
            sleep(Duration::from_millis(50)).await;
        }
    }

    /// Formats every replica's status for the trace.
    pub(crate) fn describe_replicas(&self) -> String {
        let mut lines = Vec::new();
        for process in self.nodes().into_iter().filter_map(|node| self.process(node)) {
            let raft_groups = (0..self.raft_group_count).map(RaftGroupId).chain([METADATA_GROUP]);
            let leaders = raft_groups
                .map(|raft_group| process.router.leader(raft_group).map_or(0, |node| node.0));
            lines.push(format!(
                "node {} ready {}, leaders {:?}",
                process.node.0,
                process.is_ready(),
                leaders.collect::<Vec<_>>()
            ));
            for groups in process.threads.iter().map(|thread| &thread.groups) {
                let status = |raft_group| Some((raft_group, groups.status(raft_group)?));
                for (raft_group, status) in groups.raft_groups().into_iter().filter_map(status) {
                    let voters: Vec<u64> = status.voters.iter().map(|voter| voter.0).collect();
                    let (leads, votes, term) = (status.leading, status.may_vote, status.term);
                    lines.push(format!(
                        "{raft_group} {voters:?} in {term:#x} leads {leads} votes {votes}"
                    ));
                }
            }
        }
        lines.join(", ")
    }

    fn is_fully_replicated(&self) -> bool {
        let nodes = self.nodes();
        let processes: Vec<_> = nodes.iter().filter_map(|node| self.process(*node)).collect();
        let wanted = self.replica_count();
        let raft_groups = (0..self.raft_group_count).map(RaftGroupId).chain([METADATA_GROUP]);
        let is_whole = |raft_group: RaftGroupId| {
            let statuses = processes.iter().filter_map(|process| {
                let status =
                    process.threads.iter().find_map(|thread| thread.groups.status(raft_group))?;
                Some((process.node, status))
            });
            let statuses: BTreeMap<_, _> = statuses.collect();
            let may_vote = |voter| statuses.get(voter).is_some_and(|status| status.may_vote);
            statuses.values().any(|led| {
                // A lost node keeps its vote in the metadata group if no other node can take it.
                let has_spare = nodes.iter().any(|node| !led.voters.contains(node));
                let may_stay = raft_group == METADATA_GROUP && !has_spare;
                let (present, lost): (Vec<_>, Vec<_>) =
                    led.voters.iter().partition(|voter| nodes.contains(voter));
                led.leading
                    && !led.joint
                    && present.len() >= wanted
                    && (lost.is_empty() || may_stay && present.len() > lost.len() + 1)
                    && present.into_iter().all(may_vote)
            })
        };
        processes.len() == nodes.len() && processes.iter().all(|process| process.is_ready()) && {
            raft_groups
        }
        .all(is_whole)
    }
}
