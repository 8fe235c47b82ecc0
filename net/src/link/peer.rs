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
use jindou_core::{effect::PeerState, model::id::NodeId};

use super::{
    Inner, LinkError, LinkRejection,
    frame::{Frame, FrameError},
    handshake::dial::{self, DialError, EstablishedLink},
    socket::{LinkReader, LinkSocket, LinkSocketError, Traffic},
    waiters::Waiters,
};
use crate::runtime::{notify::Notify, rt};

/// A bundle that stays up this long resets the reconnect backoff.
const STABLE_MS: u64 = 1_000;

pub(crate) struct LinkPeer {
    /// Candidate addresses. The first is dialled next.
    addresses: VecDeque<String>,
    /// Changes when the peer is re-added, which stops the previous reconnect task.
    generation: u64,
    /// Interrupts the reconnect backoff.
    redial: Rc<Notify>,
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
    pub(crate) last_error: Option<String>,
    /// The last rejection reported.
    pub(crate) rejection: Option<LinkRejection>,
}

impl LinkPeer {
    /// The address being dialled or connected to.
    pub(crate) fn address(&self) -> &str {
        self.addresses.front().map_or("", String::as_str)
    }

    /// Closes the links and stops the reconnect task.
    pub(crate) fn close(self) {
        if let Some(bundle) = &self.bundle {
            bundle.close("peer removed");
        }
        self.redial.notify();
    }
}

/// The open links of this shard to a node.
pub(crate) struct Bundle {
    pub(crate) node: NodeId,
    pub(crate) shard_count: u16,
    /// Ordered by shard.
    pub(crate) links: Vec<OutgoingLink>,
    is_closed: Cell<bool>,
    ended: Notify,
    /// Send time of the latest ping acknowledged on all links.
    acked_ms: Cell<u64>,
    /// The newest ping.
    pub(crate) pinged: Cell<Option<(u64, Instant)>>,
    pub(crate) rtt_us: Cell<Option<u64>>,
}

pub(crate) struct OutgoingLink {
    pub(crate) wire: Rc<LinkSocket>,
    /// The shard at the other end.
    pub(crate) shard: u16,
    pub(crate) requests: Waiters<Result<Bytes, LinkError>>,
    acked_ms: Cell<u64>,
}

