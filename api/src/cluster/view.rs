//! The cluster as a node sees it, and what may be changed about it: the words that the API and
//! the wiring share.

use jindou_core::id::{NodeId, SlotId, Slots};

/// The cluster as one node could find out just now. Nodes that did not answer in time are offline;
/// what they lead is as the others know it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterView {
    /// The node that looked.
    pub node: NodeId,
    /// Grows with every change of the cluster's document: the applied index of group 0.
    pub version: u64,
    /// How many slots callers see: several may be one here.
    pub slot_count: u16,
    /// Copies that each slot shall have once there are nodes enough: as configured, else 3, from
    /// five nodes on 5. A single node tells 3 too, as v2 does.
    pub replica_count: u16,
    /// The leader of group 0; `None`: not known.
    pub leader: Option<NodeId>,
    /// The term of group 0.
    pub term: u64,
    /// The members, one each, in any order. A removed node is not among them.
    pub nodes: Vec<NodeView>,
    /// The slots, one each, in any order.
    pub slots: Vec<SlotView>,
    /// The metadata group.
    pub metadata: SlotView,
    /// Nodes that have reached their disk reserve.
    pub disk_low: Vec<NodeId>,
    /// What must come back before writes are taken again, in a sentence; `None`: nothing.
    pub missing: Option<String>,
}

/// What became of the slots when the majority was given up ([`crate::Node::recover`]).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovery {
    /// Slots of which the node had a replica.
    pub kept: Vec<SlotId>,
    /// Those of them whose replica had lost its log before, and may lack much.
    pub doubtful: Vec<SlotId>,
    /// Slots that begin anew, with nothing.
    pub lost: Vec<SlotId>,
}

/// How far a node is in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeStatus {
    /// Known, and not yet a full member.
    Joining,
    /// A member.
    Joined,
    /// Told to go; it hands over what it holds.
    Leaving,
    /// A member that leads nothing until it is told otherwise.
    Drained,
}

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeView {
    /// Its number.
    pub id: NodeId,
    /// `host:port` at which the others reach it; empty: it can't be reached.
    pub addr: String,
    /// Base URL of its HTTP API; may be empty.
    pub api_url: String,
    /// Whether it answered.
    pub online: bool,
    /// How far it is in.
    pub status: NodeStatus,
    /// Unix seconds when it was first known; 0: not known.
    pub created_at: i64,
    /// Slots of which it is a voter, as callers count them.
    pub slot_count: u32,
    /// Slots that it leads, as callers count them.
    pub leader_count: u32,
    /// Seconds since its process started; `None`: it did not say.
    pub uptime_s: Option<u64>,
    /// The version that it runs; `None`: it did not say.
    pub app_version: Option<String>,
    /// Whether it may hold slots and vote; one that may not only holds connections.
    pub votes: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotView {
    pub slot: SlotId,
    /// Its leader; `None`: nobody is known to lead it.
    pub leader: Option<NodeId>,
    pub term: u64,
    /// The nodes with a vote, in the order of preference.
    pub voters: Vec<NodeId>,
    /// The nodes that are being brought up to date.
    pub learners: Vec<NodeId>,
    /// Nodes with a vote that have lost their copy: it is made anew.
    pub empty: Vec<NodeId>,
    /// The last index of the leader's log.
    pub last: u64,
    /// Whether its voters or its leader are being changed.
    pub changing: bool,
    /// Members that are seconds behind the leader.
    pub lagging: Vec<NodeId>,
    /// The leader applies none of its pending entries.
    pub is_stalled: bool,
}

/// What a replica takes itself for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaRole {
    Leader,
    /// It follows, with a vote.
    Follower,
    /// It follows, without a vote.
    Learner,
    /// It stands for election.
    Candidate,
}

/// One node's replica of a slot, as that node tells it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaView {
    pub node: NodeId,
    /// Whom it takes for the leader.
    pub leader: Option<NodeId>,
    pub term: u64,
    /// The last index of its log.
    pub last: u64,
    /// Up to which index it has applied.
    pub applied: u64,
    /// Up to which index it knows to be committed.
    pub committed: u64,
    /// What it takes itself for.
    pub role: ReplicaRole,
    /// Whether it works; false: it has stopped after an error.
    pub running: bool,
}

/// A change of the cluster. Answered when it is committed (or, for an election, asked for); what
/// follows from it, such as moving data, may take long.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClusterChange {
    /// A node takes another one's place in a slot. Where both are voters and `from` leads, `to`
    /// takes the lead only.
    Migrate {
        slot: SlotId,
        /// The node that gives.
        from: NodeId,
        /// The node that takes.
        to: NodeId,
    },
    /// This node stops waiting for its peers to confirm its copied data directory.
    ConfirmDirectory,
    /// A slot chooses its leader anew.
    Elect { slot: SlotId },
    /// A node hands over what it holds, then it is no member any more.
    Remove { node: NodeId },
    /// A node that is leaving stays.
    Keep { node: NodeId },
    /// A node leads nothing from now on, and keeps its copies.
    Drain { node: NodeId },
    /// A node leads its share again.
    Resume { node: NodeId },
    /// A node is from now on found at another address: it moved, or an empty machine takes the
    /// place of a dead one.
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

    pub fn slot(&self, id: SlotId) -> Option<&SlotView> {
        self.slots.iter().find(|slot| slot.slot == id)
    }

    /// The numbers by which callers know the slots.
    pub fn numbering(&self) -> Slots {
        let count = u16::try_from(self.slots.len()).unwrap_or(u16::MAX);
        Slots { count, number_count: self.slot_count }
    }

    /// The slots as callers count them.
    pub fn numbered(&self) -> impl Iterator<Item = (u16, &SlotView)> {
        let numbering = self.numbering();
        let known = move |number| Some((number, self.slot(numbering.numbered(number)?)?));
        (0..self.slot_count).filter_map(known)
    }

    /// Whether a voter counts as a replica: it is online, has its data and keeps up.
    pub fn is_in_sync(&self, slot: &SlotView, voter: NodeId) -> bool {
        self.is_online(voter) && !slot.empty.contains(&voter) && !slot.lagging.contains(&voter)
    }

    /// Whether a slot has fewer in-sync replicas than the cluster's nodes should give it.
    pub fn is_degraded(&self, slot: &SlotView) -> bool {
        let holders =
            self.nodes.iter().filter(|node| node.votes && node.status != NodeStatus::Leaving);
        let in_sync = slot.voters.iter().filter(|voter| self.is_in_sync(slot, **voter));
        in_sync.count() < holders.count().min(self.replica_count.into())
    }

    /// Whether a node is a member that answered.
    pub fn is_online(&self, id: NodeId) -> bool {
        self.member(id).is_some_and(|node| node.online)
    }
}
