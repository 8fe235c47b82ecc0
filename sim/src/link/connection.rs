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
use jindou_core::model::id::NodeId;

use super::{
    Inner, Network,
    bundle::ShardLinks,
    now_ms,
    output::{Handling, Output},
};
use crate::{
    injected_bugs::InjectedBug,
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
    fn triggers_bug(&self, frame: &Frame, bug: InjectedBug) -> bool {
        self.injected_bug == Some(bug)
            && matches!(frame, Frame::Envelope(..))
            && self.rng.borrow_mut().chance(10)
    }
}

/// One end of a link.
pub(super) struct Endpoint {
    pub(super) node: NodeId,
    pub(super) process: ProcessId,
    pub(super) incarnation: u64,
    pub(super) shard: Weak<ShardLinks>,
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
    pub(super) dialler: Endpoint,
    pub(super) acceptor: Endpoint,
    forward: Pipe,
    reverse: Pipe,
    /// Closed by the dialler.
    is_dropped: Cell<bool>,
    /// Closed by the acceptor.
    pub(super) is_ended: Cell<bool>,
    /// Envelopes of an incarnation that the acceptor's shard does not know yet.
    pub(super) held: RefCell<Vec<Bytes>>,
    /// When the acceptor last received a frame.
    pub(super) last_received_ms: Cell<u64>,
    /// When the dialler last received a frame.
    pub(super) alive_ms: Cell<u64>,
    pub(super) acked_ms: Cell<u64>,
    requests: RefCell<BTreeMap<u64, oneshot::Sender<Bytes>>>,
    next_request_id: Cell<u64>,
}

impl Link {
    pub(super) fn new(network: &Network, dialler: Endpoint, acceptor: Endpoint) -> Rc<Self> {
        Rc::new(Self {
            network: Rc::downgrade(&network.0),
            dialler,
            acceptor,
            forward: Pipe::default(),
            reverse: Pipe::default(),
            is_dropped: Cell::new(false),
            is_ended: Cell::new(false),
            held: RefCell::default(),
            last_received_ms: Cell::new(0),
            alive_ms: Cell::new(0),
            acked_ms: Cell::new(0),
            requests: RefCell::default(),
            next_request_id: Cell::new(0),
        })
    }

    /// Sends a Raft request, or a control request if `group` is `None`. `caller` receives the
    /// response or is dropped with the connection.
    pub(super) fn request(
        self: &Rc<Self>,
        group: Option<GroupId>,
        body: Bytes,
        caller: oneshot::Sender<Bytes>,
    ) {
        let id = self.next_request_id.get();
        self.next_request_id.set(id + 1);
        self.requests.borrow_mut().insert(id, caller);
        self.send(
            true,
            match group {
                Some(group) => Frame::RaftRequest { id, group, body },
                None => Frame::ControlRequest { id, body },
            },
        );
    }

    /// The pipe of one direction, with its sender and receiver.
    fn direction(&self, is_forward: bool) -> (&Pipe, &Endpoint, &Endpoint) {
        if is_forward {
            (&self.forward, &self.dialler, &self.acceptor)
        } else {
            (&self.reverse, &self.acceptor, &self.dialler)
        }
    }

