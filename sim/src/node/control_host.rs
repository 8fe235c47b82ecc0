//! The simulated host interface of the control plane (`src/node/cluster/host.rs`).

use std::{
    cell::{Cell, RefCell},
    rc::{Rc, Weak},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;
use futures::future::{FutureExt as _, LocalBoxFuture, TryFutureExt as _, ready};
use jindou_cluster::{
    Groups, Router,
    control::{
        Control, DiskPositions, Host, HostError,
        message::{ControlRequest, ControlResponse, read_request},
    },
};
use jindou_core::{
    effect::{Event, Now, ProbeResult, RemoteTarget},
    model::{
        cluster_time::ClusterTime,
        id::{NodeId, ShardId},
    },
    request::{Reply, Request, Target},
};

use crate::{
    injected_bugs::InjectedBug,
    link::{Links, Network},
    node::shard::{Mailbox, NodeShared},
    runtime::{SimRng, sleep},
};

/// A node's cluster listener, which opens after the disk is loaded.
pub struct Listener {
    network: Network,
    address: String,
    is_open: Cell<bool>,
}

impl Listener {
    /// Creates a closed listener.
    pub fn new(network: &Network, address: String) -> Self {
        Self { network: network.clone(), address, is_open: Cell::new(false) }
    }
}

pub struct SimHost {
    /// Node-wide state.
    pub common: Rc<NodeShared>,
    pub mailbox: Rc<Mailbox>,
    /// Its replicas.
    pub groups: Groups,
    pub links: Links,
    pub listener: Rc<Listener>,
    /// The control plane of every shard, by shard ID.
    pub shards: Rc<RefCell<Vec<Weak<Control>>>>,
    /// The links of all shards.
    pub all_links: Rc<RefCell<Vec<Links>>>,
    /// Replaces the system RNG.
    pub rng: RefCell<SimRng>,
}

impl Host for SimHost {
    fn groups(&self) -> &Groups {
        &self.groups
    }

    fn router(&self) -> &Router {
        &self.common.router
    }

    fn positions(&self) -> &Arc<DiskPositions> {
        &self.common.gate.positions
    }

    fn shard(&self) -> ShardId {
        self.mailbox.id
    }

    fn now(&self) -> Now {
        self.mailbox.now()
    }

    fn random_bytes(&self) -> Result<[u8; 32], HostError> {
        Ok(self.rng.borrow_mut().seed())
    }

    fn listen(&self) -> Result<(), HostError> {
        if !self.listener.is_open.replace(true) {
            let (node, incarnation) = (self.common.settings.node, self.common.incarnation);
            self.listener.network.open(
                &self.listener.address,
                node,
                incarnation,
                &self.all_links.borrow(),
            );
        }
        Ok(())
    }

    fn set_peer(&self, node: NodeId, mut addresses: Vec<String>) {
        if self.common.injected_bug == Some(InjectedBug::AddressNotAnnounced) {
            addresses.truncate(1);
        }
        self.links.set_peer(node, addresses);
    }

    fn peers(&self) -> Vec<(NodeId, bool)> {
        self.links.peers()
    }

    fn set_identity(&self, cluster_id: u64, secret: Option<&Bytes>) {
        self.common.gate.identify(cluster_id, secret.cloned());
    }

    fn set_format(&self, format: u8) {
        self.mailbox.push(Event::Format(format));
    }

    fn directory_format(&self) -> u8 {
        self.common.stores.format.load(Ordering::Relaxed)
    }

    fn raise_directory_format(&self, format: u8) -> LocalBoxFuture<'_, Result<(), HostError>> {
        Box::pin(async move {
            assert!(!self.common.is_held.get(), "a directory was raised during an upgrade hold");
            // Widens the window for crashes and for entries that arrive early.
            if !self.groups.raft_groups().is_empty() {
                sleep(Duration::from_millis(self.common.incarnation % 500)).await;
            }
            if self.common.injected_bug != Some(InjectedBug::DirectoryNotRaised) {
                self.common.stores.format.store(format, Ordering::Relaxed);
            }
            Ok(())
        })
    }

    fn set_content_epoch(&self, epoch: u64) {
        // Most runs lose no history, and an event would change their schedules.
        if epoch > 0 && self.common.injected_bug != Some(InjectedBug::SeqsNotSkipped) {
            self.mailbox.push(Event::ContentEpoch(epoch));
        }
    }

    fn set_cluster_time(&self, time: ClusterTime) {
        self.mailbox.push(Event::ClusterTime(time));
    }

    fn set_probe_result(&self, result: &ProbeResult) {
        for mailbox in &self.common.mailboxes {
            mailbox.push(Event::Probed(Box::new(result.clone())));
        }
    }

    fn set_id_times(&self, after_ms: i64, until_ms: i64) {
        self.mailbox.set_id_times(after_ms, until_ms);
    }

    fn request_member(
        &self,
        to: NodeId,
        place: RemoteTarget,
        request: Bytes,
    ) -> LocalBoxFuture<'static, Result<Bytes, HostError>> {
        let is_address = matches!(
            read_request(&request),
            Ok(ControlRequest::Here { .. } | ControlRequest::Addresses { .. })
        );
        if is_address && self.common.injected_bug == Some(InjectedBug::AddressNotAnnounced) {
            return async { Err(HostError::Link("injected failure".into())) }.boxed_local();
        }
        self.links
            .control(to, place, request)
            .map_err(|error| HostError::Link(error.into()))
            .boxed_local()
    }

    fn request_address(
        &self,
        addr: String,
        request: Bytes,
    ) -> LocalBoxFuture<'static, Result<(NodeId, Bytes), HostError>> {
        self.links
            .control_at(addr, request)
            .map_err(|error| HostError::Link(error.into()))
            .boxed_local()
    }

    fn request_shard(
        &self,
        shard: ShardId,
        request: ControlRequest,
    ) -> LocalBoxFuture<'static, ControlResponse> {
        let other = self.shards.borrow().get(usize::from(shard.0)).and_then(Weak::upgrade);
        async move {
            match other {
                Some(other) => other.handle(request).await,
                None => ControlResponse::retryable("there is no such shard"),
            }
        }
        .boxed_local()
    }

    fn report(&self, _: String) -> LocalBoxFuture<'static, Result<String, HostError>> {
        ready(Err(HostError::Query("not simulated".to_owned()))).boxed_local()
    }

    fn request(&self, to: Target, request: Request) -> LocalBoxFuture<'static, Reply> {
        let mailbox = self.mailbox.clone();
        async move { mailbox.request(to, request).await }.boxed_local()
    }

    fn set_waiting(&self, text: Option<String>) {
        if text.as_ref().is_some_and(|text| text.contains("jindou cluster add")) {
            self.common.uninvited.notify();
        }
        if text.as_ref().is_some_and(|text| text.contains("jindou cluster replace")) {
            self.common.registered_elsewhere.notify();
        }
        self.trace(text);
    }

    fn set_quorum_loss(&self, text: Option<String>) {
        self.trace(text);
    }
}

impl SimHost {
    fn trace(&self, text: Option<String>) {
        if let Some(text) = text {
            let node = self.common.settings.node.0;
            self.common.trace.record(|| format!("node {node}: {text}"));
        }
    }
}
