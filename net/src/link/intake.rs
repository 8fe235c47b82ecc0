//! Limits the envelopes that one turn takes from all links. The rest waits here in arrival order while the links are read
//! further, so that pings and Raft frames overtake it. When this queue is full too, TCP slows the senders.

use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    rc::Rc,
};

use bytes::Bytes;
use jindou_core::model::id::NodeId;

use super::{Inner, incoming::IncomingLink, relay::Charge};
use crate::runtime::rt;

const TURN_SIZE_MAX: usize = 512 << 10;
const QUEUE_SIZE_MAX: usize = 8 << 20;

/// A relayed frame occupies its window for as long as it waits.
type Entry = (Rc<IncomingLink>, Bytes, Option<Charge>);

#[derive(Default)]
pub(super) struct Intake {
    turn: Cell<u64>,
    /// Bytes taken in that turn.
    taken_size: Cell<usize>,
    queue: RefCell<VecDeque<Entry>>,
    queue_size: Cell<usize>,
}

impl Intake {
    /// Charges a frame to the turn, unless the turn has had its share.
    fn admit(&self, turn: u64, body: &Bytes) -> bool {
        let taken_size = if self.turn.replace(turn) == turn { self.taken_size.get() } else { 0 };
        self.taken_size.set(taken_size + size_of_entry(body));
        taken_size < TURN_SIZE_MAX
    }

    fn pop(&self, turn: u64) -> Option<Entry> {
        let mut queue = self.queue.borrow_mut();
        let (_, body, _) = queue.front().filter(|(_, body, _)| self.admit(turn, body))?;
        self.queue_size.set(self.queue_size.get() - size_of_entry(body));
        queue.pop_front()
    }

    pub(super) fn is_full(&self) -> bool {
        self.queue_size.get() > QUEUE_SIZE_MAX
    }

    pub(super) fn has_frames_of(&self, link: &Rc<IncomingLink>) -> bool {
        self.queue.borrow().iter().any(|(from, ..)| Rc::ptr_eq(from, link))
    }
}

fn size_of_entry(body: &Bytes) -> usize {
    body.len() + size_of::<Entry>()
}

impl Inner {
    /// Passes a frame of envelopes to the shard, in this turn or a later one.
    pub(super) fn take_envelopes(
        self: &Rc<Self>,
        link: &Rc<IncomingLink>,
        body: Bytes,
        charge: Option<Charge>,
    ) {
        let intake = &self.intake;
        if intake.queue.borrow().is_empty() {
            if intake.admit(self.handle.0.gate.turn(), &body) {
                return self.inbound.envelopes(link.from(), body);
            }
            rt::spawn(drain(Rc::clone(self)));
        }
        intake.queue_size.set(intake.queue_size.get() + size_of_entry(&body));
        intake.queue.borrow_mut().push_back((Rc::clone(link), body, charge));
    }

    /// Passes on everything that a node has queued, before one of its links is cut. Raft frames that were sent behind a
    /// fence may have overtaken these envelopes, so they must not be dropped (G8).
    pub(super) fn flush_intake(&self, node: NodeId) {
        for (link, body, charge) in self.intake.queue.take() {
            if link.node() != node || link.is_closed() {
                self.intake.queue.borrow_mut().push_back((link, body, charge));
            } else {
                self.intake.queue_size.update(|size| size - size_of_entry(&body));
                self.inbound.envelopes(link.from(), body);
            }
        }
    }
}

/// Runs while the queue has frames.
async fn drain(inner: Rc<Inner>) {
    loop {
        while let Some((link, body, _charge)) = inner.intake.pop(inner.handle.0.gate.turn()) {
            if !link.is_closed() {
                inner.inbound.envelopes(link.from(), body);
            }
        }
        if inner.intake.queue.borrow().is_empty() {
            return;
        }
        inner.handle.yield_turn().await;
    }
}
