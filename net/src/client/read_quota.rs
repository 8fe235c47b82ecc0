//! Limits the client reads of one turn, so that thousands of readable sockets make many short turns instead of one long
//! one.
//!
//! Readers over the quota wait in the order of start-time fair queueing: a connection is ranked behind the bytes that
//! it has just been served. One that sends less than its share therefore goes first, however many others are busy.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    task::{Context, Poll, Waker},
};

/// Reads per turn. Each may hold a CONNECT, which costs a key agreement.
const READ_COUNT_MAX: usize = 128;
/// Reads per turn that continue a TLS handshake. An RSA signature takes almost a millisecond.
const HANDSHAKE_COUNT_MAX: usize = 8;

/// The cost of a read beyond its bytes.
const READ_OVERHEAD: u64 = 256;

/// A reader's rank, and then its order of arrival.
type Position = (u64, u64);

/// A reader's position in the queue; empty while it is not waiting.
#[derive(Default)]
pub(crate) struct Ticket(Option<Position>);

#[derive(Default)]
pub(crate) struct ReadQuota {
    count_max: usize,
    used: Cell<usize>,
    is_lifted: Cell<bool>,
    /// Whether this turn began by waking readers. They have left the queue, but may not have run yet.
    has_woken: Cell<bool>,
    next_ticket: Cell<u64>,
    /// The rank of the latest read, which is the queue's virtual time.
    served: Cell<u64>,
    waiting: RefCell<BTreeMap<Position, Waker>>,
}

impl ReadQuota {
    pub(crate) fn for_reads() -> Self {
        Self { count_max: READ_COUNT_MAX, ..Self::default() }
    }

    pub(crate) fn for_handshakes() -> Self {
        Self { count_max: HANDSHAKE_COUNT_MAX, ..Self::default() }
    }

    /// The rank of a connection whose last read ended at `read_end`. The lowest is read first.
    pub(crate) fn rank(&self, read_end: u64) -> u64 {
        read_end.max(self.served.get())
    }

    /// Moves a connection back by the bytes that it has been served.
    pub(crate) fn on_read(&self, read_end: &mut u64, size: usize) {
        self.served.set(self.rank(*read_end));
        *read_end = self.served.get() + size as u64 + READ_OVERHEAD;
    }

    /// Ready if the reader may read now. `has_room`: whether the inbox takes more.
    pub(crate) fn poll(
        &self,
        ticket: &mut Ticket,
        (read_end, has_room): (u64, bool),
        context: &Context<'_>,
    ) -> Poll<()> {
        let mut waiting = self.waiting.borrow_mut();
        let is_next = ticket.0.map_or(waiting.is_empty(), |number| !waiting.contains_key(&number));
        if (is_next && has_room && self.used.get() < self.count_max) || self.is_lifted.get() {
            ticket.0 = None;
            return Poll::Ready(());
        }
        let next = || (self.rank(read_end), self.next_ticket.replace(self.next_ticket.get() + 1));
        waiting.insert(*ticket.0.get_or_insert_with(next), context.waker().clone());
        Poll::Pending
    }

    /// Charges one read if the turn has room for it and it overtakes no reader that has waited.
    pub(crate) fn try_charge(&self) -> bool {
        let is_free =
            self.used.get() < self.count_max && !self.has_woken.get() && self.waiter_count() == 0;
        self.charge(usize::from(is_free));
        is_free
    }

    pub(crate) fn charge(&self, read_count: usize) {
        self.used.set(self.used.get() + read_count);
    }

    pub(crate) fn waiter_count(&self) -> usize {
        self.waiting.borrow().len()
    }

    /// Removes the limit for good.
    pub(crate) fn lift(&self) {
        self.is_lifted.set(true);
        self.waiting.take().into_values().for_each(Waker::wake);
    }

    /// Starts a turn, and wakes as many readers as it can serve.
    pub(crate) fn refill(&self) {
        self.used.set(0);
        let mut waiting = self.waiting.borrow_mut();
        self.has_woken.set(!waiting.is_empty());
        for (_, reader) in std::iter::from_fn(|| waiting.pop_first()).take(self.count_max) {
            reader.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::indexing_slicing, reason = "tests")]

    use super::*;

    #[test]
    fn calm_reader_overtakes_the_busy_ones() {
        let (quota, context) = (ReadQuota::for_reads(), Context::from_waker(Waker::noop()));
        let wait = |read_end| {
            let mut ticket = Ticket::default();
            assert!(quota.poll(&mut ticket, (read_end, false), &context).is_pending());
            ticket
        };
        let after_read = |size| {
            let mut read_end = 0;
            quota.on_read(&mut read_end, size);
            read_end
        };
        let mut busy = Vec::from_iter((0..10 * READ_COUNT_MAX).map(|_| wait(after_read(2_000))));
        let mut calm = wait(after_read(200));
        quota.refill();
        assert!(quota.poll(&mut calm, (0, true), &context).is_ready());
        let mut is_ready = |at: usize| quota.poll(&mut busy[at], (0, true), &context).is_ready();
        assert_eq!([is_ready(0), is_ready(READ_COUNT_MAX)], [true, false]);
    }

    #[test]
    fn immediate_reads_keep_the_limit_and_overtake_no_waiter() {
        let quota = ReadQuota::for_reads();
        let (mut ticket, context) = (Ticket::default(), Context::from_waker(Waker::noop()));
        assert!((0..READ_COUNT_MAX).all(|_| quota.try_charge()) && !quota.try_charge());
        quota.refill();
        assert!(quota.poll(&mut ticket, (0, false), &context).is_pending());
        assert!(!quota.try_charge());
        quota.refill();
        assert!(!quota.try_charge(), "the woken reader has not run yet");
        assert!(quota.poll(&mut ticket, (0, true), &context).is_ready());
        quota.refill();
        assert!(quota.try_charge());
    }
}
