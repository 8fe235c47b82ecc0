//! Where things go: who leads which slot, which nodes are there, and what is kept until it is answered.
//!
//! The shard of a slot hears from its replica ([`Event::Leader`](crate::effect::Event)) or from the
//! leader's node; it tells the other shards of its node, and, when its own node leads, all others.
//! Whatever is kept for a slot has a time when it is due; a change of leader makes it due at once.

mod pending;
mod sends;

pub(crate) use self::pending::{Caller, FinishedRequest, Requester, To};
use self::{pending::PendingRequests, sends::Sends};
use super::context::Context;
use crate::{
    budget::Budget,
    effect::{Effect, Place, TERMS_SKIPPED},
    envelope::Envelope,
    id::{NodeId, ShardAddr, ShardId, SlotId},
    map::{Map, Set, SlotMap},
    settings::Settings,
};

/// After a refusal the first try waits this long, each further one twice as long.
pub(crate) const RETRY_MS: u64 = 50;
/// The longest wait between two tries.
pub(crate) const RETRY_MS_MAX: u64 = 400;
/// How long a message waits for the home of its recipients. Followers and sessions remember it as long.
pub(crate) const KEPT_MS: u64 = 60_000;
/// Waits for news of a leader or a link, not for a time.
pub(crate) const WHEN_TOLD: u64 = u64::MAX;

/// A leader that has lost this shard takes it for dead 1.5 s later, and lets pushes go by from then on.
/// It may have noticed 0.6 s before this shard did.
const DOUBT_MS: u64 = 900;

/// What is known of a slot's leader.
#[derive(Debug, Clone, Copy)]
struct Leader {
    node: Option<NodeId>,
    term: u64,
    /// Who was known last.
    last: Option<NodeId>,
}

/// A slot that this shard leads.
#[derive(Debug, Clone, Copy, Default)]
struct Lead {
    /// Its own first entry is committed.
    leads: bool,
    /// Until when nobody else can lead, `Now::mono_ms`.
    lease_ms: u64,
}

/// Another node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Peer {
    pub(crate) up: bool,
    /// It counts as gone until it comes up again.
    pub(crate) dead: bool,
    pub(crate) incarnation: u64,
    /// Since when this incarnation is known, `Now::clock_ms`.
    pub(crate) since_ms: i64,
    pub(crate) shard_count: u16,
    /// Up to where it reads envelopes ([`crate::link::reads`]), once it has said so; 0: the first release.
    pub(crate) reads: Option<u64>,
}

/// See the module. Never knows what the things mean that it carries.
#[derive(Debug)]
pub(crate) struct Routing {
    node: NodeId,
    shard_count: u16,
    budget: Budget,
    leaders: SlotMap<Leader>,
    /// The slots that this shard leads, or is about to.
    led: SlotMap<Lead>,
    peers: Map<NodeId, Peer>,
    /// [`Peer::reads`] of nodes that have greeted a shard that has just started before it heard of them.
    early_reads: Map<NodeId, u64>,
    /// Shards that have not said since a break of their link what went by here, and since when.
    unheard: Map<ShardAddr, u64>,
    /// Slots with a new leader, or whose leader came up: settled at the end of the step.
    moved: Set<SlotId>,
    /// When the first of what is kept is due.
    due_ms: u64,
    requests: PendingRequests,
    sends: Sends,
}

impl Routing {
    pub(crate) fn new(settings: &Settings) -> Self {
        Self {
            node: settings.node,
            shard_count: settings.shard_count,
            budget: settings.budget,
            leaders: SlotMap::default(),
            led: SlotMap::default(),
            peers: Map::default(),
            early_reads: Map::default(),
            unheard: Map::default(),
            moved: Set::default(),
            due_ms: 0,
            requests: PendingRequests::default(),
            sends: Sends::default(),
        }
    }

    // ---- who is where ----

    pub(crate) fn leader_of(&self, slot: SlotId) -> Option<NodeId> {
        self.leaders.get(&slot)?.node
    }

    pub(crate) fn term_of(&self, slot: SlotId) -> u64 {
        self.leaders.get(&slot).map_or(0, |leader| leader.term)
    }

    /// Whether this node is known to lead the slot, and no other with a higher term.
    pub(crate) fn is_leader_here(&self, slot: SlotId) -> bool {
        self.leader_of(slot) == Some(self.node)
    }

    /// Whether this shard leads the slot, as far as its replica knows.
    pub(crate) fn leads(&self, slot: SlotId) -> bool {
        self.led.get(&slot).is_some_and(|lead| lead.leads)
    }

    /// Until when this shard leads the slot, and nobody else can; 0: it doesn't.
    pub(crate) fn leads_until(&self, slot: SlotId) -> u64 {
        self.led.get(&slot).filter(|lead| lead.leads).map_or(0, |lead| lead.lease_ms)
    }

