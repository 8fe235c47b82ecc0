//! Messages between shards, within a node or over a link ([`crate::peer::link`] has the encoding).
//!
//! Three kinds are retransmitted after a loss:
//!
//! - A **send** is retained by the session's shard until [`Envelope::Sent`], and resent in order.
//! - A **request** (API, login or remote lookup) is retained by the requester until
//!   [`Envelope::Response`].
//! - A **delivery batch** (delivery, push, kick) is retained until [`Envelope::Delivered`], and
//!   resent in order.
//!
//! All other state is resent when a link comes up or a leader changes.

mod delivery;
mod recipients;
mod request;
mod room;
mod send;

use std::{net::IpAddr, sync::Arc};

use rkyv::{Archive, Deserialize, Serialize};

use crate::{
    entry::{AsStr, OutboxChange, Shared},
    model::{
        id::{ConnId, Name, NodeId, RaftGroupId, SessionAddr, ShardAddr},
        message::SharedMessage,
    },
};

pub(crate) use self::recipients::DeliveryPlan;
pub use self::{
    delivery::{BatchContent, Conns, Except, Multicast, Receipt},
    recipients::{MemberDelta, Part, Parts, SetVersion, Uids},
    request::{JwtLogin, Login, RemoteLookup, ShardRequest, ShardResponse, TimedRequest},
    room::{EventPosition, JoinBatch, JoinVerdict, Joiner, RoomBatch, RoomEvent, RoomWatch},
    send::{DedupeHeadroom, Epoch, Origin, Rewrite, SendOutcome, SendTask},
};

/// A session, as announced by its shard to the user's presence owner.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct AnnouncedSession {
    #[rkyv(with = AsStr)]
    pub uid: Name,
    pub conn: ConnId,
    pub device_flag: u8,
    /// The device level.
    pub level: u8,
    #[rkyv(with = AsStr)]
    pub device_id: Name,
    /// Time since it connected. Of two conflicting sessions, the newer one survives.
    pub age_ms: i64,
}

/// SENDs that a shard has charged to the rate limits ([`Envelope::RateUsage`]).
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct RateUsage {
    #[rkyv(with = AsStr)]
    pub uid: Name,
    pub address: IpAddr,
    pub count: u32,
}

