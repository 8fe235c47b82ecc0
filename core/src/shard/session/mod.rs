//! The connections of a shard: from bytes to frames to what they mean, and back (docs/protocol.md).
//!
//! ```text
//!            CONNECT                 LoggedIn(ok)
//!  Greeting ─────────► Authenticating ──────────► Live ───► (gone)
//!     │ deadline, anything else │ refused: CONNACK   │ idle, bad frame, kick
//!     └────────► (gone) ◄───────┘                    └────► (gone)
//! ```
//! A connection that ends leaves the table at once; what was written before still leaves the
//! socket ([`crate::effect::Effect::Close`]). CONNECT is in `connect`, SEND in `submit`, RECV in `push`
//! and `repeat`, the ways out in `ending`.

mod connect;
mod drain;
mod ending;
mod memory;
mod push;
mod read;
mod recvack;
mod repeat;
mod submit;
mod unacked;
mod window;

use std::{cmp::Reverse, collections::BinaryHeap, net::SocketAddr, ops::Range, sync::Arc};

use self::{
    drain::Leaving,
    memory::Memory,
    read::Flow,
    submit::{RpcSends, Unchecked},
    unacked::UnackedQueue,
    window::{Reading, SendWindow},
};
use super::context::Context;
use crate::{
    effect::{Effect, Outbox, Port},
    envelope::Announced,
    id::{ConnId, Name},
    request::{ConnectionInfo, Traffic},
    row::Device,
    token::TokenFault,
    wire::{
        crypto::{Batch, Cipher, SALT_SIZE, ServerKey},
        frame::{self, Frame, encode},
        inbound::{Inbound, Transport},
        jsonrpc::RpcId,
        outbound::Framing,
        websocket::CloseCode,
    },
};

/// The connections of this shard. Never knows a channel's state.
#[derive(Default)]
pub(crate) struct Sessions {
    conns: Vec<Option<Box<Conn>>>,
    connection_count: u64,
    session_count: u64,
    /// When to look whether a connection has been silent too long; one entry per connection, which
    /// is set anew when it comes up.
    silence: BinaryHeap<Reverse<(u64, ConnId)>>,
    server_key: Option<(u64, Arc<ServerKey>)>,
    /// A draining node ends its clients' connections.
    leaving: Option<Leaving>,
    next_retry_scan_ms: u64,
    /// The next place in `conns` for the retransmission scan in progress.
    retry_cursor: Option<usize>,
    window: SendWindow,
    /// SENDs whose keys are checked together.
    unchecked: Unchecked,
    /// RECVs that are sealed together.
    batch: Batch,
}

/// A connection of this shard.
#[derive(Debug)]
struct Conn {
    inbound: Inbound,
    link: Link,
}

/// Everything but the reader.
#[derive(Debug)]
struct Link {
    conn: ConnId,
    transport: Transport,
    peer: SocketAddr,
    /// The peer may still tell, once, for whom it speaks.
    may_name_client: bool,
    /// `Now::mono_ms` of the accept and of the last bytes.
    opened_mono_ms: u64,
    active_mono_ms: u64,
    /// When bytes came after a long silence last.
    woke_mono_ms: u64,
    traffic: Traffic,
    /// Nothing more is read: it ends when its sends are answered.
    ending: Option<CloseCode>,
    reading: Reading,
    session: Session,
}

/// Where a connection stands. Each state holds only what it may use.
#[derive(Debug)]
enum Session {
    /// Socket open; nothing but CONNECT is legal.
    Greeting,
    /// The user's slot is asked; later frames wait in the reader.
    Authenticating(Box<Pending>),
    /// Bound to a user and device.
    Live(Box<Live>),
}

/// What a CONNECT brought.
#[derive(Debug)]
struct Pending {
    uid: Name,
    device_id: Name,
    device_flag: u8,
    /// The client's own version, not negotiated.
    version: u8,
    client_timestamp: i64,
    keys: Option<Keys>,
    /// The request to answer; `None` on binary connections.
    rpc_id: Option<RpcId<'static>>,
    /// The number of the request that asks whether the user may log in; 0: its JWT is looked at first.
    login: u64,
    jwt: Jwt,
}