    pub(crate) fn begin_to_lead(&mut self, slot: SlotId) {
        self.led.get_or_insert_with(slot, Lead::default).leads = true;
    }

    pub(crate) fn resign(&mut self, slot: SlotId) {
        self.led.swap_remove(&slot);
    }

    pub(crate) fn set_lease(&mut self, slot: SlotId, until_ms: u64) {
        self.led.get_or_insert_with(slot, Lead::default).lease_ms = until_ms;
    }

    /// Whether there are other nodes: only then is anything numbered and acknowledged.
    pub(crate) fn has_peers(&self) -> bool {
        !self.peers.is_empty()
    }

    pub(crate) fn peer(&self, node: NodeId) -> Option<Peer> {
        self.peers.get(&node).copied()
    }

    pub(crate) fn peers(&self) -> impl Iterator<Item = (NodeId, Peer)> {
        self.peers.iter().map(|(node, peer)| (*node, *peer))
    }

    pub(crate) fn is_up(&self, node: NodeId) -> bool {
        node == self.node || self.peers.get(&node).is_some_and(|peer| peer.up)
    }

    fn is_dead(&self, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.dead)
    }

    /// The shard that leads a slot, if that is known.
    pub(crate) fn shard_of(&self, slot: SlotId) -> Option<ShardAddr> {
        let node = self.leader_of(slot)?;
        let shard_count =
            if node == self.node { self.shard_count } else { self.peers.get(&node)?.shard_count };
        Some(ShardAddr { node, shard: ShardId::of(slot, shard_count) })
    }

    /// The same if its node is not dead: what is delivered to a dead one waits for the next.
    pub(crate) fn living_shard_of(&self, slot: SlotId) -> Option<ShardAddr> {
        self.shard_of(slot).filter(|shard| !self.is_dead(shard.node))
    }

    /// Whether what is sent to the slot's leader now has a way to go.
    fn can_reach(&self, slot: SlotId) -> bool {
        !self.moved.contains(&slot) && self.leader_of(slot).is_some_and(|node| self.is_up(node))
    }

    /// Whether the slot's leader has said that it reads envelopes up to there.
    pub(crate) fn is_read_by_leader(&self, slot: SlotId, needed: u64) -> bool {
        needed == 0 || self.leader_of(slot).is_some_and(|node| self.node_reads(node, needed))
    }

    /// The same of any node, including this one.
    pub(crate) fn node_reads(&self, node: NodeId, needed: u64) -> bool {
        node == self.node || self.peers.get(&node).and_then(|peer| peer.reads) >= Some(needed)
    }

    /// Whether most of the other nodes are gone: this one can serve nobody.
    pub(crate) fn is_cut_off(&self) -> bool {
        let up = self.peers.values().filter(|peer| peer.up).count() + 1;
        self.has_peers() && 2 * up <= self.peers.len() + 1
    }

    /// The shards of this node and of those that are not dead: all that may have sessions.
    pub(crate) fn shards_alive(&self) -> Vec<ShardAddr> {
        self.shards_of_nodes(|peer| !peer.dead)
    }

    /// The same with the dead.
    pub(crate) fn shards_known(&self) -> Vec<ShardAddr> {
        self.shards_of_nodes(|_| true)
    }

    fn shards_of_nodes(&self, which: impl Fn(&Peer) -> bool) -> Vec<ShardAddr> {
        let peers = self.peers.iter().filter(|(_, peer)| which(peer));
        std::iter::once((self.node, self.shard_count))
            .chain(peers.map(|(node, peer)| (*node, peer.shard_count)))
            .flat_map(|(node, count)| shards_of(node, count))
            .collect()
    }

    // ---- leaders change ----

    /// Whether this says more of a slot's leader than is known. Higher terms win, and in one term higher
    /// nodes: whoever has voted for one may still vote for another of a higher number.
    pub(crate) fn is_news(&self, slot: SlotId, leader: Option<NodeId>, term: u64) -> bool {
        self.leaders.get(&slot).is_none_or(|known| (term, leader) > (known.term, known.node))
    }

    /// Whether pushes may have gone by at the sessions of a slot's users, because a leader of before took
    /// this shard for dead, and nobody has told. Only nodes of the first release don't
    /// ([`Envelope::Missed`]).
    pub(crate) fn doubts_before(&self, slot: SlotId, term: u64, now_ms: u64) -> bool {
        let known = self.leaders.get(&slot);
        let last = known.and_then(|known| known.last);
        // Somebody may have led in a term of which this shard has heard nothing.
        let is_whole = known.is_none_or(|known| {
            let elections = term.saturating_sub(known.term) % TERMS_SKIPPED;
            elections == 0 || (elections == 1 && known.node.is_some())
        });
        self.doubts(slot, now_ms, |node| !is_whole || last == Some(node))
    }

    /// The same of the slots that a node led last, which runs anew.
    pub(crate) fn doubtful_slots_of(&self, node: NodeId, now_ms: u64) -> Vec<SlotId> {
        let led = self.leaders.iter().filter(|(_, leader)| leader.last == Some(node));
        let led = led.map(|(slot, _)| *slot);
        led.filter(|slot| self.doubts(*slot, now_ms, |leader| leader == node)).collect()
    }

    fn doubts(&self, slot: SlotId, now_ms: u64, may_have_led: impl Fn(NodeId) -> bool) -> bool {
        if self.peers.values().all(|peer| peer.reads != Some(0)) {
            return false;
        }
        self.peers.iter().any(|(node, peer)| {
            let shard = ShardAddr { node: *node, shard: ShardId::of(slot, peer.shard_count) };
            let since_ms = self.unheard.get(&shard);
            may_have_led(*node) && since_ms.is_some_and(|since_ms| since_ms + DOUBT_MS <= now_ms)
        })
    }

    /// A slot has another leader, or none is known.
    pub(crate) fn set_leader(&mut self, slot: SlotId, leader: Option<NodeId>, term: u64) {
        let last = self.leaders.get(&slot).and_then(|known| known.last);
        self.leaders.insert(slot, Leader { node: leader, term, last: leader.or(last) });
        self.mark_moved(slot);
    }

    // ---- nodes come and go ----

    /// The links to a node are up.
    pub(crate) fn set_up(
        &mut self,
        node: NodeId,
        (incarnation, shard_count): (u64, u16),
        clock_ms: i64,
    ) {
        let known = self.peers.get(&node).filter(|known| known.incarnation == incarnation);
        let early = self.early_reads.swap_remove(&node);
        let reads = known.and_then(|known| known.reads).or(early);
        let since_ms = known.map_or(clock_ms, |known| known.since_ms);
        let peer = Peer { up: true, dead: false, incarnation, since_ms, shard_count, reads };
        self.peers.insert(node, peer);
    }

    pub(crate) fn set_dead(&mut self, node: NodeId) {
        if let Some(peer) = self.peers.get_mut(&node) {
            (peer.up, peer.dead) = (false, true);
        }
    }

    /// A node belongs to the cluster no more.
    pub(crate) fn forget(&mut self, node: NodeId) {
        self.peers.swap_remove(&node);
        self.unheard.retain(|shard, _| shard.node != node);
    }

    /// A node says up to where it reads envelopes; whether that is new.
    pub(crate) fn set_reads(&mut self, node: NodeId, reads: u64) -> bool {
        let Some(peer) = self.peers.get_mut(&node) else {
            self.early_reads.insert(node, reads);
            return false;
        };
        peer.reads.replace(reads) != Some(reads)
    }

    /// Whether a slot is led by another node, which reads envelopes up to there.
    fn leader_reads(&self, slot: SlotId, needed: u64) -> bool {
        let leader = self.leader_of(slot).and_then(|node| self.peers.get(&node));
        leader.is_some_and(|peer| peer.reads.is_some_and(|reads| reads >= needed))
    }

    /// What a shard of another node has sent here may be lost: answers, and what it knows of
    /// deliveries.
    pub(crate) fn resume(&mut self, from: ShardAddr) {
        // It told what went by here before that.
        self.unheard.swap_remove(&from);
        if let Some(peer) = self.peers.get_mut(&from.node) {
            // It would have greeted first.
            peer.reads.get_or_insert(0);
        }
        let slots: Vec<SlotId> = self.leaders.keys().copied().collect();
        for slot in slots {
            if self.shard_of(slot) == Some(from) {
                self.mark_moved(slot);
            }
        }
    }

    fn mark_moved(&mut self, slot: SlotId) {
        self.moved.insert(slot);
        self.stop_sends_of(slot);
    }

    /// Slots that have moved in this step: what is kept for them goes out now.
    pub(crate) fn take_moved(&mut self) -> Set<SlotId> {
        std::mem::take(&mut self.moved)
    }

    // ---- what is kept ----

    /// Something kept is due then.
    pub(crate) fn due_at(&mut self, due_ms: u64) {
        self.due_ms = self.due_ms.min(due_ms);
    }

    /// When the first of what is kept is due.
    pub(crate) fn next_due_ms(&self) -> Option<u64> {
        (self.due_ms < WHEN_TOLD).then_some(self.due_ms)
    }

    /// Whether anything is due; whoever keeps something says anew when the next is.
    pub(crate) fn take_due(&mut self, now_ms: u64) -> bool {
        let is_due = self.due_ms <= now_ms;
        if is_due {
            self.due_ms = WHEN_TOLD;
        }
        is_due
    }
}

