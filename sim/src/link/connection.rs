//! One simulated connection between two shards. Frames are ordered in each direction, but a close
//! may go unnoticed.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, VecDeque},
    rc::{Rc, Weak},
};

use bytes::Bytes;
use futures::channel::oneshot;
use jindou_cluster::GroupId;
use jindou_core::id::NodeId;

use super::{
    Inner, Network,
    bundle::Shard,
    now_ms,
    output::{Handling, Output},
};
use crate::{
    planted::Planted,
    runtime::{Executor, ProcessId, WORLD},
};

/// The approximate size of a frame without its body.
const HEADER_SIZE: usize = 16;
/// A run aborts after this many overflows: a reset loop takes minutes of CPU time to reach the time
/// limit.
const OVERFLOWS_MAX: u64 = 500;

pub(super) enum Frame {
    RaftRequest {
        id: u64,
        group: GroupId,
        body: Bytes,
    },
    ControlRequest {
        id: u64,
        body: Bytes,
    },
    Response {
        id: u64,
        body: Bytes,
    },
    Envelope(Bytes, Handling),
    /// With the position of the dialler's disk.
    Ping(u64, u64, [u64; 2]),
    Pong(u64),
}

impl Frame {
    /// Bytes on the wire.
    pub(super) fn size(&self) -> usize {
        match self {
            Self::RaftRequest { body, .. }
            | Self::ControlRequest { body, .. }
            | Self::Response { body, .. }
            | Self::Envelope(body, _) => HEADER_SIZE + body.len(),
            Self::Ping(..) | Self::Pong(_) => HEADER_SIZE,
        }
    }
}

impl Inner {
    /// Whether the injected bug affects this frame.
    fn spoils(&self, frame: &Frame, planted: Planted) -> bool {
        self.planted == Some(planted)
            && matches!(frame, Frame::Envelope(..))
            && self.dice.borrow_mut().chance(2)
    }
}

/// One end of a link.
pub(super) struct End {
    pub(super) node: NodeId,
    pub(super) process: ProcessId,
    pub(super) incarnation: u64,
    pub(super) shard: Weak<Shard>,
}

/// One direction of a link: frames come out in the order in which they were transmitted.
#[derive(Default)]
struct Pipe {
    queue: RefCell<VecDeque<Frame>>,
    last_ns: Cell<u64>,
    output: RefCell<Output>,
    /// When the last frame has left the sender.
    sent_ns: Cell<u64>,
    /// Its buffer overflowed: it accepts nothing more, and the reset is scheduled.
    has_overflowed: Cell<bool>,
}

/// One connection.
pub(super) struct Link {
    network: Weak<Inner>,
    pub(super) dialler: End,
    pub(super) acceptor: End,
    there: Pipe,
    back: Pipe,
    /// Closed by the dialler.
    is_dropped: Cell<bool>,
    /// Closed by the acceptor.
    pub(super) is_ended: Cell<bool>,
    /// Envelopes of an incarnation that the acceptor's shard does not know yet.
    pub(super) held: RefCell<Vec<Bytes>>,
    /// When the acceptor last received a frame.
    pub(super) heard_ms: Cell<u64>,
    /// When the dialler last received a frame.
    pub(super) alive_ms: Cell<u64>,
    pub(super) answered_ms: Cell<u64>,
    calls: RefCell<BTreeMap<u64, oneshot::Sender<Bytes>>>,
    next_call: Cell<u64>,
}

impl Link {
    pub(super) fn new(network: &Network, dialler: End, acceptor: End) -> Rc<Self> {
        Rc::new(Self {
            network: Rc::downgrade(&network.0),
            dialler,
            acceptor,
            there: Pipe::default(),
            back: Pipe::default(),
            is_dropped: Cell::new(false),
            is_ended: Cell::new(false),
            held: RefCell::default(),
            heard_ms: Cell::new(0),
            alive_ms: Cell::new(0),
            answered_ms: Cell::new(0),
            calls: RefCell::default(),
            next_call: Cell::new(0),
        })
    }

