//! An in-memory node driven by a fuzzer: shards, a log per Raft group and a store. It follows the
//! driver's contract and checks the shards' effects.

mod operations;
mod run;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use crate::store::Store;
use jindou_core::{
    effect::{Committed, Effect, Event, Inbox, Now, Outbox, Port, ReadId},
    entry::FORMAT,
    model::{
        hook::Verdict,
        id::{ConnId, LogId, RaftGroupId, ShardId},
        row::{Read, Rows},
        webhook_event::Dispatch,
    },
    request::{Reply, Request, RequestToken, ShardMetrics, Target},
    settings::Settings,
    shard::Shard,
};
pub use run::run;

/// The shards must be idle after this many turns.
const TURNS_MAX: usize = 20_000;

/// The driver's view of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ConnState {
    Open,
    /// The peer disconnected, but the shard has not processed the event yet.
    Closing,
    Closed,
}

/// The Raft groups that the node leads at the end of a case.
#[derive(Clone, Copy)]
enum Leads {
    All,
    Some,
    None,
}

struct Node {
    settings: Arc<Settings>,
    shards: Vec<Shard>,
    inboxes: Vec<Inbox>,
    store: Store,
    logs: BTreeMap<RaftGroupId, Vec<Committed>>,
    leading: BTreeSet<RaftGroupId>,
    hold_commits: bool,
    held_entries: VecDeque<(RaftGroupId, u64, bytes::Bytes)>,
    hold_reads: bool,
    held_reads: VecDeque<(usize, ReadId, Rows)>,
    /// The number of upcoming reads that will fail.
    failing_reads: u8,
    conns: BTreeMap<ConnId, ConnState>,
    /// The open connections and their protocols.
    clients: [Option<Client>; 3],
    next_generation: u32,
    /// Sends that require a response, on connections that have sent only complete JSON objects.
    sends: BTreeMap<ConnId, Vec<u64>>,
    outputs: BTreeMap<ConnId, Vec<u8>>,
    next_send: u64,
    open_tokens: BTreeSet<RequestToken>,
    next_token: u64,
    term: u64,
    last_metrics: ShardMetrics,
    now: Now,
}

#[derive(Clone, Copy, Debug)]
struct Client {
    conn: ConnId,
    port: Port,
    upgraded: bool,
    /// JSON-RPC or binary; `None` before the first packet.
    json: Option<bool>,
}

impl Node {
    fn new(settings: Settings) -> Self {
        Self::recover(settings, Store::default(), BTreeMap::new(), true, 7)
    }

    /// Starts from an existing store and logs, replaying entries after the applied position.
    fn recover(
        settings: Settings,
        store: Store,
        logs: BTreeMap<RaftGroupId, Vec<Committed>>,
        leading: bool,
        seed: u8,
    ) -> Self {
        let settings = Arc::new(settings);
        let count = settings.shard_count;
        let shard = |n: u16| {
            let [low, _] = n.to_le_bytes();
            let mut bytes = [seed; 32];
            bytes[0] = low;
            Shard::new(ShardId(n), settings.clone(), bytes)
        };
        let mut node = Self {
            shards: (0..count).map(shard).collect(),
            inboxes: (0..count).map(|_| Inbox::default()).collect(),
            store,
            logs,
            leading: BTreeSet::new(),
            hold_commits: false,
            held_entries: VecDeque::new(),
            hold_reads: false,
            held_reads: VecDeque::new(),
            failing_reads: 0,
            conns: BTreeMap::new(),
            clients: [None; 3],
            next_generation: 1,
            sends: BTreeMap::new(),
            outputs: BTreeMap::new(),
            next_send: 0,
            open_tokens: BTreeSet::new(),
            next_token: 0,
            term: 0,
            last_metrics: ShardMetrics::default(),
            now: Now { unix_ms: 1_700_000_000_000, mono_ms: 1_000, ..Now::default() },
            settings,
        };
        for inbox in &mut node.inboxes {
            inbox.events.push(Event::IdRangeReserved { after_ms: 0, until_ms: i64::MAX });
            inbox.events.push(Event::Format(FORMAT));
        }
        for raft_group in (0..node.settings.raft_group_count).map(RaftGroupId) {
            node.open_raft_group(raft_group);
            if leading {
                node.lead(raft_group, true);
            }
        }
        node.run();
        node
    }