impl Context {
    // ---- ways ----

    /// Sends to a shard of any node.
    pub(crate) fn send_to(&mut self, to: ShardAddr, envelope: Envelope) {
        if to.node == self.routing.node {
            self.send(to.shard, envelope);
        } else {
            let place = Place::Shard(to.shard);
            self.out.effects.push(Effect::Forward { to: to.node, place, envelope });
        }
    }

    /// Sends to the slot's leader; without one it is lost.
    pub(crate) fn send_to_slot(&mut self, slot: SlotId, envelope: Envelope) {
        match self.routing.leader_of(slot) {
            Some(node) if node == self.routing.node => {
                self.send(ShardId::of(slot, self.routing.shard_count), envelope);
            }
            Some(to) => {
                let place = Place::Slot(slot);
                self.out.effects.push(Effect::Forward { to, place, envelope });
            }
            None => {}
        }
    }

    /// Whoever took this shard for a slot's leader should know better.
    pub(crate) fn tell_leader(&mut self, slot: SlotId, to: ShardAddr) {
        if to.node != self.routing.node
            && let Some(Leader { node: Some(node), term, .. }) =
                self.routing.leaders.get(&slot).copied()
            && node != self.routing.node
        {
            self.send_to(to, Envelope::Leader { slot, leader: Some(node), term });
        }
    }

