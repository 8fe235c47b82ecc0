//! Passes envelopes and control requests from the shard that reads a link to their target shard.
//!
//! The target represents the link by an [`IncomingLink`] of its own, so relayed envelopes are held,
//! deferred and cut off like any others. Closing it closes the socket, and so the sender learns of
//! every loss. A sender always reaches a target through the same shard, and the queue between two
//! shards is FIFO and lossless. Raft frames and pings are never relayed.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;

use super::{
    Inner,
    frame::Frame,
    handshake::{
        identity::{HelloInfo, NodeIdGuard},
        mailbox::Mailbox,
    },
    hello::Purpose,
    incoming::{IncomingLink, Transport},
    socket::LinkSocketError,
};
use crate::runtime::rt;

/// Bytes on their way to one shard, divided among the other shards.
const TARGET_SIZE_MAX: usize = 8 << 20;
/// The smallest share of [`TARGET_SIZE_MAX`].
const WINDOW_SIZE_MIN: usize = 1 << 20;
/// Ticks that a target may miss beyond twice the link timeout.
const STALL_MARGIN_TICKS: u64 = 4;
/// How often a paused link checks its window.
const RETRY_INTERVAL: Duration = Duration::from_millis(1);

/// Identifies an accepted socket within this process.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LinkId {
    /// The shard that reads it.
    pub(super) shard: u16,
    pub(super) number: u64,
}

/// What all shards know of an accepted socket.
pub(crate) struct Origin {
    pub(super) id: LinkId,
    pub(super) info: HelloInfo,
    /// Prevents other incarnations from using the node ID.
    pub(super) _node_id_guard: NodeIdGuard,
}

pub(crate) enum Payload {
    Envelopes(Bytes),
    Control { id: u64, body: Bytes },
}

/// The queue has no limit of its own. Windows limit `Forward`, and each of those causes at most one
/// message of every other kind.
pub(crate) enum RelayMessage {
    /// To the target.
    Forward(Arc<Origin>, Payload, Charge),
    /// To the target: nothing follows.
    Ended(LinkId),
    /// To the socket's shard.
    Respond(LinkId, Frame),
    /// To the socket's shard: the target discards further input.
    Close(LinkId),
}

/// Occupies part of a window until it is dropped.
pub(crate) struct Charge {
    window: Arc<AtomicUsize>,
    size: usize,
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.window.fetch_sub(self.size, Ordering::Relaxed);
    }
}

/// Whether a target is running. Its window cannot tell: under overload, it waits behind other links.
#[derive(Default)]
struct Liveness {
    /// The target's tick count when it was last read.
    ticks: Cell<u64>,
    /// This shard's ticks since that changed. Unlike time, they stop when the whole process does.
    missed: Cell<u64>,
}

pub(super) struct Relay {
    /// By target.
    liveness: Vec<Liveness>,
    /// By target: the bytes that it has yet to take. They outlive links, so reconnecting adds no room.
    windows: Vec<Arc<AtomicUsize>>,
    window_size: usize,
    /// Links that other shards read. A closed one stays until it ends, or its input would resume
    /// after a gap.
    links: RefCell<BTreeMap<LinkId, Rc<IncomingLink>>>,
}

impl Relay {
    pub(super) fn new(shard_count: u16) -> Self {
        let source_count = usize::from(shard_count.max(2) - 1);
        Self {
            liveness: (0..shard_count).map(|_| Liveness::default()).collect(),
            windows: (0..shard_count).map(|_| Arc::default()).collect(),
            window_size: (TARGET_SIZE_MAX / source_count).max(WINDOW_SIZE_MIN),
            links: RefCell::default(),
        }
    }
}

/// Relays the frames of one socket. Dropping it notifies their targets.
pub(super) struct Forwarder<'a> {
    inner: &'a Inner,
    link: &'a IncomingLink,
    targets: BTreeSet<u16>,
}

impl<'a> Forwarder<'a> {
    pub(super) fn new(inner: &'a Inner, link: &'a IncomingLink) -> Self {
        Self { inner, link, targets: BTreeSet::new() }
    }

