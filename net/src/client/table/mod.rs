//! A shard's client connection table: slab slots, output buffers and states. The tasks in
//! [`crate::client::socket_io`] perform the I/O.
//!
//! ```text
//!            Effect::Close, or the peer's FIN       output sent → FIN
//!   Open ───────────────────────────────► Closing ─────────────────► (peer's FIN) ──► removed
//!     │ output over limit, or send failed     │ timeout
//!     └──────────────► Dead ◄─────────────────┘   shutdown; read and send complete ──► removed
//! ```
//!
//! A slot is reused, with the next generation, once its connection has read EOF and has no send in
//! flight.

mod backpressure;
mod handshakes;
mod proxied;
mod slow_consumer;
mod tls;

use std::{collections::VecDeque, sync::Arc, task::Waker};

use jindou_core::{
    effect::Lag,
    model::id::{ConnId, ShardId},
    util::{map::Map, recent_usage::RecentUsage},
};

pub(crate) use self::tls::{ConnTls, ReceiveOutcome};
use self::{handshakes::Handshakes, slow_consumer::Watchlist};
use crate::{
    admission::Permit,
    counters::Counters,
    runtime::rt::{SocketGuard, WriteHalf},
    settings::NetSettings,
    sys::{self, Direction},
};

/// Slab slots addressable by a [`ConnId`].
const SLAB_CAPACITY: usize = 1 << 22;
/// Generations representable in a [`ConnId`].
const GENERATION_COUNT: u32 = 1 << 20;
/// Overdue connections shut down per turn.
const SWEEP_COUNT_MAX: u64 = 256;
/// Limits on the number and size of pooled buffers.
const POOL_COUNT_MAX: usize = 1024;
const POOL_SIZE_MAX: usize = 8 << 10;

/// See the state diagram in the module documentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Readable and writable.
    Open,
    /// Input is discarded; queued output is sent, followed by FIN.
    Closing,
    /// Shut down both ways.
    Dead,
}

struct Conn {
    /// `None` while a send is in flight, and after FIN.
    write: Option<WriteHalf>,
    /// Allows an abort after both halves have been dropped.
    socket: SocketGuard,
    phase: Phase,
    /// Whether the state machine may write: until it closes the connection, or for one more step
    /// after the peer does, to respond to earlier input.
    is_writable: bool,
    /// Whether the connection is listed for the next flush.
    dirty: bool,
    /// EOF has not been read yet.
    reading: bool,
    /// Output queued behind the send in flight.
    output: Vec<u8>,
    /// Bytes in flight, or 0.
    sending_size: usize,
    /// Orders the sends in flight by their start.
    send_number: u64,
    /// What the state machine was last told about its output.
    lag: Option<Lag>,
    /// The bytes read while reads had to wait. See [`crate::client::read_quota`].
    usage: RecentUsage,
    /// `None` for plaintext.
    tls: Option<Box<ConnTls>>,
    /// Counts against the connection limits.
    permit: Permit,
}

impl Conn {
    /// Whether the state machine has received `Event::Opened`.
    fn is_announced(&self) -> bool {
        !self.tls.as_ref().is_some_and(|tls| tls.is_handshaking())
    }
}

struct SlabEntry {
    generation: u32,
    conn: Option<Box<Conn>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteOutcome {
    /// Sent by the next flush.
    Queued,
    /// The connection is closed.
    Gone,
    /// The output limit was exceeded and the connection was aborted.
    TooSlow,
}

/// A send to start.
pub(crate) struct PendingSend {
    pub(crate) conn: ConnId,
    pub(crate) write: WriteHalf,
    pub(crate) buffer: Vec<u8>,
}

/// The next action after a send completes.
pub(crate) enum SendOutcome {
    /// More output was queued.
    Again(WriteHalf, Vec<u8>),
    /// No output remains.
    Done,
    /// The driver must finish closing the connection.
    Closing,
    /// The connection failed and the state machine must be notified.
    Broken,
}

pub(crate) struct ConnTable {
    shard: ShardId,
    slab: Vec<SlabEntry>,
    free: Vec<u32>,
    dirty: Vec<ConnId>,
    /// Deadlines of closing connections, ascending because all use the same timeout.
    closing: VecDeque<(u64, ConnId)>,
    handshakes: Handshakes,
    /// When a failed handshake may next be logged.
    next_handshake_log_ms: u64,
    /// Paused connections, with the reader if it is waiting.
    paused: Map<ConnId, Option<Waker>>,
    watchlist: Watchlist,
    pool: Vec<Vec<u8>>,
    output_size: usize,
    send_count: u64,
    open_count: usize,
    settings: NetSettings,
    counters: Arc<Counters>,
}

impl ConnTable {
    pub(crate) fn new(shard: ShardId, settings: NetSettings, counters: Arc<Counters>) -> Self {
        Self {
            shard,
            slab: Vec::new(),
            free: Vec::new(),
            dirty: Vec::new(),
            closing: VecDeque::new(),
            handshakes: Handshakes::default(),
            next_handshake_log_ms: 0,
            paused: Map::default(),
            watchlist: Watchlist::default(),
            pool: Vec::new(),
            output_size: 0,
            send_count: 0,
            open_count: 0,
            settings,
            counters,
        }
    }

