//! Per-shard peer state: the bundle of outgoing links, pings and reconnection.

use std::{
    cell::Cell,
    collections::VecDeque,
    future::{Future, poll_fn},
    pin::pin,
    rc::Rc,
    task::Poll,
    time::{Duration, Instant},
};

use bytes::Bytes;
use jindou_core::{effect::PeerState, id::NodeId};

use super::{
    Inner, LinkError, Refusal,
    dial::{self, DialError, Open},
    frame::{Frame, FrameError},
    waiters::Waiters,
    wire::{Reading, Traffic, Wire, WireError},
};
use crate::{notify::Notify, rt};

/// A bundle that stays up this long resets the reconnect backoff.
const GOOD_MS: u64 = 1_000;
/// Links between shards that share no Raft group are pinged once in this many rounds.
const DISTANT_ROUNDS: u64 = 4;

/// Whether two shards, each given as (index, shard count), can host the same Raft group. A group's
/// shard is its ID modulo the shard count.
fn are_close(one: (u16, u16), other: (u16, u16)) -> bool {
    let (mut common, mut rest) = (one.1.max(1), other.1);
    while rest > 0 {
        (common, rest) = (rest, common % rest);
    }
    one.0 % common == other.0 % common
}

pub(crate) struct Peer {
    /// Candidate addresses. The first is dialled next.
    addresses: VecDeque<String>,
    /// Changes when the peer is re-added, which stops the previous reconnect task.
    generation: u64,
    /// Interrupts the reconnect backoff.
    kick: Rc<Notify>,
    pub(crate) bundle: Option<Rc<Bundle>>,
    /// The incarnation of the latest bundle.
    pub(crate) incarnation: Option<u64>,
    /// When the bundle went down.
    pub(crate) down_ms: u64,
    /// When the peer last reconnected without having restarted or been declared dead.
    pub(crate) returned_ms: Option<u64>,
    /// Whether `PeerState::Dead` has been reported.
    pub(crate) is_dead: bool,
    pub(crate) traffic: Rc<Traffic>,
    pub(crate) resets: u64,
    /// The last reason for the bundle being down.
    pub(crate) trouble: Option<String>,
    /// The last rejection reported.
    pub(crate) refusal: Option<Refusal>,
}

impl Peer {
    /// The address being dialled or connected to.
    pub(crate) fn address(&self) -> &str {
        self.addresses.front().map_or("", String::as_str)
    }

    /// Closes the links and stops the reconnect task.
    pub(crate) fn end(self) {
        if let Some(bundle) = &self.bundle {
            bundle.end("peer removed");
        }
        self.kick.notify();
    }
}

/// The open links of this shard to every shard of a node.
pub(crate) struct Bundle {
    pub(crate) node: NodeId,
    pub(crate) shard_count: u16,
    /// By shard.
    pub(crate) links: Vec<Outgoing>,
    is_over: Cell<bool>,
    ended: Notify,
    /// Rounds of pings.
    rounds: Cell<u64>,
    /// Send time of the latest ping acknowledged on all links that share Raft groups.
    answered_ms: Cell<u64>,
    /// The newest ping.
    pub(crate) pinged: Cell<Option<(u64, Instant)>>,
    pub(crate) rtt_us: Cell<Option<u64>>,
}

pub(crate) struct Outgoing {
    pub(crate) wire: Rc<Wire>,
    /// Whether the two shards can share a Raft group. Their leases then depend on this link's
    /// pings.
    is_close: bool,
    pub(crate) calls: Waiters<Result<Bytes, LinkError>>,
    answered_ms: Cell<u64>,
}

impl Bundle {
    pub(crate) fn is_over(&self) -> bool {
        self.is_over.get()
    }

    fn close_links(&self) -> impl Iterator<Item = &Outgoing> {
        self.links.iter().filter(|link| link.is_close)
    }

    /// The oldest last-receive time among links that share Raft groups.
    pub(crate) fn heard_ms(&self) -> u64 {
        self.close_links().map(|link| link.wire.heard_ms()).min().unwrap_or(0)
    }

    /// The longest inactivity of any link ([`LinkSocket::alive_ms`]), excluding rounds in which it
    /// is not pinged.
    pub(crate) fn silent_ms(&self, now_ms: u64, round_ms: u64) -> u64 {
        let silent = |link: &Outgoing| {
            let unasked_ms = if link.is_close { 0 } else { (DISTANT_ROUNDS - 1) * round_ms };
            now_ms.saturating_sub(link.wire.alive_ms() + unasked_ms)
        };
        self.links.iter().map(silent).max().unwrap_or(0)
    }

