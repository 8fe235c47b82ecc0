//! Runs many clients on one thread with one epoll instance. Each turn reads the readable sockets
//! and batches each socket's output into one write. The generator must cost less than the server it
//! measures.

use std::io::ErrorKind;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use anyhow::Context;
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};
use nix::sys::time::TimeSpec;
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};
use serde::{Deserialize, Serialize};
use std::os::fd::{AsFd, AsRawFd};

use crate::client::{Answer, Closed, Profile, Sink, Tally};
use crate::latency::Latency;
use crate::live::{Teller, Told};
use crate::socket::{Peer, Socket};
use crate::speaker::Speaker;
use crate::wire::{Post, Wire};

const TIMER: Token = Token(usize::MAX);
/// Reads of one socket in a turn, so that a busy one does not starve the others.
const READS: usize = 4;
/// A connection attempt is retried after this timeout.
const DIAL_TIME_MAX: Duration = Duration::from_secs(10);

/// The clients of one thread.
pub(crate) struct Engine<'a> {
    profile: &'a Profile,
    /// Assigned to connections round-robin. Never empty.
    peers: Vec<Peer>,
    sources: Vec<IpAddr>,
    poll: Poll,
    events: Option<Events>,
    timer: TimerFd,
    conns: Vec<Option<Conn>>,
    clock: Instant,
    scratch: Vec<u8>,
    dirty: Vec<usize>,
    again: Vec<usize>,
    gone: Vec<(usize, Closed)>,
    /// Accumulated counters of closed clients.
    tally: Tally,
    ping: Pinger,
}

struct Conn {
    socket: Socket,
    client: Speaker,
    /// Bytes of the client's output already written.
    written: usize,
    connected: bool,
    dirty: bool,
}

impl Conn {
    fn owes(&self) -> bool {
        self.client.talk().out.len() > self.written || self.socket.owes()
    }
}

struct Pinger {
    every: Duration,
    next: usize,
    last: Instant,
}

/// Statistics of the connection phase.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Dialled {
    /// From the first dial to the last CONNACK.
    pub(crate) took: Duration,
    /// From a dial to its CONNACK.
    pub(crate) latency: Latency,
    /// Number of retries.
    pub(crate) again: u64,
}

