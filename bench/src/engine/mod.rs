//! Runs many clients on one thread with one epoll instance. Each turn reads the readable sockets
//! and batches each socket's output into one write. The generator must cost less than the server it
//! measures.

pub(crate) mod apps;
pub(crate) mod backpressure;
mod cert_cache;
pub(crate) mod connections;
pub(crate) mod driver;
pub(crate) mod http_load;
pub(crate) mod layout;
mod pinger;
pub(crate) mod reconnects;
pub(crate) mod schedule;
#[cfg(test)]
mod simulated;
pub(crate) mod socket;
pub(crate) mod traffic;

use std::{
    collections::BTreeMap,
    io::ErrorKind,
    net::IpAddr,
    time::{Duration, Instant},
};

use anyhow::Context;
use mio::{Events, Interest, Poll, Token, unix::SourceFd};
use nix::sys::{
    time::TimeSpec,
    timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags},
};
use serde::{Deserialize, Serialize};
use std::os::fd::{AsFd, AsRawFd};

use self::pinger::Pinger;
use crate::{
    args::CommonArgs,
    client::{ClientStats, CloseReason, Profile, SendResult, Sink, any::AnyClient},
    engine::{
        connections::{Connections, OutgoingMessage},
        socket::{Endpoint, Socket},
    },
    report::progress::{Progress, ProgressHandle},
    stats::latency::Latency,
    workload::setup::resolve,
};

const TIMER: Token = Token(usize::MAX);
/// Reads of one socket in a turn, so that a busy one does not starve the others.
const READS_PER_TURN_MAX: usize = 4;
/// New connections per turn. Servers close a connection that does not log in within seconds, so
/// handshakes in progress must not wait for thousands of new ones.
const DIALS_PER_TURN_MAX: usize = 32;
/// The longest wait for input while connecting.
const DIAL_POLL: Duration = Duration::from_millis(100);
/// A connection attempt is retried after this timeout.
const DIAL_TIMEOUT: Duration = Duration::from_secs(10);

/// The clients of one thread.
pub(crate) struct Engine<'a> {
    profile: &'a Profile,
    /// Assigned to connections round-robin. Never empty.
    peers: Vec<Endpoint>,
    sources: Vec<IpAddr>,
    poll: Poll,
    events: Option<Events>,
    timer: TimerFd,
    conns: Vec<Option<Conn>>,
    clock: Instant,
    scratch: Vec<u8>,
    dirty: Vec<usize>,
    still_readable: Vec<usize>,
    closed: Vec<(usize, CloseReason)>,
    /// Accumulated counters of closed clients.
    closed_stats: ClientStats,
    ping: Pinger,
    /// A turn does not sleep in this last part of its wait.
    spin: Duration,
}

struct Conn {
    socket: Socket,
    client: AnyClient,
    /// Bytes of the client's output already written.
    written: usize,
    connected: bool,
    dirty: bool,
}

impl Conn {
    fn has_pending_writes(&self) -> bool {
        self.client.state().out.len() > self.written || self.socket.has_pending_writes()
    }
}

/// Statistics of the connection phase.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct DialStats {
    /// From the first dial to the last CONNACK.
    pub(crate) took: Duration,
    /// From a dial to its CONNACK.
    pub(crate) latency: Latency,
    /// Number of retries.
    pub(crate) again: u64,
}

impl<'a> Engine<'a> {
    pub(crate) fn new(
        common: &CommonArgs,
        profile: &'a Profile,
        clock: Instant,
    ) -> anyhow::Result<Self> {
        let peers = resolve(common)?;
        anyhow::ensure!(!peers.is_empty(), "no server");
        let poll = Poll::new().context("epoll")?;
        let timer =
            TimerFd::new(ClockId::CLOCK_MONOTONIC, TimerFlags::TFD_NONBLOCK).context("timerfd")?;
        let fd = timer.as_fd().as_raw_fd();
        poll.registry().register(&mut SourceFd(&fd), TIMER, Interest::READABLE)?;
        Ok(Engine {
            profile,
            peers,
            sources: common.sources(),
            poll,
            events: Some(Events::with_capacity(1024)),
            timer,
            conns: Vec::new(),
            clock,
            scratch: vec![0; 256 * 1024],
            dirty: Vec::new(),
            still_readable: Vec::new(),
            closed: Vec::new(),
            closed_stats: ClientStats::default(),
            ping: Pinger::new(common.ping, Instant::now()),
            spin: common.spin,
        })
    }

    /// The client with this index, if its socket is open.
    fn client(&mut self, conn_id: usize) -> Option<&mut AnyClient> {
        self.conns.get_mut(conn_id)?.as_mut().map(|conn| &mut conn.client)
    }

