//! Links: connections between shards of different nodes.
//!
//! ```text
//!   node A                                                     node B
//!   shard 0 ───── link ── requests, envelopes, pings ──────►  shard 0
//!                    ◄── responses, pongs ──                     ↕ relay
//!   shard 1 ───── link ─────────────────────────────────────►  shard 1
//! ```
//!
//! A shard dials the shards that host its Raft groups (`topology`). They pass on its envelopes and
//! control messages for the other shards (`relay`).
//!
//! A shard's links to one node form a *bundle*, which is up when all of them are open. If one
//! fails, all are reset and redialled, and the peer is reported down. Between [`PeerState::Up`] and
//! [`PeerState::Down`], envelopes for a shard and frames of a Raft group therefore arrive in order
//! and without gaps. Messages sent while the bundle is down are dropped.
//!
//! - A peer that does not respond to pings in time is down.
//! - Pings and Raft overtake envelopes, at the sender (`output`) and the receiver (`intake`).
//! - Frames and output queues are bounded. A peer that stops reading loses only its own bundle.
//! - Each node has one port. Any shard accepts, reads the hello and passes the socket to the target
//!   shard.
//! - Raft frames, control messages and encoded envelopes are opaque to this module.
//!
//! [`LinkTls`] adds encryption without changing the protocol. Authentication and admission are in
//! [`hello`], [`Identity`] and its [`Gatekeeper`].

mod deadline;
mod failure_detector;
pub mod frame;
mod handshake;
pub mod hello;
mod incoming;
mod intake;
mod output;
mod peer;
mod reassembly;
mod relay;
mod socket;
mod status;
mod topology;
mod waiters;

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    fmt, io,
    net::{SocketAddr, TcpListener},
    rc::Rc,
    sync::{Arc, mpsc},
    time::Duration,
};

use bytes::Bytes;
use jindou_core::{
    effect::{PeerState, RemoteTarget},
    memory_budget::Queue,
    model::id::{NodeId, ShardAddr, ShardId},
};

use self::{
    deadline::SocketDeadlines,
    frame::Frame,
    handshake::{
        acceptor::LinkAcceptor,
        mailbox::{Mailbox, MailboxMessage},
    },
    incoming::IncomingLink,
    intake::Intake,
    output::BATCH_SIZE,
    peer::{Bundle, LinkPeer, OutgoingLink},
    relay::Relay,
    socket::Flusher,
    waiters::Waiters,
};
pub use self::{
    handshake::{
        identity::{Gatekeeper, HelloInfo, Identity},
        secret::ClusterSecret,
    },
    hello::{DiskPositions, LinkRejection, Purpose, RejectionCode},
    reassembly::Reassembler,
    status::LinkStatus,
};
pub use crate::tls::{
    link_config::{LinkTls, NodeCertError},
    pem_file::{PemFile, TlsError},
};
use crate::{
    admission::Admission,
    http::LocalBoxFuture,
    link::handshake::dial,
    listener::{self, Listener},
    runtime::{handle::Handle, rt},
};

/// Capacity of a shard's mailbox for sockets and DNS results.
const ARRIVAL_COUNT_MAX: usize = 1024;
/// Mailbox messages handled per turn.
const TAKE_COUNT_MAX: usize = 64;
/// Relay messages handled per turn.
const RELAY_COUNT_MAX: usize = 1024;
/// A link is congested when its envelopes wait longer than this.
const CONGESTED_DELAY: Duration = Duration::from_millis(500);
/// A link that holds less is not congested by the backlog of other links.
const FAIR_SIZE: usize = 256 << 10;

