//! Connections beyond the admission limits, which keep probes, metrics and administration working
//! on a full node.
//!
//! A request's purpose is unknown until it arrives, so any connection may enter. Each serves one
//! request, and a new one evicts an old one, so idle and slow connections cannot hold the reserve.

use std::{
    cell::{Cell, RefCell},
    os::fd::RawFd,
    rc::Rc,
};

use crate::sys::{self, Direction};

/// The reserve of one listening socket. Half of it is for evicted connections that are closing.
pub(super) struct Reserve {
    count_max: usize,
    /// The oldest first.
    entries: RefCell<Vec<Entry>>,
}

struct Entry {
    fd: RawFd,
    /// Whether a request has arrived.
    is_used: Rc<Cell<bool>>,
    is_evicted: bool,
}

/// A connection's place in the reserve. The task that closes the socket must drop this before it
/// yields, or an eviction could hit a reused descriptor.
pub(super) struct ReservePermit {
    reserve: Rc<Reserve>,
    fd: RawFd,
}

impl Reserve {
    pub(super) fn new(count_max: usize) -> Rc<Self> {
        Rc::new(Self { count_max, entries: RefCell::default() })
    }

    /// Returns `None` only while connections arrive faster than evicted ones close.
    pub(super) fn admit(
        self: &Rc<Self>,
        fd: RawFd,
        is_used: &Rc<Cell<bool>>,
    ) -> Option<ReservePermit> {
        let mut entries = self.entries.borrow_mut();
        if entries.len() >= self.count_max {
            return None;
        }
        let is_full =
            2 * entries.iter().filter(|entry| !entry.is_evicted).count() >= self.count_max;
        let live = entries.iter_mut().filter(|entry| is_full && !entry.is_evicted);
        if let Some(victim) = live.min_by_key(|entry| entry.is_used.get()) {
            victim.is_evicted = true;
            sys::shutdown(&victim.fd, Direction::Both);
        }
        entries.push(Entry { fd, is_used: Rc::clone(is_used), is_evicted: false });
        Some(ReservePermit { reserve: Rc::clone(self), fd })
    }
}

impl Drop for ReservePermit {
    fn drop(&mut self) {
        self.reserve.entries.borrow_mut().retain(|entry| entry.fd != self.fd);
    }
}
