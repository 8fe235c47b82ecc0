//! A cluster of real nodes, configured as in the deployment guide, and the faults that can be
//! injected into it.

use std::{
    collections::BTreeMap,
    fs, io,
    sync::{Arc, RwLock},
    time::{Duration, Instant},
};

use jindou_testkit::{
    REBALANCE_TIMEOUT,
    api::Api,
    eventually, eventually_within,
    node::{Endpoint, Node},
    shim,
    volume::Volume,
};
use nix::sys::signal::Signal;

use crate::net::{Host, Impairment, Network};

/// Timeout for a node to start serving.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Longer than the balancer's idle interval. No event marks the last exchange of leaders between shards.
const STABLE_TIME: Duration = Duration::from_millis(1200);

/// The control file of the `faulty` shim, in a node's directory.
pub const FAULT: &str = "fault";

/// The endpoints of all nodes; extended when a node joins.
pub type SharedEndpoints = Arc<RwLock<Vec<Endpoint>>>;

/// A cluster whose nodes are addressed by zero-based index.
pub struct Cluster<'n> {
    network: &'n Network,
    /// Per-node file systems, if any. Unmounted before the node directories are removed.
    pub volumes: Vec<Volume>,
    nodes: Vec<Node>,
    endpoints: SharedEndpoints,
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
        let mut cluster = Self {
            network,
            volumes: Vec::new(),
            nodes: Vec::new(),
            endpoints: SharedEndpoints::default(),
        };
        for _ in 0..count {
            let index = cluster.prepare(environment);
            if let Some(size) = volume_size {
                cluster.volumes.push(Volume::mount(&cluster.nodes[index].data(), size));
            }
        }
        if count > 1 {
            let list: Vec<_> = (0..count).map(|index| cluster.member(index)).collect();
            for node in &mut cluster.nodes {
                node.set("WK_CLUSTER_INITNODES", &list.join(" "));
            }
        }
        for node in &mut cluster.nodes {
            node.launch();
        }
        for index in 0..count {
            cluster.await_serving(index);
            cluster.publish_endpoint(index);
        }
        Some(cluster)
    }

    /// Adds a node without starting it, and returns its index.
    fn prepare(&mut self, environment: &[(&str, &str)]) -> usize {
        let index = self.nodes.len();
        let id = self.id(index).to_string();
        let host = Host::try_from(index + 1).unwrap();
        let mut node =
            Node::prepare_at(self.network.add_host(host).unwrap(), &format!("n{id}"), environment);
        let api = format!("http://{}", node.api_address());
        for (name, value) in [("WK_CLUSTER_NODEID", &id), ("WK_CLUSTER_APIURL", &api)] {
            node.set(name, value);
        }
        node.set_reachable();
        self.nodes.push(node);
        index
    }

    fn publish_endpoint(&self, index: usize) {
        let endpoint = self.nodes[index].endpoint(self.id(index));
        self.endpoints.write().unwrap().push(endpoint);
    }

    pub fn node(&self, index: usize) -> &Node {
        &self.nodes[index]
    }

    /// Number of nodes.
    pub fn count(&self) -> usize {
        self.nodes.len()
    }

    /// `WK_CLUSTER_NODEID`.
    pub fn id(&self, index: usize) -> u16 {
        1001 + u16::try_from(index).unwrap()
    }

    /// `ID@HOST:PORT`.
    fn member(&self, index: usize) -> String {
        format!("{}@{}", self.id(index), self.nodes[index].cluster())
    }

    /// The nodes' client endpoints.
    pub fn endpoints(&self) -> SharedEndpoints {
        Arc::clone(&self.endpoints)
    }

    /// The process IDs of the running nodes.
    pub fn pids(&self) -> Vec<u32> {
        self.nodes.iter().map(Node::pid).collect()
    }

    /// Waits until a node reports healthy.
    pub fn await_serving(&mut self, index: usize) {
        let (start, id) = (Instant::now(), self.id(index));
        let node = &mut self.nodes[index];
        while !node.is_healthy() {
            assert!(node.is_alive(), "node {id} exited during startup");
            assert!(
                start.elapsed() < START_TIMEOUT,
                "node {id} does not serve after {START_TIMEOUT:?}"
            );
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// SIGKILL.
    pub fn kill(&mut self, index: usize) {
        self.nodes[index].kill();
    }

    /// Starts a node without waiting until it serves.
    pub fn launch(&mut self, index: usize) {
        self.nodes[index].launch();
    }

    /// Empties its data directory.
    pub fn wipe(&mut self, index: usize) {
        self.nodes[index].wipe();
    }

    /// Injects or clears a disk error; see `tests/node/shim/faulty.c`.
    pub fn set_disk_fault(&self, index: usize, error: Option<&str>) {
        shim::set_fault(&self.nodes[index].dir().join(FAULT), error);
    }

    /// Flips a bit in the middle of the log's journal.
    pub fn corrupt_log(&self, index: usize) {
        let journal = self.nodes[index].log_journal();
        let mut bytes = fs::read(&journal).unwrap();
        let end = bytes.iter().rposition(|byte| *byte != 0).unwrap();
        bytes[end / 2] ^= 1;
        fs::write(journal, bytes).unwrap();
    }

    /// Cuts off the second half of what a write-ahead log holds, or of the log's journal if there is none.
    pub fn truncate_log(&self, index: usize, leaves_zeros: bool) {
        let wal = self.nodes[index].data().join("data/log.0.wal");
        let is_wal = wal.exists();
        let path = if is_wal { wal } else { self.nodes[index].log_journal() };
        let bytes = fs::read(&path).unwrap();
        let used = if is_wal {
            current_wal_size(&bytes)
        } else {
            bytes.iter().rposition(|byte| *byte != 0).unwrap()
        };
        let file = fs::File::options().write(true).open(path).unwrap();
        file.set_len(used as u64 / 2).unwrap();
        // Once the ring has wrapped, its second half may hold nothing that is needed.
        if leaves_zeros && used < bytes.len() / 2 {
            file.set_len(bytes.len() as u64).unwrap();
        }
    }

    /// Runs `jindou data repair` for a stopped node.
    pub fn repair(&self, index: usize) {
        let status =
            self.nodes[index].command().args(["data", "repair", "--yes"]).status().unwrap();
        assert!(status.success(), "repairing node {}: {status}", self.id(index));
    }

    /// Waits until a node exits with an error, and checks that it logged the reason.
    pub fn await_fatal_exit(&mut self, index: usize, expected_log: &str) {
        let (id, node) = (self.id(index), &mut self.nodes[index]);
        let status = node.wait_exit();
        assert!(!status.success(), "node {id} exited with {status}");
        assert!(node.log().contains(expected_log), "node {id} did not log `{expected_log}`");
    }

    /// SIGSTOP.
    pub fn pause(&self, index: usize) {
        self.nodes[index].signal(Signal::SIGSTOP);
    }

    /// SIGCONT.
    pub fn resume(&self, index: usize) {
        self.nodes[index].signal(Signal::SIGCONT);
    }

    /// Sends SIGTERM and waits for a clean exit.
    pub fn stop(&mut self, index: usize) -> Duration {
        let id = self.id(index);
        let (status, took) = self.nodes[index].terminate();
        assert!(status.success(), "node {id} exited with {status} after SIGTERM");
        took
    }

    /// Starts a new node that joins through the first, and waits until it serves.
    pub fn join(&mut self, environment: &[(&str, &str)]) -> usize {
        let index = self.prepare(environment);
        let seed = self.member(0);
        self.nodes[index].set("WK_CLUSTER_SEED", &seed);
        self.nodes[index].launch();
        self.await_serving(index);
        self.publish_endpoint(index);
        index
    }

    /// Sets the impairment of packets from one node to another.
    pub fn set_impairment(&self, from: usize, to: usize, wire: Impairment) {
        let host = |index: usize| Host::try_from(index + 1).unwrap();
        self.network.switch().unwrap().set(host(from), host(to), wire);
    }

    /// Partitions a node from all other nodes, or reconnects it.
    pub fn set_isolated(&self, index: usize, cut: bool) {
        let wire = Impairment { cut, ..Impairment::default() };
        for other in (0..self.count()).filter(|other| *other != index) {
            self.set_impairment(index, other, wire);
            self.set_impairment(other, index, wire);
        }
    }

    /// Disconnects a node from both peers and clients, or reconnects it.
    pub fn set_unplugged(&self, index: usize, cut: bool) {
        let host = |index: usize| Host::try_from(index + 1).unwrap();
        let others: Vec<_> = (0..self.count()).filter(|other| *other != index).map(host).collect();
        self.network.set_unplugged(host(index), &others, cut);
    }

    /// Removes all network faults.
    pub fn heal(&self) {
        self.network.switch().unwrap().heal();
    }

    /// Replicas and leaders of Raft groups per node, as this node sees them.
    pub fn distribution(&self, index: usize) -> io::Result<BTreeMap<u16, (u32, u32)>> {
        let api = Api::new(self.nodes[index].api_address()).with_timeout(Duration::from_secs(5));
        let all = api.try_get_json("/cluster/allslot")?;
        let malformed = || io::Error::other(format!("malformed slot list: {all}"));
        let slots = all["data"].as_array().ok_or_else(malformed)?;
        let id = |value: &serde_json::Value| value.as_u64().and_then(|id| u16::try_from(id).ok());
        let mut nodes = BTreeMap::<u16, (u32, u32)>::new();
        for slot in slots {
            for replica in slot["replicas"].as_array().ok_or_else(malformed)? {
                nodes.entry(id(replica).ok_or_else(malformed)?).or_default().0 += 1;
            }
            if let Some(leader) = id(&slot["leader_id"]).filter(|leader| *leader != 0) {
                nodes.entry(leader).or_default().1 += 1;
            }
        }
        // Several slots share a Raft group, and only whole groups move.
        let ready = api.try_get_json("/readyz")?;
        let groups = ready["checks"][0]["detail"]
            .as_str()
            .and_then(|text| text.split(' ').nth(2)?.parse::<usize>().ok());
        let share = u32::try_from(slots.len() / (groups.ok_or_else(malformed)? - 1)).unwrap();
        Ok(nodes
            .into_iter()
            .map(|(node, (held, led))| (node, (held / share, led / share)))
            .collect())
    }

    /// Waits until replicas and leaders are balanced and stable or the timeout expires, and returns the
    /// distribution.
    pub fn await_balance(&self) -> BTreeMap<u16, (u32, u32)> {
        let start = Instant::now();
        // An emptied replica is still listed until it has been replaced.
        eventually_within(REBALANCE_TIMEOUT, "all replicas are in sync", || {
            let slots = self.nodes[0].api().try_get_json("/cluster/allslot").ok()?;
            let metadata = &self.nodes[0].api().try_get_json("/cluster/info").ok()?["metadata"];
            let is_complete = metadata["empty"].is_null()
                && metadata["changing"].is_null()
                && metadata["replicas"].as_array()?.len() >= self.count().min(3);
            (is_complete && slots["data"].as_array()?.iter().all(|slot| slot["health"].is_null()))
                .then_some(())
        });
        let (mut leaders, mut changed) = (None, Instant::now());
        loop {
            let current = self.leaders();
            if current != leaders {
                (leaders, changed) = (current, Instant::now());
            }
            let is_stable = changed.elapsed() >= STABLE_TIME;
            let spread = eventually("a list of all slots", || self.distribution(0).ok());
            let even = |of: fn(&(u32, u32)) -> u32| {
                let (low, high) = (spread.values().map(of).min(), spread.values().map(of).max());
                low.zip(high).is_some_and(|(low, high)| high - low <= 1)
            };
            let all = spread.len() == self.count();
            if is_stable && all && even(|counts| counts.0) && even(|counts| counts.1) {
                return spread;
            }
            if start.elapsed() > REBALANCE_TIMEOUT {
                return spread;
            }
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    /// The leader of each slot, as the first node sees it.
    fn leaders(&self) -> Option<Vec<Option<u64>>> {
        let slots = self.nodes[0].api().try_get_json("/cluster/allslot").ok()?;
        Some(slots["data"].as_array()?.iter().map(|slot| slot["leader_id"].as_u64()).collect())
    }

    /// Keeps the data and logs after the test, and returns their paths.
    pub fn keep(&mut self) -> Vec<String> {
        self.nodes.iter_mut().map(|node| node.keep().display().to_string()).collect()
    }
}

/// The end of the last process's records in a write-ahead log. Those of an earlier process can follow
/// with another salt, and losing them is harmless.
fn current_wal_size(wal: &[u8]) -> usize {
    let mut salts = wal.chunks(WAL_BLOCK_SIZE).map(|block| &block[..8]);
    let salt = salts.clone().find(|salt| *salt != [0xff; 8]).unwrap();
    (salts.rposition(|other| other == salt).unwrap() + 1) * WAL_BLOCK_SIZE
}

const WAL_BLOCK_SIZE: usize = 4096;

#[test]
fn wal_size_excludes_records_of_an_earlier_process() {
    let wal = [7, 7, 3, 3, 3, 3, 0xff].map(|salt| [salt; WAL_BLOCK_SIZE]).concat();
    assert_eq!(current_wal_size(&wal), 2 * WAL_BLOCK_SIZE);
}