impl Bundle {
    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.get()
    }

    /// The oldest last-receive time among the links.
    pub(crate) fn last_received_ms(&self) -> u64 {
        self.links.iter().map(|link| link.wire.last_received_ms()).min().unwrap_or(0)
    }

    /// The longest inactivity of any link ([`LinkSocket::alive_ms`]).
    pub(crate) fn silent_ms(&self, now_ms: u64) -> u64 {
        let silent = |link: &OutgoingLink| now_ms.saturating_sub(link.wire.alive_ms());
        self.links.iter().map(silent).max().unwrap_or(0)
    }

    /// Closes all links and fails pending requests with `reason`.
    fn close(&self, reason: &str) {
        if self.is_closed.replace(true) {
            return;
        }
        for link in &self.links {
            link.wire.abort();
        }
        for link in &self.links {
            link.requests.complete_all(|| Err(LinkError::Broken(reason.to_owned())));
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
                peer.close();
                self.close_incoming(node, |_| true);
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
            let (has_new, count) = (addresses.iter().any(is_new), addresses.len());
            if !has_new && count == peer.addresses.len() {
                return;
            }
            let has_current = addresses.iter().any(|address| address == peer.address());
            let current = peer.address().to_owned();
            peer.addresses = addresses;
            if has_current && peer.bundle.is_some() {
                // Keep the links, and keep their address first.
                while peer.address() != current {
                    peer.addresses.rotate_left(1);
                }
                return;
            }
            peer.redial.notify();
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
        self.attribute_incoming_traffic(node, &traffic);
        peers.insert(
            node,
            LinkPeer {
                addresses,
                generation,
                redial: Rc::default(),
                bundle: None,
                incarnation: None,
                down_ms: self.now_ms(),
                returned_ms: None,
                is_dead: false,
                traffic,
                resets: 0,
                last_error: None,
                rejection: None,
            },
        );
        drop(peers);
        rt::spawn(reconnect_loop(Rc::clone(self), node, generation));
    }

    /// Returns the dial parameters, unless the peer was removed or replaced.
    fn dial_params(
        &self,
        node: NodeId,
        generation: u64,
    ) -> Option<(String, Rc<Traffic>, Rc<Notify>)> {
        let peers = self.peers.borrow();
        let peer = peers.get(&node).filter(|peer| peer.generation == generation)?;
        Some((peer.address().to_owned(), Rc::clone(&peer.traffic), Rc::clone(&peer.redial)))
    }

    /// Redials a down peer immediately, because it appears to be back.
    pub(crate) fn redial_now(&self, node: NodeId) {
        if let Some(peer) = self.peers.borrow().get(&node)
            && peer.bundle.is_none()
        {
            peer.redial.notify();
        }
    }

    /// Installs a new bundle if the peer is still configured at that address.
    fn install_bundle(
        self: &Rc<Self>,
        node: NodeId,
        generation: u64,
        address: &str,
        opens: Vec<EstablishedLink>,
    ) -> Option<Rc<Bundle>> {
        let info = opens.first()?.info;
        // The core's windows are per target shard, so the limit grows with the targets of a link.
        let target_count = usize::from(info.shard_count).div_ceil(opens.len());
        let size_max = self.settings.output_size_max.saturating_mul(target_count);
        let (links, readings): (Vec<_>, Vec<_>) = opens
            .into_iter()
            .map(|open| {
                open.wire.set_size_max(size_max);
                let link = OutgoingLink {
                    wire: open.wire,
                    shard: open.info.shard,
                    requests: Waiters::default(),
                    acked_ms: Cell::new(0),
                };
                (link, open.reading)
            })
            .unzip();
        let bundle = Rc::new(Bundle {
            node,
            shard_count: info.shard_count,
            links,
            is_closed: Cell::new(false),
            ended: Notify::default(),
            acked_ms: Cell::new(0),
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
                bundle.close("peer removed or address changed");
                return None;
            };
            peer.bundle = Some(Rc::clone(&bundle));
            if peer.incarnation == Some(info.incarnation) && !peer.is_dead {
                peer.returned_ms = Some(self.now_ms());
            }
            peer.incarnation = Some(info.incarnation);
            peer.is_dead = false;
            peer.last_error = None;
            peer.rejection = None;
        }
        for (reading, index) in readings.into_iter().zip(0..) {
            rt::spawn(read(Rc::clone(self), Rc::clone(&bundle), index, reading));
        }
        self.count_links();
        tracing::debug!(node = node.0, shards = info.shard_count, "peer connected");
        let up = PeerState::Up { incarnation: info.incarnation, shard_count: info.shard_count };
        self.flush_intake(node);
        self.inbound.peer(node, up);
        self.close_incoming(node, |accepted| accepted.incarnation() != info.incarnation);
        self.release_held(node, info.incarnation);
        self.ping(&bundle);
        Some(bundle)
    }

    /// Resets a bundle. Idempotent.
    pub(crate) fn reset(&self, bundle: &Rc<Bundle>, reason: &str) {
        if bundle.is_closed() {
            return;
        }
        bundle.close(reason);
        let mut is_current = false;
        if let Some(peer) = self.peers.borrow_mut().get_mut(&bundle.node)
            && peer.bundle.as_ref().is_some_and(|current| Rc::ptr_eq(current, bundle))
        {
            is_current = true;
            peer.bundle = None;
            peer.down_ms = self.now_ms();
            peer.resets += 1;
            peer.last_error = Some(reason.to_owned());
        }
        if is_current {
            self.count_links();
            tracing::info!(node = bundle.node.0, reason, "peer links reset");
            self.inbound.peer(bundle.node, PeerState::Down);
        }
    }

    /// Records a failed connection attempt.
    fn dial_failed(&self, node: NodeId, generation: u64, error: &DialError) {
        let mut to_report = None;
        if let Some(peer) = self.peers.borrow_mut().get_mut(&node)
            && peer.generation == generation
        {
            peer.last_error = Some(error.to_string());
            peer.addresses.rotate_left(1);
            if let DialError::Rejected(rejection) = error
                && peer.rejection.as_ref().map(|known| known.code) != Some(rejection.code)
            {
                peer.rejection = Some(rejection.clone());
                to_report = Some(rejection);
            }
        }
        tracing::debug!(node = node.0, %error, "peer unreachable");
        if let Some(rejection) = to_report {
            self.inbound.on_rejected(node, rejection);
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
        let disk = self.identity.gatekeeper().disk_position();
        let run = self.identity.gatekeeper().run();
        bundle.pinged.set(Some((now_ms, Instant::now())));
        for link in &bundle.links {
            if let Err(error) = link.wire.queue(&Frame::Ping { time_ms: now_ms, disk, run }) {
                self.reset(bundle, &error.to_string());
                return;
            }
        }
    }

    fn on_frame(
        &self,
        bundle: &Bundle,
        link: &OutgoingLink,
        frame: Frame,
    ) -> Result<(), LinkSocketError> {
        match frame {
            Frame::Pong(sent_ms) => self.on_pong(bundle, link, sent_ms),
            Frame::RaftResponse { id, body } | Frame::ControlResponse { id, body } => {
                link.requests.complete(id, Ok(body));
            }
            Frame::Rejection(rejection) => return Err(LinkSocketError::Io(rejection.to_string())),
            Frame::Hello(_)
            | Frame::Challenge(_)
            | Frame::Proof(_)
            | Frame::Welcome
            | Frame::Ping { .. }
            | Frame::RaftRequest { .. }
            | Frame::Envelopes(_)
            | Frame::Fragment { .. }
            | Frame::RelayEnvelopes { .. }
            | Frame::RelayControl { .. }
            | Frame::ControlRequest { .. } => {
                return Err(FrameError::Unexpected(frame.kind()).into());
            }
        }
        Ok(())
    }

    fn on_pong(&self, bundle: &Bundle, link: &OutgoingLink, sent_ms: u64) {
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
        link.acked_ms.set(link.acked_ms.get().max(sent_ms));
        let all_ms = bundle.links.iter().map(|link| link.acked_ms.get()).min().unwrap_or(0);
        if all_ms > bundle.acked_ms.get() {
            bundle.acked_ms.set(all_ms);
            self.inbound.on_heartbeat_ack(bundle.node, all_ms);
        }
    }
}

/// Reads one outgoing link until it closes.
async fn read(inner: Rc<Inner>, bundle: Rc<Bundle>, index: usize, mut reading: LinkReader) {
    let Some(link) = bundle.links.get(index) else {
        return;
    };
    let error = loop {
        let frame = link.wire.read_frame(&mut reading).await;
        if bundle.is_closed() {
            return;
        }
        match frame.and_then(|frame| inner.on_frame(&bundle, link, frame)) {
            Ok(()) => {}
            Err(error) => break error,
        }
    };
    inner.reset(&bundle, &format!("shard {}: {error}", link.shard));
}

/// Reconnects a peer's bundle until the peer is removed.
async fn reconnect_loop(inner: Rc<Inner>, node: NodeId, generation: u64) {
    let (min, max) = (inner.settings.backoff_min_ms.max(1), inner.settings.backoff_max_ms.max(1));
    let mut delay_ms = min;
    while let Some((address, traffic, redial)) = inner.dial_params(node, generation) {
        redial.clear();
        match dial::bundle(&inner, node, &address, &traffic).await {
            Ok(opens) => {
                let begin_ms = inner.now_ms();
                if let Some(bundle) = inner.install_bundle(node, generation, &address, opens) {
                    bundle.ended.wait().await;
                }
                if inner.now_ms() >= begin_ms + STABLE_MS {
                    delay_ms = min;
                }
            }
            Err(error) => inner.dial_failed(node, generation, &error),
        }
        // Jitter keeps two nodes from resetting each other in lockstep.
        let pause = Duration::from_millis(delay_ms / 2 + inner.identity.random(delay_ms / 2));
        let is_woken = back_off(&redial, pause).await;
        delay_ms = if is_woken { min } else { (delay_ms * 2).min(max) };
    }
}

/// Sleeps for the backoff. Returns whether a redial request interrupted it.
async fn back_off(redial: &Notify, pause: Duration) -> bool {
    let mut sleep = pin!(monoio::time::sleep(pause));
    poll_fn(|context| {
        if redial.poll(context).is_ready() {
            return Poll::Ready(true);
        }
        sleep.as_mut().poll(context).map(|()| false)
    })
    .await
}