    /// Connections in the table.
    pub(crate) fn count(&self) -> usize {
        self.open_count
    }

    /// Queued bytes across all connections.
    pub(crate) fn output_size(&self) -> usize {
        self.output_size
    }

    /// Adds a connection that was established at `since_ms`. Returns `None` if the table is full.
    pub(crate) fn insert(
        &mut self,
        write: WriteHalf,
        permit: Permit,
        tls: Option<ConnTls>,
        since_ms: u64,
    ) -> Option<ConnId> {
        let number = match self.free.pop() {
            Some(number) => number,
            None if self.slab.len() < SLAB_CAPACITY => {
                self.slab.push(SlabEntry { generation: 0, conn: None });
                u32::try_from(self.slab.len() - 1).ok()?
            }
            None => return None,
        };
        let slot = self.slab.get_mut(usize::try_from(number).ok()?)?;
        // Skip generation 0, so that no ID is 0.
        slot.generation = (slot.generation + 1) % GENERATION_COUNT;
        slot.generation = slot.generation.max(1);
        slot.conn = Some(Box::new(Conn {
            socket: write.socket(),
            write: Some(write),
            phase: Phase::Open,
            is_writable: true,
            dirty: false,
            reading: true,
            output: Vec::new(),
            sending_size: 0,
            send_number: 0,
            lag: None,
            usage: RecentUsage::default(),
            tls: tls.map(Box::new),
            permit,
        }));
        let id = ConnId::new(self.shard, number, slot.generation);
        self.count_open(self.open_count + 1);
        self.begin_handshake(id, since_ms);
        Some(id)
    }

    fn count_open(&mut self, count: usize) {
        self.open_count = count;
        self.counters.open.set(count as u64);
    }

    fn count_output(&mut self, size: usize) {
        self.output_size = size;
        self.counters.output_size.set(size as u64);
    }

    fn get(&mut self, id: ConnId) -> Option<&mut Conn> {
        find(&mut self.slab, self.shard, id)
    }

    /// The phase; `Dead` when there is no such connection.
    pub(crate) fn phase(&mut self, id: ConnId) -> Phase {
        self.get(id).map_or(Phase::Dead, |conn| conn.phase)
    }

    /// What a connection has recently been served while reads had to wait.
    pub(crate) fn usage(&mut self, id: ConnId) -> Option<&mut RecentUsage> {
        self.get(id).map(|conn| &mut conn.usage)
    }

    fn mark_dirty(&mut self, id: ConnId) {
        if let Some(conn) = self.get(id)
            && !conn.dirty
        {
            conn.dirty = true;
            self.dirty.push(id);
        }
    }

    /// Adds to the output of a connection.
    pub(crate) fn write(&mut self, id: ConnId, bytes: &[u8]) -> WriteOutcome {
        let written = match find(&mut self.slab, self.shard, id) {
            None => WriteOutcome::Gone,
            Some(conn) if !conn.is_writable => WriteOutcome::Gone,
            Some(conn) if conn.backlog_size() + bytes.len() > self.settings.output_size_max => {
                WriteOutcome::TooSlow
            }
            Some(conn) => {
                if conn.output.capacity() == 0
                    && let Some(buffer) = self.pool.pop()
                {
                    conn.output = buffer;
                }
                conn.output.extend_from_slice(bytes);
                self.output_size += bytes.len();
                self.counters.output_size.set(self.output_size as u64);
                if !conn.dirty {
                    conn.dirty = true;
                    self.dirty.push(id);
                }
                WriteOutcome::Queued
            }
        };
        if written == WriteOutcome::TooSlow {
            self.kill(id);
        }
        written
    }

