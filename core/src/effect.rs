//! The seam between the rules and the world: events in, effects out.
//!
//! `Shard::step(now, inbox, outbox)` reads events and writes effects and does nothing else. The
//! driver (for real: `jindou-net` and `src/`; in tests: a simulator) gathers the one and performs
//! the other, in order.

use std::{
    net::{IpAddr, SocketAddr},
    ops::Range,
    sync::Arc,
};

use bytes::Bytes;

use crate::{
    disk_space::DiskStatus,
    envelope::Envelope,
    hook::{Candidate, Verdict},
    id::{ConnId, LogId, Name, NodeId, ShardId, SlotId},
    notice::Dispatch,
    request::{Reply, Request, RequestToken, Target},
    row::{Persist, Read, Rows, SlotRows},
    token::{TokenCheck, TokenFault, TokenGrant},
    trace::Step,
};

/// More terms than elections can have taken since a disk was copied or a leader replaced. Who refuses the leaders of
/// before skips a multiple of them, in which nobody leads.
pub const TERMS_SKIPPED: u64 = 1 << 20;

/// The time of a step, passed in.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// Unix time in milliseconds. May jump.
    pub unix_ms: i64,
    /// Milliseconds of a clock that never goes back, from any origin. For deadlines.
    pub mono_ms: u64,
    /// The same clock in microseconds, to measure with.
    pub mono_us: u64,
}

impl Now {
    /// [`Now::mono_ms`], signed: for what must be told apart by time. Wall clocks jump, and differ
    /// between nodes.
    pub(crate) fn clock_ms(self) -> i64 {
        i64::try_from(self.mono_ms).unwrap_or(i64::MAX)
    }
}

/// Which listener accepted a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    /// Frames straight on TCP.
    Tcp,
    /// WebSocket.
    Ws,
}

/// Names a read of the state store that is under way.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ReadId(pub u64);

/// What a committed entry holds.
#[derive(Clone, Debug)]
pub enum Committed {
    /// Nothing (a leader's first entry).
    Blank,
    /// An archived [`crate::entry::Entry`].
    Entry(Bytes),
    /// A change of the group's members, opaque to the core.
    Membership(Bytes),
}

/// Another node, as seen by one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerState {
    /// What is sent from now on arrives in order, until it is down.
    Up {
        /// Drawn by the node at its start: with another one, all its sessions are new.
        incarnation: u64,
        shard_count: u16,
    },
    /// What was sent since it came up may be lost, whole or in part, but nothing after a loss
    /// arrives.
    Down,
    /// It has been down for so long that it counts as dead: its sessions are gone.
    Dead,
    /// It belongs to the cluster no more. Told after [`Self::Down`] if it was up.
    Removed,
}

/// The target on another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Place {
    /// The shard that holds this slot there.
    Slot(SlotId),
    /// This shard.
    Shard(ShardId),
}