    fn shard_of(&self, raft_group: RaftGroupId) -> usize {
        ShardId::of(raft_group, self.settings.shard_count).0.into()
    }

    fn event(&mut self, shard: usize, event: Event) {
        self.inboxes[shard].events.push(event);
    }

    fn open_raft_group(&mut self, raft_group: RaftGroupId) {
        let rows = Box::new(self.store.open(raft_group));
        let next = rows.applied.map_or(0, |id| id.index + 1);
        self.event(self.shard_of(raft_group), Event::RaftGroupOpened { raft_group, rows });
        let log = self.logs.get(&raft_group).cloned().unwrap_or_default();
        for (index, body) in (0..).zip(log) {
            if index >= next {
                self.commit(raft_group, index, body);
            }
        }
    }

    fn lead(&mut self, raft_group: RaftGroupId, leading: bool) {
        if leading {
            self.leading.insert(raft_group);
        } else {
            self.leading.remove(&raft_group);
        }
        self.term += 1;
        let (shard, leader) = (self.shard_of(raft_group), leading.then_some(self.settings.node));
        self.event(shard, Event::Leader { raft_group, leader, term: self.term });
        self.event(shard, Event::Leading { raft_group, leading });
        if leading {
            self.event(shard, Event::Leases(vec![(raft_group, u64::MAX)]));
        }
    }

    fn commit(&mut self, raft_group: RaftGroupId, index: u64, body: Committed) {
        let log_id = LogId { term: 1, node: 1, index };
        self.event(self.shard_of(raft_group), Event::Committed { raft_group, log_id, body });
    }

    fn append(&mut self, raft_group: RaftGroupId, body: Committed) {
        let log = self.logs.entry(raft_group).or_default();
        log.push(body.clone());
        let index = u64::try_from(log.len() - 1).expect("small");
        self.commit(raft_group, index, body);
    }

    fn fail(&mut self, raft_group: RaftGroupId, proposal: u64) {
        self.event(self.shard_of(raft_group), Event::ProposeFailed { raft_group, proposal });
    }

    /// Steps every shard until nothing is left to do.
    fn run(&mut self) {
        for _ in 0..TURNS_MAX {
            let mut more = false;
            for shard in 0..self.shards.len() {
                let mut outbox = Outbox::default();
                let mut inbox = std::mem::take(&mut self.inboxes[shard]);
                let left: Vec<ConnId> = inbox.events.iter().filter_map(closed).collect();
                more |= self.shards[shard].step(self.now, &mut inbox, &mut outbox).more;
                self.perform(shard, outbox);
                for conn in left {
                    self.conns.insert(conn, ConnState::Closed);
                }
            }
            if !more && self.inboxes.iter().all(Inbox::is_empty) {
                return;
            }
        }
        panic!("the shards never became idle");
    }

