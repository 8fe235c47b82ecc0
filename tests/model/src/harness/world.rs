//! A single node of [`Nodes`]. Its clients acknowledge nothing unless the test does, and its time
//! passes only in [`Nodes::advance`].

use std::{
    collections::BTreeMap,
    ops::{Deref, DerefMut},
    sync::Arc,
};

use bytes::Bytes;
use jindou_core::{
    disk_space::DiskStatus,
    effect::{Committed, Event, Port},
    model::{
        hook::Verdict,
        id::{ChannelId, Name, RaftGroupId, ShardId},
        jwt::{TokenError, TokenGrant},
        webhook_event::Dispatch,
    },
    request::{ApiSend, Reply, Request, RequestToken, Target},
    settings::Settings,
};
use serde_json::{Value, json};

pub use super::nodes::Client;
use super::nodes::{Logs, Nodes, PEER};
use crate::store::Store;

/// The index of the only node.
pub(crate) const NODE: usize = 0;

/// A node and its mocked environment.
pub struct World {
    pub settings: Arc<Settings>,
    nodes: Nodes,
    /// Objects that [`Self::send_wait`] passed over.
    unread: BTreeMap<Client, Vec<Value>>,
}

impl Deref for World {
    type Target = Nodes;

    fn deref(&self) -> &Nodes {
        &self.nodes
    }
}

impl DerefMut for World {
    fn deref_mut(&mut self) -> &mut Nodes {
        &mut self.nodes
    }
}

impl World {
    pub fn new(shard_count: u16) -> Self {
        Self::with(Settings {
            shard_count,
            raft_group_count: 8,
            ..super::settings_without_tokens()
        })
    }

    pub fn with(settings: Settings) -> Self {
        Self::recover(settings, Store::default(), Logs::new())
    }

    /// Starts from an existing store and logs, replaying entries after the applied position.
    pub fn recover(settings: Settings, store: Store, logs: Logs) -> Self {
        Self::replica(settings, store, logs, true)
    }

    /// A replica that leads or follows.
    pub fn replica(settings: Settings, store: Store, logs: Logs, leading: bool) -> Self {
        let mut nodes = Nodes::stopped(vec![(settings.clone(), store)], 1);
        if !logs.is_empty() {
            // Another process wrote them, so a row that depends on the process must differ.
            nodes.skip_incarnation(NODE);
        }
        nodes.logs = logs;
        nodes.start(NODE);
        let mut world = Self { settings: Arc::new(settings), nodes, unread: BTreeMap::new() };
        world.lead_all(leading);
        world
    }

    pub fn store(&self) -> &Store {
        self.store_of(NODE)
    }

    /// Steps every shard once and returns whether work remains.
    pub fn turn(&mut self) -> bool {
        self.nodes.turn(0)
    }

    /// Queues an event for every shard, and runs.
    fn notify(&mut self, event: impl Fn() -> Event) {
        self.broadcast(NODE, event);
        self.run();
    }

    /// Commits the held proposals and stops holding new ones.
    pub fn release_commits(&mut self) {
        self.commit_held();
        self.run();
    }

    /// Like `release_commits`, without stepping the shards.
    pub fn commit_held(&mut self) {
        self.nodes.release_commits();
    }

    /// Simulates the webhook endpoint accepting an event.
    pub fn ack_dispatch(&mut self, dispatch: &Dispatch) {
        let Dispatch { raft_group, incarnation, number, .. } = *dispatch;
        let event = Event::Dispatched {
            raft_group,
            incarnation,
            number,
            is_offline: dispatch.is_offline(),
        };
        self.raft_group_event(NODE, raft_group, event);
    }

    /// Starts a graceful shutdown.
    pub fn drain(&mut self) {
        self.notify(|| Event::Drain);
    }

    /// Delivers a datasource result to all shards.
    pub fn complete_datasource_query(&mut self, uids: Option<&[&str]>) {
        let names = |uids: &[&str]| uids.iter().map(|uid| Name::from(*uid)).collect();
        self.notify(|| Event::SystemAccountsFetched { uids: uids.map(names) });
    }

    /// Completes the most recent JWT verification.
    pub fn complete_token_check(&mut self, outcome: Result<TokenGrant, TokenError>) {
        let check = Box::new(self.token_checks.pop().expect("a JWT"));
        self.event(NODE, check.origin.shard().0, Event::TokenChecked { check, outcome });
        self.run();
    }

    /// Enables or disables moderation.
    pub fn set_hooks(&mut self, enabled: bool) {
        self.notify(|| Event::Hooks { enabled });
    }

    /// Sets the message events that plugins subscribe to.
    pub fn set_subscriptions(&mut self, webhook_flags: u8) {
        self.notify(|| Event::Subscriptions { webhook_flags });
    }

    /// Returns a verdict for the queued send at this index.
    pub fn moderate(&mut self, index: usize, verdict: Verdict) {
        let (shard, request) = self.moderation_queue.remove(index).expect("a queued send");
        self.event(NODE, shard, Event::Moderated { number: request.number, verdict });
        self.run();
    }

    /// Reports that the cluster is out of disk space.
    pub fn fill_disk(&mut self) {
        let status = DiskStatus { is_low: true, rejects_writes: true, ..DiskStatus::default() };
        self.broadcast(NODE, || Event::DiskSpace(status));
    }

