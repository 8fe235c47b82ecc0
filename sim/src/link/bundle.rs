//! A shard's link bundles: one link to every shard of a peer, all up or down together.

use std::{
    cell::RefCell,
    collections::{BTreeMap, VecDeque},
    rc::{Rc, Weak},
    time::Duration,
};

use bytes::Bytes;
use futures::{
    channel::oneshot,
    future::{FutureExt as _, LocalBoxFuture},
};
use jindou_cluster::{GroupId, Node, Transport, TransportError};
use jindou_core::{
    effect::{PeerState, RemoteTarget},
    model::id::{NodeId, ShardId},
};

use super::{
    Gate, Handling, Host, Inbound, Network,
    connection::{Endpoint, Frame, Link},
    now_ms,
};
use crate::runtime::{Executor, Notify, sleep, spawn, timeout};

/// The timings of real links (`LinkSettings::new`).
const PING_MS: u64 = 150;
const TIMEOUT_MS: u64 = 600;
const SILENCE_MS: u64 = 2_000;
const DEAD_MS: u64 = 1_500;
const HANDSHAKE: Duration = Duration::from_millis(1_000);
const BACKOFF_MIN_MS: u64 = 50;
const BACKOFF_MAX_MS: u64 = 1_000;
/// How long the timeout stays doubled after the same incarnation reconnects.
const STRAINED_MS: u64 = 30_000;
/// A tick delayed this much times out no peer.
const LATE_MS: u64 = 2 * PING_MS;

/// The links of one shard.
#[derive(Clone)]
pub struct Links(pub(super) Rc<ShardLinks>);

pub(super) struct ShardLinks {
    network: Network,
    node: NodeId,
    incarnation: u64,
    pub(super) inbound: Rc<dyn Inbound>,
    peers: RefCell<BTreeMap<NodeId, SimPeer>>,
    pub(super) accepted: RefCell<Vec<Rc<Link>>>,
    /// `None` admits every peer.
    pub(super) gate: Option<Rc<Gate>>,
    shard: ShardId,
}

#[derive(Default)]
struct SimPeer {
    /// Candidate addresses. The first is dialled next.
    addresses: VecDeque<String>,
    /// Changes when the peer is re-added, which stops the previous reconnect task.
    generation: u64,
    /// One link per remote shard; empty while the peer is down.
    links: Vec<Rc<Link>>,
    incarnation: Option<u64>,
    acked_ms: u64,
    down_ms: u64,
    returned_ms: Option<u64>,
    is_dead: bool,
    /// The links went down.
    ended: Rc<Notify>,
    /// Interrupts the reconnect backoff.
    redial: Rc<Notify>,
}

impl Links {
    /// Creates the links of a shard in the current process.
    pub fn new(
        network: &Network,
        node: NodeId,
        shard: ShardId,
        incarnation: u64,
        gate: Option<Rc<Gate>>,
        inbound: Rc<dyn Inbound>,
    ) -> Self {
        let shard = Rc::new(ShardLinks {
            gate,
            network: network.clone(),
            node,
            incarnation,
            inbound,
            peers: RefCell::default(),
            accepted: RefCell::default(),
            shard,
        });
        spawn(tick(Rc::downgrade(&shard)));
        Self(shard)
    }

    /// Keeps a peer connected at one of these addresses. An empty list removes it.
    pub fn set_peer(&self, node: NodeId, addresses: Vec<String>) {
        if node == self.0.node {
            return;
        }
        if addresses.is_empty() {
            self.0.reset(node);
            let was_known = self.0.peers.borrow_mut().remove(&node).is_some();
            self.0.close_incoming(node, |_| true);
            if was_known {
                self.0.inbound.peer(node, PeerState::Removed);
            }
            return;
        }
        let mut peers = self.0.peers.borrow_mut();
        if let Some(peer) = peers.get_mut(&node) {
            let is_new = |address: &String| !peer.addresses.contains(address);
            if addresses.iter().any(is_new) || addresses.len() != peer.addresses.len() {
                peer.addresses = addresses.into();
                peer.redial.notify();
            }
            return;
        }
        let generation = self.0.network.0.rng.borrow_mut().next();
        let addresses = addresses.into();
        let peer = SimPeer { addresses, generation, down_ms: now_ms(), ..SimPeer::default() };
        peers.insert(node, peer);
        drop(peers);
        spawn(reconnect_loop(self.0.clone(), node, generation));
    }

    /// The configured peers, and whether each is up.
    pub fn peers(&self) -> Vec<(NodeId, bool)> {
        let peers = self.0.peers.borrow();
        peers.iter().map(|(node, peer)| (*node, !peer.links.is_empty())).collect()
    }

