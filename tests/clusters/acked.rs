//! Writes messages to many slots, and checks that the acknowledged ones are stored.

use jindou_testkit::{api::Api, client::Channel, eventually, node::Node};
use serde_json::{Value, json};

/// The number of group channels written to; enough to cover many slots.
const GROUPS: usize = 24;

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
            let stored = api.history("ann", &Channel::group(&self.group(group)));
            let stored: Vec<&[u8]> = stored.iter().map(|message| &message.payload[..]).collect();
            assert_eq!(stored, wanted, "group {group}");
        }
    }
}