    /// Kills the node and starts it on what it has stored, with nothing held back.
    pub fn restart(&mut self) {
        self.kill(NODE);
        self.leaders.clear();
        (self.hold_commits, self.hold_reads, self.failing_reads) = (false, false, 0);
        self.dispatched.clear();
        self.token_checks.clear();
        self.moderation_queue.clear();
        self.nodes.start(NODE);
        self.lead_all(true);
    }

    /// Gains or loses leadership of all Raft groups.
    pub fn lead_all(&mut self, leading: bool) {
        for raft_group in self.raft_groups() {
            self.lead(raft_group, leading);
        }
        self.run();
    }

    /// Gains or loses leadership of one Raft group.
    pub fn lead(&mut self, raft_group: RaftGroupId, leading: bool) {
        if !leading {
            self.apply_to(NODE, raft_group);
            self.resign(raft_group);
        } else if self.leaders.contains_key(&raft_group) {
            self.serve(raft_group);
        } else {
            self.nodes.lead(raft_group, NODE);
        }
    }

    /// Installs a snapshot of the store's contents.
    pub fn install_snapshot(&mut self, raft_group: RaftGroupId) {
        self.lead(raft_group, false);
        self.open_raft_group(NODE, raft_group);
        self.lead(raft_group, true);
        self.run();
    }

    /// Commits an entry that none of these shards has proposed.
    pub fn commit_foreign(&mut self, raft_group: RaftGroupId, entry: Bytes) {
        self.append(raft_group, Committed::Entry(entry));
        self.run();
    }

    // ---- clients ----

    pub fn open(&mut self) -> Client {
        self.accept(NODE, Port::Tcp, PEER)
    }

    /// Opens a connection from this address.
    pub fn open_from(&mut self, peer: &str) -> Client {
        self.open_at(Port::Tcp, peer)
    }

    pub fn open_at(&mut self, port: Port, peer: &str) -> Client {
        self.accept(NODE, port, peer.parse().unwrap())
    }

    /// Connects and expects success.
    pub fn connect(&mut self, uid: &str) -> Client {
        let (client, response) = self.try_connect(uid, "d", 0, "");
        assert_eq!(response["result"]["reasonCode"], 1, "{response}");
        client
    }

    pub fn try_connect(
        &mut self,
        uid: &str,
        device_id: &str,
        device_flag: u8,
        token: &str,
    ) -> (Client, Value) {
        let client = self.open();
        let params =
            json!({"uid": uid, "deviceId": device_id, "deviceFlag": device_flag, "token": token});
        self.write(client, &json!({"method": "connect", "id": "c", "params": params}));
        self.run();
        let response = self.take_output(client).into_iter().next().unwrap_or(Value::Null);
        (client, response)
    }

    /// Sends a message and returns (reason, seq, message ID).
    pub fn send_wait(
        &mut self,
        client: Client,
        channel: &str,
        kind: u8,
        number: &str,
    ) -> (u64, u64, String) {
        self.send(client, channel, kind, number);
        self.run();
        let objects = self.take_output(client);
        let objects = self.unread.entry(client).or_insert(objects);
        let index = objects.iter().position(|o| o["id"] == number).expect("a SENDACK");
        let result = &objects.remove(index)["result"];
        (
            result["reasonCode"].as_u64().unwrap(),
            result["messageSeq"].as_u64().unwrap(),
            result["messageId"].as_str().unwrap().to_owned(),
        )
    }

    /// The objects received since the last call.
    pub fn take_output(&mut self, client: Client) -> Vec<Value> {
        let mut objects = self.unread.remove(&client).unwrap_or_default();
        objects.extend(self.take_objects(client));
        objects
    }

    /// The seqs of the RECVs received since the last call.
    pub fn received(&mut self, client: Client) -> Vec<u64> {
        let objects = self.take_output(client);
        let recvs = objects.iter().filter(|o| o["method"] == "recv");
        recvs.map(|o| o["params"]["messageSeq"].as_u64().unwrap()).collect()
    }

    // ---- backend ----

    /// Submits a request without waiting. Requests go to each shard in turn.
    pub fn request(&mut self, id: &str, request: Request) -> RequestToken {
        let shard = (self.next_token + 1) % u64::from(self.settings.shard_count);
        let shard = ShardId(u16::try_from(shard).unwrap());
        self.request_at((NODE, shard), Target::Id(id.into()), request)
    }

    pub fn request_wait(&mut self, id: &str, request: Request) -> Reply {
        let token = self.request(id, request);
        self.run();
        self.take_reply(token).expect("a reply")
    }

    pub fn api_send(&mut self, from: &str, channel: ChannelId, number: &str) -> Reply {
        let id = channel.id.clone();
        let request = Request::Send(Box::new(api_message(channel, from, number, "hi")));
        self.request_wait(&id, request)
    }
}

/// A backend's message to the whole channel, without flags or settings.
pub fn api_message(
    channel: ChannelId,
    from: &str,
    number: impl Into<Name>,
    payload: impl Into<Bytes>,
) -> ApiSend {
    ApiSend {
        channel,
        display_channel_id: None,
        from: from.into(),
        client_msg_no: number.into(),
        flags: 0,
        setting: 0,
        expire: 0,
        recipients: None,
        payload: payload.into(),
    }
}