    /// Sends a control request to a peer's shard.
    pub fn control(
        &self,
        to: NodeId,
        place: RemoteTarget,
        body: Bytes,
    ) -> LocalBoxFuture<'static, Result<Bytes, String>> {
        let Some(link) = self.0.link(to, place) else {
            return async move { Err(format!("node {} is unreachable", to.0)) }.boxed_local();
        };
        let (sender, receiver) = oneshot::channel();
        link.request(None, body, sender);
        async move { receiver.await.map_err(|_| "the links were reset".to_owned()) }.boxed_local()
    }

    /// Sends a control request to an address. Also returns the responding node.
    pub fn control_at(
        &self,
        address: String,
        body: Bytes,
    ) -> LocalBoxFuture<'static, Result<(NodeId, Bytes), String>> {
        let shard = self.0.clone();
        let request = async move {
            let host = shard.host(&address).await.ok_or("connection refused")?;
            let (sender, receiver) = oneshot::channel();
            let (from, target, process) = (shard.node, host.shards[0].clone(), host.process);
            let (own, bug) = (shard.gate.clone(), shard.network.0.injected_bug);
            Executor::current().after(process, 0, move || {
                let Some(target) = target.upgrade() else { return };
                let (Some(own), Some(other)) = (&own, &target.gate) else { return };
                match own.handshake(other, false, bug) {
                    // The caller may have gone.
                    Ok(is_proven) => target.inbound.control(
                        from,
                        is_proven,
                        body,
                        Box::new(move |response| drop(sender.send(Ok(response)))),
                    ),
                    Err(rejection) => drop(sender.send(Err(rejection))),
                }
            });
            let response = receiver.await.map_err(|_| "connection closed".to_owned())??;
            shard.network.cross(host.node, from).await;
            Ok((host.node, response))
        };
        request.boxed_local()
    }

    /// Sends an envelope, which `encode` appends, to a shard of another node; without links it is
    /// dropped.
    pub fn send(
        &self,
        to: NodeId,
        place: RemoteTarget,
        handling: Handling,
        encode: impl FnOnce(&mut Vec<u8>),
    ) {
        let Some(link) = self.0.link(to, place) else { return };
        let mut body = Vec::new();
        encode(&mut body);
        link.send(true, Frame::Envelope(body.into(), handling));
    }
}

impl Transport for Links {
    fn call(
        &self,
        to: NodeId,
        _: &Node,
        group: GroupId,
        frame: Bytes,
    ) -> LocalBoxFuture<'static, Result<Bytes, TransportError>> {
        let Some(link) = self.0.link(to, RemoteTarget::RaftGroup(group.raft_group())) else {
            return async move { Err(TransportError::Unreachable(to)) }.boxed_local();
        };
        let (sender, receiver) = oneshot::channel();
        link.request(Some(group), frame, sender);
        let broken = || TransportError::Broken("the links were reset".to_owned());
        async move { receiver.await.map_err(|_| broken()) }.boxed_local()
    }
}

impl ShardLinks {
    /// Returns the host at an address after one packet delay.
    async fn host(&self, address: &str) -> Option<Host> {
        let host = self.network.0.hosts.borrow().get(address).cloned();
        match &host {
            Some(host) => self.network.cross(self.node, host.node).await,
            // No listener: the connection fails.
            None => sleep(Duration::from_millis(1)).await,
        }
        let host = host?;
        let is_there = self.network.0.hosts.borrow().get(address)?.process == host.process;
        is_there.then_some(host)
    }

    fn link(&self, to: NodeId, place: RemoteTarget) -> Option<Rc<Link>> {
        let peers = self.peers.borrow();
        let links = &peers.get(&to)?.links;
        let shard = match place {
            RemoteTarget::RaftGroup(raft_group) => {
                ShardId::of(raft_group, u16::try_from(links.len()).ok()?.max(1))
            }
            RemoteTarget::Shard(shard) => shard,
        };
        links.get(usize::from(shard.0)).cloned()
    }

    pub(super) fn all_links(&self) -> Vec<Rc<Link>> {
        let peers = self.peers.borrow();
        let dialled = peers.values().flat_map(|peer| peer.links.iter().cloned());
        dialled.chain(self.accepted.borrow().iter().cloned()).collect()
    }

    /// Whether this incarnation has been reported as up, or never will be.
    pub(super) fn knows(&self, node: NodeId, incarnation: u64) -> bool {
        let peers = self.peers.borrow();
        peers.get(&node).is_none_or(|peer| peer.incarnation == Some(incarnation))
    }

