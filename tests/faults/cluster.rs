//! The faults that can be injected into a cluster of real nodes.

use std::{
    fs,
    ops::{Deref, DerefMut},
    sync::{Arc, RwLock},
    time::Duration,
};

use jindou_testkit::{
    cluster::TestCluster,
    node::{Endpoint, Node},
    shim,
    volume::Volume,
};

use crate::net::{Host, Impairment, Network};

/// The control file of the `faulty` shim, in a node's directory.
pub const FAULT: &str = "fault";

/// The endpoints of all nodes; updated when a node joins or is lost.
pub type SharedEndpoints = Arc<RwLock<Vec<Endpoint>>>;

/// A [`TestCluster`] on a test network.
pub struct Cluster<'n> {
    network: &'n Network,
    /// Per-node file systems, if any. Unmounted before the node directories are removed.
    pub volumes: Vec<Volume>,
    nodes: TestCluster,
    environment: &'n [(&'n str, &'n str)],
    endpoints: SharedEndpoints,
}

impl<'n> Cluster<'n> {
    /// Bootstraps `count` nodes, optionally on file systems and in zones of these sizes.
    pub fn start(
        network: &'n Network,
        count: usize,
        environment: &'n [(&'n str, &'n str)],
        volume_size: Option<u64>,
        zone_size: Option<usize>,
    ) -> Self {
        let mut nodes =
            TestCluster::of((0..count).map(|index| prepare(network, index, environment)), 1);
        let mount = |node: &Node| volume_size.map(|size| Volume::mount(&node.data(), size));
        let volumes = nodes.iter().filter_map(mount).collect();
        if let Some(size) = zone_size {
            for (index, node) in nodes.iter_mut().enumerate() {
                node.set("WK_CLUSTER_ZONE", &format!("zone{}", index / size));
            }
        }
        nodes.bootstrap();
        let endpoints = Arc::new(RwLock::new(nodes.endpoints()));
        Self { network, volumes, nodes, environment, endpoints }
    }

    /// Starts a new node that joins through the first, and waits until it serves.
    pub fn join(&mut self) {
        let index = self.len();
        self.nodes.push(prepare(self.network, index, self.environment));
        self.invite(index, 0);
        self[index].restart();
        *self.endpoints.write().unwrap() = self.nodes.endpoints();
    }

    /// Makes the clients forget a node that will not return.
    pub fn forget(&self, index: usize) {
        self.endpoints.write().unwrap().retain(|endpoint| endpoint.node != self.id(index));
    }

    /// The client endpoints, including those of nodes that join later.
    pub fn shared_endpoints(&self) -> SharedEndpoints {
        Arc::clone(&self.endpoints)
    }

    /// Injects or clears a disk error; see `tests/kit/shims/faulty.c`.
    pub fn set_disk_fault(&self, index: usize, error: Option<&str>) {
        shim::set_fault(&self.nodes[index].dir().join(FAULT), error);
    }

    /// Flips a bit in the synced part of the log's journal. The last batch may be unsynced, and
    /// a node rightly discards it as a torn write, even if it is most of the journal.
    pub fn corrupt_log(&self, index: usize) {
        let journal = self.nodes[index].log_journal();
        let mut bytes = fs::read(&journal).unwrap();
        let mut trailers = (0..bytes.len()).rev().filter(|at| bytes[*at..].starts_with(b"FJL\x03"));
        let synced = trailers.nth(1).ok_or("the journal has fewer than two batches").unwrap();
        bytes[synced / 2] ^= 1;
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

    /// Sends SIGTERM and waits for a clean exit.
    pub fn stop(&mut self, index: usize) -> Duration {
        let id = self.id(index);
        let (status, took) = self.nodes[index].terminate();
        assert!(status.success(), "node {id} exited with {status} after SIGTERM");
        took
    }

    /// Sets the impairment of packets from one node to another.
    pub fn set_impairment(&self, from: usize, to: usize, wire: Impairment) {
        self.network.switch().set(host(from), host(to), wire);
    }

    /// Partitions a node from all other nodes, or reconnects it.
    pub fn set_isolated(&self, index: usize, cut: bool) {
        let wire = Impairment { cut, ..Impairment::default() };
        for other in (0..self.len()).filter(|other| *other != index) {
            self.set_impairment(index, other, wire);
            self.set_impairment(other, index, wire);
        }
    }

    /// Disconnects a node from both peers and clients, or reconnects it.
    pub fn set_unplugged(&self, index: usize, cut: bool) {
        let others: Vec<_> = (0..self.len()).filter(|other| *other != index).map(host).collect();
        self.network.set_unplugged(host(index), &others, cut);
    }

    /// Removes all network faults.
    pub fn heal(&self) {
        self.network.switch().heal();
    }

    /// Keeps the data and logs after the test, and returns their paths.
    pub fn keep(&mut self) -> Vec<String> {
        self.nodes.iter_mut().map(|node| node.keep().display().to_string()).collect()
    }
}

impl Deref for Cluster<'_> {
    type Target = TestCluster;

    fn deref(&self) -> &TestCluster {
        &self.nodes
    }
}

impl DerefMut for Cluster<'_> {
    fn deref_mut(&mut self) -> &mut TestCluster {
        &mut self.nodes
    }
}

fn host(index: usize) -> Host {
    Host::try_from(index + 1).unwrap()
}

fn prepare(network: &Network, index: usize, environment: &[(&str, &str)]) -> Node {
    let location = network.add_host(host(index)).unwrap();
    Node::prepare_at(location, &format!("n{}", index + 1), environment)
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
