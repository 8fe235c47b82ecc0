//! The control plane: cluster membership, node bootstrap and replica placement.
//!
//! ```text
//!   bootstrap ──► negotiation ──► Bootstrap: every shard creates its groups
//!     │                      └──► Join: a member registers this node in the metadata group
//!     ▼
//!   metadata ◄── applied keys      reconcile ──► observe ──► plan ──► requests to leaders
//! ```
//!
//! Futures exposed to other crates are boxed; otherwise each crate would compile them again.
//!
//! Each component owns its state and borrows the components below it. All use a `Client`.
//!
//! | component | state | uses |
//! |---|---|---|
//! | `Bootstrap` | the startup phase | `Rollback`, `CopyCheck`, `ForcedRecovery`, `IdReservation` |
//! | `NodeMonitor` | none | `Rollback`, `CopyCheck`, `IdReservation` |
//! | `Reconciler` | warnings, backoff and outage counts | |
//! | `Handler` | none | `AddressCheck`, `JoinHandler`, `ForcedRecovery`, `Verifier` |
//! | `AddressCheck` | checks in progress | |
//! | `Verifier` | comparisons in progress | |
//! | `Rollback`, `CopyCheck`, `ForcedRecovery`, `JoinHandler` | in the node record | `RecordStore` |
//! | `IdReservation` | the renewal schedule | `RecordStore` |
//! | `RecordStore` | the node record | |
//!
//! Each shard has a [`Control`]; they share a [`ControlShared`]. Sockets, clocks and the core are
//! behind [`Host`], so the simulator bootstraps, grows and rebalances clusters with the same code.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "any response variant but the expected one is an error, including future variants"
)]

mod address_check;
mod address_discovery;
pub mod admission;
mod bootstrap;
mod client;
mod clock_sampler;
pub mod disk_space;
mod error;
mod format_gate;
#[cfg(test)]
mod golden_tests;
mod handlers;
pub mod health;
mod host;
mod id_reservation;
mod join;
pub mod layout;
mod log_line;
pub mod message;
pub mod metadata;
mod node_record;
mod old_members;
mod purge_switch;
mod quorum_status;
mod reconcile;
pub(crate) mod recovery;
mod setting_drift;
#[cfg(test)]
mod tests;
mod tolerance;
pub mod verify;
mod zone_labels;

