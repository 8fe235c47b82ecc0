//! State shared by a group's components: the shard's inbox, apply progress, deferred proposals and
//! the incoming snapshot.

use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    future::poll_fn,
    io,
    rc::Rc,
    task::{Poll, Waker},
};

use bytes::Bytes;
use jindou_core::{
    effect::Event,
    id::{LogId, SlotId},
};

use crate::{
    barrier::Barrier,
    proposal::{Proposals, Verdict},
    types::{GroupId, SnapshotMeta, Vote},
};

/// Puts an event into the shard's inbox. Called from inside any method of [`crate::Groups`] and
/// from tasks, so it only queues: it must not step the shard.
pub type Sink = Rc<dyn Fn(Event)>;

/// Identifies a snapshot transfer by sender, term and counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Transfer {
    pub(crate) node: u64,
    pub(crate) term: u64,
    pub(crate) count: u64,
}

/// A snapshot being received or installed.
pub(crate) struct Incoming {
    pub(crate) transfer: Transfer,
    pub(crate) vote: Vote,
    pub(crate) meta: SnapshotMeta,
    /// The number of the next chunk.
    pub(crate) next: u64,
    /// openraft is installing it, so it must not be replaced.
    pub(crate) installing: bool,
}

pub(crate) struct Shared {
    pub(crate) group: GroupId,
    pub(crate) slot: SlotId,
    pub(crate) node: u64,
    sink: Sink,
    /// The last entry that the shard has applied.
    applied: Cell<Option<LogId>>,
    /// The index of the last entry dispatched to the shard.
    given: Cell<Option<u64>>,
    /// The index that the state machine waits for, and its waker.
    awaited: RefCell<Option<(u64, Waker)>>,
    /// The group is being shut down.
    closed: Cell<bool>,
    /// The last entry whose effects are durable in the state store.
    pub(crate) durable: Cell<Option<LogId>>,
    /// The last blank entry that this node proposed, i.e. the first of its term.
    blank: Cell<Option<LogId>>,
    /// Proposals that openraft has not completed.
    under_way: Cell<usize>,
    /// Proposals rejected by an idle group, awaiting a retry in order.
    asleep: RefCell<VecDeque<(u64, Bytes)>>,
    /// Starts waking the group.
    on_asleep: RefCell<Option<Box<dyn Fn()>>>,
    pub(crate) incoming: RefCell<Option<Incoming>>,
    pub(crate) barrier: Cell<Option<Barrier>>,
}

impl Shared {
    pub(crate) fn new(group: GroupId, node: u64, sink: Sink, applied: Option<LogId>) -> Self {
        Self {
            group,
            slot: group.slot(),
            node,
            sink,
            applied: Cell::new(applied),
            given: Cell::new(None),
            awaited: RefCell::default(),
            closed: Cell::new(false),
            durable: Cell::new(None),
            blank: Cell::new(None),
            under_way: Cell::new(0),
            asleep: RefCell::default(),
            on_asleep: RefCell::default(),
            incoming: RefCell::default(),
            barrier: Cell::new(None),
        }
    }

    pub(crate) fn emit(&self, event: Event) {
        if let Event::Committed { log_id, .. } = &event {
            self.given.set(Some(log_id.index));
        }
        (self.sink)(event);
    }

    pub(crate) fn propose_failed(&self, proposal: u64) {
        self.emit(Event::ProposeFailed { slot: self.slot, proposal });
    }

    pub(crate) fn applied(&self) -> Option<LogId> {
        self.applied.get()
    }

    /// The index of the last entry that the shard has applied or is about to apply.
    pub(crate) fn last_given(&self) -> u64 {
        self.given.get().max(self.applied().map(|applied| applied.index)).unwrap_or(0)
    }

    /// The shard has applied an entry.
    pub(crate) fn set_applied(&self, log_id: LogId) {
        if self.applied.get().is_some_and(|old| old.index >= log_id.index) {
            return;
        }
        self.applied.set(Some(log_id));
        let reached = self.awaited.borrow_mut().take_if(|(index, _)| *index <= log_id.index);
        if let Some((_, waker)) = reached {
            waker.wake();
        }
    }

