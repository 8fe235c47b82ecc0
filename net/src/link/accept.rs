//! Incoming links: the handshake after the hello, then request handling.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "any other frame is a protocol error during the handshake"
)]

use std::{
    cell::{Cell, RefCell},
    net::SocketAddr,
    rc::Rc,
};

use bytes::Bytes;
use jindou_core::id::{NodeId, ShardAddr, ShardId};

use super::{
    Inner, Refusal, RefusalCode, Responder,
    dial::{no_secret, no_version, other_secret},
    frame::{Frame, FrameError},
    fuse::Fuse,
    greet::{Greeted, Greeting},
    hello::{Challenge, Hello, Prover, Purpose, history_in, is_proof, prove, with_history},
    identity::{Held, HelloInfo, in_use},
    wire::{Reading, Traffic, Wire, WireError},
};

/// A link that another node's shard has opened.
pub(crate) struct Accepted {
    info: HelloInfo,
    wire: Rc<Wire>,
    is_over: Cell<bool>,
    /// Envelopes from an incarnation to which this shard has no bundle yet. They must be delivered
    /// after its `PeerState::Up`.
    held: RefCell<Vec<Bytes>>,
    held_size: Cell<usize>,
    /// Prevents other incarnations from using the node ID.
    _held: Held,
}

impl Accepted {
    pub(crate) fn node(&self) -> NodeId {
        self.info.node
    }

    pub(crate) fn incarnation(&self) -> u64 {
        self.info.incarnation
    }

    /// Whether a member's link has been idle for `silence_ms`.
    pub(crate) fn is_silent(&self, now_ms: u64, silence_ms: u64) -> bool {
        let is_bundle = self.info.purpose == Purpose::Bundle;
        is_bundle && now_ms > self.wire.heard_ms() + silence_ms
    }

    /// Closes the link and discards further input.
    pub(crate) fn end(&self) {
        self.is_over.set(true);
        self.held.borrow_mut().clear();
        self.wire.cut();
    }

    pub(super) fn is_over(&self) -> bool {
        self.is_over.get()
    }

    pub(super) fn from(&self) -> ShardAddr {
        ShardAddr { node: self.info.node, shard: ShardId(self.info.shard) }
    }

    /// Queues a response. Closes the link if the peer is not reading its responses.
    fn respond(wire: &Rc<Wire>, frame: &Frame, size_max: usize) {
        let size = frame.body_size();
        if size > size_max {
            tracing::warn!(size, "response exceeds link frame limit; closing link");
            wire.cut();
        } else if wire.queue(frame).is_err() {
            wire.cut();
        }
    }

    fn responder(
        &self,
        size_max: usize,
        frame: impl FnOnce(Bytes) -> Frame + 'static,
    ) -> Responder {
        let wire = Rc::clone(&self.wire);
        Box::new(move |body| Self::respond(&wire, &frame(body), size_max))
    }
}

impl Inner {
    /// Runs the checks that need only the hello. Returns the negotiated version.
    fn judge_hello(&self, hello: &Hello, address: SocketAddr) -> Result<u8, Refusal> {
        let version =
            hello.version().ok_or_else(|| no_version(hello.version_min, hello.version_max))?;
        if hello.side.node == self.settings.node {
            return Err(if hello.side.incarnation == self.settings.incarnation {
                let text = format!(
                    "node {} connected to itself: its own address is listed as a peer",
                    self.settings.node.0
                );
                Refusal::new(RefusalCode::Itself, text)
            } else {
                in_use(self.settings.node, &format!("the node that {} dialled", address.ip()))
            });
        }
        self.judge_side(&hello.side, &hello.disks)?;
        if hello.wanted != self.handle.shard().0 {
            let text = format!(
                "node {} has {} shards; shard {} does not exist",
                self.settings.node.0, self.settings.shard_count, hello.wanted
            );
            return Err(Refusal::new(RefusalCode::NoSuchShard, text));
        }
        Ok(version)
    }

    /// Registers a link and closes any older one from the same shard, so that old frames cannot
    /// follow new ones.
    fn take_in(&self, accepted: &Rc<Accepted>) {
        self.flush_intake(accepted.node());
        let mut all = self.accepted.borrow_mut();
        if accepted.info.purpose == Purpose::Bundle {
            for other in all.iter() {
                let is_same = other.from() == accepted.from();
                if is_same && other.info.purpose == Purpose::Bundle {
                    other.end();
                }
            }
            if let Some(peer) = self.peers.borrow().get(&accepted.node()) {
                accepted.wire.count_at(&peer.traffic);
            }
        }
        all.push(Rc::clone(accepted));
        self.handle.counters().links_accepted.set(all.len() as u64);
    }

