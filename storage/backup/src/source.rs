//! The interfaces to the cluster that is backed up and to the one that is restored.
//!
//! Groups are numbered from 0 without gaps, and include the metadata group.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{Entry, Time};

/// The identity and shape of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterInfo {
    pub cluster_id: String,
    pub content_epoch: u64,
    /// The number of groups, including the metadata group.
    pub raft_groups: u16,
    pub slots: u32,
    /// The encoding of keys and values. Each version includes the earlier ones.
    pub record_version: u32,
    pub server_version: String,
    /// The members. Release 0.3.0 did not record them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub node_ids: Vec<u64>,
}

impl ClusterInfo {
    /// Whether the same row has the same group and encoding in both.
    pub(crate) fn has_layout_of(&self, other: &Self) -> bool {
        (self.raft_groups, self.slots, self.record_version)
            == (other.raft_groups, other.slots, other.record_version)
    }

    /// Whether the same index denotes the same entry in both.
    pub(crate) fn has_history_of(&self, other: &Self) -> bool {
        self.cluster_id == other.cluster_id
            && self.content_epoch == other.content_epoch
            && (self.raft_groups, self.slots) == (other.raft_groups, other.slots)
    }
}

/// A failed request to the cluster.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SourceError {
    /// No replica has the requested entries.
    #[error("the cluster discarded changes before they were read; raise backup.feedSizeMax")]
    Gap,
    /// The request is retried with backoff.
    #[error("cluster unavailable: {0}")]
    Unavailable(String),
    /// The request is not retried.
    #[error("the cluster rejected the request: {0}")]
    Rejected(String),
}

/// A running cluster. Implementations try each replica at most once per call.
pub trait Source: Sync {
    /// The current identity.
    fn cluster(&self) -> Result<ClusterInfo, SourceError>;

    /// Makes all reachable replicas record their change feed for at least another 30 s.
    fn renew_lease(&self) -> Result<(), SourceError>;

    /// By group, an index at or above every entry that a leader applied before this call.
    fn positions(&self) -> Result<Vec<u64>, SourceError>;

    /// Pins the state of one replica until the result is dropped.
    fn snapshot(&self, group: u16) -> Result<Box<dyn Snapshot + '_>, SourceError>;

    /// Encoded entries with consecutive indexes from `after + 1`; empty if there are none yet.
    fn feed(&self, group: u16, after: u64) -> Result<Bytes, SourceError>;

    /// The time of the nodes' clocks. It does not follow a jump of one of them.
    fn time(&self) -> Time;

    /// The same, in Unix ms.
    fn now_ms(&self) -> u64 {
        self.time().ms
    }
}

/// The records of one group at one index.
pub trait Snapshot {
    /// The last applied entry.
    fn index(&self) -> u64;

    /// Encoded records in strictly ascending key order; empty at the end. Not called again after
    /// an error.
    fn next_page(&mut self) -> Result<Bytes, SourceError>;
}

/// A failed write to a [`Sink`].
pub type SinkError = Box<dyn std::error::Error + Send + Sync>;

/// The receiver of a restore. Its contents are valid only if the restore succeeds.
pub trait Sink {
    /// Receives all snapshots, ordered by group and key, before any entry.
    fn snapshot_record(&mut self, group: u16, key: &[u8], value: &[u8]) -> Result<(), SinkError>;

    /// Receives each group's entries in order. Groups are interleaved arbitrarily.
    fn entry(&mut self, group: u16, entry: &Entry<'_>) -> Result<(), SinkError>;
}