    pub(super) fn send(self: &Rc<Self>, is_forward: bool, frame: Frame) {
        let Some(network) = self.network.upgrade() else { return };
        let Some(capacity) = network.capacity else {
            return self.transmit(is_forward, frame, Executor::current().now_ns());
        };
        let (pipe, from, _) = self.direction(is_forward);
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
            Executor::current().after(from.process, 0, move || link.on_reset());
        } else if was_idle {
            self.flush(is_forward, capacity.bandwidth);
        }
    }

    /// Transmits buffered frames one at a time, until none is left.
    fn flush(self: &Rc<Self>, is_forward: bool, bandwidth: u64) {
        let Some(network) = self.network.upgrade() else { return };
        let (pipe, from, to) = self.direction(is_forward);
        let executor = Executor::current();
        let (now_ns, mut output) = (executor.now_ns(), pipe.output.borrow_mut());
        if pipe.sent_ns.get() <= now_ns
            && let Some(frame) = output.pop()
        {
            let duration_ns = frame.size() as u64 * 1_000_000_000 / bandwidth;
            pipe.sent_ns.set(network.fabric.reserve(from.node, to.node, now_ns, duration_ns));
            self.transmit(is_forward, frame, pipe.sent_ns.get());
        }
        if !output.is_empty() {
            let (link, wait_ns) = (self.clone(), pipe.sent_ns.get() - now_ns);
            executor.after(from.process, wait_ns, move || link.flush(is_forward, bandwidth));
        }
    }

    /// Puts a frame on the wire; its last byte leaves at `sent_ns`.
    fn transmit(self: &Rc<Self>, is_forward: bool, frame: Frame, sent_ns: u64) {
        let (pipe, from, to) = self.direction(is_forward);
        let Some(network) = self.network.upgrade() else { return };
        let executor = Executor::current();
        let due_ns = sent_ns + network.fabric.delay_ns(from.node, to.node);
        let due_ns = due_ns.max(pipe.last_ns.get());
        pipe.last_ns.set(due_ns);
        if network.triggers_bug(&frame, InjectedBug::LinkDrops) {
            return;
        }
        let place = pipe.queue.borrow().len();
        let overtakes = place > 0 && network.triggers_bug(&frame, InjectedBug::LinkReorders);
        pipe.queue.borrow_mut().insert(place - usize::from(overtakes), frame);
        let link = self.clone();
        executor.after(to.process, due_ns - executor.now_ns(), move || link.arrive(is_forward));
    }

    /// The next frame of a pipe has crossed the wire, if there is one.
    fn arrive(self: Rc<Self>, is_forward: bool) {
        let Some(network) = self.network.upgrade() else { return };
        let (pipe, from, to) = self.direction(is_forward);
        if let Some(retry_ns) = network.fabric.stall_ns(from.node, to.node) {
            // Later frames are delayed too.
            let executor = Executor::current();
            let due_ns = executor.now_ns() + retry_ns;
            pipe.last_ns.set(pipe.last_ns.get().max(due_ns));
            executor.after(to.process, retry_ns, move || self.arrive(is_forward));
            return;
        }
        let frame = pipe.queue.borrow_mut().pop_front();
        match frame {
            Some(frame) if is_forward => self.at_acceptor(frame),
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
        self.last_received_ms.set(now_ms());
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
                    shard.inbound.envelope(body);
                } else {
                    self.held.borrow_mut().push(body);
                }
            }
            Frame::Ping(sent_ms, disk, run) => {
                shard.inbound.on_heartbeat(from, now_ms());
                if let Some(gate) = &shard.gate {
                    gate.positions.observe(from, disk);
                    gate.positions.observe_run(from, run, disk);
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
                let caller = self.requests.borrow_mut().remove(&id);
                // The caller may have been dropped.
                let _ = caller.map(|caller| caller.send(body));
            }
            Frame::Pong(sent_ms) => {
                self.acked_ms.set(self.acked_ms.get().max(sent_ms));
                shard.update_acked(self.acceptor.node);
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
    pub(super) fn on_reset(self: &Rc<Self>) {
        let process = Executor::current().process();
        if process == self.dialler.process {
            if let Some(shard) = self.dialler.shard.upgrade().filter(|_| !self.is_dropped.get()) {
                shard.reset(self.acceptor.node);
            }
        } else {
            self.close_acceptor();
        }
    }

    /// Closes the acceptor's end and notifies the dialler.
    pub(super) fn close_acceptor(self: &Rc<Self>) {
        if self.is_ended.replace(true) {
            return;
        }
        self.held.borrow_mut().clear();
        if let Some(shard) = self.acceptor.shard.upgrade() {
            shard.accepted.borrow_mut().retain(|other| !Rc::ptr_eq(other, self));
        }
        self.send_reset(&self.acceptor, &self.dialler);
    }

    /// Closes the dialler's end. Frames in flight may still arrive before the acceptor is notified.
    pub(super) fn close_dialler(self: &Rc<Self>) {
        if !self.is_dropped.replace(true) {
            self.requests.borrow_mut().clear();
            self.send_reset(&self.dialler, &self.acceptor);
        }
    }

    /// Sends FIN or RST after all transmitted frames. It is lost if it arrives during a partition.
    fn send_reset(self: &Rc<Self>, from: &Endpoint, to: &Endpoint) {
        let Some(network) = self.network.upgrade() else { return };
        let is_forward = to.process == self.acceptor.process;
        let pipe = if is_forward { &self.forward } else { &self.reverse };
        // Buffered frames are lost with the connection.
        pipe.output.take();
        let executor = Executor::current();
        let wire_ns = network.fabric.delay_ns(from.node, to.node);
        let due_ns = (executor.now_ns() + wire_ns).max(pipe.last_ns.get());
        let (link, process, ends) = (self.clone(), to.process, (from.node, to.node));
        executor.after(WORLD, due_ns - executor.now_ns(), move || {
            if network.fabric.stall_ns(ends.0, ends.1).is_none() {
                Executor::current().after(process, 0, move || link.on_reset());
            }
        });
    }
}
