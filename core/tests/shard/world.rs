//! An in-memory single-node harness: shards, a log per Raft group, a store and JSON-RPC clients.
//! Tests control time.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    net::IpAddr,
    sync::Arc,
};

use jindou_core::{
    disk_space::DiskStatus,
    effect::{Committed, Effect, Event, Inbox, Now, Outbox, Port, ReadId},
    entry::FORMAT,
    model::{
        channel_info::ChannelInfo,
        hook::{ModerationRequest, Verdict},
        id::{ChannelId, ConnId, LogId, Name, RaftGroupId, ShardId},
        jwt::{TokenCheck, TokenError, TokenGrant},
        row::Rows,
        webhook_event::Dispatch,
    },
    request::{ApiSend, Reply, Request, RequestToken, Target},
    settings::Settings,
    shard::Shard,
};
use jindou_model::store::Store;
use serde_json::{Value, json};

/// The shards must be idle after this many turns.
const TURNS_MAX: usize = 20_000;

/// A node and its mocked environment.
pub(crate) struct World {
    pub(crate) settings: Arc<Settings>,
    shards: Vec<Shard>,
    inboxes: Vec<Inbox>,
    pub(crate) store: Store,
    /// All committed entries, by Raft group.
    pub(crate) logs: BTreeMap<RaftGroupId, Vec<bytes::Bytes>>,
    /// Proposals that wait while commits are held back.
    held: VecDeque<(RaftGroupId, bytes::Bytes)>,
    pub(crate) hold_commits: bool,
    /// Read results queued while `hold_reads` is set.
    held_reads: VecDeque<(usize, ReadId, Rows)>,
    pub(crate) hold_reads: bool,
    /// Whether the store fails to read.
    pub(crate) fail_reads: bool,
    /// Bytes of entries that were proposed, and of rows that were persisted.
    pub(crate) written: (usize, usize),
    /// The number of reads issued.
    pub(crate) read_count: u64,
    outputs: BTreeMap<ConnId, Vec<u8>>,
    parsed_output: BTreeMap<ConnId, Vec<Value>>,
    closed: BTreeSet<ConnId>,
    replies: BTreeMap<RequestToken, Reply>,
    pub(crate) warnings: Vec<String>,
    pub(crate) dispatched: Vec<Dispatch>,
    /// The number of datasource queries.
    pub(crate) datasource_queries: u64,
    /// JWTs awaiting [`Self::complete_token_check`].
    pub(crate) token_checks: Vec<TokenCheck>,
    /// Sends awaiting a verdict, with their shards.
    pub(crate) moderation_queue: VecDeque<(usize, ModerationRequest)>,
    /// The addresses that proxied connections were attributed to.
    pub(crate) client_addresses: Vec<IpAddr>,
    next_conn: u32,
    next_token: u64,
    term: u64,
    pub(crate) now: Now,
}

/// A client of the world.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Client(pub(crate) ConnId);

impl World {
    pub(crate) fn new(shard_count: u16) -> Self {
        Self::with(Settings { shard_count, raft_group_count: 8, ..Settings::default() })
    }

    pub(crate) fn with(settings: Settings) -> Self {
        Self::recover(settings, Store::default(), BTreeMap::new())
    }

    /// Starts from an existing store and logs, replaying entries after the applied position.
    pub(crate) fn recover(
        settings: Settings,
        store: Store,
        logs: BTreeMap<RaftGroupId, Vec<bytes::Bytes>>,
    ) -> Self {
        Self::replica(settings, store, logs, true)
    }