    fn close_incoming(&self, node: NodeId, which: impl Fn(&Link) -> bool) {
        let all = self.accepted.borrow().clone();
        for link in all.iter().filter(|link| link.dialler.node == node && which(link)) {
            link.close_acceptor();
        }
    }

    pub(super) fn reset(&self, node: NodeId) {
        let links = {
            let mut peers = self.peers.borrow_mut();
            let Some(peer) = peers.get_mut(&node).filter(|peer| !peer.links.is_empty()) else {
                return;
            };
            peer.down_ms = now_ms();
            peer.ended.notify();
            std::mem::take(&mut peer.links)
        };
        for link in links {
            link.close_dialler();
        }
        self.network.0.resets.update(|count| count + 1);
        self.inbound.peer(node, PeerState::Down);
    }

    pub(super) fn update_acked(&self, node: NodeId) {
        let all_ms = {
            let mut peers = self.peers.borrow_mut();
            let Some(peer) = peers.get_mut(&node) else { return };
            let all_ms = peer.links.iter().map(|link| link.acked_ms.get()).min().unwrap_or(0);
            if all_ms <= peer.acked_ms {
                return;
            }
            peer.acked_ms = all_ms;
            all_ms
        };
        self.inbound.on_heartbeat_ack(node, all_ms);
    }

    fn ping(&self, node: NodeId) {
        let links = self.peers.borrow().get(&node).map(|peer| peer.links.clone());
        let disk = self.gate.as_ref().map_or(0, |gate| gate.positions.own());
        let run = self.gate.as_ref().map_or([0; 2], |gate| gate.positions.run());
        for link in links.unwrap_or_default() {
            link.send(true, Frame::Ping(now_ms(), disk, run));
        }
    }

    /// Installs the links to all shards of a node.
    fn install_bundle(&self, node: NodeId, links: Vec<Rc<Link>>) {
        let Some(first) = links.first() else { return };
        let incarnation = first.acceptor.incarnation;
        let shard_count = u16::try_from(links.len()).expect("few shards");
        {
            let mut peers = self.peers.borrow_mut();
            let peer = peers.entry(node).or_default();
            if peer.incarnation == Some(incarnation) && !peer.is_dead {
                peer.returned_ms = Some(now_ms());
            }
            for link in &links {
                link.alive_ms.set(now_ms());
            }
            peer.links = links;
            peer.incarnation = Some(incarnation);
            peer.acked_ms = 0;
            peer.is_dead = false;
        }
        self.inbound.peer(node, PeerState::Up { incarnation, shard_count });
        self.close_incoming(node, |link| link.dialler.incarnation != incarnation);
        let all = self.accepted.borrow().clone();
        for link in all.iter().filter(|link| link.dialler.node == node) {
            let held = std::mem::take(&mut *link.held.borrow_mut());
            for body in held {
                self.inbound.envelope(body);
            }
        }
        self.ping(node);
    }

    /// Registers an incoming link and closes any older one from the same shard.
    fn register_incoming(&self, link: &Rc<Link>, from: ShardId) {
        let is_same =
            |other: &Link| other.dialler.shard.upgrade().is_none_or(|shard| shard.shard == from);
        self.close_incoming(link.dialler.node, is_same);
        link.last_received_ms.set(now_ms());
        self.accepted.borrow_mut().push(link.clone());
        if let Some(peer) = self.peers.borrow().get(&link.dialler.node)
            && peer.links.is_empty()
        {
            peer.redial.notify();
        }
    }
}

impl ShardLinks {
    /// Returns the dial parameters, unless the peer was removed or replaced.
    fn dial_params(
        &self,
        node: NodeId,
        generation: u64,
    ) -> Option<(String, Rc<Notify>, Rc<Notify>)> {
        let peers = self.peers.borrow();
        let peer = peers.get(&node).filter(|peer| peer.generation == generation)?;
        Some((peer.addresses.front()?.clone(), peer.ended.clone(), peer.redial.clone()))
    }
}

