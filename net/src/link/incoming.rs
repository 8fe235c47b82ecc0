//! Serves the requests and pings of incoming links.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    sync::Arc,
};

use bytes::Bytes;
use jindou_core::model::id::{NodeId, ShardAddr, ShardId};

use super::{
    Inner, RejectionCode, Responder,
    deadline::SocketDeadline,
    frame::{Frame, FrameError},
    handshake::{
        acceptor::{HandshakePermit, PendingLink},
        authenticate::{HandshakeError, accept_handshake},
        mailbox::Mailbox,
    },
    hello::{Hello, Purpose},
    relay::{Charge, Forwarder, LinkId, Origin, Payload, RelayMessage},
    socket::{LinkSocket, LinkSocketError, Traffic},
};

/// How a shard reaches the socket of an incoming link.
#[derive(Clone)]
pub(super) enum Transport {
    Socket(Rc<LinkSocket>),
    /// Through the shard that reads it.
    Relayed(Mailbox, LinkId),
}

impl Transport {
    /// Queues a response. Closes the link if the peer is not reading its responses.
    pub(super) fn respond(&self, frame: Frame, size_max: usize) {
        let size = frame.body_size();
        if size > size_max {
            tracing::warn!(size, "response exceeds link frame limit; closing link");
            return self.abort();
        }
        let is_queued = match self {
            Self::Socket(wire) => wire.queue(&frame).is_ok(),
            Self::Relayed(reader, id) => reader.relay(RelayMessage::Respond(*id, frame)),
        };
        if !is_queued {
            self.abort();
        }
    }

    fn abort(&self) {
        match self {
            Self::Socket(wire) => wire.abort(),
            Self::Relayed(reader, id) => {
                reader.relay(RelayMessage::Close(*id));
            }
        }
    }
}

/// A link that another node's shard has opened.
pub(crate) struct IncomingLink {
    pub(super) origin: Arc<Origin>,
    pub(super) transport: Transport,
    is_closed: Cell<bool>,
    /// Envelopes from an incarnation to which this shard has no bundle yet. They must be delivered
    /// after its `PeerState::Up`.
    held: RefCell<Vec<Bytes>>,
    held_size: Cell<usize>,
}

impl IncomingLink {
    pub(super) fn new(origin: Arc<Origin>, transport: Transport) -> Rc<Self> {
        Rc::new(Self {
            origin,
            transport,
            is_closed: Cell::new(false),
            held: RefCell::default(),
            held_size: Cell::new(0),
        })
    }

    /// The socket, if this shard reads it.
    fn wire(&self) -> Option<&LinkSocket> {
        match &self.transport {
            Transport::Socket(wire) => Some(wire),
            Transport::Relayed(..) => None,
        }
    }

    pub(crate) fn node(&self) -> NodeId {
        self.origin.info.node
    }

    pub(crate) fn incarnation(&self) -> u64 {
        self.origin.info.incarnation
    }

    /// Whether a member's link has been idle for `silence_ms`.
    pub(crate) fn is_silent(&self, now_ms: u64, silence_ms: u64) -> bool {
        let is_bundle = self.origin.info.purpose == Purpose::Bundle;
        is_bundle && self.wire().is_some_and(|wire| now_ms > wire.last_received_ms() + silence_ms)
    }

    /// Closes the link and discards further input.
    pub(crate) fn close(&self) {
        if !self.is_closed.replace(true) {
            self.held.borrow_mut().clear();
            self.transport.abort();
        }
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed.get()
    }

    pub(super) fn from(&self) -> ShardAddr {
        ShardAddr { node: self.origin.info.node, shard: ShardId(self.origin.info.shard) }
    }

    fn responder(
        &self,
        size_max: usize,
        frame: impl FnOnce(Bytes) -> Frame + 'static,
    ) -> Responder {
        let transport = self.transport.clone();
        Box::new(move |body| transport.respond(frame(body), size_max))
    }
}

impl Inner {
    /// Registers a link and closes any older one from the same shard, so that old frames cannot
    /// follow new ones.
    pub(super) fn register_incoming(&self, accepted: &Rc<IncomingLink>) {
        self.flush_intake(accepted.node());
        let mut all = self.accepted.borrow_mut();
        if accepted.origin.info.purpose == Purpose::Bundle {
            for other in all.iter() {
                let is_same = other.from() == accepted.from();
                if is_same && other.origin.info.purpose == Purpose::Bundle {
                    other.close();
                }
            }
            if let Some(peer) = self.peers.borrow().get(&accepted.node())
                && let Some(wire) = accepted.wire()
            {
                wire.attribute_traffic(&peer.traffic);
            }
        }
        all.push(Rc::clone(accepted));
        self.count_incoming(&all);
    }

