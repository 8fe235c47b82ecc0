//! Types shared by the API and the node wiring: a node's view of the cluster, and cluster changes.

use jindou_core::model::id::{NodeId, RaftGroupId, SlotLayout};

use super::resilience::Resilience;

/// One node's current view of the cluster. Nodes that time out are marked offline, and the Raft
/// groups they lead are described by the other nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterView {
    /// The node that built this view.
    pub node: NodeId,
    /// The applied index of the metadata group, which grows with every metadata change.
    pub version: u64,
    /// The number of slots. Several may share a Raft group.
    pub slot_count: u16,
    /// The target replication factor, given enough nodes: as configured, otherwise 3, or 5 with
    /// five or more nodes. A single node also reports 3, as in v2.
    pub replica_count: u16,
    /// The leader of the metadata group, if known.
    pub leader: Option<NodeId>,
    /// The term of the metadata group.
    pub term: u64,
    /// The members, in any order, excluding removed nodes.
    pub nodes: Vec<NodeView>,
    /// The Raft groups, in any order.
    pub raft_groups: Vec<RaftGroupView>,
    /// The metadata group.
    pub metadata: RaftGroupView,
    /// Nodes that have reached their disk reserve.
    pub disk_low: Vec<NodeId>,
    /// If writes are blocked, describes what must recover before they resume.
    pub missing: Option<String>,
    pub resilience: Resilience,
}

/// An operator's request for a forced recovery from quorum loss ([`crate::Node::recover`]).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoveryOptions {
    /// Only return the plan.
    pub dry_run: bool,
    /// Execute only the plan with this ID.
    pub plan: Option<String>,
    /// Execute that plan even if a Raft group is incomplete or lost.
    pub accept_data_loss: bool,
}

/// The plan of a forced recovery.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovery {
    /// Changes with any other field.
    pub id: String,
    /// The nodes that form the new cluster.
    pub survivors: Vec<NodeId>,
    /// The members that are given up.
    pub lost_nodes: Vec<NodeId>,
    /// Each Raft group without a quorum, and the node on which it continues.
    pub sources: Vec<(RaftGroupId, NodeId)>,
    /// Raft groups that are intact or have a surviving replica.
    pub retained: Vec<RaftGroupId>,
    /// Retained groups that have only outdated replicas, which may lack much data.
    pub incomplete: Vec<RaftGroupId>,
    /// Raft groups that restart empty.
    pub lost: Vec<RaftGroupId>,
}

/// A node's membership state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeStatus {
    /// Registered, but not yet a full member.
    Joining,
    /// A member.
    Joined,
    /// Being removed; its replicas are moving to other nodes.
    Leaving,
    /// A member that leads no Raft group until it is resumed.
    Drained,
}

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeView {
    pub id: NodeId,
    /// The peer address as `host:port`; empty if it has none.
    pub addr: String,
    /// Base URL of its HTTP API; may be empty.
    pub api_url: String,
    /// Whether the node responded.
    pub online: bool,
    pub status: NodeStatus,
    /// The registration time in Unix seconds, or 0 if unknown.
    pub created_at: i64,
    /// The number of slots for which it is a voter.
    pub slot_count: u32,
    /// The number of slots that it leads.
    pub leader_count: u32,
    /// The process uptime, if reported.
    pub uptime_s: Option<u64>,
    /// The software version, if reported.
    pub app_version: Option<String>,
    /// Whether it may hold replicas and vote. Otherwise it only serves connections.
    pub can_vote: bool,
    /// The replicas that each Raft group has once this node is removed.
    pub replicas_after_removal: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftGroupView {
    pub id: RaftGroupId,
    /// The leader, if known.
    pub leader: Option<NodeId>,
    pub term: u64,
    /// Voters in order of preference. Without a leader, as known to the most complete replica;
    /// empty if none responded.
    pub voters: Vec<NodeId>,
    /// Non-voting replicas that are catching up.
    pub learners: Vec<NodeId>,
    /// Voters that lost their data and are being rebuilt.
    pub empty: Vec<NodeId>,
    /// The last index of the leader's log.
    pub last: u64,
    /// Whether a membership or leader change is in progress.
    pub changing: bool,
    /// Members that are seconds behind the leader.
    pub lagging: Vec<NodeId>,
    /// The leader applies none of its pending entries.
    pub is_stalled: bool,
}

/// A replica's self-reported Raft role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaRole {
    Leader,
    /// A voting follower.
    Follower,
    /// A non-voting follower.
    Learner,
    Candidate,
}

impl ReplicaRole {
    /// The role as v2 reports it.
    pub(crate) fn code_and_name(self) -> (u8, &'static str) {
        match self {
            Self::Follower => (1, "follower"),
            Self::Candidate => (2, "candidate"),
            Self::Leader => (3, "leader"),
            Self::Learner => (4, "learner"),
        }
    }
}

