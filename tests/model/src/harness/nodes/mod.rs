//! The harness engine: nodes with shards and a store, a shared log per Raft group, and links. Tests
//! control partitions, leadership and time.

mod clients;
mod effects;
mod groups;
mod links;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use jindou_core::{
    effect::{
        Committed, Effect, Event, Inbox, Lag, Now, Outbox, PeerState, Port, ReadId, RemoteTarget,
    },
    entry,
    model::{
        channel_info::ChannelInfo,
        hook::{ModerationRequest, Verdict},
        id::{ChannelId, ConnId, LogId, Name, NodeId, RaftGroupId, ShardId},
        jwt::{TokenCheck, TokenGrant},
        row::Rows,
        webhook_event::Dispatch,
    },
    peer::{envelope::Envelope, link},
    request::{Reply, Request, RequestToken, Target},
    settings::Settings,
    shard::{METADATA_GROUP, Shard},
};
use serde_json::{Value, json};

pub(crate) use self::clients::PEER;
use crate::store::{MemoryRows, Store};

/// The committed entries of each Raft group.
pub type Logs = BTreeMap<RaftGroupId, Vec<Committed>>;
/// From a node's shard to a node.
type Link = (usize, u16, usize);
/// (id, reason, seq) of a SENDACK.
pub type Ack = (String, u64, u64);
/// (channel, seq) of a RECV.
pub type Recv = (String, u64);

/// The shards must be idle after this many turns.
pub(crate) const TURNS_MAX: usize = 20_000;
/// In a cluster, [`Nodes::run`] also waits for timers that are due within this time.
const SHORT_TIMER_MS: u64 = 5;

/// A client of one of the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Client {
    pub node: usize,
    pub conn: ConnId,
}

struct Node {
    settings: Arc<Settings>,
    shards: Vec<Shard>,
    inboxes: Vec<Inbox>,
    store: Store,
    /// The index of each Raft group's next entry to apply.
    next: BTreeMap<RaftGroupId, usize>,
    alive: bool,
    incarnation: u64,
}

/// The nodes and their mocked environment.
#[derive(Default)]
pub struct Nodes {
    nodes: Vec<Node>,
    pub now: Now,
    /// The earliest wake-up requested by a shard.
    wake_at_ms: Option<u64>,
    /// [`Nodes::run`] waits for timers that are due within this time.
    short_timer_ms: u64,
    /// Reused by every step, as in the server.
    outbox: Outbox,
    /// A shard that is not stepped.
    pub frozen_shard: Option<(usize, ShardId)>,
    /// Skips `Shard::check_invariants` after each step, for measurements.
    pub skips_invariants: bool,
    /// The time spent in `Shard::step`, and the number of calls.
    pub step_time: Duration,
    pub step_count: u32,

    /// The first `replicas` nodes replicate every Raft group.
    replicas: usize,
    pub raft_group_count: u16,
    pub logs: Logs,
    pub leaders: BTreeMap<RaftGroupId, usize>,
    terms: BTreeMap<RaftGroupId, u64>,
    /// Deposed leaders that do not know it yet.
    stale: BTreeSet<(usize, RaftGroupId)>,
    /// The entry format of nodes that start.
    pub format: u8,
    /// The replicas that have reported that they cannot redeliver.
    pub delivery_gaps: BTreeSet<(usize, RaftGroupId)>,
    pub hold_commits: bool,
    /// Uncommitted proposals, with their nodes and numbers.
    held: VecDeque<(usize, RaftGroupId, u64, Bytes)>,

    pub hold_reads: bool,
    /// Read results queued while `hold_reads` is set, with their nodes and shards.
    held_reads: VecDeque<(usize, u16, ReadId, Rows)>,
    /// The number of upcoming reads that fail.
    pub failing_reads: usize,
    /// The number of reads issued.
    pub read_count: u64,
    /// Bytes of entries that were proposed, and of rows that were persisted.
    pub written: (usize, usize),