    /// Resets the applied position after a snapshot installation.
    pub(crate) fn reset_applied(&self, log_id: Option<LogId>) {
        self.applied.set(log_id);
        self.given.set(None);
    }

    /// Waits until the shard has applied all dispatched entries, even after shutdown.
    pub(crate) async fn settled(&self) {
        poll_fn(|cx| match self.given.get() {
            Some(given) if self.applied.get().is_none_or(|applied| applied.index < given) => {
                *self.awaited.borrow_mut() = Some((given, cx.waker().clone()));
                Poll::Pending
            }
            _ => Poll::Ready(()),
        })
        .await;
    }

    /// Waits until the shard has applied the entry at `index`.
    pub(crate) async fn wait_applied(&self, index: u64) -> io::Result<()> {
        poll_fn(|cx| {
            if self.applied.get().is_some_and(|applied| applied.index >= index) {
                Poll::Ready(Ok(()))
            } else if let Err(closed) = self.ensure_open() {
                Poll::Ready(Err(closed))
            } else {
                *self.awaited.borrow_mut() = Some((index, cx.waker().clone()));
                Poll::Pending
            }
        })
        .await
    }

    /// Marks the group as closed and fails its waiters.
    pub(crate) fn close(&self) {
        self.closed.set(true);
        if let Some((_, waker)) = self.awaited.take() {
            waker.wake();
        }
        *self.on_asleep.borrow_mut() = None;
        self.fail_asleep();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.get()
    }

    /// openraft keeps running queued state machine commands after shutdown, when the group may
    /// already have been reopened.
    pub(crate) fn ensure_open(&self) -> io::Result<()> {
        if self.is_closed() { Err(io::Error::other("the group is shut down")) } else { Ok(()) }
    }

    pub(crate) fn note_blank(&self, log_id: LogId) {
        if log_id.node == self.node {
            self.blank.set(Some(log_id));
        }
    }

    /// This node's latest blank entry, once the shard has applied it.
    pub(crate) fn led_from(&self) -> Option<LogId> {
        let applied = self.applied.get()?.index;
        self.blank.get().filter(|blank| blank.index <= applied)
    }

    /// The term of that entry.
    pub(crate) fn led_term(&self) -> Option<u64> {
        self.led_from().map(|blank| blank.term)
    }

    /// Counts a proposal submitted to openraft.
    pub(crate) fn begin_proposal(&self) {
        self.under_way.set(self.under_way.get() + 1);
    }

    /// The number of in-flight proposals, excluding membership changes.
    pub(crate) fn proposal_count(&self) -> usize {
        self.under_way.get()
    }

    pub(crate) fn on_asleep(&self, wake: Box<dyn Fn()>) {
        *self.on_asleep.borrow_mut() = Some(wake);
    }

    /// Queues a proposal if others are already deferred. Returns whether it did.
    pub(crate) fn queue_behind_asleep(&self, proposal: u64, entry: &Bytes) -> bool {
        let mut asleep = self.asleep.borrow_mut();
        if asleep.is_empty() {
            return false;
        }
        asleep.push_back((proposal, entry.clone()));
        true
    }

    pub(crate) fn is_asleep(&self) -> bool {
        !self.asleep.borrow().is_empty()
    }

    pub(crate) fn take_asleep(&self) -> VecDeque<(u64, Bytes)> {
        self.asleep.take()
    }

    pub(crate) fn fail_asleep(&self) {
        for (proposal, _) in self.take_asleep() {
            self.propose_failed(proposal);
        }
    }
}

impl Proposals for Shared {
    fn answered(&self) {
        self.under_way.set(self.under_way.get() - 1);
    }

    fn refused(&self, proposal: u64, entry: Bytes, verdict: Verdict) {
        if verdict != Verdict::LeaseExpired || self.on_asleep.borrow().is_none() {
            self.propose_failed(proposal);
            return;
        }
        let first = !self.is_asleep();
        self.asleep.borrow_mut().push_back((proposal, entry));
        if first && let Some(wake) = self.on_asleep.borrow().as_ref() {
            wake();
        }
    }
}
