//! The write path of message changes (decision 0024).

mod events;
mod failover;
mod notifications;
mod patches;
mod queue;
mod revalidation;

use jindou_core::{
    model::{
        change::{Change, ChangeResult, Changed, Operation},
        id::ChannelId,
    },
    request::{ApiSend, Reply, Request},
    settings::Settings,
};

use crate::{
    nodes::Nodes,
    world::{World, api_message},
};

/// The node without replicas in [`cluster`].
const EDGE: usize = 3;

fn group() -> ChannelId {
    ChannelId::new("g", 2)
}

/// A single node with the group of Ann and Bob.
fn world(configure: impl FnOnce(&mut Settings)) -> World {
    let mut settings =
        Settings { shard_count: 2, raft_group_count: 4, ..crate::settings_without_tokens() };
    configure(&mut settings);
    let mut world = World::with(settings);
    world.create_group("g", &["ann", "bob"]);
    world
}

/// A cluster in which node 0 leads the group of Ann and Bob.
fn cluster(configure: impl Fn(&mut Settings)) -> Nodes {
    let mut nodes = Nodes::with(&[1, 2, 1, 1], 3, 8, configure);
    nodes.transfer_leadership_from(0);
    nodes.lead(nodes.raft_group_of("g"), 0);
    nodes.advance(2_000);
    nodes.create_group("g", &["ann", "bob"]);
    nodes
}

fn message(number: &str) -> ApiSend {
    api_message(group(), "ann", number, "secret")
}

fn send(message: ApiSend) -> Request {
    Request::Send(Box::new(message))
}

fn id_of(reply: &Reply) -> i64 {
    let Reply::Sent { message_id, seq: 1.., .. } = reply else { panic!("{reply:?}") };
    *message_id
}

/// Ann's change to the group, with commands.
fn change(operation: Operation) -> Request {
    let change = Change { channel: group(), actor: "ann".into(), notify: true, operation };
    Request::Change(Box::new(change))
}

fn edit(id: i64, expected_version: u64) -> Operation {
    let request_id = format!("edit {expected_version}");
    Operation::Edit { id, payload: request_id.clone().into(), request_id, expected_version }
}

fn revoke(id: i64) -> Operation {
    Operation::Revoke { ids: vec![id] }
}

fn pin(id: i64, is_pinned: bool) -> Operation {
    Operation::Pin { id, is_pinned }
}

fn trim(through: u64) -> Operation {
    Operation::Trim { through, dry_run: false }
}

fn result_of(reply: Reply) -> ChangeResult {
    let Reply::Changed(result) = reply else { panic!("{reply:?}") };
    *result
}

/// Requests to the group, on either harness.
trait Backend {
    fn call(&mut self, request: Request) -> Reply;

    fn store_message(&mut self, number: &str) -> i64 {
        id_of(&self.call(send(message(number))))
    }

    fn apply(&mut self, operation: Operation) -> Changed {
        result_of(self.call(change(operation))).unwrap()
    }
}

impl Backend for World {
    fn call(&mut self, request: Request) -> Reply {
        self.request_wait("g", request)
    }
}

impl Backend for Nodes {
    fn call(&mut self, request: Request) -> Reply {
        self.request_wait(1, "g", request)
    }
}