/// What is known of the JWT of a CONNECT.
#[derive(Debug)]
enum Jwt {
    /// It has shown none, or none is taken.
    None,
    /// It is being checked.
    Shown(Name),
    /// The session may last until then, `Now::mono_ms`.
    Good { until_ms: u64 },
    /// It does not let in. It may still be a token that was stored.
    Bad(TokenFault),
}

#[derive(Debug)]
struct Keys {
    cipher: Cipher,
    server_key: String,
    salt: [u8; SALT_SIZE],
}

/// A proven session.
#[derive(Debug)]
struct Live {
    uid: Name,
    device_id: Name,
    device_flag: u8,
    device_level: u8,
    version: u8,
    json: bool,
    framing: Framing,
    cipher: Option<Cipher>,
    send_ban: bool,
    /// The device has no positions of its own in commands: so the leader of its user has said in this term.
    unnamed_in: Option<u64>,
    /// When it began, by `Now::clock_ms`.
    since_ms: i64,
    /// When its JWT expires, by `Now::mono_ms`.
    until_ms: u64,
    /// In a cluster, what went through it.
    memory: Option<Box<Memory>>,
    unacked: UnackedQueue,
    /// `None` until it sends by JSON-RPC.
    rpc_sends: Option<Box<RpcSends>>,
    /// Sends without answer.
    waiting: u32,
    /// Their bytes in the send window.
    waiting_size: u32,
    /// The second in which sends are counted, and how many there were.
    send_second: u32,
    sends: u32,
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
    /// Whether it is of a device by which its user can be reached: what that does not acknowledge is told.
    fn is_master(&self) -> bool {
        self.device_level == Device::MASTER
    }

    /// Whether a send has no answer yet.
    fn waits(&self) -> bool {
        self.waiting > 0
    }

    /// What it remembers, to be added to.
    fn memory(&mut self) -> &mut Memory {
        self.memory.get_or_insert_default()
    }

