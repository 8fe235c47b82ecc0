//! A cluster of real nodes, configured as in the deployment guide, and the faults that can be
//! injected into it.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::sync::{Arc, RwLock};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

use crate::net::{Host, Network, Wire};
use crate::support::api::Api;
use crate::support::node::{Door, Node};
use crate::support::volume::Volume;
use crate::support::{SPREAD_MAX, eventually, eventually_within, shim};

/// Timeout for a node to start serving.
const START_MAX: Duration = Duration::from_secs(60);

/// The control file of the `faulty` shim, in a node's directory.
pub const FAULT: &str = "fault";

/// The endpoints of all nodes; extended when a node joins.
pub type Doors = Arc<RwLock<Vec<Door>>>;

/// A cluster whose nodes are addressed by zero-based index.
pub struct Cluster<'n> {
    network: &'n Network,
    /// Per-node file systems, if any. Unmounted before the node directories are removed.
    pub volumes: Vec<Volume>,
    nodes: Vec<Node>,
    doors: Doors,
}

impl<'n> Cluster<'n> {
    /// Bootstraps `count` nodes and waits until they serve.
    pub fn start(network: &'n Network, count: usize, environment: &[(&str, &str)]) -> Self {
        Self::start_on(network, count, environment, None).unwrap()
    }

    /// Like [`Self::start`], optionally with a file system of this size for each node; `None` if
    /// mounting is not permitted.
    pub fn start_on(
        network: &'n Network,
        count: usize,
        environment: &[(&str, &str)],
        volume_size: Option<u64>,
    ) -> Option<Self> {
        let mut cluster =
            Self { network, volumes: Vec::new(), nodes: Vec::new(), doors: Doors::default() };
        for _ in 0..count {
            let place = cluster.prepare(environment);
            if let Some(size) = volume_size {
                cluster.volumes.push(Volume::mount(&cluster.nodes[place].data(), size)?);
            }
        }
        if count > 1 {
            let list: Vec<_> = (0..count).map(|place| cluster.member(place)).collect();
            for node in &mut cluster.nodes {
                node.set("WK_CLUSTER_INITNODES", &list.join(" "));
            }
        }
        for node in &mut cluster.nodes {
            node.launch();
        }
        for place in 0..count {
            cluster.await_serving(place);
            cluster.open(place);
        }
        Some(cluster)
    }

    /// Adds a node without starting it, and returns its index.
    fn prepare(&mut self, environment: &[(&str, &str)]) -> usize {
        let place = self.nodes.len();
        let id = self.id(place).to_string();
        let host = Host::try_from(place + 1).unwrap();
        let mut node =
            Node::prepare_at(self.network.place(host).unwrap(), &format!("n{id}"), environment);
        let api = format!("http://{}", node.api_address());
        for (name, value) in [("WK_CLUSTER_NODEID", &id), ("WK_CLUSTER_APIURL", &api)] {
            node.set(name, value);
        }
        node.set_reachable();
        self.nodes.push(node);
        place
    }

    fn open(&self, place: usize) {
        let door = self.nodes[place].door(self.id(place));
        self.doors.write().unwrap().push(door);
    }

    pub fn node(&self, place: usize) -> &Node {
        &self.nodes[place]
    }

    /// Number of nodes.
    pub fn count(&self) -> usize {
        self.nodes.len()
    }

    /// `WK_CLUSTER_NODEID`.
    pub fn id(&self, place: usize) -> u16 {
        1001 + u16::try_from(place).unwrap()
    }

    /// `ID@HOST:PORT`.
    fn member(&self, place: usize) -> String {
        format!("{}@{}", self.id(place), self.nodes[place].cluster())
    }

    /// The nodes' client endpoints.
    pub fn doors(&self) -> Doors {
        Arc::clone(&self.doors)
    }

    /// The process IDs of the running nodes.
    pub fn pids(&self) -> Vec<u32> {
        self.nodes.iter().map(Node::pid).collect()
    }