impl<'a> Engine<'a> {
    pub(crate) fn new(
        profile: &'a Profile,
        peers: Vec<Peer>,
        sources: Vec<IpAddr>,
        clock: Instant,
        ping: Duration,
    ) -> anyhow::Result<Engine<'a>> {
        anyhow::ensure!(!peers.is_empty(), "no server");
        let poll = Poll::new().context("epoll")?;
        let timer =
            TimerFd::new(ClockId::CLOCK_MONOTONIC, TimerFlags::TFD_NONBLOCK).context("timerfd")?;
        let fd = timer.as_fd().as_raw_fd();
        poll.registry().register(&mut SourceFd(&fd), TIMER, Interest::READABLE)?;
        Ok(Engine {
            profile,
            peers,
            sources,
            poll,
            events: Some(Events::with_capacity(1024)),
            timer,
            conns: Vec::new(),
            clock,
            scratch: vec![0; 256 * 1024],
            dirty: Vec::new(),
            again: Vec::new(),
            gone: Vec::new(),
            tally: Tally::default(),
            ping: Pinger { every: ping, next: 0, last: Instant::now() },
        })
    }

    /// The client with this index, if its socket is open.
    fn client(&mut self, at: usize) -> Option<&mut Speaker> {
        self.conns.get_mut(at)?.as_mut().map(|conn| &mut conn.client)
    }

    fn has(&self, at: usize) -> bool {
        matches!(self.conns.get(at), Some(Some(_)))
    }

    /// Schedules the client's output to be written at the end of the turn.
    fn touch(&mut self, at: usize) {
        if let Some(Some(conn)) = self.conns.get_mut(at)
            && !conn.dirty
        {
            conn.dirty = true;
            self.dirty.push(at);
        }
    }

    /// The sum of all clients' counters.
    pub(crate) fn tally(&self) -> Tally {
        self.conns.iter().flatten().fold(self.tally, |sum, conn| add(sum, conn.client.talk().tally))
    }

    /// Number of logged-in clients.
    pub(crate) fn live(&self) -> usize {
        self.conns.iter().flatten().filter(|conn| conn.client.talk().is_live).count()
    }

    /// Connects every uid, `concurrency` at a time. `on_progress` is called with the index of each
    /// new connection, and once per turn with `None`, when returning false aborts.
    pub(crate) fn dial(
        &mut self,
        uids: &[String],
        at_a_time: usize,
        tries_max: u32,
        live: Teller<'_>,
        came: &mut dyn FnMut(Option<usize>) -> bool,
    ) -> anyhow::Result<Dialled> {
        let began = Instant::now();
        let mut dialled = Dialled { took: Duration::ZERO, latency: Latency::new()?, again: 0 };
        // (index, start time, attempt)
        let mut under_way: Vec<(usize, Instant, u32)> = Vec::with_capacity(at_a_time);
        let mut again: Vec<(usize, u32)> = Vec::new();
        let mut waiting = 0..uids.len();
        let mut up = Up(Vec::new());
        let mut done = 0;
        let mut swept = began;
        while done < uids.len() {
            anyhow::ensure!(came(None), "the run was stopped while connecting");
            while under_way.len() < at_a_time {
                let retry = again.pop();
                let Some((at, tries)) = retry.or_else(|| waiting.next().map(|at| (at, 1))) else {
                    break;
                };
                let uid = uids.get(at).map_or("", String::as_str);
                self.open(at, uid, at)?;
                under_way.push((at, Instant::now(), tries));
            }
            self.turn(Duration::from_millis(100), &mut up)?;
            self.flush();
            for at in up.0.drain(..) {
                if let Some(place) = under_way.iter().position(|dial| dial.0 == at) {
                    let (_, start, _) = under_way.swap_remove(place);
                    dialled.latency.record(nanos(start.elapsed()));
                    done += 1;
                    came(Some(at));
                }
            }
            if let Some((live, thread)) = live {
                let (done, errors) = (u64::try_from(done).unwrap_or(0), dialled.again);
                live.tell(thread, self.now(), || Told { done, errors, p99: 0 });
            }
            if swept.elapsed() > Duration::from_millis(200) {
                swept = Instant::now();
                for dial in under_way.iter().filter(|dial| dial.1.elapsed() > DIAL_TIME_MAX) {
                    self.gone.push((dial.0, Closed::Slow));
                }
            }
            for (at, why) in std::mem::take(&mut self.gone) {
                if !self.has(at) {
                    continue; // a refused connection reports both a write and a read error
                }
                let Some(place) = under_way.iter().position(|dial| dial.0 == at) else {
                    anyhow::bail!("connection {at} was lost during the connection phase: {why}");
                };
                let (_, _, tries) = under_way.swap_remove(place);
                self.close(at);
                if tries >= tries_max || matches!(why, Closed::Refused(_) | Closed::Protocol(_)) {
                    let peer = self.peer(at)?.address;
                    anyhow::bail!("cannot connect to {peer} (attempt {tries}): {why}");
                }
                dialled.again += 1;
                again.push((at, tries + 1));
            }
        }
        dialled.took = began.elapsed();
        Ok(dialled)
    }

    /// The endpoint of the connection with this index.
    fn peer(&self, at: usize) -> anyhow::Result<&Peer> {
        self.peers.get(at % self.peers.len().max(1)).context("no server")
    }

    /// Starts connecting to `node`, modulo the node count.
    pub(crate) fn open(&mut self, at: usize, uid: &str, node: usize) -> anyhow::Result<()> {
        let source = self.sources.get(at % self.sources.len().max(1));
        let mut socket =
            Socket::connect(self.peer(node)?, source.copied(), self.profile.tls.as_ref())?;
        self.poll.registry().register(
            &mut socket.tcp,
            Token(at),
            Interest::READABLE | Interest::WRITABLE,
        )?;
        if self.conns.len() <= at {
            self.conns.resize_with(at + 1, || None);
        }
        if let Some(place) = self.conns.get_mut(at) {
            *place = Some(Conn {
                socket,
                client: Speaker::new(at, uid, self.profile),
                written: 0,
                connected: false,
                dirty: false,
            });
        }
        Ok(())
    }

    fn close(&mut self, at: usize) {
        if let Some(mut conn) = self.conns.get_mut(at).and_then(Option::take) {
            self.tally = add(self.tally, conn.client.talk().tally);
            // The socket leaves epoll when it is closed; an error here changes nothing.
            let _ = self.poll.registry().deregister(&mut conn.socket.tcp);
        }
    }

    /// epoll has millisecond resolution, so short waits use a timerfd and very short ones do not
    /// block.
    fn arm(&self, wait: Duration) -> anyhow::Result<Option<Duration>> {
        if wait < Duration::from_micros(20) {
            return Ok(Some(Duration::ZERO));
        }
        if wait >= Duration::from_millis(5) {
            return Ok(Some(wait));
        }
        let expiration = Expiration::OneShot(TimeSpec::from_duration(wait));
        self.timer.set(expiration, TimerSetTimeFlags::empty())?;
        Ok(None)
    }

    fn writable(&mut self, at: usize) {
        let Some(Some(conn)) = self.conns.get_mut(at) else {
            return;
        };
        if !conn.connected {
            match conn.socket.tcp.take_error() {
                Ok(None) if conn.socket.tcp.peer_addr().is_ok() => conn.connected = true,
                Ok(None) => return,
                Ok(Some(error)) | Err(error) => {
                    return self.gone.push((at, Closed::Io(error.to_string())));
                }
            }
        }
        if conn.owes() {
            self.touch(at);
        }
    }

    fn read(&mut self, at: usize, sink: &mut impl Sink) {
        let clock = self.clock;
        let Some(Some(conn)) = self.conns.get_mut(at) else {
            return;
        };
        for turn in 0.. {
            if turn == READS {
                self.again.push(at);
                break;
            }
            let size = match conn.socket.read(&mut self.scratch) {
                Ok(0) => {
                    self.gone.push((at, Closed::End));
                    return;
                }
                Ok(size) => size,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) => {
                    self.gone.push((at, Closed::Io(error.to_string())));
                    return;
                }
            };
            sink.now(nanos(clock.elapsed()));
            let input = self.scratch.get_mut(..size).unwrap_or_default();
            if let Err(why) = conn.client.feed(input, self.profile, sink) {
                self.gone.push((at, why));
                return;
            }
            if conn.socket.is_drained_by(size, self.scratch.len()) {
                break; // drained: epoll reports further input
            }
        }
        if conn.owes() && !conn.dirty {
            conn.dirty = true;
            self.dirty.push(at);
        }
    }

    /// Pings a fraction of the clients every 100 ms, covering all of them once per interval.
    fn pings(&mut self) {
        let since = self.ping.last.elapsed();
        if since < Duration::from_millis(100) || self.conns.is_empty() {
            return;
        }
        self.ping.last = Instant::now();
        let share = since.as_secs_f64() / self.ping.every.as_secs_f64().max(0.001);
        let share =
            Duration::try_from_secs_f64(share * self.conns.len() as f64).unwrap_or_default();
        let count = usize::try_from(share.as_secs()).unwrap_or(0) + 1;
        for _ in 0..count.min(self.conns.len()) {
            self.ping.next = (self.ping.next + 1) % self.conns.len();
            self.ping_one(self.ping.next);
        }
    }

    fn ping_one(&mut self, at: usize) {
        let (profile, now) = (self.profile, self.now());
        if let Some(client) = self.client(at).filter(|client| client.talk().is_live) {
            client.ping(profile, now);
            self.touch(at);
        }
    }

    /// PINGs every client.
    pub(crate) fn ping_all(&mut self) {
        for at in 0..self.conns.len() {
            self.ping_one(at);
        }
    }
}

