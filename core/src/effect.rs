//! The I/O boundary of the core: events in, effects out.
//!
//! `Shard::step(now, inbox, outbox)` only reads events and writes effects. The driver (`jindou-net`
//! and `src/` in production, a simulator in tests) collects the events and executes the effects in
//! order.

use std::{
    net::{IpAddr, SocketAddr},
    ops::Range,
    sync::Arc,
};

use bytes::Bytes;

use crate::{
    disk_space::DiskStatus,
    model::{
        cluster_time::ClusterTime,
        hook::{ModerationRequest, Verdict},
        id::{ConnId, LogId, Name, NodeId, RaftGroupId, ShardId},
        jwt::{TokenCheck, TokenError, TokenGrant},
        row::{Persist, RaftGroupRows, Read, Rows},
        trace::TraceRecord,
        webhook_event::Dispatch,
    },
    peer::envelope::Envelope,
    request::{Reply, Request, RequestToken, Target},
    util::warning::Warning,
};

/// More terms than elections can have used since a disk was copied or a leader replaced. A node
/// fences earlier leaders by skipping a multiple of this; skipped terms have no leader.
pub const TERMS_SKIPPED: u64 = 1 << 20;

/// The queued output in bytes above which a connection is [`Event::Backlogged`].
pub const BACKLOGGED_SIZE: usize = 64 << 10;

/// How a connection that has fallen behind is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lag {
    /// It reads slowly or not at all, or is only a little behind.
    Slow,
    /// It reads quickly, but is on its way to the output limit all the same.
    Draining,
}

/// The current time, supplied by the driver.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// Unix time in milliseconds. May jump.
    pub unix_ms: i64,
    /// Monotonic milliseconds from an arbitrary origin, for deadlines.
    pub mono_ms: u64,
    /// The same clock in microseconds, for latency measurement.
    pub mono_us: u64,
}

impl Now {
    /// [`Now::mono_ms`] as a signed value, for ordering events. Wall clocks jump and differ between
    /// nodes.
    pub(crate) fn clock_ms(self) -> i64 {
        i64::try_from(self.mono_ms).unwrap_or(i64::MAX)
    }
}

/// The listener that accepted a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    /// Plain TCP.
    Tcp,
    /// WebSocket.
    Ws,
}

/// Identifies an in-flight read of the state store.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ReadId(pub u64);

/// The payload of a committed entry.
#[derive(Clone, Debug)]
pub enum Committed {
    /// A no-op (a leader's first entry).
    Blank,
    /// An archived [`crate::entry::Entry`].
    Entry(Bytes),
    /// A Raft membership change, opaque to the core.
    Membership(Bytes),
}

/// What the health probes know of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProbeResult {
    /// The Raft groups that have failed for longer than an election takes.
    pub unavailable: Vec<RaftGroupId>,
    /// The other members, except for the healed ones.
    pub members: Vec<NodeId>,
    /// Dead members whose replicas have been rebuilt elsewhere.
    pub healed: Vec<NodeId>,
}

/// Another node, as seen by one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerState {
    /// Envelopes sent from now on arrive in order until the peer goes down.
    Up {
        /// Generated when the node starts. A new value means that its previous sessions are gone.
        incarnation: u64,
        shard_count: u16,
    },
    /// Envelopes sent since the peer came up may be lost, but none arrives after a lost one.
    Down,
    /// Down for long enough to be considered dead; its sessions are gone.
    Dead,
    /// Removed from the cluster. Follows [`Self::Down`] if the peer was up.
    Removed,
}

/// The destination shard on another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RemoteTarget {
    /// The shard that hosts this Raft group on that node.
    RaftGroup(RaftGroupId),
    /// A specific shard.
    Shard(ShardId),
}

