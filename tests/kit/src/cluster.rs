//! A cluster of one or more nodes, which some threads use while others kill them.

use std::{
    sync::{RwLock, RwLockReadGuard, RwLockWriteGuard},
    time::Duration,
};

use super::{
    api::Api,
    node::{Endpoint, Node},
};

/// Nodes by zero-based index.
pub struct Nodes {
    nodes: Vec<RwLock<Node>>,
    endpoints: Vec<Endpoint>,
}

impl Nodes {
    /// Bootstraps `count` nodes and waits until they serve.
    pub fn start(count: usize, environment: &[(&str, &str)]) -> Self {
        Self::start_prepared((0..count).map(|_| Node::prepare(environment)).collect())
    }

    /// An API client for the node at `index`, modulo the node count.
    pub fn api(&self, index: usize) -> Api {
        Api::new(self.endpoints[index % self.endpoints.len()].http.clone())
    }

    /// Starts these nodes as one cluster, and waits until they serve.
    pub fn start_prepared(mut nodes: Vec<Node>) -> Self {
        let count = nodes.len();
        let id = |index: usize| 1001 + index;
        let members = nodes.iter().enumerate();
        let members: Vec<String> =
            members.map(|(index, node)| format!("{}@{}", id(index), node.cluster())).collect();
        for (index, node) in nodes.iter_mut().enumerate() {
            node.set("WK_CLUSTER_NODEID", &id(index).to_string());
            node.set_reachable();
            node.set("WK_CLUSTER_APIURL", &format!("http://{}", node.api_address()));
            if count > 1 {
                node.set("WK_CLUSTER_INITNODES", &members.join(" "));
            }
            node.launch();
        }
        for node in &mut nodes {
            node.wait_ready();
        }
        let endpoints = nodes.iter().enumerate();
        let endpoints = endpoints.map(|(index, node)| node.endpoint(id(index) as u16)).collect();
        Self { nodes: nodes.into_iter().map(RwLock::new).collect(), endpoints }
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
