//! An in-memory cluster harness: shards, a shared log per Raft group, and links that carry encoded
//! envelopes. Tests control partitions, leadership and time.

mod clients;
mod groups;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use bytes::Bytes;
use jindou_core::{
    effect::{Committed, Effect, Event, Inbox, Now, Outbox, PeerState, Port, RemoteTarget},
    entry,
    model::{
        channel_info::ChannelInfo,
        hook::Verdict,
        id::{ChannelId, ConnId, LogId, Name, NodeId, RaftGroupId, ShardId},
        jwt::TokenGrant,
        webhook_event::Dispatch,
    },
    peer::{envelope::Envelope, link},
    request::{Reply, Request, RequestToken, Target},
    settings::Settings,
    shard::{METADATA_GROUP, Shard},
};
use jindou_model::store::Store;
use serde_json::{Value, json};

/// From a node's shard to a node.
type Link = (usize, u16, usize);
/// (id, reason, seq) of a SENDACK.
pub(crate) type Ack = (String, u64, u64);
/// (channel, seq) of a RECV.
pub(crate) type Recv = (String, u64);

/// How long a node is down before it counts as dead.
const DEAD_MS: u64 = 1_500;
/// A stalled link is declared down after this time.
const LINK_TIMEOUT_MS: u64 = 1_200;
/// [`Nodes::run`] also waits for timers that are due within this time.
const SHORT_TIMER_MS: u64 = 5;

/// A client of one of the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Client {
    pub(crate) node: usize,
    pub(crate) conn: ConnId,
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

/// The nodes and their network.
pub(crate) struct Nodes {
    nodes: Vec<Node>,
    /// The first `replicas` nodes replicate every Raft group.
    replicas: usize,
    pub(crate) raft_group_count: u16,
    logs: BTreeMap<RaftGroupId, Vec<Bytes>>,
    pub(crate) leaders: BTreeMap<RaftGroupId, usize>,
    terms: BTreeMap<RaftGroupId, u64>,
    /// In-flight envelopes by (source node, source shard, target node).
    links: BTreeMap<Link, VecDeque<(RemoteTarget, Vec<u8>)>>,
    /// Cut links, with the time of the cut.
    cut: BTreeMap<(usize, usize), u64>,
    dead: BTreeSet<(usize, usize)>,
    /// Links that deliver nothing but have not timed out yet, with the start of the stall.
    stalled: BTreeMap<(usize, usize), u64>,
    /// Deposed leaders that do not know it yet.
    stale: BTreeSet<(usize, RaftGroupId)>,
    /// The entry format of nodes that start.
    pub(crate) format: u8,
    /// A shard that is not stepped.
    pub(crate) frozen_shard: Option<(usize, ShardId)>,
    /// A node whose client sockets take no fan-out.
    pub(crate) congested: Option<usize>,
    /// Connections whose reads are paused.
    pub(crate) paused: BTreeSet<Client>,
    /// Bytes sent between nodes, the share in delivery batches, and bytes written to clients.
    pub(crate) link_bytes: usize,
    pub(crate) delivery_bytes: usize,
    pub(crate) client_bytes: usize,
    pub(crate) hold_commits: bool,
    held: VecDeque<(usize, RaftGroupId, u64, Bytes)>,
    outputs: BTreeMap<Client, Vec<u8>>,
    clients: BTreeSet<Client>,
    pub(crate) closed: BTreeSet<Client>,
    replies: BTreeMap<RequestToken, Reply>,
    pub(crate) dispatched: Vec<Dispatch>,
    /// The hook's verdict on every client send, if a hook is set.
    pub(crate) hook: Option<Verdict>,
    pub(crate) keys: BTreeMap<(usize, String), Bytes>,
    next_conn: u32,
    next_token: u64,
    now: Now,
    /// The earliest wake-up requested by a shard.
    wake_at_ms: Option<u64>,
}

pub(crate) fn node_id(node: usize) -> NodeId {
    NodeId(1001 + u64::try_from(node).unwrap())
}

