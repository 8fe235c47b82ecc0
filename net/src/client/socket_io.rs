//! Client socket I/O: one read task per connection and one write task per burst of output.
//!
//! An idle connection holds no buffer. On io_uring it has no task either; on epoll its reader stays
//! parked.

use std::{
    cell::Cell,
    future::poll_fn,
    io::ErrorKind,
    mem,
    pin::pin,
    task::{Context, Poll, ready},
};

use jindou_core::{effect::Event, model::id::ConnId};

use crate::{
    client::{
        read_quota::Ticket,
        readiness::Ready,
        table::{PendingSend, Phase, ReceiveOutcome, SendOutcome},
    },
    runtime::{
        handle::Handle,
        rt::{self, ReadHalf, WriteHalf, is_transient},
    },
    sys,
};

/// Reads of one connection per turn.
const READ_COUNT_MAX: u32 = 4;
/// On io_uring reads start before their sizes are known. One that follows a full buffer counts as this many.
const FULL_READ_COST: usize = 4;

/// Up to this many reads or sends per turn use direct system calls. The ring is cheaper for larger
/// batches but costs an extra runtime iteration.
const DIRECT_IO_COUNT_MAX: usize = 4;

/// Estimates read load from the last turn that had reads. All reads of a turn take the same path:
/// otherwise the faster ones would cause an extra turn, which costs more than they save.
#[derive(Debug, Default)]
pub(crate) struct ReadLoad {
    turn: Cell<u64>,
    count: Cell<usize>,
    is_low: Cell<bool>,
}

impl ReadLoad {
    /// Records a read in this turn and returns whether load is low.
    fn read(&self, turn: u64) -> bool {
        if self.turn.replace(turn) != turn {
            self.is_low.set(self.count.replace(0) <= DIRECT_IO_COUNT_MAX);
        }
        self.count.set(self.count.get().saturating_add(1));
        self.is_low.get()
    }
}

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
    /// Whether the previous read filled its buffer.
    was_full: bool,
}

