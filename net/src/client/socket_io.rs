//! Client socket I/O. A turn's output is sent as one batch, and on io_uring input is read in batches too. A connection
//! gets a task only when it has to wait: for room in its socket, or for its turn to be read.
//!
//! An idle connection holds no buffer. On io_uring it has no task either; on epoll its reader stays
//! parked.

use std::{
    future::poll_fn,
    io::ErrorKind,
    pin::pin,
    slice,
    task::{Context, Poll, ready},
};

use jindou_core::{effect::Event, model::id::ConnId, util::recent_usage::RecentUsage};

use crate::{
    client::{
        batch_io::{DIRECT_COUNT_MAX, READ_SIZE},
        read_quota::{ReadQuota, Ticket, usage_of},
        readiness::Readable,
        table::{PendingSend, Phase, ReceiveOutcome, SendOutcome},
    },
    runtime::{
        handle::Handle,
        rt::{self, ReadHalf, WriteHalf, is_transient},
    },
};

/// Reads of one connection per turn.
const READ_COUNT_MAX: u32 = 4;

/// The reason a reader stopped.
enum ReadEnd {
    /// The peer's FIN.
    Clean,
    /// An error or a local abort.
    Broken,
}

/// Reads a connection. The task is never cancelled; shutting the socket down makes it read EOF.
pub(crate) struct Reader {
    handle: Handle,
    conn: ConnId,
    half: ReadHalf,
}

impl Reader {
    /// Starts reading a new connection.
    pub(crate) fn start(handle: Handle, conn: ConnId, half: ReadHalf) {
        let Some(readiness) = &handle.0.readiness else {
            let mut reader = Self { handle, conn, half };
            return rt::spawn(async move {
                let end = reader.read_shared().await;
                reader.end(&end);
            });
        };
        if readiness.add(conn, half).is_err() {
            handle.0.counters.accept_errors.add(1);
            handle.read_ended(conn, &ReadEnd::Broken);
        }
    }

    /// On io_uring: reads each connection once. Those that must wait, or have more input, get a task.
    pub(crate) fn read_batch(handle: &Handle, batch: &mut Vec<Readable>) {
        for readable in batch.extract_if(.., |readable| !handle.try_begin_read(readable.conn)) {
            rt::spawn(read_until_drained(
                handle.clone(),
                Undrained { readable, must_yield: false },
            ));
        }
        let mut batch_io = handle.0.batch_io.borrow_mut();
        let reads = batch_io.receive(batch.as_slice());
        for (readable, (result, bytes)) in batch.drain(..).zip(reads) {
            if let Some(undrained) = handle.finish_read(readable, &result, bytes) {
                rt::spawn(read_until_drained(handle.clone(), undrained));
            }
        }
    }

    fn end(self, end: &ReadEnd) {
        drop(self.half);
        self.handle.read_ended(self.conn, end);
    }

    /// On epoll: a pending read uses the shared buffer only once data arrives.
    async fn read_shared(&mut self) -> ReadEnd {
        let (mut turn, mut count) = (0, 0);
        loop {
            self.handle.wait_for_handshake_quota(self.conn).await;
            let Some(buffer) = &self.handle.0.shared_buffer else { return ReadEnd::Broken };
            let (mut since_us, mut unread_us) = (None, 0);
            let result = {
                let (mut read, mut ticket) =
                    (pin!(self.half.read_shared(buffer)), Ticket::default());
                // Checked at every wake-up: the socket is read only while `read` is polled.
                poll_fn(|context| {
                    ready!(self.handle.poll_may_read(
                        self.conn,
                        &mut ticket,
                        &mut since_us,
                        context
                    ));
                    unread_us = self.handle.end_wait(&mut since_us);
                    read.as_mut().poll(context)
                })
                .await
            };
            self.handle.0.read_quota.charge(1);
            let size = *result.as_ref().unwrap_or(&0);
            let end = buffer
                .with(size, |bytes| self.handle.on_read(self.conn, &result, bytes, unread_us));
            if let Some(end) = end {
                return end;
            }
            // Yield, so that a continuous sender cannot starve other connections.
            let turn_now = self.handle.0.gate.turn();
            count = if turn == turn_now { count + 1 } else { 1 };
            turn = turn_now;
            if count >= READ_COUNT_MAX || !self.handle.has_room() {
                self.handle.yield_turn().await;
            }
        }
    }
}

/// A connection that has to be read again before it is parked.
struct Undrained {
    readable: Readable,
    /// The last read may have left data. Yielding keeps a continuous sender from starving other connections.
    must_yield: bool,
}

