//! A shard's client connections: frame decoding, session state and frame encoding
//! (docs/reference/client-protocol.md).
//!
//! ```text
//!            CONNECT                 LoggedIn(ok)
//!  Greeting ─────────► Authenticating ──────────► Live ───► (closed)
//!     │ timeout, other frame    │ rejected: CONNACK  │ idle, bad frame, kick
//!     └───────► (closed) ◄──────┘                    └────► (closed)
//! ```
//! A closed connection leaves the table immediately, but its buffered output is still flushed
//! ([`crate::effect::Effect::Close`]). CONNECT is handled in `connect`, SEND in `submit`, RECV in
//! `push` and `retransmit`, and disconnection in `close`.

mod backlog;
mod broadcast;
mod close;
mod connect;
mod departed;
mod drain;
mod idle_timeout;
mod in_flight;
mod invariants;
mod notifications;
mod overload;
mod push;
mod push_history;
mod read;
mod recvack;
mod retransmit;
mod submit;
mod subscribe;
mod unacked;
mod user_index;
mod window;

use std::{cmp::Reverse, collections::BinaryHeap, net::SocketAddr, ops::Range, sync::Arc};

use self::{
    backlog::Backlogs,
    departed::Departed,
    drain::Drain,
    overload::RecentOverload,
    push_history::PushHistory,
    read::ReadAction,
    submit::{RpcSends, Unchecked},
    unacked::UnackedQueue,
    window::{Reading, SendWindow, Sender},
};
pub(crate) use self::{
    broadcast::Broadcast,
    user_index::{LocalSession, UserIndex},
};
use super::{context::Context, memory::Memory, schedule::Status};
use crate::{
    effect::{Effect, Outbox, Port},
    model::{
        id::{ConnId, Name},
        jwt::TokenError,
        row::Device,
    },
    peer::envelope::AnnouncedSession,
    protocol::{
        crypto::{Cipher, SALT_SIZE, SealBatch, ServerKey},
        frame::{self, Frame, encode},
        inbound::{Inbound, Transport},
        jsonrpc::{Dialect, RpcId},
        notification::Updates,
        outbound::Framing,
        websocket::CloseCode,
    },
    request::{ConnectionInfo, Traffic},
};

/// The connections of this shard. Has no access to channel state.
pub(crate) struct Sessions {
    conns: Vec<Option<Box<Conn>>>,
    connection_count: u64,
    session_count: u64,
    /// Idle timers: one entry per connection, re-armed when it fires.
    idle_timers: BinaryHeap<Reverse<(u64, ConnId)>>,
    server_key: Option<(u64, Arc<ServerKey>)>,
    /// Set while a draining node is disconnecting its clients.
    drain: Option<Drain>,
    pub(super) departed: Departed,
    users: Option<UserIndex>,
    next_retry_scan_ms: u64,
    /// The next index in `conns` for the retransmission scan in progress.
    retry_cursor: Option<usize>,
    window: SendWindow,
    backlogs: Backlogs,
    recent_overload: RecentOverload,
    /// SENDs whose message keys are verified as a batch.
    unchecked: Unchecked,
    /// RECVs that are encrypted as a batch.
    batch: SealBatch,
}

/// A connection of this shard.
#[derive(Debug)]
struct Conn {
    inbound: Inbound,
    link: ConnState,
}

/// A connection's state apart from its frame reader.
#[derive(Debug)]
struct ConnState {
    conn: ConnId,
    transport: Transport,
    peer: SocketAddr,
    /// Whether the peer is a trusted proxy that may still report the client's address, once.
    may_forward_address: bool,
    /// When the connection was accepted, and when it last received bytes (`Now::mono_ms`).
    opened_mono_ms: u64,
    active_mono_ms: u64,
    /// When the connection last became active after a long silence.
    woke_mono_ms: u64,
    traffic: Traffic,
    /// Set when reading has stopped. The connection closes once its sends are acknowledged.
    closing: Option<CloseCode>,
    reading: Reading,
    session: Session,
}

/// The phase of a connection. Each variant holds only the data valid in that phase.
#[derive(Debug)]
enum Session {
    /// Socket open; nothing but CONNECT is legal.
    Greeting,
    /// The login request is in flight; later frames wait in the reader.
    Authenticating(Box<PendingLogin>),
    /// Bound to a user and device.
    Live(Box<Live>),
}

