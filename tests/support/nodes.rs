//! A cluster of one or more nodes, which some threads use while others kill them.

use std::sync::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::Duration;

use super::node::{Door, Node};

/// Nodes by zero-based index.
pub struct Nodes {
    nodes: Vec<RwLock<Node>>,
    doors: Vec<Door>,
}

impl Nodes {
    /// Bootstraps `count` nodes and waits until they serve.
    pub fn start(count: usize, environment: &[(&str, &str)]) -> Self {
        Self::start_prepared((0..count).map(|_| Node::prepare(environment)).collect())
    }

    /// Starts these nodes as one cluster, and waits until they serve.
    pub fn start_prepared(mut nodes: Vec<Node>) -> Self {
        let count = nodes.len();
        let id = |place: usize| 1001 + place;
        let members = nodes.iter().enumerate();
        let members: Vec<String> =
            members.map(|(place, node)| format!("{}@{}", id(place), node.cluster())).collect();
        for (place, node) in nodes.iter_mut().enumerate() {
            node.set("WK_CLUSTER_NODEID", &id(place).to_string());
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
        let doors = nodes.iter().enumerate();
        let doors = doors.map(|(place, node)| node.door(id(place) as u16)).collect();
        Self { nodes: nodes.into_iter().map(RwLock::new).collect(), doors }
    }

    /// The client endpoints of all nodes, running or not.
    pub fn doors(&self) -> &[Door] {
        &self.doors
    }

    /// A node, which cannot be killed while the guard is held.
    pub fn node(&self, place: usize) -> RwLockReadGuard<'_, Node> {
        self.nodes[place].read().unwrap()
    }

    /// Exclusive access to a node, for killing or starting it.
    pub fn node_to_change(&self, place: usize) -> RwLockWriteGuard<'_, Node> {
        self.nodes[place].write().unwrap()
    }

    /// Iterates over all nodes.
    pub fn iter(&self) -> impl Iterator<Item = RwLockReadGuard<'_, Node>> {
        self.nodes.iter().map(|node| node.read().unwrap())
    }

    /// Kills a node and restarts it after `downtime`.
    pub fn restart(&self, place: usize, away: Duration) {
        let mut node = self.nodes[place].write().unwrap();
        node.kill();
        std::thread::sleep(away);
        node.restart();
    }
}