/// Node identity, link limits and timeouts. Sizes are in bytes, times in milliseconds.
#[derive(Clone, Debug)]
pub struct LinkSettings {
    pub node: NodeId,
    /// Generated randomly at startup.
    pub incarnation: u64,
    pub shard_count: u16,
    pub raft_group_count: u16,
    /// Maximum ping interval between shards that share Raft groups.
    pub ping_ms: u64,
    /// A peer that is unresponsive for longer is marked down at the next ping.
    pub timeout_ms: u64,
    /// Idle timeout for incoming links.
    pub silence_ms: u64,
    /// A peer that has been down this long is declared dead.
    pub dead_ms: u64,
    /// Timeout for connecting and handshaking together.
    pub handshake_ms: u64,
    /// Timeout for a control message sent to an address.
    pub control_ms: u64,
    /// Initial reconnect backoff. Doubles up to `backoff_max_ms`.
    pub backoff_min_ms: u64,
    /// Maximum reconnect backoff.
    pub backoff_max_ms: u64,
    /// The largest frame.
    pub frame_size_max: usize,
    /// The last resort against a producer that ignores congestion: with more output per target shard on a dialled link,
    /// its bundle is reset.
    pub output_size_max: usize,
    /// Responses, or envelopes of an unknown incarnation, that may wait on an accepted link before it is closed.
    pub accepted_size_max: usize,
    /// Maximum concurrent handshakes per shard. Further sockets are closed immediately.
    pub handshake_count_max: usize,
    /// Checked on accept. Links do not hold a permit.
    pub admission: Admission,
    /// If set, plaintext links are rejected; otherwise TLS links are.
    pub tls: Option<LinkTls>,
    /// Resolves host:port. May block.
    pub resolver: fn(&str) -> io::Result<Vec<SocketAddr>>,
}

impl LinkSettings {
    /// The defaults for a node.
    pub fn new(node: NodeId, incarnation: u64, shard_count: u16, raft_group_count: u16) -> Self {
        Self {
            node,
            incarnation,
            shard_count,
            raft_group_count,
            ping_ms: 150,
            timeout_ms: 600,
            silence_ms: 2_000,
            dead_ms: 1_500,
            handshake_ms: 1_000,
            control_ms: 5_000,
            backoff_min_ms: 50,
            backoff_max_ms: 1_000,
            frame_size_max: 16 << 20,
            output_size_max: 256 << 20,
            accepted_size_max: 64 << 20,
            handshake_count_max: 256,
            admission: Admission::new(0, 0),
            tls: None,
            resolver: |name| std::net::ToSocketAddrs::to_socket_addrs(name).map(Iterator::collect),
        }
    }

    /// The largest envelope, so that a frame holds it together with others.
    fn envelope_size_max(&self) -> usize {
        self.frame_size_max.saturating_sub(BATCH_SIZE + 16)
    }

    /// The largest body of a request, or of its response.
    fn body_size_max(&self) -> usize {
        self.frame_size_max.saturating_sub(16)
    }
}

/// A failure to send over a link.
#[derive(Clone, Debug, thiserror::Error)]
pub enum LinkError {
    /// There is no bundle to that node now. Nothing was sent.
    #[error("node {} is unreachable", .0.0)]
    Unreachable(NodeId),
    /// The message exceeds the size limit. Nothing was sent, and a retry cannot succeed.
    #[error("message of {size} bytes exceeds the link limit of {max}")]
    TooLarge { size: usize, max: usize },
    /// The link failed. The message may have been delivered.
    #[error("link failed: {0}")]
    Broken(String),
    /// The peer rejected the link.
    #[error("rejected: {0}")]
    Rejected(LinkRejection),
}

/// Sends the response to a request. May be called later, on the shard's thread. Dropping it leaves
/// the requester waiting.
pub type Responder = Box<dyn FnOnce(Bytes)>;

/// Callbacks for link events. They run on the shard's thread, possibly inside a [`Links`] method,
/// so they must queue work (as [`Handle::push`] does) rather than re-enter the caller.
pub trait LinkInbound {
    /// A Raft frame for a local replica. A group's frames arrive in order; responses may be sent in
    /// any order.
    fn raft(&self, from: NodeId, group: u16, frame: Bytes, respond: Responder);
    /// One or more concatenated envelopes from [`Links::send`], in order.
    fn envelopes(&self, from: ShardAddr, body: Bytes);
    /// A control message. The sender may not be a member yet.
    fn control(&self, from: HelloInfo, body: Bytes, respond: Responder);
    /// A peer came up, went down or was declared dead.
    fn peer(&self, node: NodeId, state: PeerState);
    /// A ping arrived; called before the pong is sent. Also called while other traffic delays
    /// pings.
    fn on_heartbeat(&self, from: NodeId, mono_ms: u64);
    /// Every shard of `node` that shares Raft groups with this one has acknowledged a ping sent at
    /// or after `sent_mono_ms` (local clock).
    fn on_heartbeat_ack(&self, node: NodeId, sent_mono_ms: u64);
    /// A peer rejected this node's links. Reported again only if the reason changes.
    fn on_rejected(&self, node: NodeId, rejection: &LinkRejection);
}

