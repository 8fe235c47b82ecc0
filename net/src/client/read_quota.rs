//! Limits the client reads of one turn, so that thousands of readable sockets make many short turns instead of one long
//! one.
//!
//! Readers over the quota wait in the order of their recent usage, so a calm connection goes first however many others
//! are busy. Usage decays, so a busy one is not starved.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    task::{Context, Poll, Waker},
};

use jindou_core::util::recent_usage::RecentUsage;

/// Reads per turn. Each may hold a CONNECT, which costs a key agreement.
const READ_COUNT_MAX: usize = 128;
/// Reads per turn that continue a TLS handshake. An RSA signature takes almost a millisecond.
const HANDSHAKE_COUNT_MAX: usize = 8;

/// The cost of a read beyond its bytes, and the most that one read counts: one large message makes nobody busy.
const READ_OVERHEAD: usize = 256;
const READ_USAGE_MAX: usize = 1_536;

/// What a read of `size` bytes adds to its connection's usage, if it had to wait.
pub(crate) fn usage_of(size: usize) -> usize {
    READ_USAGE_MAX.min(READ_OVERHEAD + size)
}

/// A reader's [rank](RecentUsage::rank), and then its order of arrival.
type Position = (RecentUsage, u64);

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
    waiting: RefCell<BTreeMap<Position, Waker>>,
}

impl ReadQuota {
    pub(crate) fn for_reads() -> Self {
        Self { count_max: READ_COUNT_MAX, ..Self::default() }
    }

    pub(crate) fn for_handshakes() -> Self {
        Self { count_max: HANDSHAKE_COUNT_MAX, ..Self::default() }
    }

    /// Ready if the reader may read now. `has_room`: whether the inbox takes more.
    pub(crate) fn poll(
        &self,
        ticket: &mut Ticket,
        rank: impl FnOnce() -> RecentUsage,
        has_room: bool,
        context: &Context<'_>,
    ) -> Poll<()> {
        let mut waiting = self.waiting.borrow_mut();
        let is_next = ticket.0.map_or(waiting.is_empty(), |number| !waiting.contains_key(&number));
        if (is_next && has_room && self.used.get() < self.count_max) || self.is_lifted.get() {
            ticket.0 = None;
            return Poll::Ready(());
        }
        let next = || (rank(), self.next_ticket.replace(self.next_ticket.get() + 1));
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
        let wait = |usage| {
            let mut ticket = Ticket::default();
            assert!(quota.poll(&mut ticket, || usage, false, &context).is_pending());
            ticket
        };
        let after_read = |size| {
            let mut usage = RecentUsage::default();
            usage.add(size, 0);
            usage
        };
        let mut busy = Vec::from_iter((0..10 * READ_COUNT_MAX).map(|_| wait(after_read(2_000))));
        let mut calm = wait(after_read(200));
        quota.refill();
        assert!(quota.poll(&mut calm, RecentUsage::default, true, &context).is_ready());
        let mut is_ready =
            |at: usize| quota.poll(&mut busy[at], RecentUsage::default, true, &context).is_ready();
        assert_eq!([is_ready(0), is_ready(READ_COUNT_MAX)], [true, false]);
    }

    #[test]
    fn immediate_reads_keep_the_limit_and_overtake_no_waiter() {
        let quota = ReadQuota::for_reads();
        let (mut ticket, context) = (Ticket::default(), Context::from_waker(Waker::noop()));
        assert!((0..READ_COUNT_MAX).all(|_| quota.try_charge()) && !quota.try_charge());
        quota.refill();
        assert!(quota.poll(&mut ticket, RecentUsage::default, false, &context).is_pending());
        assert!(!quota.try_charge());
        quota.refill();
        assert!(!quota.try_charge(), "the woken reader has not run yet");
        assert!(quota.poll(&mut ticket, RecentUsage::default, true, &context).is_ready());
        quota.refill();
        assert!(quota.try_charge());
    }
}