    /// Closes gracefully: sends queued output, then FIN.
    pub(crate) fn close(&mut self, id: ConnId, now_ms: u64) {
        self.begin_close(id, now_ms);
        if let Some(conn) = self.get(id) {
            conn.is_writable = false;
        }
    }

    fn begin_close(&mut self, id: ConnId, now_ms: u64) {
        let deadline_ms = now_ms + self.settings.close_ms;
        if let Some(conn) = self.get(id)
            && conn.phase == Phase::Open
        {
            conn.phase = Phase::Closing;
            self.closing.push_back((deadline_ms, id));
            self.resume(id);
            self.mark_dirty(id);
            self.release_handshake(id);
        }
    }

    /// Aborts a connection. Its next read and its pending send fail.
    pub(crate) fn kill(&mut self, id: ConnId) {
        let Some(conn) = self.get(id) else {
            return;
        };
        conn.phase = Phase::Dead;
        conn.is_writable = false;
        sys::shutdown(&conn.socket, Direction::Both);
        let output = std::mem::take(&mut conn.output);
        self.count_output(self.output_size - output.len());
        self.recycle(output);
        self.resume(id);
        self.mark_dirty(id);
        self.release_handshake(id);
    }

    /// Handles the peer's FIN (`clean`) or a read error. Returns whether to notify the state
    /// machine.
    pub(crate) fn read_ended(&mut self, id: ConnId, clean: bool, now_ms: u64) -> bool {
        self.report_abandoned_handshake(id, now_ms);
        let Some(conn) = self.get(id) else {
            return false;
        };
        conn.reading = false;
        let was_open = conn.phase == Phase::Open && conn.is_announced();
        if clean {
            self.begin_close(id, now_ms);
            self.mark_dirty(id);
        } else {
            self.kill(id);
        }
        was_open
    }

    /// Handles a completed send.
    pub(crate) fn on_sent(
        &mut self,
        id: ConnId,
        write: WriteHalf,
        mut buffer: Vec<u8>,
        ok: bool,
    ) -> SendOutcome {
        buffer.clear();
        if ok {
            self.encrypt_output(id);
        }
        let Some(conn) = find(&mut self.slab, self.shard, id) else {
            self.recycle(buffer);
            return SendOutcome::Done;
        };
        let done = std::mem::take(&mut conn.sending_size);
        if ok && conn.phase != Phase::Dead && !conn.output.is_empty() {
            std::mem::swap(&mut conn.output, &mut buffer);
            self.send_count += 1;
            (conn.sending_size, conn.send_number) = (buffer.len(), self.send_count);
            self.count_output(self.output_size - done);
            return SendOutcome::Again(write, buffer);
        }
        conn.write = Some(write);
        let is_known = conn.is_announced();
        let was_open = conn.phase == Phase::Open;
        if conn.output.is_empty() {
            // An idle connection keeps no buffer from a burst.
            conn.output = Vec::new();
        }
        self.count_output(self.output_size - done);
        self.recycle(buffer);
        if ok {
            // Do not finish closing here: the state machine may still respond to earlier input.
            if was_open {
                return SendOutcome::Done;
            }
            self.mark_dirty(id);
            return SendOutcome::Closing;
        }
        self.kill(id);
        if was_open && is_known { SendOutcome::Broken } else { SendOutcome::Closing }
    }

    /// Passes every ready send to `start` and advances closing connections.
    pub(crate) fn flush(&mut self, mut start: impl FnMut(PendingSend)) {
        let mut dirty = std::mem::take(&mut self.dirty);
        for id in dirty.drain(..) {
            if self.get(id).is_some_and(|conn| conn.tls.is_some() && conn.write.is_some()) {
                self.encrypt_output(id);
            }
            let Some(conn) = find(&mut self.slab, self.shard, id) else {
                continue;
            };
            conn.dirty = false;
            if !conn.output.is_empty()
                && let Some(write) = conn.write.take()
            {
                let buffer = std::mem::take(&mut conn.output);
                self.send_count += 1;
                (conn.sending_size, conn.send_number) = (buffer.len(), self.send_count);
                start(PendingSend { conn: id, write, buffer });
            } else {
                self.advance_close(id);
            }
        }
        // Reuse the allocation. Nothing was added during the loop.
        self.dirty = dirty;
    }