    /// Waits while the target's window is full. The socket is not read meanwhile, so TCP slows the
    /// sender.
    pub(super) async fn forward(
        &mut self,
        shard: u16,
        payload: Payload,
    ) -> Result<(), LinkSocketError> {
        let Inner { relay, identity, handle, .. } = self.inner;
        let target = identity.mailbox(shard).zip(relay.windows.get(usize::from(shard)));
        let target = target.filter(|_| shard != handle.shard().0);
        let (mailbox, window) = target.ok_or(LinkSocketError::Relay(shard))?;
        while window.load(Ordering::Relaxed) >= relay.window_size {
            monoio::time::sleep(RETRY_INTERVAL).await;
            if self.link.is_closed() {
                return Err(LinkSocketError::Closed);
            }
            // The sender's pings wait in the socket.
            self.inner.inbound.on_heartbeat(self.link.node(), self.inner.now_ms());
        }
        let (Payload::Envelopes(body) | Payload::Control { body, .. }) = &payload;
        let size = body.len() + size_of::<RelayMessage>();
        window.fetch_add(size, Ordering::Relaxed);
        let charge = Charge { window: Arc::clone(window), size };
        self.targets.insert(shard);
        let message = RelayMessage::Forward(Arc::clone(&self.link.origin), payload, charge);
        if mailbox.relay(message) { Ok(()) } else { Err(LinkSocketError::Relay(shard)) }
    }
}

impl Drop for Forwarder<'_> {
    fn drop(&mut self) {
        for mailbox in self.targets.iter().filter_map(|shard| self.inner.identity.mailbox(*shard)) {
            mailbox.relay(RelayMessage::Ended(self.link.origin.id));
        }
    }
}

impl Inner {
    /// Runs every ping round. While a target is stalled, this shard keeps no link that may need it, so
    /// that senders see the node as down and then dead.
    pub(super) fn check_relay_targets(&self) {
        for (liveness, shard) in self.relay.liveness.iter().zip(0_u16..) {
            let Some(mailbox) = self.identity.mailbox(shard) else { continue };
            if shard == self.handle.shard().0 {
                mailbox.ticks.fetch_add(1, Ordering::Relaxed);
            }
            let ticks = mailbox.ticks.load(Ordering::Relaxed);
            let has_run = liveness.ticks.replace(ticks) != ticks;
            liveness.missed.set(if has_run { 0 } else { liveness.missed.get() + 1 });
        }
        let Some(shard) = self.stalled_target() else { return };
        for link in self.accepted.borrow().iter() {
            let is_read_here = link.origin.id.shard == self.handle.shard().0;
            if is_read_here && link.origin.info.purpose == Purpose::Bundle && !link.is_closed() {
                tracing::info!(
                    node = link.node().0,
                    shard,
                    "relay target is stalled; closing link"
                );
                self.flush_intake(link.node());
                link.close();
            }
        }
    }

    /// A shard that has input from this one and has not run for the longest timeout of a direct link.
    pub(super) fn stalled_target(&self) -> Option<usize> {
        let limit =
            2 * self.settings.timeout_ms / self.settings.ping_ms.max(1) + STALL_MARGIN_TICKS;
        self.relay.liveness.iter().zip(&self.relay.windows).position(|(liveness, window)| {
            liveness.missed.get() >= limit && window.load(Ordering::Relaxed) > 0
        })
    }

    pub(super) fn on_relay_message(self: &Rc<Self>, message: RelayMessage) {
        match message {
            RelayMessage::Forward(origin, payload, charge) => {
                let Some(reader) = self.identity.mailbox(origin.id.shard) else { return };
                let link = self.relayed_link(origin, reader);
                match payload {
                    _ if link.is_closed() || self.is_stopped.get() => link.close(),
                    Payload::Envelopes(body) => {
                        if self.on_envelopes(&link, body, Some(charge)).is_err() {
                            link.close();
                        }
                    }
                    Payload::Control { id, body } => self.on_control(&link, id, body),
                }
            }
            RelayMessage::Ended(id) => {
                if let Some(link) = self.relay.links.borrow_mut().remove(&id) {
                    let inner = Rc::clone(self);
                    rt::spawn(async move { inner.finish_incoming(&link).await });
                }
            }
            RelayMessage::Respond(id, frame) => {
                if let Some(link) = self.incoming(id) {
                    link.transport.respond(frame, self.settings.body_size_max());
                }
            }
            RelayMessage::Close(id) => {
                if let Some(link) = self.incoming(id) {
                    self.flush_intake(link.node());
                    link.close();
                }
            }
        }
    }

    /// This shard's end of a link that another shard reads. The first frame creates it.
    fn relayed_link(&self, origin: Arc<Origin>, reader: &Mailbox) -> Rc<IncomingLink> {
        let id = origin.id;
        if let Some(link) = self.relay.links.borrow().get(&id) {
            return Rc::clone(link);
        }
        let link = IncomingLink::new(origin, Transport::Relayed(reader.clone(), id));
        self.relay.links.borrow_mut().insert(id, Rc::clone(&link));
        self.register_incoming(&link);
        link
    }

    fn incoming(&self, id: LinkId) -> Option<Rc<IncomingLink>> {
        self.accepted.borrow().iter().find(|link| link.origin.id == id).cloned()
    }
}
