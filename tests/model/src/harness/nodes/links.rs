//! Mock links between nodes, which carry encoded envelopes and can be cut or stalled.

use super::*;

/// How long a node is down before it counts as dead.
const DEAD_MS: u64 = 1_500;
/// A stalled link is declared down after this time.
const LINK_TIMEOUT_MS: u64 = 1_200;

impl Nodes {
    fn pair(a: usize, b: usize) -> (usize, usize) {
        (a.min(b), a.max(b))
    }

    fn is_cut(&self, a: usize, b: usize) -> bool {
        self.cut.contains_key(&Self::pair(a, b))
    }

    pub fn is_connected(&self, a: usize, b: usize) -> bool {
        a == b || (self.nodes[a].alive && self.nodes[b].alive && !self.is_cut(a, b))
    }

    /// Whether the link is up and not stalled.
    pub fn is_reachable(&self, a: usize, b: usize) -> bool {
        self.is_connected(a, b) && !self.stalled.contains_key(&Self::pair(a, b))
    }

    pub(super) fn notify_link_up(&mut self, a: usize, b: usize) {
        for (me, other) in [(a, b), (b, a)] {
            let (incarnation, shard_count) =
                (self.nodes[other].incarnation, self.nodes[other].settings.shard_count);
            let state = PeerState::Up { incarnation, shard_count };
            self.broadcast(me, || Event::Peer { node: node_id(other), state });
        }
        self.cut.remove(&Self::pair(a, b));
        self.dead.remove(&Self::pair(a, b));
    }

    fn notify_peer_state(&mut self, a: usize, b: usize, state: PeerState) {
        for (me, other) in [(a, b), (b, a)] {
            self.broadcast(me, || Event::Peer { node: node_id(other), state });
        }
    }

    /// Makes `me` consider `other` dead, without `other` noticing.
    pub fn declare_dead(&mut self, me: usize, other: usize) {
        self.broadcast(me, || Event::Peer { node: node_id(other), state: PeerState::Dead });
    }

    /// Removes a node from the cluster without stopping it.
    pub fn remove(&mut self, node: usize) {
        for other in (0..self.nodes.len()).filter(|other| *other != node) {
            self.cut(node, other);
            self.dead.insert(Self::pair(node, other));
            let state = PeerState::Removed;
            self.broadcast(other, || Event::Peer { node: node_id(node), state });
        }
    }

    pub(super) fn lose_link(&mut self, a: usize, b: usize) {
        self.links.retain(|(from, _, to), _| Self::pair(*from, *to) != Self::pair(a, b));
        self.cut.insert(Self::pair(a, b), self.now.mono_ms);
        self.stalled.remove(&Self::pair(a, b));
        self.notify_peer_state(a, b, PeerState::Down);
    }

    /// Silently stops delivery between two nodes until their pings time out.
    pub fn stall(&mut self, a: usize, b: usize) {
        if self.is_connected(a, b) && a != b {
            self.stalled.entry(Self::pair(a, b)).or_insert(self.now.mono_ms);
        }
    }

    /// Ends a stall before it times out, so that no envelope is lost.
    pub fn resume(&mut self, a: usize, b: usize) {
        self.stalled.remove(&Self::pair(a, b));
    }

    /// Drops in-flight envelopes and keeps the link down until it is healed.
    pub fn cut(&mut self, a: usize, b: usize) {
        if self.is_connected(a, b) && a != b {
            self.lose_link(a, b);
        }
    }

    /// The links of two nodes come up.
    pub fn heal(&mut self, a: usize, b: usize) {
        if self.is_cut(a, b) && self.nodes[a].alive && self.nodes[b].alive {
            self.notify_link_up(a, b);
            self.catch_up();
        }
    }

    pub fn heal_all(&mut self) {
        for (a, b) in self.stalled.keys().copied().collect::<Vec<_>>() {
            self.lose_link(a, b);
        }
        for (a, b) in self.cut.keys().copied().collect::<Vec<_>>() {
            self.heal(a, b);
        }
    }

    /// Encodes an envelope onto a link, or drops it if the link is down.
    pub(super) fn forward(&mut self, link: Link, target: RemoteTarget, envelope: &Envelope) {
        let (from, _, to) = link;
        assert_ne!(to, from, "a node forwarded an envelope to itself");
        if self.is_connected(from, to) {
            let mut bytes = Vec::new();
            link::push(&mut bytes, envelope).expect("an envelope");
            self.link_bytes += bytes.len();
            if matches!(envelope, Envelope::DeliveryBatch { .. }) {
                self.delivery_bytes += bytes.len();
            }
            self.links.entry(link).or_default().push_back((target, bytes));
        }
    }

    /// Delivers up to `count_max` envelopes of each link that is not stalled.
    pub(super) fn deliver(&mut self, count_max: usize) {
        for link in self.links.keys().copied().collect::<Vec<_>>() {
            let (from, _, to) = link;
            if self.stalled.contains_key(&Self::pair(from, to)) {
                continue;
            }
            for _ in 0..count_max {
                let Some((place, bytes)) = self.links.get_mut(&link).and_then(VecDeque::pop_front)
                else {
                    break;
                };
                let shard = match place {
                    RemoteTarget::RaftGroup(raft_group) => {
                        ShardId::of(raft_group, self.nodes[to].settings.shard_count)
                    }
                    RemoteTarget::Shard(shard) => shard,
                };
                for envelope in link::decode(&bytes.into()).expect("our own bytes") {
                    self.event(to, shard.0, Event::Remote(envelope));
                }
            }
        }
    }

    /// Times out stalled links, and declares peers dead that have been down for long enough.
    pub(super) fn expire_links(&mut self) {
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
}