    /// Closes all links and fails pending requests with `reason`.
    fn end(&self, reason: &str) {
        if self.is_over.replace(true) {
            return;
        }
        for link in &self.links {
            link.wire.cut();
        }
        for link in &self.links {
            link.calls.answer_all(|| Err(LinkError::Broken(reason.to_owned())));
        }
        self.ended.notify();
    }
}

impl Inner {
    pub(crate) fn set_peer(self: &Rc<Self>, node: NodeId, addresses: VecDeque<String>) {
        if node == self.settings.node || self.is_stopped.get() {
            return;
        }
        if addresses.is_empty() {
            let peer = self.peers.borrow_mut().remove(&node);
            if let Some(peer) = peer {
                let was_up = peer.bundle.is_some();
                peer.end();
                self.end_accepted(node, |_| true);
                self.count_links();
                if was_up {
                    self.inbound.peer(node, PeerState::Down);
                }
                self.inbound.peer(node, PeerState::Removed);
            }
            return;
        }
        let mut peers = self.peers.borrow_mut();
        if let Some(peer) = peers.get_mut(&node) {
            let is_new = |address: &String| !peer.addresses.contains(address);
            let (is_news, count) = (addresses.iter().any(is_new), addresses.len());
            if !is_news && count == peer.addresses.len() {
                return;
            }
            let is_where_it_was = addresses.iter().any(|address| address == peer.address());
            let current = peer.address().to_owned();
            peer.addresses = addresses;
            if is_where_it_was && peer.bundle.is_some() {
                // Keep the links, and keep their address first.
                while peer.address() != current {
                    peer.addresses.rotate_left(1);
                }
                return;
            }
            peer.kick.notify();
            let bundle = peer.bundle.clone();
            drop(peers);
            if let Some(bundle) = bundle {
                self.reset(&bundle, "peer address changed");
            }
            return;
        }
        self.generation.set(self.generation.get() + 1);
        let generation = self.generation.get();
        let traffic = Rc::default();
        self.count_accepted_at(node, &traffic);
        peers.insert(
            node,
            Peer {
                addresses,
                generation,
                kick: Rc::default(),
                bundle: None,
                incarnation: None,
                down_ms: self.now_ms(),
                returned_ms: None,
                is_dead: false,
                traffic,
                resets: 0,
                trouble: None,
                refusal: None,
            },
        );
        drop(peers);
        rt::spawn(keep(Rc::clone(self), node, generation));
    }

    /// Returns the dial parameters, unless the peer was removed or replaced.
    fn dialling(&self, node: NodeId, generation: u64) -> Option<(String, Rc<Traffic>, Rc<Notify>)> {
        let peers = self.peers.borrow();
        let peer = peers.get(&node).filter(|peer| peer.generation == generation)?;
        Some((peer.address().to_owned(), Rc::clone(&peer.traffic), Rc::clone(&peer.kick)))
    }

    /// Redials a down peer immediately, because it appears to be back.
    pub(crate) fn kick(&self, node: NodeId) {
        if let Some(peer) = self.peers.borrow().get(&node)
            && peer.bundle.is_none()
        {
            peer.kick.notify();
        }
    }