    fn has(&self, conn_id: usize) -> bool {
        matches!(self.conns.get(conn_id), Some(Some(_)))
    }

    /// Schedules the client's output to be written at the end of the turn.
    fn mark_dirty(&mut self, conn_id: usize) {
        if let Some(Some(conn)) = self.conns.get_mut(conn_id)
            && !conn.dirty
        {
            conn.dirty = true;
            self.dirty.push(conn_id);
        }
    }

    /// The sum of all clients' counters.
    pub(crate) fn client_stats(&self) -> ClientStats {
        self.conns
            .iter()
            .flatten()
            .fold(self.closed_stats, |sum, conn| add(sum, conn.client.state().stats))
    }

    /// Number of logged-in clients.
    pub(crate) fn connected_count(&self) -> usize {
        self.conns.iter().flatten().filter(|conn| conn.client.state().is_connected).count()
    }

    /// Connects every uid, within this thread's share of `--dials` and `--connect-rate`.
    pub(crate) fn dial(
        &mut self,
        common: &CommonArgs,
        uids: &[String],
        live: ProgressHandle<'_>,
        on_connected: &mut dyn FnMut(usize),
    ) -> anyhow::Result<DialStats> {
        let mut concurrency = common.dials.div_ceil(common.threads);
        let gap = common.connect_rate.map_or(0.0, |rate| common.parts() as f64 / rate);
        let gap = Duration::try_from_secs_f64(gap).context("--connect-rate")?;
        let mut next_dial = Duration::ZERO;
        let began = Instant::now();
        let mut dialled = DialStats { took: Duration::ZERO, latency: Latency::new()?, again: 0 };
        // Start time and attempt, by index.
        let mut in_flight: BTreeMap<usize, (Instant, u32)> = BTreeMap::new();
        let mut again: Vec<(usize, u32)> = Vec::new();
        let mut waiting = 0..uids.len();
        let mut up = ConnectSink(Vec::new());
        let mut done = 0;
        let mut swept = began;
        while done < uids.len() {
            anyhow::ensure!(!common.is_stopped(), "the run was stopped while connecting");
            // After a stall, do not catch up in one burst.
            next_dial = next_dial.max(began.elapsed().saturating_sub(DIAL_POLL));
            let limit = concurrency.min(in_flight.len() + DIALS_PER_TURN_MAX);
            while in_flight.len() < limit && began.elapsed() >= next_dial {
                let retry = again.pop();
                let Some((conn_id, tries)) =
                    retry.or_else(|| waiting.next().map(|conn_id| (conn_id, 1)))
                else {
                    break;
                };
                let uid = uids.get(conn_id).map_or("", String::as_str);
                self.open(conn_id, uid, conn_id)?;
                in_flight.insert(conn_id, (Instant::now(), tries));
                next_dial = next_dial.saturating_add(gap);
            }
            let can_dial = in_flight.len() < concurrency.min(uids.len() - done);
            let wait = if can_dial { next_dial.saturating_sub(began.elapsed()) } else { DIAL_POLL };
            self.turn(wait.min(DIAL_POLL), &mut up)?;
            self.flush();
            for conn_id in up.0.drain(..) {
                if let Some((start, _)) = in_flight.remove(&conn_id) {
                    dialled.latency.record(nanos(start.elapsed()));
                    done += 1;
                    on_connected(conn_id);
                }
            }
            if let Some((live, thread)) = live {
                let (done, errors) = (u64::try_from(done).unwrap_or(0), dialled.again);
                live.update(thread, self.now(), || Progress {
                    done,
                    errors,
                    ..Progress::default()
                });
            }
            if swept.elapsed() > Duration::from_millis(200) {
                swept = Instant::now();
                for dial in in_flight.iter().filter(|dial| dial.1.0.elapsed() > DIAL_TIMEOUT) {
                    self.closed.push((*dial.0, CloseReason::Timeout));
                }
            }
            for (conn_id, reason) in std::mem::take(&mut self.closed) {
                if !self.has(conn_id) {
                    continue; // a refused connection reports both a write and a read error
                }
                let Some((_, tries)) = in_flight.remove(&conn_id) else {
                    anyhow::bail!(
                        "connection {conn_id} was lost during the connection phase: {reason}"
                    );
                };
                // Retries at the same concurrency would miss the login deadline again.
                concurrency = concurrency.min(in_flight.len().max(DIALS_PER_TURN_MAX));
                self.close(conn_id);
                if tries >= common.tries
                    || matches!(reason, CloseReason::Rejected(_) | CloseReason::Protocol(_))
                {
                    let peer = self.peer(conn_id)?.address;
                    anyhow::bail!("cannot connect to {peer} (attempt {tries}): {reason}");
                }
                dialled.again += 1;
                again.push((conn_id, tries + 1));
            }
        }
        dialled.took = began.elapsed();
        Ok(dialled)
    }