    /// A replica that leads or follows.
    pub(crate) fn replica(
        settings: Settings,
        store: Store,
        logs: BTreeMap<RaftGroupId, Vec<bytes::Bytes>>,
        leading: bool,
    ) -> Self {
        let settings = Arc::new(settings);
        let count = settings.shard_count;
        let mut world = Self {
            shards: (0..count)
                .map(|n| {
                    let mut seed = [7; 32];
                    seed[0] = n.to_le_bytes()[0];
                    seed[1] = logs.len().to_le_bytes()[0];
                    Shard::new(ShardId(n), settings.clone(), seed)
                })
                .collect(),
            inboxes: (0..count).map(|_| Inbox::default()).collect(),
            store,
            logs,
            held: VecDeque::new(),
            hold_commits: false,
            held_reads: VecDeque::new(),
            hold_reads: false,
            fail_reads: false,
            written: (0, 0),
            read_count: 0,
            outputs: BTreeMap::new(),
            parsed_output: BTreeMap::new(),
            closed: BTreeSet::new(),
            replies: BTreeMap::new(),
            warnings: Vec::new(),
            dispatched: Vec::new(),
            datasource_queries: 0,
            token_checks: Vec::new(),
            moderation_queue: VecDeque::new(),
            client_addresses: Vec::new(),
            next_conn: 0,
            next_token: 0,
            term: 0,
            now: Now { unix_ms: 1_700_000_000_000, mono_ms: 1_000, ..Now::default() },
            settings,
        };
        for shard in 0..world.shards.len() {
            world.event(shard, Event::IdRangeReserved { after_ms: 0, until_ms: i64::MAX });
            world.event(shard, Event::Format(FORMAT));
        }
        for raft_group in (0..world.settings.raft_group_count).map(RaftGroupId) {
            world.open_raft_group(raft_group);
            world.lead(raft_group, leading);
        }
        world.run();
        world
    }

    fn open_raft_group(&mut self, raft_group: RaftGroupId) {
        let rows = Box::new(self.store.open(raft_group));
        let next = rows.applied.map_or(0, |id| id.index + 1);
        self.event(self.shard_of(raft_group), Event::RaftGroupOpened { raft_group, rows });
        let log = self.logs.get(&raft_group).cloned().unwrap_or_default();
        for (index, entry) in (0..).zip(log).skip(usize::try_from(next).unwrap()) {
            self.commit(raft_group, index, entry);
        }
    }

    fn shard_of(&self, raft_group: RaftGroupId) -> usize {
        ShardId::of(raft_group, self.settings.shard_count).0.into()
    }

    fn event(&mut self, shard: usize, event: Event) {
        self.inboxes[shard].events.push(event);
    }

    fn commit(&mut self, raft_group: RaftGroupId, index: u64, entry: bytes::Bytes) {
        let log_id = LogId { term: 1, node: 1, index };
        let body = Committed::Entry(entry);
        self.event(self.shard_of(raft_group), Event::Committed { raft_group, log_id, body });
    }

    /// Steps every shard until nothing is left to do.
    pub(crate) fn run(&mut self) {
        for _ in 0..TURNS_MAX {
            if !self.turn() {
                return;
            }
        }
        panic!("the shards never became idle");
    }

    /// Steps every shard once and returns whether work remains.
    pub(crate) fn turn(&mut self) -> bool {
        let mut more = false;
        for shard in 0..self.shards.len() {
            let mut outbox = Outbox::default();
            let mut inbox = std::mem::take(&mut self.inboxes[shard]);
            more |= self.shards[shard].step(self.now, &mut inbox, &mut outbox).more;
            self.perform(shard, outbox);
        }
        more || !self.inboxes.iter().all(Inbox::is_empty)
    }