    /// Installs a new bundle if the peer is still configured at that address.
    fn come_up(
        self: &Rc<Self>,
        node: NodeId,
        generation: u64,
        address: &str,
        opens: Vec<Open>,
    ) -> Option<Rc<Bundle>> {
        let info = opens.first()?.info;
        let own = (self.handle.shard().0, self.settings.shard_count);
        let (links, readings): (Vec<_>, Vec<_>) = opens
            .into_iter()
            .zip(0..)
            .map(|(open, shard)| {
                let link = Outgoing {
                    wire: open.wire,
                    is_close: are_close(own, (shard, info.shard_count)),
                    calls: Waiters::default(),
                    answered_ms: Cell::new(0),
                };
                (link, open.reading)
            })
            .unzip();
        let bundle = Rc::new(Bundle {
            node,
            shard_count: info.shard_count,
            links,
            is_over: Cell::new(false),
            ended: Notify::default(),
            rounds: Cell::new(0),
            answered_ms: Cell::new(0),
            pinged: Cell::new(None),
            rtt_us: Cell::new(None),
        });
        {
            let mut peers = self.peers.borrow_mut();
            let peer = peers
                .get_mut(&node)
                .filter(|peer| peer.generation == generation && peer.address() == address);
            let Some(peer) = peer else {
                drop(peers);
                bundle.end("peer removed or address changed");
                return None;
            };
            peer.bundle = Some(Rc::clone(&bundle));
            if peer.incarnation == Some(info.incarnation) && !peer.is_dead {
                peer.returned_ms = Some(self.now_ms());
            }
            peer.incarnation = Some(info.incarnation);
            peer.is_dead = false;
            peer.trouble = None;
            peer.refusal = None;
        }
        for (reading, place) in readings.into_iter().zip(0..) {
            rt::spawn(read(Rc::clone(self), Rc::clone(&bundle), place, reading));
        }
        self.count_links();
        tracing::debug!(node = node.0, shards = info.shard_count, "peer connected");
        let up = PeerState::Up { incarnation: info.incarnation, shard_count: info.shard_count };
        self.flush_intake(node);
        self.inbound.peer(node, up);
        self.end_accepted(node, |accepted| accepted.incarnation() != info.incarnation);
        self.release_held(node, info.incarnation);
        self.ping(&bundle);
        Some(bundle)
    }

    /// Resets a bundle. Idempotent.
    pub(crate) fn reset(&self, bundle: &Rc<Bundle>, reason: &str) {
        if bundle.is_over() {
            return;
        }
        bundle.end(reason);
        let mut is_current = false;
        if let Some(peer) = self.peers.borrow_mut().get_mut(&bundle.node)
            && peer.bundle.as_ref().is_some_and(|current| Rc::ptr_eq(current, bundle))
        {
            is_current = true;
            peer.bundle = None;
            peer.down_ms = self.now_ms();
            peer.resets += 1;
            peer.trouble = Some(reason.to_owned());
        }
        if is_current {
            self.count_links();
            tracing::info!(node = bundle.node.0, reason, "peer links reset");
            self.inbound.peer(bundle.node, PeerState::Down);
        }
    }

    /// Records a failed connection attempt.
    fn dial_failed(&self, node: NodeId, generation: u64, error: &DialError) {
        let mut told = None;
        if let Some(peer) = self.peers.borrow_mut().get_mut(&node)
            && peer.generation == generation
        {
            peer.trouble = Some(error.to_string());
            peer.addresses.rotate_left(1);
            if let DialError::Refused(refusal) = error
                && peer.refusal.as_ref().map(|known| known.code) != Some(refusal.code)
            {
                peer.refusal = Some(refusal.clone());
                told = Some(refusal);
            }
        }
        tracing::debug!(node = node.0, %error, "peer unreachable");
        if let Some(refusal) = told {
            self.inbound.refused(node, refusal);
        }
    }

    fn count_links(&self) {
        let peers = self.peers.borrow();
        let count: usize =
            peers.values().filter_map(|peer| peer.bundle.as_ref()).map(|b| b.links.len()).sum();
        self.handle.counters().links_open.set(count as u64);
    }

    /// Pings a bundle's links with one timestamp, so that the pongs are comparable.
    pub(crate) fn ping(self: &Rc<Self>, bundle: &Rc<Bundle>) {
        let now_ms = self.now_ms();
        let disk = self.identity.gatekeeper().disk();
        let run = self.identity.gatekeeper().run();
        bundle.pinged.set(Some((now_ms, Instant::now())));
        let round = bundle.rounds.replace(bundle.rounds.get() + 1);
        let is_for_all = round.is_multiple_of(DISTANT_ROUNDS);
        for link in bundle.links.iter().filter(|link| link.is_close || is_for_all) {
            if let Err(error) = link.wire.queue(&Frame::Ping { time_ms: now_ms, disk, run }) {
                self.reset(bundle, &error.to_string());
                return;
            }
        }
    }