pub(crate) struct Inner {
    handle: Handle,
    settings: LinkSettings,
    identity: Arc<Identity>,
    inbound: Rc<dyn LinkInbound>,
    peers: RefCell<BTreeMap<NodeId, LinkPeer>>,
    accepted: RefCell<Vec<Rc<IncomingLink>>>,
    flusher: Flusher,
    deadlines: SocketDeadlines,
    intake: Intake,
    relay: Relay,
    lookups: Waiters<io::Result<Vec<SocketAddr>>>,
    /// For each peer name, the node that it last led to, and at which address.
    last_addresses: RefCell<BTreeMap<String, (NodeId, SocketAddr)>>,
    controls: Waiters<Result<(NodeId, Bytes), LinkError>>,
    listening: RefCell<Vec<Rc<Listener>>>,
    handshake_count: Cell<usize>,
    /// When a rejected link was last logged as a warning.
    rejection_logged_ms: Cell<Option<u64>>,
    /// Numbers peers and accepted sockets.
    generation: Cell<u64>,
    is_stopped: Cell<bool>,
}

impl Inner {
    fn now_ms(&self) -> u64 {
        self.handle.now().mono_ms
    }
}

/// The links of one shard. Cheap to clone; never leaves the thread.
#[derive(Clone)]
pub struct Links(Rc<Inner>);

impl fmt::Debug for Links {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Links").field("shard", &self.0.handle.shard()).finish_non_exhaustive()
    }
}

impl Links {
    /// Creates a shard's links; call once per shard. Output is flushed at the end of each turn.
    pub fn new(
        handle: Handle,
        settings: LinkSettings,
        identity: Arc<Identity>,
        inbound: Rc<dyn LinkInbound>,
    ) -> Self {
        let flusher = Flusher::new(&handle);
        let (sender, arrivals) = flume::bounded(ARRIVAL_COUNT_MAX);
        let (relayed, relay_messages) = mpsc::channel();
        let mailbox = Mailbox { sender, relayed, waker: handle.waker(), ticks: Arc::default() };
        if identity.register_mailbox(handle.shard().0, mailbox).is_none() {
            tracing::error!(shard = handle.shard().0, "links already initialized for shard");
        }
        let links = Self(Rc::new(Inner {
            handle: handle.clone(),
            relay: Relay::new(settings.shard_count),
            settings,
            identity,
            inbound,
            peers: RefCell::default(),
            accepted: RefCell::default(),
            flusher: flusher.clone(),
            deadlines: SocketDeadlines::default(),
            intake: Intake::default(),
            lookups: Waiters::default(),
            last_addresses: RefCell::default(),
            controls: Waiters::default(),
            listening: RefCell::default(),
            handshake_count: Cell::new(0),
            rejection_logged_ms: Cell::new(None),
            generation: Cell::new(0),
            is_stopped: Cell::new(false),
        }));
        handle.0.flushers.borrow_mut().push(Box::new(move || flusher.flush()));
        let inner = Rc::downgrade(&links.0);
        handle.add_source(move |_| {
            let Some(inner) = inner.upgrade() else {
                return false;
            };
            for arrival in arrivals.try_iter().take(TAKE_COUNT_MAX) {
                inner.on_mailbox_message(arrival);
            }
            let mut relay_count = 0;
            for message in relay_messages.try_iter().take(RELAY_COUNT_MAX) {
                inner.on_relay_message(message);
                relay_count += 1;
            }
            !arrivals.is_empty() || relay_count == RELAY_COUNT_MAX
        });
        rt::spawn(failure_detector::tick(Rc::downgrade(&links.0)));
        links
    }

    /// Accepts links on this shard's socket ([`crate::bind`]) until [`Links::stop`]. Continues
    /// during a drain, because pending work may need the peers.
    pub fn listen(&self, listener: TcpListener) -> io::Result<()> {
        let inner = &self.0;
        let acceptor = LinkAcceptor(Rc::downgrade(inner));
        let listening = listener::listen_until_stopped(&inner.handle, listener, acceptor)?;
        inner.listening.borrow_mut().push(listening);
        Ok(())
    }

    /// Keeps a peer connected, trying its `host:port` addresses round-robin. Hosts are resolved on
    /// a separate thread for every attempt. An empty list removes the peer and closes its links. An
    /// open bundle is reset if its address is no longer listed.
    pub fn set_peer(&self, node: NodeId, addresses: impl IntoIterator<Item = String>) {
        self.0.set_peer(node, addresses.into_iter().collect());
    }