/// The CONNECT parameters of a login in progress.
#[derive(Debug)]
struct PendingLogin {
    uid: Name,
    device_id: Name,
    device_flag: u8,
    /// The client's own version, not negotiated.
    version: u8,
    client_timestamp: i64,
    keys: Option<Keys>,
    /// The JSON-RPC request ID; `None` on binary connections.
    rpc_id: Option<RpcId<'static>>,
    /// See [`crate::protocol::jsonrpc::RpcConnect::needs_v3`].
    needs_v3: bool,
    /// The ID of the login request; 0 while the JWT is being verified.
    login: u64,
    jwt: Jwt,
}

/// The verification state of a CONNECT's JWT.
#[derive(Debug)]
enum Jwt {
    /// The client sent no JWT, or JWTs are not accepted.
    None,
    /// Verification is in progress.
    Verifying(Name),
    /// The session expires at `until_ms` (`Now::mono_ms`).
    Valid { until_ms: u64 },
    /// Not a valid JWT, but it may still match a stored token.
    Invalid(TokenError),
}

#[derive(Debug)]
struct Keys {
    cipher: Cipher,
    server_key: String,
    salt: [u8; SALT_SIZE],
}

/// An authenticated session.
#[derive(Debug)]
struct Live {
    uid: Name,
    device_id: Name,
    device_flag: u8,
    device_level: u8,
    version: u8,
    /// `None` on binary connections.
    json: Option<Dialect>,
    framing: Framing,
    cipher: Option<Cipher>,
    send_ban: bool,
    updates: Updates,
    /// The term in which the user's leader reported that this device has no command cursors of its
    /// own.
    no_cursors_term: Option<u64>,
    /// The start time (`Now::clock_ms`).
    since_ms: i64,
    /// When its JWT expires, by `Now::mono_ms`.
    until_ms: u64,
    /// Recently pushed and sent messages; tracked only in a cluster.
    history: Option<Box<PushHistory>>,
    unacked: UnackedQueue,
    /// `None` until it sends by JSON-RPC.
    rpc_sends: Option<Box<RpcSends>>,
    /// The number of unacknowledged sends.
    waiting: u32,
    sender: Option<Box<Sender>>,
}

impl Session {
    fn live(&self) -> Option<&Live> {
        match self {
            Self::Live(live) => Some(live),
            Self::Greeting | Self::Authenticating(_) => None,
        }
    }

    fn live_mut(&mut self) -> Option<&mut Live> {
        match self {
            Self::Live(live) => Some(live),
            Self::Greeting | Self::Authenticating(_) => None,
        }
    }
}

impl Live {
    /// Whether this is a master device. Messages that it does not acknowledge raise offline events.
    fn is_master(&self) -> bool {
        self.device_level == Device::MASTER
    }

    /// Whether any send is unacknowledged.
    fn has_pending_sends(&self) -> bool {
        self.waiting > 0
    }

    /// The push history, created on first use.
    fn history_mut(&mut self) -> &mut PushHistory {
        self.history.get_or_insert_default()
    }

    /// Frees what the push history no longer needs.
    fn expire_history(&mut self, ctx: &Context) {
        self.history.take_if(|history| history.is_expired(ctx.now.mono_ms));
        if let Some(history) = &mut self.history {
            history.forget_old_channels(ctx);
        }
    }
}

impl Traffic {
    fn count_message_out(&mut self, size: usize) {
        let size = u64::try_from(size).unwrap_or(u64::MAX);
        self.messages_out += 1;
        self.message_bytes_out += size;
        self.count_frame_out(size);
    }

    fn count_event_out(&mut self, size: usize) {
        self.count_frame_out(u64::try_from(size).unwrap_or(u64::MAX));
    }

    fn count_frame_out(&mut self, size: u64) {
        self.frames_out += 1;
        self.bytes_out += size;
    }
}

impl Sessions {
    pub(crate) fn new(memory: &Memory) -> Self {
        Self {
            conns: Vec::new(),
            connection_count: 0,
            session_count: 0,
            idle_timers: BinaryHeap::new(),
            server_key: None,
            drain: None,
            departed: Departed::new(memory),
            users: None,
            next_retry_scan_ms: 0,
            retry_cursor: None,
            window: SendWindow::default(),
            backlogs: Backlogs::default(),
            recent_overload: RecentOverload::default(),
            unchecked: Unchecked::default(),
            batch: SealBatch::default(),
        }
    }