    fn on_frame(&self, bundle: &Bundle, link: &Outgoing, frame: Frame) -> Result<(), WireError> {
        match frame {
            Frame::Pong(sent_ms) => self.on_pong(bundle, link, sent_ms),
            Frame::RaftResponse { id, body } | Frame::ControlResponse { id, body } => {
                link.calls.answer(id, Ok(body));
            }
            Frame::Refusal(refusal) => return Err(WireError::Io(refusal.to_string())),
            Frame::Hello(_)
            | Frame::Challenge(_)
            | Frame::Proof(_)
            | Frame::Welcome
            | Frame::Ping { .. }
            | Frame::RaftRequest { .. }
            | Frame::Envelopes(_)
            | Frame::Fragment { .. }
            | Frame::ControlRequest { .. } => {
                return Err(FrameError::OutOfPlace(frame.kind()).into());
            }
        }
        Ok(())
    }

    fn on_pong(&self, bundle: &Bundle, link: &Outgoing, sent_ms: u64) {
        let Some((newest_ms, at)) = bundle.pinged.get() else {
            return;
        };
        // Ignore timestamps that were never sent.
        if sent_ms > newest_ms {
            return;
        }
        if sent_ms == newest_ms {
            let rtt_us = u64::try_from(at.elapsed().as_micros()).unwrap_or(u64::MAX);
            bundle.rtt_us.set(Some(rtt_us));
        }
        link.answered_ms.set(link.answered_ms.get().max(sent_ms));
        let all_ms = bundle.close_links().map(|link| link.answered_ms.get()).min().unwrap_or(0);
        if all_ms > bundle.answered_ms.get() {
            bundle.answered_ms.set(all_ms);
            self.inbound.answered(bundle.node, all_ms);
        }
    }
}

/// Reads one outgoing link until it closes.
async fn read(inner: Rc<Inner>, bundle: Rc<Bundle>, place: usize, mut reading: Reading) {
    let Some(link) = bundle.links.get(place) else {
        return;
    };
    let error = loop {
        let frame = link.wire.read_frame(&mut reading).await;
        if bundle.is_over() {
            return;
        }
        match frame.and_then(|frame| inner.on_frame(&bundle, link, frame)) {
            Ok(()) => {}
            Err(error) => break error,
        }
    };
    inner.reset(&bundle, &format!("shard {place}: {error}"));
}

/// Reconnects a peer's bundle until the peer is removed.
async fn keep(inner: Rc<Inner>, node: NodeId, generation: u64) {
    let (min, max) = (inner.settings.pause_min_ms.max(1), inner.settings.pause_max_ms.max(1));
    let mut pause_ms = min;
    while let Some((address, traffic, kick)) = inner.dialling(node, generation) {
        kick.clear();
        match dial::bundle(&inner, node, &address, &traffic).await {
            Ok(opens) => {
                let begin_ms = inner.now_ms();
                if let Some(bundle) = inner.come_up(node, generation, &address, opens) {
                    bundle.ended.wait().await;
                }
                if inner.now_ms() >= begin_ms + GOOD_MS {
                    pause_ms = min;
                }
            }
            Err(error) => inner.dial_failed(node, generation, &error),
        }
        // Jitter keeps two nodes from resetting each other in lockstep.
        let pause = Duration::from_millis(pause_ms / 2 + inner.identity.dice(pause_ms / 2));
        let is_kicked = rest(&kick, pause).await;
        pause_ms = if is_kicked { min } else { (pause_ms * 2).min(max) };
    }
}

/// Sleeps for the backoff. Returns whether a redial request interrupted it.
async fn rest(kick: &Notify, pause: Duration) -> bool {
    let mut sleep = pin!(monoio::time::sleep(pause));
    poll_fn(|context| {
        if kick.poll(context).is_ready() {
            return Poll::Ready(true);
        }
        sleep.as_mut().poll(context).map(|()| false)
    })
    .await
}

#[cfg(test)]
mod tests {
    use jindou_core::id::{ShardId, SlotId};

    use super::*;

    #[test]
    fn shards_are_close_that_have_a_slot_in_common() {
        for (one, other) in (1..=6).flat_map(|one| (1..=6).map(move |other| (one, other))) {
            let shared = |a, b| {
                let is_shared = |slot| {
                    ShardId::of(SlotId(slot), one).0 == a && ShardId::of(SlotId(slot), other).0 == b
                };
                (0..64).any(is_shared)
            };
            for (a, b) in (0..one).flat_map(|a| (0..other).map(move |b| (a, b))) {
                assert_eq!(are_close((a, one), (b, other)), shared(a, b), "{a}/{one} {b}/{other}");
            }
        }
    }
}
