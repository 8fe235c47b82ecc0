//! A simulated client socket: an ordered byte stream in each direction.

use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    rc::Rc,
};

use jindou_core::{effect::Lag, model::id::ConnId};

use crate::{
    node::shard::Mailbox,
    runtime::{Executor, Notify, ProcessId, SimRng, WORLD},
};

const MICROSECOND: u64 = 1_000;
/// A client whose output is limited is behind once it has left this many bytes unread.
const BEHIND_SIZE: usize = 256;

/// Input received by one end of a socket.
#[derive(Debug)]
pub enum SocketEvent {
    /// Bytes, as the other end wrote them.
    Bytes(Vec<u8>),
    /// The other end has closed, or its host resets the connection.
    Closed,
}

/// A client connection. The client's end runs outside all nodes.
pub struct Socket {
    process: ProcessId,
    mailbox: RefCell<Option<(Rc<Mailbox>, ConnId)>>,
    /// The client's unread input, with arrival times.
    received: RefCell<VecDeque<(SocketEvent, u64)>>,
    notify: Notify,
    rng: RefCell<SimRng>,
    /// When the last bytes each way arrive.
    to_node_ns: Cell<u64>,
    to_client_ns: Cell<u64>,
    /// Input buffered while the node has paused reading.
    unread: RefCell<Option<Vec<SocketEvent>>>,
    /// When its input last waited for the send window; `u64::MAX` while it does.
    throttled_ns: Cell<u64>,
    /// See [`jindou_workload::Connection::limit_output`].
    output_size_max: Cell<Option<usize>>,
    is_behind: Cell<bool>,
    has_overflowed: Cell<bool>,
}

impl Socket {
    /// Connects to a shard of a process.
    pub fn connect(process: ProcessId, mailbox: &Rc<Mailbox>, rng: SimRng) -> Rc<Self> {
        let socket = Rc::new(Self {
            process,
            mailbox: RefCell::new(None),
            received: RefCell::default(),
            notify: Notify::default(),
            rng: RefCell::new(rng),
            to_node_ns: Cell::new(0),
            to_client_ns: Cell::new(0),
            unread: RefCell::default(),
            throttled_ns: Cell::new(0),
            output_size_max: Cell::new(None),
            is_behind: Cell::new(false),
            has_overflowed: Cell::new(false),
        });
        let (accepted, mailbox) = (socket.clone(), mailbox.clone());
        socket.send(move || {
            let conn = mailbox.accept(&accepted);
            *accepted.mailbox.borrow_mut() = Some((mailbox, conn));
        });
        socket
    }

    fn delay(&self, last_ns: &Cell<u64>) -> u64 {
        let now_ns = Executor::current().now_ns();
        let latency_ns = self.rng.borrow_mut().between(20, 600) * MICROSECOND;
        let due_ns = (now_ns + latency_ns).max(last_ns.get());
        last_ns.set(due_ns);
        due_ns - now_ns
    }

    fn send(&self, work: impl FnOnce() + 'static) {
        // There is no executor after the run has finished.
        if let Some(executor) = Executor::try_current() {
            executor.after(self.process, self.delay(&self.to_node_ns), work);
        }
    }

    /// The client writes.
    pub fn write(self: &Rc<Self>, bytes: Vec<u8>) {
        let socket = self.clone();
        self.send(move || socket.reach_node(SocketEvent::Bytes(bytes)));
    }

    /// The client closes.
    pub fn close(self: &Rc<Self>) {
        let socket = self.clone();
        self.send(move || socket.reach_node(SocketEvent::Closed));
    }

    fn reach_node(&self, input: SocketEvent) {
        if let Some(unread) = &mut *self.unread.borrow_mut() {
            return unread.push(input);
        }
        match input {
            SocketEvent::Bytes(bytes) => {
                if let Some((mailbox, conn)) = &*self.mailbox.borrow() {
                    mailbox.bytes(*conn, &bytes);
                }
            }
            SocketEvent::Closed => {
                if let Some((mailbox, conn)) = self.mailbox.take() {
                    mailbox.closed(conn);
                }
            }
        }
    }

    /// The node stops or resumes reading. While paused it does not notice a close either.
    pub(crate) fn set_paused(&self, is_paused: bool) {
        if is_paused {
            self.unread.borrow_mut().get_or_insert_default();
        } else {
            self.unread.take().into_iter().flatten().for_each(|input| self.reach_node(input));
        }
    }

    pub(crate) fn set_throttled(&self, is_throttled: bool) {
        self.throttled_ns.set(if is_throttled { u64::MAX } else { Executor::current().now_ns() });
    }

    /// Whether its input waited for the send window at any time since then.
    pub fn was_paused_since(&self, since_ns: u64) -> bool {
        self.throttled_ns.get() > since_ns
    }

    pub fn limit_output(self: &Rc<Self>, size_max: Option<usize>) {
        self.output_size_max.set(size_max);
        self.check_output();
    }

    pub fn has_overflowed(&self) -> bool {
        self.has_overflowed.get()
    }

    /// Does what a node's driver does about output that a client leaves unread.
    fn check_output(self: &Rc<Self>) {
        let size_of = |(event, _): &(SocketEvent, u64)| match event {
            SocketEvent::Bytes(bytes) => bytes.len(),
            SocketEvent::Closed => 0,
        };
        let size_max = self.output_size_max.get();
        let size: usize = size_max.map_or(0, |_| self.received.borrow().iter().map(size_of).sum());
        let (socket, is_behind) = (self.clone(), size > BEHIND_SIZE);
        if size_max.is_some_and(|size_max| size > size_max) {
            self.send(move || {
                if let Some((mailbox, conn)) = socket.mailbox.take() {
                    socket.has_overflowed.set(true);
                    mailbox.closed(conn);
                    socket.close_from_node();
                }
            });
        } else if self.is_behind.replace(is_behind) != is_behind {
            self.send(move || {
                if let Some((mailbox, conn)) = &*socket.mailbox.borrow() {
                    mailbox.report_lag(*conn, is_behind.then_some(Lag::Slow));
                }
            });
        }
    }

    /// Waits for the client's next input and its arrival time.
    pub async fn next(&self) -> (SocketEvent, u64) {
        loop {
            match self.take() {
                Some(event) => return event,
                None => self.notify.wait().await,
            }
        }
    }

    /// Returns input that has already arrived.
    pub fn take(&self) -> Option<(SocketEvent, u64)> {
        self.received.borrow_mut().pop_front()
    }

    pub(crate) fn write_from_node(self: &Rc<Self>, bytes: &[u8]) {
        self.arrive(SocketEvent::Bytes(bytes.to_vec()));
    }

    pub(crate) fn close_from_node(self: &Rc<Self>) {
        self.arrive(SocketEvent::Closed);
    }

    fn arrive(self: &Rc<Self>, event: SocketEvent) {
        let (socket, delay_ns) = (self.clone(), self.delay(&self.to_client_ns));
        Executor::current().after(WORLD, delay_ns, move || {
            socket.received.borrow_mut().push_back((event, Executor::current().now_ns()));
            socket.notify.notify();
            socket.check_output();
        });
    }
}
