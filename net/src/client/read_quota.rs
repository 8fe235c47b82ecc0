//! Limits the client reads of one turn, so that thousands of readable sockets make many short turns instead of one long
//! one. Readers over the quota wait in arrival order.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    task::{Context, Poll, Waker},
};

/// Reads per turn. Each may hold a CONNECT, which costs a key agreement.
const READ_COUNT_MAX: usize = 128;
/// Reads per turn that continue a TLS handshake. An RSA signature takes almost a millisecond.
const HANDSHAKE_COUNT_MAX: usize = 8;

/// A reader's position in the queue; empty while it is not waiting.
#[derive(Default)]
pub(crate) struct Ticket(Option<u64>);

#[derive(Default)]
pub(crate) struct ReadQuota {
    count_max: usize,
    used: Cell<usize>,
    is_lifted: Cell<bool>,
    /// Whether this turn began by waking readers. They have left the queue, but may not have run yet.
    has_woken: Cell<bool>,
    next_ticket: Cell<u64>,
    waiting: RefCell<BTreeMap<u64, Waker>>,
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
        has_room: bool,
        context: &Context<'_>,
    ) -> Poll<()> {
        let mut waiting = self.waiting.borrow_mut();
        let is_next = ticket.0.map_or(waiting.is_empty(), |number| !waiting.contains_key(&number));
        if (is_next && has_room && self.used.get() < self.count_max) || self.is_lifted.get() {
            ticket.0 = None;
            return Poll::Ready(());
        }
        let next = || self.next_ticket.replace(self.next_ticket.get() + 1);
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
    use super::*;

    #[test]
    fn immediate_reads_keep_the_limit_and_overtake_no_waiter() {
        let quota = ReadQuota::for_reads();
        let (mut ticket, context) = (Ticket::default(), Context::from_waker(Waker::noop()));
        assert!((0..READ_COUNT_MAX).all(|_| quota.try_charge()) && !quota.try_charge());
        quota.refill();
        assert!(quota.poll(&mut ticket, false, &context).is_pending());
        assert!(!quota.try_charge());
        quota.refill();
        assert!(!quota.try_charge(), "the woken reader has not run yet");
        assert!(quota.poll(&mut ticket, true, &context).is_ready());
        quota.refill();
        assert!(quota.try_charge());
    }
}