/// One replica of a Raft group, as reported by its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaView {
    pub node: NodeId,
    /// The leader according to this replica.
    pub leader: Option<NodeId>,
    pub term: u64,
    /// The last index of its log.
    pub last: u64,
    /// The applied index.
    pub applied: u64,
    /// The commit index.
    pub committed: u64,
    pub role: ReplicaRole,
    /// False if the replica has stopped after an error.
    pub running: bool,
}

/// A cluster change. It is acknowledged once committed (or, for an election, requested). The
/// resulting work, such as moving data, may take much longer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClusterChange {
    /// Moves a replica between nodes. If both are voters and `from` leads, only transfers
    /// leadership.
    Migrate {
        raft_group: RaftGroupId,
        /// The source node.
        from: NodeId,
        /// The target node.
        to: NodeId,
    },
    /// This node stops waiting for its peers to confirm its copied data directory.
    ConfirmDirectory,
    /// Elects a new leader for a Raft group.
    Elect { raft_group: RaftGroupId },
    /// Lets a new node join, although it has neither `cluster.secret` nor a certificate.
    Add {
        node: NodeId,
        /// `host:port`.
        addr: String,
    },
    /// Moves a node's replicas away, then removes it from the cluster.
    Remove { node: NodeId },
    /// Cancels a node's removal.
    Keep { node: NodeId },
    /// Transfers all leadership away from a node, which keeps its replicas.
    Drain { node: NodeId },
    /// Lets a drained node lead again.
    Resume { node: NodeId },
    /// Changes a node's address, because it moved or an empty machine replaces it.
    Replace {
        node: NodeId,
        /// `host:port`.
        addr: String,
    },
}

impl ClusterView {
    pub fn member(&self, id: NodeId) -> Option<&NodeView> {
        self.nodes.iter().find(|node| node.id == id)
    }

    pub fn raft_group(&self, id: RaftGroupId) -> Option<&RaftGroupView> {
        self.raft_groups.iter().find(|raft_group| raft_group.id == id)
    }

    /// The mapping of slots to Raft groups.
    pub fn layout(&self) -> SlotLayout {
        let group_count = u16::try_from(self.raft_groups.len()).unwrap_or(u16::MAX);
        SlotLayout { group_count, slot_count: self.slot_count }
    }

    /// Each slot number with its Raft group.
    pub fn by_slot(&self) -> impl Iterator<Item = (u16, &RaftGroupView)> {
        let layout = self.layout();
        let known = move |number| Some((number, self.raft_group(layout.group_of_slot(number)?)?));
        (0..self.slot_count).filter_map(known)
    }

    /// Whether a voter counts as a replica: it is online, has its data and keeps up.
    pub fn is_in_sync(&self, raft_group: &RaftGroupView, voter: NodeId) -> bool {
        self.is_online(voter)
            && !raft_group.empty.contains(&voter)
            && !raft_group.lagging.contains(&voter)
    }

    /// Whether a Raft group has fewer in-sync replicas than the cluster's size calls for.
    pub fn is_degraded(&self, raft_group: &RaftGroupView) -> bool {
        let holders =
            self.nodes.iter().filter(|node| node.can_vote && node.status != NodeStatus::Leaving);
        let in_sync = raft_group.voters.iter().filter(|voter| self.is_in_sync(raft_group, **voter));
        in_sync.count() < holders.count().min(self.replica_count.into())
    }

    /// Whether a node is a member and responded.
    pub fn is_online(&self, id: NodeId) -> bool {
        self.member(id).is_some_and(|node| node.online)
    }
}

/// The state of a Raft group's replicas at one log index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verification {
    pub index: u64,
    /// The hash of each replica, or why there is none.
    pub hashes: Vec<(NodeId, Result<String, String>)>,
}

/// Selects entries from one replica's Raft log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogQuery {
    pub node: NodeId,
    /// `None` selects the metadata group.
    pub raft_group: Option<RaftGroupId>,
    /// Selects the entries immediately after this index.
    pub after: Option<u64>,
    /// Selects the entries immediately before this index.
    pub before: Option<u64>,
    /// The maximum number of entries.
    pub limit: u64,
}

/// A page of a log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogPage {
    /// Entries, in any order.
    pub entries: Vec<LogEntryView>,
    /// The applied index.
    pub applied: u64,
    /// The last log index.
    pub last: u64,
}

/// A log entry's metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogEntryView {
    pub index: u64,
    pub term: u64,
    /// `blank`, `entry` or `members`.
    pub kind: String,
    /// The number of commands.
    pub commands: u64,
    /// The size in bytes.
    pub size: u64,
    /// The proposal time in Unix ms, or 0 if unknown.
    pub time_ms: i64,
}