    fn perform(&mut self, shard: usize, outbox: Outbox) {
        let Outbox { effects, bytes } = outbox;
        for effect in effects {
            match effect {
                Effect::Write { conn, range } => {
                    assert!(!self.closed.contains(&conn), "a write after the close");
                    self.outputs.entry(conn).or_default().extend_from_slice(&bytes[range]);
                }
                Effect::Close { conn } => {
                    self.closed.insert(conn);
                }
                Effect::Send { to, envelope } => {
                    self.event(to.0.into(), Event::Envelope(envelope));
                }
                Effect::Propose { raft_group, entry, .. } => {
                    self.written.0 += entry.len();
                    if self.hold_commits {
                        self.held.push_back((raft_group, entry));
                    } else {
                        self.append(raft_group, entry);
                    }
                }
                Effect::Persist(persist) => {
                    let size = Outbox::persist_size(&persist);
                    self.written.1 += size;
                    self.store.persist(persist);
                    self.event(shard, Event::Persisted { size });
                }
                Effect::Applied { .. } => {}
                Effect::Read { id, raft_group, read } => {
                    self.read_count += 1;
                    let rows = match self.fail_reads {
                        true => Rows::Failed("a broken disk".to_owned()),
                        false => self.store.read(raft_group, &read),
                    };
                    if self.hold_reads {
                        self.held_reads.push_back((shard, id, rows));
                    } else {
                        self.event(shard, Event::Read { id, rows });
                    }
                }
                Effect::Reply { token, reply } => {
                    assert!(self.replies.insert(token, reply).is_none(), "duplicate reply");
                }
                Effect::Forward { .. } | Effect::LeaderKnown { .. } | Effect::ClusterKey { .. } => {
                }
                Effect::Warn(warning) => self.warnings.push(warning.to_string()),
                Effect::Dispatch(dispatch) => self.dispatched.push(dispatch),
                Effect::FetchSystemAccounts => self.datasource_queries += 1,
                Effect::CheckToken(check) => self.token_checks.push(*check),
                Effect::Moderate(candidate) => self.moderation_queue.push_back((shard, *candidate)),
                Effect::Reading { .. } => {}
                Effect::ClientAddress { client, .. } => self.client_addresses.push(client),
                Effect::Trace(step) => panic!("tracing is disabled: {step:?}"),
            }
        }
    }

    fn append(&mut self, raft_group: RaftGroupId, entry: bytes::Bytes) {
        let log = self.logs.entry(raft_group).or_default();
        log.push(entry.clone());
        let index = u64::try_from(log.len() - 1).unwrap();
        self.commit(raft_group, index, entry);
    }

    /// Commits the held proposals and stops holding new ones.
    pub(crate) fn release_commits(&mut self) {
        self.commit_held();
        self.run();
    }

    /// Like `release_commits`, without stepping the shards.
    pub(crate) fn commit_held(&mut self) {
        self.hold_commits = false;
        while let Some((raft_group, entry)) = self.held.pop_front() {
            self.append(raft_group, entry);
        }
    }

    /// Completes the held reads and stops holding new ones.
    pub(crate) fn release_reads(&mut self) {
        self.hold_reads = false;
        while let Some((shard, id, rows)) = self.held_reads.pop_front() {
            self.event(shard, Event::Read { id, rows });
        }
        self.run();
    }

    /// Completes one held read in its own step. Returns `false` if there is none.
    pub(crate) fn release_read(&mut self) -> bool {
        let held = self.held_reads.pop_front();
        let released = held.map(|(shard, id, rows)| self.event(shard, Event::Read { id, rows }));
        self.run();
        released.is_some()
    }

    /// Simulates the webhook endpoint accepting an event.
    pub(crate) fn ack_dispatch(&mut self, dispatch: &Dispatch) {
        let Dispatch { raft_group, incarnation, number, .. } = *dispatch;
        self.event(
            self.shard_of(raft_group),
            Event::Dispatched { raft_group, incarnation, number },
        );
    }

    /// Starts a graceful shutdown.
    pub(crate) fn drain(&mut self) {
        for shard in 0..self.shards.len() {
            self.event(shard, Event::Drain);
        }
        self.run();
    }

    /// Delivers a datasource result to all shards.
    pub(crate) fn complete_datasource_query(&mut self, uids: Option<&[&str]>) {
        for shard in 0..self.shards.len() {
            let uids = uids.map(|uids| uids.iter().map(|uid| Name::from(*uid)).collect());
            self.event(shard, Event::SystemAccountsFetched { uids });
        }
        self.run();
    }

    /// Completes the most recent JWT verification.
    pub(crate) fn complete_token_check(&mut self, outcome: Result<TokenGrant, TokenError>) {
        let conn = self.token_checks.pop().expect("a JWT").conn;
        self.event(conn.shard().0.into(), Event::TokenChecked { conn, outcome });
        self.run();
    }

    /// Enables or disables moderation.
    pub(crate) fn set_hooks(&mut self, enabled: bool) {
        for shard in 0..self.shards.len() {
            self.event(shard, Event::Hooks { enabled });
        }
        self.run();
    }