/// On io_uring: drains a socket, then returns the connection to [`crate::client::readiness`].
async fn read_until_drained(handle: Handle, first: Undrained) {
    let mut next = Some(first);
    while let Some(Undrained { mut readable, must_yield }) = next {
        if must_yield {
            handle.yield_turn().await;
        }
        let (conn, mut ticket) = (readable.conn, Ticket::default());
        handle.wait_for_handshake_quota(conn).await;
        let since_us = &mut readable.waiting_since_us;
        poll_fn(|context| handle.poll_may_read(conn, &mut ticket, since_us, context)).await;
        handle.0.read_quota.charge(1);
        next = handle.read_once(readable);
    }
}

impl Handle {
    /// Charges a read to this turn, unless the connection has to wait.
    fn try_begin_read(&self, conn: ConnId) -> bool {
        let is_paused = self.0.conns.borrow().is_paused(conn);
        !is_paused
            && !self.is_handshaking(conn)
            && self.has_room()
            && self.0.read_quota.try_charge()
    }

    fn read_once(&self, readable: Readable) -> Option<Undrained> {
        let mut batch_io = self.0.batch_io.borrow_mut();
        let (result, bytes) = batch_io.receive(slice::from_ref(&readable)).next()?;
        self.finish_read(readable, &result, bytes)
    }

    /// On io_uring: handles a read, and parks the connection if it is drained, which a short read shows.
    fn finish_read(
        &self,
        mut readable: Readable,
        result: &std::io::Result<usize>,
        bytes: &[u8],
    ) -> Option<Undrained> {
        let unread_us = self.end_wait(&mut readable.waiting_since_us);
        let conn = readable.conn;
        if let Some(end) = self.on_read(conn, result, bytes, unread_us) {
            drop(readable);
            self.read_ended(conn, &end);
            return None;
        }
        let is_drained = match result {
            Ok(size) => *size < READ_SIZE && !readable.has_urgent,
            Err(error) => error.kind() == ErrorKind::WouldBlock,
        };
        let readable =
            if is_drained { self.0.readiness.as_ref()?.park(readable)? } else { readable };
        Some(Undrained { readable, must_yield: !is_drained })
    }

    /// Delays a TLS handshake step while this turn has had enough of them: each may cost a signature.
    async fn wait_for_handshake_quota(&self, conn: ConnId) {
        if self.is_handshaking(conn) {
            self.wait_for_quota(&self.0.handshake_quota).await;
        }
    }

    /// Waits for a turn that has room in `quota`, and charges one read.
    pub(crate) async fn wait_for_quota(&self, quota: &ReadQuota) {
        let mut ticket = Ticket::default();
        poll_fn(|context| {
            let poll = quota.poll(&mut ticket, RecentUsage::default, true, context);
            if poll.is_pending() {
                self.0.notify.notify();
            }
            poll
        })
        .await;
        quota.charge(1);
    }

    fn is_handshaking(&self, conn: ConnId) -> bool {
        self.0.has_tls.get() && self.0.conns.borrow_mut().is_handshaking(conn)
    }

    /// Handles the result of a read that received `bytes` after waiting `unread_us`.
    fn on_read(
        &self,
        conn: ConnId,
        result: &std::io::Result<usize>,
        bytes: &[u8],
        unread_us: u32,
    ) -> Option<ReadEnd> {
        match result {
            Ok(0) => Some(ReadEnd::Clean),
            Ok(_) => self.on_bytes(conn, bytes, unread_us),
            Err(error) if is_transient(error) => None,
            Err(_) => Some(ReadEnd::Broken),
        }
    }

    /// A connection's place in the order of reads.
    pub(crate) fn rank(&self, conn: ConnId, now_us: u64) -> RecentUsage {
        self.0.conns.borrow_mut().usage(conn).copied().unwrap_or_default().rank(now_us)
    }

    fn has_room(&self) -> bool {
        !self.0.gate.is_closed()
            && self.0.inbox.borrow().bytes.len() <= self.0.settings.inbox_size_max
    }

    /// Ready when the connection is not paused and the next step has room for another read.
    fn poll_may_read(
        &self,
        conn: ConnId,
        ticket: &mut Ticket,
        since_us: &mut Option<u64>,
        context: &Context<'_>,
    ) -> Poll<()> {
        let mut poll = self.0.conns.borrow_mut().poll_resumed(conn, context);
        if poll.is_ready() {
            let rank = || self.rank(conn, self.now().mono_us);
            poll = self.0.read_quota.poll(ticket, rank, self.has_room(), context);
            if poll.is_pending() {
                self.0.notify.notify();
            }
        }
        if poll.is_pending() {
            since_us.get_or_insert_with(|| self.now().mono_us);
        }
        poll
    }

    /// Ends the wait for a read, if there was one, and returns its length in µs.
    fn end_wait(&self, since_us: &mut Option<u64>) -> u32 {
        let waited_us = since_us.take().map_or(0, |since_us| self.now().mono_us - since_us);
        u32::try_from(waited_us).unwrap_or(u32::MAX)
    }