/// What happened, as the driver tells it.
#[derive(Debug)]
pub enum Event {
    /// A socket was accepted. The driver chose the id.
    Opened {
        conn: ConnId,
        /// The listener.
        port: Port,
        /// The other end.
        peer: SocketAddr,
    },
    /// Bytes came; they stand in [`Inbox::bytes`].
    Bytes {
        conn: ConnId,
        /// Where in the inbox.
        range: Range<usize>,
    },
    /// The socket is gone (closed by the peer, failed, or its output was over the bound). Nothing
    /// follows for this connection.
    Closed { conn: ConnId },
    /// From another shard of this node.
    Envelope(Envelope),
    /// From this shard's API.
    Request {
        /// Names the caller.
        token: RequestToken,
        to: Target,
        request: Request,
    },
    /// A slot of this shard is ready to take entries: its rows, read at start or after a
    /// snapshot was installed. Everything known of the slot before is void.
    SlotOpened {
        slot: SlotId,
        /// What must be in memory.
        rows: Box<SlotRows>,
    },
    /// The slot's leader is this shard, or is not any more.
    Leading {
        slot: SlotId,
        /// Whether it leads and its own first entry is committed.
        leading: bool,
    },
    /// Who leads a slot of this shard changed, as this node's replica or a peer's word has it. Higher
    /// terms win; `None`: nobody is known.
    Leader {
        slot: SlotId,
        /// The leader's node; may be this one, then [`Event::Leading`] tells when it serves.
        leader: Option<NodeId>,
        term: u64,
    },
    /// For these slots, which this shard leads, a majority of the voters can elect nobody else before
    /// the given `Now::mono_ms`: until then what is in memory is the newest there is (G7).
    Leases(Vec<(SlotId, u64)>),
    /// The links between this shard and the shards of another node came up or went down.
    Peer {
        node: NodeId,
        /// How it is now.
        state: PeerState,
    },
    /// From a shard of another node, in the order in which that shard sent.
    Remote {
        /// The node that sent.
        from: NodeId,
        envelope: Envelope,
    },
    /// An entry of a slot is committed. In index order; the next one may come before
    /// [`Effect::Applied`] of this one.
    Committed {
        slot: SlotId,
        /// Its position.
        log_id: LogId,
        /// What it holds.
        body: Committed,
    },
    /// A proposal will not be committed by this leader, or it is not known whether (leadership
    /// was lost). Callers get a retryable answer.
    ProposeFailed {
        slot: SlotId,
        /// The number given in [`Effect::Propose`].
        proposal: u64,
    },
    /// The answer to [`Effect::Read`].
    Read {
        /// Names the read.
        id: ReadId,
        rows: Rows,
    },
    /// The state lane has taken over this many bytes of [`Effect::Persist`] (see
    /// [`Outbox::persist_size`]).
    Persisted { size: usize },
    /// The process is told to stop. Alone, it takes no new sends, and waiting ones finish. With
    /// peers it goes on serving while its slots are handed over, and after that through their new
    /// leaders, so that clients see no error.
    Drain,
    /// All nodes of the cluster read entries of this format. It only rises.
    Format(u8),
    /// The disk space state has changed.
    DiskSpace(DiskStatus),
    /// Message ids may stand for times up to `until_ms`. An earlier run of this node may have used those up to
    /// `after_ms`. Both only rise. Comes before clients and slots do; until then sends of the API wait.
    IdTimes {
        /// In Unix ms.
        after_ms: i64,
        /// In Unix ms.
        until_ms: i64,
    },
    /// The receiver of webhooks has taken a [`Dispatch`], or there is none for it.
    Dispatched {
        slot: SlotId,
        /// [`Dispatch::incarnation`].
        incarnation: u64,
        /// [`Dispatch::number`].
        number: u64,
    },
    /// The datasource has been asked for system accounts, at the start or by [`Effect::FetchSystems`].
    SystemsSourced {
        /// Their uids, which count beside those of group 0; `None`: it has not answered.
        uids: Option<Arc<[Name]>>,
    },
    /// The answer to [`Effect::CheckToken`].
    TokenChecked {
        /// Whose token it is.
        conn: ConnId,
        outcome: Result<TokenGrant, TokenFault>,
    },
    /// From now on somebody judges what clients send, or nobody any more.
    Hooks { are_on: bool },
    /// Who else wants to hear of messages, beside the receiver of webhooks: bits of [`crate::notice::tell`].
    Tells { tells: u8 },
    /// The answer to [`Effect::Judge`].
    Judged {
        /// [`Candidate::number`].
        number: u64,
        verdict: Verdict,
    },
}