/// An input from the driver.
#[derive(Debug)]
pub enum Event {
    /// A socket was accepted. The driver assigns the ID.
    Opened {
        conn: ConnId,
        /// The listener.
        port: Port,
        /// The remote address.
        peer: SocketAddr,
    },
    /// Bytes were received into [`Inbox::bytes`].
    Bytes {
        conn: ConnId,
        /// The range in the inbox.
        range: Range<usize>,
        /// How long the socket was readable before the driver could read it.
        unread_us: u32,
    },
    /// The socket was closed by the peer, failed, or exceeded its output limit. This is the
    /// connection's last event.
    Closed { conn: ConnId },
    /// The output that waits for a connection rose above [`BACKLOGGED_SIZE`], changed its kind, or fell to that
    /// size (`None`). The threshold is lower while the shard has much output.
    Backlogged { conn: ConnId, lag: Option<Lag> },
    /// From another shard of this node.
    Envelope(Envelope),
    /// From this shard's API.
    Request {
        /// Identifies the caller.
        token: RequestToken,
        to: Target,
        request: Request,
    },
    /// A Raft group is ready to apply entries, at startup or after a snapshot was installed. All
    /// earlier in-memory state of the group is invalid.
    RaftGroupOpened {
        raft_group: RaftGroupId,
        /// The rows that must stay in memory.
        rows: Box<RaftGroupRows>,
    },
    /// A replica has left this node. It applies nothing more until it is opened again.
    RaftGroupClosed { raft_group: RaftGroupId },
    /// This shard gained or lost leadership of the Raft group.
    Leading {
        raft_group: RaftGroupId,
        /// Whether it is the leader and has committed its first entry.
        leading: bool,
    },
    /// The leader of one of this shard's Raft groups changed, according to the local replica or a
    /// peer. Higher terms win.
    Leader {
        raft_group: RaftGroupId,
        /// `None` if unknown. If it is this node, [`Event::Leading`] reports when it can serve.
        leader: Option<NodeId>,
        term: u64,
    },
    /// Leader leases: these Raft groups cannot elect another leader before the given
    /// `Now::mono_ms`, so in-memory state is current until then (G7).
    Leases(Vec<(RaftGroupId, u64)>),
    /// The links between this shard and the shards of another node came up or went down.
    Peer {
        node: NodeId,
        /// The new state.
        state: PeerState,
    },
    /// The result of this node's health probes has changed.
    Probed(Box<ProbeResult>),
    /// From a shard of another node, in send order.
    Remote(Envelope),
    /// An entry was committed. Entries arrive in index order, possibly before the previous one's
    /// [`Effect::Applied`].
    Committed { raft_group: RaftGroupId, log_id: LogId, body: Committed },
    /// A proposal failed, or its outcome is unknown because leadership was lost. Callers get a
    /// retryable error.
    ProposeFailed {
        raft_group: RaftGroupId,
        /// The number given in [`Effect::Propose`].
        proposal: u64,
    },
    /// The result of [`Effect::Read`].
    Read { id: ReadId, rows: Rows },
    /// The storage thread has accepted this many bytes of [`Effect::Persist`] (see
    /// [`Outbox::persist_size`]).
    Persisted { size: usize },
    /// Graceful shutdown has begun. A single node rejects new sends and finishes pending ones. A
    /// cluster member keeps serving while it transfers leadership, and then through the new
    /// leaders, so that clients see no errors.
    Drain,
    /// All nodes support this entry format. It never decreases. Until it reaches that of the previous
    /// release, only the metadata group is written.
    Format(u8),
    /// The cluster's [content epoch](crate::model::content_epoch). After a loss of history, it must
    /// arrive before the shard leads a Raft group.
    ContentEpoch(u64),
    /// The nodes' clocks were sampled. [`ClusterTime::Unknown`] precedes the Raft groups.
    ClusterTime(ClusterTime),
    /// The disk space state has changed.
    DiskSpace(DiskStatus),
    /// Whether an import has paused all other writes.
    WritesPaused(bool),
    /// While true, no user logs in on this shard.
    LoginsPaused(bool),
    /// Message IDs may use timestamps up to `until_ms`; a previous incarnation may have used those
    /// up to `after_ms`. Neither decreases. This event precedes clients and Raft groups, and API
    /// sends wait for it.
    IdRangeReserved {
        /// In Unix ms.
        after_ms: i64,
        /// In Unix ms.
        until_ms: i64,
    },
    /// The webhook endpoint accepted a [`Dispatch`], or no endpoint subscribes to it.
    Dispatched {
        raft_group: RaftGroupId,
        /// [`Dispatch::incarnation`].
        incarnation: u64,
        /// [`Dispatch::number`].
        number: u64,
        /// [`Dispatch::is_offline`]. A message's two events have the same number.
        is_offline: bool,
    },
    /// The datasource was queried for system accounts, at startup or after
    /// [`Effect::FetchSystemAccounts`].
    SystemAccountsFetched {
        /// These supplement the accounts in the metadata group. `None` if the query failed.
        uids: Option<Arc<[Name]>>,
    },
    /// The result of [`Effect::CheckToken`].
    TokenChecked { check: Box<TokenCheck>, outcome: Result<TokenGrant, TokenError> },
    /// Moderation of client sends was enabled or disabled.
    Hooks { enabled: bool },
    /// Message events wanted by consumers other than the webhook endpoint: bits of
    /// [`crate::model::webhook_event::webhook_flag`].
    Subscriptions { webhook_flags: u8 },
    /// The result of [`Effect::Moderate`].
    Moderated {
        /// [`ModerationRequest::number`].
        number: u64,
        verdict: Verdict,
    },
}