    /// Has all who must know hear of a slot's leader, if this is the slot's shard.
    pub(crate) fn spread_leader(&mut self, slot: SlotId) {
        let Some(Leader { node: leader, term, .. }) = self.routing.leaders.get(&slot).copied()
        else {
            return;
        };
        let me = self.me().shard;
        if ShardId::of(slot, self.routing.shard_count) != me {
            return;
        }
        for shard in (0..self.routing.shard_count).map(ShardId).filter(|shard| *shard != me) {
            self.send(shard, Envelope::Leader { slot, leader, term });
        }
        if leader == Some(self.routing.node) {
            let up = self.routing.peers().filter(|(_, peer)| peer.up);
            for to in up.map(|(node, _)| node).collect::<Vec<NodeId>>() {
                self.tell_node(to, slot);
            }
        }
        self.out.effects.push(Effect::LeaderKnown { slot, leader });
    }

    /// Tells another node who leads a slot.
    fn tell_node(&mut self, to: NodeId, slot: SlotId) {
        if let Some(Leader { node: leader, term, .. }) = self.routing.leaders.get(&slot).copied() {
            let envelope = Envelope::Leader { slot, leader, term };
            self.out.effects.push(Effect::Forward { to, place: Place::Slot(slot), envelope });
        }
    }

    /// What a node leads goes to it now, and it hears what this shard's slots are led by.
    pub(crate) fn greet_leaders(&mut self, node: NodeId) {
        let leaders = self.routing.leaders.iter();
        let leaders: Vec<_> = leaders.map(|(slot, leader)| (*slot, leader.node)).collect();
        for (slot, leader) in leaders {
            if leader == Some(node) {
                self.routing.mark_moved(slot);
            } else if ShardId::of(slot, self.routing.shard_count) == self.me().shard
                && leader == Some(self.routing.node)
            {
                self.tell_node(node, slot);
            }
        }
    }

    /// The links to a node are down: what is kept for it waits. Gives what was asked of its shards, and
    /// of no slot: it has no answer.
    pub(crate) fn set_down(&mut self, node: NodeId) -> Vec<u64> {
        if let Some(peer) = self.routing.peers.get_mut(&node) {
            peer.up = false;
            for shard in shards_of(node, peer.shard_count) {
                self.routing.unheard.entry(shard).or_insert(self.now.mono_ms);
            }
        }
        self.routing.stop_sends(node);
        self.routing.requests_to(node)
    }

    /// Until when whoever waits has waited long enough. For a node that drains and that most others
    /// have left, nobody's time is worth waiting for: nothing is committed any more.
    pub(crate) fn overdue_ms(&self) -> u64 {
        self.now.mono_ms + if self.is_hopeless() { self.settings.request_ms } else { 0 }
    }

    pub(crate) fn is_hopeless(&self) -> bool {
        self.draining && self.routing.is_cut_off()
    }
}

/// The shards of a node.
pub(crate) fn shards_of(node: NodeId, count: u16) -> impl Iterator<Item = ShardAddr> {
    (0..count).map(move |shard| ShardAddr { node, shard: ShardId(shard) })
}

#[cfg(test)]
mod tests;
