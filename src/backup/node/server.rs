//! Serves a coordinator's requests. Shards only pass pages on; a thread pool reads them.

use std::{
    collections::BTreeMap,
    rc::Rc,
    sync::{Arc, Mutex, OnceLock, PoisonError},
    time::{Duration, Instant},
};

use bytes::Bytes;
use jindou_backup::{Clock, ClusterInfo, Time, now_ms};
use jindou_cluster::{
    AsyncRuntime as _, GroupId, Runtime,
    control::{Control, ControlShared, DiskPositions, Host as _, message::GroupReport},
};
use jindou_core::{
    effect::{Now, RemoteTarget},
    model::id::{NodeId, RaftGroupId, SlotLayout},
    release::Release,
};
use jindou_net::link::HelloInfo;
use jindou_storage::backup::{BackupReader, ExportError};

use crate::{
    backup::protocol::{self, Description, LINK_PREFIX, Leader, Member, Operation, Read, Request},
    node::cluster::{ClusterParts, NodeHost},
    request_pool::RequestPool,
};

/// How long the change feed is kept after a coordinator's last renewal.
pub(super) const LEASE: Duration = Duration::from_secs(60);
const FEED_PAGE_SIZE: usize = 256 << 10;
/// A peer that fails ends the wait sooner, through its link.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// With two threads, the feed does not wait for a snapshot page.
const THREAD_COUNT: usize = 2;
const QUEUE_LEN_MAX: usize = 16;

/// Serves the requests that need no shard. All responses are encoded.
pub(crate) struct BackupServer {
    pub(super) cluster: Arc<ControlShared>,
    pub(super) reader: Arc<BackupReader>,
    /// The start of the shards' monotonic clock.
    pub(super) clock_origin: OnceLock<Instant>,
    clock: Mutex<Clock>,
    layout: SlotLayout,
    disk: Arc<DiskPositions>,
    reads: RequestPool<(Read, usize), Bytes>,
}

impl BackupServer {
    pub(super) fn start(
        reader: Arc<BackupReader>,
        cluster: &ClusterParts,
        feed_size_max: usize,
    ) -> anyhow::Result<Arc<Self>> {
        let (node, shared) = (cluster.common.settings.node.0, reader.clone());
        let serve = move |(read, offset)| match read_storage(&shared, read, feed_size_max) {
            Ok(body) => protocol::success(&body, offset),
            Err(ExportError::Gap) => protocol::gap(),
            Err(error) => protocol::unavailable(&format!("node {node}: {error}")),
        };
        let reads = RequestPool::start("backup-read", THREAD_COUNT, QUEUE_LEN_MAX, serve)?;
        Ok(Arc::new(Self {
            cluster: cluster.common.clone(),
            reader,
            clock_origin: OnceLock::new(),
            clock: Mutex::default(),
            layout: cluster.layout(),
            disk: cluster.positions.clone(),
            reads,
        }))
    }

    /// Serves a request from a peer link. Links also accept control messages from non-members.
    pub(crate) async fn serve_peer(&self, from: HelloInfo, request: &[u8]) -> Bytes {
        let is_member = self.cluster.metadata.read(|all| all.nodes.contains_key(&from.node));
        if !(is_member && from.is_proven) {
            return protocol::unavailable("the contact node is not an authenticated member");
        }
        let response = match serde_json::from_slice(request) {
            Ok(request) => self.serve(request).await,
            Err(_) => None,
        };
        response.unwrap_or_else(|| protocol::rejected("unsupported backup request"))
    }

    /// Returns `None` if the request is valid but involves other nodes.
    pub(super) async fn serve(&self, request: Request) -> Option<Bytes> {
        let (cluster_id, own) = (self.cluster_id(), self.cluster.settings.node.0);
        if cluster_id == 0 {
            return Some(protocol::isolated(&format!("node {own} has not joined a cluster yet")));
        }
        if ![0, cluster_id].contains(&request.cluster_id) {
            return Some(protocol::rejected("the cluster's identity changed during the backup"));
        }
        match request.operation {
            Operation::Describe => Some(match self.time() {
                Some(time) => protocol::json(&self.describe(cluster_id, time)),
                None => protocol::isolated(&format!("node {own} has read no other clock yet")),
            }),
            Operation::Read { node, read, offset } if node == own => {
                let busy = |_| protocol::unavailable("too many concurrent backups");
                Some(self.reads.call((read, offset)).await.unwrap_or_else(busy))
            }
            Operation::Read { .. } | Operation::Leaders => None,
        }
    }

    /// 0 until it is committed.
    pub(super) fn cluster_id(&self) -> u64 {
        self.cluster.metadata.read(|all| if all.is_stored { all.cluster_id } else { 0 })
    }

    pub(super) fn is_single_node(&self) -> bool {
        self.cluster.metadata.read(|all| all.nodes.keys().eq([&self.cluster.settings.node]))
    }