    fn perform(&mut self, shard: usize, outbox: Outbox) {
        let Outbox { effects, bytes } = outbox;
        for effect in effects {
            match effect {
                Effect::Write { conn, range } => {
                    let state = self.conns.get(&conn).expect("write to an unknown connection");
                    assert_ne!(*state, ConnState::Closed, "a write to a closed connection");
                    assert_eq!(usize::from(conn.shard().0), shard, "another shard's connection");
                    let bytes = bytes.get(range).expect("within the bytes");
                    assert!(!bytes.is_empty());
                    if let Some(output) = self.outputs.get_mut(&conn) {
                        output.extend_from_slice(bytes);
                    }
                }
                Effect::Close { conn } => {
                    let state = self
                        .conns
                        .insert(conn, ConnState::Closed)
                        .expect("close of an unknown connection");
                    assert_ne!(state, ConnState::Closed, "closed twice");
                }
                Effect::Send { to, envelope } => {
                    assert_ne!(usize::from(to.0), shard, "a shard sent an envelope to itself");
                    self.event(to.0.into(), Event::Envelope(envelope));
                }
                Effect::Propose { raft_group, proposal, entry } => {
                    assert!(self.leading.contains(&raft_group), "a follower proposes");
                    self.held_entries.push_back((raft_group, proposal, entry));
                }
                Effect::Persist(persist) => {
                    let size = Outbox::persist_size(&persist);
                    self.store.persist(persist);
                    self.event(shard, Event::Persisted { size });
                }
                Effect::Applied { .. }
                | Effect::Forward { .. }
                | Effect::LeaderKnown { .. }
                | Effect::ClusterKey { .. }
                | Effect::Warn(_)
                | Effect::Reading { .. }
                | Effect::ClientAddress { .. }
                | Effect::Trace(_) => {}
                Effect::Dispatch(Dispatch { raft_group, incarnation, number, .. }) => {
                    self.event(shard, Event::Dispatched { raft_group, incarnation, number });
                }
                Effect::FetchSystemAccounts => panic!("there is no datasource"),
                Effect::CheckToken(check) => panic!("JWTs are disabled: {check:?}"),
                Effect::Moderate(candidate) => {
                    // Some requests get no verdict, and the others get it twice.
                    let number = candidate.number;
                    let verdict = match number % 5 {
                        0 => continue,
                        1 => Verdict::Rewrite(b"another".as_slice().into()),
                        2 => Verdict::Reject(11),
                        3 => Verdict::Unknown,
                        _ => Verdict::Pass,
                    };
                    self.event(shard, Event::Moderated { number, verdict: verdict.clone() });
                    self.event(shard, Event::Moderated { number, verdict });
                }
                Effect::Read { id, raft_group, read } => {
                    let rows = self.execute_read(raft_group, &read);
                    self.held_reads.push_back((shard, id, rows));
                }
                Effect::Reply { token, reply } => {
                    assert!(self.open_tokens.remove(&token), "duplicate reply");
                    if let Reply::Metrics(metrics) = reply {
                        self.last_metrics = *metrics;
                    }
                }
            }
        }
        if !self.hold_commits {
            self.release_commits();
        }
        if !self.hold_reads {
            self.release_reads();
        }
    }

    fn execute_read(&mut self, raft_group: RaftGroupId, read: &Read) -> Rows {
        if let Some(left) = self.failing_reads.checked_sub(1) {
            self.failing_reads = left;
            return Rows::Failed("no".to_owned());
        }
        if let Read::Messages { first, last, .. } = read
            && first > last
        {
            return Rows::Messages(Vec::new());
        }
        self.store.read(raft_group, read)
    }

    fn release_commits(&mut self) {
        while let Some((raft_group, _, entry)) = self.held_entries.pop_front() {
            self.append(raft_group, Committed::Entry(entry));
        }
    }

    /// Completes reads in reverse, because concurrent reader threads guarantee no order.
    fn release_reads(&mut self) {
        while let Some((shard, id, rows)) = self.held_reads.pop_back() {
            self.event(shard, Event::Read { id, rows });
        }
    }

    /// Fails the pending proposals.
    fn lose_proposals(&mut self, of: Option<RaftGroupId>) {
        for (raft_group, proposal, entry) in std::mem::take(&mut self.held_entries) {
            if of.is_none_or(|of| of == raft_group) {
                self.fail(raft_group, proposal);
            } else {
                self.held_entries.push_back((raft_group, proposal, entry));
            }
        }
    }

    /// Installs a snapshot of the store's contents. Earlier reads may complete afterwards.
    fn install_snapshot(&mut self, raft_group: RaftGroupId) {
        self.lead(raft_group, false);
        self.lose_proposals(Some(raft_group));
        self.run();
        self.open_raft_group(raft_group);
        self.run();
        self.lead(raft_group, true);
    }

    /// Kills the node and starts it on what it has stored.
    fn restart(&mut self) {
        let settings = (*self.settings).clone();
        let (store, logs) = (self.store.clone(), std::mem::take(&mut self.logs));
        let seed = u8::try_from(self.next_generation % 199).unwrap_or(0) + 8;
        let mut next = Self::recover(settings, store, logs, true, seed);
        next.next_generation = self.next_generation + 1;
        next.next_token = self.next_token;
        *self = next;
    }

