//! The seam to the node: what the API needs of the shard that accepted the HTTP connection.

use std::net::SocketAddr;

use bytes::Bytes;
use futures::{FutureExt as _, future::LocalBoxFuture};
use jindou_core::{
    durations::Durations,
    effect::Now,
    id::{NodeId, SlotId, Slots},
    request::{Reply, Request, Target},
};
use serde::{Deserialize, Serialize};

use crate::{
    cluster::{ClusterChange, ClusterView, LogPage, LogQuery, Recovery, ReplicaView, Verification},
    figures::ClusterFigures,
    plugin::{
        host::{PluginAnswer, PluginAsk, PluginCall, PluginFault, PluginReply},
        install::InstallStep,
    },
    samples::{PastQuery, Series},
    secret::Secret,
};

/// A handle of the shard that serves an HTTP connection. Not `Send`: it lives and is used on that
/// shard's thread. Implemented by the wiring in `src/`, in tests by a scripted one.
pub trait Node {
    /// Asks the shard, which passes the question on where it belongs. Always resolves: with
    /// [`Reply::Failed`] when there was no answer in time.
    fn ask(&self, to: Target, request: Request) -> LocalBoxFuture<'_, Reply>;
    /// The same, with an answer by `until_ms` of [`Now::mono_ms`]: for the later ones of several
    /// questions that one call puts one after the other.
    fn ask_by(&self, until_ms: u64, to: Target, request: Request) -> LocalBoxFuture<'_, Reply>;
    /// Lets the shard have a turn. Whoever works long on one call pauses about every millisecond, so that
    /// others are served meanwhile.
    fn pause(&self) -> LocalBoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }
    /// The slots of the cluster, and the numbers by which callers know them.
    fn slots(&self) -> Slots;
    /// The slot of an id (a uid or a stored channel id).
    fn slot_of(&self, id: &str) -> SlotId {
        self.slots().of(id)
    }
    /// How many shards this node has.
    fn shards(&self) -> u16;
    fn now(&self) -> Now;
    /// Fresh random bits, for client numbers that the back end left out.
    fn random(&self) -> u128;
    /// Whether this node serves (docs/health.md).
    fn health(&self) -> Health;
    /// Figures of the process, for /varz and /metrics.
    fn process(&self) -> Process;
    /// What each shard counts about its sockets and rings, by shard, for /metrics.
    fn io(&self) -> Vec<Io>;
    /// This node's links and groups, for /metrics and /readyz; asks no other node. An error is a
    /// text for the operator: a shard does not answer.
    fn figures(&self) -> LocalBoxFuture<'_, Result<ClusterFigures, String>>;
    /// The cluster as this node can find out now: nodes that don't answer in time are marked
    /// offline, what they lead is as the others know it. An error is a text for the operator:
    /// this node knows nothing that it could show.
    fn cluster(&self) -> LocalBoxFuture<'_, Result<ClusterView, String>>;
    /// What the replicas of one slot say, those that answered in time, in any order.
    fn replicas(&self, slot: SlotId) -> LocalBoxFuture<'_, Result<Vec<ReplicaView>, String>>;
    /// Changes the cluster. `Ok` when the change is committed; repeating one that is under way is
    /// no error. An error is a text for the operator: why it is refused, or that it is not known
    /// whether it took effect.
    fn change_cluster(&self, change: ClusterChange) -> LocalBoxFuture<'_, Result<(), String>>;

    /// Makes a cluster of this node alone: the majority is lost for ever. An error is for the operator.
    fn recover(&self) -> LocalBoxFuture<'_, Result<Recovery, String>>;
    /// Compares the replicas of a slot at one log index. `None`: still in progress; call it again.
    fn verify(&self, _slot: SlotId) -> LocalBoxFuture<'_, Result<Option<Verification>, String>> {
        async { Err("verification is not available for this request".to_owned()) }.boxed_local()
    }
    /// The members on the other side of a history fork.
    fn diverged_members(&self) -> Vec<NodeId> {
        Vec::new()
    }
    /// A page of a replica's log, of any node.
    fn logs(&self, query: LogQuery) -> LocalBoxFuture<'_, Result<LogPage, String>>;
    /// The key that signs log-ins of managers: drawn once by the cluster and the same at all its
    /// nodes. An error is a text for the operator: no majority has answered yet.
    fn login_key(&self) -> LocalBoxFuture<'_, Result<Secret, String>>;
    /// The manager token that the cluster has drawn; `None`: there is none, or this node has not heard of it yet.
    fn manager_token(&self) -> Option<Secret> {
        None
    }
    /// This node's copy of what group 0 keeps under keys that begin so; they begin with
    /// [`jindou_core::entry::LOGOUT_PREFIX`]. Asks nobody.
    fn logouts(&self, prefix: &str) -> Vec<Bytes>;
    /// Whether a node of the release before may still belong to the cluster.
    fn has_older_nodes(&self) -> bool;
    /// What the other nodes answer to [`crate::Api::report`], or only one; each has an error of its own.
    fn reports(
        &self,
        only: Option<NodeId>,
        asked: String,
    ) -> LocalBoxFuture<'_, Vec<(NodeId, Result<String, String>)>>;
    /// What the Prometheus of `trace.prometheusApiUrl` knows of all nodes; asked only if there is one. An
    /// error is a text for the operator.
    fn past(&self, query: PastQuery) -> LocalBoxFuture<'_, Result<Vec<Series>, String>>;
    /// What a tester answers, whose address the settings allow; a body makes it a POST. An error is a text for the operator.
    fn ask_tester(
        &self,
        _url: String,
        _body: Option<String>,
    ) -> LocalBoxFuture<'_, Result<String, String>> {
        async { Err("this node can't ask testers".to_owned()) }.boxed_local()
    }
    /// The newest kinds of warnings and errors in this node's log, the newest first.
    fn failures(&self) -> Vec<Warning>;
    /// Something that an operator should know, for the log.
    fn warn(&self, _text: &str) {}
    /// What an operator has changed, for the log.
    fn note(&self, _text: &str) {}
    /// What is wanted of this node's plugins. An error is a text for the operator. Without any nobody is there.
    fn plugins(&self, ask: PluginAsk) -> LocalBoxFuture<'_, Result<PluginReply, String>> {
        let reply = match ask {
            PluginAsk::List => PluginReply::List(Vec::new()),
            PluginAsk::Lines { .. }
            | PluginAsk::Configure { .. }
            | PluginAsk::Uninstall { .. }
            | PluginAsk::Restart { .. }
            | PluginAsk::Call { .. } => PluginReply::Unknown,
        };
        async { Ok(reply) }.boxed_local()
    }
    /// Takes a step with a file that is to be a plugin of this node. An error is a text for the operator.
    fn install(&self, _step: InstallStep) -> LocalBoxFuture<'_, Result<(), String>> {
        async { Err("this node can't install plugins".to_owned()) }.boxed_local()
    }
    /// A piece of an [`crate::Upload`], as it goes to other nodes.
    fn uploaded(&self, _id: u64, _offset: u64) -> LocalBoxFuture<'_, Result<String, String>> {
        async { Err("the file is not here".to_owned()) }.boxed_local()
    }
    /// Has a plugin of this node answer an HTTP request.
    fn call_plugin(&self, _no: String, _call: PluginCall) -> LocalBoxFuture<'_, PluginAnswer> {
        async { Err(PluginFault::Unknown) }.boxed_local()
    }
    /// Whether the other end of a connection from this machine is a program of its operators: not one that speaks for
    /// others, as a gateway does.
    fn is_operators(&self, _peer: SocketAddr) -> LocalBoxFuture<'_, bool> {
        async { false }.boxed_local()
    }
}