    /// The endpoint of the connection with this index.
    fn peer(&self, conn_id: usize) -> anyhow::Result<&Endpoint> {
        self.peers.get(conn_id % self.peers.len().max(1)).context("no server")
    }

    /// Starts connecting to `node`, modulo the node count.
    pub(crate) fn open(&mut self, conn_id: usize, uid: &str, node: usize) -> anyhow::Result<()> {
        let source = self.sources.get(conn_id % self.sources.len().max(1));
        let mut socket =
            Socket::connect(self.peer(node)?, source.copied(), self.profile.tls.as_ref())?;
        self.poll.registry().register(
            &mut socket.tcp,
            Token(conn_id),
            Interest::READABLE | Interest::WRITABLE,
        )?;
        if self.conns.len() <= conn_id {
            self.conns.resize_with(conn_id + 1, || None);
        }
        if let Some(place) = self.conns.get_mut(conn_id) {
            *place = Some(Conn {
                socket,
                client: AnyClient::new(conn_id, uid, self.profile),
                written: 0,
                connected: false,
                dirty: false,
            });
        }
        Ok(())
    }

    fn close(&mut self, conn_id: usize) {
        if let Some(mut conn) = self.conns.get_mut(conn_id).and_then(Option::take) {
            self.closed_stats = add(self.closed_stats, conn.client.state().stats);
            // The socket leaves epoll when it is closed; an error here changes nothing.
            let _ = self.poll.registry().deregister(&mut conn.socket.tcp);
        }
    }

    /// epoll rounds its timeout up to a millisecond, so a long wait ends early and the caller's next
    /// turn waits for the rest on a timerfd.
    fn arm(&self, wait: Duration) -> anyhow::Result<Option<Duration>> {
        let wait = wait.saturating_sub(self.spin);
        if wait.is_zero() {
            return Ok(Some(Duration::ZERO));
        }
        if wait >= Duration::from_millis(4) {
            return Ok(Some(wait - Duration::from_millis(2)));
        }
        let expiration = Expiration::OneShot(TimeSpec::from_duration(wait));
        self.timer.set(expiration, TimerSetTimeFlags::empty())?;
        Ok(None)
    }

    fn writable(&mut self, conn_id: usize) {
        let Some(Some(conn)) = self.conns.get_mut(conn_id) else {
            return;
        };
        if !conn.connected {
            match conn.socket.tcp.take_error() {
                Ok(None) if conn.socket.tcp.peer_addr().is_ok() => conn.connected = true,
                Ok(None) => return,
                Ok(Some(error)) | Err(error) => {
                    return self.closed.push((conn_id, CloseReason::Io(error.to_string())));
                }
            }
        }
        if conn.has_pending_writes() {
            self.mark_dirty(conn_id);
        }
    }

    fn read(&mut self, conn_id: usize, sink: &mut impl Sink) {
        let clock = self.clock;
        let Some(Some(conn)) = self.conns.get_mut(conn_id) else {
            return;
        };
        for turn in 0.. {
            if turn == READS_PER_TURN_MAX {
                self.still_readable.push(conn_id);
                break;
            }
            let size = match conn.socket.read(&mut self.scratch) {
                Ok(0) => {
                    self.closed.push((conn_id, CloseReason::Eof));
                    return;
                }
                Ok(size) => size,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) => {
                    self.closed.push((conn_id, CloseReason::Io(error.to_string())));
                    return;
                }
            };
            sink.set_now(nanos(clock.elapsed()));
            let input = self.scratch.get_mut(..size).unwrap_or_default();
            if let Err(reason) = conn.client.feed(input, self.profile, sink) {
                self.closed.push((conn_id, reason));
                return;
            }
            if conn.socket.is_drained_by(size, self.scratch.len()) {
                break; // drained: epoll reports further input
            }
        }
        if conn.has_pending_writes() && !conn.dirty {
            conn.dirty = true;
            self.dirty.push(conn_id);
        }
    }

    fn pings(&mut self) {
        for conn_id in self.ping.due(Instant::now(), self.conns.len()) {
            self.ping_one(conn_id);
        }
    }

    fn ping_one(&mut self, conn_id: usize) {
        let (profile, now) = (self.profile, self.now());
        if let Some(client) = self.client(conn_id).filter(|client| client.state().is_connected) {
            client.ping(profile, now);
            self.mark_dirty(conn_id);
        }
    }

    /// Makes a connected client join the room of `profile`, which replaces the engine's profile.
    /// `sink` receives `on_connected` again.
    pub(crate) fn join(&mut self, conn_id: usize, profile: &'a Profile, sink: &mut impl Sink) {
        self.profile = profile;
        if let Some(AnyClient::Im(client)) = self.client(conn_id) {
            client.session.join(profile, sink);
            self.mark_dirty(conn_id);
        }
    }

    /// PINGs every client.
    pub(crate) fn ping_all(&mut self) {
        for conn_id in 0..self.conns.len() {
            self.ping_one(conn_id);
        }
    }
}

