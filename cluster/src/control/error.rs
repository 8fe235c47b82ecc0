//! Control-plane errors. Their messages reach operators through logs, `/readyz` and the API.

use std::{error::Error, io};

use jindou_core::{model::id::NodeId, request::Failure};
use jindou_storage::StorageError;

use crate::GroupsError;

/// A failed service of the [`Host`](super::Host).
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    #[error("failed to read random bytes: {0}")]
    Random(io::Error),
    #[error("failed to listen for peers: {0}")]
    Listen(io::Error),
    #[error("failed to store the cluster's pauses: {0}")]
    Pauses(io::Error),
    #[error("failed to raise the data directory format: {0}")]
    Format(io::Error),
    #[error("restarting, because a drill changes which settings apply")]
    DrillRestart,
    /// A request to another node got no response.
    #[error(transparent)]
    Link(Box<dyn Error + Send + Sync>),
    /// Another node is running at the address, but the handshake was rejected.
    #[error("rejected: {0}")]
    Rejected(String),
    #[error("the node is starting or stopping")]
    ApiUnavailable,
    /// The API rejected a query, with this message.
    #[error("{0}")]
    Query(String),
}

/// A failed control-plane operation.
#[derive(Debug, thiserror::Error)]
pub enum ControlError {
    #[error(transparent)]
    Host(#[from] HostError),
    #[error(transparent)]
    Groups(#[from] GroupsError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error("unexpected storage response: {0}")]
    UnexpectedOutcome(String),
    /// A read or write of the metadata group failed, usually for lack of a quorum.
    #[error(transparent)]
    Metadata(#[from] Failure),
    #[error("unexpected reply from the shard")]
    UnexpectedReply,
    #[error("the node record is corrupt: {0}")]
    RecordCorrupt(serde_json::Error),
    #[error(transparent)]
    RecordEncoding(serde_json::Error),
    /// Fatal: a single-node data directory met another member of its cluster.
    #[error(
        "node {node} belongs to the same cluster, but this data directory lists no other node: it is an outdated copy from before the cluster grew. Start this node on an empty directory to replicate the data from the others. (If node {node} was removed from the cluster, stop that node instead.)"
    )]
    OutdatedCopy { node: u64 },
    /// Fatal: a member runs a release before the previous one, or holds the cluster in its format.
    #[error(
        "node {node} runs a release older than {previous}, or {previous} with cluster.upgradeHold, so its format is too old for a rolling upgrade: stop all nodes and then upgrade them, or first run {previous} without the hold on all nodes",
        previous = jindou_core::release::PREVIOUS.name
    )]
    OldMember { node: u64 },
    #[error("the data directory of this node needs no confirmation")]
    NothingToConfirm,
    #[error("{}", super::admission::removal_message(*.0))]
    Removed(NodeId),
    #[error("this node belongs to no cluster yet")]
    NoCluster,
    #[error("node {0} cannot accept joins: cluster.serverAddr (WK_CLUSTER_SERVERADDR) is not set")]
    NoServerAddr(u64),
    #[error("waiting for node {0} to commit or abort the recovery")]
    RecoveryUndecided(u64),
    #[error("failed to revoke a replica's vote: {0}")]
    RevokeVotes(String),
    #[error("joining through node {node} at {addr}: {cause}")]
    Join { node: u64, addr: String, cause: Box<Self> },
    #[error("request timed out")]
    TimedOut,
    /// Another node or shard rejected a request, with this message.
    #[error("{0}")]
    Rejected(String),
    #[error("unexpected response")]
    UnexpectedResponse,
}
