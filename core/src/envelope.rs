//! What one shard tells another, on the same node or across a link ([`crate::link`] has the bytes).
//!
//! Three ways of telling, each with its own remedy against loss:
//!
//! - A **send** is kept by the session's shard until [`Envelope::Sent`] and sent again, in order.
//! - A **request** (of the API, a log-in, a question) is kept by whoever made it until [`Envelope::Response`].
//! - A **parcel** (delivery, push, kick) is kept until [`Envelope::Delivered`], in order.
//!
//! Everything else heals by itself: it is told again when a link comes up or a leader changes.

mod parcel;
mod recipients;
mod request;
mod send;

use std::{net::IpAddr, sync::Arc};

use rkyv::{Archive, Deserialize, Serialize};

use crate::{
    entry::{AsText, ConversationChange, Shared},
    id::{ConnId, Name, NodeId, SessionAddr, ShardAddr, SlotId},
    message::SharedMessage,
};

pub(crate) use self::recipients::Plan;
pub use self::{
    parcel::{Conns, Content, Except, Receipt},
    recipients::{MemberDelta, Part, Parts, SetVersion, Uids},
    request::{JwtLogin, Login, Question, ShardRequest, ShardResponse},
    send::{Changed, Epoch, Origin, SendOutcome, SendTask},
};

/// A session as its own shard announces it to its user's home.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Announced {
    #[rkyv(with = AsText)]
    pub uid: Name,
    pub conn: ConnId,
    pub device_flag: u8,
    /// The level of the device.
    pub level: u8,
    #[rkyv(with = AsText)]
    pub device_id: Name,
    /// How long ago it connected, in ms: of two that exclude each other the younger stays.
    pub age_ms: i64,
}

/// SENDs that a shard has let through ([`Envelope::Spent`]).
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Spent {
    #[rkyv(with = AsText)]
    pub uid: Name,
    pub address: IpAddr,
    pub count: u32,
}

/// Between shards.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Envelope {
    /// To the slot of the message's channel.
    Send {
        #[rkyv(with = Shared)]
        task: Arc<SendTask>,
        /// Which time it is sent.
        epoch: Epoch,
        /// The number of the send before it in this epoch; its own: it is the first.
        after: u64,
    },
    /// Back to the shard that keeps the send.
    Sent {
        slot: SlotId,
        /// The send.
        number: u64,
        /// Which time it was sent.
        epoch: Epoch,
        /// What became of it.
        outcome: SendOutcome,
    },
    /// To a slot's leader, or a certain shard.
    Request {
        /// Who asks.
        from: ShardAddr,
        /// Names the request there. Begins anywhere.
        id: u64,
        #[rkyv(with = Shared)]
        request: Arc<ShardRequest>,
    },
    /// Back.
    Response {
        /// Names the request.
        id: u64,
        response: Box<ShardResponse>,
    },
    /// To the uid's home: the session is over.
    Left {
        session: SessionAddr,
        #[rkyv(with = AsText)]
        uid: Name,
    },
    /// To be taken in order.
    Parcel {
        /// `None`: nobody wants to hear what became of it.
        receipt: Option<Receipt>,
        content: Content,
    },
    /// Back to whoever keeps the parcels: these have reached their sessions. Not only the first
    /// ones: what waits may wait for word of a push that came after it.
    Delivered {
        /// Who took them.
        by: ShardAddr,
        /// Everything up to this one.
        number: u64,
        /// Others that came later.
        later: Vec<u64>,
    },
    /// Back to whoever keeps the parcel: its uids of these slots have their home elsewhere. Later
    /// ones of the same epoch come back too.
    NotHome {
        /// Whose home it is not.
        by: ShardAddr,
        /// Which time it was sent.
        epoch: Epoch,
        /// The parcel.
        number: u64,
        /// The slots; those of a base channel too.
        slots: Vec<SlotId>,
    },
    /// To the target slot: take over an outbox row.
    Outbox {
        source: SlotId,
        target: SlotId,
        /// The row.
        index: u64,
        /// What to do.
        changes: Vec<ConversationChange>,
    },
    /// Back to the source slot: the target has committed everything up to `index`.
    OutboxTaken {
        source: SlotId,
        target: SlotId,
        /// The row.
        index: u64,
    },
    /// Who leads a slot, as the sender has it. Higher terms win.
    Leader {
        slot: SlotId,
        /// The leader's node; `None`: nobody is known.
        leader: Option<NodeId>,
        term: u64,
    },
    /// What this shard sent here before may be lost: ask again, send again.
    Resumed {
        /// Who says so.
        from: ShardAddr,
    },
    /// To a slot's leader: the sessions that a shard has of it, in one or more pieces. Together
    /// they replace what the home knew of that shard.
    Announce {
        /// Whose sessions.
        from: ShardAddr,
        /// The slot of their uids.
        slot: SlotId,
        /// The term of the leader to whom it is told.
        term: u64,
        first: bool,
        last: bool,
        sessions: Vec<Announced>,
    },
    /// To the nodes that a home reaches: pushes went by at sessions that it does not reach. Whoever
    /// reaches them tells their node (G8), also when the home is gone. Not for a node of the first
    /// release ([`crate::link::reads`]).
    Missed {
        /// Whose sessions.
        at: ShardAddr,
        /// The incarnation of that node.
        incarnation: u64,
        conns: Vec<ConnId>,
        /// Of the users of these slots.
        slots: Vec<SlotId>,
    },
    /// To a node that runs anew and may lead the slot: a message of before of which its leader has not said
    /// that it is delivered (G8). Only for nodes that read it.
    Undelivered {
        slot: SlotId,
        /// Of its entry.
        index: u64,
        /// How long ago it was stored.
        age_ms: i64,
        #[rkyv(with = Shared)]
        message: SharedMessage,
        /// `None`: the members that its channel has.
        recipients: Option<Vec<Part>>,
    },
    /// To the other shards of the same node, if sends of users or addresses are bounded.
    Spent(Vec<Spent>),
    /// As [`Self::Send`], of a message that a hook has changed. Only for nodes that read it.
    SendChanged {
        #[rkyv(with = Shared)]
        task: Arc<SendTask>,
        changed: Box<Changed>,
    },
    /// Back to the sender of parcels: those up to `number` have been received and no longer occupy its window.
    Credit { by: ShardAddr, number: u64 },
    /// In place of [`Self::Undelivered`] for the entries `first..=last`, whose messages were too large to send.
    UndeliveredOmitted { slot: SlotId, first: u64, last: u64 },
    /// Back to the sender of a parcel: it waits for an unreachable node, and should not hold its channel's window.
    Stalled { by: ShardAddr, number: u64 },
}