impl Nodes {
    /// `shards` is each node's shard count. The first `replicas` nodes replicate every Raft group.
    pub(crate) fn new(shards: &[u16], replicas: usize, raft_group_count: u16) -> Self {
        Self::with(shards, replicas, raft_group_count, |_| {})
    }

    /// Like `new`, with modified settings on all nodes.
    pub(crate) fn with(
        shards: &[u16],
        replicas: usize,
        raft_group_count: u16,
        change: impl Fn(&mut Settings),
    ) -> Self {
        let mut settings = Settings::default();
        change(&mut settings);
        let nodes = (0..shards.len()).map(|n| Node {
            settings: Arc::new(Settings {
                node: node_id(n),
                shard_count: shards[n],
                raft_group_count,
                ..settings.clone()
            }),
            shards: Vec::new(),
            inboxes: Vec::new(),
            store: Store::default(),
            next: BTreeMap::new(),
            alive: false,
            incarnation: 0,
        });
        let mut this = Self {
            nodes: nodes.collect(),
            replicas,
            raft_group_count,
            logs: BTreeMap::new(),
            leaders: BTreeMap::new(),
            terms: BTreeMap::new(),
            links: BTreeMap::new(),
            cut: BTreeMap::new(),
            dead: BTreeSet::new(),
            stalled: BTreeMap::new(),
            stale: BTreeSet::new(),
            format: entry::FORMAT,
            frozen_shard: None,
            congested: None,
            paused: BTreeSet::new(),
            link_bytes: 0,
            delivery_bytes: 0,
            client_bytes: 0,
            hold_commits: false,
            held: VecDeque::new(),
            outputs: BTreeMap::new(),
            clients: BTreeSet::new(),
            closed: BTreeSet::new(),
            replies: BTreeMap::new(),
            dispatched: Vec::new(),
            hook: None,
            keys: BTreeMap::new(),
            next_conn: 0,
            next_token: 0,
            now: Now { unix_ms: 1_700_000_000_000, mono_ms: 1_000, ..Now::default() },
            wake_at_ms: None,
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

    fn raft_groups(&self) -> Vec<RaftGroupId> {
        (0..self.raft_group_count).map(RaftGroupId).chain([METADATA_GROUP]).collect()
    }

    /// Restarts one node with modified settings.
    pub(crate) fn restart_with(&mut self, node: usize, change: impl FnOnce(&mut Settings)) {
        self.kill(node);
        self.transfer_leadership_from(node);
        change(Arc::make_mut(&mut self.nodes[node].settings));
        self.start(node);
        self.run();
    }

    pub(crate) fn entry_count(&self, raft_group: RaftGroupId) -> usize {
        self.logs.get(&raft_group).map_or(0, Vec::len)
    }

    pub(crate) fn raft_group_of(&self, id: &str) -> RaftGroupId {
        RaftGroupId::of(id, self.raft_group_count)
    }

    pub(crate) fn event(&mut self, node: usize, shard: u16, event: Event) {
        if let Some(inbox) = self.nodes[node].inboxes.get_mut(usize::from(shard)) {
            inbox.events.push(event);
        }
    }

    /// Enables a hook with a fixed verdict on all nodes.
    pub(crate) fn set_hook(&mut self, verdict: Verdict) {
        self.hook = Some(verdict);
        for node in 0..self.nodes.len() {
            for shard in 0..self.nodes[node].settings.shard_count {
                self.event(node, shard, Event::Hooks { enabled: true });
            }
        }
    }

    fn raft_group_event(&mut self, node: usize, raft_group: RaftGroupId, event: Event) {
        let shard = ShardId::of(raft_group, self.nodes[node].settings.shard_count);
        self.event(node, shard.0, event);
    }

    // ---- nodes and links ----

    /// Starts a node from its store, advancing time by 1 ms.
    pub(crate) fn start(&mut self, node: usize) {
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
                let rows = Box::new(self.nodes[node].store.open(raft_group));
                let next = rows.applied.map_or(0, |id| usize::try_from(id.index).unwrap() + 1);
                self.nodes[node].next.insert(raft_group, next);
                self.raft_group_event(
                    node,
                    raft_group,
                    Event::RaftGroupOpened { raft_group, rows },
                );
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
            if other != node && self.nodes[other].alive {
                self.notify_link_up(node, other);
            }
        }
        self.catch_up();
    }

    /// Kills a node, losing its sessions, memory and in-flight envelopes.
    pub(crate) fn kill(&mut self, node: usize) {
        self.nodes[node].alive = false;
        self.stale.retain(|(of, _)| *of != node);
        self.held.retain(|h| h.0 != node);
        self.nodes[node].shards.clear();
        self.nodes[node].inboxes.clear();
        for other in 0..self.nodes.len() {
            if other != node {
                self.lose_link(node, other);
            }
        }
        self.closed.extend(self.clients.iter().filter(|client| client.node == node));
    }

    fn pair(a: usize, b: usize) -> (usize, usize) {
        (a.min(b), a.max(b))
    }

    fn is_cut(&self, a: usize, b: usize) -> bool {
        self.cut.contains_key(&Self::pair(a, b))
    }

    pub(crate) fn is_connected(&self, a: usize, b: usize) -> bool {
        a == b || (self.nodes[a].alive && self.nodes[b].alive && !self.is_cut(a, b))
    }

    /// Whether the link is up and not stalled.
    pub(crate) fn is_reachable(&self, a: usize, b: usize) -> bool {
        self.is_connected(a, b) && !self.stalled.contains_key(&Self::pair(a, b))
    }

    fn notify_link_up(&mut self, a: usize, b: usize) {
        for (me, other) in [(a, b), (b, a)] {
            let (incarnation, shard_count) =
                (self.nodes[other].incarnation, self.nodes[other].settings.shard_count);
            let state = PeerState::Up { incarnation, shard_count };
            for shard in 0..self.nodes[me].settings.shard_count {
                self.event(me, shard, Event::Peer { node: node_id(other), state });
            }
        }
        self.cut.remove(&Self::pair(a, b));
        self.dead.remove(&Self::pair(a, b));
    }

    fn notify_peer_state(&mut self, a: usize, b: usize, state: PeerState) {
        for (me, other) in [(a, b), (b, a)] {
            for shard in 0..self.nodes[me].settings.shard_count {
                self.event(me, shard, Event::Peer { node: node_id(other), state });
            }
        }
    }

    /// Makes `me` consider `other` dead, without `other` noticing.
    pub(crate) fn declare_dead(&mut self, me: usize, other: usize) {
        for shard in 0..self.nodes[me].settings.shard_count {
            let state = PeerState::Dead;
            self.event(me, shard, Event::Peer { node: node_id(other), state });
        }
    }

    /// Removes a node from the cluster without stopping it.
    pub(crate) fn remove(&mut self, node: usize) {
        for other in (0..self.nodes.len()).filter(|other| *other != node) {
            self.cut(node, other);
            self.dead.insert(Self::pair(node, other));
            for shard in 0..self.nodes[other].settings.shard_count {
                let state = PeerState::Removed;
                self.event(other, shard, Event::Peer { node: node_id(node), state });
            }
        }
    }

    fn lose_link(&mut self, a: usize, b: usize) {
        self.links.retain(|(from, _, to), _| Self::pair(*from, *to) != Self::pair(a, b));
        self.cut.insert(Self::pair(a, b), self.now.mono_ms);
        self.stalled.remove(&Self::pair(a, b));
        self.notify_peer_state(a, b, PeerState::Down);
    }

    /// Silently stops delivery between two nodes until their pings time out.
    pub(crate) fn stall(&mut self, a: usize, b: usize) {
        if self.is_connected(a, b) && a != b {
            self.stalled.entry(Self::pair(a, b)).or_insert(self.now.mono_ms);
        }
    }

    /// Drops in-flight envelopes and keeps the link down until it is healed.
    pub(crate) fn cut(&mut self, a: usize, b: usize) {
        if self.is_connected(a, b) && a != b {
            self.lose_link(a, b);
        }
    }

    /// The links of two nodes come up.
    pub(crate) fn heal(&mut self, a: usize, b: usize) {
        if self.is_cut(a, b) && self.nodes[a].alive && self.nodes[b].alive {
            self.notify_link_up(a, b);
            self.catch_up();
        }
    }

    pub(crate) fn heal_all(&mut self) {
        for (a, b) in self.stalled.keys().copied().collect::<Vec<_>>() {
            self.lose_link(a, b);
        }
        for (a, b) in self.cut.keys().copied().collect::<Vec<_>>() {
            self.heal(a, b);
        }
    }

    // ---- time ----

    /// One turn of every shard, then `deliver` messages of each link.
    pub(crate) fn turn(&mut self, deliver: usize) -> bool {
        let mut busy = false;
        self.wake_at_ms = None;
        for node in 0..self.nodes.len() {
            for shard in 0..self.nodes[node].shards.len() {
                if self
                    .frozen_shard
                    .is_some_and(|(of, id)| (of, usize::from(id.0)) == (node, shard))
                {
                    continue;
                }
                let of = &mut self.nodes[node];
                let mut inbox = std::mem::take(&mut of.inboxes[shard]);
                inbox.is_output_congested = self.congested == Some(node);
                busy |= !inbox.is_empty();
                let mut outbox = Outbox::default();
                let stepped = of.shards[shard].step(self.now, &mut inbox, &mut outbox);
                busy |= stepped.more;
                self.wake_at_ms = self.wake_at_ms.into_iter().chain(stepped.wake_at_ms).min();
                self.perform(node, shard, outbox);
            }
        }
        for link in self.links.keys().copied().collect::<Vec<_>>() {
            let (from, _, to) = link;
            if self.stalled.contains_key(&Self::pair(from, to)) {
                continue;
            }
            for _ in 0..deliver {
                let Some((place, bytes)) = self.links.get_mut(&link).and_then(VecDeque::pop_front)
                else {
                    break;
                };
                busy = true;
                let shard = match place {
                    RemoteTarget::RaftGroup(raft_group) => {
                        ShardId::of(raft_group, self.nodes[to].settings.shard_count)
                    }
                    RemoteTarget::Shard(shard) => shard,
                };
                for envelope in link::decode(&bytes.into()).expect("our own bytes") {
                    self.event(to, shard.0, Event::Remote { from: node_id(from), envelope });
                }
            }
        }
        busy
    }

    /// Runs until the nodes are idle and no short timer is pending.
    pub(crate) fn run(&mut self) {
        let mut turns = 0;
        while self.turn(usize::MAX) || self.wait_for_short_timer() {
            turns += 1;
            assert!(turns < 10_000, "the nodes never became idle");
        }
    }

    /// Advances to the next timer if it is due within [`SHORT_TIMER_MS`].
    fn wait_for_short_timer(&mut self) -> bool {
        let now = self.now.mono_ms;
        let due =
            self.wake_at_ms.take().filter(|due| (now + 1..=now + SHORT_TIMER_MS).contains(due));
        if let Some(due) = due {
            self.tick(due - now);
        }
        due.is_some()
    }

    pub(crate) fn advance(&mut self, ms: u64) {
        for _ in 0..ms.div_ceil(50) {
            self.tick(50);
            self.run();
        }
    }

    /// Advances time without stepping the shards.
    pub(crate) fn tick(&mut self, ms: u64) {
        self.now.mono_ms += ms;
        self.now.mono_us += 1_000 * ms;
        self.now.unix_ms += i64::try_from(ms).unwrap();
        let now = self.now.mono_ms;
        let silent = self.stalled.iter().filter(|(_, since)| **since + LINK_TIMEOUT_MS <= now);
        for (a, b) in silent.map(|(pair, _)| *pair).collect::<Vec<_>>() {
            self.lose_link(a, b);
        }
        let late = self.cut.iter().filter(|(_, since)| **since + DEAD_MS <= now);
        let late: Vec<_> = late.map(|(pair, _)| *pair).collect();
        for (a, b) in late {
            if self.dead.insert((a, b)) {
                self.notify_peer_state(a, b, PeerState::Dead);
            }
        }
    }

    fn perform(&mut self, node: usize, shard: usize, outbox: Outbox) {
        let Outbox { effects, bytes } = outbox;
        let place = u16::try_from(shard).unwrap();
        for effect in effects {
            match effect {
                Effect::Write { conn, range } => {
                    let client = Client { node, conn };
                    assert!(!self.closed.contains(&client), "a write after the close");
                    self.client_bytes += range.len();
                    self.outputs.entry(client).or_default().extend_from_slice(&bytes[range]);
                }
                Effect::Close { conn } => {
                    self.closed.insert(Client { node, conn });
                }
                Effect::Send { to, envelope } => self.event(node, to.0, Event::Envelope(envelope)),
                Effect::Forward { to, target: at, envelope } => {
                    let to = usize::try_from(to.0 - 1001).unwrap();
                    assert_ne!(to, node, "to itself");
                    if self.is_connected(node, to) {
                        let mut bytes = Vec::new();
                        link::push(&mut bytes, &envelope).expect("an envelope");
                        self.link_bytes += bytes.len();
                        if matches!(envelope, Envelope::DeliveryBatch { .. }) {
                            self.delivery_bytes += bytes.len();
                        }
                        self.links.entry((node, place, to)).or_default().push_back((at, bytes));
                    }
                }
                Effect::Propose { raft_group, proposal, entry } => {
                    if self.hold_commits || self.stale.contains(&(node, raft_group)) {
                        self.held.push_back((node, raft_group, proposal, entry));
                    } else if self.leaders[&raft_group] == node {
                        self.append(raft_group, entry);
                    } else {
                        self.raft_group_event(
                            node,
                            raft_group,
                            Event::ProposeFailed { raft_group, proposal },
                        );
                    }
                }
                Effect::Persist(persist) => {
                    let size = Outbox::persist_size(&persist);
                    self.nodes[node].store.persist(persist);
                    self.event(node, place, Event::Persisted { size });
                }
                Effect::Read { id, raft_group, read } => {
                    let rows = self.nodes[node].store.read(raft_group, &read);
                    self.event(node, place, Event::Read { id, rows });
                }
                Effect::Reply { token, reply } => {
                    assert!(self.replies.insert(token, reply).is_none(), "duplicate reply");
                }
                Effect::ClusterKey { key, value } => {
                    self.keys.insert((node, key), value);
                }
                Effect::Applied { .. }
                | Effect::LeaderKnown { .. }
                | Effect::ClientAddress { .. } => {}
                Effect::Reading { conn, is_paused: true } => {
                    assert!(self.paused.insert(Client { node, conn }));
                }
                Effect::Reading { conn, is_paused: false } => {
                    assert!(self.paused.remove(&Client { node, conn }));
                }
                Effect::Warn(warning) => {
                    let text = warning.to_string();
                    let is_known =
                        ["request rejected ", "message has no recipients ", "buffer overflowed"];
                    assert!(is_known.iter().any(|known| text.contains(known)), "{text}");
                }
                Effect::Dispatch(dispatch) => self.dispatched.push(dispatch),
                Effect::FetchSystemAccounts => panic!("there is no datasource"),
                Effect::CheckToken(check) => {
                    let outcome = Ok(TokenGrant { level: 1, until_ms: i64::MAX });
                    self.event(node, place, Event::TokenChecked { conn: check.conn, outcome });
                }
                Effect::Moderate(candidate) => {
                    let verdict = self.hook.clone().expect("a hook");
                    self.event(node, place, Event::Moderated { number: candidate.number, verdict });
                }
                Effect::Trace(step) => panic!("tracing is disabled: {step:?}"),
            }
        }
    }
}
