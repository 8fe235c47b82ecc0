//! The health and recent warnings that a node reports.

use jindou_core::model::id::RaftGroupId;
use serde::{Deserialize, Serialize};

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
    /// This node is starting, or other nodes can serve more.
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
    /// `None` if this node should receive traffic.
    pub error: Option<HealthError>,
    /// The condition that a starting node waits for. /health appends it to the error.
    pub waiting: Option<String>,
    /// The Raft groups that this node cannot use. It may be healthy nevertheless.
    pub unavailable: Vec<RaftGroupId>,
    /// Details for /readyz. They do not affect its status.
    pub checks: Vec<Check>,
}