    /// Registers an accepted socket.
    pub(crate) fn open(&mut self, ctx: &Context, conn: ConnId, port: Port, peer: SocketAddr) {
        let transport = match port {
            Port::Tcp => Transport::Tcp,
            Port::Ws => Transport::Ws,
        };
        let index = conn.index();
        while self.conns.len() <= index {
            self.conns.push(None);
        }
        let entry = Box::new(Conn {
            inbound: Inbound::new(transport, !ctx.settings.json_off),
            link: ConnState {
                conn,
                transport,
                peer,
                may_forward_address: ctx.settings.trusted_proxies.contains(peer.ip()),
                opened_mono_ms: ctx.now.mono_ms,
                active_mono_ms: ctx.now.mono_ms,
                woke_mono_ms: 0,
                traffic: Traffic::default(),
                closing: None,
                reading: Reading::Active,
                session: Session::Greeting,
            },
        });
        if let Some(cell) = self.conns.get_mut(index) {
            *cell = Some(entry);
        }
        self.connection_count += 1;
        self.arm_idle_timer(conn, ctx.now.mono_ms + ctx.settings.connect_ms);
    }

    pub(crate) fn set_send_ban(&mut self, conn: ConnId, banned: bool) {
        if let Some(live) = self.live_mut(conn) {
            live.send_ban = banned;
        }
    }

    /// Records the term in which the session's device was found to have no command cursors; `None`
    /// once it has some.
    pub(crate) fn set_no_cursors_term(&mut self, conn: ConnId, in_term: Option<u64>) {
        if let Some(live) = self.live_mut(conn) {
            live.no_cursors_term = in_term;
        }
    }

    fn arm_idle_timer(&mut self, conn: ConnId, due_ms: u64) {
        self.idle_timers.push(Reverse((due_ms, conn)));
    }

    /// Runs the idle, drain and retransmission timers.
    #[inline]
    pub(crate) fn run_timers(&mut self, ctx: &mut Context) {
        while let Some(Reverse((due, conn))) = self.idle_timers.peek().copied() {
            if due > ctx.now.mono_ms {
                break;
            }
            self.idle_timers.pop();
            self.check_idle(ctx, conn);
        }
        if self.drain.is_some() {
            self.continue_drain(ctx);
        }
        if ctx.now.mono_ms >= self.next_retry_scan_ms {
            self.next_retry_scan_ms = ctx.now.mono_ms + ctx.settings.retry_scan_ms;
            self.retry_cursor.get_or_insert(0);
            self.departed.expire(ctx.now.mono_ms);
            if let Some(users) = &mut self.users {
                users.expire(&self.departed);
            }
        }
    }

    #[inline]
    pub(crate) fn report(&self, ctx: &Context, status: &mut Status) {
        let Self {
            conns: _,
            connection_count: _,
            session_count,
            idle_timers,
            server_key: _,
            drain,
            departed,
            users: _,
            next_retry_scan_ms,
            retry_cursor,
            window,
            backlogs,
            recent_overload: _,
            unchecked: _,
            batch: _,
        } = self;
        status.has_work |= window.has_turn(ctx);
        backlogs.report(status);
        status.has_output |= retry_cursor.is_some() && ctx.revalidation.accepts_retransmissions();
        status.wake_at(idle_timers.peek().map(|Reverse((due_ms, _))| *due_ms));
        status.wake_at(drain.as_ref().map(Drain::due_ms));
        status.wake_at((*session_count > 0 || !departed.is_empty()).then_some(*next_retry_scan_ms));
        status.delays_shutdown_if(|| drain.is_some());
    }

    pub(crate) fn infos(&self, ctx: &Context) -> Vec<ConnectionInfo> {
        self.conns.iter().flatten().map(|entry| entry.link.info(ctx)).collect()
    }

    pub(crate) fn is_open(&self, conn: ConnId) -> bool {
        self.find(conn).is_some()
    }

    /// All sessions, in the form announced to presence owners.
    pub(crate) fn announced(&self, ctx: &Context) -> impl Iterator<Item = AnnouncedSession> {
        let clock_ms = ctx.now.clock_ms();
        self.conns.iter().flatten().filter_map(move |entry| entry.link.announced(clock_ms))
    }

    /// Connections, sessions, and RECVs that wait for their RECVACK.
    pub(crate) fn counts(&self) -> (u64, u64, u64) {
        let live = self.conns.iter().flatten().filter_map(|entry| entry.link.session.live());
        let unacked: usize = live.map(|live| live.unacked.count()).sum();
        (self.connection_count, self.session_count, u64::try_from(unacked).unwrap_or(u64::MAX))
    }