    fn open(&mut self, index: usize, port: Port) {
        self.close(index);
        let shard = ShardId(u16::try_from(index).unwrap_or(0) % self.settings.shard_count);
        self.next_generation += 1;
        let conn = ConnId::new(shard, u32::try_from(index).unwrap_or(0), self.next_generation);
        let peer = "127.0.0.1:9".parse().expect("an address");
        self.conns.insert(conn, ConnState::Open);
        self.clients[index] = Some(Client { conn, port, upgraded: false, json: None });
        if !self.settings.json_off {
            self.sends.insert(conn, Vec::new());
            self.outputs.insert(conn, Vec::new());
        }
        self.event(shard.0.into(), Event::Opened { conn, port, peer });
    }

    /// Disconnects the client.
    fn close(&mut self, index: usize) {
        if let Some(client) = self.clients[index].take()
            && self.conns.get(&client.conn) == Some(&ConnState::Open)
        {
            self.conns.insert(client.conn, ConnState::Closing);
            self.event(client.conn.shard().0.into(), Event::Closed { conn: client.conn });
        }
    }

    fn write(&mut self, client: Client, bytes: &[u8]) {
        self.inboxes[usize::from(client.conn.shard().0)].push_bytes(client.conn, bytes);
    }

    fn request(&mut self, to: Target, request: Request) {
        self.next_token += 1;
        let token = RequestToken(self.next_token);
        let shard = self.next_generation as usize % self.shards.len();
        self.open_tokens.insert(token);
        self.event(shard, Event::Request { token, to, request });
    }

    fn advance(&mut self, ms: u64) {
        self.now.mono_ms += ms;
        self.now.unix_ms += i64::try_from(ms).unwrap_or(0);
        self.run();
    }

    /// Stops expecting responses on this connection, because its input may be malformed.
    fn garble(&mut self, conn: ConnId) {
        self.sends.remove(&conn);
        self.outputs.remove(&conn);
    }

    /// Disconnects all clients and checks that no session remains.
    fn disconnect_all(&mut self) {
        let open_conns: Vec<ConnId> = self
            .conns
            .iter()
            .filter(|(_, state)| **state == ConnState::Open)
            .map(|(conn, _)| *conn)
            .collect();
        for conn in open_conns {
            self.event(conn.shard().0.into(), Event::Closed { conn });
        }
        self.run();
        for shard in (0..self.settings.shard_count).map(ShardId) {
            self.request(Target::Shard(shard), Request::Metrics);
            self.run();
            let metrics = &self.last_metrics;
            assert_eq!((metrics.connections, metrics.sessions, metrics.online_users), (0, 0, 0));
        }
    }

    /// Runs to completion, with or without leaders. Checks that nothing is pending and that a
    /// follower replaying the logs reaches the same state.
    fn finish(mut self, leads: Leads) {
        (self.hold_commits, self.hold_reads, self.failing_reads) = (false, false, 0);
        self.release_reads();
        for raft_group in (0..self.settings.raft_group_count).map(RaftGroupId) {
            let leading = match leads {
                Leads::All => true,
                Leads::Some => raft_group.0 % 2 == 0,
                Leads::None => false,
            };
            self.lead(raft_group, leading);
            if !leading {
                self.lose_proposals(Some(raft_group));
            }
        }
        self.release_commits();
        self.run();
        for _ in 0..20 {
            self.advance(self.settings.request_ms / 5);
        }
        assert!(self.open_tokens.is_empty(), "a request got no reply");
        assert!(self.shards.iter().all(Shard::is_idle), "a shard still has pending work");
        for (conn, numbers) in &self.sends {
            if self.conns.get(conn) == Some(&ConnState::Open) {
                let output = String::from_utf8_lossy(&self.outputs[conn]);
                for number in numbers {
                    let count = output.matches(&format!("\"id\":\"s{number}\"")).count();
                    assert_eq!(count, 1, "responses to a send: {output}");
                }
            }
        }
        self.disconnect_all();
        let settings = (*self.settings).clone();
        let replica = Self::recover(settings, Store::default(), self.logs, false, 255);
        assert_eq!(replica.store, self.store);
    }
}

fn closed(event: &Event) -> Option<ConnId> {
    if let Event::Closed { conn } = event { Some(*conn) } else { None }
}
