//! Control-plane messages between nodes: infrequent, small and JSON-encoded. Field and variant
//! names are a released format, in which `slot` is a Raft group ID.
//!
//! Unknown fields are ignored so that different releases interoperate. An unknown request gets
//! [`ControlResponse::Failed`].

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use super::recovery::forced::{
    NodeStep, RecoveryPlan, RecoveryRequest, RecoveryState, ReplicaSurvey, ShardStep, Survey,
};
use super::{bootstrap::negotiation::Introduction, log_line::LogLine, metadata::Member};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "ask", rename_all = "snake_case")]
pub enum ControlRequest {
    /// To an initial node, before links exist: exchange introductions.
    Introduce {
        /// The sender's introduction.
        own: Introduction,
    },
    /// To another member: announces the sender's current address.
    Here {
        /// Its address for peer links.
        addr: String,
    },
    /// Like [`Self::Here`], and requests the addresses of all members.
    Addresses { addr: String },
    /// To a group's leader: compare its replicas.
    Verify { slot: u16 },
    /// To a replica: stop applying entries until [`Self::Hash`] arrives.
    PauseApply { slot: u16 },
    /// To a paused replica: hash the state at this log index.
    Hash { slot: u16, index: u64 },
    /// To a local shard: revoke its replicas' right to vote until they are re-added.
    Distrust,
    /// To a local shard: set the timestamp range for message IDs.
    IdTimes {
        /// Timestamps up to this one are skipped, in Unix ms.
        after_ms: i64,
        /// In Unix ms.
        until_ms: i64,
    },
    /// To a local shard: the nodes' clocks were sampled.
    ClusterTime {
        /// The lower and upper median offset, and the latter plus its error, in ms; `None` on a
        /// single node.
        medians: Option<(i64, i64, i64)>,
    },
    /// To the first local shard: coordinate a forced recovery from permanent quorum loss.
    Recover(RecoveryRequest),
    /// To the first shard of a survivor, during a forced recovery.
    Recovery { step: NodeStep },
    /// To a local shard, during a forced recovery.
    RecoverShard {
        #[serde(default)]
        step: ShardStep,
    },
    /// To the metadata leader (any node forwards it): admit a node or update its addresses.
    #[serde(rename = "enter")]
    Join {
        /// The node's ID.
        node: u64,
        /// Its address for peer links.
        addr: String,
        /// The base URL of its HTTP API.
        api_url: String,
        /// A hash of the settings that all nodes must share.
        fingerprint: u64,
        /// Its data directory is empty.
        blank: bool,
        /// An empty node's disk ID, which proves its address.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        disk: Option<[u8; 32]>,
        /// The newest entry format that it can read.
        #[serde(default = "first_format")]
        format: u8,
        /// The number of entries in its data directory.
        #[serde(default)]
        entries: u64,
        /// How many times the request has been forwarded.
        #[serde(default)]
        hops: u8,
    },
    /// To a shard: report the status of its groups.
    Groups,
    /// To a group's leader: set its voters.
    SetVoters {
        slot: u16,
        /// The complete voter set.
        voters: Vec<u64>,
    },
    /// To a shard: close a replica that missed its removal.
    Close { slot: u16 },
    /// To a group's leader: transfer leadership to this voter.
    Transfer { slot: u16, to: u64 },
    /// To a local shard, during shutdown: transfer all leadership.
    HandOver,
    /// To the metadata leader: change a node's status, or remove its entry.
    Node {
        node: u64,
        change: NodeChange,
        /// How many times the request has been forwarded.
        #[serde(default)]
        hops: u8,
    },
    /// To a group's shard: list its log entries.
    Logs {
        /// The Raft group; 65535 is the metadata group.
        slot: u16,
        /// Only entries after this index.
        after: Option<u64>,
        /// Only entries before this index.
        before: Option<u64>,
        /// The maximum number of entries.
        limit: u64,
    },
    /// To the first shard: an opaque query from one node's API to another's.
    Report { asked: String },
}

/// An admin action on a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeChange {
    /// Move its replicas elsewhere and remove it.
    Leave,
    /// Cancel its removal.
    Stay,
    /// Move leadership off it, but keep its replicas.
    Drain,
    /// Undo a drain.
    Resume,
    /// It will return at this address, with an empty data directory or its own.
    Replace {
        /// `host:port`.
        addr: String,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "answer", rename_all = "snake_case")]