    /// In-flight envelopes by (source node, source shard, target node).
    links: BTreeMap<Link, VecDeque<(RemoteTarget, Vec<u8>)>>,
    /// Cut links, with the time of the cut.
    cut: BTreeMap<(usize, usize), u64>,
    dead: BTreeSet<(usize, usize)>,
    /// Links that deliver nothing but have not timed out yet, with the start of the stall.
    stalled: BTreeMap<(usize, usize), u64>,
    /// Bytes sent between nodes, the share in delivery batches, and bytes written to clients.
    pub link_bytes: usize,
    pub delivery_bytes: usize,
    pub client_bytes: usize,
    /// Envelopes within and between nodes.
    pub envelope_count: usize,

    /// The connections that their shards may write to.
    clients: BTreeSet<Client>,
    /// The connections that a shard has closed, or that were lost with their node.
    pub closed: BTreeSet<Client>,
    /// Connections whose reads are paused.
    pub paused: BTreeSet<Client>,
    /// A node whose client sockets take no fan-out.
    congested: Option<usize>,
    /// The bytes that each client has received and the test has not taken.
    pub outputs: BTreeMap<Client, Vec<u8>>,
    /// The addresses that proxied connections were attributed to.
    pub client_addresses: Vec<IpAddr>,
    next_conn: u32,

    /// The requests without a reply, and the nodes that received them.
    pub(crate) pending_requests: BTreeMap<RequestToken, usize>,
    replies: BTreeMap<RequestToken, Reply>,
    pub(crate) next_token: u64,

    pub warnings: Vec<String>,
    /// Whether a warning that faults do not explain fails the test.
    pub rejects_warnings: bool,
    pub dispatched: Vec<Dispatch>,
    pub keys: BTreeMap<(usize, String), Bytes>,
    /// The number of datasource queries.
    pub datasource_queries: u64,
    /// The result of every JWT verification. Without one, they wait in `token_checks`.
    token_grant: Option<TokenGrant>,
    pub token_checks: Vec<TokenCheck>,
    /// The hook's verdict on every client send. Without one, they wait in `moderation_queue`.
    hook: Option<Verdict>,
    /// Sends awaiting a verdict, with their shards.
    pub moderation_queue: VecDeque<(u16, ModerationRequest)>,
}

pub fn node_id(node: usize) -> NodeId {
    NodeId(1001 + u64::try_from(node).unwrap())
}

impl Nodes {
    /// `shards` is each node's shard count. The first `replicas` nodes replicate every Raft group.
    pub fn new(shards: &[u16], replicas: usize, raft_group_count: u16) -> Self {
        Self::with(shards, replicas, raft_group_count, |_| {})
    }

    /// Like `new`, with modified settings on all nodes.
    pub fn with(
        shards: &[u16],
        replicas: usize,
        raft_group_count: u16,
        change: impl Fn(&mut Settings),
    ) -> Self {
        let mut settings = super::settings_without_tokens();
        change(&mut settings);
        let nodes = shards.iter().map(|&shard_count| {
            (Settings { shard_count, raft_group_count, ..settings.clone() }, Store::default())
        });
        let mut this = Self {
            short_timer_ms: SHORT_TIMER_MS,
            rejects_warnings: true,
            token_grant: Some(TokenGrant { level: 1, until_ms: i64::MAX, issued_ms: None }),
            ..Self::stopped(nodes.collect(), replicas)
        };
        for node in 0..shards.len() {
            this.start(node);
        }
        for (n, raft_group) in this.raft_groups().into_iter().enumerate() {
            this.lead(raft_group, n % replicas);
        }
        this.run();
        this
    }

    /// Nodes that have not started, with their stores.
    pub(super) fn stopped(nodes: Vec<(Settings, Store)>, replicas: usize) -> Self {
        let raft_group_count = nodes[0].0.raft_group_count;
        let nodes = nodes.into_iter().enumerate().map(|(n, (settings, store))| Node {
            settings: Arc::new(Settings { node: node_id(n), ..settings }),
            shards: Vec::new(),
            inboxes: Vec::new(),
            store,
            next: BTreeMap::new(),
            alive: false,
            incarnation: 0,
        });
        Self {
            nodes: nodes.collect(),
            replicas,
            raft_group_count,
            format: entry::FORMAT,
            delivery_gaps: BTreeSet::new(),
            now: Now { unix_ms: 1_700_000_000_000, mono_ms: 1_000, ..Now::default() },
            ..Self::default()
        }
    }