/// A kind of warning or error in the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Warning {
    /// Unix ms of the last one.
    pub time_ms: i64,
    /// `warn` or `error`.
    pub level: String,
    /// The last one's text.
    pub text: String,
    /// How many there were.
    pub count: u64,
}

/// Why /health is red. The first four texts are v2's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// This node knows of no slot yet.
    #[error("no slots")]
    NoSlots,
    /// The cluster's slot count is not this node's.
    #[error("slot count not match")]
    SlotCount,
    /// A slot has no leader that this node knows.
    #[error("slot leader not found")]
    NoLeader,
    /// A slot that this node leads, or must route to, does not take requests yet.
    #[error("slot not ready")]
    NotReady,
    /// The node is told to stop.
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
    /// What was looked at, such as `slots` or `storage`.
    pub name: &'static str,
    /// Whether it is as it should be.
    pub ok: bool,
    /// Figures for the operator, such as `17 of 17 groups have a leader that is reached`.
    pub detail: String,
}

/// The state of this node as /health, /healthz and /readyz tell it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Health {
    /// What this node itself cannot do; `None`: it serves or routes every slot.
    pub fault: Option<Fault>,
    /// What a node that starts waits for; told by /health beside the fault.
    pub waiting: Option<String>,
    /// Details for /readyz. They do not affect its status.
    pub checks: Vec<Check>,
}