impl Reader {
    /// Starts reading a new connection.
    pub(crate) fn start(handle: Handle, conn: ConnId, half: ReadHalf) {
        let Some(readiness) = &handle.0.readiness else {
            let mut reader = Self { handle, conn, half, was_full: false };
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

    /// On io_uring: drains the socket, then returns the connection to [`crate::client::readiness`].
    pub(crate) fn resume(handle: Handle, conn: ConnId, half: ReadHalf, mut ready: Ready) {
        let mut reader = Self { handle, conn, half, was_full: false };
        rt::spawn(async move {
            loop {
                if let Some(end) = reader.read_pooled(ready).await {
                    return reader.end(&end);
                }
                let Some(readiness) = &reader.handle.0.readiness else { return };
                let Some(more) = readiness.park(conn, reader.half) else { return };
                (reader.half, ready) = more;
            }
        });
    }

    fn end(self, end: &ReadEnd) {
        drop(self.half);
        self.handle.read_ended(self.conn, end);
    }

    /// On io_uring: one read into a pooled buffer. A short read means the socket is drained.
    ///
    /// Under load the read goes through the ring. That costs the same as a pending read with a
    /// dedicated buffer, and 12 % less than one `recv` per connection (128 B echo: 6.2 against 7.1
    /// µs).
    async fn read_pooled(&mut self, ready: Ready) -> Option<ReadEnd> {
        let shared = &*self.handle.0;
        let mut buffer = self.acquire_buffer().await;
        let is_low_load = shared.read_load.read(shared.gate.turn());
        // While a read is in the ring, its socket is empty and its handshake would seem stalled.
        let (result, buffer) = if is_low_load || ready != Ready::Certain || self.is_handshaking() {
            (sys::receive(&self.half, &mut buffer), buffer)
        } else {
            // Data is available, so this completes with the next submission.
            self.half.read(buffer).await
        };
        self.was_full = buffer.len() == buffer.capacity();
        let is_drained = match &result {
            Ok(size) => *size < buffer.capacity() && ready != Ready::UrgentData,
            Err(error) => error.kind() == ErrorKind::WouldBlock,
        };
        let end = self.on_read(&result, &buffer);
        shared.pool.borrow_mut().release(buffer);
        if end.is_none() && !is_drained {
            shared.readiness.as_ref()?.mark_ready(self.conn);
            // Yield, so that a continuous sender cannot starve other connections.
            self.handle.yield_turn().await;
        }
        end
    }

    /// On epoll: a pending read uses the shared buffer only once data arrives.
    async fn read_shared(&mut self) -> ReadEnd {
        let (mut turn, mut count) = (0, 0);
        loop {
            self.wait_for_handshake_quota().await;
            let Some(buffer) = &self.handle.0.shared_buffer else { return ReadEnd::Broken };
            let result = {
                let (mut read, mut ticket) =
                    (pin!(self.half.read_shared(buffer)), Ticket::default());
                // Checked at every wake-up: the socket is read only while `read` is polled.
                poll_fn(|context| {
                    ready!(self.handle.poll_may_read(self.conn, &mut ticket, context));
                    read.as_mut().poll(context)
                })
                .await
            };
            self.handle.0.read_quota.charge(1);
            let size = *result.as_ref().unwrap_or(&0);
            let end = buffer.with(size, |bytes| self.on_read(&result, bytes));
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

    /// Waits for a free read buffer and for room in the next step.
    async fn acquire_buffer(&self) -> Vec<u8> {
        self.wait_for_handshake_quota().await;
        let mut ticket = Ticket::default();
        poll_fn(|context| self.handle.poll_may_read(self.conn, &mut ticket, context)).await;
        self.handle.0.read_quota.charge(if self.was_full { FULL_READ_COST } else { 1 });
        let mut has_waited = false;
        loop {
            let pool = &self.handle.0.pool;
            if let Some(buffer) = pool.borrow_mut().try_acquire() {
                return buffer;
            }
            // Nothing else wakes a read task, so it is enqueued only once.
            let mut is_woken = false;
            poll_fn(|context| {
                if mem::replace(&mut is_woken, true) {
                    return Poll::Ready(());
                }
                pool.borrow_mut().wait(context.waker().clone(), has_waited);
                Poll::Pending
            })
            .await;
            has_waited = true;
        }
    }

    /// Delays a TLS handshake step while this turn has had enough of them: each may cost a signature.
    async fn wait_for_handshake_quota(&self) {
        if !self.is_handshaking() {
            return;
        }
        let (shared, mut ticket) = (&self.handle.0, Ticket::default());
        poll_fn(|context| {
            let poll = shared.handshake_quota.poll(&mut ticket, true, context);
            if poll.is_pending() {
                shared.notify.notify();
            }
            poll
        })
        .await;
        shared.handshake_quota.charge(1);
    }

    fn is_handshaking(&self) -> bool {
        self.handle.0.has_tls.get() && self.handle.0.conns.borrow_mut().is_handshaking(self.conn)
    }

    /// Handles the result of a read that received `bytes`.
    fn on_read(&self, result: &std::io::Result<usize>, bytes: &[u8]) -> Option<ReadEnd> {
        match result {
            Ok(0) => Some(ReadEnd::Clean),
            Ok(_) => self.handle.on_bytes(self.conn, bytes),
            Err(error) if is_transient(error) => None,
            Err(_) => Some(ReadEnd::Broken),
        }
    }
}

impl Handle {
    fn has_room(&self) -> bool {
        !self.0.gate.is_closed()
            && self.0.inbox.borrow().bytes.len() <= self.0.settings.inbox_size_max
    }

    /// Ready when the connection is not paused and the next step has room for another read.
    fn poll_may_read(&self, conn: ConnId, ticket: &mut Ticket, context: &Context<'_>) -> Poll<()> {
        ready!(self.0.conns.borrow_mut().poll_resumed(conn, context));
        let poll = self.0.read_quota.poll(ticket, self.has_room(), context);
        if poll.is_pending() {
            self.0.notify.notify();
        }
        poll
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
    fn on_bytes(&self, conn: ConnId, bytes: &[u8]) -> Option<ReadEnd> {
        self.0.counters.reads.add(1);
        self.0.counters.bytes_in.add(bytes.len() as u64);
        let mut conns = self.0.conns.borrow_mut();
        if conns.phase(conn) != Phase::Open {
            return None;
        }
        let now_ms = || self.now().mono_ms;
        let taken = conns.receive(conn, bytes, &mut self.0.inbox.borrow_mut(), now_ms);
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
    /// on it. Returns the number queued in the ring.
    pub(crate) fn flush(&self) -> usize {
        let mut is_behind_others = false;
        for flush in self.0.flushers.borrow().iter() {
            is_behind_others |= flush();
        }
        let mut sends = self.0.sends.take();
        self.0.conns.borrow_mut().flush(|send| sends.push(send));
        let are_few = sends.len() <= DIRECT_IO_COUNT_MAX && !is_behind_others;
        let mut count = 0;
        for send in sends.drain(..) {
            let rest = if are_few { self.send_now(send) } else { Some(send) };
            if let Some(rest) = rest {
                count += 1;
                rt::spawn(write(self.clone(), rest));
            }
        }
        self.0.sends.replace(sends);
        count
    }

    /// Sends without blocking and returns any remainder.
    fn send_now(&self, mut send: PendingSend) -> Option<PendingSend> {
        // An error recurs when the remainder is sent, and is handled there.
        let size = sys::send(&send.write, &send.buffer).unwrap_or(0);
        self.count_send(size);
        if size < send.buffer.len() {
            send.buffer.drain(..size);
            return Some(send);
        }
        self.on_sent(send.conn, send.write, send.buffer, true)
    }

    pub(crate) fn report_backlog(&self, conn: ConnId) {
        let change = self.0.conns.borrow_mut().backlog_change(conn);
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
    loop {
        let count = |size| handle.count_send(size);
        let (outcome, buffer) = send.write.write_all(send.buffer, count).await;
        match handle.on_sent(send.conn, send.write, buffer, outcome.is_ok()) {
            Some(more) => send = more,
            None => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_of_one_turn_use_same_path() {
        let calm = ReadLoad::default();
        let read = |turn, count| -> Vec<bool> { (0..count).map(|_| calm.read(turn)).collect() };
        assert_eq!(read(1, DIRECT_IO_COUNT_MAX), [true; DIRECT_IO_COUNT_MAX]);
        // A burst changes the path only from the next turn on.
        assert_eq!(read(4, DIRECT_IO_COUNT_MAX + 1), [true; DIRECT_IO_COUNT_MAX + 1]);
        assert_eq!(read(5, 1), [false]);
        assert_eq!(read(9, 1), [true]);
    }
}