    /// Handles the end of a connection's input.
    fn read_ended(&self, conn: ConnId, end: &ReadEnd) {
        let now_ms = self.now().mono_ms;
        let is_clean = matches!(end, ReadEnd::Clean);
        let must_notify = self.0.conns.borrow_mut().read_ended(conn, is_clean, now_ms);
        if must_notify {
            self.push(Event::Closed { conn });
        } else {
            // The driver finishes closing the connection.
            self.0.notify.notify();
        }
    }

    /// Passes bytes to the state machine, or discards them if the connection is closing.
    fn on_bytes(&self, conn: ConnId, bytes: &[u8], unread_us: u32) -> Option<ReadEnd> {
        self.0.counters.reads.add(1);
        self.0.counters.bytes_in.add(bytes.len() as u64);
        let mut conns = self.0.conns.borrow_mut();
        if conns.phase(conn) != Phase::Open {
            return None;
        }
        if unread_us > 0
            && let Some(usage) = conns.usage(conn)
        {
            usage.add(usage_of(bytes.len()), self.now().mono_us);
        }
        let now_ms = || self.now().mono_ms;
        let taken = conns.receive(conn, bytes, unread_us, &mut self.0.inbox.borrow_mut(), now_ms);
        self.0.notify.notify();
        match taken {
            ReceiveOutcome::Accepted => {}
            ReceiveOutcome::Ended => return Some(ReadEnd::Clean),
            ReceiveOutcome::Invalid { must_notify: true } => self.push(Event::Closed { conn }),
            ReceiveOutcome::Invalid { must_notify: false } => {}
        }
        None
    }

    /// Starts all ready sends, links first, so that peers learn of a change before clients can act
    /// on it. Returns their number, or 0 if a few were made directly.
    pub(crate) fn flush(&self) -> usize {
        let mut is_behind_others = false;
        for flush in self.0.flushers.borrow().iter() {
            is_behind_others |= flush();
        }
        let mut sends = self.0.sends.take();
        self.0.conns.borrow_mut().flush(|send| sends.push(send));
        let count = sends.len();
        let start_task = |send| rt::spawn(write(self.clone(), send));
        if is_behind_others {
            sends.drain(..).for_each(start_task);
        } else {
            let mut batch_io = self.0.batch_io.borrow_mut();
            let results =
                batch_io.send(sends.iter().map(|send| (&send.write, send.buffer.as_slice())));
            for (send, result) in sends.drain(..).zip(results) {
                // An error recurs when the remainder is sent, and is handled there.
                if let Some(rest) = self.remainder(send, result.unwrap_or(0)) {
                    self.report_backlog(rest.conn);
                    start_task(rest);
                }
            }
        }
        self.0.sends.replace(sends);
        if is_behind_others || count > DIRECT_COUNT_MAX { count } else { 0 }
    }

    /// Records that the socket accepted `size` bytes, and returns any output that remains.
    fn remainder(&self, mut send: PendingSend, size: usize) -> Option<PendingSend> {
        self.count_send(size);
        if size < send.buffer.len() {
            send.buffer.drain(..size);
            return Some(send);
        }
        self.on_sent(send.conn, send.write, send.buffer, true)
    }

    pub(crate) fn report_backlog(&self, conn: ConnId) {
        let change = self.0.conns.borrow_mut().lag_change(conn, || self.now().mono_us);
        if let Some(event) = change {
            self.push(event);
        }
    }

    fn count_send(&self, size: usize) {
        self.0.counters.sends.add(1);
        self.0.counters.bytes_out.add(size as u64);
    }

    /// Completes a successful or failed send. Returns output queued in the meantime.
    fn on_sent(
        &self,
        conn: ConnId,
        write: WriteHalf,
        buffer: Vec<u8>,
        ok: bool,
    ) -> Option<PendingSend> {
        let sent = self.0.conns.borrow_mut().on_sent(conn, write, buffer, ok);
        self.report_backlog(conn);
        match sent {
            SendOutcome::Again(write, buffer) => return Some(PendingSend { conn, write, buffer }),
            SendOutcome::Done => {}
            SendOutcome::Closing => self.0.notify.notify(),
            SendOutcome::Broken => self.push(Event::Closed { conn }),
        }
        None
    }
}

/// Sends a buffer, then any further output, until the queue is empty.
async fn write(handle: Handle, mut send: PendingSend) {
    // The kernel takes some bytes even for a client that reads nothing.
    let (conn, mut has_waited) = (send.conn, false);
    loop {
        let count = |size| {
            handle.count_send(size);
            if std::mem::replace(&mut has_waited, true) {
                handle.0.conns.borrow_mut().on_progress(conn, size, handle.now().mono_us);
            }
        };
        let (outcome, buffer) = send.write.write_all(send.buffer, count).await;
        match handle.on_sent(send.conn, send.write, buffer, outcome.is_ok()) {
            Some(more) => send = more,
            None => return,
        }
    }
}