    /// Sends FIN once a closing connection's output is flushed, and removes the connection once
    /// both directions have finished.
    fn advance_close(&mut self, id: ConnId) {
        let Some(conn) = self.get(id) else {
            return;
        };
        if conn.phase == Phase::Open || conn.sending_size > 0 || !conn.output.is_empty() {
            return;
        }
        let is_over = !conn.reading;
        conn.is_writable = false;
        drop(conn.write.take());
        if is_over && let Some(slot) = self.slab.get_mut(id.index()) {
            slot.conn = None;
            self.count_open(self.open_count - 1);
            if let Ok(number) = u32::try_from(id.index()) {
                self.free.push(number);
            }
        }
    }

    /// When [`ConnTable::sweep`] is next due.
    pub(crate) fn deadline(&self) -> Option<u64> {
        let closing = self.closing.front().map(|&(deadline, _)| deadline);
        [closing, self.handshake_deadline(), self.readers_deadline()].into_iter().flatten().min()
    }

    /// Aborts connections whose close or handshake has timed out. Returns the number of close
    /// timeouts.
    pub(crate) fn sweep(&mut self, now_ms: u64) -> u64 {
        let mut count = 0;
        while self.abort_stalled_handshake(self.settings.handshake_ms, now_ms) {}
        while let Some(&(deadline, id)) = self.closing.front() {
            if deadline > now_ms || count == SWEEP_COUNT_MAX {
                break;
            }
            self.closing.pop_front();
            if self.phase(id) == Phase::Closing {
                self.kill(id);
                count += 1;
            }
        }
        count
    }

    /// The IDs of all connections.
    pub(crate) fn ids(&self) -> Vec<ConnId> {
        self.slab
            .iter()
            .zip(0_u32..)
            .filter(|(slot, _)| slot.conn.is_some())
            .map(|(slot, number)| ConnId::new(self.shard, number, slot.generation))
            .collect()
    }

    /// Returns a buffer to the pool, within the pool's limits.
    fn recycle(&mut self, mut buffer: Vec<u8>) {
        if (1..=POOL_SIZE_MAX).contains(&buffer.capacity()) && self.pool.len() < POOL_COUNT_MAX {
            buffer.clear();
            self.pool.push(buffer);
        }
    }
}

fn find(slots: &mut [SlabEntry], shard: ShardId, id: ConnId) -> Option<&mut Conn> {
    let number = id.index();
    let slot = slots.get_mut(number)?;
    let number = u32::try_from(number).ok()?;
    if ConnId::new(shard, number, slot.generation) != id {
        return None;
    }
    slot.conn.as_deref_mut()
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use std::{
        io::Write as _,
        net::{TcpListener, TcpStream},
        os::{fd::AsRawFd as _, unix::net::UnixStream},
    };

    use super::*;
    use crate::{
        admission::Admission,
        runtime::{probe::DriverKind, rt, uring_size::UringSize},
    };

    /// The kernel may reuse a closed descriptor immediately, on any thread.
    #[test]
    fn reset_after_fin_spares_reused_descriptor() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let _peer = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (stream, peer) = listener.accept().unwrap();
        let number = stream.as_raw_fd();
        let permit = Admission::new(0, 0).admit(&stream, peer.ip()).unwrap();
        rt::build(DriverKind::Epoll, UringSize::default()).unwrap().block_on(async {
            let mut conns = ConnTable::new(ShardId(0), NetSettings::default(), Arc::default());
            let (read, write) = rt::split(monoio::net::TcpStream::from_std(stream).unwrap());
            let id = conns.insert(write, permit, None, 0).unwrap();
            conns.close(id, 0);
            conns.flush(|_| panic!("nothing was written"));
            drop(read);

            let mut others = Vec::<UnixStream>::new();
            while others.last().is_none_or(|last| last.as_raw_fd() < number) {
                others.extend(<[_; 2]>::from(UnixStream::pair().unwrap()));
            }
            conns.read_ended(id, false, 0);
            for other in &mut others {
                other.write_all(b"still open").unwrap();
            }
            conns.flush(|_| panic!("nothing was written"));
            assert_eq!(conns.count(), 0);
        });
    }
}
