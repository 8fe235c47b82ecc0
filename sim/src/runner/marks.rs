//! Coverage marks, with which a test proves that its run reached a branch of the core. The core has no global state,
//! so a mark is a predicate on the events and effects of the shards.

use std::{
    cell::{Cell, RefCell},
    rc::{Rc, Weak},
};

use jindou_core::{
    effect::{Effect, Event},
    model::id::NodeId,
};

/// An input or output of a shard.
#[derive(Clone, Copy, Debug)]
pub enum Io<'a> {
    Event(&'a Event),
    Effect(&'a Effect),
}

type Predicate = dyn Fn(NodeId, Io<'_>) -> bool;

/// Sees the I/O of all nodes from its creation until it is reached.
pub struct Mark {
    predicate: Box<Predicate>,
    is_reached: Cell<bool>,
}

impl Mark {
    pub fn is_reached(&self) -> bool {
        self.is_reached.get()
    }
}

/// The marks of a run.
#[derive(Debug, Default)]
pub struct Marks(RefCell<Vec<Weak<Mark>>>);

impl Marks {
    pub fn add(&self, predicate: impl Fn(NodeId, Io<'_>) -> bool + 'static) -> Rc<Mark> {
        let mark = Rc::new(Mark { predicate: Box::new(predicate), is_reached: Cell::new(false) });
        self.0.borrow_mut().push(Rc::downgrade(&mark));
        mark
    }

    pub fn observe(&self, node: NodeId, io: Io<'_>) {
        for mark in self.0.borrow().iter().filter_map(Weak::upgrade) {
            mark.is_reached.set(mark.is_reached() || (mark.predicate)(node, io));
        }
    }
}
