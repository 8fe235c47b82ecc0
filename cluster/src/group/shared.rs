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
    model::id::{LogId, RaftGroupId},
};

use crate::{
    adapter::proposal::{ProposalListener, Verdict},
    group::apply_barrier::Barrier,
    types::{GroupId, SnapshotMeta, Vote},
};

/// Puts an event into the shard's inbox. Called from inside any method of [`crate::Groups`] and
/// from tasks, so it only queues: it must not step the shard.
pub type Sink = Rc<dyn Fn(Event)>;

/// Identifies a snapshot transfer by sender, term and counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SnapshotId {
    pub(crate) node: u64,
    pub(crate) term: u64,
    pub(crate) count: u64,
}

/// A snapshot being received or installed.
pub(crate) struct IncomingSnapshot {
    pub(crate) transfer: SnapshotId,
    pub(crate) vote: Vote,
    pub(crate) meta: SnapshotMeta,
    /// The number of the next chunk.
    pub(crate) next: u64,
    /// openraft is installing it, so it must not be replaced.
    pub(crate) installing: bool,
}

pub(crate) struct GroupShared {
    pub(crate) group: GroupId,
    pub(crate) raft_group: RaftGroupId,
    pub(crate) node: u64,
    sink: Sink,
    /// The last entry that the shard has applied.
    applied: Cell<Option<LogId>>,
    /// The index of the last entry dispatched to the shard.
    dispatched: Cell<Option<u64>>,
    /// The index that the state machine waits for, and its waker.
    awaited: RefCell<Option<(u64, Waker)>>,
    /// The group is being shut down.
    closed: Cell<bool>,
    /// The last entry whose effects are durable in the state store.
    pub(crate) durable: Cell<Option<LogId>>,
    /// The position that the state store had when the group was opened. It may not be durable.
    pub(crate) opened_at: Option<LogId>,
    /// The last blank entry that this node proposed, i.e. the first of its term.
    blank: Cell<Option<LogId>>,
    /// Proposals that openraft has not completed.
    in_flight: Cell<usize>,
    /// Proposals rejected by an idle group, awaiting a retry in order.
    deferred: RefCell<VecDeque<(u64, Bytes)>>,
    /// Starts waking the group.
    wake_callback: RefCell<Option<Box<dyn Fn()>>>,
    pub(crate) incoming: RefCell<Option<IncomingSnapshot>>,
    pub(crate) barrier: Cell<Option<Barrier>>,
}

impl GroupShared {
    pub(crate) fn new(group: GroupId, node: u64, sink: Sink, applied: Option<LogId>) -> Self {
        Self {
            group,
            raft_group: group.raft_group(),
            node,
            sink,
            applied: Cell::new(applied),
            dispatched: Cell::new(None),
            awaited: RefCell::default(),
            closed: Cell::new(false),
            durable: Cell::new(None),
            opened_at: applied,
            blank: Cell::new(None),
            in_flight: Cell::new(0),
            deferred: RefCell::default(),
            wake_callback: RefCell::default(),
            incoming: RefCell::default(),
            barrier: Cell::new(None),
        }
    }

    pub(crate) fn emit(&self, event: Event) {
        if let Event::Committed { log_id, .. } = &event {
            self.dispatched.set(Some(log_id.index));
        }
        (self.sink)(event);
    }

    pub(crate) fn propose_failed(&self, proposal: u64) {
        self.emit(Event::ProposeFailed { raft_group: self.raft_group, proposal });
    }

    pub(crate) fn applied(&self) -> Option<LogId> {
        self.applied.get()
    }

    /// The index of the last entry that the shard has applied or is about to apply.
    pub(crate) fn last_dispatched(&self) -> u64 {
        self.dispatched.get().max(self.applied().map(|applied| applied.index)).unwrap_or(0)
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
        self.dispatched.set(None);
    }

    /// Waits until the shard has applied all dispatched entries, even after shutdown.
    pub(crate) async fn wait_all_applied(&self) {
        poll_fn(|cx| match self.dispatched.get() {
            Some(dispatched)
                if self.applied.get().is_none_or(|applied| applied.index < dispatched) =>
            {
                *self.awaited.borrow_mut() = Some((dispatched, cx.waker().clone()));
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
        *self.wake_callback.borrow_mut() = None;
        self.fail_deferred();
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
    pub(crate) fn term_start(&self) -> Option<LogId> {
        let applied = self.applied.get()?.index;
        self.blank.get().filter(|blank| blank.index <= applied)
    }

    /// The term of that entry.
    pub(crate) fn led_term(&self) -> Option<u64> {
        self.term_start().map(|blank| blank.term)
    }

    /// Counts a proposal submitted to openraft.
    pub(crate) fn begin_proposal(&self) {
        self.in_flight.set(self.in_flight.get() + 1);
    }

    /// The number of in-flight proposals, excluding membership changes.
    pub(crate) fn proposal_count(&self) -> usize {
        self.in_flight.get()
    }

    pub(crate) fn set_wake_callback(&self, wake: Box<dyn Fn()>) {
        *self.wake_callback.borrow_mut() = Some(wake);
    }

    /// Queues a proposal if others are already deferred. Returns whether it did.
    pub(crate) fn queue_behind_deferred(&self, proposal: u64, entry: &Bytes) -> bool {
        let mut deferred = self.deferred.borrow_mut();
        if deferred.is_empty() {
            return false;
        }
        deferred.push_back((proposal, entry.clone()));
        true
    }

    pub(crate) fn has_deferred(&self) -> bool {
        !self.deferred.borrow().is_empty()
    }

    pub(crate) fn take_deferred(&self) -> VecDeque<(u64, Bytes)> {
        self.deferred.take()
    }

    pub(crate) fn fail_deferred(&self) {
        for (proposal, _) in self.take_deferred() {
            self.propose_failed(proposal);
        }
    }
}

impl ProposalListener for GroupShared {
    fn on_completed(&self) {
        self.in_flight.set(self.in_flight.get() - 1);
    }

    fn on_rejected(&self, proposal: u64, entry: Bytes, verdict: Verdict) {
        if verdict != Verdict::LeaseExpired || self.wake_callback.borrow().is_none() {
            self.propose_failed(proposal);
            return;
        }
        let first = !self.has_deferred();
        self.deferred.borrow_mut().push_back((proposal, entry));
        if first && let Some(wake) = self.wake_callback.borrow().as_ref() {
            wake();
        }
    }
}