/// A message between shards.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Envelope {
    /// To the leader of the channel's Raft group.
    Send {
        #[rkyv(with = Shared)]
        task: Arc<SendTask>,
        epoch: Epoch,
        /// The number of the previous send in this epoch, or its own number if it is the first.
        after: u64,
    },
    /// The result of a send, to the originating shard.
    Sent {
        raft_group: RaftGroupId,
        /// [`SendTask::number`].
        number: u64,
        /// The epoch in which it was sent.
        epoch: Epoch,
        outcome: SendOutcome,
    },
    /// To a Raft group's leader or a specific shard.
    Request {
        from: ShardAddr,
        /// Identifies the request on the requesting shard. Starts at an arbitrary value.
        id: u64,
        #[rkyv(with = Shared)]
        request: Arc<ShardRequest>,
    },
    /// To the requesting shard.
    Response {
        /// The request's ID.
        id: u64,
        response: Box<ShardResponse>,
    },
    /// To the presence owner: the session has closed.
    SessionClosed {
        session: SessionAddr,
        #[rkyv(with = AsStr)]
        uid: Name,
    },
    /// Must be processed in order.
    DeliveryBatch {
        /// `None` if no acknowledgement is needed.
        receipt: Option<Receipt>,
        content: BatchContent,
    },
    /// To the sender of delivery batches: these have reached their sessions. The acknowledgement is
    /// selective, because a pending batch may depend on the acknowledgement of a later push.
    Delivered {
        /// The receiving shard.
        by: ShardAddr,
        /// The cumulative acknowledgement.
        number: u64,
        /// Later batches that are also complete.
        later: Vec<u64>,
    },
    /// To the sender of a delivery batch: the receiver is not the presence owner for these Raft
    /// groups. Later batches of the same epoch are rejected too.
    NotOwner {
        /// The rejecting shard.
        by: ShardAddr,
        /// The epoch in which the batch was sent.
        epoch: Epoch,
        /// The batch number.
        number: u64,
        /// May include the Raft group of a base channel.
        raft_groups: Vec<RaftGroupId>,
    },
    /// To the target Raft group: apply an outbox row.
    Outbox {
        source: RaftGroupId,
        target: RaftGroupId,
        /// The row's index.
        index: u64,
        changes: Vec<OutboxChange>,
    },
    /// To the source Raft group: the target has committed all rows up to `index`.
    OutboxAck { source: RaftGroupId, target: RaftGroupId, index: u64 },
    /// The sender's view of a Raft group's leader. Higher terms win.
    Leader {
        raft_group: RaftGroupId,
        /// `None` if unknown.
        leader: Option<NodeId>,
        term: u64,
    },
    /// Earlier envelopes from this shard may have been lost, so retry pending requests and sends.
    Resumed { from: ShardAddr },
    /// To a Raft group's leader: a shard's sessions in that group, in one or more chunks. Together
    /// they replace the presence owner's records for that shard.
    Announce {
        /// The shard that has the sessions.
        from: ShardAddr,
        /// The Raft group of their uids.
        raft_group: RaftGroupId,
        /// The term of the addressed leader.
        term: u64,
        first: bool,
        last: bool,
        sessions: Vec<AnnouncedSession>,
    },
    /// From a presence owner to all reachable nodes: unreachable sessions missed pushes. Any node
    /// that reaches their node notifies it (G8), even after the owner fails.
    Missed {
        /// The shard that has the sessions.
        at: ShardAddr,
        /// The incarnation of that node.
        incarnation: u64,
        conns: Vec<ConnId>,
        /// Also covers the sessions of all users in these Raft groups.
        raft_groups: Vec<RaftGroupId>,
    },
    /// Never sent, and ignored. 0.5.0 still sends it for a Raft group that has no delivery flag yet,
    /// so it must decode. Later variants need it to keep their discriminants.
    Undelivered {
        raft_group: RaftGroupId,
        index: u64,
        age_ms: i64,
        #[rkyv(with = Shared)]
        message: SharedMessage,
        recipients: Option<Vec<Part>>,
    },
    /// To the other shards of this node, if per-user or per-address rate limits are enabled.
    RateUsage(Vec<RateUsage>),
    /// Like [`Self::Send`], for a message rewritten by a hook.
    SendRewritten {
        #[rkyv(with = Shared)]
        task: Arc<SendTask>,
        rewrite: Box<Rewrite>,
    },
    /// To the sender of delivery batches: those up to `number` have been received and no longer
    /// occupy its window.
    Credit { by: ShardAddr, number: u64 },
    /// Never sent, and ignored, like [`Self::Undelivered`].
    UndeliveredOmitted { raft_group: RaftGroupId, first: u64, last: u64 },
    /// To the sender of a delivery batch: it is waiting for an unreachable node and should not hold
    /// its channel's window.
    Stalled { by: ShardAddr, number: u64 },
    /// To a room's leader, from a shard with viewers.
    RoomWatch(Box<RoomWatch>),
    /// To the origin of a multicast, by way of its relay: this node may have sessions too.
    NodeOmitted { origin: ShardAddr, node: NodeId },
    /// Requests a [`Self::Clearance`] now and after every change, until a link fails.
    WatchClearance { from: ShardAddr, id: u64 },
    /// The nodes on which the sender knows of no open session that has missed a push.
    Clearance { by: ShardAddr, id: u64, nodes: Vec<NodeId> },
    /// To a Raft group's leader, repeatedly: a follower's deduplication windows are large.
    DedupeShortage { raft_group: RaftGroupId, headroom: DedupeHeadroom },
}
