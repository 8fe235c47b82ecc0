//! The API's interface to the shard that accepted the HTTP connection.

use std::net::SocketAddr;

use bytes::Bytes;
use futures::{FutureExt as _, future::LocalBoxFuture};
use jindou_core::{
    effect::Now,
    model::id::{NodeId, RaftGroupId, SlotLayout},
    request::{Reply, Request, Target},
    util::histogram::LatencyHistogram,
};
use serde::{Deserialize, Serialize};

use crate::{
    auth::secret::Secret,
    backend::plugin::{
        host::{PluginHttpError, PluginHttpRequest, PluginHttpResult, PluginReply, PluginRequest},
        install::InstallStep,
    },
    cluster::{
        ClusterChange, ClusterView, LogPage, LogQuery, Recovery, ReplicaView, Verification,
        stats::ClusterStats,
    },
    metrics::samples::{PrometheusQuery, Series},
};

/// A handle to the shard that serves an HTTP connection. Not `Send`: it stays on that shard's
/// thread. Implemented in `src/`, and by a mock in tests. `String` errors are messages for the
/// operator.
pub trait Node {
    /// Sends a request through the shard to its target. Always resolves, with [`Reply::Failed`] on
    /// timeout.
    fn request(&self, to: Target, request: Request) -> LocalBoxFuture<'_, Reply>;
    /// Like [`Self::request`], with a deadline in [`Now::mono_ms`], so that sequential requests can
    /// share one.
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
    /// The replicas of a Raft group that responded in time, in any order.
    fn replicas(
        &self,
        raft_group: RaftGroupId,
    ) -> LocalBoxFuture<'_, Result<Vec<ReplicaView>, String>>;
    /// Returns `Ok` once the change is committed. Repeating a change in progress is not an error.
    /// An error means that it was rejected or that its outcome is unknown.
    fn change_cluster(&self, change: ClusterChange) -> LocalBoxFuture<'_, Result<(), String>>;

    /// Forces this node into a single-node cluster after permanent quorum loss.
    fn recover(&self) -> LocalBoxFuture<'_, Result<Recovery, String>>;
    /// Compares a Raft group's replicas at one log index. `None` means still in progress; call
    /// again.
    fn verify(
        &self,
        _raft_group: RaftGroupId,
    ) -> LocalBoxFuture<'_, Result<Option<Verification>, String>> {
        async { Err("verification is not available for this request".to_owned()) }.boxed_local()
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
    /// Whether a node on the previous release may still be a member.
    fn has_older_nodes(&self) -> bool;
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
    /// Logs a warning.
    fn warn(&self, _text: &str) {}
    /// Logs an admin action.
    fn log_action(&self, _text: &str) {}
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
    /// Whether a loopback peer is an operator's process rather than, for example, a reverse proxy.
    fn is_operator_process(&self, _peer: SocketAddr) -> LocalBoxFuture<'_, bool> {
        async { false }.boxed_local()
    }
}

/// A group of similar warnings or errors in the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Warning {
    /// The latest occurrence, in Unix ms.
    pub time_ms: i64,
    /// `warn` or `error`.
    pub level: String,
    /// The latest message.
    pub text: String,
    /// The number of occurrences.
    pub count: u64,
}

/// The reason that /health fails. The first four messages are v2's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HealthError {
    /// This node knows of no slot yet.
    #[error("no slots")]
    NoSlots,
    /// The cluster's slot count differs from this node's.
    #[error("slot count not match")]
    SlotCount,
    /// A Raft group has no known leader.
    #[error("slot leader not found")]
    NoLeader,
    /// A Raft group that this node leads or routes to does not accept requests yet.
    #[error("slot not ready")]
    NotReady,
    /// The node is shutting down.
    #[error("draining")]
    Draining,
    /// The disk reported an error; this node cannot store.
    #[error("storage error")]
    Storage,
    /// Writes to the disk do not complete.
    #[error("disk stalled")]
    DiskStalled,
}

/// One line of /readyz.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Check {
    /// The component checked, such as `slots` or `storage`.
    pub name: &'static str,
    /// Whether the check passed.
    pub ok: bool,
    /// A description for the operator.
    pub detail: String,
}

/// The node's state as reported by /health, /healthz and /readyz.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Health {
    /// `None` if this node serves or routes every slot.
    pub error: Option<HealthError>,
    /// The condition that a starting node waits for. /health appends it to the error.
    pub waiting: Option<String>,
    /// Details for /readyz. They do not affect its status.
    pub checks: Vec<Check>,
}