    /// Removes a link whose input has ended, once the shard has taken its envelopes.
    pub(super) async fn finish_incoming(&self, accepted: &Rc<IncomingLink>) {
        while !accepted.is_closed() && self.intake.has_frames_of(accepted) {
            self.handle.yield_turn().await;
        }
        accepted.close();
        let mut all = self.accepted.borrow_mut();
        all.retain(|other| !Rc::ptr_eq(other, accepted));
        self.count_incoming(&all);
    }

    fn count_incoming(&self, all: &[Rc<IncomingLink>]) {
        let count = all.iter().filter_map(|link| link.wire()).count();
        self.handle.counters().links_accepted.set(count as u64);
    }

    /// Attributes to a new peer the traffic of links that it opened earlier.
    pub(crate) fn attribute_incoming_traffic(&self, node: NodeId, traffic: &Rc<Traffic>) {
        for accepted in self.accepted.borrow().iter() {
            if accepted.origin.info.purpose == Purpose::Bundle
                && accepted.node() == node
                && let Some(wire) = accepted.wire()
            {
                wire.attribute_traffic(traffic);
            }
        }
    }

    /// Closes the matching incoming links of a node.
    pub(crate) fn close_incoming(&self, node: NodeId, which: impl Fn(&IncomingLink) -> bool) {
        self.flush_intake(node);
        for accepted in self.accepted.borrow().iter() {
            let is_bundle = accepted.origin.info.purpose == Purpose::Bundle;
            if is_bundle && accepted.node() == node && which(accepted) {
                accepted.close();
            }
        }
    }

    /// Delivers the envelopes buffered while the incarnation was unknown.
    pub(crate) fn release_held(self: &Rc<Self>, node: NodeId, incarnation: u64) {
        let all = self.accepted.borrow().clone();
        for accepted in all {
            if accepted.node() == node && accepted.incarnation() == incarnation {
                accepted.held_size.set(0);
                let held = std::mem::take(&mut *accepted.held.borrow_mut());
                for body in held {
                    self.take_envelopes(&accepted, body, None);
                }
            }
        }
    }

    /// Whether this shard has reported the incarnation as up, or never will.
    fn is_known(&self, node: NodeId, incarnation: u64) -> bool {
        let peers = self.peers.borrow();
        peers.get(&node).is_none_or(|peer| peer.incarnation == Some(incarnation))
    }

    pub(super) fn on_envelopes(
        self: &Rc<Self>,
        accepted: &Rc<IncomingLink>,
        body: Bytes,
        charge: Option<Charge>,
    ) -> Result<(), LinkSocketError> {
        if self.is_known(accepted.node(), accepted.incarnation()) {
            self.take_envelopes(accepted, body, charge);
        } else {
            let size = accepted.held_size.get() + body.len();
            if size > self.settings.accepted_size_max {
                return Err(LinkSocketError::TooSlow(size));
            }
            accepted.held_size.set(size);
            accepted.held.borrow_mut().push(body);
        }
        Ok(())
    }

    pub(super) fn on_control(&self, accepted: &IncomingLink, id: u64, body: Bytes) {
        let size_max = self.settings.body_size_max();
        let respond = accepted.responder(size_max, move |body| Frame::ControlResponse { id, body });
        self.inbound.control(accepted.origin.info, body, respond);
    }

    fn on_dialler_frame(
        self: &Rc<Self>,
        accepted: &Rc<IncomingLink>,
        frame: Frame,
    ) -> Result<(), LinkSocketError> {
        let (info, size_max) = (&accepted.origin.info, self.settings.body_size_max());
        let is_member = info.purpose == Purpose::Bundle;
        match frame {
            Frame::Ping { time_ms, disk, run } => {
                if is_member {
                    self.inbound.on_heartbeat(info.node, self.now_ms());
                    self.identity.gatekeeper().on_disk_position(info.node, disk, run);
                }
                accepted.transport.respond(Frame::Pong(time_ms), size_max);
            }
            Frame::RaftRequest { id, group, body } if is_member => {
                let respond =
                    accepted.responder(size_max, move |body| Frame::RaftResponse { id, body });
                self.inbound.raft(info.node, group, body, respond);
            }
            Frame::Envelopes(body) if is_member => self.on_envelopes(accepted, body, None)?,
            Frame::ControlRequest { id, body } => self.on_control(accepted, id, body),
            Frame::Rejection(rejection) => return Err(LinkSocketError::Io(rejection.to_string())),
            Frame::Hello(_)
            | Frame::Challenge(_)
            | Frame::Proof(_)
            | Frame::Welcome
            | Frame::Pong(_)
            | Frame::RaftRequest { .. }
            | Frame::RaftResponse { .. }
            | Frame::Envelopes(_)
            | Frame::Fragment { .. }
            | Frame::RelayEnvelopes { .. }
            | Frame::RelayControl { .. }
            | Frame::ControlResponse { .. } => {
                return Err(FrameError::Unexpected(frame.kind()).into());
            }
        }
        Ok(())
    }
}