    /// Queues an envelope for a remote shard; `encode` appends it to the frame sent after this
    /// turn. The encoding must be self-delimiting, because a turn's envelopes for one shard arrive
    /// concatenated, in order. On error the envelope is dropped.
    pub fn send(
        &self,
        to: NodeId,
        place: RemoteTarget,
        encode: impl FnOnce(&mut Vec<u8>),
    ) -> Result<(), LinkError> {
        let bundle = self.0.bundle(to).ok_or(LinkError::Unreachable(to))?;
        let (link, relay_to) = bundle.route(place).ok_or(LinkError::Unreachable(to))?;
        let max = self.0.settings.envelope_size_max();
        match link.wire.queue_envelope(relay_to, max, encode) {
            Ok(Some(size)) if size > max => Err(LinkError::TooLarge { size, max }),
            Ok(Some(_)) => Ok(()),
            Ok(None) => Err(LinkError::Unreachable(to)),
            Err(error) => Err(self.0.broken(&bundle, &error)),
        }
    }

    /// Queues an envelope that no later Raft frame of this shard may overtake. Only the link that carries
    /// a frame can ensure that, so every partner gets a copy.
    pub fn send_fenced(
        &self,
        to: NodeId,
        mut encode: impl FnMut(&mut Vec<u8>),
    ) -> Result<(), LinkError> {
        let bundle = self.0.bundle(to).ok_or(LinkError::Unreachable(to))?;
        let mut result = Ok(());
        // One closed link must not leave the others without a fence.
        for link in &bundle.links {
            let sent = self.send(to, RemoteTarget::Shard(ShardId(link.shard)), &mut encode);
            link.wire.fence();
            result = result.and(sent);
        }
        result
    }

    /// Whether producers without a window should hold back: the link is slow, or the shard's links exceed their budget.
    pub fn is_congested(&self, to: NodeId, place: RemoteTarget) -> bool {
        let Inner { handle, settings, .. } = &*self.0;
        let limit = handle.0.settings.budget.limit(Queue::LinkOutput);
        self.wire(to, place).filter(|wire| wire.size() > FAIR_SIZE).is_some_and(|wire| {
            handle.counters().link_output_size.get() > limit as u64
                || wire.size() > settings.output_size_max / 4
                || wire.output().envelope_delay() > CONGESTED_DELAY
        })
    }

    /// Whether a large request of this Raft group is still queued.
    pub fn is_backlogged(&self, to: NodeId, group: u16, place: RemoteTarget) -> bool {
        self.wire(to, place).is_some_and(|wire| wire.output().has_bulk_of(group))
    }

    fn wire(&self, to: NodeId, place: RemoteTarget) -> Option<Rc<socket::LinkSocket>> {
        Some(Rc::clone(&self.0.bundle(to)?.route(place)?.0.wire))
    }

    /// Sends a Raft frame to a remote replica on the shard selected by `place`. The frame is queued
    /// before the first poll, so a group's frames arrive in call order. The caller handles
    /// timeouts; dropping the future discards the response. Only the shard that hosts the group has a
    /// link for it.
    pub fn call(
        &self,
        to: NodeId,
        group: u16,
        place: RemoteTarget,
        body: Bytes,
    ) -> impl Future<Output = Result<Bytes, LinkError>> + use<> {
        let waiting = self.request(to, place, body, |id, relay_to, body| {
            relay_to.is_none().then_some(Frame::RaftRequest { id, group, body })
        });
        async move { waiting?.await }
    }

    /// Sends a control message to a shard of a peer that is up.
    pub fn control(
        &self,
        to: NodeId,
        place: RemoteTarget,
        body: Bytes,
    ) -> LocalBoxFuture<Result<Bytes, LinkError>> {
        let waiting = self.request(to, place, body, |id, relay_to, body| {
            Some(match relay_to {
                Some(shard) => Frame::RelayControl { id, shard, body },
                None => Frame::ControlRequest { id, body },
            })
        });
        Box::pin(async move { waiting?.await })
    }

