//! Launches clusters of real nodes, configured as in the deployment guide.

use std::{
    collections::BTreeMap,
    ops::{Deref, DerefMut},
    process::{Command, Output},
    sync::{RwLock, RwLockReadGuard, RwLockWriteGuard},
    time::Duration,
};

use serde_json::{Value, json};

use super::{
    REBALANCE_TIMEOUT,
    api::Api,
    eventually, eventually_within, http,
    node::{Endpoint, Node},
    server_binary,
};

/// Defaults for nodes that share a machine. A pinned shard cannot leave a busy CPU, and one that
/// waits for 600 ms loses its leaderships. The shard count makes placement the same on any machine.
pub const SHARED_MACHINE: [(&str, &str); 2] = [("WK_PINNING", "never"), ("WK_SHARDS", "2")];

/// The number of Raft groups that each node holds and leads, by node ID.
pub type Distribution = BTreeMap<u16, (u32, u32)>;

/// Nodes with consecutive IDs. It dereferences to a slice of them.
pub struct TestCluster {
    nodes: Vec<Node>,
    first_id: u16,
}

impl TestCluster {
    /// Bootstraps `count` nodes with IDs from 1.
    pub fn start(count: usize, environment: &[(&str, &str)]) -> Self {
        let mut cluster = Self::prepare(count, environment);
        cluster.bootstrap();
        cluster
    }

    /// Prepares `count` nodes with IDs from 1. They are not started, and know no peers.
    pub fn prepare(count: usize, environment: &[(&str, &str)]) -> Self {
        let environment = [&SHARED_MACHINE, environment].concat();
        Self::of((0..count).map(|_| Node::prepare(&environment)), 1)
    }

    /// Numbers prepared nodes from `first_id`.
    pub fn of(nodes: impl IntoIterator<Item = Node>, first_id: u16) -> Self {
        let mut cluster = Self { nodes: Vec::new(), first_id };
        nodes.into_iter().for_each(|node| cluster.push(node));
        cluster
    }

    /// Adds a prepared node with the next ID.
    pub fn push(&mut self, mut node: Node) {
        node.set("WK_CLUSTER_NODEID", &self.id(self.len()).to_string());
        node.set_reachable();
        self.nodes.push(node);
    }

    /// The ID of the node at `index`.
    pub fn id(&self, index: usize) -> u16 {
        self.first_id + index as u16
    }

    /// The index of the node whose ID is this field of a response.
    pub fn index_of(&self, id: &Value) -> usize {
        (id.as_u64().unwrap() - u64::from(self.first_id)) as usize
    }

    /// `ID@HOST:PORT`.
    pub fn member(&self, index: usize) -> String {
        format!("{}@{}", self.id(index), self[index].cluster())
    }

    /// `ID@HOST:PORT` of all nodes, as a value for `cluster.initNodes`.
    pub fn members(&self) -> String {
        Vec::from_iter((0..self.len()).map(|index| self.member(index))).join(" ")
    }

    /// The client endpoints of all nodes, running or not.
    pub fn endpoints(&self) -> Vec<Endpoint> {
        self.iter().zip(self.first_id..).map(|(node, id)| node.endpoint(id)).collect()
    }

    /// Lists all nodes in each one's `cluster.initNodes`.
    pub fn set_init_nodes(&mut self) {
        let members = self.members();
        for node in &mut self.nodes {
            node.set("WK_CLUSTER_APIURL", &format!("http://{}", node.api_address()));
            node.set("WK_CLUSTER_INITNODES", &members);
        }
    }

    /// Makes the node at `index` join through the one at `seed`.
    pub fn set_seed(&mut self, index: usize, seed: usize) {
        let seed = self.member(seed);
        self[index].set("WK_CLUSTER_SEED", &seed);
    }

    /// Like [`Self::set_seed`], and adds the node as `jindou cluster add` does. The seed must be running.
    pub fn invite(&mut self, index: usize, seed: usize) {
        self.set_seed(index, seed);
        let path = format!("/cluster/nodes/{}/add", self.id(index));
        let body = json!({"addr": self[index].cluster()});
        eventually(&path, || self[seed].api().try_post_json(&path, &body).ok());
    }

    /// Starts all nodes as a new cluster, and waits until they serve and placement has settled.
    pub fn bootstrap(&mut self) {
        if self.len() == 1 {
            return self.launch_all();
        }
        self.set_init_nodes();
        self.launch_all();
        self.await_balance();
    }

    /// Starts all nodes and waits until they serve.
    pub fn launch_all(&mut self) {
        self.iter_mut().for_each(Node::launch);
        self.wait_all();
    }

    /// Waits until all nodes serve.
    pub fn wait_all(&mut self) {
        for node in &mut self.nodes {
            node.wait_ready();
        }
    }

    /// Sends SIGKILL to all running nodes.
    pub fn kill_all(&mut self) {
        for node in &mut self.nodes {
            if node.is_alive() {
                node.kill();
            }
        }
    }

    /// Runs the `jindou` CLI against a node.
    pub fn run_cli(&self, index: usize, args: &[&str]) -> Output {
        let url = format!("http://{}", self[index].api_address());
        Command::new(server_binary()).args(args).args(["--server", &url]).output().unwrap()
    }

    /// A node's `/cluster/info`.
    pub fn info(&self, index: usize) -> Value {
        self[index].api().get("/cluster/info")
    }

    /// Waits until a node's `/readyz` contains a string, and returns the body.
    pub fn await_readyz(&self, index: usize, expected: &str) -> String {
        eventually(&format!("{expected:?} in /readyz of node {}", self.id(index)), || {
            let reply = http::request(&self[index].api_address(), "GET", "/readyz", b"").ok()?;
            Some(reply.text()).filter(|text| text.contains(expected))
        })
    }