use std::{
    collections::BTreeMap,
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::{
    FutureExt as _,
    future::{Either, LocalBoxFuture, join4, select, try_join},
};
use jindou_core::{
    effect::RemoteTarget,
    model::id::{NodeId, RaftGroupId, ShardId},
    request::{Reply, Request, Target},
};
use jindou_storage::Storage;
use openraft::AsyncRuntime;

use self::{
    bootstrap::{Bootstrap, state::BootstrapState},
    client::Client,
    handlers::Handler,
    health::{Availability, LinkOutages, SharedOffer},
    id_reservation::IdReservation,
    message::{ControlRequest, ControlResponse, GroupReport, RecoveryPlan, RecoveryRequest},
    metadata::SharedMetadata,
    node_record::{RecordStore, upkeep::NodeMonitor},
    reconcile::Reconciler,
    recovery::{content_epoch, forced::ForcedRecovery, restore::CopyCheck},
};
use crate::Runtime;

pub use self::{
    bootstrap::negotiation::{Introduction, PeerGroupCount},
    clock_sampler::SharedClocks,
    error::{ControlError, HostError},
    host::{Host, Settings},
    log_line::LogLine,
    reconcile::{
        cluster_view::{ClusterView, NodeReport},
        healing::{Healing, HealingBlocker, HealingState},
    },
    recovery::{content_epoch::UNKNOWN_SEQ_GAP, disk_rollback::DiskPositions, from_backup},
};

/// Control-plane state shared by all shards of a node.
#[derive(Debug)]
pub struct ControlShared {
    /// The configuration.
    pub settings: Settings,
    /// The cluster metadata.
    pub metadata: SharedMetadata,
    /// The members' clocks.
    pub clocks: SharedClocks,
    bootstrap: BootstrapState,
    offer: SharedOffer,
    link_outages: LinkOutages,
    restarts: health::Restarts,
    /// The epoch that [`Control::discard_fork`] has raised and failed to write, or 0.
    fork_epoch: AtomicU64,
}

impl ControlShared {
    /// Creates the state of a starting node.
    pub fn new(settings: Settings) -> Self {
        let (metadata, clocks, bootstrap, offer, link_outages, restarts, fork_epoch) =
            Default::default();
        Self { settings, metadata, clocks, bootstrap, offer, link_outages, restarts, fork_epoch }
    }

    /// Whether startup has resumed what the node record left unfinished, such as a forced recovery. A group that this
    /// node alone holds can have a leader before that.
    pub fn is_loaded(&self) -> bool {
        self.bootstrap.is_loaded()
    }

    /// Records that a cluster member dialled this empty node as a peer, which means that this node
    /// lost its disk.
    pub fn set_claimed_by(&self, node: NodeId, cluster_id: u64) {
        self.bootstrap.on_claimed(node, cluster_id);
    }

    /// Records that a dialled node has a different Raft group count.
    pub fn observe_group_count(&self, count: PeerGroupCount) {
        self.bootstrap.on_group_count(count);
    }
}

/// A shard's handle to the control plane. It wires the components together and has no logic of its
/// own. Clones share state.
#[derive(Clone)]
pub struct Control {
    client: Client,
    handler: Rc<Handler>,
    record: Rc<RecordStore>,
    ids: Rc<IdReservation>,
}

impl Control {
    /// Creates the handle for one shard.
    pub fn new(host: Rc<dyn Host>, shared: Arc<ControlShared>) -> Self {
        let record = Rc::new(RecordStore::new(host.clone(), shared.clone()));
        let client = |handler| Client::new(host.clone(), shared.clone(), handler);
        let handler = Rc::new_cyclic(|weak| Handler::new(client(weak.clone()), record.clone()));
        let client = client(Rc::downgrade(&handler));
        let ids = Rc::new(IdReservation::new(client.clone(), record.clone()));
        Self { client, handler, record, ids }
    }

    /// Opens the given groups from disk, or joins or bootstraps a cluster. Returns once the node
    /// belongs to a cluster, which may take indefinitely.
    ///
    /// # Errors
    /// The disk cannot be read or written, or a member is too old.
    pub fn bootstrap<'a>(
        &'a self,
        raft_groups: &'a [RaftGroupId],
    ) -> LocalBoxFuture<'a, Result<(), ControlError>> {
        Box::pin(Bootstrap::new(&self.client, &self.record, &self.ids).run(raft_groups))
    }

    /// Runs on the first shard for the lifetime of the node.
    ///
    /// # Errors
    /// The data directory is unusable or a member is too old, and the node must exit.
    pub fn reconcile(&self) -> LocalBoxFuture<'_, Result<(), ControlError>> {
        let client = &self.client;
        let monitor = NodeMonitor::new(client, &self.record, &self.ids).run();
        let monitor = try_join(monitor, old_members::watch(client, &self.record));
        let upkeep = join4(
            ForcedRecovery::new(client, &self.record).run(),
            Reconciler::new(client).run(),
            address_discovery::run(client),
            clock_sampler::run(client),
        );
        Box::pin(select(Box::pin(monitor), Box::pin(upkeep)).map(|ended| match ended {
            Either::Left((Err(reason), _)) => Err(reason),
            Either::Left((Ok(_), _)) | Either::Right(_) => Ok(()),
        }))
    }

    /// Runs on the first shard for the lifetime of the node, and reports each round of probes.
    /// `is_withdrawn`: the node takes no traffic, whatever groups it can use.
    pub fn monitor_health<'a>(
        &'a self,
        is_withdrawn: &'a dyn Fn() -> bool,
        report: &'a dyn Fn(&Availability),
    ) -> LocalBoxFuture<'a, ()> {
        Box::pin(health::run(&self.client, is_withdrawn, report))
    }

    /// Runs on the first shard until purging is enabled for the cluster.
    pub async fn sync_purge_switch(&self, storage: &Storage) {
        purge_switch::run(&self.client, storage).await;
    }

    /// Handles an encoded request from another node. `is_authenticated`: it knows the cluster
    /// secret.
    pub fn handle_peer_request(
        &self,
        from: NodeId,
        is_authenticated: bool,
        request: &[u8],
    ) -> LocalBoxFuture<'_, Bytes> {
        self.handler.handle_peer_request(from, is_authenticated, request)
    }

    /// Handles a request on this shard.
    pub fn handle(&self, request: ControlRequest) -> LocalBoxFuture<'_, ControlResponse> {
        self.handler.handle(request)
    }

    /// Applies changed metadata to the peer links, the drained set and the handshake identity.
    pub fn on_metadata_changed(&self) {
        address_discovery::apply_metadata(&self.client);
    }

    /// Sends this node's address to a newly connected member, which may not know it yet.
    pub fn announce_address(&self, node: NodeId) {
        address_discovery::announce_address(&self.client, node);
    }

    /// Records that this shard's links to a peer went down.
    pub fn on_peer_down(&self, node: NodeId) {
        self.client.shared().link_outages.record(node, self.client.host().now().mono_ms);
    }

    /// Records that this shard has connected to a new process of a peer.
    pub fn on_peer_restart(&self, node: NodeId) {
        self.client.shared().link_outages.forget(node);
        self.client.shared().restarts.record(node);
    }

    /// Describes the quorum loss among all groups; `None` if there is none.
    pub fn quorum_loss(&self, observed: &ClusterView) -> Option<String> {
        quorum_status::describe(&self.client, observed, true)
    }

    /// Checks that this node's view of the cluster is that of a member.
    ///
    /// # Errors
    /// The node was removed.
    pub fn check_membership(&self, observed: &ClusterView) -> Result<(), ControlError> {
        quorum_status::check_membership(&self.client, observed)
    }

    /// Plans a forced recovery from permanent quorum loss and, unless it is a dry run, executes it.
    ///
    /// # Errors
    /// A message for the operator. Repeating the request is safe.
    pub async fn recover(&self, request: RecoveryRequest) -> Result<RecoveryPlan, String> {
        let client = self.client.clone();
        // A task of its own, so that a caller that gives up does not interrupt a step.
        let task = Runtime::spawn(async move {
            let (own, first) = (client.settings().node, RemoteTarget::Shard(ShardId(0)));
            client.request_node(own, first, ControlRequest::Recover(request), STATUS_TIMEOUT).await
        });
        let Ok(response) = task.await;
        match response {
            ControlResponse::Recovered(plan) => Ok(plan),
            ControlResponse::Failed { reason, .. } => Err(reason),
            _ => Err(ControlError::UnexpectedResponse.to_string()),
        }
    }

    /// Lets a new node join at this address, although it has no credential.
    ///
    /// # Errors
    /// This node has no address for peers, or the metadata group has no quorum.
    pub async fn invite(&self, node: NodeId, addr: String) -> Result<(), ControlError> {
        address_check::invite(&self.client, node, addr).await
    }

    /// Has a group's leader compare its replicas.
    pub fn verify(&self, raft_group: RaftGroupId) -> LocalBoxFuture<'_, ControlResponse> {
        Box::pin(verify::request(&self.client, raft_group))
    }

    /// Raises the cluster's content epoch past what the other side of a history fork has issued.
    ///
    /// # Errors
    /// The metadata group has no quorum.
    pub async fn discard_fork(&self) -> Result<(), ControlError> {
        let reason = "one side of a history fork is discarded";
        // Seqs are finite, so a retry only repeats the write while that epoch is unpublished.
        let unwritten = &self.client.shared().fork_epoch;
        if self.metadata().read(|all| all.stored_content_epoch) >= unwritten.load(Ordering::Relaxed)
        {
            content_epoch::raise(&self.client, content_epoch::FORK_SEQ_GAP, reason);
            unwritten.store(self.metadata().content_epoch(), Ordering::Relaxed);
        }
        content_epoch::store(&self.client).await?;
        unwritten.store(0, Ordering::Relaxed);
        Ok(())
    }

    /// The operator vouches that this node's copied data directory is current.
    ///
    /// # Errors
    /// The node is not waiting for that.
    pub fn confirm_directory(&self) -> Result<(), ControlError> {
        CopyCheck::new(&self.client, &self.record).confirm()
    }

    /// The members on the other side of a history fork.
    pub fn diverged_members(&self) -> Vec<NodeId> {
        let diverged = self.client.host().positions().diverged().into_iter();
        self.metadata().read(|all| diverged.filter(|node| all.nodes.contains_key(node)).collect())
    }

    /// Sleeps on this shard's runtime.
    pub async fn sleep(&self, time: Duration) {
        Runtime::sleep(time).await;
    }

    /// The configuration.
    pub fn settings(&self) -> &Settings {
        self.client.settings()
    }

    /// The members' clocks.
    pub fn clocks(&self) -> &SharedClocks {
        &self.client.shared().clocks
    }

    /// The cluster metadata.
    pub fn metadata(&self) -> &SharedMetadata {
        self.client.metadata()
    }

    /// Status reports for this shard's replicas.
    pub fn reports(&self) -> Vec<GroupReport> {
        self.client.reports()
    }

    /// Collects group status from every node that responds.
    pub async fn observe_cluster(&self) -> ClusterView {
        self.client.observe_cluster().await
    }

    /// What the cluster does about each member that is, or has just been, offline.
    pub fn healing(&self, observed: &ClusterView) -> BTreeMap<NodeId, Healing> {
        self.metadata().read(|all| reconcile::healing::healing(self.settings(), all, observed))
    }

    /// Sends a request to a shard of any node, including this one.
    pub async fn request_node(
        &self,
        to: NodeId,
        place: RemoteTarget,
        request: ControlRequest,
        timeout: Duration,
    ) -> ControlResponse {
        self.client.request_node(to, place, request, timeout).await
    }

    /// Sends a request to the core.
    pub async fn request(&self, to: Target, request: Request) -> Reply {
        self.client.request(to, request).await
    }

    /// Writes keys to the metadata group.
    ///
    /// # Errors
    /// The metadata group has no quorum.
    pub async fn write(
        &self,
        entries: Vec<(String, Vec<u8>)>,
        if_absent: bool,
    ) -> Result<(), ControlError> {
        self.client.write(entries, if_absent).await
    }
}

/// Timeout for a status request to another node.
const STATUS_TIMEOUT: Duration = Duration::from_millis(1_000);