    /// Sends a Raft request, or a control request if `group` is `None`. `caller` receives the
    /// response or is dropped with the connection.
    pub(super) fn ask(
        self: &Rc<Self>,
        group: Option<GroupId>,
        body: Bytes,
        caller: oneshot::Sender<Bytes>,
    ) {
        let id = self.next_call.get();
        self.next_call.set(id + 1);
        self.calls.borrow_mut().insert(id, caller);
        self.send(
            true,
            match group {
                Some(group) => Frame::RaftRequest { id, group, body },
                None => Frame::ControlRequest { id, body },
            },
        );
    }

    /// The pipe of one direction, with its sender and receiver.
    fn direction(&self, forth: bool) -> (&Pipe, &End, &End) {
        if forth {
            (&self.there, &self.dialler, &self.acceptor)
        } else {
            (&self.back, &self.acceptor, &self.dialler)
        }
    }

    pub(super) fn send(self: &Rc<Self>, forth: bool, frame: Frame) {
        let Some(network) = self.network.upgrade() else { return };
        let Some(capacity) = network.capacity else {
            return self.transmit(forth, frame, Executor::current().now_ns());
        };
        let (pipe, from, _) = self.direction(forth);
        if pipe.has_overflowed.get() {
            return;
        }
        let was_idle = pipe.output.borrow().is_empty();
        pipe.output.borrow_mut().push(frame);
        if pipe.output.borrow().envelopes_size() > capacity.buffer_size {
            pipe.has_overflowed.set(true);
            network.overflows.update(|count| count + 1);
            assert!(network.overflows.get() <= OVERFLOWS_MAX, "links overflow in a loop");
            let link = self.clone();
            Executor::current().after(from.process, 0, move || link.broken());
        } else if was_idle {
            self.flush(forth, capacity.bandwidth);
        }
    }

    /// Transmits buffered frames one at a time, until none is left.
    fn flush(self: &Rc<Self>, forth: bool, bandwidth: u64) {
        let Some(network) = self.network.upgrade() else { return };
        let (pipe, from, to) = self.direction(forth);
        let executor = Executor::current();
        let (now_ns, mut output) = (executor.now_ns(), pipe.output.borrow_mut());
        if pipe.sent_ns.get() <= now_ns
            && let Some(frame) = output.pop()
        {
            let duration_ns = frame.size() as u64 * 1_000_000_000 / bandwidth;
            pipe.sent_ns.set(network.wires.reserve((from.node, to.node), now_ns, duration_ns));
            self.transmit(forth, frame, pipe.sent_ns.get());
        }
        if !output.is_empty() {
            let (link, wait_ns) = (self.clone(), pipe.sent_ns.get() - now_ns);
            executor.after(from.process, wait_ns, move || link.flush(forth, bandwidth));
        }
    }

    /// Puts a frame on the wire; its last byte leaves at `sent_ns`.
    fn transmit(self: &Rc<Self>, forth: bool, frame: Frame, sent_ns: u64) {
        let (pipe, from, to) = self.direction(forth);
        let Some(network) = self.network.upgrade() else { return };
        let executor = Executor::current();
        let due_ns = sent_ns + network.wires.delay_ns(from.node, to.node);
        let due_ns = due_ns.max(pipe.last_ns.get());
        pipe.last_ns.set(due_ns);
        if network.spoils(&frame, Planted::LinkForgets) {
            return;
        }
        let place = pipe.queue.borrow().len();
        let overtakes = place > 0 && network.spoils(&frame, Planted::LinkDisorder);
        pipe.queue.borrow_mut().insert(place - usize::from(overtakes), frame);
        let link = self.clone();
        executor.after(to.process, due_ns - executor.now_ns(), move || link.arrive(forth));
    }

    /// The next frame of a pipe has crossed the wire, if there is one.
    fn arrive(self: Rc<Self>, forth: bool) {
        let Some(network) = self.network.upgrade() else { return };
        let (pipe, from, to) = self.direction(forth);
        if let Some(again_ns) = network.wires.stall_ns(from.node, to.node) {
            // Later frames are delayed too.
            let executor = Executor::current();
            let due_ns = executor.now_ns() + again_ns;
            pipe.last_ns.set(pipe.last_ns.get().max(due_ns));
            executor.after(to.process, again_ns, move || self.arrive(forth));
            return;
        }
        let frame = pipe.queue.borrow_mut().pop_front();
        match frame {
            Some(frame) if forth => self.at_acceptor(frame),
            Some(frame) => self.at_dialler(frame),
            None => {}
        }
    }