    fn let_go(&self, accepted: &Rc<Accepted>) {
        let mut all = self.accepted.borrow_mut();
        all.retain(|other| !Rc::ptr_eq(other, accepted));
        self.handle.counters().links_accepted.set(all.len() as u64);
    }

    /// Attributes to a new peer the traffic of links that it opened earlier.
    pub(crate) fn count_accepted_at(&self, node: NodeId, traffic: &Rc<Traffic>) {
        for accepted in self.accepted.borrow().iter() {
            if accepted.info.purpose == Purpose::Bundle && accepted.node() == node {
                accepted.wire.count_at(traffic);
            }
        }
    }

    /// Closes the matching incoming links of a node.
    pub(crate) fn end_accepted(&self, node: NodeId, which: impl Fn(&Accepted) -> bool) {
        self.flush_intake(node);
        for accepted in self.accepted.borrow().iter() {
            let is_bundle = accepted.info.purpose == Purpose::Bundle;
            if is_bundle && accepted.node() == node && which(accepted) {
                accepted.end();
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
                    self.take_envelopes(&accepted, body);
                }
            }
        }
    }

    /// Whether this shard has reported the incarnation as up, or never will.
    fn is_known(&self, node: NodeId, incarnation: u64) -> bool {
        let peers = self.peers.borrow();
        peers.get(&node).is_none_or(|peer| peer.incarnation == Some(incarnation))
    }

    fn on_dialler_frame(
        self: &Rc<Self>,
        accepted: &Rc<Accepted>,
        frame: Frame,
    ) -> Result<(), WireError> {
        let (info, size_max) = (&accepted.info, self.settings.body_size_max());
        let is_member = info.purpose == Purpose::Bundle;
        match frame {
            Frame::Ping { time_ms, disk, run } => {
                if is_member {
                    self.inbound.heard(info.node, self.now_ms());
                    self.identity.gatekeeper().see_disk(info.node, disk, run);
                }
                Accepted::respond(&accepted.wire, &Frame::Pong(time_ms), size_max);
            }
            Frame::RaftRequest { id, group, body } if is_member => {
                let respond =
                    accepted.responder(size_max, move |body| Frame::RaftResponse { id, body });
                self.inbound.raft(info.node, group, body, respond);
            }
            Frame::Envelopes(body) if is_member => {
                if self.is_known(info.node, info.incarnation) {
                    self.take_envelopes(accepted, body);
                } else {
                    let size = accepted.held_size.get() + body.len();
                    if size > self.settings.accepted_size_max {
                        return Err(WireError::TooSlow(size));
                    }
                    accepted.held_size.set(size);
                    accepted.held.borrow_mut().push(body);
                }
            }
            Frame::ControlRequest { id, body } => {
                let respond =
                    accepted.responder(size_max, move |body| Frame::ControlResponse { id, body });
                self.inbound.control(*info, body, respond);
            }
            Frame::Refusal(refusal) => return Err(WireError::Io(refusal.to_string())),
            Frame::Hello(_)
            | Frame::Challenge(_)
            | Frame::Proof(_)
            | Frame::Welcome
            | Frame::Pong(_)
            | Frame::RaftRequest { .. }
            | Frame::RaftResponse { .. }
            | Frame::Envelopes(_)
            | Frame::Fragment { .. }
            | Frame::ControlResponse { .. } => {
                return Err(FrameError::OutOfPlace(frame.kind()).into());
            }
        }
        Ok(())
    }
}

enum NoLink {
    Refused(Refusal),
    Gone(WireError),
}

impl From<WireError> for NoLink {
    fn from(error: WireError) -> Self {
        Self::Gone(error)
    }
}