    /// Sets the message events that plugins subscribe to.
    pub(crate) fn set_subscriptions(&mut self, webhook_flags: u8) {
        for shard in 0..self.shards.len() {
            self.event(shard, Event::Subscriptions { webhook_flags });
        }
        self.run();
    }

    /// Returns a verdict for the queued send at this index.
    pub(crate) fn moderate(&mut self, index: usize, verdict: Verdict) {
        let (shard, candidate) = self.moderation_queue.remove(index).expect("a queued send");
        self.event(shard, Event::Moderated { number: candidate.number, verdict });
        self.run();
    }

    /// Reports that the cluster is out of disk space.
    pub(crate) fn fill_disk(&mut self) {
        let status = DiskStatus { is_low: true, rejects_writes: true, ..DiskStatus::default() };
        for shard in 0..self.shards.len() {
            self.event(shard, Event::DiskSpace(status));
        }
    }

    /// Advances time.
    pub(crate) fn advance(&mut self, ms: u64) {
        for _ in 0..ms.div_ceil(100) {
            self.now.mono_ms += 100;
            self.now.unix_ms += 100;
            self.run();
        }
    }

    /// Kills the node and starts it on what it has stored.
    pub(crate) fn restart(&mut self) {
        let settings = (*self.settings).clone();
        let old = std::mem::replace(self, Self::with(settings.clone()));
        *self = Self::recover(settings, old.store, old.logs);
    }

    /// Gains or loses leadership of all Raft groups.
    pub(crate) fn lead_all(&mut self, leading: bool) {
        for raft_group in (0..self.settings.raft_group_count).map(RaftGroupId) {
            self.lead(raft_group, leading);
        }
        self.run();
    }

    /// Gains or loses leadership of one Raft group.
    pub(crate) fn lead(&mut self, raft_group: RaftGroupId, leading: bool) {
        self.term += 1;
        let (shard, leader) = (self.shard_of(raft_group), leading.then_some(self.settings.node));
        self.event(shard, Event::Leader { raft_group, leader, term: self.term });
        self.event(shard, Event::Leading { raft_group, leading });
        if leading {
            self.event(shard, Event::Leases(vec![(raft_group, u64::MAX)]));
        }
    }

    /// Installs a snapshot of the store's contents.
    pub(crate) fn install_snapshot(&mut self, raft_group: RaftGroupId) {
        self.lead(raft_group, false);
        self.open_raft_group(raft_group);
        self.lead(raft_group, true);
        self.run();
    }

    /// Commits an entry that none of these shards has proposed.
    pub(crate) fn commit_foreign(&mut self, raft_group: RaftGroupId, entry: bytes::Bytes) {
        self.append(raft_group, entry);
        self.run();
    }

    // ---- clients ----

    pub(crate) fn open(&mut self) -> Client {
        self.open_from("127.0.0.1:9")
    }

    /// Opens a connection from this address.
    pub(crate) fn open_from(&mut self, peer: &str) -> Client {
        self.open_at(Port::Tcp, peer)
    }

    pub(crate) fn open_at(&mut self, port: Port, peer: &str) -> Client {
        self.next_conn += 1;
        let shards = u32::try_from(self.shards.len()).unwrap();
        let shard = ShardId(u16::try_from(self.next_conn % shards).unwrap());
        let conn = ConnId::new(shard, self.next_conn, 1);
        let peer = peer.parse().unwrap();
        self.event(shard.0.into(), Event::Opened { conn, port, peer });
        Client(conn)
    }

    /// Disconnects the client.
    pub(crate) fn close(&mut self, client: Client) {
        let shard = usize::from(client.0.shard().0);
        self.event(shard, Event::Closed { conn: client.0 });
    }

    pub(crate) fn write(&mut self, client: Client, object: &Value) {
        self.write_bytes(client, object.to_string().as_bytes());
    }

    pub(crate) fn write_bytes(&mut self, client: Client, bytes: &[u8]) {
        let shard = usize::from(client.0.shard().0);
        self.inboxes[shard].push_bytes(client.0, bytes);
    }

    /// Connects and expects success.
    pub(crate) fn connect(&mut self, uid: &str) -> Client {
        let (client, response) = self.try_connect(uid, "d", 0, "");
        assert_eq!(response["result"]["reasonCode"], 1, "{response}");
        client
    }

