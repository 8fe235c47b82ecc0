//! The API's interface to the shard that accepted the HTTP connection.

pub(crate) mod health;
pub(crate) mod plugin;
pub(crate) mod stats;

use bytes::Bytes;
use futures::{FutureExt as _, future::LocalBoxFuture};
use jindou_core::{
    effect::Now,
    model::id::{NodeId, RaftGroupId, SlotLayout},
    request::{Reply, Request, Target},
};

use self::{
    health::{Health, Warning},
    plugin::{
        InstallStep, PluginHttpError, PluginHttpRequest, PluginHttpResult, PluginReply,
        PluginRequest,
    },
    stats::{IoStats, ProcessStats},
};
use crate::{
    auth::secret::Secret,
    cluster::{
        ClusterChange, ClusterView, LogPage, LogQuery, Recovery, RecoveryOptions, ReplicaView,
        Verification, stats::ClusterStats,
    },
    metrics::samples::{PrometheusQuery, query::Series},
};

/// A handle to the shard that serves an HTTP connection. Not `Send`: it stays on that shard's
/// thread. Implemented in `src/`, and by a mock in tests. `String` errors are messages for the
/// operator.
pub trait Node {
    /// Sends a request through the shard to its target. Always resolves, with [`Reply::Failed`] on
    /// timeout.
    fn request(&self, to: Target, request: Request) -> LocalBoxFuture<'_, Reply>;
    /// Like [`Self::request`], with a deadline in [`Now::mono_ms`], so that sequential requests can
    /// share one. The deadline ends only the wait: the request is sent and is not cancelled.
    fn request_until(
        &self,
        deadline_ms: u64,
        to: Target,
        request: Request,
    ) -> LocalBoxFuture<'_, Reply>;
    /// Yields to the shard. Long-running handlers call this about every millisecond, so that other
    /// work proceeds.
    fn yield_now(&self) -> LocalBoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }
    /// Waits without blocking the shard. The default returns at once.
    fn sleep(&self, _ms: u64) -> LocalBoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }
    /// The mapping of slots to Raft groups.
    fn layout(&self) -> SlotLayout;
    /// The Raft group of a uid or stored channel ID.
    fn raft_group_of(&self, id: &str) -> RaftGroupId {
        self.layout().group_of(id)
    }
    /// How many shards this node has.
    fn shards(&self) -> u16;
    fn now(&self) -> Now;
    /// Random bits, such as for generated client message numbers.
    fn random(&self) -> u128;
    /// Whether this node serves (docs/operate/health.md).
    fn health(&self) -> Health;
    /// Process statistics for /varz and /metrics.
    fn process(&self) -> ProcessStats;
    /// Socket and ring statistics per shard, for /metrics.
    fn io(&self) -> Vec<IoStats>;
    /// Local link and Raft group statistics for /metrics and /readyz. Queries no peer. Fails if a
    /// shard does not respond.
    fn cluster_stats(&self) -> LocalBoxFuture<'_, Result<ClusterStats, String>>;
    /// The current cluster view. Nodes that time out are marked offline, and their groups are
    /// described by the other nodes. Fails if this node has no cluster information.
    fn cluster(&self) -> LocalBoxFuture<'_, Result<ClusterView, String>>;
    /// [`ClusterView::resilience`] from a single round of queries, which does not wait for elections.
    /// `None` if this node has no cluster information.
    fn resilience(&self) -> LocalBoxFuture<'_, Option<crate::Resilience>> {
        async move { self.cluster().await.ok().map(|view| view.resilience) }.boxed_local()
    }
    /// The replicas of a Raft group that responded in time, in any order.
    fn replicas(
        &self,
        raft_group: RaftGroupId,
    ) -> LocalBoxFuture<'_, Result<Vec<ReplicaView>, String>>;
    /// Returns `Ok` once the change is committed. Repeating a change in progress is not an error.
    /// An error means that it was rejected or that its outcome is unknown.
    fn change_cluster(&self, change: ClusterChange) -> LocalBoxFuture<'_, Result<(), String>>;

    /// Plans or executes a forced recovery from permanent quorum loss.
    fn recover(&self, options: RecoveryOptions) -> LocalBoxFuture<'_, Result<Recovery, String>>;
    /// Compares a Raft group's replicas at one log index. `None` means still in progress; call
    /// again.
    fn verify(
        &self,
        _raft_group: RaftGroupId,
    ) -> LocalBoxFuture<'_, Result<Option<Verification>, String>> {
        async { Err("verification is not available for this request".to_owned()) }.boxed_local()
    }
    /// Serves a backup coordinator's request. Both it and the response are opaque to the API.
    fn read_for_backup(&self, _request: String) -> LocalBoxFuture<'_, Result<Bytes, String>> {
        async { Err("backups are not available for this request".to_owned()) }.boxed_local()
    }
    /// The members on the other side of a history fork.
    fn diverged_members(&self) -> Vec<NodeId> {
        Vec::new()
    }
    /// A page of a replica's log, of any node.
    fn logs(&self, query: LogQuery) -> LocalBoxFuture<'_, Result<LogPage, String>>;
    /// The signing key for manager logins, generated once and shared by all nodes. Fails until a
    /// quorum has responded.
    fn login_key(&self) -> LocalBoxFuture<'_, Result<Secret, String>>;
    /// The cluster-generated manager token; `None` if there is none or it has not reached this node
    /// yet.
    fn manager_token(&self) -> Option<Secret> {
        None
    }
    /// Reads the local copy of the metadata values under `prefix`, which starts with
    /// [`jindou_core::entry::LOGOUT_PREFIX`].
    fn logouts(&self, prefix: &str) -> Vec<Bytes>;
    /// The local copy of the content epoch, which rises when a restore may have lost changes.
    fn content_epoch(&self) -> u64 {
        0
    }
    /// Calls [`crate::Api::handle_peer_query`] on all peers or on `only`, with one result per peer.
    fn query_peers(
        &self,
        only: Option<NodeId>,
        request: String,
    ) -> LocalBoxFuture<'_, Vec<(NodeId, Result<String, String>)>>;
    /// Queries the Prometheus server at `trace.prometheusApiUrl`. Called only if that is set.
    fn query_prometheus(
        &self,
        query: PrometheusQuery,
    ) -> LocalBoxFuture<'_, Result<Vec<Series>, String>>;
    /// Sends an HTTP request to an allowed load tester: a POST if there is a body.
    fn request_tester(
        &self,
        _url: String,
        _body: Option<String>,
    ) -> LocalBoxFuture<'_, Result<String, String>> {
        async { Err("load testers are not available on this node".to_owned()) }.boxed_local()
    }
    /// Recent distinct warnings and errors from this node's log, newest first.
    fn recent_warnings(&self) -> Vec<Warning>;
    /// Handles a request for this node's plugins. The default has no plugins.
    fn plugins(
        &self,
        plugin_request: PluginRequest,
    ) -> LocalBoxFuture<'_, Result<PluginReply, String>> {
        let reply = match plugin_request {
            PluginRequest::List => PluginReply::List(Vec::new()),
            PluginRequest::Lines { .. }
            | PluginRequest::Configure { .. }
            | PluginRequest::Uninstall { .. }
            | PluginRequest::Restart { .. }
            | PluginRequest::Call { .. } => PluginReply::Unknown,
        };
        async { Ok(reply) }.boxed_local()
    }
    /// Performs one step of a local plugin install.
    fn install(&self, _step: InstallStep) -> LocalBoxFuture<'_, Result<(), String>> {
        async { Err("this node can't install plugins".to_owned()) }.boxed_local()
    }
    /// Reads a chunk of an [`crate::Upload`], encoded for peers.
    fn read_upload_chunk(
        &self,
        _id: u64,
        _offset: u64,
    ) -> LocalBoxFuture<'_, Result<String, String>> {
        async { Err("upload not found".to_owned()) }.boxed_local()
    }
    /// Forwards an HTTP request to a local plugin.
    fn call_plugin(
        &self,
        _no: String,
        _req: PluginHttpRequest,
    ) -> LocalBoxFuture<'_, PluginHttpResult> {
        async { Err(PluginHttpError::Unknown) }.boxed_local()
    }
}