impl From<Refusal> for NoLink {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

/// Completes the handshake, then serves requests and pings until the link closes.
pub(crate) async fn serve(inner: Rc<Inner>, fuse: Rc<Fuse>, greeted: Greeted, greeting: Greeting) {
    let Greeted { stream, address, hello, session } = greeted;
    let settings = &inner.settings;
    let (wire, mut reading) =
        Wire::new(stream, fuse, &inner.flusher, settings.accepted_size_max, Rc::default(), session);
    let welcome = welcome(&inner, &wire, &mut reading, address, &hello).await;
    let (info, held) = match welcome {
        Ok(welcome) => welcome,
        Err(NoLink::Gone(error)) => {
            tracing::debug!(%address, %error, "peer handshake failed");
            return wire.cut();
        }
        Err(NoLink::Refused(refusal)) => {
            inner.handle.counters().link_refusals.add(1);
            let node = Hello::decode(&hello).map_or(0, |hello| hello.side.node.0);
            if refusal.code == RefusalCode::Later {
                // One of the nodes is still starting.
                tracing::debug!(%address, node, reason = %refusal, "peer link deferred");
            } else {
                inner.tell_of_stranger(address, &format!("node {node}: {refusal}"));
            }
            return inner.refuse(&wire, &mut reading, refusal).await;
        }
    };
    drop(greeting);
    let end_ms = inner.now_ms() + settings.control_ms;
    wire.fuse().set((info.purpose == Purpose::Control).then_some(end_ms));
    reading.set_size_max(settings.frame_size_max);
    let accepted = Rc::new(Accepted {
        info,
        wire,
        is_over: Cell::new(false),
        held: RefCell::default(),
        held_size: Cell::new(0),
        _held: held,
    });
    inner.take_in(&accepted);
    if info.purpose == Purpose::Bundle {
        inner.kick(info.node);
    }
    let _ = accepted.wire.queue(&Frame::Welcome);
    // On a saturated link pings arrive late. Other bytes stand in for them, so that groups start no elections.
    let ping_due_ms = Cell::new(0);
    let on_progress = || {
        if info.purpose == Purpose::Bundle && inner.now_ms() >= ping_due_ms.get() {
            inner.inbound.heard(info.node, inner.now_ms());
        }
    };
    let error = loop {
        while inner.intake.is_full() && inner.intake.has_frames_of(&accepted) {
            inner.handle.pause().await;
        }
        let frame = accepted.wire.read_frame_with(&mut reading, on_progress).await;
        if matches!(frame, Ok(Frame::Ping { .. })) {
            ping_due_ms.set(inner.now_ms() + settings.ping_ms);
        }
        if accepted.is_over.get() {
            break WireError::Closed;
        }
        match frame.and_then(|frame| inner.on_dialler_frame(&accepted, frame)) {
            Ok(()) => {}
            Err(error) => break error,
        }
    };
    tracing::debug!(node = info.node.0, shard = info.shard, %error, "incoming link closed");
    while !accepted.is_over() && inner.intake.has_frames_of(&accepted) {
        inner.handle.pause().await;
    }
    accepted.end();
    inner.let_go(&accepted);
}

/// The acceptor's part of the handshake, up to the welcome.
async fn welcome(
    inner: &Inner,
    wire: &Rc<Wire>,
    reading: &mut Reading,
    address: SocketAddr,
    got: &Bytes,
) -> Result<(HelloInfo, Held), NoLink> {
    let hello =
        Hello::decode(got).ok_or_else(|| WireError::Io("malformed hello".to_owned()))?;
    let version = inner.judge_hello(&hello, address)?;
    wire.ensure_is(hello.side.node)?;
    let secret = inner.identity.secret();
    let side = &hello.side;
    if hello.purpose == Purpose::Bundle && side.cluster_id != 0 && inner.identity.cluster_id() == 0
    {
        inner.identity.gatekeeper().missed_by(side.node, side.cluster_id);
    }
    let common = secret.as_ref().filter(|_| side.has_secret);
    if let Some(secret) = &secret
        && secret.is_required()
        && !side.has_secret
    {
        return Err(no_secret(side.node).into());
    }
    let mut challenge = Challenge {
        version,
        side: inner.side(secret.is_some()),
        proof: common.map(|_| [0; 32]),
        disks: inner.disks(Some(side.node)),
    };
    let history = inner.identity.history(hello.purpose);
    let mut sent = with_history(challenge.encode(), &history);
    if let Some(secret) = common {
        challenge.proof = Some(prove(secret.bytes(), Prover::Acceptor, got, &sent));
        sent = with_history(challenge.encode(), &history);
    }
    wire.queue(&Frame::Challenge(sent.clone()))?;
    let proof = match wire.read_frame(reading).await? {
        Frame::Proof(proof) => proof,
        Frame::Refusal(refusal) => return Err(WireError::Io(refusal.to_string()).into()),
        other => return Err(WireError::from(FrameError::OutOfPlace(other.kind())).into()),
    };
    if let Some(secret) = common
        && !is_proof(secret.bytes(), Prover::Dialer, got, &sent, &proof)
    {
        return Err(other_secret(side.node, inner.settings.node).into());
    }
    inner.judge_slot_count(side)?;
    let info = HelloInfo {
        version,
        node: side.node,
        incarnation: side.incarnation,
        shard: side.shard,
        shard_count: side.shard_count,
        cluster_id: side.cluster_id,
        is_proven: common.is_some(),
        purpose: hello.purpose,
        disks: hello.disks,
        address,
    };
    inner.identity.admit(&info, history_in(got, hello.encode().len()))?;
    let held = inner.identity.hold(&info)?;
    Ok((info, held))
}