    /// Handles a frame at the acceptor.
    fn at_acceptor(self: &Rc<Self>, frame: Frame) {
        let Some(shard) = self.acceptor.shard.upgrade().filter(|_| !self.is_ended.get()) else {
            return;
        };
        let from = self.dialler.node;
        self.heard_ms.set(now_ms());
        let responder = |id| {
            let link = self.clone();
            Box::new(move |body| {
                if !link.is_ended.get() {
                    link.send(false, Frame::Response { id, body });
                }
            })
        };
        match frame {
            Frame::RaftRequest { id, group, body } => {
                shard.inbound.raft(from, group, body, responder(id));
            }
            Frame::ControlRequest { id, body } => {
                shard.inbound.control(from, true, body, responder(id));
            }
            Frame::Envelope(body, _) => {
                if shard.knows(from, self.dialler.incarnation) {
                    shard.inbound.envelope(from, body);
                } else {
                    self.held.borrow_mut().push(body);
                }
            }
            Frame::Ping(sent_ms, disk, run) => {
                shard.inbound.heard(from, now_ms());
                if let Some(gate) = &shard.gate {
                    gate.positions.see(from, disk);
                    gate.positions.see_run(from, run, disk);
                }
                self.send(false, Frame::Pong(sent_ms));
            }
            Frame::Response { .. } | Frame::Pong(_) => unreachable!("a response to an acceptor"),
        }
    }

    /// Handles a frame at the dialler.
    fn at_dialler(self: &Rc<Self>, frame: Frame) {
        let Some(shard) = self.dialler.shard.upgrade().filter(|_| !self.is_dropped.get()) else {
            return;
        };
        self.alive_ms.set(now_ms());
        match frame {
            Frame::Response { id, body } => {
                let caller = self.calls.borrow_mut().remove(&id);
                // The caller may have been dropped.
                let _ = caller.map(|caller| caller.send(body));
            }
            Frame::Pong(sent_ms) => {
                self.answered_ms.set(self.answered_ms.get().max(sent_ms));
                shard.review_answers(self.acceptor.node);
            }
            Frame::RaftRequest { .. }
            | Frame::ControlRequest { .. }
            | Frame::Envelope(..)
            | Frame::Ping(..) => {
                unreachable!("a request to a dialler")
            }
        }
    }

    /// Handles a connection reset in the current process.
    pub(super) fn broken(self: &Rc<Self>) {
        let process = Executor::current().process();
        if process == self.dialler.process {
            if let Some(shard) = self.dialler.shard.upgrade().filter(|_| !self.is_dropped.get()) {
                shard.reset(self.acceptor.node);
            }
        } else {
            self.end();
        }
    }

    /// Closes the acceptor's end and notifies the dialler.
    pub(super) fn end(self: &Rc<Self>) {
        if self.is_ended.replace(true) {
            return;
        }
        self.held.borrow_mut().clear();
        if let Some(shard) = self.acceptor.shard.upgrade() {
            shard.accepted.borrow_mut().retain(|other| !Rc::ptr_eq(other, self));
        }
        self.tell_reset(&self.acceptor, &self.dialler);
    }

    /// Closes the dialler's end. Frames in flight may still arrive before the acceptor is notified.
    pub(super) fn drop_it(self: &Rc<Self>) {
        if !self.is_dropped.replace(true) {
            self.calls.borrow_mut().clear();
            self.tell_reset(&self.dialler, &self.acceptor);
        }
    }

    /// Sends FIN or RST after all transmitted frames. It is lost if it arrives during a partition.
    fn tell_reset(self: &Rc<Self>, from: &End, to: &End) {
        let Some(network) = self.network.upgrade() else { return };
        let forth = to.process == self.acceptor.process;
        let pipe = if forth { &self.there } else { &self.back };
        // Buffered frames are lost with the connection.
        pipe.output.take();
        let executor = Executor::current();
        let wire_ns = network.wires.delay_ns(from.node, to.node);
        let due_ns = (executor.now_ns() + wire_ns).max(pipe.last_ns.get());
        let (link, process, ends) = (self.clone(), to.process, (from.node, to.node));
        executor.after(WORLD, due_ns - executor.now_ns(), move || {
            if network.wires.stall_ns(ends.0, ends.1).is_none() {
                Executor::current().after(process, 0, move || link.broken());
            }
        });
    }
}