    /// Waits until a node reports healthy.
    pub fn await_serving(&mut self, place: usize) {
        let (start, id) = (Instant::now(), self.id(place));
        let node = &mut self.nodes[place];
        while !node.serves() {
            assert!(node.is_alive(), "node {id} exited during startup");
            assert!(start.elapsed() < START_MAX, "node {id} does not serve after {START_MAX:?}");
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// SIGKILL.
    pub fn kill(&mut self, place: usize) {
        self.nodes[place].kill();
    }

    /// Starts a node without waiting until it serves.
    pub fn launch(&mut self, place: usize) {
        self.nodes[place].launch();
    }

    /// Empties its data directory.
    pub fn wipe(&mut self, place: usize) {
        self.nodes[place].wipe();
    }

    /// Injects or clears a disk error; see `tests/node/shim/faulty.c`.
    pub fn set_disk(&self, place: usize, error: Option<&str>) {
        shim::set_fault(&self.nodes[place].folder().join(FAULT), error);
    }

    /// Flips a bit in the middle of the log's journal.
    pub fn damage_log(&self, place: usize) {
        let journal = self.nodes[place].log_journal();
        let mut bytes = fs::read(&journal).unwrap();
        let end = bytes.iter().rposition(|byte| *byte != 0).unwrap();
        bytes[end / 2] ^= 1;
        fs::write(journal, bytes).unwrap();
    }

    /// Cuts off the second half of what a write-ahead log holds, or of the log's journal if there is none.
    pub fn truncate_log(&self, place: usize, leaves_zeros: bool) {
        let wal = self.nodes[place].data().join("data/log.0.wal");
        let path = if wal.exists() { wal } else { self.nodes[place].log_journal() };
        let bytes = fs::read(&path).unwrap();
        let used = bytes.iter().rposition(|byte| ![0, 0xff].contains(byte)).unwrap();
        let file = fs::File::options().write(true).open(path).unwrap();
        file.set_len(used as u64 / 2).unwrap();
        // Once the ring has wrapped, its second half may hold nothing that is needed.
        if leaves_zeros && used < bytes.len() / 2 {
            file.set_len(bytes.len() as u64).unwrap();
        }
    }

    /// Runs `jindou data repair` for a stopped node.
    pub fn repair(&self, place: usize) {
        let status =
            self.nodes[place].command().args(["data", "repair", "--yes"]).status().unwrap();
        assert!(status.success(), "repairing node {}: {status}", self.id(place));
    }

    /// Waits until a node exits with an error, and checks that it logged the reason.
    pub fn await_fault(&mut self, place: usize, why: &str) {
        let (id, node) = (self.id(place), &mut self.nodes[place]);
        let status = node.ended();
        assert!(!status.success(), "node {id} exited with {status}");
        assert!(node.log().contains(why), "node {id} did not log `{why}`");
    }

    /// SIGSTOP.
    pub fn pause(&self, place: usize) {
        self.nodes[place].signal(Signal::SIGSTOP);
    }

    /// SIGCONT.
    pub fn resume(&self, place: usize) {
        self.nodes[place].signal(Signal::SIGCONT);
    }

    /// Sends SIGTERM and waits for a clean exit.
    pub fn stop(&mut self, place: usize) -> Duration {
        let id = self.id(place);
        let (status, took) = self.nodes[place].terminate();
        assert!(status.success(), "node {id} exited with {status} after SIGTERM");
        took
    }

    /// Starts a new node that joins through the first, and waits until it serves.
    pub fn join(&mut self, environment: &[(&str, &str)]) -> usize {
        let place = self.prepare(environment);
        let seed = self.member(0);
        self.nodes[place].set("WK_CLUSTER_SEED", &seed);
        self.nodes[place].launch();
        self.await_serving(place);
        self.open(place);
        place
    }

    /// Sets the impairment of packets from one node to another.
    pub fn set_wire(&self, from: usize, to: usize, wire: Wire) {
        let host = |place: usize| Host::try_from(place + 1).unwrap();
        self.network.wire().unwrap().set(host(from), host(to), wire);
    }

    /// Partitions a node from all other nodes, or reconnects it.
    pub fn set_isolated(&self, place: usize, cut: bool) {
        let wire = Wire { cut, ..Wire::default() };
        for other in (0..self.count()).filter(|other| *other != place) {
            self.set_wire(place, other, wire);
            self.set_wire(other, place, wire);
        }
    }

    /// Disconnects a node from both peers and clients, or reconnects it.
    pub fn set_unplugged(&self, place: usize, cut: bool) {
        let host = |place: usize| Host::try_from(place + 1).unwrap();
        let others: Vec<_> = (0..self.count()).filter(|other| *other != place).map(host).collect();
        self.network.set_unplugged(host(place), &others, cut);
    }

    /// Removes all network faults.
    pub fn heal(&self) {
        self.network.wire().unwrap().heal();
    }

    /// Replicas and leaders of Raft groups per node, as this node sees them.
    pub fn spread(&self, place: usize) -> io::Result<BTreeMap<u16, (u32, u32)>> {
        let api = Api::new(self.nodes[place].api_address()).within(Duration::from_secs(5));
        let all = api.look("/cluster/allslot")?;
        let strange = || io::Error::other(format!("malformed slot list: {all}"));
        let slots = all["data"].as_array().ok_or_else(strange)?;
        let id = |value: &serde_json::Value| value.as_u64().and_then(|id| u16::try_from(id).ok());
        let mut nodes = BTreeMap::<u16, (u32, u32)>::new();
        for slot in slots {
            for replica in slot["replicas"].as_array().ok_or_else(strange)? {
                nodes.entry(id(replica).ok_or_else(strange)?).or_default().0 += 1;
            }
            if let Some(leader) = id(&slot["leader_id"]).filter(|leader| *leader != 0) {
                nodes.entry(leader).or_default().1 += 1;
            }
        }
        // Several slots share a Raft group, and only whole groups move.
        let ready = api.look("/readyz")?;
        let groups = ready["checks"][0]["detail"]
            .as_str()
            .and_then(|text| text.split(' ').nth(2)?.parse::<usize>().ok());
        let share = u32::try_from(slots.len() / (groups.ok_or_else(strange)? - 1)).unwrap();
        Ok(nodes
            .into_iter()
            .map(|(node, (held, led))| (node, (held / share, led / share)))
            .collect())
    }

    /// Waits until replicas and leaders are balanced or the timeout expires, and returns the
    /// distribution.
    pub fn await_spread(&self) -> BTreeMap<u16, (u32, u32)> {
        let start = Instant::now();
        // An emptied replica is still listed until it has been replaced.
        eventually_within(SPREAD_MAX, "all replicas are in sync", || {
            let slots = self.nodes[0].api().look("/cluster/allslot").ok()?;
            let metadata = &self.nodes[0].api().look("/cluster/info").ok()?["metadata"];
            let is_whole = metadata["empty"].is_null()
                && metadata["changing"].is_null()
                && metadata["replicas"].as_array()?.len() >= self.count().min(3);
            (is_whole && slots["data"].as_array()?.iter().all(|slot| slot["health"].is_null()))
                .then_some(())
        });
        loop {
            let spread = eventually("a list of all slots", || self.spread(0).ok());
            let even = |of: fn(&(u32, u32)) -> u32| {
                let (low, high) = (spread.values().map(of).min(), spread.values().map(of).max());
                low.zip(high).is_some_and(|(low, high)| high - low <= 1)
            };
            let all = spread.len() == self.count();
            if all && even(|counts| counts.0) && even(|counts| counts.1) {
                return spread;
            }
            if start.elapsed() > SPREAD_MAX {
                return spread;
            }
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    /// Keeps the data and logs after the test, and returns their paths.
    pub fn keep(&mut self) -> Vec<String> {
        self.nodes.iter_mut().map(|node| node.keep().display().to_string()).collect()
    }
}