    /// The time of the nodes' clocks. `None` until a starting node has sampled them.
    pub(super) fn time(&self) -> Option<Time> {
        let mut clock = self.clock.lock().unwrap_or_else(PoisonError::into_inner);
        let elapsed = self.clock_origin.get()?.elapsed();
        let (local_ms, mono_ms) = (now_ms(), u64::try_from(elapsed.as_millis()).ok()?);
        let now = Now { unix_ms: local_ms.try_into().ok()?, mono_ms, mono_us: 0 };
        Some(clock.read(local_ms, &self.cluster.clocks.leads_ms(now)?, mono_ms))
    }

    fn describe(&self, cluster_id: u64, time: Time) -> Description {
        let members = self.cluster.metadata.read(|all| all.nodes.clone()).into_iter();
        let members = members.map(|(id, member)| Member {
            node: id.0,
            addr: member.addr,
            api_url: member.api_url,
        });
        let info = ClusterInfo {
            cluster_id: format_cluster_id(cluster_id),
            content_epoch: self.cluster.metadata.content_epoch(),
            raft_groups: self.layout.group_count + 1,
            slots: self.layout.slot_count.into(),
            record_version: Release::storing(self.disk.formats.prepared()).record_version,
            server_version: self.cluster.settings.version.clone(),
            node_ids: self.cluster.metadata.read(|all| all.nodes.keys().map(|id| id.0).collect()),
        };
        let (unix_ms, trust) = (time.ms, time.trust);
        Description { cluster_id, info, members: members.collect(), unix_ms, trust }
    }

    /// The response to [`Operation::Leaders`].
    pub(super) fn leaders(&self, reports: &BTreeMap<RaftGroupId, GroupReport>) -> Bytes {
        let leader = |group| {
            let report = reports.get(&GroupId(group).raft_group())?;
            let replicas = report.voters.iter().chain(&report.learners).copied().collect();
            Some(Leader { node: report.leader?, applied: report.applied, replicas })
        };
        protocol::json(&Vec::from_iter((0..=self.layout.group_count).map(leader)))
    }
}

/// As the destination records it.
pub(super) fn format_cluster_id(cluster_id: u64) -> String {
    format!("{cluster_id:016x}")
}

fn read_storage(
    reader: &BackupReader,
    read: Read,
    feed_size_max: usize,
) -> Result<Bytes, ExportError> {
    match read {
        Read::RenewLease => {
            reader.renew(LEASE, feed_size_max)?;
            Ok(Bytes::new())
        }
        Read::OpenSnapshot { group } => {
            let pinned = reader.open_snapshot(GroupId(group).raft_group())?;
            Ok(protocol::to_json(&(pinned.id, pinned.index)).into())
        }
        Read::Page { snapshot, number } => reader.read_page(snapshot, number),
        Read::CloseSnapshot { snapshot } => {
            reader.close_snapshot(snapshot);
            Ok(Bytes::new())
        }
        Read::Feed { group, after } => {
            reader.read_feed(GroupId(group).raft_group(), after, FEED_PAGE_SIZE)
        }
    }
}

/// Serves any request, on a shard of the contact node.
#[derive(Clone)]
pub(crate) struct ShardServer {
    pub(super) node: Arc<BackupServer>,
    pub(super) control: Control,
    pub(super) host: Rc<NodeHost>,
}

impl ShardServer {
    pub(crate) async fn serve(&self, request: Request) -> Bytes {
        if let Some(response) = self.node.serve(request).await {
            return response;
        }
        if let Operation::Read { node, .. } = request.operation {
            return self.forward(node, request).await;
        }
        // Each report is made under a read lease, so it covers everything acknowledged until now.
        let view = Box::pin(self.control.observe_cluster()).await;
        let member_count = self.control.metadata().read(|all| all.nodes.len());
        if view.leader_reports.is_empty() && view.nodes.len() < member_count {
            return protocol::isolated("the contact node reaches no leader");
        }
        self.node.leaders(&view.leader_reports)
    }

    async fn forward(&self, node: u64, request: Request) -> Bytes {
        let body = [LINK_PREFIX, protocol::to_json(&request).as_bytes()].concat().into();
        // Any shard can serve it. The peer's shard for one of this shard's groups needs no relay.
        let place = RemoteTarget::RaftGroup(RaftGroupId(
            self.host.shard().0 % self.node.layout.group_count,
        ));
        let pending = self.host.request_member(NodeId(node), place, body);
        match Runtime::timeout(READ_TIMEOUT, pending).await {
            Ok(Ok(response)) => response,
            Ok(Err(error)) => protocol::unavailable(&error.to_string()),
            Err(_) => protocol::unavailable(&format!("request to node {node} timed out")),
        }
    }
}