    /// Waits until a node sees exactly `count` replicas of each slot, all of them in sync.
    pub fn await_replicas(&self, index: usize, count: usize) {
        eventually_within(REBALANCE_TIMEOUT, &format!("{count} replicas of each slot"), || {
            let is_exact = |slot: &Value| slot["replicas"].as_array().map(Vec::len) == Some(count);
            self.slots_in_sync(index, count)?.iter().all(is_exact).then_some(())
        });
    }

    /// Whether all nodes are online and all replicas in sync, so that a node may fail.
    pub fn is_in_sync(&self) -> bool {
        self.slots_in_sync(0, self.len().min(3)).is_some()
    }

    /// Waits until all replicas are in sync, and the nodes hold and lead equal shares to within one.
    pub fn await_balance(&self) -> Distribution {
        eventually_within(REBALANCE_TIMEOUT, "balanced replicas and leaders", || {
            let nodes = self.distribution()?;
            let is_even = |of: fn(&(u32, u32)) -> u32| {
                nodes.values().map(of).max() <= nodes.values().map(|counts| of(counts) + 1).min()
            };
            (is_even(|counts| counts.0) && is_even(|counts| counts.1)).then_some(nodes)
        })
    }

    /// The slots as a node sees them, if each has a leader and at least `count` settled replicas.
    fn slots_in_sync(&self, index: usize, count: usize) -> Option<Vec<Value>> {
        let info = self[index].api().try_get_json("/cluster/info").ok()?;
        let (slots, metadata) = (info["slots"].as_array()?, &info["metadata"]);
        let is_in_sync = |group: &Value| {
            group["replicas"].as_array().is_some_and(|replicas| replicas.len() >= count)
                && group["leader"].is_u64()
                && ["empty", "changing", "lagging", "stalled"].iter().all(|of| group[of].is_null())
        };
        // The metadata group has permanent learners, and a single node does not report it.
        (info["nodes"].as_array()?.iter().all(|node| node["online"] == true)
            && !slots.is_empty()
            && slots.iter().all(|slot| is_in_sync(slot) && slot["learners"].is_null())
            && (count == 1 || is_in_sync(metadata)))
        .then(|| slots.clone())
    }

    /// `None` unless all replicas are in sync.
    fn distribution(&self) -> Option<Distribution> {
        let slots = self.slots_in_sync(0, self.len().min(3))?;
        let mut counts = vec![(0, 0); self.len()];
        for slot in &slots {
            slot["replicas"].as_array()?.iter().for_each(|id| counts[self.index_of(id)].0 += 1);
            counts[self.index_of(&slot["leader"])].1 += 1;
        }
        // "17 of 17 groups have a reachable leader" includes the metadata group.
        let ready = self[0].api().try_get_json("/readyz").ok()?;
        let groups: u32 = ready["checks"][0]["detail"].as_str()?.split(' ').nth(2)?.parse().ok()?;
        let share = slots.len() as u32 / (groups - 1);
        let counts = counts.into_iter().map(|(held, led)| (held / share, led / share));
        Some((self.first_id..).zip(counts).collect())
    }
}

impl Deref for TestCluster {
    type Target = [Node];

    fn deref(&self) -> &[Node] {
        &self.nodes
    }
}

impl DerefMut for TestCluster {
    fn deref_mut(&mut self) -> &mut [Node] {
        &mut self.nodes
    }
}

/// A running [`TestCluster`] whose nodes some threads use while others kill them. IDs start at
/// 1001, the default of a single node.
pub struct Nodes {
    nodes: Vec<RwLock<Node>>,
    endpoints: Vec<Endpoint>,
}

impl Nodes {
    /// Bootstraps `count` nodes.
    pub fn start(count: usize, environment: &[(&str, &str)]) -> Self {
        Self::start_prepared(TestCluster::prepare(count, environment).nodes)
    }

    /// Bootstraps these nodes as one cluster.
    pub fn start_prepared(nodes: Vec<Node>) -> Self {
        let mut cluster = TestCluster::of(nodes, 1001);
        cluster.bootstrap();
        let endpoints = cluster.endpoints();
        Self { nodes: cluster.nodes.into_iter().map(RwLock::new).collect(), endpoints }
    }

    /// An API client for the node at `index`, modulo the node count.
    pub fn api(&self, index: usize) -> Api {
        Api::new(self.endpoints[index % self.endpoints.len()].http.clone())
    }

    /// The client endpoints of all nodes, running or not.
    pub fn endpoints(&self) -> &[Endpoint] {
        &self.endpoints
    }

    /// A node, which cannot be killed while the guard is held.
    pub fn node(&self, index: usize) -> RwLockReadGuard<'_, Node> {
        self.nodes[index].read().unwrap()
    }

    /// Exclusive access to a node, for killing or starting it.
    pub fn node_mut(&self, index: usize) -> RwLockWriteGuard<'_, Node> {
        self.nodes[index].write().unwrap()
    }

    /// Iterates over all nodes.
    pub fn iter(&self) -> impl Iterator<Item = RwLockReadGuard<'_, Node>> {
        self.nodes.iter().map(|node| node.read().unwrap())
    }

    /// Kills a node and restarts it after `downtime`.
    pub fn restart(&self, index: usize, downtime: Duration) {
        let mut node = self.nodes[index].write().unwrap();
        node.kill();
        std::thread::sleep(downtime);
        node.restart();
    }
}