    pub(crate) fn try_connect(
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

    /// Sends without waiting.
    pub(crate) fn send(&mut self, client: Client, channel: &str, kind: u8, number: &str) {
        self.send_payload(client, channel, kind, number, "aGk=");
    }

    /// Like `send`, with a base64 payload.
    pub(crate) fn send_payload(
        &mut self,
        client: Client,
        channel: &str,
        kind: u8,
        number: &str,
        payload: &str,
    ) {
        let params = json!({"channelId": channel, "channelType": kind, "clientMsgNo": number,
                            "payload": payload});
        self.write(client, &json!({"method": "send", "id": number, "params": params}));
    }

    /// Sends a message and returns (reason, seq, message ID).
    pub(crate) fn send_wait(
        &mut self,
        client: Client,
        channel: &str,
        kind: u8,
        number: &str,
    ) -> (u64, u64, String) {
        self.send(client, channel, kind, number);
        self.run();
        self.parse_output(client);
        let objects = self.parsed_output.entry(client.0).or_default();
        let index = objects.iter().position(|o| o["id"] == number).expect("a SENDACK");
        let result = &objects.remove(index)["result"];
        (
            result["reasonCode"].as_u64().unwrap(),
            result["messageSeq"].as_u64().unwrap(),
            result["messageId"].as_str().unwrap().to_owned(),
        )
    }

    /// The objects received since the last call.
    pub(crate) fn take_output(&mut self, client: Client) -> Vec<Value> {
        self.parse_output(client);
        self.parsed_output.remove(&client.0).unwrap_or_default()
    }

    /// The bytes received since the last call.
    pub(crate) fn take_bytes(&mut self, client: Client) -> Vec<u8> {
        self.outputs.remove(&client.0).unwrap_or_default()
    }

    fn parse_output(&mut self, client: Client) {
        let bytes = self.outputs.remove(&client.0).unwrap_or_default();
        let objects = serde_json::Deserializer::from_slice(&bytes).into_iter().map(Result::unwrap);
        self.parsed_output.entry(client.0).or_default().extend(objects);
    }

    /// The seqs of the RECVs received since the last call.
    pub(crate) fn received(&mut self, client: Client) -> Vec<u64> {
        let objects = self.take_output(client);
        let recvs = objects.iter().filter(|o| o["method"] == "recv");
        recvs.map(|o| o["params"]["messageSeq"].as_u64().unwrap()).collect()
    }

    pub(crate) fn is_closed(&self, client: Client) -> bool {
        self.closed.contains(&client.0)
    }

    // ---- backend ----

    /// Submits a request without waiting.
    pub(crate) fn request(&mut self, id: &str, request: Request) -> RequestToken {
        self.next_token += 1;
        let token = RequestToken(self.next_token);
        let shard = usize::try_from(self.next_token).unwrap() % self.shards.len();
        self.event(shard, Event::Request { token, to: Target::Id(id.into()), request });
        token
    }

    pub(crate) fn take_reply(&mut self, token: RequestToken) -> Option<Reply> {
        self.replies.remove(&token)
    }

    pub(crate) fn request_wait(&mut self, id: &str, request: Request) -> Reply {
        let token = self.request(id, request);
        self.run();
        self.take_reply(token).expect("a reply")
    }

    pub(crate) fn create_group(&mut self, id: &str, members: &[&str]) {
        let members = members.iter().map(|m| Name::from(*m)).collect();
        let channel = ChannelId::new(id, 2);
        let info = Some(ChannelInfo::default());
        let request = Request::WriteChannel { channel, info, reset: false, members };
        assert!(matches!(self.request_wait(id, request), Reply::Done));
    }

    pub(crate) fn api_send(&mut self, from: &str, channel: ChannelId, number: &str) -> Reply {
        let id = channel.id.clone();
        let request = Request::Send(Box::new(ApiSend {
            channel,
            display_channel_id: None,
            from: from.into(),
            client_msg_no: number.into(),
            flags: 0,
            setting: 0,
            expire: 0,
            recipients: None,
            payload: b"hi".as_slice().into(),
        }));
        self.request_wait(&id, request)
    }
}