/// Figures of the process. Sizes in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Process {
    /// Unix ms when the process started.
    pub started_ms: i64,
    /// Resident memory.
    pub resident_size: u64,
    /// Virtual memory.
    pub virtual_size: u64,
    /// Memory handed out by the allocator; the resident size when it isn't known.
    pub allocated_size: u64,
    /// User and system time since the start, in seconds.
    pub cpu_seconds: f64,
    /// Per cent of one CPU, lately.
    pub cpu_percent: f64,
    /// Open file descriptors.
    pub open_fds: u64,
    /// How many may be open.
    pub fds_max: u64,
    pub threads: u64,
    /// Bytes of the data directory.
    pub disk_size: u64,
    /// The file system that it is on; 0 until it has been looked at.
    pub volume_size: u64,
    /// What this process may still write there.
    pub volume_free: u64,
    /// What this process has had written to disks.
    pub written_size: u64,
    /// Bytes that the background scrub has verified.
    pub scrubbed_size: u64,
    /// Files that failed their last verification.
    pub corrupt_files: u64,
    /// When the scrub last completed a pass, in Unix seconds; 0: never.
    pub scrubbed_at: u64,
    /// How long commits of the log took, their fsync included.
    pub fsyncs: Durations,
    /// Whether sockets are served by io_uring (else epoll).
    pub io_uring: bool,
    /// Log lines that were dropped, because a disk or a pipe was too slow or failed.
    pub log_dropped: u64,
    /// The sender of webhooks.
    pub webhooks: WebhookFigures,
    pub plugins: PluginFigures,
    /// Questions that the datasource has not answered; each is repeated.
    pub datasource_failures: u64,
    /// Calls of a hook that have given no verdict.
    pub hook_failures: u64,
}

/// What the sender of webhooks has counted since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WebhookFigures {
    /// Events that the receiver has taken: a message, a recipient list or a change of status each.
    pub taken: u64,
    /// Calls that the receiver has not taken; each is repeated.
    pub failures: u64,
    /// Events given up after having been tried for too long.
    pub given_up: u64,
}

/// What plugins have heard and asked since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PluginFigures {
    /// Messages that plugins have heard of.
    pub told: u64,
    /// Those that they never will.
    pub missed: u64,
    /// Bytes that wait for them now.
    pub waiting_size: u64,
    /// What they have asked the server.
    pub calls: u64,
    /// What was refused of it, because too much was under way.
    pub calls_refused: u64,
}

/// What a shard has counted about its sockets and rings since the start. Gauges stand for now.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Io {
    pub accepted: u64,
    /// Connections refused at accept, because a bound was reached.
    pub refused: u64,
    /// Accepts that failed: no descriptors, no memory.
    pub accept_errors: u64,
    /// Connections closed because their unsent output passed its bound.
    pub closed_slow: u64,
    /// Connections cut because they did not close in time.
    pub closed_late: u64,
    /// TLS handshakes of clients that took too long, or were too many.
    pub handshakes_cut: u64,
    /// Reads from clients.
    pub reads: u64,
    /// Send system calls (or ring entries) to clients.
    pub sends: u64,
    /// Writes that the rules asked for; many leave in one send.
    pub writes: u64,
    /// Gauge: bytes that wait for clients.
    pub output_size: u64,
    /// Turns of the loop.
    pub turns: u64,
    pub turn_durations: Histogram,
    /// Times that another thread woke the parked shard.
    pub wakeups: u64,
    /// Times that clients were left alone for a moment.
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
    /// Gauge: bytes that wait for other nodes.
    pub link_output_size: u64,
    /// Frames from other nodes, of any kind.
    pub link_frames_in: u64,
    /// Frames to other nodes, of any kind.
    pub link_frames_out: u64,
    /// Of the frames from other nodes, Raft's.
    pub raft_frames_in: u64,
    /// Of the frames to other nodes, Raft's.
    pub raft_frames_out: u64,
    /// Bytes of the bodies of Raft's frames from other nodes.
    pub raft_bytes_in: u64,
    /// Bytes of the bodies of Raft's frames to other nodes.
    pub raft_bytes_out: u64,
    /// Links of other nodes that were refused.
    pub link_refusals: u64,
}

/// A histogram of durations.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Histogram {
    /// Upper bounds in microseconds, with cumulative counts.
    pub buckets: Vec<(u64, u64)>,
    pub count: u64,
    pub sum_us: u64,
}