/// Keeps the links to a node up.
async fn reconnect_loop(shard: Rc<ShardLinks>, node: NodeId, generation: u64) {
    let mut backoff_ms = BACKOFF_MIN_MS;
    while let Some((address, ended, redial)) = shard.dial_params(node, generation) {
        if let Ok(Some(links)) = timeout(HANDSHAKE, dial(&shard, node, &address)).await
            && shard.dial_params(node, generation).is_some()
        {
            let begin_ms = now_ms();
            shard.install_bundle(node, links);
            ended.wait().await;
            if now_ms() > begin_ms + 1_000 {
                backoff_ms = BACKOFF_MIN_MS;
            }
        } else if let Some(peer) = shard.peers.borrow_mut().get_mut(&node) {
            peer.addresses.rotate_left(1);
        }
        let half_ms = backoff_ms / 2;
        let jitter_ms = shard.network.0.rng.borrow_mut().between(0, half_ms);
        let rest = timeout(Duration::from_millis(half_ms + jitter_ms), redial.wait());
        backoff_ms =
            if rest.await.is_ok() { BACKOFF_MIN_MS } else { (backoff_ms * 2).min(BACKOFF_MAX_MS) };
    }
}

/// Connects to every shard of a node. Returns `None` if there is no listener, a different node or a
/// rejection.
async fn dial(shard: &Rc<ShardLinks>, node: NodeId, address: &str) -> Option<Vec<Rc<Link>>> {
    let network = shard.network.clone();
    let host = shard.host(address).await.filter(|host| host.node == node)?;
    let Host { process, incarnation, shards, .. } = host;
    let dialler = |shard: &Rc<ShardLinks>| Endpoint {
        node: shard.node,
        process: Executor::current().process(),
        incarnation: shard.incarnation,
        shard: Rc::downgrade(shard),
    };
    let links: Vec<Rc<Link>> = shards
        .into_iter()
        .map(|target| {
            let acceptor = Endpoint { node, process, incarnation, shard: target };
            Link::new(&network, dialler(shard), acceptor)
        })
        .collect();
    // A paused process cannot complete the handshake.
    let (welcome, welcomed) = oneshot::channel();
    let (taken, from) = (links.clone(), shard.shard);
    let (own, bug) = (shard.gate.clone(), network.0.injected_bug);
    Executor::current().after(process, 0, move || {
        let other = taken.first().and_then(|link| link.acceptor.shard.upgrade()?.gate.clone());
        if let (Some(own), Some(other)) = (own, other)
            && own.handshake(&other, true, bug).is_err()
        {
            return;
        }
        for link in &taken {
            if let Some(shard) = link.acceptor.shard.upgrade() {
                shard.register_incoming(link, from);
            }
        }
        // The dialler may have timed out.
        let _ = welcome.send(());
    });
    welcomed.await.ok()?;
    network.cross(node, shard.node).await;
    // The acceptor may already have closed a link.
    links.iter().all(|link| !link.is_ended.get()).then_some(links)
}

/// Sends pings and detects timeouts and dead peers.
async fn tick(shard: Weak<ShardLinks>) {
    let mut before_ms = now_ms();
    loop {
        sleep(Duration::from_millis(PING_MS)).await;
        let Some(shard) = shard.upgrade() else { return };
        let now_ms = now_ms();
        let late_ms = now_ms.saturating_sub(before_ms + PING_MS);
        let is_late = late_ms >= LATE_MS;
        before_ms = now_ms;
        let nodes: Vec<NodeId> = shard.peers.borrow().keys().copied().collect();
        for node in nodes {
            shard.check_peer(node, now_ms, late_ms, is_late);
        }
        if !is_late {
            let silent = |link: &Rc<Link>| now_ms > link.last_received_ms.get() + SILENCE_MS;
            let all = shard.accepted.borrow().clone();
            all.iter().filter(|link| silent(link)).for_each(Link::close_acceptor);
        }
    }
}

impl ShardLinks {
    fn check_peer(&self, node: NodeId, now_ms: u64, late_ms: u64, is_late: bool) {
        let (is_silent, is_dead) = {
            let mut peers = self.peers.borrow_mut();
            let Some(peer) = peers.get_mut(&node) else { return };
            let is_strained = peer.returned_ms.is_some_and(|at| now_ms <= at + STRAINED_MS);
            let max_ms = TIMEOUT_MS * if is_strained { 2 } else { 1 } + late_ms;
            let alive_ms = peer.links.iter().map(|link| link.alive_ms.get()).min();
            let is_dead = alive_ms.is_none() && !peer.is_dead && now_ms >= peer.down_ms + DEAD_MS;
            peer.is_dead |= is_dead;
            (alive_ms.is_some_and(|alive_ms| now_ms > alive_ms + max_ms), is_dead)
        };
        if is_silent && !is_late {
            self.reset(node);
        } else if is_dead {
            self.close_incoming(node, |_| true);
            self.inbound.peer(node, PeerState::Dead);
        } else {
            self.ping(node);
        }
    }
}