/// Process statistics. Sizes are in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ProcessStats {
    /// Unix ms when the process started.
    pub started_ms: i64,
    /// Resident memory.
    pub resident_size: u64,
    /// Virtual memory.
    pub virtual_size: u64,
    /// Allocated memory, or the resident size if unknown.
    pub allocated_size: u64,
    /// User and system time since the start, in seconds.
    pub cpu_seconds: f64,
    /// Recent CPU usage as a percentage of one core.
    pub cpu_percent: f64,
    /// Open file descriptors.
    pub open_fds: u64,
    /// The file descriptor limit.
    pub fds_max: u64,
    pub threads: u64,
    /// Bytes of the data directory.
    pub disk_size: u64,
    /// The size of the data directory's file system; 0 until measured.
    pub volume_size: u64,
    /// The space available to this process there.
    pub volume_free: u64,
    /// Bytes that this process has written to disk.
    pub written_size: u64,
    /// Bytes that the background scrub has verified.
    pub scrubbed_size: u64,
    /// Files that failed their last verification.
    pub corrupt_files: u64,
    /// When the scrub last completed a pass, in Unix seconds; 0: never.
    pub scrubbed_at: u64,
    /// Raft log commit latencies, including fsync.
    pub fsyncs: LatencyHistogram,
    /// Whether sockets are served by io_uring (else epoll).
    pub io_uring: bool,
    /// Log lines that were dropped, because a disk or a pipe was too slow or failed.
    pub log_dropped: u64,
    pub webhooks: WebhookStats,
    pub plugins: PluginStats,
    /// Failed datasource requests; each is retried.
    pub datasource_failures: u64,
    /// Hook requests that returned no verdict.
    pub hook_failures: u64,
}

/// Webhook counters since startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WebhookStats {
    /// Events delivered. Each is a message, a recipient list or a status change.
    pub delivered: u64,
    /// Failed requests; each is retried.
    pub failures: u64,
    /// Events dropped after their retry period.
    pub dropped: u64,
}

/// Plugin counters since startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PluginStats {
    /// Messages delivered to plugins.
    pub delivered: u64,
    /// Messages dropped before delivery.
    pub missed: u64,
    /// Gauge: bytes queued for plugins.
    pub waiting_size: u64,
    /// Requests from plugins.
    pub calls: u64,
    /// Requests rejected because too many were in flight.
    pub calls_rejected: u64,
}

/// A shard's socket and ring statistics. Counters are cumulative since startup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IoStats {
    pub accepted: u64,
    /// Connections rejected at accept because of a limit.
    pub rejected: u64,
    /// Accepts that failed: no descriptors, no memory.
    pub accept_errors: u64,
    /// Connections closed because their unsent output exceeded its limit.
    pub closed_slow: u64,
    /// Connections aborted after the close timeout.
    pub closed_late: u64,
    /// Client TLS handshakes aborted by the timeout or concurrency limit.
    pub handshakes_aborted: u64,
    /// Reads from clients.
    pub reads: u64,
    /// Send system calls (or ring entries) to clients.
    pub sends: u64,
    /// Writes requested by the core; one send may carry many.
    pub writes: u64,
    /// Gauge: bytes queued for clients.
    pub output_size: u64,
    /// Turns of the loop.
    pub turns: u64,
    pub turn_durations: Histogram,
    /// Times that another thread woke the parked shard.
    pub wakeups: u64,
    /// Read pauses used to batch client input.
    pub pauses: u64,
    /// Envelopes sent to other shards.
    pub envelopes: u64,
    /// Turns in which a ring to another shard was full.
    pub ring_full: u64,
    pub http_accepted: u64,
    /// Gauge: HTTP connections open.
    pub http_open: u64,
    pub http_requests: u64,
    /// Bytes from other nodes.
    pub link_bytes_in: u64,
    /// Bytes to other nodes.
    pub link_bytes_out: u64,
    /// Gauge: bytes queued for peers.
    pub link_output_size: u64,
    /// Frames from other nodes, of any kind.
    pub link_frames_in: u64,
    /// Frames to other nodes, of any kind.
    pub link_frames_out: u64,
    /// Raft frames received.
    pub raft_frames_in: u64,
    /// Raft frames sent.
    pub raft_frames_out: u64,
    /// Raft frame body bytes received.
    pub raft_bytes_in: u64,
    /// Raft frame body bytes sent.
    pub raft_bytes_out: u64,
    /// Inbound peer links rejected.
    pub link_rejections: u64,
}

/// A histogram of durations.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Histogram {
    /// Upper bounds in microseconds, with cumulative counts.
    pub buckets: Vec<(u64, u64)>,
    pub count: u64,
    pub sum_us: u64,
}