    pub(crate) fn raft_groups(&self) -> Vec<RaftGroupId> {
        (0..self.raft_group_count).map(RaftGroupId).chain([METADATA_GROUP]).collect()
    }

    /// Restarts one node with modified settings.
    pub fn restart_with(&mut self, node: usize, change: impl FnOnce(&mut Settings)) {
        self.kill(node);
        self.transfer_leadership_from(node);
        change(Arc::make_mut(&mut self.nodes[node].settings));
        self.start(node);
        self.run();
    }

    pub fn raft_group_of(&self, id: &str) -> RaftGroupId {
        RaftGroupId::of(id, self.raft_group_count)
    }

    pub fn event(&mut self, node: usize, shard: u16, event: Event) {
        if let Some(inbox) = self.nodes[node].inboxes.get_mut(usize::from(shard)) {
            inbox.events.push(event);
        }
    }

    /// Queues an event for every shard of a node.
    pub fn broadcast(&mut self, node: usize, event: impl Fn() -> Event) {
        self.nodes[node].inboxes.iter_mut().for_each(|inbox| inbox.events.push(event()));
    }

    /// Makes one node short of output memory, with all its clients behind, or ends that.
    pub fn set_congested(&mut self, congested: Option<usize>) {
        let before = std::mem::replace(&mut self.congested, congested);
        for Client { node, conn } in self.clients.clone() {
            if [before, congested].contains(&Some(node)) {
                let lag = (congested == Some(node)).then_some(Lag::Slow);
                self.event(node, conn.shard().0, Event::Backlogged { conn, lag });
            }
        }
    }

    /// Whether any shard of a node is congested.
    pub fn is_congested(&self, node: usize) -> bool {
        self.nodes[node].shards.iter().any(Shard::is_congested)
    }

    pub fn store_of(&self, node: usize) -> &Store {
        &self.nodes[node].store
    }

    pub fn store_of_mut(&mut self, node: usize) -> &mut Store {
        &mut self.nodes[node].store
    }

    /// Enables a hook with a fixed verdict on all nodes.
    pub fn set_hook(&mut self, verdict: Verdict) {
        self.hook = Some(verdict);
        for node in 0..self.nodes.len() {
            self.broadcast(node, || Event::Hooks { enabled: true });
        }
    }

    pub fn raft_group_event(&mut self, node: usize, raft_group: RaftGroupId, event: Event) {
        let shard = ShardId::of(raft_group, self.nodes[node].settings.shard_count);
        self.event(node, shard.0, event);
    }

    // ---- nodes ----

    /// Changes the RNG seeds and the time with which a node next starts.
    pub(super) fn skip_incarnation(&mut self, node: usize) {
        self.tick(1);
        self.nodes[node].incarnation += 1;
    }

    /// Starts a node from its store, advancing time by 1 ms.
    pub fn start(&mut self, node: usize) {
        self.start_without(node, &[]);
    }

    /// Starts a node whose links to some others are cut.
    pub fn start_without(&mut self, node: usize, unreachable: &[usize]) {
        self.tick(1);
        let of = &mut self.nodes[node];
        let count = of.settings.shard_count;
        of.incarnation += 1;
        of.alive = true;
        let incarnation = of.incarnation;
        of.shards = (0..count)
            .map(|n| {
                let mut seed = [u8::try_from(node).unwrap() + 1; 32];
                seed[0] = n.to_le_bytes()[0];
                seed[1] = incarnation.to_le_bytes()[0];
                Shard::new(ShardId(n), of.settings.clone(), seed)
            })
            .collect();
        of.inboxes = (0..count).map(|_| Inbox::default()).collect();
        for inbox in &mut of.inboxes {
            inbox.events.push(Event::IdRangeReserved { after_ms: 0, until_ms: i64::MAX });
            inbox.events.push(Event::Format(self.format));
        }
        of.next.clear();
        if node < self.replicas {
            for raft_group in self.raft_groups() {
                self.open_raft_group(node, raft_group);
                if let Some(leader) = self.leaders.get(&raft_group).copied() {
                    let (leader, term) = (Some(node_id(leader)), self.terms[&raft_group]);
                    self.raft_group_event(
                        node,
                        raft_group,
                        Event::Leader { raft_group, leader, term },
                    );
                }
            }
        }
        for other in 0..self.nodes.len() {
            if unreachable.contains(&other) {
                self.cut(node, other);
            } else if other != node && self.nodes[other].alive {
                self.notify_link_up(node, other);
            }
        }
        self.catch_up();
    }