impl Wire for Engine<'_> {
    fn now(&self) -> u64 {
        nanos(self.clock.elapsed())
    }

    fn post(&mut self, at: usize, post: &Post<'_>) -> bool {
        let profile = self.profile;
        let Some(client) = self.client(at) else {
            return false;
        };
        client.send(profile, post);
        self.touch(at);
        true
    }

    fn backlog(&self, at: usize) -> usize {
        match self.conns.get(at) {
            Some(Some(conn)) => conn.client.talk().out.len() - conn.written,
            Some(None) | None => 0,
        }
    }

    /// One write per client.
    fn flush(&mut self) {
        for at in std::mem::take(&mut self.dirty) {
            let Some(Some(conn)) = self.conns.get_mut(at) else {
                continue;
            };
            conn.dirty = false;
            if !conn.connected {
                continue; // epoll reports when it connects
            }
            loop {
                let out = &mut conn.client.talk_mut().out;
                let rest = out.get(conn.written..).unwrap_or_default();
                if rest.is_empty() {
                    out.clear();
                    conn.written = 0;
                    match conn.socket.push() {
                        Err(error) if error.kind() != ErrorKind::WouldBlock => {
                            self.gone.push((at, Closed::Io(error.to_string())));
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
                        self.gone.push((at, Closed::Io(error.to_string())));
                        break;
                    }
                }
            }
        }
    }

    /// Does not write: the caller queues its own output and then calls [`Connections::flush`].
    fn turn(&mut self, wait: Duration, sink: &mut impl Sink) -> anyhow::Result<()> {
        let wait = if self.again.is_empty() { self.arm(wait)? } else { Some(Duration::ZERO) };
        let Some(mut events) = self.events.take() else {
            return Ok(());
        };
        match self.poll.poll(&mut events, wait) {
            Ok(()) => {}
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error.into()),
        }
        for at in std::mem::take(&mut self.again) {
            self.read(at, sink);
        }
        for event in &events {
            if event.token() == TIMER {
                // The read only clears the timer.
                let _ = self.timer.wait();
                continue;
            }
            let at = event.token().0;
            if event.is_writable() {
                self.writable(at);
            }
            if event.is_readable() || event.is_read_closed() || event.is_error() {
                self.read(at, sink);
            }
            if event.is_read_closed() {
                // A short read stops before the end of the stream, and epoll does not report it again.
                self.again.push(at);
            }
        }
        self.events = Some(events);
        self.pings();
        Ok(())
    }

    fn lose(&mut self) -> Vec<(usize, Closed)> {
        let mut lost = Vec::new();
        for (at, why) in std::mem::take(&mut self.gone) {
            // A connection is listed twice if both its write and its read failed.
            if self.has(at) {
                self.close(at);
                lost.push((at, why));
            }
        }
        lost
    }
}

/// Collects newly connected clients.
struct Up(Vec<usize>);

impl Sink for Up {
    fn live(&mut self, at: usize) {
        self.0.push(at);
    }

    fn answer(&mut self, _: usize, _: Answer) {}

    fn recv(&mut self, _: usize, _: &str, _: Option<u32>) {}
}

pub(crate) fn add(a: Tally, b: Tally) -> Tally {
    Tally { verified: a.verified + b.verified, wrong: a.wrong + b.wrong, pongs: a.pongs + b.pongs }
}

pub(crate) fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