/// An action for the driver. Effects are executed in order after `step` returns.
#[derive(Debug)]
pub enum Effect {
    /// Writes part of [`Outbox::bytes`] to a connection.
    Write {
        conn: ConnId,
        /// The range in the outbox.
        range: Range<usize>,
    },
    /// Flushes earlier writes and closes the socket. No [`Event::Closed`] follows.
    Close { conn: ConnId },
    /// Backpressure: stops or resumes reading a connection's socket. Reads already in flight may still arrive.
    Reading { conn: ConnId, is_paused: bool },
    /// Attributes a connection from a trusted proxy to a client address. Emitted once, and only if
    /// per-address limits are enabled. A connection over the limit is closed, and [`Event::Closed`]
    /// follows.
    ClientAddress {
        conn: ConnId,
        /// The client behind the proxy, or else the socket's remote address.
        client: IpAddr,
    },
    /// To another shard of this node; the driver publishes once per target and step.
    Send { to: ShardId, envelope: Envelope },
    /// To a shard of another node, ordered per target. The envelope is lost if there is no link or
    /// the link goes down, which [`Event::Peer`] reports.
    Forward { to: NodeId, target: RemoteTarget, envelope: Envelope },
    /// Reports a Raft group's leader, for the node's routing and health checks.
    LeaderKnown { raft_group: RaftGroupId, leader: Option<NodeId> },
    /// A metadata key changed on the local replica of the metadata group.
    ClusterKey { key: String, value: Bytes },
    /// Proposes an entry to a Raft group that this shard leads.
    Propose {
        raft_group: RaftGroupId,
        /// Echoed in [`Event::ProposeFailed`].
        proposal: u64,
        /// An archived [`crate::entry::Entry`].
        entry: Bytes,
    },
    /// Sends rows and the applied position to the storage thread. Not fsynced: the log provides
    /// durability.
    Persist(Persist),
    /// The committed entry has been applied and its [`Effect::Persist`] emitted.
    Applied { raft_group: RaftGroupId, log_id: LogId },
    /// Whether this replica has every undelivered message. If not, it would close sessions on
    /// becoming leader.
    CanRedeliver { raft_group: RaftGroupId, can_redeliver: bool },
    /// Reads from the state store.
    Read {
        /// Echoed in [`Event::Read`].
        id: ReadId,
        raft_group: RaftGroupId,
        read: Read,
    },
    /// The response to [`Event::Request`].
    Reply {
        /// Identifies the caller.
        token: RequestToken,
        reply: Reply,
    },
    /// A warning for the driver to log, such as a rejected client.
    Warn(Box<Warning>),
    /// Sends a webhook event. Each Raft group has a limited window of events awaiting
    /// [`Event::Dispatched`].
    Dispatch(Dispatch),
    /// Queries the datasource now, because a send depends on it. Completed by
    /// [`Event::SystemAccountsFetched`].
    FetchSystemAccounts,
    /// Verifies a client's JWT. Its origin waits for [`Event::TokenChecked`].
    CheckToken(Box<TokenCheck>),
    /// Submits a client's SEND to the hook. Limited in number and subject to a timeout. Completed
    /// by [`Event::Moderated`].
    Moderate(Box<ModerationRequest>),
    /// A message trace record, if tracing is enabled.
    Trace(Box<TraceRecord>),
}

/// Events of one step.
#[derive(Debug, Default)]
pub struct Inbox {
    /// In order of occurrence.
    pub events: Vec<Event>,
    /// The bytes that [`Event::Bytes`] points at.
    pub bytes: Vec<u8>,
    /// Set by the driver while much client output waits, and waiting would reduce it.
    pub is_output_congested: bool,
}

impl Inbox {
    /// Appends an [`Event::Bytes`].
    pub fn push_bytes(&mut self, conn: ConnId, bytes: &[u8], unread_us: u32) {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(bytes);
        self.events.push(Event::Bytes { conn, range: start..self.bytes.len(), unread_us });
    }

    /// Empties the inbox and keeps its capacity.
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
    /// In execution order.
    pub effects: Vec<Effect>,
    /// The bytes that [`Effect::Write`] points at.
    pub bytes: Vec<u8>,
}

impl Outbox {
    /// Empties the outbox and keeps its capacity.
    pub fn clear(&mut self) {
        self.effects.clear();
        self.bytes.clear();
    }

    /// The accounted size of a [`Persist`] in bytes, shared by the core and the driver.
    pub fn persist_size(persist: &Persist) -> usize {
        persist.rows.iter().map(crate::model::row::Row::size).sum::<usize>() + 64
    }
}

/// Tells the driver when to call `step` again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StepOutcome {
    /// Work remains that needs no event, such as a sliced fan-out. Step again after yielding to
    /// other tasks.
    pub more: bool,
    /// Step again at this time (`Now::mono_ms`) at the latest.
    pub wake_at_ms: Option<u64>,
}

/// Executes the effects that do not involve connections, rings or API callers. Implemented by the
/// wiring in `src/` and by the simulator. Runs on the shard's thread and must not block.
pub trait Executor {
    /// Executes an effect other than [`Effect::Write`], [`Effect::Close`],
    /// [`Effect::ClientAddress`], [`Effect::Send`] or [`Effect::Reply`].
    fn perform(&mut self, effect: Effect);

    /// Called after the last effect of a step, before its output is sent.
    fn finish_step(&mut self) {}
}