    /// Gives back the memory of a session at which nothing has come for long.
    fn forget_old(&mut self, now_ms: u64) {
        self.memory.take_if(|memory| memory.is_over(now_ms));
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
    /// A socket was accepted.
    pub(crate) fn open(&mut self, ctx: &Context, conn: ConnId, port: Port, peer: SocketAddr) {
        let transport = match port {
            Port::Tcp => Transport::Tcp,
            Port::Ws => Transport::Ws,
        };
        let place = conn.place();
        while self.conns.len() <= place {
            self.conns.push(None);
        }
        let entry = Box::new(Conn {
            inbound: Inbound::new(transport, !ctx.settings.json_off),
            link: Link {
                conn,
                transport,
                peer,
                may_name_client: ctx.settings.trusted_proxies.contains(peer.ip()),
                opened_mono_ms: ctx.now.mono_ms,
                active_mono_ms: ctx.now.mono_ms,
                woke_mono_ms: 0,
                traffic: Traffic::default(),
                ending: None,
                reading: Reading::Active,
                session: Session::Greeting,
            },
        });
        if let Some(slot) = self.conns.get_mut(place) {
            *slot = Some(entry);
        }
        self.connection_count += 1;
        self.watch(conn, ctx.now.mono_ms + ctx.settings.connect_ms);
    }

    pub(crate) fn set_send_ban(&mut self, conn: ConnId, banned: bool) {
        if let Some(Some(entry)) = self.conns.get_mut(conn.place())
            && entry.link.conn == conn
            && let Some(live) = entry.link.session.live_mut()
        {
            live.send_ban = banned;
        }
    }

    /// Whether the device of a session has positions of its own in commands.
    pub(crate) fn set_unnamed(&mut self, conn: ConnId, in_term: Option<u64>) {
        if let Some(Some(entry)) = self.conns.get_mut(conn.place())
            && entry.link.conn == conn
            && let Some(live) = entry.link.session.live_mut()
        {
            live.unnamed_in = in_term;
        }
    }

    fn watch(&mut self, conn: ConnId, due_ms: u64) {
        self.silence.push(Reverse((due_ms, conn)));
    }

    /// Looks after connections that have been silent for long.
    pub(crate) fn on_time(&mut self, ctx: &mut Context) {
        while let Some(Reverse((due, conn))) = self.silence.peek().copied() {
            if due > ctx.now.mono_ms {
                break;
            }
            self.silence.pop();
            self.check_silence(ctx, conn);
        }
        self.end_leaving(ctx);
        if ctx.now.mono_ms >= self.next_retry_scan_ms {
            self.next_retry_scan_ms = ctx.now.mono_ms + ctx.settings.retry_scan_ms;
            self.retry_cursor.get_or_insert(0);
        }
    }

    /// When something is due though nothing happens.
    pub(crate) fn wake_at_ms(&self) -> Option<u64> {
        let silence = self.silence.peek().map(|Reverse((due, _))| *due);
        let leaving = self.leaving.as_ref().map(Leaving::due_ms);
        let retry = (self.session_count > 0).then_some(self.next_retry_scan_ms);
        [silence, leaving, retry].into_iter().flatten().min()
    }

    pub(crate) fn infos(&self, ctx: &Context) -> Vec<ConnectionInfo> {
        self.conns.iter().flatten().map(|entry| entry.link.info(ctx)).collect()
    }

    pub(crate) fn is_open(&self, conn: ConnId) -> bool {
        self.find(conn).is_some()
    }

    /// All sessions, as their users' slots should know them.
    pub(crate) fn announced(&self, ctx: &Context) -> impl Iterator<Item = Announced> {
        let clock_ms = ctx.now.clock_ms();
        self.conns.iter().flatten().filter_map(move |entry| entry.link.announced(clock_ms))
    }

    /// Connections, sessions, and RECVs that wait for their RECVACK.
    pub(crate) fn counts(&self) -> (u64, u64, u64) {
        let live = self.conns.iter().flatten().filter_map(|entry| entry.link.session.live());
        let unacked: usize = live.map(|live| live.unacked.count()).sum();
        (self.connection_count, self.session_count, u64::try_from(unacked).unwrap_or(u64::MAX))
    }

    fn find(&self, conn: ConnId) -> Option<&Link> {
        let entry = self.conns.get(conn.place())?.as_ref()?;
        (entry.link.conn == conn).then_some(&entry.link)
    }

    fn take_conn(&mut self, conn: ConnId) -> Option<Box<Conn>> {
        let slot = self.conns.get_mut(conn.place())?;
        if slot.as_ref()?.link.conn != conn {
            return None;
        }
        slot.take()
    }

    fn put_conn(&mut self, entry: Box<Conn>) {
        if let Some(slot) = self.conns.get_mut(entry.link.conn.place()) {
            *slot = Some(entry);
        }
    }
}

impl Link {
    fn write_frame(&mut self, ctx: &mut Context, frame: &Frame<'_>) {
        let version = self.session.live().map_or(frame::VERSION_LATEST, |live| live.version);
        self.write(ctx, false, |out| {
            // A text that is too long for its field leaves nothing behind.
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
        ctx.vars.traffic.count_frame_out(size);
        ctx.out.push_write(self.conn, range);
    }

    /// The session as its user's slot should know it, at this time of `Now::clock_ms`.
    fn announced(&self, clock_ms: i64) -> Option<Announced> {
        let live = self.session.live()?;
        Some(Announced {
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
    /// Adds bytes for a connection; bytes that follow its last write directly extend it.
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

    /// Every connection has one of each. The bounds are sizes of the allocator's blocks.
    #[test]
    fn an_idle_connection_stays_small() {
        let sizes = [size_of::<Conn>(), size_of::<Live>()];
        assert!(sizes[0] <= 256 && sizes[1] <= 192, "{sizes:?}");
    }
}
