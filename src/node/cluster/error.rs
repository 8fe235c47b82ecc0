//! Errors of cluster administration.

use jindou_cluster::control::{ControlError, HostError};
use jindou_core::request::Failure;

/// A failed cluster request of the HTTP API.
#[derive(Debug, thiserror::Error)]
pub(in crate::node) enum AdminError {
    #[error(transparent)]
    Control(#[from] ControlError),
    #[error(transparent)]
    Host(#[from] HostError),
    #[error(transparent)]
    Metadata(#[from] Failure),
    #[error("this node belongs to no cluster yet")]
    NoCluster,
    #[error("the slot has no leader")]
    NoLeader,
    #[error("no other node can lead the slot")]
    NoSuccessor,
    #[error("shard {0} of this node is not responding")]
    ShardUnresponsive(u16),
    #[error("failed to store the login key")]
    LoginKeyNotStored,
    #[error("failed to store the manager token")]
    TokenNotStored,
    /// A node or shard rejected the request, with this message.
    #[error("{0}")]
    Rejected(String),
    #[error("unexpected response from {0}")]
    UnexpectedResponse(&'static str),
}

/// The API returns the message to the operator.
impl From<AdminError> for String {
    fn from(error: AdminError) -> Self {
        error.to_string()
    }
}
