//! Implements the control plane's `Host` interface for one shard.

use std::{
    cell::{Cell, OnceCell},
    fs::{self, File},
    io,
    net::TcpListener,
    rc::{Rc, Weak},
    sync::{Arc, atomic::Ordering},
    thread,
};

use bytes::Bytes;
use futures::future::{FutureExt as _, LocalBoxFuture, TryFutureExt as _};
use jindou_api::Api;
use jindou_cluster::{
    Groups, Router,
    control::{
        DiskPositions, Host, HostError,
        layout::Negotiation,
        message::{ControlRequest, ControlResponse, DiskReport},
    },
};
use jindou_core::{
    effect::{Event, Now, ProbeResult, RemoteTarget},
    model::{
        cluster_time::ClusterTime,
        id::{NodeId, ShardId, SlotLayout},
    },
    request::{Reply, Request, Target},
};
use jindou_net::{
    Handle,
    link::{Identity, LinkError, Links, RejectionCode},
};
use jindou_storage::Storage;

use super::mailbox::Mailboxes;
use super::peer_secret::PeerSecret;
use crate::node::{health::NodeHealth, pauses::PauseStore, random, restart::RestartHandle};

const REMOVAL_MARKER: &str = "removed";

pub(crate) struct NodeHost {
    pub(super) handle: Handle,
    pub(super) links: Links,
    pub(super) identity: Arc<Identity>,
    /// Whether the shard knows its time range for generating message IDs.
    pub(in crate::node) has_id_times: Rc<Cell<bool>>,
    /// Peer listeners, which start accepting once the stored Raft groups are open.
    pub(super) listeners: Cell<Vec<TcpListener>>,
    pub(super) groups: Groups,
    pub(super) router: Router,
    pub(super) storage: Arc<Storage>,
    pub(super) positions: Arc<DiskPositions>,
    pub(super) mailboxes: Mailboxes,
    pub(super) health: Arc<NodeHealth>,
    pub(super) restart: RestartHandle,
    pub(super) pauses: PauseStore,
    pub(super) layout: SlotLayout,
    pub(super) negotiation: Arc<Negotiation>,
    pub(super) secret: Arc<PeerSecret>,
    /// Set later, because the API depends on the control plane.
    pub(in crate::node) api: OnceCell<Weak<Api>>,
}

impl NodeHost {
    /// The instant from which [`Now::mono_ms`] counts on all shards.
    pub(crate) fn clock_origin(&self) -> std::time::Instant {
        self.handle.instant(0)
    }
}

impl Host for NodeHost {
    fn groups(&self) -> &Groups {
        &self.groups
    }

    fn router(&self) -> &Router {
        &self.router
    }

    fn positions(&self) -> &Arc<DiskPositions> {
        &self.positions
    }

    fn shard(&self) -> ShardId {
        self.handle.shard()
    }

    fn now(&self) -> Now {
        self.handle.now()
    }

    fn random_bytes(&self) -> Result<[u8; 32], HostError> {
        random::seed().map_err(HostError::Random)
    }

    fn disk(&self) -> DiskReport {
        let data_size = self.health.disk_size.load(Ordering::Relaxed);
        DiskReport { data_size, room: self.health.disk_space.room() }
    }

    fn group_size(&self, raft_group: u16) -> Option<u64> {
        self.health.group_sizes().get(&raft_group).copied()
    }

    fn listen(&self) -> Result<(), HostError> {
        let listening = self.listeners.take().into_iter().try_for_each(|at| self.links.listen(at));
        listening.map_err(HostError::Listen)
    }

    fn set_peer(&self, node: NodeId, addresses: Vec<String>) {
        self.links.set_peer(node, addresses);
    }

    fn peers(&self) -> Vec<(NodeId, bool)> {
        self.links.status().into_iter().map(|peer| (peer.node, peer.is_up)).collect()
    }

    fn rejections(&self) -> Vec<(NodeId, String)> {
        let peers = self.links.status().into_iter();
        let all = peers.filter_map(|peer| Some((peer.node, peer.rejection?)));
        let lasting = all.filter(|(_, rejection)| rejection.code != RejectionCode::Later);
        lasting.map(|(node, rejection)| (node, rejection.to_string())).collect()
    }

    fn has_removal_marker(&self) -> bool {
        self.storage.dir().root().join(REMOVAL_MARKER).exists()
    }

