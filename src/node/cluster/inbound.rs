//! Dispatches link traffic to a shard: Raft frames, envelopes, control requests and peer state
//! changes.

use std::{
    cell::{OnceCell, RefCell},
    collections::BTreeMap,
    sync::Arc,
};

use bytes::Bytes;
use futures::{FutureExt as _, future::LocalBoxFuture};
use jindou_cluster::{
    AsyncRuntime as _, GroupId, Groups, Node, Runtime, Transport, TransportError, control::Control,
};
use jindou_core::{
    effect::{Event, PeerState, RemoteTarget},
    model::id::{NodeId, ShardAddr, ShardId},
    peer::{envelope::Envelope, link::decode_into},
};
use jindou_net::{
    Handle,
    link::{HelloInfo, LinkError, LinkInbound, LinkRejection, Links, RejectionCode, Responder},
};

use crate::backup::{node::BackupServer, protocol::LINK_PREFIX};

/// The capacity that [`Inbound::decoded`] keeps after a burst.
const DECODED_KEEP_COUNT: usize = 256;

/// The handler for a shard's incoming link traffic.
pub(in crate::node) struct Inbound {
    handle: Handle,
    backups: Arc<BackupServer>,
    /// The last known incarnation of each peer.
    incarnations: RefCell<BTreeMap<NodeId, u64>>,
    /// Scratch space for the envelopes of one frame.
    decoded: RefCell<Vec<Envelope>>,
    /// Set later, because both depend on the links.
    inner: OnceCell<(Groups, Control)>,
}

impl Inbound {
    pub(in crate::node) fn new(handle: &Handle, backups: Arc<BackupServer>) -> Self {
        let (incarnations, decoded) = Default::default();
        Self { handle: handle.clone(), backups, incarnations, decoded, inner: OnceCell::new() }
    }

    /// Attaches the Raft groups and the control plane.
    pub(in crate::node) fn open(&self, groups: &Groups, control: &Control) {
        // Once per shard.
        let _ = self.inner.set((groups.clone(), control.clone()));
    }

    fn groups(&self) -> Option<&Groups> {
        self.inner.get().map(|(groups, _)| groups)
    }
}

impl LinkInbound for Inbound {
    fn raft(&self, _: NodeId, group: u16, frame: Bytes, respond: Responder) {
        if let Some(groups) = self.groups() {
            groups.receive(GroupId(group), frame, respond);
        }
    }

    fn envelopes(&self, from: ShardAddr, body: Bytes) {
        let mut envelopes = self.decoded.borrow_mut();
        if let Err(error) = decode_into(&body, &mut envelopes) {
            tracing::error!(node = from.node.0, %error, "failed to decode envelopes; dropping them");
            envelopes.clear();
        }
        for envelope in envelopes.drain(..) {
            self.handle.push(Event::Remote(envelope));
        }
        envelopes.shrink_to(DECODED_KEEP_COUNT);
    }

    fn control(&self, from: HelloInfo, body: Bytes, respond: Responder) {
        let Some((_, control)) = self.inner.get() else { return };
        let (control, backups) = (control.clone(), self.backups.clone());
        drop(Runtime::spawn(async move {
            respond(match body.strip_prefix(LINK_PREFIX) {
                Some(request) => backups.serve_peer(from, request).await,
                None => control.handle_peer_request(from.node, from.is_proven, &body).await,
            });
        }));
    }

    fn peer(&self, node: NodeId, state: PeerState) {
        // Every shard has its own links; log only once.
        if self.handle.shard() == ShardId(0) {
            match state {
                PeerState::Up { .. } => tracing::info!(node = node.0, "peer connected"),
                PeerState::Down => tracing::warn!(node = node.0, "peer unreachable"),
                PeerState::Dead => tracing::warn!(node = node.0, "peer declared dead"),
                PeerState::Removed => tracing::info!(node = node.0, "peer removed"),
            }
            if let (PeerState::Up { .. }, Some((_, control))) = (state, self.inner.get()) {
                control.announce_address(node);
            }
        }
        if let Some((groups, control)) = self.inner.get() {
            if matches!(state, PeerState::Down) {
                control.on_peer_down(node);
            }
            let mut incarnations = self.incarnations.borrow_mut();
            if let PeerState::Up { incarnation, .. } = state
                && incarnations.insert(node, incarnation).is_some_and(|old| old != incarnation)
            {
                groups.on_peer_restart(node);
                control.on_peer_restart(node);
            }
            groups.set_peer_up(node, matches!(state, PeerState::Up { .. }));
        }
        self.handle.push(Event::Peer { node, state });
    }

    fn on_heartbeat(&self, from: NodeId, mono_ms: u64) {
        if let Some(groups) = self.groups() {
            groups.on_ping(from, mono_ms);
        }
    }

    fn on_heartbeat_ack(&self, node: NodeId, sent_mono_ms: u64) {
        if let Some(groups) = self.groups() {
            groups.on_ping_ack(node, sent_mono_ms);
        }
    }

    fn on_rejected(&self, node: NodeId, rejection: &LinkRejection) {
        if self.handle.shard() != ShardId(0) {
            return;
        }
        if rejection.code == RejectionCode::Later {
            // One of the two nodes is still starting.
            return tracing::info!(node = node.0, reason = %rejection, "peer link not ready yet");
        }
        tracing::error!(node = node.0, reason = %rejection, "peer rejected this node");
    }
}

/// Sends Raft frames over the peer links.
pub(in crate::node) struct LinkTransport(pub(in crate::node) Links);

impl Transport for LinkTransport {
    fn call(
        &self,
        to: NodeId,
        _: &Node,
        group: GroupId,
        frame: Bytes,
    ) -> LocalBoxFuture<'static, Result<Bytes, TransportError>> {
        let pending = self.0.call(to, group.0, RemoteTarget::RaftGroup(group.raft_group()), frame);
        pending
            .map(move |response| {
                response.map_err(|error| match error {
                    LinkError::Unreachable(_) => TransportError::Unreachable(to),
                    LinkError::Broken(_) | LinkError::TooLarge { .. } | LinkError::Rejected(_) => {
                        TransportError::Broken(error.to_string())
                    }
                })
            })
            .boxed_local()
    }

    fn is_backlogged(&self, to: NodeId, group: GroupId) -> bool {
        self.0.is_backlogged(to, group.0, RemoteTarget::RaftGroup(group.raft_group()))
    }
}