    /// Sends a control message to `address` (host:port) over a dedicated link. Returns the
    /// responding node and its response.
    pub fn control_at(
        &self,
        address: String,
        body: Bytes,
    ) -> LocalBoxFuture<Result<(NodeId, Bytes), LinkError>> {
        let max = self.0.settings.body_size_max();
        if body.len() > max {
            let size = body.len();
            return Box::pin(async move { Err(LinkError::TooLarge { size, max }) });
        }
        let (ticket, waiting) = self.0.controls.wait();
        rt::spawn(dial::control(Rc::clone(&self.0), address, body, ticket));
        Box::pin(waiting)
    }

    fn request(
        &self,
        to: NodeId,
        place: RemoteTarget,
        body: Bytes,
        frame: impl FnOnce(u64, Option<u16>, Bytes) -> Option<Frame>,
    ) -> Result<waiters::Waiting<Result<Bytes, LinkError>>, LinkError> {
        let (size, max) = (body.len(), self.0.settings.body_size_max());
        if size > max {
            return Err(LinkError::TooLarge { size, max });
        }
        let bundle = self.0.bundle(to).ok_or(LinkError::Unreachable(to))?;
        let (link, relay_to) = bundle.route(place).ok_or(LinkError::Unreachable(to))?;
        let (id, waiting) = link.requests.wait();
        let frame = frame(id, relay_to, body).ok_or(LinkError::Unreachable(to))?;
        match link.wire.queue(&frame) {
            Ok(()) => Ok(waiting),
            Err(error) => Err(self.0.broken(&bundle, &error)),
        }
    }

    /// Whether the links to a node are up.
    pub fn is_up(&self, node: NodeId) -> bool {
        self.0.bundle(node).is_some()
    }

    /// Link status per peer, ordered by node ID.
    pub fn status(&self) -> Vec<LinkStatus> {
        status::status(&self.0)
    }

    /// Closes the links to and from all peers, which then reconnect.
    pub fn reset_all(&self, reason: &str) {
        let nodes: Vec<NodeId> = self.0.peers.borrow().keys().copied().collect();
        for node in nodes {
            self.0.close_incoming(node, |_| true);
            if let Some(bundle) = self.0.bundle(node) {
                self.0.reset(&bundle, reason);
            }
        }
    }

    /// Closes everything. No event follows.
    pub fn stop(&self) {
        let inner = &self.0;
        inner.is_stopped.set(true);
        for listening in inner.listening.borrow_mut().drain(..) {
            listening.stop();
        }
        let peers = std::mem::take(&mut *inner.peers.borrow_mut());
        for peer in peers.into_values() {
            peer.close();
        }
        for accepted in inner.accepted.borrow_mut().drain(..) {
            accepted.close();
        }
    }
}

impl Inner {
    fn bundle(&self, node: NodeId) -> Option<Rc<Bundle>> {
        self.peers.borrow().get(&node)?.bundle.clone()
    }

    fn partners(&self, peer_shard_count: u16) -> Vec<u16> {
        let LinkSettings { shard_count, raft_group_count, .. } = self.settings;
        topology::partners(self.handle.shard().0, shard_count, peer_shard_count, raft_group_count)
    }

    fn on_mailbox_message(self: &Rc<Self>, arrival: MailboxMessage) {
        match arrival {
            MailboxMessage::Socket(caller) => self.take_over(caller),
            MailboxMessage::Resolved { ticket, result } => self.lookups.complete(ticket, result),
        }
    }

    /// Resets a bundle whose output queue has overflowed.
    fn broken(self: &Rc<Self>, bundle: &Rc<Bundle>, error: &socket::LinkSocketError) -> LinkError {
        self.reset(bundle, &error.to_string());
        LinkError::Broken(error.to_string())
    }
}

impl Bundle {
    /// The link towards a shard, and that shard if the other end must relay to it. The choice is the
    /// same for every bundle between two incarnations, which keeps envelopes in order across resets.
    fn route(&self, place: RemoteTarget) -> Option<(&OutgoingLink, Option<u16>)> {
        let ShardId(shard) = match place {
            RemoteTarget::RaftGroup(raft_group) => ShardId::of(raft_group, self.shard_count),
            RemoteTarget::Shard(shard) => shard,
        };
        let (index, relay_to) = match self.links.binary_search_by_key(&shard, |link| link.shard) {
            Ok(index) => (index, None),
            Err(_) if shard >= self.shard_count => return None,
            // Round-robin over the shards without a link.
            Err(linked_below) => {
                ((usize::from(shard) - linked_below).checked_rem(self.links.len())?, Some(shard))
            }
        };
        Some((self.links.get(index)?, relay_to))
    }
}