/// What a step asks of the world; performed in order, after `step` returns.
#[derive(Debug)]
pub enum Effect {
    /// Bytes for a connection; they stand in [`Outbox::bytes`].
    Write {
        conn: ConnId,
        /// Where in the outbox.
        range: Range<usize>,
    },
    /// The connection ends: what was written before leaves first, then the socket closes. No
    /// [`Event::Closed`] follows.
    Close { conn: ConnId },
    /// Backpressure: stops or resumes reading a connection's socket. Reads already in flight may still arrive.
    Reading { conn: ConnId, is_paused: bool },
    /// For whom a connection counts that came from a trusted gateway, if addresses are counted: told once. Above the
    /// bound of an address it is cut off, and [`Event::Closed`] follows.
    Named {
        conn: ConnId,
        /// The client behind the gateway, or the other end itself.
        client: IpAddr,
    },
    /// To another shard of this node; the driver publishes once per target and step.
    Send { to: ShardId, envelope: Envelope },
    /// To a shard of another node. Kept in order per target; lost when the links go down, which
    /// [`Event::Peer`] tells. Without a link it is dropped.
    Forward {
        to: NodeId,
        /// Which of its shards.
        place: Place,
        envelope: Envelope,
    },
    /// This shard has learned who leads a slot: for the node's routes and its health.
    LeaderKnown { slot: SlotId, leader: Option<NodeId> },
    /// A key of the cluster's own state has a new value (group 0, applied here).
    ClusterKey { key: String, value: Bytes },
    /// An entry for a slot that this shard leads.
    Propose {
        slot: SlotId,
        /// Comes back in [`Event::ProposeFailed`].
        proposal: u64,
        /// An archived [`crate::entry::Entry`].
        entry: Bytes,
    },
    /// State and applied position, for the state lane; not fsynced (the log is the truth).
    Persist(Persist),
    /// The committed entry has been applied and its [`Effect::Persist`] handed over.
    Applied {
        slot: SlotId,
        /// Its position.
        log_id: LogId,
    },
    /// A question to the state lane.
    Read {
        /// Comes back in [`Event::Read`].
        id: ReadId,
        /// The slot it concerns.
        slot: SlotId,
        read: Read,
    },
    /// The answer to [`Event::Request`].
    Reply {
        /// Names the caller.
        token: RequestToken,
        reply: Reply,
    },
    /// Something an operator should know, refused clients among it; the driver logs it. Never holds
    /// tokens or content.
    Warn(String),
    /// Something to tell the receiver of webhooks. Bounded: a slot has a window of them under way,
    /// until [`Event::Dispatched`].
    Dispatch(Dispatch),
    /// A send hangs on what the datasource says: it is to be asked now.
    /// [`Event::SystemsSourced`] answers.
    FetchSystems,
    /// A client shows a JWT, and waits until [`Event::TokenChecked`] says whether it is good.
    CheckToken(Box<TokenCheck>),
    /// A client's SEND is to be judged. Bounded, and waited for only so long; [`Event::Judged`] answers.
    Judge(Box<Candidate>),
    /// A step of a message, if the settings ask for them.
    Trace(Box<Step>),
}

/// Events of one step.
#[derive(Debug, Default)]
pub struct Inbox {
    /// In the order in which they happened.
    pub events: Vec<Event>,
    /// The bytes that [`Event::Bytes`] points at.
    pub bytes: Vec<u8>,
    /// Set by the driver while client output is above its watermark: fan-out and retransmission should wait.
    pub is_output_congested: bool,
}

impl Inbox {
    /// Adds bytes that came for a connection.
    pub fn push_bytes(&mut self, conn: ConnId, bytes: &[u8]) {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(bytes);
        self.events.push(Event::Bytes { conn, range: start..self.bytes.len() });
    }

    /// Forgets what was read; keeps the memory.
    pub fn clear(&mut self) {
        self.events.clear();
        self.bytes.clear();
    }

    /// Whether there is nothing to do.
    pub fn is_empty(&self) -> bool {
        self.events.is_empty()
    }
}

/// Effects of one step.
#[derive(Debug, Default)]
pub struct Outbox {
    /// In the order in which they must happen.
    pub effects: Vec<Effect>,
    /// The bytes that [`Effect::Write`] points at.
    pub bytes: Vec<u8>,
}

impl Outbox {
    /// Forgets what was performed; keeps the memory.
    pub fn clear(&mut self) {
        self.effects.clear();
        self.bytes.clear();
    }

    /// What one [`Persist`] counts for, in bytes: the same on both sides of the seam.
    pub fn persist_size(persist: &Persist) -> usize {
        persist.rows.iter().map(crate::row::Row::size).sum::<usize>() + 64
    }
}

/// What `step` leaves behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stepped {
    /// There is work left that needs no event (a large fan-out in slices): step again soon, after
    /// other tasks had a turn.
    pub more: bool,
    /// Step again at this time (`Now::mono_ms`) at the latest.
    pub wake_at_ms: Option<u64>,
}

/// Who performs the effects that are not about connections, rings or callers: for real the wiring in
/// `src/`, in tests a simulator. Called on the shard's thread, must not block.
pub trait Executor {
    /// Performs an effect; never a [`Effect::Write`], [`Effect::Close`], [`Effect::Named`], [`Effect::Send`] or
    /// [`Effect::Reply`].
    fn perform(&mut self, effect: Effect);
}