impl Connections for Engine<'_> {
    fn now(&self) -> u64 {
        nanos(self.clock.elapsed())
    }

    fn queue_send(&mut self, conn_id: usize, post: &OutgoingMessage<'_>) -> bool {
        let profile = self.profile;
        let Some(client) = self.client(conn_id) else {
            return false;
        };
        client.send(profile, post);
        self.mark_dirty(conn_id);
        true
    }

    fn backlog(&self, conn_id: usize) -> usize {
        match self.conns.get(conn_id) {
            Some(Some(conn)) => conn.client.state().out.len() - conn.written,
            Some(None) | None => 0,
        }
    }

    fn reopen(&mut self, conn_id: usize, uid: &str, node: usize) -> anyhow::Result<()> {
        self.flush();
        self.close(conn_id);
        self.open(conn_id, uid, node)
    }

    /// One write per client.
    fn flush(&mut self) {
        for conn_id in std::mem::take(&mut self.dirty) {
            let Some(Some(conn)) = self.conns.get_mut(conn_id) else {
                continue;
            };
            conn.dirty = false;
            if !conn.connected {
                continue; // epoll reports when it connects
            }
            loop {
                let out = &mut conn.client.state_mut().out;
                let rest = out.get(conn.written..).unwrap_or_default();
                if rest.is_empty() {
                    out.clear();
                    conn.written = 0;
                    match conn.socket.flush_tls() {
                        Err(error) if error.kind() != ErrorKind::WouldBlock => {
                            self.closed.push((conn_id, CloseReason::Io(error.to_string())));
                        }
                        Ok(()) | Err(_) => {}
                    }
                    break;
                }
                match conn.socket.write(rest) {
                    Ok(size) => conn.written += size,
                    Err(error) if error.kind() == ErrorKind::WouldBlock => {
                        // A buffer that is refilled before it empties would otherwise grow without limit.
                        if conn.written >= rest.len() {
                            out.drain(..std::mem::take(&mut conn.written));
                        }
                        break;
                    }
                    Err(error) if error.kind() == ErrorKind::Interrupted => {}
                    Err(error) => {
                        self.closed.push((conn_id, CloseReason::Io(error.to_string())));
                        break;
                    }
                }
            }
        }
    }

    /// Does not write: the caller queues its own output and then calls [`Connections::flush`].
    fn turn(&mut self, wait: Duration, sink: &mut impl Sink) -> anyhow::Result<()> {
        let wait =
            if self.still_readable.is_empty() { self.arm(wait)? } else { Some(Duration::ZERO) };
        let Some(mut events) = self.events.take() else {
            return Ok(());
        };
        match self.poll.poll(&mut events, wait) {
            Ok(()) => {}
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error.into()),
        }
        for conn_id in std::mem::take(&mut self.still_readable) {
            self.read(conn_id, sink);
        }
        for event in &events {
            if event.token() == TIMER {
                // The read only clears the timer.
                let _ = self.timer.wait();
                continue;
            }
            let conn_id = event.token().0;
            if event.is_writable() {
                self.writable(conn_id);
            }
            if event.is_readable() || event.is_read_closed() || event.is_error() {
                self.read(conn_id, sink);
            }
            if event.is_read_closed() {
                // A short read stops before the end of the stream, and epoll does not report it again.
                self.still_readable.push(conn_id);
            }
        }
        self.events = Some(events);
        self.pings();
        Ok(())
    }

    fn take_closed(&mut self) -> Vec<(usize, CloseReason)> {
        let mut lost = Vec::new();
        for (conn_id, reason) in std::mem::take(&mut self.closed) {
            // A connection is listed twice if both its write and its read failed.
            if self.has(conn_id) {
                self.close(conn_id);
                lost.push((conn_id, reason));
            }
        }
        lost
    }
}

/// Collects newly connected clients.
struct ConnectSink(Vec<usize>);

impl Sink for ConnectSink {
    fn on_connected(&mut self, conn_id: usize) {
        self.0.push(conn_id);
    }

    fn on_sendack(&mut self, _: usize, _: SendResult) {}

    fn on_recv(&mut self, _: usize, _: &str, _: Option<u32>) {}
}

pub(crate) fn add(a: ClientStats, b: ClientStats) -> ClientStats {
    ClientStats {
        verified: a.verified + b.verified,
        wrong: a.wrong + b.wrong,
        pongs: a.pongs + b.pongs,
    }
}

pub(crate) fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
