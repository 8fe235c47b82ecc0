//! Link and Raft group statistics for /metrics and /readyz, collected without querying peers.

use jindou_core::model::id::{NodeId, RaftGroupId};

/// A node's cluster statistics, aggregated across its shards.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterStats {
    /// The peers that this node should have links to, by ascending ID.
    pub peers: Vec<PeerStats>,
    pub groups: GroupStats,
    /// How far this node's clock is ahead of the majority's.
    pub clock_skew_ms: i64,
}

/// Statistics for all shards' links to one peer. Traffic covers inbound and outbound links since it
/// became a peer. Sizes are in bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerStats {
    pub node: NodeId,
    /// The dial address, as `host:port`.
    pub address: String,
    /// Whether every shard is connected to the peer.
    pub is_up: bool,
    /// Whether any shard has connected to the peer since this node started.
    pub was_up: bool,
    /// Whether it is down, and its replicas have been rebuilt elsewhere.
    pub is_healed: bool,
    /// The longest current downtime of its links.
    pub down_ms: Option<u64>,
    /// The reason that links are down.
    pub error: Option<String>,
    /// The peer's reason for rejecting this node, if any.
    pub rejection: Option<String>,
    /// The latest round-trip time of the slowest shard; `None` while no link is up.
    pub rtt_us: Option<u64>,
    /// Bytes received.
    pub bytes_in: u64,
    /// Bytes sent.
    pub bytes_out: u64,
    /// Frames received.
    pub frames_in: u64,
    /// Frames queued for sending.
    pub frames_out: u64,
    /// Gauge: bytes queued for sending.
    pub queue_size: u64,
    /// Gauge: requests in flight.
    pub requests: u64,
    /// The number of times a shard's links failed.
    pub resets: u64,
    /// The peer's largest lag in entries, across groups led by this node. `None` if it replicates
    /// none of them.
    pub lag: Option<u64>,
}

impl PeerStats {
    /// A peer that has never been connected.
    pub fn new(node: NodeId, address: &str) -> Self {
        Self {
            node,
            address: address.to_owned(),
            is_up: false,
            was_up: false,
            is_healed: false,
            down_ms: None,
            error: None,
            rejection: None,
            rtt_us: None,
            bytes_in: 0,
            bytes_out: 0,
            frames_in: 0,
            frames_out: 0,
            queue_size: 0,
            requests: 0,
            resets: 0,
            lag: None,
        }
    }
}

/// Statistics of a node's Raft groups, including the metadata group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupStats {
    /// Local replicas.
    pub held: u64,
    /// Groups that this node leads and serves.
    pub leading: u64,
    /// Groups without a reachable leader that has a quorum and makes progress.
    pub leaderless: u64,
    /// Local replicas that started empty and may not vote yet.
    pub non_voting: u64,
    /// Local replicas that have stopped after an error.
    pub failed: u64,
    /// The target number of voters per group.
    pub target_voters: u64,
    /// This node's peer address; may be empty.
    pub address: String,
    /// Slots with a local replica.
    pub slots_held: u64,
    /// Slots that this node leads and serves.
    pub slots_leading: u64,
    /// Locally led slots with a membership change in progress.
    pub moving: u64,
    /// Nodes without which a locally led group loses quorum, ascending.
    pub quorum_critical: Vec<NodeId>,
    /// Nodes that are the only voter of a locally led group, ascending.
    pub sole_voters: Vec<NodeId>,
    /// Locally led groups with fewer live voters than the target, ascending.
    pub under_replicated: Vec<RaftGroupId>,
    /// The largest follower lag in entries, across locally led groups.
    pub lag_max: u64,
    /// The largest number of committed but unapplied entries in any local replica.
    pub apply_lag_max: u64,
    /// Leader changes observed since startup.
    pub leader_changes: u64,
    /// Elections started by local replicas after an election timeout, since startup.
    pub elections: u64,
}