    /// Blocks the shard, which is acceptable once per removal.
    fn set_removal_marker(&self, is_removed: bool) {
        let dir = self.storage.dir().root();
        let path = dir.join(REMOVAL_MARKER);
        let changed = if is_removed { fs::write(path, "") } else { fs::remove_file(path) };
        if let Err(error) = changed.and_then(|()| File::open(dir)?.sync_all()) {
            tracing::warn!(%error, "failed to update the removal marker");
        }
    }

    fn set_identity(&self, cluster_id: u64, secret: Option<&Bytes>) {
        self.identity.set_cluster_id(cluster_id);
        self.identity.set_secret(self.secret.for_links(secret.map(Bytes::as_ref)));
    }

    fn set_format(&self, format: u8) {
        self.health.set_format(format);
        self.handle.push(Event::Format(format));
    }

    fn directory_format(&self) -> u8 {
        self.storage.dir().entry_format()
    }

    /// Uses a thread, because the fsyncs would stall the first shard of every node at once.
    fn raise_directory_format(&self, format: u8) -> LocalBoxFuture<'_, Result<(), HostError>> {
        let (storage, (done, result)) = (self.storage.clone(), flume::bounded(1));
        let raise = move || drop(done.send(storage.dir().raise_format(format)));
        async move {
            thread::Builder::new().name("raise-format".into()).spawn(raise)?;
            result.recv_async().await.map_err(io::Error::other)?.map_err(io::Error::other)
        }
        .map_err(HostError::Format)
        .boxed_local()
    }

    fn set_content_epoch(&self, epoch: u64) {
        self.handle.push(Event::ContentEpoch(epoch));
    }

    fn set_cluster_time(&self, time: ClusterTime) {
        self.handle.push(Event::ClusterTime(time));
    }

    fn set_probe_result(&self, result: &ProbeResult) {
        self.mailboxes.broadcast_probe_result(result);
    }

    fn set_id_times(&self, after_ms: i64, until_ms: i64) {
        self.handle.push(Event::IdRangeReserved { after_ms, until_ms });
        self.has_id_times.set(true);
    }

    fn request_member(
        &self,
        to: NodeId,
        place: RemoteTarget,
        request: Bytes,
    ) -> LocalBoxFuture<'static, Result<Bytes, HostError>> {
        let pending = self.links.control(to, place, request);
        pending.map_err(|error| HostError::Link(error.into())).boxed_local()
    }

    fn request_address(
        &self,
        addr: String,
        request: Bytes,
    ) -> LocalBoxFuture<'static, Result<(NodeId, Bytes), HostError>> {
        let convert = |error| match error {
            LinkError::Rejected(rejection) if rejection.code != RejectionCode::Itself => {
                HostError::Rejected(rejection.to_string())
            }
            error => HostError::Link(error.into()),
        };
        self.links.control_at(addr, request).map_err(convert).boxed_local()
    }

    fn request_shard(
        &self,
        shard: ShardId,
        request: ControlRequest,
    ) -> LocalBoxFuture<'static, ControlResponse> {
        let mailboxes = self.mailboxes.clone();
        async move { mailboxes.request(shard, request).await }.boxed_local()
    }

    fn request(&self, to: Target, request: Request) -> LocalBoxFuture<'static, Reply> {
        let handle = self.handle.clone();
        async move { handle.request(to, request).await }.boxed_local()
    }

    fn report(&self, query: String) -> LocalBoxFuture<'static, Result<String, HostError>> {
        let api = self.api.get().and_then(Weak::upgrade);
        async move {
            let api = api.ok_or(HostError::ApiUnavailable)?;
            api.handle_peer_query(&query).await.map_err(HostError::Query)
        }
        .boxed_local()
    }

    fn restart_with_group_count(&self, raft_group_count: u16) {
        self.restart.request(Some(self.negotiation.with_group_count(raft_group_count)));
    }

    fn restart_with_fingerprint(&self, fingerprint: u64) {
        if let Some(layout) = self.negotiation.with_fingerprint(fingerprint) {
            self.restart.request(Some(layout));
        }
    }

    fn pauses(&self) -> Vec<String> {
        self.pauses.active.list().into_iter().map(|pause| pause.name().to_owned()).collect()
    }

    fn pause_logins(&self) {
        self.pauses.set_logins_paused(true);
    }

    fn adopt_pauses(&self, names: &[String]) -> Result<(), HostError> {
        self.pauses.adopt(names)
    }

    fn set_waiting(&self, text: Option<String>) {
        self.health.set_waiting(text);
    }

    fn set_quorum_loss(&self, text: Option<String>) {
        self.health.set_missing(text);
    }
}