pub enum ControlResponse {
    Done,
    /// To [`ControlRequest::Addresses`].
    Addresses {
        nodes: Vec<(u64, String)>,
    },
    /// To [`ControlRequest::Verify`]: the hash of each node's replica, or why there is none.
    Verified {
        index: u64,
        hashes: Vec<(u64, Result<String, String>)>,
    },
    /// To [`ControlRequest::Verify`]: still in progress; repeat the request.
    Pending,
    /// To [`ControlRequest::PauseApply`]: the replica stops at this index.
    Paused {
        index: u64,
    },
    /// To [`ControlRequest::Hash`], in hexadecimal.
    Hash {
        hash: String,
    },
    /// To [`ControlRequest::Introduce`].
    Introduced {
        /// The responder's introduction.
        own: Introduction,
    },
    /// To [`ControlRequest::Recover`].
    Recovered(RecoveryPlan),
    /// To [`NodeStep::Survey`], [`NodeStep::Prepare`] and every [`ShardStep`].
    Surveyed(Survey),
    /// To [`NodeStep::Status`].
    RecoveryStatus {
        cluster_id: u64,
        /// The new cluster ID of a recovery whose outcome the node does not know yet.
        prepared: Option<u64>,
    },
    /// To [`ControlRequest::Join`]: the cluster's identity and members.
    #[serde(rename = "entered")]
    Joined {
        cluster_id: u64,
        secret: Vec<u8>,
        nodes: Vec<(u64, Member)>,
        /// In a restored cluster: message IDs must be later than this Unix time in ms.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        ids_after_ms: Option<i64>,
        /// See [`super::Host::pauses`].
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        paused: Vec<String>,
        /// The cluster's entry format. The node may lead a group, and must
        /// write to it, before it has a replica of the metadata.
        #[serde(default)]
        format: u8,
        /// The cluster's content epoch, for the same reason.
        #[serde(default)]
        content_epoch: u64,
    },
    /// To [`ControlRequest::Groups`].
    Groups {
        /// One item per group of the shard.
        groups: Vec<GroupReport>,
        /// The node's shard count.
        shard_count: u16,
        /// Seconds since the node started.
        #[serde(default)]
        uptime_s: u64,
        /// The node's version.
        #[serde(default)]
        version: String,
        /// The newest entry format for which it has prepared its data directory.
        #[serde(default = "first_format")]
        format: u8,
        /// Its zone, or an empty string.
        #[serde(default)]
        zone: String,
        /// Its wall-clock time in Unix ms; 0 if not reported.
        #[serde(default)]
        unix_ms: i64,
        /// From the first shard only.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        vitals: Option<Vitals>,
        /// The number of groups that the node can use, if it takes traffic.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        served: Option<u32>,
    },
    /// To [`ControlRequest::Logs`].
    Logs {
        /// The entries, ascending.
        lines: Vec<LogLine>,
        /// The replica's applied index.
        applied: u64,
        /// The last index of its log.
        last: u64,
    },
    /// To [`ControlRequest::Report`].
    Report {
        /// The opaque response.
        told: String,
    },
    /// The request failed. The reason includes a remedy if there is one.
    Failed {
        reason: String,
        /// A retry may succeed.
        retry: bool,
    },
}

/// What automatic healing and status reports need to know of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Vitals {
    /// The peers to which its links are up.
    pub linked: Vec<u64>,
    pub disk: DiskReport,
    /// The newest entry format that it can read.
    pub readable_format: u8,
    /// See [`super::Host::directory_format`].
    pub directory_format: u8,
    /// If it has `cluster.upgradeHold`: the entry format of the release before its own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub held_format: Option<u8>,
    /// Digests of [`super::Settings::cluster_wide`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub settings: Option<BTreeMap<String, u32>>,
    /// See [`super::Settings::volatile`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub volatile: Vec<String>,
    /// See [`super::Settings::replica_count`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replica_count: Option<usize>,
}

/// A node's disk space, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DiskReport {
    /// The size of its data directory.
    pub data_size: u64,
    /// The free space above its disk reserve.
    pub room: u64,
}

/// The entry format assumed for nodes that report none.
fn first_format() -> u8 {
    1
}

/// The status of one replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GroupReport {
    /// The Raft group; 65535 is the metadata group.
    pub slot: u16,
    /// The leader known to the replica.
    pub leader: Option<u64>,
    /// The replica is the leader and holds a lease.
    pub leads: bool,
    pub term: u64,
    /// The union of both sets during joint consensus.
    pub voters: Vec<u64>,
    /// The effective voter sets.
    pub voter_sets: Vec<Vec<u64>>,
    pub learners: Vec<u64>,
    /// Index of the last entry in its log.
    pub last: u64,
    /// Index of the last entry that is applied.
    pub applied: u64,
    /// The last entry known to be committed.
    pub committed: u64,
    /// A membership change is in progress.
    pub changing: bool,
    /// The replica started empty and may not vote until it is re-added.
    #[serde(rename = "muted")]
    pub non_voting: bool,
    /// Leadership should not be moved to its node.
    pub retiring: bool,
    /// It leads, but applies none of its pending entries.
    pub stalled: bool,
    /// Members that are seconds behind this leader.
    pub lagging: Vec<u64>,
    /// See [`super::Host::group_size`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub size: Option<u64>,
}

impl ControlResponse {
    /// A retryable failure.
    pub fn retryable(reason: impl ToString) -> Self {
        Self::Failed { reason: reason.to_string(), retry: true }
    }

    pub fn reject(reason: impl ToString) -> Self {
        Self::Failed { reason: reason.to_string(), retry: false }
    }
}

/// Encodes a message.
pub fn to_bytes<T: Serialize>(message: &T) -> bytes::Bytes {
    // Every message is representable as JSON.
    serde_json::to_vec(message).unwrap_or_default().into()
}

/// Decodes a peer's request.
pub fn read_request(bytes: &[u8]) -> serde_json::Result<ControlRequest> {
    serde_json::from_slice(bytes)
}

pub(crate) fn read_response(bytes: &[u8]) -> ControlResponse {
    serde_json::from_slice(bytes).unwrap_or_else(ControlResponse::retryable)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_round_trip_and_ignore_unknown_fields() {
        let request = ControlRequest::SetVoters { slot: 3, voters: vec![1, 2] };
        assert_eq!(read_request(&to_bytes(&request)).ok(), Some(request));
        let newer = br#"{"ask":"transfer","slot":1,"to":2,"gently":true}"#;
        assert_eq!(read_request(newer).ok(), Some(ControlRequest::Transfer { slot: 1, to: 2 }));
        assert!(read_request(b"{}").is_err());
        let released =
            br#"{"ask":"enter","node":2,"addr":"h:2","api_url":"","fingerprint":1,"blank":true}"#;
        assert!(matches!(
            read_request(released),
            Ok(ControlRequest::Join { node: 2, format: 1, .. })
        ));
        assert!(matches!(read_response(b"?"), ControlResponse::Failed { retry: true, .. }));
    }
}