    fn find(&self, conn: ConnId) -> Option<&ConnState> {
        let entry = self.conns.get(conn.index())?.as_ref()?;
        (entry.link.conn == conn).then_some(&entry.link)
    }

    fn find_mut(conns: &mut [Option<Box<Conn>>], conn: ConnId) -> Option<&mut ConnState> {
        let entry = conns.get_mut(conn.index())?.as_mut()?;
        (entry.link.conn == conn).then_some(&mut entry.link)
    }

    fn live_mut(&mut self, conn: ConnId) -> Option<&mut Live> {
        Self::find_mut(&mut self.conns, conn)?.session.live_mut()
    }

    fn take_conn(&mut self, conn: ConnId) -> Option<Box<Conn>> {
        let cell = self.conns.get_mut(conn.index())?;
        if cell.as_ref()?.link.conn != conn {
            return None;
        }
        cell.take()
    }

    fn put_conn(&mut self, entry: Box<Conn>) {
        if let Some(cell) = self.conns.get_mut(entry.link.conn.index()) {
            *cell = Some(entry);
        }
    }
}

impl ConnState {
    fn write_frame(&mut self, ctx: &mut Context, frame: &Frame<'_>) {
        let version = self.session.live().map_or(frame::VERSION_LATEST, |live| live.version);
        self.write(ctx, false, |out| {
            // If a string is too long for its field, nothing is written.
            let _ = encode(frame, version, out);
        });
    }

    /// Writes one packet.
    fn write(&mut self, ctx: &mut Context, json: bool, put: impl FnOnce(&mut Vec<u8>)) {
        let framing = Framing::of(self.transport, json);
        let start = ctx.out.bytes.len();
        let packet = framing.start(&mut ctx.out.bytes);
        put(&mut ctx.out.bytes);
        framing.end(&mut ctx.out.bytes, packet);
        let range: Range<usize> = start..ctx.out.bytes.len();
        let size = u64::try_from(range.len()).unwrap_or(u64::MAX);
        self.traffic.count_frame_out(size);
        ctx.metrics.traffic.count_frame_out(size);
        ctx.out.push_write(self.conn, range);
    }

    /// The announcement of this session to its presence owner, as of `clock_ms`.
    fn announced(&self, clock_ms: i64) -> Option<AnnouncedSession> {
        let live = self.session.live()?;
        Some(AnnouncedSession {
            uid: live.uid.clone(),
            conn: self.conn,
            device_flag: live.device_flag,
            level: live.device_level,
            device_id: live.device_id.clone(),
            age_ms: clock_ms.saturating_sub(live.since_ms),
        })
    }

    fn info(&self, ctx: &Context) -> ConnectionInfo {
        let unix_ms =
            |mono_ms| ctx.now.unix_ms - i64::try_from(ctx.now.mono_ms - mono_ms).unwrap_or(0);
        let live = self.session.live();
        let empty = || ctx.empty_name();
        ConnectionInfo {
            conn: self.conn,
            uid: live.map_or_else(empty, |live| live.uid.clone()),
            device_id: live.map_or_else(empty, |live| live.device_id.clone()),
            device_flag: live.map_or(0, |live| live.device_flag),
            device_level: live.map_or(0, |live| live.device_level),
            version: live.map_or(0, |live| live.version),
            live: live.is_some(),
            peer: self.peer,
            last_activity_ms: unix_ms(self.active_mono_ms),
            opened_ms: unix_ms(self.opened_mono_ms),
            traffic: self.traffic,
        }
    }
}

impl Outbox {
    /// Queues a write, merging it with the previous effect if that is an adjacent write to the same
    /// connection.
    fn push_write(&mut self, conn: ConnId, range: Range<usize>) {
        if let Some(Effect::Write { conn: last, range: written }) = self.effects.last_mut()
            && *last == conn
            && written.end == range.start
        {
            written.end = range.end;
            return;
        }
        self.effects.push(Effect::Write { conn, range });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every connection has one of each. The limits are allocator size classes.
    #[test]
    fn idle_connection_stays_small() {
        let sizes = [size_of::<Conn>(), size_of::<Live>()];
        assert!(sizes[0] <= 256 && sizes[1] <= 192, "{sizes:?}");
    }
}
