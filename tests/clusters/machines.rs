//! Machines with a node each, configured as the deployment guide does it.

use std::process::{Command, Output};

use serde_json::{Value, json};

use crate::support::api::Api;
use crate::support::client::Channel;
use crate::support::http;
use crate::support::node::Node;
use crate::support::{SPREAD_MAX, eventually, eventually_within};

/// Groups that messages are written to: they lie in many slots.
const GROUPS: usize = 24;

/// Machines by their place, from 0; the node at place 0 has the id 1.
pub struct Machines(pub Vec<Node>);

impl Machines {
    /// So many that have never run.
    pub fn new(count: usize) -> Self {
        let mut machines = Self((0..count).map(|_| Node::prepare(&[])).collect());
        for place in 0..count {
            machines.0[place].set("WK_CLUSTER_NODEID", &(place + 1).to_string());
            machines.0[place].set_reachable();
        }
        machines
    }

    /// A cluster of so many that serves.
    pub fn start(count: usize) -> Self {
        let mut machines = Self::new(count);
        machines.list(&(0..count).collect::<Vec<_>>());
        machines.launch_all();
        machines
    }

    /// `ID@HOST:PORT`.
    pub fn member(&self, place: usize) -> String {
        format!("{}@{}", place + 1, self.0[place].cluster())
    }

    /// Gives all nodes the same list, as the guide does.
    pub fn list(&mut self, places: &[usize]) {
        let list: Vec<String> = places.iter().map(|place| self.member(*place)).collect();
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

    /// SIGKILL for all that run.
    pub fn kill_all(&mut self) {
        for node in &mut self.0 {
            if node.is_alive() {
                node.kill();
            }
        }
    }

    /// Waits until `/readyz` of a node says what it waits for.
    pub fn await_word(&self, place: usize, word: &str) -> String {
        eventually(&format!("{word:?} in /readyz of node {}", place + 1), || {
            let reply = http::request(&self.0[place].api_address(), "GET", "/readyz", b"").ok()?;
            Some(reply.text()).filter(|text| text.contains(word))
        })
    }

    /// Waits until each node has a leader for so many Raft groups, with that of the cluster itself.
    pub fn await_groups(&self, count: usize) {
        let word = format!("{count} of {count} groups have a leader");
        for place in 0..self.0.len() {
            self.await_word(place, &word);
        }
    }

    /// The document of the cluster, as a node sees it.
    pub fn info(&self, place: usize) -> Value {
        self.0[place].api().get("/cluster/info")
    }

    /// Waits until each slot has so many copies and a leader, and nothing moves.
    pub fn await_copies(&self, place: usize, count: usize) {
        eventually_within(SPREAD_MAX, &format!("{count} copies of each slot"), || {
            let info = self.0[place].api().look("/cluster/info").ok()?;
            let slots = info["slots"].as_array()?;
            let is_whole = |slot: &Value| {
                slot["replicas"].as_array().is_some_and(|replicas| replicas.len() == count)
                    && slot["learners"].is_null()
                    && !slot["leader"].is_null()
            };
            (!slots.is_empty() && slots.iter().all(is_whole)).then_some(())
        });
    }

    /// Runs `jindou` as an operator does on the machine of a node.
    pub fn operate(&self, place: usize, args: &[&str]) -> Output {
        let url = format!("http://{}", self.0[place].api_address());
        let mut command = Command::new(crate::support::program());
        command.args(args).args(["--server", &url]).output().unwrap()
    }
}

/// Messages that were acknowledged.
#[derive(Default)]
pub struct Written {
    /// What the names of its groups begin with.
    name: &'static str,
    messages: Vec<(usize, Vec<u8>)>,
}

impl Written {
    /// Nothing yet, in groups of its own.
    pub fn of(name: &'static str) -> Self {
        Self { name, messages: Vec::new() }
    }

    fn group(&self, number: usize) -> String {
        format!("{}g{number}", self.name)
    }

    /// How many there are.
    pub fn count(&self) -> usize {
        self.messages.len()
    }

    /// Writes more of them through a node, which may refuse each for as long as a slot has no leader.
    pub fn write(&mut self, node: &Node, count: usize) {
        let api = node.api();
        self.write_by(count, |path, body| {
            eventually(&format!("{path} {body}"), || api.ask(path, body).ok());
        });
    }

    /// Writes more of them through a node, which must refuse none.
    pub fn write_at_once(&mut self, node: &Node, count: usize) {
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

    /// Holds all of them against what a node shows.
    #[track_caller]
    pub fn check(&self, node: &Node) {
        let api = node.api();
        for group in 0..GROUPS {
            let wanted: Vec<&[u8]> =
                self.messages.iter().filter(|(of, _)| *of == group).map(|(_, p)| &p[..]).collect();
            let stored = api.history("ann", &Channel::group(&self.group(group)));
            let stored: Vec<&[u8]> = stored.iter().map(|message| &message.payload[..]).collect();
            assert_eq!(stored, wanted, "group {group}");
        }
    }
}