    /// Kills a node, losing its sessions, memory and in-flight envelopes.
    pub fn kill(&mut self, node: usize) {
        self.nodes[node].alive = false;
        self.stale.retain(|(of, _)| *of != node);
        self.held.retain(|h| h.0 != node);
        self.held_reads.retain(|read| read.0 != node);
        self.pending_requests.retain(|_, at| *at != node);
        self.nodes[node].shards.clear();
        self.nodes[node].inboxes.clear();
        for other in 0..self.nodes.len() {
            if other != node {
                self.lose_link(node, other);
            }
        }
        self.closed.extend(self.clients.extract_if(.., |client| client.node == node));
    }

    // ---- time ----

    /// Steps every shard once, then delivers up to `deliver` envelopes of each link. Returns whether
    /// a shard has work left.
    pub fn turn(&mut self, deliver: usize) -> bool {
        let mut more = false;
        self.wake_at_ms = None;
        let shards = self.running_shards();
        for &(node, shard) in &shards {
            more |= self.step(node, shard);
        }
        self.deliver(deliver);
        more || shards
            .iter()
            .any(|&(node, shard)| !self.nodes[node].inboxes[usize::from(shard)].is_empty())
    }

    fn running_shards(&self) -> Vec<(usize, u16)> {
        let alive = self.nodes.iter().enumerate().filter(|(_, of)| of.alive);
        alive
            .flat_map(|(node, of)| (0..of.settings.shard_count).map(move |shard| (node, shard)))
            .filter(|&(node, shard)| self.frozen_shard != Some((node, ShardId(shard))))
            .collect()
    }

    /// Steps one shard and executes its effects. Returns whether it has more work.
    fn step(&mut self, node: usize, shard: u16) -> bool {
        let Node { shards, inboxes, .. } = &mut self.nodes[node];
        let (core, inbox) = (&mut shards[usize::from(shard)], &mut inboxes[usize::from(shard)]);
        inbox.is_output_congested = self.congested == Some(node);
        let disconnected = inbox.events.iter().filter_map(|event| {
            if let Event::Closed { conn } = *event { Some(Client { node, conn }) } else { None }
        });
        let disconnected: Vec<Client> = disconnected.collect();
        let mut outbox = std::mem::take(&mut self.outbox);
        let start = Instant::now();
        let outcome = core.step(self.now, inbox, &mut outbox);
        self.step_time += start.elapsed();
        self.step_count += 1;
        if !self.skips_invariants {
            core.check_invariants();
        }
        inbox.clear();
        self.wake_at_ms = self.wake_at_ms.into_iter().chain(outcome.wake_at_ms).min();
        for effect in outbox.effects.drain(..) {
            self.perform(node, shard, effect, &outbox.bytes);
        }
        outbox.clear();
        self.outbox = outbox;
        for client in disconnected {
            self.clients.remove(&client);
        }
        outcome.more
    }

    /// Runs until the nodes are idle and no short timer is pending.
    pub fn run(&mut self) {
        let mut turns = 0;
        while self.turn(usize::MAX) || self.wait_for_short_timer() {
            turns += 1;
            assert!(turns < TURNS_MAX, "the nodes never became idle");
        }
    }

    /// Advances to the next timer if it is due within `short_timer_ms`.
    fn wait_for_short_timer(&mut self) -> bool {
        let now = self.now.mono_ms;
        let due = self
            .wake_at_ms
            .take()
            .filter(|due| (now + 1..=now + self.short_timer_ms).contains(due));
        if let Some(due) = due {
            self.tick(due - now);
        }
        due.is_some()
    }

    pub fn advance(&mut self, ms: u64) {
        for _ in 0..ms.div_ceil(50) {
            self.tick(50);
            self.run();
        }
    }

    /// Advances time without stepping the shards.
    pub fn tick(&mut self, ms: u64) {
        self.now.mono_ms += ms;
        self.now.mono_us += 1_000 * ms;
        self.now.unix_ms += i64::try_from(ms).unwrap();
        self.expire_links();
    }
}