/// Completes the handshake, then serves requests and pings until the link closes.
pub(crate) async fn serve(
    inner: Rc<Inner>,
    deadline: Rc<SocketDeadline>,
    pending: PendingLink,
    permit: HandshakePermit,
) {
    let PendingLink { stream, address, hello, session } = pending;
    let settings = &inner.settings;
    let (wire, mut reading) = LinkSocket::new(
        stream,
        deadline,
        &inner.flusher,
        settings.accepted_size_max,
        Rc::default(),
        session,
    );
    let welcome = accept_handshake(&inner, &wire, &mut reading, address, &hello).await;
    let (info, held) = match welcome {
        Ok(welcome) => welcome,
        Err(HandshakeError::Disconnected(error)) => {
            tracing::debug!(%address, %error, "peer handshake failed");
            return wire.abort();
        }
        Err(HandshakeError::Rejected(rejection)) => {
            inner.handle.counters().link_rejections.add(1);
            let node = Hello::decode(&hello).map_or(0, |hello| hello.side.node.0);
            if rejection.code == RejectionCode::Later {
                // One of the nodes is still starting.
                tracing::debug!(%address, node, reason = %rejection, "peer link deferred");
            } else {
                inner.log_rejection(address, &format!("node {node}: {rejection}"));
            }
            return inner.reject(&wire, &mut reading, rejection).await;
        }
    };
    drop(permit);
    let end_ms = inner.now_ms() + settings.control_ms;
    wire.deadline().set((info.purpose == Purpose::Control).then_some(end_ms));
    reading.set_size_max(settings.frame_size_max);
    inner.generation.set(inner.generation.get() + 1);
    let id = LinkId { shard: inner.handle.shard().0, number: inner.generation.get() };
    let origin = Arc::new(Origin { id, info, _node_id_guard: held });
    let accepted = IncomingLink::new(origin, Transport::Socket(Rc::clone(&wire)));
    inner.register_incoming(&accepted);
    if info.purpose == Purpose::Bundle {
        inner.redial_now(info.node);
    }
    let _ = wire.queue(&Frame::Welcome);
    // On a saturated link pings arrive late. Other bytes stand in for them, so that groups start no elections.
    let ping_due_ms = Cell::new(0);
    let on_progress = || {
        if info.purpose == Purpose::Bundle && inner.now_ms() >= ping_due_ms.get() {
            inner.inbound.on_heartbeat(info.node, inner.now_ms());
        }
    };
    let may_relay = info.purpose == Purpose::Bundle;
    let mut forwarder = Forwarder::new(&inner, &accepted);
    let error = loop {
        while inner.intake.is_full() && inner.intake.has_frames_of(&accepted) {
            inner.handle.yield_turn().await;
            on_progress();
        }
        let frame = wire.read_frame_with(&mut reading, on_progress).await;
        if matches!(frame, Ok(Frame::Ping { .. })) {
            ping_due_ms.set(inner.now_ms() + settings.ping_ms);
        }
        if accepted.is_closed.get() {
            break LinkSocketError::Closed;
        }
        let handled = match frame {
            Ok(Frame::RelayEnvelopes { shard, body }) if may_relay => {
                forwarder.forward(shard, Payload::Envelopes(body)).await
            }
            Ok(Frame::RelayControl { id, shard, body }) if may_relay => {
                forwarder.forward(shard, Payload::Control { id, body }).await
            }
            frame => frame.and_then(|frame| inner.on_dialler_frame(&accepted, frame)),
        };
        if let Err(error) = handled {
            break error;
        }
    };
    tracing::debug!(node = info.node.0, shard = info.shard, %error, "incoming link closed");
    inner.finish_incoming(&accepted).await;
}
