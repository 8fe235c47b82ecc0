//! A cluster of real nodes, configured as in the deployment guide.

use std::process::{Command, Output};

use jindou_testkit::{
    REBALANCE_TIMEOUT, api::Api, client::Channel, eventually, eventually_within, http, node::Node,
};
use serde_json::{Value, json};

/// The number of group channels written to; enough to cover many slots.
const GROUPS: usize = 24;

/// Nodes by zero-based index; index 0 has node ID 1.
pub struct TestCluster(pub Vec<Node>);

impl TestCluster {
    /// Prepares `count` nodes without starting them.
    pub fn new(count: usize) -> Self {
        let mut cluster = Self((0..count).map(|_| Node::prepare(&[])).collect());
        for index in 0..count {
            cluster.0[index].set("WK_CLUSTER_NODEID", &(index + 1).to_string());
            cluster.0[index].set_reachable();
        }
        cluster
    }

    /// Starts a cluster of `count` nodes and waits until it serves.
    pub fn start(count: usize) -> Self {
        let mut cluster = Self::new(count);
        cluster.set_init_nodes(&(0..count).collect::<Vec<_>>());
        cluster.launch_all();
        cluster
    }

    /// `ID@HOST:PORT`.
    pub fn member(&self, index: usize) -> String {
        format!("{}@{}", index + 1, self.0[index].cluster())
    }

    /// Sets the same `cluster.initNodes` on all nodes.
    pub fn set_init_nodes(&mut self, indexes: &[usize]) {
        let list: Vec<String> = indexes.iter().map(|index| self.member(*index)).collect();
        for node in &mut self.0 {
            let api = format!("http://{}", node.api_address());
            node.set("WK_CLUSTER_APIURL", &api);
            node.set("WK_CLUSTER_INITNODES", &list.join(" "));
        }
    }

    /// Starts all and waits until they serve.
    pub fn launch_all(&mut self) {
        self.0.iter_mut().for_each(Node::launch);
        self.wait_all();
    }

    /// Waits until all serve.
    pub fn wait_all(&mut self) {
        for node in &mut self.0 {
            node.wait_ready();
        }
    }

    /// Sends SIGKILL to all running nodes.
    pub fn kill_all(&mut self) {
        for node in &mut self.0 {
            if node.is_alive() {
                node.kill();
            }
        }
    }

    /// Waits until a node's `/readyz` contains a string, and returns the body.
    pub fn await_readyz(&self, index: usize, expected: &str) -> String {
        eventually(&format!("{expected:?} in /readyz of node {}", index + 1), || {
            let reply = http::request(&self.0[index].api_address(), "GET", "/readyz", b"").ok()?;
            Some(reply.text()).filter(|text| text.contains(expected))
        })
    }

    /// Waits until each node knows a leader for `count` Raft groups, including the metadata group.
    pub fn await_groups(&self, count: usize) {
        let expected = format!("{count} of {count} groups have a reachable leader");
        for index in 0..self.0.len() {
            self.await_readyz(index, &expected);
        }
    }

    /// A node's `/cluster/info`.
    pub fn info(&self, index: usize) -> Value {
        self.0[index].api().get("/cluster/info")
    }

    /// Waits until each slot has `count` replicas, a leader and no learners.
    pub fn await_replicas(&self, index: usize, count: usize) {
        eventually_within(REBALANCE_TIMEOUT, &format!("{count} replicas of each slot"), || {
            let info = self.0[index].api().try_get_json("/cluster/info").ok()?;
            let slots = info["slots"].as_array()?;
            let is_complete = |slot: &Value| {
                slot["replicas"].as_array().is_some_and(|replicas| replicas.len() == count)
                    && slot["learners"].is_null()
                    && slot["changing"].is_null()
                    && !slot["leader"].is_null()
            };
            (!slots.is_empty() && slots.iter().all(is_complete)).then_some(())
        });
    }

    /// Runs the `jindou` CLI against a node.
    pub fn run_cli(&self, index: usize, args: &[&str]) -> Output {
        let url = format!("http://{}", self.0[index].api_address());
        let mut command = Command::new(jindou_testkit::server_binary());
        command.args(args).args(["--server", &url]).output().unwrap()
    }
}

/// Messages that were acknowledged.
#[derive(Default)]
pub struct AckedMessages {
    /// The prefix of its channel IDs.
    name: &'static str,
    messages: Vec<(usize, Vec<u8>)>,
}

impl AckedMessages {
    /// Creates an empty set that uses its own channels.
    pub fn with_prefix(name: &'static str) -> Self {
        Self { name, messages: Vec::new() }
    }

    fn group(&self, number: usize) -> String {
        format!("{}g{number}", self.name)
    }

    /// The number of messages.
    pub fn count(&self) -> usize {
        self.messages.len()
    }

    /// Writes messages through a node, retrying while a group has no leader.
    pub fn write(&mut self, node: &Node, count: usize) {
        let api = node.api();
        self.write_by(count, |path, body| {
            eventually(&format!("{path} {body}"), || api.try_post_json(path, body).ok());
        });
    }

    /// Writes messages through a node, which must accept each on the first attempt.
    pub fn write_without_retries(&mut self, node: &Node, count: usize) {
        let api = node.api();
        self.write_by(count, |path, body| {
            api.post(path, body);
        });
    }

    /// Writes more messages through a node, which may throttle them but must not fail any.
    pub fn write_with_retries(&mut self, node: &Node, count: usize) {
        let api = node.api();
        self.write_by(count, |path, body| api.post_with_retries(path, body));
    }

    fn write_by(&mut self, count: usize, post: impl Fn(&str, &Value)) {
        for _ in 0..count {
            let number = self.messages.len();
            let (group, payload) = (number % GROUPS, format!("message {number}").into_bytes());
            let channel = Channel::group(&self.group(group));
            if number < GROUPS {
                let body = json!({
                    "channel_id": channel.id, "channel_type": channel.kind,
                    "subscribers": ["ann", "bob"],
                });
                post("/channel", &body);
            }
            let body = Api::message("ann", &channel, &format!("no{number}"), &payload);
            post("/message/send", &body);
            self.messages.push((group, payload));
        }
    }

    /// Checks that a node's history holds exactly these messages.
    #[track_caller]
    pub fn check(&self, node: &Node) {
        let api = node.api();
        for group in 0..GROUPS {
            let wanted: Vec<&[u8]> =
                self.messages.iter().filter(|(of, _)| *of == group).map(|(_, p)| &p[..]).collect();
            // Reads fail during an election, which a busy machine can cause.
            let channel = Channel::group(&self.group(group));
            let stored = eventually("the history", || api.try_history("ann", &channel, 1).ok());
            let stored: Vec<&[u8]> = stored.iter().map(|message| &message.payload[..]).collect();
            assert_eq!(stored, wanted, "group {group}");
        }
    }
}
